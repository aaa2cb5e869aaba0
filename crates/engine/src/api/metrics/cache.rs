//! The metrics of caches.

/// See [`ShardMetrics::cache`](super::ShardMetrics::cache).
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CacheMetrics {
    /// The current number of keys.
    pub keys: u64,
    /// Their size, as counted against `max_bytes`.
    pub bytes: u64,
    /// On shard 0: the size of all the node's replicas.
    pub memory_bytes: u64,
    /// On shard 0: the budget for that.
    pub memory_limit_bytes: u64,
    /// Times that writes were held for a checkpoint or a snapshot transfer.
    pub paced: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Bytes of the values that were returned.
    pub read_bytes: u64,
    /// Bytes of the keys and values that were written.
    pub written_bytes: u64,
    /// Writes that took effect.
    pub writes: u64,
    /// Writes rejected at `max_bytes`.
    pub rejected: u64,
    /// Keys removed at their expiry.
    pub expired: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
}
