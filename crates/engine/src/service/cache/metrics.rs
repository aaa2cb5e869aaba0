//! Counts the outcomes of cache operations.

use lockgate_wire::proto::{CacheOk, CacheOp, CacheResult, CacheStatus};

use crate::api::metrics::{CacheMetrics, Traffic};

impl CacheMetrics {
    pub(crate) fn count(&mut self, ops: &[CacheOp], response: &CacheOk) {
        for (op, result) in ops.iter().zip(&response.results) {
            self.count_bytes(op, result);
            match (op.is_write(), result.status()) {
                (false, CacheStatus::Ok) => self.hits += 1,
                (false, _) => self.misses += 1,
                (true, CacheStatus::Ok) => self.writes += 1,
                (true, CacheStatus::Full) => self.rejected += 1,
                (true, _) => {}
            }
        }
    }

    pub(crate) fn count_bytes(&mut self, op: &CacheOp, result: &CacheResult) {
        self.read_bytes += result.value.len() as u64;
        if op.is_write() && result.status() == CacheStatus::Ok {
            self.written_bytes += op.item_bytes() as u64;
        }
    }

    /// Writes count as published records, and reads as delivered ones.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            published_records: self.writes,
            published_bytes: self.written_bytes,
            delivered_records: self.hits + self.misses,
            delivered_bytes: self.read_bytes,
        }
    }

    /// Adds the other's counters.
    pub(crate) fn add(&mut self, other: &Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.read_bytes += other.read_bytes;
        self.written_bytes += other.written_bytes;
        self.writes += other.writes;
        self.rejected += other.rejected;
        self.expired += other.expired;
        self.evicted += other.evicted;
    }
}
