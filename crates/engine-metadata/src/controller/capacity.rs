//! Refuses new partitions for which a node has no memory.

use std::collections::{BTreeMap, VecDeque};

use lockgate_catalog::Command;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::config::memory_budget::REPLICA_BYTES;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{Error, ErrorKind, LogIndex, NodeId};

/// A number of replicas for each node.
pub(super) type Replicas = BTreeMap<NodeId, u64>;

/// The replicas that the nodes have memory for, and those that proposed commands will add.
#[derive(Default)]
pub(crate) struct Capacity {
    /// From the nodes' heartbeats. A node of an earlier release reports none.
    pub(crate) reported: Replicas,
    proposed: VecDeque<(LogIndex, Replicas)>,
}

impl Capacity {
    fn of(&self, env: &Env, node: NodeId) -> u64 {
        match node == env.node.node {
            _ if !env.limits_replicas() => u64::MAX,
            true => env.node.limits.cache_memory.replica_capacity(),
            false => self.reported.get(&node).copied().unwrap_or(u64::MAX),
        }
    }

    fn held(&self, view: &ClusterView, node: NodeId) -> u64 {
        view.load(node).held as u64 + self.proposed.iter().filter_map(|(_, added)| added.get(&node)).sum::<u64>()
    }

    /// The nodes that take no further replica.
    pub(super) fn full_nodes(&self, env: &Env, view: &ClusterView) -> Vec<NodeId> {
        view.nodes.keys().copied().filter(|node| self.held(view, *node) >= self.of(env, *node)).collect()
    }

    pub(super) fn check(&self, env: &Env, view: &ClusterView, added: &Replicas) -> Result<(), Error> {
        for (&node, &count) in added {
            let held = self.held(view, node);
            let max = self.of(env, node);
            if held + count > max {
                let message = format!(
                    "node {node} holds {held} replicas and cannot take {count} more: its memory allows {max}, at {} KiB \
                     each; delete unused topics or queues, add brokers, or restart it with more memory",
                    REPLICA_BYTES >> 10
                );
                return Err(Error::new(ErrorKind::LimitReached, message).with_limit(max));
            }
        }
        Ok(())
    }

    pub(super) fn proposed(&mut self, index: LogIndex, added: Replicas) {
        self.proposed.extend((!added.is_empty()).then_some((index, added)));
    }

    /// Forgets the proposals that are applied, or were lost with an earlier term.
    pub(super) fn keep_pending(&mut self, is_pending: impl Fn(LogIndex) -> bool) {
        self.proposed.retain(|(index, _)| is_pending(*index));
    }
}

/// The replicas that a command creates for users. The groups' topic is exempt, since all consumers depend on it.
pub(super) fn added_replicas(command: &Command) -> Replicas {
    let placement = match command {
        Command::CreateTopic { name, placement, .. } if name != GROUPS_TOPIC => placement,
        Command::AddPartitions { placement, .. } => placement,
        Command::ChangeAmqp { change, .. } if !change.creation.is_empty() => {
            return Command::decode(&change.creation).map(|creation| added_replicas(&creation)).unwrap_or_default();
        }
        _ => return Replicas::new(),
    };
    let mut added = Replicas::new();
    placement.iter().flatten().for_each(|node| *added.entry(*node).or_default() += 1);
    added
}
