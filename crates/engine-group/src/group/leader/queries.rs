//! What a coordinator reports about its groups, and to whom.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::access::{Action, Principal};
use lockgate_catalog::view::{ClusterView, Growth};
use lockgate_engine_base::api::topic_partitions;
use lockgate_wire::group::OFFSETS_TOPIC;
use lockgate_wire::proto::{self, GroupState};
use lockgate_wire::{Error, ErrorKind, PartitionId, TopicId};

use super::consumer::elect_assignor;
use crate::group::emptied::Emptied;
use crate::group::state::{Group, Groups, Member, not_found};

/// The metadata strings in one description. Further offsets are listed without theirs, so that it fits a frame.
const DESCRIBED_METADATA_BYTES: usize = 1 << 20;

/// Admission has authorized the group's name. Without a grant on the group, a principal also needs its topics.
pub(super) struct Access<'a> {
    pub(super) view: &'a ClusterView,
    pub(super) principal: Option<&'a Principal>,
    /// Whether the time of a member's leave is stored.
    pub(super) knows_leaves: bool,
}

impl Access<'_> {
    /// A topic that this node's view does not have yet is not allowed. `__consumer_offsets` is left to the caller.
    fn allows(&self, action: Action, topics: &BTreeSet<u64>) -> bool {
        let Some(principal) = self.principal else { return true };
        topics.iter().all(|id| match self.view.topic(TopicId(*id)) {
            Some(topic) => topic.is_system() || principal.topic_rights(&topic.name).allow(action),
            None => self.view.deleted_topics().contains(*id),
        })
    }

    /// The topics that decide who may use a group. An offset alone locks out nobody who has another of its topics.
    pub(super) fn deciding_topics(&self, action: Action, group: &Group) -> BTreeSet<u64> {
        let Some(principal) = self.principal else { return BTreeSet::new() };
        let needed = if action == Action::View { Action::View } else { Action::Subscribe };
        let is_own = |id: &u64| {
            let topic = self.view.topic(TopicId(*id)).filter(|topic| !topic.is_system());
            topic.is_some_and(|topic| principal.topic_rights(&topic.name).allow(needed))
        };
        let topics = group.topics();
        if !topics.iter().any(is_own) {
            return topics;
        }
        group.members.values().flat_map(|member| member.topics.iter().copied()).collect()
    }

    pub(super) fn check_known(&self, topics: &BTreeSet<u64>) -> Result<(), Error> {
        let is_known = |id: &u64| self.view.topic(TopicId(*id)).is_some() || self.view.deleted_topics().contains(*id);
        if !topics.iter().all(is_known) {
            return Err(Error::new(ErrorKind::Recovering, "the coordinator's metadata is stale; retry shortly"));
        }
        Ok(())
    }

    /// `action` is the one on the group.
    pub(super) fn check(&self, action: Action, group: &str, topics: &BTreeSet<u64>) -> Result<(), Error> {
        let Some(principal) = self.principal else { return Ok(()) };
        self.check_known(topics)?;
        let needed = if action == Action::View { Action::View } else { Action::Subscribe };
        // Otherwise every reader could take over the groups that read only `__consumer_offsets`.
        let allows_offsets_topic = || {
            let is_system = |id: &u64| self.view.topic(TopicId(*id)).is_some_and(|topic| topic.is_system());
            let name = || group.split_inclusive('/').take(2).chain([OFFSETS_TOPIC]).collect::<String>();
            needed == Action::View || !topics.iter().any(is_system) || principal.topic_rights(&name()).allow(needed)
        };
        if principal.has_group_grant(action, group) || (self.allows(needed, topics) && allows_offsets_topic()) {
            return Ok(());
        }
        let message = format!(
            "{principal} has no permission to {needed} every topic of group {group}; grant that, or {action}:group:{group}"
        );
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    fn may_list(&self, group: &str, topics: impl FnOnce() -> BTreeSet<u64>) -> bool {
        self.principal.is_none_or(|own| {
            own.always_lists_group(group) || (own.may_list_group(group) && self.allows(Action::View, &topics()))
        })
    }

    /// A Kafka group that has lost its last member recently and has no offsets. For a principal without the permission
    /// it does not exist, so that its name is free at once.
    pub(super) fn emptied(&self, action: Action, groups: &Groups, name: &str, time: i64) -> Option<Group> {
        let record = groups.emptied.get(name).filter(|record| time < record.until_ms)?;
        self.check(action, name, &record.topics.iter().copied().collect()).is_ok().then(|| as_group(record))
    }

    pub(super) fn check_subscribe(&self, group: &str, topics: BTreeSet<u64>) -> Result<(), Error> {
        self.check(Action::Read, group, &topics)
    }
}

fn as_group(record: &Emptied) -> Group {
    Group { generation: record.generation, was_consumer: record.was_consumer, ..Group::default() }
}

/// Whether a classic group's stored assignment is complete: its leader computed it, and no member has left since.
pub(super) fn is_assigned(group: &Group) -> bool {
    group.members.values().all(|member| member.epoch == group.generation && member.consumer.is_none())
}

pub(super) fn with_selected_protocol(member: &proto::ClassicMember) -> proto::ClassicMember {
    let selected = member.protocols.iter().zip(&member.metadata).filter(|(name, _)| **name == member.protocol).take(1);
    let (protocols, metadata) = selected.map(|(name, metadata)| (name.clone(), metadata.clone())).unzip();
    proto::ClassicMember { protocols, metadata, ..member.clone() }
}

fn summary(access: &Access<'_>, name: &str, group: &Group) -> proto::GroupSummary {
    let is_revoking = group.members.values().any(|member| member.owned.iter().any(|owned| owned.is_revoked));
    let state = match group.members.len() {
        0 => GroupState::Empty,
        _ if is_revoking || (group.is_classic() && !is_assigned(group)) => GroupState::Rebalancing,
        _ => GroupState::Stable,
    };
    let generation = group.generation;
    let members = group.members.len() as u32;
    let classic = group.members.values().next().and_then(|member| member.classic.as_ref());
    let (protocol_type, assignor) = if group.is_consumer() {
        ("consumer".to_owned(), elect_assignor(group.members.values().map(Arc::as_ref)))
    } else if group.members.is_empty() && group.was_consumer {
        (String::new(), proto::Assignor::Uniform)
    } else {
        (classic.map(|member| member.protocol_type.clone()).unwrap_or_default(), proto::Assignor::Unspecified)
    };
    let topics = group.topics().into_iter().collect();
    proto::GroupSummary {
        name: name.to_owned(),
        generation,
        members,
        state: state as i32,
        protocol_type,
        topics,
        assignor: assignor as i32,
        awaits_assignment: false,
        last_used_ms: if group.members.is_empty() && access.knows_leaves {
            crate::group::usage::last_used_ms(group)
        } else {
            0
        },
    }
}

/// `previews` replace or add to the stored groups. They are those after `after`, in order.
pub(super) fn list(
    access: &Access<'_>,
    groups: &Groups,
    previews: impl Iterator<Item = (String, Group)>,
    after: &str,
    limit: usize,
    time: i64,
) -> proto::ListGroupsOk {
    let is_visible = |name: &str, group: &Group| access.may_list(name, || access.deciding_topics(Action::View, group));
    let mut found = BTreeMap::new();
    let emptied = groups.emptied.after(after).filter(|(name, record)| {
        time < record.until_ms
            && groups.shares.existing(name).is_none()
            && access.may_list(name, || record.topics.iter().copied().collect())
    });
    for (name, record) in emptied.take(limit + 1) {
        found.insert(name.clone(), summary(access, name, &as_group(record)));
    }
    for (name, group) in groups.by_name.after(after).filter(|(name, group)| is_visible(name, group)).take(limit + 1) {
        found.insert(name.clone(), summary(access, name, group));
    }
    for (name, group) in previews.filter(|(name, group)| is_visible(name, group)).take(limit + 1) {
        found.insert(name.clone(), summary(access, &name, &group));
    }
    let more = found.len() > limit;
    proto::ListGroupsOk { groups: found.into_values().take(limit).collect(), more }
}

pub(super) fn describe(
    access: &Access<'_>,
    groups: &Groups,
    name: &str,
    preview: Option<&Group>,
    from: proto::OffsetKey,
) -> Result<proto::DescribeGroupOk, Error> {
    // A consumer that finds no offset would reset its position.
    access.view.backups.check_defined()?;
    // A reader has to learn of a transaction's offsets even if they are the group's first.
    let unstable = Vec::from_iter(groups.pending.partitions_of(name));
    let unborn = Group::default();
    let group =
        preview.or(groups.get(name)).or((!unstable.is_empty()).then_some(&unborn)).ok_or_else(|| not_found(name))?;
    let mut topics = group.topics();
    topics.extend(unstable.iter().map(|id| id.topic.0));
    if access.principal.is_some() {
        access.check_known(&topics)?;
    }
    let is_unborn = group.members.is_empty() && group.committed_topics().next().is_none();
    access.check(
        Action::View,
        name,
        &if is_unborn { topics.clone() } else { access.deciding_topics(Action::View, group) },
    )?;
    // Native clients could not look `__consumer_offsets` up, so it gets no name.
    let internal = topics.iter().copied().find(|id| access.view.topic(TopicId(*id)).is_some_and(|one| one.is_system()));
    topics.retain(|id| Some(*id) != internal && access.allows(Action::View, &BTreeSet::from([*id])));
    let named = topics.into_iter().filter_map(|id| Some((id, access.view.topic(TopicId(id))?.name.clone())));
    let topic_names: BTreeMap<u64, String> = named.collect();
    let member = |(id, member): (&String, &Member)| proto::GroupMember {
        member: id.clone(),
        host: host_of(member).trim_start_matches('/').into(),
        topics: member.topics.clone(),
        assigned: by_topic(member, false),
        revoking: by_topic(member, true),
        classic: member.classic.as_ref().map(with_selected_protocol),
        consumer: member.consumer.clone(),
        epoch: if member.consumer.is_some() { member.epoch } else { 0 },
        target: Vec::new(),
    };
    let mut metadata_bytes = 0;
    let mut metadata_end = None;
    let offsets =
        group.offsets.iter().skip_while(|(id, _)| (id.topic.0, id.partition) < (from.topic_id, from.partition));
    let is_shown = |topic: u64| topic_names.contains_key(&topic) || Some(topic) == internal;
    let offsets = offsets.filter(|(id, _)| is_shown(id.topic.0)).map(|(_, offset)| {
        metadata_bytes += offset.metadata.len();
        if metadata_bytes <= DESCRIBED_METADATA_BYTES {
            return offset.clone();
        }
        metadata_end.get_or_insert(proto::OffsetKey { topic_id: offset.topic_id, partition: offset.partition });
        proto::GroupOffset { metadata: String::new(), ..*offset }
    });
    let (internal_offsets, offsets): (_, Vec<_>) = offsets.partition(|offset| Some(offset.topic_id) == internal);
    let (offsets, negative_offsets) = offsets.into_iter().partition(|offset| offset.negative == 0);
    Ok(proto::DescribeGroupOk {
        summary: Some(summary(access, name, group)),
        members: group.members.iter().map(|(id, one)| member((id, one))).collect(),
        offsets,
        negative_offsets,
        internal_offsets,
        metadata_end,
        topic_names,
        unstable: topic_partitions(&unstable),
        may_be_stale: false,
    })
}

/// Only the hosts of Kafka clients are stored.
pub(super) fn host_of(member: &Member) -> &str {
    match (&member.classic, &member.consumer) {
        (Some(classic), _) => &classic.client_host,
        (_, Some(consumer)) => &consumer.client_host,
        (None, None) => "",
    }
}

fn by_topic(member: &Member, is_revoked: bool) -> Vec<proto::TopicPartitions> {
    let topics = member.owned.chunk_by(|one, other| one.topic == other.topic).map(|owned| proto::TopicPartitions {
        topic_id: owned[0].topic,
        partitions: owned.iter().filter(|one| one.is_revoked == is_revoked).map(|one| one.partition).collect(),
    });
    topics.filter(|topic| !topic.partitions.is_empty()).collect()
}

fn committed(group: Option<&Group>, topic: u64, partition: u32) -> Option<u64> {
    group?.position(PartitionId { topic: TopicId(topic), partition })
}

/// The newest partitioning version before which the group has committed everything.
fn open_version(view: &ClusterView, group: Option<&Group>, topic: u64) -> u32 {
    let is_passed = |growth: &&Growth| {
        let mut fences = (0..).zip(&growth.fences);
        !growth.fences.is_empty()
            && fences.all(|(partition, fence)| committed(group, topic, partition).unwrap_or(0) >= fence.0)
    };
    let growths = view.topic(TopicId(topic)).into_iter().flat_map(|topic| &topic.growths);
    growths.take_while(is_passed).last().map_or(1, |growth| growth.version)
}

/// A number that changes when one of a member's topics opens another version.
pub(super) fn open_versions(view: &ClusterView, group: Option<&Group>, member: &Member) -> u64 {
    member.topics.iter().map(|topic| u64::from(open_version(view, group, *topic))).sum()
}

pub(super) fn assignment(view: &ClusterView, group: &Group, member: &Member) -> proto::GroupHeartbeatOk {
    let topic = |&topic_id: &u64| {
        let assigned = member.owned.iter().filter(|owned| owned.topic == topic_id && !owned.is_revoked);
        let partitions = assigned.map(|owned| proto::AssignedPartition {
            partition: owned.partition,
            committed: committed(Some(group), topic_id, owned.partition),
        });
        proto::AssignedTopic {
            topic_id,
            partitions: partitions.collect(),
            open_version: open_version(view, Some(group), topic_id),
        }
    };
    proto::GroupHeartbeatOk { epoch: member.epoch, topics: member.topics.iter().map(topic).collect() }
}
