//! The metrics of the memory pools, the disk watermarks and the worker threads.

use std::collections::BTreeMap;

use lockgate_wire::proto::MemoryPool;

use super::MetricKind::Gauge;
use super::Reading::Number;
use super::breakdowns::by;
use super::table::{counter, gauge};
use super::{Metric, Snapshot, Source};
use crate::admin::process::resident_bytes;

fn pools(snapshot: &Snapshot) -> impl Iterator<Item = MemoryPool> {
    snapshot.status.pools().into_iter().flat_map(|pools| pools.describe())
}

fn limits(snapshot: &Snapshot) -> BTreeMap<&'static str, u64> {
    let mut percents = BTreeMap::new();
    for (limit, fullness) in snapshot.shards.iter().flat_map(|shard| shard.engine.sample.limits.iter()) {
        let percent = percents.entry(limit.name).or_default();
        *percent = fullness.percent().max(*percent);
    }
    percents
}

pub(super) const RESOURCE_METRICS: &[Metric] = &[
    by(
        "limit",
        Gauge,
        "lockgate_limit_used_percent",
        "The use of a limit that history can fill, in the fullest place on this node.",
        |s| limits(s).into_iter().map(|(name, percent)| (name.to_owned(), Number(percent))).collect(),
    ),
    by("pool", Gauge, "lockgate_memory_pool_bytes", "Memory that a pool uses or has reserved.", |s| {
        pools(s).map(|pool| (pool.name, Number(pool.used_bytes))).collect()
    }),
    by(
        "pool",
        Gauge,
        "lockgate_memory_pool_limit_bytes",
        "Its floor and what it may borrow now; a setting may cap it further.",
        |s| pools(s).map(|pool| (pool.name, Number(pool.limit_bytes))).collect(),
    ),
    Metric {
        name: "lockgate_memory_unpooled_bytes",
        kind: Gauge,
        label: None,
        help: "Resident memory less all pools.",
        source: Source::Node(|s| resident_bytes().saturating_sub(pools(s).map(|pool| pool.used_bytes).sum())),
    },
    gauge(
        "lockgate_disk_stopped_topics",
        "Topics that this node's disk has no space for; a partition stops if its majority needs the node.",
        |p| p.engine.disk.stopped_topics,
    ),
    gauge("lockgate_disk_growth_stopped", "1 if that holds for all topics.", |p| p.engine.disk.stops_all_topics.into()),
    counter(
        "lockgate_worker_jobs_total",
        "Long scripts, reads and log entries of caches that ran on a worker thread.",
        |p| p.engine.partition.worker_jobs,
    ),
];
