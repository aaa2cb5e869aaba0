//! AlterPartitionReassignments and ListPartitionReassignments.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsResponse, BrokerId, ListPartitionReassignmentsResponse};
use lockgate_catalog::access::Action;
use lockgate_catalog::manual::{Reassignment, check_nodes};
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::{Assignment, ClusterView, TopicView};
use lockgate_wire::proto::AssignAction;
use lockgate_wire::{NodeId, TopicId, proto};

use super::{admit, failure, nodes};
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, confirmed, message};
use crate::handlers::offsets_topic::check_writable;
use crate::handlers::operations::{Authorized, check_not_denied};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::{Body, encode, topic_name};
use crate::topics;

/// A partition's number and its brokers. Without brokers, its reassignment is cancelled.
type Target = (i32, Option<Vec<i32>>);

/// Kafka ends a cancelled reassignment at once, so one that only has to drop its new replica does not count.
fn in_progress(assignment: &Assignment) -> Option<&Reassignment> {
    let is_undone = assignment.movement.is_some_and(|movement| movement.reason() == MoveReason::Cancelled);
    assignment.reassignment().filter(|one| !(one.is_cancelled && is_undone && assignment.ends_on(&one.target)))
}

fn check(
    view: &ClusterView,
    topic: &TopicView,
    (index, brokers): &Target,
    may_resize: bool,
) -> Outcome<proto::ReplicaNodes> {
    let missing = || Failure::new(Code::UnknownTopicOrPartition, format!("{} has no partition {index}", topic.name));
    let current = usize::try_from(*index).ok().and_then(|at| topic.partitions.get(at)).ok_or_else(missing)?;
    let partition = current.partition.partition;
    let Some(brokers) = brokers else {
        let idle =
            || Failure::new(Code::NoReassignmentInProgress, format!("partition {index} is not being reassigned"));
        return in_progress(current).map(|_| proto::ReplicaNodes { partition, nodes: Vec::new() }).ok_or_else(idle);
    };
    let chosen = nodes(view, partition, brokers)?;
    let count = current.reassignment().map_or(current.target().count(), |one| one.target.len());
    if !may_resize && count != brokers.len() {
        let message = format!("the request would change the replication factor from {count} to {}", brokers.len());
        return Err(Failure::new(Code::InvalidReplicationFactor, message));
    }
    check_nodes(view, &topic.config, Some(current), &chosen).map_err(failure)?;
    Ok(chosen)
}

/// The outcome for each target. A topic's valid targets share a log entry.
async fn alter_topic(cx: &Cx, name: &str, targets: &[Target], may_resize: bool) -> Outcome<Vec<Outcome<()>>> {
    check_writable(name)?;
    let found = topics::look_up(cx, name).await.map_err(Failure::of_existing)?;
    let view = cx.view();
    let deleted = || Failure::new(Code::UnknownTopicOrPartition, format!("topic {name} was deleted"));
    let topic = view.topic(TopicId(found.topic_id)).ok_or_else(deleted)?;
    let mut checked = Vec::from_iter(targets.iter().map(|target| check(&view, topic, target, may_resize)));
    for action in [AssignAction::Set, AssignAction::Cancel] {
        let is_selected = |one: &proto::ReplicaNodes| one.nodes.is_empty() == (action == AssignAction::Cancel);
        let partitions = Vec::from_iter(checked.iter().flatten().filter(|one| is_selected(one)).cloned());
        // A standalone broker has no assignments, and the only valid target is the broker itself.
        if partitions.is_empty() || (view.founders.is_empty() && view.nodes.len() <= 1) {
            continue;
        }
        let request = proto::AssignReplicas { topic: found.name.clone(), action: action.into(), partitions };
        let sent = principals::submit::<_, proto::AssignReplicasOk>(cx, &request, principals::retry_deadline(cx)).await;
        if let Err(rejection) = sent.map_err(failure) {
            let selected = checked.iter_mut().filter(|one| one.as_ref().is_ok_and(is_selected));
            selected.for_each(|one| *one = Err(rejection.clone()));
        }
    }
    Ok(checked.into_iter().map(|one| one.map(drop)).collect())
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let _timeout_ms = request.i32()?;
    let may_resize = request.version == 0 || request.bool()?;
    let requested = request.topics(|partition| partition.nullable_array(Reader::i32))?;
    let admitted = admit(cx, "`lockgate cluster assign TOPIC PARTITION --nodes 1,2,3`").await;
    let mut response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize)
        .with_error_code(code(&admitted))
        .with_error_message(message(&admitted));
    for (name, targets) in requested.into_iter().filter(|_| admitted.is_ok()) {
        let outcomes = alter_topic(cx, &name, &targets, may_resize).await;
        let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); targets.len()]);
        let partitions = targets.iter().zip(outcomes).map(|((index, _), outcome)| {
            let partition = ReassignablePartitionResponse::default().with_partition_index(*index);
            partition.with_error_code(code(&outcome)).with_error_message(message(&outcome))
        });
        let topic = ReassignableTopicResponse::default().with_name(topic_name(name));
        response.responses.push(topic.with_partitions(partitions.collect()));
    }
    encode(&response, request.version)
}

/// As in Kafka, the lists describe the whole reassignment, and do not shrink with its steps.
fn describe(assignment: &Assignment) -> Option<OngoingPartitionReassignment> {
    let Reassignment { target, before, is_cancelled, .. } = in_progress(assignment)?;
    let holds = |node: &u32| assignment.replica_on(NodeId(*node)).is_some();
    let is_added = |node: &u32| if *is_cancelled { !holds(node) } else { !before.contains(node) || !holds(node) };
    let others = assignment.replicas.iter().map(|placed| &placed.node.0).filter(|node| !before.contains(node));
    let removing = Vec::from_iter(before.iter().chain(others).filter(|node| !target.contains(node)));
    let id = |node: &u32| BrokerId(node.cast_signed());
    let described = OngoingPartitionReassignment::default()
        .with_partition_index(assignment.partition.partition.cast_signed())
        .with_replicas(target.iter().chain(removing.iter().copied()).map(id).collect())
        .with_adding_replicas(target.iter().filter(|node| is_added(node)).map(id).collect())
        .with_removing_replicas(removing.into_iter().map(id).collect());
    Some(described)
}

/// The reassignments of the topics that the login may see. `None` requests all.
async fn find(cx: &Cx, requested: Option<BTreeMap<String, BTreeSet<i32>>>) -> Outcome<Vec<OngoingTopicReassignment>> {
    let _: proto::WhoAmIOk = cx.call(proto::WhoAmI {}).await.and_then(confirmed).map_err(Failure::of_cluster)?;
    check_not_denied(cx, Action::View).await?;
    let (authorized, namespace) =
        (Authorized::load(cx).await?, topics::namespace(cx).await.map_err(Failure::of_cluster)?);
    let view = cx.view();
    let named: Vec<(&str, &TopicView)> = match &requested {
        Some(all) => {
            all.keys().filter_map(|name| Some((&**name, &**view.topic_by_name(&namespace.full(name))?))).collect()
        }
        None => view.topics().filter_map(|topic| Some((namespace.own(&topic.name)?, &**topic))).collect(),
    };
    let described = named.into_iter().filter_map(|(name, topic)| {
        let mut partitions = Vec::from_iter(topic.partitions.iter().filter_map(|one| describe(one)));
        partitions.retain(|one| requested.as_ref().is_none_or(|all| all[name].contains(&one.partition_index)));
        (!partitions.is_empty() && authorized.may_view(&topic.name))
            .then(|| OngoingTopicReassignment::default().with_name(topic_name(name)).with_partitions(partitions))
    });
    Ok(described.collect())
}

pub(crate) async fn list(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let _timeout_ms = request.i32()?;
    let requested =
        request.nullable_structs(|topic| Ok((topic.string()?, BTreeSet::from_iter(topic.array(Reader::i32)?))))?;
    let outcome = find(cx, requested.map(BTreeMap::from_iter)).await;
    let response = ListPartitionReassignmentsResponse::default().with_error_code(code(&outcome));
    encode(&response.with_error_message(message(&outcome)).with_topics(outcome.unwrap_or_default()), request.version)
}
