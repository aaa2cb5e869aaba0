//! How one setting is read, checked, shown, and where in the config it lives.

use lockgate_wire::key_events::EventFlags;
use lockgate_wire::name::TopicName;
use lockgate_wire::value;

use super::config::{Fsync, TopicConfig};
use super::value::Unit;
use crate::Selector;

/// Shortest and longest interval of `fsync = interval(…)`, in milliseconds.
pub(super) const FSYNC_INTERVAL_MS: (u64, u64) = (1, 60_000);

/// The longest text setting, which is that of an AMQP name.
const MAX_TEXT_BYTES: usize = 255;

/// A field of the config.
pub(super) struct At<T: 'static> {
    pub(super) get: fn(&TopicConfig) -> T,
    pub(super) set: fn(&mut TopicConfig, T),
}

/// The sorts of settings.
pub(super) enum Field {
    /// `always` or `interval(50ms)`.
    Fsync(At<Fsync>),
    /// A number within bounds, both allowed.
    Number { unit: Unit, min: u64, max: u64, at: At<u64> },
    /// A number within bounds, or `none`.
    Optional { unit: Unit, min: u64, max: u64, at: At<Option<u64>> },
    /// One of a few words; `set` says whether it knows the word.
    Choice {
        words: &'static [&'static str],
        get: fn(&TopicConfig) -> &'static str,
        set: fn(&mut TopicConfig, &str) -> bool,
    },
    /// A decimal from 0 to 1, kept in millionths.
    Ratio(At<u64>),
    /// `true` or `false`.
    Flag(At<bool>),
    /// A topic's name, or `none`.
    Topic(At<Option<String>>),
    /// `NAME=VALUE` pairs between semicolons, or `none`.
    Pairs(At<Option<String>>),
    /// Any short text, or `none`. Enclosing double quotes are removed.
    Text(At<Option<String>>),
    /// A node selector, or `none`.
    Nodes(At<Option<Selector>>),
    /// Redis's flags for keyspace notifications, or `none`.
    Events(At<EventFlags>),
}

impl Field {
    /// Writes the value into the config, or says what is wrong with it.
    pub(super) fn read(&self, text: &str, config: &mut TopicConfig) -> Result<(), String> {
        match self {
            Self::Fsync(at) => (at.set)(config, fsync(text)?),
            Self::Number { unit, min, max, at } => (at.set)(config, number(*unit, text, *min, *max)?),
            Self::Optional { at, .. } if value::is_unlimited(text) => (at.set)(config, None),
            Self::Optional { unit, min, max, at } => (at.set)(config, Some(number(*unit, text, *min, *max)?)),
            Self::Choice { words, set, .. } => {
                if !value::choice(text, words).is_some_and(|word| set(config, word)) {
                    return Err("not one of the allowed values".into());
                }
            }
            Self::Ratio(at) => {
                let ratio = text.trim().parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
                (at.set)(config, (ratio.ok_or("not a ratio such as 0.5")? * 1e6).round() as u64);
            }
            Self::Flag(at) => (at.set)(config, value::boolean(text).ok_or("not a boolean")?),
            Self::Topic(at) | Self::Pairs(at) | Self::Text(at) if is_none(text) => (at.set)(config, None),
            Self::Text(at) => {
                let text = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
                if text.len() > MAX_TEXT_BYTES || text.contains(char::is_control) {
                    return Err("too long, or has a control character".into());
                }
                (at.set)(config, Some(text.into()));
            }
            Self::Events(at) if is_none(text) => (at.set)(config, EventFlags::NONE),
            Self::Events(at) => {
                (at.set)(config, EventFlags::parse(text).map_err(|flag| format!("has the unsupported flag {flag:?}"))?);
            }
            Self::Nodes(at) if is_none(text) => (at.set)(config, None),
            Self::Nodes(at) => (at.set)(config, Some(Selector::parse(text)?)),
            Self::Pairs(at) => {
                if text.contains(char::is_control) || !text.split(';').all(|pair| pair.contains('=')) {
                    return Err("not a list of pairs".into());
                }
                (at.set)(config, Some(text.into()));
            }
            Self::Topic(at) => {
                let name = TopicName::parse(text).map_err(|error| error.message)?;
                (at.set)(config, Some(name.to_string()));
            }
        }
        Ok(())
    }

    /// The value in its one canonical form, which [`Field::read`] reads back.
    pub(super) fn show(&self, config: &TopicConfig) -> String {
        let or_none = |value: Option<String>| value.unwrap_or_else(|| "none".into());
        match self {
            Self::Fsync(at) => match (at.get)(config) {
                Fsync::Always => "always".into(),
                Fsync::Interval { ms } => format!("interval({})", Unit::Duration.show(ms.into())),
            },
            Self::Number { unit, at, .. } => unit.show((at.get)(config)),
            Self::Optional { unit, at, .. } => or_none((at.get)(config).map(|number| unit.show(number))),
            Self::Choice { get, .. } => get(config).into(),
            Self::Ratio(at) => ((at.get)(config) as f64 / 1e6).to_string(),
            Self::Flag(at) => (at.get)(config).to_string(),
            Self::Events(at) => or_none(Some((at.get)(config).to_string()).filter(|flags| !flags.is_empty())),
            Self::Nodes(at) => or_none((at.get)(config).map(|selector| selector.to_string())),
            Self::Text(at) => or_none((at.get)(config).as_deref().map(text_value)),
            Self::Topic(at) | Self::Pairs(at) => or_none((at.get)(config)),
        }
    }

    /// What is allowed.
    pub(super) fn bounds(&self) -> String {
        match self {
            Self::Fsync(_) => {
                let (min, max) = FSYNC_INTERVAL_MS;
                let show = |ms| Unit::Duration.show(ms);
                format!("always, or interval({}) to interval({})", show(min), show(max))
            }
            Self::Number { unit, min, max, .. } => format!("{} to {}", unit.show(*min), unit.show(*max)),
            Self::Optional { unit, min, max, .. } => format!("{} to {}, or none", unit.show(*min), unit.show(*max)),
            Self::Choice { words, .. } => words.join(", "),
            Self::Ratio(_) => "0 to 1".into(),
            Self::Flag(_) => "true, false".into(),
            Self::Events(_) => "K, E or both with flags of Ag$lshzxetn, or none".into(),
            Self::Nodes(_) => "conditions such as region=eu,tier=hot, or none".into(),
            Self::Pairs(_) => "NAME=VALUE pairs between semicolons, or none".into(),
            Self::Text(_) => format!("up to {MAX_TEXT_BYTES} bytes of text, \"\" for the empty text, or none"),
            Self::Topic(_) => "a topic of the same tenant, or none".into(),
        }
    }
}

/// The value that gives a text setting exactly this text, even an empty one or `none`.
pub fn text_value(text: &str) -> String {
    if text.is_empty() || is_none(text) || text.starts_with('"') { format!("\"{text}\"") } else { text.into() }
}

fn is_none(text: &str) -> bool {
    matches!(text, "none" | "unlimited")
}

fn number(unit: Unit, text: &str, min: u64, max: u64) -> Result<u64, String> {
    let number = unit.parse(text).ok_or_else(|| format!("not {}", unit.form()))?;
    if number < min {
        return Err("too small".into());
    }
    if number > max {
        return Err("too large".into());
    }
    Ok(number)
}

fn fsync(text: &str) -> Result<Fsync, String> {
    let text = text.trim().to_ascii_lowercase();
    if text == "always" {
        return Ok(Fsync::Always);
    }
    let interval = text.strip_prefix("interval:").or_else(|| text.strip_prefix("interval(")?.strip_suffix(')'));
    let interval = interval.ok_or("neither always nor an interval such as interval(50ms)")?;
    let (min, max) = FSYNC_INTERVAL_MS;
    let ms = number(Unit::Duration, interval, min, max)?;
    Ok(Fsync::Interval { ms: u32::try_from(ms).expect("within the bounds just checked") })
}
