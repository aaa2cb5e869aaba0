//! ListGroups, DescribeGroups and DeleteGroups. They cover native groups too.

use std::collections::BTreeSet;

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{DeleteGroupsResponse, DescribeGroupsResponse, GroupId, ListGroupsResponse};
use lockgate_wire::ErrorKind;
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::proto::{self, GroupState};

use super::brokers::Brokers;
use super::membership::CONSUMER;
use super::offsets_topic;
use super::operations::Authorized;
use super::share;
use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Result, code};
use crate::group_ids;
use crate::reader::Reader;
use crate::response::{Body, encode, text};
use crate::topics::{self, Group};

/// Whether a member uses `group.protocol=consumer`, or the last one did.
pub(super) fn is_consumer_group(group: &proto::GroupSummary) -> bool {
    group.assignor() != proto::Assignor::Unspecified
}

fn group_type(group: &proto::GroupSummary) -> &'static str {
    if group.protocol_type == share::GROUP_TYPE && group.generation == 0 {
        share::GROUP_TYPE
    } else if is_consumer_group(group) {
        "consumer"
    } else {
        "classic"
    }
}

pub(super) fn state_name(group: &proto::GroupSummary) -> &'static str {
    match group.state() {
        GroupState::Empty => "Empty",
        GroupState::Stable => "Stable",
        GroupState::Rebalancing if is_consumer_group(group) => "Reconciling",
        GroupState::Rebalancing if group.awaits_assignment => "CompletingRebalance",
        GroupState::Rebalancing => "PreparingRebalance",
    }
}

/// A group without members has only offsets, which makes it a group of consumers.
fn protocol_type(group: &proto::GroupSummary) -> &str {
    match group.protocol_type.as_str() {
        "" if group.members == 0 => CONSUMER,
        "" => "lockgate",
        classic => classic,
    }
}

/// Clients ask every broker, so each lists only the groups for which it is reported as the coordinator.
async fn own_groups(cx: &Cx) -> NativeResult<Vec<proto::GroupSummary>> {
    let (namespace, brokers, mut groups) = (topics::namespace(cx).await?, Brokers::load(cx).await?, Vec::new());
    let coordinators = match topics::look_up(cx, GROUPS_TOPIC).await {
        Err(error) if error.kind == ErrorKind::TopicNotFound => return Ok(groups),
        found => found?,
    };
    for partition in brokers.own_coordinators(&cx.view(), &coordinators) {
        groups.extend(share::members::list(cx, &namespace, coordinators.topic_id, partition).await?);
        let mut after = Some(namespace.0.to_string());
        while let Some(last) = after {
            let request = proto::ListGroups { topic_id: coordinators.topic_id, partition, after: last, limit: 0 };
            let page: proto::ListGroupsOk = cx.call(request).await?;
            after = page
                .groups
                .last()
                .filter(|last| page.more && namespace.own(&last.name).is_some())
                .map(|last| last.name.clone());
            let own = |group: proto::GroupSummary| {
                Some(proto::GroupSummary { name: group_ids::to_kafka(&cx.view(), &namespace, &group.name)?, ..group })
            };
            groups.extend(page.groups.into_iter().filter_map(own));
        }
    }
    Ok(groups)
}

pub(crate) async fn list(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let states = request.since(4, |request| request.array(Reader::string))?;
    let types = request.since(5, |request| request.array(Reader::string))?;
    let passes =
        |filter: &[String], value: &str| filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(value));
    let outcome = own_groups(cx).await.map_err(|error| match Failure::of_group(error) {
        // Clients do not look for another coordinator here, but they retry this.
        failure if failure.code == Code::NotCoordinator => Failure::new(Code::CoordinatorLoadInProgress, ""),
        failure => failure,
    });
    let is_wanted =
        |group: &&proto::GroupSummary| passes(&types, group_type(group)) && passes(&states, state_name(group));
    let groups = outcome.iter().flatten().filter(is_wanted).map(|group| {
        ListedGroup::default()
            .with_group_type(text(group_type(group)))
            .with_group_id(GroupId(text(&group.name)))
            .with_protocol_type(text(protocol_type(group)))
            .with_group_state(text(state_name(group)))
    });
    encode(
        &ListGroupsResponse::default().with_error_code(code(&outcome)).with_groups(groups.collect()),
        request.version,
    )
}

/// `None`: the group does not exist.
pub(super) async fn description(cx: &Cx, name: &str) -> NativeResult<Option<proto::DescribeGroupOk>> {
    description_from(cx, name, None).await
}

pub(super) async fn description_from(
    cx: &Cx,
    name: &str,
    offsets_from: Option<proto::OffsetKey>,
) -> NativeResult<Option<proto::DescribeGroupOk>> {
    let group = topics::group(cx, name).await?;
    let Group { topic_id, partition, .. } = group;
    let request = proto::DescribeGroup { topic_id, partition, group: group.name.clone(), offsets_from };
    let mut described = match cx.call(request).await {
        Err(error) if error.kind == ErrorKind::GroupNotFound => return Ok(None),
        described => described?,
    };
    offsets_topic::include_in(&mut described, &group);
    Ok(Some(described))
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (mut response, mut seen) = (DescribeGroupsResponse::default(), BTreeSet::new());
    let names = request.array(Reader::string)?;
    let authorized = Authorized::load_if(cx, request.since(3, Reader::bool)?).await;
    for name in names.into_iter().filter(|name| seen.insert(name.clone())) {
        // As in Kafka, only ConsumerGroupDescribe finds a group of the consumer protocol.
        let is_classic = |group: &proto::DescribeGroupOk| !group.summary.as_ref().is_some_and(is_consumer_group);
        let outcome = description(cx, &name).await.map(|group| group.filter(is_classic)).map_err(Failure::of_group);
        let mut described =
            DescribedGroup::default().with_group_id(GroupId(text(name))).with_error_code(code(&outcome));
        described.group_state = text("Dead");
        if request.version >= 6 && matches!(outcome, Ok(None)) {
            described.error_code = Code::GroupIdNotFound.code();
        }
        if let (Some(authorized), Ok(Some(group))) = (&authorized, &outcome) {
            described.authorized_operations = authorized.group(group);
        }
        if let Ok(Some(proto::DescribeGroupOk { summary: Some(summary), members, .. })) = outcome {
            (described.group_state, described.protocol_type) =
                (text(state_name(&summary)), text(protocol_type(&summary)));
            for member in members {
                let mut classic = member.classic.unwrap_or_default();
                // As in Kafka, only a stable group shows its assignor and subscriptions.
                if summary.state() != GroupState::Stable {
                    classic.protocol.clear();
                    classic.metadata.clear();
                }
                let host = if classic.client_host.is_empty() { member.host } else { classic.client_host };
                described.protocol_data = text(classic.protocol);
                described.members.push(
                    DescribedGroupMember::default()
                        .with_member_id(text(member.member))
                        .with_group_instance_id(Some(text(classic.instance_id)).filter(|id| !id.is_empty()))
                        .with_client_id(text(classic.client_id))
                        .with_client_host(text(format!("/{host}")))
                        .with_member_metadata(classic.metadata.into_iter().next().unwrap_or_default())
                        .with_member_assignment(classic.assignment),
                );
            }
        }
        response.groups.push(described);
    }
    encode(&response, request.version)
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (mut response, mut seen) = (DeleteGroupsResponse::default(), BTreeSet::new());
    for name in request.array(Reader::string)?.into_iter().filter(|name| seen.insert(name.clone())) {
        let deleted = async {
            let Group { name: group, topic_id, partition } = topics::group(cx, &name).await?;
            match cx.call(proto::DeleteGroup { topic_id, partition, group }).await {
                Err(error) if error.kind == ErrorKind::GroupNotFound && share::is_enabled(cx) => {
                    share::delete(cx, &name).await
                }
                deleted => deleted.map(|proto::DeleteGroupOk {}| ()),
            }
        };
        let error_code = code(&deleted.await.map_err(Failure::of_group));
        response
            .results
            .push(DeletableGroupResult::default().with_group_id(GroupId(text(name))).with_error_code(error_code));
    }
    encode(&response, request.version)
}
