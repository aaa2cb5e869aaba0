//! Followers that respond but stay out of sync. They reduce redundancy although their nodes are live.

use std::collections::BTreeMap;

use lockgate_wire::{MonoTime, NodeId, PartitionId};

use super::Replicas;
use super::health::of_topic;
use crate::core::Core;
use crate::limits::LAG_REPORTED_AFTER_MS;

/// Since when each partition led here has had a lagging follower at every check.
#[derive(Default)]
pub(crate) struct LagWatch(BTreeMap<PartitionId, MonoTime>);

impl LagWatch {
    pub(crate) fn check(&mut self, core: &Core, replicas: &Replicas) {
        let led = replicas.partitions.values().filter(|partition| partition.replica.is_serving());
        let lagging = led.map(|partition| partition.id).filter(|id| lagging_node(core, *id).is_some());
        self.0 = lagging.map(|id| (id, self.0.get(&id).copied().unwrap_or(core.now.mono))).collect();
    }

    pub(crate) fn describe(&self, core: &Core) -> Option<String> {
        let lasting = self.0.iter().filter(|(_, since)| core.now.mono.ms_since(**since) >= LAG_REPORTED_AFTER_MS);
        let mut lagging = lasting.filter_map(|(id, _)| Some((*id, lagging_node(core, *id)?)));
        let (id, node) = lagging.next()?;
        let (shard, count, topic) = (core.shard, lagging.count() + 1, of_topic(&core.view, id));
        Some(format!(
            "shard {shard}: partitions with a replica that is out of sync: {count}; the first is {id}{topic}, on node {node}"
        ))
    }
}

/// Replicas on nodes that are down, and those that a move adds or removes, are reported elsewhere.
fn lagging_node(core: &Core, id: PartitionId) -> Option<NodeId> {
    let assignment = core.view.assignment(id)?;
    let lagging = core.host.followers(assignment.group).filter(|one| !one.is_in_sync);
    let mut nodes =
        lagging.filter(|one| !assignment.is_transient(one.replica)).filter_map(|one| assignment.node_of(one.replica));
    nodes.find(|node| core.view.nodes.get(node).is_some_and(|known| known.is_running()))
}
