//! Turns fetched batches into an append to a mirror. Markers and aborted batches are left out.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use lockgate_wire::batch::mirror::detach;
use lockgate_wire::batch::{self, BatchError, BatchHeader, PREFIX_BYTES, Retained};

use crate::fault::{Fault, Result};

/// The committed records in a range of offsets.
#[derive(Default, Debug)]
pub(crate) struct Chunk {
    pub(crate) offsets: Range<u64>,
    pub(crate) batches: Bytes,
    pub(crate) records: u64,
    /// That of the last batch, if the source reports epochs.
    pub(crate) leader_epoch: Option<i32>,
    /// The source has removed records in the range.
    pub(crate) is_compacted: bool,
}

impl Chunk {
    /// `aborted` has the first offset and the producer of each aborted transaction.
    pub(super) fn of(offset: u64, fetched: Bytes, mut aborted: BTreeSet<(i64, i64)>) -> Result<Self> {
        if let Some(format @ (0 | 1)) = fetched.get(PREFIX_BYTES) {
            return Err(Fault::lasting(
                format!("offset {offset} is in message format {format}, from before Kafka 0.11"),
                "delete the old records in the source and use --recopy, or --exclude the topic and copy it with a consumer",
            ));
        }
        let (mut chunk, mut out) =
            (Self { offsets: offset..offset, ..Self::default() }, BytesMut::with_capacity(fetched.len()));
        let mut aborting = BTreeSet::new();
        for batch in batch::split(fetched) {
            let batch = match batch {
                // A response may end within a batch. The next fetch reports any other error.
                Err(_) if !chunk.offsets.is_empty() => break,
                batch => batch?,
            };
            let header = BatchHeader::parse(&batch)?;
            let base = u64::try_from(header.base_offset).map_err(|_| BatchError::BaseOffset(header.base_offset))?;
            let (next, end) = (chunk.offsets.end, base + header.last_offset_delta.max(0) as u64 + 1);
            while aborted.first().is_some_and(|(first, _)| *first < end as i64) {
                aborting.extend(aborted.pop_first().map(|(_, producer)| producer));
            }
            let is_hidden = header.is_marker() || (header.is_transactional() && aborting.contains(&header.producer_id));
            if header.is_marker() {
                aborting.remove(&header.producer_id);
            }
            if end <= next {
                continue;
            }
            if !is_hidden && header.count != 0 {
                chunk.records += append_from(next.saturating_sub(base), &header, &batch, &mut out)?;
            }
            chunk.is_compacted |= base > next || header.is_sparse();
            (chunk.offsets.end, chunk.leader_epoch) = (end, Some(header.leader_epoch).filter(|epoch| *epoch >= 0));
        }
        Ok(Self { batches: out.freeze(), ..chunk })
    }
}

/// Appends a batch without its first `skipped` offsets, since a log may start within one. Returns the records.
fn append_from(skipped: u64, header: &BatchHeader, batch: &Bytes, out: &mut BytesMut) -> Result<u64> {
    if skipped == 0 {
        detach(batch, out)?;
        return Ok(header.count as u64);
    }
    let rest = match batch::retain(batch, |record| u64::from(record.index) >= skipped)? {
        Retained::All => batch.clone(),
        Retained::Some(rest) => rest,
        Retained::None => return Ok(0),
    };
    let mut records = 0;
    for (first, count, run) in batch::dense_runs(&rest)? {
        let run = if header.is_append_time() { batch::rewrite_append_time(run, header.max_timestamp) } else { run };
        out.extend_from_slice(&header.base_offset.saturating_add(first.into()).to_be_bytes());
        out.extend_from_slice(&run[size_of::<i64>()..]);
        records += u64::from(count);
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use lockgate_wire::ProducerId;
    use lockgate_wire::batch::{BatchBuilder, Codec, Producer, Record};

    use super::*;

    fn at(offset: u64, batch: &[u8]) -> Vec<u8> {
        [&offset.to_be_bytes(), &batch[8..]].concat()
    }

    /// Two records of a transaction.
    fn data(offset: u64, producer: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Codec::Gzip);
        (0..2).for_each(|_| builder.push(&Record::default()).unwrap());
        at(
            offset,
            &batch::transactional(&builder.build(Some(Producer {
                id: ProducerId(producer),
                epoch: 0,
                base_sequence: 0,
            }))),
        )
    }

    fn offsets(chunk: &Chunk) -> Vec<u64> {
        let batches = batch::split(chunk.batches.clone()).map(|one| batch::decode(one.unwrap(), 1 << 20).unwrap());
        batches.flat_map(|batch| batch.records).map(|(offset, _)| offset.0).collect()
    }

    #[test]
    fn leaves_out_only_the_aborted_transaction() {
        let marker = |offset, commits| at(offset, &batch::marker(ProducerId(7), 0, commits, 0));
        let log = [data(0, 7), marker(2, true), data(3, 7), data(5, 8), marker(7, false), data(8, 7), marker(10, true)];
        let chunk = Chunk::of(0, log.concat().into(), [(3, 7)].into()).unwrap();
        assert_eq!((offsets(&chunk), chunk.offsets, chunk.is_compacted), (vec![0, 1, 5, 6, 8, 9], 0..11, false));
    }

    #[test]
    fn starts_and_ends_within_batches() {
        let log = [data(4, 7), data(9, 7), data(11, 7)[..65].to_vec()];
        let chunk = Chunk::of(5, log.concat().into(), [].into()).unwrap();
        assert_eq!((offsets(&chunk), chunk.offsets, chunk.is_compacted), (vec![5, 9, 10], 5..11, true));
    }

    #[test]
    fn rejects_old_message_formats() {
        assert!(Chunk::of(0, vec![1; 40].into(), [].into()).unwrap_err().to_string().contains("message format 1"));
    }
}
