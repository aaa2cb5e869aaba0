//! The metrics of transaction coordinators. Those by topic are among the [breakdowns](super::breakdowns).

use std::time::Duration;

use super::table::{counter, gauge};
use super::{Metric, MetricKind, Snapshot, Source};

fn oldest_age(snapshot: &Snapshot) -> Duration {
    let ages_ms = snapshot.shards.iter().map(|shard| shard.engine.sample.unfinished.oldest_age_ms);
    Duration::from_millis(ages_ms.max().unwrap_or(0))
}

pub(super) const TRANSACTION_METRICS: &[Metric] = &[
    gauge("lockgate_transactional_ids", "Kafka transactional ids that this broker coordinates.", |p| {
        p.engine.transactions.ids
    }),
    gauge(
        "lockgate_transactions_unfinished",
        "Kafka transactions coordinated here that are open, committing or aborting, each counted once.",
        |p| p.engine.sample.unfinished.count,
    ),
    gauge(
        "lockgate_transactions_stuck",
        "Those that are more than a minute past their decision or their timeout.",
        |p| p.engine.sample.unfinished.stuck,
    ),
    Metric {
        name: "lockgate_transaction_unfinished_age_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Time since the oldest of the unfinished ones started.",
        source: Source::Seconds(oldest_age),
    },
    counter("lockgate_transaction_commits_total", "Kafka transactions committed.", |p| p.engine.transactions.commits),
    counter("lockgate_transaction_aborts_total", "Kafka transactions aborted, for any reason.", |p| {
        p.engine.transactions.aborts
    }),
    counter("lockgate_transaction_timeouts_total", "Kafka transactions aborted at their timeout.", |p| {
        p.engine.transactions.timeouts
    }),
];
