//! One round of a work group: messages are indexed in log order, and ready ones are leased in [their order](super::ready).

use std::sync::Arc;

use lockgate_catalog::features::{DURABLE_LEASES, LEASE_RESERVATIONS};
use lockgate_catalog::settings::Ordering;
use lockgate_wire::batch::Record;
use lockgate_wire::proto;

use super::changes::Decision;
use super::delayed_runs::{self, has_delay};
use super::dispatcher::Dispatcher;
use super::expansion::expansions_before;
use super::hold::{HeldHead, is_held};
use super::isolation::needs_own_delivery;
use super::member::Link;
use super::message::{
    builder_for, is_for_another, is_rejected, key_hash, limited_bytes, priority, record_bytes, schedule,
};
use super::moved;
use super::pending_delivery::PendingDelivery;
use super::records::{Batch, Records, Stage};
use super::report::gauges;
use super::survey::remove_gap;
use super::timetable::admit_due;
use crate::Leader;
use crate::state::{Death, Ledger};

/// How long an expired message waits for a current view.
pub(super) const EXPIRY_RECHECK_MS: i64 = 1_000;
/// The messages that one round examines for a group, and the bytes that it decodes.
pub(super) const STEP_MESSAGES: usize = 8_192;
pub(super) const STEP_BYTES: usize = 4 << 20;
/// The leases after which a round starts no further delivery. They cost more than indexing, because they are also
/// logged, and applied by every replica. Only the response to a Lease request can be larger.
const STEP_LEASES: usize = 1_024;
/// Covers everything around a single message in its frame.
const FRAMING_BYTES: u32 = 4 << 10;
/// Ready messages at which indexing pauses.
const READY_AHEAD: usize = 10_000;
/// The same for a group that [indexes its whole backlog](Dispatcher::indexes_all). Each message costs up to 4 bytes, or
/// about 20 with `max_ready_bytes`.
pub(super) const MAX_INDEXED: u64 = 20_000_000;
/// Up to this age, a message that has expired on its way into the log still goes to a worker that can take it at once.
const ARRIVAL_MS: i64 = 1_000;
/// Delayed messages at which indexing pauses, at about 20 bytes each.
const MAX_DELAYED: usize = 50_000_000;

/// A ready message, with the partition times at which it became due and expires.
#[derive(Clone, Copy)]
pub(super) struct Head {
    pub(super) offset: u64,
    pub(super) due: i64,
    pub(super) expires: i64,
}

/// The member that gets a delivery, and its limits.
struct Recipient {
    member: u64,
    link: Link,
    attachment: u64,
    max_messages: usize,
    prefetch_bytes: u64,
    lease_ms: u64,
    is_shared: bool,
}

/// The size of a delivery whose messages resemble its first.
fn expected_bytes(first: &Record, max_messages: usize, max_bytes: usize) -> usize {
    record_bytes(first).saturating_mul(max_messages).min(max_bytes)
}

pub(super) struct Round<'a, 'b> {
    group: &'a mut Dispatcher,
    cx: &'a mut Leader<'b>,
    ledger: &'b Ledger,
    records: &'a mut Records,
    next_tag: &'a mut u64,
    examined: usize,
    leased: usize,
    decoded_before: usize,
    /// Whether leases are replicated.
    is_durable: bool,
    /// Whether leases could not be logged now.
    is_suspended: bool,
    /// While suspects wait for an idle member, this one drains, and the others get the messages behind them.
    draining: Option<u64>,
}

impl<'a, 'b> Round<'a, 'b> {
    pub(super) fn new(
        group: &'a mut Dispatcher,
        cx: &'a mut Leader<'b>,
        records: &'a mut Records,
        next_tag: &'a mut u64,
    ) -> Self {
        let ledger = cx.state.of(group.id);
        let decoded_before = records.decoded_bytes;
        let is_durable = cx.env.has_features(DURABLE_LEASES);
        let is_suspended = is_durable && (cx.is_transferring() || (group.is_ordered() && cx.check_space().is_err()));
        Self {
            group,
            cx,
            ledger,
            records,
            next_tag,
            examined: 0,
            leased: 0,
            decoded_before,
            is_durable,
            is_suspended,
            draining: None,
        }
    }

    /// Returns whether it stopped at the bound of a round.
    pub(super) fn run(mut self) -> bool {
        // New messages may be the most urgent, so they are indexed first, and deliveries cannot use up their budget.
        let mut is_behind = false;
        if self.group.indexes_all() {
            self.index();
            is_behind = self.is_spent();
            (self.examined, self.decoded_before) = (0, self.records.decoded_bytes);
        }
        is_behind |= admit_due(self.group, self.cx) >= STEP_MESSAGES;
        loop {
            let before = self.examined;
            // Deliveries come first, so that a long run of delayed messages does not hold up a redelivery.
            while self.leased < STEP_LEASES && self.deliver().is_some() {}
            self.index();
            self.expire_behind_hold();
            if self.examined == before && self.group.backlog.ready.len() < MAX_INDEXED {
                self.read_skipped();
            }
            let admitted = admit_due(self.group, self.cx);
            let is_at_bound = self.is_spent() || self.leased >= STEP_LEASES || admitted >= STEP_MESSAGES;
            if is_at_bound || (self.examined == before && admitted == 0) {
                return is_behind || is_at_bound;
            }
        }
    }

    fn is_spent(&self) -> bool {
        self.examined >= STEP_MESSAGES || self.records.decoded_bytes.wrapping_sub(self.decoded_before) >= STEP_BYTES
    }

    /// The batch of a message, if this round may examine another one and it is in memory.
    fn batch(&mut self, stage: Stage, offset: u64) -> Option<Arc<Batch>> {
        if self.examined >= STEP_MESSAGES || self.group.changes.is_congested() {
            return None;
        }
        let reader = (self.group.id, stage);
        if self.is_spent() {
            self.records.cached(self.cx.now(), reader, offset)
        } else {
            self.records.batch(self.cx, reader, offset)
        }
    }

    fn index(&mut self) {
        let group = &mut *self.group;
        let limit = if group.is_ordered() { group.expansion.limit(self.cx) } else { u64::MAX };
        let end = limit.min(self.cx.stable_end());
        let cache = Records::capacity(self.cx);
        let mut ready = group.backlog.ready.len();
        let mut blocked = group.backlog.blocked.len();
        let mut run = delayed_runs::next_skippable(group, self.cx, group.backlog.indexed, end);
        loop {
            let group = &mut *self.group;
            let offset = self.ledger.next_unsettled(group.backlog.indexed);
            group.backlog.indexed = offset;
            // What is indexed should still be in the cache when it is delivered.
            let cached = (cache / 4 / group.message_bytes.max(1)).clamp(1, READY_AHEAD) as u64;
            // A held backlog must not keep later messages from becoming dead letters.
            let ahead = if group.indexes_all() || (group.held_head.next > 0 && group.has_dead_letters()) {
                MAX_INDEXED
            } else {
                cached
            };
            let is_stalled =
                ready >= MAX_INDEXED || blocked >= group.config.lookahead || group.backlog.timers() >= MAX_DELAYED;
            let is_full = is_stalled || (ready >= ahead && !group.backlog.ready.is_first_provisional());
            group.backlog.is_index_stalled = is_stalled || offset >= limit;
            group.backlog.is_index_full = is_full || offset >= limit;
            if offset >= end || is_full {
                return;
            }
            if let Some(reached) = run.take_if(|run| run.start <= offset) {
                delayed_runs::skip(&mut group.backlog, self.ledger, offset..reached.end.max(offset));
                run = delayed_runs::next_skippable(group, self.cx, group.backlog.indexed, end);
                continue;
            }
            let Some(batch) = self.batch(Stage::Index, offset) else { return };
            self.examined += 1;
            self.group.backlog.indexed = offset + 1;
            match self.place(offset, &batch) {
                Placed::Ready => ready += 1,
                Placed::Blocked => blocked += 1,
                Placed::Elsewhere => {}
            }
        }
    }

    /// Indexes the [delayed runs](delayed_runs) that were passed over.
    fn read_skipped(&mut self) {
        while let Some(offset) = self.group.backlog.unread.min()
            && self.group.backlog.timers() < MAX_DELAYED
            && let Some(batch) = self.batch(Stage::Skipped, offset)
        {
            self.examined += 1;
            debug_assert!(batch.record(offset).is_none_or(has_delay), "message {offset} of a delayed run has no delay");
            let backlog = &mut self.group.backlog;
            backlog.unread.remove(offset);
            // Its inherited lease may have ended meanwhile.
            backlog.ready.remove(offset);
            let indexed = backlog.indexed;
            self.place(offset, &batch);
            self.group.backlog.indexed = indexed;
        }
    }

    fn place(&mut self, offset: u64, batch: &Batch) -> Placed {
        let group = &mut *self.group;
        let record = batch.record(offset);
        group.arrivals.note(self.ledger, offset, batch.append_time);
        // The survey may have been here first.
        group.backlog.delayed.remove(offset);
        group.backlog.timetable.offsets.remove(offset);
        group.backlog.reach(offset, batch.append_time);
        if is_held(self.cx, offset, batch.append_time.saturating_sub(self.cx.applied.clock_offset_ms(offset))) {
            group.held_head = HeldHead { next: offset + 1, expires: None };
        }
        if let Some(record) = record.filter(|_| group.config.max_bytes.is_some()) {
            group.usage.add(offset, batch.share_of(record));
        }
        // A dead message has passed on its key, perhaps to a leased one. It counts as taken while it is being settled.
        let is_taken = group.backlog.taken.contains(offset);
        if group.backlog.dead.contains(offset) || (is_taken && self.ledger.failure(offset).is_dead()) {
            return Placed::Elsewhere;
        }
        if let Some(record) = record.filter(|_| group.indexes_all()) {
            group.backlog.ready.describe(offset, priority(record, &group.config), limited_bytes(record, &group.config));
        }
        let key = record.filter(|_| group.config.ordering == Ordering::Key).and_then(key_hash);
        // Its lease is inherited, or it was indexed before the settings changed.
        if is_taken {
            key.map(|key| group.backlog.claim_key(key, offset));
            return Placed::Elsewhere;
        }
        let Some(record) = record else {
            match batch.gap_end(offset) {
                Some(end) => group.backlog.indexed = remove_gap(group, offset..end),
                None => group.kill(self.cx, offset, Death::Malformed),
            }
            return Placed::Elsewhere;
        };
        if is_for_another(record, &group.name) {
            group.backlog.take(offset);
            group.changes.push(Decision::Skipped, offset);
            return Placed::Elsewhere;
        }
        if is_rejected(record, &group.config) {
            group.kill(self.cx, offset, Death::Overflow);
            return Placed::Elsewhere;
        }
        group.message_bytes = (group.message_bytes * 7 + record_bytes(record) + size_of::<Record>()) / 8;
        if let Some(key) = key.filter(|key| !group.backlog.claim_key(*key, offset)) {
            group.backlog.block(key, offset);
            let due = schedule(self.cx, group, record, offset, batch.append_time).not_before;
            if due > self.cx.time {
                group.backlog.timetable.insert(offset, due);
            }
            return Placed::Blocked;
        }
        if self.check_schedule(offset, record, batch.append_time).is_none() {
            return if self.group.backlog.fenced.contains(offset) { Placed::Blocked } else { Placed::Elsewhere };
        }
        self.group.backlog.ready.insert(offset);
        Placed::Ready
    }

    /// Returns the times of a message that may be delivered. Any other is delayed or held back, or dies.
    fn check_schedule(&mut self, offset: u64, record: &Record, append_time: i64) -> Option<Head> {
        let Dispatcher { expansion, backlog, .. } = &mut *self.group;
        if !expansion.is_settled() && backlog.key_of(offset).is_some_and(|key| expansion.holds(self.cx, offset, key)) {
            backlog.fence(offset);
            return None;
        }
        let schedule = schedule(self.cx, self.group, record, offset, append_time);
        let failure = self.ledger.failure(offset);
        let backlog = &mut self.group.backlog;
        let joins_later = schedule.not_before > append_time && schedule.not_before <= schedule.expires;
        if joins_later && !backlog.ready.is_late(offset) && failure.count == 0 && !backlog.returned.contains(offset) {
            backlog.schedule(offset, schedule.not_before);
            return None;
        }
        let arrival = append_time.max(schedule.not_before);
        let due = schedule.not_before.max(failure.retry_at);
        let is_exhausted =
            self.group.is_exhausted(failure) || moved::is_exhausted(self.cx, &self.group.config, record, failure);
        let is_expired = schedule.expires <= self.cx.time
            && !(schedule.expires >= arrival && due <= self.cx.time && self.offer(offset, arrival));
        if offset < self.group.reservations.withheld_below() {
            let grace_ms = self.cx.env.node.limits.silence_grace_ms();
            self.group.backlog.delay(offset, self.cx.time.saturating_add_unsigned(grace_ms));
        } else if (is_exhausted || is_expired) && !self.cx.env.may_delete() {
            // A stale view may have fewer attempts or a shorter time to live.
            self.group.backlog.delay(offset, self.cx.time.saturating_add(EXPIRY_RECHECK_MS));
        } else if is_exhausted {
            self.group.kill(self.cx, offset, Death::MaxAttempts);
        } else if is_expired {
            self.group.kill(self.cx, offset, Death::Expired);
        } else if due > self.cx.time {
            self.group.backlog.delay(offset, due.min(schedule.expires));
        } else {
            return Some(Head { offset, due: due.max(append_time), expires: schedule.expires });
        }
        None
    }

    /// See [`HeldHead`].
    fn expire_behind_hold(&mut self) {
        if self.group.held_head.next == 0 || !self.cx.env.holds_retention(self.cx.id.topic) {
            self.group.held_head = HeldHead::default();
            return;
        }
        self.group.held_head.expires.take_if(|time| *time <= self.cx.time);
        while self.group.held_head.expires.is_none() && !self.is_spent() {
            let offset = self.ledger.next_unsettled(self.group.held_head.next.max(self.group.backlog.start));
            // Without a current view, an expired message would be postponed and passed over.
            if offset >= self.group.backlog.indexed || !self.cx.env.may_delete() {
                let recheck = self.cx.time.saturating_add(EXPIRY_RECHECK_MS);
                self.group.held_head.expires = (offset < self.group.backlog.indexed).then_some(recheck);
                return;
            }
            let mut expires = None;
            if self.group.backlog.ready.contains(offset) || self.group.backlog.delayed.contains(offset) {
                let Some(batch) = self.batch(Stage::Hold, offset) else { return };
                expires = batch.record(offset).and_then(|record| self.next_expiry(offset, record, batch.append_time));
            }
            self.examined += 1;
            self.group.held_head = HeldHead { next: offset + u64::from(expires.is_none()), expires };
        }
    }

    /// Lets a ready message die if it has expired. Returns when to check it again, if it remains and can expire.
    fn next_expiry(&mut self, offset: u64, record: &Record, append_time: i64) -> Option<i64> {
        if self.group.backlog.ready.contains(offset) {
            self.check_schedule(offset, record, append_time);
        }
        match schedule(self.cx, self.group, record, offset, append_time).expires {
            expires if expires == i64::MAX || self.group.backlog.taken.contains(offset) => None,
            expires if expires > self.cx.time => Some(expires),
            _ => Some(self.cx.time.saturating_add(EXPIRY_RECHECK_MS)),
        }
    }

    /// Whether an expired message stays ready, because it has just arrived and a worker can take it. Otherwise a time
    /// to live below the commit latency would lose every message.
    fn offer(&mut self, offset: u64, arrival: i64) -> bool {
        let backlog = &self.group.backlog;
        // A message is not ready yet while it is being indexed. A delayed one is first examined at the head.
        let has_waited =
            backlog.ready.contains(offset) && !backlog.offered.contains(offset) && !backlog.ready.is_late(offset);
        let is_offered = self.cx.time.saturating_sub(arrival) < ARRIVAL_MS
            && !has_waited
            && !backlog.returned.contains(offset)
            && self.group.has_taker();
        if is_offered {
            self.group.backlog.offered.insert(offset);
        }
        is_offered
    }

    fn plan_isolation(&mut self) {
        let Dispatcher { backlog, members, config, is_paused, .. } = &mut *self.group;
        self.draining = None;
        if !backlog.isolation.messages.is_empty()
            && !*is_paused
            && backlog.ready.first().is_some_and(|first| backlog.isolation.messages.contains(first))
            && let Some(member) = members.least_busy()
        {
            backlog.isolation.start(self.cx.now());
            // An exclusive group keeps its order.
            self.draining = (!config.exclusive && members.next(false, true, None).is_none()).then_some(member);
        }
    }

    fn first_ready(&self) -> Option<u64> {
        let backlog = &self.group.backlog;
        match self.draining {
            _ if backlog.awaits_index(|| self.cx.stable_end()) => None,
            Some(_) => backlog.ready.first_except(&backlog.isolation.messages),
            None => backlog.ready.first(),
        }
    }

    /// The first ready message that is due and has not expired.
    fn head(&mut self) -> Option<(u64, Arc<Batch>)> {
        loop {
            let offset = self.first_ready()?;
            let batch = self.batch(Stage::Delivery, offset)?;
            match batch.record(offset) {
                None if batch.gap_end(offset).is_some() => {
                    self.group.backlog.take(offset);
                    self.group.changes.push(Decision::Skipped, offset);
                }
                None => self.group.kill(self.cx, offset, Death::Malformed),
                Some(record) => {
                    if let Some(head) = self.check_schedule(offset, record, batch.append_time) {
                        self.group.head = Some(head);
                        return Some((offset, batch));
                    }
                }
            }
            self.examined += 1;
        }
    }

    /// The member that may have this message.
    fn recipient(&self, offset: u64) -> Option<Recipient> {
        let group = &*self.group;
        let numbers = if self.is_durable { group.fencing.available() } else { usize::MAX };
        let keeps_order = group.reservations.is_pausing()
            || (group.config.exclusive && group.reservations.withheld_below() > 0)
            || group.returns.is_pending(&group.changes)
            || group.is_ranking(self.cx);
        let is_beyond = !group.horizon.allows(group.backlog.ready.priority(offset), offset);
        if group.is_paused || self.is_suspended || keeps_order || numbers == 0 || is_beyond {
            return None;
        }
        let alone = group.backlog.isolation.messages.contains(offset);
        let (id, member, candidates) = group.members.next(group.config.exclusive, alone, self.draining)?;
        // Neither its reservation nor its settles could be logged.
        if member.contact.is_some() && self.cx.check_space().is_err() {
            return None;
        }
        let is_single = alone || needs_own_delivery(&group.config, self.ledger.failure(offset).count);
        if is_single && member.pull().holds_others {
            return None;
        }
        let (messages, bytes) = member.capacity();
        let share = if is_single { 1 } else { (group.backlog.ready.len() as usize).div_ceil(candidates) };
        Some(Recipient {
            member: id,
            link: member.link,
            attachment: member.attachment,
            max_messages: messages.min(share).min(numbers),
            prefetch_bytes: bytes,
            lease_ms: member.lease_ms().unwrap_or(group.config.lease_ms),
            is_shared: member.pull().is_shared,
        })
    }

    /// The size above which this message is delivered compressed. One that fits every client's frame only as it was
    /// published is compressed again, even if the topic would take it uncompressed.
    fn max_uncompressed_bytes(&self, batch: &Batch, offset: u64) -> Option<u64> {
        let record = batch.record(offset)?;
        let max = self.cx.topic.config.max_batch_bytes;
        let common = self.cx.env.node.limits.common_frame_bytes().saturating_sub(FRAMING_BYTES);
        let needs_compression = record_bytes(record) > common as usize && batch.share_of(record) <= common;
        Some(if needs_compression { max.min(u64::from(common)) } else { max })
    }

    /// Makes one delivery. `None`: there is no message or no recipient.
    fn deliver(&mut self) -> Option<()> {
        self.plan_isolation();
        let first = self.first_ready()?;
        self.group.members.stagger(self.cx.id.partition);
        let is_checked = self.group.head.is_some_and(|head| head.offset == first && head.expires > self.cx.time);
        if is_checked && self.recipient(first).is_none() {
            return None;
        }
        let (first, batch) = self.head()?;
        let Recipient { member, link, attachment, max_messages, prefetch_bytes, lease_ms, is_shared } =
            self.recipient(first)?;
        let (expansions, fence) = expansions_before(self.cx, first);
        let (max_messages, max_bytes) = match link {
            Link::Waiting { max_bytes, .. } => (max_messages, max_bytes),
            _ => (max_messages.min(STEP_LEASES), self.cx.env.node.limits.delivery_bytes as usize),
        };
        let append_time = batch.append_time;
        let alone = self.group.backlog.isolation.messages.contains(first);
        let mut builder = builder_for(batch.record(first)?, self.max_uncompressed_bytes(&batch, first)?);
        builder.reserve(expected_bytes(batch.record(first)?, max_messages, max_bytes.min(prefetch_bytes as usize)));
        let first_tag = *self.next_tag;
        let is_last_attempt = needs_own_delivery(&self.group.config, self.ledger.failure(first).count);
        let is_isolated = alone || is_last_attempt;
        let mut leases =
            proto::Leases { first_tag, lease_ms: lease_ms as u32, is_isolated, ..proto::Leases::default() };
        let mut granted = Vec::new();
        let mut bytes = 0;
        let mut next = Some((first, batch));
        while let Some((offset, batch)) = next
            && let Some(record) = batch.record(offset)
        {
            let size = record_bytes(record);
            let group = &mut *self.group;
            let priority = group.backlog.ready.priority(offset);
            let failures = self.ledger.failure(offset).count;
            // The fencing numbers of a delivery share their count of expansions. A lower priority may be older.
            let fits = group.horizon.allows(priority, offset)
                && offset < fence
                && (offset >= first || expansions_before(self.cx, offset).0 == expansions)
                && bytes + size <= max_bytes
                && !group.backlog.isolation.messages.contains(offset)
                && !needs_own_delivery(&group.config, failures);
            if !(granted.is_empty() || fits) || builder.push(record).is_err() {
                break;
            }
            // If it returns with a failure, it has to be checked again.
            group.head = None;
            leases.offsets.push(offset);
            leases.append_timed.extend((is_shared && batch.is_append_timed).then_some(offset));
            leases.attempts.push(failures.saturating_add(1));
            let is_inherited = group.horizon.delivering(priority, offset);
            leases.redelivered.push(is_inherited || failures > 0 || group.backlog.returned.contains(offset));
            group.backlog.take(offset);
            granted.push((offset, size as u32));
            (bytes, self.examined) = (bytes + size, self.examined + 1);
            next = if granted.len() < max_messages && (bytes as u64) < prefetch_bytes { self.head() } else { None };
        }
        if granted.is_empty() {
            // Encoded again, it would exceed the size of any batch.
            self.group.kill(self.cx, first, Death::Malformed);
            return Some(());
        }
        if alone {
            self.group.backlog.isolation.start(self.cx.now());
        }
        *self.next_tag += granted.len() as u64;
        self.leased += granted.len();
        let is_idle = self.group.members.held(member).0 == 0;
        if is_last_attempt {
            self.group.backlog.isolation.starting_last_attempt(first, is_idle);
        }
        // An idle worker sends no Extend.
        if is_idle {
            self.group.members.heard_from(self.cx.env, member, None);
        }
        super::totals::count_delivery(&mut self.group.members, member, &leases);
        self.group.members.grant(member, first_tag, &granted, (self.cx.now().plus_ms(lease_ms), alone));
        if self.is_durable {
            leases.first_fencing = self.group.fencing.take(expansions, granted.len());
            if leases.attempts.iter().any(|attempt| *attempt > 1) {
                leases.announce = leases.offsets.iter().map(|offset| self.ledger.failure(*offset).was_lost).collect();
            }
        }
        let ready = if matches!(link, Link::Waiting { .. }) {
            gauges(self.group, self.cx.state, self.cx.applied).ready
        } else {
            0
        };
        self.dispatch(PendingDelivery {
            member,
            link,
            attachment,
            leases,
            batch: builder.build(None),
            append_time,
            ready,
        });
        Some(())
    }

    fn dispatch(&mut self, delivery: PendingDelivery) {
        let group = &mut *self.group;
        if group.config.exclusive {
            group.members.activate(delivery.member);
        }
        let is_unreserved = !group.is_ordered()
            && group.members.contact(delivery.member).is_some()
            && self.cx.env.has_features(LEASE_RESERVATIONS)
            && !group.reservations.cover(self.cx.now(), &mut group.changes, &delivery);
        // Until the end of a message's logged lease is committed, the next leader would revive that lease.
        let is_logging = group.lease_log.is_uncommitted(&group.changes);
        let replaces = |offset: &u64| {
            self.ledger.leases.get(offset).is_some() || (is_logging && group.backlog.returned.contains(*offset))
        };
        let waits = group.is_ordered() || is_unreserved || group.lease_log.is_withdrawing(&group.changes);
        if self.is_durable && (waits || delivery.leases.offsets.iter().any(replaces)) {
            return group.lease_log.hold((&mut group.members, &mut group.changes), delivery);
        }
        if self.is_durable {
            group.lease_log.log_later(self.cx.now(), &delivery);
        }
        delivery.send(self.cx, &group.members);
    }
}

enum Placed {
    Ready,
    Blocked,
    Elsewhere,
}
