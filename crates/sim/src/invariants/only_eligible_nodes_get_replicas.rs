//! No replica is placed on a node without the broker role or above its cap, and none moves to a node that is drained
//! or down. A new topic may use such a node if there are too few others.

use lockgate_catalog::NodeView;
use lockgate_engine::ClusterView;
use lockgate_wire::NodeId;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "only_eligible_nodes_get_replicas";

/// Compares a view with the one before it.
pub fn check(before: &ClusterView, after: &ClusterView) -> Verdict {
    for assignment in after.assignments() {
        let earlier = before.assignment(assignment.partition);
        let is_new = |node: &NodeId| earlier.is_none_or(|earlier| earlier.replica_on(*node).is_none());
        for node in assignment.replicas.iter().map(|placed| placed.node).filter(is_new) {
            let holds = after.assignments().filter(|other| other.replica_on(node).is_some()).count();
            // Several commands may lie between the views, so the node may have been eligible in either.
            let obstacles = [before, after].map(|view| obstacle(view.nodes.get(&node), holds, earlier.is_some()));
            if let [Some(_), Some(obstacle)] = obstacles {
                return Err(format!(
                    "partition {} gets a replica on node {node}, which {obstacle}",
                    assignment.partition
                ));
            }
        }
    }
    Ok(())
}

/// `holds` includes the new replica.
fn obstacle(node: Option<&NodeView>, holds: usize, is_move: bool) -> Option<&'static str> {
    let Some(node) = node else { return Some("is no member") };
    let obstacles = [
        (node.profile.lacks_broker_role, "is no broker"),
        ((1..holds).contains(&(node.profile.max_replicas as usize)), "is at its cap"),
        (is_move && node.is_drained(), "is drained"),
        (is_move && !node.is_running(), "is down"),
    ];
    obstacles.into_iter().find_map(|(applies, text)| applies.then_some(text))
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::node::{NodeIntent, NodeState};

    use super::*;

    #[test]
    fn roles_and_caps_bind_every_placement_and_states_bind_moves() {
        let allows = |change: fn(&mut NodeView)| {
            let mut node = NodeView::default();
            change(&mut node);
            [false, true].map(|is_move| obstacle(Some(&node), 3, is_move).is_none())
        };
        assert_eq!(allows(|_| {}), [true, true]);
        assert_eq!(allows(|node| node.profile.max_replicas = 3), [true, true]);
        assert_eq!(allows(|node| node.profile.max_replicas = 2), [false, false]);
        assert_eq!(allows(|node| node.profile.lacks_broker_role = true), [false, false]);
        assert_eq!(allows(|node| node.membership.set_intent(NodeIntent::Drain)), [true, false]);
        assert_eq!(allows(|node| node.membership.set_state(NodeState::Dead)), [true, false]);
        assert!(obstacle(None, 1, false).is_some());
    }
}
