//! Counts the outcomes of cache operations.

use lockgate_wire::proto::{CacheOk, CacheOp, CacheStatus};

use crate::api::metrics::CacheMetrics;

impl CacheMetrics {
    pub(crate) fn count(&mut self, ops: &[CacheOp], response: &CacheOk) {
        for (op, result) in ops.iter().zip(&response.results) {
            match (op.is_write(), result.status()) {
                (false, CacheStatus::Ok) => self.hits += 1,
                (false, _) => self.misses += 1,
                (true, CacheStatus::Ok) => self.writes += 1,
                (true, CacheStatus::Full) => self.rejected += 1,
                (true, _) => {}
            }
        }
    }

    /// Adds the other's counters.
    pub(crate) fn add(&mut self, other: &Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.writes += other.writes;
        self.rejected += other.rejected;
        self.expired += other.expired;
        self.evicted += other.evicted;
    }
}
