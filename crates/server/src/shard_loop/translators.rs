//! A shard's Kafka and Redis connections. Each has a translator between its socket and its session in the engine.
//!
//! The engine exchanges typed requests and responses with it. The translator applies the backpressure and the
//! timeouts that concern the socket.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use lockgate_engine::{Input, Output, Shard};
use lockgate_resp::{End, Interpreter, Scripts};
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, HostPort, MonoTime, Now};
use rustc_hash::FxHashMap;

use super::translator::Translator;
use crate::clock::thread_cpu_time;
use crate::config::Protocol;
use crate::driver::Driver;
use crate::net::Listener;
use crate::random::random;
use crate::status::NodeStatus;

static DECOY_SEED: LazyLock<Result<[u8; 32], i32>> = LazyLock::new(random);
/// Shared by all shards, because a client may load a script on one connection and call it on another.
static SCRIPTS: LazyLock<Arc<Scripts>> = LazyLock::new(Arc::default);

/// What runs Redis transactions in the partitions that a shard leads.
pub(super) fn interpreter() -> Interpreter {
    Interpreter::new(thread_cpu_time).with_scripts(SCRIPTS.clone())
}

/// The state kept for a connection until its protocol is detected.
pub(super) struct Candidate {
    pub(super) local: Option<SocketAddr>,
    pub(super) peer: Arc<str>,
    pub(super) listener: Arc<Listener>,
    /// The names in its verified client certificate.
    pub(super) certificate: Option<Arc<[String]>>,
}

struct Translated {
    connection: Box<dyn Translator>,
    is_paused: bool,
    is_closing: bool,
    /// Its entry in the deadlines, which may be earlier than necessary.
    deadline: Option<MonoTime>,
}

pub(super) struct Translators {
    status: Arc<NodeStatus>,
    candidates: FxHashMap<ConnectionId, Candidate>,
    connections: FxHashMap<ConnectionId, Translated>,
    /// The connections with pending events.
    due: BTreeSet<ConnectionId>,
    deadlines: BTreeSet<(MonoTime, ConnectionId)>,
    /// The engine has been given a request since it last wrote.
    pub(super) has_fed: bool,
}

impl Translators {
    pub(super) fn new(status: Arc<NodeStatus>) -> Self {
        let (candidates, connections, due, deadlines) = Default::default();
        Self { status, candidates, connections, due, deadlines, has_fed: false }
    }

    pub(super) fn opened(&mut self, id: ConnectionId, candidate: Candidate) {
        self.candidates.insert(id, candidate);
    }

    pub(super) fn certified(&mut self, id: ConnectionId, names: Arc<[String]>) {
        self.candidates.entry(id).and_modify(|candidate| candidate.certificate = Some(names));
    }

    /// Gives up a connection whose protocol needs no translator.
    pub(super) fn take_candidate(&mut self, id: ConnectionId) -> Option<Candidate> {
        self.candidates.remove(&id)
    }

    pub(super) fn closed(&mut self, id: ConnectionId) {
        self.candidates.remove(&id);
        if let Some(at) = self.connections.remove(&id).and_then(|one| one.deadline) {
            self.deadlines.remove(&(at, id));
        }
    }

    /// `None`: it is not translated.
    pub(super) fn may_read(&mut self, id: ConnectionId) -> Option<bool> {
        let one = self.connections.get_mut(&id)?;
        one.is_paused = !one.connection.may_read();
        Some(!one.is_paused)
    }

    /// The largest request of a connection with this frame limit.
    pub(super) fn request_limit(&self, id: ConnectionId, frame_limit: u32) -> u32 {
        self.connections.get(&id).map_or(frame_limit, |one| one.connection.request_limit(frame_limit))
    }

    /// Returns whether a request above the frame limit may be read now. If not, its connection is resumed later.
    pub(super) fn reserve(&mut self, id: ConnectionId, bytes: usize, now: MonoTime) -> bool {
        self.notify(id, |connection| connection.reserve(bytes, now));
        self.may_read(id).unwrap_or(true)
    }

    pub(super) fn received(
        &mut self,
        id: ConnectionId,
        (protocol, bytes): (Protocol, Bytes),
        now: Now,
        engine: (&mut Shard, &mut Vec<Output>),
    ) {
        if let Some(candidate) = self.candidates.remove(&id) {
            let Some(connection) = self.translator(protocol, candidate, now) else {
                let error = FrameError::Handshake("cannot get random bytes or the socket's address".into());
                return engine.0.handle(now, Input::BadBytes { connection: id, error }, engine.1);
            };
            let one = Translated { connection, is_paused: false, is_closing: false, deadline: None };
            self.connections.insert(id, one);
            engine.0.handle(now, Input::TypedConnection { connection: id }, engine.1);
        }
        if let Some(one) = self.connections.get_mut(&id) {
            one.connection.received(bytes, now.mono);
            // At once, so that the next request of a pipeline can be read in the same round.
            one.advance(id, now, engine);
            self.due.insert(id);
        }
    }

    fn translator(&self, protocol: Protocol, candidate: Candidate, now: Now) -> Option<Box<dyn Translator>> {
        let Candidate { local, peer, listener, .. } = candidate;
        if protocol == Protocol::Resp {
            let (topic, writer_id) = (listener.resp_topic.clone(), u64::from_le_bytes(random().ok()?));
            return Some(Box::new(lockgate_resp::Connection::new(
                lockgate_resp::Environment { topic, writer_id, scripts: SCRIPTS.clone() },
                now,
            )));
        }
        let (local, status) = (local?, self.status.clone());
        let environment = lockgate_kafka::Environment {
            settings: listener.kafka,
            local_address: HostPort { host: local.ip().to_canonical().to_string(), port: local.port() },
            client_host: peer.rsplit_once(':').map_or(&*peer, |(host, _)| host).to_owned(),
            seed: random().ok()?,
            decoy_seed: (*DECOY_SEED).ok()?,
            view: Box::new(move || status.history.latest().unwrap_or_default()),
            memory: listener.kafka_memory.clone(),
        };
        Some(Box::new(lockgate_kafka::Connection::new(environment, now.mono)))
    }

    /// The client sends no more. Returns whether its translator tells the engine later, after the buffered commands.
    pub(super) fn ended(&mut self, id: ConnectionId) -> bool {
        self.connections.get_mut(&id).is_some_and(|one| one.connection.input_ended()) && self.resume(id)
    }

    /// Passes an output of the engine to a connection's translator, if it still has one.
    pub(super) fn notify(&mut self, id: ConnectionId, event: impl FnOnce(&mut dyn Translator)) {
        if let Some(one) = self.connections.get_mut(&id) {
            event(&mut *one.connection);
            self.due.insert(id);
        }
    }

    /// The engine admits a connection's requests again. Returns whether it is a translated connection.
    pub(super) fn resume(&mut self, id: ConnectionId) -> bool {
        let is_translated = self.connections.contains_key(&id);
        self.due.extend(is_translated.then_some(id));
        is_translated
    }

    /// Returns whether it is a translated connection, whose written bytes are not the engine's.
    pub(super) fn written(&mut self, id: ConnectionId, bytes: usize, now: MonoTime) -> bool {
        self.connections.get_mut(&id).into_iter().for_each(|one| one.connection.written(bytes, now));
        self.resume(id)
    }

    /// Sends the responses that the engine has completed before it closes the connection.
    pub(super) fn flush(&mut self, id: ConnectionId, now: Now, limit: u32, driver: &mut impl Driver) {
        if let Some(one) = self.connections.get_mut(&id) {
            one.connection.poll(now, limit);
            one.is_closing = true;
            one.send(id, driver);
        }
    }

    /// Advances the connections that are due. The engine may have new outputs afterwards.
    pub(super) fn run(&mut self, now: Now, shard: &mut Shard, out: &mut Vec<Output>, driver: &mut impl Driver) {
        while let Some(&(at, id)) = self.deadlines.first().filter(|(at, _)| *at <= now.mono) {
            self.deadlines.remove(&(at, id));
            self.connections.entry(id).and_modify(|one| one.deadline = None);
            self.due.insert(id);
        }
        while let Some(id) = self.due.pop_first() {
            let Some(one) = self.connections.get_mut(&id).filter(|one| !one.is_closing) else { continue };
            self.has_fed |= one.advance(id, now, (shard, out));
            one.send(id, driver);
            if let Some(end) = one.connection.end() {
                let input = match end {
                    End::Graceful => Input::PeerEnded { connection: id },
                    End::Failed(why) => Input::BadBytes { connection: id, error: FrameError::Handshake(why) },
                };
                shard.handle(now, input, out);
                (one.is_closing, self.has_fed) = (true, true);
            } else if one.is_paused && one.connection.may_read() {
                one.is_paused = false;
                driver.resume(id);
            }
            if let Some(at) = one.connection.deadline().filter(|at| one.deadline.is_none_or(|listed| *at < listed)) {
                one.deadline.replace(at).into_iter().for_each(|listed| _ = self.deadlines.remove(&(listed, id)));
                self.deadlines.insert((at, id));
            }
        }
    }

    pub(super) fn is_due(&self, now: MonoTime) -> bool {
        !self.due.is_empty() || self.deadline().is_some_and(|at| at <= now)
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_fed || !self.due.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.deadlines.first().map(|(at, _)| *at)
    }
}

impl Translated {
    /// Returns whether the engine was given anything.
    fn advance(&mut self, connection: ConnectionId, now: Now, (shard, out): (&mut Shard, &mut Vec<Output>)) -> bool {
        let mut has_fed = false;
        self.connection.poll(now, shard.frame_limit(connection));
        while self.connection.has_requests() && shard.may_read(connection) {
            let Some(input) = self.connection.next_input(connection) else { break };
            shard.handle(now, input, out);
            has_fed = true;
        }
        has_fed
    }

    fn send(&mut self, id: ConnectionId, driver: &mut impl Driver) {
        std::iter::from_fn(|| self.connection.next_response()).for_each(|response| driver.send(id, response));
    }
}
