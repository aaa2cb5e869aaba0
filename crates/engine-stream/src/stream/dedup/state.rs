//! The replicated window of deduplication ids.
//!
//! A replay sees only the header of a large batch, so its ids are in an entry of their own, just before it. They take
//! effect when that very batch is applied: a leader may fail between the two entries.

use lockgate_engine_service::{PagedMap, in_parts};
use lockgate_wire::batch::{BatchHeader, Producer};
use lockgate_wire::{Offset, ProducerId, WallMs};
use prost::Message;

use crate::stream::producers::{Producers, Remembered};

/// An id with the record that has it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Seen {
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
    #[prost(int64, tag = "4")]
    time_ms: i64,
}

impl Seen {
    pub(super) fn new(id: u128, offset: u64, time: WallMs) -> Self {
        Self { high: (id >> 64) as u64, low: id as u64, offset, time_ms: time.0 }
    }

    pub(super) fn id(&self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }
}

/// The sequence numbers of a batch that was stored without its repeats, and so without its producer.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Sequences {
    #[prost(int64, tag = "1")]
    producer: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(int32, tag = "3")]
    first: i32,
    #[prost(int32, tag = "4")]
    last: i32,
}

impl Sequences {
    pub(super) fn of(header: &BatchHeader) -> Option<Self> {
        let Producer { id, epoch, base_sequence } = header.producer()?;
        Some(Self { producer: id.0, epoch: epoch.into(), first: base_sequence, last: header.last_sequence() })
    }
}

/// The log entry.
#[derive(Clone, PartialEq, Message)]
pub struct DedupChange {
    #[prost(message, repeated, tag = "1")]
    pub(super) ids: Vec<Seen>,
    /// The checksum of the batch that follows. `None`: none does.
    #[prost(fixed32, optional, tag = "2")]
    pub(super) crc: Option<u32>,
    #[prost(message, optional, tag = "3")]
    pub(super) sequences: Option<Sequences>,
    #[prost(int64, tag = "4")]
    pub(crate) time_ms: i64,
    #[prost(uint64, tag = "5")]
    pub(super) window_ms: u64,
    #[prost(uint64, tag = "6")]
    pub(super) max_ids: u64,
}

/// A part of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WindowItem {
    #[prost(message, repeated, tag = "1")]
    ids: Vec<Seen>,
    /// With a part of its ids.
    #[prost(message, optional, tag = "2")]
    pending: Option<DedupChange>,
}

#[derive(Default)]
pub(crate) struct Window {
    offsets: PagedMap<u128, u64>,
    by_offset: PagedMap<u64, Seen>,
    /// The change that waits for its batch.
    pending: Option<Box<DedupChange>>,
}

impl Window {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.len() * (size_of::<(u128, u64)>() + size_of::<(u64, Seen)>())
    }

    pub(super) fn len(&self) -> usize {
        self.by_offset.len()
    }

    /// The offset of the record with this id, if it was stored after `since`.
    pub(super) fn get(&self, id: u128, since: i64) -> Option<u64> {
        self.by_offset.get(self.offsets.get(&id)?).filter(|seen| seen.time_ms > since).map(|seen| seen.offset)
    }

    /// When the ids were stored, oldest first.
    pub(crate) fn times(&self) -> impl Iterator<Item = i64> {
        self.by_offset.iter().map(|(_, seen)| seen.time_ms)
    }

    pub(crate) fn apply(&mut self, change: &DedupChange, end: Offset, producers: &mut Producers) {
        self.pending = change.crc.map(|_| Box::new(change.clone()));
        if change.crc.is_none() {
            self.commit(change, end, producers);
        }
    }

    pub(crate) fn batch_applied(&mut self, crc: u32, base_offset: Offset, producers: &mut Producers) {
        if let Some(change) = self.pending.take().filter(|change| change.crc == Some(crc)) {
            self.commit(&change, base_offset, producers);
        }
    }

    fn commit(&mut self, change: &DedupChange, base_offset: Offset, producers: &mut Producers) {
        if let Some(Sequences { producer, epoch, first, last }) = change.sequences {
            let producer = Producer { id: ProducerId(producer), epoch: epoch as i16, base_sequence: first };
            producers.apply(&producer, Remembered { first, last, base_offset, append_time: WallMs(change.time_ms) });
        }
        change.ids.iter().for_each(|seen| self.insert(*seen));
        let since = change.time_ms.saturating_sub_unsigned(change.window_ms);
        let excess = self.len().saturating_sub(change.max_ids as usize);
        let limit = change.ids.len() + REMOVED_MAX;
        for _ in 0..self.times().take(limit).take_while(|time| *time <= since).count().max(excess.min(limit)) {
            if let Some((_, seen)) = self.by_offset.pop_first_if(|_| true) {
                self.offsets.remove(&seen.id());
            }
        }
    }

    fn insert(&mut self, seen: Seen) {
        let earlier = std::mem::replace(self.offsets.get_or_insert_with(seen.id(), || seen.offset), seen.offset);
        self.by_offset.remove(&earlier);
        self.by_offset.insert(seen.offset, seen);
    }

    /// The ids whose records are in the log.
    pub(crate) fn committed(&self) -> impl Iterator<Item = WindowItem> + use<> {
        in_parts(self.by_offset.frozen().map(|(_, seen)| seen)).map(|ids| WindowItem { ids, pending: None })
    }

    pub(crate) fn snapshot(&self) -> impl Iterator<Item = WindowItem> + use<> {
        self.committed().chain(self.pending.clone().into_iter().flat_map(|mut change| {
            let parts = in_parts(std::mem::take(&mut change.ids).into_iter()).chain([Vec::new()]);
            parts.map(move |ids| WindowItem { ids: Vec::new(), pending: Some(DedupChange { ids, ..*change }) })
        }))
    }

    pub(crate) fn restore(&mut self, item: WindowItem) {
        item.ids.into_iter().for_each(|seen| self.insert(seen));
        match (&mut self.pending, item.pending) {
            (Some(pending), Some(part)) => pending.ids.extend(part.ids),
            (None, part) => self.pending = part.map(Box::new),
            (_, None) => {}
        }
    }
}

/// The most ids by which one entry shrinks the window, which bounds the time to apply it.
const REMOVED_MAX: usize = 10_000;
