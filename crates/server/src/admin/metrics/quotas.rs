//! The metrics of quotas.

use super::table::gauge;
use super::{Metric, MetricKind, Source};

pub(super) const QUOTA_METRICS: &[Metric] = &[
    Metric {
        name: "lockgate_quota_exceeded_total",
        kind: MetricKind::Counter,
        label: Some("quota"),
        help: "Requests, deliveries and connections that a quota delayed or rejected.",
        source: Source::Labelled(&[
            ("publish_rate", |p| p.engine.quotas.throttled_publishes),
            ("read_rate", |p| p.engine.quotas.throttled_reads),
            ("stored_bytes", |p| p.engine.quotas.rejected_publishes),
            ("connections", |p| p.engine.quotas.rejected_connections),
        ]),
    },
    gauge("lockgate_quota_full_tenants", "Tenants at their quota of stored bytes.", |p| p.engine.quotas.full_tenants),
];
