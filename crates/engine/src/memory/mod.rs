//! The counters that all of a node's threads share. The limits on its memory are in the configuration.

pub(crate) mod caches;
pub(crate) mod connections;
pub(crate) mod held_work;
pub(crate) mod pools;
pub(crate) mod reservation;

use self::caches::CacheLedger;
use self::connections::ConnectionMemory;
use self::held_work::HeldWork;
use self::pools::MemoryPools;

/// A handle to a node's shared counters. The host creates one per start, and gives it to every shard's recovery.
#[derive(Clone, Default, Debug)]
pub struct NodeMemory {
    /// The division into pools. The limits are 0 until the first shard has started.
    pub pools: MemoryPools,
    pub(crate) connections: ConnectionMemory,
    pub(crate) caches: CacheLedger,
    pub(crate) held_work: HeldWork,
}
