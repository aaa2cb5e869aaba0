//! The operator's assignments of partitions to nodes, and elections of preferred leaders.

use std::collections::BTreeSet;

use lockgate_catalog::change::{ClusterChange, PartitionChange, Step};
use lockgate_catalog::limits::MAX_PARTITION_CHANGES;
use lockgate_catalog::manual::{AssignmentChange, check_nodes};
use lockgate_catalog::view::{Assignment, ClusterView};
use lockgate_engine_base::admission::find_topic;
use lockgate_engine_base::api::Response;
use lockgate_wire::proto::{AssignAction, ReplicaNodes};
use lockgate_wire::{Error, NodeId, PartitionId, proto};

use super::operations::{Planned, find_partition, invalid};

pub(super) fn assign(
    view: &ClusterView,
    leader_of: impl Fn(PartitionId) -> Option<NodeId>,
    request: &proto::AssignReplicas,
) -> Planned {
    let action = AssignAction::try_from(request.action)
        .map_err(|_| invalid(format!("unknown assignment action {}; expected 0 to 3", request.action)))?;
    let mut selected = select(view, request, action)?;
    if action == AssignAction::Elect {
        selected.retain(|one| leader_of(one.partition) != Some(one.preferred_leader));
        selected.truncate(MAX_PARTITION_CHANGES);
        let steps = selected.iter().map(|one| PartitionChange::new(one, Step::Prefer(one.preferred_leader.0)));
        return Ok(planned(selected.len(), ClusterChange::of_partitions(steps)));
    }
    let topic = find_topic(view, &request.topic)?;
    if topic.is_system() || topic.owner().is_some() {
        return Err(invalid(format!("the cluster places {} itself; choose another topic", topic.name)));
    }
    let partitions: Vec<ReplicaNodes> = if action == AssignAction::Set {
        if request.partitions.is_empty() {
            return Err(invalid("the request names no partition; give at least one, with its nodes".into()));
        }
        for (current, chosen) in selected.iter().zip(&request.partitions) {
            check_nodes(view, &topic.config, Some(current), chosen)?;
        }
        request.partitions.clone()
    } else {
        selected.retain(|one| match action {
            AssignAction::Cancel => one.reassignment().is_some(),
            _ => one.manual.is_some() || one.pinned_until.is_some(),
        });
        selected.iter().map(|one| ReplicaNodes { partition: one.partition.partition, nodes: Vec::new() }).collect()
    };
    let count = partitions.len();
    Ok(planned(
        count,
        ClusterChange::Assign(AssignmentChange { topic: topic.id.0, action: request.action, partitions }),
    ))
}

fn planned(count: usize, change: ClusterChange) -> (Option<ClusterChange>, Response) {
    ((count > 0).then_some(change), proto::AssignReplicasOk { changed: count as u32 }.into())
}

/// The partitions that a request names, in its order.
fn select<'a>(
    view: &'a ClusterView,
    request: &proto::AssignReplicas,
    action: AssignAction,
) -> Result<Vec<&'a Assignment>, Error> {
    if action == AssignAction::Elect && request.topic.is_empty() && request.partitions.is_empty() {
        return Ok(view.assignments().map(|one| &**one).collect());
    }
    if request.partitions.is_empty() {
        return Ok(find_topic(view, &request.topic)?.partitions.iter().map(|one| &**one).collect());
    }
    let mut seen = BTreeSet::new();
    let find = |&ReplicaNodes { partition, .. }: &ReplicaNodes| match seen.insert(partition) {
        true => find_partition(view, &request.topic, partition),
        false => Err(invalid(format!("the request names partition {partition} twice"))),
    };
    request.partitions.iter().map(find).collect()
}
