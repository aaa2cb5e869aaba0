//! Which broker Sentinel and Cluster clients are told to use as a cache's primary.
//!
//! Any broker can serve a cache, but a client that is told of another primary drops its connections, and with them the
//! replies in flight. The choice therefore depends only on the catalog, where all brokers see it alike, and ignores
//! elections. A broker that returns is the youngest, and so does not displace its successor.

use lockgate_catalog::ClusterView;

/// The running nodes, the primary first. Among those that are older than the cache, its first leader is preferred, which
/// saves a hop.
pub(crate) fn ranked(view: &ClusterView, cache: &str) -> Vec<u32> {
    let topic = view.topic_by_name(cache);
    let created_ms = topic.map_or(0, |topic| topic.created.0);
    let first_leader = topic.and_then(|topic| Some(topic.partitions.first()?.first_leader));
    let mut running = Vec::from_iter(view.nodes.iter().filter(|(_, node)| node.is_running()));
    running.sort_by_key(|(id, node)| {
        let since_ms = node.membership.since_ms.max(node.registered.0).max(created_ms);
        (node.is_stopping(), node.is_drained(), since_ms, first_leader != Some(**id))
    });
    running.into_iter().map(|(id, _)| id.0).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lockgate_catalog::NodeView;
    use lockgate_wire::NodeId;
    use lockgate_wire::proto::{NodeIntent, NodeState};

    use super::*;

    #[test]
    fn a_drained_node_is_preferred_to_one_that_has_closed_its_listeners() {
        let draining = |intent| {
            let mut node = NodeView::default();
            node.membership.set_state(NodeState::Draining);
            node.membership.set_intent(intent);
            node
        };
        let mut view = ClusterView::default();
        let nodes = [(NodeId(1), draining(NodeIntent::Serve)), (NodeId(2), draining(NodeIntent::Drain))];
        Arc::make_mut(&mut view.nodes).extend(nodes);
        assert_eq!(ranked(&view, "cache"), [2, 1]);
    }
}
