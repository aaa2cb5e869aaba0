//! ListTransactions, DescribeTransactions, DescribeProducers, and WriteTxnMarkers as an operator's abort.

use kafka_protocol::messages::describe_producers_response::{PartitionResponse, ProducerState, TopicResponse};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState as Described};
use kafka_protocol::messages::list_transactions_response::TransactionState as Listed;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeProducersResponse, DescribeTransactionsResponse, ListTransactionsResponse, ProducerId,
    WriteTxnMarkersResponse,
};
use lockgate_wire::group::{GROUPS_TOPIC, OFFSETS_TOPIC};
use lockgate_wire::proto::change_transaction::Step;
use lockgate_wire::proto::{self, TransactionState, TransactionalProducer};
use lockgate_wire::transactional_id::coordinator_of;
use lockgate_wire::{ErrorKind, TopicId};

use super::{Located, failure, locate};
use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Outcome, Result, code, message};
use crate::handlers::brokers::Brokers;
use crate::reader::Reader;
use crate::response::{Body, encode, text, topic_name};
use crate::topics;

/// Kafka's names. No transaction here is in one of the last two.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];
/// The most transactions or producers in one response.
const MAX_LISTED: usize = 200_000;

fn state_name(info: &proto::TransactionInfo) -> &'static str {
    STATES[match info.state() {
        TransactionState::Open => 1,
        TransactionState::Committing => 2,
        TransactionState::Aborting => 3,
        TransactionState::Committed => 4,
        TransactionState::Aborted => 5,
        _ => 0,
    }]
}

fn too_many(what: &str) -> Failure {
    Failure::new(Code::PolicyViolation, format!("more than {MAX_LISTED} {what} match; use a filter"))
}

pub(crate) async fn list(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (states, producers) = (request.array(Reader::string)?, request.array(Reader::i64)?);
    let min_age_ms = if request.version >= 1 { request.i64()? } else { -1 };
    let now_ms = cx.with(|state| state.wall.0);
    let matches = |info: &proto::TransactionInfo| {
        (states.is_empty() || states.iter().any(|state| state == state_name(info)))
            && (producers.is_empty() || producers.contains(&info.producer.unwrap_or_default().id))
            && (min_age_ms < 0 || now_ms.saturating_sub(info.started_ms) > min_age_ms)
    };
    let outcome = own_transactions(cx, matches).await;
    let unknown = states.iter().filter(|state| !STATES.contains(&state.as_str())).map(text);
    let response = ListTransactionsResponse::default().with_error_code(code(&outcome));
    let response = response.with_unknown_state_filters(unknown.collect());
    encode(&response.with_transaction_states(outcome.unwrap_or_default()), request.version)
}

/// Clients ask every broker, so each lists only the coordinators for which it is reported.
async fn own_transactions(cx: &Cx, matches: impl Fn(&proto::TransactionInfo) -> bool) -> Outcome<Vec<Listed>> {
    let unavailable = |error| match failure(error) {
        Failure { code: Code::NotCoordinator | Code::ConcurrentTransactions, message } => {
            Failure::new(Code::CoordinatorLoadInProgress, message)
        }
        failure => failure,
    };
    let namespace = topics::namespace(cx).await.map_err(unavailable)?;
    let (brokers, mut listed) = (Brokers::load(cx).await.map_err(unavailable)?, Vec::new());
    let coordinators = match topics::look_up(cx, GROUPS_TOPIC).await {
        Err(error) if error.kind == ErrorKind::TopicNotFound => return Ok(listed),
        found => found.map_err(unavailable)?,
    };
    for partition in brokers.own_coordinators(&cx.view(), &coordinators) {
        let mut after = namespace.0.to_string();
        while namespace.own(&after).is_some() {
            let topic_id = coordinators.topic_id;
            let request = proto::ListTransactions { topic_id, partition, after, ..Default::default() };
            let page: proto::ListTransactionsOk = cx.call(request).await.map_err(unavailable)?;
            listed.extend(page.transactions.iter().filter(|info| matches(info)).filter_map(|info| {
                let one = Listed::default().with_transactional_id(text(namespace.own(&info.id)?).into());
                let producer = ProducerId(info.producer.unwrap_or_default().id);
                Some(one.with_producer_id(producer).with_transaction_state(text(state_name(info))))
            }));
            if listed.len() > MAX_LISTED {
                return Err(too_many("transactions"));
            }
            after = page.next;
        }
    }
    Ok(listed)
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let mut response = DescribeTransactionsResponse::default();
    for id in request.array(Reader::string)? {
        let described = match look_up(cx, &id).await {
            Ok(Some(described)) => described,
            Ok(None) => Described::default().with_error_code(Code::TransactionalIdNotFound.code()),
            Err(error) => Described::default().with_error_code(failure(error).code.code()),
        };
        response.transaction_states.push(described.with_transactional_id(text(id).into()));
    }
    encode(&response, request.version)
}

async fn look_up(cx: &Cx, id: &str) -> NativeResult<Option<Described>> {
    let Located { id, topic_id, partition } = locate(cx, id).await?;
    let mut found: proto::ListTransactionsOk =
        cx.call(proto::ListTransactions { topic_id, partition, id, ..Default::default() }).await?;
    let Some(info) = found.transactions.pop() else { return Ok(None) };
    let (namespace, mut described) = (topics::namespace(cx).await?, Vec::new());
    for proto::TopicPartitions { topic_id, partitions } in &info.partitions {
        let Some(topic) = cx.view().topic(TopicId(*topic_id)).cloned() else { continue };
        let name = if topic.is_system() { OFFSETS_TOPIC } else { namespace.own(&topic.name).unwrap_or(&topic.name) };
        // As in Kafka, the topics that the principal may not see are left out.
        if topic.is_system() || topics::find(cx, name).await.is_ok() {
            let partitions = partitions.iter().map(|partition| *partition as i32).collect();
            described.push(TopicData::default().with_topic(topic_name(name)).with_partitions(partitions));
        }
    }
    let producer = info.producer.unwrap_or_default();
    let one = Described::default()
        .with_transaction_state(text(state_name(&info)))
        .with_transaction_timeout_ms(info.timeout_ms as i32)
        .with_transaction_start_time_ms(if info.state() == TransactionState::Empty { -1 } else { info.started_ms })
        .with_producer_id(ProducerId(producer.id))
        .with_producer_epoch(producer.epoch as i16);
    Ok(Some(one.with_topics(described)))
}

/// Returns the topic's id too.
async fn producers(cx: &Cx, name: &str, index: i32, only_open: bool) -> Outcome<(u64, Vec<proto::ProducerInfo>)> {
    // The connection's cache may have an earlier topic of that name.
    let topic = topics::Topic::from(&topics::look_up(cx, name).await.map_err(Failure::of_read)?);
    if name == OFFSETS_TOPIC {
        return Ok((topic.id, Vec::new()));
    }
    let mut all = Vec::<proto::ProducerInfo>::new();
    while all.len() <= MAX_LISTED {
        let after = all.last().map_or(0, |last| last.id);
        let request = proto::ListProducers { topic_id: topic.id, partition: index as u32, after, only_open };
        let page: proto::ListProducersOk = match cx.call(request).await {
            Ok(page) => page,
            Err(error) => return Err(Failure::of_read(topics::revise(cx, name, topic, error).await)),
        };
        all.extend(page.producers);
        if !page.more {
            return Ok((topic.id, all));
        }
    }
    Err(too_many("producers"))
}

fn numbered_topics(request: &mut Reader) -> Result<Vec<(String, Vec<i32>)>> {
    request.structs(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))
}

pub(crate) async fn describe_producers(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let state = |info: proto::ProducerInfo| {
        let first_offset = info.transaction.and_then(|open| open.first_offset);
        ProducerState::default()
            .with_producer_id(ProducerId(info.id))
            .with_producer_epoch(info.epoch)
            .with_last_sequence(info.last_sequence)
            .with_last_timestamp(info.last_seen_ms)
            .with_coordinator_epoch(if first_offset.is_some() { 0 } else { -1 })
            .with_current_txn_start_offset(first_offset.map_or(-1, |offset| offset as i64))
    };
    let (mut response, mut count) = (DescribeProducersResponse::default(), 0);
    for (name, indexes) in numbered_topics(request)? {
        let mut partitions = Vec::new();
        for index in indexes {
            let outcome =
                if count > MAX_LISTED { Err(too_many("producers")) } else { producers(cx, &name, index, false).await };
            let one = PartitionResponse::default().with_partition_index(index).with_error_code(code(&outcome));
            let (one, found) = (one.with_error_message(message(&outcome)), outcome.unwrap_or_default().1);
            count += found.len();
            partitions.push(one.with_active_producers(found.into_iter().map(state).collect()));
        }
        response.topics.push(TopicResponse::default().with_name(topic_name(name)).with_partitions(partitions));
    }
    encode(&response, request.version)
}

/// Unlike Kafka, this goes through the coordinator, which aborts the whole transaction unless it has lost it.
async fn abort(cx: &Cx, name: &str, index: i32, caller: TransactionalProducer) -> Outcome<()> {
    let (topic_id, open) = producers(cx, name, index, true).await?;
    let found =
        open.into_iter().find(|info| info.id == caller.id).and_then(|info| Some((info.epoch, info.transaction?)));
    let Some((epoch, proto::ProducerTransaction { id, number, .. })) = found else { return Ok(()) };
    if epoch != caller.epoch {
        return Err(Failure::new(Code::InvalidProducerEpoch, ""));
    }
    let open = proto::OpenTransaction { topic_id, partition: index as u32, producer: Some(caller), number };
    let aborted = async {
        let located = Located { topic_id: topics::system_topic_id(cx).await?, partition: coordinator_of(&id), id };
        located.step(cx, None, Step::Abort(proto::TransactionAbort { in_partition: Some(open) })).await
    };
    aborted.await.map(drop).map_err(|error| match error.kind {
        ErrorKind::Forbidden => Failure::of_cluster(error),
        ErrorKind::VersionMismatch => failure(error),
        _ => Failure::of_read(error),
    })
}

pub(crate) async fn write_markers(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let markers = request.structs(|one| {
        let producer = TransactionalProducer { id: one.i64()?, epoch: one.i16()?.into() };
        let (commits, topics, _coordinator_epoch) = (one.bool()?, numbered_topics(one)?, one.i32()?);
        Ok((producer, commits, topics))
    })?;
    let mut response = WriteTxnMarkersResponse::default();
    for (producer, commits, topics) in markers {
        let mut result = WritableTxnMarkerResult::default().with_producer_id(ProducerId(producer.id));
        for (name, indexes) in topics {
            let mut partitions = Vec::new();
            for index in indexes {
                let error_code =
                    if commits { Code::InvalidRequest.code() } else { code(&abort(cx, &name, index, producer).await) };
                let one = WritableTxnMarkerPartitionResult::default().with_partition_index(index);
                partitions.push(one.with_error_code(error_code));
            }
            let topic = WritableTxnMarkerTopicResult::default().with_name(topic_name(name));
            result.topics.push(topic.with_partitions(partitions));
        }
        response.markers.push(result);
    }
    encode(&response, request.version)
}
