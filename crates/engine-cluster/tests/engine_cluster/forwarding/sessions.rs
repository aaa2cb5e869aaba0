//! The life of upstream sessions: open, resume, close and shutdown.

use bytes::Bytes;
use lockgate_engine::limits::FIRST_FORWARDED_SUBSCRIPTION;
use lockgate_engine_testkit::{batch, identity, publish, publish_at, subscribe};
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, CloseReason, HelloOutcome};
use lockgate_wire::{ErrorKind, Op};

use super::{Deployment, GATEWAY, OWNER, PRIVATE, PUBLIC, configs};

#[test]
fn every_partition_request_works_through_a_gateway_with_other_shard_counts() {
    let mut configs = configs(&[PUBLIC, PRIVATE, PRIVATE], 3);
    configs[GATEWAY].shards = 2;
    let mut d = Deployment::of(configs);
    d.client = d.cluster.node(GATEWAY).connect(1);
    for partition in 0..12 {
        let topic_id = d.topic;
        let name = "reader".to_owned();
        d.partition = partition;
        d.subscribe(7, 1 << 20);
        assert_eq!((d.publish("a"), d.publish("b")), (Ok(0), Ok(1)));
        assert_eq!((d.delivered(), d.stored()), (vec!["a".to_owned(), "b".to_owned()], vec!["a".into(), "b".into()]));
        let _: proto::UnsubscribeOk = d.ask(&proto::Unsubscribe { subscription_id: 7 });

        let _: proto::CommitCursorOk = d.ask(&proto::CommitCursor {
            topic_id,
            partition,
            name: name.clone(),
            offset: 1,
            force: false,
            after_epoch: 0,
        });
        let cursor: proto::GetCursorOk = d.ask(&proto::GetCursor { topic_id, partition, name: name.clone() });
        let cursors: proto::ListCursorsOk = d.ask(&proto::ListCursors { topic_id, partition, ..Default::default() });
        let deleted: proto::DeleteCursorOk = d.ask(&proto::DeleteCursor { topic_id, partition, name });
        assert_eq!((cursor.offset, cursors.cursors.len(), deleted.existed), (Some(1), 1, true));

        let _: proto::PurgeOk = d.ask(&proto::Purge { topic_id, partition, before: Some(1) });
        let offsets: proto::ListOffsetsOk =
            d.ask(&proto::ListOffsets { topic_id, partition, timestamp_ms: None, ..Default::default() });
        assert_eq!((offsets.earliest_offset, offsets.high_watermark), (1, 2));
    }
    assert_eq!(d.cluster.forward.receivers_of::<proto::ForwardedSession>().len(), 2, "one per owner");
    d.assert_idle();
}

#[test]
fn a_publish_without_acknowledgement_gets_no_response() {
    let mut d = Deployment::new();
    let id = d.send(&publish_at(d.topic, d.partition, proto::Ack::None), batch(&["a"]));
    assert_eq!(d.publish("b"), Ok(1));
    assert!(d.response(id).is_none());
    d.assert_idle();
}

#[test]
fn sessions_share_one_link_and_subscription_ids_are_mapped() {
    let mut d = Deployment::new();
    let mut clients = Vec::new();
    for _ in 0..50 {
        d.subscribe(7, 1 << 20);
        clients.push(d.reconnect());
    }
    assert_eq!((d.cluster.forward.links(), d.metrics(OWNER).owned_sessions), (1, 50));
    let subscribes =
        d.cluster.forward.delivered.iter().filter(|one| one.to == OWNER && one.frame.op() == Some(Op::Subscribe));
    let mut ids = subscribes.map(|one| one.frame.message::<proto::Subscribe>().unwrap().subscription_id);
    assert!(ids.all(|id| id >= FIRST_FORWARDED_SUBSCRIPTION));
    d.publish("a").unwrap();
    d.cluster.run();
    for client in clients {
        assert_eq!(d.cluster.node(GATEWAY).delivered(client), [(7, 0, "a".to_owned())]);
    }
}

#[test]
fn a_resumed_upstream_session_continues_its_subscriptions_without_gaps_or_duplicates() {
    let mut d = Deployment::new();
    d.subscribe(7, 1 << 20);
    d.publish("a").unwrap();
    assert_eq!(d.delivered(), ["a"]);
    let direct = d.cluster.node(OWNER).connect(0);
    let request = publish(d.topic, d.partition);
    d.cluster.forward.holds_responses = true;
    let _: proto::PublishOk = d.cluster.ask(OWNER, direct, &request, batch(&["lost in flight"])).unwrap();
    d.cluster.break_forward_links();
    let _: proto::PublishOk = d.cluster.ask(OWNER, direct, &request, batch(&["while disconnected"])).unwrap();
    d.cluster.advance(1_000);
    assert_eq!(d.delivered(), ["lost in flight", "while disconnected"]);
    assert!(d.cluster.node(GATEWAY).ended(d.client).is_none());
    assert_eq!((d.metrics(GATEWAY).sessions_opened, d.metrics(GATEWAY).sessions_resumed), (1, 1));
}

#[test]
fn a_subscription_that_ended_during_an_outage_is_not_resumed() {
    let mut d = Deployment::new();
    d.subscribe(7, 1 << 20);
    let is_other = |one: &&proto::PartitionTopology| one.leader_node == OWNER as u32 + 1;
    d.partition = d.topology().topics[0].partitions.iter().rfind(is_other).unwrap().partition;
    d.subscribe(8, 1 << 20);
    d.cluster.forward.refuses_dials = true;
    d.cluster.break_forward_links();
    let _: proto::UnsubscribeOk = d.ask(&proto::Unsubscribe { subscription_id: 7 });
    d.cluster.forward.refuses_dials = false;
    d.publish("a").unwrap();
    d.cluster.run();
    assert_eq!(d.cluster.node(GATEWAY).delivered(d.client), [(8, 0, "a".to_owned())]);
    assert_eq!(d.cluster.node(OWNER).metrics(0).session.subscriptions, 1);
}

#[test]
fn subscriptions_end_when_the_reconnect_grace_is_over_or_zero() {
    for grace_ms in [0, 5_000] {
        let mut d = Deployment::with(|config| config.limits.reconnect_grace_ms = grace_ms);
        d.subscribe(7, 1 << 20);
        d.cluster.forward.refuses_dials = true;
        let start = d.cluster.now.mono;
        d.cluster.break_forward_links();
        assert_eq!(d.ended().1, CloseReason::OwnerMoved);
        assert!((grace_ms..grace_ms + 200).contains(&d.cluster.now.mono.ms_since(start)));
        assert_eq!(d.metrics(GATEWAY).sessions_lost, 1);
    }
}

#[test]
fn a_fresh_session_on_a_restarted_owner_ends_the_old_subscriptions() {
    let mut d = Deployment::new();
    let create = proto::CreateTopic { name: "sole".into(), partitions: 3, replication_factor: 1, ..Default::default() };
    d.topic = d.ask::<_, proto::CreateTopicOk>(&create).topic_id;
    d.partition = (0..3).find(|at| d.cluster.leader(GATEWAY, d.client, "sole", *at as usize) == OWNER).unwrap();
    d.cluster.advance(500);
    d.subscribe(7, 1 << 20);
    d.cluster.kill(OWNER);
    d.cluster.restart(OWNER);
    let (_, reason, error) = d.ended();
    assert!(reason == CloseReason::OwnerMoved && error.message.contains("no longer has this session"), "{error}");
}

#[test]
fn a_closed_session_is_released_at_once_and_a_broken_one_keeps_its_grace() {
    for (is_orderly, kept) in [(true, 0), (false, 1)] {
        let mut d = Deployment::new();
        d.subscribe(7, 1 << 20);
        if is_orderly {
            let _: proto::CloseOk = d.ask(&proto::Close {});
        }
        d.cluster.node(GATEWAY).disconnect(d.client);
        d.cluster.run();
        let owner = d.cluster.node(OWNER).metrics(0);
        assert_eq!((owner.forward.owned_sessions, owner.session.subscriptions, owner.session.dormant), (0, 0, kept));
        d.assert_idle();
    }
}

#[test]
fn a_client_resumes_its_forwarded_subscriptions() {
    let mut d = Deployment::new();
    d.client = d.cluster.node(GATEWAY).connect_raw(0);
    d.cluster.node(GATEWAY).lives(d.client);
    let hello: proto::HelloOk = d.ask(&proto::Hello::default());
    d.subscribe(7, 1 << 20);
    d.publish("a").unwrap();
    assert_eq!(d.delivered(), ["a"]);
    d.cluster.node(GATEWAY).disconnect(d.client);

    let (client, resumed) = d.cluster.node(GATEWAY).resume(0, &identity(&hello));
    d.client = client;
    assert_eq!(resumed.outcome(), HelloOutcome::Resumed);
    let listed = proto::ListedSubscription {
        subscription_id: 7,
        topic_id: d.topic,
        partition: d.partition,
        next_offset: 1,
        credit_bytes: 1 << 20,
        ..Default::default()
    };
    let reconciled: proto::ReconcileOk = d.ask(&proto::Reconcile { subscriptions: vec![listed], ..Default::default() });
    assert_eq!(reconciled.subscriptions[0].outcome(), proto::ReconcileOutcome::Kept);
    d.publish("b").unwrap();
    assert_eq!(d.delivered(), ["b"]);
    d.assert_idle();
}

#[test]
fn idle_upstream_sessions_and_links_are_closed_unless_they_have_subscriptions() {
    let mut d = Deployment::new();
    d.set("routing.upstream_idle_close_ms", "2000");
    d.publish("a").unwrap();
    d.reconnect();
    d.subscribe(7, 1 << 20);
    d.cluster.advance(5_000);
    assert_eq!((d.metrics(GATEWAY).sessions, d.metrics(OWNER).owned_sessions), (1, 1));
    let _: proto::UnsubscribeOk = d.ask(&proto::Unsubscribe { subscription_id: 7 });
    d.cluster.advance(5_000);
    assert_eq!((d.metrics(OWNER).owned_sessions, d.cluster.forward.links()), (0, 0));
    assert_eq!(d.publish("b"), Ok(1));
}

#[test]
fn a_draining_gateway_completes_forwarded_publishes_and_cancels_long_polls() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    let poll = d.send(&proto::Fetch { offset: 1, ..d.fetch(30_000) }, Bytes::new());
    d.cluster.forward.holds_requests = true;
    let id = d.send_publish("b");
    d.cluster.node(GATEWAY).begin_stop();
    assert_eq!(d.wait(poll).unwrap_err().kind, ErrorKind::ShuttingDown);
    assert!(d.cluster.node(GATEWAY).push_of::<proto::GoingAway>(d.client).is_some());
    d.cluster.advance(1_500);
    assert_eq!(d.cluster.node(GATEWAY).stopped, 0);
    d.cluster.release_forward_links();
    d.wait(id).unwrap();
    d.cluster.until(|cluster| cluster.node(GATEWAY).stopped == 1);
}

#[test]
fn a_subscriber_behind_a_gateway_learns_of_added_partitions_and_stale_publishes_are_fenced() {
    let mut d = Deployment::new();
    d.subscribe(7, 1 << 20);
    let _: proto::AddPartitionsOk =
        d.ask(&proto::AddPartitions { name: "orders".into(), partitions: 13, ..Default::default() });
    d.cluster.advance(1_000);
    let gateway = d.cluster.node(GATEWAY);
    assert_eq!(std::iter::from_fn(|| gateway.push_of::<proto::PartitionsAdded>(d.client)).count(), 1);
    let error = d.publish("stale").unwrap_err();
    assert_eq!((error.kind, error.details.leader_address), (ErrorKind::StalePartitioning, None));
    let current = proto::Publish { partitioning_version: 2, ..publish(d.topic, d.partition) };
    let id = d.send(&current, batch(&["current"]));
    d.wait(id).unwrap();
    assert_eq!(d.delivered(), ["current"]);
    let added = proto::Subscribe { partitioning_version: 2, ..subscribe(8, (d.topic, 12), At::Offset(0), 1) };
    assert_eq!(d.ask::<_, proto::SubscribeOk>(&added).next_offset, 0);
}
