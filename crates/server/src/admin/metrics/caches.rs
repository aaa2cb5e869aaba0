//! The metrics of caches.

use super::table::{counter, gauge, topic};
use super::{Metric, MetricKind, Reading, Source};

pub(super) const CACHE_METRICS: &[Metric] = &[
    gauge("lockgate_cache_keys", "Keys in the cache partitions led here.", |p| p.engine.cache.keys),
    gauge("lockgate_cache_bytes", "Their size, as counted against max_bytes.", |p| p.engine.cache.bytes),
    gauge("lockgate_cache_memory_bytes", "The size of all cache replicas here, followers included.", |p| {
        p.engine.cache.memory_bytes
    }),
    gauge("lockgate_cache_memory_limit_bytes", "The effective cache.max_memory_bytes.", |p| {
        p.engine.cache.memory_limit_bytes
    }),
    counter(
        "lockgate_cache_paced_total",
        "Times that cache writes waited for a checkpoint or a replica's rebuild.",
        |p| p.engine.cache.paced,
    ),
    Metric {
        name: "lockgate_cache_reads_total",
        kind: MetricKind::Counter,
        label: Some("result"),
        help: "Keys read from caches.",
        source: Source::Labelled(&[("hit", |p| p.engine.cache.hits), ("miss", |p| p.engine.cache.misses)]),
    },
    counter("lockgate_cache_writes_total", "Cache writes that took effect.", |p| p.engine.cache.writes),
    counter("lockgate_cache_rejected_total", "Cache writes rejected at max_bytes or cache.max_memory_bytes.", |p| {
        p.engine.cache.rejected
    }),
    Metric {
        name: "lockgate_cache_removed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Keys that the broker removed from caches.",
        source: Source::Labelled(&[("expired", |p| p.engine.cache.expired), ("evicted", |p| p.engine.cache.evicted)]),
    },
    Metric {
        name: "lockgate_redis_errors_total",
        kind: MetricKind::Counter,
        label: Some("command,code"),
        help: "Error replies to Redis commands, including those within a transaction.",
        source: Source::Breakdown(|s| {
            let totals = s.status.redis_errors.totals().into_iter();
            totals.map(|(command, code, count)| (format!("{command},{code}"), Reading::Number(count))).collect()
        }),
    },
    topic("lockgate_topic_cache_keys", "Keys in the partitions led here. Needs metrics.per_topic.", |t| t.cache_keys),
];
