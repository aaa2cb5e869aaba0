//! The metrics of backups and of the object store. Only shard 0 reports the gauges.

use super::table::{counter, gauge};
use super::{Metric, MetricKind, Source};

pub(super) const BACKUP_METRICS: &[Metric] = &[
    gauge("lockgate_backup_enabled", "1 if this node has an object store.", |p| p.engine.backup.is_enabled.into()),
    Metric {
        name: "lockgate_backup_age_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Age of the last complete backup point; absent without one.",
        source: Source::Optional(|s| s.shards.first()?.engine.backup.age_ms.map(|ms| ms / 1_000)),
    },
    gauge("lockgate_backup_overdue", "1 if no backup has completed for twice backup.interval plus 3 minutes.", |p| {
        p.engine.backup.is_overdue.into()
    }),
    gauge("lockgate_backup_lost_objects", "Missing or damaged objects that backup points need, up to 100.", |p| {
        p.engine.backup.lost_objects
    }),
    gauge("lockgate_retention_held_topics", "Topics whose retention is on hold.", |p| p.engine.backup.held_topics),
    counter("lockgate_object_store_requests_total", "Requests to object stores.", |p| p.engine.backup.requests),
    counter("lockgate_object_store_failures_total", "Failed requests to object stores.", |p| p.engine.backup.failures),
    counter("lockgate_object_store_uploaded_bytes_total", "Bytes written to the object store.", |p| {
        p.engine.backup.uploaded_bytes
    }),
    counter("lockgate_object_store_downloaded_bytes_total", "Bytes read from object stores.", |p| {
        p.engine.backup.downloaded_bytes
    }),
];
