//! The metrics of work groups and consumer groups report what happens.

use bytes::Bytes;
use lockgate_wire::batch::{BatchBuilder, Codec, HEADER_BYTES, Producer, Record, RecordHeader, restamp};
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::proto::{self, SettleAction};
use lockgate_wire::queue::header;

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, wait_until};

fn expect(broker: &Broker, expected: &[(&str, u64)]) {
    for (series, value) in expected {
        wait_until(&format!("{series} is {value}"), || broker.metric(series) == *value as f64);
    }
}

fn create(raw: &mut Raw, name: &str, kind: proto::TopicKind, settings: &[(&str, &str)]) -> u64 {
    let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let request = proto::CreateTopic { name: name.into(), kind: kind as i32, settings, ..Default::default() };
    raw.ask::<_, proto::CreateTopicOk>(&request).unwrap().topic_id
}

fn batch(codec: Codec, key: &'static str, headers: &[(&'static str, &'static str)]) -> Bytes {
    let headers =
        headers.iter().map(|(name, value)| RecordHeader { name: (*name).into(), value: Some((*value).into()) });
    let (key, value) = (Some(key.into()), Some(vec![b'x'; 1_000].into()));
    let mut builder = BatchBuilder::new(codec);
    builder.push(&Record { key, value, headers: headers.collect(), timestamp_ms: 0 }).unwrap();
    builder.build(None)
}

fn publish(raw: &mut Raw, topic_id: u64, batch: &[u8]) {
    let request = proto::Publish { topic_id, partitioning_version: 1, ..Default::default() };
    raw.ask_with::<_, proto::PublishOk>(&request, batch).unwrap();
}

/// Returns the tag of the next message.
fn lease(raw: &mut Raw, topic_id: u64) -> u64 {
    let request = proto::Lease { topic_id, member: 1, max_wait_ms: 30_000, ..Default::default() };
    raw.ask_for_payload::<_, proto::LeaseOk>(&request).unwrap().0.leases.unwrap().first_tag
}

fn settle(raw: &mut Raw, topic_id: u64, tag: u64, action: SettleAction) {
    let request = proto::Settle { topic_id, member: 1, action: action as i32, tags: vec![tag], ..Default::default() };
    raw.ask::<_, proto::SettleOk>(&request).unwrap();
}

#[test]
fn work_group_metrics_follow_messages_through_every_state() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_METRICS_PER_TOPIC", "on")]);
    let raw = &mut Raw::hello(&broker.client);
    let settings = [
        ("ordering", "key"),
        ("max_attempts", "2"),
        ("retry_backoff_ms", "0"),
        ("dead_letter", "dead"),
        ("lease_ms", "1h"),
    ];
    let jobs = create(raw, "jobs", proto::TopicKind::Queue, &settings);
    publish(raw, jobs, &batch(Codec::None, "expires", &[(header::EXPIRES, "1000000000000")]));
    publish(raw, jobs, &batch(Codec::None, "later", &[(header::DELAY, "3600000")]));
    for key in ["a", "a", "b"] {
        publish(raw, jobs, &batch(Codec::None, key, &[]));
    }
    let tag = lease(raw, jobs);
    for state in ["ready", "delayed", "leased", "blocked", "dead"] {
        expect(&broker, &[(&format!("lockgate_work_messages{{state=\"{state}\"}}"), 1)]);
    }
    for name in ["lockgate_topic_work_ready", "lockgate_topic_work_leased", "lockgate_topic_work_dead"] {
        expect(&broker, &[(&format!("{name}{{topic=\"default/default/jobs\"}}"), 1)]);
    }
    expect(&broker, &[("lockgate_work_members", 1)]);

    settle(raw, jobs, tag, SettleAction::Requeue);
    settle(raw, jobs, tag, SettleAction::Ack);
    let tags = vec![lease(raw, jobs)];
    let shorten = proto::Extend { topic_id: jobs, member: 1, tags, lease_ms: 1, ..Default::default() };
    raw.ask::<_, proto::ExtendOk>(&shorten).unwrap();
    expect(&broker, &[("lockgate_work_expired_leases_total", 1), ("lockgate_work_messages{state=\"ready\"}", 2)]);
    for action in [SettleAction::Retry, SettleAction::Fail, SettleAction::Ack] {
        let tag = lease(raw, jobs);
        settle(raw, jobs, tag, action);
    }

    // A stream accepts a compressed batch that it cannot read.
    let dead = create(raw, "dead", proto::TopicKind::Stream, &[]);
    expect(&broker, &[("lockgate_work_dead_lettered_total", 3)]);
    let mut damaged = batch(Codec::Zstd, "damaged", &[]).to_vec();
    damaged[HEADER_BYTES] ^= 1;
    publish(raw, dead, &restamp(damaged.into(), Producer { id: 7.into(), epoch: 0, base_sequence: 0 }));
    raw.ask::<_, proto::DescribeWorkOk>(&proto::DescribeWork { topic_id: dead, ..Default::default() }).unwrap();

    for action in ["ack", "requeue", "retry", "fail"] {
        expect(&broker, &[(&format!("lockgate_work_settles_total{{action=\"{action}\"}}"), 1)]);
    }
    for reason in ["rejected", "max_attempts", "expired", "malformed"] {
        expect(&broker, &[(&format!("lockgate_work_dead_total{{reason=\"{reason}\"}}"), 1)]);
    }
    expect(
        &broker,
        &[
            ("lockgate_work_deliveries_total", 5),
            ("lockgate_work_redeliveries_total", 2),
            ("lockgate_work_stale_settles_total", 1),
        ],
    );
}

#[test]
fn consumer_group_metrics_show_a_partition_that_its_owner_does_not_release() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    let raw = &mut Raw::hello(&broker.client);
    let request = proto::CreateTopic { name: "orders".into(), partitions: 2, ..Default::default() };
    let orders = raw.ask::<_, proto::CreateTopicOk>(&request).unwrap().topic_id;
    raw.ask::<_, proto::OpenGroupsOk>(&proto::OpenGroups {}).unwrap();
    let topology: proto::TopologyOk = raw.ask(&proto::Topology { topics: vec![GROUPS_TOPIC.into()] }).unwrap();
    let (topic_id, partition) = (topology.topics[0].topic_id, coordinator_of(&"g".parse().unwrap()));
    let join = |raw: &mut Raw, member: &str, session_timeout_ms| {
        let (group, member, topics) = ("g".into(), member.into(), vec![orders]);
        let request = proto::GroupHeartbeat {
            topic_id,
            partition,
            group,
            member,
            instance: 1,
            topics,
            session_timeout_ms,
            ..Default::default()
        };
        raw.ask::<_, proto::GroupHeartbeatOk>(&request).unwrap().epoch
    };
    join(raw, "brief", 1_000);
    expect(&broker, &[("lockgate_group_timeouts_total", 1), ("lockgate_groups", 0)]);
    let epoch = join(raw, "first", 600_000);
    join(raw, "second", 600_000);
    let (group, member, offsets) =
        ("g".into(), "first".into(), vec![proto::GroupOffset { topic_id: orders, ..Default::default() }]);
    raw.ask::<_, proto::CommitOffsetsOk>(&proto::CommitOffsets {
        topic_id,
        partition,
        group,
        member,
        instance: 1,
        epoch,
        offsets,
        ..Default::default()
    })
    .unwrap();
    expect(
        &broker,
        &[
            ("lockgate_groups", 1),
            ("lockgate_group_members", 2),
            ("lockgate_group_unowned_partitions", 1),
            ("lockgate_group_rebalances_total", 3),
            ("lockgate_group_commits_total", 1),
        ],
    );
}

#[test]
fn the_messages_of_a_deleted_queue_are_counted() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[]);
    let raw = &mut Raw::hello(&broker.client);
    let jobs = create(raw, "jobs", proto::TopicKind::Queue, &[]);
    publish(raw, jobs, &batch(Codec::None, "a", &[]));
    raw.ask::<_, proto::DeleteTopicOk>(&proto::DeleteTopic { name: "jobs".into() }).unwrap();
    expect(&broker, &[("lockgate_dropped_messages_total{reason=\"queue_deleted\"}", 1)]);
}
