//! Runtime settings. Their cluster-wide values are in the catalog, and override a node's own configuration.
//!
//! This table defines them, and the server's table of all settings includes it. A change is validated before it is
//! proposed. A value that this build does not know or allow was set by another build: the node ignores it and keeps its
//! own.

mod value;

use std::collections::BTreeMap;

use lockgate_catalog::limits::MAX_SETTINGS_PER_REQUEST;
use lockgate_catalog::view::ClusterSettings;
use lockgate_wire::name::shown;
use lockgate_wire::{Error, ErrorKind, proto};

use super::NodeConfig;

pub use self::value::{Plain, PlainValue, size};

/// A setting that may change while the node runs.
#[derive(Clone, Copy, Debug)]
pub struct RuntimeSetting {
    /// `section.key`.
    pub name: &'static str,
    /// Type and bounds.
    pub kind: Plain,
    /// The default, as a user would write it.
    pub default: &'static str,
    /// One sentence.
    pub help: &'static str,
    get: fn(&NodeConfig) -> PlainValue,
    set: fn(&mut NodeConfig, PlainValue),
}

macro_rules! number {
    ($name:literal, $kind:expr, $default:literal, $($field:ident).+: $type:ty, $help:literal) => {
        RuntimeSetting {
            name: $name,
            kind: $kind,
            default: $default,
            help: $help,
            get: |node| PlainValue::Number(u64::from(node.$($field).+)),
            set: |node, value| {
                if let PlainValue::Number(number) = value {
                    node.$($field).+ = <$type>::try_from(number).unwrap_or(<$type>::MAX);
                }
            },
        }
    };
}

const fn count(max: u64) -> Plain {
    Plain::Count { min: 1, max }
}

const fn duration(min_ms: u64, max_ms: u64) -> Plain {
    Plain::Duration { min_ms, max_ms }
}

fn optional_switch(is_on: Option<bool>) -> PlainValue {
    PlainValue::Word(is_on.map_or("auto", |on| if on { "on" } else { "off" }))
}

fn unless_auto(value: PlainValue) -> Option<bool> {
    (value != PlainValue::Word("auto")).then_some(value == PlainValue::Word("on"))
}

/// All of them, in the order of their names.
pub const SETTINGS: &[RuntimeSetting] = &[
    RuntimeSetting {
        name: "broker.force_gateway",
        kind: Plain::Choice(&["off", "on"]),
        default: "off",
        help: "Gives clients a gateway for every partition, and makes public brokers forward instead of redirecting.",
        get: |node| PlainValue::Word(if node.limits.routing.force_gateway { "on" } else { "off" }),
        set: |node, value| node.limits.routing.force_gateway = value == PlainValue::Word("on"),
    },
    number!(
        "cache.max_memory_bytes",
        Plain::Bytes { min: 0, max: 64 << 40, multiple_of: 1 },
        "0B",
        limits.cache_memory.max_bytes: u64,
        "Maximum size of all cache replicas on a broker; at the limit, keys are evicted or writes are rejected. 0 means a third of its memory beyond 128MiB, and at most 36% applies."
    ),
    number!(
        "cache.script_timeout",
        duration(1_000, 20_000),
        "5s",
        limits.work.script_timeout_ms: u64,
        "CPU time after which a Redis script or transaction fails without effect. Its partition's writes wait meanwhile."
    ),
    number!(
        "cluster.controllers",
        count(7),
        "5",
        limits.cluster.controllers: u32,
        "Maximum voters in the catalog's Raft group; nodes with the controller role are promoted up to an odd number."
    ),
    number!(
        "cluster.doubt_wait",
        duration(1_000, 7 * 24 * 3_600_000),
        "60s",
        limits.cluster.doubt_wait_ms: u64,
        "How long a replica that may have lost its last journal write blocks an election while another voter is absent. It then votes, and reports a possible loss."
    ),
    RuntimeSetting {
        name: "cluster.finalize_features",
        kind: Plain::Choice(&["auto", "manual"]),
        default: "auto",
        help: "auto enables new cluster features, permanently, once every node supports them; manual postpones that, so an upgrade can be rolled back.",
        get: |node| PlainValue::Word(if node.limits.hold_features { "manual" } else { "auto" }),
        set: |node, value| node.limits.hold_features = value == PlainValue::Word("manual"),
    },
    number!(
        "cluster.node_timeout",
        duration(1_000, 600_000),
        "3s",
        limits.cluster.node_timeout_ms: u64,
        "A node that sends nothing for this long is dead; nodes send at least six heartbeats in this time."
    ),
    number!(
        "compaction.bytes_per_second",
        Plain::Bytes { min: 1 << 20, max: 16 << 30, multiple_of: 1 },
        "64MiB",
        limits.compaction_bytes_per_second: u64,
        "Maximum bytes that each shard reads and writes per second for compaction."
    ),
    number!(
        "compaction.memory_bytes",
        Plain::Bytes { min: 1 << 20, max: 64 << 30, multiple_of: 1 },
        "384MiB",
        limits.compaction_memory_bytes: u64,
        "Memory for compaction's key maps, divided among the shards, up to 192MiB each. A pass covers 55,000 keys per MiB."
    ),
    number!(
        "disk.min_free_bytes",
        Plain::Bytes { min: 0, max: 64 << 40, multiple_of: 1 },
        "0B",
        limits.disk_min_free_bytes: u64,
        "Free space below which growing streams and queues are stopped; at a third of it, all growth is. 0 means 10% of the volume, from 256MiB to 8GiB, but only a warning on volumes below 768MiB and in clusters created before 0.5.0."
    ),
    number!(
        "groups.expire_after",
        duration(0, 365 * 24 * 3_600_000),
        "0ms",
        limits.group_expiry_ms: u64,
        "A consumer group without members or commits for this long is deleted with its offsets; 0 leaves expiry to groups.expire_kafka."
    ),
    RuntimeSetting {
        name: "groups.expire_kafka",
        kind: Plain::Choice(&["auto", "off", "on"]),
        default: "auto",
        help: "While groups.expire_after is 0, deletes a Kafka group after seven days without members or commits. auto is on, except in clusters created before 0.7.0 and where groups.expire_after is set.",
        get: |node| optional_switch(node.limits.expires_kafka_groups),
        set: |node, value| node.limits.expires_kafka_groups = unless_auto(value),
    },
    number!(
        "limits.cursors_per_partition",
        // A replica that lags is given all cursors and producers of a partition in one frame.
        count(100_000),
        "10000",
        limits.cursors_per_partition: u32,
        "Maximum cursors per partition; at the limit, commits under a new name are rejected."
    ),
    number!(
        "limits.producers_per_partition",
        count(100_000),
        "10000",
        limits.producers_per_partition: u32,
        "Maximum idempotent producers tracked per partition; near the limit, the longest idle ones are evicted."
    ),
    RuntimeSetting {
        name: "limits.recent_records",
        kind: Plain::Choice(&["auto", "off", "on"]),
        default: "auto",
        help: "Keeps the records of the last minutes of streams in spare memory. auto is on, except in clusters created before 0.7.0 and on brokers with a lowered limits.tail_bytes_per_shard.",
        get: |node| optional_switch(node.limits.recent_records),
        set: |node, value| node.limits.recent_records = unless_auto(value),
    },
    RuntimeSetting {
        name: "limits.replicas_by_memory",
        kind: Plain::Choice(&["auto", "off", "on"]),
        default: "auto",
        help: "Refuses topics, partitions and queues whose replicas a broker has no memory for. auto is on, except in clusters created before 0.7.0.",
        get: |node| optional_switch(node.limits.replicas_by_memory),
        set: |node, value| node.limits.replicas_by_memory = unless_auto(value),
    },
    number!(
        "limits.subscriptions_per_session",
        // The answer to a list of all of them fits a frame.
        count(10_000),
        "4096",
        limits.subscriptions_per_session: u32,
        "Maximum subscriptions per session; a reader or worker has one for each partition. Further subscriptions are \
         rejected."
    ),
    number!(
        "limits.topics_per_request",
        count(100_000),
        "1000",
        limits.topics_per_request: u32,
        "Maximum topics in one request; larger requests are rejected."
    ),
    number!(
        "limits.transaction_timeout",
        duration(1_000, i32::MAX as u64),
        "3600s",
        limits.transaction_timeout_ms: u64,
        "Maximum transaction.timeout.ms of a Kafka producer; a longer one is rejected when the producer starts."
    ),
    RuntimeSetting {
        name: "log.level",
        kind: Plain::Choice(&["error", "warn", "info", "debug"]),
        default: "info",
        help: "Minimum severity of log lines.",
        get: |node| PlainValue::Word(node.log_level),
        set: |node, value| {
            if let PlainValue::Word(word) = value {
                node.log_level = word;
            }
        },
    },
    number!(
        "metrics.max_series",
        Plain::Count { min: 0, max: 100_000 },
        "1000",
        limits.max_series: u32,
        "Maximum series per broker of each lag and queue metric, and topics and groups per shard with a history; the largest are kept."
    ),
    RuntimeSetting {
        name: "metrics.per_topic",
        kind: Plain::Choice(&["off", "on"]),
        default: "off",
        help: "Exports the metrics whose only label is the topic, which have one series per topic and broker.",
        get: |node| PlainValue::Word(if node.limits.per_topic_metrics { "on" } else { "off" }),
        set: |node, value| node.limits.per_topic_metrics = value == PlainValue::Word("on"),
    },
    number!(
        "metrics.sample_interval",
        duration(100, 60_000),
        "5s",
        limits.sample_interval_ms: u64,
        "How often lag, queue depth, rates and sizes are sampled. Use the same value on all nodes."
    ),
    RuntimeSetting {
        name: "placement.balance",
        kind: Plain::Choice(&["auto", "off"]),
        default: "auto",
        help: "auto evens out bytes, replicas and leaders, and relieves filling disks; off makes only the moves that are required.",
        get: |node| PlainValue::Word(if node.limits.cluster.balances { "auto" } else { "off" }),
        set: |node, value| node.limits.cluster.balances = value == PlainValue::Word("auto"),
    },
    number!(
        "placement.max_moves_per_node",
        count(256),
        "8",
        limits.cluster.max_moves_per_node: u32,
        "Maximum replica moves in flight to or from one node."
    ),
    number!(
        "placement.move_bytes_per_second",
        Plain::Bytes { min: 64 << 10, max: 64 << 30, multiple_of: 1 },
        "64MiB",
        limits.cluster.move_bytes_per_second: u64,
        "Maximum rate at which a node copies replicas that move to it; it must exceed their publish rate."
    ),
    number!(
        "placement.move_throttle",
        Plain::Bytes { min: 0, max: 64 << 30, multiple_of: 1 },
        "0B",
        limits.cluster.move_throttle: u64,
        "A rate that replaces placement.move_bytes_per_second; Kafka's reassignment tool sets and removes it. A rate \
         below 64KiB counts as 64KiB, and 0 as none."
    ),
    RuntimeSetting {
        name: "placement.moves",
        kind: Plain::Choice(&["running", "paused"]),
        default: "running",
        help: "paused starts no replica moves and suspends the copying of those in flight.",
        get: |node| PlainValue::Word(if node.limits.cluster.moves_paused { "paused" } else { "running" }),
        set: |node, value| node.limits.cluster.moves_paused = value == PlainValue::Word("paused"),
    },
    number!(
        "placement.replace_after",
        duration(1_000, 365 * 24 * 3_600_000),
        "600s",
        limits.cluster.replace_after_ms: u64,
        "The replicas of a node that has been down for this long are rebuilt on other nodes."
    ),
    RuntimeSetting {
        name: "routing.follower_reads",
        kind: Plain::Choice(&["auto", "off", "on"]),
        default: "auto",
        help: "Serves the readers of streams from the nearest replica instead of the leader. auto is on, except in clusters created before 0.6.0.",
        get: |node| optional_switch(node.limits.routing.follower_reads),
        set: |node, value| node.limits.routing.follower_reads = unless_auto(value),
    },
    number!(
        "routing.forward_timeout_ms",
        Plain::Millis { min: 100, max: 600_000 },
        "30000",
        limits.routing.forward_timeout_ms: u64,
        "How long an owner may take to respond to a forwarded request; then the client gets 504 and the upstream session is closed."
    ),
    number!(
        "routing.max_inflight_forward_bytes",
        Plain::Bytes { min: 64 << 10, max: 64 << 30, multiple_of: 1 },
        "256MiB",
        limits.routing.max_inflight_forward_bytes: u64,
        "Maximum bytes of in-flight forwarded requests; at the limit, a publish waits for one heartbeat interval, \
         then gets 503."
    ),
    number!(
        "routing.max_upstream_sessions",
        count(1 << 20),
        "524288",
        limits.routing.max_upstream_sessions: u32,
        "Maximum upstream sessions per broker, one per client and owner; a request that needs another gets 503."
    ),
    number!(
        "routing.max_upstream_sessions_per_owner",
        count(1 << 20),
        "65536",
        limits.routing.max_upstream_sessions_per_owner: u32,
        "Maximum upstream sessions from a broker to one owner; a request that needs another gets 503."
    ),
    number!(
        "routing.upstream_connect_timeout_ms",
        Plain::Millis { min: 100, max: 600_000 },
        "5000",
        limits.routing.upstream_connect_timeout_ms: u64,
        "How long a request waits for its upstream session; then it gets 503, and requests for that owner fail at once for a second."
    ),
    number!(
        "routing.upstream_idle_close_ms",
        Plain::Millis { min: 100, max: 86_400_000 },
        "30000",
        limits.routing.upstream_idle_close_ms: u64,
        "An upstream session without requests or subscriptions is closed after this long."
    ),
    number!(
        "scrub.bytes_per_second",
        Plain::Bytes { min: 0, max: 1 << 30, multiple_of: 1 },
        "4MiB",
        scrub.bytes_per_second: u64,
        "Maximum bytes of sealed segments that each shard scrubs per second to detect corruption; 0 disables \
         scrubbing."
    ),
    number!(
        "scrub.every",
        duration(1_000, 365 * 24 * 3_600_000),
        "7d",
        scrub.every_ms: u64,
        "Pause between scrub passes over all segments; the first pass begins at startup."
    ),
    number!(
        "sessions.hello_timeout",
        duration(100, 300_000),
        "10s",
        limits.hello_timeout_ms: u64,
        "Time from a connection's first bytes until it must have sent Hello and its credentials. If set, it also \
         replaces the 10 minutes for which a connection may send nothing."
    ),
    number!(
        "sessions.send_stall_timeout",
        duration(1_000, 600_000),
        "30s",
        limits.send_stall_ms: u64,
        "A connection that reads none of its pending data for this long is closed."
    ),
    number!(
        "shutdown.drain_timeout",
        duration(1, 600_000),
        "10s",
        limits.drain_ms: u64,
        "How long a graceful shutdown waits for in-flight requests and clients; the process exits 10 s later \
         regardless."
    ),
    number!(
        "shutdown.pre_drain",
        duration(0, 600_000),
        "5s",
        pre_drain_ms: u64,
        "How long the node keeps serving after SIGTERM, reporting not ready, before it tells clients to leave; SIGINT \
         skips this."
    ),
];

/// Returns the requested changes in canonical form, or all validation errors. An empty value removes a setting from the
/// catalog.
pub fn check(set: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Error> {
    if set.len() > MAX_SETTINGS_PER_REQUEST {
        let message = format!("{} settings in one request; at most {MAX_SETTINGS_PER_REQUEST}", set.len());
        return Err(Error::new(ErrorKind::InvalidSetting, message).with_limit(MAX_SETTINGS_PER_REQUEST as u64));
    }
    let mut problems = Vec::new();
    let mut checked = BTreeMap::new();
    for (name, text) in set {
        let Some(setting) = SETTINGS.iter().find(|setting| setting.name == name) else {
            problems.push(format!("\"{}\" is not a runtime setting", shown(&name)));
            continue;
        };
        match setting.kind.parse(&text) {
            _ if text.is_empty() => drop(checked.insert(name, text)),
            Some(value) => drop(checked.insert(name, setting.kind.show(value))),
            None => {
                problems.push(format!("{name} = \"{}\" is not allowed: {}", shown(&text), setting.kind.allowed()));
            }
        }
    }
    if problems.is_empty() { Ok(checked) } else { Err(Error::new(ErrorKind::InvalidSetting, problems.join("; "))) }
}

/// A node's configuration with the catalog's overrides applied.
pub fn over(own: &NodeConfig, settings: &ClusterSettings) -> NodeConfig {
    let mut node = own.clone();
    for (setting, value) in SETTINGS.iter().filter_map(|setting| Some((setting, value_in(setting, settings)?))) {
        (setting.set)(&mut node, value);
    }
    node
}

fn value_in(setting: &RuntimeSetting, settings: &ClusterSettings) -> Option<PlainValue> {
    settings.values.get(setting.name).and_then(|text| setting.kind.parse(text))
}

/// Each setting's effective value on this node, and its source.
pub fn list(own: &NodeConfig, settings: &ClusterSettings) -> proto::ListSettingsOk {
    let describe = |setting: &RuntimeSetting| {
        let changed = value_in(setting, settings);
        let from = match changed {
            Some(_) => "catalog",
            None => own.origins.get(setting.name).map_or("default", String::as_str),
        };
        proto::RuntimeSetting {
            name: setting.name.into(),
            value: setting.kind.show(changed.unwrap_or_else(|| (setting.get)(own))),
            from: from.into(),
            own_value: setting.kind.show((setting.get)(own)),
            default_value: setting.default.into(),
            allowed: setting.kind.allowed(),
            description: setting.help.into(),
        }
    };
    proto::ListSettingsOk {
        version: settings.version,
        settings: SETTINGS.iter().map(describe).collect(),
        may_be_stale: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_in_order_and_their_defaults_are_allowed_and_canonical() {
        assert!(SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        for setting in SETTINGS {
            let value = setting.kind.parse(setting.default).unwrap();
            assert_eq!(setting.kind.show(value), setting.default, "{}", setting.name);
            assert!(setting.help.ends_with('.'), "{}", setting.name);
        }
    }

    #[test]
    fn everything_wrong_with_a_wish_is_told_at_once() {
        let set = [("log.level", "loud"), ("scrub.every", "1m"), ("shards.count", "3")];
        let set = set.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let error = check(set.into()).unwrap_err();
        assert_eq!(error.kind, ErrorKind::InvalidSetting);
        assert_eq!(
            error.message,
            "log.level = \"loud\" is not allowed: one of error, warn, info, debug; \"shards.count\" is not a runtime \
             setting"
        );
        let set = [("scrub.every", "60000ms"), ("log.level", "")].map(|(name, value)| (name.into(), value.into()));
        let checked = [("scrub.every", "60s"), ("log.level", "")].map(|(name, value)| (name.into(), value.into()));
        assert_eq!(check(set.into()), Ok(checked.into()));
    }
}
