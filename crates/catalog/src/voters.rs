//! Which nodes vote on the catalog, as a pure function. One voter is added or removed at a time.

use std::cmp::Reverse;

use lockgate_wire::NodeId;

use crate::change::ClusterChange;
use crate::node::NodeState;
use crate::planner::Observations;
use crate::{ClusterView, NodeView};

/// The next promotion or demotion. `is_steady`: the Raft group has exactly the view's voters.
///
/// The group grows to the largest odd number that `max` and the candidates allow. A voter that has to go is demoted after
/// its successor has joined, and only if the remaining ones have a running majority. Nobody is demoted merely to reach an
/// odd number.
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
    let (voters, followers): (Vec<_>, Vec<_>) = nodes.partition(|(_, known)| !known.membership.is_follower);
    let is_unfit = |(node, known): &(NodeId, &NodeView)| {
        known.is_being_removed() || known.profile.lacks_controller_role || seen.expired.contains(node)
    };
    let is_healthy = |(node, known): &(NodeId, &NodeView)| known.is_running() && !seen.impaired.contains_key(node);
    // A promotion that cannot complete would block all other changes.
    if let Some(joining) = voters.iter().find(|(_, known)| known.is_joining) {
        let has_successor = followers.iter().any(|one| is_healthy(one) && !is_unfit(one));
        let gives_up = is_unfit(joining) || (!joining.1.is_running() && has_successor);
        return gives_up.then_some(ClusterChange::Demote(joining.0.0));
    }
    if !is_steady {
        return None;
    }
    let fit: Vec<_> = voters.iter().filter(|voter| !is_unfit(voter)).collect();
    let in_zone =
        |known: &NodeView| fit.iter().filter(|(_, other)| !known.zone.is_empty() && other.zone == known.zone).count();
    let candidates = followers.iter().filter(|one| !is_unfit(one) && is_healthy(one));
    let candidates = candidates.filter(|(_, known)| known.membership.state() == NodeState::Live);
    let available = (fit.len() + candidates.clone().count()).min(max);
    // Two voters tolerate no failure, but unlike one they keep every change on two disks.
    let target = if available % 2 == 0 && available > voters.len() { available - 1 } else { available };
    let running = voters.iter().filter(|voter| is_healthy(voter)).count();
    if fit.len() < target {
        let best = candidates.min_by_key(|(node, known)| (in_zone(known), !known.profile.lacks_broker_role, *node));
        return best.map(|(node, _)| ClusterChange::Promote(node.0));
    }
    let can_go = |voter: &&(NodeId, &NodeView)| 2 * (running - usize::from(is_healthy(voter))) > voters.len() - 1;
    let surplus = voters.iter().filter(|voter| is_unfit(voter) || fit.len() > max).filter(can_go);
    let order = |voter: &&(NodeId, &NodeView)| {
        (!is_unfit(voter), is_healthy(voter), voter.0 == leader, Reverse((in_zone(voter.1), voter.0)))
    };
    surplus.min_by_key(order).filter(|_| !fit.is_empty()).map(|(node, _)| ClusterChange::Demote(node.0))
}
