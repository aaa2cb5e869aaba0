//! Options, values and text files: every spelling is honoured, and no option is silently ignored.

mod commands;
mod config_check;
mod files;
mod flags;
mod values;

use std::process::Command;

use crate::support::shown;

/// Runs a command, checks its exit code, and returns its standard output and standard error.
#[track_caller]
fn exits(code: i32, command: &mut Command) -> (String, String) {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {}", shown(&output));
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}
