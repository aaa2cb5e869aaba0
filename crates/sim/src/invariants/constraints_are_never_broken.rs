//! No replica is placed on a node that its topic's `require` excludes. Once the cluster has converged none is left on
//! such a node, and a preferred leader matches `prefer_leader` if any replica does.

use lockgate_catalog::Selector;
use lockgate_engine::ClusterView;
use lockgate_wire::NodeId;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "constraints_are_never_broken";

fn excludes(view: &ClusterView, selector: Option<&Selector>, node: NodeId) -> bool {
    selector.zip(view.nodes.get(&node)).is_some_and(|(selector, known)| !known.matches(selector))
}

/// Compares a view with the one before it.
pub fn check(before: &ClusterView, after: &ClusterView) -> Verdict {
    // Several commands may lie between the views, so a changed constraint may be newer than a replica.
    let topics =
        after.topics().filter(|new| before.topic(new.id).is_none_or(|old| old.config.require == new.config.require));
    for (topic, assignment) in topics.flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one))) {
        let is_new =
            |node: &NodeId| before.assignment(assignment.partition).is_none_or(|old| old.replica_on(*node).is_none());
        let mut added = assignment.replicas.iter().map(|placed| placed.node).filter(is_new);
        if let Some(node) = added.find(|node| excludes(after, topic.config.require.as_ref(), *node)) {
            return Err(format!("partition {} gets a replica on the excluded node {node}", assignment.partition));
        }
    }
    Ok(())
}

/// Checks a view that should have converged.
pub fn check_converged(view: &ClusterView) -> Verdict {
    for (topic, assignment) in view.topics().flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one))) {
        let should_lead = |node| !excludes(view, topic.config.prefer_leader.as_ref(), node);
        let is_wrong = |node| {
            excludes(view, topic.config.require.as_ref(), node)
                || (should_lead(node) && !should_lead(assignment.preferred_leader))
        };
        if assignment.replicas.iter().any(|placed| is_wrong(placed.node)) {
            return Err(format!("{:?} is not met by {assignment:?}", topic.config.own_settings()));
        }
    }
    Ok(())
}
