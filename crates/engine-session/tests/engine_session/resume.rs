//! Sessions that outlive their connection: who gets them, what goes on, and what becomes of those that nobody wants.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_engine::access::ApiKey;
use lockgate_engine_testkit::{FaultyDisk, Node, batch, config, identity, subscribe};
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, HelloOutcome, ReconcileOutcome, ReconcilePolicy};
use lockgate_wire::{ConnectionId, ErrorKind, FrameKind, OutFrame};

const CREDIT: u64 = 1 << 20;

/// A connection with its resume identity.
fn greet(node: &mut Node, shard: usize) -> (ConnectionId, proto::ResumeIdentity) {
    let c = node.connect_raw(shard);
    let hello: proto::HelloOk = node.ask(c, &proto::Hello::default());
    assert_eq!(hello.outcome(), HelloOutcome::New);
    (c, identity(&hello))
}

fn listed(id: u64, (topic_id, partition): (u64, u32), next_offset: u64) -> proto::ListedSubscription {
    let credit_bytes = CREDIT;
    let partitioning_version = 1;
    proto::ListedSubscription {
        subscription_id: id,
        topic_id,
        partition,
        next_offset,
        credit_bytes,
        partitioning_version,
        filter: BTreeMap::new(),
        work: None,
        after_epoch: 0,
    }
}

fn reconcile(
    node: &mut Node,
    c: ConnectionId,
    policy: ReconcilePolicy,
    subscriptions: Vec<proto::ListedSubscription>,
) -> Vec<(u64, ReconcileOutcome)> {
    let answer: proto::ReconcileOk = node.ask(c, &proto::Reconcile { policy: policy as i32, subscriptions });
    answer.subscriptions.iter().map(|s| (s.subscription_id, s.outcome())).collect()
}

fn dormant(node: &mut Node) -> (u64, u64) {
    let shards: Vec<_> = (0..node.shards.len()).map(|shard| node.metrics(shard)).collect();
    (shards.iter().map(|m| m.session.dormant).sum(), shards.iter().map(|m| m.session.dormant_bytes).sum())
}

#[test]
fn a_reader_goes_on_with_its_session_on_any_shard_without_a_gap_or_a_repeat() {
    for (first, second) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut node = Node::new(2);
        let writer = node.connect(0);
        let topic = node.create_topic(writer, "orders", 8, &[]);
        let (c, shown) = greet(&mut node, first);
        for partition in 0..8 {
            node.publish(writer, topic, partition, batch(&["a"])).unwrap();
            node.subscribe(c, 1 + u64::from(partition), (topic, partition), At::Earliest(true), CREDIT).unwrap();
        }
        assert_eq!(node.delivered(c).len(), 8);
        // Sent, and never read by the client.
        (0..8).for_each(|partition| assert!(node.publish(writer, topic, partition, batch(&["b"])).is_ok()));
        node.disconnect(c);
        assert_eq!(dormant(&mut node).0, 1);
        (0..8).for_each(|partition| assert!(node.publish(writer, topic, partition, batch(&["c"])).is_ok()));

        let (d, hello) = node.resume(second, &shown);
        assert_eq!((hello.outcome(), identity(&hello)), (HelloOutcome::Resumed, shown));
        assert_eq!(dormant(&mut node), (0, 0));
        let all = (0..8).map(|partition| listed(1 + u64::from(partition), (topic, partition), 1)).collect();
        let outcomes = reconcile(&mut node, d, ReconcilePolicy::Client, all);
        assert_eq!(outcomes, (1..=8).map(|id| (id, ReconcileOutcome::Kept)).collect::<Vec<_>>());
        let mut delivered = node.delivered(d);
        delivered.sort();
        let expected = (1..=8).flat_map(|id| [(id, 1, "b".to_owned()), (id, 2, "c".to_owned())]);
        assert_eq!(delivered, expected.collect::<Vec<_>>());
        node.disconnect(d);
        node.disconnect(writer);
        node.advance(5_000);
        assert_eq!(dormant(&mut node), (0, 0));
        node.assert_idle();
    }
}

#[test]
fn who_comes_back_too_late_or_has_closed_begins_anew() {
    let mut node = Node::new(2);
    let (c, shown) = greet(&mut node, 1);
    node.disconnect(c);
    node.advance(4_999);
    assert_eq!(dormant(&mut node).0, 1);
    node.advance(1);
    assert_eq!((dormant(&mut node), node.metrics(1).session.lost), ((0, 0), 1));
    let (d, hello) = node.resume(0, &shown);
    assert_eq!(hello.outcome(), HelloOutcome::ResumeNotFound);
    assert_ne!(identity(&hello), shown);

    let _: proto::CloseOk = node.ask(d, &proto::Close {});
    assert_eq!((dormant(&mut node), node.metrics(0).session.closed), ((0, 0), 1));
    assert_eq!(node.resume(1, &identity(&hello)).1.outcome(), HelloOutcome::ResumeNotFound);
}

#[test]
fn without_a_grace_a_session_ends_with_its_connection() {
    let mut config = config(1);
    config.limits.reconnect_grace_ms = 0;
    let mut node = Node::start(FaultyDisk::default(), config);
    let (c, shown) = greet(&mut node, 0);
    node.disconnect(c);
    assert_eq!(dormant(&mut node), (0, 0));
    assert_eq!(node.resume(0, &shown).1.outcome(), HelloOutcome::ResumeNotFound);
}

#[test]
fn a_session_follows_its_newest_connection_and_the_older_one_that_ends_later_leaves_it_alone() {
    for (first, second) in [(0, 0), (0, 1), (1, 0)] {
        let mut node = Node::new(2);
        let (old, shown) = greet(&mut node, first);
        let topic = node.create_topic(old, "orders", 1, &[]);
        node.subscribe(old, 7, (topic, 0), At::Earliest(true), CREDIT).unwrap();
        let (new, hello) = node.resume(second, &shown);
        assert_eq!(hello.outcome(), HelloOutcome::Resumed);
        assert_eq!(node.connection_error(old).kind, ErrorKind::ConnectionLost);
        assert!(node.closed.contains(&old) && !node.closed.contains(&new));
        let outcomes = reconcile(&mut node, new, ReconcilePolicy::Client, vec![listed(7, (topic, 0), 0)]);
        assert_eq!(outcomes, [(7, ReconcileOutcome::Kept)]);
        node.publish(new, topic, 0, batch(&["a"])).unwrap();
        assert_eq!((node.delivered(new).len(), node.delivered(old).len()), (1, 0));
        assert_eq!(dormant(&mut node), (0, 0));
    }
}

#[test]
fn of_connections_that_want_a_session_at_once_the_newest_gets_it() {
    let mut node = Node::new(3);
    let (old, shown) = greet(&mut node, 1);
    node.hold_mesh = true;
    let hello = proto::Hello { resume: Some(shown.clone()), ..Default::default() };
    let wanting: Vec<_> = [0, 2].map(|shard| node.connect_raw(shard)).into();
    let asked: Vec<_> = wanting.iter().map(|c| node.send_and_run(*c, &hello, Bytes::new())).collect();
    assert!(!node.may_read(wanting[0]), "nothing is taken before the session is there");
    node.release();
    let outcomes = wanting.iter().zip(asked).map(|(c, id)| {
        let answer: proto::HelloOk = node.answer(*c, id).unwrap().unwrap().message().unwrap();
        (answer.outcome(), answer.session_id == shown.session_id)
    });
    let outcomes: Vec<_> = outcomes.collect();
    // The first had it for a moment, or was passed over: either way it is the second's now.
    assert_eq!(outcomes[1], (HelloOutcome::Resumed, true), "{outcomes:?}");
    assert!(node.closed.contains(&old) && !node.closed.contains(&wanting[1]));
    assert_eq!(dormant(&mut node), (0, 0));
}

#[test]
fn a_session_whose_new_connection_breaks_before_it_is_there_waits_for_the_next() {
    let mut node = Node::new(2);
    let (old, shown) = greet(&mut node, 0);
    node.disconnect(old);
    node.hold_mesh = true;
    let unlucky = node.connect_raw(1);
    let hello = proto::Hello { resume: Some(shown.clone()), ..Default::default() };
    node.send_and_run(unlucky, &hello, Bytes::new());
    node.disconnect(unlucky);
    node.release();
    assert_eq!(dormant(&mut node).0, 1);
    assert_eq!(node.resume(1, &shown).1.outcome(), HelloOutcome::Resumed);
    node.assert_idle();
}

#[test]
fn after_a_restart_the_broker_knows_the_session_and_recreates_what_is_listed() {
    let mut node = Node::new(2);
    let (c, shown) = greet(&mut node, 1);
    let topic = node.create_topic(c, "orders", 2, &[]);
    (0..2).for_each(|partition| assert!(node.publish(c, topic, partition, batch(&["a"])).is_ok()));
    let mut node = node.restart().crash();
    let (c, hello) = node.resume(0, &shown);
    assert_eq!(hello.outcome(), HelloOutcome::ResumedAfterRestart);
    let all = vec![listed(1, (topic, 0), 0), listed(2, (topic, 1), 1)];
    let outcomes = reconcile(&mut node, c, ReconcilePolicy::Restore, all);
    assert_eq!(outcomes, [(1, ReconcileOutcome::Recreated), (2, ReconcileOutcome::Recreated)]);
    assert_eq!(node.delivered(c), [(1, 0, "a".into())]);
    node.publish(c, topic, 1, batch(&["b"])).unwrap();
    assert_eq!(node.delivered(c), [(2, 1, "b".into())]);
}

#[test]
fn another_nodes_session_and_a_changed_token_are_rejected() {
    let mut node = Node::new(1);
    let (_, mine) = greet(&mut node, 0);
    let (_, other) = greet(&mut node, 0);
    let wrong = [
        proto::ResumeIdentity { node_id: 2, ..mine.clone() },
        proto::ResumeIdentity { session_id: other.session_id, ..mine.clone() },
        proto::ResumeIdentity { token: Bytes::from_static(b"guessed"), ..mine.clone() },
    ];
    for shown in wrong {
        assert_eq!(node.resume(0, &shown).1.outcome(), HelloOutcome::ResumeRejected);
    }
    assert_eq!(node.metrics(0).session.hellos, [2, 0, 0, 0, 3]);
    assert!(node.closed.is_empty(), "whose session it is notices nothing");
}

#[test]
fn what_only_one_side_has_is_recreated_or_closed_as_the_policy_says() {
    let mut node = Node::new(2);
    let (c, shown) = greet(&mut node, 0);
    let topic = node.create_topic(c, "orders", 4, &[]);
    node.subscribe(c, 1, (topic, 0), At::Earliest(true), CREDIT).unwrap();
    node.subscribe(c, 2, (topic, 1), At::Earliest(true), CREDIT).unwrap();
    let (c, _) = node.resume(1, &shown);
    let all =
        vec![listed(1, (topic, 0), 0), listed(3, (topic, 2), 0), listed(4, (topic, 9), 0), listed(5, (topic, 0), 0)];
    let outcomes = reconcile(&mut node, c, ReconcilePolicy::Client, all);
    use ReconcileOutcome::{Closed, Kept, Missing, Recreated};
    assert_eq!(outcomes, [(1, Kept), (3, Missing), (4, Closed), (5, Closed), (2, Closed)]);
    node.subscribe(c, 3, (topic, 2), At::Earliest(true), CREDIT).unwrap();

    let (c, _) = node.resume(0, &shown);
    let all = vec![listed(1, (topic, 1), 0), listed(3, (topic, 2), 0)];
    let outcomes = reconcile(&mut node, c, ReconcilePolicy::Restore, all);
    assert_eq!(outcomes, [(1, Recreated), (3, Kept)], "subscription 1 was of another partition");
    node.disconnect(c);
    node.assert_idle();
}

#[test]
fn a_subscription_that_cannot_go_on_where_its_client_says_is_ended_with_the_reason() {
    for shard in 0..2 {
        let mut node = Node::new(2);
        let c = node.connect(shard);
        let topic = node.create_topic(c, "orders", 2, &[]);
        let (c, _) = greet(&mut node, shard);
        let all = vec![listed(1, (topic, 0), 5), listed(2, (topic, 1), 5)];
        reconcile(&mut node, c, ReconcilePolicy::Restore, all);
        for _ in 0..2 {
            let (_, reason, error) = node.ended(c).unwrap();
            assert_eq!((reason, error.kind), (proto::CloseReason::Error, ErrorKind::OffsetOutOfRange));
            assert_eq!(error.details.high_watermark, Some(0));
        }
        node.subscribe(c, 1, (topic, 0), At::Earliest(true), CREDIT).unwrap();
    }
}

#[test]
fn a_list_that_comes_late_twice_or_is_too_long_is_refused() {
    let mut config = config(1);
    config.limits.subscriptions_per_session = 2;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 4, &[]);
    let mut refusal = |subscriptions: Vec<proto::ListedSubscription>| {
        let asked = proto::Reconcile { subscriptions, ..Default::default() };
        node.try_ask::<_, proto::ReconcileOk>(c, &asked).unwrap_err().kind
    };
    let of = |id: u64| listed(id, (topic, id as u32), 0);
    assert_eq!(refusal(vec![of(1), of(1)]), ErrorKind::InvalidRequest);
    assert_eq!(refusal(vec![of(0)]), ErrorKind::InvalidRequest);
    assert_eq!(refusal(vec![of(1), of(2), of(3)]), ErrorKind::LimitReached);
    let asked = node.send(c, &subscribe(1, (topic, 0), At::Earliest(true), CREDIT), Bytes::new());
    let late = node.send_and_run(c, &proto::Reconcile::default(), Bytes::new());
    assert!(node.answer(c, asked).unwrap().is_ok());
    assert_eq!(node.answer(c, late).unwrap().unwrap_err().kind, ErrorKind::InvalidRequest);
}

#[test]
fn when_too_much_is_dormant_the_session_that_has_waited_longest_ends() {
    let mut config = config(1);
    config.limits.dormant_bytes_per_shard = 1_000;
    let mut node = Node::start(FaultyDisk::default(), config);
    let sessions: Vec<_> = (0..4).map(|_| greet(&mut node, 0)).collect();
    for (c, _) in &sessions {
        node.disconnect(*c);
        node.advance(1);
    }
    assert_eq!(dormant(&mut node), (3, 768));
    assert_eq!(node.metrics(0).session.evicted, 1);
    let outcomes: Vec<_> = sessions.iter().map(|(_, shown)| node.resume(0, shown).1.outcome()).collect();
    use HelloOutcome::{ResumeNotFound, Resumed};
    assert_eq!(outcomes, [ResumeNotFound, Resumed, Resumed, Resumed]);
    assert_eq!(dormant(&mut node), (0, 0));
}

#[test]
fn a_subscribe_that_wants_no_answer_is_told_when_it_is_refused() {
    for shard in 0..2 {
        let mut node = Node::new(2);
        let c = node.connect(shard);
        let topic = node.create_topic(c, "orders", 1, &[]);
        let wrong = subscribe(1, (topic, 0), At::Offset(5), CREDIT);
        node.send_frame(c, OutFrame::new(FrameKind::Request, 0, &wrong, Vec::new()));
        node.run();
        let (id, _, error) = node.ended(c).unwrap();
        assert_eq!((id, error.kind), (1, ErrorKind::OffsetOutOfRange));
        assert_eq!(node.metrics(shard).session.subscriptions, 0);
    }
}

#[test]
fn a_reader_that_was_away_while_its_topic_grew_is_told_when_it_is_back() {
    let mut node = Node::new(2);
    let (c, shown) = greet(&mut node, 0);
    let topic = node.create_topic(c, "orders", 1, &[]);
    node.subscribe(c, 1, (topic, 0), At::Earliest(true), CREDIT).unwrap();
    node.disconnect(c);
    let other = node.connect(0);
    let _: proto::AddPartitionsOk =
        node.ask(other, &proto::AddPartitions { name: "orders".into(), partitions: 3, ..Default::default() });
    let (c, _) = node.resume(1, &shown);
    reconcile(&mut node, c, ReconcilePolicy::Client, vec![listed(1, (topic, 0), 0)]);
    let push: proto::PartitionsAdded = node.push_of::<proto::PartitionsAdded>(c).unwrap().message().unwrap();
    assert_eq!(push.topic.unwrap().partitions.len(), 3);
}

#[test]
fn a_list_that_was_refused_is_corrected_and_finds_what_the_session_had() {
    let mut node = Node::new(2);
    let (c, shown) = greet(&mut node, 0);
    let topic = node.create_topic(c, "orders", 2, &[]);
    node.subscribe(c, 1, (topic, 0), At::Earliest(true), CREDIT).unwrap();
    let (c, _) = node.resume(1, &shown);
    let twice = vec![listed(1, (topic, 0), 0), listed(1, (topic, 0), 0)];
    let asked = proto::Reconcile { subscriptions: twice, ..Default::default() };
    assert_eq!(node.try_ask::<_, proto::ReconcileOk>(c, &asked).unwrap_err().kind, ErrorKind::InvalidRequest);
    let outcomes = reconcile(&mut node, c, ReconcilePolicy::Client, vec![listed(1, (topic, 0), 0)]);
    assert_eq!(outcomes, [(1, ReconcileOutcome::Kept)]);
}

#[test]
fn whoever_never_says_who_speaks_takes_no_session_of_others_from_memory() {
    let mut config = config(1);
    let key = ApiKey::new("admin", [9; 32]);
    (config.access.admin_key, config.access.is_exposed) = (Some(key.clone()), true);
    config.limits.dormant_bytes_per_shard = 1_000;
    let mut node = Node::start(FaultyDisk::default(), config);
    let (c, shown) = greet(&mut node, 0);
    let _: proto::AuthOk = node.ask(c, &proto::Auth { credential: Some(Credential::ApiKey(key.reveal().into())) });
    node.disconnect(c);
    for _ in 0..10 {
        let (c, _) = greet(&mut node, 0);
        node.disconnect(c);
    }
    assert_eq!(dormant(&mut node).0, 1);
    assert_eq!(node.resume(0, &shown).1.outcome(), HelloOutcome::Resumed);
}
