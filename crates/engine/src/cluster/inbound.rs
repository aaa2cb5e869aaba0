//! A connection that another node opened: it speaks, this one answers.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_wire::proto::LinkClass;
use lockgate_wire::{
    ConnectionId, Error, ErrorKind, Frame, MonoTime, NodeId, Offset, Op, OutFrame, PartitionId, ReplicaId, ShardId,
    Term, TopicId, proto, replication,
};

use super::PeerEvent;
use super::handshake::{Handshake, Proof, other_secret};
use crate::api::Fence;
use crate::core::Core;
use crate::frontend::native::open_envelope;
use crate::limits::{DIAL_MS, PEER_SILENCE_MS, PEER_UNASKED_MS};
use crate::output::Output;
use crate::partition::copy::request_of;

/// See the module.
pub(super) struct Inbound {
    peer: Arc<str>,
    state: State,
    pub(super) class: LinkClass,
    said: Option<proto::PeerIdentity>,
    heard: MonoTime,
    /// When it was told anything last.
    answered: MonoTime,
    unwritten_bytes: usize,
}

enum State {
    /// Nothing was said yet.
    Silent,
    /// It said who it is, and has to prove it like this.
    Unproven(NodeId, Proof),
    Known(NodeId),
}

impl Inbound {
    pub(super) fn new(peer: Arc<str>, now: MonoTime) -> Self {
        Self {
            peer,
            state: State::Silent,
            class: LinkClass::Replication,
            said: None,
            heard: now,
            answered: now,
            unwritten_bytes: 0,
        }
    }

    /// Who it says that it is.
    pub(super) fn said(&self) -> Option<&proto::PeerIdentity> {
        self.said.as_ref()
    }

    /// Who it is, once that is proven.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self.state {
            State::Known(node) => Some(node),
            State::Silent | State::Unproven(..) => None,
        }
    }

    pub(super) fn gives_up_at(&self) -> MonoTime {
        self.heard.plus_ms(if self.node().is_some() { PEER_SILENCE_MS } else { DIAL_MS })
    }

    /// Bytes on their way to it.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    pub(super) fn written(&mut self, bytes: usize) {
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(bytes);
    }

    pub(super) fn answer(&mut self, core: &mut Core, connection: ConnectionId, frame: OutFrame) {
        self.unwritten_bytes += frame.size();
        self.answered = core.now.mono;
        core.out.push(Output::Send { connection, frame });
    }

    /// Something came of a node that is known, be it part of a frame. Its question whether somebody is there may be waiting behind that, so
    /// it is told unasked.
    pub(super) fn hears(&mut self, core: &mut Core, connection: ConnectionId) {
        if self.node().is_none() {
            return;
        }
        self.heard = core.now.mono;
        if self.answered.plus_ms(PEER_UNASKED_MS) <= self.heard {
            self.answer(core, connection, OutFrame::push(&proto::Ping {}));
        }
    }

    /// Takes a frame. An error ends the connection.
    pub(super) fn frame(
        &mut self,
        core: &mut Core,
        (view, handshake): (&ClusterView, &mut Handshake),
        connection: ConnectionId,
        frame: Frame,
    ) -> Result<Option<PeerEvent>, Error> {
        let id = frame.request_id;
        match (&self.state, frame.op()) {
            (State::Silent, Some(Op::PeerHello)) => {
                let hello: proto::PeerHello = frame.message()?;
                let (node, _) = handshake.check(view, hello.from.as_ref(), None)?;
                handshake.check_called(&hello)?;
                let (ok, proof) = handshake.answer(core, &frame.body);
                self.answer(core, connection, OutFrame::response(id, &ok));
                self.class = hello.class();
                (self.state, self.said) = (State::Unproven(node, proof), hello.from);
                Ok(None)
            }
            (State::Unproven(node, expected), Some(Op::PeerProof)) => {
                let proto::PeerProof { proof } = frame.message()?;
                if !expected.is(&proof) {
                    return Err(other_secret());
                }
                let node = *node;
                self.answer(core, connection, OutFrame::response(id, &proto::PeerProofOk {}));
                (self.state, self.heard) = (State::Known(node), core.now.mono);
                Ok(None)
            }
            (State::Known(_), Some(Op::Ping)) => {
                self.answer(core, connection, OutFrame::response(id, &proto::PingOk {}));
                self.heard = core.now.mono;
                Ok(None)
            }
            (State::Known(node), _) => {
                let node = *node;
                self.hears(core, connection);
                match (self.class, frame.op()) {
                    (LinkClass::Replication, _) => said(node, connection, frame).map(Some),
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

/// What a node says that is known.
fn said(node: NodeId, by: ConnectionId, frame: Frame) -> Result<PeerEvent, Error> {
    let request_id = frame.request_id;
    let partition = |topic: u64, partition| PartitionId { topic: TopicId(topic), partition };
    Ok(match frame.op() {
        Some(Op::Replicate) => {
            let proto::Replicate { shard } = frame.message()?;
            let shard = ShardId(u16::try_from(shard).unwrap_or(u16::MAX));
            let envelopes = replication::decode(frame.payload)
                .map_err(|error| Error::new(ErrorKind::BadFrame, error.to_string()))?;
            PeerEvent::Replicas { from: node, shard, envelopes }
        }
        Some(Op::AskController) => PeerEvent::Asked { by, request_id, ask: frame.message()? },
        Some(Op::Led) => {
            let proto::Led { partitions } = frame.message()?;
            let led = partitions.into_iter().map(|led| (partition(led.topic_id, led.partition), Term(led.term)));
            PeerEvent::Led { by: node, partitions: led.collect() }
        }
        Some(Op::DescribePartition) => {
            let proto::DescribePartition { topic_id, partition: number } = frame.message()?;
            PeerEvent::Describe { by, request_id, partition: partition(topic_id, number) }
        }
        Some(Op::Lagging) => {
            let proto::Lagging { topic_id, partition: number, replica } = frame.message()?;
            PeerEvent::Lagging { from: node, partition: partition(topic_id, number), replica: ReplicaId(replica) }
        }
        Some(Op::CopyLog) => {
            let copy: proto::CopyLog = frame.message()?;
            let partition = partition(copy.topic_id, copy.partition);
            PeerEvent::Copy { by, request_id, partition, request: request_of(&copy) }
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
