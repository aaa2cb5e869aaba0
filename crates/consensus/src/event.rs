//! The events and status that a host reports to the engine.

use bytes::Bytes;
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

use crate::{Base, Damage, Entry};

/// An event of one group. A group's events are delivered in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The leader's own log is persisted up to this entry, with its journal's durability. This satisfies
    /// acknowledgement level `leader`.
    Persisted {
        /// The group.
        group: GroupId,
        /// The entry's term.
        term: Term,
        /// The entry's index.
        index: LogIndex,
    },
    /// The next committed entries, contiguous with the previous ones. The engine applies them and calls
    /// [`crate::Host::applied`].
    Committed {
        /// The group.
        group: GroupId,
        /// At least one entry, in index order.
        entries: Vec<Entry>,
    },
    /// This leader's first entry was just committed; the replica serves once it is applied. Emitted once per term,
    /// right after the [`Event::Committed`] that holds that entry.
    Serving {
        /// The group.
        group: GroupId,
        /// The term it leads in.
        term: Term,
    },
    /// This replica no longer leads. The outcome of its uncommitted proposals is unknown.
    SteppedDown {
        /// The group.
        group: GroupId,
        /// The term it led in.
        term: Term,
    },
    /// A leadership transfer has started, and waits until [`Host::defer_transfer`](crate::Host::defer_transfer) lets it
    /// continue.
    TransferDeferred {
        /// The group.
        group: GroupId,
    },
    /// A leadership transfer timed out, and proposals are accepted again.
    TransferAborted {
        /// The group.
        group: GroupId,
    },
    /// A follower needs entries that this leader has compacted. Repeats until the follower has caught up, or the engine
    /// has transferred a snapshot and [offers](crate::Host::offer_snapshot) it.
    SnapshotNeeded {
        /// The group.
        group: GroupId,
        /// The follower.
        to: ReplicaId,
    },
    /// A snapshot has durably replaced this replica's log. The engine replaces its state with the transferred one, and
    /// entries continue after it.
    Restored {
        /// The group.
        group: GroupId,
        /// The log position that the snapshot covers.
        base: Base,
        /// The data that the leader's engine offered with it.
        data: Bytes,
    },
    /// This replica lost acknowledged data and stops participating: permanently, if other replicas have the data. A
    /// replica with a new id must replace it.
    ///
    /// If it [may have the only copy](Damage::may_have_only_copy), the replica only withdraws, so that a
    /// restart still opens it, until the engine has preserved its data and calls
    /// [`Host::retire_as_lost`](crate::Host::retire_as_lost).
    Damaged {
        /// The group.
        group: GroupId,
        /// The evidence.
        damage: Damage,
    },
}

impl Event {
    /// The event's group.
    pub fn group(&self) -> GroupId {
        match self {
            Self::Persisted { group, .. }
            | Self::Committed { group, .. }
            | Self::Serving { group, .. }
            | Self::SteppedDown { group, .. }
            | Self::TransferDeferred { group }
            | Self::TransferAborted { group }
            | Self::SnapshotNeeded { group, .. }
            | Self::Restored { group, .. }
            | Self::Damaged { group, .. } => *group,
        }
    }
}

/// A proposal's position in the log. It is committed when an entry with this index *and* this term is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Proposed {
    /// The leader's term.
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
}

/// A replica's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The leader.
    Leader,
    /// A candidate or pre-candidate.
    Candidate,
    /// A follower or learner.
    Follower,
}

/// A consistent view of a group's state: applied ≤ committed ≤ last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupStatus {
    /// The current term.
    pub term: Term,
    /// This replica's role.
    pub role: Role,
    /// The log's last entry, persisted or not.
    pub last: LogIndex,
    /// The last committed entry.
    pub committed: LogIndex,
    /// The last entry that the engine reported as applied.
    pub applied: LogIndex,
}
