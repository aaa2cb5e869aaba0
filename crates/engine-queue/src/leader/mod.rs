//! Work groups on a partition's leader: leases, delays, key order and dead letters.
//!
//! Settles, failures and long leases are replicated in the [ledger](super::state). Each new leader rebuilds everything
//! here from the ledger and the log.

mod active_puller;
mod backlog;
mod changes;
mod consumers;
mod dead_letters;
mod deaths;
mod delayed_retry;
mod delayed_runs;
mod delivery;
mod dispatcher;
mod drop_head;
mod due_messages;
mod exchange;
mod expansion;
mod fencing;
mod hold;
mod horizon;
mod isolation;
mod lease_log;
mod lifetime;
mod member;
mod members;
mod message;
mod moved;
mod overdue;
mod pending_delivery;
mod purges;
mod ranking;
mod ready;
mod records;
mod redrive;
mod removal;
mod report;
mod republish;
mod reservations;
mod restart;
mod returns;
mod roster;
mod seal;
mod sharers;
mod survey;
mod target_queues;
mod timetable;
mod totals;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::TopicKind;
use lockgate_engine_base::api::metrics::{DropReason, Sample, ShardMetrics, TopicMetrics};
use lockgate_engine_base::api::output::FileToken;
use lockgate_engine_base::api::{Departures, Origin, Outcome, ServiceRequest, SessionRef, WorkRequest};
use lockgate_engine_base::memory::pools::{Pool, Usage};
use lockgate_engine_base::runtime::{Env, Outbox, Ticket};
use lockgate_engine_log::log::{Fetched, Log, ReadFailure};
use lockgate_engine_service::{AppliedLog, Deliveries, Round, Service};
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, SubscriptionId};

use self::dispatcher::Dispatcher;
use self::lifetime::Lifetime;
use self::records::Records;
use self::restart::{Restarts, restarting};
use self::seal::Seal;
use super::Ledgers;
use super::capacity::Retention;
use super::intake::Waiting;
use super::state::WorkChange;
use crate::Leader;

/// A tag's low bits count the deliveries of a term, and its high bits are the term.
const TAG_COUNTER_BITS: u32 = 40;

/// The work groups of one partition under one leader. A stream's group runs only once it has been used,
/// and a queue's default group once it has a message or a client.
#[derive(Default)]
pub struct WorkGroups {
    /// By the group's id in the catalog. They are boxed, because a map allocates space for eleven at once.
    dispatchers: BTreeMap<u64, Box<Dispatcher>>,
    /// The topic version that the dispatchers follow.
    topic_version: u64,
    /// The queue has never had a message, so its default group needs no dispatcher.
    is_unused: bool,
    /// Ledgers of deleted groups, until their removal is proposed.
    deleted: BTreeSet<u64>,
    records: Records,
    retention: Retention,
    lifetime: Lifetime,
    seal: Seal,
    restarts: Restarts,
    /// 0 before the first request.
    next_tag: u64,
    /// Whether the next round has something to do.
    is_runnable: bool,
    deadline: Option<MonoTime>,
}

impl WorkGroups {
    /// The offset up to which it has counted the messages of a queue that is being deleted.
    pub fn dropped_until(&self) -> u64 {
        self.lifetime.dropped_until
    }

    /// The workers of all groups.
    pub fn workers(&self) -> u64 {
        self.dispatchers.values().map(|group| report::workers(group)).sum()
    }

    pub fn release_buffers(&mut self) {
        self.dispatchers.values_mut().for_each(|group| group.changes.release_buffers());
    }

    /// An upper bound on the bytes that any one work group has not settled, if it tracks them.
    pub(crate) fn unsettled_bytes(&self, log: &Log) -> Option<u64> {
        let tracked =
            |one: &Dispatcher| one.config.max_bytes.map_or(u64::MAX, |_| one.usage.total(log, one.backlog.read_end()));
        self.dispatchers.values().map(|one| tracked(one)).max()
    }

    /// What waits for its work groups in a log that ends here, once it has started them.
    pub(crate) fn waiting(&self, state: &Ledgers, end: u64) -> Option<Waiting> {
        self.dispatchers.values().map(|group| report::waiting(group, state, end)).reduce(Waiting::worst)
    }

    fn is_in_use(&self, Leader { topic, state, .. }: &Leader<'_>) -> bool {
        let is_busy = self.is_runnable || self.deadline.is_some() || !self.dispatchers.is_empty();
        is_busy || topic.kind == TopicKind::Queue || state.ids().next().is_some()
    }

    /// Starts, reconfigures and ends dispatchers as the catalog says.
    fn follow_topic(&mut self, cx: &mut Leader<'_>) {
        if std::mem::replace(&mut self.topic_version, cx.topic.version) == cx.topic.version {
            return;
        }
        self.next_tag = self.next_tag.max(cx.term.0 << TAG_COUNTER_BITS | 1);
        (self.lifetime, self.seal) = Default::default();
        let topic = cx.topic;
        // A higher id belongs to a group that this node's view does not have yet.
        let is_deleted =
            |id: &u64| topic.has_seen_group(*id) && topic.work_groups.values().all(|group| group.id != *id);
        for (id, dispatcher) in self.dispatchers.extract_if(.., |id, _| is_deleted(id)) {
            let error = Error::new(ErrorKind::GroupNotFound, format!("work group {} was deleted", dispatcher.name));
            let unsettled = cx.state.of(id).unsettled(dispatcher.backlog.start, cx.stable_end());
            cx.outbox.metrics.work.count_drops(DropReason::QueueDeleted, unsettled);
            dispatcher.end(cx.outbox, CloseReason::Error, &error);
            self.deleted.insert(id);
        }
        self.deleted.extend(cx.state.ids().filter(is_deleted));
        self.start_groups(cx);
    }

    fn start_groups(&mut self, cx: &Leader<'_>) {
        let topic = cx.topic;
        self.is_unused = topic.kind == TopicKind::Queue
            && cx.applied.next_offset().0 == 0
            && topic.work_groups.values().all(|group| group.id == 0 && !group.config(topic).limits_ready());
        for (name, group) in topic.work_groups.iter() {
            match self.dispatchers.get_mut(&group.id) {
                Some(dispatcher) => dispatcher.configure(topic, group),
                None if self.restarts.contains(group.id) => {}
                None if (topic.kind == TopicKind::Queue && !self.is_unused) || cx.state.contains(group.id) => {
                    self.dispatchers.insert(group.id, Box::new(Dispatcher::new(cx, name, group)));
                }
                None => {}
            }
        }
    }

    /// Does what is due and delivers what there is. The caller holds the leader lease.
    fn dispatch(&mut self, cx: &mut Leader<'_>) {
        self.follow_topic(cx);
        if self.is_unused && cx.applied.next_offset().0 > 0 {
            self.start_groups(cx);
        }
        let dispatchers = self.dispatchers.values_mut();
        let deadline = dispatchers.filter_map(|one| one.run(cx, &mut self.records, &mut self.next_tag)).min();
        let lifetime = self.lifetime.review(cx, &self.dispatchers);
        let deadlines =
            [deadline, lifetime, self.seal.review(cx), self.records.expire(cx.now()), self.retention.deadline(cx)];
        self.deadline = MonoTime::earliest(deadlines);
        self.is_runnable = self.deadline.is_some_and(|at| at <= cx.now());
        self.defer_transfer(cx);
    }

    /// Fails if the queue is being deleted. Its last consumer may have left earlier in this round.
    fn renew(&mut self, cx: &mut Leader<'_>) -> Result<(), Error> {
        self.dispatchers.values_mut().for_each(|dispatcher| _ = dispatcher.review_consumers(cx));
        self.lifetime.review(cx, &self.dispatchers);
        self.lifetime.renew(cx)
    }

    /// A leader without disk space cannot log its leases, and has to give way all the same.
    fn defer_transfer(&self, cx: &mut Leader<'_>) {
        let is_behind = self.dispatchers.values().any(|one| one.lease_log.is_behind(&one.changes));
        cx.defer_transfer(is_behind && cx.check_space().is_ok());
    }

    /// Replaces [`Self::dispatch`] during a shutdown: nothing is delivered, and nobody waits for messages.
    fn drain(&mut self, cx: &mut Leader<'_>) {
        self.stop_waiting(cx.outbox, &|_| true);
        for one in self.dispatchers.values_mut() {
            one.redrives.end(cx.outbox);
            one.purges.end(cx.outbox);
            report::respond_deferred(one, cx, true);
            one.log_leases(cx, true);
        }
        self.deadline = self.dispatchers.values().filter_map(|one| one.changes.deadline()).min();
        self.is_runnable = false;
    }
}

impl Service for WorkGroups {
    type Machine = Ledgers;

    fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest) {
        let ServiceRequest::Work(group, request) = request else { return cx.misrouted(origin) };
        self.follow_topic(cx);
        self.is_runnable = true;
        if request.is_use()
            && let Err(error) = self.renew(cx)
        {
            return cx.outbox.reject(origin, &error);
        }
        // Admission has found the group, so this shard's view differs from that one.
        let Ok(definition) = cx.topic.work_group(&group) else {
            let message = format!("work group {group} is being created or deleted; retry shortly");
            return cx.outbox.reject(origin, &Error::new(ErrorKind::Recovering, message));
        };
        if self.restarts.contains(definition.id) {
            return cx.outbox.reject(origin, &restarting());
        }
        if let WorkRequest::Restart(offset) = request {
            let old = self.dispatchers.remove(&definition.id);
            let old = old.map_or_else(|| Dispatcher::new(cx, &group, definition), |old| *old);
            let kept = self.restarts.start(cx, origin, old, offset);
            return self.dispatchers.extend(kept.map(|kept| (kept.id, Box::new(kept))));
        }
        // Listing all queues must not start their groups.
        let is_transient = self.is_unused
            && !self.dispatchers.contains_key(&definition.id)
            && cx.applied.next_offset().0 == 0
            && matches!(request, WorkRequest::Describe(_) | WorkRequest::List { .. })
            && !request.seals();
        let dispatcher =
            self.dispatchers.entry(definition.id).or_insert_with(|| Box::new(Dispatcher::new(cx, &group, definition)));
        let sealed = if request.seals() { self.seal.request(cx, dispatcher) } else { Ok(()) };
        if let Err(error) = sealed.and_then(|()| dispatcher.handle(cx, origin, request, self.next_tag)) {
            cx.outbox.reject(origin, &error);
        }
        if is_transient {
            self.dispatchers.remove(&definition.id);
        }
    }

    fn propose(&mut self, cx: &mut Leader<'_>) {
        let is_last = cx.is_transferring();
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.propose(cx, is_last));
        if is_last {
            self.defer_transfer(cx);
        }
        let delete = |group| WorkChange { group, delete: true, ..WorkChange::default() };
        self.deleted.retain(|id| cx.propose(&delete(*id)).is_err());
        self.retention.propose(cx);
    }

    fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &WorkChange, (): ()) {
        if change.sealed_version > 0 {
            self.is_runnable = true;
        } else if change.policy_ttls.is_some() {
            self.dispatchers.values_mut().for_each(|one| (one.head, one.held_head.expires) = (None, None));
            self.is_runnable = true;
        } else if change.restarts {
            self.restarts.applied(cx.outbox, change.group);
            if let Some((name, group)) = cx.topic.work_groups.iter().find(|(_, group)| group.id == change.group) {
                self.dispatchers.insert(group.id, Box::new(Dispatcher::new(cx, name, group)));
            }
            self.is_runnable = true;
        } else if let Some(dispatcher) = self.dispatchers.get_mut(&change.group) {
            dispatcher.applied(cx, index, change);
        }
    }

    fn run(&mut self, cx: &mut Leader<'_>, round: Round) {
        if round.is_stopping {
            self.drain(cx);
        } else if round.has_lease && self.is_in_use(cx) {
            self.dispatch(cx);
        }
    }

    fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        if self.is_runnable { Some(now) } else { self.deadline }
    }

    fn has_requests(&self) -> bool {
        self.dispatchers.values().any(|one| one.has_requests()) || !self.restarts.is_empty()
    }

    fn measure_memory(&self, usage: &mut Usage) {
        usage[Pool::Reads] += self.records.bytes as u64;
        usage[Pool::Queues] += self.dispatchers.values().map(|one| report::memory_bytes(one)).sum::<u64>();
    }

    fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.members.stop_waiting(outbox, matches));
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.sharers.stop_waiting(outbox, matches));
    }

    fn step_down(self: Box<Self>, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        self.dispatchers.into_values().for_each(|dispatcher| dispatcher.end(outbox, reason, error));
        self.restarts.end(outbox);
    }

    fn gauge(&self, state: &Ledgers, applied: &dyn AppliedLog, shard: &mut ShardMetrics, topic: &mut TopicMetrics) {
        for gauges in self.dispatchers.values().map(|dispatcher| report::examined(dispatcher, state, applied)) {
            (shard.work.gauges, topic.work) = (shard.work.gauges.plus(gauges), topic.work.plus(gauges));
        }
    }

    fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        for name in cx.topic.work_groups.keys().filter(|_| self.is_unused) {
            sample.queues.entry((name.as_str().into(), cx.id.topic)).or_default();
        }
        for dispatcher in self.dispatchers.values_mut() {
            self.is_runnable |= dispatcher.survey.is_outdated(cx);
            sample.is_partial |= dispatcher.survey.unexamined(cx.state.of(dispatcher.id), &dispatcher.backlog) > 0
                || !dispatcher.backlog.unread.is_empty();
            let key = (dispatcher.name.as_str().into(), cx.id.topic);
            sample.queues.entry(key).or_default().add(&report::sample(dispatcher, cx));
        }
    }

    fn sessions_detached(&mut self, env: &Env, outbox: &mut Outbox, departures: &Departures) {
        for dispatcher in self.dispatchers.values_mut() {
            for member in dispatcher.sharers.sessions_detached(outbox, departures) {
                sharers::lose(dispatcher, member);
                self.is_runnable = true;
            }
            if let Some(released) = dispatcher.members.sessions_detached(env, outbox, departures) {
                dispatcher.requeue(released);
                self.is_runnable = true;
            }
        }
    }

    fn is_runnable(&self) -> bool {
        self.is_runnable
    }

    fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.rpc_done(cx, ticket, outcome));
        self.wake();
    }
}

impl Deliveries for WorkGroups {
    fn wake(&mut self) {
        self.is_runnable |= self.is_unused || !self.dispatchers.is_empty();
    }

    fn delivery_taken(&mut self, session: SessionRef, subscription: SubscriptionId) {
        for dispatcher in self.dispatchers.values_mut() {
            self.is_runnable |= dispatcher.members.free_slot((session, subscription));
        }
    }

    fn interrupt(&mut self, env: &Env, subscription: (SessionRef, SubscriptionId), undelivered_tag: Option<u64>) {
        for Dispatcher { members, backlog, .. } in self.dispatchers.values_mut().map(Box::as_mut) {
            backlog.put_back(members.interrupt(env, subscription, undelivered_tag));
        }
        self.wake();
    }

    fn unsubscribe(&mut self, session: SessionRef, subscription: SubscriptionId) {
        for dispatcher in self.dispatchers.values_mut() {
            let released = dispatcher.members.unsubscribe((session, subscription));
            dispatcher.requeue(released);
        }
        self.wake();
    }

    fn read_done(
        &mut self,
        now: MonoTime,
        log: &Log,
        token: FileToken,
        result: Fetched,
    ) -> Result<(), (u64, ReadFailure)> {
        self.wake();
        self.records.read_done(now, log, token, result)
    }

    fn fail_reader(&mut self, env: &Env, outbox: &mut Outbox, group: u64, error: &Error) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&group) {
            dispatcher.consumers.await_return(env, &dispatcher.members);
            dispatcher.members.interrupt_all(env, outbox, error);
        }
    }
}
