//! Administration of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, Offset, PartitionId, proto};
use tokio::task::JoinSet;

use super::coordinator;
use crate::config::{Start, require};
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::group::{TopicPartition, check_namespace, parse_name};
use crate::shell::partial::{Partial, gather};
use crate::shell::{Bounds, Client, Cursors};

/// Groups per page of a listing.
const PAGE: u32 = 1_000;
/// Maximum concurrent requests for partition offsets.
const MAX_LOOKUPS: usize = 128;
/// How long a description waits for a partition's end offset.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists, describes, resets and deletes consumer groups. Created cheaply by [`Client::groups`]. Changing a
/// group needs the `subscribe` permission on its topics, and viewing it needs any permission on each. With
/// `reset:group:NAME`, any permission on the topics is also enough to move or delete its offsets.
///
/// Cancel safety: a change whose future is dropped may still be applied.
#[derive(Clone)]
pub struct Groups {
    client: Client,
}

/// The result of [`Groups::list_available`].
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct GroupList {
    /// Ordered by name.
    pub items: Vec<proto::GroupSummary>,
    /// The partitions of the groups' internal topic whose groups are missing.
    pub unavailable_coordinators: Vec<u32>,
}

/// The result of [`Groups::describe`].
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The group's full name, state and generation.
    pub summary: proto::GroupSummary,
    /// The current members.
    pub members: Vec<GroupMember>,
    /// Every partition of the topics that members read or that have committed offsets, ordered by topic and number.
    pub partitions: Vec<PartitionProgress>,
    /// Counts the topics that the caller may not see, but not Kafka's `__consumer_offsets`, which has no lag.
    has_topics: bool,
}

impl GroupDescription {
    /// Returns the sum of the partitions' known lags. It is `None` while a partition is unavailable, and if the group
    /// has topics but no lag is known.
    pub fn total_lag(&self) -> Option<u64> {
        if self.partitions.iter().any(|one| one.high_watermark.is_none()) {
            return None;
        }
        let known = self.partitions.iter().filter_map(|one| one.lag).reduce(u64::saturating_add);
        known.or((self.partitions.is_empty() && !self.has_topics).then_some(0))
    }
}

/// A member of a consumer group.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct GroupMember {
    /// Its id.
    pub id: String,
    /// Its IP address as a broker sees it; `None` until the coordinator has had a heartbeat.
    pub host: Option<String>,
    /// The full names of the topics that it reads.
    pub topics: Vec<Arc<str>>,
    /// The partitions that it reads.
    pub assigned: Vec<TopicPartition>,
    /// The partitions that it has yet to release.
    pub revoking: Vec<TopicPartition>,
}

/// A group's progress in one partition.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct PartitionProgress {
    /// The partition.
    pub partition: TopicPartition,
    /// The id of the member that owns it.
    pub owner: Option<String>,
    /// The committed offset, which is the next one to read.
    pub committed: Option<Offset>,
    /// The offset after the last readable record; `None` while the partition is unavailable.
    pub high_watermark: Option<Offset>,
    /// The retained records from the committed offset on, or all of them without one; `None` while the partition is
    /// unavailable. Also `None` without a committed offset in a group of Kafka clients, which may start at either end.
    pub lag: Option<u64>,
}

/// The argument of [`Groups::reset`]. Start from [`Reset::to`] and assign the fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Reset {
    /// The new position. Partitions that a [`Start::Cursor`] or [`Start::Positions`] does not cover are left unchanged.
    pub to: Start,
    /// The topics to reset. Default: those in which the group has committed offsets.
    pub topics: Vec<String>,
    /// Only this partition of each topic. Default: all.
    pub partition: Option<u32>,
    /// Return the new offsets without committing them. Default: false.
    pub dry_run: bool,
}

impl Reset {
    /// Returns a reset of all of a group's topics to this position.
    pub fn to(to: Start) -> Self {
        Self { to, topics: Vec::new(), partition: None, dry_run: false }
    }
}

impl Client {
    /// Returns a handle for managing consumer groups.
    pub fn groups(&self) -> Groups {
        Groups { client: self.clone() }
    }
}

impl Groups {
    /// Lists the groups whose topics the caller may view, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn list(&self) -> Result<Vec<proto::GroupSummary>, ClientError> {
        let mut groups: Vec<proto::GroupSummary> = Vec::new();
        let Some(topic) = coordinator::groups_topic(&self.client).await? else { return Ok(groups) };
        for partition in 0..topic.partitions {
            groups.extend(self.list_of(topic.id.0, partition).await?);
        }
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(groups)
    }

    /// Like [`list`](Self::list), without the groups whose coordinator does not respond within 5 s of the first.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no coordinator responds.
    pub async fn list_available(&self) -> Result<GroupList, ClientError> {
        let Some(topic) = coordinator::groups_topic(&self.client).await? else { return Ok(GroupList::default()) };
        let topic_id = topic.id.0;
        let listings = gather(topic.partitions, |partition| {
            let groups = self.clone();
            async move { groups.list_of(topic_id, partition).await }
        });
        let Partial { available, unavailable } = listings.await?;
        let mut items: Vec<proto::GroupSummary> = available.into_values().flatten().collect();
        items.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(GroupList { items, unavailable_coordinators: unavailable })
    }

    /// Lists the groups of one coordinator.
    async fn list_of(&self, topic_id: u64, partition: u32) -> Result<Vec<proto::GroupSummary>, ClientError> {
        let mut groups = Vec::new();
        let mut after = Some(String::new());
        while let Some(last) = after {
            let request = proto::ListGroups { topic_id, partition, after: last, limit: PAGE };
            let page: proto::ListGroupsOk = self.client.call(&request, Resend::Safe).await?;
            after = page.groups.last().filter(|_| page.more).map(|group| group.name.clone());
            groups.extend(page.groups);
        }
        Ok(groups)
    }

    /// Returns whether a group exists. Only its coordinator has to be available.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `forbidden`; [`ClientError::Unavailable`].
    pub async fn exists(&self, group: &str) -> Result<bool, ClientError> {
        let group = parse_name(group)?;
        let Some(partition) = coordinator::find(&self.client, &group).await? else { return Ok(false) };
        match coordinator::describe(&self.client, partition, &group).await {
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::GroupNotFound => Ok(false),
            described => described.map(|_| true),
        }
    }

    /// Returns a group's members, committed offsets and lag.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `group_not_found` or `forbidden`; [`ClientError::Unavailable`].
    pub async fn describe(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let group = parse_name(group)?;
        let coordinator = self.locate(&group).await?;
        let described = coordinator::describe(&self.client, coordinator, &group).await?;
        let topics = self.topics_of(&described).await?;
        let names: BTreeMap<u64, Arc<str>> =
            topics.iter().map(|topic| (topic.id.0, topic.name.as_str().into())).collect();
        let members: Vec<GroupMember> = described.members.iter().map(|member| name_member(member, &names)).collect();

        let mut owners: BTreeMap<&TopicPartition, &String> = BTreeMap::new();
        for member in &members {
            owners.extend(member.assigned.iter().chain(&member.revoking).map(|partition| (partition, &member.id)));
        }
        let committed: BTreeMap<(u64, u32), Offset> =
            described.offsets.iter().map(|at| ((at.topic_id, at.partition), Offset(at.offset))).collect();
        let bounds = self.look_up(&topics, None, |client, topic, partition| async move {
            tokio::time::timeout(LOOKUP_TIMEOUT, client.monitor_bounds(&topic, partition, None)).await.ok()?.ok()
        });
        let is_kafka = described.members.iter().any(|member| member.classic.is_some() || member.consumer.is_some());
        let progress = |(partition, id, bounds): (TopicPartition, PartitionId, Option<Bounds>)| {
            let committed = committed.get(&(id.topic.0, id.partition)).copied();
            let lag = |at: Bounds| at.lag(committed.unwrap_or_default());
            PartitionProgress {
                owner: owners.get(&partition).map(|id| (*id).clone()),
                partition,
                committed,
                high_watermark: bounds.map(|bounds| bounds.high_watermark),
                lag: bounds.filter(|_| committed.is_some() || !is_kafka).map(lag),
            }
        };
        let partitions = bounds.await.into_iter().map(progress).collect();
        let summary = described.summary.unwrap_or_default();
        let has_topics = summary.topics.iter().any(|id| *id != coordinator.topic.0);
        Ok(GroupDescription { summary, members, partitions, has_topics })
    }

    /// Moves the committed offsets of a group without members, all or none, and returns the new offsets. With explicit
    /// topics, a group that does not exist is created.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `group_not_empty`, `group_not_found` or `forbidden`;
    /// [`ClientError::OffsetOutOfRange`], [`ClientError::InvalidArgument`], [`ClientError::NotFound`],
    /// [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn reset(&self, group: &str, reset: &Reset) -> Result<Vec<(TopicPartition, Offset)>, ClientError> {
        let group = parse_name(group)?;
        let topics = self.topics_to_reset(&group, reset).await?;
        let to = Arc::new(reset.to.clone());
        let resolved = self.look_up(&topics, reset.partition, |client, topic, partition| {
            let to = Arc::clone(&to);
            async move { resolve(&client, &topic, partition, &to).await }
        });
        let (mut positions, mut offsets) = (Vec::new(), Vec::new());
        for (name, PartitionId { topic, partition }, offset) in resolved.await {
            let Some(offset) = offset.map_err(|error| in_partition(error, &name))? else { continue };
            offsets.push(proto::GroupOffset { topic_id: topic.0, partition, offset: offset.0, ..Default::default() });
            positions.push((name, offset));
        }
        require(!offsets.is_empty(), || "the position is not set in any selected partition".into())?;
        if !reset.dry_run {
            let PartitionId { topic, partition } = coordinator::open(&self.client, &group).await?;
            let group = group.to_string();
            let commit = proto::CommitOffsets { topic_id: topic.0, partition, group, offsets, ..Default::default() };
            let _: proto::CommitOffsetsOk = self.client.call(&commit, Resend::Never).await?;
        }
        Ok(positions)
    }

    /// Deletes a group without members, and its offsets.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `group_not_empty`, `group_not_found` or `forbidden`;
    /// [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        let group = parse_name(group)?;
        let PartitionId { topic, partition } = self.locate(&group).await?;
        let request = proto::DeleteGroup { topic_id: topic.0, partition, group: group.to_string() };
        self.client.call(&request, Resend::Never).await.map(|proto::DeleteGroupOk {}| ())
    }

    /// Deletes a group's offsets in a topic that none of its members reads, and returns the partitions that had one.
    /// A group without members ceases to exist with its last offset.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `group_not_empty`, `group_not_found` or `forbidden`;
    /// [`ClientError::InvalidArgument`], [`ClientError::NotFound`], [`ClientError::Unavailable`],
    /// [`ClientError::OutcomeUnknown`].
    pub async fn delete_offsets(&self, group: &str, topic: &str) -> Result<Vec<u32>, ClientError> {
        let group = parse_name(group)?;
        check_namespace(&group, topic)?;
        let at = self.locate(&group).await?;
        let described = coordinator::describe(&self.client, at, &group).await?;
        let topic_id = self.client.topology(topic).await?.id.0;
        let committed = described.offsets.iter().chain(&described.negative_offsets);
        let mut partitions: Vec<u32> =
            committed.filter(|offset| offset.topic_id == topic_id).map(|offset| offset.partition).collect();
        partitions.sort_unstable();
        let request = proto::DeleteOffsets {
            topic_id: at.topic.0,
            partition: at.partition,
            group: group.to_string(),
            offsets: vec![proto::TopicPartitions { topic_id, partitions: partitions.clone() }],
        };
        let _: proto::DeleteOffsetsOk = self.client.call(&request, Resend::Never).await?;
        Ok(partitions)
    }

    async fn locate(&self, group: &TopicName) -> Result<PartitionId, ClientError> {
        let missing = || Error::new(ErrorKind::GroupNotFound, format!("consumer group {group} does not exist"));
        coordinator::find(&self.client, group).await?.ok_or_else(|| ClientError::Refused(missing()))
    }

    /// The group's topics that still exist.
    async fn topics_of(&self, group: &proto::DescribeGroupOk) -> Result<Vec<Topic>, ClientError> {
        let mut topics = Vec::new();
        for (id, name) in &group.topic_names {
            match self.client.topology(name).await {
                Ok(topic) if topic.id.0 == *id => topics.push(topic),
                Ok(_) | Err(ClientError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(topics)
    }

    async fn topics_to_reset(&self, group: &TopicName, reset: &Reset) -> Result<Vec<Topic>, ClientError> {
        let mut topics = Vec::new();
        for name in &reset.topics {
            check_namespace(group, name)?;
            topics.push(coordinator::stream(&self.client, name).await?);
        }
        if reset.topics.is_empty() {
            let described = coordinator::describe(&self.client, self.locate(group).await?, group).await?;
            topics = self.topics_of(&described).await?;
            require(!topics.is_empty(), || format!("group {group} has no committed offsets; name a topic to reset"))?;
        }
        let mut seen = BTreeSet::new();
        topics.retain(|topic| seen.insert(topic.id));
        for Topic { name, partitions, .. } in &topics {
            if let Some(partition) = reset.partition.filter(|partition| partition >= partitions) {
                let message =
                    format!("partition {partition} of {name}: the topic has partitions 0 to {}", partitions - 1);
                return Err(ClientError::InvalidArgument(message));
            }
        }
        let count: u32 = topics.iter().map(|topic| reset.partition.map_or(topic.partitions, |_| 1)).sum();
        require(count == 1 || !matches!(reset.to, Start::Offset(_)), || {
            format!("an offset applies to one partition, but {count} are selected; select one topic and partition")
        })?;
        Ok(topics)
    }

    /// Runs `lookup` concurrently for one or all partitions of each topic. Results are ordered by topic and partition.
    async fn look_up<T, F>(
        &self,
        topics: &[Topic],
        only: Option<u32>,
        lookup: impl Fn(Client, Arc<Topic>, u32) -> F,
    ) -> Vec<(TopicPartition, PartitionId, T)>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (mut running, mut results) = (JoinSet::new(), Vec::new());
        for topic in topics {
            let (name, topic): (Arc<str>, _) = (topic.name.as_str().into(), Arc::new(topic.clone()));
            for partition in (0..topic.partitions).filter(|partition| only.is_none_or(|only| only == *partition)) {
                if running.len() == MAX_LOOKUPS {
                    results.extend(running.join_next().await.map(|result| result.expect("a lookup does not panic")));
                }
                let named = TopicPartition { topic: Arc::clone(&name), partition };
                let id = PartitionId { topic: topic.id, partition };
                let result = lookup(self.client.clone(), Arc::clone(&topic), partition);
                running.spawn(async move { (named, id, result.await) });
            }
        }
        results.extend(running.join_all().await);
        results.sort_by(|a, b| a.0.cmp(&b.0));
        results
    }
}

fn name_member(member: &proto::GroupMember, names: &BTreeMap<u64, Arc<str>>) -> GroupMember {
    let named = |lists: &[proto::TopicPartitions]| {
        let mut partitions = Vec::new();
        for list in lists {
            let Some(topic) = names.get(&list.topic_id) else { continue };
            let named = |partition: &u32| TopicPartition { topic: Arc::clone(topic), partition: *partition };
            partitions.extend(list.partitions.iter().map(named));
        }
        partitions.sort();
        partitions
    };
    GroupMember {
        id: member.member.clone(),
        host: Some(member.host.clone()).filter(|host| !host.is_empty()),
        topics: member.topics.iter().filter_map(|id| names.get(id).cloned()).collect(),
        assigned: named(&member.assigned),
        revoking: named(&member.revoking),
    }
}

/// Names the partition that is unavailable, since a reset of other topics can still succeed.
fn in_partition(error: ClientError, at: &TopicPartition) -> ClientError {
    let ClientError::Unavailable { after, last } = error else { return error };
    ClientError::Unavailable { after, last: format!("partition {} of {}: {last}", at.partition, at.topic) }
}

/// The offset that a position currently denotes in a partition.
async fn resolve(client: &Client, topic: &Topic, partition: u32, to: &Start) -> Result<Option<Offset>, ClientError> {
    let time = if let Start::Time(ms) = to { Some(*ms) } else { None };
    let bounds = client.monitor_bounds(topic, partition, time).await?;
    let Bounds { earliest, high_watermark, stable_offset, at, .. } = bounds;
    let offset = match to {
        Start::Earliest => Some(earliest),
        Start::Latest => Some(stable_offset),
        Start::Offset(offset) => Some(*offset),
        Start::Time(_) => Some(at.map_or(stable_offset, |(offset, _)| offset)),
        Start::Last(records) => Some(bounds.last(*records)),
        Start::Cursor(name) => Cursors::new(client.clone(), topic.clone()).get(name, partition).await?,
        Start::Positions(positions) => positions.get(&partition).copied(),
    };
    if offset.is_some_and(|offset| !(earliest..=high_watermark).contains(&offset)) {
        return Err(ClientError::OffsetOutOfRange { partition, earliest, high_watermark });
    }
    Ok(offset)
}
