//! The metrics of the node's TLS certificates.

use super::{Metric, MetricKind, Source};

pub(super) const CERTIFICATE_METRICS: &[Metric] = &[
    Metric {
        name: "lockgate_certificate_expires_at_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Earliest expiry in the broker's certificate chain, as Unix time in seconds; absent without a certificate.",
        source: Source::Optional(|s| {
            s.status.certificates.clients.as_ref().map(|certificate| certificate.expires_at())
        }),
    },
    Metric {
        name: "lockgate_peer_certificate_expires_at_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Earliest expiry in the peer certificate chain, as Unix time in seconds; absent without a certificate.",
        source: Source::Optional(|s| s.status.certificates.nodes.as_ref().map(|certificate| certificate.expires_at())),
    },
    Metric {
        name: "lockgate_admin_certificate_expires_at_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Earliest expiry in the admin port's certificate chain, as Unix time in seconds; absent without a certificate.",
        source: Source::Optional(|s| s.status.certificates.admin.as_ref().map(|certificate| certificate.expires_at())),
    },
];
