//! The stored form of a stream: one sorted tree of records, each a key and a value. No key is the start of another.
//!
//! | Key | Value |
//! |---|---|
//! | [`HEAD`] | Last id, highest deleted id, entries ever added |
//! | [`SCHEMA`], number | Packed field names |
//! | [`GROUP`], group | Last delivered id, optionally the entries read |
//! | [`CONSUMER`], group, consumer | Time last seen, optionally the time of its last delivery |
//! | [`PENDING`], group, id | Time of delivery, deliveries, consumer |
//! | [`OWNED`], group, consumer, id | |
//! | Id | A schema's number and packed values, or 0 and packed fields and values |
//!
//! A number is 128 plus its length, and its significant bytes, so numbers sort as bytes and entries come last. An id is two
//! numbers, and a name is packed. Snapshots contain these records.

use std::ops::Range;

use lockgate_wire::elements::{Unpack, push};
use lockgate_wire::proto::{StreamId, ValueType};

use crate::collection::{Collection, entry_bytes, packed};

pub(super) const HEAD: u8 = 0;
pub(super) const SCHEMA: u8 = 1;
pub(super) const GROUP: u8 = 2;
pub(super) const CONSUMER: u8 = 3;
pub(super) const PENDING: u8 = 4;
pub(super) const OWNED: u8 = 5;
const NUMBER: u8 = 0x80;

/// A key, the start of some keys, or a value.
#[derive(Clone)]
pub(super) struct Encoded(pub(super) Vec<u8>);

impl Encoded {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(64))
    }

    pub(super) fn byte(mut self, byte: u8) -> Self {
        self.0.push(byte);
        self
    }

    pub(super) fn number(mut self, number: u64) -> Self {
        let significant = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
        self.0.push(NUMBER + significant.len() as u8);
        self.0.extend_from_slice(significant);
        self
    }

    /// Only at the end of a value.
    pub(super) fn optional(self, number: Option<u64>) -> Self {
        number.into_iter().fold(self, Self::number)
    }

    pub(super) fn id(self, id: StreamId) -> Self {
        self.number(id.ms).number(id.sequence)
    }

    pub(super) fn name(mut self, name: &[u8]) -> Self {
        push(&mut self.0, &[name]);
        self
    }
}

pub(super) fn key(tag: u8) -> Encoded {
    Encoded::new().byte(tag)
}

/// The rest of a record.
#[derive(Clone, Copy, Default)]
pub(super) struct Decoder<'a>(pub(super) &'a [u8]);

impl<'a> Decoder<'a> {
    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(super) fn optional(&mut self) -> Option<u64> {
        let len = usize::from(self.byte()? & !NUMBER);
        Some(self.0.split_off(..len)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    pub(super) fn number(&mut self) -> u64 {
        self.optional().unwrap_or(0)
    }

    pub(super) fn id(&mut self) -> StreamId {
        StreamId { ms: self.number(), sequence: self.number() }
    }

    pub(super) fn name(&mut self) -> &'a [u8] {
        let mut rest = Unpack(self.0);
        let name = rest.next().unwrap_or_default();
        self.0 = rest.0;
        name
    }
}

fn find<'a>(stream: &'a Collection, key: &Encoded) -> (usize, Option<&'a [u8]>) {
    let (rank, record) = stream.entries.seek(&key.0);
    (rank, record.filter(|record| record.starts_with(&key.0)))
}

pub(super) fn get<'a>(stream: &'a Collection, key: &Encoded) -> Option<Decoder<'a>> {
    find(stream, key).1.map(|record| Decoder(&record[key.0.len()..]))
}

pub(super) fn put(stream: &mut Collection, key: &Encoded, value: &[u8]) {
    let size = |record: &[u8]| entry_bytes(ValueType::Stream, (record, &[]));
    let (rank, old) = find(stream, key);
    let (freed, new) = (old.map(size), packed(&[&key.0, value]));
    stream.bytes = stream.bytes - freed.unwrap_or(0) + Unpack(&new).map(size).sum::<u64>();
    stream.entries.put(rank, freed.is_some(), &new);
}

/// Returns whether it existed.
pub(super) fn remove(stream: &mut Collection, key: &Encoded) -> bool {
    let (rank, Some(_)) = find(stream, key) else { return false };
    stream.remove_ranks(rank..rank + 1);
    true
}

/// The rank behind all records that start with these bytes.
fn rank_after(stream: &Collection, Encoded(mut prefix): Encoded) -> usize {
    while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
    *prefix.last_mut().expect("a key starts with a tag or a length") += 1;
    stream.entries.seek(&prefix).0
}

/// Consecutive records with a common prefix.
#[derive(Clone)]
pub(super) struct Span {
    pub(super) ranks: Range<usize>,
    prefix_bytes: usize,
}

impl Span {
    pub(super) fn of(stream: &Collection, prefix: Encoded) -> Self {
        Self { prefix_bytes: prefix.0.len(), ranks: find(stream, &prefix).0..rank_after(stream, prefix) }
    }

    /// Those that continue with an id within these inclusive bounds.
    pub(super) fn between(
        stream: &Collection,
        prefix: Encoded,
        first: Option<StreamId>,
        last: Option<StreamId>,
    ) -> Self {
        let start = find(stream, &prefix.clone().id(first.unwrap_or_default())).0;
        let prefix_bytes = prefix.0.len();
        Self { prefix_bytes, ranks: start..rank_after(stream, prefix.id(last.unwrap_or(StreamId::MAX))).max(start) }
    }

    /// Those that continue with a higher id.
    pub(super) fn after(stream: &Collection, prefix: Encoded, id: StreamId) -> Self {
        let span = Self::between(stream, prefix, id.successor(), None);
        if id == StreamId::MAX { span.first(0) } else { span }
    }

    pub(super) fn entries(stream: &Collection) -> Self {
        Self { prefix_bytes: 0, ranks: stream.entries.seek(&[NUMBER]).0..stream.len() }
    }

    pub(super) fn count(&self) -> usize {
        self.ranks.len()
    }

    pub(super) fn first(&self, count: usize) -> Self {
        Self { ranks: self.ranks.start..self.ranks.start + count.min(self.count()), ..*self }
    }

    pub(super) fn last(&self, count: usize) -> Self {
        Self { ranks: self.ranks.end - count.min(self.count())..self.ranks.end, ..*self }
    }

    /// The records without the prefix.
    pub(super) fn records<'a>(&self, stream: &'a Collection) -> impl Iterator<Item = Decoder<'a>> + use<'a> {
        let prefix_bytes = self.prefix_bytes;
        stream.entries.range(self.ranks.clone()).map(move |record| Decoder(&record[prefix_bytes..]))
    }

    pub(super) fn ids<'a>(&self, stream: &'a Collection) -> impl Iterator<Item = StreamId> + use<'a> {
        self.records(stream).map(|mut record| record.id())
    }
}

/// Appends the next records of a snapshot. `None`: they are malformed.
pub(crate) fn restore(stream: &mut Collection, mut records: Unpack<'_>) -> Option<()> {
    let last = stream.entries.range(stream.len().saturating_sub(1)..stream.len()).next();
    if !last.into_iter().chain(records).is_sorted_by(|one, next| one < next) {
        return None;
    }
    records.by_ref().for_each(|record| stream.insert(stream.len(), record));
    get(stream, &key(HEAD)).filter(|_| records.0.is_empty()).map(drop)
}
