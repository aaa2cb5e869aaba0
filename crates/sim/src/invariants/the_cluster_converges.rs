//! After the faults the catalog reaches the state that the operator asked for: exactly the running nodes are members,
//! the right number of them vote, and every partition has its replicas. From then on placement does not change.

use lockgate_catalog::change::{PartitionChange, Step};
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::node::NodeState;
use lockgate_catalog::planner::{self, Observations, Policy};
use lockgate_catalog::{Assignment, TopicView};
use lockgate_engine::{ClusterLimits, ClusterView};
use lockgate_wire::NodeId;

use super::all_replicas_recover::REPLICAS;
use super::{Verdict, constraints_are_never_broken};

/// The invariant's name.
pub const NAME: &str = "the_cluster_converges";

/// Checks the newest view against the nodes that run, in ascending order.
pub fn check(view: &ClusterView, running: &[NodeId], limits: &ClusterLimits) -> Verdict {
    check_nodes(view, running, limits.controllers).map_err(|text| format!("{text}; {:?}", plan(view, limits)))?;
    let brokers = view.nodes.values().filter(|node| !node.profile.lacks_broker_role).count();
    for topic in view.topics() {
        let TopicView { name, replication_factor, partitions, .. } = &**topic;
        if topic.is_system() && *replication_factor != REPLICAS.min(brokers as u32) {
            return Err(format!("{name} has the replication factor {replication_factor} on {brokers} brokers"));
        }
        partitions.iter().try_for_each(|assignment| check_partition(assignment, *replication_factor))?;
    }
    let plan = plan(view, limits);
    // The operator may have removed every node that a topic prefers, or removed, excluded or filled one of a reassignment.
    let causes = ["prefer_leader", "was removed", "match the topic's", "has as many replicas as"];
    let is_unmet = |reason: &str| causes.iter().any(|cause| reason.contains(cause));
    let unmet_preferences = plan.unplaceable.iter().filter(|(_, reason)| is_unmet(reason)).count();
    // Without measurements, the plan has moves to preferred nodes whose disks are too full.
    let is_optional = |change: &PartitionChange| matches!(change.step, Some(Step::Start(start)) if start.reason() == MoveReason::Constraint);
    constraints_are_never_broken::check_converged(view)?;
    if !plan.changes.iter().all(is_optional) || plan.unplaceable_count > unmet_preferences {
        return Err(format!("the planner is not done: {plan:?}"));
    }
    Ok(())
}

fn plan(view: &ClusterView, limits: &ClusterLimits) -> planner::Plan {
    let max_moves_per_node = limits.max_moves_per_node as usize;
    let policy = Policy { balances: limits.balances, is_paused: false, max_moves_per_node };
    planner::plan(view, &policy, &Observations::default())
}

fn check_nodes(view: &ClusterView, running: &[NodeId], controllers: u32) -> Verdict {
    if !view.nodes.keys().eq(running) {
        return Err(format!("the members are {:?}, and the nodes that run {running:?}", view.nodes.keys()));
    }
    for (id, node) in view.nodes.iter() {
        let votes_without_role = view.is_voter(*id) && node.profile.lacks_controller_role;
        let is_live = node.membership.state() == NodeState::Live && !node.membership.has_begun_shutdown;
        if !is_live || node.is_drained() || node.is_joining || votes_without_role {
            return Err(format!("node {id} is {:?}, joining: {}", node.membership, node.is_joining));
        }
    }
    let candidates = view.nodes.values().filter(|node| !node.profile.lacks_controller_role).count();
    let (most, voters) = (candidates.min(controllers as usize), view.voters().count());
    // The group grows only to odd numbers, but no voter is demoted to reach one.
    if !(most - (1 - most % 2)..=most).contains(&voters) {
        return Err(format!("{voters} of {candidates} controllers vote, with cluster.controllers = {controllers}"));
    }
    Ok(())
}

fn check_partition(assignment: &Assignment, replication_factor: u32) -> Verdict {
    let wanted = assignment.replication_factor(replication_factor) as usize;
    // A reassignment that waits for a node may have more.
    let is_complete = assignment.replicas.len() == wanted
        || (assignment.reassignment().is_some() && assignment.replicas.len() > wanted);
    if !is_complete || assignment.movement.is_some() || assignment.joining.is_some() {
        return Err(format!("with the replication factor {replication_factor}: {assignment:?}"));
    }
    Ok(())
}

/// Checks a later view against one that had converged.
pub fn check_unchanged(settled: &ClusterView, later: &ClusterView) -> Verdict {
    if !settled.voters().eq(later.voters()) {
        return Err(format!("the voters change to {:?} in a settled cluster", later.voters().collect::<Vec<_>>()));
    }
    for assignment in later.assignments() {
        if let Some(earlier) = settled.assignment(assignment.partition).filter(|earlier| *earlier != assignment) {
            return Err(format!("in a settled cluster {earlier:?} becomes {assignment:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lockgate_catalog::NodeView;
    use lockgate_catalog::movement::Move;
    use lockgate_catalog::node::NodeIntent;

    use super::super::testing_catalog::assignment;
    use super::*;

    /// Four nodes, of which the last one follows and is changed.
    fn view(change: fn(&mut NodeView)) -> ClusterView {
        let mut nodes = [(); 4].map(|()| NodeView::default());
        nodes[3].membership.is_follower = true;
        change(&mut nodes[3]);
        let mut view = ClusterView::default();
        view.nodes = Arc::new((1..).map(NodeId).zip(nodes).collect());
        view
    }

    #[test]
    fn a_stale_member_an_unfinished_change_and_a_wrong_number_of_voters_are_found() {
        let running = [1, 2, 3, 4].map(NodeId);
        assert_eq!(check_nodes(&view(|_| {}), &running, 5), Ok(()));
        assert!(check_nodes(&view(|_| {}), &running[..3], 5).is_err());
        assert!(check_nodes(&view(|_| {}), &running, 2).is_err());
        assert!(check_nodes(&view(|node| node.membership.is_follower = false), &running, 3).is_err());
        assert!(check_nodes(&view(|node| node.membership.set_state(NodeState::Dead)), &running, 5).is_err());
        assert!(check_nodes(&view(|node| node.membership.has_begun_shutdown = true), &running, 5).is_err());
        assert!(check_nodes(&view(|node| node.membership.set_intent(NodeIntent::Remove)), &running, 5).is_err());
    }

    #[test]
    fn a_missing_replica_and_a_move_in_flight_are_found() {
        let placed = assignment(&[(1, 1), (2, 2)]);
        assert_eq!(check_partition(&placed, 2), Ok(()));
        assert!(check_partition(&placed, 3).is_err());
        assert!(check_partition(&Assignment { movement: Some(Move::default()), ..placed }, 2).is_err());
    }

    #[test]
    fn a_change_of_voters_after_convergence_is_found() {
        assert_eq!(check_unchanged(&view(|_| {}), &view(|node| node.incarnation += 1)), Ok(()));
        assert!(check_unchanged(&view(|_| {}), &view(|node| node.membership.is_follower = false)).is_err());
    }
}
