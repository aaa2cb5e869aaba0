//! The commands of the documents work as written: every `console` block of a page, top to bottom, in one shell, in an empty
//! home, with the binary under test. The pages that a newcomer reads first are run one after the other in the same shell.
//!
//! Only the lines that begin with `$ ` are run (and those that a `\` continues); what else stands in a block is an example
//! of what may be printed. Loopback's usual address is replaced by one that nobody else uses.
//!
//! A page that links to the quick start's "Start a broker" runs that section's commands before its own.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::docs::{manual, root};
use crate::support::{LOCKGATE, Scratch, bound, shown};

/// What a newcomer reads first, in this order.
const FIRST: [&str; 3] = ["README.md", "docs/guide/quick-start.md", "docs/operations/cluster.md"];

/// The link by which a page tells its reader to start a broker.
const BROKER_LINK: &str = "quick-start.md#start-a-broker)";

/// Ends what a page left running, and stops at the first command that fails.
const PROLOGUE: &str = "set -eu -o pipefail -m\ntrap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n";

/// The commands of a page's console blocks.
fn commands(page: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    let (mut in_block, mut goes_on) = (false, false);
    for line in page.lines() {
        match line.trim() {
            "```console" => in_block = true,
            "```" => in_block = false,
            _ if !in_block => {}
            text => {
                let command = text.strip_prefix("$ ").map(str::to_owned);
                match (command, goes_on) {
                    (Some(command), _) => commands.push(command),
                    (None, true) => {
                        let last = commands.last_mut().unwrap();
                        last.push('\n');
                        last.push_str(text);
                    }
                    (None, false) => continue,
                }
                goes_on = commands.last().unwrap().ends_with('\\');
            }
        }
    }
    commands
}

/// The commands of a page, after those that start a broker if the page links to them.
fn commands_with_broker(page: &str) -> Vec<String> {
    let mut all = Vec::new();
    if page.contains(BROKER_LINK) {
        let quick_start = fs::read_to_string(root().join("docs/guide/quick-start.md")).unwrap();
        let section = quick_start.split("\n## ").find(|section| section.starts_with("Start a broker\n"));
        all = commands(section.expect("the quick start has the section"));
    }
    all.extend(commands(page));
    all
}

/// All pages, those together that share a shell.
fn tours() -> Vec<Vec<PathBuf>> {
    let first = FIRST.map(|page| root().join(page)).to_vec();
    let mut others = manual();
    others.retain(|page| !first.contains(page));
    std::iter::once(first).chain(others.into_iter().map(|page| vec![page])).collect()
}

/// Runs these commands of some pages; `Err` with everything that was printed.
fn run(pages: &[PathBuf], commands: &[String]) -> Result<(), String> {
    let scratch = Scratch::new();
    let bin = scratch.file("bin");
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(LOCKGATE, bin.join("lockgate")).unwrap();
    let script = format!("{PROLOGUE}{}\n", commands.join("\n")).replace("127.0.0.1", &scratch.host);
    let work = scratch.file("work");
    fs::create_dir(&work).unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let output = Command::new("timeout")
        .arg(bound(240).as_secs().to_string())
        .args(["bash", "-c", &script])
        .current_dir(&work)
        .env_clear()
        .envs([("PATH", path.as_str()), ("HOME", work.to_str().unwrap())])
        .envs([
            ("LOCKGATE_LISTEN", format!("{}:7400", scratch.host)),
            ("LOCKGATE_SERVER", format!("{}:7400", scratch.host)),
        ])
        .env("LOCKGATE_ADMIN_LISTEN", format!("{}:7480", scratch.host))
        .env("LOCKGATE_SHUTDOWN_PRE_DRAIN", "0ms")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    if output.status.success() { Ok(()) } else { Err(format!("{pages:?}:\n{script}\n{}", shown(&output))) }
}

#[test]
fn the_commands_of_every_page_work_as_written() {
    let mut failures = Vec::new();
    let mut count = 0;
    for pages in tours() {
        let commands: Vec<String> =
            pages.iter().flat_map(|page| commands_with_broker(&fs::read_to_string(page).unwrap())).collect();
        count += commands.len();
        if !commands.is_empty() {
            failures.extend(run(&pages, &commands).err());
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(count > 0, "no page has a command");
    println!("{count} commands");
}

#[test]
fn a_command_that_fails_is_found() {
    assert!(run(&[], &["false".into(), "true".into()]).is_err());
    assert!(run(&[], &["lockgate topic list".into()]).is_err(), "no server runs");
}

#[test]
fn commands_are_taken_from_console_blocks_alone() {
    let page = "$ not this\n```sh\n$ nor this\n```\n```console\n$ one \\\n  more\nprinted\n$ two\n```\n";
    assert_eq!(commands(page), ["one \\\nmore", "two"]);
}

#[test]
fn a_link_to_the_quick_start_starts_a_broker() {
    let block = "```console\n$ own\n```\n";
    assert_eq!(commands_with_broker(block), ["own"]);
    let all = commands_with_broker(&format!("A [broker](../guide/quick-start.md#start-a-broker):\n{block}"));
    assert!(all[0].starts_with("lockgate server "), "{all:?}");
    assert_eq!(all[2..], ["own"]);
}
