//! One work group in one partition: its requests, and what happens to a message that fails.

use lockgate_catalog::features::{DURABLE_LEASES, LASTING_FAULTS};
use lockgate_catalog::settings::Ordering;
use lockgate_catalog::view::TopicView;
use lockgate_catalog::work_group::WorkGroup;
use lockgate_catalog::{TopicConfig, TopicKind};
use lockgate_engine_base::api::{Origin, Outcome, Settle, WorkRequest, WorkSubscription};
use lockgate_engine_base::runtime::{Outbox, Ticket};
use lockgate_wire::proto::{self, CloseReason, SettleAction};
use lockgate_wire::queue::MAX_PREFETCH;
use lockgate_wire::{Error, LogIndex, MonoTime};

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::consumers::{self, Consumers};
use super::dead_letters::{DeadLetters, drop_reason};
use super::delayed_runs::{self, RunLog};
use super::delivery::{Head, Round, STEP_MESSAGES};
use super::drop_head::drop_head;
use super::expansion::Expansion;
use super::fencing::Fencing;
use super::hold::HeldHead;
use super::horizon::{self, Horizon};
use super::isolation::Isolation;
use super::lease_log::{LeaseLog, TRANSFER_POLL_MS, log_ended};
use super::member::{Kind, Link};
use super::members::Members;
use super::message::backoff_ms;
use super::overdue::{self, Hosts};
use super::purges::{self, Purges};
use super::records::Records;
use super::redrive::Redrives;
use super::report::{self, Arrivals, Descriptions};
use super::reservations::Reservations;
use super::returns::{self, Returns};
use super::sharers::{self, Sharers};
use super::survey::{self, Survey};
use super::{TAG_COUNTER_BITS, active_puller, delayed_retry, removal};
use crate::Leader;
use crate::capacity::Usage;
use crate::state::{Death, Failure, RESTORED_FENCING_STEP, WorkChange};

/// How much longer a Lease request waits while messages are being read from disk.
const READ_GRACE_MS: u64 = 2_000;
/// How long a new leader's deliveries wait for the index of a queue with priorities. It is within [`READ_GRACE_MS`].
const RANKING_MS: u64 = 1_500;

pub(super) struct Dispatcher {
    pub(super) id: u64,
    pub(super) name: String,
    /// The ledger's count of dead letters at the last sample.
    pub(super) sampled_dead_letters: u64,
    /// The messages that have failed permanently since the last sample. An expiry or an overflow is no failure.
    pub(super) failed: u64,
    pub(super) config: TopicConfig,
    pub(super) is_paused: bool,
    pub(super) backlog: Backlog,
    pub(super) members: Members,
    pub(super) consumers: Consumers,
    pub(super) sharers: Sharers,
    hosts: Hosts,
    pub(super) returns: Returns,
    pub(super) changes: Changes,
    pub(super) horizon: Horizon,
    pub(super) expansion: Expansion,
    pub(super) dead_letters: DeadLetters,
    pub(super) lease_log: LeaseLog,
    pub(super) reservations: Reservations,
    pub(super) fencing: Fencing,
    pub(super) redrives: Redrives,
    pub(super) purges: Purges,
    pub(super) usage: Usage,
    pub(super) arrivals: Arrivals,
    /// The first ready message, so that an idle group need not read it again.
    pub(super) head: Option<Head>,
    /// A moving average of the indexed messages' sizes.
    pub(super) message_bytes: usize,
    /// Since when its ready messages have exceeded their limits.
    pub(super) over_limit_since: Option<MonoTime>,
    pub(super) survey: Survey,
    pub(super) run_log: RunLog,
    pub(super) descriptions: Descriptions,
    pub(super) held_head: HeldHead,
    started: MonoTime,
}

impl Dispatcher {
    pub(super) fn new(cx: &Leader<'_>, name: &str, group: &WorkGroup) -> Self {
        let ledger = cx.state.of(group.id);
        let config = delayed_retry::config(cx.topic, group);
        let mut members = Members::default();
        let mut backlog = Backlog::default();
        let mut this = Self {
            id: group.id,
            name: name.to_owned(),
            failed: 0,
            sampled_dead_letters: ledger.progress.dead_lettered,
            lease_log: LeaseLog::inherit(cx, (ledger, config.lease_ms), &mut members, &mut backlog),
            reservations: Reservations::inherit(cx, ledger),
            fencing: Fencing::new(ledger.progress.fencing.max(if cx.applied.was_restored() {
                RESTORED_FENCING_STEP
            } else {
                0
            })),
            redrives: Redrives::default(),
            purges: Purges::default(),
            usage: Usage::default(),
            arrivals: Arrivals::default(),
            config,
            is_paused: group.is_paused,
            backlog,
            members,
            consumers: Consumers::inherit(cx.env, ledger),
            sharers: Sharers::default(),
            hosts: Hosts::default(),
            returns: Returns::default(),
            changes: Changes::default(),
            horizon: Horizon::new(cx, ledger),
            expansion: Expansion::default(),
            dead_letters: DeadLetters::default(),
            head: None,
            message_bytes: 0,
            over_limit_since: None,
            survey: Survey::new(cx, ledger),
            run_log: RunLog::default(),
            descriptions: Descriptions::default(),
            held_head: HeldHead::default(),
            started: cx.now(),
        };
        this.backlog.isolation = Isolation::inherit(ledger);
        this.backlog.dead.extend(ledger.failures.iter().filter(|(_, one)| one.is_dead()).map(|(offset, _)| *offset));
        for (&offset, failure) in ledger.failures.iter().filter(|(_, one)| one.retry_at > cx.time) {
            if !this.backlog.taken.contains(offset) {
                this.backlog.delay(offset, failure.retry_at);
            }
        }
        // A queue's default group has had every message, so it counts those that are gone as dropped.
        let first = if group.id == 0 && cx.topic.kind == TopicKind::Queue { 0 } else { cx.log.start().0 };
        let start = first.max(group.start(cx.id.partition).min(cx.stable_end()));
        // Its ledger keeps a later leader, whose view may lack the group, from deleting the group's messages.
        let retains = group.id > 0 && cx.topic.kind == TopicKind::Queue;
        if !cx.state.contains(group.id) && (start > 0 || retains || group.share.is_some()) {
            this.backlog.remove_below(start);
            this.changes.push(Decision::StartAt, start);
        }
        this
    }

    pub(super) fn configure(&mut self, topic: &TopicView, group: &WorkGroup) {
        let config = delayed_retry::config(topic, group);
        let indexed = |config: &TopicConfig| {
            (
                config.ordering,
                config.message_ttl_ms,
                config.suspend,
                config.max_bytes.is_some(),
                config.max_ready_bytes.is_some(),
            )
        };
        if indexed(&config) != indexed(&self.config) {
            self.backlog.reindex();
            self.survey.restart();
            (self.usage, self.expansion, self.held_head) = Default::default();
        }
        (self.config, self.is_paused, self.head) = (config, group.is_paused, None);
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.config.ordering == Ordering::Key || self.config.exclusive
    }

    pub(super) fn has_dead_letters(&self) -> bool {
        self.config.dead_letter.is_some() || self.config.dead_letter_exchange.is_some()
    }

    /// Priorities and limits on ready messages concern the whole backlog, not only its head.
    pub(super) fn indexes_all(&self) -> bool {
        self.config.max_priority > 0 || self.config.limits_ready()
    }

    /// Whether deliveries wait because a new leader has not seen every message's priority.
    pub(super) fn is_ranking(&self, cx: &Leader<'_>) -> bool {
        self.config.max_priority > 0
            && cx.now() < self.started.plus_ms(RANKING_MS)
            && cx.state.of(self.id).next_unsettled(self.backlog.indexed) < cx.stable_end()
    }

    /// Whether some member's prefetch allows a delivery.
    pub(super) fn has_taker(&self) -> bool {
        !self.is_paused && self.members.spare(self.config.exclusive).any(|messages| messages > 0)
    }

    pub(super) fn review_consumers(&mut self, cx: &Leader<'_>) -> Option<MonoTime> {
        debug_assert!(self.consumers.is_logged(cx.state.of(self.id), &self.changes), "the ledger lacks consumers");
        self.consumers.review(cx.env, &self.config, &mut self.members, &mut self.changes)
    }

    /// Takes back messages that a member has returned or left behind.
    pub(super) fn requeue(&mut self, offsets: impl IntoIterator<Item = u64>) {
        if self.config.count_requeues { self.returns.add(offsets) } else { self.backlog.requeue(offsets) }
    }

    /// An error has changed nothing.
    pub(super) fn handle(
        &mut self,
        cx: &mut Leader<'_>,
        mut origin: Origin,
        request: WorkRequest,
        next_tag: u64,
    ) -> Result<(), Error> {
        removal::trim(self, cx);
        match request {
            WorkRequest::Subscribe(request) => self.subscribe(cx, origin, request, next_tag)?,
            WorkRequest::Lease { member, max_messages, max_bytes, max_wait_ms, pull } => {
                let prefetch = MAX_PREFETCH as usize;
                let until = cx.now().plus_ms(max_wait_ms.into());
                cx.outbox.waits(&mut origin);
                pull.is_shared.then(|| self.sharers.join(origin.session(), member));
                let link = Link::Waiting { origin, until, max_messages: max_messages as usize, max_bytes };
                // The origin has released its mesh slot, which the caller's copy does not show.
                if let Err(error) =
                    self.members.attach(cx.outbox, member, (link, Kind::Puller(pull)), (prefetch, u64::MAX))
                {
                    cx.outbox.reject(origin, &error);
                }
            }
            WorkRequest::AwaitReady { member, max_wait_ms } => self.sharers.wait(cx, origin, member, max_wait_ms),
            WorkRequest::Acknowledge { member, acks, leaves } => {
                let result = sharers::acknowledge(self, cx, member, &acks);
                leaves.then(|| sharers::leave(self, cx.outbox, origin.session(), member));
                result
                    .map(|()| self.changes.respond_when_committed(cx.outbox, origin, proto::ShareWorkOk::default()))?;
            }
            WorkRequest::Restart(_) => cx.misrouted(origin),
            WorkRequest::Settle(request) if consumers::is_departure(&request) => {
                consumers::depart(self, cx, request.member);
                match cx.check_space() {
                    Ok(()) => self.changes.respond_when_committed(cx.outbox, origin, proto::SettleOk::default()),
                    // It is logged once there is space. Closing a consumer must not wait for that.
                    Err(_) => cx.outbox.respond(origin, proto::SettleOk::default()),
                }
            }
            WorkRequest::Settle(request) => self.settle(cx, origin, request)?,
            WorkRequest::Extend { member, tags, lease_ms, state } => {
                self.heard_from(cx, member, state);
                self.extend(cx, origin, (member, tags), lease_ms);
            }
            WorkRequest::Describe(request)
                if request.keys.is_empty() && !request.seals && survey::is_awaited(self, cx) =>
            {
                self.descriptions.defer(origin, request)
            }
            WorkRequest::Describe(request) => cx.outbox.respond(origin, report::response(self, cx, request)),
            WorkRequest::List { from, limit } => cx.outbox.respond(origin, report::list(self, cx, from, limit)),
            WorkRequest::Redrive { source, offsets } => {
                cx.check_space()?;
                self.redrives.start(cx.outbox, origin, source, offsets)?;
            }
            WorkRequest::Discard(messages) => removal::discard(self, cx, origin, messages)?,
        }
        Ok(())
    }

    fn subscribe(
        &mut self,
        cx: &mut Leader<'_>,
        origin: Origin,
        requested: WorkSubscription,
        tag: u64,
    ) -> Result<(), Error> {
        let link = Link::Subscribed { subscription: (origin.session(), requested.subscription), slot_is_free: true };
        let WorkSubscription { member, prefetch, prefetch_bytes, announces_starts, is_throttled, .. } = requested;
        self.members.check_sequence(member, requested.sequence)?;
        self.consumers.check(&self.members, &requested)?;
        let WorkSubscription { is_cancelled, lease_ms, priority, .. } = requested;
        let kind = Kind::Subscriber { announces_starts, is_throttled, is_cancelled, lease_ms, priority };
        self.members.attach(cx.outbox, member, (link, kind), (prefetch as usize, prefetch_bytes))?;
        self.consumers.subscribed(&requested);
        self.members.set_details(member, overdue::host(cx.env, requested.details.as_deref()), requested.details);
        self.review_consumers(cx);
        if cx.env.has_features(LASTING_FAULTS) {
            self.members.raise_sequence(member, requested.sequence);
        }
        self.reservations.subscribed(cx.now(), member, requested.keep_below.min(cx.term.0 << TAG_COUNTER_BITS));
        self.heard_from(cx, member, requested.state);
        let released = self.members.release(member, requested.keep_below);
        if !released.is_empty() || requested.keep_below > 0 || requested.sequence > 1 {
            self.lease_log.withdraw(&mut self.members, &mut self.changes);
        }
        if is_throttled {
            self.backlog.put_back(released);
        } else {
            self.backlog.requeue(released);
        }
        let earliest_offset = cx.log.start().0;
        let high_watermark = cx.stable_end();
        let leader_epoch = cx.term.0 as u32;
        cx.outbox
            .respond(origin, proto::SubscribeOk { next_offset: tag, earliest_offset, high_watermark, leader_epoch });
        Ok(())
    }

    fn heard_from(&mut self, cx: &Leader<'_>, member: u64, state: Option<proto::WorkerState>) {
        self.members.heard_from(cx.env, member, state.map(|state| state.clock_ms));
        self.reservations.heard_from(cx.env, member, state);
    }

    fn settle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: Settle) -> Result<(), Error> {
        let Settle { member, action, tags, delay_ms, error, is_unstarted } = request;
        if action != SettleAction::Requeue || self.config.count_requeues {
            cx.check_space()?;
        }
        log_ended(&mut self.members, &mut self.changes);
        let (offsets, stale_tags) = super::totals::take_counted(&mut self.members, member, tags, action);
        // The other decisions imply the end of the lease.
        if action != SettleAction::Requeue {
            self.members.ended.clear();
        }
        if !self.members.ended.is_empty() && cx.check_space().is_ok() {
            log_ended(&mut self.members, &mut self.changes);
        }
        let error = error.filter(|_| cx.env.has_features(DURABLE_LEASES));
        cx.outbox.metrics.work.settles[action as usize] += offsets.len() as u64;
        cx.outbox.metrics.work.stale_settles += stale_tags.len() as u64;
        let takes_back = matches!(action, SettleAction::Requeue | SettleAction::Retry) && !is_unstarted;
        let retry = (takes_back && delay_ms.is_none()).then(|| cx.topic.delayed_retry()).flatten();
        if action == SettleAction::Retry && offsets.len() > 1 && retry.is_none() {
            self.backlog.isolation.failing_together(&self.config, cx.state.of(self.id), &offsets);
        }
        for offset in offsets {
            if let Some(text) =
                error.as_ref().filter(|_| action == SettleAction::Fail || self.is_last_attempt(cx, offset))
            {
                self.changes.push(Decision::Error(text.clone()), offset);
            }
            if let Some(retry) = retry {
                delayed_retry::take_back(self, cx, retry, action, offset);
                continue;
            }
            match action {
                SettleAction::Ack => self.changes.push(Decision::Acked, offset),
                SettleAction::Requeue if is_unstarted => self.backlog.put_back([offset]),
                SettleAction::Requeue => self.requeue([offset]),
                SettleAction::Retry => self.fail(cx, offset, delay_ms, false),
                SettleAction::Fail => self.kill(cx, offset, Death::Rejected),
            }
        }
        self.returns.merge();
        returns::count(self, cx);
        self.changes.respond_when_committed(cx.outbox, origin, proto::SettleOk { stale_tags });
        Ok(())
    }

    /// An extension is confirmed once it is committed. On a full disk it lasts only as long as this leader, so a
    /// library worker gets an error. That worker still relies on the previous deadline, which must not move closer.
    fn extend(&mut self, cx: &mut Leader<'_>, origin: Origin, (member, mut tags): (u64, Vec<u64>), lease_ms: u32) {
        let deadline = cx.now().plus_ms(if lease_ms == 0 { self.config.lease_ms } else { lease_ms.into() });
        let decided = self.changes.decided();
        let space = cx.check_space();
        let requested = tags.len();
        let is_rejected = space.is_err() && self.members.contact(member).is_some();
        tags.retain(|&tag| {
            let is_held = self.members.extend(member, tag, deadline, !is_rejected);
            if is_held && space.is_ok() && cx.env.has_features(DURABLE_LEASES) {
                self.lease_log.log((&mut self.members, &mut self.changes), member, tag..tag + 1);
            }
            !is_held
        });
        if let Err(error) = space
            && tags.len() < requested
            && is_rejected
        {
            return cx.outbox.reject(origin, &error);
        }
        let response = proto::ExtendOk { stale_tags: tags };
        if self.changes.decided() == decided {
            return cx.outbox.respond(origin, response);
        }
        self.changes.respond_when_committed(cx.outbox, origin, response);
    }

    fn is_last_attempt(&self, cx: &Leader<'_>, offset: u64) -> bool {
        (1..=u64::from(cx.state.of(self.id).failure(offset).count) + 1).contains(&self.config.max_attempts)
            && !self.backlog.isolation.excused.contains(offset)
    }

    /// Whether a message's postponed death is due by this view.
    pub(super) fn is_exhausted(&self, failure: Failure) -> bool {
        failure.may_be_last && (1..=u64::from(failure.count)).contains(&self.config.max_attempts)
    }

    /// Counts a failure. Without a delay, the backoff applies.
    pub(super) fn fail(&mut self, cx: &mut Leader<'_>, offset: u64, delay_ms: Option<u64>, was_lost: bool) {
        let may_be_last = self.is_last_attempt(cx, offset);
        if may_be_last && (cx.env.may_delete() || !cx.env.view.has_features(LASTING_FAULTS)) {
            return self.kill(cx, offset, Death::MaxAttempts);
        }
        let is_counted = !self.backlog.isolation.excused.remove(offset);
        let count = cx.state.of(self.id).failure(offset).count.saturating_add(is_counted.into());
        let mut failure = Failure { count, was_lost, may_be_last, ..Failure::default() };
        let delay_ms = delay_ms.unwrap_or_else(|| backoff_ms(&self.config, offset, failure));
        failure.retry_at =
            cx.time.saturating_add_unsigned(delay_ms.max(delayed_retry::after_failure_ms(cx.topic, count)));
        self.changes.push(Decision::Failed(failure), offset);
    }

    pub(super) fn kill(&mut self, cx: &mut Leader<'_>, offset: u64, death: Death) {
        cx.outbox.metrics.work.deaths[death as usize - 1] += 1;
        self.failed += u64::from(!matches!(death, Death::Expired | Death::Overflow));
        self.backlog.take(offset);
        self.backlog.isolation.died(offset);
        // A stale view may lack the dead-letter topic.
        if !self.has_dead_letters() && cx.env.may_delete() {
            cx.outbox.metrics.work.count_drops(drop_reason(death), 1);
            return self.dead_letters.drop_message(&mut self.changes, offset, death);
        }
        let failure = cx.state.of(self.id).failure(offset);
        let has_failed = matches!(death, Death::Rejected | Death::MaxAttempts) && !self.is_exhausted(failure);
        let count = failure.count.saturating_add(has_failed.into());
        self.changes.push(Decision::Failed(Failure { count, death: death as i32, ..Failure::default() }), offset);
        self.dead_letters.died(offset, &self.changes);
    }

    /// An entry of this group is applied. Only now is a failed message retried, and a settled one's key released.
    pub(super) fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &WorkChange) {
        let ledger = cx.state.of(self.id);
        let start = self.backlog.start;
        for (&offset, failure) in &change.failed {
            if offset < start || !ledger.is_unsettled(offset) {
                self.backlog.remove(offset);
            } else if failure.is_dead() {
                self.backlog.remove(offset);
                self.backlog.dead.insert(offset);
            } else {
                self.backlog.requeue([offset]);
                if failure.retry_at > cx.time {
                    self.backlog.delay(offset, failure.retry_at);
                }
            }
        }
        for offset in change.settled() {
            self.backlog.remove(offset);
            self.usage.remove(offset);
        }
        for offsets in change.dropped_ranges.iter().map(|(start, end)| *start..*end) {
            self.backlog.remove_range(&offsets);
            self.usage.remove_range(&offsets);
        }
        self.fencing.applied(change.fencing);
        self.horizon.applied(change);
        cx.outbox.metrics.work.dead_lettered += change.dead_lettered.len() as u64;
        self.changes.applied(cx.outbox, index);
        self.lease_log.release(cx, &mut self.changes, &mut self.members, &mut self.backlog);
    }

    /// Does a bounded amount of work, and returns when more is due.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>, records: &mut Records, next_tag: &mut u64) -> Option<MonoTime> {
        self.members.lacks_memory = super::report::lacks_memory(self, cx);
        removal::trim(self, cx);
        // Before a loss can start the next period.
        if self.backlog.isolation.end_if_due(cx.now()) {
            self.members.end_reservations();
        }
        let hosts = if self.is_ordered() { None } else { self.hosts.run(cx.env, &mut self.members) };
        overdue::expire(self, cx);
        returns::count(self, cx);
        if self.config.exclusive {
            self.members.replace_stopped();
            active_puller::review(self, cx.env);
        }
        self.backlog.release_due(cx.time, STEP_MESSAGES);
        self.members.departed.drain(..).for_each(|member| self.reservations.close(&mut self.changes, member));
        let reservations = self.reservations.run(cx.now(), &mut self.changes, &mut self.backlog);
        let has_more = Round::new(self, cx, records, next_tag).run();
        let is_surveying = survey::run(self, cx, records);
        let runs = delayed_runs::log(self, cx);
        let purge = purges::run(self, cx);
        let overflow = drop_head(self, cx);
        let has_members = self.members.len() + self.sharers.len() > 0;
        let is_ranking = self.is_ranking(cx);
        let next = horizon::next_position(self).filter(|_| !is_ranking);
        let horizon = self.horizon.run(&mut self.changes, has_members, next, cx.now());
        if has_members && cx.env.has_features(DURABLE_LEASES) {
            self.fencing.reserve(&mut self.changes);
        }
        // An empty response would say that there is no message.
        let lack_of_space = (!self.backlog.ready.is_empty()).then(|| cx.check_space().err()).flatten();
        let is_suspended = lack_of_space.is_some() || (!self.backlog.ready.is_empty() && cx.is_transferring());
        let is_loading = has_more
            || is_suspended
            || is_ranking
            || self.returns.is_pending(&self.changes)
            || self.horizon.is_moving()
            || self.reservations.is_pausing()
            || self.fencing.is_reserving()
            || records.is_reading(self.id);
        let expiry = self.head().map(|head| head.expires).filter(|expires| *expires > cx.time && *expires < i64::MAX);
        let consumers = self.review_consumers(cx);
        let counted = report::respond_deferred(self, cx, false);
        let group = (self.id, self.name.as_str());
        let active = self.members.active.filter(|_| self.config.exclusive).map(|active| active.id);
        let deadlines = [
            (is_suspended && has_members).then(|| cx.now().plus_ms(2 * TRANSFER_POLL_MS)),
            (has_more || is_surveying).then(|| cx.now()),
            is_ranking.then(|| self.started.plus_ms(RANKING_MS)),
            runs,
            purge,
            overflow,
            consumers,
            counted,
            horizon,
            reservations,
            hosts,
            self.members.deadline(),
            self.sharers.run(cx, !self.backlog.ready.is_empty() && !self.is_paused && !is_suspended, active),
            self.backlog.isolation.ends_at,
            self.members.end_waits(
                cx.env,
                cx.outbox,
                if is_loading { READ_GRACE_MS } else { 0 },
                lack_of_space.as_ref().filter(|_| !self.is_paused),
            ),
            self.backlog
                .next_due()
                .into_iter()
                .chain(expiry)
                .chain(self.held_head.expires)
                .min()
                .map(|time| cx.when(time)),
            if self.is_ordered() { self.expansion.run(cx, &self.name, &self.backlog) } else { None },
            self.dead_letters.run(cx, (group, &self.config), (&mut self.backlog, &mut self.changes), records),
            self.dead_letters.log_dropped(cx, &self.name),
            self.redrives.run(cx, self.id, (&self.backlog, &mut self.changes), records),
            active_puller::review(self, cx.env),
            self.lease_log.run(cx, cx.state.of(self.id), (&mut self.members, &mut self.changes)),
            self.changes.deadline(),
        ];
        MonoTime::earliest(deadlines)
    }

    pub(super) fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.expansion.rpc_done(cx, ticket, outcome, &mut self.backlog);
        if let Some(offsets) = self.redrives.rpc_done(cx.now(), ticket, outcome) {
            removal::drop_messages(self, cx, offsets);
        }
        self.dead_letters.rpc_done(cx.now(), ticket, outcome, &mut self.backlog, &mut self.changes);
    }

    pub(super) fn end(mut self, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        self.members.close_links(outbox, reason, error);
        self.changes.end(outbox, error);
        self.sharers.end(outbox, error);
        self.lease_log.end(outbox, error);
        self.redrives.end(outbox);
        self.purges.end(outbox);
        self.descriptions.end(outbox, error);
    }

    pub(super) fn has_requests(&self) -> bool {
        self.changes.has_requests() || self.lease_log.is_holding() || self.lease_log.is_behind(&self.changes)
    }

    /// Logs the leases that are due, or with `all` every one.
    pub(super) fn log_leases(&mut self, cx: &Leader<'_>, all: bool) {
        self.lease_log.flush(cx, (&mut self.members, &mut self.changes), all);
        if (all || self.is_ordered()) && self.lease_log.is_complete() {
            self.reservations.close_all(&mut self.changes);
        }
    }

    /// With `is_last`, this leader may not get to propose again.
    pub(super) fn propose(&mut self, cx: &mut Leader<'_>, is_last: bool) {
        self.log_leases(cx, is_last);
        let clock_ms = if cx.env.has_features(DURABLE_LEASES) { self.lease_log.clock_ms(cx.now()) } else { 0 };
        self.changes.propose(cx, self.id, clock_ms);
    }

    pub(super) fn head(&self) -> Option<Head> {
        self.head.filter(|head| self.backlog.ready.first() == Some(head.offset))
    }
}
