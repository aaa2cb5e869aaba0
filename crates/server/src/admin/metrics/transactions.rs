//! The metrics of transaction coordinators. Those by topic are among the [breakdowns](super::breakdowns).

use super::Metric;
use super::table::{counter, gauge};

pub(super) const TRANSACTION_METRICS: &[Metric] = &[
    gauge("lockgate_transactional_ids", "Kafka transactional ids that this broker coordinates.", |p| {
        p.engine.transactions.ids
    }),
    counter("lockgate_transaction_commits_total", "Kafka transactions committed.", |p| p.engine.transactions.commits),
    counter("lockgate_transaction_aborts_total", "Kafka transactions aborted, for any reason.", |p| {
        p.engine.transactions.aborts
    }),
    counter("lockgate_transaction_timeouts_total", "Kafka transactions aborted at their timeout.", |p| {
        p.engine.transactions.timeouts
    }),
];
