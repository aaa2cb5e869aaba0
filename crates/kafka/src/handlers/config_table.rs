//! Kafka's topic configurations as native settings, and back.
//!
//! Declarative tools repeat a change until it reads back as they wrote it. So a value that its native setting clamps or
//! respells is also recorded, and is reported for as long as the setting agrees with it.

use std::collections::BTreeMap;

use lockgate_catalog::limits::MAX_SETTING_VALUE_BYTES;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, SettingOrigin};
use lockgate_wire::{Error, ErrorKind, value};

use crate::errors::{Code, Failure, Outcome};

/// A name and a value; without a value, the default applies.
pub(super) type Config = (String, Option<String>);

/// The native setting that holds the [`RECORDED`] configurations, as `NAME=VALUE;…`.
pub(super) const RECORD: &str = "kafka_configs";
pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
/// Has no effect. Its default is the majority that `acks=all` always needs.
const MIN_IN_SYNC: &str = "min.insync.replicas";
/// A local retention turns tiering on, unless this is set to `false`. It reads `true` on every tiered topic.
const REMOTE_STORAGE: &str = "remote.storage.enable";
const LONG_MAX: &str = "9223372036854775807";
const CENTURY_MS: u64 = 36_500 * 86_400_000;
const WEEK_MS: &str = "604800000";

#[derive(Clone, Copy)]
enum Type {
    /// Clamped to this range.
    Number(u64, u64),
    /// Raised to the minimum. A negative value, or one above the maximum, is unlimited.
    Limit(u64, u64),
    Integer,
    Positive,
    Ratio,
    Policy,
    Timestamps,
    Choice(&'static [&'static str]),
    Text,
}

const BOOLEAN: Type = Type::Choice(&["true", "false"]);
const DISABLED: Type = Type::Choice(&["false"]);
const COUNT: Type = Type::Number(0, u64::MAX);

/// Kafka's name, the native name, and the type.
const MAPPED: &[(&str, &str, Type)] = &[
    (CLEANUP_POLICY, "cleanup", Type::Policy),
    ("retention.ms", "retention_ms", Type::Limit(1_000, CENTURY_MS)),
    ("retention.bytes", "retention_bytes", Type::Limit(1 << 20, 1 << 50)),
    ("segment.bytes", "segment_bytes", Type::Number(1 << 20, 1 << 30)),
    ("segment.ms", "segment_ms", Type::Number(1, CENTURY_MS)),
    ("delete.retention.ms", "delete_retention_ms", Type::Number(0, CENTURY_MS)),
    ("min.compaction.lag.ms", "min_compaction_lag_ms", Type::Number(0, CENTURY_MS)),
    ("max.compaction.lag.ms", "max_compaction_lag_ms", Type::Limit(1, CENTURY_MS)),
    ("min.cleanable.dirty.ratio", "min_dirty_ratio", Type::Ratio),
    ("max.message.bytes", "max_batch_bytes", COUNT),
    ("message.timestamp.type", "timestamps", Type::Timestamps),
];

/// The local retention of tiered streams, in the form of [`MAPPED`]. These are also [`RECORDED`], and only that where
/// tiering cannot apply: every topic and cluster must accept them, as the releases without tiering did.
const LOCAL_RETENTION: &[(&str, &str, Type)] = &[
    ("local.retention.ms", "local_retention_ms", Type::Limit(1_000, CENTURY_MS)),
    ("local.retention.bytes", "local_retention_bytes", Type::Limit(1 << 20, 1 << 50)),
];

/// Configurations that are stored as they were given, with their defaults. Only the timestamp bounds and
/// [`LOCAL_RETENTION`] have an effect.
const RECORDED: &[(&str, &str, Type)] = &[
    ("compression.type", "producer", Type::Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])),
    ("compression.gzip.level", "-1", Type::Integer),
    ("compression.lz4.level", "9", Type::Integer),
    ("compression.zstd.level", "3", Type::Integer),
    ("file.delete.delay.ms", "0", COUNT),
    ("flush.messages", "1", COUNT),
    ("flush.ms", "0", COUNT),
    ("follower.replication.throttled.replicas", "", Type::Text),
    ("leader.replication.throttled.replicas", "", Type::Text),
    ("index.interval.bytes", "4096", COUNT),
    ("local.retention.bytes", "-2", Type::Integer),
    ("local.retention.ms", "-2", Type::Integer),
    ("message.downconversion.enable", "false", BOOLEAN),
    ("message.format.version", "3.0-IV1", Type::Text),
    ("message.timestamp.after.max.ms", LONG_MAX, COUNT),
    ("message.timestamp.before.max.ms", LONG_MAX, COUNT),
    ("message.timestamp.difference.max.ms", LONG_MAX, COUNT),
    (MIN_IN_SYNC, "1", Type::Positive),
    ("preallocate", "false", BOOLEAN),
    ("remote.log.copy.disable", "false", BOOLEAN),
    ("remote.log.delete.on.disable", "false", BOOLEAN),
    (REMOTE_STORAGE, "false", BOOLEAN),
    ("segment.index.bytes", "10485760", COUNT),
    ("segment.jitter.ms", "0", COUNT),
    ("unclean.leader.election.enable", "false", DISABLED),
];

/// The numbers that have 32 bits in Kafka.
const INTS: &[&str] = &[
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.zstd.level",
    "index.interval.bytes",
    "max.message.bytes",
    "segment.bytes",
    "segment.index.bytes",
];

impl Type {
    /// The error describes the allowed values.
    fn to_native(self, value: &str) -> Result<String, String> {
        let integer = || value.parse::<i64>().map_err(|_| "a whole number");
        Ok(match self {
            Self::Number(min, max) => u64::try_from(integer()?).map_err(|_| "0 or more")?.clamp(min, max).to_string(),
            Self::Limit(min, max) => match u64::try_from(integer()?) {
                Ok(number) if number <= max => number.max(min).to_string(),
                _ => "none".into(),
            },
            Self::Integer => integer()?.to_string(),
            Self::Positive => Some(integer()?).filter(|number| *number > 0).ok_or("1 or more")?.to_string(),
            Self::Ratio => ((value.parse::<f64>().map_err(|_| "0 to 1")? * 1e6).round() / 1e6).to_string(),
            Self::Policy => {
                let mut words: Vec<_> = value.split(',').map(str::trim).collect();
                words.sort_unstable();
                words.dedup();
                let is_valid = words.iter().all(|word| matches!(*word, "compact" | "delete"));
                is_valid.then(|| words.join(",")).ok_or("delete, compact, or both")?
            }
            Self::Timestamps => match value {
                "CreateTime" => "create".into(),
                "LogAppendTime" => "append".into(),
                _ => return Err("CreateTime, LogAppendTime".into()),
            },
            Self::Choice(words) => {
                (*words.iter().find(|word| word.eq_ignore_ascii_case(value)).ok_or_else(|| words.join(", "))?).into()
            }
            Self::Text if value.contains(';') => return Err("text without a semicolon".into()),
            Self::Text => value.into(),
        })
    }

    /// A valid value as Kafka reports it, unless the native setting reads back the same.
    fn spelling(self, value: &str, native: &str) -> Option<String> {
        let spelled = match self {
            Self::Timestamps => return None,
            Self::Policy if native.contains(',') && value.starts_with("delete") => "delete,compact",
            Self::Policy => native,
            _ => value,
        };
        (spelled != native && spelled != "-1").then(|| spelled.to_owned())
    }

    /// Kafka's number for the type of this configuration.
    fn code(self, name: &str) -> i8 {
        match self {
            _ if INTS.contains(&name) => 3,
            Self::Positive => 3,
            Self::Text if name.ends_with(".replicas") => 7,
            Self::Choice([.., "false"]) => 1,
            Self::Timestamps | Self::Choice(_) | Self::Text => 2,
            Self::Number(..) | Self::Limit(..) | Self::Integer => 5,
            Self::Ratio => 6,
            Self::Policy => 7,
        }
    }
}

/// Whether a topic from Kafka needs this configuration even if it has Kafka's default. Segments are sized differently.
pub(super) fn has_effect(name: &str) -> bool {
    MAPPED.iter().any(|(kafka, ..)| *kafka == name) && !name.starts_with("segment.")
}

/// The pairs in a value of [`RECORD`].
pub(super) fn recorded(text: &str) -> BTreeMap<&str, &str> {
    text.split(';').filter_map(|pair| pair.split_once('=')).collect()
}

fn value_of<'a>(settings: &'a [proto::Setting], name: &str) -> &'a str {
    settings.iter().find(|setting| setting.name == name).map_or("", |setting| &setting.value)
}

/// The value of a native local retention, as a number; `None` if the topic has none.
fn local_limit(settings: &[proto::Setting], native: &str) -> Option<String> {
    let number = match value_of(settings, native) {
        "" | "none" => None,
        text if native.ends_with("_ms") => value::duration_ms(text),
        text => value::size(text),
    };
    number.map(|number| number.to_string())
}

/// The native local retention that a valid Kafka value stands for, in the form of [`local_limit`].
fn given_limit(of: Type, given: &str) -> Option<String> {
    of.to_native(given).ok().filter(|native| native != "none")
}

fn is_tiered(settings: &[proto::Setting]) -> bool {
    LOCAL_RETENTION.iter().any(|(_, native, _)| local_limit(settings, native).is_some())
}

/// While remote storage is disabled, a local retention is only recorded. It takes effect once that is enabled.
fn switch_remote_storage(changes: &mut BTreeMap<String, String>, configs: &[Config], current: &[proto::Setting]) {
    let record = recorded(value_of(current, RECORD));
    let given = |name: &str| configs.iter().rfind(|config| config.0 == name).map(|config| config.1.as_deref());
    let is = |flag: &str, value: Option<&str>| value.is_some_and(|value| value.trim().eq_ignore_ascii_case(flag));
    let was_disabled = is("false", record.get(REMOTE_STORAGE).copied()) && !is_tiered(current);
    for &(kafka, native, limit) in LOCAL_RETENTION {
        if given(REMOTE_STORAGE).map_or(was_disabled, |value| is("false", value)) {
            changes.remove(native);
            changes.extend(local_limit(current, native).map(|_| (native.to_owned(), String::new())));
        } else if is("true", given(REMOTE_STORAGE).flatten()) && !is_tiered(current) && given(kafka).is_none() {
            let recorded = record.get(kafka).and_then(|value| given_limit(limit, value));
            changes.extend(recorded.map(|value| (native.to_owned(), value)));
        }
    }
}

/// Keeps Kafka's local retention from tiering a compacted topic. A topic that is tiered already cannot be compacted, so
/// its limit stays, and makes the change fail.
fn untier_compacted(changes: &mut BTreeMap<String, String>, current: &[proto::Setting]) {
    if changes.get("cleanup").map_or(value_of(current, "cleanup"), String::as_str).contains("compact") {
        untier(changes);
    }
}

/// Takes a native local retention out of rejected changes, and returns whether to submit them again. Only the catalog
/// leader knows whether it has an object store and the cluster feature.
pub(super) fn untier_rejected(
    changes: &mut BTreeMap<String, String>,
    current: &[proto::Setting],
    error: &Error,
) -> bool {
    // A tiered topic would keep its old limit, and report the new one.
    let count = changes.len();
    if !is_tiered(current)
        && matches!(error.kind, ErrorKind::InvalidRequest | ErrorKind::InvalidSetting | ErrorKind::NotSupported)
    {
        untier(changes);
    }
    changes.len() < count
}

fn untier(changes: &mut BTreeMap<String, String>) {
    changes.retain(|name, value| value.is_empty() || LOCAL_RETENTION.iter().all(|(_, native, _)| native != name));
}

/// The changes to a topic with the `current` settings. An empty value restores the default.
pub(super) fn to_settings(configs: &[Config], current: &[proto::Setting]) -> Outcome<BTreeMap<String, String>> {
    let before = recorded(value_of(current, RECORD));
    let mut record: BTreeMap<_, _> = before.iter().map(|(name, value)| (*name, format!("{name}={value}"))).collect();
    let mut settings = BTreeMap::new();
    for (name, value) in configs {
        let invalid = |why: &str| {
            let value = shown(value.as_deref().unwrap_or_default());
            Failure::new(Code::InvalidConfig, format!("{}={value}: {why}", shown(name)))
        };
        let convert = |of: Type| {
            let native = value.as_deref().map(|value| of.to_native(value.trim())).transpose();
            native.map_err(|allowed| invalid(&format!("unsupported value; allowed: {allowed}")))
        };
        let kept = if let Some((_, setting, of)) = MAPPED.iter().find(|(kafka, ..)| kafka == name) {
            let native = convert(*of)?.unwrap_or_default();
            let spelling = value.as_deref().and_then(|value| of.spelling(value.trim(), &native));
            settings.insert((*setting).to_owned(), native);
            spelling
        } else if let Some((_, _, of)) = RECORDED.iter().find(|(kafka, ..)| kafka == name) {
            if let Some((_, setting, limit)) = LOCAL_RETENTION.iter().find(|(kafka, ..)| kafka == name) {
                let native = convert(*limit)?.filter(|native| native != "none");
                if native == local_limit(current, setting) {
                    settings.remove(*setting);
                } else {
                    settings.insert((*setting).to_owned(), native.unwrap_or_default());
                }
            }
            convert(*of)?
        } else {
            return Err(invalid("not a topic configuration of Apache Kafka; remove it"));
        };
        match kept {
            Some(value) => record.insert(name, format!("{name}={value}")),
            None => record.remove(name.as_str()),
        };
    }
    switch_remote_storage(&mut settings, configs, current);
    untier_compacted(&mut settings, current);
    // Spellings alone must not make a change fail.
    if record.values().map(|pair| pair.len() + 1).sum::<usize>() > MAX_SETTING_VALUE_BYTES {
        record.retain(|name, _| MAPPED.iter().all(|(kafka, ..)| kafka != name));
    }
    let record = Vec::from_iter(record.into_values()).join(";");
    if recorded(&record) != before {
        settings.insert(RECORD.into(), record);
    }
    // A queue deletes records, but has no such setting.
    if !current.is_empty() && value_of(current, "cleanup").is_empty() {
        settings.retain(|name, value| name != "cleanup" || value.contains("compact"));
    }
    Ok(settings)
}

/// A configuration as it is reported.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) is_set: bool,
    pub(super) is_read_only: bool,
    pub(super) type_code: i8,
}

impl Entry {
    pub(super) fn fixed(name: &'static str, value: &dyn ToString) -> Self {
        let value = value.to_string();
        let of = [BOOLEAN, Type::Positive, Type::Policy].into_iter().find(|of| of.to_native(&value).is_ok());
        Self { name, value, is_set: false, is_read_only: true, type_code: of.unwrap_or(Type::Text).code(name) }
    }

    /// Kafka's number for a topic's own value, or for a default.
    pub(super) fn source(&self) -> i8 {
        if self.is_set { 1 } else { 5 }
    }
}

pub(super) fn to_entries(settings: &[proto::Setting], replication_factor: u32) -> Vec<Entry> {
    let entry =
        |name, value, is_set, of: Type| Entry { name, value, is_set, is_read_only: false, type_code: of.code(name) };
    let record = recorded(value_of(settings, RECORD));
    let mapped = MAPPED.iter().filter_map(|&(name, native, of)| {
        let Some(setting) = settings.iter().find(|setting| setting.name == native) else {
            return (name == CLEANUP_POLICY).then(|| Entry::fixed(name, &"delete"));
        };
        let value: String = match (native, setting.value.as_str()) {
            ("timestamps", "append") => "LogAppendTime".into(),
            ("timestamps", _) => "CreateTime".into(),
            ("cleanup" | "min_dirty_ratio", text) | (_, text @ "0") => text.into(),
            ("retention_ms" | "retention_bytes", "none") => "-1".into(),
            ("segment_ms", "none") if value_of(settings, "cleanup").contains("compact") => WEEK_MS.into(),
            (_, "none") => LONG_MAX.into(),
            (_, text) if native.ends_with("_ms") => value::duration_ms(text)?.to_string(),
            (_, text) => value::size(text)?.to_string(),
        };
        let is_set = setting.origin() == SettingOrigin::Topic;
        let spelling = record.get(name).filter(|spelled| is_set && of.to_native(spelled) == of.to_native(&value));
        Some(entry(name, spelling.map_or(value, |spelled| (*spelled).to_owned()), is_set, of))
    });
    let majority = (replication_factor / 2 + 1).to_string();
    let others = RECORDED.iter().map(|&(name, default, of)| {
        if let Some(&(_, native, limit)) = LOCAL_RETENTION.iter().find(|(kafka, ..)| *kafka == name) {
            let actual = local_limit(settings, native);
            let agrees = |given: &&str| actual.is_none() || given_limit(limit, given) == actual;
            let value = record.get(name).copied().filter(agrees).map(str::to_owned).or(actual);
            let is_set = value.is_some();
            return entry(name, value.unwrap_or_else(|| default.to_owned()), is_set, of);
        }
        let default = match name {
            MIN_IN_SYNC => majority.as_str(),
            REMOTE_STORAGE if is_tiered(settings) => return entry(name, "true".into(), record.contains_key(name), of),
            _ => default,
        };
        entry(name, record.get(name).copied().unwrap_or(default).to_owned(), record.contains_key(name), of)
    });
    mapped.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KAFKA: &str = "local.retention.ms";
    const NATIVE: &str = "local_retention_ms";

    fn topic(native: &str, record: &str) -> Vec<proto::Setting> {
        let setting =
            |name: &str, value: &str| proto::Setting { name: name.into(), value: value.into(), ..Default::default() };
        vec![setting(NATIVE, native), setting(RECORD, record)]
    }

    #[test]
    fn local_retention_is_sent_only_if_it_changes() {
        for (current, given, sent) in [
            ("none", Some("-2"), None),
            ("", Some("-1"), None),
            ("none", None, None),
            ("1h", Some("3600000"), None),
            ("none", Some("5"), Some("1000")),
            ("1h", Some("-2"), Some("")),
            ("1h", None, Some("")),
        ] {
            let changes = to_settings(&[(KAFKA.to_owned(), given.map(str::to_owned))], &topic(current, "")).unwrap();
            assert_eq!(changes.get(NATIVE).map(String::as_str), sent, "{current} {given:?}");
        }
    }

    #[test]
    fn disabled_remote_storage_prevents_tiering() {
        let disabled = "local.retention.ms=5000;remote.storage.enable=false";
        for (current, record, given, sent) in [
            ("none", "", disabled, None),
            ("none", disabled, "local.retention.ms=7000", None),
            ("none", disabled, "remote.storage.enable=true", Some("5000")),
            ("5s", "local.retention.ms=5000", "remote.storage.enable=false", Some("")),
            ("1h", disabled, "retention.ms=7000", None),
        ] {
            let configs = recorded(given).into_iter().map(|(name, value)| (name.into(), Some(value.into())));
            let changes = to_settings(&Vec::from_iter(configs), &topic(current, record)).unwrap();
            assert_eq!(changes.get(NATIVE).map(String::as_str), sent, "{current} {record} {given}");
        }
        let entries = to_entries(&topic("1h", disabled), 1);
        assert_eq!(entries.iter().find(|entry| entry.name == REMOTE_STORAGE).unwrap().value, "true");
    }

    #[test]
    fn compaction_leaves_local_retention_only_recorded() {
        let config = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let (compact, local) = (config(CLEANUP_POLICY, "compact"), config(KAFKA, "5000"));
        let created = to_settings(&[local, compact.clone()], &[]).unwrap();
        assert_eq!((created.get(NATIVE), created[RECORD].as_str()), (None, "local.retention.ms=5000"));
        let changes = to_settings(&[compact], &topic("5s", "local.retention.ms=5000")).unwrap();
        assert_eq!(changes.get(NATIVE), None, "the catalog has to see that the topic is tiered");
    }

    #[test]
    fn rejected_limit_of_a_tiered_topic_is_an_error() {
        let rejection = Error::new(ErrorKind::InvalidSetting, "no store");
        for (current, is_retried) in [("none", true), ("1h", false)] {
            let mut changes = BTreeMap::from([(NATIVE.to_owned(), "5000".to_owned())]);
            assert_eq!(untier_rejected(&mut changes, &topic(current, ""), &rejection), is_retried, "{current}");
        }
    }

    #[test]
    fn local_retention_reads_back_as_given_unless_another_applies() {
        for (native, record, reported) in [
            ("none", "", "-2"),
            ("none", "local.retention.ms=-1", "-1"),
            ("none", "local.retention.ms=5000", "5000"),
            ("1s", "local.retention.ms=5", "5"),
            ("1h", "local.retention.ms=-2", "3600000"),
        ] {
            let entries = to_entries(&topic(native, record), 1);
            assert_eq!(entries.iter().find(|entry| entry.name == KAFKA).unwrap().value, reported, "{native} {record}");
        }
    }
}
