//! Removing records from a batch. In a *sparse* batch the others keep their offsets, as in Kafka's compacted logs.

use bytes::{Bytes, BytesMut};

use super::header::CODEC_MASK;
use super::record::{Reader, open};
use super::rewrite::seal;
use super::{
    BatchBuilder, BatchError, BatchHeader, Codec, HEADER_BYTES, LENGTH_END, MAX_DECOMPRESSED_BYTES, Record, RecordRef,
};

/// The result of [`retain`].
#[derive(Debug, PartialEq, Eq)]
pub enum Retained {
    /// The batch is unchanged.
    All,
    /// A batch with the same base offset, which ends at its last remaining record.
    Some(Bytes),
    /// No record remains.
    None,
}

/// Keeps the records that `keep` accepts, with their offsets.
pub fn retain(batch: &Bytes, mut keep: impl FnMut(&RecordRef<'_>) -> bool) -> Result<Retained, BatchError> {
    let (header, records) = open(batch, MAX_DECOMPRESSED_BYTES)?;
    let (mut reader, mut kept) = (Reader::of(&header, &records), Vec::new());
    let mut sparse = BatchHeader { count: 0, max_timestamp: -1, ..header };
    for index in 0..header.count as u32 {
        let rest = reader.rest;
        let record = reader.record(index)?.to_ref(&header);
        if keep(&record) {
            kept.extend_from_slice(&rest[..rest.len() - reader.rest.len()]);
            (sparse.count, sparse.last_offset_delta) = (sparse.count + 1, record.index as i32);
            sparse.max_timestamp = sparse.max_timestamp.max(record.timestamp_ms);
        }
    }
    if sparse.count == header.count {
        return Ok(Retained::All);
    }
    if sparse.count == 0 {
        return Ok(Retained::None);
    }
    let compressed = Some(header.codec()?).filter(|codec| *codec != Codec::None).map(|codec| codec.compress(&kept));
    Ok(Retained::Some(match compressed.filter(|compressed| compressed.len() < kept.len()) {
        Some(compressed) => assemble(sparse, &compressed),
        None => assemble(BatchHeader { attributes: header.attributes & !CODEC_MASK, ..sparse }, &kept),
    }))
}

/// A header without records, which stands for removed batches in a log. Clients never receive one.
pub fn empty() -> Bytes {
    let header = BatchHeader {
        base_offset: 0,
        batch_length: 0,
        leader_epoch: -1,
        crc: 0,
        attributes: 0,
        last_offset_delta: -1,
        base_timestamp: -1,
        max_timestamp: -1,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        count: 0,
    };
    assemble(header, &[])
}

/// Splits a sparse batch into ordinary ones. Each comes with its offset relative to the original's, and its count.
pub fn dense_runs(batch: &Bytes) -> Result<Vec<(u32, u32, Bytes)>, BatchError> {
    let mut runs: Vec<(u32, BatchBuilder)> = Vec::new();
    let codec = BatchHeader::parse(batch)?.codec()?;
    for_each(batch, |index, record| {
        let run = runs.pop_if(|(first, run)| *first + run.count() as u32 == index);
        let (first, mut run) = run.unwrap_or_else(|| (index, BatchBuilder::new(codec)));
        run.push(record).map(|()| runs.push((first, run)))
    })?;
    Ok(runs.into_iter().map(|(first, run)| (first, run.count() as u32, run.build(None))).collect())
}

/// An ordinary batch without some of this one's records, and without its producer. `None` if no record remains.
pub fn without(batch: &Bytes, is_removed: impl Fn(u32) -> bool) -> Result<Option<Bytes>, BatchError> {
    let mut builder = BatchBuilder::new(BatchHeader::parse(batch)?.codec()?);
    for_each(batch, |index, record| if is_removed(index) { Ok(()) } else { builder.push(record) })?;
    Ok((!builder.is_empty()).then(|| builder.build(None)))
}

fn for_each(batch: &Bytes, mut visit: impl FnMut(u32, &Record) -> Result<(), BatchError>) -> Result<(), BatchError> {
    let (header, records) = open(batch, MAX_DECOMPRESSED_BYTES)?;
    let mut reader = Reader::of(&header, &records);
    (0..header.count as u32).try_for_each(|index| {
        let parts = reader.record(index)?;
        visit(parts.to_ref(&header).index, &parts.to_record(&header, &records))
    })
}

fn assemble(header: BatchHeader, records: &[u8]) -> Bytes {
    let mut front = [0; HEADER_BYTES];
    BatchHeader { batch_length: (HEADER_BYTES + records.len() - LENGTH_END) as i32, ..header }.write(&mut front);
    let mut batch = BytesMut::from(&front[..]);
    batch.extend_from_slice(records);
    seal(&mut batch);
    batch.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{decode, validate};

    #[test]
    fn the_remaining_records_keep_their_offsets_and_timestamps_in_every_codec() {
        let contents = |batch| {
            let records = decode(batch, 1 << 20).unwrap().records;
            records.into_iter().map(|(offset, record)| (offset.0, record.timestamp_ms)).collect::<Vec<_>>()
        };
        for codec in Codec::ALL {
            let mut builder = BatchBuilder::new(codec);
            for timestamp_ms in 100..108 {
                builder.push(&Record { timestamp_ms, value: Some(vec![7; 200].into()), ..Record::default() }).unwrap();
            }
            let batch = builder.build(None);
            assert_eq!((retain(&batch, |_| true), retain(&batch, |_| false)), (Ok(Retained::All), Ok(Retained::None)));
            let Ok(Retained::Some(sparse)) = retain(&batch, |record| [1, 2, 5].contains(&record.index)) else {
                panic!()
            };
            assert_eq!(contents(sparse.clone()), [(1, 101), (2, 102), (5, 105)]);
            assert!(validate(&sparse, u32::MAX).is_err(), "a producer may not send one");
            let runs = dense_runs(&sparse).unwrap().into_iter().map(|(first, _, run)| (first, contents(run)));
            assert_eq!(runs.collect::<Vec<_>>(), [(1, vec![(0, 101), (1, 102)]), (5, vec![(0, 105)])]);
            assert_eq!(contents(without(&batch, |index| index != 6).unwrap().unwrap()), [(0, 106)]);
        }
    }
}
