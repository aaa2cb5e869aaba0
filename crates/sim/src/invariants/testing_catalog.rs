//! Hand-made assignments and catalogs for the tests of the placement invariants.

use lockgate_catalog::{Assignment, ReplicaPlacement};
use lockgate_wire::{Generation, GroupId, NodeId, PartitionId, ReplicaId};

/// An assignment of group 1 with these nodes and replica ids.
pub(super) fn assignment(replicas: &[(u32, u64)]) -> Assignment {
    let placed = |&(node, replica)| ReplicaPlacement { node: NodeId(node), replica: ReplicaId(replica) };
    Assignment {
        partition: PartitionId::default(),
        group: GroupId(1),
        generation: Generation(1),
        replicas: replicas.iter().map(placed).collect(),
        founders: Vec::new(),
        first_leader: NodeId(0),
        joining: None,
        preferred_leader: NodeId(replicas[0].0),
        movement: None,
        recovery: None,
        pinned_until: None,
        manual: None,
    }
}
