//! What is under way when another node begins to lead: copies go on from there, publishes are held, then answered or
//! sent there.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_engine::limits::{DELIVER_BELOW_BYTES, RETENTION_EVERY_MS};
use lockgate_engine::{Input, Output};
use lockgate_engine_testkit::{Cluster, Rig, batch, member, numbered_batch, publish};
use lockgate_wire::batch::Producer;
use lockgate_wire::proto::{self, Advice, PublishOk};
use lockgate_wire::{ConnectionId, ErrorKind, ProducerId};

/// A record of a producer that numbers them. Its value is its number.
fn numbered(number: i32) -> Bytes {
    numbered_by(7, number)
}

fn numbered_by(producer: i64, number: i32) -> Bytes {
    let producer = Producer { id: ProducerId(producer), epoch: 0, base_sequence: number };
    numbered_batch(&[&number.to_string()], Some(producer))
}

/// The size of the values of a log that is copied.
const BYTES: usize = 500_000;

/// A node that was away and is told to copy the log, which has so many values: the leader, that node, and the other one.
fn about_to_copy(values: usize) -> (Rig, [usize; 3]) {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let [away, other] = [1, 2].map(|step| (leader + step) % 3);
    rig.cluster.kill(away);
    (0..values).for_each(|number| rig.publish(leader, 0, &format!("{number:03}{}", "v".repeat(BYTES))));
    rig.cluster.restart(away);
    rig.cluster.node(away).hold_background = true;
    rig.wait_for(away, 1, "catching up by snapshot transfer");
    (rig, [leader, away, other])
}

#[test]
fn a_copy_that_breaks_off_goes_on_from_another_leader() {
    const VALUES: usize = 40;
    let (mut rig, [leader, away, other]) = about_to_copy(VALUES);
    // It may begin, and gets no further than what it can keep in memory.
    rig.cluster.node(away).release();
    rig.cluster.node(away).hold_background = true;
    rig.cluster.run();
    let copied = rig.cluster.node(leader).metrics(0).replication.copied_bytes;
    assert!((1..(VALUES * BYTES) as u64).contains(&copied), "{copied}");

    rig.cluster.kill(leader);
    rig.cluster.node(away).release();
    // Nothing is committed without it.
    rig.publish(other, 0, "and more");
    let rest = rig.cluster.node(other).metrics(0).replication.copied_bytes;
    assert!(
        rest > 0 && copied + rest < (VALUES * BYTES + 2 * BYTES) as u64,
        "{copied} and {rest}: only the last batch comes twice"
    );
    rig.connections[away] = rig.cluster.node(away).connect(0);
    rig.restart(leader);
    rig.wait_for_sync(other);
    let records = rig.read_from(away, 0);
    let expected = (0..VALUES).map(|number| format!("{number:03}")).chain(["and".into(), "las".into()]);
    assert!(records.iter().map(|value| &value[..3]).eq(expected));
}

#[test]
fn a_publish_that_comes_during_a_hand_over_is_neither_lost_nor_doubled() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let others = [1, 2].map(|step| (leader + step) % 3);
    let connection = rig.connections[leader];
    let topic = rig.topic;
    let send = |rig: &mut Rig, value: &str| {
        let id = rig.cluster.node(leader).send(connection, &publish(topic, 0), batch(&[value]));
        rig.cluster.run();
        id
    };
    // Leadership goes over once what was proposed is committed.
    others.into_iter().for_each(|other| rig.cluster.node(other).hold_journal = true);
    let before = send(&mut rig, "before");
    rig.cluster.node(leader).input(0, Input::Stop);
    rig.cluster.run();
    let during = send(&mut rig, "during");
    let node = rig.cluster.node(leader);
    assert!(node.answer(connection, before).is_none() && node.answer(connection, during).is_none(), "both wait");
    others.into_iter().for_each(|other| rig.cluster.node(other).release());

    let mut answers = Vec::new();
    rig.cluster.until(|cluster| {
        answers.extend([before, during].into_iter().filter_map(|id| cluster.node(leader).answer(connection, id)));
        answers.len() == 2
    });
    assert!(answers[0].is_ok());
    let refusal = answers.remove(1).expect_err("another node leads");
    assert_eq!(refusal.advice(), Advice::Retry, "{refusal}");
    while rig.leader(others[0], 0) == leader {
        rig.cluster.advance(10);
    }
    rig.publish(others[0], 0, "during");
    assert_eq!(rig.read(others[0], 0), ["before", "during"]);
}

#[test]
fn five_batches_that_were_in_flight_when_the_leader_died_are_in_the_log_once_and_in_order() {
    const IN_FLIGHT: i32 = 5;
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    rig.publish(0, 0, "first");
    let leader = rig.leader(0, 0);
    let others = [1, 2].map(|step| (leader + step) % 3);
    // They take what the leader sends, and it never hears of that.
    others.into_iter().for_each(|other| rig.cluster.hold_links(other));
    let connection = rig.connections[leader];
    for number in 0..IN_FLIGHT {
        let id = rig.cluster.node(leader).send(connection, &publish(rig.topic, 0), numbered(number));
        rig.cluster.run();
        assert!(rig.cluster.node(leader).answer(connection, id).is_none(), "{number} is not committed");
    }
    rig.cluster.kill(leader);
    others.into_iter().for_each(|other| rig.cluster.release_links(other));

    let next = rig.leader(others[0], 0);
    let answers: Vec<PublishOk> = (0..=IN_FLIGHT)
        .map(|number| {
            let connection = rig.connections[next];
            rig.cluster.ask(next, connection, &publish(rig.topic, 0), numbered(number)).expect("it is taken")
        })
        .collect();
    assert!(answers.iter().map(|answer| answer.base_offset).eq(1..7_u64), "{answers:?}");
    assert!(answers[0].duplicate && !answers[5].duplicate, "the first was there, the last is new: {answers:?}");
    assert_eq!(rig.read(next, 0), ["first", "0", "1", "2", "3", "4", "5"]);
}

#[test]
fn a_publish_that_waits_during_a_hand_over_that_fails_is_answered_then_and_there_once() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let connection = rig.connections[leader];
    let topic = rig.topic;
    rig.publish(leader, 0, "before");
    // Others are asked to take over in the order of their replicas. The first one does not hear it.
    let describe = proto::DescribeTopic { name: "orders".into() };
    let told: proto::DescribeTopicOk = rig.cluster.ask(leader, connection, &describe, Bytes::new()).unwrap();
    let nodes = told.partitions[0].replica_nodes.iter().map(|node| *node as usize - 1);
    let others: Vec<usize> = nodes.filter(|node| *node != leader).collect();
    rig.cluster.cut(leader, others[0]);
    rig.cluster.node(leader).input(0, Input::Stop);
    rig.cluster.run();
    let held = rig.cluster.node(leader).send(connection, &publish(topic, 0), batch(&["held"]));
    rig.cluster.advance(50);
    assert!(rig.cluster.node(leader).answer(connection, held).is_none(), "somebody may take over");

    let mut answer = None;
    rig.cluster.until(|cluster| {
        answer = cluster.node(leader).answer(connection, held);
        answer.is_some()
    });
    let ok: proto::PublishOk = answer.expect("it was waited for").expect("nobody took over").message().unwrap();
    assert_eq!((ok.base_offset, ok.duplicate), (1, false));
    // The second one does.
    while rig.leader(others[1], 0) == leader {
        rig.cluster.advance(10);
    }
    assert!(rig.cluster.node(leader).answer(connection, held).is_none(), "one answer");
    assert_eq!(rig.read(others[1], 0), ["before", "held"]);
}

#[test]
fn a_replica_that_copied_more_than_the_next_leader_has_applied_goes_on_with_that_one() {
    const VALUES: usize = 10;
    let (mut rig, [leader, away, other]) = about_to_copy(VALUES);

    // The other one has the last record, and never hears that it is committed.
    let connection = rig.connections[leader];
    let topic = rig.topic;
    rig.cluster.node(leader).hold_journal = true;
    let id = rig.cluster.node(leader).send(connection, &publish(topic, 0), batch(&["010"]));
    rig.cluster.run();
    rig.cluster.cut(leader, other);
    rig.cluster.node(leader).release();
    assert!(rig.cluster.node(leader).answer(connection, id).expect("two of three have it").is_ok());

    // The leader dies when it has given all of its log, and before the copy takes the place of a Raft log.
    rig.cluster.until(|cluster| {
        let copied = cluster.node(leader).metrics(0).replication.copied_bytes as usize;
        if copied < VALUES * BYTES {
            cluster.node(away).release();
            cluster.node(away).hold_background = true;
        }
        copied >= VALUES * BYTES
    });
    rig.cluster.kill(leader);
    rig.cluster.node(away).release();
    // Nothing is committed without the one that lags.
    rig.publish(other, 0, "011");
    let records = rig.read(other, 0);
    assert!(records.iter().map(|value| &value[..3]).eq((0..VALUES + 2).map(|number| format!("{number:03}"))));
}

#[test]
fn a_reader_above_a_new_leaders_commit_mark_is_not_told_that_it_is_out_of_range() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let others = [1, 2].map(|step| (leader + step) % 3);
    // The others have both, and would hear with the next heartbeat that the second one is committed.
    ["a", "b"].into_iter().for_each(|value| rig.publish(leader, 0, value));
    rig.cluster.kill(leader);
    let fetch = proto::Fetch {
        topic_id: rig.topic,
        partition: 0,
        offset: 2,
        max_bytes: 1 << 20,
        max_wait_ms: 0,
        ..Default::default()
    };
    let mut asked = Vec::new();
    // Both are asked at every step of the election, also between its end and the commit of the winner's first entry.
    rig.cluster.until(|cluster| {
        for node in others {
            asked.push((node, cluster.node(node).send_and_run(rig.connections[node], &fetch, Bytes::new())));
        }
        let is_served = others.into_iter().any(|node| cluster.node(node).metrics(0).partition.serving == 1);
        for node in others {
            cluster.release_links(node);
            cluster.hold_links(node);
        }
        is_served
    });
    others.into_iter().for_each(|node| rig.cluster.release_links(node));
    rig.cluster.advance(1_000);
    for (node, id) in asked {
        if let Err(error) = rig.cluster.node(node).answer(rig.connections[node], id).expect("it is answered") {
            assert!(matches!(error.kind, ErrorKind::LeaderUnknown | ErrorKind::NotLeader), "{error}");
        }
    }
    rig.publish(others[0], 0, "c");
    let next = rig.leader(others[0], 0);
    assert_eq!(rig.cluster.node(next).read_all(rig.connections[next], rig.topic, 0, 2), [(2, "c".to_owned())]);
}

/// A leader that stood still and has not heard yet that another one took its place, and two records of a producer. Gives both.
fn replaced_unawares() -> (Rig, usize, usize) {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let other = (leader + 1) % 3;
    let mut still = rig.cluster.nodes[leader].take().expect("it is up");
    while rig.leader(other, 0) == leader {
        rig.cluster.advance(20);
    }
    let next = rig.leader(other, 0);
    for number in 0..2 {
        let body = publish(rig.topic, 0);
        let _: PublishOk = rig.cluster.ask(next, rig.connections[next], &body, numbered(number)).expect("it is taken");
    }
    still.now = rig.cluster.now;
    rig.cluster.nodes[leader] = Some(still);
    (rig, leader, next)
}

#[test]
fn a_leader_that_was_replaced_unawares_refuses_nothing_for_what_its_log_lacks() {
    let (mut rig, leader, next) = replaced_unawares();
    let connection = rig.connections[leader];
    let topic_id = rig.topic;
    let node = rig.cluster.node(leader);
    let purge = proto::Purge { topic_id, partition: 0, before: Some(2) };
    let asked =
        [node.send(connection, &publish(topic_id, 0), numbered(2)), node.send(connection, &purge, Bytes::new())];
    node.run();
    for id in asked {
        let refusal = node.answer(connection, id).expect("it is told at once").unwrap_err();
        assert_eq!(refusal.kind, ErrorKind::LeaderUnknown, "{refusal}");
    }
    let ok: PublishOk = rig.cluster.ask(next, rig.connections[next], &publish(topic_id, 0), numbered(2)).unwrap();
    assert_eq!((ok.base_offset, ok.duplicate), (2, false));
}

#[test]
fn a_leader_that_was_replaced_unawares_is_not_described_as_the_leader() {
    let (mut rig, leader, _) = replaced_unawares();
    let connection = rig.connections[leader];
    let describe = proto::DescribeTopic { name: "orders".into() };
    let told: proto::DescribeTopicOk = rig.cluster.node(leader).ask(connection, &describe);
    let partition = &told.partitions[0];
    assert!(partition.leader_node == 0 && partition.error.is_some(), "{partition:?}");
}

/// Three nodes whose producers expire soon. The leader loses what it proposes when `ms` have passed since one did, and leads again. Gives it.
fn lost_what_it_proposed(expiry_ms: u64, ms: u64) -> (Rig, usize) {
    const LOST: usize = 20;
    let configs = (0..3).map(|number| {
        let mut config = member(number, 3, 1);
        config.limits.producer_expiry_ms = expiry_ms;
        config
    });
    let mut cluster = Cluster::of(configs.collect());
    cluster.until_ready();
    let mut rig = Rig::new(cluster, 1);
    let leader = rig.leader(0, 0);
    let connection = rig.connections[leader];
    let body = publish(rig.topic, 0);
    let _: PublishOk = rig.cluster.ask(leader, connection, &body, numbered(0)).expect("it is taken");
    rig.cluster.advance(expiry_ms + ms);
    [1, 2].into_iter().for_each(|step| rig.cluster.cut(leader, (leader + step) % 3));
    for _ in 0..LOST {
        rig.cluster.node(leader).send_and_run(connection, &body, batch(&["lost"]));
    }
    rig.cluster.advance(3_000);
    rig.cluster.heal();
    rig.cluster.advance(2_000);
    loop {
        let now = rig.leader(leader, 0);
        if now == leader {
            return (rig, leader);
        }
        rig.cluster.kill(now);
        rig.cluster.advance(1_000);
        rig.restart(now);
        rig.cluster.advance(1_000);
    }
}

#[test]
fn an_expiry_of_producers_that_was_lost_keeps_no_later_one_from_coming() {
    const EXPIRY_MS: u64 = 5_000;
    // A leader that is cut off proposes for 400 ms at least. In one of these times it looks for producers that expired.
    for ms in (0..RETENTION_EVERY_MS).step_by(300) {
        let (mut rig, leader) = lost_what_it_proposed(EXPIRY_MS, ms);
        let connection = rig.connections[leader];
        let body = publish(rig.topic, 0);
        let _: PublishOk = rig.cluster.ask(leader, connection, &body, numbered_by(8, 0)).expect("it is taken");
        rig.cluster.advance(2 * EXPIRY_MS);
        let next = rig.cluster.ask::<_, PublishOk>(leader, connection, &body, numbered_by(8, 1));
        assert_eq!(next.unwrap_err().kind, ErrorKind::ProducerUnknown, "cut off {ms} ms after one expired");
    }
}

const MAX_FRAME_BYTES: u32 = 128 << 10;

/// Three nodes, and so many clients of the first one that follow eight topics, of which few partitions fill a frame. With those topics of which
/// the second node leads something.
fn followed_by(clients: usize) -> (Cluster, Vec<ConnectionId>, BTreeSet<String>) {
    let configs = (0..3).map(|number| {
        let mut config = member(number, 3, 1);
        config.limits.max_frame_bytes = MAX_FRAME_BYTES;
        let peers = config.peers.as_mut().expect("it has others");
        peers.listeners = [(String::new(), vec![number.to_string().repeat(500); 16])].into();
        config
    });
    let mut cluster = Cluster::of(configs.collect());
    cluster.until_ready();
    let clients: Vec<ConnectionId> = (0..clients).map(|_| cluster.node(0).connect(0)).collect();
    let names: Vec<String> = (0..8).map(|number| format!("orders-{number}")).collect();
    for name in &names {
        let settings = [("max_batch_bytes".to_owned(), "1024".to_owned())].into();
        let create = proto::CreateTopic { name: name.clone(), partitions: 4, settings, ..Default::default() };
        let _: proto::CreateTopicOk = cluster.ask(0, clients[0], &create, Bytes::new()).unwrap();
    }
    cluster.advance(5_000);
    let mut led = BTreeSet::new();
    for client in &clients {
        for name in &names {
            let topics = topology(&mut cluster, *client, name).topics.into_iter();
            let of_second = topics.filter(|topic| topic.partitions.iter().any(|partition| partition.leader_node == 2));
            led.extend(of_second.map(|topic| topic.name));
        }
        while cluster.node(0).push_of::<proto::TopologyUpdate>(*client).is_some() {}
    }
    (cluster, clients, led)
}

fn topology(cluster: &mut Cluster, client: ConnectionId, name: &str) -> proto::TopologyOk {
    cluster.ask(0, client, &proto::Topology { topics: vec![name.into()] }, Bytes::new()).unwrap()
}

/// All that the second node leads can be reached again at once.
fn find_second(cluster: &mut Cluster) {
    cluster.break_calls(0, 1);
    cluster.until(|cluster| cluster.node(0).metrics(0).replication.peers_reached == 2);
}

/// The topics of whose leaders a client was told, in the frames that they came in.
fn told(cluster: &mut Cluster, client: ConnectionId) -> Vec<Vec<String>> {
    let frames = std::iter::from_fn(|| cluster.node(0).push_of::<proto::TopologyUpdate>(client));
    let names = frames.map(|frame| {
        assert!(frame.size() <= MAX_FRAME_BYTES as usize, "{} bytes", frame.size());
        let update: proto::TopologyUpdate = frame.message().unwrap();
        update.topics.into_iter().map(|topic| topic.name).collect::<Vec<String>>()
    });
    names.collect()
}

#[test]
fn who_follows_many_topics_is_told_of_their_leaders_in_frames_that_it_takes() {
    let (mut cluster, clients, led) = followed_by(1);
    find_second(&mut cluster);
    let frames = told(&mut cluster, clients[0]);
    let told: BTreeSet<String> = frames.iter().flatten().cloned().collect();
    assert!(frames.len() > 1 && told.is_superset(&led), "{frames:?}, and of {led:?} they should tell");
}

#[test]
fn a_frontend_gets_no_topology_updates() {
    let (mut cluster, clients, led) = followed_by(1);
    let connection = cluster.node(0).connect_raw(0);
    cluster.node(0).input(0, Input::TypedConnection { connection });
    let topology = proto::Topology { topics: led.into_iter().take(1).collect() };
    for request in [proto::Hello::default().into(), topology.into()] {
        cluster.node(0).input(0, Input::Request { connection, request_id: 1, request });
        cluster.until(|cluster| !cluster.node(0).typed.is_empty());
        assert!(matches!(cluster.node(0).typed.pop(), Some(Output::Response { outcome: Ok(_), .. })));
    }
    find_second(&mut cluster);
    assert!(!told(&mut cluster, clients[0]).is_empty());
    assert_eq!(cluster.node(0).typed.len(), 0);
}

#[test]
fn whoever_takes_nothing_is_told_once_of_all_new_leaders_and_many_others_do_not_wait_for_that() {
    // More than one round tells.
    let (mut cluster, clients, led) = followed_by(50);
    let (stuck, others) = clients.split_first().expect("there are some");
    cluster.node(0).set_hold_written_of(*stuck);
    while cluster.node(0).metrics(0).session.outgoing_bytes < DELIVER_BELOW_BYTES as u64 {
        topology(&mut cluster, *stuck, "orders-0");
    }
    for _ in 0..3 {
        find_second(&mut cluster);
        assert!(told(&mut cluster, *stuck).is_empty(), "it has enough to take");
        for other in others {
            let told: BTreeSet<String> = told(&mut cluster, *other).into_iter().flatten().collect();
            assert!(told.is_superset(&led), "{told:?} and not {led:?}");
        }
    }
    let node = cluster.node(0);
    let bytes = node.metrics(0).session.outgoing_bytes as usize;
    node.input(0, Input::Written { connection: *stuck, bytes });
    let next = node.shards[0].next_deadline();
    assert!(next.is_some_and(|at| at <= node.now.mono), "what it took may be told in the middle of a round");
    node.set_hold_written(false);
    let names: Vec<String> = told(&mut cluster, *stuck).into_iter().flatten().collect();
    let told: BTreeSet<String> = names.iter().cloned().collect();
    assert!(told.is_superset(&led) && told.len() == names.len(), "{names:?}, and each of {led:?} once");
}
