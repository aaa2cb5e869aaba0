//! Released names keep working: commands, flags, settings, metrics, JSON fields, error kinds and operation numbers.
//!
//! New names may be added freely. `interface.txt` is the inventory of the released binary. To regenerate it, set
//! `LOCKGATE_RELEASED_BINARY` and `UPDATE_FIXTURES=1` and run `./test -p lockgate compat::interface --run-ignored only`.

use std::collections::BTreeSet;
use std::fs;

use lockgate_wire::ErrorKind;
use lockgate_wire::op::Op;
use serde_json::Value;

use super::fixture;
use crate::support::{Broker, LOCKGATE, Scratch, launch, released_binary, shown};

/// Commands whose `--json` output is pinned. They run in this order against a new standalone broker.
const JSON_COMMANDS: &[&str] = &[
    "topic create t",
    "topic alter t --partitions 2",
    "produce t --file input --key k --header h=v",
    "consume t",
    "topic list",
    "topic describe t",
    "topic describe missing",
    "cursor set t c --partition 0 --to earliest",
    "cursor get t c",
    "cursor list t",
    "cursor delete t c",
    "user create ann --new-password-file input --grant subscribe:topic:t",
    "user list",
    "key create app --grant publish:topic:t",
    "key list",
    "node list",
    "node describe 1",
    "settings set scrub.every=3d",
    "settings get scrub.every",
    "settings list",
    "config show",
    "topic purge t",
    "topic delete t",
];

/// The public names of a binary, one per entry.
struct Inventory<'a> {
    binary: &'a str,
    scratch: Scratch,
    names: BTreeSet<String>,
}

impl<'a> Inventory<'a> {
    fn of(binary: &'a str) -> BTreeSet<String> {
        let mut inventory = Self { binary, scratch: Scratch::new(), names: BTreeSet::new() };
        inventory.add_command(&[]);
        inventory.add_settings();
        let broker = launch(&inventory.scratch, &[binary], &[]).wait_ready();
        inventory.add_json_fields(&broker);
        inventory.add_metrics(&broker);
        inventory.names
    }

    fn stdout(&self, arguments: &[&str]) -> String {
        let output = self.scratch.program(self.binary).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Adds a command with its flags and environment variables, and recurses into its subcommands.
    fn add_command(&mut self, path: &[&str]) {
        let help = self.stdout(&[path, &["-h"]].concat());
        let command = [&["lockgate"], path].concat().join(" ");
        let mut section = "";
        for line in help.lines() {
            let indent = line.len() - line.trim_start().len();
            let first_word = line.split_whitespace().next().unwrap_or_default();
            if indent == 0 && line.ends_with(':') {
                section = line;
            } else if section == "Commands:" && indent == 2 && first_word != "help" {
                self.add_command(&[path, &[first_word]].concat());
            } else if indent <= 6 && first_word.starts_with('-') {
                for flag in line.split_whitespace().take_while(|word| word.starts_with('-')) {
                    self.names.insert(format!("flag {command} {}", flag.trim_end_matches(',')));
                }
            }
        }
        let variables = help.split_whitespace().filter(|word| word.starts_with("LOCKGATE_"));
        let variables = variables.filter_map(|word| Some(format!("variable {}", word.split_once('=')?.0)));
        self.names.extend(variables);
        self.names.insert(format!("command {command}"));
    }

    fn add_settings(&mut self) {
        for row in self.stdout(&["config", "docs"]).lines() {
            if let Some((name, _)) = row.strip_prefix("| `").and_then(|row| row.split_once('`')) {
                self.names.insert(format!("setting {name}"));
            }
        }
    }

    fn add_json_fields(&mut self, broker: &Broker) {
        fs::write(self.scratch.file("input"), "a line that is also a password\n").unwrap();
        for command in JSON_COMMANDS {
            let mut process = self.scratch.program(self.binary);
            process.args(command.split(' ')).args(["--json", "--server", &broker.client]);
            let output = process.args(["--api-key-file", "data/admin-key"]).output().unwrap();
            assert_eq!(output.status.success(), !command.ends_with("missing"), "{command}: {}", shown(&output));
            let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
            let value: Value = serde_json::from_slice(text).unwrap_or_else(|_| panic!("{command}: {}", shown(&output)));
            self.add_fields(&format!("json {command}: "), &value);

            let kind = match *command {
                "topic describe t" => "topic-setting",
                "settings list" => "runtime-setting",
                _ => continue,
            };
            let names = value["settings"].as_array().unwrap().iter().map(|setting| setting["name"].as_str().unwrap());
            self.names.extend(names.map(|name| format!("{kind} {name}")));
        }
    }

    fn add_fields(&mut self, path: &str, value: &Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.add_fields(&format!("{path}[]"), item)),
            Value::Object(fields) => {
                for (name, field) in fields {
                    let path = format!("{path}.{name}");
                    self.add_fields(&path, field);
                    self.names.insert(path);
                }
            }
            _ => {}
        }
    }

    /// Adds each metric with its type, and the names of its labels.
    fn add_metrics(&mut self, broker: &Broker) {
        for line in broker.get("/metrics").1.lines() {
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                self.names.insert(format!("metric {name_and_type}"));
            } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
                let labels = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
                self.names.extend(labels.map(|label| format!("label {name} {label}")));
            }
        }
    }
}

fn pinned(file: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(fixture(file)).unwrap();
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

fn assert_still_present(file: &str, current: &BTreeSet<String>) {
    let released = pinned(file);
    assert!(!released.is_empty(), "{file} is empty");
    let missing: Vec<&String> = released.difference(current).collect();
    assert!(missing.is_empty(), "released names were removed or changed: {missing:#?}");
}

#[test]
fn released_commands_flags_settings_metrics_and_json_fields_still_exist() {
    assert_still_present("interface.txt", &Inventory::of(LOCKGATE));
}

#[test]
fn released_operation_numbers_and_error_kinds_are_unchanged() {
    let operations = Op::ALL.iter().map(|op| format!("op {} {}", op.name(), op.number()));
    let errors = ErrorKind::ALL.iter().map(|kind| format!("error {} {} {:?}", kind.name(), kind.code(), kind.advice()));
    assert_still_present("protocol.txt", &operations.chain(errors).collect());
}

#[test]
#[ignore = "needs LOCKGATE_RELEASED_BINARY; run by `.ci/soak upgrade`"]
fn the_pinned_inventory_matches_the_released_binary() {
    let names = Inventory::of(&released_binary().expect("LOCKGATE_RELEASED_BINARY is not set"));
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let header = "# Generated from the released binary; see ../interface.rs.\n".to_owned();
        fs::write(fixture("interface.txt"), names.iter().fold(header, |text, name| text + name + "\n")).unwrap();
    }
    assert_eq!(pinned("interface.txt"), names);
}
