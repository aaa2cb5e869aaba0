//! Resignation of a leader whose links are too slow for a lease.
//!
//! Late responses still pass the quorum check, and late heartbeats still prevent an election. A transfer needs a target
//! that responds within the lease. So such a leader would block reads for good, unless it steps down.

use lockgate_wire::{MonoTime, NodeId, ReplicaId};
use raft::INVALID_ID;

use super::Group;

/// A follower that may take over has acknowledged a heartbeat sent within this time.
const RESPONDED_MS: u64 = 5_000;

impl Group {
    /// Whether this replica leads without a lease, and its followers on these nodes can elect one of themselves.
    pub(crate) fn should_resign_for(&self, now: MonoTime, nodes: &[NodeId]) -> bool {
        let Some(peers) = self.peers.as_deref().filter(|_| self.leads.is_some()) else { return false };
        let takes_part = |voter: ReplicaId| {
            peers.node_of(voter).is_some_and(|node| nodes.contains(&node))
                && peers.responded_within(voter, RESPONDED_MS)
        };
        !self.has_lease(now) && peers.can_elect(self.configuration(), self.replica, takes_part)
    }

    /// Steps down at one of the next ticks.
    pub(crate) fn resign(&mut self) {
        if let Some(peers) = &mut self.peers {
            peers.leading.resigns = true;
        }
    }

    /// Pending messages are sent first: they may be needed to wake quiesced followers.
    pub(super) fn resign_if_due(&mut self) {
        let resigns = self.peers.as_deref().is_some_and(|peers| peers.leading.resigns);
        if resigns && self.node.raft.msgs.is_empty() {
            self.node.raft.become_follower(self.node.raft.term, INVALID_ID);
        }
    }
}
