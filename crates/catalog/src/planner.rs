//! Placement as a pure function: from a view and what the controller observes, to the next steps for partitions.
//!
//! The passes run in the order of their priority: required moves, reassignments, leader preferences, filling disks,
//! replica counts, sizes, leader traffic and leader counts.
//!
//! No pass undoes what an earlier one needs. Nodes that are down, drained or
//! impaired for a while are left out of balancing, and keep what they have.

mod affinity;
mod constraints;
mod draft;
mod evacuation;
mod index;
mod leaders;
mod manual;
pub(crate) mod nodes;
mod reassignment;
mod repair;
mod replicas;
mod sizes;
mod space;
mod targets;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_wire::{NodeId, PartitionId, WallMs};

use self::draft::Draft;
pub use self::manual::check_move;
use self::nodes::{Node, Nodes};
use crate::ClusterView;
use crate::change::PartitionChange;
use crate::usage::Usage;

/// The most partitions in [`Plan::unplaceable`].
pub const MAX_UNPLACEABLE_LISTED: usize = 100;

/// The operator's settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// Whether replicas and preferred leaders are evened out.
    pub balances: bool,
    /// No move is started.
    pub is_paused: bool,
    /// Moves in flight to or from one node.
    pub max_moves_per_node: usize,
}

/// What the controller knows that is not in the catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observations {
    /// Running nodes that cannot take replicas or leaders now, each with the reason.
    pub impaired: BTreeMap<NodeId, String>,
    /// Nodes that have been down for so long that their replicas are rebuilt elsewhere.
    pub expired: BTreeSet<NodeId>,
    /// How many replicas each node has memory for. A node that holds more keeps them.
    pub capacities: BTreeMap<NodeId, usize>,
    /// The partitions whose move waits for the link between their leader and its target.
    pub blocked_moves: BTreeMap<PartitionId, FaultyLink>,
    /// Sizes, traffic and disk space.
    pub usage: Arc<Usage>,
    /// [`Plan::has_uneven_sizes`] has lasted long enough to act on it.
    pub evens_sizes: bool,
    /// [`Plan::has_uneven_traffic`] has.
    pub evens_traffic: bool,
    /// The approximate time, for the expiry of pins.
    pub time: WallMs,
}

/// A link over which a move cannot complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FaultyLink {
    /// The node of the partition's leader.
    pub leader: NodeId,
    /// The node of the new replica.
    pub target: NodeId,
    /// Otherwise it is too slow for a leader lease, and a new voter behind it could cost the partition its lease.
    pub is_cut: bool,
}

/// The next steps, and the state of placement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// One per partition at most. Empty for a settled cluster.
    pub changes: Vec<PartitionChange>,
    /// The first partitions that need a move which cannot be made, each with the reason and the remedy.
    pub unplaceable: Vec<(PartitionId, String)>,
    /// How many there are in all.
    pub unplaceable_count: usize,
    /// Partitions with fewer established replicas on running nodes than their replication factor.
    pub under_replicated: usize,
    /// Moves in flight, without those that this plan starts.
    pub moves_in_flight: usize,
    /// Whether a move is due, even if pacing or a pause holds it back.
    pub has_work: bool,
    /// Whether a move would even out the stored bytes.
    pub has_uneven_sizes: bool,
    /// Whether another preferred leader would even out the traffic.
    pub has_uneven_traffic: bool,
}

/// Plans the next steps.
pub fn plan(view: &ClusterView, policy: &Policy, observations: &Observations) -> Plan {
    let nodes = Nodes::new(view, observations);
    let usage = &observations.usage;
    let balances = policy.balances && !usage.is_partial;
    let evens = |nodes: &Nodes, count| balances && !nodes.is_even(count);
    let is_sound = |node: &Node| node.is_running && node.eviction.is_none() && node.load.held <= node.max_replicas;
    let may_need_repair = view.has_unsettled_partitions()
        || nodes.zones_matter()
        || view.topics().any(|topic| topic.config.has_constraints())
        || !nodes.iter().all(|node| node.load.held == 0 || is_sound(node));
    let is_measured = policy.balances && (usage.is_partial || !usage.partitions.is_empty());
    if !may_need_repair && !is_measured && !evens(&nodes, |load| load.replicas) && !evens(&nodes, |load| load.leaders) {
        return Plan::default();
    }
    let share = nodes.share(view.partition_count());
    // While a node restarts, the others carry its traffic and its sizes may be unknown.
    let evens_load = balances
        && is_measured
        && nodes.iter().all(|node| node.is_running || node.eviction.is_some() || node.load.held == 0);
    let mut draft = Draft::new(view, *policy, nodes, observations);
    draft.plan.has_work = policy.balances && usage.is_partial;
    // These moves change the loads, so balancing waits until all of them have started.
    let mut is_waiting = repair::plan(&mut draft, share);
    is_waiting |= reassignment::plan(&mut draft);
    is_waiting |= affinity::plan(&mut draft);
    is_waiting |= balances && evacuation::plan(&mut draft);
    if !is_waiting && evens(&draft.nodes, |load| load.replicas) {
        replicas::balance(&mut draft, share);
    }
    if evens_load && !draft.plan.has_work {
        sizes::balance(&mut draft, observations.evens_sizes);
    }
    if evens_load {
        traffic::balance(&mut draft, observations.evens_traffic);
    }
    if evens(&draft.nodes, |load| load.leaders) {
        leaders::balance(&mut draft);
    }
    draft.plan
}

/// Why a node that holds this many replicas gets no more. Empty: it is eligible.
pub fn ineligibility(view: &ClusterView, observations: &Observations, node: NodeId, holds: usize) -> Vec<String> {
    let Some(known) = view.nodes.get(&node) else { return vec!["it is not a member of the cluster".into()] };
    let max = nodes::max_replicas(known);
    let is_full = (holds >= max).then(|| format!("it holds {holds} replicas, and node.max_replicas is {max}"));
    let capacity = observations.capacities.get(&node).filter(|capacity| holds >= **capacity);
    let is_full = is_full.or(capacity.map(|capacity| format!("its memory allows only {capacity} replicas")));
    let impaired = observations.impaired.get(&node).cloned();
    nodes::obstacles(known).map(String::from).chain(impaired).chain(is_full).collect()
}
