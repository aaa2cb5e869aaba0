//! Where each unsettled message of a work group stands on the leader.
//!
//! Messages are indexed once, in log order, and usually only a little ahead of their delivery. An indexed message is in
//! exactly one of five sets. The sets are compressed bitmaps, so only a delay, a key or a size costs memory per message.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use lockgate_engine_service::PagedMap;
use lockgate_wire::proto::MessageState;
use roaring::RoaringTreemap;

use super::isolation::Isolation;
use super::ready::Ready;
use super::timetable::Timetable;

#[derive(Default)]
pub(super) struct Backlog {
    /// Messages below it are gone, even if the ledger does not show that yet.
    pub(super) start: u64,
    /// Messages from here on have not been indexed.
    pub(super) indexed: u64,
    /// The messages that the index has [passed over](super::delayed_runs). Those in no other set are in the timetable,
    /// without a due time.
    pub(super) unread: RoaringTreemap,
    /// The index has reached a limit, and waits for deliveries.
    pub(super) is_index_full: bool,
    /// That limit may hold until a ready message is delivered, whichever is first.
    pub(super) is_index_stalled: bool,
    pub(super) ready: Ready,
    pub(super) timetable: Timetable,
    /// It includes messages beyond the index, only so that they do not count as ready.
    pub(super) delayed: RoaringTreemap,
    /// Waiting for an earlier message with the same key.
    pub(super) blocked: RoaringTreemap,
    /// Leased, or waiting for the commit of a settle.
    pub(super) taken: RoaringTreemap,
    /// Waiting to be published as dead letters.
    pub(super) dead: RoaringTreemap,
    /// The delayed messages outside the timetable, by the partition time at which they are due. Entries of settled ones
    /// linger until then.
    timers: PagedMap<(i64, u64), ()>,
    /// Per key hash whose message is in progress, the later messages. A hash collision only orders more than needed.
    keys: BTreeMap<u64, VecDeque<u64>>,
    /// The key hash of each message in progress.
    owners: BTreeMap<u64, u64>,
    /// The blocked messages whose predecessor is in another partition, from before an expansion.
    pub(super) fenced: RoaringTreemap,
    /// Delivered before, by this leader.
    pub(super) returned: RoaringTreemap,
    /// Expired on arrival, and ready only while a worker can take them.
    pub(super) offered: RoaringTreemap,
    pub(super) isolation: Isolation,
}

impl Backlog {
    pub(super) fn state(&self, offset: u64) -> MessageState {
        let sets = [
            (&self.dead, MessageState::Dead),
            (&self.taken, MessageState::Leased),
            (&self.delayed, MessageState::Delayed),
            (&self.blocked, MessageState::Blocked),
        ];
        sets.into_iter().find(|(set, _)| set.contains(offset)).map_or(MessageState::Ready, |(_, state)| state)
    }

    /// Every message below it has been read.
    pub(super) fn read_end(&self) -> u64 {
        self.unread.min().unwrap_or(self.indexed)
    }

    /// Forgets the index, after the ordering has changed.
    pub(super) fn reindex(&mut self) {
        let Self { start, taken, dead, returned, isolation, .. } = std::mem::take(self);
        *self = Self { start, indexed: start, taken, dead, returned, isolation, ..Self::default() };
    }

    /// Makes a message its key's message in progress. Returns false if there is one.
    pub(super) fn claim_key(&mut self, key: u64, offset: u64) -> bool {
        let is_free = !self.keys.contains_key(&key);
        if is_free {
            self.keys.insert(key, VecDeque::new());
            self.owners.insert(offset, key);
        }
        is_free
    }

    pub(super) fn block(&mut self, key: u64, offset: u64) {
        self.keys.entry(key).or_default().push_back(offset);
        self.blocked.insert(offset);
    }

    /// The messages in progress in this range, with their keys.
    pub(super) fn keys_in(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
        self.owners.range(offsets).map(|(offset, key)| (*offset, *key))
    }

    pub(super) fn key_of(&self, offset: u64) -> Option<u64> {
        self.owners.get(&offset).copied()
    }

    pub(super) fn fence(&mut self, offset: u64) {
        self.ready.remove(offset);
        self.blocked.insert(offset);
        self.fenced.insert(offset);
    }

    /// Makes the fenced messages ready, except those for whose offset and key `is_held` is true.
    pub(super) fn unfence(&mut self, is_held: impl Fn(u64, u64) -> bool) {
        for offset in std::mem::take(&mut self.fenced) {
            if self.key_of(offset).is_some_and(|key| is_held(offset, key)) {
                self.fenced.insert(offset);
            } else if self.blocked.remove(offset) {
                self.ready.insert(offset);
            }
        }
    }

    /// Passes a message's key on to the next message that waits for it.
    fn release_key(&mut self, offset: u64) {
        let Some(key) = self.owners.remove(&offset) else { return };
        while let Some(next) = self.keys.get_mut(&key).and_then(VecDeque::pop_front) {
            if self.blocked.remove(next) {
                self.owners.insert(next, key);
                self.ready.insert(next);
                return;
            }
        }
        self.keys.remove(&key);
    }

    pub(super) fn delay(&mut self, offset: u64, until: i64) {
        self.ready.remove(offset);
        self.delayed.insert(offset);
        self.timers.insert((until, offset), ());
    }

    /// Like [`Self::delay`], for a message that joins the queue only then.
    pub(super) fn schedule(&mut self, offset: u64, due: i64) {
        self.ready.remove(offset);
        self.delayed.insert(offset);
        self.timetable.insert(offset, due);
    }

    /// The index has reached a message.
    pub(super) fn reach(&mut self, offset: u64, append_time: i64) {
        self.ready.reach(offset, append_time, self.timetable.first_due(), &self.taken);
    }

    /// Whether messages that the index is about to find, below `end`, may precede the first ready one.
    pub(super) fn awaits_index(&self, end: impl FnOnce() -> u64) -> bool {
        self.ready.is_first_provisional() && !self.is_index_stalled && self.indexed < end()
    }

    pub(super) fn timers(&self) -> usize {
        self.timers.len() + self.timetable.entries()
    }

    pub(super) fn next_due(&self) -> Option<i64> {
        self.timers.first_key().map(|(time, _)| *time).into_iter().chain(self.timetable.deadline()).min()
    }

    /// Makes up to `max` delayed messages ready.
    pub(super) fn release_due(&mut self, time: i64, max: usize) {
        if self.delayed.is_empty() {
            self.timers = PagedMap::default();
        }
        for _ in 0..max {
            let Some(((_, offset), ())) = self.timers.pop_first_if(|(due, _)| *due <= time) else { return };
            if !self.timetable.offsets.contains(offset) && self.delayed.remove(offset) && offset < self.indexed {
                self.ready.insert(offset);
            }
        }
    }

    /// Makes the delayed messages in this range ready. Their schedules are checked again before a delivery.
    pub(super) fn release_delayed(&mut self, offsets: Range<u64>) {
        let mut released = &self.delayed - &self.timetable.offsets;
        released.remove_range(..offsets.start);
        released.remove_range(offsets.end.min(self.indexed)..);
        self.delayed -= &released;
        released.into_iter().for_each(|offset| self.ready.insert(offset));
    }

    /// Takes a message out of circulation, for a lease or a settle.
    pub(super) fn take(&mut self, offset: u64) {
        self.ready.remove(offset);
        self.taken.insert(offset);
    }

    /// Like [`Self::take`], for a message in any state.
    pub(super) fn withdraw(&mut self, offset: u64) {
        for set in [&mut self.delayed, &mut self.timetable.offsets, &mut self.blocked, &mut self.dead] {
            set.remove(offset);
        }
        self.take(offset);
    }

    /// Puts delivered messages back at their places in the order.
    pub(super) fn requeue(&mut self, offsets: impl IntoIterator<Item = u64>) {
        for offset in offsets {
            if self.taken.contains(offset) {
                self.returned.insert(offset);
            }
            self.put_back([offset]);
        }
    }

    /// Like [`Self::requeue`], for messages that no application has seen.
    pub(super) fn put_back(&mut self, offsets: impl IntoIterator<Item = u64>) {
        for offset in offsets {
            // Otherwise it was discarded meanwhile.
            if self.taken.remove(offset) && offset < self.indexed {
                self.ready.insert(offset);
            }
        }
    }

    /// A message is settled or dead.
    pub(super) fn remove(&mut self, offset: u64) {
        for set in self.sets().into_iter().filter(|set| !set.is_empty()) {
            set.remove(offset);
        }
        self.ready.forget(offset);
        self.isolation.remove(offset);
        self.release_key(offset);
    }

    pub(super) fn remove_below(&mut self, end: u64) {
        (self.start, self.indexed) = (self.start.max(end), self.indexed.max(end));
        self.remove_range(&(0..end));
    }

    pub(super) fn remove_range(&mut self, offsets: &Range<u64>) {
        self.isolation.remove_range(offsets);
        self.ready.forget_range(offsets);
        for set in self.sets() {
            set.remove_range(offsets.clone());
        }
        while let Some((&offset, _)) = self.owners.range(offsets.clone()).next() {
            self.release_key(offset);
        }
    }

    fn sets(&mut self) -> [&mut RoaringTreemap; 9] {
        let Self { delayed, timetable, blocked, taken, dead, fenced, returned, offered, unread, .. } = self;
        [delayed, &mut timetable.offsets, blocked, taken, dead, fenced, returned, offered, unread]
    }
}
