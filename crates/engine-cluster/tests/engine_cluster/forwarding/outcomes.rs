//! What a client sees in each situation: the outcome table of docs/reference/routing.md.

use bytes::Bytes;
use lockgate_engine_testkit::{batch, numbered_batch, publish, subscribe};
use lockgate_wire::batch::Producer;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, Advice, CloseReason};
use lockgate_wire::{Error, ErrorKind, FrameKind, Op, OutFrame, ProducerId};

use super::{Deployment, GATEWAY, OWNER, PRIVATE, PUBLIC, configs};

#[track_caller]
fn assert_not_applied(error: &Error, words: &str) {
    assert_eq!((error.kind.code(), error.advice()), (503, Advice::Retry), "{error}");
    assert!(error.message.contains(words) && error.details.leader_address.is_none(), "{error}");
}

#[test]
fn an_unreachable_owner_gives_503_and_then_fails_fast() {
    let mut d = Deployment::new();
    d.cluster.forward.refuses_dials = true;
    let id = d.send_publish("lost");
    let start = d.cluster.now.mono;
    assert_not_applied(&d.wait(id).unwrap_err(), "unreachable");
    assert!((5_000..5_200).contains(&d.cluster.now.mono.ms_since(start)));
    let id = d.send_publish("lost too");
    assert_not_applied(&d.response(id).expect("at once").unwrap_err(), "unreachable");

    d.cluster.forward.refuses_dials = false;
    d.cluster.advance(1_100);
    assert_eq!(d.publish("first"), Ok(0));
    d.assert_idle();
}

#[test]
fn an_owner_without_forwarded_sessions_gives_503_and_a_warning() {
    let mut d = Deployment::new();
    d.cluster.forward.rewrite = Some(|frame| {
        let is_opened = frame.kind == FrameKind::Response && frame.op() == Some(Op::ForwardedSession);
        is_opened.then(|| OutFrame::error(frame.op, frame.request_id, &Error::new(ErrorKind::UnknownOp, "unknown")))
    });
    assert_not_applied(&d.publish("lost").unwrap_err(), "does not support forwarding");
    assert!(d.cluster.node(GATEWAY).logs.iter().any(|line| line.contains("upgrade it")));
    assert_eq!(d.stored(), [""; 0]);
}

#[test]
fn the_session_limits_give_503_with_their_names() {
    for limit in ["routing.max_upstream_sessions", "routing.max_upstream_sessions_per_owner"] {
        let mut d = Deployment::new();
        d.set(limit, "1");
        d.publish("first").unwrap();
        let first = d.reconnect();
        let error = d.publish("lost").unwrap_err();
        assert_not_applied(&error, &format!("{limit} = 1"));
        assert_eq!((error.details.limit, d.metrics(GATEWAY).rejections.iter().sum()), (Some(1), 1u64));

        d.cluster.node(GATEWAY).disconnect(first);
        assert_eq!(d.publish("second"), Ok(1));
    }
}

#[test]
fn the_in_flight_limit_delays_a_publish_for_a_heartbeat_and_then_gives_503() {
    let mut d = Deployment::with(|config| config.limits.routing.max_inflight_forward_bytes = 1 << 20);
    let large = "x".repeat(600_000);
    d.publish("first").unwrap();
    d.cluster.forward.holds_responses = true;
    let sent = d.send_publish(&large);
    let delayed = d.send_publish(&large);
    d.cluster.advance(4_000);
    assert!(d.response(delayed).is_none());
    assert_not_applied(&d.wait(delayed).unwrap_err(), "routing.max_inflight_forward_bytes");

    let delayed = d.send_publish(&large);
    d.cluster.release_forward_links();
    for (id, offset) in [(sent, 1), (delayed, 2)] {
        assert_eq!(d.wait(id).unwrap().message::<proto::PublishOk>().unwrap().base_offset, offset);
    }
    d.assert_idle();
}

#[test]
fn a_recovering_owners_503_is_relayed() {
    let mut d = Deployment::new();
    d.cluster.forward.rewrite = Some(|frame| {
        let error = Error::new(ErrorKind::Recovering, "the partition is recovering");
        (frame.kind == FrameKind::Response && frame.op() == Some(Op::Fetch))
            .then(|| OutFrame::error(frame.op, frame.request_id, &error))
    });
    let error = d.try_ask::<_, proto::FetchOk>(&d.fetch(0)).unwrap_err();
    assert_eq!(error, Error::new(ErrorKind::Recovering, "the partition is recovering"));
    assert_eq!(d.cluster.forward.receivers_of::<proto::Fetch>(), [OWNER]);
}

#[test]
fn requests_follow_the_leadership_to_another_private_broker_in_order() {
    let mut d = Deployment::of(configs(&[PUBLIC, PRIVATE, PRIVATE, PRIVATE], 1));
    d.publish("a").unwrap();
    d.cluster.forward.holds_requests = true;
    let mut ids = vec![d.send_publish("b"), d.send_publish("c")];
    let leader = d.depose_owner();
    ids.push(d.send_publish("d"));
    d.cluster.release_forward_links();
    ids.into_iter().for_each(|id| drop(d.wait(id).unwrap()));
    assert_eq!(d.cluster.forward.receivers_of::<proto::Publish>(), [OWNER, OWNER, OWNER, leader, leader, leader]);
    assert_eq!((d.stored(), d.metrics(GATEWAY).second_attempts), (["a", "b", "c", "d"].map(String::from).into(), 2));
}

#[test]
fn a_request_gets_no_third_attempt() {
    let mut d = Deployment::of(configs(&[PUBLIC, PRIVATE, PRIVATE, PRIVATE], 1));
    d.publish("a").unwrap();
    d.cluster.forward.holds_requests = true;
    let id = d.send(&d.fetch(0), Bytes::new());
    let leader = d.depose_owner();
    d.cluster.forward.rewrite = Some(|frame| {
        (frame.kind == FrameKind::Response && frame.op() == Some(Op::Fetch))
            .then(|| OutFrame::error(frame.op, frame.request_id, &Error::new(ErrorKind::NotLeader, "moved again")))
    });
    d.cluster.release_forward_links();
    assert_not_applied(&d.wait(id).unwrap_err(), "no longer serves it");
    assert_eq!(d.cluster.forward.receivers_of::<proto::Fetch>(), [OWNER, leader]);
}

#[test]
fn a_move_to_a_public_broker_gives_a_redirect() {
    let mut d = Deployment::of(configs(&[PUBLIC, PRIVATE, PUBLIC, PUBLIC], 1));
    d.publish("a").unwrap();
    d.cluster.forward.holds_requests = true;
    let id = d.send_publish("b");
    let leader = d.depose_owner();
    d.cluster.release_forward_links();
    let error = d.wait(id).unwrap_err();
    assert_eq!(
        (error.kind, error.details.leader_address),
        (ErrorKind::NotLeader, Some(format!("n{}:7400", leader + 1)))
    );
}

#[test]
fn a_move_to_the_gateway_is_served_there() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    // Only the gateway has the last record, so only it can win the election.
    d.cluster.cut(OWNER, 2);
    d.publish("b").unwrap();
    d.cluster.forward.holds_requests = true;
    let id = d.send_publish("c");
    assert_eq!(d.depose_owner(), GATEWAY);
    d.cluster.release_forward_links();
    d.wait(id).unwrap();
    assert_eq!(d.stored(), ["a", "b", "c"]);
}

#[test]
fn a_move_that_the_gateway_has_not_seen_gives_503_and_never_the_owners_redirect() {
    let mut d = Deployment::new();
    d.cluster.forward.rewrite = Some(|frame| {
        let mut error = Error::new(ErrorKind::NotLeader, "led by node 3");
        error.details.leader_address = Some("n3:7400".into());
        (frame.kind == FrameKind::Response && frame.op() == Some(Op::Fetch))
            .then(|| OutFrame::error(frame.op, frame.request_id, &error))
    });
    assert_not_applied(&d.try_ask::<_, proto::FetchOk>(&d.fetch(0)).unwrap_err(), "no other leader is known yet");
    assert_eq!(d.cluster.forward.receivers_of::<proto::Fetch>(), [OWNER]);
}

#[test]
fn a_partition_without_a_leader_gives_503() {
    let mut d = Deployment::of(configs(&[PUBLIC, PRIVATE, PRIVATE, PRIVATE], 1));
    (1..4).for_each(|node| d.cluster.kill(node));
    d.cluster.advance(3_000);
    assert_not_applied(&d.publish("lost").unwrap_err(), "no leader");
}

#[test]
fn a_publish_that_was_sent_and_lost_gives_504_and_is_not_resent() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    d.cluster.forward.holds_responses = true;
    let id = d.send_publish("b");
    d.cluster.break_forward_links();
    let error = d.wait(id).unwrap_err();
    assert_eq!((error.kind, error.kind.code(), error.advice()), (ErrorKind::OutcomeUnknown, 504, Advice::Unknown));
    assert_eq!(d.stored(), ["a", "b"]);
    assert_eq!(d.cluster.forward.receivers_of::<proto::Publish>().len(), 2);
    d.assert_idle();
}

#[test]
fn an_idempotent_resend_after_504_is_recognized() {
    let mut d = Deployment::new();
    let init = proto::InitProducer::default();
    let producer: proto::InitProducerOk = d.ask(&init);
    let producer = Producer { id: ProducerId(producer.producer_id), epoch: 0, base_sequence: 0 };
    let request = publish(d.topic, d.partition);
    let payload = numbered_batch(&["once"], Some(producer));
    d.stored();
    d.cluster.forward.holds_responses = true;
    let id = d.send(&request, payload.clone());
    d.cluster.break_forward_links();
    assert_eq!(d.wait(id).unwrap_err().kind, ErrorKind::OutcomeUnknown);
    let id = d.send(&request, payload);
    assert!(d.wait(id).unwrap().message::<proto::PublishOk>().unwrap().duplicate);
    assert_eq!(d.stored(), ["once"]);
}

#[test]
fn a_publish_that_times_out_gives_504_and_closes_the_upstream_session() {
    let mut d = Deployment::new();
    d.set("routing.forward_timeout_ms", "3000");
    d.subscribe(7, 1 << 20);
    d.cluster.forward.holds_responses = true;
    let id = d.send_publish("a");
    let start = d.cluster.now.mono;
    let error = d.wait(id).unwrap_err();
    assert!(error.kind == ErrorKind::OutcomeUnknown && error.message.contains("routing.forward_timeout_ms"), "{error}");
    assert!((3_000..3_200).contains(&d.cluster.now.mono.ms_since(start)));
    assert_eq!(d.ended().1, CloseReason::OwnerMoved);
    d.cluster.release_forward_links();
    assert!(d.response(id).is_none(), "the late response is dropped");
    assert_eq!((d.metrics(GATEWAY).sessions, d.metrics(OWNER).owned_sessions), (0, 0));
    d.assert_idle();
}

#[test]
fn hundreds_of_idle_clients_delay_no_timeout_and_their_sessions_are_closed() {
    let mut d = Deployment::new();
    d.set("routing.forward_timeout_ms", "3000");
    d.set("routing.upstream_idle_close_ms", "10000");
    let clients: Vec<_> = (0..300).map(|_| d.cluster.node(GATEWAY).connect(0)).collect();
    for client in &clients {
        d.client = *client;
        d.publish("a").unwrap();
    }
    d.cluster.advance(1_000);
    d.cluster.forward.holds_responses = true;
    let mut sent = Vec::new();
    for client in clients.iter().step_by(30) {
        d.client = *client;
        sent.push((*client, d.send_publish("b")));
    }
    d.cluster.advance(3_200);
    for (client, id) in sent {
        d.client = client;
        assert_eq!(d.response(id).expect("it has timed out").unwrap_err().kind, ErrorKind::OutcomeUnknown);
    }
    d.cluster.release_forward_links();
    assert_eq!(d.metrics(GATEWAY).sessions, 290);
    d.cluster.advance(8_000);
    assert_eq!((d.metrics(GATEWAY).sessions, d.metrics(OWNER).owned_sessions), (0, 0));
}

#[test]
fn a_long_poll_may_outlast_the_forward_timeout() {
    let mut d = Deployment::new();
    d.set("routing.forward_timeout_ms", "3000");
    let id = d.send(&d.fetch(10_000), Bytes::new());
    d.cluster.advance(8_000);
    d.publish("a").unwrap();
    assert!(!d.wait(id).unwrap().payload.is_empty());
}

#[test]
fn an_unsent_request_is_kept_for_the_resumed_session() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    d.cluster.forward.refuses_dials = true;
    d.cluster.break_forward_links();
    let id = d.send_publish("b");
    d.cluster.advance(2_000);
    assert!(d.response(id).is_none());
    d.cluster.forward.refuses_dials = false;
    d.wait(id).unwrap();
    assert_eq!((d.stored().len(), d.metrics(GATEWAY).sessions_resumed), (2, 1));
}

#[test]
fn an_unsent_request_that_got_503_is_never_sent() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    d.cluster.forward.refuses_dials = true;
    d.cluster.break_forward_links();
    assert_not_applied(&d.publish("lost").unwrap_err(), "unreachable");
    d.cluster.forward.refuses_dials = false;
    d.cluster.advance(3_000);
    assert_eq!(d.stored(), ["a"]);
}

#[test]
fn the_owners_4xx_is_relayed_unchanged() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    let beyond = proto::Fetch { offset: 99, ..d.fetch(0) };
    let direct = d.cluster.node(OWNER).connect(0);
    let expected = d.cluster.node(OWNER).try_ask::<_, proto::FetchOk>(direct, &beyond).unwrap_err();
    assert_eq!(expected.kind, ErrorKind::OffsetOutOfRange);
    assert_eq!(d.try_ask::<_, proto::FetchOk>(&beyond).unwrap_err(), expected);
}

#[test]
fn a_subscribe_pending_on_a_lost_link_gives_503_and_can_be_retried() {
    let mut d = Deployment::new();
    d.publish("a").unwrap();
    d.cluster.forward.holds_responses = true;
    let id = d.send(&subscribe(7, (d.topic, d.partition), At::Offset(0), 1 << 20), Bytes::new());
    d.cluster.break_forward_links();
    assert_not_applied(&d.wait(id).unwrap_err(), "lost its connection");
    d.subscribe(7, 1 << 20);
    assert_eq!(d.delivered(), ["a"]);
    assert_eq!(d.cluster.node(OWNER).metrics(0).session.subscriptions, 1);
}

#[test]
fn a_subscription_ends_with_owner_moved_when_its_owner_dies_stops_or_is_deposed() {
    let faults: [fn(&mut Deployment); 3] =
        [|d| d.cluster.kill(OWNER), |d| d.cluster.stop(OWNER), |d| assert_ne!(d.depose_owner(), OWNER)];
    for fault in faults {
        let mut d = Deployment::new();
        d.subscribe(7, 1 << 20);
        d.publish("a").unwrap();
        assert_eq!(d.delivered(), ["a"]);
        fault(&mut d);
        let (id, reason, error) = d.ended();
        assert_eq!((id, reason, error.details.leader_address), (7, CloseReason::OwnerMoved, None));
        assert!(d.cluster.node(GATEWAY).push_of::<proto::GoingAway>(d.client).is_none());

        let again = subscribe(7, (d.topic, d.partition), At::Offset(1), 1 << 20);
        let _: proto::SubscribeOk = d.cluster.ask(GATEWAY, d.client, &again, Bytes::new()).unwrap();
        let id = d.send(&publish(d.topic, d.partition), batch(&["b"]));
        d.wait(id).unwrap();
        assert_eq!(d.delivered(), ["b"]);
    }
}
