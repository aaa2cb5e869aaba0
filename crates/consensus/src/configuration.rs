//! Group membership and the transitions between configurations.
//!
//! A configuration entry holds the complete next membership, so it can be applied without knowing the previous one and
//! a restart finds it in one record. The library is given the difference.

use lockgate_wire::ReplicaId;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use crate::record::REPLICAS_MAX;

/// The members of a group, each list in ascending id order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Configuration {
    /// The voters.
    pub voters: Vec<ReplicaId>,
    /// Replicas that receive the log but do not vote.
    pub learners: Vec<ReplicaId>,
    /// The old voters of a joint configuration, which needs both majorities. Empty otherwise.
    pub voters_outgoing: Vec<ReplicaId>,
    /// Voters that become learners when the group leaves the joint configuration.
    pub learners_next: Vec<ReplicaId>,
}

impl Configuration {
    /// Whether this replica commits without any other, although there may be learners.
    pub fn is_only_voter(&self, replica: ReplicaId) -> bool {
        self.voters == [replica] && self.voters_outgoing.iter().all(|voter| *voter == replica)
    }

    /// A single voter and no other member.
    pub fn sole(replica: ReplicaId) -> Self {
        Self { voters: vec![replica], ..Self::default() }
    }

    /// Whether there is a single voter and no other member.
    pub fn is_sole(&self) -> bool {
        self.voters.len() == 1 && self.learners.is_empty() && !self.is_joint()
    }

    /// Whether `replica` is the only member. A replica that joins a single-member group starts with a sole
    /// configuration that names the other replica.
    pub fn is_only(&self, replica: ReplicaId) -> bool {
        self.is_sole() && self.voters[0] == replica
    }

    /// Whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// All members, possibly with duplicates.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> {
        let Self { voters, learners, voters_outgoing, learners_next } = self;
        voters.iter().chain(learners).chain(voters_outgoing).chain(learners_next).copied()
    }

    /// The reason the library would reject this configuration, if any.
    pub(crate) fn validation_error(&self) -> Option<&'static str> {
        let Self { voters, learners, voters_outgoing, learners_next } = self;
        if voters.is_empty() {
            return Some("it has no voter");
        }
        if self.members().count() > REPLICAS_MAX {
            return Some("it has too many replicas");
        }
        if learners.iter().any(|learner| voters.contains(learner) || voters_outgoing.contains(learner)) {
            return Some("a learner is also a voter");
        }
        if learners_next.iter().any(|next| voters.contains(next) || !voters_outgoing.contains(next)) {
            return Some("a replica being demoted to learner was not a voter, or still is one");
        }
        None
    }

    /// The next configuration towards the given members: the target itself if at most one learner is added or removed,
    /// otherwise the joint configuration.
    pub(crate) fn next_towards(&self, voters: Vec<ReplicaId>, learners: Vec<ReplicaId>) -> Self {
        let differ = learners.iter().filter(|learner| !self.learners.contains(learner)).count()
            + self.learners.iter().filter(|learner| !learners.contains(learner)).count();
        if voters == self.voters && differ <= 1 {
            return Self { voters, learners, ..Self::default() };
        }
        let (learners_next, learners) = learners.into_iter().partition(|learner| self.voters.contains(learner));
        Self { voters, learners, voters_outgoing: self.voters.clone(), learners_next }
    }

    /// The configuration that results from leaving this joint one.
    pub(crate) fn leave_joint(&self) -> Self {
        let mut learners: Vec<_> = self.learners.iter().chain(&self.learners_next).copied().collect();
        learners.sort_unstable();
        Self { voters: self.voters.clone(), learners, ..Self::default() }
    }

    /// The library change that leads from this configuration to `next`.
    pub(crate) fn change_to(&self, next: &Self) -> ConfChangeV2 {
        let mut change = ConfChangeV2::default();
        if self.is_joint() {
            // An empty change leaves the joint configuration.
            return change;
        }
        if next.is_joint() {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        let single = |change_type, replica: ReplicaId| ConfChangeSingle {
            change_type,
            node_id: replica.0,
            ..ConfChangeSingle::default()
        };
        let stay = |replica: &ReplicaId| {
            [&next.voters, &next.learners, &next.learners_next].into_iter().any(|list| list.contains(replica))
        };
        let voters = next.voters.iter().filter(|voter| !self.voters.contains(voter));
        let learners = next.learners.iter().chain(&next.learners_next).filter(|new| !self.learners.contains(new));
        let gone = self.voters.iter().chain(&self.learners).filter(|replica| !stay(replica));
        let changes = voters
            .map(|voter| single(ConfChangeType::AddNode, *voter))
            .chain(learners.map(|learner| single(ConfChangeType::AddLearnerNode, *learner)))
            .chain(gone.map(|replica| single(ConfChangeType::RemoveNode, *replica)));
        change.set_changes(changes.collect::<Vec<_>>().into());
        change
    }

    pub(crate) fn to_library(&self) -> ConfState {
        let ids = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.0).collect();
        let mut state = ConfState::default();
        state.set_voters(ids(&self.voters));
        state.set_learners(ids(&self.learners));
        state.set_voters_outgoing(ids(&self.voters_outgoing));
        state.set_learners_next(ids(&self.learners_next));
        state
    }

    pub(crate) fn from_library(state: &ConfState) -> Self {
        let replicas = |ids: &[u64]| {
            let mut replicas: Vec<_> = ids.iter().copied().map(ReplicaId).collect();
            replicas.sort_unstable();
            replicas
        };
        Self {
            voters: replicas(state.get_voters()),
            learners: replicas(state.get_learners()),
            voters_outgoing: replicas(state.get_voters_outgoing()),
            learners_next: replicas(state.get_learners_next()),
        }
    }
}

#[cfg(test)]
mod tests;
