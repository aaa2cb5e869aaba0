//! Election suppression on slow links and disks.
//!
//! Heartbeats queue behind the leader's earlier messages: at 1 MB/s, an entry of half a megabyte outlasts the election
//! timeout. Followers would campaign in the middle of it, and the next leader could not replicate it either. Likewise,
//! a follower's responses queue behind its writes: if those take half a second, every new leader would fail its quorum
//! check and step down.
//!
//! So bytes arriving from the leader's node have exactly two effects: the follower does not campaign, and it sends
//! keepalives so that the leader does not step down. A follower with a slow disk sends keepalives too. Leases still
//! depend only on heartbeats, and vote requests are handled as usual.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};
use raft::StateRole;

use super::peers::Peers;
use super::{RaftNode, Readies};

/// The leader, if its node is sending a large message and this follower should wait for it. The wait is bounded, since
/// the leader may have left the group.
pub(super) fn sending_leader(
    node: &RaftNode,
    peers: &Peers,
    sending: &BTreeMap<NodeId, MonoTime>,
) -> Option<ReplicaId> {
    if sending.is_empty() || !peers.may_suppress_election() || node.raft.state != StateRole::Follower {
        return None;
    }
    let leader = ReplicaId(node.raft.leader_id);
    sending.contains_key(&peers.node_of(leader)?).then_some(leader)
}

/// Notices a write that keeps a follower from responding.
#[derive(Default)]
pub(super) struct SlowWrite {
    /// The oldest in-flight ready at the last check.
    oldest: Option<u64>,
}

impl SlowWrite {
    /// Whether the same write has been in flight since the last call.
    pub(super) fn check(&mut self, readies: &Readies) -> bool {
        let oldest = readies.oldest();
        std::mem::replace(&mut self.oldest, oldest) == oldest && oldest.is_some()
    }
}

/// Whether a message only reports liveness, and so depends on no durable state.
pub(super) fn is_keepalive(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Appended { last: LogIndex(0), .. })
}
