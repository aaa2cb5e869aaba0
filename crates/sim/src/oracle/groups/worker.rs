//! Works on one partition of the queue, by subscription or by Lease requests. During faults it also hangs, settles late
//! or twice, disconnects and dies. Afterwards it acknowledges everything.

use std::collections::BTreeMap;

use lockgate_wire::proto::{self, ReconcileOutcome, SettleAction};
use lockgate_wire::{Error, Frame, Op};

use super::{LEASE, body, is_unknown, messages, record_event};
use crate::history::{Action, Lease, WorkEvent, WorkGroup};
use crate::oracle::client::{Io, Phase};
use crate::oracle::topic_creator::is_transient;
use crate::oracle::{Board, Role};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time, at_least};

#[derive(Debug)]
enum Request {
    Subscribe,
    Reconcile,
    Unsubscribe,
    Lease { sent_at: Time },
    Act { action: Action, leases: Vec<Lease>, sent_at: Time },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subscription {
    None,
    /// Its connection broke.
    Interrupted,
    /// Requested or established.
    Open,
}

pub(super) struct Worker {
    group: WorkGroup,
    partition: u32,
    member: u64,
    prefetch: u32,
    /// Uses Lease requests instead of a subscription.
    pulls: bool,
    subscription: Subscription,
    subscription_id: u64,
    next_tag: Option<u64>,
    /// Each lease with the time at which the worker acts on it.
    held: Vec<(Time, Lease)>,
    in_flight: BTreeMap<u64, Request>,
}

impl Worker {
    pub(super) fn new(group: WorkGroup, partition: u32, rng: &mut Rng) -> Self {
        Self {
            group,
            partition,
            member: rng.draw() | 1,
            prefetch: rng.magnitude(4..=40) as u32,
            pulls: rng.per_mille(300),
            subscription: Subscription::None,
            subscription_id: 0,
            next_tag: None,
            held: Vec::new(),
            in_flight: BTreeMap::new(),
        }
    }

    fn work(&self) -> Option<proto::WorkSubscription> {
        let (group, member, prefetch) = (self.group.name().into(), self.member, self.prefetch);
        Some(proto::WorkSubscription { group, member, prefetch, ..Default::default() })
    }

    fn subscribe(&mut self, io: &mut Io<'_>, topic_id: u64) {
        let (partition, work) = (self.partition, self.work());
        let next_tag = self.next_tag.filter(|_| io.rng.per_mille(900));
        let resumes = self.subscription == Subscription::Interrupted && io.rng.per_mille(700);
        self.subscription = Subscription::Open;
        if let Some(next_offset) = next_tag.filter(|_| resumes) {
            let subscription_id = self.subscription_id;
            let listed = proto::ListedSubscription {
                subscription_id,
                topic_id,
                partition,
                next_offset,
                work,
                ..Default::default()
            };
            let request = proto::Reconcile { policy: io.rng.below(2) as i32, subscriptions: vec![listed] };
            self.in_flight.insert(io.request(&request), Request::Reconcile);
        } else {
            self.subscription_id += 1;
            let subscription_id = self.subscription_id;
            let start = next_tag.map(|tag| proto::StartPosition { at: Some(proto::start_position::At::Offset(tag)) });
            let request = proto::Subscribe { subscription_id, topic_id, partition, start, work, ..Default::default() };
            self.in_flight.insert(io.request(&request), Request::Subscribe);
        }
    }

    fn pull(&mut self, io: &mut Io<'_>, topic_id: u64) {
        let request = proto::Lease {
            topic_id,
            partition: self.partition,
            group: self.group.name().into(),
            member: self.member,
            max_messages: self.prefetch,
            max_bytes: 0,
            max_wait_ms: *io.rng.pick(&[0, 300, 1_000]),
            ..Default::default()
        };
        self.in_flight.insert(io.request(&request), Request::Lease { sent_at: io.now });
    }

    fn receive(&mut self, io: &mut Io<'_>, frame: &Frame, leases: &proto::Leases, held_until: Time) {
        let messages = messages(io, frame);
        if [leases.offsets.len(), leases.attempts.len(), leases.redelivered.len()] != [messages.len(); 3] {
            return io.unexpected(format!("{leases:?} describes {} records", messages.len()));
        }
        for (at, (message, _)) in messages.into_iter().enumerate() {
            let lease = Lease { group: self.group, message, tag: leases.first_tag + at as u64 };
            let (offset, attempt, redelivered) = (leases.offsets[at], leases.attempts[at], leases.redelivered[at]);
            record_event(io, WorkEvent::Delivered { lease, offset, attempt, redelivered, held_until });
            record_event(io, WorkEvent::Fenced(lease, leases.first_fencing + at as u64));
            self.hold(io, lease);
        }
    }

    fn hold(&mut self, io: &mut Io<'_>, lease: Lease) {
        let hangs = io.phase == Phase::Chaos && io.rng.per_mille(40);
        let takes = if hangs { io.rng.within(LEASE / 2..=2 * LEASE) } else { io.rng.magnitude(MS..=50 * MS) };
        self.held.push((io.now + takes, lease));
        io.act_in(takes.max(20 * MS));
    }

    fn choose(io: &mut Io<'_>, lease: Lease) -> Action {
        match io.rng.below(100) {
            _ if io.phase == Phase::Settle => Action::Ack,
            // These messages exhaust their attempts.
            _ if lease.group == WorkGroup::Unordered && lease.message.is_multiple_of(23) => Action::Retry(None),
            0..4 => Action::Fail,
            4..9 => Action::Requeue,
            9..14 => Action::Retry(None),
            14..19 => Action::Retry(Some(io.rng.within(0..=2_000) * MS)),
            19..25 => Action::Extend,
            _ => Action::Ack,
        }
    }

    fn act_on_due_leases(&mut self, io: &mut Io<'_>, topic_id: u64) {
        let (now, mut by_action) = (io.now, BTreeMap::<Action, Vec<Lease>>::new());
        for (_, lease) in self.held.extract_if(.., |(due, _)| *due <= now) {
            by_action.entry(Self::choose(io, lease)).or_default().push(lease);
        }
        for (action, leases) in by_action {
            leases.iter().for_each(|&lease| record_event(io, WorkEvent::Requested { lease, action }));
            let request = self.send(io, topic_id, action, leases.iter().map(|lease| lease.tag).collect());
            self.in_flight.insert(request, Request::Act { action, leases, sent_at: now });
        }
    }

    fn send(&self, io: &mut Io<'_>, topic_id: u64, action: Action, tags: Vec<u64>) -> u64 {
        let (partition, group, member) = (self.partition, self.group.name().into(), self.member);
        let (action, delay_ms) = match action {
            Action::Extend => {
                return io.request(&proto::Extend {
                    topic_id,
                    partition,
                    group,
                    member,
                    tags,
                    lease_ms: 0,
                    state: None,
                });
            }
            Action::Ack => (SettleAction::Ack, None),
            Action::Fail => (SettleAction::Fail, None),
            Action::Requeue => (SettleAction::Requeue, None),
            Action::Retry(delay) => (SettleAction::Retry, delay.map(|delay| delay / MS)),
        };
        io.request(&proto::Settle {
            topic_id,
            partition,
            group,
            member,
            action: action as i32,
            tags,
            delay_ms,
            ..Default::default()
        })
    }

    fn acted(
        &mut self,
        io: &mut Io<'_>,
        action: Action,
        leases: &[Lease],
        sent_at: Time,
        response: &Result<Frame, Error>,
    ) {
        let stale = match action {
            Action::Extend => body::<proto::ExtendOk>(io, response).map(|extended| extended.stale_tags),
            _ => body::<proto::SettleOk>(io, response).map(|settled| settled.stale_tags),
        };
        for &lease in leases {
            let applied = stale.as_ref().is_some_and(|stale| !stale.contains(&lease.tag));
            if !is_unknown(response) {
                record_event(io, WorkEvent::Responded { lease, action, sent_at, applied });
            }
            if stale.is_some() && !applied {
                record_event(io, WorkEvent::Stale(lease));
            }
            let repeats = io.phase == Phase::Chaos && io.rng.per_mille(if stale.is_none() { 700 } else { 30 });
            if repeats || (applied && action == Action::Extend) {
                self.hold(io, lease);
            }
        }
    }

    fn misbehave(&mut self, io: &mut Io<'_>) {
        match io.rng.below(300) {
            0..3 => io.disconnect(),
            3 => {
                (self.member, self.next_tag, self.subscription) = (io.rng.draw() | 1, None, Subscription::None);
                self.held.clear();
                self.in_flight.clear();
                io.disconnect();
            }
            4 if self.subscription == Subscription::Open && self.in_flight.is_empty() => {
                let request = io.request(&proto::Unsubscribe { subscription_id: self.subscription_id });
                self.in_flight.insert(request, Request::Unsubscribe);
            }
            _ => {}
        }
    }
}

impl Role for Worker {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.queue.is_some_and(|queue| self.partition < queue.partitions)
    }

    fn act(&mut self, io: &mut Io<'_>) {
        let Some(queue) = io.board.groups.queue else { return };
        let is_idle = io.phase == Phase::Settle && io.board.groups.is_drained();
        io.act_in(if is_idle { SECOND } else { SECOND / 4 });
        let is_acquiring = self.in_flight.values().any(|request| !matches!(request, Request::Act { .. }));
        if self.pulls && !is_acquiring && !is_idle {
            self.pull(io, queue.topic_id);
        } else if !self.pulls && !is_acquiring && self.subscription != Subscription::Open {
            self.subscribe(io, queue.topic_id);
        }
        self.act_on_due_leases(io, queue.topic_id);
        if let Some(due) = self.held.iter().map(|(due, _)| *due).min() {
            io.act_in((due - io.now).max(20 * MS));
        }
        if io.phase == Phase::Chaos {
            self.misbehave(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        match self.in_flight.remove(&request) {
            None => {}
            Some(Request::Act { action, leases, sent_at }) => self.acted(io, action, &leases, sent_at, &response),
            Some(Request::Lease { sent_at }) => {
                let leases = body::<proto::LeaseOk>(io, &response).and_then(|leased| leased.leases);
                if let (Some(leases), Ok(frame)) = (leases, &response) {
                    self.receive(io, frame, &leases, sent_at + at_least(LEASE));
                }
            }
            Some(Request::Subscribe) => match body::<proto::SubscribeOk>(io, &response) {
                Some(subscribed) => self.next_tag = self.next_tag.max(Some(subscribed.next_offset)),
                None => self.subscription = Subscription::None,
            },
            Some(Request::Reconcile) => {
                let reconciled = body::<proto::ReconcileOk>(io, &response).unwrap_or_default();
                let outcome = reconciled.subscriptions.first().map(|subscription| subscription.outcome());
                if !matches!(outcome, Some(ReconcileOutcome::Kept | ReconcileOutcome::Recreated)) {
                    self.subscription = Subscription::None;
                }
            }
            Some(Request::Unsubscribe) => self.subscription = Subscription::None,
        }
    }

    fn on_push(&mut self, io: &mut Io<'_>, frame: Frame) {
        if frame.op() == Some(Op::Deliver) {
            let deliver: proto::Deliver = frame.message().unwrap_or_default();
            self.next_tag = self.next_tag.max(Some(deliver.next_offset));
            return self.receive(io, &frame, &deliver.leases.unwrap_or_default(), 0);
        }
        let closed: proto::SubscriptionClosed = frame.message().unwrap_or_default();
        let (reason, error) = (closed.reason(), Error::from_proto(closed.error.unwrap_or_default()));
        if !matches!(reason, proto::CloseReason::Superseded | proto::CloseReason::OwnerMoved) && !is_transient(&error) {
            io.unexpected(format!("a work subscription was closed as {reason:?}: {error}"));
        }
        if closed.subscription_id == self.subscription_id {
            self.subscription = Subscription::None;
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        for request in std::mem::take(&mut self.in_flight).into_values() {
            if let Request::Act { leases, .. } = request {
                leases.into_iter().for_each(|lease| self.hold(io, lease));
            }
        }
        if self.subscription == Subscription::Open {
            self.subscription = Subscription::Interrupted;
        }
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.values().next().map(|request| format!("{request:?}"))
    }
}
