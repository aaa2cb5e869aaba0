//! Hashes, sets, sorted sets, lists and streams. All are sequences of (element, value) pairs with ranks.
//!
//! A list's tree has its elements. The others' has `hash, packed element, value`, sorted, so a scan cursor is a hash
//! that is valid on every replica. A sorted set has a second tree of `score, element`, which gives the ranks.
//! A stream's elements are its records, see `stream`.

pub(crate) mod compact;
mod cost;
mod element_range;
mod read;
mod stream;
pub(crate) mod tree;
mod write;

use std::ops::Range;

use lockgate_wire::elements::{Unpack, push};
use lockgate_wire::partitioner::murmur2;
use lockgate_wire::proto::{CacheFault, CacheStatus, ElementAction, ElementOp, ValueType};

pub use self::cost::cost_ns;
pub use self::read::read;
pub use self::stream::unread;
use self::tree::Tree;
pub use self::write::{growth_bytes, write};

/// What a collection counts against `max_bytes` beyond its key and entries. Replicas must agree on it.
const OVERHEAD_BYTES: u64 = 112;
/// Up to these sizes, a hash keeps the order of insertion and a scan has one page, as in Redis.
const SMALL_LEN: usize = 128;
const SMALL_BYTES: u64 = 64 << 10;
const HASH_BYTES: usize = 4;
const SCORE_BYTES: usize = 8;

/// An element, and its value or score. That is empty in sets and lists.
pub type Pair<'a> = (&'a [u8], &'a [u8]);

/// What an operation returns.
#[derive(Default)]
pub struct Outcome {
    /// A count, a rank or a cursor, depending on the action.
    pub number: i64,
    /// The returned entries.
    pub packed: Vec<u8>,
    /// Whether the collection was modified.
    pub is_changed: bool,
}

/// Why an operation has no effect.
pub enum Refusal {
    /// A cause that operations on strings have too.
    Status(CacheStatus),
    /// A cause that is specific to collections.
    Fault(CacheFault),
}

/// A hash, set, sorted set, list or stream. Clones share their nodes.
#[derive(Clone)]
pub struct Collection {
    value_type: ValueType,
    is_in_insertion_order: bool,
    entries: Tree,
    by_score: Option<Box<Tree>>,
    bytes: u64,
}

/// What an entry counts against `max_bytes`, with its share of the leaves' and the allocator's overhead.
fn entry_bytes(value_type: ValueType, (element, value): Pair<'_>) -> u64 {
    let stored = match value_type {
        ValueType::List | ValueType::Stream => 1 + element.len(),
        ValueType::SortedSet => 3 + HASH_BYTES + 2 * (element.len() + SCORE_BYTES),
        _ => 2 + HASH_BYTES + element.len() + value.len(),
    };
    (stored + stored.min(2_048) / 4 + 1) as u64
}

/// How the entry of an element starts. No key is the start of another.
fn key_of(element: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(HASH_BYTES + 4 + element.len());
    key.extend_from_slice(&murmur2(element).to_be_bytes());
    push(&mut key, &[element]);
    key
}

fn split_entry(entry: &[u8]) -> Pair<'_> {
    let mut rest = Unpack(&entry[HASH_BYTES..]);
    (rest.next().expect("an entry has an element"), rest.0)
}

fn packed(parts: &[&[u8]]) -> Vec<u8> {
    let mut packed = Vec::new();
    push(&mut packed, parts);
    packed
}

/// Where an element is, or would be inserted.
struct Slot {
    key: Vec<u8>,
    rank: usize,
}

impl Collection {
    /// An empty collection. Panics for the type `String`.
    pub fn new(value_type: ValueType) -> Self {
        assert!(value_type != ValueType::String);
        Self {
            value_type,
            is_in_insertion_order: value_type == ValueType::Hash,
            entries: Tree::default(),
            by_score: (value_type == ValueType::SortedSet).then(Box::default),
            bytes: OVERHEAD_BYTES,
        }
    }

    /// Never `String`.
    pub fn value_type(&self) -> ValueType {
        self.value_type
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// The length that clients see, which leaves out a stream's metadata.
    pub fn visible_len(&self) -> usize {
        if self.value_type == ValueType::Stream { stream::length(self) } else { self.len() }
    }

    /// Adds the next [packed](Self::pack) entries of a snapshot. `None`: they are malformed.
    pub fn restore(&mut self, entries: &[u8]) -> Option<()> {
        if self.value_type == ValueType::Stream {
            return stream::restore(self, Unpack(entries));
        }
        let add = ElementOp::new(ElementAction::Add, self.value_type);
        add.is_valid(entries).then(|| write(self, &add, Unpack(entries)))?.ok().map(drop)
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// What it counts against `max_bytes`. It depends only on the contents.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn is_small(&self) -> bool {
        self.len() <= SMALL_LEN && self.bytes <= SMALL_BYTES
    }

    fn ranked(&self) -> &Tree {
        self.by_score.as_deref().unwrap_or(&self.entries)
    }

    fn pair<'a>(&self, ranked: &'a [u8]) -> Pair<'a> {
        match self.value_type {
            ValueType::List | ValueType::Stream => (ranked, &[]),
            ValueType::SortedSet => (&ranked[SCORE_BYTES..], &ranked[..SCORE_BYTES]),
            _ => split_entry(ranked),
        }
    }

    /// The entries at these ranks.
    pub fn pairs(&self, ranks: Range<usize>) -> impl Iterator<Item = Pair<'_>> {
        self.ranked().range(ranks).map(|entry| self.pair(entry))
    }

    fn pairs_from(&self, ranks: Range<usize>, is_reverse: bool) -> impl Iterator<Item = Pair<'_>> {
        let backward = is_reverse.then(|| self.ranked().range_backward(ranks.clone()).map(|entry| self.pair(entry)));
        let forward = (!is_reverse).then(|| self.pairs(ranks));
        forward.into_iter().flatten().chain(backward.into_iter().flatten())
    }

    /// The slot and the value of an element. Not for lists.
    fn locate(&self, element: &[u8]) -> (Slot, Option<&[u8]>) {
        let key = key_of(element);
        let (rank, entry) = if self.is_in_insertion_order {
            let found = self.entries.range(0..self.len()).enumerate().find(|(_, entry)| entry.starts_with(&key));
            found.map_or((self.len(), None), |(rank, entry)| (rank, Some(entry)))
        } else {
            self.entries.seek(&key)
        };
        let value = entry.and_then(|entry| entry.strip_prefix(&key[..]));
        (Slot { key, rank }, value)
    }

    /// Stores the value that `decide` gives for an element's current one. Returns whether the element is new, or `None`
    /// if nothing has changed.
    fn update<V: AsRef<[u8]>>(
        &mut self,
        element: &[u8],
        decide: impl FnOnce(Option<&[u8]>) -> Option<V>,
    ) -> Option<bool> {
        let (slot, old) = self.locate(element);
        let value = decide(old).filter(|value| old != Some(value.as_ref()))?;
        let (value, is_new) = (value.as_ref(), old.is_none());
        let freed = old.map_or(0, |old| entry_bytes(self.value_type, (element, old)));
        let old_ranked = old.filter(|_| self.by_score.is_some()).map(|score| [score, element].concat());
        if let Some(by_score) = &mut self.by_score {
            if let Some(rank) = old_ranked.map(|entry| by_score.seek(&entry).0) {
                by_score.remove(rank..rank + 1);
            }
            let entry = packed(&[value, element]);
            let rank = by_score.seek(&entry[entry.len() - value.len() - element.len()..]).0;
            by_score.put(rank, false, &entry);
        }
        self.entries.put(slot.rank, !is_new, &packed(&[&slot.key, value]));
        self.bytes = self.bytes - freed + entry_bytes(self.value_type, (element, value));
        if self.is_in_insertion_order && !self.is_small() {
            self.sort();
        }
        Some(is_new)
    }

    fn sort(&mut self) {
        let unsorted = std::mem::take(&mut self.entries);
        let mut entries = Vec::from_iter(unsorted.range(0..unsorted.len()));
        entries.sort_unstable();
        entries.into_iter().enumerate().for_each(|(rank, entry)| self.entries.put(rank, false, &packed(&[entry])));
        self.is_in_insertion_order = false;
    }

    /// Not for lists.
    fn remove(&mut self, element: &[u8]) -> bool {
        let (Slot { rank, .. }, Some(value)) = self.locate(element) else { return false };
        let ranked = self.by_score.as_ref().map(|by_score| by_score.seek(&[value, element].concat()).0);
        self.bytes -= entry_bytes(self.value_type, (element, value));
        self.entries.remove(rank..rank + 1);
        self.by_score.iter_mut().zip(ranked).for_each(|(by_score, rank)| by_score.remove(rank..rank + 1));
        true
    }

    fn remove_ranks(&mut self, ranks: Range<usize>) {
        if ranks.len() == self.len() {
            *self = Self::new(self.value_type);
            return;
        }
        self.bytes -= self.pairs(ranks.clone()).map(|pair| entry_bytes(self.value_type, pair)).sum::<u64>();
        let Some(by_score) = &mut self.by_score else { return self.entries.remove(ranks) };
        for entry in by_score.range(ranks.clone()) {
            let rank = self.entries.seek(&key_of(&entry[SCORE_BYTES..])).0;
            self.entries.remove(rank..rank + 1);
        }
        by_score.remove(ranks);
    }

    /// Only for lists and streams.
    fn insert(&mut self, rank: usize, element: &[u8]) {
        self.entries.put(rank, false, &packed(&[element]));
        self.bytes += entry_bytes(ValueType::List, (element, &[]));
    }

    /// Appends an entry as the arguments of an addition have it.
    pub fn pack(&self, (element, value): Pair<'_>, with_value: bool, packed: &mut Vec<u8>) {
        push(packed, &[element]);
        if with_value && self.value_type.has_values() {
            push(packed, &[value]);
        }
    }
}
