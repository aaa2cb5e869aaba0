//! ShareGroupHeartbeat and ShareGroupDescribe. A member is assigned every partition of its topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages::share_group_describe_response::{self as described, DescribedGroup};
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{GroupId, ShareGroupDescribeResponse, ShareGroupHeartbeatResponse};
use lockgate_catalog::TopicView;
use lockgate_wire::ErrorKind;
use lockgate_wire::error::Advice;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, GroupState, GroupSummary, ShareGroupOk, ShareMember, ShareStep};
use lockgate_wire::share::HEARTBEAT_MS;

use super::{GROUP_TYPE, Group, is_enabled};
use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Outcome, Result, code, message};
use crate::group_ids;
use crate::handlers::consumer_protocol::truncated;
use crate::handlers::operations::Authorized;
use crate::handlers::topic_ids::topic_uuid;
use crate::reader::Reader;
use crate::response::{Body, encode, text, topic_name};
use crate::topics::Namespace;

/// The heartbeat interval while a topic's work group could not be created.
const RETRY_MS: u64 = 500;

fn partitions(topic: &TopicView) -> Vec<i32> {
    (0..topic.partitions.len() as i32).collect()
}

async fn check_visible(group: &Group<'_>, topics: impl IntoIterator<Item = &String>) -> Outcome<()> {
    let login = Authorized::load_if(group.cx, true).await;
    if topics.into_iter().all(|name| login.as_ref().is_some_and(|login| login.may_view(&group.namespace.full(name)))) {
        return Ok(());
    }
    Err(Failure::new(Code::TopicAuthorizationFailed, "the login may not describe one of the group's topics"))
}

/// Compacted topics are not assigned, so a consumer that has no other would wait for ever.
fn check_consumable(group: &Group<'_>, topics: &[String]) -> Outcome<()> {
    let is_compacted = |name: &String| group.topic(name).is_some_and(|topic| topic.config.compacts());
    let Some(name) = topics.first().filter(|_| topics.iter().all(is_compacted)) else { return Ok(()) };
    let problem = format!(
        "a share group cannot read topic {name}, which is compacted; read it with a consumer group, or set its \
         cleanup.policy to delete"
    );
    Err(Failure::new(Code::InvalidRequest, problem))
}

pub(crate) async fn heartbeat(cx: &Cx, request: &mut Reader, client_id: &str) -> Result<Body> {
    let (group, id, epoch, rack) = (request.string()?, request.string()?, request.i32()?, request.string()?);
    let topics = request.nullable_array(Reader::string)?;
    let (client_id, client_host, rack) = (truncated(client_id), cx.environment.client_host.clone(), truncated(&rack));
    let outcome =
        send(cx, &group, ShareMember { id, epoch, topics: Vec::new(), client_id, client_host, rack }, topics).await;
    let (error_code, error_message) = (code(&outcome), message(&outcome));
    encode(&outcome.unwrap_or_default().with_error_code(error_code).with_error_message(error_message), request.version)
}

async fn send(
    cx: &Cx,
    id: &str,
    mut member: ShareMember,
    topics: Option<Vec<String>>,
) -> Outcome<ShareGroupHeartbeatResponse> {
    if id.is_empty() {
        return Err(Failure::new(Code::InvalidRequest, "the group id is empty; set group.id"));
    }
    let group = Group::find(cx, id).await.map_err(Failure::of_group)?;
    member.topics = BTreeSet::from_iter(topics.iter().flatten().cloned()).into_iter().collect();
    if let Some(name) = member.topics.iter().find(|name| group.namespace.own(&group.namespace.full(name)).is_none()) {
        let problem =
            format!("group {} cannot read topic {} of another namespace; use a group there", shown(id), shown(name));
        return Err(Failure::new(Code::InvalidRequest, problem));
    }
    let response = ShareGroupHeartbeatResponse::default().with_member_id(Some(text(&member.id)));
    // An error about the group comes first, and a refused member does not join.
    let checked = check_visible(&group, &member.topics).await.and_then(|()| check_consumable(&group, &member.topics));
    let is_leave = member.epoch < 0;
    let (has_topics, validate_only) = (topics.is_some(), checked.is_err());
    let beat =
        proto::ShareGroup { member: Some(member), has_topics, validate_only, ..group.request(ShareStep::Heartbeat) };
    let outcome: NativeResult<ShareGroupOk> =
        if is_leave { cx.call_through_stall(beat).await } else { cx.call(beat).await };
    let ShareGroupOk { members, configs, .. } = outcome.map_err(|error| match error.kind {
        ErrorKind::MemberFenced => Failure::new(Code::FencedMemberEpoch, error.message),
        _ => Failure::of_group(error),
    })?;
    checked?;
    let Some(member) = members.first() else { return Ok(response.with_member_epoch(-1)) };
    let (mut assigned, mut interval_ms) = (Vec::new(), HEARTBEAT_MS.of(&configs));
    for topic in member.topics.iter().filter_map(|name| group.assignable_topic(name)) {
        match group.open(&topic, &configs).await {
            // As in Kafka, the fetch reports that the login may not read.
            Err(error) if error.kind == ErrorKind::Forbidden || topic.work_groups.contains_key(group.work_group()) => {}
            Err(error)
                if error.advice() != Advice::Terminal
                    || matches!(error.kind, ErrorKind::TopicNotFound | ErrorKind::PartitionNotFound) =>
            {
                interval_ms = RETRY_MS;
                continue;
            }
            opened => opened.map_err(Failure::of_group)?,
        }
        assigned.push(
            TopicPartitions::default().with_topic_id(topic_uuid(cx, topic.id.0)).with_partitions(partitions(&topic)),
        );
    }
    let assignment = Some(Assignment::default().with_topic_partitions(assigned));
    Ok(response
        .with_member_epoch(member.epoch)
        .with_heartbeat_interval_ms(interval_ms as i32)
        .with_assignment(assignment))
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (mut response, mut seen, ids) =
        (ShareGroupDescribeResponse::default(), BTreeSet::new(), request.array(Reader::string)?);
    let authorized = Authorized::load_if(cx, request.bool()?).await;
    for id in ids.into_iter().filter(|id| seen.insert(id.clone())) {
        let outcome = describe_group(cx, &id, authorized.as_ref()).await;
        let (error_code, error_message) = (code(&outcome), message(&outcome));
        let group = outcome.unwrap_or_default().with_group_id(GroupId(text(id)));
        response.groups.push(group.with_error_code(error_code).with_error_message(error_message));
    }
    encode(&response, request.version)
}

async fn describe_group(cx: &Cx, id: &str, authorized: Option<&Authorized>) -> Outcome<DescribedGroup> {
    let group = Group::find(cx, id).await.map_err(Failure::of_group)?;
    let ShareGroupOk { epoch, members, .. } = group.call(ShareStep::Describe).await.map_err(Failure::of_group)?;
    check_visible(&group, members.iter().flat_map(|member| &member.topics)).await?;
    let assigned = |name: &String| {
        let topic: Arc<TopicView> =
            group.assignable_topic(name).filter(|topic| topic.work_groups.contains_key(group.work_group()))?;
        let named = described::TopicPartitions::default().with_topic_name(topic_name(name));
        Some(named.with_topic_id(topic_uuid(cx, topic.id.0)).with_partitions(partitions(&topic)))
    };
    let member = |member: &ShareMember| {
        described::Member::default()
            .with_member_id(text(&member.id))
            .with_member_epoch(member.epoch)
            .with_rack_id(Some(text(&member.rack)).filter(|rack| !rack.is_empty()))
            .with_client_id(text(&member.client_id))
            .with_client_host(text(format!("/{}", member.client_host)))
            .with_subscribed_topic_names(member.topics.iter().map(topic_name).collect())
            .with_assignment(
                described::Assignment::default()
                    .with_topic_partitions(member.topics.iter().filter_map(assigned).collect()),
            )
    };
    let summary = Some(GroupSummary { name: group.coordinator.name.clone(), ..GroupSummary::default() });
    let operations =
        authorized.map(|authorized| authorized.group(&proto::DescribeGroupOk { summary, ..Default::default() }));
    Ok(DescribedGroup::default()
        .with_group_state(text(if members.is_empty() { "Empty" } else { "Stable" }))
        .with_group_epoch(epoch.cast_signed())
        .with_assignment_epoch(epoch.cast_signed())
        .with_assignor_name(text("simple"))
        .with_members(members.iter().map(member).collect())
        .with_authorized_operations(operations.unwrap_or(i32::MIN)))
}

/// One coordinator's share groups in a namespace, by Kafka's ids. Unlike other groups with members, they have generation 0.
pub(in crate::handlers) async fn list(
    cx: &Cx,
    namespace: &Namespace,
    topic_id: u64,
    partition: u32,
) -> NativeResult<Vec<GroupSummary>> {
    let (mut groups, mut after) = (Vec::new(), is_enabled(cx).then(|| namespace.0.to_string()));
    while let Some(group) = after {
        let request =
            proto::ShareGroup { topic_id, partition, group, step: ShareStep::List as i32, ..Default::default() };
        let ShareGroupOk { listed, .. } = cx.call(request).await?;
        after = listed.keys().next_back().filter(|last| namespace.own(last).is_some()).cloned();
        groups.extend(listed.into_iter().filter_map(|(name, members)| {
            let (name, state) = (
                group_ids::to_kafka(&cx.view(), namespace, &name)?,
                if members == 0 { GroupState::Empty } else { GroupState::Stable },
            );
            Some(GroupSummary {
                name,
                members,
                state: state as i32,
                protocol_type: GROUP_TYPE.into(),
                ..GroupSummary::default()
            })
        }));
    }
    Ok(groups)
}
