//! Promises about several brokers: who is asked, what a lost one costs, and what wrong answers do.

mod behind;
mod silent;

use lockgate_wire::batch::BatchHeader;

use super::nodes::{Nodes, address};
use super::*;
use crate::config::{Ack, OnUnknown};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A producer that has its id.
fn producer(nodes: &mut Nodes, partitions: u32, config: ProducerConfig) -> ProducerKey {
    let is_idempotent = config.idempotent;
    let key = nodes.world.with(|core, now| core.open_producer(now, topic(partitions), config)).unwrap();
    if is_idempotent {
        send(nodes, key, 0, "first");
        let (node, asked) = nodes.one_sent(Op::InitProducer);
        nodes.answer(node, &asked, &proto::InitProducerOk { producer_id: 1, producer_epoch: 0 });
        let (node, publish) = nodes.one_sent(Op::Publish);
        nodes.answer(node, &publish, &proto::PublishOk::default());
    }
    key
}

fn send(nodes: &mut Nodes, key: ProducerKey, partition: u32, value: &str) -> Ticket {
    nodes.world.with(|core, now| core.send(now, key, Some(partition), &record(value))).unwrap()
}

/// Asks for something that only the leader of a partition knows.
fn ask(nodes: &mut Nodes, partition: u32) -> CallId {
    let asked = proto::ListOffsets { topic_id: topic(1).id.0, partition, timestamp_ms: None, ..Default::default() };
    nodes.world.with(|core, now| core.call(now, &asked, None, TIMEOUT, Resend::Safe)).unwrap()
}

fn ask_anybody(nodes: &mut Nodes) -> CallId {
    let asked = proto::ListTopics::default();
    nodes.world.with(|core, now| core.call(now, &asked, None, TIMEOUT, Resend::Safe)).unwrap()
}

fn open_reader(nodes: &mut Nodes, partitions: u32) -> ReaderKey {
    let config = ReaderConfig::default();
    let key = nodes.world.with(|core, now| core.open_reader(now, topic(partitions), &config, TIMEOUT)).unwrap();
    for (node, asked) in nodes.sent(Op::Subscribe) {
        nodes.answer(node, &asked, &proto::SubscribeOk { high_watermark: 9, ..Default::default() });
    }
    assert_eq!(nodes.world.opened[&key], Ok(()));
    key
}

/// What happened to partitions, in short.
fn losses(nodes: &mut Nodes, key: ReaderKey) -> Vec<(u32, &'static str)> {
    let mut all = Vec::new();
    while let Take::Item(item) = nodes.world.with(|core, now| core.take(now, key)) {
        match item {
            Taken::Lost { partition, .. } => all.push((partition, "lost")),
            Taken::Recovered { partition } => all.push((partition, "recovered")),
            other => panic!("{other:?}"),
        }
    }
    all
}

fn numbers(sent: &[(u32, Frame)]) -> Vec<(u32, i32)> {
    sent.iter().map(|(node, frame)| (*node, BatchHeader::parse(&frame.payload).unwrap().base_sequence)).collect()
}

#[test]
fn each_request_goes_to_the_leader_of_its_partition_by_one_connection_a_broker() {
    let mut nodes = Nodes::new(3, &[1, 2, 3, 2]);
    let key = producer(&mut nodes, 4, ProducerConfig::default());
    for partition in 0..4 {
        send(&mut nodes, key, partition, "a");
    }
    let mut publishes = nodes.sent(Op::Publish);
    publishes.sort_by_key(|(_, frame)| frame.message::<proto::Publish>().unwrap().partition);
    assert_eq!(publishes.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [1, 2, 3, 2]);
    ask(&mut nodes, 2);
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 3);
    ask_anybody(&mut nodes);
    assert_eq!(nodes.one_sent(Op::ListTopics).0, 1);
    open_reader(&mut nodes, 4);
    assert_eq!(nodes.dialled.len(), 3, "{:?}", nodes.dialled);
    let endpoints: Vec<String> = nodes.world.core.endpoints().iter().map(HostPort::to_string).collect();
    assert_eq!(endpoints, ["n1:1", "n2:2", "n3:3"]);
}

#[test]
fn a_lost_leader_disturbs_no_other_partition_and_reading_goes_on_at_the_new_one() {
    let mut nodes = Nodes::new(3, &[1, 2, 3]);
    let key = open_reader(&mut nodes, 3);
    nodes.kill(2);
    nodes.pass(1_000);
    assert_eq!(losses(&mut nodes, key), [(1, "lost")]);
    assert!(nodes.sent(Op::Subscribe).is_empty() && nodes.sent(Op::Reconcile).is_empty());
    nodes.lead(1, 3);
    nodes.push(1);
    let (node, again) = nodes.one_sent(Op::Subscribe);
    let subscribe: proto::Subscribe = again.message().unwrap();
    assert_eq!((node, subscribe.partition), (3, 1));
    assert_eq!(subscribe.start.unwrap().at, Some(proto::start_position::At::Offset(0)), "where it was");
    nodes.answer(3, &again, &proto::SubscribeOk { high_watermark: 9, ..Default::default() });
    assert_eq!(losses(&mut nodes, key), [(1, "recovered")]);
}

#[test]
fn a_subscription_whose_owner_moved_begins_at_the_new_one_at_once() {
    let mut nodes = Nodes::new(3, &[1, 2]);
    let config = ReaderConfig::default();
    nodes.world.with(|core, now| core.open_reader(now, topic(2), &config, TIMEOUT)).unwrap();
    let sent = nodes.sent(Op::Subscribe);
    for (node, asked) in &sent {
        nodes.answer(*node, asked, &proto::SubscribeOk { high_watermark: 9, ..Default::default() });
    }
    let of_two = sent.iter().find(|(node, _)| *node == 2).unwrap().1.message::<proto::Subscribe>().unwrap();
    let mut why = error(ErrorKind::NotLeader);
    why.details.leader_address = Some(address(3));
    let closed = proto::SubscriptionClosed {
        subscription_id: of_two.subscription_id,
        reason: proto::CloseReason::OwnerMoved as i32,
        error: Some(why.to_proto()),
    };
    // From a broker that has no such subscription it is nothing.
    let links = [nodes.links[&1], nodes.links[&2]];
    nodes.world.push(links[0], &closed, vec![]);
    assert!(nodes.sent(Op::Reconcile).is_empty());
    nodes.world.push(links[1], &closed, vec![]);
    assert_eq!(nodes.one_sent(Op::Reconcile).0, 3);
}

#[test]
fn a_pushed_topology_ends_the_wait_for_a_leader_and_an_older_one_changes_nothing() {
    let mut nodes = Nodes::new(3, &[2]);
    let key = producer(&mut nodes, 1, ProducerConfig::default());
    send(&mut nodes, key, 0, "a");
    ask(&mut nodes, 0);
    let sent: Vec<(LinkId, Frame)> = std::mem::take(&mut nodes.world.sent).into();
    assert_eq!(sent.len(), 2);
    for (link, frame) in &sent {
        nodes.world.refuse(*link, frame, &error(ErrorKind::LeaderUnknown));
    }
    let is_waiting = |nodes: &mut Nodes| {
        nodes.settle();
        nodes.world.sent.iter().all(|(_, frame)| !matches!(frame.op(), Some(Op::Publish | Op::ListOffsets)))
    };
    assert!(is_waiting(&mut nodes));
    nodes.version = 0;
    nodes.leaders[0] = 1;
    nodes.push(1);
    assert!(is_waiting(&mut nodes), "that is older than what is known");
    nodes.version = 2;
    nodes.leaders[0] = 3;
    nodes.push(1);
    nodes.settle();
    let again = std::mem::take(&mut nodes.world.sent).into_iter().map(|(link, frame)| (nodes.node_of(link), frame));
    let mut again: Vec<_> = again.map(|(node, frame)| (node, frame.request_id)).collect();
    again.sort_unstable();
    let mut expected: Vec<_> = sent.iter().map(|(_, frame)| (Some(3), frame.request_id)).collect();
    expected.sort_unstable();
    assert_eq!(again, expected, "at once, and as the same requests");
}

#[test]
fn batches_on_their_way_go_over_to_the_new_leader_in_order_under_the_same_numbers() {
    let mut nodes = Nodes::new(3, &[2]);
    let key = producer(&mut nodes, 1, ProducerConfig::default());
    let tickets: Vec<Ticket> = (0..8).map(|value| send(&mut nodes, key, 0, &value.to_string())).collect();
    let before = nodes.sent(Op::Publish);
    assert_eq!(numbers(&before), [(2, 1), (2, 2), (2, 3), (2, 4), (2, 5)]);
    // The old leader says nothing any more, and its connection still looks alive.
    nodes.lead(0, 3);
    nodes.push(1);
    let after = nodes.sent(Op::Publish);
    assert_eq!(numbers(&after), [(3, 1), (3, 2), (3, 3), (3, 4), (3, 5)]);
    assert!(before.iter().zip(&after).all(|(before, after)| before.1 == after.1));
    nodes.answer(2, &before[0].1, &proto::PublishOk { base_offset: 77, ..Default::default() });
    assert_eq!(nodes.world.core.stats().late_answers, 1, "what the old one says later counts no more");
    for (offset, (_, frame)) in (1..).zip(&after) {
        nodes.answer(3, frame, &proto::PublishOk { base_offset: offset, ..Default::default() });
    }
    assert_eq!(numbers(&nodes.sent(Op::Publish)), [(3, 6)], "what gathered meanwhile");
    assert_eq!(nodes.world.batches[&tickets[0].batch].as_ref().unwrap().offset, Some(Offset(1)));
}

#[test]
fn a_lost_broker_makes_nothing_unknown_that_is_at_another_one() {
    let mut nodes = Nodes::new(3, &[2, 3]);
    let config = ProducerConfig { idempotent: false, ..Default::default() };
    let key = producer(&mut nodes, 2, config);
    let tickets = [send(&mut nodes, key, 0, "a"), send(&mut nodes, key, 1, "b")];
    assert_eq!(nodes.sent(Op::Publish).len(), 2);
    nodes.kill(2);
    assert!(nodes.world.batches[&tickets[0].batch].as_ref().is_err_and(ClientError::outcome_unknown));
    assert!(!nodes.world.batches.contains_key(&tickets[1].batch));
}

#[test]
fn a_topic_that_is_gone_is_asked_about_no_more() {
    let mut nodes = Nodes::new(1, &[1]);
    let names = |nodes: &Nodes| nodes.world.core.context.topology.names();
    assert_eq!(names(&nodes), [topic(1).name]);
    let gone = proto::TopicTopology {
        name: topic(1).name,
        error: Some(error(ErrorKind::TopicNotFound).to_proto()),
        ..Default::default()
    };
    let link = nodes.links[&1];
    nodes.world.push(link, &proto::TopologyUpdate { version: 2, brokers: vec![], topics: vec![gone] }, vec![]);
    assert!(names(&nodes).is_empty());
}

#[test]
fn batches_follow_a_leader_that_somebody_else_heard_of_ahead_of_new_ones() {
    let mut nodes = Nodes::new(3, &[2]);
    let key = producer(&mut nodes, 1, ProducerConfig::default());
    send(&mut nodes, key, 0, "a");
    send(&mut nodes, key, 0, "b");
    ask(&mut nodes, 0);
    let mut sent = nodes.sent(Op::ListOffsets);
    nodes.send_on(2, &sent.remove(0).1, &address(3));
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 3);
    send(&mut nodes, key, 0, "c");
    assert_eq!(numbers(&nodes.sent(Op::Publish)), [(3, 1), (3, 2), (3, 3)]);
}

#[test]
fn without_idempotence_what_is_on_its_way_is_waited_for_before_the_new_leader_gets_anything() {
    let mut nodes = Nodes::new(3, &[2]);
    let config =
        ProducerConfig { idempotent: false, ack: Ack::Leader, on_unknown: OnUnknown::Resend, ..Default::default() };
    let key = producer(&mut nodes, 1, config);
    send(&mut nodes, key, 0, "a");
    let (_, first) = nodes.one_sent(Op::Publish);
    nodes.lead(0, 3);
    nodes.push(1);
    send(&mut nodes, key, 0, "b");
    assert!(nodes.sent(Op::Publish).is_empty());
    nodes.answer(2, &first, &proto::PublishOk::default());
    assert_eq!(nodes.one_sent(Op::Publish).0, 3);
}

#[test]
fn a_stale_topology_costs_a_hop_and_is_not_believed_again() {
    let mut nodes = Nodes::new(3, &[2]);
    let call = ask(&mut nodes, 0);
    let (node, asked) = nodes.one_sent(Op::ListOffsets);
    assert_eq!(node, 2);
    nodes.send_on(2, &asked, &address(3));
    let (node, asked) = nodes.one_sent(Op::ListOffsets);
    assert_eq!(node, 3);
    nodes.answer(3, &asked, &proto::ListOffsetsOk::default());
    assert!(nodes.world.calls[&call].is_ok());
    nodes.world.with(|core, now| core.refresh_topology(now, TIMEOUT)).unwrap();
    nodes.settle();
    ask(&mut nodes, 0);
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 3, "what a broker says of itself is newer than the same version");
    assert_eq!(nodes.world.core.stats().redirects, 1);
}

#[test]
fn brokers_that_name_each_other_are_asked_once_a_pause_and_named_in_the_error() {
    let mut nodes = Nodes::new(2, &[1]);
    let call = ask(&mut nodes, 0);
    for node in [1, 2] {
        let (at, frame) = nodes.one_sent(Op::ListOffsets);
        assert_eq!(at, node);
        nodes.send_on(node, &frame, &address(3 - node));
    }
    assert_eq!(nodes.world.core.stats().redirects, 1, "nobody is asked twice");
    let mut asked = Vec::new();
    while !nodes.world.calls.contains_key(&call) {
        for (node, frame) in nodes.sent(Op::ListOffsets) {
            asked.push((nodes.world.now.mono, node));
            nodes.send_on(node, &frame, &address(3 - node));
        }
        nodes.pass(50);
    }
    let most = |node| asked.iter().filter(|(_, other)| *other == node).count();
    assert!(most(1) > 10 && most(2) > 10 && asked.len() < 1_200, "{}", asked.len());
    let Err(ClientError::Unavailable { last, .. }) = &nodes.world.calls[&call] else {
        panic!("{:?}", nodes.world.calls)
    };
    assert!(last.contains("no leader found for partition") && last.contains("n1:1") && last.contains("n2:2"), "{last}");
}

#[test]
fn three_hops_are_followed_and_no_fourth() {
    let mut nodes = Nodes::new(6, &[1]);
    ask(&mut nodes, 0);
    for node in 1..=4 {
        let (at, asked) = nodes.one_sent(Op::ListOffsets);
        assert_eq!(at, node);
        nodes.send_on(node, &asked, &address(node + 1));
    }
    // After a pause, which may be none, it begins anew.
    let again = nodes.sent(Op::ListOffsets);
    assert!(again.iter().all(|(node, _)| *node != 5) && MAX_HOPS == 3, "{again:?}");
    assert_eq!(nodes.world.core.stats().redirects, 3);
}

#[test]
fn an_address_that_nobody_told_of_is_gone_to_when_a_broker_names_it() {
    let mut nodes = Nodes::new(1, &[1]);
    nodes.count = 2;
    ask(&mut nodes, 0);
    let (_, asked) = nodes.one_sent(Op::ListOffsets);
    nodes.send_on(1, &asked, &address(2));
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 2);
}

#[test]
fn another_connection_takes_the_place_of_the_first_one_at_once() {
    let mut nodes = Nodes::new(3, &[1, 2]);
    open_reader(&mut nodes, 2);
    let call = ask_anybody(&mut nodes);
    assert_eq!(nodes.one_sent(Op::ListTopics).0, 1);
    nodes.dialled.clear();
    nodes.kill(1);
    let (node, asked) = nodes.one_sent(Op::ListTopics);
    assert_eq!(node, 2);
    nodes.answer(2, &asked, &proto::ListTopicsOk::default());
    assert!(nodes.world.calls[&call].is_ok() && nodes.world.core.is_connected());
    // The other one is looked for in the background, as it leads something that is read.
    nodes.pass(1_000);
    assert!(nodes.dialled.iter().filter(|address| *address == "n1:1").count() > 2, "{:?}", nodes.dialled);
    assert_eq!(nodes.dialled.iter().filter(|address| *address == "n2:2").count(), 0, "{:?}", nodes.dialled);
    nodes.dead.clear();
    nodes.pass(1_000);
    assert_eq!(nodes.one_sent(Op::Reconcile).0, 1, "with what was read there");
}

#[test]
fn each_broker_is_shown_its_own_session_when_a_connection_to_it_breaks() {
    let mut nodes = Nodes::new(2, &[1, 2]);
    open_reader(&mut nodes, 2);
    for node in [2, 1, 2] {
        let session = nodes.links[&node].0;
        nodes.kill(node);
        nodes.dead.clear();
        nodes.pass(1_000);
        assert_eq!(nodes.shown.last(), Some(&(node, Some(session))));
        let (at, list) = nodes.one_sent(Op::Reconcile);
        let listed = list.message::<proto::Reconcile>().unwrap().subscriptions;
        assert_eq!((at, listed.len(), listed[0].partition), (node, 1, node - 1));
        let kept = proto::ReconciledSubscription {
            subscription_id: listed[0].subscription_id,
            outcome: proto::ReconcileOutcome::Kept as i32,
            ..Default::default()
        };
        nodes.answer(node, &list, &proto::ReconcileOk { subscriptions: vec![kept] });
    }
}

#[test]
fn a_broker_that_stops_hands_over_to_one_that_is_connected() {
    let mut nodes = Nodes::new(2, &[1, 2]);
    open_reader(&mut nodes, 2);
    let link = nodes.links[&1];
    nodes.world.push(link, &proto::GoingAway::default(), vec![]);
    ask_anybody(&mut nodes);
    assert_eq!(nodes.one_sent(Op::ListTopics).0, 2);
}

#[test]
fn a_broker_that_is_dead_for_good_is_named_and_the_others_serve() {
    let mut nodes = Nodes::new(3, &[1, 2, 3]);
    nodes.kill(2);
    let lost = ask(&mut nodes, 1);
    for _ in 0..31 {
        let (call, _) = (ask(&mut nodes, 2), nodes.pass(1_000));
        let sent = nodes.sent(Op::ListOffsets);
        assert!(sent.iter().all(|(node, _)| *node == 3));
        sent.iter().for_each(|(node, frame)| nodes.answer(*node, frame, &proto::ListOffsetsOk::default()));
        assert!(nodes.world.calls[&call].is_ok());
    }
    assert!(matches!(nodes.world.calls[&lost], Err(ClientError::Unavailable { .. })), "{:?}", nodes.world.calls[&lost]);
}

#[test]
fn without_an_address_a_partition_is_asked_for_where_that_was_told() {
    let mut nodes = Nodes::new(1, &[1]);
    let told = |leader_node| {
        let partition = proto::PartitionTopology { leader_node, ..Default::default() };
        let topic = proto::TopicTopology { topic_id: topic(1).id.0, partitions: vec![partition], ..Default::default() };
        let brokers = (1..=3).map(|node_id| proto::Broker { node_id, ..Default::default() }).collect();
        proto::TopologyUpdate { version: 5, brokers, topics: vec![topic] }
    };
    let link = nodes.links[&1];
    nodes.world.push(link, &told(3), vec![]);
    ask(&mut nodes, 0);
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 1);
    assert_eq!((nodes.dialled.len(), nodes.world.core.endpoints().len()), (1, 1));
}

#[test]
fn a_broker_that_is_said_to_be_where_nobody_is_is_found_among_the_seeds() {
    let mut nodes = Nodes::with_seeds(&["n1:1", "n2:2", "n3:3"], 3, &[1]);
    let partition =
        proto::PartitionTopology { leader_node: 3, endpoints: vec!["inside:3".into()], ..Default::default() };
    let topic = proto::TopicTopology { topic_id: topic(1).id.0, partitions: vec![partition], ..Default::default() };
    let link = nodes.links[&1];
    let mut told = proto::TopologyUpdate { version: 5, brokers: vec![], topics: vec![topic] };
    nodes.world.push(link, &told, vec![]);
    nodes.version = 4;
    ask(&mut nodes, 0);
    nodes.pass(100);
    // Where it was said to be nobody is, so that another broker is asked. That one says the same.
    let (node, asked) = nodes.one_sent(Op::ListOffsets);
    assert_eq!(node, 1);
    nodes.world.refuse(link, &asked, &error(ErrorKind::LeaderUnknown));
    told.version = 6;
    nodes.world.push(link, &told, vec![]);
    nodes.pass(PAUSE_CEILING_FIRST_MS);
    let sent = nodes.sent(Op::ListOffsets);
    assert!(sent.iter().any(|(node, _)| *node == 3), "{sent:?}, {:?}", nodes.dialled);
}

#[test]
fn a_leader_that_is_cut_off_from_the_others_keeps_no_client_from_them() {
    let mut nodes = Nodes::new(3, &[1]);
    let old = nodes.topology(1);
    nodes.cut_off.insert(1, old);
    nodes.lead(0, 3);
    ask(&mut nodes, 0);
    let (node, asked) = nodes.one_sent(Op::ListOffsets);
    assert_eq!((node, nodes.dialled.len()), (1, 1), "nobody else is known to it");
    let link = nodes.links[&1];
    nodes.world.refuse(link, &asked, &error(ErrorKind::LeaderUnknown));
    let sent = nodes.sent(Op::ListOffsets);
    assert!(sent.iter().any(|(node, _)| *node == 3), "{sent:?}");
    // So it is with what any broker can do, if it can do anything.
    ask_anybody(&mut nodes);
    let (node, asked) = nodes.one_sent(Op::ListTopics);
    assert_eq!(node, 1);
    nodes.world.refuse(link, &asked, &error(ErrorKind::Overloaded));
    nodes.pass(PAUSE_CEILING_FIRST_MS);
    assert_ne!(nodes.one_sent(Op::ListTopics).0, 1);
}

#[test]
fn all_brokers_may_go_and_come_back() {
    let mut nodes = Nodes::new(3, &[1, 2, 3]);
    let key = open_reader(&mut nodes, 3);
    (1..=3).for_each(|node| nodes.kill(node));
    nodes.pass(20_000);
    assert!(!nodes.world.core.is_connected());
    nodes.dead.clear();
    nodes.pass(5_000);
    let mut back: Vec<u32> = Vec::new();
    for (link, frame) in std::mem::take(&mut nodes.world.sent) {
        let Some(node) = nodes.node_of(link) else { continue };
        match frame.op() {
            Some(Op::Subscribe) => back.push(frame.message::<proto::Subscribe>().unwrap().partition + 1),
            Some(Op::Reconcile) => {
                let listed = frame.message::<proto::Reconcile>().unwrap().subscriptions;
                back.extend(listed.iter().map(|listed| listed.partition + 1));
            }
            _ => continue,
        }
        assert_eq!(back.last(), Some(&node), "each at its leader");
    }
    back.sort_unstable();
    assert_eq!(back, [1, 2, 3]);
    assert_eq!(losses(&mut nodes, key), [(0, "lost"), (1, "lost"), (2, "lost")]);
}

#[test]
fn connections_that_nobody_needs_are_closed_and_begun_again_when_somebody_does() {
    let mut nodes = Nodes::new(3, &[1, 2, 3]);
    let config = ReaderConfig { partitions: Some(vec![1]), ..Default::default() };
    let key = nodes.world.with(|core, now| core.open_reader(now, topic(3), &config, TIMEOUT)).unwrap();
    let (node, asked) = nodes.one_sent(Op::Subscribe);
    nodes.answer(node, &asked, &proto::SubscribeOk { high_watermark: 9, ..Default::default() });
    nodes.pass(3 * IDLE_CONNECTION_MS);
    assert!(nodes.world.closed.is_empty(), "it leads what is read");
    nodes.world.with(|core, now| core.remove_reader(now, key));
    nodes.pass(2 * IDLE_CONNECTION_MS);
    assert_eq!(nodes.world.closed, [nodes.links[&2]]);
    assert_eq!(nodes.dialled.len(), 2);
    ask(&mut nodes, 1);
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 2);
}

#[test]
fn another_cluster_behind_the_same_address_is_believed_whatever_its_versions() {
    let mut nodes = Nodes::new(3, &[2]);
    nodes.version = 100;
    nodes.push(1);
    nodes.kill(1);
    (nodes.cluster, nodes.version, nodes.leaders[0]) = (b"another", 1, 3);
    nodes.dead.clear();
    nodes.pass(1_000);
    ask(&mut nodes, 0);
    assert_eq!(nodes.one_sent(Op::ListOffsets).0, 3);
}

#[test]
fn nothing_is_sent_to_the_topic_that_has_the_id_of_an_open_one_in_another_cluster() {
    let mut nodes = Nodes::new(1, &[1]);
    let key = producer(&mut nodes, 1, ProducerConfig::default());
    let reader = open_reader(&mut nodes, 1);
    nodes.kill(1);
    let waits = send(&mut nodes, key, 0, "for the old one");
    let asked = ask(&mut nodes, 0);
    nodes.cluster = b"another";
    nodes.dead.clear();
    nodes.pass(1_000);
    let sent = std::mem::take(&mut nodes.world.sent);
    assert!(sent.iter().all(|(_, frame)| frame.op() == Some(Op::Ping)), "{sent:?}");
    assert!(matches!(nodes.world.batches[&waits.batch], Err(ClientError::NotFound(_))));
    assert!(matches!(nodes.world.calls[&asked], Err(ClientError::NotFound(_))));
    let more = nodes.world.with(|core, now| core.send(now, key, Some(0), &record("more")));
    assert!(matches!(more, Err(ClientError::NotFound(_))), "{more:?}");
    let items = std::iter::from_fn(|| match nodes.world.with(|core, now| core.take(now, reader)) {
        Take::Item(item) => Some(item),
        Take::Empty | Take::Finished => None,
    });
    let last = items.last();
    assert!(matches!(last, Some(Taken::Failed { error: ClientError::NotFound(_), .. })), "{last:?}");
    // Whoever opens the topic that is there now can use it.
    producer(&mut nodes, 1, ProducerConfig::default());
    open_reader(&mut nodes, 1);
}

#[test]
fn what_brokers_make_a_client_remember_and_open_is_bounded() {
    let mut nodes = Nodes::new(1, &[1]);
    let partitions = 1..=MAX_PARTITIONS;
    let endpoint = |node| vec![format!("far-{node}:1")];
    let partition = |node| proto::PartitionTopology {
        partition: node - 1,
        leader_node: node,
        endpoints: endpoint(node),
        ..Default::default()
    };
    let told = proto::TopicTopology {
        topic_id: topic(1).id.0,
        partitions: partitions.clone().map(partition).collect(),
        ..Default::default()
    };
    let brokers = partitions.map(|node_id| proto::Broker { node_id, endpoints: endpoint(node_id) }).collect();
    let link = nodes.links[&1];
    nodes.world.push(link, &proto::TopologyUpdate { version: 5, brokers, topics: vec![told] }, vec![]);
    assert_eq!(nodes.world.core.endpoints().len(), MAX_LEARNED_ENDPOINTS + 1);
    for partition in 0..MAX_PARTITIONS {
        ask(&mut nodes, partition);
    }
    nodes.world.advance(0);
    assert_eq!(nodes.world.dials.len(), MAX_CONNECTIONS - 1);
    let asked = nodes.world.all_sent(Op::ListOffsets).len();
    assert_eq!(asked, MAX_PARTITIONS as usize + 1 - MAX_CONNECTIONS, "the others are asked for at home");
    let in_all = MAX_KNOWN_TOPICS as u64 + 10;
    for number in 0..in_all {
        let topic = Topic { name: number.to_string(), id: lockgate_wire::TopicId(100 + number), ..topic(1) };
        nodes.world.with(|core, now| core.open_producer(now, topic, ProducerConfig::default())).unwrap();
    }
    nodes.world.with(|core, now| core.refresh_topology(now, TIMEOUT)).unwrap();
    let asked: proto::Topology = nodes.world.next_sent(Op::Topology).unwrap().message().unwrap();
    assert_eq!(asked.topics.len(), MAX_ASKED_TOPICS);
    assert!(asked.topics.contains(&(in_all - 1).to_string()));
    assert_eq!(nodes.world.core.context.topology.known_topics(), MAX_KNOWN_TOPICS);
}
