//! The commands of membership and placement. These types are also their stored form.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::{NodeId, PartitionId, TopicId, Uid};
use prost::{Message, Oneof};

use crate::archive::BackupChange;
use crate::command::{Endpoints, restore_listeners, store_listeners};
use crate::manual::AssignmentChange;
use crate::movement::MoveReason;
use crate::node::{NodeIntent, NodeProfile, NodeState};
use crate::{Assignment, ClusterView, NodeView};

/// A change of membership or placement.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum ClusterChange {
    /// Finalizes [`MEMBERSHIP`](crate::features::MEMBERSHIP), and records the catalog's first voters.
    #[prost(message, tag = "1")]
    Enable(Founders),
    /// A node joins, restarts, or returns after it was declared dead.
    #[prost(message, boxed, tag = "2")]
    Register(Box<Registration>),
    /// The controller has seen a node change its state.
    #[prost(message, tag = "3")]
    State(StateChange),
    /// The operator drains, resumes or removes a node.
    #[prost(message, tag = "4")]
    Intent(IntentChange),
    /// This node becomes a voter of the catalog.
    #[prost(uint32, tag = "5")]
    Promote(u32),
    /// This node stops being one.
    #[prost(uint32, tag = "6")]
    Demote(u32),
    /// This node, which holds nothing any more, is deleted.
    #[prost(uint32, tag = "7")]
    Delete(u32),
    /// Steps for partitions. Those that no longer apply are skipped.
    #[prost(message, tag = "8")]
    Partitions(PartitionChanges),
    /// A topic gets another replication factor.
    #[prost(message, tag = "9")]
    Replication(ReplicationChange),
    /// The catalog continues with this node as its only voter.
    #[prost(uint32, tag = "10")]
    RecoverCatalog(u32),
    /// A controller starts the [tenure](crate::tenure) with this id on a database. This and the following changes require
    /// [`BACKENDS`](crate::features::BACKENDS).
    #[prost(fixed64, tag = "11")]
    Activate(u64),
    /// The catalog continues from an export.
    #[prost(message, tag = "12")]
    Import(Import),
    /// Adds the access rules of this snapshot, which is from another cluster.
    #[prost(bytes = "vec", tag = "13")]
    RestoreAccess(Vec<u8>),
    /// The catalog is a copy, and now belongs to the cluster with this id. Finalizes [`CLONES`](crate::features::CLONES).
    #[prost(bytes = "vec", tag = "14")]
    Separate(Vec<u8>),
    /// A step of a backup or a restore.
    #[prost(message, tag = "15")]
    Backup(BackupChange),
    /// The operator places partitions, or undoes that. Requires [`LEVEL_1`](crate::features::LEVEL_1).
    #[prost(message, tag = "16")]
    Assign(AssignmentChange),
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredChange {
    #[prost(oneof = "ClusterChange", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16")]
    pub(crate) change: Option<ClusterChange>,
}

/// See [`ClusterChange::Enable`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Founders {
    /// Their node ids.
    #[prost(uint32, repeated, tag = "1")]
    pub nodes: Vec<u32>,
}

/// See [`ClusterChange::Import`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Import {
    /// The only voter, unless a controller is then activated on a database.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The id of the [tenure](crate::tenure) that starts here.
    #[prost(fixed64, tag = "2")]
    pub tenure: u64,
}

/// See [`ClusterChange::Register`]. The fields are those of [`NodeView`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Registration {
    /// The node's id.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(bytes = "vec", tag = "2")]
    disk: Vec<u8>,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(fixed64, tag = "4")]
    start: u64,
    #[prost(btree_map = "string, message", tag = "5")]
    listeners: BTreeMap<String, Endpoints>,
    #[prost(string, tag = "6")]
    zone: String,
    #[prost(bool, tag = "7")]
    is_private: bool,
    #[prost(message, required, tag = "8")]
    profile: NodeProfile,
}

/// See [`ClusterChange::State`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StateChange {
    /// The node's id.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The change is skipped if the node has restarted since.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The new state.
    #[prost(enumeration = "NodeState", tag = "3")]
    pub state: i32,
    /// The node has begun to shut down. Needs "level 1".
    #[prost(bool, tag = "4")]
    pub is_stopping: bool,
}

/// See [`ClusterChange::Intent`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct IntentChange {
    /// The node's id.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The new intent.
    #[prost(enumeration = "NodeIntent", tag = "2")]
    pub intent: i32,
}

/// See [`ClusterChange::Replication`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReplicationChange {
    /// The topic's id.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// The new replication factor.
    #[prost(uint32, tag = "2")]
    pub replication_factor: u32,
}

/// See [`ClusterChange::Partitions`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PartitionChanges {
    /// At most [`MAX_PARTITION_CHANGES`](crate::limits::MAX_PARTITION_CHANGES).
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<PartitionChange>,
}

/// One step for one partition. It applies only to the generation that it was planned for.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PartitionChange {
    #[prost(uint64, tag = "1")]
    topic: u64,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint64, tag = "3")]
    generation: u64,
    /// Always present in a decoded command.
    #[prost(oneof = "Step", tags = "4, 5, 6, 7, 8, 9, 11")]
    pub step: Option<Step>,
    /// With [`Step::Recover`], the survivor's. Requires [`RECOVERY_OFFSETS`](crate::features::RECOVERY_OFFSETS).
    #[prost(uint64, optional, tag = "10")]
    pub high_watermark: Option<u64>,
}

/// What happens to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Oneof)]
pub enum Step {
    /// Starts a move.
    #[prost(message, tag = "4")]
    Start(StartMove),
    /// The leader has completed the move's current phase.
    #[prost(message, tag = "5")]
    Advance(()),
    /// Removes the new replica of a move that is still copying.
    #[prost(message, tag = "6")]
    Cancel(()),
    /// Makes this node the preferred leader. If it is that already, it takes over without the usual delay.
    #[prost(uint32, tag = "7")]
    Prefer(u32),
    /// Continues with the replica on this node alone.
    #[prost(uint32, tag = "8")]
    Recover(u32),
    /// Fences every replica, and continues with an empty one on this node. Requires [`GIVE_UP`](crate::features::GIVE_UP).
    #[prost(uint32, tag = "9")]
    GiveUp(u32),
    /// The log has lost its fences, and ends at this offset. Requires [`LEVEL_1`](crate::features::LEVEL_1).
    #[prost(uint64, tag = "11")]
    LowerFences(u64),
}

/// See [`Step::Start`]. If the source is the preferred leader, the target succeeds it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct StartMove {
    /// The node that loses a replica; 0: none.
    #[prost(uint32, tag = "1")]
    pub from: u32,
    /// The node that gets one; 0: none.
    #[prost(uint32, tag = "2")]
    pub to: u32,
    /// Why.
    #[prost(enumeration = "MoveReason", tag = "3")]
    pub reason: i32,
}

impl ClusterChange {
    /// A change of these partitions.
    pub fn of_partitions(changes: impl IntoIterator<Item = PartitionChange>) -> Self {
        Self::Partitions(PartitionChanges { changes: changes.into_iter().collect() })
    }

    /// Whether this build knows every step in it.
    pub(crate) fn is_known(&self) -> bool {
        match self {
            Self::Partitions(all) => all.changes.iter().all(|change| change.step.is_some()),
            Self::Backup(change) => change.action.is_some(),
            _ => true,
        }
    }
}

impl Registration {
    /// The registration of a node that is configured like this.
    pub fn new(node: NodeId, own: &NodeView) -> Self {
        Self {
            node: node.0,
            disk: own.disk.0.to_vec(),
            incarnation: own.incarnation,
            start: own.start,
            listeners: store_listeners(&own.listeners),
            zone: own.zone.clone(),
            is_private: own.is_private,
            profile: own.profile.clone(),
        }
    }

    /// The inverse of [`Self::new`]. A malformed disk id becomes all zeros, which is rejected.
    pub fn to_node(&self) -> NodeView {
        NodeView {
            disk: self.disk[..].try_into().map(Uid).unwrap_or_default(),
            incarnation: self.incarnation,
            start: self.start,
            listeners: restore_listeners(self.listeners.clone()),
            zone: self.zone.clone(),
            is_private: self.is_private,
            profile: self.profile.clone(),
            ..NodeView::default()
        }
    }

    /// Whether the view has this registration, and the node is running.
    pub fn is_in(&self, view: &ClusterView) -> bool {
        let node = NodeId(self.node);
        view.nodes.get(&node).is_some_and(|known| known.is_running() && Self::new(node, known) == *self)
    }
}

impl PartitionChange {
    /// A step for the assignment as it is now.
    pub fn new(assignment: &Assignment, step: Step) -> Self {
        let PartitionId { topic, partition } = assignment.partition;
        Self { topic: topic.0, partition, generation: assignment.generation.0, step: Some(step), high_watermark: None }
    }

    /// The partition.
    pub fn partition(&self) -> PartitionId {
        PartitionId { topic: TopicId(self.topic), partition: self.partition }
    }

    /// The assignment that it was planned for, unless that has changed.
    pub fn applies_to<'a>(&self, view: &'a ClusterView) -> Option<&'a Arc<Assignment>> {
        view.assignment(self.partition()).filter(|assignment| assignment.generation.0 == self.generation)
    }
}
