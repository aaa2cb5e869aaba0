//! Consumer groups: members, lag and offsets.

use axum::Json;
use axum::http::StatusCode;
use lockgate_client::{GroupDescription, Reset, TopicPartition};
use lockgate_wire::group::{GROUPS_PARTITIONS, GROUPS_TOPIC};
use lockgate_wire::proto;
use utoipa_axum::routes;

use super::reading::{if_any_responded, parse_start};
use super::{GroupPath, Routes};
use crate::error::Result;
use crate::extract::{Body, Path, Query};
use crate::json::{all, text};
use crate::names;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_consumer_groups))
        .routes(routes!(get_consumer_group, delete_consumer_group))
        .routes(routes!(reset_consumer_group))
        .routes(routes!(delete_consumer_group_offsets))
}

parameters! { ConsumerGroupPath in Path { tenant: String, namespace: String, group: String, } }

impl ConsumerGroupPath {
    fn name(&self) -> String {
        names::group_in(&self.tenant, &self.namespace, &self.group)
    }
}

enumeration! { GroupState { Empty, Stable, Rebalancing } }
response! {
    ConsumerGroupSummary from group: proto::GroupSummary {
        /// The group's id for Kafka clients, if it differs from its name.
        #[serde(skip_serializing_if = "Option::is_none")]
        group_id: Option<String> = names::kafka_id(&group.name),
        /// `TENANT/NAMESPACE/GROUP`.
        name: String,
        state: GroupState,
        generation: u64,
        members: u32,
        /// Such as `consumer` while its members are Kafka clients.
        protocol_type: Option<String> = text(group.protocol_type),
    }
}
response! {
    ConsumerGroups {
        items: Vec<ConsumerGroupSummary>,
        /// The coordinators that did not respond. Their groups are missing.
        unavailable_coordinators: Vec<u32>,
    }
}
response! { PartitionName from one: TopicPartition { topic: String = one.topic.to_string(), partition: u32, } }
response! {
    GroupMember from member: lockgate_client::GroupMember {
        id: String,
        /// Its IP address as a broker sees it.
        host: Option<String>,
        assigned: Vec<PartitionName> = all(member.assigned),
        /// The partitions that it has yet to release.
        revoking: Vec<PartitionName> = all(member.revoking),
    }
}
response! {
    PartitionProgress from one: lockgate_client::PartitionProgress {
        topic: String = one.partition.topic.to_string(),
        partition: u32 = one.partition.partition,
        /// A member's id.
        owner: Option<String>,
        /// The next offset to read.
        committed: Option<u64> = one.committed.map(|offset| offset.0),
        /// Absent, like the lag, while the partition is unavailable.
        high_watermark: Option<u64> = one.high_watermark.map(|offset| offset.0),
        lag: Option<u64>,
    }
}
response! {
    ConsumerGroup from group: GroupDescription {
        /// The sum of the partitions' lags; null while one is unavailable, or if no lag is known.
        total_lag: Option<u64> = group.total_lag(),
        /// The group's id for Kafka clients, if it differs from its name.
        #[serde(skip_serializing_if = "Option::is_none")]
        group_id: Option<String> = names::kafka_id(&group.summary.name),
        name: String = group.summary.name,
        state: GroupState = group.summary.state.into(),
        generation: u64 = group.summary.generation,
        /// Such as `consumer` while its members are Kafka clients.
        protocol_type: Option<String> = text(group.summary.protocol_type),
        /// The sum of the known lags, which is only a lower bound while `total_lag` is null. Use `total_lag`.
        #[schema(deprecated)]
        lag: u64 = group.partitions.iter().filter_map(|one| one.lag).sum(),
        /// The partitions whose end offset is unknown, and with it their lag.
        unavailable_partitions: u32 = group.partitions.iter().filter(|one| one.high_watermark.is_none()).count() as u32,
        members: Vec<GroupMember> = all(group.members),
        partitions: Vec<PartitionProgress> = all(group.partitions),
    }
}

parameters! {
    GroupFilter in Query {
        /// Only the groups that read the topic with this full name, or have offsets in it.
        topic: Option<String>,
        /// Leave out the groups of unavailable coordinators instead of failing.
        partial: Option<bool>,
    }
}

/// The groups of the coordinators that respond, and the numbers of the other coordinators.
async fn available_groups(session: &Session) -> Result<(Vec<proto::GroupSummary>, Vec<u32>)> {
    if let Some(list) = if_any_responded(session.groups().list_available().await)? {
        return Ok((list.items, list.unavailable_coordinators));
    }
    let coordinators = session.api.view()?.topic_by_name(GROUPS_TOPIC).map(|topic| topic.partitions.len() as u32);
    Ok((Vec::new(), (0..coordinators.unwrap_or(GROUPS_PARTITIONS)).collect()))
}

/// List the consumer groups that the caller can see
#[utoipa::path(get, path = "/v1/groups", params(GroupFilter),
    responses((status = 200, description = "Ordered by name.", body = ConsumerGroups)))]
async fn list_consumer_groups(session: Session, Query(filter): Query<GroupFilter>) -> Result<Json<ConsumerGroups>> {
    session.admin().refresh_metadata().await?;
    let (mut groups, unavailable_coordinators) = if filter.partial == Some(true) {
        available_groups(&session).await?
    } else {
        (session.groups().list().await?, Vec::new())
    };
    if let Some(topic) = filter.topic {
        let id = session.topology(&names::topic(&topic)).await?.id;
        groups.retain(|group| group.topics.contains(&id.0));
    }
    Ok(Json(ConsumerGroups { items: all(groups), unavailable_coordinators }))
}

/// Describe a consumer group
#[utoipa::path(get, path = in_namespace!("/groups/{group}"), params(ConsumerGroupPath),
    responses((status = 200, description = "The group.", body = ConsumerGroup)))]
async fn get_consumer_group(session: Session, Path(path): Path<ConsumerGroupPath>) -> Result<Json<ConsumerGroup>> {
    Ok(Json(session.groups().describe(&path.name()).await?.into()))
}

/// Delete a consumer group that has no members
#[utoipa::path(delete, path = in_namespace!("/groups/{group}"), params(ConsumerGroupPath), responses((status = 204, description = "Deleted.")))]
async fn delete_consumer_group(session: Session, Path(path): Path<ConsumerGroupPath>) -> Result<StatusCode> {
    session.groups().delete(&path.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a consumer group's offsets in a topic that none of its members reads
///
/// A group without members ceases to exist with its last offset.
#[utoipa::path(delete, path = in_namespace!("/groups/{group}/offsets/{topic}"), params(GroupPath),
    responses((status = 204, description = "The group has no offsets in the topic now.")))]
async fn delete_consumer_group_offsets(session: Session, Path(path): Path<GroupPath>) -> Result<StatusCode> {
    let group = names::group_in(&path.tenant, &path.namespace, &path.group);
    session.groups().delete_offsets(&group, &path.name()).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! {
    GroupReset {
        /// `earliest`, `latest`, an offset, `last:COUNT` or `time:UNIX_MS`.
        to: String,
        /// Topics of the group's namespace. Default: those in which it has offsets. Naming one creates the group.
        #[serde(default)]
        topics: Vec<String>,
        /// Only this partition of each topic.
        partition: Option<u32>,
        /// Returns the offsets without committing them.
        #[serde(default)]
        dry_run: bool,
    }
}
response! { GroupOffset { topic: String, partition: u32, offset: u64, } }
response! { GroupOffsets { items: Vec<GroupOffset>, } }

/// Move the offsets of a consumer group that has no members
#[utoipa::path(post, path = in_namespace!("/groups/{group}/reset"), params(ConsumerGroupPath), request_body = GroupReset,
    responses((status = 200, description = "The new offsets.", body = GroupOffsets)))]
async fn reset_consumer_group(
    session: Session,
    Path(path): Path<ConsumerGroupPath>,
    Body(body, _): Body<GroupReset>,
) -> Result<Json<GroupOffsets>> {
    let in_full =
        |topic: String| if topic.contains('/') { topic } else { format!("{}/{}/{topic}", path.tenant, path.namespace) };
    let mut reset = Reset::to(parse_start(&body.to)?);
    (reset.topics, reset.partition, reset.dry_run) =
        (body.topics.into_iter().map(in_full).collect(), body.partition, body.dry_run);
    let offsets = session.groups().reset(&path.name(), &reset).await?.into_iter();
    let items = offsets.map(|(at, offset)| GroupOffset {
        topic: at.topic.to_string(),
        partition: at.partition,
        offset: offset.0,
    });
    Ok(Json(GroupOffsets { items: items.collect() }))
}
