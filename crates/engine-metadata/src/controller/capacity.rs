//! Refuses new partitions for which a node has no memory.

use std::collections::VecDeque;

use lockgate_catalog::capacity::{NodeCapacity, ReplicaCapacity, Replicas};
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::config::memory_budget::REPLICA_BYTES;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::{LogIndex, NodeId};

/// The replicas that the nodes have memory for, and those that proposed commands will add.
#[derive(Default)]
pub(crate) struct Capacity {
    /// From the nodes' heartbeats, which have it once "level 1" is finalized.
    pub(crate) reported: Replicas,
    proposed: VecDeque<(LogIndex, Replicas)>,
}

impl Capacity {
    fn of(&self, env: &Env, node: NodeId) -> Option<u64> {
        match node == env.node.node {
            _ if !env.limits_replicas() => None,
            true => Some(env.node.limits.cache_memory.replica_capacity()),
            false => self.reported.get(&node).copied(),
        }
    }

    fn held(&self, view: &ClusterView, node: NodeId) -> u64 {
        view.load(node).held as u64 + self.proposed.iter().filter_map(|(_, added)| added.get(&node)).sum::<u64>()
    }

    pub(super) fn current(&self, env: &Env, view: &ClusterView) -> ReplicaCapacity {
        let limited =
            |node: &NodeId| Some((*node, NodeCapacity { max: self.of(env, *node)?, held: self.held(view, *node) }));
        ReplicaCapacity { nodes: view.nodes.keys().filter_map(limited).collect(), replica_bytes: REPLICA_BYTES }
    }

    pub(super) fn proposed(&mut self, index: LogIndex, added: Replicas) {
        self.proposed.extend((!added.is_empty()).then_some((index, added)));
    }

    /// Forgets the proposals that are applied, or were lost with an earlier term.
    pub(super) fn keep_pending(&mut self, is_pending: impl Fn(LogIndex) -> bool) {
        self.proposed.retain(|(index, _)| is_pending(*index));
    }
}
