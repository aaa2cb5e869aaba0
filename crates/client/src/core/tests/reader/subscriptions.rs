//! Credit, pauses and ends of readers' subscriptions, and who has a partition.

use super::*;

#[test]
fn a_batch_that_is_larger_than_what_is_left_of_the_credit_comes_all_the_same() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    deliver(&mut world, &subscribe, 0, &["small"], 9);
    drain(&mut world, key);
    assert_eq!(world.next_sent(Op::Credit), None, "much is left");
    // The next is larger than the topic's largest batch was: the broker waits until nothing is outstanding.
    world.advance(CREDIT_MADE_WHOLE_AFTER_MS);
    let credit: proto::Credit = world.next_sent(Op::Credit).expect("credit").message().unwrap();
    assert_eq!(credit.bytes, delivered(0, &["small"]).len() as u64);
    world.advance(4 * CREDIT_MADE_WHOLE_AFTER_MS);
    assert_eq!(world.next_sent(Op::Credit), None, "and once is enough");
}

#[test]
fn a_topic_that_grows_leaves_its_readers_the_credit_that_a_large_batch_may_need() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    world.grow(8, &[&[9]]);
    deliver(&mut world, &subscribe, 0, &["small"], 9);
    drain(&mut world, key);
    world.advance(CREDIT_MADE_WHOLE_AFTER_MS);
    let credit: proto::Credit = world.next_sent(Op::Credit).expect("credit").message().unwrap();
    let taken = delivered(0, &["small"]).len() as u64;
    assert_eq!((credit.subscription_id, credit.bytes), (subscribe.subscription_id, taken), "as much as ever");
}

#[test]
fn what_came_before_a_batch_that_cannot_be_read_does_not_come_twice() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    let push = proto::Deliver { subscription_id: subscribe.subscription_id, high_watermark: 9, ..Default::default() };
    let link = world.link();
    world.push(link, &push, vec![delivered(0, &["a"]), Bytes::from_static(b"no batch")]);
    assert!(!world.core.is_connected(), "the broker broke the protocol");
    world.connect();
    assert_eq!(reconciled(&mut world, ReconcileOutcome::Kept).next_offset, 1);
    assert_eq!(drain(&mut world, key), ["0=a", "lost", "recovered"]);
}

#[test]
fn a_pause_ends_although_an_alarm_of_before_rings_within_it() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    deliver(&mut world, &subscribe, 0, &["a"], 9);
    drain(&mut world, key);
    let mut overloaded = error(ErrorKind::Overloaded);
    overloaded.details.retry_after_ms = Some(5_000);
    let closed = proto::SubscriptionClosed {
        subscription_id: subscribe.subscription_id,
        error: Some(overloaded.to_proto()),
        ..Default::default()
    };
    let link = world.link();
    world.push(link, &closed, vec![]);
    world.advance(CREDIT_MADE_WHOLE_AFTER_MS);
    assert_eq!(world.next_sent(Op::Subscribe), None);
    world.advance(5_000);
    assert!(world.next_sent(Op::Subscribe).is_some());
}

#[test]
fn a_reader_that_is_removed_before_its_subscriptions_are_answered_ends_them() {
    let mut world = World::connected();
    let key = open(&mut world, 2, &ReaderConfig::default());
    let asked: Vec<u64> = (0..2).map(|_| next_subscribe(&mut world).1.subscription_id).collect();
    world.with(|core, now| core.remove_reader(now, key));
    let ended = world.all_sent(Op::Unsubscribe).into_iter();
    let ended: Vec<u64> = ended.map(|frame| frame.message::<proto::Unsubscribe>().unwrap().subscription_id).collect();
    assert_eq!(ended, asked);
}

#[test]
fn a_partition_is_read_as_long_as_a_reader_has_it_or_may_be_given_it() {
    let mut world = World::connected();
    let id = topic(1).id;
    assert!(!world.core.is_read(id, None));
    let config = ReaderConfig { partitions: Some(vec![1]), ..Default::default() };
    let one = open(&mut world, 3, &config);
    let is_read = |world: &World, wanted: &[u32]| world.core.is_read(id, Some(wanted));
    assert!(world.core.is_read(id, None) && is_read(&world, &[0, 1]) && !is_read(&world, &[0, 2]));
    assert!(!world.core.is_read(lockgate_wire::TopicId(1), None), "another topic");
    world.with(|core, now| core.remove_reader(now, one));
    open(&mut world, 3, &ReaderConfig::default());
    assert!(is_read(&world, &[7]), "the topic may be given it");
}

#[test]
fn a_partition_that_a_topic_is_given_and_a_session_has_no_room_for_is_told_of() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    subscribed(&mut world, 0, 9);
    world.grow(2, &[&[9]]);
    let link = world.link();
    let asked = world.next_sent(Op::Subscribe).expect("the new partition is asked for");
    world.refuse(link, &asked, &error(ErrorKind::LimitReached));
    let Take::Item(Taken::Lost { partition: 1, reason }) = take(&mut world, key) else { panic!("it is told") };
    assert!(reason.contains("limit_reached"), "{reason}");
    // Once, however often it is tried.
    world.advance(PAUSE_CEILING_FIRST_MS);
    let asked = world.next_sent(Op::Subscribe).expect("it is tried again");
    world.refuse(link, &asked, &error(ErrorKind::LimitReached));
    assert_eq!(take(&mut world, key), Take::Empty);
    world.advance(2 * PAUSE_CEILING_FIRST_MS);
    subscribed(&mut world, 0, 0);
    assert_eq!(drain(&mut world, key), ["recovered", "end at 0"]);
}

#[test]
fn a_removed_reader_unsubscribes() {
    let mut world = World::connected();
    let key = open(&mut world, 2, &ReaderConfig::default());
    subscribed(&mut world, 0, 9);
    subscribed(&mut world, 0, 9);
    world.with(|core, now| core.remove_reader(now, key));
    assert_eq!(world.all_sent(Op::Unsubscribe).len(), 2);
    assert_eq!(take(&mut world, key), Take::Finished);
}

/// Says after a reconnect that this subscription ended, and why.
fn end_listed(world: &mut World, subscribe: &proto::Subscribe, why: ErrorKind) {
    world.disconnect();
    world.sent.clear();
    let link = world.connect();
    let asked = world.next_sent(Op::Reconcile).expect("a Reconcile");
    let closed = proto::ReconciledSubscription {
        subscription_id: subscribe.subscription_id,
        error: Some(error(why).to_proto()),
        ..Default::default()
    };
    world.answer(link, asked.request_id, &proto::ReconcileOk { subscriptions: vec![closed] });
}

#[test]
fn what_a_broker_cannot_go_on_with_yet_after_a_reconnect_is_asked_for_again_where_it_was() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    deliver(&mut world, &subscribe, 0, &["a", "b"], 9);
    end_listed(&mut world, &subscribe, ErrorKind::Recovering);
    world.advance(PAUSE_CEILING_FIRST_MS);
    let again = subscribed(&mut world, 2, 9);
    assert_eq!(again.start.as_ref().unwrap().at, Some(proto::start_position::At::Offset(2)));
    deliver(&mut world, &again, 2, &["c"], 9);
    assert_eq!(drain(&mut world, key), ["0=a", "1=b", "lost", "recovered", "2=c"]);
}

#[test]
fn a_reader_that_a_reconnect_finds_impossible_to_open_is_gone() {
    let mut world = World::connected();
    let key = open(&mut world, 2, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 9);
    end_listed(&mut world, &subscribe, ErrorKind::TopicNotFound);
    assert!(matches!(world.opened[&key], Err(ClientError::NotFound(_))), "{:?}", world.opened);
    assert!(world.core.subscribers.readers.is_empty());
}

#[test]
fn a_high_batch_limit_gets_a_small_window_that_is_refilled_at_once() {
    let mut world = World::connected();
    let topic = Topic { max_batch_bytes: 17 << 20, ..topic(1) };
    let config = ReaderConfig { credit_bytes: 1, ..Default::default() };
    let key = world.with(|core, now| core.open_reader(now, topic, &config, Duration::from_secs(30))).unwrap();
    let subscribe = subscribed(&mut world, 0, 100);
    assert_eq!(subscribe.credit_bytes, 1 << 20);
    for (offset, bytes) in [(0, 10), (1, 2 << 20)] {
        let value = "x".repeat(bytes);
        deliver(&mut world, &subscribe, offset, &[&value], 100);
        drain(&mut world, key);
        let credit: proto::Credit = world.next_sent(Op::Credit).expect("credit").message().unwrap();
        assert_eq!(credit.bytes, delivered(offset, &[&value]).len() as u64);
    }
}

/// The broker closes the subscription because it cannot read, and accepts the next one at offset 0.
fn fail_read(world: &mut World, subscribe: &proto::Subscribe, high_watermark: u64) -> proto::Subscribe {
    let closed = proto::SubscriptionClosed {
        subscription_id: subscribe.subscription_id,
        error: Some(error(ErrorKind::Recovering).to_proto()),
        ..Default::default()
    };
    let link = world.link();
    world.push(link, &closed, vec![]);
    while !world.sent.iter().any(|(_, frame)| frame.op() == Some(Op::Subscribe)) {
        world.advance_to_deadline();
        world.push(link, &proto::Ping {}, vec![]);
    }
    subscribed(world, 0, high_watermark)
}

#[test]
fn an_unreadable_partition_is_lost_once_and_recovers_with_its_records() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let mut subscribe = subscribed(&mut world, 0, 9);
    for _ in 0..3 {
        subscribe = fail_read(&mut world, &subscribe, 9);
    }
    assert_eq!(drain(&mut world, key), ["lost"]);
    deliver(&mut world, &subscribe, 0, &["a"], 9);
    assert_eq!(drain(&mut world, key), ["recovered", "0=a"]);
}

#[test]
fn a_partition_at_its_end_recovers_without_records() {
    let mut world = World::connected();
    let key = open(&mut world, 1, &ReaderConfig::default());
    let subscribe = subscribed(&mut world, 0, 0);
    fail_read(&mut world, &subscribe, 0);
    assert_eq!(drain(&mut world, key), ["end at 0", "lost", "recovered"]);
}
