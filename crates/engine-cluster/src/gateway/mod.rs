//! The gateway: forwards its clients' partition requests to owners that they cannot reach.
//!
//! Each client session has one upstream session per owner, and the upstream sessions of a shard share one forward link
//! per owner. Requests are forwarded as the client sent them, so a new kind of request needs no code here. A success is
//! always the owner's. The gateway makes up only two errors: 503 if the request was not applied, and 504 if it was sent
//! and its outcome is unknown.

mod client;
mod errors;
mod lane;
mod pool;
mod relay;
mod sweep;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::metrics::ForwardMetrics;
use lockgate_engine_base::api::{Departure, Origin, Request, SessionKey};
use lockgate_engine_base::config::limits::SWEEP_EVERY_MS;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_session::session::Sessions;
use lockgate_wire::{Error, Frame, MonoTime, NodeId, PartitionId, SubscriptionId, proto};

use self::client::Client;
pub use self::lane::LaneKey;
use self::pool::Pool;
use self::sweep::Sweep;
use crate::cluster::Peers;
use crate::routing::Router;

/// One shard's forwarding state: the clients with forwarded requests, and the pool of links to their owners.
#[derive(Default)]
pub struct Gateway {
    clients: BTreeMap<SessionKey, Client>,
    pool: Pool,
    /// Clients with something to do in this round.
    runnable: BTreeSet<SessionKey>,
    /// Clients that wait for capacity which all share, longest wait first.
    starved: Vec<SessionKey>,
    have_routes_changed: bool,
    sweep: Sweep,
    next_sweep: MonoTime,
}

/// What the gateway borrows from its shard.
pub struct Context<'a> {
    pub env: &'a Env,
    pub outbox: &'a mut Outbox,
    pub view: &'a ClusterView,
    pub router: &'a Router,
    pub sessions: &'a Sessions,
    pub peers: &'a mut Peers,
}

/// A waiting request whose partition is now served by this node.
pub type Released = (Origin, Request);

impl Gateway {
    /// Whether earlier requests of the session for this partition are still with the gateway. Later ones then have to
    /// pass through it too, whatever their route, to stay in order.
    pub fn is_busy(&self, key: SessionKey, partition: PartitionId) -> bool {
        self.clients.get(&key).is_some_and(|client| client.has_lane(partition))
    }

    /// Whether a shard with this many sessions may need more than an equal share of the limits. After a leader change,
    /// all of them may be forwarded at once.
    pub fn needs_to_borrow(&self, env: &Env, sessions: usize) -> bool {
        let limits = env.node.limits.routing;
        env.shares
            .is_large(sessions as u64, limits.max_upstream_sessions.min(limits.max_upstream_sessions_per_owner).into())
            || env.shares.is_large(self.pool.in_flight_bytes, limits.max_inflight_forward_bytes)
    }

    /// Whether it has anything of this session, such as an upstream session.
    pub fn serves(&self, key: SessionKey) -> bool {
        self.clients.contains_key(&key)
    }

    /// Whether a subscription is served by an owner, or about to be.
    pub fn relays(&self, key: SessionKey, partition: PartitionId, subscription: SubscriptionId) -> bool {
        self.clients.get(&key).is_some_and(|client| client.relays(partition, subscription))
    }

    /// Queues an admitted request. It is sent in this round if possible.
    pub fn submit(&mut self, env: &Env, origin: Origin, lane: LaneKey, request: Request) {
        self.clients.entry(origin.key()).or_default().submit(env, origin, lane, request);
        self.runnable.insert(origin.key());
    }

    /// Adds credit to a subscription that it [relays](Self::relays).
    pub fn credit(&mut self, key: SessionKey, partition: PartitionId, subscription: SubscriptionId, bytes: u64) {
        if let Some(client) = self.clients.get_mut(&key) {
            client.credit(partition, subscription, bytes);
            self.runnable.insert(key);
        }
    }

    /// Tells the owner that a relayed subscription's client keeps its leases, except those from this tag on.
    pub fn interrupt(&mut self, cx: &mut Context<'_>, key: SessionKey, subscription: SubscriptionId, tag: Option<u64>) {
        if let Some((upstream, id)) = self.clients.get_mut(&key).and_then(|client| client.find_relay(subscription)) {
            upstream.interrupt(cx, id, tag);
        }
    }

    /// Ends a subscription that it [relays](Self::relays), without telling the client.
    pub fn unsubscribe(
        &mut self,
        cx: &mut Context<'_>,
        key: SessionKey,
        partition: PartitionId,
        subscription: SubscriptionId,
        departure: Departure,
    ) {
        if let Some(client) = self.clients.get_mut(&key) {
            client.unsubscribe(cx, partition, subscription, departure);
            self.runnable.insert(key);
        }
    }

    /// The client has read some of its backlog, so the owners may send more.
    pub fn client_drained(&mut self, key: SessionKey) {
        if self.clients.contains_key(&key) {
            self.runnable.insert(key);
        }
    }

    /// Rejects a client's unsent requests and its reads in flight. None of them has had an effect.
    pub fn cancel(&mut self, cx: &mut Context<'_>, key: SessionKey, error: &Error) {
        if let Some(client) = self.clients.get_mut(&key) {
            client.reject_waiting(cx.env, cx.outbox, error);
            client.cancel_reads(cx, &mut self.pool, error);
        }
    }

    /// Rejects all reads in flight, so that a long poll does not delay a shutdown.
    pub fn cancel_reads(&mut self, cx: &mut Context<'_>, error: &Error) {
        self.clients.values_mut().for_each(|client| client.cancel_reads(cx, &mut self.pool, error));
    }

    /// A client's session is detached.
    pub fn client_gone(&mut self, cx: &mut Context<'_>, key: SessionKey, departure: Departure) {
        if let Some(client) = self.clients.remove(&key) {
            client.close(cx, &mut self.pool, departure);
        }
    }

    /// An envelope from an owner.
    pub fn receive(
        &mut self,
        cx: &mut Context<'_>,
        owner: NodeId,
        (header, mut frame): (proto::Forward, Option<Frame>),
    ) {
        let payloads = frame.as_mut().map_or(Ok(Vec::new()), |frame| self.pool.take_payloads(cx.outbox, owner, frame));
        // An unknown session was closed here while the envelope was in flight.
        let Some(key) = self.pool.client_of(header.session, owner) else { return };
        if let Some(client) = self.clients.get_mut(&key) {
            client.receive(cx, &mut self.pool, owner, (header, frame), payloads);
            self.runnable.insert(key);
        }
    }

    /// The forward link to an owner is up, or is lost.
    pub fn link_changed(&mut self, cx: &mut Context<'_>, owner: NodeId, is_up: bool) {
        if !is_up {
            self.pool.link_lost(owner);
        }
        for (key, client) in &mut self.clients {
            if !is_up {
                client.link_lost(cx, &mut self.pool, owner);
            }
            self.runnable.insert(*key);
        }
    }

    /// A leader, a usable follower, a gateway or an address has changed.
    pub fn routes_changed(&mut self) {
        self.have_routes_changed = !self.clients.is_empty();
    }

    /// Sends what can be sent and enforces timeouts. Returns the requests that this node has to serve after all.
    pub fn run(&mut self, cx: &mut Context<'_>) -> Vec<Released> {
        let mut released = Vec::new();
        if self.clients.is_empty() && self.pool.is_empty() {
            return released;
        }
        let now = cx.env.now.mono;
        let is_sweep = self.next_sweep <= now;
        let recheck = std::mem::take(&mut self.have_routes_changed);
        if is_sweep {
            self.runnable.append(&mut self.sweep.take(&self.clients));
        } else if recheck {
            self.runnable.extend(&self.sweep.active);
        }
        let starved = std::mem::take(&mut self.starved);
        let mut runnable = std::mem::take(&mut self.runnable);
        for key in &starved {
            runnable.remove(key);
        }
        let mut served = Vec::new();
        for key in starved.into_iter().chain(runnable) {
            let Some((client, session)) = self.clients.get_mut(&key).zip(cx.sessions.get(key)) else { continue };
            if recheck {
                client.follow_routes(cx, &mut self.pool, key, session);
            }
            if is_sweep {
                client.expire(cx, &mut self.pool);
            }
            let progress = client.run(cx, &mut self.pool, (key, session), is_sweep, &mut released);
            if !is_sweep || !client.is_idle() {
                self.sweep.active.insert(key);
            }
            match (progress.is_starved, progress.has_sent) {
                (true, false) => self.starved.push(key),
                (true, true) => served.push(key),
                (false, _) if client.is_empty() => drop(self.clients.remove(&key)),
                (false, _) => {}
            }
        }
        self.starved.append(&mut served);
        if is_sweep {
            self.next_sweep = now.plus_ms(SWEEP_EVERY_MS);
            self.pool.close_idle_links(cx);
        }
        released
    }

    pub fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        if self.clients.is_empty() && self.pool.is_empty() {
            return None;
        }
        Some(if self.have_routes_changed || !self.runnable.is_empty() { now } else { self.next_sweep })
    }

    pub fn gauge(&self, metrics: &mut ForwardMetrics) {
        self.pool.gauge(metrics);
    }
}
