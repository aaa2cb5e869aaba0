//! Reductions select a subset of a seed's run: the seconds in which each client works, and the faults that are
//! injected. A reduced run is as deterministic as a full one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// A source of load or faults that a reduction can omit. Faults are numbered in order of occurrence unless noted
/// otherwise.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// An oracle, by number. It works only in the selected seconds, and never connects if none is selected.
    Client(u32),
    /// Connection faults. In a cluster, also network faults between nodes.
    Link,
    /// Node faults.
    Node,
    /// Interrupted starts, by process number. In a cluster, starts that change the shard count.
    Start,
    /// Crashes after a given number of steps, by process number.
    Steps,
    /// Periods with a full disk.
    FullDisk,
    /// Periods with a slow disk.
    SlowDisk,
    /// Periods with a wrong wall clock.
    WrongClock,
    /// Periods in which segment and checkpoint writes fail.
    RefusedFiles,
    /// Periods in which producers send at their maximum rate.
    LoadSpike,
    /// Starts before which copies of the disk are corrupted, by process number. In a cluster, corruptions of its one
    /// bad disk.
    Rot,
    /// Slow paths between two nodes, and nodes that are unreachable for one client.
    NetworkPath,
    /// Infrastructure faults in a cluster: power outages, slow disks, clock jumps and a lost disk.
    Site,
    /// Faults triggered by a vote or a snapshot transfer.
    Targeted,
    /// The rolling restart after the cluster has healed.
    Rolling,
    /// The lasting fault after the cluster has healed.
    Lasting,
    /// Membership and placement changes in an elastic cluster, and node losses.
    Operator,
    /// Periods in which the object store is down, slow or flaky.
    Store,
}

/// The names of the fault sources in `--only`.
const FAULTS: [(&str, Source); 17] = [
    ("link", Source::Link),
    ("node", Source::Node),
    ("start", Source::Start),
    ("steps", Source::Steps),
    ("full", Source::FullDisk),
    ("slow", Source::SlowDisk),
    ("clock", Source::WrongClock),
    ("refused", Source::RefusedFiles),
    ("rush", Source::LoadSpike),
    ("rot", Source::Rot),
    ("way", Source::NetworkPath),
    ("site", Source::Site),
    ("ambush", Source::Targeted),
    ("rolling", Source::Rolling),
    ("lasting", Source::Lasting),
    ("operator", Source::Operator),
    ("store", Source::Store),
];
/// The largest accepted part number. No run has this many parts of one source.
const NUMBER_MAX: u32 = 1_000_000;

/// One second of a client's work, or one fault.
pub type Part = (Source, u32);

/// The subset of a run to execute.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Reduction {
    /// The parts to keep; `None` keeps all.
    pub only: Option<BTreeSet<Part>>,
    /// Ends load and faults after this many milliseconds.
    pub chaos_ms: Option<u64>,
}

impl Reduction {
    /// Whether a part is kept.
    pub fn keeps(&self, part: Part) -> bool {
        self.only.as_ref().is_none_or(|parts| parts.contains(&part))
    }

    /// Whether any part of a source is kept.
    pub fn has(&self, source: Source) -> bool {
        self.only.as_ref().is_none_or(|parts| parts.range((source, 0)..=(source, u32::MAX)).next().is_some())
    }

    /// Counts an opportunity for a fault from this source. Returns whether the fault is kept and must be injected.
    pub(crate) fn should_inject(&self, source: Source, opportunities: &mut BTreeMap<Source, u32>) -> bool {
        let number = opportunities.entry(source).or_default();
        *number += 1;
        self.keeps((source, *number - 1))
    }

    /// The equivalent command-line arguments.
    pub fn arguments(&self) -> String {
        let only = self.only.as_ref().map(|parts| format!(" --only {}", Listed(parts))).unwrap_or_default();
        let chaos = self.chaos_ms.map(|chaos| format!(" --stir {chaos}")).unwrap_or_default();
        only + &chaos
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Client(number) => write!(f, "client{number}"),
            other => f.write_str(FAULTS.iter().find(|(_, source)| source == other).map_or("", |(name, _)| name)),
        }
    }
}

impl FromStr for Source {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((_, source)) = FAULTS.iter().find(|(name, _)| *name == text) {
            return Ok(*source);
        }
        let number = text.strip_prefix("client").and_then(|number| number.parse().ok());
        let names = FAULTS.map(|(name, _)| name).join(", ");
        number.map(Source::Client).ok_or_else(|| format!("`{text}` is none of {names}, client0, client1, …"))
    }
}

/// Formats parts as `client0:0-3,client0:7,node:2`, and the empty set as `none`.
struct Listed<'a>(&'a BTreeSet<Part>);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let mut ranges: Vec<(Source, u32, u32)> = Vec::new();
        for (source, number) in self.0 {
            match ranges.last_mut() {
                Some((last, _, end)) if last == source && *end + 1 == *number => *end = *number,
                _ => ranges.push((*source, *number, *number)),
            }
        }
        for (index, (source, start, end)) in ranges.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            match start == end {
                true => write!(f, "{comma}{source}:{start}")?,
                false => write!(f, "{comma}{source}:{start}-{end}")?,
            }
        }
        Ok(())
    }
}

/// Parses a list of parts.
pub fn parse_parts(text: &str) -> Result<BTreeSet<Part>, String> {
    let mut parts = BTreeSet::new();
    for item in text.split(',').filter(|_| text != "none") {
        let (source, numbers) = item.split_once(':').ok_or_else(|| format!("`{item}` is not NAME:FROM-TO"))?;
        let source: Source = source.parse()?;
        let (start, end) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let number = |text: &str| {
            let number = text.parse().ok().filter(|number| *number <= NUMBER_MAX);
            number.ok_or_else(|| format!("`{text}` in `{item}` is not a number up to {NUMBER_MAX}"))
        };
        parts.extend((number(start)?..=number(end)?).map(|number| (source, number)));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_lists_round_trip() {
        for text in [
            "none",
            "client0:0-3",
            "client0:0-3,client0:7,client12:1,link:4,node:2-3,start:1,steps:0",
            "rot:1,way:0-2,site:3,ambush:7,rolling:0",
        ] {
            let parts = parse_parts(text).unwrap();
            assert_eq!(Listed(&parts).to_string(), text);
        }
        for wrong in ["", "client0", "client:1", "moon:1", "node:x", "node:1-", "node:9999999"] {
            assert!(parse_parts(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_listed_parts_are_kept() {
        let reduction = Reduction { only: Some(parse_parts("client2:5,node:1").unwrap()), chaos_ms: None };
        assert!(reduction.keeps((Source::Node, 1)) && !reduction.keeps((Source::Node, 0)));
        assert!(reduction.has(Source::Client(2)) && !reduction.has(Source::Client(1)) && !reduction.has(Source::Link));
        assert!(Reduction::default().keeps((Source::Link, 9)) && Reduction::default().has(Source::Steps));
    }
}
