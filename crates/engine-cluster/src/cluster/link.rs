//! An outbound connection to a peer: dialling, handshake, heartbeats and reconnection with backoff.

use lockgate_catalog::view::ClusterView;
use lockgate_consensus::LEASE_MS;
use lockgate_engine_base::api::native::{decode_response, open_envelope};
use lockgate_engine_base::api::output::{About, Level, Output, PeerLink, Standing};
use lockgate_engine_base::api::partition_of_chunk_request;
use lockgate_engine_base::config::limits::{
    CLOCKS_APART_MS, DIAL_MS, PEER_CONTROL_UNWRITTEN_BYTES, PEER_PAUSE_MS, PEER_PAUSE_MS_MAX, PEER_PING_MS,
    PEER_SILENCE_MS, PEER_UNWRITTEN_BYTES,
};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::proto::{self, LinkClass};
use lockgate_wire::{
    Backoff, ConnectionId, Error, ErrorKind, Frame, FrameKind, HostPort, MonoTime, NodeId, Op, OutFrame,
};
use prost::Message;

use super::PeerStatus;
use super::clocks::PeerClock;
use super::directory::is_seed;
use super::event::PeerEvent;
use super::handshake::Handshake;
use super::link_log::LinkLog;
use super::proof::check_revoked;
use super::send_queue::{Place, SendQueue};

/// A link is slow once its pings have taken longer than a leader lease for this long.
const SLOW_AFTER_MS: u64 = 3 * PEER_PING_MS;

/// The state of one outbound link.
pub(super) struct Link {
    pub(super) node: NodeId,
    class: LinkClass,
    /// Never empty. After a failed attempt the next one is tried.
    addresses: Vec<HostPort>,
    attempt: usize,
    state: State,
    backoff: Backoff,
    /// Set while the peer is unreachable.
    unreachable: Option<Unreachable>,
    /// Rate-limits log lines about this link.
    log: LinkLog,
    /// The identity from the peer's last handshake.
    identity: Option<proto::PeerIdentity>,
}

/// Since when a peer has been unreachable, and the last error.
#[derive(Debug)]
pub struct Unreachable {
    pub since: MonoTime,
    pub why: String,
    /// The peer runs, but one node rejects the other.
    pub(crate) is_rejected: bool,
}

enum State {
    Waiting {
        until: MonoTime,
    },
    /// The dial's result is due by the deadline.
    Dialling {
        deadline: MonoTime,
    },
    /// The hello was sent; its encoding is kept for the proofs.
    Hello {
        connection: ConnectionId,
        hello: Vec<u8>,
        deadline: MonoTime,
    },
    Proving {
        connection: ConnectionId,
        shards: u16,
        deadline: MonoTime,
    },
    Up(Up),
}

struct Up {
    connection: ConnectionId,
    shards: u16,
    queue: SendQueue,
    last_received: MonoTime,
    next_ping: MonoTime,
    /// When the last ping that got a response was sent.
    confirmed: MonoTime,
    /// The same for a response within a leader lease, or when the link came up.
    confirmed_quickly: MonoTime,
    /// The node has announced its shutdown.
    is_draining: bool,
    clock: Option<PeerClock>,
}

/// The result of handling a frame.
pub(super) enum FrameOutcome {
    Nothing,
    /// The handshake completed.
    Up,
    Event(Box<PeerEvent>),
}

impl Link {
    pub(super) fn new(PeerLink { node, class }: PeerLink, addresses: Vec<HostPort>, now: MonoTime) -> Self {
        let unreachable = Some(Unreachable { since: now, why: "it has not responded yet".into(), is_rejected: false });
        let state = State::Waiting { until: now };
        Self {
            node,
            class,
            addresses,
            attempt: 0,
            state,
            backoff: Backoff::default(),
            unreachable,
            log: LinkLog::default(),
            identity: None,
        }
    }

    pub(super) fn address(&self) -> &HostPort {
        &self.addresses[self.attempt]
    }

    /// A link that is up keeps its address if that is still listed.
    pub(super) fn set_addresses(&mut self, addresses: Vec<HostPort>) {
        if !addresses.is_empty() {
            self.attempt = addresses.iter().position(|address| address == self.address()).unwrap_or(0);
            self.addresses = addresses;
        }
    }

    /// Gives up the link for good. Returns the event if it was up.
    pub(super) fn close(self, outbox: &mut Outbox) -> Option<PeerEvent> {
        outbox.outputs.extend(self.connection().map(|connection| Output::Close { connection, flush_ms: 0 }));
        self.shards().map(|_| self.event(false))
    }

    fn id(&self) -> PeerLink {
        PeerLink { node: self.node, class: self.class }
    }

    /// Only one link per node is logged: the replication link of shard 0.
    fn is_logged(&self, env: &Env) -> bool {
        env.shard == METADATA_SHARD && self.class == LinkClass::Replication
    }

    /// The event for the link's coming up or going down.
    pub(super) fn event(&self, is_up: bool) -> PeerEvent {
        match self.class {
            LinkClass::Forward => PeerEvent::ForwardLink { owner: self.node, is_up },
            LinkClass::Replication if is_up => PeerEvent::Up(self.node),
            LinkClass::Replication => PeerEvent::Down(self.node),
        }
    }

    /// Whether the link is up, and the node is not shutting down.
    pub(super) fn is_serving(&self) -> bool {
        matches!(&self.state, State::Up(up) if !up.is_draining)
    }

    /// Whether the peer has responded to a ping that was sent after this time.
    pub(super) fn has_responded_since(&self, since: MonoTime) -> bool {
        matches!(&self.state, State::Up(up) if up.confirmed > since)
    }

    /// Whether the link is up, and has received data at this time or later.
    pub(super) fn was_heard_since(&self, since: MonoTime) -> bool {
        matches!(&self.state, State::Up(up) if up.last_received >= since)
    }

    /// Whether the peer responds, but too late for a leader lease.
    pub(super) fn is_slow(&self) -> bool {
        matches!(&self.state, State::Up(up) if up.confirmed >= up.confirmed_quickly.plus_ms(SLOW_AFTER_MS))
    }

    pub(super) fn connection(&self) -> Option<ConnectionId> {
        match &self.state {
            State::Waiting { .. } | State::Dialling { .. } => None,
            State::Hello { connection, .. } | State::Proving { connection, .. } => Some(*connection),
            State::Up(up) => Some(up.connection),
        }
    }

    /// The peer's shard count, if the link is up.
    pub(super) fn shards(&self) -> Option<u16> {
        match &self.state {
            State::Up(up) => Some(up.shards),
            _ => None,
        }
    }

    /// The peer's status as seen from this shard.
    pub(super) fn status(&self) -> PeerStatus<'_> {
        let version = self.identity.as_ref().map_or("", |identity| &identity.version);
        PeerStatus { version, unreachable: self.unreachable.as_ref() }
    }

    pub(super) fn identity(&self) -> Option<&proto::PeerIdentity> {
        self.identity.as_ref()
    }

    pub(super) fn opened(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        connection: ConnectionId,
        handshake: &mut Handshake,
    ) {
        if !matches!(self.state, State::Dialling { .. }) {
            // This dial was abandoned, and another connection may exist by now.
            return outbox.outputs.push(Output::Close { connection, flush_ms: 0 });
        }
        let hello = handshake.hello(env, raft, self.id());
        let deadline = env.now.mono.plus_ms(DIAL_MS);
        outbox.outputs.push(Output::Send { connection, frame: OutFrame::request(1, &hello) });
        self.state = State::Hello { connection, hello: hello.encode_to_vec(), deadline };
    }

    /// Handles a failed dial. The result of an abandoned dial may arrive after another connection exists.
    pub(super) fn dial_failed(&mut self, env: &Env, outbox: &mut Outbox, why: String) {
        if matches!(self.state, State::Dialling { .. }) {
            self.failed(env, outbox, why);
        }
    }

    /// Records that the connection was lost or never established, and schedules a redial after a backoff.
    pub(super) fn failed(&mut self, env: &Env, outbox: &mut Outbox, why: String) {
        self.lost(env, outbox, Standing::Away, why);
    }

    fn lost(&mut self, env: &Env, outbox: &mut Outbox, standing: Standing, why: String) {
        let now = env.now.mono;
        if self.unreachable.is_none() {
            self.log.disconnected();
        }
        let since = self.unreachable.as_ref().map_or(now, |before| before.since);
        let is_new_reason = self.unreachable.as_ref().is_none_or(|before| before.why != why);
        let (level, suffix) = self.log.unreachable(now, standing, &why);
        if self.is_logged(env) && !outbox.is_removed && (is_new_reason || level != Level::Debug) {
            let node = self.node;
            let address = self.address();
            // Promise no retry if the secret differs, because that may abort startup.
            let retrying = if standing == Standing::Foreign { "" } else { "; retrying" };
            let name = if is_seed(node) { "the member".to_owned() } else { format!("node {node}") };
            let message = format!("no connection to {name} at {address}: {why}{retrying}{suffix}");
            outbox.log_about(level, About::peer(node, standing), message);
        }
        if self.unreachable.is_some() {
            self.attempt = (self.attempt + 1) % self.addresses.len();
        }
        self.unreachable = Some(Unreachable { since, why, is_rejected: standing != Standing::Away });
        self.state =
            State::Waiting { until: now.plus_ms(self.backoff.next_delay_ms(PEER_PAUSE_MS..=PEER_PAUSE_MS_MAX)) };
    }

    /// Like [`Self::failed`], but also closes the connection.
    fn abort(&mut self, env: &Env, outbox: &mut Outbox, why: String) {
        self.end(env, outbox, Standing::Away, why);
    }

    /// Closes the connection because either side rejected the other or reported an error.
    pub(super) fn refused(&mut self, env: &Env, outbox: &mut Outbox, error: Error) {
        let standing = match error.kind {
            ErrorKind::Unauthenticated => Standing::Foreign,
            ErrorKind::Forbidden => Standing::Refused,
            // The peer runs, but the two nodes cannot complete a handshake, as with mismatched TLS settings.
            ErrorKind::BadFrame if !matches!(self.state, State::Up(_)) => Standing::Refused,
            _ => Standing::Away,
        };
        self.end(env, outbox, standing, error.message);
    }

    fn end(&mut self, env: &Env, outbox: &mut Outbox, standing: Standing, why: String) {
        if let Some(connection) = self.connection() {
            outbox.outputs.push(Output::Close { connection, flush_ms: 0 });
        }
        self.lost(env, outbox, standing, why);
    }

    /// Whether the link is up and below its limit of unwritten bytes.
    pub(super) fn has_capacity(&self) -> bool {
        matches!(&self.state, State::Up(up) if up.queue.bytes() < PEER_UNWRITTEN_BYTES)
    }

    /// Whether the link is up and takes Raft messages without data.
    pub(super) fn has_control_capacity(&self) -> bool {
        matches!(&self.state, State::Up(up) if up.queue.bytes() < PEER_CONTROL_UNWRITTEN_BYTES)
    }

    /// The frames that wait, if the link is up.
    pub(super) fn queue(&self) -> Option<&SendQueue> {
        if let State::Up(up) = &self.state { Some(&up.queue) } else { None }
    }

    /// Sends a frame with messages of these flows if the link is up, however much is unwritten.
    pub(super) fn send(
        &mut self,
        outbox: &mut Outbox,
        place: Place,
        frame: OutFrame,
        flows: impl IntoIterator<Item = u64>,
    ) {
        if let State::Up(up) = &mut self.state
            && let Some(frame) = up.queue.push(place, frame, flows)
        {
            outbox.outputs.push(Output::Send { connection: up.connection, frame });
        }
    }

    pub(super) fn written(&mut self, outbox: &mut Outbox, bytes: usize) {
        if let State::Up(up) = &mut self.state {
            let frames = up.queue.written(bytes).into_iter();
            outbox.outputs.extend(frames.map(|frame| Output::Send { connection: up.connection, frame }));
        }
    }

    /// Records that data was received, even a partial frame.
    pub(super) fn received(&mut self, now: MonoTime) {
        if let State::Up(up) = &mut self.state {
            up.last_received = now;
        }
    }

    /// Whether the peer has identified itself on this connection; until then, the stored identity is from an earlier
    /// one.
    pub(super) fn has_identified(&self) -> bool {
        matches!(self.state, State::Proving { .. } | State::Up(_))
    }

    /// Handles a frame. An error means that the connection must be closed.
    pub(super) fn frame(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        (view, handshake): (&ClusterView, &mut Handshake),
        frame: Frame,
    ) -> Result<FrameOutcome, Error> {
        let now = env.now.mono;
        match &mut self.state {
            State::Waiting { .. } | State::Dialling { .. } => Ok(FrameOutcome::Nothing),
            State::Hello { connection, hello, deadline } => {
                let response: proto::PeerHelloOk = expect(&frame, Op::PeerHello)?;
                let identity = proto::PeerIdentity::decode(response.from.clone()).ok();
                let proof = handshake.verify_and_prove(&identity.clone().unwrap_or_default(), hello, &response)?;
                check_revoked(view, identity.as_ref())?;
                let (_, shards) =
                    handshake.check(view, identity.as_ref(), Some(self.node).filter(|node| !is_seed(*node)))?;
                let connection = *connection;
                let deadline = *deadline;
                self.identity = identity;
                outbox.outputs.push(Output::Send { connection, frame: OutFrame::request(2, &proof) });
                self.state = State::Proving { connection, shards, deadline };
                Ok(FrameOutcome::Nothing)
            }
            State::Proving { connection, shards, .. } => {
                let proto::PeerProofOk {} = expect(&frame, Op::PeerProof)?;
                let connection = *connection;
                let shards = *shards;
                self.state = State::Up(Up {
                    connection,
                    shards,
                    queue: SendQueue::new(env.node.journal.small_bytes()),
                    last_received: now,
                    next_ping: env.next_period(PEER_PING_MS),
                    confirmed: MonoTime(0),
                    confirmed_quickly: now,
                    is_draining: false,
                    clock: self.identity.as_ref().and_then(|identity| PeerClock::new(identity.wall_ms, env.now)),
                });
                self.backoff.succeeded();
                self.unreachable = None;
                if self.is_logged(env) {
                    let node = self.identity.as_ref().map_or(self.node.0, |identity| identity.node_id);
                    let message = format!("connected to node {node} at {}", self.address());
                    outbox.log_about(self.log.connected(), About::peer(self.node, Standing::Connected), message);
                    self.compare_clocks(env, outbox);
                }
                Ok(FrameOutcome::Up)
            }
            State::Up(up) => {
                up.last_received = now;
                up.is_draining |= frame.op() == Some(Op::GoingAway);
                if frame.op() == Some(Op::Ping) && frame.kind == FrameKind::Response {
                    up.confirmed = MonoTime(frame.request_id);
                    if let Ok(wall_ms) = frame.payload[..].try_into() {
                        up.clock = PeerClock::new(i64::from_be_bytes(wall_ms), env.now);
                    }
                    if now.ms_since(up.confirmed) < LEASE_MS {
                        up.confirmed_quickly = up.confirmed;
                    }
                }
                decode_event(self.node, frame)
            }
        }
    }

    /// The peer's wall clock, if the link is up and the peer has reported it.
    pub(super) fn clock(&self) -> Option<PeerClock> {
        let State::Up(up) = &self.state else { return None };
        up.clock
    }

    /// Warns about large clock skew, which otherwise shows only in append times and late retention.
    fn compare_clocks(&self, env: &Env, outbox: &mut Outbox) {
        let own = env.now.wall.0;
        let theirs = self.identity.as_ref().map_or(0, |identity| identity.wall_ms);
        let skew_ms = theirs.abs_diff(own);
        if theirs == 0 || skew_ms <= CLOCKS_APART_MS {
            return;
        }
        let node = self.node;
        let skew_s = skew_ms / 1_000;
        let side = if theirs > own { "ahead of" } else { "behind" };
        let message = format!(
            "the clock of node {node} is {skew_s} s {side} this node's: correct the wrong clock and synchronise all \
             nodes; append times and retention depend on them"
        );
        outbox.log(Level::Warn, message);
    }

    pub(super) fn tick(&mut self, env: &Env, outbox: &mut Outbox, may_dial: bool) {
        let now = env.now.mono;
        match &mut self.state {
            State::Waiting { until } if *until <= now && !may_dial => *until = now.plus_ms(PEER_PAUSE_MS),
            State::Waiting { until } if *until <= now => {
                outbox.outputs.push(Output::Dial {
                    link: self.id(),
                    address: self.address().clone(),
                    shard: env.shard,
                });
                // Longer than the dial timeout, so that the dialler normally reports its own error first.
                self.state = State::Dialling { deadline: now.plus_ms(2 * DIAL_MS) };
            }
            State::Dialling { deadline } if *deadline <= now => {
                self.failed(env, outbox, "the connection attempt did not complete".into())
            }
            State::Hello { deadline, .. } | State::Proving { deadline, .. } if *deadline <= now => {
                self.abort(env, outbox, "it accepted the connection but did not respond in time".into());
            }
            State::Up(up) if up.last_received.plus_ms(PEER_SILENCE_MS) <= now => {
                self.abort(env, outbox, format!("it was silent for {PEER_SILENCE_MS} ms"));
            }
            State::Up(up) if up.next_ping <= now => {
                up.next_ping = env.next_period(PEER_PING_MS);
                // The response returns the id, and so the time of sending.
                self.send(outbox, Place::Back, OutFrame::request(now.0.max(1), &proto::Ping {}), []);
            }
            _ => {}
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        match &self.state {
            State::Waiting { until } => Some(*until),
            State::Dialling { deadline } | State::Hello { deadline, .. } | State::Proving { deadline, .. } => {
                Some(*deadline)
            }
            State::Up(up) => Some(up.last_received.plus_ms(PEER_SILENCE_MS).min(up.next_ping)),
        }
    }
}

/// Decodes a required handshake response.
fn expect<B: Message + Default>(frame: &Frame, op: Op) -> Result<B, Error> {
    match frame.kind {
        FrameKind::Response if frame.op() == Some(op) => frame.message(),
        FrameKind::Error => Err(error_of(frame)),
        _ => Err(Error::new(ErrorKind::BadFrame, format!("it did not respond to {}", op.name()))),
    }
}

fn error_of(frame: &Frame) -> Error {
    match frame.message::<proto::Error>() {
        Ok(error) => Error::from_proto(error),
        Err(_) => Error::new(ErrorKind::BadFrame, "it sent an error that cannot be decoded"),
    }
}

/// Decodes a response or push on an established link.
fn decode_event(from: NodeId, frame: Frame) -> Result<FrameOutcome, Error> {
    let request_id = frame.request_id;
    let is_error = frame.kind == FrameKind::Error;
    if is_error && request_id == 0 {
        return Err(error_of(&frame));
    }
    let event = match frame.op() {
        Some(Op::AskController) if is_error => {
            PeerEvent::ControllerResponse { request_id, response: Err(error_of(&frame)) }
        }
        Some(Op::AskController) => {
            let proto::AskControllerOk { version } = frame.message()?;
            let response = decode_response(Frame::nested(frame.payload).map_err(|error| error.to_error())?)?;
            PeerEvent::ControllerResponse { request_id, response: Ok((version, response)) }
        }
        Some(Op::AskLeader) => {
            let outcome = decode_response(Frame::nested(frame.payload).map_err(|error| error.to_error())?)?;
            PeerEvent::RpcDone { request_id, outcome }
        }
        Some(Op::DescribePartition) if is_error => PeerEvent::Described { request_id, response: Err(error_of(&frame)) },
        Some(Op::DescribePartition) => {
            let proto::DescribePartitionOk { description } = frame.message()?;
            PeerEvent::Described { request_id, response: Ok(description.unwrap_or_default()) }
        }
        Some(Op::CopyLog) if is_error => {
            PeerEvent::NotCopied { from, partition: partition_of_chunk_request(request_id) }
        }
        Some(Op::CopyLog) => PeerEvent::Copied { from, piece: frame.message()?, payload: frame.payload },
        Some(Op::InspectNode | Op::ReadActivity | Op::CloseConnection) => {
            PeerEvent::Inspected { request_id, outcome: decode_response(frame)? }
        }
        Some(Op::NodeHeartbeat) if !is_error => {
            PeerEvent::HeartbeatDone { from, sent_at: MonoTime(request_id), response: frame.message()? }
        }
        Some(Op::WatchCatalog) if is_error => PeerEvent::Watched { request_id, result: Err(error_of(&frame)) },
        Some(Op::WatchCatalog) => PeerEvent::Watched { request_id, result: Ok((frame.message()?, frame.payload)) },
        Some(Op::Forward) => PeerEvent::FromOwner { owner: from, envelope: open_envelope(frame)? },
        Some(Op::GoingAway) => PeerEvent::Draining,
        // Other frames only show liveness.
        _ => return Ok(FrameOutcome::Nothing),
    };
    Ok(FrameOutcome::Event(Box::new(event)))
}
