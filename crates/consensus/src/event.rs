//! What a host tells the engine.

use bytes::Bytes;
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

use crate::{Base, Damage, Entry};

/// Something that happened in a group. Events of one group come in the order in which they happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// This replica's own log is as durable as its journal makes it, up to this entry. Answers level `leader`.
    Persisted {
        /// The group.
        group: GroupId,
        /// The entry's term.
        term: Term,
        /// The entry's index.
        index: LogIndex,
    },
    /// The next committed entries, without a gap after those before. The engine applies them and says so
    /// ([`crate::Host::applied`]).
    Committed {
        /// The group.
        group: GroupId,
        /// At least one entry, in index order.
        entries: Vec<Entry>,
    },
    /// This replica leads and its own first entry was just committed: once that is applied, the replica serves. Comes
    /// right after the [`Event::Committed`] that holds that entry, once per term.
    Serving {
        /// The group.
        group: GroupId,
        /// The term it leads in.
        term: Term,
    },
    /// This replica no longer leads. What it proposed and has not seen committed has an unknown outcome.
    SteppedDown {
        /// The group.
        group: GroupId,
        /// The term it led in.
        term: Term,
    },
    /// Another replica did not take over in time: proposals are taken again.
    Resumed {
        /// The group.
        group: GroupId,
    },
    /// A follower lacks entries that this leader no longer has. Comes again until it has them, or the engine has brought it
    /// a snapshot and [offers](crate::Host::offer_snapshot) that.
    SnapshotWanted {
        /// The group.
        group: GroupId,
        /// The follower.
        to: ReplicaId,
    },
    /// A snapshot has taken the place of this replica's log, durably: the engine puts what it was brought in the place of its
    /// state. Entries go on behind it.
    Restored {
        /// The group.
        group: GroupId,
        /// What it holds.
        base: Base,
        /// What the leader's engine said of it.
        data: Bytes,
    },
    /// This replica lost something that it had vouched for. It takes no part any more, and where others have that
    /// after no start either; another one under a new id has to take its place.
    ///
    /// After [`Damage::Overwritten`] it may be the leader that lost data. The replica then only withdraws, so that a restart
    /// still opens it, until the engine has preserved its data and calls [`Host::lose`](crate::Host::lose).
    Damaged {
        /// The group.
        group: GroupId,
        /// What shows it.
        damage: Damage,
    },
}

impl Event {
    /// Where it happened.
    pub fn group(&self) -> GroupId {
        match self {
            Self::Persisted { group, .. }
            | Self::Committed { group, .. }
            | Self::Serving { group, .. }
            | Self::SteppedDown { group, .. }
            | Self::Resumed { group }
            | Self::SnapshotWanted { group, .. }
            | Self::Restored { group, .. }
            | Self::Damaged { group, .. } => *group,
        }
    }
}

/// Where a proposal stands in the log. It is committed when an entry with this index *and* this term is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Proposed {
    /// The leader's term.
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
}

/// A replica's part in its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It leads.
    Leader,
    /// It asks for votes.
    Candidate,
    /// It follows.
    Follower,
}

/// A group's state as one glance sees it: applied ≤ committed ≤ last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupStatus {
    /// The current term.
    pub term: Term,
    /// This replica's part.
    pub role: Role,
    /// The log's last entry, confirmed or not.
    pub last: LogIndex,
    /// The last committed entry.
    pub committed: LogIndex,
    /// The last entry that the engine said it applied.
    pub applied: LogIndex,
}
