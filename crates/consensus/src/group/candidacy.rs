//! Whether and when a replica campaigns.
//!
//! A replica avoids leadership if its node is shutting down, its disk has stalled, or it is damaged. It reports that to
//! the leader, because leadership transferred to it would bounce back repeatedly.

use lockgate_wire::replication::Position;
use lockgate_wire::{ReplicaId, Term};
use raft::{INVALID_ID, StateRole};

use super::RaftNode;
use super::peers::Peers;
use crate::Configuration;
use crate::election::rank;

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

/// A replica's willingness to lead, and its place in the campaign order.
#[derive(Default)]
pub(crate) struct Candidacy {
    /// The host's leadership eligibility.
    pub(crate) eligibility: Eligibility,
    /// The engine would transfer leadership away from this replica immediately.
    pub(crate) avoids_leadership: bool,
    /// The remaining ticks at each of which it campaigns unless an election is running or over.
    pub(crate) eager_ticks: u8,
    /// The preferred leader.
    preferred: Option<ReplicaId>,
    /// The last term in which a leader asked this replica to take over; 0 if none.
    transfer_requested_in: Term,
}

impl Candidacy {
    pub(super) fn is_eligible(&self) -> bool {
        self.eligibility == Eligibility::Eligible
    }

    /// Whether this replica would keep leadership instead of transferring it immediately.
    pub(super) fn would_lead(&self) -> bool {
        self.is_eligible() && !self.avoids_leadership
    }

    /// Sets the preferred leader. It campaigns first, and denies its vote to candidates whose logs are not ahead of its
    /// own.
    pub(crate) fn prefer(&mut self, node: &mut RaftNode, preferred: Option<ReplicaId>) {
        self.preferred = preferred;
        let priority = i64::from(preferred == Some(node.replica));
        node.set_priority(priority);
    }

    /// This replica's rank in the campaign order, and the number of candidates. The current leader is not counted.
    pub(super) fn rank(&self, node: &RaftNode, configuration: &Configuration) -> (usize, usize) {
        let Configuration { voters, voters_outgoing, .. } = configuration;
        let outgoing = voters_outgoing.iter().filter(|voter| !voters.contains(voter));
        let others = voters.iter().chain(outgoing).copied();
        let others = others.filter(|voter| *voter != node.replica && voter.0 != node.raft.leader_id);
        let rank = rank(node.group, node.term(), node.replica, self.preferred, others.clone());
        (rank, others.count() + 1)
    }

    /// Makes a campaign due in this tick, while eager ticks remain.
    pub(super) fn tick(&mut self, node: &mut RaftNode, peers: Option<&Peers>) {
        if self.eager_ticks == 0 {
            return;
        }
        self.eager_ticks -= 1;
        let is_free = peers.is_some_and(|peers| !peers.withholds_vote());
        let raft = &mut node.raft;
        if is_free && raft.leader_id == INVALID_ID && raft.state != StateRole::Candidate {
            raft.election_elapsed = raft.election_elapsed.max(raft.randomized_election_timeout());
        }
    }

    /// Campaigns almost immediately if this replica will deny the candidate its vote, by having a longer log or being
    /// preferred. The candidate may have no other voter to ask. An unanswered pre-vote is repeated, because the
    /// candidate may still have been withholding its vote then.
    pub(super) fn campaign_early(&self, node: &mut RaftNode, members: &Configuration, theirs: Position, priority: i64) {
        let (rank, _) = self.rank(node, members);
        let raft = &mut node.raft;
        let order = (theirs.term.0, theirs.index.0).cmp(&(raft.raft_log.last_term(), raft.raft_log.last_index()));
        let is_better = order.is_lt() || order.is_eq() && priority < raft.priority;
        if is_better && matches!(raft.state, StateRole::Follower | StateRole::PreCandidate) {
            let due = raft.randomized_election_timeout().saturating_sub(1 + rank);
            raft.election_elapsed = raft.election_elapsed.max(due);
        }
    }

    /// Whether this replica leaves campaigning to the others.
    pub(super) fn defers_campaign(&self, peers: Option<&Peers>) -> bool {
        match self.eligibility {
            Eligibility::Eligible => false,
            Eligibility::LastResort => peers.is_some_and(|peers| !peers.has_missed_an_election()),
            Eligibility::Ineligible => true,
        }
    }

    /// Whether to accept the transfer that the leader has just requested. A last-resort replica accepts the second
    /// request in a term, which shows that no other replica took over.
    pub(super) fn accepts_transfer(&mut self, term: Term) -> bool {
        let asked_before = std::mem::replace(&mut self.transfer_requested_in, term) == term;
        match self.eligibility {
            Eligibility::Eligible => true,
            Eligibility::LastResort => asked_before,
            Eligibility::Ineligible => false,
        }
    }
}
