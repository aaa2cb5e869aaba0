//! Promises of the connection.

use lockgate_wire::proto::HelloOutcome;

use super::*;
use crate::config::Credentials;
use crate::core::link::{RETURN_WITHIN_MS, STEADY_MS};

fn fail_dial(world: &mut World, reason: &str) -> HostPort {
    while world.dials.is_empty() {
        world.advance_to_deadline();
    }
    let (link, address) = world.dials.remove(0);
    world.input(Input::DialFailed { link, reason: reason.into() });
    address
}

#[test]
fn every_seed_is_tried_once_and_named_when_none_answers() {
    let mut world = World::new(&["a:1", "b:2"]);
    fail_dial(&mut world, "refused");
    assert_eq!(world.connected, None);
    fail_dial(&mut world, "no such host");
    let Some(Err(ClientError::Connect { attempts })) = world.connected else { panic!("{:?}", world.connected) };
    let text = ClientError::Connect { attempts }.to_string();
    assert_eq!(text, "no broker could be reached: a:1: refused; b:2: no such host");
}

#[test]
fn seeds_that_never_answer_share_the_connect_timeout() {
    let mut world = World::new(&["a:1", "b:2"]);
    while world.connected.is_none() {
        world.advance_to_deadline();
    }
    assert_eq!(world.now.mono.ms_since(MonoTime(0)), 2_000);
    assert_eq!(world.closed.len(), 2);
}

#[test]
fn a_server_that_takes_the_connection_and_never_answers_hello_is_left() {
    let mut world = World::new(&["a:1"]);
    world.advance(0);
    let (link, _) = world.dials.remove(0);
    world.input(Input::Connected { link });
    world.advance(1_999);
    assert_eq!(world.connected, None);
    world.advance(1);
    let Some(Err(error)) = &world.connected else { panic!("{:?}", world.connected) };
    assert!(error.to_string().contains("did not respond to Hello"), "{error}");
    assert_eq!(world.closed, [link]);
}

#[test]
fn a_refused_hello_is_told_in_the_brokers_words() {
    let mut world = World::new(&["a:1"]);
    while world.connected.is_none() {
        while world.dials.is_empty() {
            world.advance_to_deadline();
        }
        let (link, _) = world.dials.remove(0);
        world.input(Input::Connected { link });
        let hello = world.next_sent(Op::Hello).unwrap();
        world.refuse(link, &hello, &Error::new(ErrorKind::LimitReached, "10000 connections, the limit is 10000"));
    }
    let retried_ms = world.now.mono.ms_since(MonoTime(0));
    assert!((30_000..=32_000).contains(&retried_ms), "a retriable error is retried until the timeout: {retried_ms}");
    let Some(Err(error)) = &world.connected else { panic!("{:?}", world.connected) };
    assert!(error.to_string().contains("10000 connections"), "{error}");
}

#[test]
fn a_record_that_could_not_be_sent_says_where_to_and_which_broker_is_away_and_why() {
    let mut world = World::connected();
    let config = ProducerConfig { timeout: Duration::from_secs(2), ..Default::default() };
    let key = world.with(|core, now| core.open_producer(now, topic(1), config)).unwrap();
    world.disconnect();
    let ticket = world.with(|core, now| core.send(now, key, None, &record("a"))).unwrap();
    world.advance(2_000);
    let error = world.batches[&ticket.batch].as_ref().unwrap_err().to_string();
    let why = "topic default/default/t, partition 0: no connection to a:1: cut";
    assert_eq!(error, format!("timed out after 2000 ms and was not applied: {why}"));
}

#[test]
fn the_lost_broker_is_asked_first_and_then_every_seed_for_ever() {
    let mut world = World::new(&["a:1", "b:2"]);
    world.connect();
    world.disconnect();
    let tried: Vec<String> = (0..6).map(|_| fail_dial(&mut world, "refused").to_string()).collect();
    assert_eq!(tried, ["a:1", "b:2", "a:1", "b:2", "a:1", "b:2"]);
    assert_eq!(world.connected, Some(Ok(())), "what happened later is not the first connection's outcome");
    world.connect();
}

#[test]
fn a_broker_that_stops_is_left_once_it_owes_nothing_and_another_one_is_asked_first() {
    let mut world = World::new(&["a:1", "b:2"]);
    let link = world.connect();
    let call = |world: &mut World| {
        let asked = proto::ListTopics::default();
        world.with(|core, now| core.call(now, &asked, None, Duration::from_secs(30), Resend::Safe)).unwrap()
    };
    let (answered, refused) = (call(&mut world), call(&mut world));
    let asked = world.all_sent(Op::ListTopics);
    world.push(link, &proto::GoingAway::default(), vec![]);
    assert!(world.core.is_connected(), "two answers are owed");
    world.answer(link, answered.0, &proto::ListTopicsOk::default());
    assert!(world.calls[&answered].is_ok() && world.closed.is_empty());
    world.refuse(link, &asked[1], &error(ErrorKind::ShuttingDown));
    assert_eq!(world.closed, [link]);
    assert_eq!(fail_dial(&mut world, "refused").to_string(), "b:2");
    let link = world.connect();
    assert!(world.next_sent(Op::ListTopics).is_some(), "what was refused is asked for at once");
    world.answer(link, refused.0, &proto::ListTopicsOk::default());
    assert!(world.calls[&refused].is_ok());
}

#[test]
fn a_broker_that_was_lost_is_found_soon_after_its_return() {
    let mut world = World::connected();
    world.advance(STEADY_MS);
    world.disconnect();
    let mut last = world.now.mono;
    for _ in 0..100 {
        fail_dial(&mut world, "refused");
        assert!(world.now.mono.ms_since(last) <= PAUSE_CEILING_LEADER_MS);
        last = world.now.mono;
    }
    world.advance(RETURN_WITHIN_MS);
    let begin = world.now.mono;
    (0..100).for_each(|_| drop(fail_dial(&mut world, "refused")));
    assert!(world.now.mono.ms_since(begin) > 50 * PAUSE_CEILING_LEADER_MS, "one that stays away is asked more rarely");
}

#[test]
fn a_broker_that_is_back_and_has_too_much_to_do_is_asked_more_rarely() {
    let (mut world, link) = with_credentials();
    let auth = world.next_sent(Op::Auth).unwrap();
    world.answer(link, auth.request_id, &proto::AuthOk {});
    world.advance(STEADY_MS);
    world.disconnect();
    let begin = world.now.mono;
    for _ in 0..20 {
        let link = greeted_again(&mut world);
        let auth = world.next_sent(Op::Auth).unwrap();
        world.refuse(link, &auth, &error(ErrorKind::Overloaded));
    }
    let took_ms = world.now.mono.ms_since(begin);
    assert!(took_ms > 20 * PAUSE_CEILING_LEADER_MS, "20 connections in {took_ms} ms");
}

#[test]
fn a_broker_that_greets_and_breaks_off_is_asked_ever_more_rarely() {
    let mut world = World::new(&["a:1"]);
    for _ in 0..100 {
        world.connect();
        world.disconnect();
    }
    assert!(world.now.mono.ms_since(MonoTime(0)) > 60_000, "100 connections in {:?}", world.now.mono);
}

#[test]
fn a_client_that_comes_back_shows_the_session_that_it_had_last() {
    let mut world = World::new(&["a:1"]);
    let mut shown = Vec::new();
    for (session_id, outcome) in [
        (5, HelloOutcome::New),
        (5, HelloOutcome::Resumed),
        (6, HelloOutcome::ResumeNotFound),
        (7, HelloOutcome::ResumedAfterRestart),
    ] {
        let token = Bytes::from(vec![session_id as u8; 3]);
        let ok = proto::HelloOk {
            session_id,
            node_id: 1,
            resume_token: token,
            outcome: outcome as i32,
            ..Default::default()
        };
        shown.push(world.connect_with(&ok).resume.map(|shown| (shown.session_id, shown.token)));
        world.disconnect();
    }
    let of = |id: u8| Some((u64::from(id), Bytes::from(vec![id; 3])));
    assert_eq!(shown, [None, of(5), of(5), of(6)]);
    let stats = world.core.stats();
    assert_eq!((stats.sessions_resumed, stats.sessions_resumed_after_restart, stats.sessions_not_resumed), (1, 1, 1));
}

#[test]
fn a_ping_goes_out_when_nothing_else_did() {
    let mut world = World::connected();
    world.advance(4_999);
    assert!(world.sent.is_empty());
    world.advance(1);
    let ping = world.next_sent(Op::Ping).unwrap();
    assert_ne!(ping.request_id, 0);
    let link = world.link();
    world.answer(link, ping.request_id, &proto::PingOk {});
    assert_eq!(world.core.stats().late_answers, 0);
}

#[test]
fn a_broker_that_is_silent_for_three_heartbeats_is_dead() {
    let mut world = World::connected();
    let link = world.link();
    for _ in 0..2 {
        world.advance(5_000);
    }
    assert!(world.core.is_connected());
    world.advance(5_000);
    assert!(!world.core.is_connected());
    assert_eq!(world.closed, [link]);
}

#[test]
fn any_frame_is_life_and_an_unanswered_ping_alone_is_not_death() {
    let mut world = World::connected();
    let link = world.link();
    for _ in 0..20 {
        world.advance(5_000);
        world.push(link, &proto::Ping {}, vec![]);
    }
    assert!(world.core.is_connected());
}

#[test]
fn a_broker_whose_frame_comes_slowly_is_alive_as_long_as_its_bytes_come() {
    let mut world = World::connected();
    let link = world.link();
    for _ in 0..20 {
        world.advance(5_000);
        world.input(Input::BytesReceived { link });
    }
    assert!(world.core.is_connected());
    (0..3).for_each(|_| world.advance(5_000));
    assert!(!world.core.is_connected());
    world.sent.clear();
    world.connect();
    for _ in 0..3 {
        world.advance(5_000);
        world.input(Input::BytesReceived { link });
    }
    assert!(!world.core.is_connected(), "the bytes of another link are no life");
}

#[test]
fn a_process_that_slept_reads_before_it_judges() {
    let mut world = World::connected();
    world.advance(60_000);
    assert!(world.core.is_connected());
    for _ in 0..3 {
        world.advance(5_000);
    }
    assert!(!world.core.is_connected());
}

#[test]
fn a_ping_of_the_broker_is_answered() {
    let mut world = World::connected();
    let frame = as_received(&OutFrame::request(77, &proto::Ping {}));
    let link = world.link();
    world.input(Input::Received { link, frame });
    let answer = world.next_sent(Op::Ping).unwrap();
    assert_eq!((answer.kind, answer.request_id), (FrameKind::Response, 77));
}

#[test]
fn what_comes_from_an_old_link_changes_nothing() {
    let mut world = World::connected();
    let old = world.link();
    world.disconnect();
    world.connect();
    world.input(Input::Disconnected { link: old, reason: "late".into() });
    world.input(Input::DialFailed { link: old, reason: "late".into() });
    assert!(world.core.is_connected());
}

#[test]
fn an_answer_of_the_wrong_operation_ends_the_connection() {
    let mut world = World::connected();
    let link = world.link();
    let seconds = Duration::from_secs(30);
    let call =
        world.with(|core, now| core.call(now, &proto::ListTopics::default(), None, seconds, Resend::Safe)).unwrap();
    world.answer(link, call.0, &proto::CreateTopicOk::default());
    assert!(!world.core.is_connected());
    assert_eq!(world.closed, [link]);
}

#[test]
fn an_error_about_the_connection_ends_it() {
    let mut world = World::connected();
    let link = world.link();
    let frame = as_received(&OutFrame::error(0, 0, &error(ErrorKind::BadFrame)));
    world.input(Input::Received { link, frame });
    assert!(!world.core.is_connected());
}

#[test]
fn a_close_says_goodbye_and_dials_no_more() {
    let mut world = World::connected();
    world.with(|core, now| core.close(now));
    assert!(world.next_sent(Op::Close).is_some());
    assert_eq!(world.closed.len(), 1);
    assert_eq!(world.core.next_deadline(), None);
    let refused = world.with(|core, now| core.call(now, &proto::Ping {}, None, Duration::ZERO, Resend::Safe));
    assert_eq!(refused, Err(ClientError::Closed));
}

/// A core that has these credentials, and greeted the broker.
fn with_credentials() -> (World, LinkId) {
    let mut world = World::new(&["a:1"]);
    let credentials = Credentials::Password { user: "ann".into(), password: "correct horse".into() };
    let config = ClientConfig { credentials: Some(credentials), ..ClientConfig::with_seeds(["a:1"]).unwrap() };
    world.core = Core::new(&config, world.now, 7).unwrap();
    world.advance(0);
    let (link, _) = world.dials.remove(0);
    world.input(Input::Connected { link });
    let hello = world.next_sent(Op::Hello).unwrap();
    world.answer(link, hello.request_id, &proto::HelloOk::default());
    (world, link)
}

#[test]
fn a_client_with_credentials_says_who_it_is_before_anything_else_at_every_connect() {
    let (mut world, link) = with_credentials();
    let call = world.with(|core, now| {
        let asked = proto::ListTopics::default();
        core.call(now, &asked, None, Duration::from_secs(30), Resend::Safe).unwrap()
    });
    let auth = world.next_sent(Op::Auth).unwrap();
    assert!(world.sent.is_empty() && world.connected.is_none());
    world.push(link, &proto::Ping {}, Vec::new());
    world.answer(link, auth.request_id, &proto::AuthOk {});
    assert_eq!(world.connected, Some(Ok(())));
    let list = world.next_sent(Op::ListTopics).unwrap();
    world.answer(link, list.request_id, &proto::ListTopicsOk::default());
    assert!(world.calls[&call].is_ok());
    world.disconnect();
    greeted_again(&mut world);
    assert!(world.next_sent(Op::Auth).is_some());
}

/// The next connection, up to the answer to Hello.
fn greeted_again(world: &mut World) -> LinkId {
    while world.dials.is_empty() {
        world.advance_to_deadline();
    }
    let (link, _) = world.dials.remove(0);
    world.input(Input::Connected { link });
    let hello = world.next_sent(Op::Hello).unwrap();
    world.answer(link, hello.request_id, &proto::HelloOk::default());
    link
}

#[test]
fn wrong_credentials_are_told_as_what_they_are_however_late() {
    let (mut world, link) = with_credentials();
    let auth = world.next_sent(Op::Auth).unwrap();
    world.advance(4_000);
    assert_eq!(world.connected, None, "to check a password takes its time");
    world.refuse(link, &auth, &error(ErrorKind::Unauthenticated));
    assert_eq!(world.connected, Some(Err(ClientError::Refused(error(ErrorKind::Unauthenticated)))));
    assert_eq!(world.closed, [link]);
}

#[test]
fn credentials_that_are_withdrawn_are_told_to_who_waits_for_the_broker() {
    let (mut world, link) = with_credentials();
    let auth = world.next_sent(Op::Auth).unwrap();
    world.answer(link, auth.request_id, &proto::AuthOk {});
    world.disconnect();
    let call = world.with(|core, now| {
        let asked = proto::ListTopics::default();
        core.call(now, &asked, None, Duration::from_secs(30), Resend::Safe).unwrap()
    });
    let link = greeted_again(&mut world);
    let auth = world.next_sent(Op::Auth).unwrap();
    world.refuse(link, &auth, &error(ErrorKind::Unauthenticated));
    assert_eq!(world.calls[&call], Err(ClientError::Refused(error(ErrorKind::Unauthenticated))));
}

#[test]
fn credentials_print_no_secret() {
    let key = Credentials::ApiKey("s3cret".into());
    let password = Credentials::Password { user: "ann".into(), password: "s3cret".into() };
    assert_eq!(format!("{key:?} {password:?}"), "ApiKey Password(ann)");
}
