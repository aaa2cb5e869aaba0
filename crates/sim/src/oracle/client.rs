//! An oracle client: a session and the role that uses it, driven by the simulator.

use std::ops::RangeInclusive;

use bytes::Bytes;
use lockgate_engine::limits::VIEW_WAIT_MS;
use lockgate_wire::op::Body;
use lockgate_wire::{Error, ErrorKind, NodeId, Op, PartitionId};

use super::board::{LastChange, Part};
use super::partition_admin::on_partitions_added;
use super::session::{Incoming, KnownSession, Session, Stage};
use super::topic_creator::is_transient;
use super::{Board, Role};
use crate::frontends::Protocol;
use crate::history::{ClientNo, Event, Incarnation, Observation};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// Pushes that oracles ignore.
const IGNORED_PUSHES: [Option<Op>; 4] =
    [Some(Op::GoingAway), Some(Op::Ping), Some(Op::TopologyUpdate), Some(Op::PartitionsAdded)];

/// The workload phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Generate load, regardless of faults.
    Chaos,
    /// Finish the work in flight.
    Settle,
}

/// The client's own identifier for one of its connections. Most clients have one at a time.
pub type ConnectionHandle = u64;

/// The handle of a client with a single connection.
const ONLY_HANDLE: ConnectionHandle = 0;

/// An input to an oracle.
#[derive(Debug)]
pub enum ClientInput {
    /// Its timer has fired.
    Wake,
    /// A connection was established.
    Connected {
        /// The connection.
        handle: ConnectionHandle,
        /// Unique in the run.
        connection: u64,
        /// The process on the other side.
        incarnation: Incarnation,
    },
    /// A load spike starts: producers must send at their maximum rate.
    SpikeStarts,
    /// Bytes have arrived.
    Received {
        /// The connection.
        handle: ConnectionHandle,
        /// The bytes.
        bytes: Bytes,
    },
    /// A connection was lost, or could not be established.
    Lost {
        /// The connection.
        handle: ConnectionHandle,
    },
}

/// A client's command for one of its connections.
#[derive(Debug)]
pub enum ConnectionCommand {
    /// Connect to this node, or to any node if `None`.
    Connect(Option<NodeId>),
    /// Send bytes on it.
    Send(Bytes),
    /// Close it after the bytes already sent.
    Close,
}

/// The shared context of the oracle that is running.
pub struct Environment<'a> {
    /// The simulated time.
    pub now: Time,
    /// The clients' wall clock.
    pub wall_ms: i64,
    /// The workload phase.
    pub phase: Phase,
    /// Whether producers must send at their maximum rate.
    pub is_spike: bool,
    /// The oracles' shared state.
    pub board: &'a mut Board,
    /// Their new observations.
    pub events: &'a mut Vec<Event>,
}

/// The simulator's interface to a client.
pub trait Actor {
    /// Handles an input. The simulator calls [`Actor::take_commands`] afterwards.
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>);
    /// Drains the pending connection commands, in order.
    fn take_commands(&mut self, now: Time) -> Vec<(ConnectionHandle, ConnectionCommand)>;
    /// When the next [`ClientInput::Wake`] is due.
    fn next_wake(&self) -> Time;
    /// Describes the work that must finish before the run can settle, if any.
    fn pending_work(&self) -> Option<String>;
    /// Whether it uses the client library, which routes to each leader itself.
    fn uses_library(&self) -> bool {
        false
    }
    /// The protocol of a connection, unless it is the native one.
    fn protocol(&self, _handle: ConnectionHandle) -> Option<Protocol> {
        None
    }
    /// A frontend has written these bytes to a connection. They may never arrive.
    fn observe_write(&self, _handle: ConnectionHandle, _bytes: &[u8]) {}
    /// How much longer than a native client it may need to settle, because of its own timeouts.
    fn settling_allowance(&self) -> Time {
        0
    }
}

/// An oracle client that implements the protocol directly.
pub(super) struct Client {
    number: ClientNo,
    rng: Rng,
    session: Session,
    role: Box<dyn Role>,
    act_at: Time,
    wants_close: bool,
    /// The node named by the last redirect.
    redirect_target: Option<NodeId>,
    /// When it disconnects in order to move there.
    disconnect_at: Time,
    /// The administrator's key may not exist yet: the first start creates it, and may lack the disk space.
    is_early: bool,
    /// It follows every redirect, and neither steals sessions nor exposes its own.
    is_self_contained: bool,
}

impl Client {
    /// A client that first connects at `first_attempt`.
    pub(super) fn new(number: ClientNo, role: Box<dyn Role>, rng: Rng, first_attempt: Time) -> Self {
        let session = Session::new(first_attempt);
        let (act_at, disconnect_at) = (Time::MAX, Time::MAX);
        Self {
            number,
            rng,
            session,
            role,
            act_at,
            wants_close: false,
            redirect_target: None,
            disconnect_at,
            is_early: true,
            is_self_contained: false,
        }
    }

    /// For a role with its own topics, whose leases no other client may release.
    pub(super) fn self_contained(self) -> Self {
        Self { is_self_contained: true, ..self }
    }

    /// May move to another node if the error is a redirect, or says that the leader is unknown.
    fn follow_redirect(&mut self, error: &Error, environment: &mut Environment<'_>) {
        let leaves = match error.kind {
            ErrorKind::NotLeader if !environment.board.is_cluster => {
                return self
                    .with_role(environment, |_, io| io.unexpected(format!("a standalone node redirects: {error}")));
            }
            _ if !environment.board.is_cluster || self.disconnect_at < Time::MAX => false,
            _ if environment.board.pinned_nodes.contains_key(&self.number) => false,
            ErrorKind::NotLeader if self.is_self_contained => true,
            ErrorKind::NotLeader => {
                environment.board.bound_partitions.contains_key(&self.number) || self.rng.per_mille(100)
            }
            ErrorKind::LeaderUnknown | ErrorKind::ShuttingDown => self.rng.per_mille(150),
            _ => false,
        };
        if leaves {
            self.redirect_target = error.details.leader_address.as_deref().and_then(node_at);
            self.disconnect_at = environment.now + self.rng.magnitude(MS..=50 * MS);
        }
    }

    fn wake(&mut self, environment: &mut Environment<'_>) {
        if let Stage::Disconnected { retry_at } = &mut self.session.stage
            && *retry_at <= environment.now
            && !self.role.may_connect(environment.board)
        {
            *retry_at = environment.now + SECOND;
            return;
        }
        if !self.session.tick(environment.now) || self.disconnect_at <= environment.now {
            self.wants_close = true;
            self.lose(environment);
        } else if self.session.stage == Stage::Open && self.act_at <= environment.now {
            self.act_at = Time::MAX;
            self.with_role(environment, |role, io| role.act(io));
        }
    }

    fn incoming(&mut self, incoming: Incoming, environment: &mut Environment<'_>) {
        match incoming {
            Incoming::Opened => {
                if !self.is_self_contained {
                    environment.board.last_session.clone_from(&self.session.own);
                }
                environment.board.knows_admin = true;
                self.with_role(environment, |role, io| role.act(io));
            }
            Incoming::AuthFailed(error) => {
                let is_early = error.kind == ErrorKind::Unauthenticated && self.is_early;
                if !is_early && !is_transient(&error) {
                    self.with_role(environment, |_, io| io.unexpected(format!("a credential was refused: {error}")));
                }
                self.wants_close = true;
                self.lose(environment);
            }
            Incoming::Response { request, response } => {
                if let Err(error) = &response {
                    self.follow_redirect(error, environment);
                }
                self.with_role(environment, |role, io| role.on_response(io, request, response))
            }
            // The node that accepts publishes knows the new partitions, while the partition admin's node may lag.
            Incoming::Push(frame) if frame.op() == Some(Op::PartitionsAdded) && environment.board.is_cluster => {
                self.with_role(environment, |_, io| on_partitions_added(io, &frame))
            }
            Incoming::Push(frame) if IGNORED_PUSHES.contains(&frame.op()) => {}
            Incoming::Push(frame) => self.with_role(environment, |role, io| role.on_push(io, frame)),
            Incoming::Closing(error) => {
                // The simulator reports the disconnect separately. A broker may close during shutdown or at a limit.
                if !matches!(
                    error.kind,
                    ErrorKind::ShuttingDown
                        | ErrorKind::LimitReached
                        | ErrorKind::StorageFailed
                        | ErrorKind::ConnectionLost
                ) {
                    self.with_role(environment, |_, io| {
                        io.unexpected(format!("the broker closed the connection: {error}"))
                    });
                }
            }
            Incoming::Unexpected(text) => self.with_role(environment, |_, io| io.unexpected(text)),
        }
    }

    fn lose(&mut self, environment: &mut Environment<'_>) {
        if self.session.stage == Stage::Open {
            self.with_role(environment, |role, io| role.on_disconnect(io));
        }
        let pause = self.rng.magnitude(MS..=500 * MS);
        self.session.on_disconnect(environment.now + pause);
        if std::mem::replace(&mut self.disconnect_at, Time::MAX) == Time::MAX {
            self.redirect_target = None;
        }
        self.act_at = Time::MAX;
    }

    fn with_role(&mut self, environment: &mut Environment<'_>, act: impl FnOnce(&mut dyn Role, &mut Io<'_>)) {
        let mut io = Io {
            now: environment.now,
            wall_ms: environment.wall_ms,
            phase: environment.phase,
            is_spike: environment.is_spike,
            rng: &mut self.rng,
            board: environment.board,
            client: self.number,
            session: &mut self.session,
            act_at: &mut self.act_at,
            disconnect_at: &mut self.disconnect_at,
            events: environment.events,
        };
        act(&mut *self.role, &mut io);
    }
}

impl Actor for Client {
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>) {
        let now = environment.now;
        match input {
            ClientInput::Wake => self.wake(environment),
            ClientInput::SpikeStarts => self.act_at = self.act_at.min(now),
            ClientInput::Connected { connection, incarnation, .. } => {
                let (credential, other) = (self.role.credential(), environment.board.last_session.as_ref());
                let other = other.filter(|_| !self.is_self_contained);
                self.session.connected((connection, incarnation), credential, other, now, &mut self.rng);
                self.is_early = !environment.board.knows_admin;
                environment.board.stolen_sessions.extend(self.session.stolen);
            }
            ClientInput::Received { bytes, .. } => {
                self.session.receive(&bytes, now);
                while let Some(incoming) = self.session.next_incoming() {
                    self.incoming(incoming, environment);
                    if self.wants_close {
                        break;
                    }
                }
            }
            ClientInput::Lost { .. } => self.lose(environment),
        }
    }

    fn take_commands(&mut self, now: Time) -> Vec<(ConnectionHandle, ConnectionCommand)> {
        let mut commands: Vec<ConnectionCommand> =
            self.session.outgoing.drain(..).map(ConnectionCommand::Send).collect();
        if std::mem::take(&mut self.wants_close) {
            commands.push(ConnectionCommand::Close);
        }
        if matches!(self.session.stage, Stage::Disconnected { retry_at } if retry_at <= now) {
            self.session.stage = Stage::Connecting;
            // Sometimes tries another node, as a real client does when it cannot connect.
            commands.push(ConnectionCommand::Connect(self.redirect_target.filter(|_| !self.rng.per_mille(100))));
        }
        commands.into_iter().map(|command| (ONLY_HANDLE, command)).collect()
    }

    fn next_wake(&self) -> Time {
        let act_at = if self.session.stage == Stage::Open { self.act_at.min(self.disconnect_at) } else { Time::MAX };
        act_at.min(self.session.next_deadline())
    }

    fn pending_work(&self) -> Option<String> {
        let work = self.role.pending_work()?;
        Some(format!("client {} ({:?}) waits for {work}", self.number, self.session.stage))
    }
}

/// The node with this client address, by the naming scheme of simulated clusters.
pub fn node_at(address: &str) -> Option<NodeId> {
    let (host, _) = address.split_once(':')?;
    host.strip_prefix('n')?.parse().ok().map(NodeId)
}

/// A role's access to its session, timer, random stream and the shared state.
pub struct Io<'a> {
    pub(super) now: Time,
    pub(super) wall_ms: i64,
    pub(super) phase: Phase,
    pub(super) is_spike: bool,
    pub(super) rng: &'a mut Rng,
    pub(super) board: &'a mut Board,
    client: ClientNo,
    session: &'a mut Session,
    act_at: &'a mut Time,
    disconnect_at: &'a mut Time,
    events: &'a mut Vec<Event>,
}

impl Io<'_> {
    /// The session of this connection.
    pub(super) fn session(&self) -> Option<(u32, u64)> {
        self.session.own.as_ref().map(KnownSession::name)
    }

    /// Whether this connection has resumed `session`, and no other client has tried to steal it.
    pub(super) fn has_resumed(&self, session: Option<(u32, u64)>) -> bool {
        self.session() == session && session.is_some_and(|(_, id)| !self.board.stolen_sessions.contains(&id))
    }

    /// The partition that the client is bound to, or else a random one.
    pub(super) fn pick(&mut self) -> PartitionId {
        let bound = self.board.bound_partitions.get(&self.client).copied();
        bound.unwrap_or_else(|| self.board.pick(self.rng).1)
    }

    /// Sends a request and returns its id.
    pub(super) fn request<B: Body>(&mut self, body: &B) -> u64 {
        self.request_with(body, Vec::new())
    }

    /// Sends a request with a payload and returns its id.
    pub(super) fn request_with<B: Body>(&mut self, body: &B, payload: Vec<Bytes>) -> u64 {
        self.board.operations += 1;
        self.session.request(body, payload, self.now)
    }

    /// Sends a request that has no response.
    pub(super) fn send_one_way<B: Body>(&mut self, body: &B, payload: Vec<Bytes>) {
        self.board.operations += 1;
        self.session.send_one_way(body, payload, self.now);
    }

    /// Schedules the next `act` after `pause`, unless an earlier one is scheduled.
    pub(super) fn act_in(&mut self, pause: Time) {
        *self.act_at = (*self.act_at).min(self.now + pause);
    }

    /// Schedules the next `act` after a random pause from this range.
    pub(super) fn act_within(&mut self, pause: RangeInclusive<Time>) {
        let pause = self.rng.magnitude(pause);
        self.act_in(pause);
    }

    /// Drops the connection without a Close.
    pub(super) fn disconnect(&mut self) {
        *self.disconnect_at = self.now;
    }

    /// Records an observation.
    pub(super) fn record(&mut self, observation: Observation) {
        self.events.push(Event {
            at: self.now,
            client: self.client,
            incarnation: self.session.incarnation,
            observation,
        });
    }

    /// Records a protocol violation.
    pub(super) fn unexpected(&mut self, text: String) {
        self.record(Observation::Unexpected(text));
    }

    /// Whether an elastic cluster has too few brokers for new partitions at the moment, or too low caps.
    pub(super) fn lacks_capacity(&self, error: &Error) -> bool {
        let is_about = |kind, words| error.kind == kind && error.message.contains(words);
        self.board.is_elastic
            && (is_about(ErrorKind::LimitReached, "node.max_replicas") || is_about(ErrorKind::NotSupported, "brokers"))
    }

    /// The connection's number, unique in the run.
    pub(super) fn connection(&self) -> u64 {
        self.session.connection
    }

    /// The process on the other side.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.session.incarnation
    }

    /// Notes that this process acknowledged a catalog change. Its view then has that change and all earlier ones,
    /// unless its wait for the view timed out, on a clock that may run fast. Changes that another process acknowledged
    /// after this request was sent may be missing.
    pub(super) fn catalog_changed(&mut self, part: Part) {
        let (sent_at, process) = (self.session.last_response_sent_at, Some(self.session.incarnation.process));
        let has_it = self.now - sent_at < VIEW_WAIT_MS * MS / 2;
        let last = self.board.last_changes.get(&part);
        let has_others = last.is_none_or(|last| last.at < sent_at || last.process == process);
        let process = process.filter(|_| has_it && has_others);
        self.board.last_changes.insert(part, LastChange { at: self.now, process });
    }

    /// Whether the connected process's view is known to include all acknowledged changes. Other nodes may lag.
    pub(super) fn is_current(&self, part: Part) -> bool {
        let last = self.board.last_changes.get(&part);
        !self.board.is_cluster || last.is_some_and(|last| last.process == Some(self.session.incarnation.process))
    }
}
