//! In a compacted stream, every key's last value survives at its offset, and a deleted key never returns.
//!
//! A slow scan may read a value and then miss its tombstone. But once one scan has found the tombstone gone, no later
//! scan may find the value without it. A replica that joins later can get both from its leader's Raft log.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation, TableEvent, TableWrite};

#[derive(Default)]
pub(super) struct CompactionKeepsLastValues {
    /// Every record that was acknowledged or read.
    log: BTreeMap<u64, TableWrite>,
    /// Keys with a tombstone whose outcome is unknown.
    maybe_deleted: BTreeSet<u32>,
    /// Per key, the offset of a tombstone that was removed.
    removed: BTreeMap<u32, u64>,
}

impl CompactionKeepsLastValues {
    fn note(&mut self, offset: u64, write: TableWrite) -> Verdict {
        let known = *self.log.entry(offset).or_insert(write);
        if known == write { Ok(()) } else { Err(format!("offset {offset} has {known:?} and {write:?}")) }
    }

    fn scanned(&mut self, records: &[(u64, TableWrite)]) -> Verdict {
        for &(offset, (key, has_value)) in records {
            self.note(offset, (key, has_value))?;
            let revives = |tombstone: &u64| offset < *tombstone && !records.contains(&(*tombstone, (key, false)));
            if has_value && self.removed.get(&key).is_some_and(revives) {
                return Err(format!("the deleted key {key} has returned at offset {offset}"));
            }
        }
        let last: BTreeMap<_, _> =
            self.log.iter().map(|(offset, (key, has_value))| (*key, (*offset, *has_value))).collect();
        for (key, (offset, has_value)) in last {
            if records.binary_search_by_key(&offset, |(offset, _)| *offset).is_err() {
                if has_value && !self.maybe_deleted.contains(&key) {
                    return Err(format!("the last value of key {key}, at offset {offset}, is missing"));
                }
                self.removed.insert(key, offset);
            }
        }
        Ok(())
    }
}

impl Invariant for CompactionKeepsLastValues {
    fn name(&self) -> &'static str {
        "compaction_keeps_last_values"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Table(TableEvent::Written(write, Some(offset))) => return self.note(*offset, *write),
            Observation::Table(TableEvent::Written((key, false), None)) => drop(self.maybe_deleted.insert(*key)),
            Observation::Table(TableEvent::Scanned(records)) => return self.scanned(records),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{bad, good, plain};
    use super::{CompactionKeepsLastValues as This, Observation, TableEvent};

    #[test]
    fn a_lost_value_and_a_revived_key_are_found() {
        let write = |offset, has_value| plain(Observation::Table(TableEvent::Written((7, has_value), Some(offset))));
        let scan = |values: &[u64]| {
            plain(Observation::Table(TableEvent::Scanned(values.iter().map(|at| (*at, (7, true))).collect())))
        };
        good::<This>([write(0, true), write(1, true), scan(&[1])]);
        bad::<This>([write(0, true), write(1, true), scan(&[0])]);
        good::<This>([write(0, true), write(1, false), scan(&[0]), scan(&[])]);
        bad::<This>([write(0, true), write(1, false), scan(&[]), scan(&[0])]);
    }
}
