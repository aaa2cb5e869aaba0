//! `queue work`.

use std::collections::BTreeSet;

use rustix::process::{Pid, Signal};
use serde_json::json;

use super::{BLOCKING, Fixture, exit_code, numbers};
use crate::support::{Running, signals, wait_until};

fn signal(process: &Running, signal: Signal) {
    signals::send(Pid::from_child(&process.0), signal);
}

#[test]
fn workers_share_a_queue_and_run_each_message_once() {
    let fixture = Fixture::new("");
    let _workers = [fixture.work("--concurrency 2", BLOCKING), fixture.work("--concurrency 3", BLOCKING)];
    fixture.pipe("queue put q", &numbers(60));
    fixture.wait_for_starts(5);
    assert_eq!(fixture.count("q", "leased"), 5);
    fixture.release();
    fixture.wait_for("q", "acked", 60);
    let started = fixture.lines("started");
    assert_eq!((started.len(), BTreeSet::from_iter(&started).len()), (60, 60));
}

#[test]
fn the_command_gets_the_value_and_its_metadata_and_a_failure_is_retried() {
    let fixture = Fixture::new("--set retry_backoff_ms=0");
    fixture.pipe("queue put q --key k --header trace-id=7", "job\n");
    let variables = "$LOCKGATE_TOPIC $LOCKGATE_GROUP $LOCKGATE_PARTITION $LOCKGATE_OFFSET $LOCKGATE_KEY \
                     $LOCKGATE_HEADER_TRACE_ID $LOCKGATE_ATTEMPT $LOCKGATE_REDELIVERED";
    let script = format!("echo $(cat) {variables} >> seen; [ $LOCKGATE_ATTEMPT = 2 ]");
    assert_eq!(exit_code(&mut fixture.work("--max 2", &script)), Some(0));
    assert_eq!(fixture.lines("seen"), ["job q default 0 0 k 7 1 false", "job q default 0 0 k 7 2 true"]);
    assert_eq!(fixture.count("q", "acked"), 1);
}

#[test]
fn a_key_that_cannot_be_an_environment_variable_does_not_stop_the_worker() {
    let fixture = Fixture::new("");
    let lines = ["\0".to_owned(), "k".repeat(300_000)].map(|key| json!({ "key": key }).to_string());
    fixture.pipe("queue put q --format json", &lines.join("\n"));
    assert_eq!(exit_code(&mut fixture.work("--max 2", "[ -z \"$LOCKGATE_KEY\" ]")), Some(0));
    assert_eq!(fixture.count("q", "acked"), 2);
}

#[test]
fn messages_of_one_key_run_one_at_a_time_and_in_order_despite_retries() {
    let fixture = Fixture::new("--set ordering=key --set retry_backoff_ms=0");
    let input: String = (0..20).flat_map(|number| (0..6).map(move |key| format!("{key}:{number}\n"))).collect();
    fixture.pipe("queue put q --key-separator :", &input);
    let script = "mkdir lock$LOCKGATE_KEY || echo $LOCKGATE_KEY >> overlaps; number=$(cat); code=1
        if [ $number != 7 ] || [ $LOCKGATE_ATTEMPT = 2 ]; then echo $number >> key$LOCKGATE_KEY; code=0; fi
        rmdir lock$LOCKGATE_KEY; exit $code";
    let _workers = [(); 3].map(|()| fixture.work("--concurrency 4 --quiet", script));
    fixture.wait_for("q", "acked", 120);
    assert_eq!(fixture.lines("overlaps"), [""; 0]);
    for key in 0..6 {
        assert_eq!(fixture.lines(&format!("key{key}")), Vec::from_iter(numbers(20).lines()));
    }
}

#[test]
fn a_command_may_run_longer_than_the_lease() {
    let fixture = Fixture::new("--set lease_ms=2s");
    fixture.pipe("queue put q", "job\n");
    assert_eq!(exit_code(&mut fixture.work("--max 1", "sleep 5")), Some(0));
    assert_eq!(fixture.count("q", "acked"), 1);
}

#[test]
fn a_command_that_overruns_its_timeout_is_killed_and_counts_as_a_failure() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", "job\n");
    assert_eq!(exit_code(&mut fixture.work("--max 1 --timeout 200ms", BLOCKING)), Some(0));
    assert_eq!(fixture.json("queue peek q")[0]["failures"], 1);
}

#[test]
fn a_command_that_cannot_start_ends_the_worker_and_costs_no_attempt() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", "job\n");
    fixture.fails("queue work q -- ./missing", 1, "cannot run `./missing`");
    assert_eq!(fixture.json("queue take q --max 1 --wait 60")[0]["attempt"], 1);
}

#[test]
fn a_signal_lets_running_commands_finish_and_starts_no_more() {
    let fixture = Fixture::new("--partitions 2");
    for partition in 0..2 {
        fixture.pipe(&format!("queue put q --partition {partition}"), &numbers(2));
    }
    let mut worker = fixture.work("--prefetch 4", BLOCKING);
    fixture.wait_for_starts(1);
    fixture.wait_for("q", "leased", 4);
    signal(&worker, Signal::TERM);
    // The prefetched messages are returned at once.
    fixture.wait_for("q", "leased", 1);
    fixture.release();
    assert_eq!(exit_code(&mut worker), Some(0));
    assert_eq!(["acked", "ready"].map(|name| fixture.count("q", name)), [1, 3]);
    assert!(fixture.json("queue peek q").iter().all(|message| message["failures"] == 0));
}

#[test]
fn a_second_signal_kills_the_commands_and_requeues_their_messages() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", "job\n");
    let mut worker = fixture.work("", BLOCKING);
    fixture.wait_for_starts(1);
    signal(&worker, Signal::INT);
    signal(&worker, Signal::TERM);
    assert_eq!(exit_code(&mut worker), Some(1));
    assert_eq!(fixture.json("queue take q --max 1 --wait 60")[0]["attempt"], 1);
}

#[test]
fn the_message_of_a_killed_or_frozen_worker_goes_to_another_one() {
    // The long lease shows that a broken connection releases the message; the short one has to expire.
    for (fault, lease) in [(Signal::KILL, "1h"), (Signal::STOP, "1s")] {
        let fixture = Fixture::new(&format!("--set lease_ms={lease} --set retry_backoff_ms=0"));
        fixture.pipe("queue put q", "job\n");
        let worker = fixture.work("", BLOCKING);
        fixture.wait_for_starts(1);
        signal(&worker, fault);
        let message = &fixture.json("queue take q --max 1 --wait 60")[0];
        assert_eq!(json!([message["value"], message["attempt"], message["redelivered"]]), json!(["job", 2, true]));
    }
}

#[test]
fn a_message_that_crashes_its_worker_takes_no_prefetched_message_of_another_partition_along() {
    let fixture = Fixture::new("--partitions 3 --set max_attempts=2 --set lease_ms=1h");
    fixture.pipe("queue put q --partition 0", "poison\n");
    for crash in 1..=2 {
        let worker = fixture.work("--prefetch 3", BLOCKING);
        fixture.wait_for_starts(crash);
        if crash == 1 {
            (1..3).for_each(|partition| drop(fixture.pipe(&format!("queue put q --partition {partition}"), "other\n")));
        }
        fixture.wait_for("q", "leased", 3);
        signal(&worker, Signal::KILL);
        fixture.wait_for("q", "leased", 0);
    }
    // Only the message that was running at the second crash has reached its second failure.
    assert_eq!(["dropped", "ready"].map(|name| fixture.count("q", name)), [1, 2]);
}

#[test]
fn a_closed_output_ends_the_worker_and_costs_no_attempt() {
    let fixture = Fixture::new("--set max_attempts=1");
    fixture.pipe("queue put q", &numbers(5));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = fixture.scratch.lockgate(&fixture.broker, &["queue", "work", "q", "--wait", "60", "--", "cat"]);
    assert_eq!(command.stdout(writer).status().unwrap().code(), Some(0));
    fixture.wait_for("q", "ready", 5);
}

#[test]
fn a_fail_code_skips_the_retries_and_dead_letters_have_the_end_of_standard_error() {
    let fixture = Fixture::new("--set dead_letter=dead --set max_attempts=2 --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "3\n65\n");
    let script = r"seq 30000 >&2; printf '\377 attempt %s\n' $LOCKGATE_ATTEMPT >&2; exit $(cat)";
    let output =
        fixture.command("queue work q --max 3 --fail-code 64,65 --json -- sh -c").arg(script).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json!([report["retried"], report["rejected"]]), json!([2, 1]));
    let passed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(passed.lines().filter(|line| line.parse::<u32>().is_ok()).count(), 90_000);
    assert_eq!(fixture.dead_headers(2, "lockgate-dead-reason"), ["max_attempts", "rejected"]);
    let errors = fixture.dead_headers(2, "lockgate-dead-error");
    for (error, code, attempt) in [(&errors[0], 3, 2), (&errors[1], 65, 1)] {
        assert!(error.starts_with(&format!("the command failed with exit status: {code}\n")), "{error}");
        assert!(error.ends_with(&format!("30000\n\u{fffd} attempt {attempt}")), "{error}");
    }
}

#[test]
fn a_background_process_that_keeps_standard_error_open_does_not_delay_the_ack() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", "job\n");
    assert_eq!(exit_code(&mut fixture.work("--max 1", &format!("({BLOCKING}) &"))), Some(0));
    fixture.wait_for_starts(1);
    assert_eq!(fixture.count("q", "acked"), 1);
}

#[test]
fn a_command_is_killed_when_its_lease_is_cancelled_or_cannot_be_renewed() {
    for is_cancelled in [true, false] {
        let mut fixture = Fixture::new("--set lease_ms=2s");
        fixture.pipe("queue put q", "job\n");
        let _worker = fixture.work("", &format!("echo /proc/$$ >> process; {BLOCKING}"));
        fixture.wait_for_starts(1);
        if is_cancelled {
            fixture.run("queue cancel q --partition 0 --offset 0");
        } else {
            fixture.broker.kill();
        }
        wait_until("the command is killed", || !std::path::Path::new(&fixture.lines("process")[0]).exists());
    }
}

#[test]
fn the_fencing_number_grows_with_every_delivery_of_a_key() {
    let fixture = Fixture::new("--set ordering=key --set retry_backoff_ms=0");
    fixture.pipe("queue put q --key k", &numbers(2));
    let script = "echo $LOCKGATE_FENCING >> seen; [ $LOCKGATE_ATTEMPT = 2 ]";
    assert_eq!(exit_code(&mut fixture.work("--max 2", script)), Some(0));
    let taken = &fixture.json("queue take q --max 1 --wait 60")[0];
    let seen: Vec<u64> = fixture.lines("seen").iter().map(|line| line.parse().unwrap()).collect();
    assert!(seen[0] < seen[1] && seen[1] < taken["fencing"].as_u64().unwrap(), "{seen:?} {taken}");
    fixture.pipe("queue put q --format json", &taken.to_string());
}
