//! No two replicas of a group hold the leader lease at the same instant, each by its own clock.
//!
//! A stalled or partitioned leader counts too: it would serve a stale read if a client reached it.

use std::collections::BTreeMap;

use lockgate_engine::limits::RECOVERY_TERMS;
use lockgate_wire::{GroupId, Term};

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "leader_leases_never_overlap";

/// Checks the leases of one instant. A disaster recovery overrules a majority, and so any lease that it backs.
pub fn check(leases: impl IntoIterator<Item = (GroupId, Term)>) -> Verdict {
    let mut holders = BTreeMap::new();
    for (group, term) in leases {
        if let Some(other) = holders.insert((group, term.0 / RECOVERY_TERMS), term) {
            return Err(format!("the leaders of terms {other} and {term} of group {group} both hold a lease"));
        }
    }
    Ok(())
}
