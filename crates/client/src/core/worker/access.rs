//! The application's operations on a worker.

use std::time::Duration;

use lockgate_wire::Now;

use super::partition::Partition;
use super::settles::{Entry, MAX_PENDING, Waiter};
use super::throttle::Throttle;
use super::{Leased, Operation, Phase, SettleId, Settled, Terms, Worker};
use crate::core::call::Calls;
use crate::core::context::Context;
use crate::core::ids::ReaderKey;
use crate::core::{Core, Topic, milliseconds};
use crate::error::ClientError;
use crate::work::{WorkerConfig, WorkerReport};

/// The result of taking from a worker.
#[derive(Clone, PartialEq, Debug)]
#[doc(hidden)]
pub enum Next {
    Message(Leased),
    /// `ReaderReady` signals a change.
    Empty,
    /// Returned once, before `Finished`.
    Failed(ClientError),
    Finished,
}

/// What a graceful close waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    /// Messages that the application holds, except those whose lease is known to be lost.
    pub(crate) held: usize,
    /// Incomplete settles and extensions.
    pub(crate) settling: usize,
    /// Subscribe requests without a response.
    pub(crate) subscribing: usize,
}

/// A worker together with the parts of the core that it needs.
#[doc(hidden)]
pub struct WorkerAccess<'a> {
    worker: &'a mut Worker,
    context: &'a mut Context,
    calls: &'a mut Calls,
}

impl Core {
    /// Opens a worker; `ReaderOpened` reports the result within `timeout`. `member` must be random and not 0.
    #[doc(hidden)]
    pub fn open_worker(
        &mut self,
        now: Now,
        topic: Topic,
        config: WorkerConfig,
        member: u64,
        timeout: Duration,
    ) -> Result<ReaderKey, ClientError> {
        self.check_open(now)?;
        self.check_topic(&topic)?;
        let topic = self.newest(topic.checked()?);
        self.context.topology.mention(topic.id, &topic.name);
        let key = ReaderKey(self.context.new_id());
        let terms = Terms {
            key,
            topic,
            config,
            member,
            timeout,
            is_stopped: false,
            throttle: Throttle::default(),
            shut_for: None,
        };
        self.subscribers.workers.insert(key, Worker::new(&mut self.context, terms));
        Ok(key)
    }

    /// Returns an open worker. [`remove_reader`](Self::remove_reader) releases it.
    #[doc(hidden)]
    pub fn worker(&mut self, now: Now, key: ReaderKey) -> Option<WorkerAccess<'_>> {
        self.context.now = now;
        let worker = self.subscribers.workers.get_mut(&key)?;
        Some(WorkerAccess { worker, context: &mut self.context, calls: &mut self.calls })
    }

    /// Returns the next outcome of a settle or an extension. The driver drains these along with the outputs.
    #[doc(hidden)]
    pub fn next_settled(&mut self) -> Option<Settled> {
        self.context.settled.pop_front()
    }
}

impl WorkerAccess<'_> {
    /// Hands the next message to the application.
    pub fn take(&mut self) -> Next {
        let Self { worker, context, .. } = self;
        match &mut worker.phase {
            Phase::Ended(error) => return error.take().map_or(Next::Finished, Next::Failed),
            _ if worker.terms.is_stopped => return Next::Finished,
            _ => {}
        }
        if let Some((number, _)) = worker.terms.throttle.turn {
            let at = worker.ready.iter().position(|ready| *ready == number);
            let Some(at) = at.filter(|_| worker.partitions[number as usize].has_available()) else {
                worker.is_watched = true;
                return Next::Empty;
            };
            worker.ready.rotate_left(at);
            worker.terms.throttle.turn = None;
        }
        while let Some(number) = worker.ready.pop_front() {
            let taken = worker.update(context, number, |partition, context, terms| {
                partition.is_listed_ready = false;
                let extend_for_ms = terms.config.auto_extend.map(milliseconds);
                partition
                    .has_available()
                    .then(|| partition.leases.take(context, &mut partition.settles, extend_for_ms))?
            });
            if let Some(message) = taken {
                worker.terms.throttle.has_taken = true;
                return Next::Message(message);
            }
        }
        let Terms { throttle, config, topic, .. } = &mut worker.terms;
        let is_limiting =
            |window| throttle.has_taken || worker.partitions.iter().any(|one| one.leases.held() >= window as usize);
        if throttle.window.is_some_and(is_limiting) && throttle.starved(config.prefetch, topic.partitions) {
            worker.update_all(context, |_, _, _| {});
        }
        worker.is_watched = true;
        Next::Empty
    }

    /// Queues an operation whose outcome [`Core::next_settled`] returns.
    pub fn apply(&mut self, message: &Leased, operation: Operation) -> Result<SettleId, ClientError> {
        let pending = self.worker.partitions[message.record.partition as usize].settles.pending();
        if matches!(operation, Operation::Extend { .. }) && pending >= MAX_PENDING {
            return Err(ClientError::TooManyCalls { limit: MAX_PENDING });
        }
        let id = SettleId { worker: self.worker.terms.key, number: self.context.new_id() };
        let is_settle = !matches!(operation, Operation::Extend { .. });
        let queued = self.queue(message, operation, Waiter::Application(id));
        self.worker.report.failed += u64::from(queued.is_err() && is_settle);
        queued.map(|()| id)
    }

    /// Has [`Core::next_settled`] report the end of a held message's lease.
    pub fn watch_lease(&mut self, message: &Leased) -> SettleId {
        let id = SettleId { worker: self.worker.terms.key, number: self.context.new_id() };
        self.worker.update(self.context, message.record.partition, |partition, context, _| {
            partition.leases.watch(context, message, id)
        });
        id
    }

    /// Settles a message that the application dropped.
    pub fn release(&mut self, message: &Leased, operation: Operation) {
        // After a close the broker has requeued the message.
        let _ = self.queue(message, operation, Waiter::None);
    }

    fn queue(&mut self, message: &Leased, operation: Operation, waiter: Waiter) -> Result<(), ClientError> {
        if let Some(reason) = &self.worker.terms.shut_for {
            return Err(reason.clone());
        }
        let entry = Entry { tag: message.tag, offset: message.record.offset, waiter };
        self.worker.update(self.context, message.record.partition, |partition, context, _| {
            partition.leases.apply(context, &mut partition.settles, operation, entry);
        });
        Ok(())
    }

    /// Stops deliveries and requeues the buffer. Held messages stay leased.
    pub(crate) fn stop(&mut self) {
        if !std::mem::replace(&mut self.worker.terms.is_stopped, true) {
            self.worker.update_all(self.context, Partition::drain);
        }
    }

    /// Unsubscribes, which requeues the messages that are still held.
    pub(crate) fn close(&mut self) {
        self.worker.close(self.context, self.calls);
    }

    /// Returns the outstanding work; `ReaderReady` signals the next change.
    pub(crate) fn watch(&mut self) -> Progress {
        self.worker.is_watched = true;
        let sum = |count: fn(&Partition) -> usize| self.worker.partitions.iter().map(count).sum();
        Progress {
            held: sum(|partition| partition.leases.held()),
            settling: sum(|partition| partition.settles.pending()),
            subscribing: sum(|partition| partition.is_subscribing().into()),
        }
    }

    pub(crate) fn report(&self) -> WorkerReport {
        self.worker.report
    }

    /// Describes the first partition that is not subscribed.
    pub(crate) fn unavailable(&self) -> Option<String> {
        self.worker.unavailable().next()
    }
}
