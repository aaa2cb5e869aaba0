//! Placement as a pure function: from a view and what the controller observes, to the next steps for partitions.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, PartitionId};

use crate::ClusterView;
use crate::change::PartitionChange;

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
pub fn plan(_view: &ClusterView, _policy: &Policy, _observations: &Observations) -> Plan {
    Plan::default()
}

/// Why a node that holds this many replicas gets no more. Empty: it is eligible.
pub fn ineligibility(_view: &ClusterView, _observations: &Observations, _node: NodeId, _holds: usize) -> Vec<String> {
    Vec::new()
}
