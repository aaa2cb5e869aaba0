//! The examples in other languages: they publish a record and read it back.

use std::path::Path;
use std::process::{Command, Output};

use crate::support::{Scratch, shown};

/// Runs an interpreter, which must be there.
fn run(scratch: &Scratch, interpreter: &str, package: &str, arguments: &[&str]) -> Output {
    let output = Command::new(interpreter).args(arguments).current_dir(scratch.path()).output();
    output.unwrap_or_else(|error| panic!("{interpreter} ({error}): install Debian's package {package}"))
}

fn example(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples").join(name).display().to_string()
}

#[test]
fn python_publishes_and_reads_with_nothing_but_its_standard_library() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    for expected in ["0: ä1\n", "1: ä1\n"] {
        let output = run(&scratch, "python3", "python3", &[&example("client.py"), &broker.client, "t", "ä1"]);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{}", shown(&output));
    }
    let output = run(&scratch, "python3", "python3", &[&example("client.py"), &broker.client, "none", "x"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("none"), "{}", shown(&output));
}

#[test]
fn javascript_publishes_and_reads_over_a_websocket() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "t"]);
    let (program, url) = (example("client.mjs"), format!("ws://{}", broker.client));
    for expected in ["0: ä1\n", "1: ä1\n"] {
        let output = run(&scratch, "node", "nodejs", &[&program, &url, "t", "ä1"]);
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{}", shown(&output));
    }
    let text = scratch.run(&broker, &["consume", "t"]);
    assert_eq!(text, "ä1\nä1\n");
}
