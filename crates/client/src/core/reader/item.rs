//! Items in a reader's queue, and decoding of batches into records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_wire::batch::{BatchHeader, DecodedBatch, MAX_DECOMPRESSED_BYTES, Record, decode};
use lockgate_wire::filter::Filter;
use lockgate_wire::proto::Advice;
use lockgate_wire::{Error, ErrorKind, Offset};

use crate::error::ClientError;
use crate::record::ReceivedRecord;

/// An item from a reader's queue.
#[derive(Clone, PartialEq, Debug)]
pub enum Taken {
    /// A batch of records. Its bytes count as consumed.
    Chunk(Chunk),
    /// All records committed when the end was detected have been returned. Emitted once per partition.
    EndOfPartition {
        /// The partition.
        partition: u32,
        /// The offset after the last record.
        offset: Offset,
    },
    /// The partition is temporarily unavailable; the client resubscribes automatically.
    Lost {
        /// The partition.
        partition: u32,
        /// Why.
        reason: String,
    },
    /// The partition resumed from its previous position.
    Recovered {
        /// The partition.
        partition: u32,
    },
    /// Reading the partition has failed permanently.
    Failed {
        /// The partition.
        partition: u32,
        /// Why.
        error: ClientError,
    },
}

impl Taken {
    /// Returns the item's partition.
    pub fn partition(&self) -> u32 {
        match self {
            Self::Chunk(chunk) => chunk.partition,
            Self::EndOfPartition { partition, .. }
            | Self::Lost { partition, .. }
            | Self::Recovered { partition }
            | Self::Failed { partition, .. } => *partition,
        }
    }
}

/// A delivered batch and the selection of its records to return.
#[derive(Clone, PartialEq, Debug)]
pub struct Chunk {
    /// The partition.
    pub partition: u32,
    /// The encoded batch.
    pub batch: Bytes,
    /// The first offset to return.
    pub from: Offset,
    /// The exclusive end of the offsets to return.
    pub until: Option<Offset>,
    /// When the leader appended it.
    pub append_time_ms: i64,
    /// The batch was partitioned under this partitioning version or an older one.
    pub partitioning_version: u32,
    /// If set, only matching records are returned.
    pub filter: Option<Arc<Filter>>,
}

/// Decodes batches into records and tracks the position after each record returned. It is pure and runs outside the
/// core, so decoding does not block other work.
#[derive(Debug)]
pub struct Unpacker {
    chunk: Option<Chunk>,
    records: std::vec::IntoIter<(Offset, Record)>,
    positions: BTreeMap<u32, Offset>,
}

impl Unpacker {
    /// Creates an unpacker at these positions, one per partition.
    pub fn new(positions: BTreeMap<u32, Offset>) -> Self {
        Self { chunk: None, records: Vec::new().into_iter(), positions }
    }

    /// Marks that no matching record remains before this offset.
    pub fn pass(&mut self, partition: u32, offset: Offset) {
        let position = self.positions.entry(partition).or_insert(offset);
        *position = offset.max(*position);
    }

    /// Returns, per partition, the offset after the last record returned, or after the filtered records that follow it.
    pub fn positions(&self) -> &BTreeMap<u32, Offset> {
        &self.positions
    }

    /// Decodes the next chunk. The previous chunk must have been fully consumed.
    pub fn load(&mut self, chunk: Chunk) -> Result<(), ClientError> {
        let decoded = decode(chunk.batch.clone(), MAX_DECOMPRESSED_BYTES);
        let DecodedBatch { records, .. } =
            decoded.map_err(|error| ClientError::Corrupt { partition: chunk.partition, offset: chunk.from, error })?;
        self.records = records.into_iter();
        self.chunk = Some(chunk);
        Ok(())
    }

    /// Returns the rest of the chunk at once, which is faster than iterating.
    pub fn drain<T>(&mut self, wrap: impl Fn(ReceivedRecord) -> T) -> Vec<T> {
        let Some(chunk) = self.chunk.take() else { return Vec::new() };
        let (mut items, mut last) = (Vec::with_capacity(self.records.len()), None);
        for (offset, record) in std::mem::take(&mut self.records) {
            if is_wanted(&chunk, offset, &record) {
                last = Some(offset);
                items.push(wrap(received(&chunk, offset, record)));
            }
        }
        self.positions.extend(last.map(|offset| (chunk.partition, offset.plus(1))));
        items
    }
}

#[inline]
fn is_wanted(chunk: &Chunk, offset: Offset, record: &Record) -> bool {
    offset >= chunk.from
        && chunk.until.is_none_or(|until| offset < until)
        && chunk.filter.as_ref().is_none_or(|filter| filter.fits(record))
}

#[inline]
fn received(chunk: &Chunk, offset: Offset, record: Record) -> ReceivedRecord {
    let Record { key, value, headers, timestamp_ms } = record;
    let Chunk { partition, append_time_ms, .. } = *chunk;
    ReceivedRecord { partition, offset, timestamp_ms, append_time_ms, key, value, headers }
}

impl Iterator for Unpacker {
    type Item = ReceivedRecord;

    #[inline]
    fn next(&mut self) -> Option<ReceivedRecord> {
        let chunk = self.chunk.as_ref()?;
        let Some((offset, record)) = self.records.find(|(offset, record)| is_wanted(chunk, *offset, record)) else {
            self.chunk = None;
            return None;
        };
        self.positions.insert(chunk.partition, offset.plus(1));
        Some(received(chunk, offset, record))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, self.records.size_hint().1)
    }
}

/// The first offset of a batch and the one after its last.
pub(super) fn span(header: &BatchHeader) -> Result<(Offset, Offset), String> {
    let base = u64::try_from(header.base_offset)
        .map_err(|_| format!("a batch has the invalid base offset {}", header.base_offset))?;
    let records =
        u64::try_from(header.last_offset_delta).map_err(|_| "a batch has a negative record count".to_owned())? + 1;
    Ok((Offset(base), Offset(base.saturating_add(records))))
}

/// The failure of a partition whose subscription was refused; `None` if a retry can succeed.
pub(super) fn failure(partition: u32, error: &Error) -> Option<ClientError> {
    match (error.kind, error.advice()) {
        (ErrorKind::OffsetOutOfRange, _) => Some(ClientError::OffsetOutOfRange {
            partition,
            earliest: Offset(error.details.earliest_offset.unwrap_or(0)),
            high_watermark: Offset(error.details.high_watermark.unwrap_or(0)),
        }),
        (_, Advice::Terminal) => Some(ClientError::from_terminal(error.clone())),
        (_, Advice::Retry | Advice::Redirect | Advice::Unknown) => None,
    }
}
