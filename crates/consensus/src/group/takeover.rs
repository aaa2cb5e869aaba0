//! The target's side of a leadership transfer.
//!
//! The leader sends its request once and forfeits its lease, so a dropped request blocks reads until another transfer
//! succeeds. A replica cannot campaign while it has a write in flight or a configuration to apply, which is usual just
//! after a membership change. It therefore keeps the request for up to the time limit of a transfer. To the
//! leader, that looks like a delay in the network.

use lockgate_wire::ReplicaId;
use raft::eraftpb::{Message, MessageType};

use super::Group;
use super::eligibility::Eligibility;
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

impl Group {
    pub(super) fn keep_takeover(&mut self, leader: ReplicaId) {
        let (term, last_index) = (self.node.raft.term, self.node.raft.raft_log.last_index());
        if let Some(peers) = &mut self.peers {
            peers.takeover = Some(Takeover { leader, term, last_index, until_tick: peers.ticks + TRANSFER_TICKS });
        }
    }

    /// Campaigns for a kept request, if that is possible by now. A campaign raises the term, which ends the request.
    pub(super) fn retry_takeover(&mut self) {
        let (Some(peers), raft) = (&mut self.peers, &self.node.raft) else { return };
        peers.takeover.take_if(|kept| {
            kept.until_tick <= peers.ticks || (kept.term, kept.last_index) != (raft.term, raft.raft_log.last_index())
        });
        let Some(Takeover { leader, term, .. }) = peers.takeover else { return };
        if self.may_campaign() && self.eligibility != Eligibility::Ineligible {
            let mut request = Message { from: leader.0, to: self.replica.0, term, ..Message::default() };
            request.set_msg_type(MessageType::MsgTimeoutNow);
            let before = self.end();
            drop(self.node.step(request));
            self.stepped(before);
        }
    }
}
