//! `lockgate backup` with a directory as the object store.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::support::{Broker, Scratch, shown, wait_until};

const RECORDS: usize = 2_000;

/// A directory for objects, and a key.
struct Store(Scratch);

impl Store {
    fn new() -> Self {
        let scratch = Scratch::new();
        fs::create_dir(scratch.file("objects")).unwrap();
        let output = scratch.command(&["backup", "key", "--file", "key"]).output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
        Self(scratch)
    }

    fn url(&self) -> String {
        format!("file://{}", self.0.file("objects").display())
    }

    /// A broker with this store's key. It backs up to `url`, unless that is empty.
    fn node(&self, url: &str) -> Node {
        let (scratch, key) = (Scratch::new(), self.0.file("key"));
        let key = ("LOCKGATE_OBJECT_STORE_KEY_FILE", key.to_str().unwrap());
        Node { broker: scratch.broker_with(&[key, ("LOCKGATE_OBJECT_STORE_URL", url)]), scratch }
    }

    /// A broker with the topic `orders`, and the id of a point that has its records.
    fn backed_up(&self) -> (Node, String) {
        let node = self.node(&self.url());
        let input: String = (0..RECORDS).map(|n| format!("confidential {n} {}\n", "x".repeat(100))).collect();
        fs::write(node.scratch.file("input"), input).unwrap();
        node.run("topic create orders");
        node.run("produce orders --file input");
        let point = node.run("backup create --timeout 2m").trim().to_owned();
        (node, point)
    }
}

struct Node {
    broker: Broker,
    scratch: Scratch,
}

impl Node {
    /// Checks the exit code, and returns standard output and standard error.
    #[track_caller]
    fn exits(&self, code: i32, line: &str) -> (String, String) {
        let words: Vec<&str> = line.split(' ').collect();
        let output = self.scratch.lockgate(&self.broker, &words).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}\n{}", shown(&output), self.broker.log());
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.exits(0, line).0
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// The records with their offsets and timestamps.
    fn records(&self, topic: &str) -> Vec<Value> {
        let text = self.run(&format!("consume {topic} --format json"));
        let mut records: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        for record in &mut records {
            record["topic"] = Value::Null;
        }
        assert_eq!(records.len(), RECORDS);
        records
    }

    fn wait_for_metric(&self, name: &str) {
        wait_until(name, || self.broker.metric_sum(name) > 0.0);
    }
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn a_backup_restores_into_a_new_broker() {
    let store = Store::new();
    let (source, point) = store.backed_up();
    let records = source.records("orders");
    for name in [
        "lockgate_backup_enabled",
        "lockgate_object_store_requests_total",
        "lockgate_object_store_uploaded_bytes_total",
    ] {
        source.wait_for_metric(name);
    }
    wait_until("the point has an age", || source.broker.get("/metrics").1.contains("\nlockgate_backup_age_seconds"));
    assert!(source.json("cluster status")["backup"]["last_point"].is_string());
    drop(source);
    for file in files(&store.0.file("objects")) {
        assert!(!String::from_utf8_lossy(&fs::read(&file).unwrap()).contains("confidential"), "{file:?}");
    }

    let (target, url) = (store.node(""), store.url());
    assert!(target.run(&format!("backup list --from {url}")).contains(&point));
    let (_, notes) = target.exits(0, &format!("backup restore --from {url} --point {point}"));
    assert!(notes.contains("lockgate backup release"), "{notes}");
    assert!(target.records("orders") == records);
    target.wait_for_metric("lockgate_object_store_downloaded_bytes_total");
    target.wait_for_metric("lockgate_retention_held_topics");
    assert_eq!(target.json("backup status")["held"], 1);
    target.run("backup release");
    assert_eq!(target.json("backup status")["held"], 0);
}

#[test]
fn a_deleted_topic_is_restored_and_never_overwritten() {
    let store = Store::new();
    let (node, _) = store.backed_up();
    let records = node.records("orders");
    node.exits(1, "backup restore --topic orders");
    node.run("topic delete orders");
    let restore = node.json("backup restore --topic orders");
    assert!(restore["done"] == true && restore["failed"] == false, "{restore}");
    assert!(node.records("orders") == records);
    node.run("backup restore --topic orders --as copy");
    assert!(node.records("copy") == records);
}

#[test]
fn a_wrong_or_absent_key_is_explained() {
    let (store, other) = (Store::new(), Store::new());
    drop(store.backed_up());
    let restore = format!("backup restore --from {}", store.url());
    let node = other.node("");
    let (_, error) = node.exits(1, &restore);
    assert!(error.contains("encrypted with another key"), "{error}");
    node.wait_for_metric("lockgate_object_store_failures_total");

    let scratch = Scratch::new();
    let node = Node { broker: scratch.broker(), scratch };
    let (_, error) = node.exits(1, &restore);
    assert!(error.contains("object_store.key_file"), "{error}");
    assert_eq!(node.json("backup status")["enabled"], false);
    assert!(node.json("cluster status")["backup"].is_null());
}

#[test]
fn a_point_restores_after_a_key_rotation() {
    let store = Store::new();
    let (mut node, point) = store.backed_up();
    let records = node.records("orders");
    let [old, new] = [&store, &Store::new()].map(|store| fs::read_to_string(store.0.file("key")).unwrap());
    let objects = || BTreeSet::from_iter(files(&store.0.file("objects")));
    let restart_with = |node: &mut Node, keys: &str| {
        node.broker.kill();
        let before = objects();
        fs::write(store.0.file("key"), keys).unwrap();
        node.broker = node.broker.start_again(&node.scratch);
        before
    };

    // Without the old key, the broker neither writes to the archive nor takes its objects for lost.
    let before = restart_with(&mut node, &new);
    for line in ["backup create --timeout 2m".to_owned(), format!("backup verify --point {point}")] {
        let (_, error) = node.exits(1, &line);
        assert!(error.contains("encrypted with another key"), "{error}");
    }
    assert_eq!(objects(), before);

    restart_with(&mut node, &format!("{new}{old}"));
    node.run(&format!("backup restore --topic orders --as before --point {point}"));
    assert!(node.records("before") == records);
    node.run("backup create --full --timeout 2m");

    restart_with(&mut node, &new);
    node.run("backup restore --topic orders --as after");
    assert!(node.records("after") == records);
}

#[test]
fn verify_names_a_damaged_object() {
    let store = Store::new();
    let (source, point) = store.backed_up();
    assert_eq!(source.json(&format!("backup verify --point {point}"))["problem_count"], 0);
    drop(source);
    let root = store.0.file("objects");
    let largest = files(&root).into_iter().max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&largest, bytes).unwrap();
    let (report, _) = store.node("").exits(1, &format!("backup verify --from {} --point {point}", store.url()));
    assert!(report.contains(largest.strip_prefix(&root).unwrap().to_str().unwrap()), "{report}");
}

#[test]
fn a_key_is_never_overwritten() {
    let store = Store::new();
    let key = fs::read(store.0.file("key")).unwrap();
    let output = store.0.command(&["backup", "key", "--file", "key"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
    assert_eq!(fs::read(store.0.file("key")).unwrap(), key);
}
