//! The syntax of `shards.cpu_allocation`.

use std::collections::BTreeSet;
use std::fmt;

/// The highest supported CPU number.
const MAX_CPU: u32 = 1023;

/// A parsed `shards.cpu_allocation`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CpuAllocation {
    /// `all`: every CPU that the process may use.
    All,
    /// `N`: this many CPUs.
    Count(u16),
    /// `0-3,8`, `3-3`: exactly these CPUs.
    Listed(BTreeSet<u32>),
    /// `numa:auto` and `numa:nodes=0,1;cores=4;no_ht=true`: by NUMA node.
    Numa {
        /// The NUMA nodes to use; `None` for all.
        nodes: Option<BTreeSet<u32>>,
        /// The number of CPUs per node; `None` for all.
        cores: Option<u16>,
        /// Use only one hardware thread per physical core.
        no_ht: bool,
    },
}

impl CpuAllocation {
    pub(crate) const ALLOWED: &'static str = "all, a number of CPUs, a list like 0-3,8 (a single CPU: 3-3), \
         numa:auto, or numa:nodes=0,1;cores=4;no_ht=true (each part is optional)";

    /// Parses the setting's text.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text == "all" {
            return Some(Self::All);
        }
        if let Some(numa) = text.strip_prefix("numa:") {
            return parse_numa(numa);
        }
        if let Ok(count) = text.parse::<u16>() {
            return (1..=256).contains(&count).then_some(Self::Count(count));
        }
        list(text).map(Self::Listed)
    }
}

fn parse_numa(text: &str) -> Option<CpuAllocation> {
    let (mut nodes, mut cores, mut no_ht) = (None, None, None);
    if text != "auto" {
        for part in text.split(';') {
            let (key, value) = part.split_once('=')?;
            // A repeated key is an error.
            let is_new = match key {
                "nodes" => nodes.replace(list(value)?).is_none(),
                "cores" => {
                    cores.replace(value.parse::<u16>().ok().filter(|cores| (1..=256).contains(cores))?).is_none()
                }
                "no_ht" => no_ht.replace(value.parse::<bool>().ok()?).is_none(),
                _ => false,
            };
            if !is_new {
                return None;
            }
        }
    }
    Some(CpuAllocation::Numa { nodes, cores, no_ht: no_ht.unwrap_or(false) })
}

/// Parses a CPU list such as `0-3,8`, the format of both the setting and sysfs.
pub(super) fn list(text: &str) -> Option<BTreeSet<u32>> {
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        digits.then(|| text.parse::<u32>().ok()).flatten().filter(|n| *n <= MAX_CPU)
    };
    let mut set = BTreeSet::new();
    for part in text.split(',') {
        let (first, last) = match part.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None => (number(part)?, number(part)?),
        };
        if first > last {
            return None;
        }
        set.extend(first..=last);
    }
    Some(set)
}

/// The reverse of [`list`].
pub(super) fn ranges(set: &BTreeSet<u32>) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for n in set {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == *n => *last = *n,
            _ => runs.push((*n, *n)),
        }
    }
    let run = |(first, last): &(u32, u32)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    runs.iter().map(run).collect::<Vec<_>>().join(",")
}

impl fmt::Display for CpuAllocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Count(count) => count.fmt(f),
            // A single number would be parsed as a count.
            Self::Listed(ids) if ids.len() == 1 => write!(f, "{0}-{0}", ranges(ids)),
            Self::Listed(ids) => f.write_str(&ranges(ids)),
            Self::Numa { nodes: None, cores: None, no_ht: false } => f.write_str("numa:auto"),
            Self::Numa { nodes, cores, no_ht } => {
                let nodes = nodes.as_ref().map(|nodes| format!("nodes={}", ranges(nodes)));
                let cores = cores.map(|cores| format!("cores={cores}"));
                let no_ht = no_ht.then(|| "no_ht=true".to_owned());
                write!(f, "numa:{}", nodes.into_iter().chain(cores).chain(no_ht).collect::<Vec<_>>().join(";"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_allocations_round_trip() {
        for text in [
            "all",
            "1",
            "256",
            "0-3,8",
            "5,7",
            "numa:auto",
            "numa:nodes=0-1;cores=4;no_ht=true",
            "numa:cores=2",
            "numa:no_ht=true",
        ] {
            assert_eq!(CpuAllocation::parse(text).map(|read| read.to_string()).as_deref(), Some(text));
        }
        assert_eq!(CpuAllocation::parse("0-0,1,2"), Some(CpuAllocation::Listed([0, 1, 2].into())));
        assert_eq!(CpuAllocation::parse("numa:no_ht=false"), CpuAllocation::parse("numa:auto"));
    }

    #[test]
    fn invalid_allocations_are_rejected() {
        for text in [
            "",
            "none",
            "0",
            "257",
            "-1",
            "3-1",
            "1-",
            "-",
            "1,,2",
            "+1,2",
            "1 2",
            "0-99999",
            "ALL",
            "numa:",
            "numa",
            "numa:nodes=",
            "numa:cores=0",
            "numa:cores=4;cores=4",
            "numa:no_ht=yes",
            "numa:auto;cores=2",
            "numa:sockets=1",
        ] {
            assert_eq!(CpuAllocation::parse(text), None, "{text:?}");
        }
    }
}
