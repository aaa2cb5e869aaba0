//! ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848). A heartbeat states only what has changed, and the
//! coordinator keeps the rest, so a member can continue on any connection.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::consumer_group_describe_response::{self as described, DescribedGroup};
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatResponse, GroupId};
use kafka_protocol::protocol::StrBytes;
use lockgate_wire::group::SUSPEND_EPOCH;
use lockgate_wire::name::{MAX_NAME_BYTES, shown};
use lockgate_wire::proto::{self, Assignor, ConsumerHeartbeat, ConsumerHeartbeatOk, ConsumerOutcome};
use uuid::Uuid;

use super::group_admin::{description, is_consumer_group, state_name};
use super::membership::new_member_id;
use super::operations::Authorized;
use super::topic_ids::topic_uuid;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, text, topic_name};
use crate::topics::{self, Namespace};

/// Clients cannot choose it in this protocol. This is Kafka's default.
const SESSION_TIMEOUT_MS: u32 = 45_000;
/// The Java client repeats a join that it has to retry without any backoff, so the response is delayed by this much.
const JOIN_BACKOFF_MS: u64 = 250;
const ASSIGNORS: [(&str, Assignor); 2] = [("uniform", Assignor::Uniform), ("range", Assignor::Range)];
/// Kafka's member types.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// For values that only describe a member.
pub(super) fn truncated(value: &str) -> String {
    value[..value.floor_char_boundary(MAX_NAME_BYTES)].to_owned()
}

/// The `TENANT/NAMESPACE/` of a full name.
pub(super) fn namespace_of(full: &str) -> Namespace {
    Namespace(full.trim_end_matches(|character: char| character != '/').into())
}

/// A topic of another cluster gets the id 0, which no topic has.
fn read_owned(cx: &Cx, topic: &mut Reader) -> Result<proto::TopicPartitions> {
    let uuid = Uuid::from_slice(&topic.fixed(16)?).unwrap_or_default();
    let id = uuid.as_u64_pair().1;
    let partitions = topic.array(|one| one.i32().map(i32::cast_unsigned))?;
    Ok(proto::TopicPartitions { topic_id: if topic_uuid(cx, id) == uuid { id } else { 0 }, partitions })
}

pub(crate) async fn heartbeat(cx: &Cx, request: &mut Reader, client_id: &str) -> Result<Body> {
    let (group, mut member, epoch) = (request.string()?, request.string()?, request.i32()?);
    let (instance_id, rack, rebalance_timeout_ms) = (request.string()?, request.string()?, request.i32()?);
    let (names, pattern) = (request.nullable_array(Reader::string)?, request.since(1, Reader::nullable_string)?);
    let (assignor, owned) = (request.nullable_string()?, request.nullable_structs(|topic| read_owned(cx, topic))?);
    // From version 1 on, the client chooses its id.
    if member.is_empty() && epoch == 0 && request.version == 0 {
        member = new_member_id(cx, client_id);
    }
    let beat = ConsumerHeartbeat {
        group,
        member: member.clone(),
        epoch: epoch.into(),
        instance_id,
        client_id: truncated(client_id),
        client_host: cx.environment.client_host.clone(),
        session_timeout_ms: SESSION_TIMEOUT_MS,
        rack: truncated(&rack),
        rebalance_timeout_ms: rebalance_timeout_ms.max(0) as u32,
        topics: names.map(|names| proto::TopicNames { names }),
        pattern,
        owned: owned.map(|topics| proto::PartitionSet { topics }),
        ..Default::default()
    };
    let outcome = send(cx, beat, assignor).await;
    if epoch == 0 && code(&outcome) == Code::CoordinatorLoadInProgress.code() {
        cx.clock.sleep(JOIN_BACKOFF_MS).await;
    }
    let mut response =
        ConsumerGroupHeartbeatResponse::default().with_error_code(code(&outcome)).with_error_message(message(&outcome));
    if let Ok(accepted) = outcome {
        let topic = |topic: proto::TopicPartitions| {
            TopicPartitions::default()
                .with_topic_id(topic_uuid(cx, topic.topic_id))
                .with_partitions(topic.partitions.into_iter().map(u32::cast_signed).collect())
        };
        response.member_id = Some(text(member));
        (response.member_epoch, response.heartbeat_interval_ms) = (accepted.epoch as i32, accepted.interval_ms as i32);
        response.assignment = accepted
            .assignment
            .map(|set| Assignment::default().with_topic_partitions(set.topics.into_iter().map(topic).collect()));
    }
    encode(&response, request.version)
}

/// Takes a heartbeat that still has Kafka's names for its group and topics.
async fn send(cx: &Cx, mut beat: ConsumerHeartbeat, assignor: Option<String>) -> Outcome<ConsumerHeartbeatOk> {
    if beat.group.is_empty() {
        return Err(Failure::new(Code::InvalidRequest, "the group id is empty; set group.id"));
    }
    if let Some(name) = assignor {
        let Some((_, assignor)) = ASSIGNORS.into_iter().find(|(known, _)| *known == name) else {
            let problem =
                format!("there is no assignor `{}`; set group.remote.assignor to uniform or range", shown(&name));
            return Err(Failure::new(Code::UnsupportedAssignor, problem));
        };
        beat.set_assignor(assignor);
    }
    let login = topics::namespace(cx).await.map_err(Failure::of_group)?;
    let group = topics::group(cx, &beat.group).await.map_err(Failure::of_group)?;
    let namespace = namespace_of(&group.name);
    for name in beat.topics.iter_mut().flat_map(|topics| &mut topics.names) {
        let full = login.full(name);
        let Some(short) = namespace.own(&full) else {
            let problem = format!(
                "group {} cannot read topic {} of another namespace; use a group there",
                group.name,
                shown(&full)
            );
            return Err(Failure::new(Code::InvalidRequest, problem));
        };
        short.clone_into(name);
    }
    (beat.group, beat.topic_id, beat.partition) = (group.name, group.topic_id, group.partition);
    let is_leave = beat.epoch < 0;
    let response = if is_leave { cx.call_through_stall(beat).await } else { cx.call(beat).await };
    let response: ConsumerHeartbeatOk = response.map_err(Failure::of_group)?;
    let code = match response.outcome() {
        ConsumerOutcome::Done => return Ok(response),
        ConsumerOutcome::FencedEpoch => Code::FencedMemberEpoch,
        ConsumerOutcome::UnreleasedInstance => Code::UnreleasedInstanceId,
        ConsumerOutcome::InvalidPattern => Code::InvalidRegularExpression,
        ConsumerOutcome::TopicForbidden => Code::TopicAuthorizationFailed,
        ConsumerOutcome::InconsistentProtocol => Code::InconsistentGroupProtocol,
        _ => Code::UnknownServerError,
    };
    Err(Failure::new(code, response.reason))
}

/// Checks the member that an OffsetFetch names. Tools name none, and other kinds of group do not check.
pub(super) fn check_member(group: &proto::DescribeGroupOk, id: &str, epoch: i32) -> Outcome<()> {
    if (id.is_empty() && epoch < 0) || !group.summary.as_ref().is_some_and(is_consumer_group) {
        return Ok(());
    }
    let member = group.members.iter().find(|member| member.member == id);
    let member = member.ok_or_else(|| Failure::new(Code::UnknownMemberId, ""))?;
    // The request may have been overtaken by a heartbeat that brought more partitions.
    let previous = member.consumer.as_ref().map_or(0, |profile| profile.previous_epoch);
    if epoch > 0 && [member.epoch, previous].contains(&(epoch as u64)) {
        Ok(())
    } else {
        Err(Failure::new(Code::StaleMemberEpoch, ""))
    }
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (mut response, mut seen) = (ConsumerGroupDescribeResponse::default(), BTreeSet::new());
    let names = request.array(Reader::string)?;
    let authorized = Authorized::load_if(cx, request.bool()?).await;
    for name in names.into_iter().filter(|name| seen.insert(name.clone())) {
        let outcome = describe_group(cx, &name, authorized.as_ref()).await;
        let (error_code, error_message) = (code(&outcome), message(&outcome));
        let group = outcome.unwrap_or_default().with_group_id(GroupId(text(name)));
        response.groups.push(group.with_error_code(error_code).with_error_message(error_message));
    }
    encode(&response, request.version)
}

/// After `GROUP_ID_NOT_FOUND`, tools try DescribeGroups.
async fn describe_group(cx: &Cx, name: &str, authorized: Option<&Authorized>) -> Outcome<DescribedGroup> {
    let login = topics::namespace(cx).await.map_err(Failure::of_group)?;
    let group = description(cx, name).await.map_err(Failure::of_group)?.unwrap_or_default();
    let Some(summary) = group.summary.as_ref().filter(|summary| is_consumer_group(summary)) else {
        let problem = format!("group {} has no members with group.protocol=consumer", shown(name));
        return Err(Failure::new(Code::GroupIdNotFound, problem));
    };
    let is_hidden =
        |id: u64| !group.topic_names.contains_key(&id) && cx.view().topic(lockgate_wire::TopicId(id)).is_some();
    if group.members.iter().flat_map(|member| &member.assigned).any(|topic| is_hidden(topic.topic_id)) {
        return Err(Failure::new(
            Code::TopicAuthorizationFailed,
            "the login may not describe one of the group's topics",
        ));
    }
    let assignor = ASSIGNORS.into_iter().find(|(_, one)| *one == summary.assignor()).map_or("", |(name, _)| name);
    let names = Names { cx, login, namespace: namespace_of(&summary.name), group: &group };
    Ok(DescribedGroup::default()
        .with_group_state(text(state_name(summary)))
        .with_group_epoch(summary.generation as i32)
        .with_assignment_epoch(summary.generation as i32)
        .with_assignor_name(text(assignor))
        .with_members(group.members.iter().map(|member| names.member(member)).collect())
        .with_authorized_operations(authorized.map_or(i32::MIN, |authorized| authorized.group(&group))))
}

/// As in Kafka, a revoked partition is described as assigned until its release.
fn owned_partitions(member: &proto::GroupMember) -> Vec<proto::TopicPartitions> {
    let mut topics = BTreeMap::<u64, BTreeSet<u32>>::new();
    for topic in member.assigned.iter().chain(&member.revoking) {
        topics.entry(topic.topic_id).or_default().extend(&topic.partitions);
    }
    let topics = topics.into_iter();
    topics.map(|(topic_id, owned)| proto::TopicPartitions { topic_id, partitions: Vec::from_iter(owned) }).collect()
}

/// Describes a group's members with the topic names and ids that the client knows.
struct Names<'a> {
    cx: &'a Cx,
    login: Namespace,
    /// The group's.
    namespace: Namespace,
    group: &'a proto::DescribeGroupOk,
}

impl Names<'_> {
    fn kafka_name(&self, full: &str) -> String {
        self.login.own(full).unwrap_or(full).to_owned()
    }

    fn assignment(&self, topics: &[proto::TopicPartitions]) -> described::Assignment {
        let topic = |topic: &proto::TopicPartitions| {
            let name = self.kafka_name(self.group.topic_names.get(&topic.topic_id)?);
            let named = described::TopicPartitions::default()
                .with_topic_id(topic_uuid(self.cx, topic.topic_id))
                .with_topic_name(topic_name(name));
            Some(named.with_partitions(topic.partitions.iter().map(|one| one.cast_signed()).collect()))
        };
        described::Assignment::default().with_topic_partitions(topics.iter().filter_map(topic).collect())
    }

    fn member(&self, member: &proto::GroupMember) -> described::Member {
        let profile = member.consumer.clone().unwrap_or_default();
        let optional = |value: String| -> Option<StrBytes> { (!value.is_empty()).then(|| text(value)) };
        let subscribed = profile.topics.iter().map(|name| topic_name(self.kafka_name(&self.namespace.full(name))));
        described::Member::default()
            .with_member_id(text(&member.member))
            .with_member_epoch(if profile.is_suspended { SUSPEND_EPOCH as i32 } else { member.epoch as i32 })
            .with_member_type(if member.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER })
            .with_subscribed_topic_names(subscribed.collect())
            .with_subscribed_topic_regex(Some(text(profile.pattern)))
            .with_instance_id(optional(profile.instance_id))
            .with_rack_id(optional(profile.rack))
            .with_client_id(text(profile.client_id))
            .with_client_host(text(format!("/{}", member.host)))
            .with_assignment(self.assignment(&owned_partitions(member)))
            .with_target_assignment(self.assignment(&member.target))
    }
}
