//! Topic settings: text as people write it, checked against the one table, becomes a typed [`TopicConfig`], and back.
//!
//! All that is wrong with a request is reported at once. What a broker's own limits allow is checked before a command is
//! written to the log ([`TopicLimits`] of that broker); while applying, only what holds for every broker
//! ([`TopicLimits::WIDEST`]), so that replicas with different configurations agree.

use std::collections::BTreeMap;

use lockgate_wire::proto::SettingOrigin;
use lockgate_wire::{Error, ErrorKind};

use crate::TopicKind;
use crate::features::QUEUE_POLICIES;
use crate::limits::{BATCH_HEADROOM_BYTES, MAX_SETTING_VALUE_BYTES, MAX_SETTINGS_PER_REQUEST};

mod config;
mod durability;
mod field;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use config::{
    Cleanup, Eviction, Fsync, MinAck, MultiPartition, Ordering, Overflow, ReadyOverflow, Suspend, Timestamps,
    TopicConfig,
};
pub use durability::durability_words;
pub use field::text_value;
pub use table::{SEGMENT_BYTES_DEFAULT, SETTINGS, Setting};
use value::Unit;

/// The `max_batch_bytes` of a new queue or cache: a value of 16 MiB with its key and headers.
const LARGE_BATCH_BYTES: u64 = 17 << 20;

/// Limits of a broker that a topic's settings must fit into.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicLimits {
    /// The largest frame that the broker takes.
    pub max_frame_bytes: u64,
    /// The largest log entry that the broker proposes.
    pub max_entry_bytes: u64,
}

impl TopicLimits {
    /// A journal holds at least this many of the largest entries.
    pub const ENTRIES_PER_JOURNAL: u64 = 4;

    /// What no broker exceeds.
    pub const WIDEST: Self = Self {
        max_frame_bytes: lockgate_wire::frame::HARD_MAX_FRAME_BYTES as u64,
        max_entry_bytes: lockgate_wire::frame::HARD_MAX_FRAME_BYTES as u64,
    };

    /// The largest `max_batch_bytes` that fits.
    pub fn max_batch_bytes(&self) -> u64 {
        self.max_frame_bytes.min(self.max_entry_bytes).saturating_sub(BATCH_HEADROOM_BYTES)
    }

    /// The `max_batch_bytes` for a queue or cache that sets none, unless these limits allow no more than the table's
    /// default. It is in whole MiB, and leaves space for a dead letter's headers.
    pub fn large_batch_setting(&self) -> Option<String> {
        let mebibytes = self.max_batch_bytes().saturating_sub(BATCH_HEADROOM_BYTES).min(LARGE_BATCH_BYTES) >> 20;
        (mebibytes > 1).then(|| format!("{mebibytes}MiB"))
    }

    /// What the operator can do so that a batch of this size fits.
    pub fn remedy(&self, batch_bytes: u64) -> String {
        let needed = batch_bytes + BATCH_HEADROOM_BYTES;
        let mebibytes = needed.div_ceil(1 << 20);
        let frame = (needed > self.max_frame_bytes).then(|| format!("raise limits.frame_bytes to {mebibytes}MiB"));
        let journal = (needed > self.max_entry_bytes).then(|| {
            format!(
                "finish any rolling upgrade and set journal.max_bytes to at least {}MiB",
                mebibytes * Self::ENTRIES_PER_JOURNAL
            )
        });
        frame.into_iter().chain(journal).collect::<Vec<_>>().join(", and ")
    }
}

/// A setting as `topic describe` shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingView {
    /// Its name.
    pub name: &'static str,
    /// Its value in canonical form.
    pub value: String,
    /// Whether the topic says so or the default.
    pub origin: SettingOrigin,
    /// What is allowed.
    pub bounds: String,
    /// What it does.
    pub description: &'static str,
}

/// The settings of a new topic: the defaults with `set` over them; an empty value is the default.
pub fn parse(kind: TopicKind, set: &BTreeMap<String, String>, limits: &TopicLimits) -> Result<TopicConfig, Error> {
    let mut defaults = TopicConfig::BLANK;
    for setting in SETTINGS {
        setting.field.read(setting.default, &mut defaults).expect("a test reads every default");
    }
    apply(kind, &defaults, set, limits)
}

/// The settings of a topic with `set` over what it has; an empty value is the default again.
pub fn alter(
    kind: TopicKind,
    config: &TopicConfig,
    set: &BTreeMap<String, String>,
    limits: &TopicLimits,
) -> Result<TopicConfig, Error> {
    let altered = apply(kind, config, set, limits)?;
    // A leader tracks per priority what may have been delivered.
    let fixed = [
        ("max_priority", config.max_priority, altered.max_priority),
        ("priority_step", config.priority_step, altered.priority_step),
    ];
    if let Some((name, value, _)) = fixed.into_iter().find(|(_, before, after)| before != after) {
        let message = format!("{name} is fixed at creation, here at {value}; create a new queue");
        return Err(Error::new(ErrorKind::InvalidSetting, message));
    }
    // A node with an older view would still admit producers, whose records would take the source's offsets.
    if altered.mirror.is_some() && altered.mirror != config.mirror {
        let message =
            "mirror is set at creation, and can only be removed; let `lockgate migrate copy` create the topic";
        return Err(Error::new(ErrorKind::InvalidSetting, message));
    }
    Ok(altered)
}

fn apply(
    kind: TopicKind,
    config: &TopicConfig,
    set: &BTreeMap<String, String>,
    limits: &TopicLimits,
) -> Result<TopicConfig, Error> {
    if set.len() > MAX_SETTINGS_PER_REQUEST {
        let message = format!("{} settings in one request; at most {MAX_SETTINGS_PER_REQUEST}", set.len());
        return Err(Error::new(ErrorKind::InvalidSetting, message).with_limit(MAX_SETTINGS_PER_REQUEST as u64));
    }
    let mut config = config.clone();
    let mut problems: Vec<String> =
        set.iter().filter_map(|(name, value)| apply_one(kind, &mut config, name, value).err()).collect();
    // Once, and only if the value itself is in its bounds: then `config` has it.
    if config.max_batch_bytes > limits.max_batch_bytes() {
        problems.push(batch_problem(&config, limits));
    }
    if config.is_tiered() && config.compacts() {
        problems.push("a compacted stream cannot be tiered; set cleanup = delete, or no local retention".into());
    }
    if config.max_priority > 0 && config.ordering == Ordering::Key {
        problems.push("priorities would break key order; set ordering = none, or max_priority = 0".into());
    }
    if problems.is_empty() {
        return Ok(config);
    }
    Err(Error::new(ErrorKind::InvalidSetting, problems.join("; ")))
}

/// Changes one setting, or says what is wrong with it.
fn apply_one(kind: TopicKind, config: &mut TopicConfig, name: &str, value: &str) -> Result<(), String> {
    let Some(setting) = settings_of(kind).find(|setting| setting.name == name) else {
        let allowed: Vec<_> = settings_of(kind).map(|setting| setting.name).collect();
        let (name, kind) = (shortened(name), kind_word(kind));
        return Err(format!("{name}: a {kind} has no such setting; it has {}", allowed.join(", ")));
    };
    let complain = |problem: &str| format!("{name} = {}: {problem}; allowed: {}", shortened(value), setting.bounds());
    if value.len() > MAX_SETTING_VALUE_BYTES {
        return Err(complain(&format!("{} bytes long, at most {MAX_SETTING_VALUE_BYTES}", value.len())));
    }
    if value.is_empty() {
        config.own.remove(setting.name);
        return setting.field.read(setting.default, config);
    }
    setting.field.read(value, config).map_err(|problem| complain(&problem))?;
    config.own.insert(setting.name);
    Ok(())
}

fn batch_problem(config: &TopicConfig, limits: &TopicLimits) -> String {
    let size = |bytes| Unit::Size.show(bytes);
    format!(
        "max_batch_bytes = {}: too large for this broker; at most {}, that is {} below its frame limit ({}) and below \
         its largest log entry ({}); {}",
        size(config.max_batch_bytes),
        size(limits.max_batch_bytes()),
        size(BATCH_HEADROOM_BYTES),
        size(limits.max_frame_bytes),
        size(limits.max_entry_bytes),
        limits.remedy(config.max_batch_bytes),
    )
}

impl TopicConfig {
    /// Respells the values of `set`, which produced this config, in canonical form. Commands must contain only that form:
    /// every replica parses them again, and older versions accept fewer spellings.
    pub(crate) fn canonical(&self, set: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut own = self.own_settings();
        set.into_keys().map(|name| own.remove_entry(&name).unwrap_or((name, String::new()))).collect()
    }

    /// The settings that the topic gives itself, in canonical form: [`parse`] makes the same config of them.
    pub fn own_settings(&self) -> BTreeMap<String, String> {
        let own = SETTINGS.iter().filter(|setting| self.own.contains(setting.name));
        own.map(|setting| (setting.name.to_string(), setting.field.show(self))).collect()
    }
}

/// Every setting that a topic of this kind has, with its value and where the value comes from.
pub fn describe(kind: TopicKind, config: &TopicConfig) -> Vec<SettingView> {
    settings_of(kind)
        .map(|setting| SettingView {
            name: setting.name,
            value: setting.field.show(config),
            origin: if config.own.contains(setting.name) { SettingOrigin::Topic } else { SettingOrigin::Default },
            bounds: setting.bounds(),
            description: setting.description,
        })
        .collect()
}

/// The cluster features that a command with these settings needs.
pub fn needed_features(set: &BTreeMap<String, String>) -> u64 {
    let ttl_ms = set.get("message_ttl_ms").and_then(|text| Unit::Duration.parse(text));
    let by_value = if ttl_ms.is_some_and(|ms| !table::BASIC_MESSAGE_TTL_MS.contains(&ms)) { QUEUE_POLICIES } else { 0 };
    let named = SETTINGS.iter().filter(|setting| set.contains_key(setting.name));
    named.fold(by_value, |all, setting| all | setting.feature)
}

fn settings_of(kind: TopicKind) -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(move |setting| setting.kinds.contains(&kind))
}

/// The word for a kind of topic.
pub fn kind_word(kind: TopicKind) -> &'static str {
    match kind {
        TopicKind::Stream => "stream",
        TopicKind::Queue => "queue",
        TopicKind::Cache => "cache",
    }
}

/// What somebody wrote, quoted, and cut so that an error stays readable.
fn shortened(text: &str) -> String {
    const SHOWN_CHARS_MAX: usize = 64;
    let mut shown: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    format!("{shown:?}")
}
