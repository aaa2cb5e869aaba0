//! A worker's subscriptions when its route changes, and its leases when deliveries are delayed.

use super::nodes::Nodes;
use super::*;
use crate::work::WorkerConfig;

#[test]
fn an_abandoned_subscription_has_a_lower_sequence_and_ends_with_the_worker() {
    let mut nodes = Nodes::new(3, &[1]);
    let timeout = Duration::from_secs(60);
    let key = nodes.world.with(|core, now| core.open_worker(now, topic(1), WorkerConfig::default(), 7, timeout));
    let sequence = |frame: Frame| frame.message::<proto::Subscribe>().unwrap().work.unwrap().sequence;
    let (_, first) = nodes.one_sent(Op::Subscribe);
    nodes.lead(0, 2);
    nodes.push(1);
    let (_, second) = nodes.one_sent(Op::Subscribe);
    assert!((1..sequence(second)).contains(&sequence(first)));
    nodes.world.with(|core, now| core.remove_reader(now, key.unwrap()));
    assert_eq!(nodes.sent(Op::Unsubscribe).into_iter().map(|(node, _)| node).collect::<Vec<_>>(), [2, 1]);
}

/// A worker that gets a delivery with a lease of 6 s, after this time in transit.
fn with_delayed_delivery(transit_ms: u64) -> (World, ReaderKey) {
    let (mut world, timeout) = (World::connected(), Duration::from_secs(60));
    let key = world.with(|core, now| core.open_worker(now, topic(1), WorkerConfig::default(), 7, timeout)).unwrap();
    let (link, request) = (world.link(), world.next_sent(Op::Subscribe).unwrap());
    let proto::Subscribe { subscription_id, work, .. } = request.message().unwrap();
    world.answer(link, request.request_id, &proto::SubscribeOk { next_offset: 1, ..Default::default() });
    world.advance(transit_ms);
    let granted_ms = work.unwrap().state.map(|state| state.clock_ms);
    let leases = Some(proto::Leases {
        first_tag: 1,
        lease_ms: 6_000,
        offsets: vec![0],
        attempts: vec![1],
        redelivered: vec![false],
        silence_grace_ms: Some(20_000),
        granted_ms,
        contact_ms: granted_ms,
        ..Default::default()
    });
    let mut builder = batch::BatchBuilder::new(batch::Codec::None);
    builder.push(&record("job")).unwrap();
    let deliver = proto::Deliver { subscription_id, next_offset: 2, leases, ..Default::default() };
    world.push(link, &deliver, vec![builder.build(None)]);
    (world, key)
}

fn take(world: &mut World, key: ReaderKey) -> Next {
    world.with(|core, now| core.worker(now, key).unwrap().take())
}

#[test]
fn the_time_in_transit_counts_against_a_lease() {
    let (mut world, key) = with_delayed_delivery(1_500);
    let Next::Message(message) = take(&mut world, key) else { panic!("no message") };
    let loss = world.with(|core, now| core.worker(now, key).unwrap().watch_lease(&message));
    world.advance(4_000);
    assert!(world.core.next_settled().is_none());
    world.advance(500);
    assert_eq!(world.core.next_settled().map(|(id, _)| id), Some(loss));
}

#[test]
fn a_late_delivery_is_handed_out_only_if_its_lease_is_confirmed() {
    for stale_tags in [vec![], vec![1]] {
        let ((mut world, key), is_lost) = (with_delayed_delivery(2_200), !stale_tags.is_empty());
        assert_eq!(take(&mut world, key), Next::Empty);
        world.advance(0);
        let check = world.next_sent(Op::Extend).unwrap();
        world.answer(world.link(), check.request_id, &proto::ExtendOk { stale_tags });
        assert_eq!(take(&mut world, key) == Next::Empty, is_lost);
    }
}
