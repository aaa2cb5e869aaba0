//! Followers that respond but stay out of sync. They reduce redundancy although their nodes are live.

use std::collections::BTreeMap;

use lockgate_engine_base::config::limits::LAG_REPORTED_AFTER_MS;
use lockgate_engine_base::runtime::{Env, Raft, complete_replicas};
use lockgate_wire::{MonoTime, NodeId, PartitionId};

use super::Replicas;
use super::health::of_topic;

/// Since when each partition led here has had a lagging follower at every check.
#[derive(Default)]
pub struct LagWatch(BTreeMap<PartitionId, MonoTime>);

impl LagWatch {
    pub fn check(&mut self, env: &Env, raft: &Raft, replicas: &Replicas) {
        let led = replicas.partitions.awake().filter(|partition| partition.replica.is_serving());
        let lagging = led.map(|partition| partition.id).filter(|id| lagging_node(env, raft, *id).is_some());
        self.0 = lagging.map(|id| (id, self.0.get(&id).copied().unwrap_or(env.now.mono))).collect();
    }

    fn lasting(&self, now: MonoTime) -> impl Iterator<Item = PartitionId> {
        self.0.iter().filter(move |(_, since)| now.ms_since(**since) >= LAG_REPORTED_AFTER_MS).map(|(id, _)| *id)
    }

    /// Leaves out the partitions that the controller counts as under-replicated from their assignments.
    pub(crate) fn count(&self, env: &Env) -> u32 {
        let is_running = |node| env.view.nodes.get(&node).is_some_and(|known| known.is_running());
        let is_complete = |id: &PartitionId| {
            let known = env.view.topic(id.topic).zip(env.view.assignment(*id));
            known.is_some_and(|(topic, one)| {
                complete_replicas(one, is_running) >= one.replication_factor(topic.replication_factor) as usize
            })
        };
        self.lasting(env.now.mono).filter(is_complete).count() as u32
    }

    pub fn describe(&self, env: &Env, raft: &Raft) -> Option<String> {
        let mut lagging = self.lasting(env.now.mono).filter_map(|id| Some((id, lagging_node(env, raft, id)?)));
        let (id, node) = lagging.next()?;
        let shard = env.shard;
        let count = lagging.count() + 1;
        let topic = of_topic(&env.view, id);
        Some(format!(
            "shard {shard}: partitions with a replica that is out of sync: {count}; the first is {id}{topic}, on node {node}"
        ))
    }
}

/// Replicas on nodes that are down, and those that a move adds or removes, are reported elsewhere.
fn lagging_node(env: &Env, raft: &Raft, id: PartitionId) -> Option<NodeId> {
    let assignment = env.view.assignment(id)?;
    let lagging = raft.host.followers(assignment.group).filter(|one| !one.is_in_sync);
    let mut nodes =
        lagging.filter(|one| !assignment.is_transient(one.replica)).filter_map(|one| assignment.node_of(one.replica));
    nodes.find(|node| env.view.nodes.get(node).is_some_and(|known| known.is_running()))
}
