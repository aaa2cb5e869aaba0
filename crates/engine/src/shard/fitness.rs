//! Whether this shard's replicas should leave the leadership to others, because of a lasting fault of their node.
//!
//! An unfit node tells its peers, and yields only to fit ones, so nothing moves if all replicas have the same fault.
//! This is weaker than Raft's leadership eligibility: an unfit replica still takes over from a stalled or full one.

use lockgate_catalog::view::{ClusterView, NodeView};
use lockgate_wire::{MonoTime, NodeId, OutFrame, PartitionId, proto};

use crate::cluster::Peers;
use crate::config::limits::PEER_PAUSE_MS_MAX;
use crate::runtime::{Env, Outbox};

const CHECK_MS: u64 = 250;
/// The time in which peers with the same fault report it.
const YIELD_AFTER_MS: u64 = 750;
/// How long a report lasts. After a shared fault, the first node to recover must not attract all leaderships.
const REPORT_MS: u64 = 5 * PEER_PAUSE_MS_MAX;
/// How long a private broker may be without any gateway. A link that was reset is back sooner.
const NO_GATEWAY_MS: u64 = 250;
/// How long a gateway's shutdown or death may take to reach the view, beyond `cluster.node_timeout`.
const VIEW_DELAY_MS: u64 = 3_000;

/// See the module.
#[derive(Default)]
pub(super) struct Fitness {
    next_check: MonoTime,
    unfit_since: Option<MonoTime>,
    /// A transfer needs a fully written log, and expires before a slow write ends. So these partitions renew theirs in
    /// every round, before they can propose more.
    pub(super) yielding: Vec<PartitionId>,
}

impl Fitness {
    /// Returns whether to yield the leaderships now. Pings to peers cause rounds often enough for the checks.
    pub(super) fn check(&mut self, env: &Env, outbox: &mut Outbox, peers: &mut Peers, is_disk_slow: bool) -> bool {
        let now = env.now.mono;
        if now < self.next_check {
            return false;
        }
        self.yielding.clear();
        let is_unfit = is_disk_slow || (env.node.is_private() && lacks_gateway(env, &env.view, peers));
        (self.next_check, self.unfit_since) =
            (now.plus_ms(CHECK_MS), is_unfit.then(|| self.unfit_since.unwrap_or(now)));
        for node in peers.reachable().filter(|_| is_unfit).collect::<Vec<_>>() {
            peers.send(outbox, node, OutFrame::push(&proto::Led { is_unfit, ..Default::default() }));
        }
        self.unfit_since.is_some_and(|since| now.ms_since(since) >= YIELD_AFTER_MS)
    }
}

/// Records a peer's report that it is unfit.
pub(super) fn reported(env: &mut Env, peer: NodeId) {
    let now = env.now.mono;
    env.unfit_peers.retain(|_, until| now < *until);
    env.unfit_peers.insert(peer, now.plus_ms(REPORT_MS));
}

/// Whether a gateway's clients cannot reach this node. If it reaches no gateway, their states are not trusted: it may
/// be the controller that has declared them dead.
fn lacks_gateway(env: &Env, view: &ClusterView, peers: &Peers) -> bool {
    let unreachable_ms = |node: &NodeId| {
        peers.status(*node).and_then(|status| status.unreachable).map_or(0, |lost| env.now.mono.ms_since(lost.since))
    };
    let is_cut = |(node, known): (&NodeId, &NodeView)| {
        known.is_running() && unreachable_ms(node) >= env.node.limits.cluster.node_timeout_ms + VIEW_DELAY_MS
    };
    let mut gateways = view.nodes.iter().filter(|(_, known)| !known.is_private);
    gateways.clone().map(|(node, _)| unreachable_ms(node)).min() >= Some(NO_GATEWAY_MS) || gateways.any(is_cut)
}
