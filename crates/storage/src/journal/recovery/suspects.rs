//! Determines which groups may have lost records in a damaged journal.
//!
//! Each group numbers its records in a journal consecutively. A gap in the journal makes every group suspect until its
//! next record: if that has the next number, the group lost nothing.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::GroupId;

/// The groups that a journal's gaps may affect.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SuspectGroups {
    has_gap: bool,
    /// The groups with records here, and whether their records start at counter 1.
    groups: BTreeMap<GroupId, bool>,
    /// Groups without a record since the last gap.
    open: BTreeSet<GroupId>,
    /// Groups whose counters show missing records.
    lost: BTreeSet<GroupId>,
}

impl SuspectGroups {
    /// Notes a gap, which may have held records of any group.
    pub(super) fn gap(&mut self) {
        self.has_gap = true;
        self.open.extend(self.groups.keys().copied());
    }

    /// Notes that records are missing before the first one. Call it after reading the whole journal.
    pub(super) fn gap_at_the_front(&mut self) {
        self.has_gap = true;
        self.lost.extend(self.groups.iter().filter(|(_, is_complete)| !**is_complete).map(|(group, _)| *group));
    }

    /// Notes a record, with its counter and the group's previous one. Returns false for a discontinuity that no gap
    /// explains.
    pub(super) fn record(&mut self, group: GroupId, before: Option<u64>, counter: u64) -> bool {
        let was_open = self.open.remove(&group);
        self.groups.entry(group).or_insert(counter == 1);
        let (follows, is_explained) = match before {
            Some(before) => (before.checked_add(1) == Some(counter), was_open && counter > before),
            // Older records may have been freed; or they were in the gap.
            None => (counter == 1 || !self.has_gap, true),
        };
        if !follows {
            self.lost.insert(group);
        }
        follows || is_explained
    }

    /// Clears a group's suspicion, because its possible loss was accepted.
    pub(super) fn accepted(&mut self, group: GroupId) {
        self.open.remove(&group);
        self.lost.remove(&group);
        self.groups.insert(group, true);
    }

    /// Whether records of unknown groups are missing.
    pub fn has_gap(&self) -> bool {
        self.has_gap
    }

    /// Whether a group may have lost records. If there is a gap, a group without any record may have lost all of them.
    pub fn is_suspect(&self, group: GroupId) -> bool {
        let is_unseen = !self.groups.contains_key(&group);
        self.open.contains(&group) || self.lost.contains(&group) || (self.has_gap && is_unseen)
    }
}
