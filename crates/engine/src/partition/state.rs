//! A partition's replicated state beside its log: producers and cursors. Made from entries alone, in order; written to
//! checkpoints and read back from them.

use bytes::Bytes;
use lockgate_wire::{LogIndex, Offset, ProducerId, Term, WallMs};
use prost::Message;

use super::cursors::{Cursors, Position};
use super::loss::PossibleLoss;
use super::producers::{Applied, Producers, Remembered};
use crate::api::Fence;
use lockgate_storage::checkpoint::{CheckpointHeader, MAX_CHUNK_BYTES};

/// Producers, cursors, and the entry up to which they were made.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) producers: Producers,
    pub(crate) cursors: Cursors,
    /// The offset after the last record that is in this state.
    pub(crate) next_offset: Offset,
    /// The last entry that is in this state.
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// The latest append time that is in this state, also of what retention has removed.
    pub(crate) append_time: WallMs,
    /// Records below it were deleted by somebody's wish.
    pub(crate) purged: Offset,
    /// Where the newest partitioning version begins.
    pub(crate) fence: Fence,
    /// The boot of the machine in which records were last acknowledged before they were synced; 0: none were.
    pub(crate) boot: u64,
    /// The last possible loss of acknowledged records.
    pub(crate) loss: Option<PossibleLoss>,
}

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

impl State {
    /// The state in chunks for a checkpoint, each within a checkpoint's bound.
    pub(crate) fn chunks(&self) -> Vec<Bytes> {
        let producers = self
            .producers
            .applied()
            .map(|(id, p)| Chunk { producers: vec![producer_item(*id, p)], ..Chunk::default() });
        let cursors = self.cursors.iter().map(|(name, position)| {
            let (offset, committed_ms) = (position.offset.0, position.committed.0);
            let cursors = vec![CursorItem { name: name.clone(), offset, committed_ms }];
            Chunk { cursors, ..Chunk::default() }
        });
        let log = Chunk {
            append_time_ms: self.append_time.0,
            purged: self.purged.0,
            fence_version: self.fence.version,
            fence_offset: self.fence.offset.0,
            boot: self.boot,
            loss: self.loss.map(loss_item),
            evicted_up_to: self.producers.evicted_up_to.map(|id| id.0),
            ..Chunk::default()
        };
        let mut chunks: Vec<Bytes> = Vec::new();
        let mut collected = Vec::new();
        for item in producers.chain(cursors).chain([log]) {
            // The encodings of two messages, one after the other, are the encoding of the two merged.
            if collected.len() + item.encoded_len() > MAX_CHUNK_BYTES {
                chunks.push(std::mem::take(&mut collected).into());
            }
            item.encode_raw(&mut collected);
        }
        if !collected.is_empty() {
            chunks.push(collected.into());
        }
        chunks
    }

    /// The state of a checkpoint. `None` when a chunk is not what [`State::chunks`] makes.
    pub(crate) fn from_chunks(header: &CheckpointHeader, chunks: &[Bytes]) -> Option<Self> {
        let (index, term, next_offset) = (header.index, header.term, header.next_offset);
        let mut state = Self { index, term, next_offset, ..Self::default() };
        for chunk in chunks {
            let chunk = Chunk::decode(chunk.clone()).ok()?;
            state.append_time = state.append_time.max(WallMs(chunk.append_time_ms));
            state.purged = state.purged.max(Offset(chunk.purged));
            if chunk.fence_version > state.fence.version {
                state.fence = Fence { version: chunk.fence_version, offset: Offset(chunk.fence_offset) };
            }
            state.boot = state.boot.max(chunk.boot);
            state.loss = chunk.loss.map(possible_loss).or(state.loss);
            state.producers.evicted_up_to = state.producers.evicted_up_to.max(chunk.evicted_up_to.map(ProducerId));
            for item in chunk.producers {
                let epoch = i16::try_from(item.epoch).ok()?;
                let batches = item.batches.into_iter().map(remembered).collect();
                let applied = Applied { epoch, last_seen: WallMs(item.last_seen_ms), batches };
                state.producers.restore(ProducerId(item.id), applied);
            }
            for item in chunk.cursors {
                let position = Position { offset: Offset(item.offset), committed: WallMs(item.committed_ms) };
                state.cursors.restore(item.name, position);
            }
        }
        Some(state)
    }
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
