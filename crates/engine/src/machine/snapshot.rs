//! The stored form of a partition's [`State`], for checkpoints and snapshot transfers.
//!
//! The state is a sequence of small items, packed into chunks. Taking a [`Snapshot`] only copies pointers, and its
//! chunks are encoded and restored a few at a time, so large state does not stall a shard.

use std::collections::BTreeMap;
use std::iter::{from_fn, once};
use std::sync::Arc;

use bytes::Bytes;
use lockgate_consensus::Base;
use lockgate_storage::checkpoint::{CheckpointHeader, MAX_CHUNK_BYTES};
use lockgate_wire::proto::GroupOffset;
use lockgate_wire::{Offset, ProducerId, Term, WallMs};
use prost::Message;

use super::cache::CacheItem;
use super::clock_offsets::ClockOffset;
use super::cursors::Position;
use super::groups::{Group, Groups, Member};
use super::ledger::{Failure, Ledger, Progress};
use super::producers::{Applied, Remembered};
use super::{PossibleLoss, State, Stream};
use crate::api::Fence;

/// Ranges, failures or partitions per item. Each takes less than 64 bytes, so an item fits a chunk.
const PER_ITEM: usize = 500;

#[derive(Clone, PartialEq, Message)]
struct Chunk {
    #[prost(message, repeated, tag = "1")]
    producers: Vec<ProducerItem>,
    #[prost(message, repeated, tag = "2")]
    cursors: Vec<CursorItem>,
    #[prost(int64, tag = "3")]
    append_time_ms: i64,
    #[prost(uint64, tag = "4")]
    purged: u64,
    #[prost(uint32, tag = "5")]
    fence_version: u32,
    #[prost(uint64, tag = "6")]
    fence_offset: u64,
    #[prost(uint64, tag = "7")]
    boot: u64,
    #[prost(message, optional, tag = "8")]
    loss: Option<LossItem>,
    #[prost(int64, optional, tag = "9")]
    evicted_up_to: Option<i64>,
    #[prost(message, repeated, tag = "10")]
    ledgers: Vec<LedgerItem>,
    #[prost(message, repeated, tag = "11")]
    groups: Vec<GroupItem>,
    #[prost(message, repeated, tag = "12")]
    cache: Vec<CacheItem>,
    #[prost(message, repeated, tag = "13")]
    clock_offsets: Vec<ClockOffset>,
}

/// A part of a ledger.
#[derive(Clone, PartialEq, Message)]
struct LedgerItem {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(message, optional, tag = "2")]
    progress: Option<Progress>,
    /// Ranges of unsettled offsets, each as its distance from the end of the previous one, then its length.
    #[prost(uint64, repeated, tag = "3")]
    open: Vec<u64>,
    #[prost(btree_map = "uint64, message", tag = "4")]
    failures: BTreeMap<u64, Failure>,
}

/// A part of a consumer group.
#[derive(Clone, PartialEq, Message)]
struct GroupItem {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    generation: u64,
    /// A member that appears again has further partitions.
    #[prost(btree_map = "string, message", tag = "3")]
    members: BTreeMap<String, Member>,
    #[prost(message, repeated, tag = "4")]
    offsets: Vec<GroupOffset>,
}

#[derive(Clone, PartialEq, Message)]
struct LossItem {
    #[prost(uint64, tag = "1")]
    from_offset: u64,
    #[prost(int64, tag = "2")]
    found_ms: i64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ProducerItem {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(int64, tag = "3")]
    last_seen_ms: i64,
    #[prost(message, repeated, tag = "4")]
    batches: Vec<BatchItem>,
}

#[derive(Clone, PartialEq, Message)]
struct BatchItem {
    #[prost(int32, tag = "1")]
    first: i32,
    #[prost(int32, tag = "2")]
    last: i32,
    #[prost(uint64, tag = "3")]
    base_offset: u64,
    #[prost(int64, tag = "4")]
    append_time_ms: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CursorItem {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    offset: u64,
    #[prost(int64, tag = "3")]
    committed_ms: i64,
}

/// The state at one log index, as chunks that have yet to be encoded.
pub(crate) struct Snapshot {
    pub(crate) base: Base,
    next: Option<Chunk>,
    items: Box<dyn Iterator<Item = Chunk> + Send>,
    /// The number of chunks taken so far.
    pub(crate) taken: u64,
}

impl Snapshot {
    /// Encodes the next chunks, until they have `bytes` or the state ends.
    pub(crate) fn take(&mut self, bytes: usize) -> Vec<Bytes> {
        let (mut chunks, mut total) = (Vec::new(), 0);
        while total < bytes && !self.is_done() {
            let mut chunk = Vec::new();
            // The encodings of two messages, one after the other, are the encoding of the two merged.
            while let Some(item) =
                self.next.take_if(|item| chunk.is_empty() || chunk.len() + item.encoded_len() <= MAX_CHUNK_BYTES)
            {
                item.encode_raw(&mut chunk);
                self.next = self.items.next();
            }
            total += chunk.len();
            chunks.extend(Some(Bytes::from(chunk)).filter(|chunk| !chunk.is_empty()));
        }
        self.taken += chunks.len() as u64;
        chunks
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.is_none()
    }
}

impl State {
    pub(crate) fn snapshot(&self) -> Snapshot {
        let ledgers = self.work.by_id.clone().into_iter().flat_map(|(group, ledger)| ledger_items(group, ledger));
        let groups = self.groups.by_name.frozen().flat_map(|(name, group)| group_items(name, &group));
        let mut items = Box::new(
            stream_items(&self.stream)
                .chain(ledgers.map(|item| Chunk { ledgers: vec![item], ..Chunk::default() }))
                .chain(groups.map(|item| Chunk { groups: vec![item], ..Chunk::default() }))
                .chain(self.cache.items().map(|item| Chunk { cache: vec![item], ..Chunk::default() })),
        );
        let base = Base { index: self.index, term: self.term, next_offset: self.next_offset };
        Snapshot { base, next: items.next(), items, taken: 0 }
    }

    /// An empty state at a log position, into which chunks are [restored](Self::restore).
    pub(crate) fn at(Base { index, term, next_offset }: Base) -> Self {
        Self { index, term, next_offset, ..Self::default() }
    }

    /// The state of a checkpoint. `None`: a chunk cannot be decoded.
    pub(crate) fn from_chunks(header: &CheckpointHeader, chunks: &[Bytes]) -> Option<Self> {
        let mut state = Self::at(Base { index: header.index, term: header.term, next_offset: header.next_offset });
        chunks.iter().try_for_each(|chunk| state.restore(chunk)).map(|()| state)
    }

    /// Adds the next chunk of a snapshot. `None`: it cannot be decoded.
    pub(crate) fn restore(&mut self, chunk: &[u8]) -> Option<()> {
        let (chunk, stream) = (Chunk::decode(chunk).ok()?, &mut self.stream);
        stream.append_time = stream.append_time.max(WallMs(chunk.append_time_ms));
        stream.purged = stream.purged.max(Offset(chunk.purged));
        if chunk.fence_version > stream.fence.version {
            stream.fence = Fence { version: chunk.fence_version, offset: Offset(chunk.fence_offset) };
        }
        stream.boot = stream.boot.max(chunk.boot);
        stream.loss = chunk.loss.map(possible_loss).or(stream.loss);
        stream.producers.evicted_up_to = stream.producers.evicted_up_to.max(chunk.evicted_up_to.map(ProducerId));
        stream.clock_offsets.0.extend(chunk.clock_offsets);
        for item in chunk.producers {
            let epoch = i16::try_from(item.epoch).ok()?;
            let batches = item.batches.into_iter().map(remembered).collect();
            let applied = Applied { epoch, last_seen: WallMs(item.last_seen_ms), batches };
            stream.producers.restore(ProducerId(item.id), applied);
        }
        for item in chunk.cursors {
            let position = Position { offset: Offset(item.offset), committed: WallMs(item.committed_ms) };
            stream.cursors.restore(item.name, position);
        }
        for item in chunk.ledgers {
            restore_ledger(self.work.by_id.entry(item.group).or_default(), item)?;
        }
        chunk.groups.into_iter().for_each(|item| restore_group(&mut self.groups, item));
        chunk.cache.into_iter().try_for_each(|item| self.cache.restore(item))
    }
}

fn stream_items(stream: &Stream) -> impl Iterator<Item = Chunk> + use<> {
    let producers = stream.producers.frozen();
    let producers = producers.map(|(id, one)| Chunk { producers: vec![producer_item(id, &one)], ..Chunk::default() });
    let cursors = stream.cursors.frozen().map(|(name, position)| {
        let cursor = CursorItem { name, offset: position.offset.0, committed_ms: position.committed.0 };
        Chunk { cursors: vec![cursor], ..Chunk::default() }
    });
    let offsets = in_parts(stream.clock_offsets.0.clone().into_iter());
    let offsets = offsets.map(|clock_offsets| Chunk { clock_offsets, ..Chunk::default() });
    producers.chain(cursors).chain(offsets).chain([Chunk {
        append_time_ms: stream.append_time.0,
        purged: stream.purged.0,
        fence_version: stream.fence.version,
        fence_offset: stream.fence.offset.0,
        boot: stream.boot,
        loss: stream.loss.map(loss_item),
        evicted_up_to: stream.producers.evicted_up_to.map(|id| id.0),
        ..Chunk::default()
    }])
}

/// Collects items in groups of [`PER_ITEM`].
fn in_parts<T>(mut items: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    from_fn(move || Some(items.by_ref().take(PER_ITEM).collect::<Vec<_>>()).filter(|part| !part.is_empty()))
}

fn ledger_items(group: u64, ledger: Ledger) -> impl Iterator<Item = LedgerItem> {
    let item = move || LedgerItem { group, ..LedgerItem::default() };
    let bitmaps: Vec<_> = ledger.open.bitmaps().map(|(high, low)| (u64::from(high) << 32, low.clone())).collect();
    let ranges = bitmaps.into_iter().flat_map(|(high, low)| {
        let mut low = low.into_iter();
        from_fn(move || {
            low.next_range().map(|range| (high + u64::from(*range.start()), high + u64::from(*range.end()) + 1))
        })
    });
    let open = in_parts(ranges).map(move |ranges| {
        let mut previous = 0;
        let open =
            ranges.into_iter().flat_map(|(start, end)| [start - std::mem::replace(&mut previous, end), end - start]);
        LedgerItem { open: open.collect(), ..item() }
    });
    let failures = in_parts(ledger.failures.frozen());
    let failures = failures.map(move |failures| LedgerItem { failures: failures.into_iter().collect(), ..item() });
    once(LedgerItem { progress: Some(ledger.progress), ..item() }).chain(open).chain(failures)
}

fn restore_ledger(ledger: &mut Ledger, item: LedgerItem) -> Option<()> {
    ledger.progress = item.progress.unwrap_or(ledger.progress);
    let mut end = 0_u64;
    for [distance, length] in item.open.as_chunks().0 {
        let start = end.checked_add(*distance)?;
        end = start.checked_add(*length).filter(|end| *end <= ledger.progress.next)?;
        ledger.open.insert_range(start..end);
    }
    item.failures.into_iter().for_each(|(offset, failure)| ledger.failures.insert(offset, failure));
    Some(())
}

fn group_items(name: String, group: &Group) -> impl Iterator<Item = GroupItem> + use<> {
    let item = GroupItem { name, generation: group.generation, ..GroupItem::default() };
    let members = group.members.clone().into_iter().flat_map(|(id, member)| {
        let bare = Member { owned: Vec::new(), ..Member::clone(&member) };
        let parts: Vec<_> = member.owned.chunks(PER_ITEM).map(<[_]>::to_vec).collect();
        once(Vec::new()).chain(parts).map(move |owned| [(id.clone(), Member { owned, ..bare.clone() })].into())
    });
    let offsets = group.offsets.frozen().map(|(_, offset)| (BTreeMap::new(), vec![offset]));
    let parts = members.map(|members| (members, Vec::new())).chain(offsets);
    parts.map(move |(members, offsets)| GroupItem { members, offsets, ..item.clone() })
}

fn restore_group(groups: &mut Groups, item: GroupItem) {
    let group = groups.entry(&item.name);
    group.generation = item.generation;
    for (id, member) in item.members {
        match group.members.get_mut(&id) {
            Some(known) => Arc::make_mut(known).owned.extend(member.owned),
            None => drop(group.members.insert(id, Arc::new(member))),
        }
    }
    item.offsets.into_iter().for_each(|offset| groups.put_offset(&item.name, offset));
}

fn loss_item(loss: PossibleLoss) -> LossItem {
    LossItem { from_offset: loss.from.0, found_ms: loss.found.0, term: loss.term.0 }
}

fn possible_loss(item: LossItem) -> PossibleLoss {
    PossibleLoss { from: Offset(item.from_offset), found: WallMs(item.found_ms), term: Term(item.term) }
}

fn producer_item(id: ProducerId, applied: &Applied) -> ProducerItem {
    ProducerItem {
        id: id.0,
        epoch: applied.epoch.into(),
        last_seen_ms: applied.last_seen.0,
        batches: applied
            .batches
            .iter()
            .map(|b| BatchItem {
                first: b.first,
                last: b.last,
                base_offset: b.base_offset.0,
                append_time_ms: b.append_time.0,
            })
            .collect(),
    }
}

fn remembered(item: BatchItem) -> Remembered {
    Remembered {
        first: item.first,
        last: item.last,
        base_offset: Offset(item.base_offset),
        append_time: WallMs(item.append_time_ms),
    }
}

#[cfg(test)]
mod tests;
