//! One partition's leases: the buffered messages, and those that the application holds.
//!
//! A lease is timed from its earliest possible start, so a delay in transit never makes it seem longer.

use std::collections::{BTreeMap, VecDeque};

use lockgate_wire::{MonoTime, Offset};

use super::contact::Contact;
use super::settles::{Entry, Operation, Settles, Waiter};
use super::{Leased, SettleId};
use crate::core::context::Context;
use crate::work::SettleError;

/// Buffered messages are requeued after this fraction of their lease, because an expiry would count as a failure.
const REQUEUE_DIVISOR: u64 = 2;
/// A delivery that may have taken this fraction of its lease is confirmed before it is handed out.
const LATE_DIVISOR: u64 = 3;
/// A message that was buffered for more than this fraction of its lease gets a full lease when it is handed out.
const REFRESH_DIVISOR: u64 = 10;
/// Automatic extension renews a lease after this fraction of it, which leaves time for a second attempt.
const RENEW_DIVISOR: u64 = 3;
/// The longest interval between renewals, which also show that a message was cancelled.
const RENEW_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Buffered {
    pub(super) message: Leased,
    pub(super) received: MonoTime,
    leased_at: MonoTime,
    is_confirmed: bool,
}

#[derive(Debug)]
struct Held {
    tag: u64,
    lease_ms: u32,
    /// `None` without automatic extension, or after its limit.
    renew_at: Option<MonoTime>,
    renew_until: MonoTime,
    /// The end of the last lease that the broker has confirmed.
    expires: MonoTime,
    /// The end of the last lease that the application has requested.
    requested: MonoTime,
    /// An extension has succeeded since the last interruption, so the lease is replicated.
    is_confirmed: bool,
    /// The application waits for the end of the lease.
    watcher: Option<SettleId>,
}

impl Held {
    /// Whether the confirmed lease lasts as long as the application has requested, to the millisecond.
    fn is_request_granted(&self) -> bool {
        self.requested.ms_since(self.expires) == 0
    }

    /// Extends the lease to the end that it already has.
    fn check(&self, context: &mut Context, settles: &mut Settles, offset: Offset) {
        if let Ok(lease_ms @ 1..) = u32::try_from(self.requested.max(self.expires).ms_since(context.now.mono)) {
            settles.push(
                context,
                Operation::Extend { lease_ms },
                Entry { tag: self.tag, offset, waiter: Waiter::None },
            );
        }
    }

    fn notify(&mut self, context: &mut Context) {
        context.settled.extend(self.watcher.take().map(|id| (id, Err(SettleError::LeaseLost))));
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// In tag order.
    buffer: VecDeque<Buffered>,
    held: BTreeMap<Offset, Held>,
    /// No renewal is due before this time.
    next_renewal: Option<MonoTime>,
    /// No watched lease expires before this time.
    next_expiry: Option<MonoTime>,
    pub(super) contact: Contact,
    /// The buffer is held back until the broker has confirmed this many more leases.
    unverified: usize,
}

impl Buffered {
    fn entry(&self, waiter: Waiter) -> Entry {
        Entry { tag: self.message.tag, offset: self.message.record.offset, waiter }
    }

    fn requeue_at(&self) -> MonoTime {
        let lease_ms = u64::from(self.message.lease_ms);
        self.received.plus_ms((lease_ms / REQUEUE_DIVISOR).max(1)).min(self.leased_at.plus_ms(lease_ms))
    }

    fn extend(&self, context: &mut Context, settles: &mut Settles, waiter: Waiter) {
        settles.push(context, Operation::Extend { lease_ms: self.message.lease_ms }, self.entry(waiter));
    }
}

impl Leases {
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn held(&self) -> usize {
        self.held.len()
    }

    pub(super) fn buffered_since(&self) -> Option<MonoTime> {
        self.buffer.front().map(|oldest| oldest.received)
    }

    /// Drops all but the first `kept` buffered messages, and returns the first dropped tag.
    pub(super) fn truncate(&mut self, kept: usize) -> Option<u64> {
        let tag = self.buffer.get(kept)?.message.tag;
        self.buffer.truncate(kept);
        Some(tag)
    }

    pub(super) fn watch(&mut self, context: &mut Context, message: &Leased, id: SettleId) {
        let Some(held) = self.held.get_mut(&message.record.offset).filter(|held| held.tag == message.tag) else {
            return context.settled.push_back((id, Err(SettleError::LeaseLost)));
        };
        held.watcher = Some(id);
        if held.expires.min(self.contact.safe_until()) <= context.now.mono {
            return held.notify(context);
        }
        self.next_expiry = Some(held.expires.min(self.next_expiry.unwrap_or(held.expires)));
    }

    /// The broker has confirmed an extension.
    pub(super) fn extended(
        &mut self,
        context: &mut Context,
        settles: &mut Settles,
        sent_at: MonoTime,
        entry: &Entry,
        lease_ms: u32,
    ) {
        if let Some(held) = self.held.get_mut(&entry.offset).filter(|held| held.tag == entry.tag) {
            let was_granted = held.is_request_granted();
            held.expires = sent_at.plus_ms(lease_ms.into());
            // Extensions are retried separately, so an older one can undo the application's latest.
            if was_granted && !held.is_request_granted() {
                held.check(context, settles, entry.offset);
            }
            held.is_confirmed = true;
            self.next_expiry = self.next_expiry.map(|next| next.min(held.expires));
        } else if let Ok(at) = self.buffer.binary_search_by_key(&entry.tag, |buffered| buffered.message.tag) {
            (self.buffer[at].leased_at, self.buffer[at].is_confirmed) = (sent_at, true);
        }
    }

    /// The lowest tag that the worker relies on, although the leader may not know it.
    pub(super) fn first_unconfirmed(&self, now: MonoTime) -> Option<u64> {
        let held = self.held.values().filter(|held| !held.is_confirmed && held.expires > now).map(|held| held.tag);
        held.chain(self.buffer.iter().find(|one| !one.is_confirmed).map(|one| one.message.tag)).min()
    }

    /// An older leader without disk space confirms leases that it has not replicated.
    pub(super) fn interrupted(&mut self) {
        self.held.values_mut().for_each(|held| held.is_confirmed = false);
        self.buffer.iter_mut().for_each(|buffered| buffered.is_confirmed = false);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.buffer.is_empty()
    }

    /// No watcher has to be notified before this time.
    pub(super) fn next_expiry(&self) -> Option<MonoTime> {
        self.next_expiry.map(|at| at.min(self.contact.safe_until()))
    }

    /// Notifies the watchers of leases that another worker may get now.
    pub(super) fn expire(&mut self, context: &mut Context) {
        let now = context.now.mono;
        if self.next_expiry().is_some_and(|at| at <= now) {
            let safe_until = self.contact.safe_until();
            self.held
                .values_mut()
                .filter(|held| held.expires.min(safe_until) <= now)
                .for_each(|held| held.notify(context));
            self.next_expiry = self.held.values().filter(|held| held.watcher.is_some()).map(|held| held.expires).min();
        }
    }

    pub(super) fn has_available(&self) -> bool {
        !self.buffer.is_empty() && self.unverified == 0
    }

    /// When [`tick`](Self::tick) has something to do.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let requeue = self.requeue_at();
        let probe = (!self.is_empty()).then(|| self.contact.next_probe());
        requeue.into_iter().chain(self.next_renewal).chain(probe).min()
    }

    /// Buffers a delivery, except for redeliveries of messages whose ack is pending.
    pub(super) fn add(
        &mut self,
        context: &mut Context,
        settles: &mut Settles,
        mut messages: Vec<Leased>,
        leased_at: MonoTime,
    ) {
        let again = messages.iter().filter(|message| message.redelivered);
        let mut again: BTreeMap<Offset, u64> = again.map(|message| (message.record.offset, message.tag)).collect();
        if !again.is_empty() {
            settles.repeat_acks(context, &mut again);
            messages.retain(|message| !message.redelivered || again.contains_key(&message.record.offset));
            for offset in again.keys() {
                self.held.remove(offset).iter_mut().for_each(|held| held.notify(context));
            }
        }
        let received = context.now.mono;
        let (age_ms, is_stale) = (received.ms_since(leased_at), self.contact.is_stale(received));
        for message in messages {
            let buffered = Buffered { message, received, leased_at, is_confirmed: false };
            // Another worker may have it by now.
            if is_stale || age_ms > u64::from(buffered.message.lease_ms) / LATE_DIVISOR {
                buffered.extend(context, settles, Waiter::Verification);
                self.unverified += 1;
            }
            self.buffer.push_back(buffered);
        }
    }

    /// Hands out the oldest message. Its lease is renewed for `extend_for_ms`, if that is set.
    pub(super) fn take(
        &mut self,
        context: &mut Context,
        settles: &mut Settles,
        extend_for_ms: Option<u64>,
    ) -> Option<Leased> {
        self.requeue_if_due(context, settles);
        let buffered = self.buffer.pop_front()?;
        let now = context.now.mono;
        let mut leased_at = buffered.leased_at;
        if now.ms_since(leased_at) > u64::from(buffered.message.lease_ms) / REFRESH_DIVISOR {
            buffered.extend(context, settles, Waiter::None);
            leased_at = now;
        }
        let Leased { tag, lease_ms, .. } = buffered.message;
        let renew_at = extend_for_ms.map(|_| leased_at.plus_ms(renewal_ms(lease_ms)));
        let renew_until = now.plus_ms(extend_for_ms.unwrap_or(0));
        self.held.insert(
            buffered.message.record.offset,
            Held {
                tag,
                lease_ms,
                renew_at,
                renew_until,
                expires: buffered.leased_at.plus_ms(lease_ms.into()),
                is_confirmed: buffered.is_confirmed,
                requested: leased_at.plus_ms(lease_ms.into()),
                watcher: None,
            },
        );
        self.next_renewal = self.next_renewal.into_iter().chain(renew_at).min();
        Some(buffered.message)
    }

    /// Queues an operation of the application.
    pub(super) fn apply(&mut self, context: &mut Context, settles: &mut Settles, operation: Operation, entry: Entry) {
        let mut tag = entry.tag;
        match (self.held.get_mut(&entry.offset).filter(|held| held.tag == tag), &operation) {
            (Some(held), &Operation::Extend { lease_ms }) => {
                held.requested = context.now.mono.plus_ms(lease_ms.into());
                // The next renewal leaves the usual margin, whether this lease is shorter or longer.
                let margin = u64::from(held.lease_ms.min(lease_ms)) * (RENEW_DIVISOR - 1) / RENEW_DIVISOR;
                held.renew_at = held.renew_at.map(|_| context.now.mono.plus_ms(u64::from(lease_ms) - margin));
                self.next_renewal = self.next_renewal.into_iter().chain(held.renew_at).min();
            }
            (Some(_), _) => {
                self.held.remove(&entry.offset).iter_mut().for_each(|held| held.notify(context));
            }
            // The lease is lost, but the work is done: a buffered redelivery is acknowledged in its place.
            (None, Operation::Ack) => {
                let at = self.buffer.iter().position(|buffered| buffered.message.record.offset == entry.offset);
                tag = at.and_then(|at| self.buffer.remove(at)).map_or(tag, |buffered| buffered.message.tag);
            }
            (None, _) => {}
        }
        settles.push(context, operation, Entry { tag, ..entry });
    }

    /// Requeues old buffered messages, renews the held leases that are due, and repeats failed checks below a tag.
    pub(super) fn tick(&mut self, context: &mut Context, settles: &mut Settles, unchecked_below: u64) {
        self.requeue_if_due(context, settles);
        let now = context.now.mono;
        if self.contact.next_probe() <= now {
            self.probe(context, settles);
            for (offset, held) in self.held.iter().filter(|(_, held)| !held.is_confirmed && held.tag < unchecked_below)
            {
                held.check(context, settles, *offset);
            }
        }
        if self.next_renewal.is_none_or(|at| at > now) {
            return;
        }
        for (offset, held) in &mut self.held {
            let interval = renewal_ms(held.lease_ms);
            // Renewing a little early lets many leases share one request and one scan.
            if held.renew_at.is_some_and(|at| at <= now.plus_ms(interval / 2)) {
                held.renew_at = (now < held.renew_until).then(|| now.plus_ms(interval));
                if held.renew_at.is_some() {
                    let entry = Entry { tag: held.tag, offset: *offset, waiter: Waiter::None };
                    settles.push(context, Operation::Extend { lease_ms: held.lease_ms }, entry);
                }
            }
        }
        self.next_renewal = self.held.values().filter_map(|held| held.renew_at).min();
    }

    fn probe(&mut self, context: &mut Context, settles: &mut Settles) {
        if !self.is_empty() {
            self.contact.probed(context.now.mono);
            settles.probe(context);
        }
    }

    /// On a slow link, a requeue during each verification would never let a job start.
    fn requeue_at(&self) -> Option<MonoTime> {
        self.buffer.front().filter(|_| self.unverified == 0).map(Buffered::requeue_at)
    }

    /// The whole buffer goes back at once, so that no message overtakes an earlier one.
    fn requeue_if_due(&mut self, context: &mut Context, settles: &mut Settles) {
        if self.requeue_at().is_some_and(|at| at <= context.now.mono) {
            self.requeue_buffer(context, settles);
        }
    }

    pub(super) fn requeue_buffer(&mut self, context: &mut Context, settles: &mut Settles) {
        for buffered in self.buffer.drain(..) {
            settles.push(context, Operation::Requeue, buffered.entry(Waiter::None));
        }
    }

    /// Asks the broker which buffered leases still exist. A session can be resumed although they do not, for example
    /// at a gateway whose owner has failed.
    pub(super) fn verify(&mut self, context: &mut Context, settles: &mut Settles) {
        self.requeue_if_due(context, settles);
        self.probe(context, settles);
        // Held leases are renewed at once, unless that would shorten one that the application has extended.
        let now = context.now.mono;
        for held in self.held.values_mut().filter(|held| held.expires <= now.plus_ms(held.lease_ms.into())) {
            held.renew_at = held.renew_at.map(|_| now);
            self.next_renewal = Some(now);
        }
        for (offset, held) in self.held.iter().filter(|(_, held)| held.renew_at != Some(now)) {
            held.check(context, settles, *offset);
        }
        self.unverified += self.buffer.len();
        self.buffer.iter().for_each(|buffered| buffered.extend(context, settles, Waiter::Verification));
    }

    pub(super) fn verified(&mut self, now: MonoTime) {
        self.unverified -= 1;
        if self.unverified == 0 {
            let is_overdue = |one: &&mut Buffered| one.is_confirmed && one.requeue_at() <= now;
            self.buffer.iter_mut().filter(is_overdue).for_each(|one| one.received = now);
        }
    }

    /// Forgets a lease that the broker reported as stale.
    pub(super) fn forget(&mut self, context: &mut Context, entry: &Entry) {
        if self.held.get(&entry.offset).is_some_and(|held| held.tag == entry.tag) {
            self.held.remove(&entry.offset).iter_mut().for_each(|held| held.notify(context));
        } else if let Ok(at) = self.buffer.binary_search_by_key(&entry.tag, |buffered| buffered.message.tag) {
            self.buffer.remove(at);
        }
    }

    pub(super) fn forget_all(&mut self, context: &mut Context) {
        self.held.values_mut().for_each(|held| held.notify(context));
        *self = Self { unverified: self.unverified, ..Self::default() };
    }
}

fn renewal_ms(lease_ms: u32) -> u64 {
    (u64::from(lease_ms) / RENEW_DIVISOR).clamp(1, RENEW_MS_MAX)
}
