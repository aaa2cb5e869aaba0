//! Released names keep working: commands, flags, settings, metrics, JSON fields, HTTP routes, error kinds, reasons,
//! operation numbers and cluster features. JSON values also keep their types.
//!
//! New names may be added, except to the enumerations in HTTP responses. `interface.txt` and `types.txt` are the
//! inventory of a released binary. To write the latest release's, set `LOCKGATE_RELEASED_BINARY` and
//! `UPDATE_FIXTURES=1` and run `./test -p lockgate compat::interface --run-ignored only`.

use std::collections::BTreeSet;
use std::fs;

use lockgate_catalog::features;
use lockgate_wire::op::Op;
use lockgate_wire::{ErrorKind, Reason};
use serde_json::Value;

use super::json_types::Types;
use super::{Release, borrowed, object_store, response_enums};
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::{Broker, LOCKGATE, Scratch, launch, released_binary, shown, wait_until};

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

/// The same for the commands of the second release. They run after the others.
const SECOND_JSON_COMMANDS: &[&str] = &[
    "whoami",
    "cluster status",
    "tenant create shop",
    "tenant alter shop --description text",
    "namespace create shop/eu",
    "namespace list shop",
    "tenant list",
    "role create shop/writers --grant publish:topic:shop/*/*",
    "role list",
    "role delete shop/writers",
    "namespace delete shop/eu",
    "tenant delete shop",
    "queue create dead",
    "queue create q --set dead_letter=dead",
    "topic describe q",
    "queue put q --file input --key k --header h=v",
    "queue peek q",
    "queue stats q",
    "queue pause q",
    "queue resume q",
    "queue group create q other",
    "queue group list q",
    "queue take q --max 1 --wait 60",
    "queue redrive dead",
    "queue purge q --group other",
    "queue group delete q other",
    "topic create c --kind cache",
    "topic describe c",
    "cache put c key 1",
    "cache incr c key",
    "cache touch c key --ttl 1d",
    "cache get c key",
    "cache keys c",
    "cache stats c",
    "cache del c key",
    "topic create s",
    "produce s --file input",
    "consume s --group g",
    "group list",
    "group describe g",
    "group reset g --to earliest",
    "group delete g",
];

/// The same for the third release.
const THIRD_JSON_COMMANDS: &[&str] = &[
    "tenant create limited",
    "tenant quota limited partitions=77",
    "tenant quota limited",
    "queue create jobs",
    "queue put jobs --file input --dedup-id id",
    "queue cancel jobs --partition 0 --offset 0",
    "queue redrive dead --partition 0 --offset 0",
    "topic create table --set cleanup=compact",
    "produce table --file input --key k --header h=v",
    "consume table --key k --contains line",
];

/// The same for the fourth release. They run against another new broker, which has an object store.
const FOURTH_JSON_COMMANDS: &[&str] = &[
    "backup key --file other-key",
    "amqp create-exchange events --type topic",
    "amqp create-queue mail --arg x-max-priority=5",
    "amqp bind events mail --routing-key mail.*",
    "amqp exchanges",
    "amqp queues",
    "amqp bindings",
    "queue put mail --file input --priority 1",
    "amqp unbind events mail --routing-key mail.*",
    "amqp delete-queue mail",
    "amqp delete-exchange events",
    "transaction list",
    "topic create saved",
    "produce saved --file input",
    "backup create",
    "backup list --topic saved",
    "backup verify",
    "backup restore --topic saved --as restored",
    "backup status",
    "backup release",
];

/// The same for the fifth release. They run after the fourth's.
const FIFTH_JSON_COMMANDS: &[&str] = &[
    "backup show",
    "amqp create-queue limited",
    r#"amqp set-policy short ^limited {"max-length":500}"#,
    "amqp policies",
    "amqp queues --vhost /",
    "amqp delete-policy short",
];

/// The same for the sixth release. They run after the fifth's.
const SIXTH_JSON_COMMANDS: &[&str] = &["node shards 1", "node rebalance 1", "connection list"];

/// The fifth release's commands that also need a source.
const MIGRATE_JSON_COMMANDS: &[&str] = &["migrate check", "migrate copy", "migrate verify", "migrate finish"];

/// The public names of a binary, one per entry, and the types of its JSON.
struct Inventory<'a> {
    binary: &'a str,
    scratch: Scratch,
    names: BTreeSet<String>,
    types: Types,
}

impl<'a> Inventory<'a> {
    /// Starts with the commands and their flags, which need no broker.
    fn new(binary: &'a str) -> Self {
        let mut inventory = Self { binary, scratch: Scratch::new(), names: BTreeSet::new(), types: Types::default() };
        inventory.add_command(&[]);
        inventory
    }

    /// Adds every other kind of name that `release` has.
    fn complete(mut self, release: Release) -> Self {
        self.add_settings();
        let broker = launch(&self.scratch, &[self.binary], &[]).wait_ready();
        self.add_json_fields(&broker, JSON_COMMANDS);
        if release >= Release::Second {
            self.add_json_fields(&broker, SECOND_JSON_COMMANDS);
            self.add_http_api(&broker);
        }
        if release >= Release::Third {
            self.add_json_fields(&broker, THIRD_JSON_COMMANDS);
            self.add_cluster_json_fields();
            self.names.extend(response_enums::inventory(&broker));
            wait_until("the queues are sampled, and the deleted group no longer is", || {
                let metrics = broker.get("/metrics").1;
                metrics.contains("lockgate_queue_ready{") && !metrics.contains("lockgate_group_lag{")
            });
        }
        self.add_metrics(&broker);
        drop(broker);
        if release >= Release::Fourth {
            let broker = self.start_with_object_store();
            self.add_json_fields(&broker, FOURTH_JSON_COMMANDS);
            self.add_metrics(&broker);
            if release >= Release::Fifth {
                self.add_json_fields(&broker, FIFTH_JSON_COMMANDS);
                self.add_migration_json_fields(&broker);
            }
            if release >= Release::Sixth {
                self.add_json_fields(&broker, SIXTH_JSON_COMMANDS);
            }
        }
        self
    }

    /// Moves to a new directory, and starts a broker there.
    fn start_with_object_store(&mut self) -> Broker {
        self.scratch = Scratch::new();
        fs::create_dir(self.scratch.file("bucket")).unwrap();
        self.stdout(&["backup", "key", "--file", "backup-key"]);
        launch(&self.scratch, &[self.binary], &borrowed(&object_store(&self.scratch))).wait_ready()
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

    fn add_json_fields(&mut self, broker: &Broker, commands: &[&str]) {
        self.add_json_fields_with(broker, commands, &[]);
    }

    /// `options` are not part of the pinned names, so they may differ between runs.
    fn add_json_fields_with(&mut self, broker: &Broker, commands: &[&str], options: &[&str]) {
        fs::write(self.scratch.file("input"), "a line that is also a password\n").unwrap();
        for command in commands {
            let mut process = self.scratch.program(self.binary);
            process.args(command.split(' ')).args(options).args(["--json", "--server", &broker.client]);
            let output = process.args(["--api-key-file", "data/admin-key"]).output().unwrap();
            assert_eq!(output.status.success(), !command.ends_with("missing"), "{command}: {}", shown(&output));
            let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
            let value: Value = serde_json::from_slice(text).unwrap_or_else(|_| panic!("{command}: {}", shown(&output)));
            self.add_output(command, &value);

            let kind = match *command {
                "topic describe t" | "topic describe q" | "topic describe c" => "topic-setting",
                "settings list" => "runtime-setting",
                _ => continue,
            };
            let names = value["settings"].as_array().unwrap().iter().map(|setting| setting["name"].as_str().unwrap());
            self.names.extend(names.map(|name| format!("{kind} {name}")));
        }
    }

    /// Adds the reports of a migration from another broker, which stands in for Kafka.
    fn add_migration_json_fields(&mut self, target: &Broker) {
        let scratch = Scratch::new();
        let source = launch(&scratch, &[self.binary], &[]).wait_ready();
        self.stdout(&["topic", "create", "moved", "--server", &source.client]);
        self.stdout(&["produce", "moved", "--file", "input", "--server", &source.client]);
        self.add_json_fields_with(target, MIGRATE_JSON_COMMANDS, &["--from", &format!("kafka://{}", source.client)]);
    }

    /// Adds the output of the commands that a standalone broker rejects, and the types of a leaderless partition.
    fn add_cluster_json_fields(&mut self) {
        let (binary, nodes) = (self.binary, [Scratch::new(), Scratch::new(), Scratch::new()]);
        let secret = bootstrap::secret(&nodes[0], binary);
        let mut brokers =
            bootstrap::start(&nodes, &secret, |_| NodeOptions { launcher: vec![binary.into()], settings: Vec::new() });
        let server = brokers[1].client.clone();
        let run = |command: &str| -> Value {
            let mut process = nodes[0].program(binary);
            let output = process.args(command.split(' ')).arg("--json").env("LOCKGATE_SERVER", &server).output();
            let output = output.unwrap();
            assert!(output.status.success(), "{command}: {}", shown(&output));
            serde_json::from_slice(&output.stdout).unwrap()
        };
        wait_until("the features are finalized", || run("cluster status")["features"] != serde_json::json!([]));
        run("topic create spread --partitions 3 --replicas 1");
        run("topic create t --partitions 1 --replicas 1");
        let from = run("topic describe t")["partitions"][0]["replicas"][0].as_u64().unwrap();
        self.add_output("cluster move", &run(&format!("cluster move t 0 --from {from} --to {}", from % 3 + 1)));
        brokers[0].kill();
        let clone = run("storage clone --data-dir data --cluster-id 0123456789abcdef0123456789abcdef");
        self.add_output("storage clone", &clone);
        wait_until("the killed node's partition has no leader", || {
            let topic = run("topic describe spread");
            let mut partitions = topic["partitions"].as_array().unwrap().iter();
            let leaderless = partitions.find(|one| one["leader"].is_null() && one["error"].is_object());
            self.types.add_samples("json leaderless partition: ", leaderless.as_slice());
            leaderless.is_some()
        });
    }

    fn add_output(&mut self, command: &str, output: &Value) {
        let (location, mut output) = (format!("json {command}: "), output.clone());
        // Whether a shard has a busiest partition depends on the machine's load.
        let shards = output.get_mut("shards").and_then(Value::as_array_mut).into_iter().flatten();
        shards.filter_map(|shard| shard.get_mut("busiest")).for_each(|busiest| *busiest = Value::Null);
        self.add_fields(&location, &output);
        self.types.add_samples(&location, &[&output]);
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

    /// Adds the routes with their parameters, and the fields and enumeration values of the request and response types.
    fn add_http_api(&mut self, broker: &Broker) {
        let description: Value = serde_json::from_str(&broker.get("/v1/openapi.json").1).unwrap();
        self.types.add_description(&description);
        for (path, methods) in description["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let route = format!("{} {path}", method.to_uppercase());
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                let parameters = parameters.filter(|parameter| parameter["in"] == "query");
                self.names.extend(parameters.map(|one| format!("parameter {route} {}", one["name"].as_str().unwrap())));
                self.names.insert(format!("route {route}"));
            }
        }
        for (name, schema) in description["components"]["schemas"].as_object().unwrap() {
            self.add_schema(name, schema);
        }
    }

    fn add_schema(&mut self, name: &str, schema: &Value) {
        let fields = schema["properties"].as_object().into_iter().flatten();
        self.names.extend(fields.map(|(field, _)| format!("http-field {name}.{field}")));
        let values = schema["enum"].as_array().into_iter().flatten();
        self.names.extend(values.map(|value| format!("http-value {name} {value}")));
        let parts = ["allOf", "oneOf"].into_iter().filter_map(|combination| schema[combination].as_array());
        parts.flatten().for_each(|part| self.add_schema(name, part));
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

fn pinned(release: Release, file: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(release.fixture(file)).unwrap();
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

fn pin(file: &str, entries: &BTreeSet<String>) {
    let header = "# Generated from the released binary; see ../interface.rs.\n".to_owned();
    fs::write(Release::LATEST.fixture(file), entries.iter().fold(header, |text, entry| text + entry + "\n")).unwrap();
}

fn assert_types_kept(releases: impl IntoIterator<Item = Release>, current: &Types) {
    let mut breaks = Vec::new();
    for release in releases {
        let released = pinned(release, "types.txt");
        assert!(!released.is_empty(), "types.txt of {release:?} is empty");
        breaks.extend(current.breaks(&Types::parse(&released)).iter().map(|one| format!("{release:?}: {one}")));
    }
    assert!(breaks.is_empty(), "released JSON types changed; add a field instead: {breaks:#?}");
}

fn assert_still_present(file: &str, current: &BTreeSet<String>) {
    for release in Release::ALL {
        let released = pinned(release, file);
        assert!(!released.is_empty(), "{file} of {release:?} is empty");
        let missing: Vec<&String> = released.difference(current).collect();
        assert!(missing.is_empty(), "names of {release:?} were removed or changed: {missing:#?}");
    }
}

#[test]
fn released_commands_flags_settings_metrics_json_fields_and_routes_still_exist() {
    let current = Inventory::new(LOCKGATE).complete(Release::LATEST);
    assert_still_present("interface.txt", &current.names);
    assert_types_kept(Release::Third.and_later(), &current.types);
}

#[test]
fn released_response_enumerations_gain_no_value() {
    let scratch = Scratch::new();
    let current = response_enums::inventory(&scratch.broker());
    for release in Release::Third.and_later() {
        let added = response_enums::additions(&pinned(release, "interface.txt"), &current);
        assert!(added.is_empty(), "generated clients reject these new values; add a field instead: {added:#?}");
    }
}

#[test]
fn released_operations_errors_and_features_are_unchanged() {
    let operations = Op::ALL.iter().map(|op| format!("op {} {}", op.name(), op.number()));
    let errors = ErrorKind::ALL.iter().map(|kind| format!("error {} {} {:?}", kind.name(), kind.code(), kind.advice()));
    let bits = (0..u64::BITS).filter(|bit| features::SUPPORTED & (1_u64 << *bit) != 0);
    let supported = bits.map(|bit| format!("feature {} {bit}", features::names(1_u64 << bit)));
    // Reasons cannot be listed, so the released ones are looked up.
    let mut reasons = pinned(Release::LATEST, "protocol.txt");
    reasons.retain(|entry| entry.strip_prefix("reason ").and_then(Reason::from_name).is_some());
    assert_still_present("protocol.txt", &operations.chain(errors).chain(supported).chain(reasons).collect());
}

#[test]
#[ignore = "needs LOCKGATE_RELEASED_BINARY; run by `.ci/soak upgrade`"]
fn the_pinned_inventory_matches_the_released_binary() {
    let binary = released_binary().expect("LOCKGATE_RELEASED_BINARY is not set");
    let inventory = Inventory::new(&binary);
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let inventory = inventory.complete(Release::LATEST);
        pin("interface.txt", &inventory.names);
        return pin("types.txt", &inventory.types.entries());
    }
    // The first three releases print the same version number, so a binary is recognized by its commands.
    let release =
        Release::ALL.into_iter().find(|release| inventory.names.is_subset(&pinned(*release, "interface.txt")));
    let release = release.expect("the binary has commands or flags that no release has");
    let inventory = inventory.complete(release);
    assert_eq!(pinned(release, "interface.txt"), inventory.names);
    if release >= Release::Third {
        assert_types_kept([release], &inventory.types);
    }
}
