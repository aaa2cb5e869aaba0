//! A stop that is cut short: by somebody who has no more patience with clients, or by -9.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use lockgate_engine_testkit::says::assert_says;
use lockgate_wire::proto;
use rustix::process::Signal;
use serde_json::Value;

use super::load::Load;
use super::publisher::{Publisher, encoded};
use crate::support::raw::Raw;
use crate::support::{Broker, JOURNAL_AHEAD, Scratch, bound, shown, wait_until};

const SETTINGS: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1")];

/// So many partitions with something to be written down that a drain can be met in its middle.
const PARTITIONS: usize = 100;

/// Whether the last start in this directory ended cleanly, as the next one will say.
fn ended_cleanly(scratch: &Scratch) -> bool {
    let output =
        scratch.command(&["storage", "verify", "--data-dir", "data", "--json"]).envs(SETTINGS.to_vec()).output();
    let output = output.unwrap();
    let found: serde_json::Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", shown(&output)));
    found["shards"][0]["ended_cleanly"].as_bool().unwrap()
}

/// What its last start said of the end of the one before.
fn said_of_the_last_end(broker: &Broker) -> bool {
    let log = broker.log();
    let (_, said) = log.rsplit_once("ended_cleanly=").unwrap_or_else(|| panic!("{log}"));
    said.starts_with("true")
}

#[test]
fn a_kill_in_the_middle_of_a_drain_loses_nothing_acknowledged_and_the_next_start_tells_of_it() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(SETTINGS);
    scratch.run(&broker, &["topic", "create", "t"]);
    scratch.run(&broker, &["topic", "create", "wide", "--partitions", &PARTITIONS.to_string()]);
    let everywhere: String = (0..PARTITIONS).map(|p| format!("{{\"value\":\"v{p}\",\"partition\":{p}}}\n")).collect();
    std::fs::write(scratch.file("everywhere"), everywhere).unwrap();
    let mut rounds = 0;
    let mut is_in_the_middle = false;
    let load = Load::begin(&scratch, &broker, 200, 8192);
    // A kill that comes when the end is written already is no kill in the middle.
    while !is_in_the_middle {
        rounds += 1;
        assert!(rounds <= 5, "every drain was over before it was met");
        scratch.run(&broker, &["produce", "wide", "--file", "everywhere", "--format", "json"]);
        let before = load.acknowledged();
        wait_until("lines are acknowledged", || load.acknowledged() > before + 500);
        broker.signal(Signal::TERM);
        wait_until("it drains", || broker.log().matches("shutting down gracefully").count() == rounds);
        broker.kill();
        is_in_the_middle = !ended_cleanly(&scratch);
        broker = broker.start_again(&scratch);
        assert_eq!(said_of_the_last_end(&broker), !is_in_the_middle, "{}", broker.log());
    }
    // Nothing is left of the drain: lines go on.
    assert_eq!(broker.get("/v1/system/ready").0, 200);
    load.end(&scratch, &broker);
    assert_eq!(scratch.run(&broker, &["consume", "wide"]).lines().count(), rounds * PARTITIONS);
    broker.signal(Signal::TERM);
    wait_until("the broker ends", || broker.ended().is_some_and(|status| status.code() == Some(0)));
    let broker = broker.start_again(&scratch);
    assert!(said_of_the_last_end(&broker), "{}", broker.log());
}

/// A reader of topic `t` that takes nothing of what is sent to it, and does not leave.
fn stuck_reader(publisher: &Publisher, broker: &Broker) -> Raw {
    let mut reader = Raw::hello(&broker.client);
    let subscribe = proto::Subscribe {
        subscription_id: 1,
        topic_id: publisher.topic_id,
        start: Some(proto::StartPosition { at: Some(proto::start_position::At::Offset(0)) }),
        credit_bytes: 1 << 40,
        ..proto::Subscribe::default()
    };
    let _: proto::SubscribeOk = reader.ask(&subscribe).unwrap();
    reader
}

#[test]
fn a_second_sigterm_ends_the_wait_for_a_client_that_takes_nothing_and_what_was_taken_is_written_down() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(SETTINGS);
    let mut publisher = Publisher::new(&scratch, &broker);
    let _stuck = stuck_reader(&publisher, &broker);
    publisher.publish_many(30, 900_000);
    wait_until("the reader's bytes wait", || broker.metric("lockgate_outgoing_bytes") > 1e6);
    let asked = Instant::now();
    broker.signal(Signal::TERM);
    wait_until("it drains", || broker.log().contains("a second signal stops waiting for clients"));
    // Long enough for everything but the clients.
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(broker.ended(), None, "it waits for its clients: {}", broker.log());
    broker.signal(Signal::TERM);
    let mut status = None;
    wait_until("the broker ends", || {
        status = broker.ended();
        status.is_some()
    });
    // Alone the clients would be waited for as long as the drain may take.
    assert!(asked.elapsed() < bound(4), "it took {:?}: {}", asked.elapsed(), broker.log());
    assert_eq!(status.unwrap().code(), Some(0), "{}", broker.log());
    assert!(broker.log().contains("SIGTERM again: closing all connections"), "{}", broker.log());
    let broker = broker.start_again(&scratch);
    assert!(said_of_the_last_end(&broker), "{}", broker.log());
    publisher.check(&scratch, &broker);
}

/// Long enough to be looked at.
const PRE_DRAIN: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1"), ("LOCKGATE_SHUTDOWN_PRE_DRAIN", "600s")];

#[test]
fn after_sigterm_a_broker_is_not_ready_and_serves_on_until_pre_drain_or_a_signal_ends() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(PRE_DRAIN);
    let mut publisher = Publisher::new(&scratch, &broker);
    broker.signal(Signal::TERM);
    wait_until("it is not ready", || broker.get("/v1/system/ready").0 == 503);
    assert_eq!(broker.get("/v1/system/ready").1, r#"{"impaired":[],"ready":false,"reasons":["draining"]}"#);
    assert_eq!((broker.get("/v1/system/live").0, broker.get("/v1/system/starting").0), (200, 200));
    assert_eq!(broker.metric("lockgate_ready"), 0.0);
    assert!(broker.metric("lockgate_drain_seconds") > 0.0);
    // Those that are there and those that still come.
    publisher.publish_many(3, 100);
    publisher = Publisher::again(&scratch, &broker, publisher.acknowledged);
    publisher.publish_many(3, 100);
    assert_eq!(broker.ended(), None);
    broker.signal(Signal::TERM);
    wait_until("the broker ends", || broker.ended().is_some());
    assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
    publisher.check(&scratch, &broker.start_again(&scratch));
}

#[test]
fn sigint_does_not_wait_for_whoever_sends_clients() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(PRE_DRAIN);
    broker.signal(Signal::INT);
    wait_until("the broker ends", || broker.ended().is_some());
    assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
}

#[test]
fn an_idempotent_producer_notices_no_restart_in_order() {
    let scratch = Scratch::new();
    let settings = [SETTINGS, &[("LOCKGATE_SHUTDOWN_PRE_DRAIN", "200ms")]].concat();
    let mut broker = scratch.broker_with(&settings);
    scratch.run(&broker, &["topic", "create", "t"]);
    let load = Load::begin(&scratch, &broker, 200, 8192);
    for _ in 0..3 {
        let before = load.acknowledged();
        wait_until("lines are acknowledged", || load.acknowledged() > before + 500);
        broker.signal(Signal::TERM);
        wait_until("the broker ends", || broker.ended().is_some());
        assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
        broker = broker.start_again(&scratch);
    }
    // It ended well, each line was acknowledged once, and each is there once, in order.
    load.end(&scratch, &broker);
}

/// A collector of telemetry: where it is, and every report that it has taken.
fn collector() -> (String, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (taken, reports) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut reader = BufReader::new(stream.unwrap());
            let mut line = String::new();
            while line != "\r\n" {
                line.clear();
                reader.read_line(&mut line).unwrap();
            }
            let body = serde_json::Deserializer::from_reader(&mut reader).into_iter().next();
            taken.send(body.unwrap().unwrap()).unwrap();
            reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        }
    });
    (address, reports)
}

#[test]
fn a_client_that_takes_nothing_is_waited_for_until_the_drain_is_over_and_told_of() {
    let scratch = Scratch::new();
    let (address, reports) = collector();
    let timeout = ("LOCKGATE_SHUTDOWN_DRAIN_TIMEOUT", "2s");
    let settings = [SETTINGS, &[timeout, ("LOCKGATE_TELEMETRY_COLLECTOR", &address)]].concat();
    let mut broker = scratch.broker_with(&settings);
    let mut publisher = Publisher::new(&scratch, &broker);
    let _stuck = stuck_reader(&publisher, &broker);
    publisher.publish_many(30, 900_000);
    wait_until("the reader's bytes wait", || broker.metric("lockgate_outgoing_bytes") > 1e6);
    let asked = Instant::now();
    broker.signal(Signal::TERM);
    wait_until("the broker ends", || broker.ended().is_some());
    // Long before a shard that does not stop would be given up.
    assert!((Duration::from_secs(2)..bound(8)).contains(&asked.elapsed()), "it took {:?}", asked.elapsed());
    assert_eq!(broker.ended().unwrap().code(), Some(0), "{}", broker.log());
    let words = "closed connections with undelivered data";
    assert!(
        broker.log().lines().any(|line| line.contains(words) && line.contains("connections=1")),
        "{}",
        broker.log()
    );
    // Nobody has time to come for this number: the last report brings it.
    let last = reports.try_iter().last().unwrap();
    let metrics = last["resourceMetrics"][0]["scopeMetrics"][0]["metrics"].as_array().unwrap();
    let forced = metrics.iter().find(|metric| metric["name"] == "lockgate_drain_forced_total").unwrap();
    let counted = [0, 1].map(|subsystem| &forced["sum"]["dataPoints"][subsystem]["asInt"]);
    assert_eq!(counted, ["0", "1"], "{forced}");
}

#[test]
fn what_does_not_stop_in_time_is_named_and_the_process_fails() {
    let scratch = Scratch::new();
    let settings = [
        SETTINGS,
        &[
            ("LOCKGATE_SHUTDOWN_DRAIN_TIMEOUT", "100ms"),
            ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
            JOURNAL_AHEAD,
        ],
    ]
    .concat();
    let mut broker = scratch.broker_with(&settings);
    let mut publisher = Publisher::new(&scratch, &broker);
    publisher.publish(100).unwrap();
    // The journal's next file is a pipe: to open it for writing alone waits for a reader, who never comes.
    let journal = scratch.file("data/shards/0/journal");
    let next = || {
        let names = std::fs::read_dir(&journal).unwrap().map(|entry| entry.unwrap().path());
        names.into_iter().find(|path| path.file_name().unwrap().to_str().unwrap().starts_with("free-"))
    };
    wait_until("the next file is made", || next().is_some());
    let (next, aside) = (next().unwrap(), scratch.file("aside"));
    std::fs::rename(&next, &aside).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&next).status().unwrap().success());
    let publish = proto::Publish { topic_id: publisher.topic_id, partitioning_version: 1, ..proto::Publish::default() };
    for _ in 0..12 {
        publisher.raw.request(&publish, &encoded(&"x".repeat(900_000)));
    }
    wait_until("the journal has reached the pipe", || broker.metric("lockgate_journal_stalled") > 0.0);

    let asked = Instant::now();
    broker.signal(Signal::TERM);
    let cut_off = || broker.metric("lockgate_drain_forced_total{subsystem=\"requests\"}");
    wait_until("requests that are cut off are counted", || cut_off() > 0.0);
    wait_until("the process ends", || broker.ended().is_some());
    assert_eq!(broker.ended().unwrap().code(), Some(1), "{}", broker.log());
    assert!(asked.elapsed() >= Duration::from_secs(10), "it took {:?}", asked.elapsed());
    let words = "the drain took too long (shutdown.drain_timeout = \"100ms\"): requests abandoned …: N";
    assert_says(&broker.log(), words);
    assert_says(&broker.log(), "not stopped after N ms: shard 0");
    std::fs::remove_file(&next).unwrap();
    std::fs::rename(&aside, &next).unwrap();
    let broker = broker.start_again(&scratch);
    publisher.check(&scratch, &broker);
}
