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
    assert_eq!(
        fixture.run("queue take q --max 1 --wait 60 --format %k,%v,%h"),
        "k,sms,kind=sms,lockgate-group=default"
    );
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
