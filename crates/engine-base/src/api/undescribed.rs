//! The description of a partition whose leader did not provide one.

use lockgate_catalog::view::ClusterView;
use lockgate_wire::{Error, PartitionId, proto};

/// The description of a partition without a reachable leader. It names the replicas' nodes, where the operator looks next.
pub fn undescribed(view: &ClusterView, id: PartitionId, error: &Error) -> proto::PartitionDescription {
    let placed = view.assignment(id).into_iter().flat_map(|assignment| &assignment.replicas);
    proto::PartitionDescription {
        partition: id.partition,
        replica_nodes: placed.map(|placed| placed.node.0).collect(),
        is_assigned: view.assignment(id).is_some_and(|one| one.manual.is_some()),
        target_nodes: view
            .assignment(id)
            .and_then(|one| one.reassignment())
            .map(|one| one.target.clone())
            .unwrap_or_default(),
        error: Some(error.to_proto()),
        ..Default::default()
    }
}
