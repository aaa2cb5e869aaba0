//! CreateTopics, DeleteTopics and CreatePartitions.

use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse};
use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_wire::{ErrorKind, proto};

use super::configs::{self, Config};
use super::metadata::topic_uuid;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, topic_name};
use crate::topics;

struct NewTopic {
    name: String,
    partitions: i32,
    replication_factor: i16,
    has_assignments: bool,
    configs: Vec<Config>,
}

fn check_partitions(count: i32, above: u32) -> Outcome<u32> {
    let message = || format!("{count} partitions; allowed: {} to {MAX_PARTITIONS_PER_TOPIC}", above + 1);
    let count = u32::try_from(count).ok().filter(|count| (above + 1..=MAX_PARTITIONS_PER_TOPIC).contains(count));
    count.ok_or_else(|| Failure::new(Code::InvalidPartitions, message()))
}

fn no_assignments() -> Failure {
    Failure::new(Code::InvalidReplicaAssignment, "Lockgate places replicas itself; give counts instead of assignments")
}

/// Returns the topic's id, or 0 if it is only validated, and its description.
async fn create_one(cx: &Cx, topic: &NewTopic, validate_only: bool) -> Outcome<(u64, u32, u32)> {
    if topic.has_assignments {
        return Err(no_assignments());
    }
    let partitions = if topic.partitions == -1 {
        cx.environment.settings.default_partitions
    } else {
        check_partitions(topic.partitions, 0)?
    };
    let replication_factor = match topic.replication_factor {
        -1 => 0,
        factor @ 1.. => factor as u32,
        factor => {
            return Err(Failure::new(Code::InvalidReplicationFactor, format!("the replication factor is {factor}")));
        }
    };
    let mut settings = configs::to_settings(&topic.configs)?;
    settings.retain(|_, value| !value.is_empty());
    if validate_only {
        return match topics::look_up(cx, &topic.name).await {
            Ok(_) => Err(Failure::new(Code::TopicAlreadyExists, format!("topic {} already exists", topic.name))),
            Err(error) if error.kind == ErrorKind::TopicNotFound => Ok((0, partitions, replication_factor)),
            Err(error) => Err(Failure::of_admin(error)),
        };
    }
    let name = topics::full_name(cx, &topic.name).await.map_err(Failure::of_admin)?;
    let request =
        proto::CreateTopic { name, kind: proto::TopicKind::Stream as i32, partitions, replication_factor, settings };
    let proto::CreateTopicOk { topic_id, name } = cx.call(request).await.map_err(Failure::of_admin)?;
    cx.topics.borrow_mut().remove(&topic.name);
    // A listing that starts just before the name tells which factor the catalog has chosen.
    let listed = cx
        .call::<_, proto::ListTopicsOk>(proto::ListTopics { after: name[..name.len() - 1].to_owned(), limit: 0 })
        .await;
    let chosen = listed.unwrap_or_default().topics.into_iter().find(|topic| topic.topic_id == topic_id);
    Ok((topic_id, partitions, chosen.map_or(replication_factor, |topic| topic.replication_factor)))
}

pub(crate) async fn create(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested = request.structs(|topic| {
        Ok(NewTopic {
            name: topic.string()?,
            partitions: topic.i32()?,
            replication_factor: topic.i16()?,
            has_assignments: !topic
                .structs(|assignment| Ok((assignment.i32()?, assignment.array(Reader::i32)?)))?
                .is_empty(),
            configs: topic.structs(|config| Ok((config.string()?, config.nullable_string()?)))?,
        })
    })?;
    let (_timeout_ms, validate_only) = (request.i32()?, request.bool()?);
    let mut response = CreateTopicsResponse::default();
    for topic in requested {
        let outcome = create_one(cx, &topic, validate_only).await;
        let mut result =
            CreatableTopicResult::default().with_error_code(code(&outcome)).with_error_message(message(&outcome));
        if let Ok((id, partitions, replication_factor)) = outcome {
            (result.num_partitions, result.replication_factor) = (partitions as i32, replication_factor as i16);
            result.topic_id = if id == 0 { Default::default() } else { topic_uuid(cx, id) };
        }
        response.topics.push(result.with_name(topic_name(topic.name)));
    }
    encode(&response, request.version)
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let mut response = DeleteTopicsResponse::default();
    for name in request.array(Reader::string)? {
        let deleted = async {
            cx.call::<_, proto::DeleteTopicOk>(proto::DeleteTopic { name: topics::full_name(cx, &name).await? }).await
        };
        let outcome = deleted.await.map_err(Failure::of_admin);
        cx.topics.borrow_mut().remove(&name);
        let result = DeletableTopicResult::default().with_name(Some(topic_name(name)));
        response.responses.push(result.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    encode(&response, request.version)
}

pub(crate) async fn create_partitions(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let requested =
        request.structs(|topic| Ok((topic.string()?, topic.i32()?, topic.structs(|one| one.array(Reader::i32))?)))?;
    let (_timeout_ms, validate_only) = (request.i32()?, request.bool()?);
    let mut response = CreatePartitionsResponse::default();
    for (name, count, assignments) in requested {
        let added = async {
            let topic = topics::look_up(cx, &name).await.map_err(Failure::of_admin)?;
            let partitions = check_partitions(count, topic.partitions.len() as u32)?;
            if !assignments.is_empty() {
                return Err(no_assignments());
            }
            if !validate_only {
                let add = cx.call::<_, proto::AddPartitionsOk>(proto::AddPartitions { name: topic.name, partitions });
                add.await.map_err(Failure::of_admin)?;
            }
            Ok(())
        };
        let outcome = added.await;
        cx.topics.borrow_mut().remove(&name);
        let result = CreatePartitionsTopicResult::default().with_name(topic_name(name));
        response.results.push(result.with_error_code(code(&outcome)).with_error_message(message(&outcome)));
    }
    encode(&response, request.version)
}
