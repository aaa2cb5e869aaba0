//! Key order and exclusive groups.

use lockgate_wire::queue::header;

use super::*;

const BY_KEY: (&str, &str) = ("ordering", "key");

#[test]
fn one_message_per_key_is_leased_while_other_keys_and_keyless_messages_proceed() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[BY_KEY]);
        q.publish_keyed(&["a1", "a2", "b1", "a3", "b2"]);
        q.publish(&["x", "y"]);
        let mut first = q.worker(10);
        let held = q.receive(&mut first);
        let mut second = q.worker(10);
        assert_eq!((values(&held), q.counts()), (vec!["a1", "b1", "x", "y"], [0, 0, 4, 3, 0]));
        q.ack(&first, &held[1..2]);
        assert_eq!(values(&[q.receive(&mut first), q.receive(&mut second)].concat()), ["b2"]);
        q.ack(&first, &held[..1]);
        assert_eq!(values(&[q.receive(&mut first), q.receive(&mut second)].concat()), ["a2"]);
    }
}

#[test]
fn a_delayed_requeued_retried_or_expired_lease_blocks_its_key_until_it_is_settled() {
    let mut q = Queue::standalone(&[BY_KEY, ("lease_ms", "2s")]);
    let mut worker = q.worker(10);
    q.publish_records(&[with_header(keyed("a1"), header::DELAY, 3_000), keyed("a2")]).unwrap();
    for action in [Some(SettleAction::Requeue), Some(SettleAction::Retry), None, Some(SettleAction::Fail)] {
        let (held, _) = q.await_delivery(&mut worker);
        assert_eq!(values(&held), ["a1"], "before {action:?}");
        action.into_iter().for_each(|action| q.settle(&worker, action, &held));
    }
    assert_eq!(values(&q.drain(&mut worker)), ["a2"]);
}

#[test]
fn key_order_holds_across_a_failover() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[BY_KEY]);
        q.publish_keyed(&["a1", "b1", "c1", "a2", "b2", "c2"]);
        let mut worker = q.worker(10);
        let held = q.receive(&mut worker);
        q.retry_after(&worker, &held[..1], 30_000);
        q.ack(&worker, &held[1..2]);
        q.fail_over();
        let mut worker = q.worker(10);
        assert_eq!(values(&q.receive(&mut worker)), NONE, "the first worker may still return");
        q.advance(SILENCE_GRACE_MS);
        assert_eq!(values(&q.drain(&mut worker)), ["c1", "b2", "c2"]);
        let (retried, _) = q.await_delivery(&mut worker);
        assert_eq!(values(&retried), ["a1"]);
        q.ack(&worker, &retried);
        assert_eq!(values(&q.drain(&mut worker)), ["a2"]);
    }
}

#[test]
fn the_lookahead_bounds_the_search_past_a_blocked_key() {
    let mut q = Queue::standalone(&[BY_KEY, ("lookahead", "100")]);
    let hot: Vec<String> = (0..300).map(|number| format!("a{number}")).collect();
    hot.iter().for_each(|value| q.publish_keyed(&[value]));
    q.publish_keyed(&["b"]);
    let mut worker = q.worker(10);
    let held = q.receive(&mut worker);
    assert_eq!((values(&held), q.counts()), (vec!["a0"], [200, 0, 1, 100, 0]));
    q.ack(&worker, &held);
    let rest = q.drain(&mut worker);
    let mut order = values(&rest);
    let position = order.iter().position(|value| *value == "b").unwrap();
    assert!((195..=205).contains(&position), "{position}");
    order.remove(position);
    assert_eq!(order, hot[1..]);
}

#[test]
fn messages_behind_an_expansion_wait_until_all_earlier_ones_are_settled() {
    for layout in Layout::ALL {
        for setting in [BY_KEY, ("exclusive", "true")] {
            let mut q = Queue::new(layout, &[setting]);
            expand(&mut q, 2);
            q.partition = 1;
            q.publish_keyed(&["a1"]);
            expand(&mut q, 3);
            let mut workers = [0, 1, 2].map(|partition| {
                q.partition = partition;
                q.publish_keyed(&[["b2", "c2", "a2"][partition as usize]]);
                q.worker(10)
            });
            q.advance(3_000);
            let held = workers.each_mut().map(|worker| q.receive(worker));
            if setting.0 == "ordering" {
                assert_eq!(held.each_ref().map(|held| values(held)), [vec!["b2"], vec!["a1", "c2"], vec![]]);
                q.ack(&workers[1], &held[1]);
                assert_eq!(values(&q.await_delivery(&mut workers[2]).0), ["a2"]);
                continue;
            }
            assert_eq!(held.each_ref().map(|held| values(held)), [vec![], vec!["a1"], vec![]], "{setting:?}");
            q.ack(&workers[1], &held[1]);
            let next = workers.each_mut().map(|worker| q.await_delivery(worker).0);
            assert_eq!(next.each_ref().map(|held| values(held)), [["b2"], ["c2"], ["a2"]]);
        }
    }
}

#[test]
fn an_expansion_holds_back_nothing_in_an_unordered_group() {
    let mut q = Queue::standalone(&[]);
    q.publish_keyed(&["a1"]);
    let old = q.worker(1);
    expand(&mut q, 2);
    assert!(q.brokers.cluster.node(0).push_of::<proto::PartitionsAdded>(old.client.connection).is_some());
    q.partition = 1;
    q.publish_keyed(&["a2"]);
    let mut worker = q.worker(1);
    assert_eq!(values(&q.receive(&mut worker)), ["a2"]);
}

#[test]
fn a_delayed_message_holds_back_only_its_own_key_across_two_expansions() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[("ordering", "key")]);
        q.publish_records(&[with_header(keyed("a1"), "lockgate-delay-ms", 86_400_000)]).unwrap();
        expand(&mut q, 2);
        expand(&mut q, 3);
        q.partition = 2;
        q.publish_keyed(&["a2", "b1"]);
        let mut worker = q.worker(5);
        assert_eq!(values(&q.await_delivery(&mut worker).0), ["b1"]);
        assert!(q.describe().waiting.concat().contains("before partitions were added"));
        q.partition = 0;
        q.discard(&[0], false);
        assert_eq!(values(&q.await_delivery(&mut worker).0), ["a2"]);
    }
}

fn expand(q: &mut Queue, partitions: u32) {
    let request = proto::AddPartitions { name: "jobs".into(), partitions, ..Default::default() };
    q.version = q.brokers.manage::<_, proto::AddPartitionsOk>(&request).unwrap().partitioning_version;
    q.advance(2_000);
}

#[test]
fn a_standby_of_an_exclusive_group_takes_over_only_when_the_active_member_is_gone() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[("exclusive", "true")]);
        let mut active = q.worker(2);
        let mut standby = q.worker(2);
        q.publish(&["a", "b", "c"]);
        assert_eq!(values(&q.receive(&mut active)), ["a", "b"]);
        let puller = q.member(0);
        assert_eq!((q.receive(&mut standby).len(), q.lease(&puller, 1).len()), (0, 0));
        q.brokers.disconnect(&active.client);
        let (taken, waited) = q.await_delivery(&mut standby);
        assert!(values(&taken) == ["a", "b"] && waited >= GRACE_MS, "{taken:?} after {waited} ms");
    }
}
