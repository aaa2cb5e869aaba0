//! The result of a single-node or cluster run.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use crate::invariants::Violation;
use crate::reduction::Source;
use crate::time::Time;

/// The result of a run.
#[derive(Clone, Default, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// The trace hash, equal for equal runs.
    pub hash: u64,
    /// Simulated time.
    pub time: Time,
    /// Requests sent by the oracles.
    pub operations: u64,
    /// Batches acknowledged.
    pub acknowledged: u64,
    /// Inputs and outputs of the shards.
    pub steps: u64,
    /// Processes started.
    pub processes: u32,
    /// Injected faults, by kind.
    pub faults: Counts,
    /// The number of oracles, excluding auditors.
    pub clients: u32,
    /// The actual or planned duration of their work.
    pub chaos: Time,
    /// The number of fault opportunities per source, whether or not the fault was injected.
    pub opportunities: BTreeMap<Source, u32>,
}

/// Counts of injected faults by name, which show that each kind actually occurs.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    /// Increments a count.
    pub(crate) fn count(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    /// Whether this was counted.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The sum of all counts.
    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

impl AddAssign<&Counts> for Counts {
    fn add_assign(&mut self, other: &Counts) {
        for (name, number) in &other.0 {
            *self.0.entry(name).or_default() += number;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no faults");
        }
        for (index, (name, number)) in self.0.iter().enumerate() {
            write!(f, "{}{number} {name}", if index > 0 { ", " } else { "" })?;
        }
        Ok(())
    }
}
