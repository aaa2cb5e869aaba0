//! Workers: one member of a work group, subscribed to every partition of a topic.
//!
//! A worker uses a reader's key and outputs: `ReaderOpened` when it opens, and `ReaderReady` after any change while the
//! application is waiting. The outcomes of settles have their own queue.

mod access;
mod contact;
mod leases;
mod partition;
mod settles;
mod throttle;

use std::collections::VecDeque;
use std::time::Duration;

use lockgate_wire::{Frame, proto};

use self::partition::Partition;
pub use self::settles::Operation;
use self::settles::{Completed, Request, Waiter};
use self::throttle::Throttle;
use super::call::Calls;
use super::context::Context;
use super::ids::{CallId, ReaderKey, Way};
use super::subscriber::{Subscriber, summarize};
use super::subscription_limit::{OPENING_GRACE_MS, SubscriptionLimit};
use super::timers::{Alarm, TimerKey};
use super::{Output, Topic, milliseconds};
use crate::error::ClientError;
use crate::record::ReceivedRecord;
use crate::work::{SettleError, WorkerConfig, WorkerReport};

pub(crate) use self::access::Progress;
pub use self::access::{Next, WorkerAccess};

/// Identifies a settle or an extension whose outcome the application may await.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[doc(hidden)]
pub struct SettleId {
    pub(crate) worker: ReaderKey,
    number: u64,
}

/// The outcome of a settle or an extension.
pub(crate) type Settled = (SettleId, Result<(), SettleError>);

/// A message with its lease.
#[derive(Clone, PartialEq, Debug)]
#[doc(hidden)]
pub struct Leased {
    pub record: ReceivedRecord,
    pub tag: u64,
    pub lease_ms: u32,
    pub(crate) attempt: u32,
    pub(crate) redelivered: bool,
    pub(crate) fencing: u64,
    /// The broker wants to know when the application starts on it.
    pub(crate) is_suspect: bool,
}

/// What all partitions of a worker share.
#[derive(Debug)]
struct Terms {
    key: ReaderKey,
    topic: Topic,
    config: WorkerConfig,
    member: u64,
    /// For opening, and for each request.
    timeout: Duration,
    /// The worker hands out no more messages.
    is_stopped: bool,
    throttle: Throttle,
    /// Why no more requests can be sent.
    shut_for: Option<ClientError>,
}

impl Terms {
    fn window(&self) -> u32 {
        if self.is_stopped { 0 } else { self.throttle.window.unwrap_or(self.config.prefetch) }
    }

    fn subscription(&self, sequence: u64, state: proto::WorkerState) -> proto::WorkSubscription {
        proto::WorkSubscription {
            group: self.config.group.clone(),
            member: self.member,
            prefetch: self.window(),
            is_throttled: self.throttle.window.is_some() && !self.is_stopped,
            prefetch_bytes: self.config.prefetch_bytes,
            announces_starts: true,
            sequence,
            state: Some(state),
            ..proto::WorkSubscription::default()
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Worker {
    terms: Terms,
    /// Indexed by partition number.
    partitions: Vec<Partition>,
    /// The partitions that may have messages, served round robin.
    ready: VecDeque<u32>,
    phase: Phase,
    limit: SubscriptionLimit,
    /// The application is waiting for a change.
    is_watched: bool,
    report: WorkerReport,
}

#[derive(Debug)]
enum Phase {
    /// Until every partition has been subscribed once; the alarm is the deadline.
    Opening(Alarm),
    FailedToOpen,
    Open,
    /// Unsubscribed, with the cause if the application has yet to receive it.
    Ended(Option<ClientError>),
}

impl Worker {
    fn new(context: &mut Context, terms: Terms) -> Self {
        let mut alarm = Alarm::default();
        let deadline = context.now.mono.plus_ms(milliseconds(terms.timeout));
        alarm.arm(&mut context.timers, TimerKey::Opening(terms.key), deadline);
        let mut worker = Self {
            partitions: (0..terms.topic.partitions).map(|number| Partition::new(&terms, number)).collect(),
            terms,
            ready: VecDeque::new(),
            phase: Phase::Opening(alarm),
            limit: SubscriptionLimit::default(),
            is_watched: false,
            report: WorkerReport::default(),
        };
        worker.subscribe(context);
        worker
    }

    /// Changes one partition and handles the consequences for the worker.
    fn update<R>(
        &mut self,
        context: &mut Context,
        number: u32,
        change: impl FnOnce(&mut Partition, &mut Context, &Terms) -> R,
    ) -> R {
        let partition = &mut self.partitions[number as usize];
        let had_opened = partition.has_opened;
        let result = change(partition, context, &self.terms);
        partition.follow_window(context, &self.terms);
        if self.terms.topic.partitions > 1 && partition.has_available() {
            self.terms.throttle.note_available(context.now.mono);
        }
        partition.schedule(context, &self.terms);
        if partition.has_available() && !std::mem::replace(&mut partition.is_listed_ready, true) {
            self.ready.push_back(number);
        }
        if let Some(error) = partition.failure().cloned() {
            self.end(context, Some(error));
        } else if partition.has_opened != had_opened
            && self.partitions.iter().all(|partition| partition.has_opened)
            && self.finish_opening(context, Ok(()))
        {
            self.phase = Phase::Open;
        }
        self.notify(context);
        result
    }

    fn update_all(&mut self, context: &mut Context, mut change: impl FnMut(&mut Partition, &mut Context, &Terms)) {
        for number in 0..self.partitions.len() as u32 {
            self.update(context, number, &mut change);
        }
    }

    fn notify(&mut self, context: &mut Context) {
        if std::mem::take(&mut self.is_watched) {
            context.output(Output::ReaderReady { reader: self.terms.key });
        }
    }

    /// Reports the result of opening. Returns whether the worker was still opening.
    fn finish_opening(&mut self, context: &mut Context, result: Result<(), ClientError>) -> bool {
        let Phase::Opening(alarm) = &mut self.phase else { return false };
        alarm.disarm(&mut context.timers, TimerKey::Opening(self.terms.key));
        context.output(Output::ReaderOpened { reader: self.terms.key, result });
        true
    }

    /// Unsubscribes from all partitions. A terminal error in one partition applies to the others too.
    fn end(&mut self, context: &mut Context, error: Option<ClientError>) {
        if matches!(self.phase, Phase::Ended(_) | Phase::FailedToOpen) {
            return;
        }
        let was_opening = self.finish_opening(context, Err(error.clone().unwrap_or(ClientError::Closed)));
        self.phase = if was_opening { Phase::FailedToOpen } else { Phase::Ended(error) };
        self.partitions.iter_mut().for_each(|partition| partition.end(context, &self.terms));
        self.notify(context);
    }

    /// Sends a partition's queued settles.
    pub(super) fn send_settles(&mut self, context: &mut Context, calls: &mut Calls, number: u32) {
        for failed in self.partitions[number as usize].send_settles(context, calls, &self.terms) {
            self.complete(context, number, failed);
        }
    }

    /// Handles the end of a Settle or Extend call.
    pub(super) fn settled(
        &mut self,
        context: &mut Context,
        number: u32,
        call: CallId,
        response: Result<Frame, ClientError>,
    ) {
        if let Some(completed) = self.partitions[number as usize].settles.answered(context, &self.terms, call, response)
        {
            self.complete(context, number, completed);
        }
    }

    fn complete(&mut self, context: &mut Context, number: u32, Completed { request, result }: Completed) {
        let (Request { operation, entries, sent_at }, mut report) = (request, self.report);
        self.update(context, number, |partition, context, terms| {
            if matches!((&operation, &result), (Operation::Extend { .. }, Ok(_))) {
                partition.leases.contact.confirmed(sent_at);
            }
            for entry in entries {
                let (outcome, counter) = match &result {
                    Ok(stale) if stale.binary_search(&entry.tag).is_err() => {
                        if let Operation::Extend { lease_ms } = operation {
                            partition.leases.extended(context, &mut partition.settles, sent_at, &entry, lease_ms);
                        }
                        (Ok(()), &mut report.settled)
                    }
                    Ok(_) => {
                        partition.leases.forget(context, &entry);
                        (Err(SettleError::LeaseLost), &mut report.lease_lost)
                    }
                    Err(error) => (Err(SettleError::Client(error.clone())), &mut report.failed),
                };
                match entry.waiter {
                    Waiter::None => {}
                    Waiter::Verification => {
                        partition.leases.verified(context.now.mono);
                        if result.is_err() && terms.shut_for.is_none() {
                            partition.leases.requeue_buffer(context, &mut partition.settles);
                        }
                    }
                    Waiter::Application(id) => {
                        *counter += u64::from(!matches!(operation, Operation::Extend { .. }));
                        context.settled.push_back((id, outcome));
                    }
                }
            }
            partition.report_if_checked(context);
        });
        self.report = report;
    }

    /// An abandoned connection was closed, which starts the reconnect grace where no new one has replaced it.
    pub(super) fn abandoned_link_closed(&mut self, context: &mut Context) {
        self.update_all(context, |partition, context, _| {
            if partition.unavailable().is_some() {
                partition.leases.contact.closed(context.now.mono);
            }
        });
    }

    /// Sends the queued settles of all partitions.
    pub(super) fn flush(&mut self, context: &mut Context, calls: &mut Calls) {
        (0..self.partitions.len() as u32).for_each(|number| self.send_settles(context, calls, number));
    }

    /// Sends the queued settles, then unsubscribes.
    pub(super) fn close(&mut self, context: &mut Context, calls: &mut Calls) {
        self.flush(context, calls);
        self.end(context, None);
    }

    fn unavailable(&self) -> impl Iterator<Item = String> {
        self.partitions.iter().filter_map(Partition::unavailable)
    }
}

impl Subscriber for Worker {
    fn topic(&self) -> &Topic {
        &self.terms.topic
    }

    fn grow(&mut self, context: &mut Context, topic: &Topic) {
        let is_live = matches!(self.phase, Phase::Opening(_) | Phase::Open) && !self.terms.is_stopped;
        if is_live && topic.partitioning_version > self.terms.topic.partitioning_version {
            self.terms.topic = topic.clone();
            let added = self.partitions.len() as u32..topic.partitions;
            self.partitions.extend(added.map(|number| Partition::new(&self.terms, number)));
            self.subscribe(context);
        }
    }

    fn subscribe(&mut self, context: &mut Context) {
        self.update_all(context, Partition::subscribe);
    }

    fn list(&mut self, context: &mut Context, way: Way, listed: &mut Vec<proto::ListedSubscription>) {
        listed.extend(self.partitions.iter_mut().filter_map(|partition| partition.list(context, &self.terms, way)));
    }

    fn reconciled(&mut self, context: &mut Context, place: u32, answer: proto::ReconciledSubscription) {
        self.update(context, place, |partition, context, terms| partition.reconciled(context, terms, answer));
    }

    fn subscribe_unanswered(&mut self, context: &mut Context, way: Way) {
        self.update_all(context, |partition, context, terms| partition.subscribe_unanswered(context, terms, way));
    }

    fn leaders_told(&mut self, context: &mut Context) {
        self.update_all(context, Partition::leaders_told);
    }

    fn link_down(&mut self, context: &mut Context, way: Way, reason: &str) {
        self.update_all(context, |partition, context, terms| partition.link_down(context, terms, way, reason));
    }

    fn answered(&mut self, context: &mut Context, place: u32, frame: &Frame) -> Result<(), String> {
        self.update(context, place, |partition, context, terms| partition.answered(context, terms, frame))?;
        // An open worker still serves its other partitions, and a failover may have caused the limit only briefly.
        let is_opening = matches!(self.phase, Phase::Opening(_));
        let grace_ms = if is_opening { OPENING_GRACE_MS } else { milliseconds(self.terms.timeout) };
        if let Some(error) = self.limit.check(context.now.mono, frame, grace_ms) {
            self.end(context, Some(error));
        }
        Ok(())
    }

    fn shut(&mut self, context: &mut Context, reason: &ClientError) {
        self.terms.shut_for = Some(reason.clone());
        for number in 0..self.partitions.len() as u32 {
            for failed in self.partitions[number as usize].settles.fail_queued(context, reason) {
                self.complete(context, number, failed);
            }
        }
        self.end(context, Some(reason.clone()));
    }

    fn delivered(
        &mut self,
        context: &mut Context,
        place: u32,
        deliver: &proto::Deliver,
        frame: &Frame,
    ) -> Result<(), String> {
        self.update(context, place, |partition, context, terms| {
            partition.delivered(context, terms, deliver, &frame.payload)
        })
    }

    fn closed(&mut self, context: &mut Context, place: u32, closed: proto::SubscriptionClosed) {
        self.update(context, place, |partition, context, terms| {
            partition.closed(context, terms, closed.reason(), closed.error);
        });
    }

    fn tick_partition(&mut self, context: &mut Context, place: u32) {
        let (now, Terms { throttle, config, .. }) = (context.now.mono, &mut self.terms);
        throttle.turn.take_if(|(_, until)| until.is_some_and(|until| until <= now));
        if throttle.check_at.is_some_and(|at| at <= now) && throttle.check(now, config.prefetch, &mut self.partitions) {
            self.update_all(context, |_, _, _| {});
        }
        self.update(context, place, Partition::tick);
    }

    fn tick_opening(&mut self, context: &mut Context) -> bool {
        let last = summarize(self.unavailable());
        self.end(context, Some(ClientError::Unavailable { after: self.terms.timeout, last }));
        true
    }

    fn is_failed(&self) -> bool {
        matches!(self.phase, Phase::FailedToOpen)
    }
}
