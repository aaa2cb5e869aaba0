//! The sessions attached to a shard: their identity, credit, subscriptions and life cycle.
//!
//! A session knows nothing about its transport, which is a client connection or a gateway's forward link. It leaves
//! typed messages in an outbox; the frontend encodes them and reports how many bytes are still unsent.

mod affinity;
mod audit;
mod authentication;
mod backpressured;
mod cache_values;
mod credit;
mod dense;
mod exclusive;
mod expiry;
mod handshake;
mod interests;
mod registry;
mod state;
mod subscriptions;
mod token;

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::metrics::ShardMetrics;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{
    Departure, Origin, Outcome, Properties, Push, Request, Response, SessionKey, SessionRef,
};
use lockgate_engine_base::config::limits::CLOSE_FLUSH_MS;
use lockgate_engine_base::memory::connections::MemoryCharge;
use lockgate_engine_base::runtime::{Env, Outbox, Table, brokers, may_route};
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, Op, proto};

use self::audit::Audit;
pub use self::authentication::Authenticator;
use self::authentication::is_authentication_required;
use self::backpressured::BackpressuredSessions;
pub(crate) use self::credit::Bound;
use self::credit::Totals;
pub use self::exclusive::local_session;
use self::exclusive::{ExclusiveQueues, owners_of_lost_queues};
use self::expiry::Expiry;
pub use self::interests::{BROKER_LIST, TopologyQueue};
use self::registry::Registry;
pub(crate) use self::state::VIA_NODE;
pub use self::state::{Client, Listener, Phase, Session};
pub use self::subscriptions::Delivered;

/// A message for a session's transport.
pub(crate) enum Outgoing {
    /// With request id 0 and an error: the reason why the transport is closed.
    Response {
        op: u16,
        request_id: u64,
        outcome: Outcome,
    },
    Push(Push),
    /// Closes the transport once everything before is sent, or after `flush_ms`.
    Close {
        flush_ms: u32,
    },
}

/// The table of a shard's sessions, with their outgoing messages and the state that they share.
#[derive(Default)]
pub struct Sessions {
    attached: Table<SessionKey, Session>,
    registry: Registry,
    outbox: VecDeque<(SessionKey, Outgoing)>,
    /// Includes the requests of detached sessions, but none that wait at their partitions.
    totals: Totals,
    audit: Audit,
    pub backpressured: BackpressuredSessions,
    pub expiry: Expiry,
    pub exclusive: ExclusiveQueues,
    /// During a graceful shutdown, new work is rejected and accepted work is completed.
    pub is_draining: bool,
}

/// One session's use of bounded resources, for checking the bounds.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionUse {
    /// Its connection. A forwarded session has an id that no connection has.
    pub connection: ConnectionId,
    /// Whether a gateway forwards it.
    pub is_forwarded: bool,
    /// Requests in flight.
    pub unanswered_requests: u32,
    /// The long polls among them that do not count towards the request limit.
    pub exempt_polls: u32,
    /// Bytes charged for all of them.
    pub charged_bytes: u64,
    /// Bytes that its transport has not passed on yet.
    pub outgoing_bytes: u64,
    /// Its subscriptions.
    pub subscriptions: u64,
}

fn going_away(env: &Env) -> proto::GoingAway {
    let deadline_ms = u32::try_from(env.node.limits.drain_ms).unwrap_or(u32::MAX);
    proto::GoingAway { deadline_ms, reason: "the broker is shutting down".into() }
}

impl Sessions {
    #[inline]
    pub fn get(&self, key: SessionKey) -> Option<&Session> {
        self.attached.get(&key)
    }

    #[inline]
    pub fn get_mut(&mut self, key: SessionKey) -> Option<&mut Session> {
        self.attached.get_mut(&key)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (SessionKey, &mut Session)> {
        self.attached.iter_mut().map(|(key, session)| (*key, session))
    }

    pub(crate) fn attach(&mut self, env: &Env, key: SessionKey, mut session: Session) {
        session.credit.memory = match key.is_forwarded() {
            true => MemoryCharge::forwarded(&env.own.limits, &env.memory, brokers(&env.view).count()),
            false => env.connection_charge(),
        };
        self.attached.insert(key, session);
    }

    /// Removes a session whose transport is gone. Unless it was closed, it stays resumable for the reconnect grace.
    pub fn detach(&mut self, env: &Env, outbox: &mut Outbox, key: SessionKey) -> Option<Session> {
        let mut session = *self.attached.remove(&key)?;
        let reference = SessionRef { shard: session.first_shard, key };
        if let Some((serial, subscriptions)) = session.release() {
            // Unauthenticated clients must not take dormant memory from others.
            let kept = Some(subscriptions).filter(|known| session.was_authenticated || !known.is_empty());
            self.release(env, outbox, serial, reference, kept);
        }
        Some(session)
    }

    /// How other shards know a session. For a detached one, the result matches no session.
    #[inline]
    pub fn reference(&self, env: &Env, key: SessionKey) -> SessionRef {
        SessionRef { shard: self.get(key).map_or(env.shard, |session| session.first_shard), key }
    }

    /// Whether a session is open, and waits for nothing on this shard.
    pub fn is_quiet(&self, key: SessionKey) -> bool {
        let is_quiet = |one: &Session| {
            one.phase == Phase::Open
                && u64::from(one.credit.requests) == one.credit.waiting.requests
                && one.interests.is_current()
        };
        self.get(key).is_some_and(is_quiet) && !self.backpressured.sessions.contains(&key)
    }

    /// Hands a quiet session to another shard.
    pub fn take_out(&mut self, key: SessionKey) -> Session {
        assert!(self.is_quiet(key), "session {key} leaves with work in progress");
        *self.attached.remove(&key).expect("it is quiet")
    }

    pub fn take_in(&mut self, key: SessionKey, session: Session) {
        self.expiry.note(&session.identity);
        assert!(!self.attached.contains_key(&key), "connection ids are unique on a node");
        self.attached.insert(key, session);
    }

    pub fn has_outgoing(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// The next message for a transport.
    pub(crate) fn next_outgoing(&mut self) -> Option<(SessionKey, Outgoing)> {
        self.outbox.pop_front()
    }

    fn send(&mut self, key: SessionKey, message: Outgoing) {
        if self.attached.get(&key).is_some_and(|session| session.phase != Phase::Closed) {
            self.outbox.push_back((key, message));
        }
    }

    pub fn push(&mut self, key: SessionKey, push: Push) {
        self.send(key, Outgoing::Push(push));
    }

    /// Lets the frontend of the Redis connection with this session id notice that it is unblocked.
    pub fn push_unblocked(&mut self, env: &Env, session_id: u64) {
        let is_named = |one: &Session| one.serial.is_some_and(|serial| serial.id(env.node.node).0 == session_id);
        let found = self.attached.iter().find(|(_, one)| one.is_typed && one.protocol == "resp" && is_named(one));
        found.map(|(key, _)| *key).into_iter().for_each(|key| self.push(key, Push::Unblocked));
    }

    /// Hands a direct reply to its connection's frontend. Returns whether that connection is open.
    pub fn push_amqp_reply(&mut self, env: &Env, body: proto::AmqpReply, payload: Bytes) -> bool {
        let is_open = |key: &SessionKey| {
            self.get(*key).is_some_and(|one| one.is_typed && one.protocol == "amqp" && one.phase == Phase::Open)
        };
        let Some(key) = body.to.and_then(|to| local_session(env, to)).map(|session| session.key).filter(is_open) else {
            return false;
        };
        self.push(key, Push::AmqpReply(body, payload));
        true
    }

    /// Finds the exclusive queues that a new view has without their connections, and closes the connections that have
    /// lost theirs.
    pub fn follow_exclusive_queues(&mut self, env: &Env, outbox: &mut Outbox, before: &ClusterView) {
        self.exclusive
            .follow_view(env, before, |one| self.attached.contains_key(&one.key) || outbox.locations.has_moved(one));
        self.close_owners_of_lost_queues(env, outbox, before);
    }

    pub fn close_owners_of_lost_queues(&mut self, env: &Env, outbox: &mut Outbox, before: &ClusterView) {
        for key in owners_of_lost_queues(env, before) {
            if self.get(key).is_some_and(|session| session.phase != Phase::Closed) {
                let message = "an exclusive queue of this connection was deleted, because its broker stopped or lost \
                               contact with the cluster; reconnect and declare it again";
                self.abort(outbox, key, &Error::new(ErrorKind::ConnectionLost, message));
            }
        }
    }

    /// Rejects a request that carries no charge.
    pub fn reject_uncharged(&mut self, key: SessionKey, op: u16, request_id: u64, error: Error) {
        self.send(key, Outgoing::Response { op, request_id, outcome: Err(error) });
    }

    /// Charges a session for a request until [`Self::complete`].
    #[inline]
    pub fn charge(&mut self, origin: Origin) {
        if let Some(session) = self.attached.get_mut(&origin.key()) {
            session.credit.charge(origin);
        }
        self.totals.charge(origin);
    }

    /// A request has begun to wait at its partition.
    pub fn waits(&mut self, origin: Origin) {
        self.totals.release(origin);
        self.get_mut(origin.key()).into_iter().for_each(|session| session.credit.waiting.charge(origin));
    }

    fn all_totals(&self) -> impl Iterator<Item = &Totals> {
        self.attached.values().map(|session| &session.credit.waiting).chain([&self.totals])
    }

    /// Completes a request successfully.
    pub fn respond(&mut self, env: &Env, outbox: &mut Outbox, origin: Origin, response: impl Into<Response>) {
        self.complete(env, outbox, origin, (origin.request_id != 0).then(|| Ok(response.into())));
    }

    /// Releases a request's charge and sends its outcome, if there is one.
    pub fn complete(&mut self, env: &Env, outbox: &mut Outbox, origin: Origin, mut outcome: Option<Outcome>) {
        if !origin.is_waiting {
            self.totals.release(origin);
        }
        self.audit.completed(outbox, origin, outcome.as_ref());
        let key = origin.key();
        let Some(session) = self.attached.get_mut(&key) else { return };
        session.credit.release(origin);
        if let Some(subscription) = origin.subscription {
            session.subscriptions.settle(subscription);
        }
        // A gateway needs every request completed, including those that a client gets no response to.
        let is_acknowledged = key.is_forwarded() && origin.op == Op::Credit.number() && !origin.is_refresh;
        if is_acknowledged {
            outcome.get_or_insert(Ok(Response::Credit));
        }
        session.subscriptions.adapt_fetch(origin, &mut outcome);
        if let Some(mut outcome) = outcome {
            if origin.may_be_stale
                && let Ok(response) = &mut outcome
            {
                response.mark_stale();
            }
            subscriptions::fit_response(outbox, origin, &mut outcome, session.max_frame_bytes);
            cache_values::fit_response(outbox, origin, &mut outcome, session);
            if !session.is_typed && !key.is_forwarded() {
                subscriptions::fit_memory(&mut outcome, &session.credit);
            }
            match (&outcome, origin.timed, origin.subscription) {
                (Ok(_), Some((ack, since)), _) => outbox.metrics.publish.acknowledged(ack, since, env.now.mono),
                (Ok(Response::Subscribe(ok)), _, Some(id)) => session.subscriptions.started(id, ok.next_offset),
                (Err(_), _, Some(subscription)) => drop(session.subscriptions.remove(subscription)),
                _ => {}
            }
            if session.phase != Phase::Closed {
                self.outbox
                    .push_back((key, Outgoing::Response { op: origin.op, request_id: origin.request_id, outcome }));
            }
        }
        if let Phase::Closing(request_id) = session.phase
            && session.credit.requests == 0
        {
            self.finish_close(outbox, key, request_id);
        }
    }

    /// Arranges for an admitted request to be logged on completion, if it is an administrative change.
    #[inline]
    pub fn audit(&mut self, env: &Env, origin: Origin, request: &Request) {
        if !origin.publish
            && Properties::of(request).is_audited
            && let Some(session) = self.attached.get(&origin.key())
        {
            self.audit.requested(env, session, origin, request);
        }
    }

    /// Ends a session for good, with no reconnect grace.
    pub(crate) fn terminate(&mut self, env: &Env, outbox: &mut Outbox, key: SessionKey) {
        let Some(session) = self.attached.get_mut(&key) else { return };
        if let Some((serial, _)) = session.release() {
            session.departure = Departure::Closed;
            self.release(env, outbox, serial, self.reference(env, key), None);
        }
    }

    /// Handles Close: no more requests are accepted, and earlier ones are completed first.
    pub fn close(&mut self, env: &Env, outbox: &mut Outbox, origin: Origin) {
        self.terminate(env, outbox, origin.key());
        if let Some(session) = self.attached.get_mut(&origin.key()) {
            session.phase = Phase::Closing(origin.request_id);
        }
        self.complete(env, outbox, origin, None);
    }

    /// The client has half-closed its connection: like a Close without a response.
    pub fn half_close(&mut self, outbox: &mut Outbox, key: SessionKey) {
        let Some(session) = self.attached.get_mut(&key) else { return };
        if session.client.is_direct && session.departure == Departure::Unconfirmed {
            session.departure = Departure::Broken;
        }
        if matches!(session.phase, Phase::Handshake | Phase::Resuming | Phase::Open) {
            session.phase = Phase::Closing(0);
            if session.credit.requests == 0 {
                self.finish_close(outbox, key, 0);
            }
        }
    }

    fn finish_close(&mut self, outbox: &mut Outbox, key: SessionKey, request_id: u64) {
        if request_id != 0 {
            let outcome = Ok(proto::CloseOk {}.into());
            self.send(key, Outgoing::Response { op: Op::Close.number(), request_id, outcome });
        }
        let is_counted = self.attached.get(&key).is_some_and(|session| session.client.is_dismissed);
        outbox.metrics.connection.left += self.close_transport(key, CLOSE_FLUSH_MS) * u64::from(!is_counted);
    }

    /// Sends the reason and closes the session's transport.
    pub fn abort(&mut self, outbox: &mut Outbox, key: SessionKey, error: &Error) {
        outbox.metrics.refused(error.kind, false);
        self.reject_uncharged(key, Op::Close.number(), 0, error.clone());
        let closed = self.close_transport(key, CLOSE_FLUSH_MS);
        // Timeouts have their own counters.
        if error.kind != ErrorKind::ConnectionLost {
            outbox.metrics.connection.at_fault += closed;
        }
    }

    /// Closes a client's connection for an operator, and ends its session. Returns whether it was open here.
    pub fn disconnect(&mut self, env: &Env, outbox: &mut Outbox, connection: ConnectionId) -> bool {
        let key = SessionKey::direct(connection);
        let open = self.attached.get_mut(&key).filter(|session| !key.is_forwarded() && session.phase != Phase::Closed);
        let Some(session) = open else { return false };
        // Before the handshake its protocol is unknown, so it must not get a native frame.
        session.is_typed |= session.phase == Phase::Handshake;
        let Client { address, id, .. } = &session.client;
        outbox.log(Level::Info, format!("connection from {address} (client '{id}') closed by an operator"));
        outbox.metrics.connection.by_operator += u64::from(!session.client.is_dismissed);
        let error = Error::new(ErrorKind::ConnectionLost, "an operator closed this connection");
        // The end of the session would not release the messages of `basic.get`.
        if session.client.closes_itself
            && session.client.work_holder.is_some()
            && !std::mem::replace(&mut session.client.is_dismissed, true)
        {
            self.reject_uncharged(key, Op::Close.number(), 0, error);
            return true;
        }
        if let Some((serial, _)) = session.release() {
            // A library worker relies on its leases until it has signalled their loss.
            if !session.client.signals_lease_loss {
                session.departure = Departure::Closed;
            }
            self.release(env, outbox, serial, self.reference(env, key), None);
        }
        self.abort(outbox, key, &error);
        true
    }

    /// Closes a connection without sending its backlog. Returns the number of connections that this closes.
    pub(crate) fn evict(&mut self, key: SessionKey) -> u64 {
        if let Some(session) = self.attached.get_mut(&key) {
            // The client learns of it only after it has read what the kernel holds.
            (session.credit.memory, session.departure) = (MemoryCharge::default(), Departure::Interrupted);
        }
        self.close_transport(key, 0)
    }

    /// Returns the number of client connections that this closes: 0 or 1.
    fn close_transport(&mut self, key: SessionKey, flush_ms: u32) -> u64 {
        let Some(session) = self.attached.get_mut(&key).filter(|session| session.phase != Phase::Closed) else {
            return 0;
        };
        (session.phase, session.client.work_holder) = (Phase::Closed, None);
        self.outbox.push_back((key, Outgoing::Close { flush_ms }));
        u64::from(!key.is_forwarded())
    }

    /// Starts the drain: every client learns the deadline, and deliveries stop. A subscription whose response is
    /// still pending ends later, with its transport.
    pub fn drain(&mut self, env: &Env) {
        self.is_draining = true;
        let notice = going_away(env);
        for key in self.attached.keys().copied().collect::<Vec<_>>() {
            // A gateway's clients are not affected by the owner's shutdown.
            if !key.is_forwarded() {
                self.push(key, Push::GoingAway(notice.clone()));
            }
            self.end_subscriptions_for_shutdown(key, false);
            if let Some(session) = self.attached.get_mut(&key).filter(|one| one.departure != Departure::Closed) {
                session.departure = Departure::Interrupted;
            }
        }
    }

    /// Tells the AMQP clients to leave ahead of the drain, if this node is stopping and routes no more. Their publishes would
    /// wait, and be dropped at the drain.
    pub fn dismiss_unrouted(&mut self, env: &Env) {
        if env.is_stopping && env.view.nodes.get(&env.node.node).is_some_and(|own| !may_route(&env.view, own)) {
            let clients = self.attached.iter().filter(|(_, one)| one.is_typed && one.protocol == "amqp");
            for key in Vec::from_iter(clients.map(|(key, _)| *key)) {
                self.push(key, Push::GoingAway(going_away(env)));
            }
        }
    }

    /// Ends every subscription and closes every transport.
    pub fn close_all(&mut self, outbox: &mut Outbox, flush_ms: u32) {
        for key in self.attached.keys().copied().collect::<Vec<_>>() {
            self.end_subscriptions_for_shutdown(key, true);
            outbox.metrics.connection.shut_down += self.close_transport(key, flush_ms);
        }
    }

    /// Whether no attached session has a request in flight. A shutdown does not wait for slow readers.
    pub fn are_settled(&self) -> bool {
        self.attached.values().all(|session| session.credit.requests == 0)
    }

    pub fn count(&self) -> usize {
        self.attached.len()
    }

    pub fn publish_bytes(&self) -> u64 {
        self.totals.publish_bytes
    }

    /// Requests in flight, including those of detached sessions.
    pub fn requests_in_flight(&self) -> u64 {
        self.all_totals().map(|part| part.requests).sum()
    }

    /// Whether the session's next request may be accepted.
    pub(crate) fn admits(&self, env: &Env, key: SessionKey) -> bool {
        self.get(key).is_some_and(|session| session.is_listening(env) && self.bound(env, key, session).is_none())
    }

    /// Whether the shard can take a request that the session is already charged for.
    pub fn has_capacity(&self, env: &Env, key: SessionKey, op: u16) -> bool {
        self.get(key).is_none_or(|session| session.parked.is_empty() && session.refreshing.is_none())
            && (!lockgate_engine_base::api::is_append(op) || self.totals.bound(env, key, false).is_none())
    }

    /// The bound at which the session has to wait, if any.
    pub(crate) fn bound(&self, env: &Env, key: SessionKey, session: &Session) -> Option<Bound> {
        let limits = &env.node.limits;
        if !session.parked.is_empty() {
            return Some(Bound::MeshRequests(limits.mesh_requests));
        }
        // A translator paces itself. A subscriber's backlog is refilled at once, and would starve its settles and commits.
        if session.credit.memory.is_spent() && !session.is_typed && session.subscriptions.len() == 0 {
            return Some(Bound::ConnectionMemory);
        }
        session
            .credit
            .bound(limits)
            .or_else(|| session.credit.publishes.then(|| self.totals.bound(env, key, session.credit.is_light()))?)
    }

    pub fn uses(&self) -> impl Iterator<Item = ConnectionUse> + '_ {
        self.attached.iter().map(|(key, session)| ConnectionUse {
            connection: key.connection(),
            is_forwarded: key.is_forwarded(),
            unanswered_requests: session.credit.requests,
            exempt_polls: session.credit.exempt_polls(),
            charged_bytes: session.credit.charged_bytes,
            outgoing_bytes: session.credit.unsent_bytes as u64,
            subscriptions: session.subscriptions.len() as u64,
        })
    }

    /// The part of a node's report that is about connections.
    pub fn describe(&self, env: &Env, request: &proto::InspectNode) -> proto::InspectNodeOk {
        let first = request.first_connection_id;
        let all = self.attached.range(SessionKey::direct(ConnectionId(first.unwrap_or(0)))..);
        let mut listed = all.filter(|(key, session)| first.is_none() || session.may_be_closed(**key));
        let amqp =
            self.attached.values().filter(|one| one.protocol == "amqp").filter_map(|one| one.client.details.as_ref());
        proto::InspectNodeOk {
            connections: listed
                .by_ref()
                .take(request.max_connections as usize)
                .map(|(key, one)| one.summary(*key, env))
                .collect(),
            has_more_connections: listed.next().is_some(),
            connection_count: self.attached.len() as u32,
            amqp_connections: Some(amqp.clone().count() as u32),
            amqp_channels: amqp.map(|details| details.channels.len() as u32).sum(),
            ..Default::default()
        }
    }

    /// Applies changed access rules and expired tokens. Returns the sessions whose permissions may have changed.
    pub fn refresh_identities(&mut self, env: &Env, view: &ClusterView) -> Vec<SessionKey> {
        let is_required = is_authentication_required(env, view);
        let changed = self.attached.iter_mut().filter_map(|(key, session)| {
            let has_changed = session.identity.refresh(&view.access, is_required, env.now);
            self.expiry.note(&session.identity);
            (std::mem::take(&mut session.is_renewed) || has_changed).then_some(*key)
        });
        changed.collect()
    }

    /// Ends dormant sessions whose grace has expired.
    #[inline]
    pub fn tick(&mut self, env: &Env, outbox: &mut Outbox) {
        self.registry.expire(env, outbox);
    }

    #[inline]
    pub fn deadline(&self) -> Option<MonoTime> {
        MonoTime::earliest([self.registry.deadline(), self.backpressured.deadline(), self.exclusive.deadline()])
    }

    pub fn gauge(&self, metrics: &mut ShardMetrics) {
        self.registry.gauge(&mut metrics.session);
        Totals::gauge(self.all_totals(), metrics);
        metrics.session.subscriptions = self.attached.values().map(|session| session.subscriptions.len() as u64).sum();
        metrics.session.outgoing_bytes = self.attached.values().map(|session| session.credit.unsent_bytes as u64).sum();
    }
}
