//! `produce`, `consume` and `cursor`: input, output, options and signals.

mod copy;
mod input;
mod min_ack;
mod options;
mod signals;

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;

use crate::support::{Broker, Scratch, shown};

/// A broker with the topic `t`. Command lines are split at spaces.
struct Fixture {
    broker: Broker,
    scratch: Scratch,
}

impl Fixture {
    fn new(partitions: u32) -> Self {
        let scratch = Scratch::new();
        let fixture = Self { broker: scratch.broker(), scratch };
        fixture.run(&format!("topic create t --partitions {partitions}"));
        fixture
    }

    fn command(&self, line: &str) -> Command {
        self.scratch.lockgate(&self.broker, &line.split(' ').collect::<Vec<_>>())
    }

    fn output(&self, line: &str, input: impl AsRef<[u8]>) -> Output {
        let path = self.scratch.file("stdin");
        fs::write(&path, input).unwrap();
        self.command(line).stdin(fs::File::open(path).unwrap()).output().unwrap()
    }

    /// Returns the standard output of a command that must succeed.
    fn pipe(&self, line: &str, input: impl AsRef<[u8]>) -> String {
        let output = self.output(line, input);
        assert!(output.status.success(), "{line}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn run(&self, line: &str) -> String {
        self.pipe(line, "")
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(line)).unwrap()
    }

    /// Returns the standard error of a command that must exit with `code`.
    fn stderr(&self, line: &str, input: impl AsRef<[u8]>, code: i32) -> String {
        let output = self.output(line, input);
        assert_eq!(output.status.code(), Some(code), "{line}: {}", shown(&output));
        String::from_utf8(output.stderr).unwrap()
    }
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}
