//! Data directories written by the released versions open with nothing lost.
//!
//! The brokers that wrote them were restarted gracefully once and finally killed. `standalone.tar.xz` holds `data/`;
//! `cluster.tar.xz` holds `node-1` to `node-3` and the cluster secret. Both include the expected results and,
//! from the fourth release on, an object store with its key. From the fifth on, journals and logs share files through
//! hard links.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::{Release, borrowed, bucket_url, object_store, services};
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::members::{Member, Members};
use crate::support::{Broker, LOCKGATE, Scratch, shown};

/// The archived brokers have a user, so they require authentication.
pub(super) const AS_ADMIN: [&str; 2] = ["--api-key-file", "admin-key"];

fn unpack(release: Release, archive: &str, data_directory: &str) -> Scratch {
    println!("{}", release.fixture(archive).display());
    let scratch = Scratch::new();
    let mut tar = Command::new("tar");
    let output =
        tar.args(["--no-same-owner", "-xJf"]).arg(release.fixture(archive)).current_dir(scratch.path()).output();
    let output = output.unwrap();
    assert!(output.status.success(), "cannot unpack {archive} (needs xz-utils): {}", shown(&output));
    fs::copy(scratch.file(data_directory).join("admin-key"), scratch.file("admin-key")).unwrap();
    scratch
}

/// The settings that an archive's brokers need.
fn settings(release: Release, archive: &Scratch) -> Vec<(&'static str, String)> {
    if release >= Release::Fourth { object_store(archive) } else { Vec::new() }
}

pub(super) fn read(scratch: &Scratch, name: &str) -> String {
    fs::read_to_string(scratch.file(name)).unwrap()
}

/// Parses JSON lines and orders them by position, because a reader interleaves partitions arbitrarily.
pub(super) fn records(lines: &str) -> Vec<Value> {
    let mut records: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    records.sort_by_key(|record| (record["partition"].as_u64(), record["offset"].as_u64()));
    records
}

pub(super) fn run(scratch: &Scratch, broker: &Broker, arguments: &[&str]) -> String {
    scratch.run(broker, &[arguments, &AS_ADMIN].concat())
}

pub(super) fn json(scratch: &Scratch, broker: &Broker, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(scratch, broker, &[arguments, &["--json"]].concat())).unwrap()
}

fn assert_topic_hashes(release: Release, archive: &Scratch, broker: &Broker) {
    let expected = read(archive, "expected");
    let topics = match release {
        Release::First | Release::Second => 3,
        Release::Third => 4,
        Release::Fourth => 6,
        Release::Fifth | Release::Sixth => 7,
    };
    assert_eq!(expected.lines().count(), topics, "{expected}");
    for (topic, hash) in expected.lines().map(|line| line.split_once(' ').unwrap()) {
        let script = r#"set -o pipefail; "$0" consume "$@" | LC_ALL=C sort | sha256sum"#;
        let mut bash = archive.program("bash");
        let output =
            bash.args(["-c", script, LOCKGATE, topic, "--server", &broker.client]).args(AS_ADMIN).output().unwrap();
        assert!(output.status.success() && output.stdout.starts_with(hash.as_bytes()), "{topic}: {}", shown(&output));
    }
}

fn assert_orders(archive: &Scratch, broker: &Broker) {
    let expected = records(&read(archive, "orders.jsonl"));
    let found = records(&run(archive, broker, &["consume", "orders", "--format", "json"]));
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(&expected) {
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(&found[field], value, "{field} of {found}");
        }
    }
    let topic = json(archive, broker, &["topic", "describe", "orders"]);
    assert_eq!(topic["partitions"].as_array().unwrap().len(), 3, "{topic}");
}

fn assert_reader_login(archive: &Scratch, broker: &Broker) {
    let as_reader = |password_file: &str, arguments: &[&str]| {
        let mut command = archive.lockgate(broker, arguments);
        command.args(["--user", "reader", "--password-file", password_file, "--json"]).output().unwrap()
    };
    for topic in ["orders", "acme/eu/events"] {
        let output = as_reader("password", &["consume", topic, "--max", "1"]);
        assert!(output.status.success() && !output.stdout.is_empty(), "{topic}: {}", shown(&output));
    }
    fs::write(archive.file("wrong-password"), "not the password").unwrap();
    let output = as_reader("wrong-password", &["consume", "orders", "--max", "1"]);
    assert!(!output.status.success() && shown(&output).contains("unauthenticated"), "{}", shown(&output));
    let output = as_reader("password", &["topic", "create", "other"]);
    assert!(!output.status.success() && shown(&output).contains("forbidden"), "{}", shown(&output));

    let users = json(archive, broker, &["user", "list"]);
    let reader = users.as_array().unwrap().iter().find(|user| user["name"] == "reader");
    assert_eq!(reader.map(|user| &user["grants"]), Some(&json!(["subscribe:topic:*/*/*"])), "{users}");
}

fn assert_contents(release: Release, archive: &Scratch, broker: &Broker) {
    assert_topic_hashes(release, archive, broker);
    assert_orders(archive, broker);
    assert_reader_login(archive, broker);

    let cursor = json(archive, broker, &["cursor", "get", "orders", "billing", "--partition", "0"]);
    assert_eq!(cursor["partitions"][0]["offset"], 100, "{cursor}");
    assert_eq!(run(archive, broker, &["settings", "get", "scrub.every"]).trim(), "3d");
    let gone = archive.lockgate(broker, &["topic", "describe", "gone", "--json"]).args(AS_ADMIN).output().unwrap();
    assert!(!gone.status.success() && shown(&gone).contains("topic_not_found"), "{}", shown(&gone));
    if release >= Release::Second {
        services::assert_contents(release, archive, broker);
    }
}

fn publish_one(archive: &Scratch, broker: &Broker) {
    fs::write(archive.file("line"), "after the upgrade\n").unwrap();
    run(archive, broker, &["produce", "orders", "--file", "line"]);
}

fn assert_published(archive: &Scratch, broker: &Broker) {
    let orders = run(archive, broker, &["consume", "orders"]);
    assert_eq!(orders.lines().count(), read(archive, "orders.jsonl").lines().count() + 1);
    assert!(orders.lines().any(|line| line == "after the upgrade"));
}

fn open_standalone(release: Release) {
    let archive = unpack(release, "standalone.tar.xz", "data");
    let mut settings = settings(release, &archive);
    settings.push(("LOCKGATE_SHARDS_COUNT", "2".into()));
    let mut broker = archive.broker_with(&borrowed(&settings));
    assert_contents(release, &archive, &broker);

    publish_one(&archive, &broker);
    broker.kill();
    assert_published(&archive, &broker.start_again(&archive));
}

/// Restores the archive's newest backup point into a new broker, which has an object store of its own.
fn restore_backup(release: Release) {
    let (archive, target) = (unpack(release, "standalone.tar.xz", "data"), Scratch::new());
    fs::create_dir(target.file("bucket")).unwrap();
    fs::copy(archive.file("backup-key"), target.file("backup-key")).unwrap();
    let mut broker = target.broker_with(&borrowed(&object_store(&target)));
    // A restore keeps the new broker's administrator key.
    fs::copy(target.file("data/admin-key"), archive.file("admin-key")).unwrap();

    run(&archive, &broker, &["backup", "verify", "--from", &bucket_url(&archive)]);
    run(&archive, &broker, &["backup", "restore", "--from", &bucket_url(&archive)]);
    fs::remove_dir_all(archive.file("bucket")).unwrap();
    assert_contents(release, &archive, &broker);

    publish_one(&archive, &broker);
    broker.kill();
    assert_published(&archive, &broker.start_again(&target));
}

/// The archive, and its three nodes running.
fn released_cluster(release: Release) -> (Scratch, [Scratch; 3], Vec<Broker>) {
    let archive = unpack(release, "cluster.tar.xz", "node-1");
    let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
    for (id, node) in (1..).zip(&nodes) {
        fs::rename(archive.file(&format!("node-{id}")), node.file("data")).unwrap();
    }
    let options = |_| NodeOptions { settings: settings(release, &archive), ..NodeOptions::default() };
    let brokers = bootstrap::start(&nodes, &read(&archive, "secret"), options);
    (archive, nodes, brokers)
}

fn open_cluster(release: Release) {
    let (archive, _nodes, mut brokers) = released_cluster(release);
    assert_contents(release, &archive, &brokers[0]);

    publish_one(&archive, &brokers[0]);
    brokers[0].kill();
    assert_published(&archive, &brokers[1]);
}

fn replace_founders(release: Release) {
    let (archive, nodes, brokers) = released_cluster(release);
    let mut members = Members::new(read(&archive, "secret"));
    fs::copy(archive.file("admin-key"), members.clients.file("admin-key")).unwrap();
    members.nodes.extend((1..).zip(nodes.into_iter().zip(brokers).map(|(scratch, broker)| Member { broker, scratch })));
    members.join(4..=6, &borrowed(&settings(release, &archive)));
    for id in 1..=3 {
        members.remove(id);
    }
    assert_contents(release, &archive, members.broker(4));
    publish_one(&archive, members.broker(5));
    assert_published(&archive, members.broker(6));
}

#[test]
fn a_released_standalone_directory_opens_with_nothing_lost_and_accepts_writes() {
    Release::ALL.into_iter().for_each(open_standalone);
}

#[test]
fn a_released_backup_restores_with_nothing_lost_and_accepts_writes() {
    Release::Fourth.and_later().for_each(restore_backup);
}

#[test]
fn released_cluster_directories_open_with_nothing_lost_and_accept_writes() {
    Release::ALL.into_iter().for_each(open_cluster);
}

#[test]
fn a_released_cluster_grows_and_then_loses_all_its_founders_with_nothing_lost() {
    Release::ALL.into_iter().for_each(replace_founders);
}
