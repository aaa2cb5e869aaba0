//! The widest topics are usable with the default settings, and clients report the limits that they reach.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use lockgate_client::core::MAX_PARTITIONS;
use lockgate_client::{CacheChange, Client, ClientConfig, ClientError, Item, ReaderConfig, WorkerConfig};
use lockgate_wire::ErrorKind;
use serde_json::Value;
use tokio::time::timeout;

use crate::support::members::Members;
use crate::support::{Broker, Running, Scratch, bound, shown, wait_until};

const SUBSCRIPTIONS: &str = "limits.subscriptions_per_session";

/// A standalone broker whose sessions may have two subscriptions.
struct Limited {
    broker: Broker,
    scratch: Scratch,
}

impl Limited {
    fn start() -> Self {
        let scratch = Scratch::new();
        Self { broker: scratch.broker_with(&[("LOCKGATE_LIMITS_SUBSCRIPTIONS_PER_SESSION", "2")]), scratch }
    }

    fn run(&self, line: &str) -> String {
        self.scratch.run(&self.broker, &line.split(' ').collect::<Vec<_>>())
    }

    fn produce(&self, topic: &str, partition: u32) {
        fs::write(self.scratch.file("input"), format!("in {partition}\n")).unwrap();
        self.run(&format!("produce {topic} --partition {partition} --file input"));
    }

    /// Asserts that a command fails with the broker's error instead of a timeout.
    #[track_caller]
    fn assert_reports(&self, line: &str, setting: &str) {
        let mut command = self.scratch.lockgate(&self.broker, &line.split(' ').collect::<Vec<_>>());
        let output = command.arg("--json").output().unwrap();
        let error = serde_json::from_slice::<Value>(&output.stderr).unwrap_or_default()["error"].clone();
        assert_eq!(
            (output.status.code(), error["kind"].as_str()),
            (Some(1), Some("limit_reached")),
            "{}",
            shown(&output)
        );
        assert!(error["message"].as_str().unwrap().contains(setting), "{error}");
    }
}

async fn connect(broker: &Broker, call_timeout: Duration) -> Client {
    let config = ClientConfig { call_timeout, ..ClientConfig::with_seeds([&broker.client]).unwrap() };
    Client::connect(config).await.unwrap()
}

#[test]
fn the_widest_stream_and_queue_are_read_through_a_gateway() {
    let members = Members::with_gateway();
    let lines: BTreeSet<String> = (0..200).map(|number| number.to_string()).collect();
    let input: String = lines.iter().map(|line| format!("{line}:{line}\n")).collect();
    for (topic, kind) in [("t", "stream"), ("q", "queue")] {
        members.run(&format!("topic create {topic} --kind {kind} --partitions {MAX_PARTITIONS} --replicas 1"));
        members.produce(&format!("{topic} --key-separator :"), &input);
    }
    for reader in ["consume t --follow", "consume t --follow --group g", "queue take q --wait 60"] {
        let output = members.output(&format!("{reader} --max {}", lines.len()));
        assert!(output.status.success() && !shown(&output).contains(SUBSCRIPTIONS), "{reader}: {}", shown(&output));
        let read: BTreeSet<String> = String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect();
        assert_eq!(read, lines, "{reader}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_watches_every_partition_of_the_widest_cache_several_times() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "c", "--kind", "cache", "--partitions", &MAX_PARTITIONS.to_string()]);
    let cache = connect(&broker, bound(60)).await.cache("c").await.unwrap();
    let (first, second, third) = tokio::try_join!(cache.watch(""), cache.watch(""), cache.watch("")).unwrap();
    let mut watchers = [first, second, third];
    let changes = watchers.each_mut().map(|watcher| timeout(bound(120), watcher.next()));
    let [first, second, third] = changes;
    let write = async {
        // More than one connection may have in flight. A poll that has timed out is repeated by `next`.
        let is_polling = || broker.metric("lockgate_requests_unanswered") > 2.5 * f64::from(MAX_PARTITIONS);
        while !is_polling() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        cache.put("key", "value").await.unwrap();
    };
    let (written, first, second, third) = tokio::join!(timeout(bound(60), write), first, second, third);
    written.expect("the broker stopped reading the watchers' polls");
    for change in [first, second, third] {
        assert!(matches!(change.unwrap().unwrap(), CacheChange::Event { event, .. } if event.key == "key"));
    }
}

#[test]
fn a_message_of_the_maximum_size_is_dead_lettered_and_redriven() {
    let limited = Limited::start();
    limited.run("queue create dead");
    limited.run("queue create q --set dead_letter=dead");
    // With the batch's and the record's headers, this is a few bytes below the default `max_batch_bytes`.
    let message = "x".repeat((1 << 20) - 80) + "\n";
    fs::write(limited.scratch.file("input"), &message).unwrap();
    limited.run("queue put q --file input");
    limited.run("queue take q --max 1 --wait 60 --settle fail");
    wait_until("the message is dead-lettered", || limited.run("queue peek dead") == message);
    let report: Value = serde_json::from_str(&limited.run("queue redrive dead --json")).unwrap();
    assert_eq!(report["redriven"], 1, "{report}");
    assert!(limited.run("queue take q --max 1 --wait 60") == message);
}

#[test]
fn commands_fail_with_the_limit_that_they_reach() {
    let limited = Limited::start();
    limited.run("topic create t --partitions 3");
    limited.run("queue create q --partitions 3");
    limited.assert_reports("consume t --follow", SUBSCRIPTIONS);
    limited.assert_reports("queue take q", SUBSCRIPTIONS);
    // Without --follow, each finished partition frees a subscription.
    (0..3).for_each(|partition| limited.produce("t", partition));
    assert_eq!(limited.run("consume t").lines().count(), 3);

    limited.run("settings set limits.cursors_per_partition=1");
    limited.run("cursor set t first --partition 0 --to earliest");
    limited.assert_reports("cursor set t second --partition 0 --to earliest", "limits.cursors_per_partition");
    let grants: Vec<String> = (0..1001).map(|number| format!("--grant publish:topic:t{number}")).collect();
    limited.assert_reports(&format!("key create app {}", grants.join(" ")), "1000");
}

#[test]
fn a_group_member_at_the_limit_reports_it_and_reads_everything_once_it_is_raised() {
    let limited = Limited::start();
    limited.run("topic create t --partitions 3");
    (0..3).for_each(|partition| limited.produce("t", partition));
    let notes = limited.scratch.file("notes");
    let mut command =
        limited.scratch.lockgate(&limited.broker, &["consume", "t", "--group", "g", "--follow", "-n", "3"]);
    let mut member = Running(command.stdout(Stdio::null()).stderr(File::create(&notes).unwrap()).spawn().unwrap());
    let notes = || fs::read_to_string(&notes).unwrap();
    wait_until("the member reports the limit", || notes().contains(SUBSCRIPTIONS));
    assert!(notes().contains("unavailable: the session is at its limit"), "it waited for a timeout: {}", notes());

    limited.run(&format!("settings set {SUBSCRIPTIONS}=3"));
    wait_until("the member has read all partitions", || member.0.try_wait().unwrap().is_some());
    assert!(member.0.wait().unwrap().success(), "{}", notes());
}

#[tokio::test]
async fn a_worker_fails_if_its_queue_grows_beyond_the_limit() {
    let limited = Limited::start();
    limited.run("queue create q --partitions 2");
    let client = connect(&limited.broker, bound(4)).await;
    let mut worker = client.worker("q", WorkerConfig::default()).await.unwrap();
    limited.run("topic alter q --partitions 3");
    let error = timeout(bound(60), worker.next()).await.expect("the worker is silent").unwrap().err();
    assert!(matches!(&error, Some(ClientError::Refused(error)) if error.kind == ErrorKind::LimitReached), "{error:?}");
}

#[tokio::test]
async fn a_reader_reports_the_limit_after_another_reason() {
    let mut limited = Limited::start();
    limited.run(&format!("settings set {SUBSCRIPTIONS}=3"));
    limited.run("topic create t --partitions 3");
    let mut reader = connect(&limited.broker, bound(60)).await.reader("t", ReaderConfig::default()).await.unwrap();
    limited.run(&format!("settings set {SUBSCRIPTIONS}=2"));
    limited.broker.kill();
    limited.broker = limited.broker.start_again(&limited.scratch);
    let is_limit = |item| matches!(item, Item::PartitionLost { error, .. } if error.contains(SUBSCRIPTIONS));
    while !is_limit(timeout(bound(60), reader.next()).await.expect("the reader is silent").unwrap().unwrap()) {}
}
