//! The limit on peer connections, which grows with the cluster.

use std::sync::atomic::Ordering;

use crate::config::table::MAX_SHARDS;
use crate::status::NodeStatus;

/// Peer connections that a shard allows beyond those that the cluster may need. Any host that reaches the port can open
/// some, and must not exhaust the descriptors that files need.
const SPARE_CONNECTIONS: usize = 64;
/// Each shard may dial a replication link and a forward link to each node.
const LINK_CLASSES: usize = 2;

/// The number of peer connections up to which one of `shards` shards accepts more, in a cluster of `nodes` nodes. Every
/// shard of every other node dials this node, and those nodes may have far more shards.
fn peers_max(nodes: usize, shards: u16) -> usize {
    SPARE_CONNECTIONS + LINK_CLASSES * (nodes - 1) * (usize::from(MAX_SHARDS.div_ceil(shards)) + 1)
}

/// [`peers_max`] for the cluster's current size.
pub(crate) fn peer_connections_max(status: &NodeStatus) -> usize {
    match status.cluster_size.load(Ordering::Relaxed) {
        0 => 0,
        nodes => peers_max(nodes, status.shards.len() as u16),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_fits_every_shard_of_every_peer() {
        for (nodes, shards) in [(2, 1), (3, 1), (3, 2), (7, 1), (7, 3), (7, 64), (7, MAX_SHARDS)] {
            // Incoming connections are assigned modulo the shard count, so shard 0 gets the most.
            let from_one = (0..MAX_SHARDS).filter(|there| there.is_multiple_of(shards)).count();
            let (arrived, dialled) = ((nodes - 1) * from_one, nodes - 1);
            assert!(
                LINK_CLASSES * (arrived + dialled) <= peers_max(nodes, shards),
                "{nodes} nodes, {shards} shards here"
            );
        }
        assert_eq!(peers_max(1, 2), SPARE_CONNECTIONS, "a single node needs no peer connections");
    }
}
