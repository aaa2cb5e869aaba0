//! Who takes part in a group, and how one configuration follows another.
//!
//! An entry that changes the configuration holds the whole next one: whoever applies it need not know what was before,
//! and a restart finds it in one record. What the library is told is the difference.

use lockgate_wire::ReplicaId;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use crate::record::REPLICAS_MAX;

/// Who takes part in a group, in ascending order of ids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Configuration {
    /// Who votes.
    pub voters: Vec<ReplicaId>,
    /// Who receives the log and does not vote.
    pub learners: Vec<ReplicaId>,
    /// Who voted before a change that is under way; empty when none is. Until it ends, both majorities are needed.
    pub voters_outgoing: Vec<ReplicaId>,
    /// Who becomes a learner when the change under way ends.
    pub learners_next: Vec<ReplicaId>,
}

impl Configuration {
    /// One voter and nobody else.
    pub fn sole(replica: ReplicaId) -> Self {
        Self { voters: vec![replica], ..Self::default() }
    }

    /// Whether there is one voter and nobody else.
    pub fn is_sole(&self) -> bool {
        self.voters.len() == 1 && self.learners.is_empty() && !self.is_joint()
    }

    /// Whether this replica is the only member. One that joins a group of one starts with the other's configuration.
    pub fn is_only(&self, replica: ReplicaId) -> bool {
        self.is_sole() && self.voters[0] == replica
    }

    /// Whether a change is under way.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Everybody who takes part, some twice.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> {
        let Self { voters, learners, voters_outgoing, learners_next } = self;
        voters.iter().chain(learners).chain(voters_outgoing).chain(learners_next).copied()
    }

    /// Why the library would not take it, if so.
    pub(crate) fn fault(&self) -> Option<&'static str> {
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

    /// The next configuration on the way to these members: they themselves if one learner comes or goes, otherwise the
    /// joint one, in which both the old and the new majority are needed.
    pub(crate) fn towards(&self, voters: Vec<ReplicaId>, learners: Vec<ReplicaId>) -> Self {
        let differ = learners.iter().filter(|learner| !self.learners.contains(learner)).count()
            + self.learners.iter().filter(|learner| !learners.contains(learner)).count();
        if voters == self.voters && differ <= 1 {
            return Self { voters, learners, ..Self::default() };
        }
        let (learners_next, learners) = learners.into_iter().partition(|learner| self.voters.contains(learner));
        Self { voters, learners, voters_outgoing: self.voters.clone(), learners_next }
    }

    /// The configuration in which a change that is under way ends.
    pub(crate) fn settled(&self) -> Self {
        let mut learners: Vec<_> = self.learners.iter().chain(&self.learners_next).copied().collect();
        learners.sort_unstable();
        Self { voters: self.voters.clone(), learners, ..Self::default() }
    }

    /// What the library has to be told to come from this configuration to the next.
    pub(crate) fn change_to(&self, next: &Self) -> ConfChangeV2 {
        let mut change = ConfChangeV2::default();
        if self.is_joint() {
            // An empty change ends the one under way.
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
