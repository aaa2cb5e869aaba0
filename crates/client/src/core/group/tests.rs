//! A member's decisions against a scripted coordinator.

use bytes::Bytes;
use lockgate_wire::{Error, ErrorKind, MonoTime, Offset, PartitionId, TopicId, proto};

use super::{Identity, Membership, Subscription};
use crate::core::Topic;
use crate::error::ClientError;
use crate::group::{GroupConfig, GroupItem, TopicPartition};

const TOPIC: TopicId = TopicId(7);
const START: MonoTime = MonoTime(0);

fn id(partition: u32) -> PartitionId {
    PartitionId { topic: TOPIC, partition }
}

fn named(partitions: &[u32]) -> Vec<TopicPartition> {
    partitions.iter().map(|&partition| TopicPartition { topic: "t".into(), partition }).collect()
}

/// A topic that grew from two to three partitions at the offsets 10 and 20.
fn expanded_topic() -> Topic {
    Topic {
        name: "default/default/t".into(),
        id: TOPIC,
        cluster: Bytes::new(),
        partitions: 3,
        partitioning_version: 2,
        max_batch_bytes: 1024,
        fences: vec![vec![Offset(10), Offset(20)]],
    }
}

fn member_with(config: &GroupConfig, committed: &[proto::GroupOffset]) -> Membership {
    let identity = Identity { coordinator: PartitionId::default(), group: "g".into(), member: "m".into() };
    Membership::new(identity, config, vec![Subscription::new("t", expanded_topic(), committed)], 1)
}

/// A member that reads partitions 0 and 1 from offset 0.
fn reading(auto_commit: bool, open_version: u32) -> Membership {
    let mut config = GroupConfig::new(["t"]);
    config.auto_commit = config.auto_commit.filter(|_| auto_commit);
    let mut member = member_with(&config, &[]);
    assign(&mut member, 1, &[0, 1], open_version);
    assert_eq!(next(&mut member), Some(GroupItem::Assigned(named(&[0, 1]))));
    member
}

fn assignment(epoch: u64, partitions: &[u32], open_version: u32) -> proto::GroupHeartbeatOk {
    let partitions = partitions.iter().map(|&partition| proto::AssignedPartition { partition, committed: Some(0) });
    let topic = proto::AssignedTopic { topic_id: TOPIC.0, partitions: partitions.collect(), open_version };
    proto::GroupHeartbeatOk { epoch, topics: vec![topic] }
}

fn assign(member: &mut Membership, epoch: u64, partitions: &[u32], open_version: u32) {
    let heartbeat = member.heartbeat(START);
    member.heartbeat_done(&heartbeat, Ok(assignment(epoch, partitions, open_version)));
}

fn reject(member: &mut Membership, kind: ErrorKind) {
    let heartbeat = member.heartbeat(START);
    member.heartbeat_done(&heartbeat, Err(ClientError::Refused(Error::new(kind, "rejected"))));
}

fn next(member: &mut Membership) -> Option<GroupItem> {
    member.processed();
    member.next_event(START)
}

fn owned(member: &mut Membership) -> Vec<u32> {
    member.heartbeat(START).request.owned.into_iter().flat_map(|topic| topic.partitions).collect()
}

/// Completes the next commit and returns its partitions and offsets.
fn commit(member: &mut Membership) -> Vec<(u32, u64)> {
    let Some(commit) = member.commit() else { return Vec::new() };
    member.commit_done(&commit, Ok(()));
    commit.offsets.iter().map(|at| (at.partition, at.offset)).collect()
}

#[test]
fn a_record_is_committed_only_after_the_application_asks_for_the_next() {
    let mut member = reading(true, 2);
    member.returned(id(0), Offset(3));
    assert_eq!(commit(&mut member), []);
    member.processed();
    assert_eq!(commit(&mut member), [(0, 3)]);
}

#[test]
fn a_revoked_partition_is_released_after_the_application_and_the_commit_are_done() {
    let mut member = reading(true, 2);
    member.returned(id(1), Offset(5));
    assign(&mut member, 2, &[0], 2);
    assert_eq!(owned(&mut member), [0, 1]);
    assert_eq!(next(&mut member), Some(GroupItem::Revoked(named(&[1]))));
    assert_eq!(owned(&mut member), [0, 1]);
    assert_eq!(next(&mut member), None);
    let waiting = member.heartbeat(START);
    assert!(member.must_commit() && !member.supersedes(&waiting));
    assert_eq!(commit(&mut member), [(1, 5)]);
    assert!(member.supersedes(&waiting));
    assert_eq!(owned(&mut member), [0]);
}

#[test]
fn a_partition_that_returns_during_its_release_continues_at_the_last_commit() {
    let mut member = reading(true, 2);
    member.returned(id(1), Offset(5));
    assign(&mut member, 2, &[0], 2);
    assert_eq!(next(&mut member), Some(GroupItem::Revoked(named(&[1]))));
    assign(&mut member, 3, &[0, 1], 2);
    assert_eq!(next(&mut member), None);
    commit(&mut member);
    assert_eq!(owned(&mut member), [0, 1]);
    assert_eq!(next(&mut member), Some(GroupItem::Assigned(named(&[1]))));
    assert_eq!(member.assignment().position(id(1)), Some(Offset(5)));
}

#[test]
fn reading_stops_a_session_timeout_after_the_last_successful_heartbeat_was_sent() {
    let mut member = reading(true, 2);
    let expiry = START.plus_ms(10_000);
    assert_eq!(member.next_event(START.plus_ms(9_999)), None);
    assert_eq!(member.next_event(expiry), Some(GroupItem::Suspended));
    assert!(!member.may_read(expiry));

    let heartbeat = member.heartbeat(expiry);
    assert_eq!(heartbeat.request.max_wait_ms, 0);
    member.heartbeat_done(&heartbeat, Ok(assignment(1, &[0, 1], 2)));
    assert_eq!(member.next_event(expiry), Some(GroupItem::Resumed));
}

#[test]
fn an_unknown_member_drops_its_offsets_and_joins_again_once_the_application_is_back() {
    let mut member = reading(true, 2);
    let instance = member.heartbeat(START).request.instance;
    member.returned(id(0), Offset(3));
    reject(&mut member, ErrorKind::MemberUnknown);
    assert_eq!(member.store_positions().unwrap_err().kind(), "member_unknown");

    assert_eq!(member.leave_after_loss().unwrap().instance, instance);
    assert_eq!(next(&mut member), Some(GroupItem::Lost(named(&[0, 1]))));
    assert_eq!(member.leave_after_loss(), None);

    let join = member.heartbeat(START).request;
    assert!(join.epoch == 0 && join.instance != instance && join.owned.is_empty());
    assign(&mut member, 5, &[0], 2);
    assert_eq!(next(&mut member), Some(GroupItem::Assigned(named(&[0]))));
    assert_eq!(commit(&mut member), []);
}

#[test]
fn a_fenced_member_ends_and_reports_its_uncommitted_records() {
    let mut member = reading(true, 2);
    member.returned(id(0), Offset(3));
    reject(&mut member, ErrorKind::MemberFenced);
    assert!(member.is_closing());
    assert_eq!(member.commit_outcome().unwrap().unwrap_err().kind(), "member_fenced");
}

#[test]
fn records_behind_a_fence_wait_for_the_open_version_and_the_fence_is_committed_at_once() {
    let mut member = reading(true, 1);
    let is_open = |member: &Membership, partition, offset| member.assignment().is_open(id(partition), Offset(offset));
    assert!(is_open(&member, 0, 9) && is_open(&member, 1, 19));
    assert!(!is_open(&member, 0, 10) && !is_open(&member, 2, 0));
    for (next, is_urgent) in [(9, false), (10, true)] {
        member.returned(id(0), Offset(next));
        member.processed();
        assert_eq!(member.must_commit(), is_urgent);
    }
    assign(&mut member, 2, &[0, 1], 2);
    assert!(is_open(&member, 0, 10) && is_open(&member, 2, 0));
}

#[test]
fn without_automatic_commits_the_application_is_asked_once_to_commit_at_a_fence() {
    let mut member = reading(false, 1);
    member.returned(id(0), Offset(10));
    assert_eq!(next(&mut member), Some(GroupItem::CommitNeeded));
    assign(&mut member, 1, &[0, 1], 1);
    assert_eq!(next(&mut member), None);
    assert_eq!(commit(&mut member), []);
    member.store_positions().unwrap();
    assert_eq!(commit(&mut member), [(0, 10)]);
}

#[test]
fn explicit_offsets_must_be_owned_and_read() {
    let mut member = reading(false, 2);
    member.returned(id(0), Offset(4));
    let mut store = |partition, offset| member.store_offsets(&[(named(&[partition]).remove(0), Offset(offset))]);
    assert_eq!(store(2, 0).unwrap_err().kind(), "partition_not_owned");
    assert_eq!(store(0, 5).unwrap_err().kind(), "invalid_argument");
    store(0, 2).unwrap();
    assert_eq!(commit(&mut member), [(0, 2)]);
}

#[test]
fn a_partition_counts_as_added_only_if_the_group_read_the_topic_before_the_expansion() {
    let config = GroupConfig::new(["t"]);
    let committed = [proto::GroupOffset { topic_id: TOPIC.0, partition: 0, ..Default::default() }];
    assert!(!member_with(&config, &[]).assignment().was_added(id(2)));
    assert!(member_with(&config, &committed).assignment().was_added(id(2)));
    assert!(!member_with(&config, &committed).assignment().was_added(id(1)));
}
