//! ElectLeaders. The response waits until the preferred replicas lead.

use std::collections::BTreeSet;

use kafka_protocol::messages::ElectLeadersResponse;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use lockgate_wire::group::OFFSETS_TOPIC;
use lockgate_wire::proto::{AssignAction, NodeState};
use lockgate_wire::{MonoTime, NodeId, PartitionId, TopicId, proto};

use super::admit;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, message};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::{Body, encode, topic_name};
use crate::topics;

/// Kafka's election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// A replica that is in sync takes over well within this time.
const TRANSFER_WAIT_MS: u64 = 10_000;
const POLL_MS: u64 = 50;

/// One topic's elections. A partition without an outcome waits for its new leader.
struct Elections {
    name: String,
    partitions: Vec<(i32, Option<Outcome<()>>)>,
}

/// A partition's leader and its preferred one, by node id; 0 is no leader.
fn leaders(cx: &Cx, topic: &proto::TopicTopology, index: i32) -> Outcome<(u32, u32)> {
    let find = || {
        let partition = topic.partitions.get(usize::try_from(index).ok()?)?;
        let id = PartitionId { topic: TopicId(topic.topic_id), partition: partition.partition };
        Some((partition.leader_node, cx.view().assignment(id)?.preferred_leader.0))
    };
    find()
        .ok_or_else(|| Failure::new(Code::UnknownTopicOrPartition, format!("{} has no partition {index}", topic.name)))
}

fn unavailable() -> Failure {
    let message = "the preferred replica is out of sync, or its node is down, drained or has a fault such as a cut link; \
                   see `lockgate cluster status`";
    Failure::new(Code::PreferredLeaderNotAvailable, message)
}

/// The outcome of an election that needs no transfer.
fn decide(cx: &Cx, election_type: i8, (leader, preferred): (u32, u32)) -> Option<Outcome<()>> {
    let view = cx.view();
    // A node that is shutting down still counts as running.
    let is_ready = view
        .nodes
        .get(&NodeId(preferred))
        .is_some_and(|it| it.membership.state() == NodeState::Live && !it.is_drained());
    Some(Err(match election_type {
        UNCLEAN if leader == 0 => Failure::new(
            Code::EligibleLeadersNotAvailable,
            "a partition without a majority continues only with `lockgate cluster recover`, which may lose records",
        ),
        PREFERRED if leader != preferred && is_ready => return None,
        PREFERRED if leader != preferred => unavailable(),
        _ => Failure::new(Code::ElectionNotNeeded, "the partition has the leader that the election would choose"),
    }))
}

impl Elections {
    fn failed(name: String, indexes: Option<Vec<i32>>, failure: &Failure) -> Self {
        Self {
            name,
            partitions: indexes.into_iter().flatten().map(|index| (index, Some(Err(failure.clone())))).collect(),
        }
    }

    /// Without indexes, it takes all partitions.
    async fn start(cx: &Cx, election_type: i8, name: String, indexes: Option<Vec<i32>>) -> Self {
        let topic = match topics::look_up(cx, &name).await {
            Ok(topic) => topic,
            Err(error) => return Self::failed(name, indexes, &Failure::of_existing(error)),
        };
        let indexes = indexes.unwrap_or_else(|| (0..).take(topic.partitions.len()).collect());
        let decided =
            |index| leaders(cx, &topic, index).map_or_else(|it| Some(Err(it)), |it| decide(cx, election_type, it));
        let mut elections =
            Self { name, partitions: indexes.into_iter().map(|index| (index, decided(index))).collect() };
        let pending = BTreeSet::from_iter(elections.pending().map(|(index, _)| index.cast_unsigned()));
        if pending.is_empty() {
            return elections;
        }
        let partitions =
            pending.into_iter().map(|partition| proto::ReplicaNodes { partition, nodes: Vec::new() }).collect();
        let request = proto::AssignReplicas { topic: topic.name, action: AssignAction::Elect.into(), partitions };
        let sent = principals::submit::<_, proto::AssignReplicasOk>(cx, &request, principals::retry_deadline(cx)).await;
        if let Err(failure) = sent.map_err(|error| Failure::new(Code::PreferredLeaderNotAvailable, error.message)) {
            elections.pending().for_each(|(_, outcome)| *outcome = Some(Err(failure.clone())));
        }
        elections
    }

    fn pending(&mut self) -> impl Iterator<Item = &mut (i32, Option<Outcome<()>>)> {
        self.partitions.iter_mut().filter(|(_, outcome)| outcome.is_none())
    }

    async fn finish(mut self, cx: &Cx, deadline: MonoTime) -> ReplicaElectionResult {
        while self.pending().next().is_some() {
            if let Ok(topic) = topics::look_up(cx, &self.name).await {
                for (index, outcome) in self.pending() {
                    *outcome =
                        leaders(cx, &topic, *index).is_ok_and(|(leader, wanted)| leader == wanted).then_some(Ok(()));
                }
            }
            if self.pending().next().is_none() || cx.clock.now() >= deadline {
                break;
            }
            cx.clock.sleep(POLL_MS).await;
        }
        let results = self.partitions.into_iter().map(|(index, outcome)| {
            let outcome = outcome.unwrap_or_else(|| Err(unavailable()));
            let result = PartitionResult::default().with_partition_id(index);
            result.with_error_code(code(&outcome)).with_error_message(message(&outcome))
        });
        ReplicaElectionResult::default().with_topic(topic_name(self.name)).with_partition_result(results.collect())
    }
}

async fn all_topics(cx: &Cx) -> Outcome<Vec<(String, Option<Vec<i32>>)>> {
    let listed = async { topics::list(cx, &topics::namespace(cx).await?).await }.await.map_err(Failure::of_cluster)?;
    Ok(listed.into_iter().filter(|(name, _)| name != OFFSETS_TOPIC).map(|(name, _)| (name, None)).collect())
}

pub(crate) async fn elect(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let election_type = request.since(1, Reader::i8)?;
    let requested = request.nullable_structs(|topic| Ok((topic.string()?, Some(topic.array(Reader::i32)?))))?;
    let wait_ms = TRANSFER_WAIT_MS.min(u64::try_from(request.i32()?).unwrap_or(0) / 2);
    let mut admitted = admit(cx, "`lockgate cluster elect`").await;
    if ![PREFERRED, UNCLEAN].contains(&election_type) {
        admitted =
            admitted.and(Err(Failure::new(Code::InvalidRequest, format!("unknown election type {election_type}"))));
    }
    let (is_all, mut response) = (requested.is_none(), ElectLeadersResponse::default());
    let named = match requested {
        Some(named) => Ok(named),
        None => all_topics(cx).await,
    };
    // Only a partition's error has a message, so other refusals than this one go there.
    let refusal = admitted.clone().err().filter(|failure| failure.code == Code::ClusterAuthorizationFailed);
    if let Some(failure) = refusal.as_ref().or(named.as_ref().err()).filter(|_| request.version > 0) {
        response.error_code = failure.code.code();
    }
    let mut started = Vec::new();
    for (name, indexes) in named.unwrap_or_default() {
        started.push(match &admitted {
            Ok(()) => Elections::start(cx, election_type, name, indexes).await,
            Err(failure) => Elections::failed(name, indexes.or(Some(vec![0])), failure),
        });
    }
    let deadline = cx.clock.now().plus_ms(wait_ms);
    for elections in started {
        let mut result = elections.finish(cx, deadline).await;
        result.partition_result.retain(|one| !is_all || one.error_code != Code::ElectionNotNeeded.code());
        response.replica_election_results.push(result);
    }
    encode(&response, request.version)
}
