//! The events of the accounting workload, which follows each message until it has left its queue.

use lockgate_engine::DropReason;

use crate::time::Time;

/// A queue of the workload, unique in the run.
pub type QueueNo = u32;
/// Dropped messages, indexed by [`DropReason`].
pub type Drops = [u64; DropReason::ALL.len()];

/// What becomes of a queue's dead messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum LetterRoute {
    /// It has neither a dead-letter topic nor an exchange.
    #[default]
    Unset,
    /// Its exchange is missing, or routes them to no queue.
    Unroutable,
    /// They go to a queue that drops nothing.
    Sink,
}

/// The settings by which a queue may remove any of its messages.
#[derive(Clone, Copy, Default, Debug)]
pub struct QueueRules {
    /// Beyond this many ready messages, the first ones die.
    pub drop_head_above: Option<u64>,
    /// Beyond this many, a delayed message dies when it is due.
    pub reject_due_above: Option<u64>,
    /// Beyond this many messages, the oldest are dropped without a dead letter.
    pub drop_oldest_above: Option<u64>,
    /// It has a delivery limit. A delivery that no client has received can count against it.
    pub limits_attempts: bool,
    /// It may be deleted as unused during the run.
    pub is_temporary: bool,
    /// Where its dead messages go.
    pub letters: LetterRoute,
}

/// The replicated counts of a drained queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueTotals {
    /// The records that were appended, with duplicates and redriven ones.
    pub appended: u64,
    /// Those that it has dropped.
    pub dropped: u64,
}

/// A step in the life of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageStep {
    /// It is sent, for the only time.
    Published,
    /// It has a time to live that may end during the run.
    MayExpire,
    /// It joins the queue after a delay.
    Delayed,
    /// Its routing key has no binding.
    Misaddressed,
    /// Its publisher got a confirm.
    Confirmed,
    /// Its publisher got it back as unroutable.
    Returned,
    /// It was unsettled in the point from which the queue was restored.
    Restored,
    /// A client that had asked for it acknowledges it, or has got it with an automatic acknowledgement.
    Consumed,
    /// A client rejects it without a requeue.
    Rejected,
    /// A client discards it by its offset.
    Discarded,
    /// A client has ignored it, because it had not asked for it.
    Unrequested,
    /// A broker wrote it, with an automatic acknowledgement, to a connection that broke.
    InFlight,
    /// It is dead or expired before its queue can be deleted as unused.
    DiesFirst,
    /// The sink has delivered its dead letter.
    DeadLettered,
}

/// What a client of the workload has done or seen.
#[derive(Clone, Debug)]
pub enum AccountingEvent {
    /// A queue is ready for use. The text describes its settings and clients.
    Created(QueueNo, QueueRules, String),
    /// A step of this queue's message with this number.
    Message(QueueNo, u64, MessageStep),
    /// A purge is sent. Until it succeeds, it may also remove later messages.
    Purging(QueueNo, DropReason),
    /// The queue's last purge has succeeded.
    Purged(QueueNo),
    /// The queue is empty or gone, and its sink is empty. A temporary queue has no totals.
    Drained(QueueNo, Option<QueueTotals>),
    /// A shard that is ending has counted these drops.
    Counted(Drops),
    /// The expiring group had its offset, and a commit or a member, at this time or later.
    GroupUsed {
        /// When the request that proves it was sent.
        since: Time,
    },
    /// That group's offset is gone.
    GroupExpired,
    /// A variant of the workload has run. Only the run's summary uses this.
    Covered(&'static str),
}
