//! A partition's assignment in a snapshot.

use std::collections::BTreeSet;

use lockgate_wire::{Generation, GroupId, NodeId, PartitionId, ReplicaId, WallMs};
use prost::Message;

use crate::limits::{MAX_ID, MAX_REPLICATION_FACTOR};
use crate::manual::{ManualPlacement, check_list};
use crate::movement::{Move, Recovery};
use crate::{Assignment, CatalogError, ClusterView, ReplicaPlacement};

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredAssignment {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    generation: u64,
    #[prost(message, repeated, tag = "3")]
    replicas: Vec<StoredReplica>,
    #[prost(uint32, tag = "4")]
    preferred_leader: u32,
    /// None while they are the replicas.
    #[prost(uint64, repeated, tag = "5")]
    founders: Vec<u64>,
    #[prost(uint64, optional, tag = "6")]
    joining: Option<u64>,
    #[prost(message, optional, tag = "7")]
    movement: Option<Move>,
    #[prost(message, optional, tag = "8")]
    recovery: Option<Recovery>,
    #[prost(int64, optional, tag = "9")]
    pinned_until_ms: Option<i64>,
    /// 0 while the first founder is among the replicas.
    #[prost(uint32, tag = "10")]
    first_leader: u32,
    #[prost(message, optional, tag = "11")]
    manual: Option<ManualPlacement>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredReplica {
    #[prost(uint32, tag = "1")]
    node: u32,
    #[prost(uint64, tag = "2")]
    replica: u64,
}

impl From<&Assignment> for StoredAssignment {
    fn from(assignment: &Assignment) -> Self {
        let stored = |placed: &ReplicaPlacement| StoredReplica { node: placed.node.0, replica: placed.replica.0 };
        let is_first = assignment.replicas.iter().map(|placed| &placed.replica).eq(&assignment.founders);
        let founders = assignment.founders.iter().filter(|_| !is_first).map(|founder| founder.0).collect();
        let is_implied = first_founder(&assignment.replicas, &assignment.founders) == Some(assignment.first_leader);
        Self {
            founders,
            first_leader: if is_implied { 0 } else { assignment.first_leader.0 },
            joining: assignment.joining.map(|replica| replica.0),
            movement: assignment.movement,
            recovery: assignment.recovery,
            pinned_until_ms: assignment.pinned_until.map(|time| time.0),
            manual: assignment.manual.as_deref().cloned(),
            group: assignment.group.0,
            generation: assignment.generation.0,
            replicas: assignment.replicas.iter().map(stored).collect(),
            preferred_leader: assignment.preferred_leader.0,
        }
    }
}

impl StoredAssignment {
    pub(super) fn restore(self, partition: PartitionId, view: &ClusterView) -> Result<Assignment, CatalogError> {
        let nodes: BTreeSet<u32> = self.replicas.iter().map(|placed| placed.node).collect();
        let known = nodes.iter().all(|&node| view.nodes.contains_key(&NodeId(node)));
        let has = |id: u64| self.replicas.iter().any(|placed| placed.replica == id);
        let preferred = self.replicas.iter().find(|placed| placed.node == self.preferred_leader);
        let has_moved = self.movement.is_none_or(|Move { adding, removing, .. }| {
            let is_leader_leaving = adding.is_none() && removing == preferred.map(|placed| placed.replica);
            adding.into_iter().chain(removing).all(has) && adding != removing && nodes.len() > 1 && !is_leader_leaving
        });
        let is_placed = self.manual.as_ref().is_none_or(|ManualPlacement { replicas, reassignment }| {
            let mut lists = reassignment.iter().flat_map(|one| [&one.target, &one.before]);
            let mut counts = reassignment.iter().map(|one| &one.replicas_before).chain([replicas]);
            counts.all(|count| (1..=MAX_REPLICATION_FACTOR).contains(count))
                && lists.all(|nodes| check_list(nodes).is_ok())
        });
        let is_valid = known && has_moved && is_placed && self.generation <= MAX_ID;
        if nodes.len() != self.replicas.len() || !is_valid || !nodes.contains(&self.preferred_leader) {
            return Err(CatalogError::invalid("assignment", format_args!("of partition {partition}")));
        }
        let placed =
            |stored: StoredReplica| ReplicaPlacement { node: NodeId(stored.node), replica: ReplicaId(stored.replica) };
        let replicas: Vec<_> = self.replicas.into_iter().map(placed).collect();
        let founders: Vec<_> = match &self.founders[..] {
            [] => replicas.iter().map(|placed| placed.replica).collect(),
            founders => founders.iter().copied().map(ReplicaId).collect(),
        };
        let implied = first_founder(&replicas, &founders).filter(|_| self.first_leader == 0);
        Ok(Assignment {
            first_leader: implied.unwrap_or(NodeId(self.first_leader)),
            partition,
            group: GroupId(self.group),
            generation: Generation(self.generation),
            replicas,
            founders,
            joining: self.joining.map(ReplicaId),
            movement: self.movement,
            recovery: self.recovery,
            pinned_until: self.pinned_until_ms.map(WallMs),
            manual: self.manual.map(Box::new),
            preferred_leader: NodeId(self.preferred_leader),
        })
    }
}

fn first_founder(replicas: &[ReplicaPlacement], founders: &[ReplicaId]) -> Option<NodeId> {
    replicas.iter().find(|placed| founders.first() == Some(&placed.replica)).map(|placed| placed.node)
}
