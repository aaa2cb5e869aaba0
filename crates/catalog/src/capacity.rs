//! How many more replicas the nodes have memory for. The controller and a restore check their plans against it.

use std::collections::BTreeMap;

use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{Error, ErrorKind, NodeId};

use crate::archive::{BackupAction, BackupChange};
use crate::change::ClusterChange;
use crate::{ClusterView, Command};

/// A number of replicas for each node.
pub type Replicas = BTreeMap<NodeId, u64>;

/// The replicas of a node whose memory limits them.
#[derive(Clone, Copy, Debug)]
pub struct NodeCapacity {
    /// Including those that proposed commands will add.
    pub held: u64,
    /// What its memory allows.
    pub max: u64,
}

/// The capacity of a cluster at one moment.
#[derive(Clone, Debug)]
pub struct ReplicaCapacity {
    /// A node that is missing here has no known limit.
    pub nodes: BTreeMap<NodeId, NodeCapacity>,
    /// The memory that a replica is charged.
    pub replica_bytes: u64,
}

impl ReplicaCapacity {
    /// The nodes that take no further replica.
    pub fn full_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, one)| one.held >= one.max).map(|(node, _)| *node)
    }

    /// The nodes that cannot take their new replicas.
    pub fn overfilled(&self, added: &Replicas) -> impl Iterator<Item = NodeId> {
        let exceeds =
            |(node, one): &(&NodeId, &NodeCapacity)| added.get(node).is_some_and(|count| one.held + count > one.max);
        self.nodes.iter().filter(exceeds).map(|(node, _)| *node)
    }

    /// Fails with `limit_reached` unless each node can take its new replicas.
    pub fn check(&self, added: &Replicas) -> Result<(), Error> {
        for (node, count) in added {
            if let Some(&NodeCapacity { held, max }) = self.nodes.get(node)
                && held + count > max
            {
                let what =
                    format!("node {node} holds {held} replicas and cannot take {count} more: its memory allows {max}");
                return Err(self.refusal(&what, "it").with_limit(max));
            }
        }
        Ok(())
    }

    /// Fails with `limit_reached` if no placement of a restore's partitions, with so many replicas in all, could fit.
    pub fn check_restore(&self, view: &ClusterView, partitions: u64, replicas: u64) -> Result<(), Error> {
        let free = |node: &NodeId| self.nodes.get(node).map_or(u64::MAX, |one| one.max.saturating_sub(one.held));
        let brokers = view.nodes.iter().filter(|(_, known)| known.is_lasting_broker());
        // A node holds at most one replica of each partition.
        let possible: u64 = brokers.map(|(node, _)| free(node).min(partitions)).sum();
        if replicas <= possible || self.nodes.is_empty() {
            return Ok(());
        }
        let what = format!("the restore needs {replicas} replicas, but the brokers' memory allows {possible} of them");
        Err(self.refusal(&what, "them").with_limit(possible))
    }

    fn refusal(&self, what: &str, nodes: &str) -> Error {
        let message = format!(
            "{what}, at {} KiB each; delete unused topics or queues, add brokers, or restart {nodes} with more memory",
            self.replica_bytes >> 10
        );
        Error::new(ErrorKind::LimitReached, message)
    }
}

/// The replicas that a command creates for users. The groups' topic is exempt, since all consumers depend on it.
pub fn added_replicas(command: &Command) -> Replicas {
    let nested = |creation: &[u8]| Command::decode(creation).map(|inner| added_replicas(&inner)).unwrap_or_default();
    let placement = match command {
        Command::CreateTopic { name, placement, .. } if name != GROUPS_TOPIC => placement,
        Command::AddPartitions { placement, .. } => placement,
        Command::ChangeAmqp { change, .. } if !change.creation.is_empty() => return nested(&change.creation),
        Command::ChangeCluster {
            change: ClusterChange::Backup(BackupChange { action: Some(BackupAction::CreateTopic(topic)) }),
            ..
        } if !topic.creation.is_empty() => return nested(&topic.creation),
        _ => return Replicas::new(),
    };
    let mut added = Replicas::new();
    placement.iter().flatten().for_each(|node| *added.entry(*node).or_default() += 1);
    added
}
