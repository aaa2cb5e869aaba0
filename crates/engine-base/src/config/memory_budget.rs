//! The limits on the memory of a node's caches, and on the number of its replicas.

/// What a process needs without any cache.
const BASE_BYTES: u64 = 128 << 20;

/// What an idle replica is charged, with its part of the catalog.
pub const REPLICA_BYTES: u64 = 20 << 10;

/// The configured cache limit and the process's memory limit, from which the caches' budget is derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryBudget {
    /// The setting `cache.max_memory_bytes`; 0: derived from the memory limit.
    pub max_bytes: u64,
    /// The memory limit of the process.
    pub process_bytes: u64,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(0, 1 << 50)
    }
}

impl MemoryBudget {
    /// A budget from the setting and the process's limit.
    pub fn new(max_bytes: u64, process_bytes: u64) -> Self {
        Self { max_bytes, process_bytes }
    }

    /// The memory that the whole process may use.
    pub fn process_bytes(&self) -> u64 {
        self.process_bytes
    }

    pub(crate) fn usable_bytes(&self) -> u64 {
        self.process_bytes - BASE_BYTES.min(self.process_bytes / 2)
    }

    /// The effective budget. It stays below half of the ceiling, so that a replica can receive a snapshot beside its old
    /// state.
    #[inline]
    pub fn bytes(&self) -> u64 {
        let usable = self.usable_bytes();
        if self.max_bytes == 0 { usable / 3 } else { self.max_bytes.min(usable / 100 * 36) }
    }

    /// Beyond this, a replica is not held in memory at all.
    #[inline]
    pub fn ceiling_bytes(&self) -> u64 {
        self.usable_bytes() / 4 * 3
    }

    /// The replicas that the node takes. They leave the other pools their share even beside full caches.
    pub fn replica_capacity(&self) -> u64 {
        self.usable_bytes() / 5 * 2 / REPLICA_BYTES
    }

    /// Why a replica is not held in memory, and the remedy.
    pub fn shortage(&self) -> String {
        format!(
            "the caches of this broker need more than {} bytes, the most that its memory limit of {} bytes allows; \
             restart it with more memory, or delete a cache topic and restart it, before the shard's journal fills up",
            self.ceiling_bytes(),
            self.process_bytes
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_stays_below_the_ceiling_whatever_is_set() {
        let mib = |max_bytes: u64| MemoryBudget::new(max_bytes << 20, 512 << 20).bytes() >> 20;
        assert_eq!([0, 10, 9_000].map(mib), [128, 10, 138]);
        assert!(2 * mib(9_000) < 288, "a snapshot fits beside the old state");
        assert_eq!(MemoryBudget::new(0, 512 << 20).ceiling_bytes(), 288 << 20);
    }
}
