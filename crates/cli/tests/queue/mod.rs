//! Work queues with real brokers: the `queue` commands and the client's worker.

mod administration;
mod deduplication;
mod delivery;
mod fairness;
mod gateway;
mod long_jobs;
mod names;
mod work_command;
mod worker;

use std::fs::{self, File};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use lockgate_client::{Client, ClientConfig, Message, Worker};
use serde_json::Value;

use crate::support::{Broker, Running, Scratch, bound, shown, wait_until};

/// Records its message, then runs until the test creates the file `go` or removes its directory.
const BLOCKING: &str = "echo $(cat) >> started; while [ -e started ] && [ ! -e go ]; do sleep 0.05; done";

/// A broker and a directory to run commands in. Command lines are split at spaces.
struct Fixture {
    broker: Broker,
    scratch: Scratch,
}

impl Fixture {
    /// Starts a broker with the queue `q` and the queue `dead`. `options` are those of `queue create q`.
    fn new(options: &str) -> Self {
        let scratch = Scratch::new();
        let fixture = Self { broker: scratch.broker(), scratch };
        fixture.run("topic create dead --kind queue");
        fixture.run(&format!("queue create q {options}"));
        fixture
    }

    fn command(&self, line: &str) -> Command {
        self.scratch.lockgate(&self.broker, &line.split_whitespace().collect::<Vec<_>>())
    }

    fn output(&self, line: &str, input: &str) -> Output {
        fs::write(self.scratch.file("stdin"), input).unwrap();
        self.command(line).stdin(File::open(self.scratch.file("stdin")).unwrap()).output().unwrap()
    }

    /// Returns the standard output of a command that must succeed.
    fn pipe(&self, line: &str, input: &str) -> String {
        let output = self.output(line, input);
        assert!(output.status.success(), "{line}: {}\n{}", shown(&output), self.broker.log());
        String::from_utf8(output.stdout).unwrap()
    }

    fn run(&self, line: &str) -> String {
        self.pipe(line, "")
    }

    /// Runs a command with `--json` and parses each line of its output.
    fn json(&self, line: &str) -> Vec<Value> {
        self.run(&format!("{line} --json")).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Checks a command's exit code and a part of its error message.
    #[track_caller]
    fn fails(&self, line: &str, code: i32, message: &str) {
        let output = self.output(line, "x\n");
        let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
        assert!(output.status.code() == Some(code) && has_message, "{line}: {}", shown(&output));
    }

    /// One count of the topic's default group.
    fn count(&self, topic: &str, name: &str) -> u64 {
        self.json(&format!("queue stats {topic} --group default"))[0]["groups"][0][name].as_u64().unwrap()
    }

    fn wait_for(&self, topic: &str, name: &str, count: u64) {
        wait_until(&format!("{topic} has {count} {name}"), || self.count(topic, name) == count);
    }

    /// Starts `queue work q` with a shell script as its command.
    fn work(&self, options: &str, script: &str) -> Running {
        let mut command = self.command(&format!("queue work q {options} -- sh -c"));
        Running(command.arg(script).stdout(Stdio::null()).spawn().unwrap())
    }

    fn wait_for_starts(&self, count: usize) {
        wait_until("the commands start", || self.lines("started").len() >= count);
    }

    fn release(&self) {
        fs::write(self.scratch.file("go"), "").unwrap();
    }

    /// One header of each of the `count` messages in `dead`, in the order of their values.
    fn dead_headers(&self, count: u64, name: &str) -> Vec<String> {
        self.wait_for("dead", "ready", count);
        let mut letters = self.json("queue peek dead");
        letters.sort_by_key(|letter| letter["value"].to_string());
        let headers = letters.iter().flat_map(|letter| letter["headers"].as_array().unwrap());
        headers.filter(|one| one["name"] == name).map(|one| one["value"].as_str().unwrap().to_owned()).collect()
    }

    /// The lines of a file that a script wrote; none if it does not exist.
    fn lines(&self, file: &str) -> Vec<String> {
        fs::read_to_string(self.scratch.file(file)).unwrap_or_default().lines().map(str::to_owned).collect()
    }
}

/// The numbers below `count`, one per line.
fn numbers(count: u64) -> String {
    (0..count).map(|number| format!("{number}\n")).collect()
}

fn exit_code(process: &mut Running) -> Option<i32> {
    wait_until("the command exits", || process.0.try_wait().unwrap().is_some());
    process.0.wait().unwrap().code()
}

async fn connect(address: &str) -> Client {
    Client::connect(ClientConfig::with_seeds([address]).unwrap()).await.unwrap()
}

async fn next(worker: &mut Worker) -> Message {
    tokio::time::timeout(bound(60), worker.next()).await.expect("no message was delivered").unwrap().unwrap()
}

/// Closes a worker that holds no messages, and returns how many it settled.
async fn close(worker: Worker) -> u64 {
    worker.close(Duration::ZERO).await.settled
}
