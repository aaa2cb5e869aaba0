//! The metrics of the cache partitions that a shard leads.

use lockgate_wire::proto::{CacheOk, CacheOp, CacheStatus};

/// See [`ShardMetrics::cache`](super::ShardMetrics::cache).
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CacheMetrics {
    /// The current number of keys.
    pub keys: u64,
    /// Their size, as counted against `max_bytes`.
    pub bytes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Writes that took effect.
    pub writes: u64,
    /// Writes rejected at `max_bytes`.
    pub rejected: u64,
    /// Keys removed at their expiry.
    pub expired: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
}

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
