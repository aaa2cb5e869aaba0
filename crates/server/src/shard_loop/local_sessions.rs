//! A shard's in-process sessions. The HTTP API sends typed requests through the inbox, without a socket.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lockgate_engine::{HTTP_LISTENER, Input, Output, Shard};
use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{ConnectionId, Error, ErrorKind, Now, ShardId, proto};
use rustc_hash::FxHashMap;
use tokio::sync::oneshot::Sender;

use crate::inbox::LocalEvent;
use crate::local_route::LocalRoute;
use crate::status::NodeStatus;

/// Requests that wait while the engine admits none of their session's. A handler sends at most one per partition.
const MAX_QUEUED: usize = 4096;

pub(super) struct Session {
    route: Arc<LocalRoute>,
    /// Dropping it tells the caller that the session has ended.
    _liveness: Arc<()>,
    queued: VecDeque<(Request, Sender<Outcome>)>,
    in_flight: FxHashMap<u64, Sender<Outcome>>,
    last_request_id: u64,
    is_closing: bool,
}

impl Session {
    fn new(route: Arc<LocalRoute>, liveness: Arc<()>) -> Self {
        Self {
            route,
            _liveness: liveness,
            queued: VecDeque::new(),
            in_flight: FxHashMap::default(),
            last_request_id: 0,
            is_closing: false,
        }
    }
}

pub(super) struct LocalSessions {
    shard: ShardId,
    status: Arc<NodeStatus>,
    sessions: FxHashMap<ConnectionId, Session>,
    /// The sessions that the engine has resumed or closed.
    due: Vec<ConnectionId>,
}

impl LocalSessions {
    pub(super) fn new(shard: ShardId, status: Arc<NodeStatus>) -> Self {
        Self { shard, status, sessions: FxHashMap::default(), due: Vec::new() }
    }

    pub(super) fn handle(
        &mut self,
        now: Now,
        route: Arc<LocalRoute>,
        event: LocalEvent,
        shard: &mut Shard,
        out: &mut Vec<Output>,
    ) {
        let connection = route.id;
        match (event, self.sessions.get_mut(&connection)) {
            (LocalEvent::Opened { peer, certificate, listener: name, liveness }, _) => {
                self.sessions.insert(connection, Session::new(route, liveness));
                let (endpoints, listener) = (Arc::default(), HTTP_LISTENER.into());
                shard.handle(now, Input::ConnectionOpened { connection, peer, endpoints, listener }, out);
                shard.handle(now, Input::TypedConnection { connection }, out);
                if let Some(name) = name {
                    shard.handle(now, Input::HttpListener { connection, name }, out);
                }
                if let Some(names) = certificate {
                    shard.handle(now, Input::ClientCertificate { connection, names }, out);
                }
            }
            (LocalEvent::Request(ticket), Some(session)) if session.queued.len() < MAX_QUEUED => {
                session.queued.push_back(ticket.redeem());
            }
            (LocalEvent::Request(ticket), _) => reject(ticket.redeem().1),
            (LocalEvent::Dropped, Some(session)) => {
                session.is_closing = true;
                // Without Close, the session would stay resumable.
                if shard.may_read(connection) || shard.is_releasing(connection) {
                    shard.handle(
                        now,
                        Input::Request { connection, request_id: 0, request: proto::Close {}.into() },
                        out,
                    );
                }
            }
            (LocalEvent::Dropped, None) => {}
        }
        self.advance(now, connection, shard, out);
    }

    pub(super) fn contains(&self, connection: ConnectionId) -> bool {
        self.sessions.contains_key(&connection)
    }

    /// Takes out a session that moves to another shard, if it is an in-process one.
    pub(super) fn release(&mut self, connection: ConnectionId, to: ShardId) -> Option<Session> {
        self.sessions.remove(&connection).inspect(|session| session.route.left(self.shard, to))
    }

    pub(super) fn adopt(&mut self, session: Session) {
        session.route.arrived(self.shard);
        self.due.push(session.route.id);
        self.sessions.insert(session.route.id, session);
    }

    pub(super) fn responded(&mut self, connection: ConnectionId, request_id: u64, outcome: Outcome) {
        if let Some(caller) = self.sessions.get_mut(&connection).and_then(|one| one.in_flight.remove(&request_id)) {
            drop(caller.send(outcome));
        }
    }

    pub(super) fn resume(&mut self, connection: ConnectionId) {
        self.due.push(connection);
    }

    pub(super) fn close(&mut self, connection: ConnectionId) {
        // Release the callers now: after a shutdown's last round, `run` is not called again.
        if let Some(session) = self.sessions.get_mut(&connection) {
            let closing = Session { is_closing: true, ..Session::new(session.route.clone(), Arc::default()) };
            let closed = std::mem::replace(session, closing);
            closed.queued.into_iter().for_each(|(_, caller)| reject(caller));
        }
        self.due.push(connection);
    }

    pub(super) fn has_work(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn run(&mut self, now: Now, shard: &mut Shard, out: &mut Vec<Output>) {
        while let Some(connection) = self.due.pop() {
            self.advance(now, connection, shard, out);
        }
    }

    fn advance(&mut self, now: Now, connection: ConnectionId, shard: &mut Shard, out: &mut Vec<Output>) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        if session.is_closing {
            session.queued.drain(..).for_each(|(_, caller)| reject(caller));
            self.sessions.remove(&connection);
            self.status.shard(self.shard).connections.fetch_sub(1, Ordering::Relaxed);
            return shard.handle(now, Input::ConnectionClosed { connection }, out);
        }
        while let Some((request, caller)) = session.queued.pop_front_if(|_| shard.may_read(connection)) {
            // A request that timed out in the queue must not overtake its retry on another session.
            if !caller.is_closed() {
                session.last_request_id += 1;
                session.in_flight.insert(session.last_request_id, caller);
                shard.handle(now, Input::Request { connection, request_id: session.last_request_id, request }, out);
            }
        }
    }
}

fn reject(caller: Sender<Outcome>) {
    let message = "the node is shutting down, or at its limit of requests or connections \
                   (limits.connections_per_shard); retry shortly";
    drop(caller.send(Err(Error::new(ErrorKind::Overloaded, message))));
}
