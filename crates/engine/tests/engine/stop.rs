//! The orderly stop: what was taken is answered, what is new is refused, the next start is short.

use lockgate_engine::Input;
use lockgate_engine::limits::{SHUTDOWN_BACKLOG_MS, SHUTDOWN_BACKLOG_OPERATIONS};
use lockgate_engine_testkit::{Cluster, FaultyDisk, Node, Rig, batch, config, publish, subscribe};
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, CloseReason};

#[test]
fn a_stop_answers_what_was_taken_refuses_what_is_new_and_tells_everyone() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 4, &[]);
    let idle = node.create_topic(c, "idle", 1, &[]);
    for partition in 0..4 {
        node.subscribe(c, 1 + u64::from(partition), (topic, partition), At::Latest(true), 1 << 20).unwrap();
    }
    node.hold_journal = true;
    let taken: Vec<u64> = (0..4).map(|p| node.send_and_run(c, &publish(topic, p), batch(&["a"]))).collect();
    let fetch = proto::Fetch {
        topic_id: idle,
        partition: 0,
        offset: 0,
        max_bytes: 0,
        max_wait_ms: 30_000,
        ..Default::default()
    };
    let waits = node.send_and_run(c, &fetch, Default::default());
    node.begin_stop();
    assert!(node.push_of::<proto::GoingAway>(c).is_some());
    let late = node.send_and_run(c, &publish(topic, 0), batch(&["b"]));
    let error = node.answer(c, late).unwrap().unwrap_err();
    assert_eq!((error.kind, error.advice()), (ErrorKind::ShuttingDown, proto::Advice::Retry));
    node.advance(100);
    assert_eq!(node.stopped, 0, "the journal is still at it");
    node.release();
    node.advance(100);
    assert_eq!(node.stopped, 2, "a fetch that waits does not hold a stop up: {:?}", node.logs);
    assert!(taken.into_iter().all(|id| node.answer(c, id).unwrap().is_ok()));
    assert!(node.answer(c, waits).unwrap().is_ok());
    let reasons: Vec<CloseReason> = std::iter::from_fn(|| node.ended(c)).map(|(_, reason, _)| reason).collect();
    assert_eq!(reasons, [CloseReason::Shutdown; 4]);
    assert!(node.closed.contains(&c));
}

#[test]
fn a_start_after_a_stop_has_nothing_to_replay() {
    for settings in [&[][..], &[("fsync", "interval(60s)")]] {
        let mut node = Node::new(2);
        let c = node.connect(0);
        let topic = node.create_topic(c, "orders", 2, settings);
        for partition in 0..2 {
            for i in 0..20 {
                node.publish(c, topic, partition, batch(&[&i.to_string()])).unwrap();
            }
        }
        node.stop();
        let report = node.recovery_report(0);
        assert!(report.ended_cleanly, "{report:?}");
        assert_eq!(report.findings, Vec::<String>::new());
        let mut node = node.crash();
        let applied: u64 = (0..2).map(|shard| node.metrics(shard).partition.entries_applied).sum();
        assert!(applied <= 4, "only first entries of a term and the last of each segment, not {applied}");
        let c = node.connect(1);
        assert_eq!(node.read_all(c, topic, 1, 0).len(), 20);
    }
}

#[test]
fn an_idle_node_stops_at_once() {
    let mut node = Node::new(3);
    node.advance(1_000);
    node.begin_stop();
    node.advance(50);
    assert_eq!(node.stopped, 3);
}

#[test]
fn a_stop_does_not_wait_for_a_reader_that_takes_nothing() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 8, &[]);
    let reader = node.connect(0);
    node.set_hold_written_of(reader);
    for partition in 0..8 {
        node.subscribe(reader, 1 + u64::from(partition), (topic, partition), At::Earliest(true), 1 << 30).unwrap();
        node.publish(c, topic, partition, batch(&["a"])).unwrap();
    }
    assert_eq!(node.delivered(reader).len(), 8);
    // What is under way when the stop begins is answered; it is delivered by the next start.
    node.hold_journal = true;
    let taken: Vec<u64> = (0..8).map(|p| node.send_and_run(c, &publish(topic, p), batch(&["b"]))).collect();
    node.begin_stop();
    let reasons: Vec<CloseReason> = std::iter::from_fn(|| node.ended(reader)).map(|(_, reason, _)| reason).collect();
    assert_eq!(reasons, [CloseReason::Shutdown; 8]);
    node.release();
    node.advance(200);
    assert_eq!(node.stopped, 2, "{:?}", node.logs);
    assert!(taken.into_iter().all(|id| node.answer(c, id).unwrap().is_ok()));
    assert_eq!(node.delivered(reader), []);
    assert!(!node.logs.iter().any(|line| line.contains("took too long")));
}

#[test]
fn a_subscription_whose_answer_is_under_way_when_the_stop_begins_ends_after_it() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 8, &[]);
    // The other shard has something under way too, so that it still answers.
    let d = node.connect(1);
    node.hold_journal = true;
    for partition in 0..8 {
        node.send_and_run(d, &publish(topic, partition), batch(&["a"]));
    }
    node.hold_mesh = true;
    let body = |partition| subscribe(1 + u64::from(partition), (topic, partition), At::Earliest(true), 1 << 20);
    let ids: Vec<u64> = (0..8).map(|partition| node.send_and_run(c, &body(partition), Default::default())).collect();
    node.begin_stop();
    let early = std::iter::from_fn(|| node.ended(c)).count();
    assert!(early < 8, "some of them are on the other shard");
    node.release();
    node.advance(100);
    assert_eq!(node.stopped, 2);
    assert!(ids.into_iter().all(|id| node.answer(c, id).unwrap().is_ok()));
    assert_eq!(early + std::iter::from_fn(|| node.ended(c)).count(), 8);
}

#[test]
fn a_reader_that_is_told_of_the_stop_may_still_commit_its_cursor() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[]);
    node.publish(c, topic, 0, batch(&["a"])).unwrap();
    node.hold_journal = true;
    let taken = node.send_and_run(c, &publish(topic, 0), batch(&["b"]));
    node.begin_stop();
    let commit =
        proto::CommitCursor { topic_id: topic, partition: 0, name: "reader".into(), offset: 1, ..Default::default() };
    let committed = node.send_and_run(c, &commit, Default::default());
    node.release();
    node.advance(100);
    assert_eq!(node.stopped, 1);
    assert!(node.answer(c, taken).unwrap().is_ok() && node.answer(c, committed).unwrap().is_ok());
}

#[test]
fn a_stop_ends_in_time_although_an_answer_never_comes() {
    let mut config = config(1);
    config.limits.drain_ms = 2_000;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[]);
    node.hold_journal = true;
    node.send_and_run(c, &publish(topic, 0), batch(&["a"]));
    node.begin_stop();
    node.advance(1_900);
    assert_eq!(node.stopped, 0);
    node.advance(300);
    assert_eq!(node.stopped, 1);
    let words =
        "the drain took too long (shutdown.drain_timeout = \"2000ms\"): requests abandoned with an unknown outcome: 1";
    assert!(node.logs.iter().any(|line| line == words), "{:?}", node.logs);
    assert_eq!(node.metrics(0).requests.cut_off, 1);
}

#[test]
fn a_stop_that_has_no_time_to_write_everything_down_says_that_nothing_is_lost() {
    let mut config = config(1);
    config.limits.drain_ms = 2_000;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 3, &[]);
    node.publish(c, topic, 0, batch(&["a"])).unwrap();
    node.hold_background = true;
    node.begin_stop();
    node.advance(2_300);
    assert_eq!(node.stopped, 1);
    let words = "the drain took too long (shutdown.drain_timeout = \"2000ms\"): partitions not flushed: 3; no data is \
         lost, but the next start has more to replay";
    assert!(node.logs.iter().any(|line| line == words), "{:?}", node.logs);
    let mut node = node.crash();
    let c = node.connect(0);
    assert_eq!(node.read_all(c, topic, 0, 0), [(0, "a".into())]);
}

#[test]
fn a_node_that_follows_a_busy_partition_stops_long_before_it_has_to() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let follower = (leader + 1) % 3;
    let drain_ms = rig.cluster.node(follower).config.limits.drain_ms;
    // While it writes something down, more is published.
    rig.cluster.node(follower).hold_upkeep = true;
    rig.cluster.node(follower).begin_stop();
    let began = rig.cluster.now.mono;
    while rig.cluster.node(follower).stopped == 0 {
        rig.publish(leader, 0, "more");
        rig.cluster.node(follower).release_upkeep();
        rig.cluster.advance(20);
    }
    let took_ms = rig.cluster.now.mono.ms_since(began);
    assert!(took_ms < drain_ms / 2, "{took_ms} ms");
}

#[test]
fn a_second_stop_changes_nothing() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    node.begin_stop();
    node.begin_stop();
    node.raw_input(c, Input::Tick);
    node.advance(100);
    assert_eq!(node.stopped, 1);
}

#[test]
fn a_shard_that_has_stopped_still_answers_one_that_has_not() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 8, &[]);
    node.input(1, Input::Stop);
    node.advance(100);
    assert_eq!(node.stopped, 1);
    let answers = (0..8).map(|partition| node.publish(c, topic, partition, batch(&["a"])));
    let refusals: Vec<ErrorKind> = answers.filter_map(|answer| Some(answer.err()?.kind)).collect();
    assert!(!refusals.is_empty() && refusals.len() < 8, "some of them are on the other shard");
    assert!(refusals.iter().all(|kind| *kind == ErrorKind::ShuttingDown), "{refusals:?}");
}

#[test]
fn a_topic_that_comes_when_a_shard_has_stopped_is_begun_by_the_next_start() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    node.input(1, Input::Stop);
    node.advance(100);
    assert_eq!(node.stopped, 1);
    let topic = node.create_topic(c, "late", 4, &[]);
    assert!(!node.logs.iter().any(|line| line.contains("failed")), "{:?}", node.logs);
    let mut node = node.restart();
    let c = node.connect(0);
    (0..4).for_each(|partition| assert!(node.publish(c, topic, partition, batch(&["a"])).is_ok()));
}

#[test]
fn a_node_that_stops_begins_to_lead_nothing_that_another_one_can() {
    for (step, is_asked) in [(1, true), (2, true), (1, false), (2, false)] {
        let mut rig = Rig::new(Cluster::new(3, 1), 1);
        let leader = rig.leader(0, 0);
        let stops = (leader + step) % 3;
        let other = 3 - leader - stops;
        rig.publish(leader, 0, "a");
        // It takes a while, as it writes something down.
        rig.cluster.node(stops).hold_upkeep = true;
        rig.cluster.node(stops).begin_stop();
        if is_asked {
            rig.cluster.node(leader).begin_stop();
        } else {
            rig.cluster.kill(leader);
        }
        rig.cluster.until(|cluster| cluster.node(other).metrics(0).partition.serving == 1);
        assert_eq!(rig.cluster.node(stops).stopped, 0, "it could have been elected");
    }
}

#[test]
fn a_node_writes_nothing_down_for_its_next_start_before_others_lead() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    rig.publish(leader, 0, "before");
    let connection = rig.connections[leader];
    let body = publish(rig.topic, 0);
    // Nobody is asked to take over before this is committed.
    let others = [1, 2].map(|step| (leader + step) % 3);
    others.into_iter().for_each(|other| rig.cluster.node(other).hold_journal = true);
    rig.cluster.node(leader).send_and_run(connection, &body, batch(&["under way"]));
    let checkpoints = |rig: &mut Rig| rig.cluster.node(leader).metrics(0).partition.checkpoints;
    let before = checkpoints(&mut rig);
    rig.cluster.node(leader).begin_stop();
    rig.cluster.node(leader).send_and_run(connection, &body, batch(&["held"]));
    rig.cluster.run();
    assert_eq!(checkpoints(&mut rig), before, "who publishes waits for the same disk");
    others.into_iter().for_each(|other| rig.cluster.node(other).release());
    rig.cluster.until(|cluster| cluster.node(leader).stopped == 1);
    assert!(checkpoints(&mut rig) > before);
}

#[test]
fn a_shutdown_abandons_a_long_backlog_of_checkpoints_and_loses_nothing() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let partitions = 2 * SHUTDOWN_BACKLOG_OPERATIONS as u32;
    let topic = node.create_topic(c, "orders", partitions, &[]);
    for partition in 0..partitions {
        node.publish(c, topic, partition, batch(&["a"])).unwrap();
    }
    node.hold_upkeep = true;
    node.begin_stop();
    node.advance(SHUTDOWN_BACKLOG_MS + 100);
    assert_eq!(node.stopped, 1);
    let mut node = node.crash();
    let c = node.connect(0);
    assert!((0..partitions).all(|partition| node.read_all(c, topic, partition, 0).len() == 1));
}

#[test]
fn a_shutdown_abandons_its_backlog_although_the_journal_is_busy() {
    let mut rig = Rig::new(Cluster::new(3, 1), 2 * SHUTDOWN_BACKLOG_OPERATIONS as u32);
    rig.cluster.advance(5_000);
    rig.cluster.node(0).hold_upkeep = true;
    rig.cluster.node(0).begin_stop();
    rig.cluster.advance(1_500);
    // The catalog's log continues during a shutdown.
    rig.cluster.node(0).hold_journal = true;
    rig.cluster.create_topic(1, rig.connections[1], "late", 1);
    let client = rig.connections[0];
    assert!(!rig.cluster.node(0).closed.contains(&client));
    rig.cluster.advance(SHUTDOWN_BACKLOG_MS);
    assert!(rig.cluster.node(0).closed.contains(&client) && rig.cluster.node(0).stopped == 0);
    rig.cluster.node(0).release();
    rig.cluster.until(|cluster| cluster.node(0).stopped == 1);
    assert!(rig.cluster.node(0).recovery_report(0).ended_cleanly);
}

#[test]
fn a_shutdown_hands_over_a_busy_partition_first_and_then_the_idle_ones() {
    const PARTITIONS: u32 = 1_000;
    let mut rig = Rig::new(Cluster::new(3, 1), PARTITIONS);
    rig.cluster.advance(5_000);
    let serving = |cluster: &mut Cluster, node| cluster.node(node).metrics(0).partition.serving;
    let busy = PARTITIONS - 1;
    let stops = rig.leader(0, busy);
    let others = [1, 2].map(|step| (stops + step) % 3);
    rig.publish(stops, busy, "busy");
    rig.cluster.node(stops).begin_stop();
    rig.cluster.run();
    assert!(serving(&mut rig.cluster, stops) > 0, "the idle ones take turns");
    assert_ne!(rig.leader(others[0], busy), stops);
    rig.cluster.until(|cluster| cluster.node(stops).stopped == 1);
    let taken_over: u64 = others.iter().map(|node| serving(&mut rig.cluster, *node)).sum();
    assert_eq!(taken_over, u64::from(PARTITIONS));
}
