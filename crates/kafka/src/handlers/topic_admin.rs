//! CreateTopics, DeleteTopics and CreatePartitions.

use std::collections::BTreeMap;

use bytes::BufMut;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse};
use lockgate_catalog::limits::{DEFAULT_REPLICATION_FACTOR, MAX_PARTITIONS_PER_TOPIC, MAX_REPLICATION_FACTOR};
use lockgate_wire::proto::check_topic::Change;
use lockgate_wire::{ErrorKind, proto};
use uuid::Uuid;

use super::config_table::{Config, to_entries, untier_rejected};
use super::configs;
use super::metadata::{elected, election_deadline};
use super::offsets_topic::check_writable;
use super::placement;
use super::topic_ids::topic_uuid;
use crate::context::Cx;
use crate::errors::{Code, Failure, Fatal, NativeResult, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, Writer, encode, text, topic_name};
use crate::topics;

/// Topics in one CreateTopics request. The response has every configuration of each.
const MAX_CREATED: usize = 10_000;

struct NewTopic {
    name: String,
    partitions: i32,
    replication_factor: i16,
    /// Each partition's number and brokers.
    assignments: Vec<(i32, Vec<i32>)>,
    configs: Vec<Config>,
}

fn check_partitions(count: i32, above: u32) -> Outcome<u32> {
    let message = || format!("{count} partitions; allowed: {} to {MAX_PARTITIONS_PER_TOPIC}", above + 1);
    let count = u32::try_from(count).ok().filter(|count| (above + 1..=MAX_PARTITIONS_PER_TOPIC).contains(count));
    count.ok_or_else(|| Failure::new(Code::InvalidPartitions, message()))
}

fn exists(name: &str) -> Failure {
    Failure::new(Code::TopicAlreadyExists, format!("topic {name} already exists"))
}

/// Returns each topic once, with an error if the request repeats it.
fn distinct<T, K: Ord>(requested: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = (T, Outcome<()>)> {
    let mut counts = BTreeMap::<K, usize>::new();
    requested.iter().for_each(|topic| *counts.entry(key(topic)).or_default() += 1);
    requested.into_iter().filter_map(move |topic| match counts.remove(&key(&topic))? {
        1 => Some((topic, Ok(()))),
        _ => Some((topic, Err(Failure::new(Code::InvalidRequest, "the request names this topic more than once")))),
    })
}

pub(super) async fn validate(cx: &Cx, change: Change) -> NativeResult<()> {
    cx.call(proto::CheckTopic { change: Some(change) }).await.map(|proto::CheckTopicOk {}| ())
}

/// Kafka gives a validated topic an id too.
async fn submit(cx: &Cx, request: proto::CreateTopic, validate_only: bool) -> NativeResult<Uuid> {
    if validate_only {
        return validate(cx, Change::Create(request)).await.map(|()| Uuid::from_bytes(cx.random()));
    }
    cx.call(request).await.map(|proto::CreateTopicOk { topic_id, .. }| topic_uuid(cx, topic_id))
}

/// Returns the topic's id and replication factor. Applications ask for one replica when they see one broker, and for
/// two to survive a failure, which takes three with Raft.
async fn submit_raised(cx: &Cx, request: proto::CreateTopic, validate_only: bool) -> NativeResult<(Uuid, u32)> {
    let (requested, default) = (request.replication_factor, configs::default_replication_factor(cx));
    let may_raise = default == DEFAULT_REPLICATION_FACTOR && cx.environment.settings.raise_replicas.is_on(&cx.view());
    if may_raise && request.assignment.is_empty() && (1..default).contains(&requested) {
        match submit(cx, proto::CreateTopic { replication_factor: default, ..request.clone() }, validate_only).await {
            Err(error) if matches!(error.kind, ErrorKind::NotSupported | ErrorKind::LimitReached) => {}
            result => return Ok((result?, default)),
        }
    }
    Ok((submit(cx, request, validate_only).await?, if requested == 0 { default } else { requested }))
}

/// A request with only the partition count, the replication factor and the assignment.
async fn layout(cx: &Cx, topic: &NewTopic) -> Outcome<proto::CreateTopic> {
    if !topic.assignments.is_empty() {
        return assigned_layout(cx, topic).await;
    }
    let partitions = if topic.partitions == -1 {
        cx.environment.settings.default_partitions
    } else {
        check_partitions(topic.partitions, 0)?
    };
    let replication_factor = match topic.replication_factor {
        -1 => 0,
        factor @ 1.. if factor as u32 <= MAX_REPLICATION_FACTOR => factor as u32,
        factor => {
            let message = format!("the replication factor is {factor}; allowed: 1 to {MAX_REPLICATION_FACTOR}");
            return Err(Failure::new(Code::InvalidReplicationFactor, message));
        }
    };
    Ok(proto::CreateTopic { partitions, replication_factor, ..Default::default() })
}

async fn assigned_layout(cx: &Cx, topic: &NewTopic) -> Outcome<proto::CreateTopic> {
    if (topic.partitions, topic.replication_factor) != (-1, -1) {
        return Err(Failure::new(Code::InvalidRequest, "give either an assignment or counts, not both"));
    }
    let mut assignments = topic.assignments.clone();
    assignments.sort_unstable();
    let (numbers, lists): (Vec<i32>, Vec<Vec<i32>>) = assignments.into_iter().unzip();
    if !numbers.iter().copied().eq((0..).take(numbers.len())) {
        return Err(placement::invalid_assignment(
            "the partitions must be numbered from 0, each once and without gaps",
        ));
    }
    let (partitions, assignment) = (check_partitions(lists.len() as i32, 0)?, placement::of_new(cx, 0, &lists).await?);
    Ok(proto::CreateTopic { partitions, replication_factor: lists[0].len() as u32, assignment, ..Default::default() })
}

async fn create_one(cx: &Cx, topic: &NewTopic, validate_only: bool) -> Outcome<CreatableTopicResult> {
    let layout = layout(cx, topic).await?;
    let partitions = layout.partitions;
    if let Some((name, _)) = topic.configs.iter().find(|(_, value)| value.is_none()) {
        return Err(configs::no_value(Code::InvalidConfig, name));
    }
    let mut settings = configs::changes(cx, &topic.configs, &[])?;
    settings.retain(|_, value| !value.is_empty());
    let mut all = configs::preview(proto::TopicKind::Stream, &settings)?;
    let name = topics::full_name(cx, &topic.name).await.map_err(Failure::of_admin)?;
    let mut request = proto::CreateTopic { name, kind: proto::TopicKind::Stream as i32, settings, ..layout };
    let mut result = submit_raised(cx, request.clone(), validate_only).await;
    if result.as_ref().is_err_and(|error| untier_rejected(&mut request.settings, &[], error)) {
        all = configs::preview(proto::TopicKind::Stream, &request.settings)?;
        result = submit_raised(cx, request, validate_only).await;
    }
    let (id, factor) =
        result.map_err(if topic.assignments.is_empty() { Failure::of_admin } else { placement::failure })?;
    cx.with(|state| state.topics.remove(&topic.name));
    let configs = to_entries(&all, factor).into_iter().map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(entry.name.into())
            .with_config_source(entry.source())
            .with_read_only(entry.is_read_only)
            .with_value(Some(text(entry.value)))
    });
    Ok(CreatableTopicResult::default()
        .with_topic_id(id)
        .with_num_partitions(partitions as i32)
        .with_replication_factor(factor as i16)
        .with_configs(Some(configs.collect())))
}

pub(crate) async fn create(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested = request.structs(|topic| {
        Ok(NewTopic {
            name: topic.string()?,
            partitions: topic.i32()?,
            replication_factor: topic.i16()?,
            assignments: topic.structs(|assignment| Ok((assignment.i32()?, assignment.array(Reader::i32)?)))?,
            configs: topic.structs(|config| Ok((config.string()?, config.nullable_string()?)))?,
        })
    })?;
    if requested.len() > MAX_CREATED {
        return Err(Fatal(format!("it names {} topics; at most {MAX_CREATED} are allowed", requested.len())));
    }
    let (deadline, validate_only) = (election_deadline(cx, request.i32()?), request.since(1, Reader::bool)?);
    let mut response = CreateTopicsResponse::default();
    for (topic, once) in distinct(requested, |topic| topic.name.clone()) {
        let mut outcome = match once {
            Ok(()) => create_one(cx, &topic, validate_only).await,
            Err(failure) => Err(failure),
        };
        // Applications create their topics at every start, and ignore only this error.
        if outcome.is_err() && topics::look_up(cx, &topic.name).await.is_ok() {
            outcome = Err(exists(&topic.name));
        }
        let (error_code, message) = (code(&outcome), message(&outcome));
        response.topics.push(
            outcome
                .unwrap_or_default()
                .with_name(topic_name(topic.name))
                .with_error_code(error_code)
                .with_error_message(message),
        );
    }
    for topic in response.topics.iter().filter(|topic| topic.error_code == 0 && !validate_only) {
        // The topic was created, whatever this finds.
        _ = elected(cx, &topic.name, deadline).await;
    }
    if request.version >= 2 {
        return encode(&response, request.version);
    }
    let mut out = Writer::new(false);
    out.structs(response.topics, |out, topic| {
        out.string(&topic.name);
        out.bytes.put_i16(topic.error_code);
        if request.version == 1 {
            out.string(&topic.error_message.unwrap_or_default());
        }
    });
    Ok(out.finish())
}

async fn names_by_id(cx: &Cx) -> Outcome<BTreeMap<Uuid, String>> {
    let listed = async { topics::list(cx, &topics::namespace(cx).await?).await }.await.map_err(Failure::of_admin)?;
    Ok(listed.into_iter().map(|(name, id)| (topic_uuid(cx, id), name)).collect())
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested = match request.version {
        ..6 => request.array(|one| Ok((Some(one.string()?), Uuid::nil())))?,
        _ => request
            .structs(|one| Ok((one.nullable_string()?, Uuid::from_slice(&one.fixed(16)?).unwrap_or_default())))?,
    };
    let names = if requested.iter().all(|(_, id)| id.is_nil()) { Ok(BTreeMap::new()) } else { names_by_id(cx).await };
    let mut response = DeleteTopicsResponse::default();
    for ((mut name, mut id), once) in distinct(requested, Clone::clone) {
        let deleted = async {
            once?;
            if name.is_some() != id.is_nil() {
                return Err(Failure::new(Code::InvalidRequest, "a topic needs either a name or an id"));
            }
            if name.is_none() {
                name = names.as_ref().map_err(Failure::clone)?.get(&id).cloned();
            }
            let name =
                name.as_ref().ok_or_else(|| Failure::new(Code::UnknownTopicId, format!("no topic has the id {id}")))?;
            check_writable(name)?;
            let topic = topics::look_up(cx, name).await.map_err(Failure::of_existing)?;
            cx.with(|state| state.topics.remove(name));
            cx.call::<_, proto::DeleteTopicOk>(proto::DeleteTopic { name: topic.name })
                .await
                .map_err(Failure::of_admin)?;
            id = topic_uuid(cx, topic.topic_id);
            Ok(())
        };
        let outcome = deleted.await;
        let result = DeletableTopicResult::default().with_name(name.map(topic_name)).with_topic_id(id);
        response.responses.push(result.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    if request.version > 0 {
        return encode(&response, request.version);
    }
    let mut out = Writer::new(false);
    out.structs(response.responses, |out, topic| {
        out.string(&topic.name.unwrap_or_default());
        out.bytes.put_i16(topic.error_code);
    });
    Ok(out.finish())
}

pub(crate) async fn create_partitions(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested =
        request.structs(|topic| Ok((topic.string()?, topic.i32()?, topic.structs(|one| one.array(Reader::i32))?)))?;
    let (deadline, validate_only) = (election_deadline(cx, request.i32()?), request.bool()?);
    let mut response = CreatePartitionsResponse::default();
    for ((name, count, assignments), once) in distinct(requested, |(name, ..)| name.clone()) {
        let added = async {
            once?;
            check_writable(&name)?;
            let topic = topics::look_up(cx, &name).await.map_err(Failure::of_existing)?;
            let partitions = check_partitions(count, topic.partitions.len() as u32)?;
            let assignment = placement::of_new(cx, topic.partitions.len() as u32, &assignments).await?;
            let failure = if assignment.is_empty() { Failure::of_admin } else { placement::failure };
            let add = proto::AddPartitions { name: topic.name, partitions, assignment };
            if validate_only {
                return validate(cx, Change::Expand(add)).await.map_err(failure);
            }
            cx.call::<_, proto::AddPartitionsOk>(add).await.map_err(failure)?;
            _ = elected(cx, &name, deadline).await;
            Ok(())
        };
        let outcome = added.await;
        cx.with(|state| state.topics.remove(&name));
        let result = CreatePartitionsTopicResult::default().with_name(topic_name(name));
        response.results.push(result.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    encode(&response, request.version)
}
