//! Which nodes vote on the catalog, as a pure function. One voter is added or removed at a time.

use std::cmp::Reverse;

use lockgate_wire::NodeId;

use crate::change::ClusterChange;
use crate::node::NodeState;
use crate::planner::Observations;
use crate::{ClusterView, NodeView};

/// The smallest group that tolerates a failure.
const FAULT_TOLERANT: usize = 3;

type Node<'a> = (NodeId, &'a NodeView);

/// The next promotion or demotion. `is_steady`: the Raft group has exactly the view's voters.
///
/// The group grows to the largest odd number that `max` and the candidates allow, and is spread over zones. A voter is
/// demoted after its successor has joined, and only if the remaining ones have a running majority. Without a successor,
/// only the operator shrinks the group: a voter that is down keeps its vote, because it may return.
pub fn plan(
    view: &ClusterView,
    seen: &Observations,
    max: usize,
    leader: NodeId,
    is_steady: bool,
) -> Option<ClusterChange> {
    if view.has_database {
        return None;
    }
    let nodes = view.nodes.iter().map(|(node, known)| (*node, known));
    let (voters, followers) = nodes.partition(|(_, known)| !known.membership.is_follower);
    let group = Group { voters, followers, seen, max };
    // A promotion that cannot complete would block all other changes.
    if let Some(joining) = group.voters.iter().find(|(_, known)| known.is_joining) {
        let has_successor = group.followers.iter().any(|one| group.is_healthy(one) && group.is_fit(one));
        let gives_up = !group.is_fit(joining) || (!joining.1.is_running() && has_successor);
        return gives_up.then_some(ClusterChange::Demote(joining.0.0));
    }
    if !is_steady {
        return None;
    }
    let promote = |(node, _): Node| ClusterChange::Promote(node.0);
    let demotion = || group.surplus(leader).map(|node| ClusterChange::Demote(node.0));
    let candidate = group.best_candidate();
    let growth = candidate.filter(|_| group.fit().count() < group.target()).map(promote);
    growth.or_else(demotion).or_else(|| candidate.filter(|one| group.improves_spread(one)).map(promote))
}

/// The catalog's Raft group, and the nodes outside it.
struct Group<'a> {
    voters: Vec<Node<'a>>,
    followers: Vec<Node<'a>>,
    seen: &'a Observations,
    max: usize,
}

impl<'a> Group<'a> {
    fn is_fit(&self, node: &Node) -> bool {
        !is_leaving(node) && !self.seen.expired.contains(&node.0)
    }

    fn is_healthy(&self, (node, known): &Node) -> bool {
        known.is_running() && !self.seen.impaired.contains_key(node)
    }

    fn fit(&self) -> impl Iterator<Item = &Node<'a>> {
        self.voters.iter().filter(|voter| self.is_fit(voter))
    }

    /// The fit voters in a node's zone. A node without a zone shares it with no other.
    fn in_zone(&self, (_, known): &Node) -> usize {
        self.fit().filter(|(_, other)| !known.zone.is_empty() && other.zone == known.zone).count()
    }

    /// The most fit voters in one zone.
    fn largest_zone(&self) -> usize {
        self.fit().map(|voter| self.in_zone(voter)).max().unwrap_or(0)
    }

    /// Whether the group would stop tolerating a failure without a successor.
    fn needs_successor(&self) -> bool {
        self.fit().count() < FAULT_TOLERANT && FAULT_TOLERANT <= self.voters.len().min(self.max)
    }

    /// A drained node is a candidate only as a last resort.
    fn candidates(&self) -> impl Iterator<Item = &Node<'a>> {
        let takes_drained = self.needs_successor();
        let is_available = move |known: &NodeView| {
            known.membership.state() == NodeState::Live || (takes_drained && known.is_drained() && !known.is_stopping())
        };
        self.followers.iter().filter(move |one| self.is_fit(one) && self.is_healthy(one) && is_available(one.1))
    }

    fn best_candidate(&self) -> Option<Node<'a>> {
        let rank = |one: &&Node| (one.1.is_drained(), self.in_zone(one), !one.1.profile.lacks_broker_role, one.0);
        self.candidates().min_by_key(rank).copied()
    }

    /// How many fit voters the group should have.
    fn target(&self) -> usize {
        let available = (self.fit().count() + self.candidates().count()).min(self.max);
        // Two voters tolerate no failure, but unlike one they keep every change on two disks.
        if available.is_multiple_of(2) && available > self.voters.len() { available - 1 } else { available }
    }

    /// Voters move between zones only while all of them are well.
    fn is_sound(&self) -> bool {
        self.voters.iter().all(|voter| self.is_fit(voter) && self.is_healthy(voter))
    }

    /// Whether a candidate should replace a voter of the largest zone. That one is then [surplus](Self::surplus).
    fn improves_spread(&self, candidate: &Node) -> bool {
        self.is_sound() && self.in_zone(candidate) + 1 < self.largest_zone()
    }

    /// The voter to demote.
    fn surplus(&self, leader: NodeId) -> Option<NodeId> {
        let (count, fit) = (self.voters.len(), self.fit().count());
        // An even group needs a larger quorum than the next smaller one, and tolerates no more failures.
        let is_even = count.is_multiple_of(2);
        let is_crowded = is_even && self.is_sound() && (2..count).contains(&self.largest_zone());
        // A follower that is down is waited for until it expires.
        let awaits_successor = self.needs_successor() && self.followers.iter().any(|one| self.is_fit(one));
        let is_surplus = |voter: &&Node| match self.is_fit(voter) {
            true => fit > self.max || is_crowded,
            false => count > self.max || is_even || (is_leaving(voter) && !awaits_successor),
        };
        let running = self.voters.iter().filter(|voter| self.is_healthy(voter)).count();
        let can_go = |voter: &&Node| 2 * (running - usize::from(self.is_healthy(voter))) > count - 1;
        let order = |voter: &&Node| {
            (self.is_fit(voter), self.is_healthy(voter), voter.0 == leader, Reverse((self.in_zone(voter), voter.0)))
        };
        self.voters.iter().filter(is_surplus).filter(can_go).min_by_key(order).filter(|_| fit > 0).map(|voter| voter.0)
    }
}

/// Whether the operator wants the node out of the group.
fn is_leaving((_, known): &Node) -> bool {
    known.is_being_removed() || known.profile.lacks_controller_role
}
