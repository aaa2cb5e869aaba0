//! Native requests obey the access rules of share groups, and Deny rules.

use lockgate_wire::ErrorKind;
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::op::Body;

use super::*;
use crate::access::EVERYTHING;

fn creation() -> proto::ChangeWorkGroup {
    let share = Some(proto::ShareTerms { lease_ms: 30_000, max_attempts: 5, starts: Vec::new() });
    proto::ChangeWorkGroup { topic: "jobs".into(), group: "g".into(), create: true, share, ..Default::default() }
}

fn shared() -> Queue {
    let mut q = Queue::standalone(&[]);
    q.brokers.create("mine", TopicKind::Queue, 1, &[]);
    q.brokers.manage::<_, proto::ChangeWorkGroupOk>(&creation()).unwrap();
    q.brokers.manage::<_, proto::OpenGroupsOk>(&proto::OpenGroups {}).unwrap();
    q.advance(2_000);
    q.brokers.create_key("root", EVERYTHING);
    q
}

fn assert_needs(q: &mut Queue, request: &impl Body, refused: &[&str], allowed: &[&str]) {
    for (name, grants, expected) in [("refused", refused, Some(ErrorKind::Forbidden)), ("allowed", allowed, None)] {
        let key = q.brokers.create_key(name, grants);
        let client = q.brokers.connect_as(("jobs", 0), &key);
        assert_eq!(q.brokers.request(&client, request, Bytes::new()).err().map(|error| error.kind), expected, "{name}");
    }
}

fn configuration(q: &mut Queue, group: &str) -> proto::ShareGroup {
    proto::ShareGroup {
        topic_id: q.brokers.topology(GROUPS_TOPIC).topic_id,
        partition: coordinator_of(&TopicName::parse(group).unwrap()),
        group: group.into(),
        step: proto::ShareStep::Configure as i32,
        ..Default::default()
    }
}

#[test]
fn a_subscriber_of_another_topic_cannot_configure_the_group() {
    let mut q = shared();
    let request = configuration(&mut q, "g");
    assert_needs(&mut q, &request, &["subscribe:topic:mine"], &["configure:group:g"]);
}

#[test]
fn a_subscriber_of_another_topic_cannot_configure_a_future_group() {
    let mut q = shared();
    let request = configuration(&mut q, "future");
    assert_needs(&mut q, &request, &["subscribe:topic:mine"], &["subscribe:topic:*"]);
}

#[test]
fn a_native_lease_needs_the_group() {
    let mut q = shared();
    let request = proto::Lease {
        topic_id: q.topic,
        group: "g".into(),
        member: 1,
        max_messages: 1,
        max_bytes: 99,
        ..Default::default()
    };
    assert_needs(&mut q, &request, &["read:topic:jobs"], &["read:topic:jobs", "read:group:g"]);
}

#[test]
fn a_native_consumer_neither_changes_nor_deletes_the_work_group() {
    for delete in [false, true] {
        let request = proto::ChangeWorkGroup { create: !delete, delete, ..creation() };
        assert_needs(&mut shared(), &request, &["subscribe:topic:jobs"], EVERYTHING);
    }
}

#[test]
fn a_denied_reader_cannot_choose_the_dead_letter_topic() {
    let request = proto::AlterTopic { name: "jobs".into(), set: pairs(&[("dead_letter", "mine")]), if_version: None };
    assert_needs(&mut shared(), &request, &["all:topic:*", "deny-read:topic:jobs"], &["all:topic:*"]);
}
