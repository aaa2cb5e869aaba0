//! The start of the final shutdown in a cluster of five nodes: an exclusive queue loses most of its replicas.
//!
//! Such a queue has three replicas only if its connection's node takes none, so that node is drained first.

use lockgate_catalog::NodeView;
use lockgate_wire::NodeId;
use lockgate_wire::proto::NodeIntent;

use super::Cluster;
use crate::history::ClientNo;
use crate::oracle::exclusive_queue_holder;
use crate::time::{SECOND, Time};

/// The catalog keeps its majority without two of them.
const NODES: usize = 5;
/// The shutdown goes on after this long, since a quota may refuse the queue.
const BOUND: Time = 20 * SECOND;

/// What the outage waits for.
#[derive(Clone, Copy)]
enum Step {
    Drain,
    Declaration,
    Stop([usize; 2]),
}

/// See the module.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    owner: NodeId,
    step: Step,
    until: Time,
}

impl Outage {
    /// `None` for other clusters. Backups would change the replicas that still run, which are compared afterwards.
    pub(super) fn start(cluster: &mut Cluster) -> Option<Self> {
        if cluster.plan.elastic.is_some() || cluster.store.is_some() || cluster.machines.len() != NODES {
            return None;
        }
        let owner = NodeId((cluster.seed % NODES as u64) as u32 + 1);
        cluster.change_node(owner, NodeIntent::Drain);
        Some(Self { owner, step: Step::Drain, until: cluster.now + BOUND })
    }

    /// `None` once it is over.
    pub(super) fn advance(self, cluster: &mut Cluster) -> Option<Self> {
        let step = match self.step {
            Step::Drain if cluster.catalog.nodes.get(&self.owner).is_some_and(NodeView::is_drained) => {
                let client = cluster.clients.len() as ClientNo;
                cluster.board.pinned_nodes.insert(client, self.owner);
                cluster.add_client(exclusive_queue_holder(client));
                Step::Declaration
            }
            Step::Declaration => majority_of_queue(cluster).map_or(self.step, |nodes| {
                cluster.faults.count("exclusive queue outages");
                nodes.into_iter().for_each(|node| cluster.stop(node));
                Step::Stop(nodes)
            }),
            Step::Stop(nodes) if !nodes.iter().any(|node| is_running(cluster, *node)) => return None,
            step => step,
        };
        (cluster.now < self.until).then_some(Self { step, ..self })
    }
}

/// By the catalog, which notices a stop some time later.
fn is_running(cluster: &Cluster, machine: usize) -> bool {
    cluster.catalog.nodes.get(&NodeId(machine as u32 + 1)).is_some_and(NodeView::is_running)
}

/// Two machines of an exclusive queue that has three replicas.
fn majority_of_queue(cluster: &Cluster) -> Option<[usize; 2]> {
    let queue = cluster.catalog.topics().find(|topic| topic.owner().is_some())?;
    let [first, second, _] = queue.partitions.first()?.replicas[..] else { return None };
    Some([first, second].map(|placed| placed.node.0 as usize - 1))
}
