//! Empty, idle partitions cost no work, and still count.

use bytes::Bytes;
use lockgate_engine_testkit::{Node, batch, pairs};
use lockgate_wire::{ConnectionId, proto};

const PARTITIONS: u32 = 200;

fn with_idle_topic() -> (Node, ConnectionId, u64) {
    let mut node = Node::new(1);
    let client = node.connect(0);
    let topic = node.create_topic(client, "orders", PARTITIONS, &[]);
    node.advance(5_000);
    (node, client, topic)
}

fn visits(node: &mut Node, act: impl FnOnce(&mut Node)) -> u64 {
    let before = node.metrics(0).partition.maintained;
    act(node);
    node.shards[0].check_invariants();
    node.metrics(0).partition.maintained - before
}

#[test]
fn neither_time_nor_a_disconnect_visits_empty_partitions() {
    let (mut node, client, _) = with_idle_topic();
    assert_eq!(visits(&mut node, |node| node.advance(60_000)), 0);
    assert_eq!(visits(&mut node, |node| node.disconnect(client)), 0);
    let metrics = node.metrics(0).partition;
    assert_eq!([metrics.count, metrics.serving], [u64::from(PARTITIONS); 2]);
}

#[test]
fn a_publish_wakes_a_partition_for_its_retention() {
    let (mut node, client, topic) = with_idle_topic();
    let set = pairs(&[("retention_ms", "20s")]);
    let _: proto::AlterTopicOk = node.ask(client, &proto::AlterTopic { name: "orders".into(), set, if_version: None });
    node.advance(15_000);
    node.publish(client, topic, 7, batch(&["a"])).unwrap();
    assert!(node.metrics(0).logs.tail_bytes > 0);
    node.advance(40_000);
    assert_eq!(node.metrics(0).logs.segments_expired, 1);
    node.shards[0].check_invariants();
}

#[test]
fn a_deletion_finds_dormant_partitions() {
    let (mut node, client, _) = with_idle_topic();
    let request = proto::DeleteTopic { name: "orders".into() };
    let id = node.send_and_run(client, &request, Bytes::new());
    node.answer(client, id).unwrap().unwrap();
    node.shards[0].check_invariants();
    assert_eq!(node.metrics(0).partition.count, 0);
}
