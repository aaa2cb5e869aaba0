//! The target's side of a leadership transfer.
//!
//! The leader sends its request once and forfeits its lease, so a dropped request blocks reads until another transfer
//! succeeds. A replica cannot campaign while it has a write in flight or a configuration to apply, which is usual just
//! after a membership change. It therefore keeps the request for up to the time limit of a transfer. To the
//! leader, that looks like a delay in the network.

use lockgate_wire::ReplicaId;
use raft::eraftpb::{Message, MessageType};

use super::RaftNode;
use crate::election::TRANSFER_TICKS;

/// An accepted request to take over.
#[derive(Clone, Copy)]
pub(super) struct Takeover {
    leader: ReplicaId,
    term: u64,
    /// A later entry shows that the leader has aborted the transfer.
    last_index: u64,
    until_tick: u64,
}

impl Takeover {
    pub(super) fn new(node: &RaftNode, leader: ReplicaId, tick: u64) -> Self {
        Self { leader, term: node.raft.term, last_index: node.last_index().0, until_tick: tick + TRANSFER_TICKS }
    }

    /// A campaign raises the term, which also ends the request.
    pub(super) fn is_over(&self, node: &RaftNode, tick: u64) -> bool {
        self.until_tick <= tick || (self.term, self.last_index) != (node.raft.term, node.last_index().0)
    }

    /// Delivers the request to the library again.
    pub(super) fn campaign(self, node: &mut RaftNode) {
        let mut request = Message { from: self.leader.0, to: node.replica.0, term: self.term, ..Message::default() };
        request.set_msg_type(MessageType::MsgTimeoutNow);
        drop(node.step(request));
    }
}
