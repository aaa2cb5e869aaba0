//! A hash map that remembers where it found the last key.

use std::cell::Cell;
use std::hash::Hash;
use std::ops::{Deref, DerefMut};

use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

/// A map with at most this capacity does not shrink.
const SLOTS_KEPT: usize = 1024;

/// A request looks up the same connection, session, partition and group about forty times. Each lookup after the first
/// takes one comparison. The remembered position is only a hint, so it may become stale.
pub struct IdMap<K, V> {
    entries: IndexMap<K, V, FxBuildHasher>,
    last: Cell<usize>,
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self { entries: IndexMap::default(), last: Cell::new(0) }
    }
}

impl<K: Copy + Eq + Hash, V> IdMap<K, V> {
    #[inline(always)]
    fn position(&self, id: &K) -> Option<usize> {
        match self.entries.get_index(self.last.get()) {
            Some((last, _)) if last == id => Some(self.last.get()),
            _ => self.search(*id),
        }
    }

    /// Ids are mostly inserted in ascending order, and a pass over thousands of them looks them up in that order.
    /// Trying the next position spares it a cache miss in the hash table for each.
    #[inline(never)]
    fn search(&self, id: K) -> Option<usize> {
        let next = self.last.get() + 1;
        let is_next = self.entries.get_index(next).is_some_and(|(key, _)| *key == id);
        let found = if is_next { Some(next) } else { self.entries.get_index_of(&id) };
        found.inspect(|at| self.last.set(*at))
    }

    /// Whether the id has a value.
    #[inline]
    pub fn contains_key(&self, id: &K) -> bool {
        self.position(id).is_some()
    }

    /// The id's value.
    #[inline(always)]
    pub fn get(&self, id: &K) -> Option<&V> {
        Some(self.entries.get_index(self.position(id)?)?.1)
    }

    /// The id's value.
    #[inline(always)]
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        Some(self.entries.get_index_mut(self.position(id)?)?.1)
    }

    /// Removes the id's value. The newest entry takes its place in the order of iteration.
    pub fn remove(&mut self, id: &K) -> Option<V> {
        let removed = self.entries.swap_remove(id);
        if self.entries.capacity() > SLOTS_KEPT.max(4 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        removed
    }
}

impl<K, V> Deref for IdMap<K, V> {
    type Target = IndexMap<K, V, FxBuildHasher>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl<K, V> DerefMut for IdMap<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_never_makes_a_lookup_return_another_value() {
        let mut map = IdMap::default();
        map.extend([(1, "one"), (2, "two"), (3, "three")]);
        assert_eq!(map.get(&1), Some(&"one"));
        assert_eq!(map.remove(&1), Some("one"));
        assert_eq!((map.get(&1), map.get(&3), map.get(&2)), (None, Some(&"three"), Some(&"two")));
        map.retain(|id, _| *id == 3);
        assert!(!map.contains_key(&2));
        assert_eq!(map.get_mut(&3), Some(&mut "three"));
    }
}
