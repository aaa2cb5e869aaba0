//! Enforces the rates and connections of tenants and principals, and measures the stored bytes that leaders enforce. The
//! catalog enforces the tenants' partitions.
//!
//! Requests are metered on the client's own broker, before admission, so a flood costs the cluster nothing further.
//! Deliveries are metered on the partition's broker, where holding one back stops the next.

mod account;
mod bucket;
mod connections;
mod flows;
mod ledger;
mod payers;
mod treatment;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::{Action, Holder};
use lockgate_engine_base::admission::{Admission, DEFAULT_FETCH_BYTES, Source};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{
    Cost, Delivery, Incoming, Metered, Origin, Outcome, Priority, Push, ReplyTo, Request, SessionKey,
};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::READ_RATE_PART;
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::{Env, FullTenants, Outbox};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_engine_session::session::{Session, Sessions};
use lockgate_wire::{Error, ErrorKind, MonoTime, Op, PartitionId, SubscriptionId, TopicId, proto};

use self::account::Direction;
use self::connections::Connections;
pub(crate) use self::flows::Deferred;
use self::flows::{Flow, Flows, Patience, Waiting};
use self::ledger::{Ledger, MEASURE_EVERY_MS, throttled};
use self::payers::Payers;
use self::treatment::{MAX_READ_WAIT_MS, Treatment, treatment};
use crate::admit::admit;

/// The reads in flight by request id, with their payers and what they have paid in advance.
pub(crate) type MeteredReads = BTreeMap<(SessionKey, u64), (Payers, Cost)>;

/// One shard's quota state: the accounts, the connections, and the throttled work.
#[derive(Default)]
pub(crate) struct Quotas {
    pub(crate) ledger: Ledger,
    connections: Connections,
    flows: Flows,
    reads: MeteredReads,
    /// What Kafka sessions have paid for batches that are yet to come, and to whom.
    prepaid: BTreeMap<SessionKey, (Payers, u64)>,
    /// The sessions whose last read was not small. The size of a read is unknown until it is done.
    bulk_readers: BTreeSet<SessionKey>,
}

/// The parts of a shard that quotas act on.
pub(crate) struct Context<'a> {
    pub(crate) env: &'a Env,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) sessions: &'a mut Sessions,
}

impl Quotas {
    /// Whether anyone has a quota, or work still waits for one that was removed.
    pub(crate) fn is_active(&self) -> bool {
        self.ledger.has_limits || !self.flows.is_empty()
    }

    /// Whether a session's requests for this topic have to be metered.
    pub(crate) fn meters(&self, env: &Env, key: SessionKey, session: &Session, topic: TopicId) -> bool {
        self.is_active()
            && (self.delays(key)
                || env.view.topic(topic).is_some_and(|topic| self.ledger.tenant(&topic.name).is_some())
                || session.identity.principal().is_some_and(|principal| env.view.access.quotas.restrict(principal)))
    }

    /// Whether any work of this session waits for a quota.
    pub(crate) fn delays(&self, key: SessionKey) -> bool {
        self.flows.has_session(key)
    }

    pub(crate) fn take_reads(&mut self, key: SessionKey) -> MeteredReads {
        self.reads.extract_if((key, 0)..=(key, u64::MAX), |_, _| true).collect()
    }

    /// A session has come from another shard.
    pub(crate) fn take_in(&mut self, env: &Env, key: SessionKey, session: &Session, reads: MeteredReads) {
        self.reads.extend(reads);
        self.connections.take_in(env, &mut self.ledger, key, session);
    }

    /// The access rules have changed.
    pub(crate) fn follow_view(&mut self, cx: Context<'_>) -> FullTenants {
        self.ledger.follow_view(cx.env);
        let tenants = self.ledger.full_tenants(cx.env, cx.outbox);
        self.connections.recount(cx.env, &mut self.ledger, cx.sessions);
        tenants
    }

    /// Returns the full tenants whenever it has measured the usage.
    pub(crate) fn tick(
        &mut self,
        cx: Context<'_>,
        replicas: &Replicas,
        peers: Option<&mut Peers>,
    ) -> Option<FullTenants> {
        let Context { env, outbox, sessions } = cx;
        let tenants =
            self.ledger.measure(env, replicas, peers.as_deref()).then(|| self.ledger.full_tenants(env, outbox));
        if tenants.is_some() {
            self.expire_reads(env, outbox, sessions);
            self.flows.promote(&self.ledger, env.now.mono);
            // A connection that is not read gets no response to its pings. Kafka's throttle times follow a wait.
            for key in self.flows.sessions() {
                if sessions.get(key).is_some_and(|session| session.credit.is_throttled() && session.protocol != "kafka")
                {
                    sessions.push(key, Push::Throttled { ms: MEASURE_EVERY_MS });
                }
            }
        }
        self.ledger.report(env, outbox, peers);
        tenants
    }

    fn expire_reads(&mut self, env: &Env, outbox: &mut Outbox, sessions: &mut Sessions) {
        for Waiting { payers, work, cost, .. } in self.flows.expire_reads(env.now.mono) {
            let Deferred::Request(incoming, origin) = work else {
                impossible("an expired read is not a request");
                continue;
            };
            let limited = self.ledger.waits(env.now.mono, &payers, cost).filter_map(|(wait_ms, _, id)| {
                Some((wait_ms.min(MAX_READ_WAIT_MS), self.ledger.accounts[id].limit(Quota::ReadRate)?, id))
            });
            let error = match limited.max() {
                Some((ms, limit, id)) => {
                    throttled(ErrorKind::Overloaded, (Holder::parse(id), Quota::ReadRate, limit), ms)
                }
                None => Error::new(ErrorKind::Overloaded, "the read waited too long for a quota; retry"),
            };
            unthrottle(sessions, origin.key(), &incoming);
            outbox.reject(Origin { request_id: incoming.request_id, ..origin }, &error);
        }
    }

    pub(crate) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        self.ledger.deadline().into_iter().chain(self.flows.deadline(&self.ledger, now)).min()
    }

    /// Counts a connection that may have authenticated. One above a limit is closed, after its request in
    /// flight, given as operation and id, is rejected. Returns whether it stays.
    pub(crate) fn admit_connection(&mut self, cx: Context<'_>, key: SessionKey, request: Option<(u16, u64)>) -> bool {
        let Some(session) = cx.sessions.get(key).filter(|_| self.is_active()) else { return true };
        let Err(error) = self.connections.admit(cx.env, &mut self.ledger, key, session) else { return true };
        cx.outbox.metrics.quotas.rejected_connections += 1;
        cx.outbox.log(Level::Info, format!("connection from {} closed: {}", session.client.address, error.message));
        if let Some((op, request_id @ 1..)) = request {
            cx.sessions.reject_uncharged(key, op, request_id, error.clone());
        }
        cx.sessions.abort(cx.outbox, key, &error);
        false
    }

    /// Returns a client's request, unless it has to wait. One that has no memory to wait in becomes an error.
    pub(crate) fn request(&mut self, cx: Context<'_>, key: SessionKey, mut incoming: Incoming) -> Option<Incoming> {
        let env = cx.env;
        let now = cx.env.now.mono;
        let (Ok(request), Some(session)) = (&mut incoming.request, cx.sessions.get_mut(key)) else {
            return Some(incoming);
        };
        // A new subscription must not get the delivery of an earlier one with its id.
        if let Request::Subscribe(body) = request
            && let id = SubscriptionId(body.subscription_id)
            && session.subscriptions.partition(id).is_err()
        {
            self.flows.remove((key, Flow::Subscription(id)));
        }
        let Some((Metered { topic, mut cost, is_ordered }, treatment)) = treatment(session, request, now) else {
            return Some(incoming);
        };
        let read = if matches!(request, Request::Lease(_)) { Action::Consume } else { Action::Subscribe };
        // An unauthorized request must neither use nor reveal a quota.
        let authorized = match cost.publish.is_none() && cost.read.is_some() {
            true => session.identity.topic(&env.view, topic.0, read),
            false => session.identity.destination(&env.view, topic.0, session.routes_publishes),
        };
        let Ok(topic) = authorized else { return Some(incoming) };
        let flow = (key, if is_ordered { Flow::Ordered(topic.id) } else { Flow::Reads(topic.id) });
        let payers = self.ledger.payers(env, session, &topic.name);
        let Some(payers) = payers.or_else(|| self.flows.payers(flow).cloned()) else { return Some(incoming) };
        let Treatment::Waits(patience) = treatment else {
            self.count_cleared(env, key, payers, &incoming, cost);
            return Some(incoming);
        };
        if let Some(rate) = self.ledger.limit(&payers, Quota::ReadRate) {
            cost.read = cost.read.map(|_| limit_response(request, rate));
        }
        cost.priority = self.priority(key, &payers, cost);
        if !self.flows.blocks(&self.ledger, now, &payers, flow, cost) {
            self.start(cx, key, payers, &incoming, cost);
            return Some(incoming);
        }
        let counts = &mut cx.outbox.metrics.quotas;
        *if cost.publish.is_some() { &mut counts.throttled_publishes } else { &mut counts.throttled_reads } += 1;
        let max = env.publish_share().min(env.memory_share(Pool::Publishes));
        // The frontends hold their clients' bytes in any case, and those clients take a rejection for a failure.
        let may_reject = !session.is_typed && (cost.priority == Priority::Bulk || session.credit.is_throttled());
        if cost.publish.is_some() && may_reject && !self.flows.has_memory(&payers, max) {
            cx.sessions.push(key, Push::Throttled { ms: 0 });
            let holder = self.ledger.waits(now, &payers, cost).max().map_or(payers.narrowest(), |(.., id)| id);
            let holder = Holder::parse(holder);
            let message =
                format!("{holder} is above its publish_rate quota, and too many of its writes wait; slow down");
            return Some(Incoming {
                request: Err(Error::new(ErrorKind::Overloaded, message).with_limit(max)),
                ..incoming
            });
        }
        session.credit.throttled_bytes += u64::from(incoming.bytes);
        let is_long_poll = session.is_typed && matches!(request, Request::Fetch(fetch) if fetch.max_wait_ms > 0);
        let view = &*env.view;
        let node = &*env.node;
        let identity = &mut session.identity;
        let mut admission =
            Admission { view, node, identity, source: Source::Client, connection: None, time: env.now.wall };
        let charge = incoming.bytes.saturating_add(match request {
            Request::Publish(..) | Request::AppendMirror(..) => 0,
            request => admit(&mut admission, request).map_or(0, |admitted| admitted.response_bytes()),
        });
        let origin = Origin { charge, is_long_poll, ..Origin::new(env.shard, ReplyTo::Session(key), 0, incoming.op) };
        cx.sessions.charge(origin);
        self.flows.push(
            &self.ledger,
            flow,
            Waiting { payers, work: Deferred::Request(incoming, origin), cost, since: now, patience },
        );
        None
    }

    /// Fails if a request for the topic would be throttled now. A check with `hold_ms` has waited instead.
    pub(crate) fn check(&mut self, cx: Context<'_>, key: SessionKey, check: proto::CheckQuota) -> Result<(), Error> {
        let payers = self.payers(&cx, key, TopicId(check.topic_id)).filter(|_| check.hold_ms.is_none());
        let Some(payers) = payers else { return Ok(()) };
        let counts = &mut cx.outbox.metrics.quotas;
        let count = if check.is_read { &mut counts.throttled_reads } else { &mut counts.throttled_publishes };
        self.ledger.check(cx.env, &payers, check).inspect_err(|_| *count += 1)
    }

    fn payers(&mut self, cx: &Context<'_>, key: SessionKey, topic: TopicId) -> Option<Payers> {
        self.ledger.payers(cx.env, cx.sessions.get(key)?, &cx.env.view.topic(topic)?.name)
    }

    fn priority(&self, key: SessionKey, payers: &Payers, cost: Cost) -> Priority {
        let expects_bulk = cost.read == Some(0) && self.bulk_readers.contains(&key);
        if expects_bulk { Priority::Bulk } else { self.ledger.priority(payers, cost) }
    }

    fn count_cleared(&mut self, env: &Env, key: SessionKey, payers: Payers, incoming: &Incoming, mut cost: Cost) {
        if let Some((bytes, (payees, paid))) = cost.publish.as_mut().zip(self.prepaid.get_mut(&key))
            && *payees == payers
        {
            (*bytes, *paid) = (bytes.saturating_sub(*paid), paid.saturating_sub(*bytes));
        }
        self.ledger.update(env, &payers, |account| account.spend(env.now.mono, cost));
        if cost.read.is_some() {
            self.reads.insert((key, incoming.request_id), (payers, cost));
        }
    }

    fn start(&mut self, cx: Context<'_>, key: SessionKey, payers: Payers, incoming: &Incoming, cost: Cost) {
        if let Some(bytes) = cost.publish.filter(|_| incoming.op == Op::CheckQuota.number()) {
            self.refund(cx.env, key);
            self.prepaid.insert(key, (payers.clone(), bytes));
        }
        self.spend(cx, key, &payers, cost);
        if cost.read.is_some() {
            self.reads.insert((key, incoming.request_id), (payers, cost));
        }
    }

    /// Returns what a Kafka session has paid for batches that did not come.
    fn refund(&mut self, env: &Env, key: SessionKey) {
        if let Some((payees, unused)) = self.prepaid.remove(&key) {
            self.ledger.update(env, &payees, |account| account.publish.refund(unused));
        }
    }

    fn spend(&mut self, cx: Context<'_>, key: SessionKey, payers: &Payers, cost: Cost) {
        let now = cx.env.now.mono;
        self.ledger.update(cx.env, payers, |account| account.spend(now, cost));
        if let Some(bytes @ 1..) = cost.read {
            match self.ledger.priority(payers, Cost::read(bytes)) {
                Priority::Small => self.bulk_readers.remove(&key),
                Priority::Bulk | Priority::Overdue => self.bulk_readers.insert(key),
            };
        }
        if let Some((ms, ..)) = self.ledger.waits(now, payers, cost).max()
            && cx.sessions.get(key).is_some_and(|session| session.is_typed)
        {
            cx.sessions.push(key, Push::Throttled { ms });
        }
    }

    /// Charges a read for its response.
    pub(crate) fn responded(&mut self, cx: Context<'_>, origin: Origin, outcome: Option<&Outcome>) {
        let Some((payers, advance)) = self.reads.remove(&(origin.key(), origin.request_id)) else { return };
        self.ledger.update(cx.env, &payers, |account| account.read.refund(advance.read.unwrap_or(0)));
        let response = outcome.and_then(|outcome| outcome.as_ref().ok());
        let cost = response.map_or(Cost::read(0), Metered::response_cost);
        if cost.read == Some(0) {
            self.bulk_readers.remove(&origin.key());
        }
        self.spend(cx, origin.key(), &payers, Cost { priority: advance.priority, ..cost });
    }

    /// Returns a subscription's delivery or slot, unless it has to wait. Leased messages never do, since their leases
    /// are running; the slot that follows them does.
    pub(crate) fn pace(
        &mut self,
        cx: Context<'_>,
        key: SessionKey,
        (partition, subscription): (PartitionId, SubscriptionId),
        work: Deferred,
    ) -> Option<Deferred> {
        let flow = (key, Flow::Subscription(subscription));
        let now = cx.env.now.mono;
        let payers = self.payers(&cx, key, partition.topic);
        let Some(payers) = payers.or_else(|| self.flows.payers(flow).cloned()) else { return Some(work) };
        let delivery = if let Deferred::Delivery(delivery) = &work { Some(delivery) } else { None };
        let cost = Cost::read(delivery.map_or(0, Delivery::payload_bytes) as u64);
        let cost = Cost { priority: self.priority(key, &payers, cost), ..cost };
        if delivery.is_some_and(|one| one.body.leases.is_some())
            || !self.flows.blocks(&self.ledger, now, &payers, flow, cost)
        {
            self.spend(cx, key, &payers, cost);
            return Some(work);
        }
        cx.outbox.metrics.quotas.throttled_reads += 1;
        self.flows.push(&self.ledger, flow, Waiting { payers, work, cost, since: now, patience: Patience::Unlimited });
        None
    }

    /// Whether [`Self::release`] has anything to consider.
    pub(crate) fn has_turns(&self) -> bool {
        self.flows.has_turns()
    }

    /// The next work whose wait is over. The caller completes a request's stand-in charge.
    pub(crate) fn release(&mut self, cx: Context<'_>) -> Option<(SessionKey, Deferred)> {
        let has_capacity = |key, work: &Deferred| match work {
            Deferred::Request(incoming, _) => cx.sessions.has_capacity(cx.env, key, incoming.op),
            Deferred::Delivery(_) | Deferred::Slot(..) => true,
        };
        let (key, Waiting { payers, work, cost, .. }) =
            self.flows.pop(&self.ledger, cx.env.now.mono, cx.sessions.is_draining, has_capacity)?;
        let direction = if cost.publish.is_some() { Direction::Publish } else { Direction::Read };
        self.ledger.update(cx.env, &payers, |account| {
            if account.wait(cx.env.now.mono, Cost { priority: Priority::Bulk, ..cost }).is_none_or(|(ms, _)| ms == 0) {
                account.owes_turn.insert(direction);
            }
        });
        if let Deferred::Request(incoming, _) = &work {
            unthrottle(cx.sessions, key, incoming);
            self.start(cx, key, payers, incoming, cost);
        } else {
            self.spend(cx, key, &payers, cost);
        }
        Some((key, work))
    }

    /// The deliveries that have to precede a subscription's end.
    pub(crate) fn flush(&mut self, key: SessionKey, subscription: SubscriptionId) -> Vec<Delivery> {
        let flow = self.flows.remove((key, Flow::Subscription(subscription))).into_iter();
        flow.filter_map(|one| if let Deferred::Delivery(delivery) = one.work { Some(delivery) } else { None }).collect()
    }

    /// Drops the waiting work of a session whose transport is gone.
    pub(crate) fn detached(&mut self, cx: Context<'_>, key: SessionKey) {
        self.connections.remove(&mut self.ledger, key);
        self.refund(cx.env, key);
        self.bulk_readers.remove(&key);
        self.take_reads(key);
        for waiting in self.flows.remove_session(key) {
            if let Deferred::Request(_, origin) = waiting.work {
                cx.sessions.complete(cx.env, cx.outbox, origin, None);
            }
        }
    }
}

fn unthrottle(sessions: &mut Sessions, key: SessionKey, incoming: &Incoming) {
    sessions.get_mut(key).into_iter().for_each(|session| session.credit.throttled_bytes -= u64::from(incoming.bytes));
}

/// Keeps reads from causing a long debt. Returns the bytes to pay in advance, which bounds how many start at once. A long
/// poll pays none, since most return nothing.
fn limit_response(request: &mut Request, rate: u64) -> u64 {
    let (Request::Fetch(proto::Fetch { max_bytes, max_wait_ms, .. })
    | Request::Lease(proto::Lease { max_bytes, max_wait_ms, .. })) = request
    else {
        return if matches!(request, Request::Search(_)) { rate / READ_RATE_PART } else { 0 };
    };
    let requested = if *max_bytes == 0 { DEFAULT_FETCH_BYTES } else { *max_bytes };
    *max_bytes = (rate / READ_RATE_PART).clamp(1, requested.into()) as u32;
    if *max_wait_ms == 0 { (*max_bytes).into() } else { 0 }
}
