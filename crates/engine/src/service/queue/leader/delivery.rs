//! One round of a work group: messages are indexed in log order, and ready ones are leased, lowest offset first.

use std::sync::Arc;

use lockgate_catalog::TopicKind;
use lockgate_catalog::settings::Ordering;
use lockgate_wire::batch::Record;
use lockgate_wire::proto;

use super::changes::Decision;
use super::dispatcher::Dispatcher;
use super::members::Link;
use super::message::{builder_for, is_for_another, key_hash, record_bytes, schedule};
use super::records::{Batch, Records, Stage};
use crate::api::{Delivery, Reply, Response};
use crate::service::leader::Leader;
use crate::service::queue::state::{Death, Ledger};

/// The messages that one round examines for a group, and the bytes that it decodes.
pub(super) const STEP_MESSAGES: usize = 8_192;
const STEP_BYTES: usize = 4 << 20;
/// Ready messages at which indexing pauses. Up to this backlog, the count of delayed messages is exact.
const READY_AHEAD: usize = 10_000;
/// Delayed messages at which indexing pauses, at about 20 bytes each.
const MAX_DELAYED: usize = 50_000_000;

pub(super) struct Round<'a, 'b> {
    group: &'a mut Dispatcher,
    cx: &'a mut Leader<'b>,
    ledger: &'b Ledger,
    records: &'a mut Records,
    next_tag: &'a mut u64,
    examined: usize,
    decoded_before: usize,
}

impl<'a, 'b> Round<'a, 'b> {
    pub(super) fn new(
        group: &'a mut Dispatcher,
        cx: &'a mut Leader<'b>,
        records: &'a mut Records,
        next_tag: &'a mut u64,
    ) -> Self {
        let (ledger, decoded_before) = (cx.state.work.of(group.id), records.decoded_bytes);
        Self { group, cx, ledger, records, next_tag, examined: 0, decoded_before }
    }

    /// Returns whether it stopped at the bound of a round.
    pub(super) fn run(mut self) -> bool {
        loop {
            let before = self.examined;
            // Deliveries come first, so that a long run of delayed messages does not hold up a redelivery.
            while self.deliver().is_some() {}
            self.index();
            if self.is_spent() || self.examined == before {
                return self.is_spent();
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
        let (end, cache) = (limit.min(self.cx.end()), Records::capacity(self.cx.env));
        let (mut ready, mut blocked) = (group.backlog.ready.len(), group.backlog.blocked.len());
        loop {
            let group = &mut *self.group;
            let offset = self.ledger.next_unsettled(group.backlog.indexed);
            group.backlog.indexed = offset;
            // What is indexed should still be in the cache when it is delivered.
            let ahead = (cache / 4 / group.message_bytes.max(1)).clamp(1, READY_AHEAD) as u64;
            let is_full = ready >= ahead || blocked >= group.config.lookahead || group.backlog.timers() >= MAX_DELAYED;
            if offset >= end || is_full {
                return;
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

    fn place(&mut self, offset: u64, batch: &Batch) -> Placed {
        let group = &mut *self.group;
        if group.backlog.dead.contains(offset) {
            return Placed::Elsewhere;
        }
        let record = batch.record(offset);
        let key = record.filter(|_| group.config.ordering == Ordering::Key).and_then(key_hash);
        // It was indexed before the settings changed.
        if group.backlog.taken.contains(offset) {
            key.map(|key| group.backlog.claim_key(key, offset));
            return Placed::Elsewhere;
        }
        let Some(record) = record else {
            group.kill(self.cx, offset, Death::Malformed);
            return Placed::Elsewhere;
        };
        if is_for_another(record, &group.name) {
            group.backlog.take(offset);
            group.changes.push(Decision::Skipped, offset);
            return Placed::Elsewhere;
        }
        group.message_bytes = (group.message_bytes * 7 + record_bytes(record) + size_of::<Record>()) / 8;
        if let Some(key) = key.filter(|key| !group.backlog.claim_key(*key, offset)) {
            group.backlog.block(key, offset);
            return Placed::Blocked;
        }
        if self.check_schedule(offset, record, batch.append_time).is_none() {
            return Placed::Elsewhere;
        }
        self.group.backlog.ready.insert(offset);
        Placed::Ready
    }

    /// Returns the expiry of a message that is due. Any other is delayed, or dies.
    fn check_schedule(&mut self, offset: u64, record: &Record, append_time: i64) -> Option<i64> {
        let arrival = (append_time, self.cx.state.stream.clock_offsets.at(offset));
        let schedule = schedule(record, arrival, (&self.group.config, self.cx.topic.kind == TopicKind::Queue));
        let due = schedule.not_before.max(self.ledger.failure(offset).retry_at);
        if schedule.expires <= self.cx.time {
            self.group.kill(self.cx, offset, Death::Expired);
        } else if due > self.cx.time {
            self.group.backlog.delay(offset, due.min(schedule.expires));
        } else {
            return Some(schedule.expires);
        }
        None
    }

    /// The first ready message that is due and has not expired.
    fn head(&mut self) -> Option<(u64, Arc<Batch>)> {
        loop {
            let offset = self.group.backlog.ready.min()?;
            let batch = self.batch(Stage::Delivery, offset)?;
            match batch.record(offset) {
                None => self.group.kill(self.cx, offset, Death::Malformed),
                Some(record) => {
                    if let Some(expires) = self.check_schedule(offset, record, batch.append_time) {
                        self.group.head = Some((offset, expires));
                        return Some((offset, batch));
                    }
                }
            }
            self.examined += 1;
        }
    }

    /// The member that may have this message, with the messages and bytes that it gets at most.
    fn recipient(&self, offset: u64) -> Option<(u64, Link, usize, u64)> {
        let group = &*self.group;
        if group.is_paused || offset >= group.horizon.limit {
            return None;
        }
        let alone = group.backlog.isolated.contains(offset);
        let (id, member, candidates) = group.members.next(group.config.exclusive, alone)?;
        let (messages, bytes) = member.capacity();
        let share = if alone { 1 } else { (group.backlog.ready.len() as usize).div_ceil(candidates) };
        Some((id, member.link, messages.min(share), bytes))
    }

    /// Makes one delivery. `None`: there is no message or no recipient.
    fn deliver(&mut self) -> Option<()> {
        let first = self.group.backlog.ready.min()?;
        let is_checked = self.group.head.is_some_and(|(offset, expires)| offset == first && expires > self.cx.time);
        if is_checked && self.recipient(first).is_none() {
            return None;
        }
        let (first, batch) = self.head()?;
        let (member, link, max_messages, prefetch_bytes) = self.recipient(first)?;
        let max_bytes = match link {
            Link::Waiting { max_bytes, .. } => max_bytes,
            _ => self.cx.env.node.limits.delivery_bytes as usize,
        };
        let (append_time, alone) = (batch.append_time, self.group.backlog.isolated.contains(first));
        let mut builder = builder_for(batch.record(first)?, self.cx.topic.config.max_batch_bytes);
        let (first_tag, lease_ms) = (*self.next_tag, self.group.config.lease_ms);
        let mut leases = proto::Leases { first_tag, lease_ms: lease_ms as u32, ..proto::Leases::default() };
        let (mut granted, mut bytes, mut next) = (Vec::new(), 0, Some((first, batch)));
        while let Some((offset, batch)) = next
            && let Some(record) = batch.record(offset)
        {
            let (size, group) = (record_bytes(record), &mut *self.group);
            let fits =
                offset < group.horizon.limit && bytes + size <= max_bytes && !group.backlog.isolated.contains(offset);
            if !(granted.is_empty() || fits) || builder.push(record).is_err() {
                break;
            }
            let failures = self.ledger.failure(offset).count;
            leases.offsets.push(offset);
            leases.attempts.push(failures.saturating_add(1));
            leases
                .redelivered
                .push(offset < group.horizon.inherited || failures > 0 || group.backlog.returned.contains(offset));
            group.backlog.take(offset);
            group.horizon.delivering(offset);
            granted.push((offset, size as u32));
            (bytes, self.examined) = (bytes + size, self.examined + 1);
            next = if granted.len() < max_messages && (bytes as u64) < prefetch_bytes { self.head() } else { None };
        }
        if granted.is_empty() {
            // Encoded again, it would exceed the size of any batch.
            self.group.kill(self.cx, first, Death::Malformed);
            return Some(());
        }
        *self.next_tag += granted.len() as u64;
        self.group.members.grant(member, first_tag, &granted, (self.cx.now().plus_ms(lease_ms), alone));
        self.send(link, leases, builder.build(None), append_time);
        Some(())
    }

    fn send(&mut self, link: Link, leases: proto::Leases, batch: bytes::Bytes, append_time: i64) {
        let metrics = &mut self.cx.outbox.metrics;
        metrics.work.deliveries += leases.offsets.len() as u64;
        metrics.work.redeliveries += leases.redelivered.iter().filter(|is| **is).count() as u64;
        metrics.delivered_records += leases.offsets.len() as u64;
        metrics.delivered_bytes += batch.len() as u64;
        match link {
            Link::Subscribed { subscription: (session, subscription), .. } => {
                let body = proto::Deliver {
                    subscription_id: subscription.0,
                    next_offset: *self.next_tag,
                    high_watermark: self.cx.end(),
                    append_time_ms: vec![append_time],
                    partitioning_version: self.cx.topic.partitioning_version,
                    leases: Some(leases),
                };
                self.cx
                    .outbox
                    .replies
                    .push_back(Reply::Deliver { session, delivery: Delivery { body, payload: vec![batch] } });
            }
            Link::Waiting { origin, .. } => {
                self.cx.outbox.respond(origin, Response::Lease(proto::LeaseOk { leases: Some(leases) }, vec![batch]));
            }
            Link::None | Link::Dormant(_) => self.cx.outbox.bug("a member without a link was given a delivery"),
        }
    }
}

enum Placed {
    Ready,
    Blocked,
    Elsewhere,
}
