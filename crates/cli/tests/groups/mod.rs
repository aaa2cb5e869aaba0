//! Consumer groups with real brokers: `consume --group`, `group`, and the client library's reader.

mod administration;
mod expansion;
mod gateway;
mod library;
mod members;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, Signal};
use serde_json::Value;

use crate::support::{Broker, Running, Scratch, shown, signals, wait_until};

/// The number of distinct keys. The record with the value `n` has the key `k{n % KEYS}`.
const KEYS: u64 = 16;

/// A broker that clients connect to, and their working directory. Command lines are split at spaces.
struct Fixture {
    broker: Broker,
    scratch: Scratch,
}

/// A running `consume t --group g --follow`.
struct Member {
    process: Running,
    name: &'static str,
}

impl Fixture {
    /// A standalone broker with the topic `t`.
    fn new(partitions: u32) -> Self {
        let scratch = Scratch::new();
        let fixture = Self { broker: scratch.broker(), scratch };
        fixture.run(&format!("topic create t --partitions {partitions}"));
        fixture
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.scratch.lockgate(&self.broker, &line.split(' ').collect::<Vec<_>>());
        command.env("LOCKGATE_API_KEY_FILE", "data/admin-key");
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{line}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// Returns the kind and message of the error of a command that must exit with `code`.
    #[track_caller]
    fn error(&self, line: &str, code: i32) -> (String, String) {
        let output = self.command(&format!("{line} --json --quiet")).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
        let error: Value = serde_json::from_slice(&output.stderr).unwrap_or_else(|_| panic!("{}", shown(&output)));
        let field = |name: &str| error["error"][name].as_str().unwrap().to_owned();
        (field("kind"), field("message"))
    }

    /// Publishes the numbers as keyed records. `target` is the topic and further options.
    fn produce(&self, target: &str, values: Range<u64>) {
        let lines: String = values.map(|value| format!("k{}:{value}\n", value % KEYS)).collect();
        fs::write(self.scratch.file("input"), lines).unwrap();
        self.run(&format!("produce {target} -K : --file input"));
    }

    /// Runs a `consume` command and returns the values, sorted.
    #[track_caller]
    fn consume(&self, line: &str) -> Vec<u64> {
        sorted(numbers(&self.run(&format!("consume {line}"))))
    }

    /// Starts a member that appends its values to the file `name`, and its notes to `name.log`.
    fn member(&self, name: &'static str, options: &str) -> Member {
        let append = |name: &str| File::options().create(true).append(true).open(self.scratch.file(name)).unwrap();
        let mut command = self.command(format!("consume t --group g --follow {options}").trim_end());
        let process = command.stdout(append(name)).stderr(append(&format!("{name}.log"))).spawn().unwrap();
        Member { process: Running(process), name }
    }

    fn printed(&self, name: &str) -> Vec<u64> {
        let text = fs::read_to_string(self.scratch.file(name)).unwrap();
        // The last line may be incomplete.
        numbers(&text[..text.rfind('\n').unwrap_or(0)])
    }

    fn notes(&self, member: &Member) -> String {
        fs::read_to_string(self.scratch.file(&format!("{}.log", member.name))).unwrap()
    }

    /// Waits until the members have together printed all of these values.
    fn wait_for_values(&self, names: &[&str], values: Range<u64>) {
        wait_until(&format!("{names:?} have printed {values:?}"), || {
            let printed: BTreeSet<u64> = names.iter().flat_map(|name| self.printed(name)).collect();
            values.clone().all(|value| printed.contains(&value))
        });
    }

    /// Waits until the description of group `g` satisfies `holds`, and returns it.
    fn wait_for_group(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut group = Value::Null;
        wait_until(what, || {
            let output = self.command("group describe g --json").output().unwrap();
            group = serde_json::from_slice(&output.stdout).unwrap_or_default();
            output.status.success() && holds(&group)
        });
        group
    }

    /// Waits until group `g` has this many members and every partition has an owner.
    fn wait_for_members(&self, count: usize) -> Value {
        self.wait_for_group(&format!("the group is stable with {count} members"), |group| {
            group["state"] == "stable" && array(&group["members"]).len() == count && group["unowned_partitions"] == 0
        })
    }

    fn wait_for_commits(&self) -> Value {
        self.wait_for_group("the group has no lag", |group| group["lag"] == 0)
    }
}

impl Member {
    fn signal(&self, signal: Signal) {
        signals::send(Pid::from_child(&self.process.0), signal);
    }

    fn exit_status(&mut self) -> ExitStatus {
        wait_until("the member exits", || self.process.0.try_wait().unwrap().is_some());
        self.process.0.wait().unwrap()
    }

    #[track_caller]
    fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(self.exit_status().success(), "member {} failed", self.name);
    }
}

fn numbers(text: &str) -> Vec<u64> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn sorted(mut values: Vec<u64>) -> Vec<u64> {
    values.sort_unstable();
    values
}

fn all(values: Range<u64>) -> Vec<u64> {
    values.collect()
}

fn array(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// The number of partitions of each member.
fn shares(group: &Value) -> Vec<usize> {
    array(&group["members"]).iter().map(|member| array(&member["assigned"]).len()).collect()
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}
