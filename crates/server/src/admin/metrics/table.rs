//! The one table of metrics: name, kind, label, help, and where the number comes from.

use std::sync::atomic::Ordering;

use lockgate_wire::proto::Ack;

use super::{Metric, MetricKind, Read, ReadLatencies, Snapshot, Source};
use crate::driver::way_in::{Refusal, Way};
use crate::status::Phase;

const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Counter, label: None, help, source: Source::Shards(read) }
}

const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: None, help, source: Source::Shards(read) }
}

/// Of what every shard has for itself, and the node only as far as all of them do.
const fn least(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: None, help, source: Source::Least(read) }
}

const fn node(kind: MetricKind, name: &'static str, help: &'static str, read: fn(&Snapshot) -> u64) -> Metric {
    Metric { name, kind, label: None, help, source: Source::Node(read) }
}

const fn journal(name: &'static str, help: &'static str, values: &'static [(&'static str, Read)]) -> Metric {
    Metric { name, kind: MetricKind::Counter, label: Some("journal"), help, source: Source::Labelled(values) }
}

const fn publishes(name: &'static str, help: &'static str, values: &'static [(&'static str, Read)]) -> Metric {
    Metric { label: Some("level"), ..journal(name, help, values) }
}

const fn latencies(
    name: &'static str,
    label: Option<&'static str>,
    help: &'static str,
    values: &'static [(&'static str, ReadLatencies)],
) -> Metric {
    Metric { name, kind: MetricKind::Histogram, label, help, source: Source::Latencies(values) }
}

const fn is(
    name: &'static str,
    label: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> &'static str,
) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: Some(label), help, source: Source::Is(read) }
}

const fn journal_gauge(name: &'static str, help: &'static str, values: &'static [(&'static str, Read)]) -> Metric {
    Metric { kind: MetricKind::Gauge, ..journal(name, help, values) }
}

/// Every metric of a node.
pub const METRICS: &[Metric] = &[
    publishes(
        "lockgate_publish_requests_total",
        "Publishes taken.",
        &[
            ("quorum", |p| p.engine.publish_requests[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish_requests[Ack::Leader as usize]),
            ("none", |p| p.engine.publish_requests[Ack::None as usize]),
        ],
    ),
    publishes(
        "lockgate_publish_records_total",
        "Records appended.",
        &[
            ("quorum", |p| p.engine.publish_records[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish_records[Ack::Leader as usize]),
            ("none", |p| p.engine.publish_records[Ack::None as usize]),
        ],
    ),
    publishes(
        "lockgate_publish_bytes_total",
        "Bytes of batches appended.",
        &[
            ("quorum", |p| p.engine.publish_bytes[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish_bytes[Ack::Leader as usize]),
            ("none", |p| p.engine.publish_bytes[Ack::None as usize]),
        ],
    ),
    counter("lockgate_publish_duplicates_total", "Publishes answered with their earlier answer.", |p| {
        p.engine.publish_duplicates
    }),
    counter("lockgate_publish_refused_total", "Publishes refused.", |p| p.engine.publish_refused),
    counter("lockgate_publish_lost_total", "Publishes that wanted no answer and were lost.", |p| p.engine.publish_lost),
    gauge("lockgate_publish_in_flight_bytes", "Bytes of publishes that wait for their answer.", |p| {
        p.engine.publish_in_flight_bytes
    }),
    gauge("lockgate_publish_in_flight_max_bytes", "Their bound; a shard that has its part reads no publishers.", |p| {
        p.engine.publish_in_flight_max_bytes
    }),
    latencies(
        "lockgate_publish_seconds",
        Some("level"),
        "Time from a publish that was taken to its answer.",
        &[("leader", |_, p| p.engine.publish_leader), ("quorum", |_, p| p.engine.publish_quorum)],
    ),
    Metric {
        name: "lockgate_access_rejected_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Requests and credentials that were refused.",
        source: Source::Labelled(&[
            ("missing", |p| p.engine.access_missing),
            ("malformed", |p| p.engine.access_malformed),
            ("invalid", |p| p.engine.access_invalid),
            ("forbidden", |p| p.engine.access_forbidden),
        ]),
    },
    counter("lockgate_delivery_records_total", "Records delivered or fetched.", |p| p.engine.delivered_records),
    counter("lockgate_delivery_bytes_total", "Bytes of batches delivered or fetched.", |p| p.engine.delivered_bytes),
    counter("lockgate_delivery_filtered_records_total", "Records left out by filters of readers.", |p| {
        p.engine.filtered_records
    }),
    counter("lockgate_delivery_cold_reads_total", "Reads from segments.", |p| p.engine.cold_reads),
    counter("lockgate_delivery_credit_waits_total", "Times a reader had data and no credit.", |p| {
        p.engine.credit_waits
    }),
    latencies(
        "lockgate_delivery_seconds",
        None,
        "Time from append to delivery, for subscriptions that had come to the end before; in whole milliseconds, rounded up.",
        &[("", |_, p| p.engine.delivery)],
    ),
    journal(
        "lockgate_journal_writes_total",
        "Finished writes.",
        &[("synced", |p| p.engine.journal.writes), ("buffered", |p| p.engine.buffered_journal.writes)],
    ),
    journal(
        "lockgate_journal_records_total",
        "Records in finished writes; by the syncs, how many share one.",
        &[("synced", |p| p.engine.journal.records), ("buffered", |p| p.engine.buffered_journal.records)],
    ),
    journal(
        "lockgate_journal_bytes_total",
        "Bytes of finished writes, padding included.",
        &[("synced", |p| p.engine.journal.bytes), ("buffered", |p| p.engine.buffered_journal.bytes)],
    ),
    counter("lockgate_journal_external_records_total", "Records whose data went straight into the segments.", |p| {
        p.engine.journal.external_records
    }),
    counter(
        "lockgate_journal_external_bytes_total",
        "Bytes that went straight into the segments, with padding.",
        |p| p.engine.journal.external_bytes,
    ),
    journal(
        "lockgate_journal_syncs_total",
        "Syncs, with a write or on their own.",
        &[("synced", |p| p.engine.journal.syncs), ("buffered", |p| p.engine.buffered_journal.syncs)],
    ),
    journal(
        "lockgate_journal_files_opened_total",
        "Files opened.",
        &[("synced", |p| p.engine.journal.files), ("buffered", |p| p.engine.buffered_journal.files)],
    ),
    journal(
        "lockgate_journal_files_freed_total",
        "Files that were removed, as nobody needed them any more.",
        &[("synced", |p| p.engine.journal.files_freed), ("buffered", |p| p.engine.buffered_journal.files_freed)],
    ),
    journal_gauge(
        "lockgate_journal_files",
        "Files that hold the journals.",
        &[("synced", |p| p.engine.journal_files), ("buffered", |p| p.engine.buffered_journal_files)],
    ),
    counter("lockgate_journal_carried_total", "Records written once more so that older files could go.", |p| {
        p.engine.journal_carried
    }),
    gauge("lockgate_journal_at_bound", "Shards that refuse publishes, as a journal is at its bound.", |p| {
        p.engine.journal_at_bound
    }),
    gauge(
        "lockgate_partitions_unsynced",
        "Partitions whose segments failed to be synced, so that journal files stay until a restart.",
        |p| p.engine.partitions_unsynced,
    ),
    latencies(
        "lockgate_journal_write_seconds",
        Some("journal"),
        "Time that a write took; one of the synced journal is durable then.",
        &[("synced", |s, _| s.synced_writes.load()), ("buffered", |s, _| s.buffered_writes.load())],
    ),
    latencies(
        "lockgate_journal_sync_seconds",
        None,
        "Time that a sync of the buffered journal took.",
        &[("", |_, p| p.engine.buffered_syncs)],
    ),
    gauge("lockgate_disk_full", "Shards whose files wait for room on the disk.", |p| p.engine.disk_full),
    gauge(
        "lockgate_journal_stalled",
        "Shards whose disk has not finished a write of a journal for five seconds.",
        |p| p.engine.journal_stalled,
    ),
    gauge("lockgate_journal_poisoned", "Journals that failed and take nothing more until a restart.", |p| {
        p.engine.journal_poisoned
    }),
    Metric {
        name: "lockgate_recovery_findings",
        kind: MetricKind::Gauge,
        label: Some("kind"),
        help: "What the last start found and no orderly stop leaves: what a crash may leave, and damage in the journals.",
        source: Source::Labelled(&[
            ("crash", |p| p.engine.recovery_leftovers),
            ("damage", |p| p.engine.recovery_damages),
        ]),
    },
    gauge("lockgate_partitions", "Partitions with a replica here.", |p| p.engine.partitions),
    gauge("lockgate_partitions_serving", "Of these, serving as leader.", |p| p.engine.partitions_serving),
    gauge("lockgate_partitions_failed", "Of these, failed.", |p| p.engine.partitions_failed),
    gauge("lockgate_partitions_leaderless", "Of these, without a leader that this node knows.", |p| {
        p.engine.partitions_leaderless
    }),
    gauge("lockgate_catalog_leaderless", "1 while this node knows nobody who leads the catalog.", |p| {
        p.engine.catalog_leaderless
    }),
    gauge(
        "lockgate_replicas_in_sync",
        "Replicas on other nodes, of partitions led here and of the catalog if it is, that answer and lack nothing.",
        |p| p.engine.replicas_in_sync,
    ),
    gauge(
        "lockgate_replicas_lagging",
        "The others of them: they are silent, lack something for a second or more, or have yet to join.",
        |p| p.engine.replicas_lagging,
    ),
    gauge("lockgate_replicas_lag_entries", "Log entries that all of them together are known to lack.", |p| {
        p.engine.replicas_lag_entries
    }),
    counter(
        "lockgate_replicas_copied_bytes_total",
        "Bytes of logs copied to replicas that lacked more than their leader had in memory.",
        |p| p.engine.replicas_copied_bytes,
    ),
    counter("lockgate_elections_won_total", "Times a replica here was elected, the catalog's included.", |p| {
        p.engine.elections_won
    }),
    gauge("lockgate_tail_bytes", "Bytes kept in memory at the ends of the logs.", |p| p.engine.tail_bytes),
    gauge("lockgate_unflushed_bytes", "Of these, not yet in segments.", |p| p.engine.unflushed_bytes),
    counter("lockgate_entries_applied_total", "Log entries applied.", |p| p.engine.entries_applied),
    counter("lockgate_partitions_looked_after_total", "Times that a round looked after a partition.", |p| {
        p.engine.partitions_looked_after
    }),
    counter("lockgate_checkpoints_total", "Checkpoints written.", |p| p.engine.checkpoints),
    counter("lockgate_segments_expired_total", "Segments removed by retention.", |p| p.engine.segments_expired),
    gauge("lockgate_topics_growing", "Topics whose new partitions wait for the old ones.", |p| p.engine.topics_growing),
    counter("lockgate_purged_records_total", "Records deleted by purges.", |p| p.engine.purged_records),
    counter("lockgate_scrub_bytes_total", "Bytes of sealed segments that were read again.", |p| p.engine.scrub_bytes),
    gauge("lockgate_scrub_damaged_places", "Places in sealed segments that are known to be damaged.", |p| {
        p.engine.damaged_places
    }),
    counter("lockgate_file_failures_total", "File operations that failed.", |p| p.engine.file_failures),
    gauge("lockgate_file_ops_waiting", "File operations that wait for room in a lane.", |p| p.io.file_ops_waiting),
    counter("lockgate_mesh_frames_total", "Frames sent to other shards.", |p| p.engine.mesh_frames),
    gauge("lockgate_mesh_requests", "Requests under way to other shards.", |p| p.engine.mesh_requests),
    gauge("lockgate_mesh_requests_parked", "Requests that wait for a slot of the mesh.", |p| p.engine.mesh_parked),
    gauge("lockgate_mesh_frames_waiting", "Frames that wait for room in another shard's inbox.", |p| {
        p.io.mesh_frames_waiting
    }),
    counter("lockgate_mesh_misrouted_total", "Frames for a partition that is not here, which is a bug.", |p| {
        p.engine.mesh_misrouted
    }),
    gauge("lockgate_connections", "Client connections.", |p| p.engine.connections),
    gauge("lockgate_connections_paused", "Connections that are not read at the moment.", |p| {
        p.engine.connections_paused
    }),
    counter("lockgate_connections_opened_total", "Connections opened.", |p| p.engine.connections_opened),
    Metric {
        name: "lockgate_connections_closed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Connections that ended.",
        source: Source::Labelled(&[
            ("client", |p| p.engine.connections_left),
            ("lost", |p| p.engine.connections_lost),
            ("refused", |p| p.engine.connections_at_fault),
            ("shutdown", |p| p.engine.connections_shut_down),
            ("no_hello", |p| p.engine.connections_no_hello),
            ("silent", |p| p.engine.connections_dead),
            ("stalled", |p| p.engine.connections_stalled),
            ("half_frame", |p| p.engine.connections_half_frame),
        ]),
    },
    Metric {
        name: "lockgate_connections_by_way_total",
        kind: MetricKind::Counter,
        label: Some("way"),
        help: "Connections that came to speak in frames, by what they speak over.",
        source: Source::Labelled(&[
            ("tcp", |p| p.ways_in.came(Way::Tcp)),
            ("tls", |p| p.ways_in.came(Way::Tls)),
            ("websocket", |p| p.ways_in.came(Way::WebSocket)),
            ("websocket_tls", |p| p.ways_in.came(Way::WebSocketOverTls)),
            ("quic", |p| p.ways_in.came(Way::Quic)),
        ]),
    },
    Metric {
        name: "lockgate_handshakes_failed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Connections that did not come to speak in frames, or broke what carries them.",
        source: Source::Refused(&[
            ("plain_text", Refusal::PlainText),
            ("tls_not_served", Refusal::NotServed),
            ("certificate", Refusal::Certificate),
            ("client_certificate", Refusal::ClientCertificate),
            ("http", Refusal::Http),
            ("protocol", Refusal::Protocol),
        ]),
    },
    node(
        MetricKind::Gauge,
        "lockgate_quic_connections",
        "Connections by QUIC; each of their streams counts as one more.",
        |s| s.status.quic_connections.load(Ordering::Relaxed) as u64,
    ),
    Metric {
        name: "lockgate_certificate_expires_at_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "When the broker's certificate, or one that leads to its authority, expires, in seconds since 1970; missing without one.",
        source: Source::OfSome(|s| s.status.certificates.clients.as_ref().map(|certificate| certificate.expires_at())),
    },
    Metric {
        name: "lockgate_peer_certificate_expires_at_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "The same of the certificate that other nodes are shown.",
        source: Source::OfSome(|s| s.status.certificates.nodes.as_ref().map(|certificate| certificate.expires_at())),
    },
    least("lockgate_peers", "Other nodes of the cluster.", |p| p.engine.peers),
    least("lockgate_peers_reached", "Of these, those that every shard can speak to.", |p| p.engine.peers_reached),
    counter(
        "lockgate_peer_messages_lost_total",
        "Messages of replicas that were not sent, as their node is away or does not take them fast enough.",
        |p| p.engine.peer_messages_lost,
    ),
    gauge("lockgate_peer_connections", "Connections with other nodes.", |p| p.io.peer_connections),
    node(
        MetricKind::Counter,
        "lockgate_peer_connections_refused_total",
        "Connections to the port for other nodes that were closed: no node's, one too many, or without the TLS that is asked for.",
        |s| s.status.peers_refused.load(Ordering::Relaxed),
    ),
    node(MetricKind::Counter, "lockgate_connections_refused_total", "Connections closed at once at the limit.", |s| {
        s.status.connections_refused.load(Ordering::Relaxed)
    }),
    node(
        MetricKind::Counter,
        "lockgate_accept_failures_total",
        "Failed accepts for want of descriptors or memory.",
        |s| s.status.accept_failures.load(Ordering::Relaxed),
    ),
    gauge("lockgate_sessions", "Sessions that have a connection.", |p| p.engine.sessions),
    gauge("lockgate_sessions_dormant", "Sessions that wait for their client to come back.", |p| {
        p.engine.sessions_dormant
    }),
    gauge("lockgate_sessions_dormant_bytes", "What these hold.", |p| p.engine.sessions_dormant_bytes),
    Metric {
        name: "lockgate_sessions_opened_total",
        kind: MetricKind::Counter,
        label: Some("outcome"),
        help: "Connections that said Hello, by the session that they got.",
        source: Source::Labelled(&[
            ("new", |p| p.engine.hellos[0]),
            ("resumed", |p| p.engine.hellos[1]),
            ("resumed_after_restart", |p| p.engine.hellos[2]),
            ("resume_not_found", |p| p.engine.hellos[3]),
            ("resume_rejected", |p| p.engine.hellos[4]),
        ]),
    },
    Metric {
        name: "lockgate_sessions_closed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Sessions that ended: closed by the client, lost when it did not come back in time, or evicted for want of room.",
        source: Source::Labelled(&[
            ("closed", |p| p.engine.sessions_closed),
            ("lost", |p| p.engine.sessions_lost),
            ("evicted", |p| p.engine.sessions_evicted),
        ]),
    },
    gauge("lockgate_subscriptions", "Subscriptions.", |p| p.engine.subscriptions),
    gauge("lockgate_requests_unanswered", "Requests that wait for their answer.", |p| p.engine.unanswered_requests),
    gauge("lockgate_outgoing_bytes", "Bytes in frames not yet handed to the kernel.", |p| p.engine.outgoing_bytes),
    gauge("lockgate_charged_bytes", "Bytes charged to connections for requests that wait.", |p| p.engine.charged_bytes),
    counter("lockgate_requests_refused_total", "Requests refused, whatever they were.", |p| p.engine.refused),
    counter("lockgate_internal_errors_total", "Refusals that are bugs.", |p| p.engine.internal_errors),
    least("lockgate_view_version", "The version of the cluster's view that every shard has.", |p| {
        p.engine.view_version
    }),
    node(MetricKind::Gauge, "lockgate_shards", "Shards of the node.", |s| s.status.shards.len() as u64),
    node(MetricKind::Gauge, "lockgate_shards_recovered", "Of these, with their journals read.", |s| {
        s.status.shards.iter().filter(|shard| shard.recovered.load(Ordering::Relaxed)).count() as u64
    }),
    node(MetricKind::Gauge, "lockgate_shards_ready", "Of these, with their partitions open.", |s| {
        s.status.shards.iter().filter(|shard| shard.ready.load(Ordering::Relaxed)).count() as u64
    }),
    node(MetricKind::Gauge, "lockgate_ready", "1 while clients are served and the node does not stop.", |s| {
        u64::from(s.status.phase() == Phase::Ready)
    }),
    Metric {
        name: "lockgate_drain_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Time since a stop began.",
        source: Source::Seconds(|s| s.status.draining()),
    },
    Metric {
        name: "lockgate_drain_forced_total",
        kind: MetricKind::Counter,
        label: Some("subsystem"),
        help: "What a stop did not wait for any longer: requests without an answer, connections that had not taken everything.",
        source: Source::Labelled(&[
            ("requests", |p| p.engine.requests_cut_off),
            ("connections", |p| p.io.connections_cut_off),
        ]),
    },
    node(
        MetricKind::Counter,
        "lockgate_telemetry_failures_total",
        "Reports that the collector of `telemetry.collector` did not take.",
        |s| s.status.reports_failed.load(Ordering::Relaxed),
    ),
    node(
        MetricKind::Counter,
        "lockgate_log_lines_lost_total",
        "Log lines that were left out, as nobody took them from standard error, or that could not be written.",
        |_| crate::log::left_out(),
    ),
    counter("lockgate_shard_rounds_total", "Rounds of the shards' loops.", |p| p.io.rounds),
    counter("lockgate_shard_vigils_total", "Times a shard that had worked stayed awake for a moment.", |p| p.io.vigils),
    is("lockgate_build_info", "version", "1, for the version of the program.", |_| env!("CARGO_PKG_VERSION")),
    is("lockgate_io_driver_info", "driver", "1, for the way in which sockets are driven (io.driver).", |s| {
        s.status.io_driver.name()
    }),
    Metric {
        name: "process_cpu_seconds_total",
        kind: MetricKind::Counter,
        label: None,
        help: "Processor time used.",
        source: Source::Seconds(|s| s.process.cpu),
    },
    node(MetricKind::Gauge, "process_resident_memory_bytes", "Memory in use.", |s| s.process.resident_bytes),
    node(MetricKind::Gauge, "process_open_fds", "Open descriptors.", |s| s.process.open_descriptors),
    node(MetricKind::Gauge, "process_max_fds", "Descriptors that may be open.", |s| s.process.descriptors_max),
];
