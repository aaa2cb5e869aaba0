//! An exclusive queue is deleted together with the failure that takes its last majority, so it holds up no publisher.

use lockgate_catalog::features::CONTINUITY;
use lockgate_catalog::{NodeView, TopicView};
use lockgate_engine::ClusterView;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "exclusive_queues_end_with_their_replicas";

/// Compares a view with the one before it.
pub fn check(before: &ClusterView, after: &ClusterView) -> Verdict {
    let running = |view: &ClusterView, queue: &TopicView| {
        let nodes = queue.partitions.iter().flat_map(|one| &one.replicas).map(|placed| view.nodes.get(&placed.node));
        Vec::from_iter(nodes.map(|node| node.is_some_and(NodeView::is_running)))
    };
    let replicas = |queue: &TopicView| Vec::from_iter(queue.partitions.iter().map(|one| one.replicas.clone()));
    let mut queues = after.topics().filter(|queue| queue.owner().is_some() && before.has_features(CONTINUITY));
    let stranded = queues.find(|queue| {
        let is_unmoved = before.topic(queue.id).is_some_and(|earlier| replicas(earlier) == replicas(queue));
        is_unmoved && has_lost_majority(&running(before, queue), &running(after, queue))
    });
    stranded.map_or(Ok(()), |queue| Err(format!("the exclusive queue {} has outlived its replicas", queue.name)))
}

/// A moving partition has an even number of replicas, not all of which vote.
fn has_lost_majority(before: &[bool], after: &[bool]) -> bool {
    let count = |running: &[bool]| running.iter().filter(|is_running| **is_running).count();
    2 * count(before) > before.len() && 2 * count(after) < after.len()
}

#[cfg(test)]
mod tests {
    use super::has_lost_majority;

    #[test]
    fn a_minority_may_fail() {
        assert!(has_lost_majority(&[true], &[false]));
        assert!(has_lost_majority(&[true, true, false], &[true, false, false]));
        assert!(!has_lost_majority(&[true; 3], &[true, true, false]));
    }
}
