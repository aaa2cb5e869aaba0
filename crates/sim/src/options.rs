//! The command line.

use std::ops::Range;

use lockgate_sim::reduction::{Reduction, parse_parts};

/// A parsed command line.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Command {
    /// Replay one seed, optionally reduced.
    Replay { seed: u64, is_cluster: bool, reduction: Reduction, trace: bool },
    /// Shrink one failing seed.
    Shrink { seed: u64, is_cluster: bool },
    /// Run a range of seeds.
    Range { seeds: Range<u64>, jobs: usize, is_cluster: bool },
    /// Run fresh seeds for a fixed time.
    Search { minutes: u64, jobs: usize, is_cluster: bool },
}

/// The usage text.
pub(crate) const USAGE: &str = "\
usage: cargo sim --seed N [--trace] [--only PARTS] [--stir MS]
                                           replays one seed, optionally step by step
       cargo sim --seed N --shrink         shrinks a failing seed and prints the command that replays the result
       cargo sim --seeds A..B [--jobs J]   runs the seeds from A up to, not including, B
       cargo sim --minutes M [--jobs J]    searches fresh seeds for M minutes, J at a time (default 1)
       with --cluster: whole clusters instead of one node
PARTS: the parts of the run to keep, such as client0:0-3,client4:2,node:1 (the seconds in which clients work, faults by
       their number), or none; --stir MS ends load and faults after MS milliseconds
exit codes: 0 all seeds passed; 1 a seed failed; 2 wrong usage";

/// Maximum number of seeds run in parallel.
const JOBS_MAX: u64 = 256;

#[derive(Default)]
struct Arguments {
    seed: Option<u64>,
    seeds: Option<Range<u64>>,
    minutes: Option<u64>,
    jobs: Option<u64>,
    reduction: Reduction,
    trace: bool,
    shrink: bool,
    cluster: bool,
}

pub(crate) fn parse(arguments: impl Iterator<Item = String>) -> Result<Command, String> {
    let mut parsed = Arguments::default();
    let mut arguments = arguments;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "--seed" => parsed.seed = Some(number(&value()?)?),
            "--seeds" => parsed.seeds = Some(range(&value()?)?),
            "--minutes" => parsed.minutes = Some(number(&value()?)?),
            "--jobs" => parsed.jobs = Some(number(&value()?)?),
            "--only" => parsed.reduction.only = Some(parse_parts(&value()?)?),
            "--stir" => parsed.reduction.chaos_ms = Some(number(&value()?)?),
            "--trace" => parsed.trace = true,
            "--shrink" => parsed.shrink = true,
            "--cluster" => parsed.cluster = true,
            other => return Err(format!("unknown argument {other}")),
        }
    }
    parsed.command()
}

impl Arguments {
    fn command(self) -> Result<Command, String> {
        let jobs = self.jobs.unwrap_or(1);
        if !(1..=JOBS_MAX).contains(&jobs) {
            return Err(format!("--jobs {jobs}: must be from 1 to {JOBS_MAX}"));
        }
        let is_whole = self.reduction == Reduction::default();
        let is_plain = is_whole && !self.trace && !self.shrink;
        let (reduction, trace, jobs, is_cluster) = (self.reduction, self.trace, jobs as usize, self.cluster);
        match (self.seed, self.seeds, self.minutes) {
            (Some(seed), None, None) if !self.shrink => Ok(Command::Replay { seed, is_cluster, reduction, trace }),
            (Some(seed), None, None) if is_whole && !trace => Ok(Command::Shrink { seed, is_cluster }),
            (None, Some(seeds), None) if is_plain => Ok(Command::Range { seeds, jobs, is_cluster }),
            (None, None, Some(minutes)) if is_plain => Ok(Command::Search { minutes, jobs, is_cluster }),
            _ => Err("one of --seed, --seeds and --minutes is needed; --trace, --only and --stir go with --seed, and \
                      --shrink with --seed alone"
                .to_owned()),
        }
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("`{text}` is not a number"))
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let (start, end) = text.split_once("..").ok_or_else(|| format!("`{text}` is not a range A..B"))?;
    Ok(number(start)?..number(end)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn valid_command_lines_parse_and_invalid_ones_fail() {
        let faults = "link:0,node:1,start:2,steps:3-4,full:0,slow:0,clock:5,refused:0,rush:1";
        for (flag, is_cluster) in [("", false), (" --cluster", true)] {
            let replay = |reduction, trace| Ok(Command::Replay { seed: 7, is_cluster, reduction, trace });
            assert_eq!(parsed(&format!("--seed 7{flag} --trace")), replay(Reduction::default(), true));
            assert_eq!(parsed(&format!("--seed 7{flag} --shrink")), Ok(Command::Shrink { seed: 7, is_cluster }));
            for parts in ["none", "client0:1-2,node:4", faults] {
                let reduction = Reduction { only: Some(parse_parts(parts).unwrap()), chaos_ms: Some(900) };
                let text = format!("--seed 7{flag}{}", reduction.arguments());
                assert_eq!(parsed(&text), replay(reduction, false));
            }
        }
        assert_eq!(parsed("--seeds 3..9 --jobs 2"), Ok(Command::Range { seeds: 3..9, jobs: 2, is_cluster: false }));
        assert_eq!(parsed("--minutes 5"), Ok(Command::Search { minutes: 5, jobs: 1, is_cluster: false }));
        assert_eq!(parsed("--cluster --seeds 3..9"), Ok(Command::Range { seeds: 3..9, jobs: 1, is_cluster: true }));
        for wrong in [
            "",
            "--seed",
            "--seed x",
            "--seeds 3",
            "--seed 1 --minutes 2",
            "--minutes 1 --trace",
            "--minutes 1 --shrink",
            "--seeds 1..2 --stir 5",
            "--seed 1 --shrink --only node:1",
            "--seed 1 --only moon:1",
            "--cluster",
            "--cluster --seed 1 --shrink --stir 5",
            "--cluster --seeds 1..2 --shrink",
            "--jobs 0 --minutes 1",
            "seed",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
