//! One oracle: a session and the role that uses it, driven by the world.

use std::ops::RangeInclusive;

use bytes::Bytes;
use lockgate_engine::limits::VIEW_WAIT_MS;
use lockgate_wire::op::Body;
use lockgate_wire::{Error, ErrorKind, NodeId, Op, PartitionId};

use super::board::{LastChange, Part};
use super::founder::passes;
use super::gardener::told_of_partitions;
use super::session::{Incoming, Known, Session, Stage};
use super::{Board, Role};
use crate::history::{ClientNo, Event, Life, What};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// Pushes that change nothing for an oracle.
const PASSING: [Option<Op>; 4] =
    [Some(Op::GoingAway), Some(Op::Ping), Some(Op::TopologyUpdate), Some(Op::PartitionsAdded)];

/// What is wanted of the oracles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Work, whatever happens.
    Stir,
    /// Finish what was begun.
    Settle,
}

/// One of a client's connections, by the number that the client asked for it under. Most clients have one at a time.
pub type Line = u64;

/// The line of a client that has only one.
const ONLY_LINE: Line = 0;

/// What an oracle is told.
#[derive(Debug)]
pub enum ClientInput {
    /// The time has come that it asked for.
    Wake,
    /// A connection is there.
    Connected {
        /// Which.
        line: Line,
        /// Unique in the run.
        connection: u64,
        /// The process on the other side.
        life: Life,
    },
    /// Producers are to send as much as they can.
    Hurry,
    /// Bytes came.
    Received {
        /// On this connection.
        line: Line,
        /// The bytes.
        bytes: Bytes,
    },
    /// A connection is gone, or could not be made.
    Lost {
        /// Which.
        line: Line,
    },
}

/// What a client wants done with one of its connections.
#[derive(Debug)]
pub enum Wish {
    /// Open it, to this node; none: to whichever there is.
    Connect(Option<NodeId>),
    /// Send bytes on it.
    Send(Bytes),
    /// Close it from this side, after what was sent.
    Close,
}

/// What all oracles share while one of them acts.
pub struct Environment<'a> {
    /// The time.
    pub now: Time,
    /// The clients' wall clock.
    pub wall_ms: i64,
    /// What is wanted.
    pub phase: Phase,
    /// Whether producers are to send as much as they can.
    pub is_rush: bool,
    /// What the oracles tell each other.
    pub board: &'a mut Board,
    /// What they saw.
    pub events: &'a mut Vec<Event>,
}

/// A client as the world sees it.
pub trait Actor {
    /// Handles an input. Afterwards the world asks what is to be done.
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>);
    /// What is to be done with its connections, in order; asked once.
    fn takes_wishes(&mut self, now: Time) -> Vec<(Line, Wish)>;
    /// When the next [`ClientInput::Wake`] is due.
    fn next_wake(&self) -> Time;
    /// What is left to be done in the settling phase, if anything is.
    fn waits_for(&self) -> Option<String>;
    /// Whether it uses the library, which finds a way to each leader by itself.
    fn uses_library(&self) -> bool {
        false
    }
}

/// An oracle client that speaks the protocol itself.
pub(super) struct Client {
    number: ClientNo,
    rng: Rng,
    session: Session,
    role: Box<dyn Role>,
    act_at: Time,
    wants_close: bool,
    /// Where the leader is said to be.
    heads_for: Option<NodeId>,
    /// When it leaves for there.
    leaves_at: Time,
    /// The administrator's key may not be there yet: the first start makes it, and may have no room for it.
    is_early: bool,
    /// It follows every redirect, and neither steals sessions nor exposes its own.
    is_self_contained: bool,
}

impl Client {
    /// A client that connects for the first time then.
    pub(super) fn new(number: ClientNo, role: Box<dyn Role>, rng: Rng, first_attempt: Time) -> Self {
        let session = Session::new(first_attempt);
        let (act_at, leaves_at) = (Time::MAX, Time::MAX);
        Self {
            number,
            rng,
            session,
            role,
            act_at,
            wants_close: false,
            heads_for: None,
            leaves_at,
            is_early: true,
            is_self_contained: false,
        }
    }

    /// For a role with topics of its own, whose leases nobody else may release.
    pub(super) fn self_contained(self) -> Self {
        Self { is_self_contained: true, ..self }
    }

    /// A refusal may say that another node leads, or that this one does not know who does.
    fn look_for_leader(&mut self, error: &Error, environment: &mut Environment<'_>) {
        let leaves = match error.kind {
            ErrorKind::NotLeader if !environment.board.is_cluster => {
                return self.with_role(environment, |_, io| io.unexpected(format!("a node alone says: {error}")));
            }
            _ if !environment.board.is_cluster || self.leaves_at < Time::MAX => false,
            _ if environment.board.posts.contains_key(&self.number) => false,
            ErrorKind::NotLeader if self.is_self_contained => true,
            ErrorKind::NotLeader => environment.board.homes.contains_key(&self.number) || self.rng.per_mille(100),
            ErrorKind::LeaderUnknown | ErrorKind::ShuttingDown => self.rng.per_mille(150),
            _ => false,
        };
        if leaves {
            self.heads_for = error.details.leader_address.as_deref().and_then(node_at);
            self.leaves_at = environment.now + self.rng.magnitude(MS..=50 * MS);
        }
    }

    fn wake(&mut self, environment: &mut Environment<'_>) {
        if let Stage::Apart { retry_at } = &mut self.session.stage
            && *retry_at <= environment.now
            && !self.role.may_connect(environment.board)
        {
            *retry_at = environment.now + SECOND;
            return;
        }
        if !self.session.tick(environment.now) || self.leaves_at <= environment.now {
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
            Incoming::NotLetIn(error) => {
                let is_early = error.kind == ErrorKind::Unauthenticated && self.is_early;
                if !is_early && !passes(&error) {
                    self.with_role(environment, |_, io| io.unexpected(format!("a credential was refused: {error}")));
                }
                self.wants_close = true;
                self.lose(environment);
            }
            Incoming::Answer { request, answer } => {
                if let Err(error) = &answer {
                    self.look_for_leader(error, environment);
                }
                self.with_role(environment, |role, io| role.answered(io, request, answer))
            }
            // The node that takes publishes knows of them; the one that the gardener asks may be behind.
            Incoming::Push(frame) if frame.op() == Some(Op::PartitionsAdded) && environment.board.is_cluster => {
                self.with_role(environment, |_, io| told_of_partitions(io, &frame))
            }
            Incoming::Push(frame) if PASSING.contains(&frame.op()) => {}
            Incoming::Push(frame) => self.with_role(environment, |role, io| role.pushed(io, frame)),
            Incoming::Farewell(error) => {
                // The connection ends; the world will say so. A broker in its stop or at a limit may do that.
                if !matches!(
                    error.kind,
                    ErrorKind::ShuttingDown
                        | ErrorKind::LimitReached
                        | ErrorKind::StorageFailed
                        | ErrorKind::ConnectionLost
                ) {
                    self.with_role(environment, |_, io| io.unexpected(format!("the broker said farewell: {error}")));
                }
            }
            Incoming::Unexpected(text) => self.with_role(environment, |_, io| io.unexpected(text)),
        }
    }

    fn lose(&mut self, environment: &mut Environment<'_>) {
        if self.session.stage == Stage::Open {
            self.with_role(environment, |role, io| role.lost(io));
        }
        let pause = self.rng.magnitude(MS..=500 * MS);
        self.session.lost(environment.now + pause);
        if std::mem::replace(&mut self.leaves_at, Time::MAX) == Time::MAX {
            self.heads_for = None;
        }
        self.act_at = Time::MAX;
    }

    fn with_role(&mut self, environment: &mut Environment<'_>, act: impl FnOnce(&mut dyn Role, &mut Io<'_>)) {
        let mut io = Io {
            now: environment.now,
            wall_ms: environment.wall_ms,
            phase: environment.phase,
            is_rush: environment.is_rush,
            rng: &mut self.rng,
            board: environment.board,
            client: self.number,
            session: &mut self.session,
            act_at: &mut self.act_at,
            leaves_at: &mut self.leaves_at,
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
            ClientInput::Hurry => self.act_at = self.act_at.min(now),
            ClientInput::Connected { connection, life, .. } => {
                let (credential, other) = (self.role.credential(), environment.board.last_session.as_ref());
                let other = other.filter(|_| !self.is_self_contained);
                self.session.connected((connection, life), credential, other, now, &mut self.rng);
                self.is_early = !environment.board.knows_admin;
                environment.board.taken_sessions.extend(self.session.taken);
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

    fn takes_wishes(&mut self, now: Time) -> Vec<(Line, Wish)> {
        let mut wishes: Vec<Wish> = self.session.outgoing.drain(..).map(Wish::Send).collect();
        if std::mem::take(&mut self.wants_close) {
            wishes.push(Wish::Close);
        }
        if matches!(self.session.stage, Stage::Apart { retry_at } if retry_at <= now) {
            self.session.stage = Stage::Connecting;
            // Now and then it asks somebody else, as one does who does not get through.
            wishes.push(Wish::Connect(self.heads_for.filter(|_| !self.rng.per_mille(100))));
        }
        wishes.into_iter().map(|wish| (ONLY_LINE, wish)).collect()
    }

    fn next_wake(&self) -> Time {
        let act_at = if self.session.stage == Stage::Open { self.act_at.min(self.leaves_at) } else { Time::MAX };
        act_at.min(self.session.next_deadline())
    }

    fn waits_for(&self) -> Option<String> {
        let what = self.role.waits_for()?;
        Some(format!("client {} ({:?}) waits for {what}", self.number, self.session.stage))
    }
}

/// The node whose clients reach it at this address, as nodes of a simulated cluster are named.
pub fn node_at(address: &str) -> Option<NodeId> {
    let (host, _) = address.split_once(':')?;
    host.strip_prefix('n')?.parse().ok().map(NodeId)
}

/// A role's hands.
pub struct Io<'a> {
    pub(super) now: Time,
    pub(super) wall_ms: i64,
    pub(super) phase: Phase,
    pub(super) is_rush: bool,
    pub(super) rng: &'a mut Rng,
    pub(super) board: &'a mut Board,
    client: ClientNo,
    session: &'a mut Session,
    act_at: &'a mut Time,
    leaves_at: &'a mut Time,
    events: &'a mut Vec<Event>,
}

impl Io<'_> {
    /// The session of this connection.
    pub(super) fn session(&self) -> Option<(u32, u64)> {
        self.session.own.as_ref().map(Known::name)
    }

    /// Whether this connection has that session, and nobody else has had it.
    pub(super) fn goes_on_with(&self, session: Option<(u32, u64)>) -> bool {
        self.session() == session && session.is_some_and(|(_, id)| !self.board.taken_sessions.contains(&id))
    }

    /// The client's own partition, or some partition.
    pub(super) fn pick(&mut self) -> PartitionId {
        let home = self.board.homes.get(&self.client).copied();
        home.unwrap_or_else(|| self.board.pick(self.rng).1)
    }

    /// Sends a request, gives its number.
    pub(super) fn ask<B: Body>(&mut self, body: &B) -> u64 {
        self.ask_with(body, Vec::new())
    }

    /// Sends a request with a payload, gives its number.
    pub(super) fn ask_with<B: Body>(&mut self, body: &B, payload: Vec<Bytes>) -> u64 {
        self.board.operations += 1;
        self.session.ask(body, payload, self.now)
    }

    /// Sends a request that has no answer.
    pub(super) fn tell<B: Body>(&mut self, body: &B, payload: Vec<Bytes>) {
        self.board.operations += 1;
        self.session.tell(body, payload, self.now);
    }

    /// Acts again after this long, or earlier if that was asked for before.
    pub(super) fn act_in(&mut self, pause: Time) {
        *self.act_at = (*self.act_at).min(self.now + pause);
    }

    /// Acts again after some pause of this range.
    pub(super) fn act_within(&mut self, pause: RangeInclusive<Time>) {
        let pause = self.rng.magnitude(pause);
        self.act_in(pause);
    }

    /// Drops the connection without a Close.
    pub(super) fn disconnect(&mut self) {
        *self.leaves_at = self.now;
    }

    /// Writes down what was seen.
    pub(super) fn saw(&mut self, what: What) {
        self.events.push(Event { at: self.now, client: self.client, life: self.session.life, what });
    }

    /// Writes down what no rule allows.
    pub(super) fn unexpected(&mut self, text: String) {
        self.saw(What::Unexpected(text));
    }

    /// Whether an elastic cluster has too few brokers for new partitions at the moment, or too low caps.
    pub(super) fn lacks_capacity(&self, error: &Error) -> bool {
        let is_about = |kind, words| error.kind == kind && error.message.contains(words);
        self.board.is_elastic
            && (is_about(ErrorKind::LimitReached, "node.max_replicas") || is_about(ErrorKind::NotSupported, "brokers"))
    }

    /// Which connection this is, and to which process.
    pub(super) fn connection(&self) -> u64 {
        self.session.connection
    }

    /// The process on the other side.
    pub(super) fn life(&self) -> Life {
        self.session.life
    }

    /// This process answered a change of the catalog: its view has that, and all before it, unless it waited for that in vain. Its
    /// clock may be faster than this one. What another process answered since this was asked may be missing.
    pub(super) fn catalog_changed(&mut self, part: Part) {
        let (asked, process) = (self.session.answered_ask, Some(self.session.life.process));
        let has_it = self.now - asked < VIEW_WAIT_MS * MS / 2;
        let last = self.board.last_changes.get(&part);
        let has_others = last.is_none_or(|last| last.at < asked || last.process == process);
        let process = process.filter(|_| has_it && has_others);
        self.board.last_changes.insert(part, LastChange { at: self.now, process });
    }

    /// Whether the view of the process on the other side is known to have all that was answered. Other nodes of a cluster may be behind.
    pub(super) fn is_current(&self, part: Part) -> bool {
        let last = self.board.last_changes.get(&part);
        !self.board.is_cluster || last.is_some_and(|last| last.process == Some(self.session.life.process))
    }
}
