//! The use of a node's memory, which all of its threads share. The limits on it are in the configuration.

pub(crate) mod caches;
pub(crate) mod connections;
pub(crate) mod pools;
pub(crate) mod reservation;

use self::caches::CacheLedger;
use self::connections::ConnectionMemory;
use self::pools::MemoryPools;
use crate::session::HeldWork;

/// A handle to a node's memory counters. The host creates one per start, and gives it to every shard's recovery.
#[derive(Clone, Default, Debug)]
pub struct NodeMemory {
    /// The division into pools. The limits are 0 until the first shard has started.
    pub pools: MemoryPools,
    pub(crate) connections: ConnectionMemory,
    pub(crate) caches: CacheLedger,
    pub(crate) held_work: HeldWork,
}
