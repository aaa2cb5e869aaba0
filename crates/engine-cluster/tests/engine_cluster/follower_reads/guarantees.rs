//! A follower that lags shows nothing that its leader would not.

use lockgate_engine::Input;

use super::*;

fn purge(s: &mut Stream, before: u64) {
    s.at_leader(&proto::Purge { topic_id: s.topic, partition: 0, before: Some(before) }, Bytes::new());
}

#[test]
fn a_lagging_follower_reports_no_false_end() {
    for mut s in Stream::both() {
        s.publish("first");
        s.fetch(0).unwrap();
        s.starve_follower();
        s.publish("second");
        let (bounds, values) = s.fetch(0).unwrap();
        assert_eq!((bounds.high_watermark, values), (2, vec!["first".to_owned()]));
        assert_handed_back(s.fetch(1));
        assert_eq!(s.fetch(1).unwrap().1, ["second"]);
    }
}

#[test]
fn an_offset_beyond_a_lagging_follower_is_not_out_of_range() {
    let mut s = Stream::on_gateway();
    s.starve_follower();
    ["first", "second"].into_iter().for_each(|value| s.publish(value));
    let poll = s.send_fetch(2, 0);
    assert_handed_back(s.subscribe(1, At::Latest(true), 1));
    assert_handed_back(s.fetched(poll));
    assert_eq!(s.subscribe(2, At::Latest(true), 1).unwrap().next_offset, 2);
}

#[test]
fn an_offset_beyond_the_leader_is_out_of_range() {
    let mut s = Stream::on_gateway();
    s.publish("first");
    let error = s.fetch(2).unwrap_err();
    assert_eq!((error.kind, error.details.high_watermark), (ErrorKind::OffsetOutOfRange, Some(1)));
    assert_eq!(s.metrics(s.follower).iter().map(|shard| shard.hand_backs).sum::<u64>(), 0);
}

#[test]
fn a_purged_record_never_returns() {
    for mut s in Stream::both() {
        ["purged", "kept"].into_iter().for_each(|value| s.publish(value));
        s.subscribe(1, At::Offset(0), 0).unwrap();
        s.starve_follower();
        purge(&mut s, 1);
        s.brokers.cluster.node(s.reader.node).credit(s.reader.connection, 1, 1 << 20);
        assert_eq!(s.ended().1.kind, ErrorKind::OffsetOutOfRange);
        assert!(s.delivered().is_empty());
        let error = s.fetch(0).unwrap_err();
        assert_eq!((error.kind, error.details.earliest_offset), (ErrorKind::OffsetOutOfRange, Some(1)));
        let (bounds, values) = s.fetch(1).unwrap();
        assert_eq!((bounds.earliest_offset, values), (1, vec!["kept".to_owned()]));
        assert!(s.follower_read_bytes() > 0);
    }
}

#[test]
fn an_uncommitted_record_stays_hidden() {
    let mut s = Stream::on_gateway();
    s.subscribe(1, At::Offset(0), 1 << 20).unwrap();
    s.brokers.cluster.loses = Some((s.leader, |one| matches!(one.message, Message::Appended { .. })));
    let client = s.brokers.connect_to(s.leader);
    let id = s.brokers.send(&client, &publish(s.topic, 0), batch(&["late"]));
    assert!(s.fetch(0).unwrap().1.is_empty() && s.delivered().is_empty());
    s.brokers.cluster.loses = None;
    s.brokers.wait(&client, id).unwrap();
    assert_eq!(s.delivered(), ["late"]);
}

#[test]
fn a_follower_delivers_nothing_beyond_its_leaders_log() {
    let mut s = Stream::on_gateway();
    s.subscribe(1, At::Offset(0), 1 << 20).unwrap();
    let client = s.brokers.connect_to(s.leader);
    s.brokers.cluster.node(s.leader).hold_journal = true;
    let id = s.brokers.send(&client, &publish(s.topic, 0), batch(&["unwritten"]));
    s.brokers.advance(500);
    assert!(s.delivered().is_empty());
    s.brokers.cluster.node(s.leader).release();
    s.brokers.wait(&client, id).unwrap();
    assert_eq!(s.delivered(), ["unwritten"]);
}

#[test]
fn a_streaming_client_shares_confirmations_only_within_a_backlog() {
    let mut s = Stream::on_gateway();
    s.publish("first");
    let streams = Input::ClientStreams { connection: s.reader.connection, is_streaming: true };
    s.brokers.cluster.node(s.reader.node).input_of(s.reader.connection, streams);
    s.fetch(0).unwrap();
    let is_confirmed = |s: &mut Stream, offset| {
        let before = s.cross_zone_bytes(ZonePurpose::Consume);
        s.fetch(offset).unwrap();
        s.cross_zone_bytes(ZonePurpose::Consume) > before
    };
    assert!(!is_confirmed(&mut s, 0) && is_confirmed(&mut s, 1));
    s.brokers.advance(1_000);
    assert!(is_confirmed(&mut s, 0));
}

#[test]
fn a_streaming_client_does_not_wait_for_the_renewal_of_a_confirmation() {
    let mut s = Stream::on_gateway();
    s.publish("first");
    let streams = Input::ClientStreams { connection: s.reader.connection, is_streaming: true };
    s.brokers.cluster.node(s.reader.node).input_of(s.reader.connection, streams);
    s.brokers.cluster.slow_links = (vec![s.leader], 1);
    let mut waits = 0;
    for _ in 0..100 {
        let sent_ms = s.brokers.now_ms();
        s.fetch(0).unwrap();
        waits += u32::from(s.brokers.now_ms() > sent_ms);
        s.brokers.advance(2);
    }
    // The first fetch has no confirmation yet, and a regular check that finds no reader discards the last one.
    assert!((1..=2).contains(&waits), "{waits} fetches waited");
}

#[test]
fn a_subscription_starts_at_the_last_committed_cursor() {
    let mut s = Stream::on_gateway();
    ["first", "second"].into_iter().for_each(|value| s.publish(value));
    s.starve_follower();
    let commit = proto::CommitCursor { topic_id: s.topic, name: "c".into(), offset: 1, ..Default::default() };
    s.at_leader(&commit, Bytes::new());
    assert_handed_back(s.subscribe(1, At::Cursor("c".into()), 1));
    assert_eq!(s.subscribe(2, At::Cursor("c".into()), 1).unwrap().next_offset, 1);
}

#[test]
fn earlier_retention_on_a_follower_resets_no_reader() {
    let settings = [("retention_ms", "120s"), ("segment_ms", "1000")];
    let mut s = Stream::of(brokers(3, as_gateway), &settings, 0);
    for value in ["first", "second"] {
        s.publish(value);
        s.brokers.advance(5_000);
    }
    // A node that is further ahead uses the others' time.
    s.brokers.cluster.wrong_clock = Some((s.follower, 55_000));
    s.brokers.advance(90_000);
    assert_handed_back(s.fetch(0));
    assert_eq!(s.fetch(0).unwrap().1[0], "first");
    s.brokers.advance(3_000);
    assert_handed_back(s.subscribe(1, At::Earliest(true), 1));
    assert_eq!(s.subscribe(2, At::Earliest(true), 1).unwrap().next_offset, 0);
}

#[test]
fn a_revoked_key_ends_its_reads() {
    for mut s in Stream::both() {
        s.brokers.create_key("root", &["manage:cluster:*", "manage:topic:*/*/*", "publish:topic:*/*/*"]);
        let key = s.brokers.create_key("reader", &["subscribe:topic:*/*/*"]);
        let auth = proto::Auth { credential: Some(proto::auth::Credential::ApiKey(key)) };
        s.reader = s.brokers.connect_anonymously(s.reader.node);
        s.brokers.request(&s.reader, &auth, Bytes::new()).unwrap();
        s.subscribe(1, At::Offset(0), 1 << 20).unwrap();
        let poll = s.send_fetch(0, 30_000);
        let delete = proto::DeletePrincipal { kind: proto::PrincipalKind::ApiKey as i32, name: "reader".into() };
        s.brokers.manage::<_, proto::DeletePrincipalOk>(&delete).unwrap();
        s.publish("secret");
        assert_eq!(s.ended().0, proto::CloseReason::Unauthorized);
        assert!(s.delivered().is_empty() && !s.fetched(poll).is_ok_and(|(_, values)| !values.is_empty()));
    }
}
