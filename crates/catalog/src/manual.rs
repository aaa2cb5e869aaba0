//! Partitions whose nodes the operator has chosen. These types are also their stored form.
//!
//! The planner moves such a partition to its target, one replica at a time. From then on only required moves touch it.

use std::collections::BTreeSet;

use lockgate_wire::name::TopicName;
use lockgate_wire::proto::{AssignAction, ReplicaNodes};
use lockgate_wire::{Error, ErrorKind, NodeId};
use prost::Message;

use crate::apply::find;
use crate::limits::MAX_REPLICATION_FACTOR;
use crate::settings::{self, TopicLimits};
use crate::{Assignment, ClusterView, Command, TopicConfig, TopicView};

/// The operator's placement of one partition.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ManualPlacement {
    /// How many replicas it should have, in place of the topic's replication factor. During a reassignment, this is the
    /// lower of the old and the new number.
    #[prost(uint32, tag = "1")]
    pub replicas: u32,
    /// Set until the replicas are on the chosen nodes.
    #[prost(message, optional, tag = "2")]
    pub reassignment: Option<Reassignment>,
}

/// A change of a partition's nodes that is in progress.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Reassignment {
    /// The preferred leader first.
    #[prost(uint32, repeated, tag = "1")]
    pub target: Vec<u32>,
    /// The nodes to which a cancellation returns, the preferred leader first.
    #[prost(uint32, repeated, tag = "2")]
    pub before: Vec<u32>,
    /// Whether balancing had placed it there.
    #[prost(bool, tag = "3")]
    pub was_automatic: bool,
    /// Whether it is returning there.
    #[prost(bool, tag = "4")]
    pub is_cancelled: bool,
    /// How many replicas it should have had there.
    #[prost(uint32, tag = "5")]
    pub replicas_before: u32,
}

/// See [`ClusterChange::Assign`](crate::change::ClusterChange::Assign).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AssignmentChange {
    /// The topic's id.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// Never an election, which changes no assignment.
    #[prost(enumeration = "AssignAction", tag = "2")]
    pub action: i32,
    /// The partitions, each at most once.
    #[prost(message, repeated, tag = "3")]
    pub partitions: Vec<ReplicaNodes>,
}

impl Assignment {
    /// Its reassignment, if one is in progress.
    pub fn reassignment(&self) -> Option<&Reassignment> {
        self.manual.as_ref()?.reassignment.as_ref()
    }

    /// How many replicas it should have in a topic with this replication factor.
    pub fn replication_factor(&self, of_topic: u32) -> u32 {
        self.manual.as_ref().map_or(of_topic, |manual| manual.replicas)
    }

    /// Whether exactly these distinct nodes remain once the move in flight has completed.
    pub fn ends_on(&self, nodes: &[u32]) -> bool {
        self.target().count() == nodes.len() && self.target().all(|placed| nodes.contains(&placed.node.0))
    }
}

impl TopicView {
    /// The fewest replicas that any of its partitions should have.
    pub fn min_replicas(&self) -> u32 {
        let wanted = self.partitions.iter().map(|one| one.replication_factor(self.replication_factor));
        wanted.min().unwrap_or(self.replication_factor)
    }

    /// The most replicas that any of its partitions should have.
    pub fn max_replicas(&self) -> u32 {
        let wanted = self.partitions.iter().map(|one| one.replication_factor(self.replication_factor));
        wanted.max().unwrap_or(self.replication_factor)
    }
}

/// Checks that a list has an allowed number of distinct nodes.
pub(crate) fn check_list(nodes: &[u32]) -> Result<(), String> {
    if !(1..=MAX_REPLICATION_FACTOR as usize).contains(&nodes.len()) {
        return Err(format!("{} replicas; allowed: 1 to {MAX_REPLICATION_FACTOR}", nodes.len()));
    }
    if BTreeSet::from_iter(nodes).len() < nodes.len() {
        return Err("it names a node twice; use a different one for each replica".into());
    }
    Ok(())
}

/// Checks the operator's choice for a partition, which is new if it has no assignment. Zones are not checked.
pub fn check_nodes(
    view: &ClusterView,
    config: &TopicConfig,
    current: Option<&Assignment>,
    ReplicaNodes { partition, nodes }: &ReplicaNodes,
) -> Result<(), Error> {
    let check = || {
        check_list(nodes)?;
        for (at, node) in nodes.iter().copied().map(NodeId).enumerate() {
            let Some(known) = view.nodes.get(&node).filter(|known| known.is_lasting_broker()) else {
                return Err(format!("node {node} is no broker, or is being removed; see `lockgate node list`"));
            };
            if known.is_drained() && current.is_none_or(|current| current.replica_on(node).is_none()) {
                return Err(format!("node {node} is drained; choose another, or run `lockgate node resume {node}`"));
            }
            if let Some(selector) = config.require.as_ref().filter(|_| !known.may_hold(config)) {
                return Err(format!("node {node} does not match require = {selector}; choose another, or change that"));
            }
            if let Some(selector) = config.prefer_leader.as_ref().filter(|_| at == 0 && !known.should_lead(config)) {
                return Err(format!("node {node} does not match prefer_leader = {selector}; put another one first"));
            }
        }
        let running = nodes.iter().filter(|node| view.nodes[&NodeId(**node)].is_running()).count();
        if current.is_none() && 2 * running <= nodes.len() {
            return Err(format!("{running} of its {} nodes are running, and it needs a majority", nodes.len()));
        }
        Ok(())
    };
    check().map_err(|reason| invalid(format!("partition {partition} cannot be assigned: {reason}")))
}

/// Puts the new partitions of a planned command on the operator's nodes. An empty assignment changes nothing.
pub fn with_assignment(
    view: &ClusterView,
    mut command: Command,
    assignment: &[ReplicaNodes],
) -> Result<Command, Error> {
    let (config, first, placement, is_manual) = match &mut command {
        _ if assignment.is_empty() => return Ok(command),
        Command::CreateTopic { kind, settings, placement, is_manual, .. } => {
            (settings::parse(*kind, settings, &TopicLimits::WIDEST)?, 0, placement, is_manual)
        }
        Command::AddPartitions { name, placement, is_manual, .. } => {
            let topic = find(view, &TopicName::parse(name)?)?;
            (topic.config.clone(), topic.partitions.len() as u32, placement, is_manual)
        }
        other => unreachable!("{other:?} creates no partitions"),
    };
    if !assignment.iter().map(|one| one.partition).eq((first..).take(placement.len())) {
        let count = placement.len();
        return Err(invalid(format!("the assignment must list the {count} new partitions in order, from {first} on")));
    }
    for (planned, chosen) in placement.iter_mut().zip(assignment) {
        check_nodes(view, &config, None, chosen)?;
        if chosen.nodes.len() != planned.len() {
            let (partition, given, wanted) = (chosen.partition, chosen.nodes.len(), planned.len());
            return Err(invalid(format!("partition {partition} has {given} nodes; the topic has {wanted} replicas")));
        }
        *planned = chosen.nodes.iter().copied().map(NodeId).collect();
    }
    *is_manual = true;
    Ok(command)
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}
