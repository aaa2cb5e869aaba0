//! The ready messages of a work group, in delivery order: the highest priority first, then the lowest offset.
//!
//! A queue without priorities and without `max_ready_bytes` uses only one bitmap.

use std::collections::BTreeMap;
use std::ops::Range;

use roaring::RoaringTreemap;

use crate::service::map::PagedMap;
use crate::service::queue::intake::Load;

#[derive(Default)]
struct Level {
    /// Its indexed, unsettled messages in any state.
    indexed: RoaringTreemap,
    ready: RoaringTreemap,
}

#[derive(Default)]
pub(super) struct Ready {
    all: RoaringTreemap,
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
        debug_assert!(!self.all.contains(offset), "message {offset} is indexed twice");
        if priority > 0 {
            self.levels.entry(priority).or_default().indexed.insert(offset);
        }
        if bytes > 0 {
            self.sizes.insert(offset, bytes);
        }
    }

    pub(super) fn priority(&self, offset: u64) -> u8 {
        self.levels.iter().rev().find(|(_, level)| level.indexed.contains(offset)).map_or(0, |(priority, _)| *priority)
    }

    pub(super) fn size(&self, offset: u64) -> u64 {
        self.sizes.get(&offset).map_or(0, |bytes| u64::from(*bytes))
    }

    pub(super) fn len(&self) -> u64 {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn load(&self) -> Load {
        Load { messages: self.len(), bytes: self.bytes }
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        self.all.contains(offset)
    }

    /// The lowest offset of any priority.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.all.min()
    }

    /// The next message to deliver.
    pub(super) fn first(&self) -> Option<u64> {
        self.levels.values().rev().find_map(|level| level.ready.min()).or_else(|| self.all.min())
    }

    /// The next message to deliver that is not one of these.
    pub(super) fn first_except(&self, skipped: &RoaringTreemap) -> Option<u64> {
        let urgent = self.levels.values().rev().flat_map(|level| level.ready.iter());
        urgent.chain(self.all.iter()).find(|offset| !skipped.contains(*offset))
    }

    pub(super) fn insert(&mut self, offset: u64) {
        if self.all.insert(offset) {
            self.bytes += self.size(offset);
            if let Some(level) = self.levels.values_mut().rev().find(|level| level.indexed.contains(offset)) {
                level.ready.insert(offset);
            }
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if self.all.remove(offset) {
            self.bytes -= self.size(offset);
            if let Some(level) = self.levels.values_mut().rev().find(|level| level.ready.contains(offset)) {
                level.ready.remove(offset);
            }
        }
    }

    /// A message is settled or dead.
    pub(super) fn forget(&mut self, offset: u64) {
        self.remove(offset);
        self.sizes.remove(&offset);
        if let Some(level) = self.levels.values_mut().rev().find(|level| level.indexed.contains(offset)) {
            level.indexed.remove(offset);
        }
    }

    pub(super) fn forget_range(&mut self, offsets: &Range<u64>) {
        if !self.sizes.is_empty() && !offsets.is_empty() {
            let mut ready = self.all.iter();
            ready.advance_to(offsets.start);
            let bytes: u64 = ready.take_while(|offset| *offset < offsets.end).map(|offset| self.size(offset)).sum();
            self.bytes -= bytes;
            self.sizes.remove_range(offsets);
        }
        self.all.remove_range(offsets.clone());
        for level in self.levels.values_mut() {
            level.indexed.remove_range(offsets.clone());
            level.ready.remove_range(offsets.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_matches_a_sorted_set(
            messages in proptest::collection::vec((0..4_u8, 0..9_u32), 30),
            steps in proptest::collection::vec((0..8_u8, 0..30_u64), 0..200),
        ) {
            let (mut ready, mut model, mut gone) = (Ready::default(), BTreeSet::new(), BTreeSet::new());
            (0..).zip(&messages).for_each(|(offset, (priority, bytes))| ready.describe(offset, *priority, *bytes));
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
                let first = model.iter().copied().min_by_key(|offset| (Reverse(messages[*offset as usize].0), *offset));
                let bytes: u64 = model.iter().map(|offset| u64::from(messages[*offset as usize].1)).sum();
                prop_assert_eq!((ready.first(), ready.len(), ready.load().bytes), (first, model.len() as u64, bytes));
            }
        }
    }
}
