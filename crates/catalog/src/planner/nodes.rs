//! The nodes as placement sees them: standing, zone, weight and load, in a table that is addressed by position.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use lockgate_wire::{NodeId, Uid};

use super::Observations;
use super::space::Space;
use crate::limits::MAX_NODE_ID;
use crate::load::Load;
use crate::movement::MoveReason;
use crate::node::{NodeIntent, NodeState};
use crate::{ClusterView, NodeView};

/// Two nodes are balanced while their loads per weight differ by no more than this, or by one replica.
const TOLERANCE_PERCENT: u64 = 5;

/// The fixed-point scale of loads per weight.
const SCALE: u64 = 1 << 32;

pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The position of the first node of its zone. A node without a zone is a zone of its own.
    pub(crate) zone: usize,
    pub(crate) has_zone: bool,
    pub(crate) is_running: bool,
    /// Eligible, if it is not full. Only serving nodes take part in balancing.
    pub(crate) is_serving: bool,
    /// Why all its replicas have to go.
    pub(crate) eviction: Option<MoveReason>,
    pub(crate) max_replicas: usize,
    /// Includes the changes planned so far.
    pub(crate) load: Load,
    /// Moves to or from it that count for pacing.
    pub(crate) moves: usize,
    /// Replicas that are to leave it, in moves that cannot complete. They keep their places.
    pub(crate) stuck: usize,
    pub(super) space: Space,
    pub(super) is_private: bool,
    weight: u64,
    /// `SCALE` divided by the weight.
    unit: u64,
}

impl Node {
    /// Whether it may get replicas and preferred leaders.
    pub(crate) fn is_eligible(&self) -> bool {
        self.is_serving && self.load.replicas + self.stuck < self.max_replicas
    }

    /// An amount divided by its weight, on the scale of [`Self::cost`].
    pub(super) fn per_weight(&self, amount: f64) -> f64 {
        amount * self.unit as f64
    }

    /// What its `count`th replica or leader adds to the sum of count² / weight over all nodes. Balancing only ever
    /// lowers that sum, so it cannot oscillate.
    pub(crate) fn cost(&self, count: usize) -> u64 {
        (2 * count as u64).saturating_sub(1) * self.unit
    }
}

/// Whether it is worth giving up something at one [cost](Node::cost) and adding it at another.
///
/// This compares two nodes and no average, so a balanced cluster stays balanced while some of its nodes are down.
pub(crate) fn is_worthwhile(saved: u64, added: u64) -> bool {
    saved * 100 > added * (100 + TOLERANCE_PERCENT)
}

/// In the order of their ids.
pub(crate) struct Nodes {
    all: Vec<Node>,
    /// By node id.
    positions: Vec<usize>,
}

impl Deref for Nodes {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.all
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.all
    }
}

impl Nodes {
    pub(crate) fn new(view: &ClusterView, observations: &Observations) -> Self {
        let (mut all, mut positions, mut zones) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (at, (&id, known)) in view.nodes.iter().enumerate() {
            let (has_zone, weight) = (!known.zone.is_empty(), u64::from(known.weight()));
            let eviction = if !known.is_running() && observations.expired.contains(&id) {
                Some(MoveReason::NodeFailure)
            } else {
                (!known.is_lasting_broker()).then_some(MoveReason::NodeRemoval)
            };
            let capacity = observations.capacities.get(&id).map_or(usize::MAX, |max| view.load(id).held.max(*max));
            all.push(Node {
                id,
                zone: if has_zone { *zones.entry(&known.zone).or_insert(at) } else { at },
                has_zone,
                is_running: known.is_running(),
                is_serving: obstacles(known).next().is_none() && !observations.impaired.contains_key(&id),
                eviction,
                max_replicas: max_replicas(known).min(capacity),
                load: view.load(id),
                moves: 0,
                stuck: 0,
                space: Space::new(observations.usage.disks.get(&id).copied().unwrap_or_default()),
                is_private: known.is_private,
                weight,
                unit: SCALE / weight,
            });
            if id.0 <= MAX_NODE_ID {
                positions.resize(id.0 as usize + 1, at);
            }
        }
        Self { all, positions }
    }

    /// The position of a member of the cluster.
    pub(crate) fn position(&self, node: NodeId) -> usize {
        let search = || self.all.partition_point(|other| other.id < node);
        self.positions.get(node.0 as usize).copied().unwrap_or_else(search)
    }

    pub(super) fn eligible(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|at| self[*at].is_eligible())
    }

    /// How many of these nodes are in a zone.
    pub(crate) fn crowd(&self, members: impl IntoIterator<Item = usize>, zone: usize) -> usize {
        members.into_iter().filter(|member| self[*member].zone == zone).count()
    }

    /// Whether one placement can be spread over zones better than another.
    pub(super) fn zones_matter(&self) -> bool {
        let zones = self.iter().enumerate().filter(|(at, node)| node.zone == *at).count();
        1 < zones && zones < self.len()
    }

    /// Whether no serving node has too many replicas or leaders, compared with an eligible one.
    pub(super) fn is_even(&self, count: fn(&Load) -> usize) -> bool {
        let saved = self.iter().filter(|node| node.is_serving).map(|node| node.cost(count(&node.load))).max();
        let added = self.eligible().map(|at| self[at].cost(count(&self[at].load) + 1)).min();
        saved.zip(added).is_none_or(|(saved, added)| !is_worthwhile(saved, added))
    }

    /// The share of the serving nodes once they have taken over the evicted replicas.
    pub(super) fn share(&self, partitions: usize) -> Share {
        let shared = self.iter().filter(|node| node.is_serving || node.eviction.is_some());
        let mut serving: Vec<&Node> = self.iter().filter(|node| node.is_serving).collect();
        let mut share = Share {
            replicas: shared.map(|node| node.load.replicas as u64).sum(),
            weight: serving.iter().map(|node| node.weight).sum(),
        };
        // What a node cannot hold is shared among the others.
        let capacity = |node: &Node| node.max_replicas.min(partitions) as u64;
        serving.sort_by_key(|node| capacity(node) * node.unit);
        for node in serving {
            if capacity(node) * share.weight < share.replicas * node.weight {
                share = Share { replicas: share.replicas - capacity(node), weight: share.weight - node.weight };
            }
        }
        share
    }
}

/// Replicas per weight in a perfectly even cluster.
#[derive(Clone, Copy)]
pub(super) struct Share {
    replicas: u64,
    weight: u64,
}

impl Share {
    /// Whether the node is still within its share with one more replica.
    pub(super) fn can_take(self, node: &Node) -> bool {
        (node.load.replicas as u64 + 1) * self.weight <= self.replicas * node.weight
    }

    /// Whether the node still has its share with one replica less.
    pub(super) fn can_give(self, node: &Node) -> bool {
        (node.load.replicas as u64).saturating_sub(1) * self.weight >= self.replicas * node.weight
    }
}

pub(super) fn max_replicas(node: &NodeView) -> usize {
    if node.profile.max_replicas == 0 { usize::MAX } else { node.profile.max_replicas as usize }
}

/// What the catalog records against giving the node replicas.
pub(super) fn obstacles(node: &NodeView) -> impl Iterator<Item = &'static str> {
    let state = match node.membership.state() {
        NodeState::Live => None,
        NodeState::Draining => node.is_stopping().then_some("it is shutting down"),
        NodeState::Left => Some("it has shut down"),
        NodeState::Dead => Some("it sends no heartbeats"),
    };
    let intent = match node.membership.intent() {
        NodeIntent::Serve => None,
        NodeIntent::Drain => Some("it is drained"),
        NodeIntent::Remove => Some("it is being removed"),
    };
    let role = node.profile.lacks_broker_role.then_some("it does not have the broker role");
    let disk = (node.disk == Uid::default()).then_some("it has not registered a data directory");
    [state, intent, role, disk].into_iter().flatten()
}
