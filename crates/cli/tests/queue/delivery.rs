//! `queue put` and `queue take`.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{Fixture, numbers};
use crate::support::bound_arg;

#[test]
fn take_prints_each_message_once_and_leaves_the_rest_without_failures() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", &numbers(1_000));
    assert_eq!(fixture.run("queue take q --max 3 --wait 60"), numbers(3));
    assert_eq!(["ready", "leased", "acked"].map(|name| fixture.count("q", name)), [997, 0, 3]);
    // More than the prefetch, so that further messages are leased and have to be returned.
    assert_eq!(fixture.run("queue take q --max 300 --wait 60").lines().count(), 300);
    let rest = fixture.json("queue take q --max 697 --wait 60");
    assert!(rest.iter().map(|message| message["offset"].as_u64().unwrap()).eq(303..1_000));
    assert!(rest.iter().all(|message| message["attempt"] == 1));
    assert_eq!(fixture.run("queue take q --wait 0"), "");
}

#[test]
fn the_json_output_of_take_is_input_for_put() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q --key k --header a=b", "v\n");
    fixture.pipe("queue put dead --format json", &fixture.run("queue take q --max 1 --wait 60 --json"));
    assert_eq!(fixture.run("queue peek dead --format %k:%v:%h"), "k:v:a=b");
}

#[test]
fn a_delay_survives_a_crash_and_never_ends_early() {
    let mut fixture = Fixture::new("");
    let published = Instant::now();
    fixture.pipe("queue put q --delay 3s", "soon\n");
    fixture.pipe("queue put q --delay 1h", "late\n");
    fixture.broker.kill();
    fixture.broker = fixture.broker.start_again(&fixture.scratch);
    assert_eq!(fixture.run("queue take q --max 1 --wait 60"), "soon\n");
    assert!(published.elapsed() >= Duration::from_secs(3));
    assert_eq!(fixture.run("queue take q --wait 0"), "");
    assert_eq!(fixture.json("queue peek q")[0]["state"], "delayed");
}

#[test]
fn an_expired_message_is_dead_lettered_without_a_worker() {
    let fixture = Fixture::new("--set dead_letter=dead");
    fixture.pipe("queue put q --ttl 100ms", "stale\n");
    fixture.pipe("queue put q --ttl 1h", "fresh\n");
    let letter = fixture.run("queue take dead --max 1 --wait 60 --format %v,%h");
    assert!(letter.starts_with("stale,") && letter.contains("lockgate-dead-reason=expired"), "{letter}");
    assert_eq!(fixture.run("queue take q --max 1 --wait 60"), "fresh\n");
}

#[test]
fn retries_count_attempts_until_the_message_is_dead() {
    let fixture = Fixture::new("--set dead_letter=dead --set max_attempts=3 --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "poison\n");
    let taken = fixture.json("queue take q --max 3 --wait 60 --settle retry");
    let attempts: Vec<_> = taken.iter().map(|message| json!([message["attempt"], message["redelivered"]])).collect();
    assert_eq!(attempts, [json!([1, false]), json!([2, true]), json!([3, true])]);
    let letter = fixture.run("queue take dead --max 1 --wait 60 --format %h");
    assert!(letter.contains("reason=max_attempts") && letter.contains("attempts=3"), "{letter}");
}

#[test]
fn a_full_queue_rejects_messages_until_workers_make_room() {
    let fixture = Fixture::new("--set max_messages=10");
    fixture.pipe("queue put q", &numbers(10));
    let rejected = fixture.output(&format!("queue put q --timeout {}", bound_arg(4)), "extra\n");
    assert_eq!(rejected.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("max_messages"), "{rejected:?}");
    // Far more than fits at once, so the producer has to cap its batches.
    let _worker = fixture.work("--concurrency 4", "true");
    fixture.pipe(&format!("queue put q --timeout {}", bound_arg(120)), &numbers(40));
    fixture.wait_for("q", "acked", 50);
}

#[test]
fn a_queue_that_drops_the_oldest_keeps_the_newest() {
    let fixture = Fixture::new("--set max_messages=2 --set overflow=drop_oldest");
    for value in ["a", "b", "c", "d"] {
        fixture.pipe("queue put q", value);
    }
    fixture.wait_for("q", "dropped", 2);
    assert_eq!(fixture.run("queue peek q"), "c\nd\n");
}

#[test]
fn bad_options_are_rejected_with_a_remedy_and_change_nothing() {
    let fixture = Fixture::new("");
    fixture.run("topic create stream");
    let cases = [
        ("queue put q --delay soon", 2, "such as 500ms"),
        ("queue put q --delay 366d", 2, "expected a duration"),
        ("queue put q --delay 1m --ttl 1m", 2, "raise --ttl"),
        ("queue put q --header lockgate-delay-ms=soon", 1, "expected milliseconds"),
        ("queue put stream --delay 1s", 2, "require a queue"),
        ("queue take q --max 0", 2, "--max"),
        ("queue take q --settle later", 2, "ack, retry, fail"),
        ("queue take q --group a/b", 2, "work group name"),
        ("queue take missing", 1, "missing"),
        ("queue work q", 2, "COMMAND"),
        ("queue work q --concurrency 0 -- true", 2, "--concurrency"),
        ("queue stats q --group missing", 1, "missing"),
        ("queue pause q --group missing", 1, "missing"),
        ("queue group set q default lease_ms=never", 1, "lease_ms"),
        ("queue group create q other --set colour=red", 1, "colour"),
    ];
    for (line, code, message) in cases {
        fixture.fails(line, code, message);
    }
    assert_eq!(fixture.run("consume q"), "");
    let groups = &fixture.json("queue group list q")[0]["groups"];
    assert_eq!((groups.as_array().unwrap().len(), &groups[0]["overridden"]), (1, &json!([])));
}
