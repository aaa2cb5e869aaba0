//! A `lockgate produce` and a `lockgate consume --follow` process that run until the test verifies their output.
//!
//! It uses only the CLI, so the client can be a released binary or run in another network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use super::{Running, Scratch, bound, shown, wait_until};

const KEYS: usize = 64;
const SEND_INTERVAL: Duration = Duration::from_millis(2);
/// Records that must pass end to end to count as progress; several per key.
const PROGRESS_RECORDS: usize = 4 * KEYS;

/// Builds a client command from its arguments.
pub(crate) type Cli<'a> = &'a dyn Fn(&[&str]) -> Command;

/// Record `n` has the value `n` and the key `n % KEYS`.
pub(crate) struct Workload {
    topic: String,
    producer: Running,
    consumer: Running,
    input: Arc<Input>,
    feeder: JoinHandle<()>,
    acks: Tail,
    deliveries: Tail,
    log: PathBuf,
}

#[derive(Default)]
struct Input {
    sent: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Workload {
    pub(crate) fn start(scratch: &Scratch, topic: &str, cli: Cli) -> Self {
        let [acks, deliveries, log] = ["acks", "deliveries", "clients.log"].map(|name| scratch.file(name));
        let log_file = || File::options().create(true).append(true).open(&log).unwrap();
        let (ack_tail, delivery_tail) = (Tail::create(&acks), Tail::create(&deliveries));

        let mut consume = cli(&["consume", topic, "--follow", "--format", "json"]);
        let consumer = consume.stdout(File::create(deliveries).unwrap()).stderr(log_file()).spawn().unwrap();
        let consumer = Running(consumer);
        let timeout = bound(120).as_secs().to_string();
        let mut produce = cli(&["produce", topic, "--key-separator", ":", "--timeout", &timeout, "--acks"]);
        produce.arg(acks).stdin(Stdio::piped()).stdout(log_file()).stderr(log_file());
        let mut producer = Running(produce.spawn().unwrap());

        let input = Arc::new(Input::default());
        let (stdin, shared) = (producer.0.stdin.take().unwrap(), Arc::clone(&input));
        let feeder = std::thread::spawn(move || feed(stdin, &shared));
        Self { topic: topic.into(), producer, consumer, input, feeder, acks: ack_tail, deliveries: delivery_tail, log }
    }

    /// Waits until records that have not been sent yet are acknowledged and delivered.
    pub(crate) fn wait_for_progress(&mut self, situation: &str) {
        let goal = self.input.sent.load(Ordering::Relaxed) + PROGRESS_RECORDS;
        println!("{situation}: waiting for record {goal}");
        for (what, tail) in [("acknowledged", &mut self.acks), ("delivered", &mut self.deliveries)] {
            wait_until(&format!("{situation}: new records are {what}"), || {
                assert_running("produce", &mut self.producer, &self.log);
                assert_running("consume", &mut self.consumer, &self.log);
                tail.count_lines() >= goal
            });
        }
    }

    /// Stops the producer and verifies both the live consumer's output and a fresh read of the topic.
    /// Returns the partitions that received records.
    pub(crate) fn finish(mut self, cli: Cli) -> BTreeSet<u64> {
        self.input.is_stopped.store(true, Ordering::Relaxed);
        self.feeder.join().unwrap();
        wait_until("the producer exits", || self.producer.0.try_wait().unwrap().is_some());
        assert!(self.producer.0.wait().unwrap().success(), "{}", fs::read_to_string(&self.log).unwrap());
        let sent = self.input.sent.load(Ordering::Relaxed);
        assert_eq!(self.acks.count_lines(), sent, "acknowledged records");
        let positions = positions(self.acks.text());

        wait_until("the consumer reaches the end", || {
            assert_running("consume", &mut self.consumer, &self.log);
            self.deliveries.count_lines() >= sent
        });
        verify("the live consumer", self.deliveries.text(), &positions);
        let output = cli(&["consume", &self.topic, "--format", "json"]).output().unwrap();
        assert!(output.status.success(), "{}", shown(&output));
        verify("a new consumer", std::str::from_utf8(&output.stdout).unwrap(), &positions);
        positions.values().map(|(partition, _)| *partition).collect()
    }
}

/// Writes records until the workload stops or the producer exits.
fn feed(mut stdin: ChildStdin, input: &Input) {
    while !input.is_stopped.load(Ordering::Relaxed) {
        let number = input.sent.load(Ordering::Relaxed);
        if stdin.write_all(format!("{}:{number}\n", number % KEYS).as_bytes()).is_err() {
            return;
        }
        input.sent.store(number + 1, Ordering::Relaxed);
        std::thread::sleep(SEND_INTERVAL);
    }
}

fn assert_running(name: &str, process: &mut Running, log: &Path) {
    if let Some(status) = process.0.try_wait().unwrap() {
        panic!("{name} exited with {status}:\n{}", fs::read_to_string(log).unwrap());
    }
}

/// Parses `produce --acks` into the partition and offset of each record number.
fn positions(acks: &str) -> BTreeMap<u64, (u64, u64)> {
    let parse = |line: &str| {
        let fields: Vec<u64> = line.split(' ').map(|field| field.parse().unwrap()).collect();
        (fields[0] - 1, (fields[1], fields[2]))
    };
    acks.lines().map(parse).collect()
}

/// Every acknowledged record was read exactly once, at its acknowledged position and in order within its key.
fn verify(reader: &str, json_lines: &str, positions: &BTreeMap<u64, (u64, u64)>) {
    let mut last_of_key = BTreeMap::new();
    for line in json_lines.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let number: u64 = record["value"].as_str().unwrap().parse().unwrap();
        let position = (record["partition"].as_u64().unwrap(), record["offset"].as_u64().unwrap());
        assert_eq!(positions.get(&number), Some(&position), "{reader}: acknowledged position of {line}");
        let key = number % KEYS as u64;
        assert_eq!(record["key"], key.to_string(), "{reader}: {line}");
        let previous = last_of_key.insert(key, number);
        assert_eq!(previous, number.checked_sub(KEYS as u64), "{reader}: predecessor in the key of {line}");
    }
    assert_eq!(json_lines.lines().count(), positions.len(), "{reader}: records read");
}

/// Incrementally reads a file that another process appends to.
struct Tail {
    file: File,
    bytes: Vec<u8>,
    lines: usize,
}

impl Tail {
    fn create(path: &Path) -> Self {
        File::create(path).unwrap();
        Self { file: File::open(path).unwrap(), bytes: Vec::new(), lines: 0 }
    }

    fn count_lines(&mut self) -> usize {
        let known = self.bytes.len();
        self.file.read_to_end(&mut self.bytes).unwrap();
        self.lines += self.bytes[known..].iter().filter(|byte| **byte == b'\n').count();
        self.lines
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.bytes).unwrap()
    }
}
