//! The description of a partition whose leader did not provide one.

use lockgate_catalog::view::ClusterView;
use lockgate_wire::{Error, PartitionId, proto};

/// The description of a partition without a reachable leader. It names the replicas' nodes, where the operator looks next.
pub fn undescribed(view: &ClusterView, id: PartitionId, error: &Error) -> proto::PartitionDescription {
    let assignment = view.assignment(id);
    let placed = assignment.into_iter().flat_map(|assignment| &assignment.replicas);
    proto::PartitionDescription {
        partition: id.partition,
        replica_nodes: placed.map(|placed| placed.node.0).collect(),
        generation: assignment.map_or(0, |one| one.generation.0),
        is_assigned: assignment.is_some_and(|one| one.manual.is_some()),
        target_nodes: assignment.and_then(|one| one.reassignment()).map(|one| one.target.clone()).unwrap_or_default(),
        error: Some(error.to_proto()),
        ..Default::default()
    }
}
