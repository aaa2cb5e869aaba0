//! The leader's side of a leadership transfer.

use lockgate_wire::ReplicaId;

use super::RaftNode;
use crate::election::TRANSFER_TICKS;

/// A leader's transfers in one term.
#[derive(Default)]
pub(super) struct Transfer {
    /// The targets so far, most recent last.
    tried: Vec<ReplicaId>,
    /// A target was asked to take over. It can win votes despite the lease, so the lease is forfeited.
    pub(super) was_requested: bool,
    /// The current target, and the tick at which the transfer is aborted. Proposals are rejected until then.
    target: Option<(ReplicaId, u64)>,
    /// A transfer waits, and accepts proposals, until the engine has logged what the next leader needs.
    is_deferred: bool,
}

impl Transfer {
    pub(super) fn is_running(&self) -> bool {
        self.target.is_some()
    }

    pub(super) fn rejects_proposals(&self) -> bool {
        self.is_running() && !self.is_deferred
    }

    /// A replica's place among the targets so far, the least recent first.
    pub(super) fn attempt(&self, replica: ReplicaId) -> Option<usize> {
        self.tried.iter().position(|tried| *tried == replica)
    }

    /// Starts a transfer. Returns true if it waits for the engine.
    pub(super) fn start(&mut self, to: ReplicaId, tick: u64) -> bool {
        self.tried.retain(|tried| *tried != to);
        self.tried.push(to);
        self.target = Some((to, tick + TRANSFER_TICKS));
        self.is_deferred
    }

    /// A transfer that is already in progress cannot be deferred.
    pub(super) fn defer(&mut self, defers: bool) {
        self.is_deferred = defers && (self.is_deferred || !self.is_running());
    }

    /// Asks the target to take over once every proposal is committed and persisted here, so that no client response is
    /// lost. The target must also have the whole log. Asking a target with a slow disk would forfeit the lease for
    /// nothing, and force this leader to hand leadership to another replica.
    pub(super) fn request(&mut self, node: &mut RaftNode) {
        let raft = &node.raft;
        let Some((to, _)) = self.target.filter(|_| raft.lead_transferee.is_none() && !self.is_deferred) else { return };
        let log = &raft.raft_log;
        let has_all = raft.prs().get(to.0).is_some_and(|progress| progress.matched == log.last_index());
        if has_all && log.committed.min(log.persisted) == log.last_index() {
            self.was_requested = true;
            node.transfer_leader(to.0);
        }
    }

    /// Aborts a transfer that has timed out. Returns true if it did.
    pub(super) fn expire(&mut self, node: &mut RaftNode, tick: u64) -> bool {
        let is_late = self.target.take_if(|(_, until)| *until <= tick).is_some();
        if is_late {
            node.raft.abort_leader_transfer();
        }
        is_late
    }
}
