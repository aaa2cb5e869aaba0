//! Merges all sources into one value per setting.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use lockgate_engine::settings::Plain;

use super::listeners::Listeners;
use super::{ConfigError, Kind, Machine, Origin, Preset, SETTINGS, Setting, Sources, Value, file, table};
use crate::cpus::{CpuAllocation, Placement, Topology};
use crate::tls::{TlsFile, TlsFiles};

/// Variables of the CLI that resemble settings of the `tls` section.
const CLI_VARIABLES: [&str; 4] =
    ["LOCKGATE_TLS_CA", "LOCKGATE_TLS_CERT", "LOCKGATE_TLS_KEY", "LOCKGATE_TLS_SERVER_NAME"];

/// Every setting with its value and origin. Always complete: an invalid value leaves the default in place, so that
/// later checks can still run.
pub(crate) struct Values {
    settings: BTreeMap<&'static str, (Value, Origin)>,
    /// The settings of additional listeners, whose names are not known in advance.
    pub(super) listeners: Listeners,
}

impl Values {
    pub(super) fn collect(sources: &Sources, errors: &mut Vec<ConfigError>) -> Values {
        let settings = SETTINGS.iter().map(|s| (s.name, (preset(s, &sources.machine), Origin::Default))).collect();
        let mut values = Values { settings, listeners: Listeners::default() };
        if let Some((path, text)) = &sources.file {
            for item in file::items(path, text, errors) {
                values.set(Origin::File { path: path.clone(), line: item.line }, &item.name, &item.text, errors);
            }
        }
        for setting in SETTINGS {
            let variable = setting.variable();
            if let Some(text) = sources.environment.get(&variable) {
                values.set(Origin::Environment(variable), setting.name, text, errors);
            }
        }
        for (variable, text) in &sources.environment {
            if let Some(name) = variable.strip_prefix("LOCKGATE_LISTENER_").filter(|_| !is_service_link(variable, text))
            {
                let name = name.to_lowercase().replace('_', ".");
                values.listeners.set(Origin::Environment(variable.clone()), &name, text, errors);
            }
        }
        unknown_variables(&sources.environment, errors);
        for (name, text) in &sources.flags {
            let flag = table::find(name).and_then(|setting| setting.flag).unwrap_or(name);
            values.set(Origin::Flag(flag.to_owned()), name, text, errors);
        }
        values
    }

    /// Resolves the CPU placement. If CPUs are listed and the shard count is not set, there is one shard per CPU.
    pub(super) fn placement(&mut self, topology: &Topology, errors: &mut Vec<ConfigError>) -> Placement {
        const ALLOCATION: &str = "shards.cpu_allocation";
        const SHARDS: &str = "shards.count";
        let (allocation, origin) = self.entry(ALLOCATION).clone();
        let Value::Cpus(allocation) = allocation else {
            unreachable!("{ALLOCATION} is a CPU allocation, not {allocation}")
        };
        let cpus = allocation.cpus(topology).unwrap_or_else(|problem| {
            errors.push(ConfigError { origin, setting: Some(ALLOCATION.into()), problem });
            Vec::new()
        });
        if allocation != CpuAllocation::All && !cpus.is_empty() && *self.origin(SHARDS) == Origin::Default {
            let shards = cpus.len().min(usize::from(table::MAX_SHARDS));
            self.settings.insert(SHARDS, (Value::Number(shards as u64), Origin::Default));
        }
        Placement::new(&allocation, cpus, self.number(SHARDS))
    }

    fn set(&mut self, origin: Origin, name: &str, text: &str, errors: &mut Vec<ConfigError>) {
        if let Some(name) = name.strip_prefix("listener.") {
            return self.listeners.set(origin, name, text, errors);
        }
        let Some(setting) = table::find(name) else {
            let problem = format!("unknown setting{}", nearest(name));
            return errors.push(ConfigError { origin, setting: Some(name.to_owned()), problem });
        };
        match setting.kind.parse(text) {
            Some(value) => drop(self.settings.insert(setting.name, (value, origin))),
            None => {
                let problem = format!("{text:?} is not allowed: {}", setting.kind.allowed());
                errors.push(ConfigError { origin, setting: Some(name.to_owned()), problem });
            }
        }
    }

    /// Moves a list that was given for one setting to another, and leaves the first one empty.
    pub(super) fn transfer(&mut self, from: &'static str, to: &'static str) {
        let given = self.settings.insert(from, (Value::Hosts(Vec::new()), Origin::Default));
        self.settings.extend(given.map(|given| (to, given)));
    }

    /// Replaces the value of a setting that was not given.
    pub(super) fn change_default(&mut self, name: &'static str, value: Value) {
        if *self.origin(name) == Origin::Default {
            self.settings.insert(name, (value, Origin::Default));
        }
    }

    pub(crate) fn get(&self, name: &'static str) -> &Value {
        &self.entry(name).0
    }
    pub(crate) fn origin(&self, name: &'static str) -> &Origin {
        &self.entry(name).1
    }
    pub(crate) fn number(&self, name: &'static str) -> u64 {
        match self.get(name) {
            Value::Number(number) => *number,
            other => unreachable!("{name} is a number, not {other}"),
        }
    }
    pub(crate) fn address(&self, name: &'static str) -> SocketAddr {
        match self.get(name) {
            Value::Address(address) => *address,
            other => unreachable!("{name} is an address, not {other}"),
        }
    }
    pub(super) fn list(&self, name: &'static str) -> Vec<String> {
        match self.get(name) {
            Value::Hosts(entries) => entries.clone(),
            other => unreachable!("{name} is a list, not {other}"),
        }
    }
    pub(crate) fn name(&self, name: &'static str) -> String {
        match self.get(name) {
            Value::Name(text) => text.clone(),
            other => unreachable!("{name} is a name, not {other}"),
        }
    }
    pub(crate) fn file(&self, name: &'static str) -> Option<&PathBuf> {
        match self.get(name) {
            Value::File(file) => file.as_ref(),
            other => unreachable!("{name} is a file, not {other}"),
        }
    }
    /// The files of these settings, if there are a certificate and a key.
    pub(super) fn tls(&self, [cert, key, ca]: [&'static str; 3]) -> Option<TlsFiles> {
        Some(TlsFiles { cert: self.tls_file(cert)?, key: self.tls_file(key)?, ca: self.tls_file(ca) })
    }
    pub(super) fn tls_file(&self, setting: &'static str) -> Option<TlsFile> {
        self.file(setting).map(|path| TlsFile { setting, path: path.clone() })
    }
    /// A choice of auto, off and on.
    pub(crate) fn unless_auto(&self, name: &'static str) -> Option<bool> {
        Some(self.word(name)).filter(|word| *word != "auto").map(|word| word == "on")
    }
    pub(crate) fn word(&self, name: &'static str) -> &'static str {
        match self.get(name) {
            Value::Choice(word) => word,
            other => unreachable!("{name} is a word, not {other}"),
        }
    }
    fn entry(&self, name: &'static str) -> &(Value, Origin) {
        self.settings.get(name).expect("every requested name is in the table; a test loads the defaults")
    }
}

fn preset(setting: &Setting, machine: &Machine) -> Value {
    let text = match (setting.preset, setting.kind) {
        (Preset::Text(text), _) => text.to_owned(),
        (Preset::Cores, Kind::Plain(Plain::Count { max, .. })) => {
            machine.cores.clamp(table::MIN_PRESET_SHARDS, max).to_string()
        }
        (Preset::QuarterOfMemory, Kind::Plain(Plain::Bytes { min, max, .. })) => {
            (machine.memory_bytes / 4).clamp(min, max).to_string()
        }
        (preset, kind) => unreachable!("{preset:?} is no default for {kind:?}"),
    };
    setting.kind.parse(&text).expect("a test reads every default")
}

/// Rejects unknown variables within a known section, so that a typo is not silently ignored. Other `LOCKGATE_`
/// variables belong to the CLI or to the process's supervisor.
fn unknown_variables(environment: &BTreeMap<String, String>, errors: &mut Vec<ConfigError>) {
    let ours = environment.iter().filter(|(name, text)| name.starts_with("LOCKGATE_") && !is_service_link(name, text));
    for (variable, _) in ours {
        let has_known_section = SETTINGS.iter().filter_map(Setting::section).any(|section| {
            variable
                .strip_prefix("LOCKGATE_")
                .and_then(|rest| rest.strip_prefix(&section.to_uppercase()))
                .is_some_and(|rest| rest.starts_with('_'))
        });
        let is_cli_variable = CLI_VARIABLES.contains(&variable.as_str());
        if has_known_section && !is_cli_variable && !SETTINGS.iter().any(|setting| setting.variable() == *variable) {
            let name = variable.trim_start_matches("LOCKGATE_").to_lowercase().replacen('_', ".", 1);
            let problem = format!("unknown setting{}", nearest(&name));
            errors.push(ConfigError { origin: Origin::Environment(variable.clone()), setting: None, problem });
        }
    }
}

/// Whether this is a Kubernetes service link. Every pod gets them for every service, and a service may be called
/// `lockgate-admin`.
fn is_service_link(variable: &str, text: &str) -> bool {
    let has_number = |rest: &str| rest.starts_with(|first: char| first.is_ascii_digit());
    variable.contains("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.ends_with("_PORT") && text.contains("://")
        || variable.split("_PORT_").skip(1).any(has_number)
}

/// Suggests a setting with a similar name.
fn nearest(name: &str) -> String {
    let best = SETTINGS.iter().map(|setting| (edit_distance(name, setting.name), setting.name)).min();
    match best {
        Some((distance, close)) if distance <= 1 + name.len() / 3 => format!("; did you mean {close}?"),
        _ => String::new(),
    }
}

/// The Levenshtein distance.
fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.bytes().enumerate() {
            let substituted = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}
