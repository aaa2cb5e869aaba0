//! Work groups, pausing, peeking, purging and redriving.

use serde_json::json;

use super::{Fixture, exit_code, numbers};

#[test]
fn each_work_group_gets_every_message_of_a_queue_or_a_stream() {
    let fixture = Fixture::new("");
    fixture.run("topic create stream");
    fixture.run("queue group create q audit --set lease_ms=5s");
    for topic in ["q", "stream"] {
        fixture.pipe(&format!("queue put {topic}"), &numbers(3));
        for group in ["default", "audit"] {
            assert_eq!(fixture.run(&format!("queue take {topic} --group {group} --max 3 --wait 60")), numbers(3));
        }
    }
    fixture.run("queue group set q audit lease_ms= max_attempts=2");
    let table = fixture.run("queue group list q");
    assert!(table.lines().any(|row| row.split_whitespace().eq(["audit", "active", "max_attempts=2"])), "{table}");
}

#[test]
fn deleting_a_group_ends_its_workers() {
    let fixture = Fixture::new("");
    let mut worker = fixture.work("", "true");
    fixture.wait_for("q", "workers", 1);
    assert_eq!(fixture.json("queue group delete q default")[0]["deleted"], true);
    assert_eq!(exit_code(&mut worker), Some(1));
    assert_eq!(fixture.json("queue group delete q default --if-exists")[0]["deleted"], false);
}

#[test]
fn a_paused_group_delivers_nothing_until_it_is_resumed() {
    let fixture = Fixture::new("");
    fixture.run("queue pause q");
    fixture.pipe("queue put q", "job\n");
    assert_eq!(fixture.run("queue take q --wait 300ms"), "");
    let _worker = fixture.work("", "true");
    fixture.wait_for("q", "workers", 1);
    let stats = &fixture.json("queue stats q")[0]["groups"][0];
    assert_eq!(json!([stats["paused"], stats["ready"]]), json!([true, 1]));
    fixture.run("queue resume q");
    fixture.wait_for("q", "acked", 1);
}

#[test]
fn peek_leases_nothing_and_purge_empties_one_group() {
    let fixture = Fixture::new("--partitions 2");
    fixture.run("queue group create q audit");
    for partition in 0..2 {
        fixture.pipe(&format!("queue put q --partition {partition}"), &numbers(1_500));
    }
    assert_eq!(fixture.run("queue peek q"), numbers(100));
    assert_eq!(fixture.run("queue peek q --max 9999"), numbers(1_500).repeat(2));
    assert_eq!(fixture.json("queue purge q")[0]["purged"], 3_000);
    assert_eq!(fixture.run("queue peek q"), "");
    assert_eq!(fixture.run("queue peek q --group audit --max 2"), numbers(2));
}

#[test]
fn redrive_returns_dead_letters_to_their_group_given_either_topic() {
    let fixture = Fixture::new("--set dead_letter=dead");
    fixture.run("queue create other --set dead_letter=dead");
    fixture.run("queue group create q audit");
    fixture.pipe("queue put q --header kind=mail", &numbers(2_500));
    fixture.pipe("queue put q --header kind=sms --key k", "sms\n");
    fixture.pipe("queue put other", "foreign\n");
    fixture.pipe("queue put dead", "not a dead letter\n");
    fixture.run("queue take q --group audit --max 2501 --wait 60");
    fixture.run("queue take q --max 2501 --wait 60 --settle fail");
    fixture.run("queue take other --max 1 --wait 60 --settle fail");
    fixture.wait_for("dead", "ready", 2_503);

    let redrive = |options: &str| {
        let report = &fixture.json(&format!("queue redrive {options}"))[0];
        ["redriven", "skipped"].map(|name| report[name].as_u64().unwrap())
    };
    assert_eq!(redrive("q --filter kind=s*"), [1, 0]);
    let message = fixture.run("queue take q --max 1 --wait 60 --format %k,%v,%h");
    assert!(message.starts_with("k,sms,kind=sms,lockgate-group=default,lockgate-dedup-id="), "{message}");
    assert_eq!(redrive("q --group audit"), [0, 0]);
    assert_eq!(redrive("q --max 10"), [10, 0]);
    assert_eq!(redrive("q"), [2_490, 0]);
    assert_eq!(redrive("dead"), [1, 1]);

    assert_eq!(fixture.run("queue take q --max 2500 --wait 60"), numbers(2_500));
    assert_eq!(fixture.run("queue take q --group audit --wait 300ms"), "");
    assert_eq!(fixture.run("queue peek other"), "foreign\n");
    assert_eq!(fixture.run("queue peek dead"), "not a dead letter\n");
}

#[test]
fn a_dead_letter_whose_group_is_gone_is_not_redriven() {
    let fixture = Fixture::new("--set dead_letter=dead");
    fixture.pipe("queue put q", "job\n");
    fixture.run("queue take q --group temporary --max 1 --wait 60 --settle fail");
    fixture.wait_for("dead", "ready", 1);
    fixture.run("queue group delete q temporary");
    assert_eq!(fixture.json("queue redrive dead")[0]["skipped"], 1);
    assert_eq!(fixture.run("queue peek dead"), "job\n");
}

#[test]
fn chosen_dead_letters_are_redriven_without_their_error_text() {
    let fixture = Fixture::new("--set dead_letter=dead");
    fixture.pipe("queue put q", &numbers(4));
    fixture.fails("queue take q --error broken", 2, "--error requires --settle");
    fixture.run("queue take q --max 4 --wait 60 --settle fail --error broken");
    assert_eq!(fixture.dead_headers(4, "lockgate-dead-error"), ["broken"; 4]);
    let report = &fixture.json("queue redrive q --partition 0 --offset 1,3 --offset 9")[0];
    assert_eq!(json!([report["redriven"], report["skipped"]]), json!([2, 1]));
    assert_eq!([fixture.run("queue peek q"), fixture.run("queue peek dead")], ["1\n3\n", "0\n2\n"]);
    assert!(!fixture.run("queue peek q --json").contains("broken"));
    fixture.run("queue create other");
    fixture.run("queue group create q audit --set dead_letter=other");
    fixture.fails("queue redrive q --partition 0 --offset 0", 2, "ambiguous");
}

#[test]
fn stats_say_why_a_key_waits_and_cancelling_its_scheduled_job_frees_it() {
    let fixture = Fixture::new("--set ordering=key");
    let stats = || fixture.json("queue stats q")[0]["groups"][0].clone();
    fixture.pipe("queue put q --key k --delay 1d", "tomorrow\n");
    fixture.pipe("queue put q --key k", "next\n");
    fixture.wait_for("q", "blocked", 1);
    let (json, text) = (stats(), fixture.run("queue stats q"));
    assert!(json["oldest_age_ms"].is_u64() && json["next_due_ms"].as_u64() > Some(80_000_000), "{json}");
    for reason in ["a delay", "the same key"] {
        assert!(text.contains(reason) && json["waiting"].to_string().contains(reason), "{text} {json}");
    }
    let cancel = "queue cancel q --partition 0 --offset 0";
    assert_eq!(fixture.json(cancel)[0]["cancelled"], true);
    fixture.fails(cancel, 1, "no unsettled message");
    assert_eq!(fixture.json(&format!("{cancel} --if-exists"))[0]["cancelled"], false);
    assert_eq!(fixture.run("queue take q --max 1 --wait 60"), "next\n");
    assert_eq!(json!([stats()["oldest_age_ms"], stats()["waiting"]]), json!([null, []]));
}
