//! A partition's replicas under the broker ids that Kafka clients see, DescribeLogDirs and AlterReplicaLogDirs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsResponse, BrokerId, DescribeLogDirsResponse};
use lockgate_catalog::ClusterView;
use lockgate_catalog::access::Action;
use lockgate_wire::error::Advice;
use lockgate_wire::{MonoTime, PartitionId, TopicId, proto};

use super::brokers::{Brokers, accepts_clients};
use super::operations::{Authorized, check_not_denied};
use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Result, code};
use crate::reader::Reader;
use crate::response::{Body, encode, topic_name};
use crate::topics;

/// Stands for the data directory, whose path is not for clients.
const LOG_DIR: &str = "/lockgate";
/// How long a metadata request waits for leaders' reports in all. Clients need it most when a leader is unresponsive.
pub(super) const REPORT_WAIT: Duration = Duration::from_millis(250);
/// After a wait in vain, the connection requests no reports for this long.
const REPORT_PAUSE_MS: u64 = 5_000;

/// What the leaders of a replicated topic know of their followers. Empty if that takes longer than `wait`, which is
/// reduced by the time taken.
pub(super) async fn leader_reports(cx: &Cx, topic_id: u64, wait: &mut Duration) -> Vec<proto::PartitionDescription> {
    let name = cx.view().topic(TopicId(topic_id)).filter(|one| one.replication_factor > 1).map(|one| one.name.clone());
    let start = cx.clock.now();
    let Some(name) = name.filter(|_| !wait.is_zero() && start >= cx.with(|state| state.requests_reports_from)) else {
        return Vec::new();
    };
    let call = cx.call::<_, proto::DescribeTopicOk>(proto::DescribeTopic { name });
    cx.clock.until(MonoTime(start.0 + wait.as_nanos() as u64), || call.is_done()).await;
    *wait = wait.saturating_sub(Duration::from_nanos(cx.clock.now().0.saturating_sub(start.0)));
    match call.take() {
        Some(Ok(described)) if described.topic_id == topic_id => return described.partitions,
        Some(_) => {}
        None => cx.with(|state| state.requests_reports_from = cx.clock.now().plus_ms(REPORT_PAUSE_MS)),
    }
    Vec::new()
}

#[derive(Default)]
pub(super) struct Replicas {
    pub(super) all: Vec<BrokerId>,
    pub(super) in_sync: Vec<BrokerId>,
    pub(super) offline: Vec<BrokerId>,
}

impl Replicas {
    /// Without the leader's report, a lagging follower counts as in sync. The leader trades its id with the broker
    /// that stands for it, which keeps the counts right.
    pub(super) fn of(
        view: &ClusterView,
        brokers: &Brokers,
        topic_id: u64,
        partition: &proto::PartitionTopology,
        report: Option<&proto::PartitionDescription>,
    ) -> Self {
        let shown = brokers.leader_of(partition).map(|broker| BrokerId(broker.id));
        let Some(assignment) =
            view.assignment(PartitionId { topic: TopicId(topic_id), partition: partition.partition })
        else {
            return Self {
                all: vec![shown.unwrap_or(BrokerId(brokers.own.id))],
                in_sync: Vec::from_iter(shown),
                offline: Vec::new(),
            };
        };
        let is_down = |node| !view.nodes.get(&node).is_some_and(accepts_clients);
        let ids = brokers.of_replicas(view, assignment, partition);
        let placed = assignment.replicas.iter().zip(ids.into_iter().map(BrokerId));
        let leader = placed.clone().min_by_key(|(one, _)| (one.node.0 != partition.leader_node, is_down(one.node)));
        let traded = leader.map(|(_, id)| id).zip(shown);
        let in_sync = report.map(|report| &report.in_sync_nodes).filter(|nodes| !nodes.is_empty());
        let (mut replicas, mut placed) = (Self::default(), Vec::from_iter(placed));
        // Kafka's tools take the first replica for the preferred leader.
        placed.sort_by_key(|(one, _)| one.node != assignment.preferred_leader);
        for (one, id) in placed {
            let id = match (id, traded) {
                (id, Some((leader, shown))) if id == leader => shown,
                (id, Some((leader, shown))) if id == shown => leader,
                (id, _) => id,
            };
            let lags = [assignment.joining, assignment.adding()].contains(&Some(one.replica))
                || in_sync.is_some_and(|nodes| !nodes.contains(&one.node.0));
            replicas.all.push(id);
            if Some(id) != shown && is_down(one.node) {
                replicas.offline.push(id);
            } else if Some(id) == shown || !lags {
                replicas.in_sync.push(id);
            }
        }
        replicas
    }
}

/// This broker's replicas, each with its leader's size. `None` requests all.
async fn stored(
    cx: &Cx,
    requested: Option<BTreeMap<String, BTreeSet<i32>>>,
) -> NativeResult<Vec<DescribeLogDirsTopic>> {
    let (namespace, brokers, mut stored) = (topics::namespace(cx).await?, Brokers::load(cx).await?, Vec::new());
    let names: Vec<String> = match &requested {
        Some(topics) => topics.keys().cloned().collect(),
        None => topics::list(cx, &namespace).await?.into_iter().map(|(name, _)| name).collect(),
    };
    for name in names {
        let described =
            cx.call::<_, proto::DescribeTopicOk>(proto::DescribeTopic { name: namespace.full(&name) }).await;
        let (topic, described) = match topics::look_up(cx, &name).await.and_then(|topic| Ok((topic, described?))) {
            Err(error) if error.advice() == Advice::Terminal => continue,
            found => found?,
        };
        let view = cx.view();
        let own = topic.partitions.iter().zip(described.partitions).filter(|(one, description)| {
            description.error.is_none()
                && requested.as_ref().is_none_or(|topics| topics[&name].contains(&(one.partition as i32)))
                && Replicas::of(&view, &brokers, topic.topic_id, one, None).all.contains(&BrokerId(brokers.own.id))
        });
        let partitions: Vec<_> = own
            .map(|(_, one)| {
                DescribeLogDirsPartition::default()
                    .with_partition_index(one.partition as i32)
                    .with_partition_size(one.size_bytes as i64)
            })
            .collect();
        if !partitions.is_empty() {
            stored.push(DescribeLogDirsTopic::default().with_name(topic_name(name)).with_partitions(partitions));
        }
    }
    Ok(stored)
}

pub(crate) async fn describe_log_dirs(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested =
        request.nullable_structs(|topic| Ok((topic.string()?, BTreeSet::from_iter(topic.array(Reader::i32)?))))?;
    let outcome = match check_not_denied(cx, Action::View).await {
        Ok(()) => stored(cx, requested.map(BTreeMap::from_iter)).await.map_err(Failure::of_cluster),
        Err(denied) => Err(denied),
    };
    let directory = DescribeLogDirsResult::default().with_log_dir(LOG_DIR.into()).with_error_code(code(&outcome));
    let results = vec![directory.with_topics(outcome.unwrap_or_default())];
    encode(&DescribeLogDirsResponse::default().with_results(results), request.version.max(1))
}

/// A broker has one directory. Kafka's tool names it in the plan that it prints for a rollback.
pub(crate) async fn alter_log_dirs(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let directories = request
        .structs(|one| Ok((one.string()?, one.structs(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))?)))?;
    let admitted = Authorized::load(cx).await.and_then(|own| own.check_manages_cluster());
    let mut response = AlterReplicaLogDirsResponse::default();
    for (path, topics) in directories {
        let error_code =
            if admitted.is_ok() && path != LOG_DIR { Code::LogDirNotFound.code() } else { code(&admitted) };
        let partition = AlterReplicaLogDirPartitionResult::default().with_error_code(error_code);
        response.results.extend(topics.into_iter().map(|(name, indexes)| {
            let partitions = indexes.into_iter().map(|index| partition.clone().with_partition_index(index));
            AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic_name(name))
                .with_partitions(partitions.collect())
        }));
    }
    encode(&response, request.version)
}
