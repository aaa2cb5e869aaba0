//! Placement as a pure function: from a view and what the controller observes, to the next steps for partitions.
//!
//! Required moves come first, then replicas are balanced, then preferred leaders. Nodes that are down, drained or
//! impaired for a while are left out of balancing, and keep what they have.

mod draft;
mod index;
mod leaders;
pub(crate) mod nodes;
mod repair;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, PartitionId};

use self::draft::Draft;
use self::nodes::{Node, Nodes};
use crate::ClusterView;
use crate::change::PartitionChange;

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
}

/// Plans the next steps.
pub fn plan(view: &ClusterView, policy: &Policy, observations: &Observations) -> Plan {
    let nodes = Nodes::new(view, observations);
    let evens = |nodes: &Nodes, count| policy.balances && !nodes.is_even(count);
    let is_sound = |node: &Node| node.is_running && node.eviction.is_none() && node.load.held <= node.max_replicas;
    let may_need_repair = view.loads.unsettled > 0
        || nodes.zones_matter()
        || !nodes.iter().all(|node| node.load.held == 0 || is_sound(node));
    if !may_need_repair && !evens(&nodes, |load| load.replicas) && !evens(&nodes, |load| load.leaders) {
        return Plan::default();
    }
    let share = nodes.share(view.partition_count());
    let mut draft = Draft::new(view, *policy, nodes);
    // Required moves change the loads, so balancing waits until all of them have started.
    let is_repair_waiting = repair::plan(&mut draft, share);
    if !is_repair_waiting && evens(&draft.nodes, |load| load.replicas) {
        replicas::balance(&mut draft, share);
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
    let impaired = observations.impaired.get(&node).cloned();
    nodes::obstacles(known).map(String::from).chain(impaired).chain(is_full).collect()
}
