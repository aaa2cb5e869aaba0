//! One work group in one partition: its requests, and what happens to a message that fails.

use std::collections::BTreeSet;

use lockgate_catalog::settings::Ordering;
use lockgate_catalog::view::TopicView;
use lockgate_catalog::work_group::WorkGroup;
use lockgate_catalog::{TopicConfig, TopicKind};
use lockgate_wire::proto::{self, CloseReason, SettleAction};
use lockgate_wire::queue::MAX_PREFETCH;
use lockgate_wire::{Error, LogIndex, MonoTime};

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::dead_letters::DeadLetters;
use super::delivery::{Round, STEP_MESSAGES};
use super::expansion::Expansion;
use super::horizon::Horizon;
use super::members::{Link, Members, Overdue};
use super::message::backoff_ms;
use super::records::Records;
use crate::api::metrics::WorkGauges;
use crate::api::{Origin, Outcome, WorkRequest, WorkSubscription};
use crate::runtime::{Outbox, Ticket};
use crate::service::State;
use crate::service::leader::Leader;
use crate::service::queue::capacity;
use crate::service::queue::state::{Death, Failure, WorkChange};

/// How much longer a Lease request waits while messages are being read from disk.
const READ_GRACE_MS: u64 = 2_000;

pub(super) struct Dispatcher {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) config: TopicConfig,
    pub(super) is_paused: bool,
    pub(super) backlog: Backlog,
    pub(super) members: Members,
    pub(super) changes: Changes,
    pub(super) horizon: Horizon,
    pub(super) expansion: Expansion,
    dead_letters: DeadLetters,
    /// The first ready message and its expiry, so that an idle group need not read it again.
    pub(super) head: Option<(u64, i64)>,
    /// A moving average of the indexed messages' sizes.
    pub(super) message_bytes: usize,
}

impl Dispatcher {
    pub(super) fn new(cx: &Leader<'_>, name: &str, group: &WorkGroup) -> Self {
        let ledger = cx.state.work.of(group.id);
        let mut this = Self {
            id: group.id,
            name: name.to_owned(),
            config: group.config(cx.topic),
            is_paused: group.is_paused,
            backlog: Backlog::default(),
            members: Members::default(),
            changes: Changes::default(),
            horizon: Horizon::new(ledger.progress.horizon, cx.end(), cx.now()),
            expansion: Expansion::default(),
            dead_letters: DeadLetters::default(),
            head: None,
            message_bytes: 0,
        };
        this.backlog.dead.extend(ledger.failures.iter().filter(|(_, one)| one.is_dead()).map(|(offset, _)| *offset));
        let start = cx.log.start().0;
        // Its ledger keeps a later leader, whose view may lack the group, from deleting the group's messages.
        let retains = group.id > 0 && cx.topic.kind == TopicKind::Queue;
        if !cx.state.work.contains(group.id) && (start > 0 || retains) {
            this.backlog.remove_below(start);
            this.changes.push(Decision::StartAt, start);
        }
        this
    }

    pub(super) fn configure(&mut self, topic: &TopicView, group: &WorkGroup) {
        let config = group.config(topic);
        if config.ordering != self.config.ordering || config.message_ttl_ms != self.config.message_ttl_ms {
            self.backlog.reindex();
        }
        (self.config, self.is_paused, self.head) = (config, group.is_paused, None);
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.config.ordering == Ordering::Key || self.config.exclusive
    }

    /// An error has changed nothing.
    pub(super) fn handle(
        &mut self,
        cx: &mut Leader<'_>,
        mut origin: Origin,
        request: WorkRequest,
        next_tag: u64,
    ) -> Result<(), Error> {
        self.trim(cx);
        match request {
            WorkRequest::Subscribe(request) => self.subscribe(cx, origin, request, next_tag)?,
            WorkRequest::Lease { member, max_messages, max_bytes, max_wait_ms } => {
                let prefetch = (self.members.held(member).0 + max_messages as usize).min(MAX_PREFETCH as usize);
                cx.outbox.waits(&mut origin);
                let link = Link::Waiting { origin, until: cx.now().plus_ms(max_wait_ms.into()), max_bytes };
                // The origin has released its mesh slot, which the caller's copy does not show.
                if let Err(error) = self.members.attach(cx.outbox, member, link, (prefetch, u64::MAX)) {
                    cx.outbox.reject(origin, &error);
                }
            }
            WorkRequest::Settle { member, action, tags, delay_ms } => {
                self.settle(cx, origin, (member, tags), (action, delay_ms))?;
            }
            WorkRequest::Extend { member, mut tags, lease_ms } => {
                let deadline = cx.now().plus_ms(if lease_ms == 0 { self.config.lease_ms } else { lease_ms.into() });
                tags.retain(|tag| !self.members.extend(member, *tag, deadline));
                cx.outbox.respond(origin, proto::ExtendOk { stale_tags: tags });
            }
            WorkRequest::Describe => cx.outbox.respond(origin, self.describe(cx)),
            WorkRequest::List { from, limit } => cx.outbox.respond(origin, self.list(cx, from, limit)),
            WorkRequest::Discard(offsets) => self.discard(cx, origin, offsets)?,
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
        self.members.attach(
            cx.outbox,
            requested.member,
            link,
            (requested.prefetch as usize, requested.prefetch_bytes),
        )?;
        self.members.set_announces_starts(requested.member, requested.announces_starts);
        self.backlog.requeue(self.members.release(requested.member, requested.keep_below));
        let (earliest_offset, high_watermark, leader_epoch) = (cx.log.start().0, cx.end(), cx.term.0 as u32);
        cx.outbox
            .respond(origin, proto::SubscribeOk { next_offset: tag, earliest_offset, high_watermark, leader_epoch });
        Ok(())
    }

    fn settle(
        &mut self,
        cx: &mut Leader<'_>,
        origin: Origin,
        (member, tags): (u64, Vec<u64>),
        (action, delay_ms): (SettleAction, Option<u64>),
    ) -> Result<(), Error> {
        if action != SettleAction::Requeue {
            cx.check_space()?;
        }
        let (offsets, stale_tags) = self.members.take(member, tags);
        cx.outbox.metrics.work.settles[action as usize] += offsets.len() as u64;
        cx.outbox.metrics.work.stale_settles += stale_tags.len() as u64;
        for offset in offsets {
            match action {
                SettleAction::Ack => self.changes.push(Decision::Acked, offset),
                SettleAction::Requeue => self.backlog.requeue([offset]),
                SettleAction::Retry => self.fail(cx, offset, delay_ms),
                SettleAction::Fail => self.kill(cx, offset, Death::Rejected),
            }
        }
        self.changes.respond_when_committed(cx.outbox, origin, proto::SettleOk { stale_tags });
        Ok(())
    }

    /// Counts a failure. Without a delay, the backoff applies.
    fn fail(&mut self, cx: &mut Leader<'_>, offset: u64, delay_ms: Option<u64>) {
        let count = cx.state.work.of(self.id).failure(offset).count.saturating_add(1);
        if (1..=u64::from(count)).contains(&self.config.max_attempts) {
            return self.kill(cx, offset, Death::MaxAttempts);
        }
        let mut failure = Failure { count, ..Failure::default() };
        let delay_ms = delay_ms.unwrap_or_else(|| backoff_ms(&self.config, offset, failure));
        failure.retry_at = cx.time.saturating_add_unsigned(delay_ms);
        self.changes.push(Decision::Failed(failure), offset);
    }

    pub(super) fn kill(&mut self, cx: &mut Leader<'_>, offset: u64, death: Death) {
        cx.outbox.metrics.work.deaths[death as usize - 1] += 1;
        self.backlog.take(offset);
        // A stale view may lack the dead-letter topic.
        if self.config.dead_letter.is_none() && !cx.env.is_behind {
            return self.changes.push(Decision::Dropped, offset);
        }
        let has_failed = matches!(death, Death::Rejected | Death::MaxAttempts);
        let count = cx.state.work.of(self.id).failure(offset).count.saturating_add(has_failed.into());
        self.changes.push(Decision::Failed(Failure { count, retry_at: 0, death: death as i32 }), offset);
    }

    fn discard(&mut self, cx: &mut Leader<'_>, origin: Origin, offsets: Option<BTreeSet<u64>>) -> Result<(), Error> {
        cx.check_space()?;
        let (ledger, start, end) = (cx.state.work.of(self.id), self.backlog.start, cx.end());
        let discarded = if let Some(mut offsets) = offsets {
            offsets.retain(|offset| (start..end).contains(offset) && ledger.is_unsettled(*offset));
            self.members.revoke(|offset| offsets.contains(&offset));
            for offset in &offsets {
                self.backlog.withdraw(*offset);
                self.changes.push(Decision::Dropped, *offset);
            }
            offsets.len() as u64
        } else {
            self.drop_below(end);
            ledger.unsettled(start, end)
        };
        self.changes.respond_when_committed(cx.outbox, origin, proto::DiscardOk { discarded });
        Ok(())
    }

    fn drop_below(&mut self, end: u64) {
        if self.backlog.taken.min().is_some_and(|offset| offset < end) {
            self.members.revoke(|offset| offset < end);
        }
        self.backlog.remove_below(end);
        self.changes.push(Decision::DropBelow, end);
    }

    /// Drops the messages that retention or a purge has removed, and those that overflow the queue.
    fn trim(&mut self, cx: &Leader<'_>) {
        let ledger = cx.state.work.of(self.id);
        let first = ledger.next_unsettled(self.backlog.start);
        let start = cx.log.start().0.max(capacity::overflow_start(cx, ledger, first));
        if start > first {
            self.drop_below(start);
        }
    }

    /// An entry of this group is applied. Only now is a failed message retried, and a settled one's key released.
    pub(super) fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &WorkChange) {
        let (ledger, start) = (cx.state.work.of(self.id), self.backlog.start);
        for (&offset, failure) in &change.failed {
            if offset < start || !ledger.is_unsettled(offset) {
                self.backlog.remove(offset);
            } else if failure.is_dead() {
                self.backlog.remove(offset);
                self.backlog.dead.insert(offset);
            } else {
                self.backlog.requeue([offset]);
                if failure.retry_at > cx.time && offset < self.backlog.indexed {
                    self.backlog.delay(offset, failure.retry_at);
                }
            }
        }
        change.settled().for_each(|offset| self.backlog.remove(offset));
        change.horizon.into_iter().for_each(|horizon| self.horizon.applied(horizon));
        cx.outbox.metrics.work.dead_lettered += change.dead_lettered.len() as u64;
        self.changes.applied(cx.outbox, index);
    }

    fn expire(&mut self, cx: &mut Leader<'_>) {
        for _ in 0..STEP_MESSAGES {
            match self.members.pop_overdue(cx.now()) {
                None => return,
                Some(Overdue::Lease(offset)) => {
                    cx.outbox.metrics.work.expired_leases += 1;
                    self.fail(cx, offset, None);
                }
                // A message of another partition may have crashed the member. A first failure is counted, so that the
                // next start is announced, but it is never fatal.
                Some(Overdue::Unannounced(offset)) if cx.state.work.of(self.id).failure(offset).count == 0 => {
                    self.changes.push(Decision::Failed(Failure { count: 1, ..Failure::default() }), offset);
                }
                Some(Overdue::Unannounced(offset)) => self.backlog.requeue([offset]),
                Some(Overdue::Member(offsets)) => match offsets[..] {
                    [offset] => self.fail(cx, offset, Some(0)),
                    _ => self.backlog.requeue_lost(offsets),
                },
            }
        }
    }

    /// Does a bounded amount of work, and returns when more is due.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>, records: &mut Records, next_tag: &mut u64) -> Option<MonoTime> {
        self.trim(cx);
        self.expire(cx);
        if self.config.exclusive {
            self.members.replace_stopped();
        }
        self.backlog.release_due(cx.time, STEP_MESSAGES);
        let has_more = Round::new(self, cx, records, next_tag).run();
        let indexed = (self.members.len() > 0).then_some(self.backlog.indexed);
        let horizon = self.horizon.run(&mut self.changes, indexed, cx.now());
        let is_loading = has_more || self.horizon.is_moving || records.is_reading(self.id);
        let head = self.head.filter(|(offset, _)| self.backlog.ready.min() == Some(*offset));
        let expiry = head.map(|(_, expires)| expires).filter(|expires| *expires > cx.time && *expires < i64::MAX);
        let (group, indexed) = ((self.id, self.name.as_str()), self.backlog.indexed);
        let deadlines = [
            has_more.then(|| cx.now()),
            horizon,
            self.members.deadline(),
            self.members.end_waits(cx.env, cx.outbox, if is_loading { READ_GRACE_MS } else { 0 }),
            self.backlog.next_due().into_iter().chain(expiry).min().map(|time| cx.when(time)),
            if self.is_ordered() { self.expansion.run(cx, &self.name, indexed) } else { None },
            self.dead_letters.run(cx, (group, &self.config), (&mut self.backlog, &mut self.changes), records),
            self.changes.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.expansion.rpc_done(cx.now(), ticket, outcome);
        for offset in self.dead_letters.rpc_done(cx, &self.name, ticket, outcome) {
            if self.backlog.dead.contains(offset) {
                self.backlog.withdraw(offset);
                self.changes.push(Decision::DeadLettered, offset);
            }
        }
    }

    pub(super) fn end(mut self, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        self.members.close_all(outbox, reason, error);
        self.changes.end(outbox, error);
    }

    pub(super) fn gauges(&self, state: &State) -> WorkGauges {
        let Backlog { start, delayed, blocked, taken, dead, .. } = &self.backlog;
        let (delayed, blocked, dead) = (delayed.len(), blocked.len(), dead.len());
        let unsettled = state.work.of(self.id).unsettled(*start, state.next_offset.0);
        let ready = unsettled.saturating_sub(delayed + blocked + dead + taken.len());
        WorkGauges { ready, delayed, leased: taken.len(), blocked, dead, members: self.members.len() as u64 }
    }

    fn describe(&self, cx: &Leader<'_>) -> proto::DescribeWorkOk {
        let WorkGauges { ready, delayed, leased, blocked, dead, members } = self.gauges(cx.state);
        let ledger = cx.state.work.of(self.id);
        proto::DescribeWorkOk {
            ready,
            delayed,
            leased,
            blocked,
            dead,
            first_unsettled: ledger.next_unsettled(0).min(cx.end()),
            high_watermark: cx.end(),
            members: members as u32,
            acked: ledger.progress.acked,
            dead_lettered: ledger.progress.dead_lettered,
            dropped: ledger.progress.dropped,
            dead_letter_error: self.dead_letters.error.clone().filter(|_| dead > 0).unwrap_or_default(),
        }
    }

    fn list(&self, cx: &Leader<'_>, from: u64, limit: usize) -> proto::ListMessagesOk {
        let (ledger, end) = (cx.state.work.of(self.id), cx.end());
        let first = ledger.next_unsettled(from.clamp(self.backlog.start.min(end), end));
        let offsets = std::iter::successors(Some(first), |offset| Some(ledger.next_unsettled(offset + 1)));
        let mut offsets = offsets.take_while(|offset| *offset < end);
        let summary = |offset| proto::MessageSummary {
            offset,
            state: self.backlog.state(offset) as i32,
            failures: ledger.failure(offset).count,
        };
        let messages = offsets.by_ref().take(limit).map(summary).collect();
        proto::ListMessagesOk { messages, more: offsets.next().is_some(), high_watermark: end }
    }
}
