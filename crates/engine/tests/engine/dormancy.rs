//! Idle partitions cost no work, and still count.

use bytes::Bytes;
use lockgate_engine::Input;
use lockgate_engine::limits::MAINTAINED_PER_ROUND;
use lockgate_engine_testkit::{Brokers, Cluster, Layout, Node, Rig, batch, pairs};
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
fn streams_and_queues_are_dormant_again_after_a_crash_or_a_restart() {
    for start_again in [Node::crash, Node::restart] {
        let (mut node, client, topic) = with_idle_topic();
        let kind = proto::TopicKind::Queue as i32;
        let queue = proto::CreateTopic { name: "jobs".into(), kind, partitions: 4, ..Default::default() };
        let _: proto::CreateTopicOk = node.ask(client, &queue);
        node.publish(client, topic, 7, batch(&["a"])).unwrap();
        let mut node = start_again(node);
        node.advance(120_000);
        assert_eq!(visits(&mut node, |node| node.advance(60_000)), 0);
    }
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
    assert_eq!(visits(&mut node, |node| node.advance(60_000)), 0);
}

fn sample(node: &mut Node) -> lockgate_engine::ShardMetrics {
    node.input(0, Input::Sample { time: node.now.wall, resources: Default::default() });
    node.metrics(0)
}

#[test]
fn an_idle_stream_frees_its_tail_and_keeps_its_size_and_retention() {
    let mut node = Node::new(1);
    let client = node.connect(0);
    let topic = node.create_topic(client, "orders", 1, &[("retention_ms", "1h")]);
    node.publish(client, topic, 0, batch(&["a"])).unwrap();
    node.advance(5_000);
    let sizes = sample(&mut node).sample.sizes.clone();
    node.advance(100_000);
    assert_eq!(visits(&mut node, |node| node.advance(300_000)), 0);
    let metrics = sample(&mut node);
    assert_eq!((metrics.logs.tail_bytes, &metrics.sample.sizes), (0, &sizes));
    node.advance(3_190_000);
    assert_eq!(node.metrics(0).logs.segments_expired, 0);
    node.advance(8_000);
    assert_eq!(node.metrics(0).logs.segments_expired, 1);
}

#[test]
fn the_tail_of_a_light_load_stops_growing() {
    let (mut node, client, topic) = with_idle_topic();
    let [early, late] = [(); 2].map(|()| {
        for _ in 0..100 {
            node.publish(client, topic, 0, batch(&["a"])).unwrap();
            node.advance(1_000);
        }
        node.metrics(0).logs.tail_bytes
    });
    assert!(early > 0 && late <= early + early / 10, "{early}, {late}");
}

#[test]
fn a_sample_has_no_more_dormant_queues_than_can_be_exported() {
    let mut brokers = Brokers::with(Layout::Standalone, |config| (config.shards, config.limits.max_series) = (1, 3));
    for name in ["a", "b", "c", "d", "e"] {
        brokers.create(name, proto::TopicKind::Queue, 4, &[]);
    }
    brokers.advance(5_000);
    let sample = sample(brokers.cluster.node(0)).sample;
    assert_eq!((sample.queues.len(), sample.omitted_queues), (3, 2));
}

fn idle_cluster() -> Rig {
    let mut rig = Rig::new(Cluster::new(3, 1), 30);
    rig.publish(0, 0, "a");
    rig.cluster.advance(120_000);
    rig
}

/// The sum over the running nodes.
fn total(rig: &mut Rig, nodes: &[usize], read: fn(&lockgate_engine::ShardMetrics) -> u64) -> u64 {
    nodes.iter().for_each(|node| rig.cluster.node(*node).shards[0].check_invariants());
    nodes.iter().map(|node| read(&rig.cluster.node(*node).metrics(0))).sum()
}

#[test]
fn idle_replicated_partitions_are_not_visited_and_still_count() {
    let mut rig = idle_cluster();
    let all = [0, 1, 2];
    let before = total(&mut rig, &all, |metrics| metrics.partition.maintained);
    rig.cluster.advance(120_000);
    assert_eq!(total(&mut rig, &all, |metrics| metrics.partition.maintained), before);
    assert_eq!(total(&mut rig, &all, |metrics| metrics.partition.serving), 30);
    // The catalog has two followers too.
    assert_eq!(total(&mut rig, &all, |metrics| metrics.replication.in_sync), 62);
    assert_eq!(rig.read(0, 0), ["a"]);
}

#[test]
fn a_short_gap_in_the_view_lease_wakes_no_idle_partition() {
    let mut rig = Rig::new(Cluster::new(3, 2), PARTITIONS);
    rig.cluster.advance(120_000);
    let has_lease = |cluster: &mut Cluster| cluster.node(0).shards[1].probe().deleting_view().is_some();
    // Renewals come from the first shard.
    rig.cluster.node(0).hold_mesh = true;
    rig.cluster.until(|cluster| !has_lease(cluster));
    let before = rig.cluster.node(0).metrics(1).partition.maintained;
    rig.cluster.node(0).release();
    rig.cluster.until(has_lease);
    let visits = rig.cluster.node(0).metrics(1).partition.maintained - before;
    assert!(visits < u64::from(PARTITIONS / 10), "{visits}");
}

/// Each topic has 900 partitions.
fn with_topics(cluster: Cluster, count: usize) -> Rig {
    let mut rig = Rig::new(cluster, 900);
    for number in 1..count {
        rig.cluster.create_topic(0, rig.connections[0], &format!("idle-{number}"), 900);
    }
    rig
}

#[test]
fn a_gap_in_the_view_lease_spreads_its_visits_over_rounds() {
    let per_round = MAINTAINED_PER_ROUND as u64;
    let mut rig = with_topics(Cluster::new(3, 2), 3);
    rig.cluster.node(0).hold_mesh = true;
    rig.cluster.until(|cluster| cluster.node(0).shards[1].probe().deleting_view().is_none());
    let node = rig.cluster.node(0);
    // A flush wakes every partition.
    node.input(1, Input::Flush);
    node.run();
    let before = node.metrics(1).partition;
    assert!(before.count > per_round + 100);

    node.hold_mesh = false;
    node.deliver_views();
    let mut outputs = Vec::new();
    node.shards[1].finish_round(node.now, &mut outputs);
    assert_eq!(node.metrics(1).partition.maintained - before.maintained, per_round);
    node.enqueue(1, outputs);
    node.run();
    assert!(node.metrics(1).partition.maintained - before.maintained >= before.count);
}

#[test]
fn a_round_polls_only_some_of_the_leaders_that_have_lost_their_leases() {
    let per_round = MAINTAINED_PER_ROUND as u64;
    let mut rig = with_topics(Cluster::new(3, 1), 4);
    rig.cluster.advance(10_000);
    rig.cluster.hold_links(0);
    rig.cluster.advance(350);
    let node = rig.cluster.node(0);
    node.input(0, Input::Flush);
    node.run();
    assert!(node.metrics(0).partition.serving > per_round + 100);
    assert_eq!(visits(node, |node| node.shards[0].finish_round(node.now, &mut Vec::new())), per_round);
}

#[test]
fn idle_replicated_partitions_are_dormant_again_after_a_crash() {
    let mut rig = Rig::new(Cluster::new(3, 1), PARTITIONS);
    rig.publish(0, 0, "a");
    rig.cluster.advance(2_000);
    rig.cluster.kill(2);
    rig.cluster.advance(5_000);
    rig.cluster.restart(2);
    rig.cluster.advance(180_000);
    let visits = |rig: &mut Rig| [0, 1, 2].map(|node| total(rig, &[node], |metrics| metrics.partition.maintained));
    let before = visits(&mut rig);
    rig.cluster.advance(120_000);
    assert_eq!(visits(&mut rig), before);
}

#[test]
fn idle_partitions_elect_their_leaders_after_the_busy_ones() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1_000);
    rig.cluster.advance(10_000);
    let elections = |rig: &mut Rig| total(rig, &[0, 1], |metrics| metrics.replication.elections_won);
    let before = elections(&mut rig);
    rig.cluster.kill(2);
    rig.cluster.advance(630);
    let early = elections(&mut rig) - before;
    assert!((200..=300).contains(&early), "{early}");
    rig.cluster.advance(2_000);
    assert_eq!(total(&mut rig, &[0, 1], |metrics| metrics.partition.serving), 1_000);
}

#[test]
fn a_restarted_node_is_not_ready_until_each_leader_has_contacted_it() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    rig.cluster.kill(2);
    rig.cluster.advance(10_000);
    rig.cluster.loses = Some((2, |envelope| envelope.group != lockgate_engine_base::config::placement::METADATA_GROUP));
    rig.cluster.restart(2);
    rig.cluster.advance(6_000);
    assert!(rig.cluster.node(2).shards[0].catching_up().is_some());
    rig.cluster.loses = None;
    rig.cluster.until(|cluster| cluster.node(2).shards[0].catching_up().is_none());
}

#[test]
fn dormant_partitions_report_the_loss_of_their_replicas() {
    let mut rig = idle_cluster();
    rig.cluster.kill(2);
    rig.cluster.advance(5_000);
    assert_eq!(total(&mut rig, &[0, 1], |metrics| metrics.partition.serving), 30);
    assert_eq!(total(&mut rig, &[0, 1], |metrics| metrics.replication.lagging), 31);
    rig.cluster.advance(30_000);
    rig.cluster.kill(1);
    rig.cluster.advance(5_000);
    assert_eq!(total(&mut rig, &[0], |metrics| metrics.partition.leaderless), 30);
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
