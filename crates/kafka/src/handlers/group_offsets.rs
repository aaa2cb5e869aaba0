//! OffsetCommit, OffsetFetch and OffsetDelete.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetCommitResponse, OffsetDeleteResponse, OffsetFetchResponse};
use lockgate_catalog::access::Action;
use lockgate_wire::error::Advice;
use lockgate_wire::group::MAX_METADATA_BYTES;
use lockgate_wire::{ErrorKind, MonoTime, proto};

use super::consumer_protocol::check_member;
use super::epochs;
use super::group_admin::description_from;
use super::membership::check_instance;
use super::operations::Authorized;
use crate::context::Cx;
use crate::errors::{Code, Failure, NativeResult, Outcome, Result, code};
use crate::reader::{ByTopic, Reader};
use crate::response::{Body, encode, text, topic_name};
use crate::topics::{self, ELECTION, Group, Topic};

/// A topic that has at least this partition, which may be newer than the cache.
pub(super) async fn topic_with(cx: &Cx, name: &str, last_partition: Option<i32>) -> Outcome<Topic> {
    let topic = match topics::find(cx, name).await {
        Ok(topic) if last_partition.is_some_and(|last| last as u32 >= topic.partitions) => {
            topics::look_up(cx, name).await.map(|topic| Topic::from(&topic))
        }
        found => found,
    };
    topic.map_err(|error| {
        if error.advice() == Advice::Terminal { Failure::of_partition(error) } else { Failure::of_group(error) }
    })
}

pub(super) fn check_partition(topic: &Outcome<Topic>, index: i32) -> Outcome<u64> {
    match topic.clone()? {
        topic if topic.has_records && (index as u32) < topic.partitions => Ok(topic.id),
        _ => Err(Failure::new(Code::UnknownTopicOrPartition, "")),
    }
}

/// Negative offsets are skipped until the cluster has finalized their feature.
async fn store(cx: &Cx, mut commit: proto::CommitOffsets) -> NativeResult<proto::CommitOffsetsOk> {
    if commit.offsets.iter().any(|offset| offset.negative < 0) {
        match cx.call_through_stall(commit.clone()).await {
            Err(error) if error.kind == ErrorKind::NotSupported => commit.offsets.retain(|offset| offset.negative == 0),
            stored => return stored,
        }
    }
    if commit.offsets.is_empty() { Ok(proto::CommitOffsetsOk {}) } else { cx.call_through_stall(commit).await }
}

pub(crate) async fn commit(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let group = request.string()?;
    let (generation, member) =
        if request.version >= 1 { (request.i32()?, request.string()?) } else { (-1, String::new()) };
    let instance_id = request.since(7, Reader::string)?;
    if (2..5).contains(&request.version) {
        let _retention_time_ms = request.i64()?;
    }
    let requested = request.topics(|one| {
        let offset = one.i64()?;
        let leader_epoch = epochs::read(one, 6)?;
        if one.version == 1 {
            let _timestamp = one.i64()?;
        }
        Ok(Position { offset, leader_epoch, metadata: one.string()? })
    })?;
    let knows_epochs = request.version >= 9;
    let committer = Committer { group, generation, member, instance_id, producer: None, knows_epochs };
    let partition =
        |(index, code)| OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code);
    let topics = commit_offsets(cx, committer, requested).await.into_iter().map(|(name, partitions)| {
        OffsetCommitResponseTopic::default()
            .with_name(topic_name(name))
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    encode(&OffsetCommitResponse::default().with_topics(topics.collect()), request.version.max(2))
}

/// What is committed for one partition.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) offset: i64,
    pub(super) leader_epoch: Option<u32>,
    pub(super) metadata: String,
}

/// Who commits offsets.
#[derive(Clone)]
pub(super) struct Committer {
    pub(super) group: String,
    /// Negative: it is no member.
    pub(super) generation: i32,
    pub(super) member: String,
    pub(super) instance_id: String,
    /// The offsets belong to this producer's transaction.
    pub(super) producer: Option<proto::TransactionalProducer>,
    /// Its request may get the error for a stale member epoch.
    pub(super) knows_epochs: bool,
}

/// Commits offsets with their metadata, and returns each partition's error code.
pub(super) async fn commit_offsets(cx: &Cx, committer: Committer, requested: ByTopic<Position>) -> ByTopic<i16> {
    let codes = try_commit(cx, committer.clone(), requested.clone()).await;
    let (of_group, of_topic) = (Code::GroupAuthorizationFailed.code(), Code::TopicAuthorizationFailed.code());
    let has = |wanted: i16| codes.iter().flat_map(|(_, partitions)| partitions).any(|(_, code)| *code == wanted);
    let (is_rejected, has_hidden_topic) = (has(of_group), has(of_topic));
    // The engine rejects a commit as a whole. Kafka checks the group first, and then commits the readable topics.
    let Some(login) = Authorized::load_if(cx, is_rejected || has_hidden_topic).await else { return codes };
    if !is_rejected && login.may_reset(cx, &committer.group) {
        return codes;
    }
    if login.check_group(cx, Action::Read, &committer.group).is_err() {
        return fail_all(requested, of_group);
    }
    let (readable, denied): (Vec<_>, Vec<_>) = requested.into_iter().partition(|(name, _)| login.may_read(cx, name));
    if !is_rejected || denied.is_empty() {
        return codes;
    }
    [try_commit(cx, committer, readable).await, fail_all(denied, of_topic)].concat()
}

pub(super) fn fail_all<T>(requested: ByTopic<T>, code: i16) -> ByTopic<i16> {
    let fail = |partitions: Vec<(i32, T)>| Vec::from_iter(partitions.into_iter().map(|(index, _)| (index, code)));
    requested.into_iter().map(|(name, partitions)| (name, fail(partitions))).collect()
}

async fn try_commit(cx: &Cx, committer: Committer, requested: ByTopic<Position>) -> ByTopic<i16> {
    let Committer { group, generation, member, instance_id, producer, knows_epochs } = committer;
    let (mut offsets, mut checked) = (Vec::new(), Vec::new());
    for (name, partitions) in requested {
        let topic = topic_with(cx, &name, partitions.iter().map(|(index, _)| *index).max()).await;
        let has_epochs = epochs::are_reported(cx, &name);
        let partitions = partitions.into_iter().map(|(index, Position { offset, leader_epoch, metadata })| {
            let outcome = check_partition(&topic, index).and_then(|topic_id| {
                if metadata.len() > MAX_METADATA_BYTES {
                    return Err(Failure::new(Code::OffsetMetadataTooLarge, ""));
                }
                // KafkaJS resets a position by committing -2 or -1, and reading that back.
                let (partition, offset, negative) = (index as u32, offset.max(0) as u64, offset.min(0));
                Ok(proto::GroupOffset {
                    copy_number: 0,
                    topic_id,
                    partition,
                    offset,
                    negative,
                    metadata,
                    committed_ms: 0,
                    leader_epoch: leader_epoch.filter(|_| has_epochs),
                })
            });
            (index, outcome.map(|offset| offsets.push(offset)))
        });
        checked.push((name, partitions.collect::<Vec<_>>()));
    }
    let committed = async {
        let Group { name: group, topic_id, partition } = topics::group(cx, &group).await?;
        let member = if generation < 0 { String::new() } else { member.clone() };
        let epoch = generation as u64;
        let commit = proto::CommitOffsets { topic_id, partition, group, member, epoch, offsets, ..Default::default() };
        store(cx, proto::CommitOffsets { producer, is_kafka: true, ..commit }).await
    };
    let committed = committed.await.map_err(|error: lockgate_wire::Error| match error.kind {
        // A commit from outside a group that has members.
        ErrorKind::GroupNotEmpty | ErrorKind::MemberFenced => Failure::new(Code::UnknownMemberId, error.message),
        // Only for a member of the consumer protocol does the error have a limit, which is its epoch.
        ErrorKind::PartitionNotOwned if error.details.limit.is_some() && knows_epochs => {
            Failure::new(Code::StaleMemberEpoch, error.message)
        }
        ErrorKind::ProducerFenced => Failure::new(Code::InvalidProducerEpoch, error.message),
        ErrorKind::ProducerUnknown => Failure::new(Code::InvalidTxnState, error.message),
        ErrorKind::RequestTooLarge => Failure::new(Code::InvalidCommitOffsetSize, error.message),
        _ => {
            cx.with(|state| state.topics.clear());
            Failure::of_group(error)
        }
    });
    let committed = match committed {
        Err(failure)
            if !instance_id.is_empty()
                && !member.is_empty()
                && matches!(failure.code, Code::UnknownMemberId | Code::IllegalGeneration) =>
        {
            check_instance(cx, group, member, instance_id).await.and(Err(failure))
        }
        other => other,
    };
    let partition = |(index, outcome): (i32, Outcome<()>)| {
        (index, if outcome.is_err() { code(&outcome) } else { code(&committed) })
    };
    checked.into_iter().map(|(name, partitions)| (name, partitions.into_iter().map(partition).collect())).collect()
}

/// The id and epoch of the member that sends an OffsetFetch, from version 9 on.
type Requester = Option<(String, i32)>;

/// Until when an OffsetFetch waits for the coordinators of all its groups. librdkafka does not repeat a failed one, and
/// then never reads the partitions.
#[derive(Clone, Copy)]
struct CoordinatorWait(MonoTime);

impl CoordinatorWait {
    fn retries(self, cx: &Cx, error: &lockgate_wire::Error) -> bool {
        matches!(error.advice(), Advice::Retry | Advice::Unknown)
            && error.kind != ErrorKind::ShuttingDown
            && cx.clock.now() < self.0
    }
}

/// What an OffsetFetch asks of one group.
struct Lookup<'a> {
    group: &'a str,
    member: Requester,
    /// An offset that a transaction may change is withheld.
    requires_stable: bool,
    wait: CoordinatorWait,
}

/// Reads a group in as many pages as the metadata of the wanted offsets needs. `is_wanted` gets a topic's full name.
async fn with_metadata(
    cx: &Cx,
    name: &str,
    wait: CoordinatorWait,
    is_wanted: impl Fn(&str, u32) -> bool,
) -> Outcome<proto::DescribeGroupOk> {
    let (mut whole, mut from) = (proto::DescribeGroupOk::default(), None);
    loop {
        let page = ELECTION.run(&cx.clock, || description_from(cx, name, from), |error| wait.retries(cx, error)).await;
        let page = page.map_err(Failure::of_group)?.unwrap_or_default();
        let mut incomplete = BTreeSet::new();
        for offset in page.offsets.into_iter().chain(page.negative_offsets) {
            let key = (offset.topic_id, offset.partition);
            if !page.topic_names.get(&key.0).is_some_and(|topic| is_wanted(topic, key.1)) {
                continue;
            }
            match page.metadata_end {
                Some(end) if key >= (end.topic_id, end.partition) => _ = incomplete.insert(key),
                _ => whole.offsets.push(offset),
            }
        }
        (whole.summary, whole.members) = (page.summary, page.members);
        whole.topic_names.extend(page.topic_names);
        whole.unstable.extend(page.unstable);
        let Some(&(topic_id, partition)) = incomplete.first() else { return Ok(whole) };
        from = Some(proto::OffsetKey { topic_id, partition });
    }
}

/// A group's offsets by Kafka's topic name and partition. With `requires_stable`, one that a transaction may change is
/// `None`.
async fn committed(
    cx: &Cx,
    Lookup { group, member, requires_stable, wait }: Lookup<'_>,
    requested: Option<&[(String, Vec<i32>)]>,
) -> Outcome<BTreeMap<String, BTreeMap<i32, Option<proto::GroupOffset>>>> {
    let namespace = topics::namespace(cx).await.map_err(Failure::of_group)?;
    let mut wanted = BTreeMap::<&str, BTreeSet<i32>>::new();
    for (name, partitions) in requested.unwrap_or_default() {
        wanted.entry(namespace.own(name).unwrap_or(name)).or_default().extend(partitions);
    }
    let is_wanted = |topic: &str, partition: u32| {
        let partitions = wanted.get(namespace.own(topic).unwrap_or(topic));
        requested.is_none() || partitions.is_some_and(|all| all.contains(&(partition as i32)))
    };
    let group = with_metadata(cx, group, wait, is_wanted).await?;
    member.map_or(Ok(()), |(id, epoch)| check_member(&group, &id, epoch))?;
    let mut by_topic = BTreeMap::<String, BTreeMap<_, _>>::new();
    let offsets = group.offsets.into_iter().map(|one| (one.topic_id, one.partition, Some(one)));
    let unstable = group.unstable.iter().filter(|_| requires_stable);
    let unstable =
        unstable.flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, *partition, None)));
    for (topic_id, partition, offset) in offsets.chain(unstable) {
        if let Some(full) = group.topic_names.get(&topic_id) {
            by_topic
                .entry(namespace.own(full).unwrap_or(full).to_owned())
                .or_default()
                .insert(partition as i32, offset);
        }
    }
    Ok(by_topic)
}

pub(crate) async fn fetch(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let read = |one: &mut Reader| {
        let (group, member) = (one.string()?, one.since(9, |one| Ok(Some((one.string()?, one.i32()?))))?);
        Ok((group, (member, one.nullable_structs(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))?)))
    };
    let wait = CoordinatorWait(cx.clock.now().plus_ms(ELECTION.timeout_ms));
    let mut response = OffsetFetchResponse::default();
    if request.version < 8 {
        let (group, (member, requested)) = read(request)?;
        let requires_stable = request.since(7, Reader::bool)?;
        let lookup = Lookup { group: &group, member, requires_stable, wait };
        let (error_code, topics) = fetch_group(cx, lookup, requested).await;
        response.error_code = if request.version >= 2 { error_code } else { 0 };
        return encode(&response.with_topics(topics), request.version.max(1));
    }
    let partition = |one: OffsetFetchResponsePartition| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(one.partition_index)
            .with_error_code(one.error_code)
            .with_committed_offset(one.committed_offset)
            .with_committed_leader_epoch(one.committed_leader_epoch)
            .with_metadata(one.metadata)
    };
    let (groups, requires_stable) = (BTreeMap::from_iter(request.structs(read)?), request.bool()?);
    for (group, (member, requested)) in groups {
        let lookup = Lookup { group: &group, member, requires_stable, wait };
        let (error_code, topics) = fetch_group(cx, lookup, requested).await;
        let topics = topics.into_iter().map(|topic| {
            OffsetFetchResponseTopics::default()
                .with_name(topic.name)
                .with_partitions(topic.partitions.into_iter().map(partition).collect())
        });
        let group = OffsetFetchResponseGroup::default().with_group_id(text(group).into());
        response.groups.push(group.with_error_code(error_code).with_topics(topics.collect()));
    }
    encode(&response, request.version)
}

/// Returns the group's error code and its offsets. `None` requests all.
async fn fetch_group(
    cx: &Cx,
    lookup: Lookup<'_>,
    requested: Option<Vec<(String, Vec<i32>)>>,
) -> (i16, Vec<OffsetFetchResponseTopic>) {
    let outcome = committed(cx, lookup, requested.as_deref()).await;
    let mut wanted: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    match requested {
        Some(topics) => {
            topics.into_iter().for_each(|(name, partitions)| wanted.entry(name).or_default().extend(partitions))
        }
        None => wanted
            .extend(outcome.iter().flatten().map(|(name, offsets)| (name.clone(), offsets.keys().copied().collect()))),
    }
    let namespace = topics::namespace(cx).await;
    let mut topics = Vec::new();
    for (name, partitions) in wanted {
        let short = namespace.as_ref().ok().and_then(|namespace| namespace.own(&name)).unwrap_or(&name);
        let offsets = outcome.as_ref().ok().and_then(|by_topic| by_topic.get(short));
        let is_forbidden = outcome.is_ok()
            && offsets.is_none()
            && topics::find(cx, &name).await.is_err_and(|error| error.kind == ErrorKind::Forbidden);
        let error_code = if is_forbidden { Code::TopicAuthorizationFailed.code() } else { code(&outcome) };
        let has_epochs = offsets.is_some_and(|all| all.values().flatten().any(|one| one.leader_epoch.is_some()));
        let current = if has_epochs { topics::look_up(cx, &name).await.ok() } else { None };
        let partitions = partitions.into_iter().map(|index| {
            let (offset, error_code) = match offsets.and_then(|offsets| offsets.get(&index)) {
                Some(None) => (None, Code::UnstableOffsetCommit.code()),
                found => (found.and_then(Option::as_ref), error_code),
            };
            let current = current.as_ref().and_then(|topic| topic.partitions.get(index as usize));
            let known_epoch = current.map(|partition| partition.leader_epoch);
            let epoch = offset.and_then(|offset| offset.leader_epoch).filter(|epoch| Some(*epoch) <= known_epoch);
            OffsetFetchResponsePartition::default()
                .with_committed_leader_epoch(epoch.map_or(epochs::NO_EPOCH, |epoch| epoch as i32))
                .with_partition_index(index)
                .with_error_code(error_code)
                .with_committed_offset(offset.map_or(-1, |offset| offset.offset as i64 + offset.negative))
                .with_metadata(Some(text(offset.map_or("", |offset| &offset.metadata))))
        });
        topics.push(
            OffsetFetchResponseTopic::default().with_partitions(partitions.collect()).with_name(topic_name(name)),
        );
    }
    (code(&outcome), topics)
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (group, requested) = (request.string()?, request.topics(|_| Ok(()))?);
    let (login, mut response) = (Authorized::load_if(cx, true).await, OffsetDeleteResponse::default());
    for (name, partitions) in requested {
        let topic = match &login {
            Some(login) if !login.may_read(cx, &name) && !login.may_reset(cx, &group) => {
                Err(Failure::new(Code::TopicAuthorizationFailed, ""))
            }
            _ => topic_with(cx, &name, Some(i32::MAX)).await,
        };
        let valid = partitions.iter().map(|(index, ())| *index).filter(|index| check_partition(&topic, *index).is_ok());
        let offsets = topic.iter().filter(|topic| topic.has_records).map(|topic| proto::TopicPartitions {
            topic_id: topic.id,
            partitions: valid.clone().map(|index| index as u32).collect(),
        });
        let deleted = async {
            let Group { name: group, topic_id, partition } = topics::group(cx, &group).await?;
            cx.call(proto::DeleteOffsets { topic_id, partition, group, offsets: offsets.collect() }).await
        };
        let deleted = match deleted.await.map_err(Failure::of_group) {
            Ok(proto::DeleteOffsetsOk {}) => Ok(()),
            Err(failure) if failure.code == Code::NonEmptyGroup => {
                Err(Failure::new(Code::GroupSubscribedToTopic, failure.message))
            }
            // The previous topic had the group's last offsets.
            Err(failure) if failure.code == Code::GroupIdNotFound && !response.topics.is_empty() => Ok(()),
            Err(failure) => {
                return encode(&OffsetDeleteResponse::default().with_error_code(failure.code.code()), request.version);
            }
        };
        let partitions = partitions.iter().map(|&(index, ())| {
            let error_code = code(&check_partition(&topic, index).and(deleted.clone()));
            OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(error_code)
        });
        response.topics.push(
            OffsetDeleteResponseTopic::default().with_name(topic_name(name)).with_partitions(partitions.collect()),
        );
    }
    encode(&response, request.version)
}
