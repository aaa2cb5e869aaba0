//! One SIGINT or SIGTERM ends `produce` and `consume` in every phase.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use rustix::fs::{CWD, FileType, Mode, OFlags, fcntl_setfl, mknodat};
use rustix::process::{Pid, Signal, kill_process};

use super::{Fixture, assert_contains};
use crate::support::{Running, Scratch, wait_until, wait_until_full};

const SIGNALS: [(Signal, &str); 2] = [(Signal::INT, "SIGINT"), (Signal::TERM, "SIGTERM")];

fn spawn(command: &mut Command) -> Running {
    Running(command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
}

/// Sends one signal and returns the exit code and standard error.
fn interrupt(process: &mut Running, signal: Signal) -> (Option<i32>, String) {
    kill_process(Pid::from_child(&process.0), signal).unwrap();
    wait_until("the command exits", || process.0.try_wait().unwrap().is_some());
    let error = process.0.stderr.take().map(|pipe| io::read_to_string(pipe).unwrap());
    (process.0.wait().unwrap().code(), error.unwrap_or_default())
}

/// Starts a producer and waits for its first acknowledgement. Its input stays open.
fn producer(fixture: &Fixture, stdout: impl Into<Stdio>) -> Running {
    let acks = fixture.scratch.file("acks");
    fs::write(&acks, "").unwrap();
    let mut process = spawn(fixture.command("produce t --acks acks --timeout 3600 --json").stdout(stdout));
    // Shorter than a BOM, which must not delay it.
    process.0.stdin.as_mut().unwrap().write_all(b"1\n").unwrap();
    wait_until("the line is acknowledged", || fs::metadata(&acks).unwrap().len() > 0);
    process
}

fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    (reader, writer)
}

#[test]
fn a_signal_ends_a_command_that_is_connecting() {
    let scratch = Scratch::new();
    for (command, (signal, name)) in ["produce", "consume"].into_iter().flat_map(|c| SIGNALS.map(|s| (c, s))) {
        let silent = TcpListener::bind((scratch.host.as_str(), 0)).unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut process = spawn(&mut scratch.command(&[command, "t", "--server", &address]));
        let _connection = silent.accept().unwrap();
        let (code, error) = interrupt(&mut process, signal);
        assert_eq!(code, Some(1), "{error}");
        assert_contains(&error, &format!("interrupted by {name}: no records were"));
    }
}

#[test]
fn a_signal_ends_a_producer_that_waits_to_open_a_fifo() {
    let scratch = Scratch::new();
    mknodat(CWD, scratch.file("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let mut process = spawn(&mut scratch.command(&["produce", "t", "--file", "fifo", "--acks", "acks"]));
    wait_until("the command has started", || scratch.file("acks").exists());
    assert_contains(&interrupt(&mut process, Signal::TERM).1, "SIGTERM: no records were sent");
}

#[test]
fn a_producer_closes_its_session_on_success_on_failure_and_on_a_signal() {
    let fixture = Fixture::new(1);
    let closed = |count: f64| {
        wait_until("the session is closed", || fixture.broker.metric_sum("lockgate_sessions_closed_total") == count);
        assert_eq!(fixture.broker.metric(r#"lockgate_sessions_closed_total{reason="closed"}"#), count);
    };
    closed(1.0);
    fixture.pipe("produce t", "a\n");
    closed(2.0);
    fixture.stderr("produce t -K :", "a:1\nno key\n", 1);
    closed(3.0);
    for ((signal, name), count) in SIGNALS.into_iter().zip([4.0, 5.0]) {
        let (code, error) = interrupt(&mut producer(&fixture, Stdio::null()), signal);
        assert_eq!(code, Some(1), "{error}");
        assert_contains(&error, name);
        closed(count);
    }
}

#[test]
fn a_signal_ends_a_producer_that_waits_for_acknowledgements() {
    for (signal, name) in SIGNALS {
        let fixture = Fixture::new(1);
        let mut process = producer(&fixture, Stdio::piped());
        fixture.broker.signal(Signal::STOP);
        // This exceeds the pipe and the read-ahead, so the write returns only after some lines were sent.
        let lines = ("x".repeat(999) + "\n").repeat(1_000);
        process.0.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
        if signal == Signal::TERM {
            drop(process.0.stdin.take());
        }
        let (code, error) = interrupt(&mut process, signal);
        assert_eq!(code, Some(3), "{error}");
        assert_contains(&error, &format!("interrupted by {name}: line 2 was not acknowledged"));
        let report: serde_json::Value = serde_json::from_reader(process.0.stdout.take().unwrap()).unwrap();
        assert_eq!(report["lines"]["unknown"][0][0], 2, "{report}");
    }
}

#[test]
fn a_signal_ends_a_producer_whose_output_is_blocked() {
    let fixture = Fixture::new(1);
    let (_reader, writer) = full_pipe();
    let (code, error) = interrupt(&mut producer(&fixture, writer), Signal::TERM);
    assert_eq!(code, Some(3), "{error}");
    assert_contains(&error, "the report is incomplete");
}

#[test]
fn a_signal_ends_a_consumer_whose_output_is_blocked_without_committing_unprinted_records() {
    let fixture = Fixture::new(1);
    fixture.pipe("produce t", "x".repeat(500_000));
    for (signal, _) in SIGNALS {
        let (_reader, writer) = io::pipe().unwrap();
        let mut command = fixture.command("consume t --from cursor:c --follow");
        command.stdout(writer.try_clone().unwrap()).stderr(writer.try_clone().unwrap());
        let mut process = Running(command.spawn().unwrap());
        wait_until_full(writer);
        assert_eq!(interrupt(&mut process, signal).0, Some(1));
        assert!(fixture.json("cursor get t c --json")["partitions"][0]["offset"].is_null());
    }
}

#[test]
fn a_signal_ends_a_consumer_whose_commit_gets_no_response() {
    let fixture = Fixture::new(1);
    fixture.pipe("produce t", "x".repeat(500_000));
    let mut process = spawn(fixture.command("consume t --from cursor:c --follow").stdout(Stdio::piped()));
    let mut stdout = process.0.stdout.take().unwrap();
    // The cursor cannot be committed until the rest of the record is read.
    stdout.read_exact(&mut [0]).unwrap();
    fixture.broker.signal(Signal::STOP);
    stdout.read_exact(&mut vec![0; 500_000]).unwrap();
    let (code, error) = interrupt(&mut process, Signal::TERM);
    assert_eq!(code, Some(3), "{error}");
    assert_contains(&error, "SIGTERM: the cursor may be behind");
}
