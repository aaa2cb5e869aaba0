//! Work groups: their settings, counts and unsettled messages.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::http::StatusCode;
use futures_util::stream::{self, StreamExt};
use lockgate_catalog::access::quota::Quota;
use lockgate_client::{PeekedMessage, Topic};
use lockgate_wire::name::shown;
use lockgate_wire::{ErrorKind, Offset, proto};
use utoipa_axum::routes;

use super::quotas::check_rate;
use super::reading::{CONCURRENCY, if_any_responded, if_available};
use super::record::{MAX_RESPONSE_BYTES, Presentation, Record};
use super::{GroupPath, PAGE, Routes, TopicPath};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Body, Path, Query};
use crate::json::{node_id, text};
use crate::session::Session;

/// A listing with a filter examines at most this many messages.
const MAX_EXAMINED: usize = 100_000;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_work_groups, create_work_group))
        .routes(routes!(get_work_group, change_work_group, delete_work_group))
        .routes(routes!(list_messages))
        .routes(routes!(list_consumers))
        .routes(routes!(purge_work_group))
        .routes(routes!(cancel_message))
}

response! {
    WorkGroup from group: proto::WorkGroup {
        name: String,
        paused: bool,
        /// The effective values.
        settings: BTreeMap<String, String>,
        /// The settings that the group sets itself.
        overridden: Vec<String>,
    }
}
response! { WorkGroups { items: Vec<WorkGroup>, } }
response! {
    /// Sums over the available partitions.
    #[derive(Default)]
    WorkCounts {
        ready: u64,
        /// Waiting for a delay or a backoff.
        delayed: u64,
        leased: u64,
        /// Waiting for an earlier message with the same key.
        blocked: u64,
        /// Waiting to be published to the dead-letter topic.
        dead: u64,
        /// This and the next two are totals since the group's creation.
        acked: u64,
        dead_lettered: u64,
        dropped: u64,
        /// The most workers that any partition has.
        members: u32,
        /// Why dead messages cannot be published.
        dead_letter_error: Option<String>,
        /// The time since the oldest unsettled message was published, delayed ones included.
        oldest_age_ms: Option<u64>,
        /// The longest that a partition's next ready message has been due.
        ready_age_ms: Option<u64>,
        /// The time until the next delayed message is due.
        next_due_ms: Option<u64>,
        /// Why messages are not being delivered.
        waiting: BTreeSet<String>,
        unavailable_partitions: Vec<u32>,
    }
}
response! { WorkGroupDescription { #[serde(flatten)] group: WorkGroup, counts: WorkCounts, } }

/// List a topic's work groups
#[utoipa::path(get, path = in_topic!("/groups"), params(TopicPath), responses((status = 200, description = "All of them.", body = WorkGroups)))]
async fn list_work_groups(session: Session, Path(path): Path<TopicPath>) -> Result<Json<WorkGroups>> {
    let proto::ListWorkGroupsOk { groups, .. } = session.read(proto::ListWorkGroups { topic: path.name() }).await?;
    Ok(Json(WorkGroups { items: crate::json::all(groups) }))
}

pub(super) async fn find(session: &Session, topic: &str, name: &str) -> Result<proto::WorkGroup> {
    let proto::ListWorkGroupsOk { groups, .. } = session.read(proto::ListWorkGroups { topic: topic.into() }).await?;
    let missing =
        || ApiError::new(ErrorKind::GroupNotFound, format!("topic {topic} has no work group {}", shown(name)));
    groups.into_iter().find(|group| group.name == name).ok_or_else(missing)
}

/// Describe a work group, with its message counts
#[utoipa::path(get, path = in_topic!("/groups/{group}"), params(GroupPath),
    responses((status = 200, description = "The group.", body = WorkGroupDescription)))]
async fn get_work_group(session: Session, Path(path): Path<GroupPath>) -> Result<Json<WorkGroupDescription>> {
    let group = find(&session, &path.name(), &path.group).await?.into();
    let counts = count(&session, &session.topology(&path.name()).await?, &path.group).await?;
    Ok(Json(WorkGroupDescription { group, counts }))
}

async fn count(session: &Session, topic: &Topic, group: &str) -> Result<WorkCounts> {
    let parts = stream::iter(0..topic.partitions).map(|partition| {
        let request =
            proto::DescribeWork { topic_id: topic.id.0, partition, group: group.into(), ..Default::default() };
        if_available(topic.partitions as usize, session.read::<_, proto::DescribeWorkOk>(request))
    });
    let mut sum = WorkCounts::default();
    for (partition, part) in (0..).zip(parts.buffered(CONCURRENCY).collect::<Vec<_>>().await) {
        let Some(part) = part? else {
            sum.unavailable_partitions.push(partition);
            continue;
        };
        sum.ready += part.ready;
        sum.delayed += part.delayed;
        sum.leased += part.leased;
        sum.blocked += part.blocked;
        sum.dead += part.dead;
        sum.acked += part.acked;
        sum.dead_lettered += part.dead_lettered;
        sum.dropped += part.dropped;
        sum.oldest_age_ms = sum.oldest_age_ms.max(part.oldest_age_ms);
        sum.ready_age_ms = sum.ready_age_ms.max(part.ready_age_ms);
        sum.next_due_ms = sum.next_due_ms.into_iter().chain(part.next_due_ms).min();
        sum.waiting.extend(part.waiting);
        sum.members = sum.members.max(part.members);
        sum.dead_letter_error = sum.dead_letter_error.or(text(part.dead_letter_error));
    }
    Ok(sum)
}

parameters! {
    ConsumerFilter in Query {
        /// Default: 0.
        partition: Option<u32>,
    }
}
response! {
    AmqpConsumer from one: proto::ConsumerDetails {
        tag: String,
        user: String,
        /// The client's `HOST:PORT`.
        address: String,
        /// The node of its connection.
        node: Option<u32> = node_id(one.node_id),
        channel: u32,
        /// 0: no limit.
        prefetch: u32,
        no_ack: bool,
        exclusive: bool = one.is_exclusive,
        /// 0: none.
        ack_timeout_ms: u64,
    }
}
response! {
    Consumer from one: proto::ListedConsumer {
        /// Null for a native worker.
        amqp: Option<AmqpConsumer> = one.details.map(AmqpConsumer::from),
        priority: i32,
        /// The messages that it holds in this partition.
        leased: u64,
        /// Another consumer of an exclusive group gets the messages.
        standby: bool = one.is_standby,
    }
}
response! {
    Consumers from work: proto::DescribeWorkOk {
        /// The oldest 1000. A leader before 0.5.0 lists none.
        items: Vec<Consumer> = crate::json::all(work.listed_consumers),
        total: u32 = work.consumers,
    }
}

/// List the consumers that are subscribed to one partition of a work group
#[utoipa::path(get, path = in_topic!("/groups/{group}/consumers"), params(GroupPath, ConsumerFilter),
    responses((status = 200, description = "Oldest first.", body = Consumers)))]
async fn list_consumers(
    session: Session,
    Path(path): Path<GroupPath>,
    Query(filter): Query<ConsumerFilter>,
) -> Result<Json<Consumers>> {
    session.admin().refresh_metadata().await?;
    let (topic_id, partition) = (session.topology(&path.name()).await?.id.0, filter.partition.unwrap_or(0));
    let request =
        proto::DescribeWork { topic_id, partition, group: path.group, lists_consumers: true, ..Default::default() };
    Ok(Json(session.read::<_, proto::DescribeWorkOk>(request).await?.into()))
}

body! {
    NewWorkGroup {
        name: String,
        /// Overrides of the topic's settings.
        #[serde(default)]
        settings: BTreeMap<String, String>,
    }
}

/// Create a work group unless it exists
#[utoipa::path(post, path = in_topic!("/groups"), params(TopicPath), request_body = NewWorkGroup,
    responses((status = 204, description = "It exists.")))]
async fn create_work_group(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(group, _): Body<NewWorkGroup>,
) -> Result<StatusCode> {
    let settings = crate::names::settings(&session, group.settings).await;
    session.work_groups(&path.name()).await?.create(&group.name, settings).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! {
    WorkGroupChange {
        /// Overrides of the topic's settings. An empty value removes one.
        #[serde(default)]
        set: BTreeMap<String, String>,
        /// Stops or resumes deliveries.
        paused: Option<bool>,
    }
}

/// Configure, pause or resume a work group
#[utoipa::path(patch, path = in_topic!("/groups/{group}"), params(GroupPath), request_body = WorkGroupChange,
    responses((status = 204, description = "Changed.")))]
async fn change_work_group(
    session: Session,
    Path(path): Path<GroupPath>,
    Body(change, _): Body<WorkGroupChange>,
) -> Result<StatusCode> {
    let (topic, WorkGroupChange { set, paused }) = (path.name(), change);
    let set = crate::names::settings(&session, set).await;
    let request = proto::ChangeWorkGroup { topic, group: path.group, set, paused, ..Default::default() };
    let proto::ChangeWorkGroupOk {} = session.change(request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a work group
#[utoipa::path(delete, path = in_topic!("/groups/{group}"), params(GroupPath), responses((status = 204, description = "Deleted.")))]
async fn delete_work_group(session: Session, Path(path): Path<GroupPath>) -> Result<StatusCode> {
    session.work_groups(&path.name()).await?.delete(&path.group).await?;
    Ok(StatusCode::NO_CONTENT)
}

enumeration! { MessageState { Ready, Delayed, Leased, Blocked, Dead } }
parameters! {
    Peek in Query {
        /// Default: 100.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
        /// Cuts longer values.
        max_value_bytes: Option<u32>,
        /// Adds `key_decoded` and `value_decoded` through the node's schema registry. Default: false.
        decode: Option<bool>,
        /// Leave out unavailable partitions instead of failing.
        partial: Option<bool>,
    }
}
response! {
    Message {
        /// The topic that has it. For a dead letter, that is the dead-letter topic.
        topic: String,
        /// That queue's name for AMQP clients, if it differs.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String>,
        state: MessageState,
        failures: u32,
        #[serde(flatten)]
        record: Record,
    }
}
response! {
    Messages {
        items: Vec<Message>,
        /// The listing ended before the last message.
        more: bool,
        /// The partitions whose messages are missing, by the full name of their topic.
        unavailable_partitions: BTreeMap<String, Vec<u32>>,
    }
}

impl Peek {
    pub(super) fn presentation(&self, session: &Session) -> Presentation {
        Presentation::new(&session.api, self.max_value_bytes, self.decode)
    }
}

impl Messages {
    pub(super) async fn decoded(mut self, session: &Session, presentation: Presentation) -> Self {
        let records = self.items.iter_mut().map(|message| (message.topic.as_str(), &mut message.record));
        presentation.decode(&session.api, records.collect()).await;
        self
    }
}

pub(super) async fn peek(
    session: &Session,
    (topic, group): (&str, &str),
    query: Peek,
    is_wanted: impl Fn(&PeekedMessage) -> bool,
) -> Result<Messages> {
    let limit = bounded("limit", query.limit.unwrap_or(100), 1..=PAGE)? as usize;
    let groups = session.work_groups(topic).await?;
    let peek = match query.partial {
        Some(true) => if_any_responded(groups.peek_available(group).await)?,
        _ => Some(groups.peek(group).await?),
    };
    let mut unavailable_partitions = BTreeMap::new();
    let Some(mut peek) = peek else {
        unavailable_partitions.insert(groups.topic().name.clone(), (0..groups.topic().partitions).collect());
        return Ok(Messages { items: Vec::new(), more: false, unavailable_partitions });
    };
    if !peek.unavailable_partitions().is_empty() {
        unavailable_partitions.insert(groups.topic().name.clone(), peek.unavailable_partitions().to_vec());
    }
    let amqp_name = crate::names::amqp_name(&*session.api.view()?, topic);
    let (mut items, mut bytes, mut examined) = (Vec::new(), 0, 0);
    while let Some(message) = peek.next().await? {
        examined += 1;
        if items.len() == limit || bytes >= MAX_RESPONSE_BYTES || examined > MAX_EXAMINED {
            return Ok(Messages { items, more: true, unavailable_partitions });
        }
        if is_wanted(&message) {
            let record = Record::received(message.record, query.presentation(session));
            bytes += record.size();
            items.push(Message {
                topic: topic.to_owned(),
                amqp_name: amqp_name.clone(),
                state: (message.state as i32).into(),
                failures: message.failures,
                record,
            });
        }
    }
    Ok(Messages { items, more: false, unavailable_partitions })
}

/// List a work group's unsettled messages without leasing them
#[utoipa::path(get, path = in_topic!("/groups/{group}/messages"), params(GroupPath, Peek),
    responses((status = 200, description = "By partition and offset.", body = Messages)))]
async fn list_messages(
    session: Session,
    Path(path): Path<GroupPath>,
    Query(query): Query<Peek>,
) -> Result<Json<Messages>> {
    check_rate(&session, &path.name(), Quota::ReadRate).await?;
    let presentation = query.presentation(&session);
    let messages = peek(&session, (&path.name(), &path.group), query, |_| true).await?;
    Ok(Json(messages.decoded(&session, presentation).await))
}

response! { Discarded { discarded: u64, } }

/// Remove all of a work group's unsettled messages
#[utoipa::path(post, path = in_topic!("/groups/{group}/purge"), params(GroupPath),
    responses((status = 200, description = "How many.", body = Discarded)))]
async fn purge_work_group(session: Session, Path(path): Path<GroupPath>) -> Result<Json<Discarded>> {
    Ok(Json(Discarded { discarded: session.work_groups(&path.name()).await?.purge(&path.group).await? }))
}

body! { Cancel { partition: u32, offset: u64, } }

/// Cancel one message of a work group
///
/// It may be in any state. A worker that holds it loses its lease.
#[utoipa::path(post, path = in_topic!("/groups/{group}/cancel"), params(GroupPath), request_body = Cancel,
    responses((status = 200, description = "0 if it was settled already, or does not exist.", body = Discarded)))]
async fn cancel_message(
    session: Session,
    Path(path): Path<GroupPath>,
    Body(at, _): Body<Cancel>,
) -> Result<Json<Discarded>> {
    let existed = session.work_groups(&path.name()).await?.cancel(&path.group, at.partition, Offset(at.offset)).await?;
    Ok(Json(Discarded { discarded: existed.into() }))
}
