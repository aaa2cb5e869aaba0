//! Where an in-process session's events go, also while it changes its shard.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release};

use lockgate_wire::{ConnectionId, ShardId};

/// Shared by the caller and the shards. Only the shard that has the session changes it.
#[derive(Debug)]
pub(crate) struct LocalRoute {
    pub(crate) id: ConnectionId,
    /// The last shard at which it has arrived in the upper half, and the one that it is bound for in the lower.
    shards: AtomicU32,
}

impl LocalRoute {
    pub(crate) fn new(id: ConnectionId) -> Self {
        Self { id, shards: AtomicU32::new(0) }
    }

    pub(crate) fn left(&self, from: ShardId, to: ShardId) {
        self.shards.store(u32::from(from.0) << 16 | u32::from(to.0), Release);
    }

    pub(crate) fn arrived(&self, at: ShardId) {
        self.left(at, at);
    }

    /// The shard for a new event.
    pub(crate) fn shard(&self) -> ShardId {
        ShardId((self.shards.load(Acquire) >> 16) as u16)
    }

    /// Where a shard has to pass an event on, so that it does not arrive before the session.
    pub(crate) fn next_hop(&self, own: ShardId) -> Option<ShardId> {
        let shards = self.shards.load(Acquire);
        [shards >> 16, shards].map(|half| ShardId(half as u16)).into_iter().find(|shard| *shard != own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_follows_a_moving_session_through_its_old_shard() {
        let route = LocalRoute::new(ConnectionId(1));
        let hops = || [0, 1, 2].map(|own| route.next_hop(ShardId(own)).map(|shard| shard.0));
        route.left(ShardId(1), ShardId(2));
        assert_eq!((route.shard().0, hops()), (1, [Some(1), Some(2), Some(1)]));
        route.arrived(ShardId(2));
        assert_eq!((route.shard().0, hops()), (2, [Some(2), Some(2), None]));
    }
}
