//! Everything that the gateway has for one client session: its lanes and its upstream sessions.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::features::LASTING_FAULTS;
use lockgate_engine_base::api::metrics::ForwardLimit;
use lockgate_engine_base::api::shared_payloads::{self, Payloads};
use lockgate_engine_base::api::{Departure, Origin, Outcome, Properties, Request, Response, SessionKey, native};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::FIRST_FORWARDED_SUBSCRIPTION;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_session::session::Session;
use lockgate_wire::proto::{self, Advice, ForwardEnd};
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, NodeId, PartitionId, SubscriptionId};

use super::errors::{at_limit, complete, handed_back, has_moved, lost, unavailable};
use super::lane::{Lane, LaneKey, Pending};
use super::pool::{Pool, share};
use super::relay::Relay;
use super::upstream::{OPEN, RECONCILE, Sent, State, Upstream};
use super::{Context, Released};
use crate::routing::{Requester, Route};

#[derive(Default)]
pub(super) struct Client {
    lanes: BTreeMap<LaneKey, Lane>,
    /// The lanes that may have waiting requests or be empty. Thousands of others may only hold a long poll.
    active: BTreeSet<LaneKey>,
    /// At most one per owner. A client has few.
    upstreams: Vec<Upstream>,
    last_sequence: u64,
}

/// The result of [`Client::run`].
#[derive(Default)]
pub(super) struct Progress {
    pub(super) has_sent: bool,
    /// It waits for the link or for `routing.max_inflight_forward_bytes`.
    pub(super) is_starved: bool,
}

/// What happens to the first request of a lane.
enum Step {
    /// Send it on the upstream session at this index.
    Send(usize),
    Serve,
    Reject(Error),
    Wait,
    Starve,
}

impl Client {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.upstreams.is_empty()
    }

    /// Whether it has nothing to time out, to reroute or to return as credit.
    pub(super) fn is_idle(&self) -> bool {
        let is_idle = |one: &Upstream| {
            one.state == State::Open && one.in_flight.is_empty() && one.relays.is_empty() && one.unreturned_bytes == 0
        };
        self.lanes.is_empty() && self.upstreams.iter().all(is_idle)
    }

    pub(super) fn has_lane(&self, partition: PartitionId) -> bool {
        self.lanes.contains_key(&LaneKey { partition, follower: None })
    }

    pub(super) fn relays(&self, partition: PartitionId, subscription: SubscriptionId) -> bool {
        let is_waiting = |lane: &Lane| lane.waiting.iter().any(|pending| pending.subscribes(subscription));
        self.upstreams.iter().any(|upstream| upstream.relays.id_of(subscription).is_some())
            || self.lanes.range(LaneKey::all_of(partition)).any(|(_, lane)| is_waiting(lane))
    }

    pub(super) fn submit(&mut self, env: &Env, origin: Origin, lane: LaneKey, request: Request) {
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        let since = env.now.mono;
        let pending = Pending { sequence, origin, lane, request, since, moved_from: None };
        self.lanes.entry(lane).or_default().waiting.push_back(pending);
        self.active.insert(lane);
    }

    pub(super) fn credit(&mut self, partition: PartitionId, subscription: SubscriptionId, bytes: u64) {
        if let Some((upstream, id)) = self.find_relay(subscription) {
            return upstream.relays.grant(id, bytes);
        }
        let mut waiting = self.lanes.range_mut(LaneKey::all_of(partition)).flat_map(|(_, lane)| &mut lane.waiting);
        if let Some(Pending { request: Request::Subscribe(body), .. }) =
            waiting.find(|one| one.subscribes(subscription))
        {
            body.credit_bytes = body.credit_bytes.saturating_add(bytes);
        }
    }

    pub(super) fn unsubscribe(
        &mut self,
        cx: &mut Context<'_>,
        partition: PartitionId,
        subscription: SubscriptionId,
        departure: Departure,
    ) {
        if let Some((upstream, id)) = self.find_relay(subscription) {
            upstream.unsubscribe(cx, id, departure);
        } else if let Some(pending) = self.lanes.range_mut(LaneKey::all_of(partition)).find_map(|(_, lane)| {
            lane.waiting.remove(lane.waiting.iter().position(|pending| pending.subscribes(subscription))?)
        }) {
            let message = format!("subscription {subscription} ended before it started");
            complete(cx.env, cx.outbox, pending.origin, Err(Error::new(ErrorKind::SubscriptionNotFound, message)));
        }
    }

    pub(super) fn find_relay(&mut self, subscription: SubscriptionId) -> Option<(&mut Upstream, u64)> {
        self.upstreams.iter_mut().find_map(|upstream| upstream.relays.id_of(subscription).map(|id| (upstream, id)))
    }

    fn position(&self, owner: NodeId) -> Option<usize> {
        self.upstreams.iter().position(|upstream| upstream.owner == owner)
    }

    /// Sends the requests and the credit that can be sent.
    pub(super) fn run(
        &mut self,
        cx: &mut Context<'_>,
        pool: &mut Pool,
        (key, session): (SessionKey, &Session),
        is_sweep: bool,
        released: &mut Vec<Released>,
    ) -> Progress {
        while let Some(at) = self.upstreams.iter().position(|upstream| !upstream.acts_for(session)) {
            self.abandon(cx, pool, at, "has a session for this connection's previous credential");
        }
        let mut progress = Progress::default();
        let upstreams = &mut self.upstreams;
        self.active.retain(|lane_key| {
            let lane = self.lanes.get_mut(lane_key).expect("an active lane exists");
            loop {
                let step = next_step(cx, pool, (key, session), upstreams, lane);
                progress.is_starved |= matches!(step, Step::Starve);
                let Some(pending) = lane.waiting.pop_front_if(|_| !matches!(step, Step::Wait | Step::Starve)) else {
                    let is_waiting = !lane.waiting.is_empty();
                    if lane.is_empty() {
                        self.lanes.remove(lane_key);
                    }
                    return is_waiting;
                };
                match step {
                    Step::Send(at) => {
                        cx.outbox.metrics.forward.second_attempts += u64::from(pending.moved_from.is_some());
                        (lane.owner, lane.in_flight, progress.has_sent) =
                            (upstreams[at].owner, lane.in_flight + 1, true);
                        upstreams[at].send(cx, pool, pending);
                    }
                    Step::Reject(error) => pending.complete(cx.env, cx.outbox, Err(error)),
                    _ => released.push((pending.origin, pending.request)),
                }
            }
        });
        for upstream in &mut self.upstreams {
            upstream.connect(cx, session);
            upstream.send_credit(cx, session, is_sweep);
        }
        progress
    }

    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        pool: &mut Pool,
        owner: NodeId,
        (header, mut frame): (proto::Forward, Option<Frame>),
        payloads: Result<Payloads, Error>,
    ) {
        let Some(at) = self.position(owner) else { return };
        let payloads = self.upstreams[at].parts.receive(header.is_body_part, &mut frame).and(payloads);
        let received =
            payloads.and_then(|payloads| frame.map_or(Ok(()), |frame| self.frame(cx, pool, at, frame, payloads)));
        if let Err(error) = received {
            pool.warn(cx.env, cx.outbox, owner, &error.message);
            return self.abandon(cx, pool, at, "sent an invalid frame");
        }
        if let Some(at) = self.position(owner).filter(|_| header.end() != ForwardEnd::None) {
            self.abandon(cx, pool, at, "closed the forwarded session");
        }
    }

    fn frame(
        &mut self,
        cx: &mut Context<'_>,
        pool: &mut Pool,
        at: usize,
        frame: Frame,
        payloads: Payloads,
    ) -> Result<(), Error> {
        let upstream = &mut self.upstreams[at];
        let request_id = frame.request_id;
        upstream.unreturned_bytes += frame.size();
        upstream.last_used = cx.env.now.mono;
        cx.outbox.metrics.forward.bytes_received += frame.size() as u64;
        cx.outbox.metrics.forward.owners.entry(upstream.owner.0).or_default().bytes_received += frame.size() as u64;
        if frame.kind == FrameKind::Push {
            native::decode_push(frame)?.into_iter().for_each(|push| upstream.push(cx.outbox, push));
            return Ok(());
        }
        match (request_id, native::decode_response(frame)?) {
            // The reason for a close, which follows.
            (0, _) => {}
            (OPEN, Ok(Response::ForwardedSession(response))) => upstream.opened(cx, response),
            (OPEN, Ok(_)) => return Err(Error::new(ErrorKind::BadFrame, "ForwardedSession got another response")),
            (OPEN, Err(error)) => self.open_failed(cx, pool, at, error),
            (RECONCILE, outcome) => upstream.reconciled(cx, outcome),
            (FIRST_FORWARDED_SUBSCRIPTION.., _) => upstream.relays.credited(request_id),
            (_, mut outcome) => {
                if let Ok(Response::Listen(response)) = &mut outcome {
                    shared_payloads::attach(response, payloads)?;
                }
                // A cancelled read is no longer in flight.
                if let Some(sent) = upstream.take(pool, request_id) {
                    self.responded(cx.env, cx.outbox, at, sent, outcome);
                }
            }
        }
        Ok(())
    }

    fn responded(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        at: usize,
        Sent { relay, mut pending, .. }: Sent,
        outcome: Outcome,
    ) {
        let relays = &mut self.upstreams[at].relays;
        let mut may_retry = true;
        match (relay, &outcome, &mut pending.request) {
            (Some(id), Ok(Response::Subscribe(response)), _) => relays.confirmed(id, response.next_offset),
            // A second attempt includes the credit granted since. Without a relay, the client has unsubscribed.
            (Some(id), _, Request::Subscribe(body)) => match relays.remove(id) {
                Some(relay) => body.credit_bytes = relay.credit(),
                None => may_retry = false,
            },
            _ => {}
        }
        let Some(lane) = self.lanes.get_mut(&pending.lane) else {
            return impossible("a forwarded request has no lane");
        };
        self.active.insert(pending.lane);
        if outcome.as_ref().is_err_and(has_moved) {
            return lane.moved(env, outbox, pending, may_retry);
        }
        lane.completed(env, outbox, pending.sequence);
        pending.complete(env, outbox, outcome);
    }

    /// The owner has rejected the session, so nothing was sent on it.
    fn open_failed(&mut self, cx: &mut Context<'_>, pool: &mut Pool, at: usize, error: Error) {
        let owner = self.upstreams[at].owner;
        let error = match (error.kind, error.advice()) {
            (ErrorKind::UnknownOp, _) => {
                pool.warn(cx.env, cx.outbox, owner, "the node does not support forwarded sessions; upgrade it");
                unavailable(owner, "does not support forwarding")
            }
            (_, Advice::Terminal | Advice::Retry) if !has_moved(&error) => error,
            _ => unavailable(owner, "is not accepting sessions"),
        };
        self.reject_waiting_for(cx, owner, &error);
        self.abandon(cx, pool, at, "rejected the forwarded session");
    }

    /// Completes the requests in flight that match, without the owner's response.
    fn fail_in_flight(
        &mut self,
        cx: &mut Context<'_>,
        pool: &mut Pool,
        at: usize,
        error_for: impl Fn(&Pending) -> Option<Error>,
    ) {
        let upstream = &mut self.upstreams[at];
        let failed = upstream.in_flight.iter().filter_map(|sent| Some((sent.request_id, error_for(&sent.pending)?)));
        for (request_id, error) in failed.collect::<Vec<_>>() {
            let Some(Sent { relay, pending, .. }) = upstream.take(pool, request_id) else {
                impossible("a failed request is not in flight");
                continue;
            };
            if let Some(id) = relay {
                upstream.unsubscribe(cx, id, Departure::Interrupted);
            }
            if let Some(lane) = self.lanes.get_mut(&pending.lane) {
                lane.completed(cx.env, cx.outbox, pending.sequence);
                self.active.insert(pending.lane);
            }
            pending.complete(cx.env, cx.outbox, Err(error));
        }
    }

    /// Gives up an upstream session with everything that is in flight on it.
    fn abandon(&mut self, cx: &mut Context<'_>, pool: &mut Pool, at: usize, why: &str) {
        let owner = self.upstreams[at].owner;
        self.fail_in_flight(cx, pool, at, |pending| Some(lost(pending, owner, why)));
        let mut upstream = self.upstreams.swap_remove(at);
        upstream.close_relays(cx, |_| true, why);
        cx.outbox.metrics.forward.sessions_lost += u64::from(upstream.state == State::Open);
        upstream.end(cx, pool, ForwardEnd::Closed);
    }

    /// Unsent requests and relays stay, for the resumed session.
    pub(super) fn link_lost(&mut self, cx: &mut Context<'_>, pool: &mut Pool, owner: NodeId) {
        let Some(at) = self.position(owner) else { return };
        self.upstreams[at].disconnected(cx.env.now.mono);
        self.fail_in_flight(cx, pool, at, |pending| Some(lost(pending, owner, "lost its connection to this broker")));
        if cx.env.node.limits.reconnect_grace_ms == 0 {
            self.upstreams[at].give_up_resume(cx);
        }
    }

    pub(super) fn cancel_reads(&mut self, cx: &mut Context<'_>, pool: &mut Pool, error: &Error) {
        for at in 0..self.upstreams.len() {
            self.fail_in_flight(cx, pool, at, |pending| {
                Properties::of(&pending.request).is_retriable.then(|| error.clone())
            });
        }
    }

    pub(super) fn reject_waiting(&mut self, env: &Env, outbox: &mut Outbox, error: &Error) {
        let waiting = self.lanes.values_mut().flat_map(|lane| lane.waiting.drain(..));
        waiting.for_each(|pending| complete(env, outbox, pending.origin, Err(error.clone())));
    }

    fn reject_waiting_for(&mut self, cx: &mut Context<'_>, owner: NodeId, error: &Error) {
        for (key, lane) in &mut self.lanes {
            if key.follower.or_else(|| leader(cx, key.partition)) == Some(owner) {
                lane.waiting.drain(..).for_each(|pending| pending.complete(cx.env, cx.outbox, Err(error.clone())));
            }
        }
    }

    /// Ends the relays that belong on another node now, and the reads at followers that have become unusable. Their owner
    /// may be cut off, and unable to end them.
    pub(super) fn follow_routes(&mut self, cx: &mut Context<'_>, pool: &mut Pool, key: SessionKey, session: &Session) {
        let env = cx.env;
        let view = cx.view;
        let router = cx.router;
        for at in 0..self.upstreams.len() {
            self.fail_in_flight(cx, pool, at, |Pending { lane, .. }| {
                lane.follower.filter(|node| !router.followers.is_usable(env, lane.partition, *node)).map(handed_back)
            });
            let owner = self.upstreams[at].owner;
            let has_moved = |relay @ &Relay { partition, .. }: &Relay| {
                let follower = || router.follower_for(env, partition, key, session);
                let leader = || router.next_hop(view.assignment(partition)?);
                (!relay.has_leases()).then(follower).flatten().or_else(leader).is_some_and(|node| node != owner)
            };
            self.upstreams[at].close_relays(cx, has_moved, "is no longer its leader or its nearest replica");
        }
    }

    /// Enforces the timeouts, and closes idle upstream sessions.
    pub(super) fn expire(&mut self, cx: &mut Context<'_>, pool: &mut Pool) {
        let now = cx.env.now.mono;
        let limits = cx.env.node.limits.routing;
        let grace_ms = cx.env.node.limits.reconnect_grace_ms;
        let is_late = |pending: &Pending| {
            now.ms_since(pending.since)
                >= limits.forward_timeout_ms + u64::from(Properties::of(&pending.request).long_poll_ms)
        };
        for at in (0..self.upstreams.len()).rev() {
            let upstream = &mut self.upstreams[at];
            let owner = upstream.owner;
            let waited_ms = now.ms_since(upstream.since);
            if upstream.in_flight.iter().any(|sent| is_late(&sent.pending)) {
                let why =
                    format!("did not respond within {} ms (routing.forward_timeout_ms)", limits.forward_timeout_ms);
                pool.warn(cx.env, cx.outbox, owner, &why);
                self.abandon(cx, pool, at, &why);
            } else if upstream.state != State::Open {
                if waited_ms >= grace_ms && upstream.state == State::Connecting {
                    upstream.give_up_resume(cx);
                }
                if waited_ms >= limits.upstream_connect_timeout_ms {
                    let may_resume = waited_ms < grace_ms && !upstream.relays.is_empty();
                    pool.connect_timed_out(cx.env, cx.outbox, owner);
                    self.reject_waiting_for(cx, owner, &unavailable(owner, "is unreachable from this broker"));
                    if !may_resume {
                        self.abandon(cx, pool, at, "is unreachable from this broker");
                    }
                }
            } else if upstream.in_flight.is_empty() {
                upstream.in_flight.shrink_to_fit();
                if upstream.relays.is_empty() && now.ms_since(upstream.last_used) >= limits.upstream_idle_close_ms {
                    self.upstreams.swap_remove(at).end(cx, pool, ForwardEnd::Closed);
                }
            }
        }
        for key in &self.active {
            let lane = self.lanes.get_mut(key).expect("an active lane exists");
            while let Some(pending) = lane.waiting.pop_front_if(|pending| is_late(pending)) {
                let message = "the request was not forwarded within routing.forward_timeout_ms; retry";
                pending.complete(cx.env, cx.outbox, Err(Error::new(ErrorKind::Overloaded, message)));
            }
        }
    }

    /// The client is gone: releases the charges of its requests, and ends its upstream sessions.
    pub(super) fn close(self, cx: &mut Context<'_>, pool: &mut Pool, departure: Departure) {
        for mut upstream in self.upstreams {
            while let Some(sent) =
                upstream.in_flight.front().map(|sent| sent.request_id).and_then(|id| upstream.take(pool, id))
            {
                cx.outbox.done(sent.pending.origin);
            }
            // An older owner would release the leases at once.
            if departure == Departure::Interrupted
                || (departure == Departure::Unconfirmed && cx.env.has_features(LASTING_FAULTS))
            {
                upstream.close_relays(cx, Relay::has_leases, "has lost this session");
            }
            upstream.end(
                cx,
                pool,
                if departure == Departure::Closed { ForwardEnd::Closed } else { ForwardEnd::Detached },
            );
        }
        for Pending { origin, .. } in self.lanes.into_values().flat_map(|lane| lane.waiting) {
            cx.outbox.metrics.publish.lost += u64::from(origin.publish && origin.request_id == 0);
            cx.outbox.done(origin);
        }
    }
}

fn leader(cx: &Context<'_>, partition: PartitionId) -> Option<NodeId> {
    cx.router.next_hop(cx.view.assignment(partition)?)
}

/// Routes a lane's first request by the current view.
fn next_step(
    cx: &mut Context<'_>,
    pool: &mut Pool,
    (key, session): (SessionKey, &Session),
    upstreams: &mut Vec<Upstream>,
    lane: &Lane,
) -> Step {
    let Some(first) = lane.waiting.front() else { return Step::Wait };
    // Requests behind it are still in flight at the old owner, and may be applied there.
    if lane.in_flight > 0 && first.moved_from == Some(lane.owner) {
        return Step::Wait;
    }
    if session.identity.unauthenticated_since().is_some() {
        return Step::Reject(session.identity.authentication_error());
    }
    let LaneKey { partition, follower } = first.lane;
    let requester = Requester::new(key, session, Properties::must_forward(&first.request, partition));
    let route = match follower {
        None => cx.router.route(cx.view, partition, requester),
        Some(node) if cx.router.followers.is_usable(cx.env, partition, node) => Route::Gateway(node),
        Some(node) => Route::Reject(handed_back(node)),
    };
    let owner = match route {
        Route::Reject(error) => return Step::Reject(error),
        Route::ForwardingDisabled(owner) => return Step::Reject(unavailable(owner, "does not support forwarding")),
        Route::Gateway(owner) if first.moved_from == Some(owner) => {
            return Step::Reject(unavailable(owner, "is not serving it, and no other leader is known yet"));
        }
        Route::Gateway(owner) if lane.in_flight == 0 || owner == lane.owner => owner,
        Route::Local if lane.in_flight == 0 => return Step::Serve,
        Route::Gateway(_) | Route::Local => return Step::Wait,
    };
    if let Err(error) = pool.check_reachable(cx, owner) {
        return Step::Reject(error);
    }
    let Some(at) = upstreams.iter().position(|upstream| upstream.owner == owner) else {
        return match pool.reserve(cx, key, owner) {
            Ok(id) => {
                upstreams.reserve_exact(1);
                upstreams.push(Upstream::new(cx.env, id, owner, (key, session)));
                Step::Wait
            }
            Err(error) => Step::Reject(error),
        };
    };
    if !upstreams[at].has_window() {
        return Step::Wait;
    }
    // Only publishes are large. Other requests are not held back, so that readers keep going.
    let max = cx.env.node.limits.routing.max_inflight_forward_bytes;
    let after = pool.in_flight_bytes + u64::from(first.origin.charge);
    if first.origin.publish && pool.in_flight_bytes > 0 && after > share(cx.env, max) {
        let is_late = cx.env.now.mono.ms_since(first.since) >= u64::from(session.heartbeat_ms);
        return if is_late {
            Step::Reject(at_limit(cx.outbox, ForwardLimit::InFlightBytes, max))
        } else {
            Step::Starve
        };
    }
    if cx.peers.forward_link_has_capacity(owner) { Step::Send(at) } else { Step::Starve }
}
