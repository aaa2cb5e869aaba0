//! Operators' requests about nodes and placement: each is checked against the newest view and becomes one change.

use lockgate_catalog::change::{ClusterChange, IntentChange, PartitionChange, ReplicationChange, StartMove, Step};
use lockgate_catalog::features::{GIVE_UP, RECOVERY_OFFSETS};
use lockgate_catalog::limits::{MAX_PARTITION_CHANGES, MAX_REPLICATION_FACTOR};
use lockgate_catalog::node::NodeIntent;
use lockgate_catalog::placement::check_required;
use lockgate_catalog::planner::{Observations, check_move, ineligibility};
use lockgate_catalog::view::{Assignment, ClusterView, TopicView};
use lockgate_engine_base::admission::find_topic;
use lockgate_engine_base::api::{Response, not_enabled};
use lockgate_engine_base::runtime::Env;
use lockgate_wire::{Error, ErrorKind, NodeId, proto};

use super::liveness::{Leaderless, survivors};
use super::planner::{Planner, policy};

/// The change, if one is needed, and the response for when it is applied.
pub(super) type Planned = Result<(Option<ClusterChange>, Response), Error>;

pub(super) fn change_node(view: &ClusterView, request: proto::ChangeNode) -> Planned {
    let node = NodeId(request.node_id);
    let intent = NodeIntent::try_from(request.intent).map_err(|_| {
        invalid(format!("unknown intent {}; expected serve (0), drain (1) or remove (2)", request.intent))
    })?;
    let is_repeated = intent == NodeIntent::Remove && view.removed_nodes.contains_key(&node);
    if is_repeated && !view.nodes.contains_key(&node) {
        return Ok((None, proto::ChangeNodeOk {}.into()));
    }
    if intent == NodeIntent::Remove && view.lasting_brokers().any(|broker| broker == node) {
        let remaining = view.lasting_brokers().count() - 1;
        let is_resized = |topic: &TopicView| topic.is_system() || topic.owner().is_some();
        let needs = |topic: &TopicView| if is_resized(topic) { 1 } else { topic.max_replicas() as usize };
        if let Some(topic) = view.topics().find(|topic| needs(topic) > remaining) {
            return Err(invalid(format!(
                "node {node} cannot be removed: topic {} needs {} brokers, and {remaining} would remain; add a broker, \
                 or lower the replication factor with `lockgate topic alter NAME --replicas N`",
                topic.name,
                needs(topic)
            )));
        }
        for topic in view.topics().filter(|topic| view.nodes[&node].may_hold(&topic.config)) {
            if let Some(selector) = &topic.config.require
                && view.brokers_for(&topic.config).count() <= needs(topic)
            {
                return Err(invalid(format!(
                    "node {node} cannot be removed: topic {} needs {} brokers that match require = {selector}; add \
                     one first, or change the setting",
                    topic.name,
                    needs(topic)
                )));
            }
        }
    }
    let change = ClusterChange::Intent(IntentChange { node: node.0, intent: request.intent });
    Ok((Some(change), proto::ChangeNodeOk {}.into()))
}

pub(super) fn change_replication(view: &ClusterView, request: &proto::ChangeReplication) -> Planned {
    let topic = find_topic(view, &request.name)?;
    let wanted = request.replication_factor;
    if topic.is_system() {
        return Err(invalid(format!("{} belongs to the system, which sets its replication factor", topic.name)));
    }
    if !(1..=MAX_REPLICATION_FACTOR).contains(&wanted) {
        let error = invalid(format!("{wanted} replicas; allowed: 1 to {MAX_REPLICATION_FACTOR}"));
        return Err(error.with_limit(MAX_REPLICATION_FACTOR.into()));
    }
    let brokers = view.lasting_brokers().count();
    if wanted as usize > brokers && wanted > topic.replication_factor {
        let message =
            format!("{wanted} replicas require as many brokers; the cluster has {brokers}, so add more first");
        return Err(Error::new(ErrorKind::NotSupported, message).with_limit(brokers as u64));
    }
    if wanted > topic.replication_factor {
        check_required(view, &topic.config, wanted)?;
    }
    let change = ClusterChange::Replication(ReplicationChange { topic: topic.id.0, replication_factor: wanted });
    let is_assigned = topic.partitions.iter().any(|one| one.manual.is_some());
    Ok(((wanted != topic.replication_factor || is_assigned).then_some(change), proto::ChangeReplicationOk {}.into()))
}

pub(super) fn move_replica(
    env: &Env,
    view: &ClusterView,
    planner: Option<&Planner>,
    request: &proto::MoveReplica,
) -> Planned {
    let &proto::MoveReplica { ref topic, partition, from_node: from, to_node: to } = request;
    let assignment = find_partition(view, topic, partition)?;
    let is_informed =
        |planner: &&Planner| planner.liveness.has_heard_all(env.now.mono, view) && !planner.usage.current().is_partial;
    let Some(planner) = planner.filter(is_informed) else {
        return Err(Error::new(
            ErrorKind::Recovering,
            "the catalog leader is waiting for the nodes' heartbeats; retry",
        ));
    };
    let seen = planner.with_usage(env, planner.liveness.observations(env, view));
    check_move(view, &policy(env), &seen, assignment.partition, NodeId(from), NodeId(to)).map_err(|reason| {
        invalid(format!("partition {partition} of topic {topic} cannot move from node {from} to node {to}: {reason}"))
    })?;
    let step = Step::Start(StartMove { from, to, reason: proto::MoveReason::Operator.into() });
    Ok((Some(ClusterChange::of_partitions([PartitionChange::new(assignment, step)])), proto::MoveReplicaOk {}.into()))
}

pub(super) fn cancel_moves(view: &ClusterView, request: &proto::CancelMoves) -> Planned {
    let selected: Vec<&Assignment> = match (request.topic.as_str(), request.partition) {
        ("", None) => view.assignments().map(|assignment| &**assignment).collect(),
        (topic, None) => find_topic(view, topic)?.partitions.iter().map(|assignment| &**assignment).collect(),
        (topic, Some(partition)) => vec![find_partition(view, topic, partition)?],
    };
    let copying = selected.into_iter().filter(|assignment| assignment.adding().is_some()).take(MAX_PARTITION_CHANGES);
    let changes: Vec<_> = copying.map(|assignment| PartitionChange::new(assignment, Step::Cancel(()))).collect();
    let response = proto::CancelMovesOk { cancelled: changes.len() as u32 };
    Ok(((!changes.is_empty()).then(|| ClusterChange::of_partitions(changes)), response.into()))
}

pub(super) fn recover_partition(
    view: &ClusterView,
    (reports, seen): (&Leaderless, &Observations),
    request: &proto::RecoverPartition,
) -> Planned {
    let assignment = find_partition(view, &request.topic, request.partition)?;
    let name = format!("partition {} of topic {}", request.partition, request.topic);
    if assignment.generation.0 != request.generation {
        let message =
            format!("{name} has generation {}, not {}; check it again", assignment.generation, request.generation);
        return Err(Error::new(ErrorKind::VersionMismatch, message));
    }
    let Some(survivors) = survivors(view, reports, assignment) else {
        return Err(invalid(format!(
            "{name} is not stalled: it has a leader, or enough running replicas to elect one"
        )));
    };
    let chosen = survivors.iter().find(|survivor| survivor.node_id == request.node_id);
    let step = match (request.give_up, survivors.first()) {
        (true, None) => Step::GiveUp(empty_replica_node(view, seen, assignment, &name)?.0),
        (true, Some(proto::Survivor { node_id, .. })) => {
            return Err(invalid(format!("node {node_id} has an intact replica of {name}; recover it from there")));
        }
        _ if chosen.is_some() => Step::Recover(request.node_id),
        _ => {
            let node = request.node_id;
            return Err(invalid(format!("node {node} has no intact replica of {name}; see `lockgate cluster status`")));
        }
    };
    let mut change = PartitionChange::new(assignment, step);
    change.high_watermark = chosen.filter(|_| view.has_features(RECOVERY_OFFSETS)).map(|chosen| chosen.high_watermark);
    Ok((Some(ClusterChange::of_partitions([change])), proto::RecoverPartitionOk {}.into()))
}

/// The broker on which a partition that is given up restarts.
fn empty_replica_node(view: &ClusterView, seen: &Observations, lost: &Assignment, name: &str) -> Result<NodeId, Error> {
    if !view.has_features(GIVE_UP) {
        return Err(not_enabled(GIVE_UP, ErrorKind::NotSupported));
    }
    let is_eligible = |node: &NodeId| ineligibility(view, seen, *node, view.load(*node).held).is_empty();
    let rank = |node: &NodeId| (lost.replica_on(*node).is_some(), view.load(*node).held);
    let brokers = view.topic(lost.partition.topic).into_iter().flat_map(|topic| view.brokers_for(&topic.config));
    brokers.filter(is_eligible).min_by_key(rank).ok_or_else(|| {
        invalid(format!(
            "no broker can take {name} (see `lockgate cluster status`); add one that it may use, or delete the topic"
        ))
    })
}

pub(super) fn find_partition<'a>(view: &'a ClusterView, topic: &str, partition: u32) -> Result<&'a Assignment, Error> {
    let topic = find_topic(view, topic)?;
    topic.partitions.get(partition as usize).map(|assignment| &**assignment).ok_or_else(|| {
        let message = format!("topic {} has no partition {partition}; it has {}", topic.name, topic.partitions.len());
        Error::new(ErrorKind::PartitionNotFound, message)
    })
}

pub(super) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}
