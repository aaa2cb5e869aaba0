//! Topics that are given partitions in a cluster: publishes go on, keys keep their order, and no lost message holds that up.

use bytes::Bytes;
use lockgate_engine::limits::EXPANSION_WAIT_MS;
use lockgate_engine::shard_of;
use lockgate_engine_testkit::{Cluster, Node, Rig, batch, publish, subscribe};
use lockgate_wire::proto::start_position::At;
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

/// More than any topic here has partitions: each of them has some.
const KEYS: u32 = 24;

/// Publishes records of every key, each to where its key belongs as far as the producer has heard.
struct Producer {
    topic: proto::TopicTopology,
    /// How many records of each key there are.
    taken: u32,
}

impl Producer {
    fn new(rig: &mut Rig) -> Self {
        Self { topic: topology(rig), taken: 0 }
    }

    /// The next record of every key, all at once. What is refused is sent again, to where its key is by then.
    fn publish(&mut self, rig: &mut Rig) {
        let mut keys: Vec<u32> = (0..KEYS).collect();
        for _ in 0..500 {
            let sent: Vec<_> = keys.drain(..).map(|key| (key, self.send(rig, key))).collect();
            for (key, sent) in sent {
                let is_taken = sent.is_some_and(|(node, id)| match answer(rig, node, id) {
                    Ok(_) => true,
                    Err(error) => {
                        assert!(matches!(error.advice(), proto::Advice::Retry | proto::Advice::Redirect), "{error}");
                        false
                    }
                });
                if !is_taken {
                    keys.push(key);
                }
            }
            if keys.is_empty() {
                self.taken += 1;
                return;
            }
            rig.cluster.advance(20);
            self.topic = topology(rig);
        }
        panic!("the topic takes no publishes of these keys: {keys:?}");
    }

    /// Sends the next record of a key, if somebody is known to lead its partition; gives the node and the request's id.
    fn send(&self, rig: &mut Rig, key: u32) -> Option<(usize, u64)> {
        let partition = key % self.topic.partitions.len() as u32;
        let leader = (self.topic.partitions[partition as usize].leader_node as usize).checked_sub(1)?;
        let partitioning_version = self.topic.partitioning_version;
        let body = proto::Publish { partitioning_version, ..publish(rig.topic, partition) };
        let value = format!("{key} {}", self.taken);
        Some((leader, rig.cluster.node(leader).send(rig.connections[leader], &body, batch(&[&value]))))
    }

    /// Reads all records as who keeps the order of keys does: nothing that is behind the fences of a growth before everything that
    /// is ahead of them.
    fn assert_order(&self, rig: &mut Rig) {
        let topic = topology(rig);
        let mut records = Vec::new();
        for partition in 0..topic.partitions.len() {
            for (offset, value) in rig.read_records(0, partition as u32) {
                let is_behind =
                    |growth: &&proto::Growth| growth.fences.get(partition).is_none_or(|fence| offset >= *fence);
                let growths = topic.growths.iter().filter(is_behind).count();
                let partitions = topic.growths.get(growths).map_or(topic.partitions.len(), |next| next.fences.len());
                let (key, number) = value.split_once(' ').unwrap();
                let key: usize = key.parse().unwrap();
                let number: u32 = number.parse().unwrap();
                assert_eq!(key % partitions, partition, "record {value:?} at {offset}, behind {growths} growths");
                records.push((growths, partition, offset, key, number));
            }
        }
        records.sort_unstable();
        let mut keys = vec![Vec::new(); KEYS as usize];
        records.into_iter().for_each(|(.., key, number)| keys[key].push(number));
        assert_eq!(keys, vec![(0..self.taken).collect::<Vec<_>>(); KEYS as usize]);
    }
}

fn topology(rig: &mut Rig) -> proto::TopicTopology {
    let asked = proto::Topology { topics: vec!["orders".into()] };
    let mut told: proto::TopologyOk = rig.cluster.ask(0, rig.connections[0], &asked, Bytes::new()).unwrap();
    told.topics.remove(0)
}

/// The node of each partition of a topic with one replica.
fn homes(rig: &mut Rig) -> Vec<usize> {
    topology(rig).partitions.iter().map(|partition| partition.leader_node as usize - 1).collect()
}

fn leader_of_catalog(rig: &mut Rig) -> usize {
    let told: proto::ListNodesOk = rig.cluster.ask(0, rig.connections[0], &proto::ListNodes {}, Bytes::new()).unwrap();
    told.nodes.iter().position(|node| node.leads_catalog).expect("somebody leads it")
}

fn is_on_shard_1(topic: u64, partition: u32) -> bool {
    shard_of(PartitionId { topic: topic.into(), partition }, 2).0 == 1
}

/// Asks a node for partitions, and lets nobody work yet.
fn grow(rig: &mut Rig, by: usize, partitions: u32) -> u64 {
    let body = proto::AddPartitions { name: "orders".into(), partitions, ..Default::default() };
    rig.cluster.node(by).send(rig.connections[by], &body, Bytes::new())
}

/// Waits for the answer to a request.
fn answer(rig: &mut Rig, node: usize, id: u64) -> Result<Frame, Error> {
    let connection = rig.connections[node];
    let mut answer = None;
    rig.cluster.until(|cluster| {
        answer = cluster.node(node).answer(connection, id);
        answer.is_some()
    });
    answer.expect("it was waited for")
}

#[test]
fn a_topic_grows_while_publishes_go_on_and_its_keys_keep_their_order() {
    let mut rig = Rig::new(Cluster::new(3, 2), 2);
    let mut producer = Producer::new(&mut rig);
    producer.publish(&mut rig);
    for (by, partitions, version) in [(0, 3, 2), (1, 5, 3), (2, 8, 4)] {
        let growing = grow(&mut rig, by, partitions);
        let grown = loop {
            producer.publish(&mut rig);
            if let Some(answer) = rig.cluster.node(by).answer(rig.connections[by], growing) {
                break answer.unwrap();
            }
            rig.cluster.advance(5);
        };
        assert_eq!(grown.message::<proto::AddPartitionsOk>().unwrap().partitioning_version, version);
        producer.publish(&mut rig);
        assert_eq!(producer.topic.partitions.len(), partitions as usize);
    }
    producer.assert_order(&mut rig);
}

#[test]
fn a_topic_takes_publishes_again_although_the_word_of_a_fence_was_lost() {
    // With one replica nobody else can tell of its fence.
    let mut rig = Rig::with_replicas(Cluster::new(3, 2), 16, 1);
    let mut producer = Producer::new(&mut rig);
    producer.publish(&mut rig);
    let topic = rig.topic;
    let catalog = leader_of_catalog(&mut rig);
    let is_apart = |(partition, home): &(u32, usize)| *home != catalog && is_on_shard_1(topic, *partition);
    let (_, away) = (0..).zip(homes(&mut rig)).find(is_apart).expect("there are enough for all nodes and shards");
    rig.cluster.node(away).hold_journal_of = Some(1);
    let growing = grow(&mut rig, catalog, 20);
    rig.cluster.until(|cluster| cluster.node(away).metrics(0).partition.topics_growing == 1);
    // Now its fence becomes durable. The way to the catalog's leader breaks at that moment, and is there again at once.
    rig.cluster.cut(away, catalog);
    rig.cluster.node(away).release();
    rig.cluster.run();
    rig.cluster.heal();
    producer.publish(&mut rig);
    assert_eq!(producer.topic.partitions.len(), 20);
    assert!(answer(&mut rig, catalog, growing).is_ok());
    producer.publish(&mut rig);
    producer.assert_order(&mut rig);
}

#[test]
fn a_growth_waits_for_a_node_that_is_down_and_only_the_leader_of_the_catalog_says_so() {
    let mut rig = Rig::with_replicas(Cluster::new(3, 2), 16, 1);
    let mut producer = Producer::new(&mut rig);
    producer.publish(&mut rig);
    let catalog = leader_of_catalog(&mut rig);
    let away = homes(&mut rig).into_iter().find(|home| *home != catalog).expect("there are enough for all nodes");
    rig.cluster.kill(away);
    grow(&mut rig, catalog, 20);
    rig.cluster.advance(EXPANSION_WAIT_MS + 1_000);
    let says = |node: usize| {
        let logs = &rig.cluster.nodes[node].as_ref().expect("it is up").logs;
        logs.iter().any(|line| line.contains("orders is not accepting publishes"))
    };
    assert_eq!((says(catalog), says(3 - catalog - away)), (true, false));
    rig.restart(away);
    producer.publish(&mut rig);
    assert_eq!(producer.topic.partitions.len(), 20);
    producer.assert_order(&mut rig);
}

#[test]
fn a_topic_grows_although_the_leader_of_a_partition_does_not_hear_that_of_the_catalog() {
    let mut rig = Rig::new(Cluster::new(3, 2), 8);
    let mut producer = Producer::new(&mut rig);
    producer.publish(&mut rig);
    let catalog = leader_of_catalog(&mut rig);
    let mut leaders = (0..8).map(|partition| rig.leader(0, partition));
    let deaf = leaders.find(|leader| *leader != catalog).expect("there are enough for all nodes");
    // Both are heard by the third node.
    rig.cluster.cut(deaf, catalog);
    grow(&mut rig, catalog, 12);
    let third = 3 - catalog - deaf;
    let connection = rig.connections[third];
    rig.cluster.until(|cluster| {
        let asked = proto::Topology { topics: vec!["orders".into()] };
        let told: proto::TopologyOk = cluster.ask(third, connection, &asked, Bytes::new()).unwrap();
        told.topics[0].partitioning_version == 2
    });
    rig.cluster.heal();
    producer.publish(&mut rig);
    assert_eq!(producer.topic.partitions.len(), 12);
    producer.assert_order(&mut rig);
}

#[test]
fn a_leader_that_has_not_heard_of_a_growth_takes_nothing_that_is_older_than_its_fence() {
    let mut rig = Rig::new(Cluster::new(3, 2), 1);
    // Views come to its shard from another one, and can be held back.
    while !is_on_shard_1(rig.topic, 0) {
        let delete = proto::DeleteTopic { name: "orders".into() };
        let _: proto::DeleteTopicOk = rig.cluster.ask(0, rig.connections[0], &delete, Bytes::new()).unwrap();
        rig.topic = rig.cluster.create_topic(0, rig.connections[0], "orders", 1);
    }
    let leader = rig.leader(0, 0);
    let [late, third] = [1, 2].map(|step| (leader + step) % 3);
    rig.cluster.node(late).hold_views = true;
    let growing = grow(&mut rig, leader, 2);
    assert!(answer(&mut rig, leader, growing).is_ok());
    // It leads next, as the third node lacks a record.
    rig.cluster.kill(third);
    let newer = proto::Publish { partitioning_version: 2, ..publish(rig.topic, 0) };
    let _: proto::PublishOk = rig.cluster.ask(leader, rig.connections[leader], &newer, batch(&["a"])).unwrap();
    rig.cluster.kill(leader);
    rig.restart(third);
    let connection = rig.connections[late];
    rig.cluster.until(|cluster| cluster.leader(late, connection, "orders", 0) == late);

    let older = publish(rig.topic, 0);
    let taken: Result<proto::PublishOk, _> = rig.cluster.ask(late, connection, &older, batch(&["old"]));
    assert_eq!(taken.unwrap_err().kind, ErrorKind::StalePartitioning);
    // Readers are told that they may have to wait for other partitions first.
    let reader = subscribe(1, (rig.topic, 0), At::Earliest(true), 1 << 20);
    let _: proto::SubscribeOk = rig.cluster.ask(late, connection, &reader, Bytes::new()).unwrap();
    let mut delivered = None;
    rig.cluster.until(|cluster| {
        delivered = cluster.node(late).push_of::<proto::Deliver>(connection);
        delivered.is_some()
    });
    let delivered: proto::Deliver = delivered.expect("it was waited for").message().unwrap();
    assert_eq!(delivered.partitioning_version, 2);

    rig.cluster.node(late).release();
    let _: proto::PublishOk = rig.cluster.ask(late, connection, &newer, batch(&["b"])).unwrap();
    assert_eq!(rig.read(late, 0), ["a", "b"]);
}

#[test]
fn a_standalone_shard_with_a_late_view_does_not_deny_an_added_partition() {
    let mut node = Node::new(2);
    let [admin, late] = [0, 1].map(|shard| node.connect(shard));
    let topic = node.create_topic(admin, "orders", 1, &[]);
    node.hold_views = true;
    node.send_and_run(
        admin,
        &proto::AddPartitions { name: "orders".into(), partitions: 2, ..Default::default() },
        Bytes::new(),
    );
    let request = node.send_and_run(late, &subscribe(1, (topic, 1), At::Offset(0), 1 << 20), Bytes::new());
    node.release();
    assert_eq!(node.answer(late, request).unwrap().err(), None);
    let absent = node.subscribe(late, 2, (topic, 2), At::Offset(0), 1 << 20);
    assert_eq!(absent.unwrap_err().kind, ErrorKind::PartitionNotFound);
}
