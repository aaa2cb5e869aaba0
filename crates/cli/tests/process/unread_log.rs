//! Standard error that nobody reads: clients are served all the same.

use std::fs::File;
use std::io::Read;
use std::process::Command;

use rustix::process::Signal;

use crate::support::raw::Raw;
use crate::support::{Scratch, begin_under, bound_arg, wait_until};

/// Makes standard error a pipe of which the broker itself is the only reader.
const UNREAD: &[&str] = &["sh", "-c", "exec \"$@\" 2<>unread", "sh"];
/// The same, and the pipe is full.
const FULL: &[&str] = &["sh", "-c", "exec 2<>unread; timeout 1 cat /dev/zero >&2; exec \"$@\"", "sh"];
/// Connections that are closed with a line each: more than a pipe takes.
const CLOSED: usize = 1_000;

#[test]
fn a_broker_whose_log_nobody_reads_serves_on_and_whoever_comes_late_gets_every_line() {
    let scratch = Scratch::new();
    assert!(Command::new("mkfifo").arg(scratch.file("unread")).status().unwrap().success());
    let mut broker = begin_under(&scratch, UNREAD, &[("LOCKGATE_SHARDS_COUNT", "1")]).wait_ready();
    for _ in 0..CLOSED {
        let mut stranger = Raw::connect(&broker.client);
        stranger.send(&[0xff; 8]);
        stranger.closed_with();
    }
    scratch.run(&broker, &["topic", "create", "t"]);

    // Before the end: what is left in a pipe goes with the last one that has it open.
    let mut unread = File::open(scratch.file("unread")).unwrap();
    broker.signal(Signal::TERM);
    let mut log = String::new();
    unread.read_to_string(&mut log).unwrap();
    wait_until("the broker ends", || broker.ended().is_some());
    assert_eq!(broker.ended().unwrap().code(), Some(0), "{log}");
    assert_eq!(log.lines().filter(|line| line.contains("connection from ")).count(), CLOSED);
    assert!(log.lines().last().unwrap().contains("stopped took_ms="), "{log}");
}

#[test]
fn a_broker_that_cannot_start_ends_although_nobody_reads_why() {
    let scratch = Scratch::new();
    assert!(Command::new("mkfifo").arg(scratch.file("unread")).status().unwrap().success());
    std::fs::write(scratch.file("data"), "not a directory").unwrap();
    let timeout = bound_arg(60);
    let launcher = [["timeout", "-s", "KILL", timeout.as_str()].as_slice(), FULL].concat();
    let Err((status, _)) = begin_under(&scratch, &launcher, &[]).outcome() else { panic!("it started") };
    assert_eq!(status.code(), Some(1));
}
