//! Gives leased records their own offsets, by which a share consumer acknowledges them.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_wire::Offset;
use lockgate_wire::batch::{BatchBuilder, Codec, MAX_DECOMPRESSED_BYTES, decode, delivery_prefix, rewrite_append_time};
use lockgate_wire::proto::Leases;

/// Consecutive offsets with one delivery count.
#[derive(PartialEq, Debug)]
pub(super) struct Run {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) deliveries: u32,
}

/// A partition's records in a response.
#[derive(Default)]
pub(super) struct Acquired {
    pub(super) pieces: Vec<Bytes>,
    pub(super) runs: Vec<Run>,
    /// Its one record must not share a response with others.
    pub(super) is_isolated: bool,
}

impl Acquired {
    /// `None`: the batch is malformed.
    pub(super) fn new(leases: &Leases, batch: Bytes) -> Option<Self> {
        let mut messages = Vec::from_iter(
            leases.offsets.iter().zip(&leases.attempts).enumerate().map(|(at, (offset, count))| (*offset, *count, at)),
        );
        messages.sort_unstable();
        let runs = messages.chunk_by(|one, next| (one.0 + 1, one.1) == (next.0, next.1));
        let runs = runs.map(|run| Run { first: run[0].0, last: run[run.len() - 1].0, deliveries: run[0].1 }).collect();
        let mut acquired = Self { pieces: Vec::new(), runs, is_isolated: leases.is_isolated };
        if leases.append_timed.is_empty() && leases.offsets.is_sorted_by(|one, next| one + 1 == *next) {
            acquired.push(*leases.offsets.first()?, &batch);
            return Some(acquired);
        }
        let records = decode(batch, MAX_DECOMPRESSED_BYTES).ok()?.records;
        // A batch has one timestamp type and, with LogAppendTime, one timestamp.
        let append_timed = BTreeSet::from_iter(leases.append_timed.iter().copied());
        let append_time = |&(offset, _, at): &(u64, u32, usize)| {
            records.get(at).filter(|_| append_timed.contains(&offset)).map(|(_, record)| record.timestamp_ms)
        };
        for run in messages.chunk_by(|one, next| one.0 + 1 == next.0 && append_time(one) == append_time(next)) {
            let mut builder = BatchBuilder::new(Codec::None);
            run.iter().try_for_each(|(.., at)| builder.push(&records.get(*at)?.1).ok())?;
            let batch = match append_time(&run[0]) {
                Some(time_ms) => rewrite_append_time(builder.build(None), time_ms),
                None => builder.build(None),
            };
            acquired.push(run[0].0, &batch);
        }
        Some(acquired)
    }

    fn push(&mut self, offset: u64, batch: &Bytes) {
        let prefix = delivery_prefix(Offset(offset), batch.len(), -1);
        self.pieces.extend([Bytes::copy_from_slice(&prefix), batch.slice(prefix.len()..)]);
    }

    pub(super) fn bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    pub(super) fn count(&self) -> usize {
        self.runs.iter().map(|run| (run.last - run.first + 1) as usize).sum()
    }
}
