//! The events of work groups and of the consumer group.

use lockgate_wire::PartitionId;

use crate::time::Time;

/// A queue message; its record's value is this number.
pub type MessageNo = u32;
/// One incarnation of a consumer group member.
pub type Instance = u64;

/// The failures after which a message of [`WorkGroup::Unordered`] is dead.
pub const MAX_ATTEMPTS: u32 = 4;

/// The work groups of the queue. Both have the same dead-letter topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WorkGroup {
    /// The default group, with [`MAX_ATTEMPTS`].
    Unordered,
    /// Ordered by key, with unlimited attempts.
    Ordered,
}

impl WorkGroup {
    /// Every group.
    pub const ALL: [Self; 2] = [Self::Unordered, Self::Ordered];

    /// Its name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unordered => "default",
            Self::Ordered => "ordered",
        }
    }
}

/// The attributes that a producer gave a message.
#[derive(Clone, Copy, Default, Debug)]
pub struct Job {
    /// The partition that it was sent to.
    pub partition: u32,
    /// The partitioning version that it was sent under.
    pub version: u32,
    /// Its key, if any.
    pub key: Option<u32>,
    /// Its delay, or 0.
    pub delay: Time,
    /// Whether the delay was sent as a time of the true clock.
    pub is_absolute: bool,
    /// Whether it has a time to live.
    pub expires: bool,
}

/// One delivery of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The group that it belongs to.
    pub group: WorkGroup,
    /// The message.
    pub message: MessageNo,
    /// Tags order the deliveries of a partition and group, regardless of their arrival order.
    pub tag: u64,
}

impl Lease {
    /// The term of the leader that granted it.
    pub fn term(&self) -> u64 {
        self.tag >> 40
    }

    /// Identifies the message's state in its group.
    pub fn subject(&self) -> (WorkGroup, MessageNo) {
        (self.group, self.message)
    }
}

/// A worker's action on a lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Acknowledges it.
    Ack,
    /// Rejects it permanently.
    Fail,
    /// Returns it without a failure.
    Requeue,
    /// Returns it as a failure, with this delay or else the backoff.
    Retry(Option<Time>),
    /// Renews it.
    Extend,
}

impl Action {
    /// Whether it settles the message.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Ack | Self::Fail)
    }
}

/// A record of the dead-letter topic.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// The group in which it died.
    pub group: WorkGroup,
    /// The message.
    pub message: MessageNo,
    /// Its reason header.
    pub reason: String,
}

/// An observation of the queue's producers, workers or auditor.
#[derive(Clone, Debug)]
pub enum WorkEvent {
    /// A message was sent. It is sent again only with its deduplication id.
    Sent {
        /// The message.
        message: MessageNo,
        /// Its content.
        job: Job,
    },
    /// Its publish was acknowledged.
    Acknowledged {
        /// The message.
        message: MessageNo,
        /// Its offset.
        offset: u64,
        /// The leader's term.
        term: u64,
    },
    /// A repeated publish of a message was acknowledged with this offset.
    Repeated(MessageNo, u64),
    /// A delivery has this fencing number.
    Fenced(Lease, u64),
    /// The broker reported a lease as stale.
    Stale(Lease),
    /// A worker received a message.
    Delivered {
        /// The lease.
        lease: Lease,
        /// The message's offset.
        offset: u64,
        /// The attempt number.
        attempt: u32,
        /// The redelivered flag.
        redelivered: bool,
        /// Only the holder can end the lease before this time. 0 for a subscription, whose session may end unnoticed.
        held_until: Time,
    },
    /// A Settle or Extend was sent.
    Requested {
        /// The lease.
        lease: Lease,
        /// The requested action.
        action: Action,
    },
    /// Its outcome is known.
    Responded {
        /// The lease.
        lease: Lease,
        /// The requested action.
        action: Action,
        /// When the request was sent.
        sent_at: Time,
        /// False if the tag was stale or the request was rejected.
        applied: bool,
    },
    /// The brokers report every message sent so far as settled, and the dead-letter topic has these records.
    Drained(Vec<DeadLetter>),
}

/// An observation of a consumer group member.
#[derive(Clone, Debug)]
pub enum GroupEvent {
    /// A heartbeat response assigned partitions.
    Assigned {
        /// The member.
        instance: Instance,
        /// All of its partitions.
        partitions: Vec<u32>,
        /// When the heartbeat was sent.
        sent_at: Time,
        /// Until then the member may read them without another heartbeat.
        until: Time,
    },
    /// A member stopped reading partitions.
    Released {
        /// The member.
        instance: Instance,
        /// The partitions.
        partitions: Vec<u32>,
    },
    /// A commit was sent.
    CommitSent {
        /// The member.
        instance: Instance,
        /// The partition.
        partition: u32,
        /// Unique in the run, so that it identifies the commit.
        offset: u64,
        /// When the member received the epoch that the commit names.
        epoch_seen_at: Time,
    },
    /// Its outcome is known.
    CommitEnded {
        /// The commit.
        offset: u64,
        /// False if it was rejected.
        applied: bool,
    },
    /// A response reported a partition's committed offset.
    OffsetSeen {
        /// The partition.
        partition: u32,
        /// The offset, if there is one.
        offset: Option<u64>,
        /// When the request was sent.
        sent_at: Time,
    },
    /// Another group, which has no members, commits the end of a log.
    EndCommitSent {
        /// The log.
        partition: PartitionId,
    },
    /// A response reported that group's offset.
    EndSeen {
        /// The offset.
        offset: u64,
        /// When the request was sent.
        sent_at: Time,
    },
}

/// A response to a member of the classic group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClassicEvent {
    /// A sync succeeded.
    Assigned {
        /// The member's generation.
        generation: u64,
        /// The number that the group's leader chose, unless it left this member out.
        assignment: Option<u64>,
        /// When the request was sent.
        sent_at: Time,
    },
    /// A commit was acknowledged.
    Committed {
        /// The generation that it named.
        generation: u64,
        /// When the request was sent.
        sent_at: Time,
    },
}
