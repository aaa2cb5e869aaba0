//! The configurations of a share group. Its work groups get a change with the next heartbeat.

use std::collections::BTreeMap;

use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, ShareGroupOk, ShareStep};
use lockgate_wire::share::{DELIVERY_LIMIT, HEARTBEAT_MS, LOCK_MS, MAX_LOCKS, NumericConfig, SESSION_MS};

use super::{Group, retried};
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome};
use crate::handlers::config_table::{Config, Entry};

const RESET: &str = "share.auto.offset.reset";
const NUMERIC: [NumericConfig; 5] = [DELIVERY_LIMIT, HEARTBEAT_MS, LOCK_MS, MAX_LOCKS, SESSION_MS];
/// Work groups have no other behavior.
const FIXED: [(&str, &str); 2] =
    [("share.isolation.level", "read_committed"), ("share.renew.acknowledge.enable", "true")];

/// Where a group starts in a topic.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Reset {
    Earliest,
    Latest,
    Ago { ms: u64 },
}

impl Reset {
    pub(super) fn of(configs: &BTreeMap<String, String>) -> Self {
        configs.get(RESET).and_then(|text| Self::parse(text)).unwrap_or(Self::Latest)
    }

    fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => {
                let span: jiff::Span = text.strip_prefix("by_duration:")?.parse().ok()?;
                let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
                Some(Self::Ago { ms: duration.as_millis().try_into().ok()? })
            }
        }
    }
}

fn defaults() -> impl Iterator<Item = (&'static str, String)> {
    let texts = FIXED.into_iter().chain([(RESET, "latest")]).map(|(name, value)| (name, value.to_owned()));
    NUMERIC.into_iter().map(|config| (config.name, config.default.to_string())).chain(texts)
}

fn check(name: &str, value: &str) -> Outcome<()> {
    let (is_valid, expected) = if let Some(config) = NUMERIC.iter().find(|config| config.name == name) {
        (config.parse(value).is_some(), format!("{} to {}", config.bounds[0], config.bounds[1]))
    } else if let Some((_, only)) = FIXED.into_iter().find(|(own, _)| *own == name) {
        (value == only, format!("{only}, the only supported value"))
    } else if name == RESET {
        (Reset::parse(value).is_some(), "earliest, latest or a duration such as by_duration:PT1H".into())
    } else {
        (false, format!("one of the names {}", Vec::from_iter(defaults().map(|(name, _)| name)).join(", ")))
    };
    if is_valid {
        Ok(())
    } else {
        Err(Failure::new(Code::InvalidConfig, format!("{}={}: expected {expected}", shown(name), shown(value))))
    }
}

pub(in crate::handlers) async fn describe(cx: &Cx, id: &str) -> Outcome<Vec<Entry>> {
    let read = async { Group::find(cx, id).await?.call(ShareStep::ReadConfigs).await };
    let configs = read.await.map_err(Failure::of_group)?.configs;
    let entry = |(name, default): (&'static str, String)| Entry {
        is_set: configs.contains_key(name),
        is_read_only: false,
        ..Entry::fixed(name, configs.get(name).unwrap_or(&default))
    };
    Ok(defaults().map(entry).collect())
}

/// With `replaces`, the configurations that are not named return to their defaults.
pub(in crate::handlers) async fn alter(
    cx: &Cx,
    id: &str,
    changes: Vec<Config>,
    replaces: bool,
    validate_only: bool,
) -> Outcome<()> {
    changes.iter().try_for_each(|(name, value)| value.iter().try_for_each(|value| check(name, value)))?;
    let reset = defaults().filter(|_| replaces).map(|(name, _)| (name.to_owned(), None));
    let configs = reset.chain(changes).map(|(name, value)| (name, value.unwrap_or_default())).collect();
    let group = Group::find(cx, id).await.map_err(Failure::of_group)?;
    let request = proto::ShareGroup { configs, validate_only, ..group.request(ShareStep::Configure) };
    retried::<ShareGroupOk>(cx, request).await.map(drop).map_err(Failure::of_group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_takes_an_iso_duration() {
        assert_eq!(Reset::parse("by_duration:P1DT1.5S"), Some(Reset::Ago { ms: 86_401_500 }));
        assert_eq!(["by_duration:-PT1H", "by_duration:P1M", "none"].map(Reset::parse), [None; 3]);
    }
}
