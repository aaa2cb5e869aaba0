//! Chooses between a partition's leader and the broker that serves it in the client's zone.

use lockgate_wire::{MonoTime, PartitionId};

use crate::core::context::Context;
use crate::core::ids::Way;

/// How long a reader stays with the leader after the broker in its zone has failed it.
pub(super) const ZONE_PAUSE_MS: u64 = 5_000;

/// The choice for one partition of a reader.
#[derive(Debug, Default)]
pub(super) struct ZoneChoice {
    paused_until: MonoTime,
}

impl ZoneChoice {
    /// The connection on which to subscribe.
    pub(super) fn way(&self, context: &mut Context, partition: PartitionId) -> Way {
        self.zone_way(context, partition).unwrap_or_else(|| context.way(Some(partition)))
    }

    /// Only the first attempt to connect is worth waiting for.
    fn zone_way(&self, context: &mut Context, partition: PartitionId) -> Option<Way> {
        let place = context.topology.zone_reader(partition).filter(|_| self.paused_until <= context.now.mono)?;
        let way = context.brokers.way_to(place, context.now.mono);
        (context.brokers.takes_work(way) || context.brokers.is_opening(way)).then_some(way)
    }

    /// A subscription on this connection has failed.
    pub(super) fn failed(&mut self, context: &Context, partition: PartitionId, way: Way) {
        if context.topology.zone_reader(partition).is_some_and(|place| context.brokers.is_at(way, place)) {
            self.paused_until = context.now.mono.plus_ms(ZONE_PAUSE_MS);
        }
    }

    /// Whether a subscription on this connection should move to the client's zone when it can.
    pub(super) fn is_outside(context: &Context, partition: PartitionId, way: Way) -> bool {
        context.topology.zone_reader(partition).is_some_and(|place| !context.brokers.is_at(way, place))
    }
}
