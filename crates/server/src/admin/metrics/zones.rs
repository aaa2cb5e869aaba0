//! The metrics of traffic between zones and of follower reads.

use lockgate_engine::ZonePurpose::{Cache, Consume, Other, Publish, Replication, Transfer};

use super::table::counter;
use super::{Metric, MetricKind, Source};

pub(super) const ZONE_METRICS: &[Metric] = &[
    Metric {
        name: "lockgate_cross_zone_bytes_total",
        kind: MetricKind::Counter,
        label: Some("purpose"),
        help: "Bytes received from brokers in another zone or region, without TCP's and TLS's overhead.",
        source: Source::Labelled(&[
            (Replication.name(), |p| p.engine.zones.received_bytes[Replication as usize]),
            (Transfer.name(), |p| p.engine.zones.received_bytes[Transfer as usize]),
            (Publish.name(), |p| p.engine.zones.received_bytes[Publish as usize]),
            (Consume.name(), |p| p.engine.zones.received_bytes[Consume as usize]),
            (Cache.name(), |p| p.engine.zones.received_bytes[Cache as usize]),
            (Other.name(), |p| p.engine.zones.received_bytes[Other as usize]),
        ]),
    },
    counter("lockgate_follower_read_bytes_total", "Bytes of batches that follower replicas have delivered.", |p| {
        p.engine.zones.follower_read_bytes
    }),
    counter(
        "lockgate_follower_hand_backs_total",
        "Times that a follower replica has sent readers back to the leader.",
        |p| p.engine.zones.hand_backs,
    ),
];
