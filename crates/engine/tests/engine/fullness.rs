//! A limit that history can fill appears in the node's health before it is reached.

use lockgate_engine::{Input, MemoryBudget};
use lockgate_engine_testkit::{FaultyDisk, Node, config};
use lockgate_wire::proto;

fn sampled_impairments(node: &mut Node) -> String {
    node.input(0, Input::Sample { time: node.now.wall, resources: Default::default() });
    node.shards[0].impairments().join("\n")
}

#[test]
fn a_partition_reports_its_cursors_from_four_fifths_of_the_limit() {
    let mut config = config(1);
    config.limits.cursors_per_partition = 5;
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    let topic_id = node.create_topic(client, "orders", 1, &[]);
    for name in ["a", "b", "c", "d"] {
        assert_eq!(sampled_impairments(&mut node), "");
        let commit = proto::CommitCursor { topic_id, name: name.into(), ..Default::default() };
        let _: proto::CommitCursorOk = node.ask(client, &commit);
    }
    // The partition has no records, and becomes dormant.
    node.advance(30_000);
    let reported = sampled_impairments(&mut node);
    assert!(reported.contains("80% of a limit is used: 4 of 5 cursors of one partition"), "{reported}");
}

#[test]
fn a_node_reports_its_replicas_until_they_are_deleted() {
    let mut config = config(1);
    config.limits.cache_memory = MemoryBudget::new(0, 64 << 20);
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    node.create_topic(client, "wide", 600, &[]);
    let reported = sampled_impairments(&mut node);
    assert!(reported.contains("600 of 655 replicas"), "{reported}");
    let _: proto::DeleteTopicOk = node.ask(client, &proto::DeleteTopic { name: "wide".into() });
    assert_eq!(sampled_impairments(&mut node), "");
}
