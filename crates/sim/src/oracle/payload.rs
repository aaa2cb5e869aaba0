//! The batches that oracles send. Each value names its batch and record number, which determine every other byte of the
//! record, so that a reader can verify it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::Offset;
use lockgate_wire::batch::{self, BatchBuilder, BatchHeader, Codec, Producer, Record, RecordHeader};

use super::board::{BatchInfo, Board};
use crate::history::{BatchNo, PlacedBatch};
use crate::rng::Rng;
use crate::trace::fingerprint;

/// The batch number, record number and filler length.
const MARK_BYTES: usize = 12;
/// Far above the size of any oracle's batch.
const MAX_DECOMPRESSED_BYTES: usize = 8 << 20;

/// The shape of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) records: u32,
    pub(super) filler_bytes: usize,
    pub(super) codec: Codec,
}

impl Shape {
    /// A random batch of at most about `max_bytes`: mostly small, sometimes large or compressed.
    pub(super) fn draw(rng: &mut Rng, max_bytes: u32) -> Self {
        let records = rng.magnitude(1..=40) as u32;
        let room = (max_bytes as usize / 2) / records as usize;
        let filler_bytes = rng.magnitude(1..=2000) as usize;
        let codec = if rng.per_mille(850) { Codec::None } else { *rng.pick(&Codec::ALL) };
        Self { records, filler_bytes: filler_bytes.min(room.saturating_sub(100)), codec }
    }
}

/// Creates and registers a batch. Returns its number and bytes.
pub(super) fn make(board: &mut Board, shape: Shape, first_ms: i64, producer: Option<Producer>) -> (BatchNo, Bytes) {
    let number = board.new_batch(BatchInfo { records: shape.records, first_ms });
    let mut builder = BatchBuilder::new(shape.codec);
    for index in 0..shape.records {
        let record = record(number, index, shape.filler_bytes, first_ms + i64::from(index));
        builder.push(&record).expect("an oracle's batch is small");
    }
    (number, builder.build(producer))
}

/// Creates a single record, which the invariants treat as a batch of one, and returns it with its number. Every second
/// one has a key.
pub(super) fn make_single(board: &mut Board, filler_bytes: usize, timestamp_ms: i64) -> (BatchNo, Record) {
    let number = board.new_batch(BatchInfo { records: 1, first_ms: timestamp_ms });
    (number, record(number, 0, filler_bytes, timestamp_ms))
}

fn record(batch: BatchNo, index: u32, filler_bytes: usize, timestamp_ms: i64) -> Record {
    let mut value = BytesMut::with_capacity(MARK_BYTES + filler_bytes);
    value.put_u32(batch);
    value.put_u32(index);
    value.put_u32(filler_bytes as u32);
    value.put_bytes(filler(batch, index), filler_bytes);
    let key = (index % 3 == 1 || batch % 2 == 1).then(|| Bytes::from(format!("key {}", batch % 7)));
    let headers = if index % 5 == 2 {
        vec![RecordHeader { name: Bytes::from_static(b"mark"), value: Some(value.clone().freeze().slice(..8)) }]
    } else {
        Vec::new()
    };
    Record { key, value: Some(value.freeze()), headers, timestamp_ms }
}

/// A filter that matches exactly the batches with at least `min_records` records, by requiring that record's header.
/// Only every fifth record has a header.
pub(super) fn filter_of(min_records: u32) -> BTreeMap<String, String> {
    assert!(min_records % 5 == 3 && min_records < 128, "that record has a header that is text");
    BTreeMap::from([("mark".to_owned(), format!("*{}", char::from(min_records as u8 - 1)))])
}

fn filler(batch: BatchNo, index: u32) -> u8 {
    (batch.wrapping_mul(31) ^ index.wrapping_mul(7)) as u8
}

/// Decodes the batches of a payload with their positions, and compares every record with the one that its oracle sent.
///
/// Batches that end before `from` are skipped if they share a wire batch with later ones, since wire batches are never
/// split.
pub fn read_batches(
    board: &mut Board,
    payload: &Bytes,
    from: u64,
    append_time: bool,
) -> Result<Vec<PlacedBatch>, String> {
    let mut places: Vec<PlacedBatch> = Vec::new();
    for bytes in batch::split(payload.clone()) {
        let bytes = bytes.map_err(|error| error.to_string())?;
        let header = BatchHeader::parse(&bytes).map_err(|error| error.to_string())?;
        if header.leader_epoch < 1 {
            return Err(format!("leader epoch {} in a delivered batch", header.leader_epoch));
        }
        let base = header.base_offset as u64;
        // Each wire batch is verified only once. The cache key excludes the prefix.
        let fingerprint = fingerprint(&bytes[batch::PREFIX_BYTES..]);
        if !board.verified_batches.contains_key(&fingerprint) {
            let found = verify_batch(board, bytes, append_time)?;
            board.verified_batches.insert(fingerprint, found);
        }
        let found = board.verified_batches[&fingerprint].iter();
        places.extend(found.map(|placed| PlacedBatch { offset: base + placed.offset, ..*placed }));
        places.retain(|placed| placed.end() > from);
        if places.is_empty() {
            return Err(format!("a batch that ends before offset {from}, the reader's position"));
        }
    }
    Ok(places)
}

/// Verifies a wire batch and returns the oracle batches in it, with relative offsets.
fn verify_batch(board: &Board, bytes: Bytes, append_time: bool) -> Result<Vec<PlacedBatch>, String> {
    let decoded = batch::decode(bytes, MAX_DECOMPRESSED_BYTES).map_err(|error| error.to_string())?;
    let mut places = Vec::new();
    let mut records = &decoded.records[..];
    while let Some((offset, first)) = records.first() {
        let mark = first.value.as_ref().and_then(|value| value.first_chunk::<4>());
        let batch = mark.map(|mark| u32::from_be_bytes(*mark)).ok_or("a record without a mark")?;
        let info = board.batch(batch).ok_or_else(|| format!("a record of batch {batch}, which no oracle created"))?;
        let Some((whole, rest)) = records.split_at_checked(info.records as usize) else {
            return Err(format!("{} records of batch {batch}, which was created with {}", records.len(), info.records));
        };
        check_records(batch, info, whole, append_time)?;
        let offset = offset.0 - decoded.header.base_offset as u64;
        places.push(PlacedBatch { offset, records: info.records, batch });
        records = rest;
    }
    Ok(places)
}

fn check_records(
    batch: BatchNo,
    info: BatchInfo,
    records: &[(Offset, Record)],
    append_time: bool,
) -> Result<(), String> {
    for (index, (_, got)) in records.iter().enumerate() {
        let filler_bytes = got.value.as_ref().map_or(0, |value| value.len().saturating_sub(MARK_BYTES));
        let mut made = record(batch, index as u32, filler_bytes, info.first_ms + index as i64);
        if append_time {
            made.timestamp_ms = got.timestamp_ms;
        }
        if *got != made {
            return Err(format!("record {index} of batch {batch} is not what was sent: {got:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use lockgate_wire::filter::{FILTERED_BYTES_MAX, Filter};

    use super::*;

    fn stored(batch: &Bytes, offset: u64) -> Bytes {
        let prefix = batch::delivery_prefix(offset.into(), batch.len(), 1);
        Bytes::from([&prefix[..], &batch[batch::PREFIX_BYTES..]].concat())
    }

    #[test]
    fn a_created_batch_is_recognised_at_its_offset() {
        let mut board = Board::default();
        for codec in Codec::ALL {
            let shape = Shape { records: 7, filler_bytes: 300, codec };
            let (number, bytes) = make(&mut board, shape, 1000, None);
            let places = read_batches(&mut board, &stored(&bytes, 40), 43, false);
            assert_eq!(places, Ok(vec![PlacedBatch { offset: 40, records: 7, batch: number }]));
            assert!(read_batches(&mut board, &stored(&bytes, 40), 47, false).is_err());
        }
    }

    #[test]
    fn a_filter_matches_batches_with_enough_records() {
        let filter = Filter::new(filter_of(8)).unwrap().unwrap();
        for records in 1..=40 {
            let shape = Shape { records, filler_bytes: 10, codec: Codec::None };
            let (_, bytes) = make(&mut Board::default(), shape, 1000, None);
            assert_eq!(filter.fits_some(&bytes, &mut { FILTERED_BYTES_MAX }), records >= 8, "{records}");
        }
    }

    #[test]
    fn a_record_of_another_batch_is_rejected() {
        let (mut ours, mut other) = (Board::default(), Board::default());
        let shape = Shape { records: 3, filler_bytes: 10, codec: Codec::None };
        make(&mut ours, shape, 1000, None);
        let (_, bytes) = make(&mut other, Shape { records: 4, ..shape }, 1000, None);
        assert!(read_batches(&mut ours, &stored(&bytes, 0), 0, false).is_err());
        let (_, bytes) = make(&mut other, shape, 1000, None);
        assert!(read_batches(&mut ours, &stored(&bytes, 0), 0, false).is_err());
        let (_, late) = make(&mut Board::default(), shape, 2000, None);
        assert!(read_batches(&mut ours, &stored(&late, 0), 0, false).is_err());
        assert!(read_batches(&mut ours, &stored(&late, 0), 0, true).is_ok());
    }
}
