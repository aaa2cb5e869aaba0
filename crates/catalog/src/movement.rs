//! Replica moves and recoveries of one partition. These types are also their stored form.
//!
//! A move has two phases, each completed by a report of the partition's leader. First the new replica catches up and
//! becomes a voter. Then the old one leaves the group, and only after that does its node delete the data. A removal is
//! never undone, so a leader with a stale view cannot remove a replica that a newer view wants.

pub use lockgate_wire::proto::MoveReason;
use lockgate_wire::{NodeId, ReplicaId};
use prost::Message;

use crate::{Assignment, ReplicaPlacement};

/// A move in flight.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Move {
    /// The new replica, until it votes.
    #[prost(uint64, optional, tag = "1")]
    pub adding: Option<u64>,
    /// The replica that leaves after that.
    #[prost(uint64, optional, tag = "2")]
    pub removing: Option<u64>,
    /// Why it was started.
    #[prost(enumeration = "MoveReason", tag = "3")]
    pub reason: i32,
    /// When it was started, as Unix time.
    #[prost(int64, tag = "4")]
    pub started_ms: i64,
    /// The node of the new replica, in both phases; 0: there is none.
    #[prost(uint32, tag = "5")]
    pub to: u32,
}

/// A recovery from a minority: the group continues with one replica, and its other members are fenced.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Recovery {
    /// The replica that continues.
    #[prost(uint64, tag = "1")]
    pub survivor: u64,
    /// All other replicas up to this id are fenced.
    #[prost(uint64, tag = "2")]
    pub fence: u64,
    /// If the partition was given up, its generation then. The survivor is a new, empty replica in that case.
    #[prost(uint64, optional, tag = "3")]
    pub given_up_in: Option<u64>,
    /// The survivor's high watermark. Recovery also commits its later records, which a newer leader may have replaced.
    #[prost(uint64, optional, tag = "4")]
    pub high_watermark: Option<u64>,
}

impl Recovery {
    /// Whether it excludes this replica.
    pub fn fences(&self, replica: ReplicaId) -> bool {
        replica.0 <= self.fence && replica.0 != self.survivor
    }
}

impl Assignment {
    /// The replica that a move is still copying.
    pub fn adding(&self) -> Option<ReplicaId> {
        self.movement?.adding.map(ReplicaId)
    }

    /// The replica that is leaving the group now.
    pub fn leaving(&self) -> Option<ReplicaId> {
        self.movement.filter(|movement| movement.adding.is_none())?.removing.map(ReplicaId)
    }

    /// Whether the group can do without this replica because it is being added or is leaving.
    pub fn is_transient(&self, replica: ReplicaId) -> bool {
        self.adding().or(self.leaving()) == Some(replica)
    }

    /// How many replicas are neither being added nor leaving.
    pub fn established(&self) -> usize {
        self.replicas.len() - usize::from(self.movement.is_some())
    }

    /// The members that the Raft group should have now.
    pub fn wanted(&self) -> impl Iterator<Item = ReplicaPlacement> + Clone {
        let leaving = self.leaving();
        self.replicas.iter().copied().filter(move |placed| Some(placed.replica) != leaving)
    }

    /// The replicas that remain when the move has completed.
    pub fn target(&self) -> impl Iterator<Item = ReplicaPlacement> + Clone {
        let removing = self.movement.and_then(|movement| movement.removing);
        self.replicas.iter().copied().filter(move |placed| Some(placed.replica.0) != removing)
    }

    /// The node of a replica.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.iter().find(|placed| placed.replica == replica).map(|placed| placed.node)
    }

    /// Whether this is the empty replica with which a partition that was given up continues.
    pub fn restarts_with(&self, replica: ReplicaId) -> bool {
        self.recovery.is_some_and(|recovery| recovery.given_up_in.is_some() && recovery.survivor == replica.0)
    }

    /// Whether a recovery has excluded this replica. Its log may have diverged.
    pub fn is_fenced(&self, replica: ReplicaId) -> bool {
        self.recovery.is_some_and(|recovery| recovery.fences(replica))
    }
}
