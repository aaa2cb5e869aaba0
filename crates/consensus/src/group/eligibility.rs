//! Leadership eligibility. A replica avoids leadership if its node is shutting down, its disk has stalled, or it is
//! damaged. It reports that to the leader, because leadership transferred to it would bounce back repeatedly.

use lockgate_wire::Term;
use raft::INVALID_ID;

use super::Group;
use super::peers::Peers;

/// Whether a host's replicas are eligible to lead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Eligibility {
    /// The normal state.
    #[default]
    Eligible,
    /// Leads only if no other replica takes over: the node is shutting down, or its disk is slow.
    LastResort,
    /// A journal has stalled. Leaders here abdicate if the other replicas can elect an eligible leader without them.
    Ineligible,
}

impl Group {
    /// Whether this replica would keep leadership instead of transferring it immediately.
    pub(super) fn would_lead(&self) -> bool {
        self.eligibility == Eligibility::Eligible && !self.avoids_leadership
    }

    /// Whether this replica leaves campaigning to the others.
    pub(super) fn defers_campaign(&self) -> bool {
        let may_others_stand = |peers: &Peers| !peers.has_missed_an_election();
        match self.eligibility {
            Eligibility::Eligible => false,
            Eligibility::LastResort => self.peers.as_deref().is_some_and(may_others_stand),
            Eligibility::Ineligible => true,
        }
    }

    /// Whether to accept the transfer that the leader has just requested. A last-resort replica accepts the second
    /// request in a term, which shows that no other replica took over.
    pub(super) fn accepts_transfer(&mut self) -> bool {
        let term = Term(self.node.raft.term);
        let asked_before = std::mem::replace(&mut self.transfer_requested_in, term) == term;
        match self.eligibility {
            Eligibility::Eligible => true,
            Eligibility::LastResort => asked_before,
            Eligibility::Ineligible => false,
        }
    }

    /// Gives up leadership while the journal is stalled. If the other replicas could not elect a leader, it keeps
    /// waiting.
    pub(super) fn abdicate(&mut self) {
        let others_can_elect = |peers: &Peers| peers.others_can_elect(self.configuration(), self.replica);
        let can_others_lead = self.peers.as_deref().is_some_and(others_can_elect);
        let raft = &self.node.raft;
        // Send the pending messages first: they may be needed to wake quiesced followers.
        if !can_others_lead || !raft.msgs.is_empty() {
            return;
        }
        if raft.raft_log.persisted == raft.raft_log.last_index() {
            self.transfer_leadership_to_any();
        } else {
            // A transfer needs a fully persisted log, so step down and let the followers time out.
            self.node.raft.become_follower(self.node.raft.term, INVALID_ID);
        }
    }
}
