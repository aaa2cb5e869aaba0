//! What the links between nodes report to their shard.

use bytes::Bytes;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{ConnectionId, Error, Frame, NodeId, PartitionId, ReplicaId, ShardId, Term, proto};

use crate::api::{CopyRequest, Fence, Outcome};

/// What another node said, or what became of the connection to it.
pub(crate) enum PeerEvent {
    /// It can be spoken to.
    Up(NodeId),
    /// It can not any more, and may not have got the last words.
    Down(NodeId),
    /// It has announced its shutdown.
    Draining,
    /// The forward link to an owner is up, or is lost.
    ForwardLink { owner: NodeId, is_up: bool },
    /// An envelope for one of this shard's upstream sessions.
    FromOwner { owner: NodeId, envelope: (proto::Forward, Option<Frame>) },
    /// An envelope for a session that a gateway forwards here.
    FromGateway { gateway: NodeId, link: ConnectionId, envelope: (proto::Forward, Option<Frame>) },
    /// Its replicas to those of one of this node's shards.
    Replicas { from: NodeId, shard: ShardId, envelopes: Vec<Envelope> },
    /// It asks the controller, for a client of its own.
    Asked { by: ConnectionId, request_id: u64, ask: proto::AskController },
    /// The answer to such a question of this shard: the catalog's version and the client's frame.
    Answered { request_id: u64, answer: Result<(u64, Outcome), Error> },
    /// It leads these partitions.
    Led { by: NodeId, partitions: Vec<(PartitionId, Term)> },
    /// It asks what a partition looks like that this node leads.
    Describe { by: ConnectionId, request_id: u64, partition: PartitionId },
    /// The answer to such a question of this shard.
    Described { request_id: u64, answer: Result<proto::PartitionDescription, Error> },
    /// A replica of this node lacks what its leader, over there, has no longer in memory.
    Lagging { from: NodeId, partition: PartitionId, replica: ReplicaId },
    /// A replica over there wants a piece of the log.
    Copy { by: ConnectionId, request_id: u64, partition: PartitionId, request: CopyRequest },
    /// The answer to such a question of this shard.
    Copied { from: NodeId, piece: proto::CopyLogOk, payload: Bytes },
    /// It cannot give a piece of the log.
    NotCopied { from: NodeId, partition: PartitionId },
    /// An old partition of a topic that grows has its fence.
    Fenced { partition: PartitionId, fence: Fence },
}
