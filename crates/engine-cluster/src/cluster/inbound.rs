//! A connection that a peer dialled: the peer sends requests, and this node responds.

use std::sync::Arc;

use lockgate_catalog::features::LEVEL_1;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::native::open_envelope;
use lockgate_engine_base::api::output::Output;
use lockgate_engine_base::api::{Fence, NodeRequest, chunk_request};
use lockgate_engine_base::config::limits::{DIAL_MS, PEER_KEEPALIVE_MS, PEER_SILENCE_MS};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::proto::{self, LinkClass};
use lockgate_wire::{
    ConnectionId, Error, ErrorKind, Frame, FrameKind, MonoTime, NodeId, Offset, Op, OutFrame, PartitionId, ReplicaId,
    ShardId, Term, TopicId, replication,
};

use super::event::{Caller, PeerEvent};
use super::handshake::{Handshake, check_removed};
use super::proof::Transcript;

/// The state of one inbound peer connection.
pub(super) struct Inbound {
    peer: Arc<str>,
    state: State,
    pub(super) class: LinkClass,
    identity: Option<proto::PeerIdentity>,
    last_received: MonoTime,
    /// When a frame was last sent to the peer.
    last_sent: MonoTime,
    unwritten_bytes: usize,
}

enum State {
    /// No hello was received yet.
    AwaitingHello,
    /// The peer has identified itself and must send a proof of this transcript.
    AwaitingProof(NodeId, Transcript),
    Authenticated(NodeId),
}

impl Inbound {
    pub(super) fn new(peer: Arc<str>, now: MonoTime) -> Self {
        Self {
            peer,
            state: State::AwaitingHello,
            class: LinkClass::Replication,
            identity: None,
            last_received: now,
            last_sent: now,
            unwritten_bytes: 0,
        }
    }

    /// The identity that the peer claims.
    pub(super) fn identity(&self) -> Option<&proto::PeerIdentity> {
        self.identity.as_ref()
    }

    /// The peer's node id, once it is authenticated.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self.state {
            State::Authenticated(node) => Some(node),
            State::AwaitingHello | State::AwaitingProof(..) => None,
        }
    }

    pub(super) fn expires_at(&self) -> MonoTime {
        self.last_received.plus_ms(if self.node().is_some() { PEER_SILENCE_MS } else { DIAL_MS })
    }

    /// Bytes queued for the peer.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    pub(super) fn written(&mut self, bytes: usize) {
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(bytes);
    }

    pub(super) fn send(&mut self, env: &Env, outbox: &mut Outbox, connection: ConnectionId, frame: OutFrame) {
        self.unwritten_bytes += frame.size();
        self.last_sent = env.now.mono;
        outbox.outputs.push(Output::Send { connection, frame });
    }

    /// Records that an authenticated peer sent data, even a partial frame. Its ping may be queued behind that data, so
    /// it periodically gets an unsolicited one.
    pub(super) fn received(&mut self, env: &Env, outbox: &mut Outbox, connection: ConnectionId) {
        if self.node().is_none() {
            return;
        }
        self.last_received = env.now.mono;
        if self.last_sent.plus_ms(PEER_KEEPALIVE_MS) <= self.last_received {
            self.send(env, outbox, connection, OutFrame::push(&proto::Ping {}));
        }
    }

    /// Handles a frame. An error closes the connection.
    pub(super) fn frame(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        (view, handshake): (&ClusterView, &mut Handshake),
        connection: ConnectionId,
        frame: Frame,
    ) -> Result<Option<PeerEvent>, Error> {
        let id = frame.request_id;
        match (&self.state, frame.op()) {
            (State::AwaitingHello, Some(Op::PeerHello)) => {
                let hello: proto::PeerHello = frame.message()?;
                let (node, _) = handshake.check(view, hello.from.as_ref(), None)?;
                handshake.check_recipient(&hello)?;
                let (ok, expected) = handshake.respond(env, raft, &hello.from.clone().unwrap_or_default(), &frame.body);
                self.send(env, outbox, connection, OutFrame::response(id, &ok));
                self.class = hello.class();
                (self.state, self.identity) = (State::AwaitingProof(node, expected), hello.from);
                Ok(None)
            }
            (State::AwaitingProof(node, expected), Some(Op::PeerProof)) => {
                let proto::PeerProof { proof } = frame.message()?;
                handshake.prover.verify(&self.identity.clone().unwrap_or_default(), expected, &proof)?;
                let node = *node;
                // Only now: the peer stops for good, so it must know that this node is genuine.
                check_removed(&env.view, self.identity.as_ref())?;
                self.send(env, outbox, connection, OutFrame::response(id, &proto::PeerProofOk {}));
                (self.state, self.last_received) = (State::Authenticated(node), env.now.mono);
                Ok(None)
            }
            (State::Authenticated(_), Some(Op::Ping)) => {
                let clock = env.has_features(LEVEL_1).then(|| env.now.wall.0.to_be_bytes().to_vec().into());
                let response = OutFrame::new(FrameKind::Response, id, &proto::PingOk {}, Vec::from_iter(clock));
                self.send(env, outbox, connection, response);
                self.last_received = env.now.mono;
                Ok(None)
            }
            (State::Authenticated(node), _) => {
                let node = *node;
                self.received(env, outbox, connection);
                match (self.class, frame.op()) {
                    (LinkClass::Replication, _) => decode_request(node, connection, frame).map(Some),
                    (LinkClass::Forward, Some(Op::Forward)) => Ok(Some(PeerEvent::FromGateway {
                        gateway: node,
                        link: connection,
                        envelope: open_envelope(frame)?,
                    })),
                    (LinkClass::Forward, _) => {
                        Err(Error::new(ErrorKind::UnknownOp, "a forward link carries only Forward"))
                    }
                }
            }
            _ => {
                let message = format!(
                    "{} sent a request before the peer handshake; this port is for cluster nodes only",
                    self.peer
                );
                Err(Error::new(ErrorKind::Unauthenticated, message))
            }
        }
    }
}

/// Decodes a request from an authenticated peer.
fn decode_request(node: NodeId, by: ConnectionId, frame: Frame) -> Result<PeerEvent, Error> {
    let request_id = frame.request_id;
    let from = Caller { node, link: by, request_id };
    let partition = |topic: u64, partition| PartitionId { topic: TopicId(topic), partition };
    Ok(match frame.op() {
        Some(Op::Replicate) => {
            let proto::Replicate { shard } = frame.message()?;
            let shard = ShardId(u16::try_from(shard).unwrap_or(u16::MAX));
            let envelopes = replication::decode(frame.payload)
                .map_err(|error| Error::new(ErrorKind::BadFrame, error.to_string()))?;
            PeerEvent::Replicas { from: node, shard, envelopes }
        }
        Some(Op::AskController) => PeerEvent::ControllerRequest { from, relayed: frame.message()? },
        Some(Op::NodeHeartbeat) => PeerEvent::Heartbeat { from, heartbeat: frame.message()? },
        Some(Op::InspectNode) => PeerEvent::Inspect { from, request: NodeRequest::Inspect(frame.message()?) },
        Some(Op::ReadActivity) => PeerEvent::Inspect { from, request: NodeRequest::Activity(frame.message()?) },
        Some(Op::CloseConnection) => PeerEvent::Inspect { from, request: NodeRequest::Close(frame.message()?) },
        Some(Op::WatchCatalog) => PeerEvent::Watch { from, watch: frame.message()? },
        Some(Op::AskLeader) => {
            let proto::AskLeader { relay } = frame.message()?;
            let frame = Frame::nested(frame.payload).map_err(|error| error.to_error())?;
            PeerEvent::Rpc { by, request_id, frame, relay }
        }
        Some(Op::Led) => {
            let proto::Led { partitions, resigned, handicap: penalty, disk, detours } = frame.message()?;
            let [partitions, resigned] = [partitions, resigned].map(|list| {
                list.into_iter().map(|led| (partition(led.topic_id, led.partition), Term(led.term))).collect()
            });
            PeerEvent::Led { by: node, partitions, resigned, penalty, disk, detours }
        }
        Some(Op::DescribePartition) => {
            let proto::DescribePartition { topic_id, partition: number } = frame.message()?;
            PeerEvent::Describe { by, request_id, partition: partition(topic_id, number) }
        }
        Some(Op::QuotaUsage) => PeerEvent::QuotaUsage(node, frame.message()?),
        Some(Op::CacheLimit) => {
            let report: proto::CacheLimit = frame.message()?;
            PeerEvent::CacheLimit(partition(report.topic_id, report.partition), report)
        }
        Some(Op::Compacted) => {
            let report: proto::Compacted = frame.message()?;
            PeerEvent::Compacted(partition(report.topic_id, report.partition), report)
        }
        Some(Op::Lagging) => {
            let proto::Lagging { topic_id, partition: number, replica } = frame.message()?;
            PeerEvent::Lagging { from: node, partition: partition(topic_id, number), replica: ReplicaId(replica) }
        }
        Some(Op::CopyLog) => {
            let copy: proto::CopyLog = frame.message()?;
            let partition = partition(copy.topic_id, copy.partition);
            PeerEvent::Copy { by, request_id, partition, request: chunk_request(&copy) }
        }
        Some(Op::Fenced) => {
            let proto::Fenced { topic_id, partition: number, version, offset } = frame.message()?;
            PeerEvent::Fenced {
                partition: partition(topic_id, number),
                fence: Fence { version, offset: Offset(offset) },
            }
        }
        op => {
            let message = format!("{} is not a peer operation", op.map_or("that", Op::name));
            return Err(Error::new(ErrorKind::UnknownOp, message));
        }
    })
}
