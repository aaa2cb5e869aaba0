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

use lockgate_wire::replication::{self, Envelope};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};

use super::Group;
use super::eligibility::Eligibility;

impl Group {
    /// The leader, if its node is sending a large message and this follower should wait for it. The wait is bounded,
    /// since the leader may have left the group.
    pub(super) fn sending_leader(&self, sending: &BTreeMap<NodeId, MonoTime>) -> Option<ReplicaId> {
        let peers = self.peers.as_deref().filter(|peers| !sending.is_empty() && peers.may_suppress_election())?;
        let (leader, role) = (ReplicaId(self.node.raft.leader_id), self.node.raft.state);
        let node = peers.node_of(leader).filter(|_| role == StateRole::Follower)?;
        sending.contains_key(&node).then_some(leader)
    }

    /// The leader, if this follower hears it but cannot respond because the same write has been in flight since the
    /// last call. Excludes writes that may never complete, which make the replica ineligible.
    pub(super) fn leader_awaiting_write(&mut self) -> Option<ReplicaId> {
        let writing = self.in_flight.front().map(|ready| ready.number);
        let peers = self.peers.as_deref_mut()?;
        let is_slow = std::mem::replace(&mut peers.writing, writing) == writing && writing.is_some();
        let raft = &self.node.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != INVALID_ID && peers.withholds_vote();
        (is_slow && follows && self.eligibility == Eligibility::Eligible).then_some(ReplicaId(raft.leader_id))
    }

    /// Tells the leader that this replica follows it, without acknowledging any entry.
    pub(super) fn send_keepalive(&mut self, leader: ReplicaId) {
        let raft = &mut self.node.raft;
        let (from, to, term, commit) = (self.replica.0, leader.0, raft.term, raft.raft_log.committed);
        let mut message = Message { from, to, term, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        raft.msgs.push(message);
    }
}

/// Whether a message only reports liveness, and so depends on no durable state.
pub(super) fn is_keepalive(envelope: &Envelope) -> bool {
    matches!(envelope.message, replication::Message::Appended { last: LogIndex(0), .. })
}
