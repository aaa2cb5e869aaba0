//! Trouble between a worker and its leader: lost gateways, killed workers and wrong clocks.

use lockgate_wire::queue::header;

use super::*;

const HOUR_MS: i64 = 3_600_000;

/// Two gateways, of which the returned ones do not lead the queue.
fn behind_two_gateways() -> (Queue, [usize; 2]) {
    let brokers = Brokers::with(Layout::Direct, |config| config.limits.routing.force_gateway = true);
    let mut q = Queue::on(brokers, TopicKind::Queue, &[]);
    q.publish(&["a"]);
    let leader = q.brokers.leader(("jobs", 0));
    (q, [1, 2].map(|step| (leader + step) % 3))
}

#[test]
fn a_worker_continues_through_another_gateway() {
    let (mut q, [first, second]) = behind_two_gateways();
    let mut worker = Worker { client: q.brokers.connect_to(first), ..q.member(1) };
    q.subscribe(&mut worker, None).unwrap();
    let (held, _) = q.await_delivery(&mut worker);
    q.brokers.kill(first);
    q.advance(SILENCE_GRACE_MS - 1_000);
    worker.client = q.brokers.connect_to(second);
    q.subscribe(&mut worker, Some(held[0].tag + 1)).unwrap();
    q.ack(&worker, &held);
}

#[test]
fn a_worker_that_its_gateway_has_lost_gets_only_the_reconnect_grace() {
    let (mut q, [gateway, _]) = behind_two_gateways();
    let mut worker = Worker { client: q.brokers.connect_to(gateway), ..q.member(1) };
    q.subscribe(&mut worker, None).unwrap();
    q.await_delivery(&mut worker);
    let mut other = q.worker(1);
    q.brokers.disconnect(&worker.client);
    assert!((GRACE_MS..GRACE_MS + 500).contains(&q.await_delivery(&mut other).1));
}

/// These messages were lost with their worker twice.
fn with_suspects(suspects: &[&str]) -> Queue {
    let mut q = Queue::standalone(&[("max_attempts", "2"), ("lease_ms", "1h")]);
    q.publish(suspects);
    for _ in 0..2 {
        let mut worker = q.worker(8);
        assert_eq!(values(&q.receive(&mut worker)), suspects);
        q.brokers.disconnect(&worker.client);
        q.advance(GRACE_MS + 100);
    }
    q
}

#[test]
fn long_suspects_block_neither_each_other_nor_new_messages() {
    let mut q = with_suspects(&["a", "b", "c"]);
    let mut worker = q.worker(8);
    q.publish(&["new"]);
    assert_eq!(values(&q.receive(&mut worker)), ["a"]);
    q.advance(3_000);
    assert_eq!(values(&q.receive(&mut worker)), ["b", "c", "new"]);
}

#[test]
fn a_message_that_crashes_workers_late_dies_without_its_neighbour() {
    let mut q = with_suspects(&["poison", "neighbour"]);
    for _ in 0..8 {
        let mut worker = q.worker(8);
        q.advance(10_000);
        let held = q.receive(&mut worker);
        if !values(&held).contains(&"poison") {
            return assert_eq!((values(&held), held[0].attempt), (vec!["neighbour"], 1));
        }
        q.brokers.disconnect(&worker.client);
        q.advance(GRACE_MS + 100);
    }
    panic!("the poison message is still delivered");
}

#[test]
fn a_restart_during_a_clock_correction_releases_nothing_early() {
    for (layout, is_corrected_first) in
        [(Layout::Standalone, true), (Layout::Standalone, false), (Layout::Direct, false)]
    {
        let mut q = Queue::new(layout, &[]);
        q.describe();
        q.brokers.cluster.now.wall.0 += if is_corrected_first { HOUR_MS } else { 0 };
        q.publish_records(&[with_header(record("a"), header::DELAY, 60_000)]).unwrap();
        let start = q.brokers.now_ms();
        q.brokers.cluster.now.wall.0 += if is_corrected_first { 0 } else { HOUR_MS };
        q.advance(15_000);
        q.brokers.crash_all(0);
        let mut worker = q.worker(1);
        q.await_delivery(&mut worker);
        let waited = q.brokers.now_ms() - start;
        assert!((54_000..=62_000).contains(&waited), "{waited}");
    }
}

/// Each case leaves partition time less than a second further behind the wall clock than the log has recorded.
#[test]
fn a_restart_continues_a_small_clock_correction() {
    let small: &[(i64, u64)] = &[(900, 1)];
    let nearly_finished = &[(1_500, 6_000)];
    let extended = &[(HOUR_MS, 2_000), (900, 1)];
    for layout in [Layout::Standalone, Layout::Direct] {
        for jumps in [small, nearly_finished, extended] {
            let mut q = Queue::new(layout, &[]);
            for (jump_ms, pause_ms) in jumps {
                q.publish_records(&[with_header(record("pending"), header::DELAY, HOUR_MS)]).unwrap();
                q.brokers.cluster.now.wall.0 += jump_ms;
                q.advance(*pause_ms);
            }
            let start = q.brokers.now_ms();
            q.publish_records(&[with_header(record("a"), header::DELAY, 4_000)]).unwrap();
            q.brokers.crash_all(0);
            let mut worker = q.worker(1);
            q.await_delivery(&mut worker);
            let waited = q.brokers.now_ms() - start;
            assert!((3_600..=5_000).contains(&waited), "{waited} ms after {jumps:?}");
        }
    }
}

#[test]
fn a_restart_just_after_a_clock_jump_keeps_the_delay_of_a_retry() {
    let mut q = Queue::standalone(&[]);
    let holder = q.member(0);
    q.publish(&["a"]);
    let held = q.lease(&holder, 1);
    q.brokers.cluster.now.wall.0 += HOUR_MS;
    q.advance(1);
    q.retry_after(&holder, &held, 60_000);
    q.brokers.crash_all(0);
    let mut worker = q.worker(1);
    assert!(q.await_delivery(&mut worker).1 >= 54_000);
}

#[test]
fn a_partition_that_was_added_under_a_wrong_clock_releases_nothing_early() {
    let mut q = Queue::standalone(&[]);
    q.brokers.cluster.now.wall.0 -= HOUR_MS;
    let expansion = proto::AddPartitions { name: "jobs".into(), partitions: 2, ..Default::default() };
    q.brokers.manage::<_, proto::AddPartitionsOk>(&expansion).unwrap();
    (q.partition, q.version) = (1, 2);
    q.publish_records(&[with_header(record("a"), header::DELAY, 60_000)]).unwrap();
    q.brokers.cluster.now.wall.0 += HOUR_MS;
    q.brokers.crash_all(0);
    let mut worker = q.worker(1);
    assert!(q.await_delivery(&mut worker).1 >= 54_000);
}

#[test]
fn a_leader_with_a_stale_view_postpones_the_last_attempt() {
    for (max_attempts, ready) in [("1", 0), ("5", 1)] {
        let mut brokers = Brokers::new(Layout::Direct);
        let kind = TopicKind::Queue as i32;
        let settings = pairs(&[("max_attempts", "1")]);
        let create = proto::CreateTopic {
            name: "jobs".into(),
            partitions: 1,
            replication_factor: 1,
            kind,
            settings,
            ..Default::default()
        };
        let topic = brokers.manage::<_, proto::CreateTopicOk>(&create).unwrap().topic_id;
        let mut q = Queue { brokers, topic, partition: 0, group: "", version: 1, members: 0 };
        q.publish(&["a"]);
        let worker = q.member(1);
        let held = q.lease(&worker, 1);
        let others = [1, 2].map(|step| (worker.client.node + step) % 3);
        others.into_iter().for_each(|other| q.brokers.cluster.cut(worker.client.node, other));
        q.advance(5_000);
        let operator = q.brokers.connect_to(others[0]);
        let change =
            proto::AlterTopic { name: "jobs".into(), set: pairs(&[("max_attempts", max_attempts)]), if_version: None };
        q.brokers.ask::<_, proto::AlterTopicOk>(&operator, &change).unwrap();
        q.retry_after(&worker, &held, 0);
        q.brokers.cluster.heal();
        q.advance(10_000);
        assert_eq!(q.counts(), [ready, 0, 0, 0, 0]);
    }
}
