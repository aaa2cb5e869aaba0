//! Membership of the partition's Raft group. The catalog sets the target, and the leader converges on it one change at
//! a time.
//!
//! When a replica replaces another on the same node, the old one leaves first. Its node may therefore discard it as
//! soon as the leader addresses the new one: nothing depends on it any more. In a [move](super::movement) the new one
//! joins first.

use lockgate_catalog::features::MEMBERSHIP;
use lockgate_catalog::view::ReplicaPlacement;
use lockgate_consensus::{Configuration, Follower};
use lockgate_engine_base::config::limits::{HELD_UP_MS, RETURN_APART_MS, RETURN_LEAD_MS};
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_wire::{GroupId, NodeId, ReplicaId};

use super::{Phase, Replica};

impl Replica {
    /// On the leader: a replacement that has become a voter, or that is blocked because the old replica is still
    /// needed. The replica missing from that quorum may be lost, and has to be replaced first.
    pub fn joined_replacement(&self, env: &Env, raft: &Raft) -> Option<ReplicaId> {
        let (assignment, _) = self.placed.as_ref().filter(|_| self.is_serving())?;
        let joining = assignment.joining?;
        let members = raft.host.configuration(self.group)?;
        let votes = !members.is_joint() && members.voters.contains(&joining);
        let is_held_up = self.held_up_since.is_some_and(|since| env.now.mono.ms_since(since) >= HELD_UP_MS);
        (votes || is_held_up).then_some(joining)
    }

    /// On the leader: an assigned replica that can never join, because ids must increase and a later one joined first.
    pub fn came_too_late(&self, env: &Env, raft: &Raft) -> Option<ReplicaId> {
        let (assignment, _) = self.placed.as_ref().filter(|_| self.is_serving())?;
        let members = raft.host.configuration(self.group)?;
        let newest = members.members().max()?;
        let mut wanted = assignment.wanted().map(|placed| placed.replica);
        if is_ahead_of(members, env.view.last_replica) {
            return None;
        }
        wanted.find(|one| *one < newest && !members.members().any(|member| member == *one))
    }

    /// On the leader: the next change towards the catalog's membership, if one is due. A change that is impossible now
    /// is retried at the next maintenance.
    pub fn follow_assignment(&mut self, env: &Env, raft: &mut Raft, is_damaged: bool) {
        let (Phase::Serving(_), Some((assignment, _))) = (&self.phase, &self.placed) else {
            self.is_changing = false;
            return;
        };
        // A group that has shrunk to one member forgets the other replicas' nodes.
        for other in assignment.replicas.iter().filter(|other| other.replica != self.id) {
            if raft.host.node_of(self.group, other.replica).is_none() {
                raft.host.locate(self.group, other.replica, other.node);
            }
        }
        if self.is_leaving() {
            let preferred = assignment.replica_on(assignment.preferred_leader).filter(|one| self.can_lead(raft, *one));
            if preferred.is_none_or(|preferred| raft.host.transfer_leadership(self.group, preferred).is_err()) {
                raft.host.transfer_leadership_to_any(self.group);
            }
            return;
        }
        let Some(members) = raft.host.configuration(self.group) else { return };
        let wanted: Vec<ReplicaPlacement> = assignment.wanted().collect();
        // After a restart, an older view could bring back a replica that this leader has reported as removed.
        let is_stale = is_ahead_of(members, env.view.last_replica) || (env.is_behind && env.has_features(MEMBERSHIP));
        let node_of = |one: ReplicaId| {
            if one == self.id { Some(env.node.node) } else { raft.host.node_of(self.group, one) }
        };
        let next = next_step(members, &wanted, node_of, |voters| self.is_majority(raft, voters));
        let is_due = next.is_some();
        // A damaged log must not become the only copy.
        let is_needed = is_damaged && wanted.len() == 1;
        let next = next.filter(|(voters, _)| !is_stale && (!is_needed || voters.len() >= members.voters.len()));
        // A view from before the election could bring back a replica that an earlier leader has removed.
        let may_add = env.has_view_of(self.mover.elected_at);
        let next = next.filter(|(_, learners)| may_add || learners.len() <= members.learners.len());
        let is_joint = members.is_joint();
        let has_to_leave = members.voters.iter().any(|voter| !is_placed(&wanted, *voter));
        let is_held_up = has_to_leave && next.is_none() && !is_joint;
        self.is_changing = has_to_leave || is_due || is_joint;
        self.held_up_since = is_held_up.then_some(self.held_up_since.unwrap_or(env.now.mono));
        if let Some((voters, learners)) = next.filter(|_| !is_joint) {
            let _ = raft.host.change(self.group, voters, learners);
        }
    }

    /// The preferred replica, if this one leads instead. With two replicas, a damaged one is not replaced, so the
    /// leadership does not return to it.
    #[inline]
    pub(crate) fn stands_in_for(&self) -> Option<ReplicaId> {
        let (assignment, _) = self.placed.as_ref().filter(|_| self.is_serving() && self.can_be_replaced())?;
        assignment.replica_on(assignment.preferred_leader).filter(|preferred| *preferred != self.id)
    }

    /// Whether the topic's constraints, if it has any, favour a replica as the leader.
    pub fn suits_as_leader(&self, env: &Env, replica: ReplicaId) -> bool {
        let Some((assignment, topic)) = self.placed.as_ref().filter(|(_, topic)| topic.config.has_constraints()) else {
            return true;
        };
        let node = assignment.node_of(replica).and_then(|node| env.view.nodes.get(&node));
        node.is_some_and(|node| node.should_lead(&topic.config) && !node.is_drained())
    }

    /// Whether this replica's node is fit, and a transfer keeps to those constraints. The assignment may lag behind.
    pub fn may_yield_to(&self, env: &Env, replica: ReplicaId) -> bool {
        let node = self.placed.as_ref().and_then(|(assignment, _)| assignment.node_of(replica));
        node.is_none_or(|node| env.penalties.is_fit(node))
            && (self.suits_as_leader(env, replica) || !self.suits_as_leader(env, self.id))
    }

    /// Transfers the leadership back to the preferred replica once it has been eligible for a while. Otherwise, after a
    /// rolling restart, the last node would lead nothing until another one fails.
    pub fn return_lead(&mut self, env: &Env, raft: &mut Raft) {
        let can_lead = |replica: &ReplicaId| {
            !self.is_changing && self.can_lead(raft, *replica) && self.may_yield_to(env, *replica)
        };
        let Some(preferred) = self.stands_in_for().filter(can_lead) else {
            self.may_return_since = None;
            return;
        };
        let now = env.now.mono;
        let since = *self.may_return_since.get_or_insert(now);
        if now.ms_since(since) >= RETURN_LEAD_MS + returns_later_ms(self.group) {
            // If the transfer fails, the delay starts again.
            self.may_return_since = None;
            let _ = raft.host.transfer_leadership(self.group, preferred);
        }
    }

    /// Whether this replica leads, and a follower is in sync and willing to take over.
    pub(crate) fn can_lead(&self, raft: &Raft, replica: ReplicaId) -> bool {
        let is_ready = |other: Follower| other.replica == replica && other.is_in_sync && other.would_lead;
        raft.host.followers(self.group).any(is_ready)
    }

    /// Whether enough of these voters are responsive and caught up to continue without the others.
    fn is_majority(&self, raft: &Raft, voters: &[ReplicaId]) -> bool {
        let in_sync = raft.host.followers(self.group).filter(|follower| follower.is_in_sync);
        let there = in_sync.map(|follower| follower.replica).chain([self.id]);
        2 * there.filter(|replica| voters.contains(replica)).count() > voters.len()
    }
}

/// A per-group jitter, added to the delay before the leadership returns to the preferred replica.
fn returns_later_ms(group: GroupId) -> u64 {
    group.0 % RETURN_LEAD_MS * RETURN_APART_MS % RETURN_LEAD_MS
}

/// Whether the group has a member that is newer than the view. A leader that followed that view would remove it.
fn is_ahead_of(members: &Configuration, last_replica: ReplicaId) -> bool {
    members.members().any(|member| member > last_replica)
}

pub fn is_placed(placed: &[ReplicaPlacement], replica: ReplicaId) -> bool {
    placed.iter().any(|placed| placed.replica == replica)
}

/// Voters and learners after the next step towards the assignment. `None`: it is reached, or the remaining voters would
/// lack a quorum. Replicas leave one at a time, and no replica joins on the node of one that has yet to leave.
fn next_step(
    members: &Configuration,
    placed: &[ReplicaPlacement],
    node_of: impl Fn(ReplicaId) -> Option<NodeId>,
    is_majority: impl Fn(&[ReplicaId]) -> bool,
) -> Option<(Vec<ReplicaId>, Vec<ReplicaId>)> {
    let Configuration { voters, learners, .. } = members;
    let replaced: Vec<_> = voters.iter().copied().filter(|voter| !is_placed(placed, *voter)).collect();
    // If none can leave now, a replica may first join on another node.
    let mut leaving = replaced.iter().copied().map(Some).chain([None]);
    leaving.find_map(|leaves| {
        let mut wanted: Vec<_> = placed.iter().map(|placed| placed.replica).collect();
        for stays in replaced.iter().copied().filter(|one| Some(*one) != leaves) {
            if let Some(at) = placed.iter().position(|placed| node_of(stays) == Some(placed.node)) {
                wanted[at] = stays;
            }
        }
        let next = next_members(voters, learners, &wanted)?;
        // A departing replica may still be needed.
        (next.0.len() >= voters.len() || is_majority(&next.0)).then_some(next)
    })
}

/// Voters and learners after the next step. None: they are as wanted, or no step is safe.
pub fn next_members(
    voters: &[ReplicaId],
    learners: &[ReplicaId],
    wanted: &[ReplicaId],
) -> Option<(Vec<ReplicaId>, Vec<ReplicaId>)> {
    let kept = |all: &[ReplicaId]| all.iter().copied().filter(|one| wanted.contains(one)).collect::<Vec<_>>();
    let staying = kept(voters);
    let learning = kept(learners);
    if learning.len() < learners.len() {
        return Some((voters.to_vec(), learning));
    }
    if !learning.is_empty() {
        return Some(([voters, learners].concat(), Vec::new()));
    }
    if staying.len() < voters.len() {
        // The remaining voters must be caught up, and number at least half of the intended replicas.
        return (staying.len() * 2 >= wanted.len()).then_some((staying, Vec::new()));
    }
    let missing: Vec<_> = wanted.iter().copied().filter(|one| !voters.contains(one)).collect();
    (!missing.is_empty()).then_some((staying, missing))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    #[test]
    fn leads_of_a_large_topic_return_to_their_node_a_few_in_a_second() {
        // Created in sequence, and placed round-robin on five nodes.
        let mut returns: Vec<u64> = (1..=1_024).step_by(5).map(|group| returns_later_ms(GroupId(group))).collect();
        returns.sort_unstable();
        assert!(returns.windows(2).all(|pair| pair[1] - pair[0] >= 100), "{returns:?}");
    }

    #[test]
    fn a_replaced_replica_leaves_before_the_next_one_learns_and_votes() {
        let mut voters = ids(&[1, 2, 3]);
        let mut learners = ids(&[]);
        let wanted = ids(&[1, 2, 9]);
        let mut steps = Vec::new();
        while let Some(next) = next_members(&voters, &learners, &wanted) {
            (voters, learners) = next;
            steps.push((voters.iter().map(|one| one.0).collect::<Vec<_>>(), learners.len()));
        }
        assert_eq!(steps, [(vec![1, 2], 0), (vec![1, 2], 1), (vec![1, 2, 9], 0)]);
    }

    #[test]
    fn a_replica_whose_place_was_given_away_stays_until_one_that_is_lost_was_replaced() {
        // The second replica is lost, and the third was replaced earlier.
        let node_of = |one: ReplicaId| match one.0 {
            1 => Some(NodeId(1)),
            2 | 9 => Some(NodeId(2)),
            _ => Some(NodeId(3)),
        };
        let is_majority =
            |voters: &[ReplicaId]| 2 * voters.iter().filter(|one| **one != ReplicaId(2)).count() > voters.len();
        let place = |one| ReplicaPlacement { node: node_of(one).expect("everybody is somewhere"), replica: one };
        let placed = |all: [u64; 3]| all.map(|one| place(ReplicaId(one)));
        let mut members = Configuration { voters: ids(&[1, 2, 3]), ..Configuration::default() };
        assert_eq!(next_step(&members, &placed([1, 2, 8]), node_of, is_majority), None);
        let mut steps = Vec::new();
        for _ in 0..4 {
            let next = next_step(&members, &placed([1, 9, 8]), node_of, is_majority);
            let (voters, learners) = next.expect("there is a next step");
            steps.push((voters.clone(), learners.clone()));
            members = Configuration { voters, learners, ..Configuration::default() };
        }
        let none = ids(&[]);
        let wanted = [
            (ids(&[1, 3]), none.clone()),
            (ids(&[1, 3]), ids(&[9])),
            (ids(&[1, 3, 9]), none.clone()),
            (ids(&[1, 9]), none),
        ];
        assert_eq!(steps, wanted);
    }

    #[test]
    fn a_leader_that_has_not_heard_of_a_replacement_does_not_undo_it() {
        let members = Configuration { voters: ids(&[1, 2]), learners: ids(&[9]), ..Configuration::default() };
        assert_eq!([8, 9].map(|last| is_ahead_of(&members, ReplicaId(last))), [true, false]);
    }

    #[test]
    fn nobody_leaves_while_too_few_would_have_everything() {
        assert_eq!(next_members(&ids(&[1, 2, 3]), &[], &ids(&[1, 8, 9])), None);
        // Once the first of two that were replaced votes, the second one can go.
        assert_eq!(next_members(&ids(&[1, 2]), &ids(&[8]), &ids(&[1, 8, 9])), Some((ids(&[1, 2, 8]), ids(&[]))));
        assert_eq!(next_members(&ids(&[1, 2, 8]), &[], &ids(&[1, 8, 9])), Some((ids(&[1, 8]), ids(&[]))));
    }
}
