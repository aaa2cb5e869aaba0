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
    let (world, key, _) = with_delivery(WorkerConfig::default(), transit_ms);
    (world, key)
}

/// Also returns the subscription's id.
fn with_delivery(config: WorkerConfig, transit_ms: u64) -> (World, ReaderKey, u64) {
    let (mut world, timeout) = (World::connected(), Duration::from_secs(60));
    let key = world.with(|core, now| core.open_worker(now, topic(1), config, 7, timeout)).unwrap();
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
    (world, key, subscription_id)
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

/// The request id and the duration of each Extend with tags that is sent within this time.
fn extensions(world: &mut World, ms: u64) -> Vec<(u64, u32)> {
    world.advance(ms);
    world.advance(0);
    let extension = |frame: Frame| {
        let proto::Extend { tags, lease_ms, .. } = frame.message().unwrap();
        (!tags.is_empty()).then_some((frame.request_id, lease_ms))
    };
    world.all_sent(Op::Extend).into_iter().filter_map(extension).collect()
}

#[test]
fn an_extension_is_repeated_when_an_older_renewal_undoes_it() {
    const HOUR_MS: u32 = 3_600_000;
    let (mut world, key, _) = with_delivery(WorkerConfig::default().with_auto_extend(Duration::from_secs(7_200)), 0);
    let Next::Message(message) = take(&mut world, key) else { panic!("no message") };
    let renewals = extensions(&mut world, 2_000);
    let extend = Operation::Extend { lease_ms: HOUR_MS };
    world.with(|core, now| core.worker(now, key).unwrap().apply(&message, extend)).unwrap();
    let requested = extensions(&mut world, 0);
    assert_eq!((renewals[0].1, requested[0].1), (6_000, HOUR_MS));
    // The renewal succeeds last, as it can after a retry.
    for (request, _) in [requested[0], renewals[0]] {
        world.answer(world.link(), request, &proto::ExtendOk::default());
    }
    let repeated = extensions(&mut world, 0);
    assert!(matches!(repeated[..], [(_, HOUR_MS)]), "{repeated:?}");
    world.answer(world.link(), repeated[0].0, &proto::ExtendOk::default());
    assert!(extensions(&mut world, 0).is_empty());
}

#[test]
fn a_terminal_close_requeues_the_buffer() {
    let (mut world, key, subscription_id) = with_delivery(WorkerConfig::default(), 0);
    let closed = proto::SubscriptionClosed {
        subscription_id,
        reason: proto::CloseReason::Error as i32,
        error: Some(error(ErrorKind::FrameTooLarge).to_proto()),
    };
    world.push(world.link(), &closed, vec![]);
    world.advance(0);
    let settle: proto::Settle = world.next_sent(Op::Settle).unwrap().message().unwrap();
    assert_eq!((settle.action, settle.tags), (proto::SettleAction::Requeue as i32, vec![1]));
    assert!(matches!(take(&mut world, key), Next::Failed(_)));
}
