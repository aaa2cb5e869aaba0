//! Elastic clusters: nodes join, drain, leave and die, and replicas move, under the same faults and load as in a fixed
//! cluster. A third of the seeds are elastic.

mod duty;
mod operator;
mod operator_requests;
mod recovery;
mod uneven;

use lockgate_engine::NodeConfig;
use lockgate_engine::node::NodeProfile;

use crate::rng::Rng;
use crate::time::{SECOND, Time};
pub(super) use duty::Duty;
pub(super) use operator_requests::OperatorRequests;
pub(super) use recovery::Incident;

/// Selects the random stream. The value keeps the regression seeds that predate elastic clusters fixed.
const STREAM: u64 = 0x656c_6100_2234_6000;
/// The fewest nodes with both roles and no cap: three replicas fit after one of them is gone.
const FULL_NODES_MIN: usize = 4;

/// The scenario that an elastic cluster must survive besides the usual faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scenario {
    /// It starts with a sole founder.
    SoleFounder,
    /// It starts as a standalone node.
    Standalone,
    /// It shrinks as far as the operator likes, to one replica and one controller.
    Reshaping,
    /// One disk may be damaged or lost, as in a fixed cluster.
    Damage,
    /// One node fails permanently, and the cluster replaces it.
    Death,
    /// Two nodes are lost at once, and the operator recovers the rest.
    Disaster,
}

/// The elastic part of a plan.
#[derive(Clone, Debug)]
pub(super) struct Elasticity {
    pub(super) scenario: Scenario,
    /// The first nodes are the founders, and the others spares.
    pub(super) founders: usize,
    /// The first nodes have both roles and no cap.
    full_nodes: usize,
    /// The mean time between the operator's changes.
    change_every: Time,
    uneven: Option<uneven::Uneven>,
    rng: Rng,
}

impl Scenario {
    /// For the run's summary.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SoleFounder => "clusters from a sole founder",
            Self::Standalone => "clusters from a standalone node",
            Self::Reshaping | Self::Damage | Self::Death | Self::Disaster => "elastic clusters",
        }
    }

    /// Whether no disk loses data, so that a single replica is safe.
    pub(super) fn keeps_every_disk(self) -> bool {
        matches!(self, Self::SoleFounder | Self::Standalone | Self::Reshaping)
    }
}

impl Elasticity {
    /// `fixed`: the size that the cluster would have otherwise.
    pub(super) fn draw(seed: u64, fixed: usize) -> Option<Self> {
        use Scenario::*;
        let mut rng = Rng::new(seed ^ STREAM);
        let scenario = *[SoleFounder, Standalone, Reshaping, Damage, Death, Disaster].get(rng.below(18) as usize)?;
        Some(Self {
            scenario,
            founders: if matches!(scenario, SoleFounder | Standalone) { 1 } else { fixed },
            full_nodes: fixed.max(FULL_NODES_MIN),
            change_every: *rng.pick(&[SECOND / 2, SECOND, 3 * SECOND]),
            uneven: uneven::Uneven::draw(seed),
            rng,
        })
    }

    /// Adds the spares to a fixed cluster's nodes, and gives all of them their profiles and placement settings.
    pub(super) fn extend(
        &mut self,
        nodes: &mut Vec<NodeConfig>,
        mut draw_node: impl FnMut(u32, &mut Rng) -> NodeConfig,
    ) {
        let rng = &mut self.rng;
        for id in nodes.len() + 1..=self.full_nodes + rng.within(1..=2) as usize {
            let NodeConfig { journal, limits, .. } = nodes[0].clone();
            nodes.push(NodeConfig { journal, limits, ..draw_node(id as u32, rng) });
        }
        let mut limits = nodes[0].limits.cluster;
        if self.scenario == Scenario::Death || rng.coin() {
            limits.replace_after_ms = rng.within(2_000..=10_000);
        }
        limits.max_moves_per_node = *rng.pick(&[1, 2, 8]);
        limits.move_bytes_per_second = *rng.pick(&[1 << 20, 64 << 20]);
        let zones = *rng.pick(&[0, 0, 2, 3]);
        for (index, node) in nodes.iter_mut().enumerate() {
            node.limits.cluster = limits;
            let peers = node.peers.as_mut().expect("it is drawn as a member");
            peers.nodes.retain(|id, _| index < self.founders && id.0 as usize <= self.founders);
            peers.zone = index.checked_rem(zones).map(|zone| format!("zone-{zone}")).unwrap_or_default();
            let is_limited = index >= self.full_nodes;
            let role = if is_limited { rng.below(6) } else { u64::MAX };
            peers.member.profile = NodeProfile {
                peer_address: format!("n{}:7401", node.node),
                lacks_broker_role: role == 0,
                lacks_controller_role: (1..=3).contains(&role),
                weight: *rng.pick(&[0, 0, 50, 300]),
                max_replicas: if is_limited && rng.coin() { rng.within(1..=6) as u32 } else { 0 },
                ..NodeProfile::default()
            };
            self.uneven.iter_mut().for_each(|uneven| uneven.add_node(&mut peers.member.profile, is_limited));
        }
    }
}
