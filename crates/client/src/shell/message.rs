//! A leased message and the futures of its settles.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use lockgate_wire::Offset;
use lockgate_wire::queue::{MAX_DELAY_MS, MAX_LEASE_MS, error_text};
use tokio::sync::oneshot;

use super::worker::Member;
use crate::core::{Leased, Operation, SettleId, WorkerAccess, milliseconds};
use crate::error::ClientError;
use crate::record::ReceivedRecord;
use crate::work::SettleError;

/// A message that a [`Worker`](crate::Worker) has leased. It can be moved to another task.
///
/// Settle it with [`ack`](Self::ack), [`requeue`](Self::requeue), [`retry`](Self::retry) or [`fail`](Self::fail) before
/// the lease ends. Dropping it requeues it; during a panic it is retried instead, so that a message that always causes
/// one is eventually dead-lettered.
pub struct Message {
    member: Arc<Member>,
    leased: Leased,
    is_settled: bool,
    error: String,
    watch: Watch,
}

/// The state of [`Message::lost`].
enum Watch {
    None,
    Waiting(Settlement),
    Lost,
}

impl Message {
    pub(super) fn new(member: Arc<Member>, leased: Leased) -> Self {
        Self { member, leased, is_settled: false, error: String::new(), watch: Watch::None }
    }

    /// Returns the record. Its `append_time_ms` is that of the first message that was delivered together with it.
    pub fn record(&self) -> &ReceivedRecord {
        &self.leased.record
    }

    /// Returns the record's value, which is empty if it is null.
    pub fn value(&self) -> &[u8] {
        self.leased.record.value.as_deref().unwrap_or_default()
    }

    /// Returns the record's partition.
    pub fn partition(&self) -> u32 {
        self.leased.record.partition
    }

    /// Returns the record's offset. Together with the partition it identifies the message across redeliveries.
    pub fn offset(&self) -> Offset {
        self.leased.record.offset
    }

    /// Returns the number of earlier failures plus one.
    pub fn attempt(&self) -> u32 {
        self.leased.attempt
    }

    /// Returns whether the message may have been delivered before, with or without a failure.
    pub fn redelivered(&self) -> bool {
        self.leased.redelivered
    }

    /// Returns the group's lease duration.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.leased.lease_ms.into())
    }

    /// Returns a number that grows with every delivery of this message and, with key ordering, of its key. A store that
    /// rejects lower numbers than the last is safe from a worker that has lost its lease. `None` until every broker
    /// supports it.
    pub fn fencing(&self) -> Option<u64> {
        Some(self.leased.fencing).filter(|number| *number > 0)
    }

    /// Completes when the lease is lost, so that the work can be abandoned: the broker has ended it, or has been
    /// unreachable for so long that it may give the message to another worker. In the latter case a settle can still
    /// succeed. Cancel-safe.
    pub async fn lost(&mut self) {
        if let Watch::None = self.watch {
            self.watch = Watch::Waiting(self.request(|worker| Ok(worker.watch_lease(&self.leased))));
        }
        if let Watch::Waiting(ended) = &mut self.watch {
            drop(ended.await);
        }
        self.watch = Watch::Lost;
    }

    /// Sets the error text for [`retry`](Self::retry) or [`fail`](Self::fail). If the message dies of that, its dead
    /// letter has the first 1 024 bytes in the header `lockgate-dead-error`.
    pub fn with_error(mut self, error: impl fmt::Display) -> Self {
        self.error = error_text(&error.to_string()).to_owned();
        self
    }

    /// Marks the message as done. Once the future resolves successfully, the group never delivers it again.
    pub fn ack(self) -> Settlement {
        self.settle(Operation::Ack)
    }

    /// Makes the message ready again at once, without counting a failure.
    pub fn requeue(self) -> Settlement {
        self.settle(Operation::Requeue)
    }

    /// Counts a failure and redelivers the message after `delay`, or after the group's backoff if that is `None`. At
    /// `max_attempts` the message is dead-lettered instead.
    ///
    /// A delay above 365 days fails with [`ClientError::InvalidArgument`], and the message is requeued.
    pub fn retry(self, delay: Option<Duration>) -> Settlement {
        match delay.map(milliseconds) {
            Some(ms) if ms > MAX_DELAY_MS => {
                self.invalid(format!("the retry delay is {ms} ms, it must be at most {MAX_DELAY_MS} ms (365 days)"))
            }
            delay_ms => {
                let error = self.error.clone();
                self.settle(Operation::Retry { delay_ms, error })
            }
        }
    }

    /// Dead-letters the message with the reason `rejected`, or drops it if the group has no dead-letter topic.
    pub fn fail(self) -> Settlement {
        let error = self.error.clone();
        self.settle(Operation::Fail { error })
    }

    /// Makes the lease end `lease` from now: 1 ms to 12 hours, otherwise [`ClientError::InvalidArgument`].
    pub fn extend(&self, lease: Duration) -> Settlement {
        match u32::try_from(milliseconds(lease)) {
            Ok(lease_ms @ 1..=MAX_LEASE_MS) => self.apply(Operation::Extend { lease_ms }),
            _ => self.invalid(format!("the lease is {lease:?}, it must be 1 ms to 12 hours")),
        }
    }

    fn settle(mut self, operation: Operation) -> Settlement {
        self.is_settled = true;
        self.apply(operation)
    }

    fn apply(&self, operation: Operation) -> Settlement {
        self.request(|worker| worker.apply(&self.leased, operation))
    }

    fn request(&self, start: impl FnOnce(&mut WorkerAccess<'_>) -> Result<SettleId, ClientError>) -> Settlement {
        let (sender, outcome) = oneshot::channel();
        self.member.client.inner.shared.with(|state, now| {
            let worker = state.core.worker(now, self.member.key).ok_or(ClientError::Closed);
            match worker.and_then(|mut worker| start(&mut worker)) {
                Ok(id) => drop(state.settles.insert(id, sender)),
                Err(error) => drop(sender.send(Err(error.into()))),
            }
        });
        Settlement { outcome, _member: Arc::clone(&self.member) }
    }

    fn invalid(&self, problem: String) -> Settlement {
        let (sender, outcome) = oneshot::channel();
        drop(sender.send(Err(ClientError::InvalidArgument(problem).into())));
        Settlement { outcome, _member: Arc::clone(&self.member) }
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Leased { record, attempt, redelivered, .. } = &self.leased;
        let mut message = f.debug_struct("Message");
        message.field("record", record).field("attempt", attempt).field("redelivered", redelivered).finish()
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        if !self.is_settled {
            let is_failure = std::thread::panicking();
            let operation = if is_failure {
                Operation::Retry { delay_ms: None, error: "the handler panicked".into() }
            } else {
                Operation::Requeue
            };
            self.member.with(|worker| worker.release(&self.leased, operation));
        }
    }
}

/// Resolves once a settle is durable, or an extension is in effect.
///
/// The request is queued when the future is created, and dropping the future does not cancel it. Requests that are
/// issued close together are sent as one, so the highest throughput comes from not awaiting each before the next.
#[must_use = "a settle is not durable before its future resolves; Worker::close waits for all of them"]
pub struct Settlement {
    outcome: oneshot::Receiver<Result<(), SettleError>>,
    _member: Arc<Member>,
}

impl Future for Settlement {
    type Output = Result<(), SettleError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map(|outcome| outcome.unwrap_or(Err(ClientError::Closed.into())))
    }
}
