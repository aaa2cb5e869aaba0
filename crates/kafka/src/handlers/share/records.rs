//! Gives leased records their own offsets, by which a share consumer acknowledges them.

use bytes::Bytes;
use lockgate_wire::Offset;
use lockgate_wire::batch::{BatchBuilder, Codec, MAX_DECOMPRESSED_BYTES, decode, delivery_prefix};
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
        let mut acquired = Self { pieces: Vec::new(), runs };
        if leases.offsets.is_sorted_by(|one, next| one + 1 == *next) {
            acquired.push(*leases.offsets.first()?, &batch);
            return Some(acquired);
        }
        let records = decode(batch, MAX_DECOMPRESSED_BYTES).ok()?.records;
        for run in messages.chunk_by(|one, next| one.0 + 1 == next.0) {
            let mut builder = BatchBuilder::new(Codec::None);
            run.iter().try_for_each(|(.., at)| builder.push(&records.get(*at)?.1).ok())?;
            acquired.push(run[0].0, &builder.build(None));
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
