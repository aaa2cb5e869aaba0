//! What the catalog records about a node's part in the cluster. These types are also their stored form.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use lockgate_wire::proto::{NodeIntent, NodeState};
use lockgate_wire::{NodeId, ReplicaId};
use prost::Message;

use crate::limits::DEFAULT_WEIGHT;
use crate::{ClusterView, NodeView, Selector, TopicConfig};

/// A node's configuration. The default is that of a node that registered before membership was enabled.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeProfile {
    /// Where other nodes connect to it.
    #[prost(string, tag = "1")]
    pub peer_address: String,
    /// It must not vote on the catalog.
    #[prost(bool, tag = "2")]
    pub lacks_controller_role: bool,
    /// It must not hold partitions.
    #[prost(bool, tag = "3")]
    pub lacks_broker_role: bool,
    /// Empty: none.
    #[prost(string, tag = "4")]
    pub region: String,
    /// The operator's labels.
    #[prost(btree_map = "string, string", tag = "5")]
    pub labels: BTreeMap<String, String>,
    /// Its share of the replicas; 0: the default. Read it with [`NodeView::weight`].
    #[prost(uint32, tag = "6")]
    pub weight: u32,
    /// The most replicas that it may hold; 0: unlimited.
    #[prost(uint32, tag = "7")]
    pub max_replicas: u32,
}

/// A node's state. The default is a live voter, as every founder starts.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Membership {
    /// Its liveness, as the controller sees it.
    #[prost(enumeration = "NodeState", tag = "1")]
    pub state: i32,
    /// When that last changed or a shutdown began, as Unix time.
    #[prost(int64, tag = "2")]
    pub since_ms: i64,
    /// What the operator wants.
    #[prost(enumeration = "NodeIntent", tag = "3")]
    pub intent: i32,
    /// It follows the catalog without a replica in its Raft group.
    #[prost(bool, tag = "4")]
    pub is_follower: bool,
    /// This incarnation has begun to shut down, which the state of a drained node does not show. Needs "level 1".
    #[prost(bool, tag = "5")]
    pub has_begun_shutdown: bool,
}

/// The tombstone of a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemovedNode {
    /// Its disk id, which can never join again.
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    /// When it was removed, as Unix time.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// The disks of earlier nodes with this id, newest first.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub earlier_disks: Vec<Vec<u8>>,
}

impl RemovedNode {
    pub(crate) fn disks(&self) -> impl Iterator<Item = &Vec<u8>> {
        std::iter::once(&self.disk).chain(&self.earlier_disks)
    }
}

/// The word for a state in messages and metrics.
pub fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Live => "live",
        NodeState::Draining => "draining",
        NodeState::Left => "left",
        NodeState::Dead => "dead",
    }
}

impl NodeView {
    /// Whether it sends heartbeats.
    pub fn is_running(&self) -> bool {
        matches!(self.membership.state(), NodeState::Live | NodeState::Draining)
    }

    /// Whether it is shutting down. It still sends heartbeats, but has closed its listeners.
    pub fn is_stopping(&self) -> bool {
        self.membership.state() == NodeState::Draining && (self.membership.has_begun_shutdown || !self.is_drained())
    }

    /// Whether the operator has drained it or is removing it.
    pub fn is_drained(&self) -> bool {
        self.membership.intent() != NodeIntent::Serve
    }

    /// Whether the operator is removing it.
    pub fn is_being_removed(&self) -> bool {
        self.membership.intent() == NodeIntent::Remove
    }

    /// Whether it has the broker role and is not being removed.
    pub fn is_lasting_broker(&self) -> bool {
        !self.profile.lacks_broker_role && !self.is_being_removed()
    }

    /// Whether it meets every condition. `region` and `zone` mean its settings, if it has them; other names are labels.
    pub fn matches(&self, selector: &Selector) -> bool {
        selector.matches(|name| match name {
            "region" if !self.profile.region.is_empty() => Some(&self.profile.region),
            "zone" if !self.zone.is_empty() => Some(&self.zone),
            _ => self.profile.labels.get(name),
        })
    }

    /// Whether a topic's `require` allows replicas on it.
    pub fn may_hold(&self, topic: &TopicConfig) -> bool {
        topic.require.as_ref().is_none_or(|selector| self.matches(selector))
    }

    /// Whether it meets a topic's `require` and `prefer_leader`.
    pub fn should_lead(&self, topic: &TopicConfig) -> bool {
        self.may_hold(topic) && topic.prefer_leader.as_ref().is_none_or(|selector| self.matches(selector))
    }

    /// Its share of the replicas, relative to other nodes.
    pub fn weight(&self) -> u32 {
        if self.profile.weight == 0 { DEFAULT_WEIGHT } else { self.profile.weight }
    }
}

impl ClusterView {
    /// Whether a node is, or is becoming, a voter of the catalog.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|known| !known.membership.is_follower)
    }

    /// The nodes that are, or are becoming, voters of the catalog.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.nodes.iter().filter(|(_, known)| !known.membership.is_follower).map(|(node, _)| *node)
    }

    /// Whether a node keeps nothing that the cluster relies on, so that it may restart with an empty data directory.
    pub fn is_diskless(&self, node: NodeId) -> bool {
        let is_controller_only = self.nodes.get(&node).is_some_and(|known| known.profile.lacks_broker_role);
        self.has_database && is_controller_only && self.load(node).held == 0
    }

    /// The nodes that have the broker role and are not being removed.
    pub fn lasting_brokers(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, known)| known.is_lasting_broker()).map(|(node, _)| *node)
    }

    /// The lasting brokers on which a topic's `require` allows replicas.
    pub fn brokers_for(&self, topic: &TopicConfig) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, known)| known.is_lasting_broker() && known.may_hold(topic)).map(|(node, _)| *node)
    }

    /// Removes every node's client and peer addresses. In a clone they lead to the cluster that it was copied from.
    pub fn forget_addresses(&mut self) {
        for known in Arc::make_mut(&mut self.nodes).values_mut() {
            known.listeners.values_mut().for_each(Vec::clear);
            known.profile.peer_address.clear();
        }
        self.presumed.iter_mut().for_each(|presumed| Arc::make_mut(presumed).forget_addresses());
    }

    /// Whether the node with this disk was removed.
    pub fn is_removed(&self, node: NodeId, disk: &[u8]) -> bool {
        self.removed_nodes.get(&node).is_some_and(|removed| removed.disks().any(|one| one == disk))
    }

    /// Whether a peer with this [lineage](Self::lineage) has the catalog of another cluster.
    pub fn is_foreign(&self, lineage: u64) -> bool {
        self.lineage != 0 && lineage != 0 && self.lineage != lineage
    }

    /// Whether this catalog allocated the id. Only then does a replica's absence mean that it was removed.
    pub fn has_allocated(&self, replica: ReplicaId) -> bool {
        replica <= self.last_replica && !self.skipped_replicas.contains(replica.0)
    }
}
