//! The settings that a source topic's configuration stands for.

use std::collections::BTreeMap;

use lockgate_kafka::import::{has_effect, stream_settings};
use lockgate_wire::proto::{self, SettingOrigin};
use lockgate_wire::value;

use crate::Finding;
use crate::fault::{Fault, Result};
use crate::kafka::source::metadata::Config;

/// The `config_source` of a topic's own configuration.
const OWN: i8 = 1;
/// The largest message that brokers accept with their default limits.
const MAX_MESSAGE_BYTES: u64 = 17 << 20;
/// They return to their defaults when the source no longer sets them.
const OPTIONAL: [&str; 3] = ["segment_bytes", "segment_ms", "kafka_configs"];

#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) values: BTreeMap<String, String>,
    /// What is not copied as it is.
    pub(crate) findings: Vec<Finding>,
}

/// Another Lockgate also lists its queues, whose cleanup policy is fixed.
pub(crate) fn is_stream(configs: &[Config]) -> bool {
    let find = |name: &str| configs.iter().find(|config| config.name.as_str() == name);
    find("delete.retention.ms").is_some() || find("cleanup.policy").is_none_or(|policy| !policy.read_only)
}

impl Settings {
    /// Inherited values are included, because the two clusters' defaults may differ.
    pub(crate) fn of(subject: &str, configs: &[Config]) -> Result<Self> {
        let (mut accepted, mut findings) = (Vec::new(), Vec::new());
        let mut warn = |problem: String, remedy: &str| findings.push(Finding::warning(subject, problem, remedy));
        let keeps_all =
            configs.iter().any(|one| one.name.as_str() == "cleanup.policy" && one.value.as_deref() == Some(""));
        for config in configs.iter().filter(|config| config.config_source == OWN || has_effect(&config.name)) {
            let (name, Some(given)) = (config.name.as_str(), config.value.as_deref()) else { continue };
            let value = match name {
                "cleanup.policy" if keeps_all => "delete".into(),
                "retention.ms" | "retention.bytes" if keeps_all => "-1".into(),
                "max.message.bytes" if given.parse::<u64>().is_ok_and(|bytes| bytes > MAX_MESSAGE_BYTES) => {
                    let remedy =
                        "for larger messages, raise limits.frame_bytes now and max_batch_bytes after the migration";
                    warn(format!("{name}={given} is lowered to {MAX_MESSAGE_BYTES}"), remedy);
                    MAX_MESSAGE_BYTES.to_string()
                }
                "remote.storage.enable" if given == "true" => {
                    let remedy = "configure an object store, and set local_retention_ms on the mirror";
                    warn(format!("{name}={given} is not copied, so all records go to the brokers' disks"), remedy);
                    continue;
                }
                "remote.storage.enable" | "local.retention.ms" | "local.retention.bytes" => continue,
                // They belong to a reassignment in the source.
                _ if name.ends_with(".throttled.replicas") => continue,
                "compression.type" if !matches!(given, "producer" | "uncompressed") => {
                    warn(
                        format!("{name}={given} has no effect: batches are stored as they are sent"),
                        "compress in the producers",
                    );
                    given.into()
                }
                _ => given.into(),
            };
            let pair = [(name.to_owned(), Some(value))];
            match stream_settings(&pair) {
                Err(why) if !has_effect(name) => {
                    warn(format!("not copied: {why}"), "check that no application depends on it")
                }
                _ => accepted.extend(pair),
            }
        }
        let values = stream_settings(&accepted)
            .map_err(|why| Fault::lasting(why, "change it in the source, or --exclude the topic"))?;
        Ok(Self { values, findings })
    }

    /// What has to change in a topic with the `current` settings.
    pub(crate) fn changes(&self, current: &[proto::Setting]) -> BTreeMap<String, String> {
        let change = |setting: &proto::Setting| match self.values.get(&setting.name) {
            Some(value) => (*value != setting.value).then(|| value.clone()),
            None => (OPTIONAL.contains(&&*setting.name) && setting.origin() == SettingOrigin::Topic).then(String::new),
        };
        current.iter().filter_map(|setting| Some((setting.name.clone(), change(setting)?))).collect()
    }

    /// How long the source keeps tombstones, if it compacts the topic.
    pub(crate) fn tombstone_ms(&self) -> Option<u64> {
        self.has_policy("compact").then(|| self.duration_ms("delete_retention_ms").unwrap_or(0))
    }

    fn has_policy(&self, policy: &str) -> bool {
        self.values.get("cleanup").is_some_and(|cleanup| cleanup.contains(policy))
    }

    fn duration_ms(&self, name: &str) -> Option<u64> {
        value::duration_ms(self.values.get(name)?)
    }
}
