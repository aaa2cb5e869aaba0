//! Merges partitions by timestamp, holding only one response's records however many partitions there are.

use std::collections::BTreeMap;

use lockgate_client::{ClientError, Fetched};
use lockgate_wire::Offset;
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, decode, split};

use super::record::{MAX_RESPONSE_BYTES, Presentation, Record};
use crate::error::Result;

/// The greatest timestamp so far in a record's partition, which keeps that in offset order; the partition; the offset.
type Rank = (i64, u32, Offset);

/// The first records of those that it is given.
#[derive(Default)]
pub(super) struct Merge {
    limit: usize,
    presentation: Presentation,
    records: BTreeMap<Rank, Record>,
    bytes: usize,
    times: BTreeMap<u32, i64>,
    /// The first record that did not fit.
    cutoff: Option<Rank>,
    /// The same for each partition, which need not be read any further.
    pub(super) stops: BTreeMap<u32, Offset>,
}

impl Merge {
    pub(super) fn new(limit: usize, presentation: Presentation) -> Self {
        Self { limit, presentation, ..Self::default() }
    }

    /// Adds a partition's next records.
    pub(super) async fn add(&mut self, partition: u32, from: Offset, fetched: Fetched) -> Result<()> {
        for batch in split(fetched.batches) {
            let corrupt = |error| ClientError::Corrupt { partition, offset: from, error };
            let batch = batch.and_then(|batch| decode(batch, MAX_DECOMPRESSED_BYTES)).map_err(corrupt)?;
            for (offset, record) in batch.records.into_iter().filter(|(offset, _)| *offset >= from) {
                let time = self.times.entry(partition).or_insert(i64::MIN);
                *time = record.timestamp_ms.max(*time);
                let rank = (*time, partition, offset);
                if self.cutoff.is_some_and(|cutoff| rank > cutoff) {
                    self.stops.entry(partition).or_insert(offset);
                    return Ok(());
                }
                self.insert(rank, Record::new(partition, offset, record, self.presentation));
            }
            // A small compressed batch can take long to decode, and other requests share this thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn insert(&mut self, rank: Rank, record: Record) {
        self.bytes += record.size();
        self.records.insert(rank, record);
        while (self.records.len() > self.limit || (self.bytes > MAX_RESPONSE_BYTES && self.records.len() > 1))
            && let Some((rank @ (_, partition, offset), last)) = self.records.pop_last()
        {
            (self.bytes, self.cutoff) = (self.bytes - last.size(), Some(rank));
            self.stops.insert(partition, offset);
        }
    }

    /// The records in order, each with the time that it is ordered by.
    pub(super) fn finish(self) -> Vec<(i64, Record)> {
        self.records.into_iter().map(|((time, ..), record)| (time, record)).collect()
    }
}
