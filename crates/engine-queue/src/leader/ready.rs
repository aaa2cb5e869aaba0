//! The ready messages of a work group, in delivery order: the highest priority first, then the lowest offset. A message
//! that was published with a delay [takes its place](super::due_messages) when it is due.
//!
//! A queue without priorities, delays and `max_ready_bytes` uses only one bitmap.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use lockgate_engine_service::PagedMap;
use roaring::RoaringTreemap;

use super::due_messages::{DueMessages, Place};
use crate::intake::Load;

#[derive(Default)]
struct Level {
    /// Its indexed, unsettled messages in any state.
    indexed: RoaringTreemap,
    /// Without the delayed messages.
    ready: RoaringTreemap,
}

fn priority_in(levels: &BTreeMap<u8, Level>, offset: u64) -> u8 {
    levels.iter().rev().find(|(_, level)| level.indexed.contains(offset)).map_or(0, |(priority, _)| *priority)
}

#[derive(Default)]
pub(super) struct Ready {
    /// All but the delayed messages.
    punctual: RoaringTreemap,
    delayed: DueMessages,
    /// The priorities above 0 that have occurred.
    levels: BTreeMap<u8, Level>,
    /// The non-zero value sizes of the indexed, unsettled messages.
    sizes: PagedMap<u64, u32>,
    /// The sum of those that are ready.
    bytes: u64,
}

impl Ready {
    /// Records a message's priority and size, before it first becomes ready.
    pub(super) fn describe(&mut self, offset: u64, priority: u8, bytes: u32) {
        debug_assert!(!self.contains(offset), "message {offset} is indexed twice");
        if priority > 0 {
            self.levels.entry(priority).or_default().indexed.insert(offset);
        }
        if bytes > 0 {
            self.sizes.insert(offset, bytes);
        }
    }

    pub(super) fn priority(&self, offset: u64) -> u8 {
        priority_in(&self.levels, offset)
    }

    pub(super) fn size(&self, offset: u64) -> u64 {
        self.sizes.get(&offset).map_or(0, |bytes| u64::from(*bytes))
    }

    pub(super) fn len(&self) -> u64 {
        self.punctual.len() + self.delayed.ready.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.punctual.is_empty() && self.delayed.ready.is_empty()
    }

    pub(super) fn load(&self) -> Load {
        Load { messages: self.len(), bytes: self.bytes }
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        self.punctual.contains(offset) || self.delayed.ready.contains(offset)
    }

    /// All but the messages that have joined after a delay.
    pub(super) fn punctual(&self) -> &RoaringTreemap {
        &self.punctual
    }

    /// Whether it has joined the queue after a delay.
    pub(super) fn is_late(&self, offset: u64) -> bool {
        self.delayed.due(offset).is_some()
    }

    pub(super) fn due_message_bytes(&self) -> usize {
        self.delayed.memory_bytes()
    }

    /// The lowest offset of any priority.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.punctual.min().into_iter().chain(self.delayed.ready.min()).min()
    }

    /// The next message to deliver.
    pub(super) fn first(&self) -> Option<u64> {
        let punctual = self.levels.values().rev().find_map(|level| level.ready.min()).or_else(|| self.punctual.min());
        self.earlier(punctual, self.delayed.places.first_key())
    }

    /// The next message to deliver that is not one of these.
    pub(super) fn first_except(&self, skipped: &RoaringTreemap) -> Option<u64> {
        let urgent = self.levels.values().rev().flat_map(|level| level.ready.iter());
        let punctual = urgent.chain(self.punctual.iter()).find(|offset| !skipped.contains(*offset));
        self.earlier(
            punctual,
            self.delayed.places.iter().map(|(place, ())| place).find(|place| !skipped.contains(place.2)),
        )
    }

    fn earlier(&self, punctual: Option<u64>, delayed: Option<&Place>) -> Option<u64> {
        let Some(delayed) = delayed else { return punctual };
        punctual
            .filter(|offset| self.delayed.place_of_other(self.priority(*offset), *offset) < *delayed)
            .or(Some(delayed.2))
    }

    /// Whether the first message became due after the last indexed one was appended.
    pub(super) fn is_first_provisional(&self) -> bool {
        let first = self.delayed.places.first_key();
        first.is_some_and(|(_, due, offset)| *due >= self.delayed.indexed_time && self.first() == Some(*offset))
    }

    /// The index has reached a message. `next_due` is that of the first message which has not joined the queue.
    pub(super) fn reach(&mut self, offset: u64, append_time: i64, next_due: Option<i64>, taken: &RoaringTreemap) {
        if append_time <= self.delayed.indexed_time {
            return;
        }
        self.delayed.indexed_time = append_time;
        if self.delayed.needs_mark() || next_due.is_some_and(|due| due < append_time) {
            let oldest = self.punctual.min().into_iter().chain(taken.min()).fold(offset, u64::min);
            self.delayed.mark(offset, append_time, oldest);
        }
    }

    /// A message that was published with a delay becomes ready for the first time.
    pub(super) fn join(&mut self, offset: u64, due: i64) {
        self.remove(offset);
        self.delayed.join(offset, due);
        self.insert(offset);
    }

    fn delayed_place(&self, offset: u64) -> Option<Place> {
        self.delayed.due(offset).map(|due| (Reverse(self.priority(offset)), due, offset))
    }

    pub(super) fn insert(&mut self, offset: u64) {
        if let Some(place) = self.delayed_place(offset) {
            if self.delayed.insert(place) {
                self.bytes += self.size(offset);
            }
        } else if self.punctual.insert(offset) {
            self.bytes += self.size(offset);
            if let Some(level) = self.levels.values_mut().rev().find(|level| level.indexed.contains(offset)) {
                level.ready.insert(offset);
            }
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if self.punctual.remove(offset) {
            self.bytes -= self.size(offset);
            if let Some(level) = self.levels.values_mut().rev().find(|level| level.ready.contains(offset)) {
                level.ready.remove(offset);
            }
        } else if self.delayed_place(offset).is_some_and(|place| self.delayed.remove(place)) {
            self.bytes -= self.size(offset);
        }
    }

    /// A message is settled or dead.
    pub(super) fn forget(&mut self, offset: u64) {
        self.remove(offset);
        self.delayed.forget(offset);
        self.sizes.remove(&offset);
        if let Some(level) = self.levels.values_mut().rev().find(|level| level.indexed.contains(offset)) {
            level.indexed.remove(offset);
        }
    }

    pub(super) fn forget_range(&mut self, offsets: &Range<u64>) {
        if offsets.is_empty() {
            return;
        }
        if !self.sizes.is_empty() {
            let bytes_in = |set: &RoaringTreemap| -> u64 {
                let mut ready = set.iter();
                ready.advance_to(offsets.start);
                ready.take_while(|offset| *offset < offsets.end).map(|offset| self.size(offset)).sum()
            };
            let bytes = bytes_in(&self.punctual) + bytes_in(&self.delayed.ready);
            self.bytes -= bytes;
            self.sizes.remove_range(offsets);
        }
        self.punctual.remove_range(offsets.clone());
        self.delayed.forget_range(offsets, |offset| priority_in(&self.levels, offset));
        for level in self.levels.values_mut() {
            level.indexed.remove_range(offsets.clone());
            level.ready.remove_range(offsets.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_matches_a_sorted_set(
            messages in proptest::collection::vec((0..4_u8, 0..9_u32, proptest::option::of(0..20_i64)), 30),
            steps in proptest::collection::vec((0..8_u8, 0..30_u64), 0..200),
        ) {
            let (mut ready, mut model, mut gone) = (Ready::default(), BTreeSet::new(), BTreeSet::new());
            // Append times are even, and due times odd.
            let appended = |offset: u64| 2 + 2 * offset as i64;
            let joined = |offset: u64| appended(offset) + messages[offset as usize].2.map_or(0, |delay| 2 * delay + 1);
            let all = RoaringTreemap::from_iter(0..30_u64);
            for (offset, (priority, bytes, delay)) in (0..).zip(&messages) {
                ready.reach(offset, appended(offset), None, &all);
                ready.describe(offset, *priority, *bytes);
                if delay.is_some() {
                    ready.join(offset, joined(offset));
                    ready.remove(offset);
                }
            }
            for (action, offset) in steps {
                match action {
                    0 => {
                        ready.forget(offset);
                        gone.insert(offset);
                    }
                    1 => {
                        ready.forget_range(&(offset..offset + 3));
                        gone.extend(offset..offset + 3);
                    }
                    2 | 3 => {
                        ready.remove(offset);
                        model.remove(&offset);
                    }
                    _ if gone.contains(&offset) => {}
                    _ => {
                        ready.insert(offset);
                        model.insert(offset);
                    }
                }
                model.retain(|offset| !gone.contains(offset));
                let first = model.iter().copied().min_by_key(|offset| (Reverse(messages[*offset as usize].0), joined(*offset), *offset));
                let bytes: u64 = model.iter().map(|offset| u64::from(messages[*offset as usize].1)).sum();
                prop_assert_eq!((ready.first(), ready.len(), ready.load().bytes), (first, model.len() as u64, bytes));
            }
        }
    }
}
