//! Announcing this shard's leaderships to other nodes.

use std::collections::BTreeSet;

use lockgate_wire::{NodeId, OutFrame, PartitionId, Term, proto};

use crate::cluster::Peers;
use crate::runtime::Outbox;

/// See the module.
#[derive(Default)]
pub(crate) struct Announcer {
    /// Nodes that missed an announcement because their link was congested or down.
    behind: BTreeSet<NodeId>,
}

impl Announcer {
    pub(crate) fn announce(
        &mut self,
        outbox: &mut Outbox,
        peers: &mut Peers,
        node: NodeId,
        led: &[(PartitionId, Term)],
    ) {
        let body = proto::Led { partitions: led.iter().map(entry).collect(), ..Default::default() };
        if !led.is_empty() && !peers.send(outbox, node, OutFrame::push(&body)) {
            self.behind.insert(node);
        }
    }

    /// Sends everything that is `led` here to the nodes that missed an announcement and have capacity again.
    pub(crate) fn catch_up(
        &mut self,
        outbox: &mut Outbox,
        peers: &mut Peers,
        led: impl Fn() -> Vec<(PartitionId, Term)>,
    ) {
        for node in self.behind.extract_if(.., |node| peers.has_capacity(*node)).collect::<Vec<_>>() {
            self.announce(outbox, peers, node, &led());
        }
    }
}

/// Tells the reachable nodes that this node does not lead these partitions. It is repeated while they have no leader,
/// because no successor's announcement replaces this node's.
pub(crate) fn announce_resignations(outbox: &mut Outbox, peers: &mut Peers, resigned: &[(PartitionId, Term)]) {
    let frame = OutFrame::push(&proto::Led { resigned: resigned.iter().map(entry).collect(), ..Default::default() });
    for node in peers.reachable().filter(|_| !resigned.is_empty()).collect::<Vec<_>>() {
        peers.send(outbox, node, frame.clone());
    }
}

fn entry((id, term): &(PartitionId, Term)) -> proto::LedPartition {
    proto::LedPartition { topic_id: id.topic.0, partition: id.partition, term: term.0 }
}
