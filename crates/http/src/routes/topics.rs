//! Topics and their partitions.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use lockgate_catalog::ClusterView;
use lockgate_wire::{Offset, proto};
use utoipa_axum::routes;

use super::settings::{SettingsChange, Version};
use super::{NamespacePath, Page, Routes, TopicPath, next};
use crate::error::Result;
use crate::extract::{Body, Path, Query};
use crate::json::{all, node_id};
use crate::names;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_all_topics))
        .routes(routes!(list_topics, create_topic))
        .routes(routes!(get_topic, change_topic, delete_topic))
        .routes(routes!(list_partitions, add_partitions))
        .routes(routes!(set_replication_factor))
        .routes(routes!(purge_partition))
}

topic_path! { PartitionPath { partition: u32 } }
enumeration! { TopicKind { Stream, Queue, Cache } }
enumeration! { SettingOrigin { Default, Topic } }

response! {
    TopicSummary from topic: proto::TopicSummary {
        /// `TENANT/NAMESPACE/TOPIC`.
        name: String,
        /// The queue's name for AMQP clients, if it differs from the topic's.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String> = None,
        id: u64 = topic.topic_id,
        kind: TopicKind,
        partitions: u32,
        replication_factor: u32,
    }
}
response! { Topics { items: Vec<TopicSummary>, next: Option<String>, } }
response! {
    TopicSetting from setting: proto::Setting {
        name: String,
        value: String,
        origin: SettingOrigin,
        allowed: String = setting.bounds,
        description: String,
    }
}
response! {
    /// Records that were acknowledged before `found_ms` may be missing from `from_offset` on.
    PossibleLoss from loss: proto::PossibleLoss { from_offset: u64, found_ms: i64, }
}
response! {
    Partition from one: proto::PartitionDescription {
        partition: u32,
        /// Null if the responding node knows none, or cannot reach it.
        leader: Option<u32> = node_id(one.leader_node),
        /// Without a leader, the last one that the responding node knows. Epochs start at 1, and 0 means none.
        leader_epoch: u32,
        replicas: Vec<u32> = one.replica_nodes.clone(),
        /// The replicas that its leader reports as in sync; unknown, and empty, without one.
        in_sync: Vec<u32> = one.in_sync_nodes.clone(),
        #[schema(required)]
        earliest_offset: Option<u64> = is_measured(&one).then_some(one.earliest_offset),
        #[schema(required)]
        high_watermark: Option<u64> = is_measured(&one).then_some(one.high_watermark),
        /// The size on its leader; null without one.
        known_size_bytes: Option<u64> = is_measured(&one).then_some(one.size_bytes),
        /// Only a lower bound without a leader. Use `known_size_bytes`.
        #[schema(deprecated)]
        size_bytes: u64,
        /// Why it is unavailable. Without a leader, the offsets are null.
        error: Option<String> = one.error.map(|error| error.message),
        last_possible_loss: Option<PossibleLoss> = one.last_possible_loss.map(Into::into),
    }
}

fn is_measured(partition: &proto::PartitionDescription) -> bool {
    partition.error.is_none() || partition.leader_node != 0
}

response! { Partitions { items: Vec<Partition>, } }
response! {
    Topic from topic: proto::DescribeTopicOk {
        name: String,
        /// The queue's name for AMQP clients, if it differs from the topic's.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String> = None,
        id: u64 = topic.topic_id,
        kind: TopicKind,
        /// For `if_version`.
        version: u64,
        replication_factor: u32,
        created_ms: i64,
        /// What an acknowledgement guarantees with these settings.
        durability: String,
        settings: Vec<TopicSetting> = all(topic.settings),
        partitions: Vec<Partition> = all(topic.partitions),
    }
}

pub(super) fn summaries(view: &ClusterView, topics: Vec<proto::TopicSummary>) -> Vec<TopicSummary> {
    topics.into_iter().map(|one| TopicSummary { amqp_name: names::amqp_name(view, &one.name), ..one.into() }).collect()
}

async fn list(session: &Session, prefix: String, page: Page) -> Result<Json<Topics>> {
    let (after, limit) = page.bounds()?;
    let proto::ListTopicsOk { mut topics, more, .. } =
        session.read(proto::ListTopics { after: after.max(prefix.clone()), limit }).await?;
    let more = more && topics.last().is_some_and(|last| last.name.starts_with(&prefix));
    topics.retain(|topic| topic.name.starts_with(&prefix));
    Ok(Json(Topics { next: next(&topics, more, |topic| &topic.name), items: summaries(&*session.api.view()?, topics) }))
}

/// List all topics that the caller can see
#[utoipa::path(get, path = "/v1/topics", params(Page), responses((status = 200, description = "A page.", body = Topics)))]
async fn list_all_topics(session: Session, Query(page): Query<Page>) -> Result<Json<Topics>> {
    list(&session, String::new(), page).await
}

/// List a namespace's topics
#[utoipa::path(get, path = in_namespace!("/topics"), params(NamespacePath, Page),
    responses((status = 200, description = "A page of those that the caller can see.", body = Topics)))]
async fn list_topics(
    session: Session,
    Path(path): Path<NamespacePath>,
    Query(page): Query<Page>,
) -> Result<Json<Topics>> {
    list(&session, format!("{}/{}/", path.tenant, path.namespace), page).await
}

body! {
    NewTopic {
        name: String,
        /// Default: `stream`.
        kind: Option<TopicKind>,
        /// Default: 1.
        #[schema(maximum = 1024)]
        partitions: Option<u32>,
        /// Default: 3, or the number of brokers if that is lower.
        replication_factor: Option<u32>,
        #[serde(default)]
        settings: BTreeMap<String, String>,
    }
}
response! { CreatedTopic from topic: proto::CreateTopicOk { name: String, id: u64 = topic.topic_id, } }

/// Create a topic
#[utoipa::path(post, path = in_namespace!("/topics"), params(NamespacePath), request_body = NewTopic,
    responses((status = 201, description = "Created.", body = CreatedTopic)))]
async fn create_topic(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(topic, _): Body<NewTopic>,
) -> Result<(StatusCode, Json<CreatedTopic>)> {
    let request = proto::CreateTopic {
        name: format!("{}/{}/{}", path.tenant, path.namespace, topic.name),
        kind: topic.kind.unwrap_or(TopicKind::Stream).into(),
        partitions: topic.partitions.unwrap_or_default(),
        replication_factor: topic.replication_factor.unwrap_or_default(),
        settings: names::settings(&session, topic.settings).await,
        ..Default::default()
    };
    let created: proto::CreateTopicOk = session.change(request).await?;
    Ok((StatusCode::CREATED, Json(created.into())))
}

/// Describe a topic
#[utoipa::path(get, path = in_topic!(""), params(TopicPath), responses((status = 200, description = "The topic.", body = Topic)))]
async fn get_topic(session: Session, Path(path): Path<TopicPath>) -> Result<Json<Topic>> {
    let topic = session.admin().describe_topic(&path.name()).await?;
    Ok(Json(Topic { amqp_name: names::amqp_name(&*session.api.view()?, &topic.name), ..topic.into() }))
}

/// Change a topic's settings
#[utoipa::path(patch, path = in_topic!(""), params(TopicPath), request_body = SettingsChange,
    responses((status = 200, description = "The new version.", body = Version)))]
async fn change_topic(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(change, _): Body<SettingsChange>,
) -> Result<Json<Version>> {
    let SettingsChange { set, if_version } = change;
    let set = names::settings(&session, set).await;
    let proto::AlterTopicOk { version } =
        session.change(proto::AlterTopic { name: path.name(), set, if_version }).await?;
    Ok(Json(Version { version }))
}

/// Delete a topic and its data
#[utoipa::path(delete, path = in_topic!(""), params(TopicPath), responses((status = 204, description = "Deleted.")))]
async fn delete_topic(session: Session, Path(path): Path<TopicPath>) -> Result<StatusCode> {
    session.admin().delete_topic(&path.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a topic's partitions
#[utoipa::path(get, path = in_topic!("/partitions"), params(TopicPath), responses((status = 200, description = "All of them.", body = Partitions)))]
async fn list_partitions(session: Session, Path(path): Path<TopicPath>) -> Result<Json<Partitions>> {
    Ok(Json(Partitions { items: all(session.admin().describe_topic(&path.name()).await?.partitions) }))
}

body! {
    PartitionCount {
        /// The new total.
        #[schema(maximum = 1024)]
        partitions: u32,
    }
}

/// Add partitions to a topic
#[utoipa::path(post, path = in_topic!("/partitions"), params(TopicPath), request_body = PartitionCount,
    responses((status = 204, description = "They accept publishes.")))]
async fn add_partitions(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(count, _): Body<PartitionCount>,
) -> Result<StatusCode> {
    session.admin().add_partitions(&path.name(), count.partitions).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! { Replication { replication_factor: u32, } }

/// Set a topic's replication factor
#[utoipa::path(put, path = in_topic!("/replication"), params(TopicPath), request_body = Replication,
    responses((status = 204, description = "Set; moves add or remove the replicas.")))]
async fn set_replication_factor(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(new, _): Body<Replication>,
) -> Result<StatusCode> {
    session.admin().cluster().set_replication_factor(&path.name(), new.replication_factor).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! {
    Purge {
        /// Default: the high watermark.
        before: Option<u64>,
    }
}
response! { Purged { earliest_offset: u64, } }

/// Delete a partition's records below an offset
#[utoipa::path(post, path = in_topic!("/partitions/{partition}/purge"), params(PartitionPath), request_body = Purge,
    responses((status = 200, description = "The new start.", body = Purged)))]
async fn purge_partition(
    session: Session,
    Path(path): Path<PartitionPath>,
    Body(purge, _): Body<Purge>,
) -> Result<Json<Purged>> {
    session.admin().refresh_metadata().await?;
    let topic = session.topology(&path.name()).await?;
    let earliest = session.admin().purge(&topic, path.partition, purge.before.map(Offset)).await?;
    Ok(Json(Purged { earliest_offset: earliest.0 }))
}
