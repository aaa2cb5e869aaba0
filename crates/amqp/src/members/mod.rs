//! A connection's work-group members: one per consumer and partition, and one per channel and partition for `basic.get`.
//!
//! A member outlives its subscriptions, so a leader change is invisible to its consumer. It also outlives a cancelled
//! consumer, for as long as the client may acknowledge its deliveries.

mod member;
mod subscription;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_catalog::ClusterView;
use lockgate_wire::batch::Record;
use lockgate_wire::typed::{Closed, Delivery};
use lockgate_wire::{Error, MonoTime, PartitionId, TopicId, proto};
use rustc_hash::FxHashMap;

use self::member::Member;
pub(crate) use self::subscription::{Subscription, Terms};
use crate::context::ChannelId;
use crate::failure::{Code, Failure};
use crate::native::Native;

/// The members of a connection, including those that are still closing.
const MAX_MEMBERS: usize = 65_536;

/// Who receives a member's messages.
#[derive(Clone, Copy)]
pub(crate) struct Holder {
    pub(crate) channel: ChannelId,
    /// 0 for `basic.get`.
    pub(crate) consumer: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) member: u64,
    tag: u64,
    pub(crate) bytes: usize,
}

pub(crate) struct Leased {
    pub(crate) lease: Lease,
    pub(crate) record: Record,
    pub(crate) is_redelivered: bool,
    pub(crate) failures: u32,
}

/// A response to `basic.get` that has a message.
pub(crate) struct Pulled {
    pub(crate) member: u64,
    pub(crate) partition: PartitionId,
    pub(crate) leases: proto::Leases,
    pub(crate) payload: Vec<Bytes>,
    /// The messages that remain.
    pub(crate) ready: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    Ack,
    Reject,
    Requeue,
    /// A requeue that is a failure, in a queue with a delayed retry.
    Retry,
    /// Returns a message that the client was not sent, and so does not make it a redelivery.
    Unseen,
}

pub(crate) enum Call {
    Subscribe(u64),
    Unsubscribe { is_current: bool },
    Settle(Disposition, Vec<u64>),
    Extend,
    Leave,
}

/// What a member has for its consumer.
pub(crate) enum Event {
    Delivered(Vec<Leased>),
    Ended(Error),
}

#[derive(Default)]
struct SubscriptionIds {
    last: u64,
    members: FxHashMap<u64, u64>,
}

impl SubscriptionIds {
    fn allocate(&mut self, member: u64) -> u64 {
        self.last += 1;
        self.members.insert(self.last, member);
        self.last
    }
}

#[derive(Default)]
pub(crate) struct Members {
    by_id: BTreeMap<u64, Member>,
    by_channel: BTreeSet<(ChannelId, u64)>,
    subscriptions: SubscriptionIds,
    /// Those that have changed since they last ran.
    due: BTreeSet<u64>,
    timers: BTreeSet<(MonoTime, u64)>,
    events: Vec<(Holder, Event)>,
}

impl Members {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn check_capacity(&self) -> Result<(), Failure> {
        if self.by_id.len() < MAX_MEMBERS {
            return Ok(());
        }
        Err(Code::PreconditionFailed.because(format!(
            "the connection is at its limit of {MAX_MEMBERS} consumers and queues with unacknowledged messages; \
             acknowledge them, or use another connection"
        )))
    }

    /// `id` is random.
    pub(crate) fn subscribe(&mut self, id: u64, holder: Holder, partition: PartitionId, subscription: Subscription) {
        self.by_id.insert(id, Member::new(id, holder, partition, Some(subscription)));
        self.by_channel.insert((holder.channel, id));
        self.due.insert(id);
    }

    /// Takes over the lease of a `basic.get`.
    pub(crate) fn adopt(&mut self, channel: ChannelId, pulled: &Pulled, now: MonoTime) -> Result<Vec<Leased>, Error> {
        let (id, holder) = (pulled.member, Holder { channel, consumer: 0 });
        self.by_channel.insert((channel, id));
        self.due.insert(id);
        let member = self.by_id.entry(id).or_insert_with(|| Member::new(id, holder, pulled.partition, None));
        member.hold(&pulled.leases, &pulled.payload, now)
    }

    fn change(&mut self, id: u64) -> Option<&mut Member> {
        let member = self.by_id.get_mut(&id)?;
        self.due.insert(id);
        Some(member)
    }

    pub(crate) fn set_terms(&mut self, id: u64, terms: Terms) {
        if let Some(subscription) = self.change(id).and_then(|member| member.subscription.as_mut()) {
            subscription.terms = terms;
        }
    }

    /// The client has been sent the message.
    pub(crate) fn shown(&mut self, lease: Lease) {
        if let Some(member) = self.change(lease.member) {
            member.shown_bytes += lease.bytes as u64;
        }
    }

    pub(crate) fn queue_of(&self, lease: Lease) -> Option<TopicId> {
        self.by_id.get(&lease.member).map(|member| member.partition.topic)
    }

    /// Does nothing if the queue has been deleted.
    pub(crate) fn settle(&mut self, lease: Lease, disposition: Disposition) {
        if let Some(member) = self.change(lease.member) {
            member.settle(lease, disposition);
        }
    }

    fn of_channel(&self, channel: ChannelId) -> impl Iterator<Item = u64> {
        self.by_channel.range((channel, 0)..=(channel, u64::MAX)).map(|(_, id)| *id)
    }

    /// Completes the channel's acknowledgements, and then requeues its other deliveries.
    pub(crate) fn close_channel(&mut self, channel: ChannelId) {
        for id in self.of_channel(channel).collect::<Vec<_>>() {
            if let Some(member) = self.change(id) {
                member.is_closing = true;
            }
        }
    }

    pub(crate) fn has_channel(&self, channel: ChannelId) -> bool {
        self.of_channel(channel).next().is_some()
    }

    pub(crate) fn has_started(&self, id: u64) -> bool {
        self.by_id.get(&id).and_then(|member| member.subscription.as_ref()).is_some_and(|one| one.has_started)
    }

    /// Whether the leader has processed the member's settlements and terms.
    pub(crate) fn is_synced(&self, id: u64) -> bool {
        self.by_id.get(&id).is_none_or(|member| {
            member.is_settled() && member.subscription.as_ref().is_none_or(Subscription::is_synced)
        })
    }

    pub(crate) fn responded(&mut self, id: u64, call: Call, error: Option<Error>, now: MonoTime, view: &ClusterView) {
        if let (Call::Subscribe(subscription), Some(_)) = (&call, &error) {
            self.subscriptions.members.remove(subscription);
        }
        let Some(member) = self.change(id) else { return };
        let holder = member.holder;
        let ended = member.responded(call, error, now, view);
        self.events.extend(ended.map(|error| (holder, Event::Ended(error))));
    }

    pub(crate) fn delivered(&mut self, delivery: Delivery, now: MonoTime) {
        let Delivery { body, payload } = delivery;
        let id = self.subscriptions.members.get(&body.subscription_id).copied();
        let Some(member) = id.and_then(|id| self.change(id)) else { return };
        let (Some(subscription), Some(leases)) = (&mut member.subscription, &body.leases) else { return };
        // The next Subscribe or Unsubscribe returns what is ignored here.
        if !subscription.is_current(body.subscription_id) || subscription.terms.is_cancelled || member.is_closing {
            return;
        }
        subscription.next_tag = body.next_offset;
        let held = member.hold(leases, &payload, now);
        member.is_closing = held.is_err();
        let holder = member.holder;
        self.events.push((holder, held.map_or_else(Event::Ended, Event::Delivered)));
    }

    pub(crate) fn closed(&mut self, closed: Closed, now: MonoTime, view: &ClusterView) {
        let id = self.subscriptions.members.remove(&closed.subscription.0);
        let Some(member) = id.and_then(|id| self.change(id)) else { return };
        let holder = member.holder;
        let ended = member.subscription_ended(closed.subscription.0, closed.error, now, view);
        self.events.extend(ended.map(|error| (holder, Event::Ended(error))));
    }

    pub(crate) fn take_events(&mut self) -> Vec<(Holder, Event)> {
        std::mem::take(&mut self.events)
    }

    /// Sends what is due.
    pub(crate) fn run(&mut self, native: &Native, free_bytes: usize) {
        let window_bytes = subscription::window_bytes(free_bytes);
        let now = native.clock.now();
        self.due.extend(self.timers.range(..=(now, u64::MAX)).map(|(_, id)| *id));
        while let Some(id) = self.due.pop_first() {
            let Some(member) = self.by_id.get_mut(&id) else { continue };
            let has_finished = member.run(native, &mut self.subscriptions, window_bytes);
            let timer = member.deadline(now).filter(|_| !has_finished);
            if timer != member.timer {
                if let Some(at) = std::mem::replace(&mut member.timer, timer) {
                    self.timers.remove(&(at, id));
                }
                self.timers.extend(timer.map(|at| (at, id)));
            }
            if has_finished {
                self.by_channel.remove(&(member.holder.channel, id));
                self.by_id.remove(&id);
            }
        }
        if let Some(&(at, _)) = self.timers.first() {
            native.clock.has_reached(at);
        }
    }
}
