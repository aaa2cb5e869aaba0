//! Which partitions a round visits, and when the others are due.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use lockgate_engine_base::config::limits::MAINTAINED_PER_ROUND;
use lockgate_wire::{MonoTime, PartitionId};
use rustc_hash::FxHashMap;

#[derive(Default)]
pub(super) struct Schedule {
    /// Partitions with work in this round.
    pub(super) dirty: SortedIds,
    /// Partitions that only have publishes to propose in this round.
    pub(super) publishing: SortedIds,
    /// Partitions with nothing to do until a journal write ends.
    pub(super) until_written: SortedIds,
    due: BTreeSet<(MonoTime, PartitionId)>,
    due_of: FxHashMap<PartitionId, MonoTime>,
    /// Partitions that the next round visits, or a later one if there are thousands. They cause no round themselves.
    pub(super) in_turn: BTreeSet<PartitionId>,
    /// The last of them that was visited. Queueing all of them again must not starve those after it.
    last_turn: Option<PartitionId>,
}

/// A set that is filled and emptied in every round, which costs a tree more than sorting a vector when it is read.
#[derive(Default)]
pub(super) struct SortedIds {
    ids: Vec<PartitionId>,
    /// The ids may be out of order, or repeated.
    needs_sort: bool,
}

impl SortedIds {
    #[inline]
    pub(super) fn insert(&mut self, id: PartitionId) {
        if let Some(&last) = self.ids.last() {
            if last == id {
                return;
            }
            if self.ids.len() == self.ids.capacity() {
                self.make_space();
            }
            self.needs_sort |= self.ids.last() >= Some(&id);
        }
        self.ids.push(id);
    }

    /// Repeated ids never make the vector grow.
    #[cold]
    fn make_space(&mut self) {
        let len = self.sorted().len();
        self.ids.reserve(len);
    }

    pub(super) fn extend(&mut self, ids: impl IntoIterator<Item = PartitionId>) {
        ids.into_iter().for_each(|id| self.insert(id));
    }

    #[inline]
    pub(super) fn sorted(&mut self) -> &[PartitionId] {
        if self.needs_sort {
            self.sort();
        }
        &self.ids
    }

    #[inline(never)]
    fn sort(&mut self) {
        self.ids.sort();
        self.ids.dedup();
        self.needs_sort = false;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    #[inline]
    pub(super) fn any(&self, matches: impl FnMut(&PartitionId) -> bool) -> bool {
        self.ids.iter().any(matches)
    }

    #[inline]
    pub(super) fn retain(&mut self, keeps: impl FnMut(&PartitionId) -> bool) {
        self.sorted();
        self.ids.retain(keeps);
    }

    pub(super) fn take(&mut self) -> Vec<PartitionId> {
        self.sorted();
        std::mem::take(&mut self.ids)
    }
}

impl Schedule {
    /// Thousands that were opened together are due together. The rest cause the next round at once.
    #[inline]
    pub(super) fn collect_due(&mut self, now: MonoTime) {
        for _ in 0..MAINTAINED_PER_ROUND {
            let Some(&(_, partition)) = self.due.first().filter(|(at, _)| *at <= now) else { return };
            self.due.pop_first();
            self.due_of.remove(&partition);
            self.dirty.insert(partition);
        }
    }

    #[inline]
    pub(super) fn collect_turns(&mut self) {
        for _ in 0..MAINTAINED_PER_ROUND {
            let Some(first) = self.in_turn.first() else { return };
            let later = self.last_turn.and_then(|last| self.in_turn.range((Excluded(last), Unbounded)).next());
            let partition = *later.unwrap_or(first);
            self.in_turn.remove(&partition);
            self.last_turn = Some(partition);
            self.dirty.insert(partition);
        }
    }

    pub(super) fn set_due(&mut self, id: PartitionId, at: Option<MonoTime>) {
        // The common case.
        if self.due_of.get(&id).copied() == at {
            return;
        }
        self.due.extend(at.map(|at| (at, id)));
        let old = match at {
            Some(at) => self.due_of.insert(id, at),
            None => self.due_of.remove(&id),
        };
        if let Some(old) = old {
            self.due.remove(&(old, id));
        }
    }

    /// Keeps an earlier time.
    pub(super) fn set_due_by(&mut self, id: PartitionId, at: MonoTime) {
        self.set_due(id, Some(self.due_of.get(&id).map_or(at, |due| at.min(*due))));
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.due.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::TopicId;

    use super::*;

    #[test]
    fn repeated_ids_are_read_once_in_order_and_take_no_memory() {
        let id = |partition| PartitionId { topic: TopicId(1), partition };
        let mut set = SortedIds::default();
        set.extend([3, 1, 2, 1, 1].into_iter().cycle().take(10_000).map(id));
        assert!(set.ids.capacity() <= 8);
        assert_eq!(set.take(), [1, 2, 3].map(id));
    }

    #[test]
    fn partitions_that_are_queued_in_every_round_take_turns() {
        let ids = (0..2 * MAINTAINED_PER_ROUND as u32).map(|partition| PartitionId { topic: TopicId(1), partition });
        let mut schedule = Schedule::default();
        let rounds = [(); 2].map(|()| {
            schedule.in_turn.extend(ids.clone());
            schedule.collect_turns();
            schedule.dirty.take()
        });
        assert_eq!(rounds[0].len(), MAINTAINED_PER_ROUND);
        assert!(rounds.into_iter().flatten().eq(ids));
    }
}
