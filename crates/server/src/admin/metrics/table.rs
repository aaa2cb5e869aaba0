//! The metrics table: each metric's name, kind, label, help text and source.

use std::sync::atomic::Ordering;

use lockgate_engine::{ForwardLimit, ForwardOp, ForwardOutcome};
use lockgate_wire::proto::Ack;

use super::{Metric, MetricKind, Read, ReadLatencies, Snapshot, Source};
use crate::driver::handshake::{Refusal, TransportKind};
use crate::status::Phase;

pub(super) const fn counter(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Counter, label: None, help, source: Source::Shards(read) }
}

pub(super) const fn gauge(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: None, help, source: Source::Shards(read) }
}

/// A gauge that reports the minimum over all shards: the node has a property only if every shard has it.
const fn minimum(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: None, help, source: Source::Min(read) }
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

const fn info(
    name: &'static str,
    label: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> &'static str,
) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: Some(label), help, source: Source::Info(read) }
}

const fn journal_gauge(name: &'static str, help: &'static str, values: &'static [(&'static str, Read)]) -> Metric {
    Metric { kind: MetricKind::Gauge, ..journal(name, help, values) }
}

pub(super) const fn topic(
    name: &'static str,
    help: &'static str,
    read: fn(&lockgate_engine::TopicMetrics) -> u64,
) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: Some("topic"), help, source: Source::Topics(read) }
}

pub(super) const BROKER_METRICS: &[Metric] = &[
    publishes(
        "lockgate_publish_requests_total",
        "Publish requests accepted.",
        &[
            ("quorum", |p| p.engine.publish.requests[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish.requests[Ack::Leader as usize]),
            ("none", |p| p.engine.publish.requests[Ack::None as usize]),
        ],
    ),
    publishes(
        "lockgate_publish_records_total",
        "Records appended.",
        &[
            ("quorum", |p| p.engine.publish.records[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish.records[Ack::Leader as usize]),
            ("none", |p| p.engine.publish.records[Ack::None as usize]),
        ],
    ),
    publishes(
        "lockgate_publish_bytes_total",
        "Bytes of batches appended.",
        &[
            ("quorum", |p| p.engine.publish.bytes[Ack::Quorum as usize]),
            ("leader", |p| p.engine.publish.bytes[Ack::Leader as usize]),
            ("none", |p| p.engine.publish.bytes[Ack::None as usize]),
        ],
    ),
    counter("lockgate_publish_duplicates_total", "Duplicate publishes that received their original response.", |p| {
        p.engine.publish.duplicates
    }),
    counter("lockgate_publish_refused_total", "Publish requests rejected.", |p| p.engine.publish.refused),
    counter("lockgate_publish_lost_total", "Publishes without acknowledgement that were lost.", |p| {
        p.engine.publish.lost
    }),
    gauge("lockgate_publish_in_flight_bytes", "Bytes of in-flight publishes.", |p| p.engine.publish.in_flight_bytes),
    gauge(
        "lockgate_publish_in_flight_max_bytes",
        "Limit on in-flight publish bytes; a shard that reaches its share stops reading from publishers.",
        |p| p.engine.publish.in_flight_max_bytes,
    ),
    latencies(
        "lockgate_publish_seconds",
        Some("level"),
        "Time from accepting a publish to its response.",
        &[("leader", |_, p| p.engine.publish.leader), ("quorum", |_, p| p.engine.publish.quorum)],
    ),
    Metric {
        name: "lockgate_access_rejected_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Requests and credentials rejected by access control.",
        source: Source::Labelled(&[
            ("missing", |p| p.engine.requests.access_missing),
            ("malformed", |p| p.engine.requests.access_malformed),
            ("invalid", |p| p.engine.requests.access_invalid),
            ("forbidden", |p| p.engine.requests.access_forbidden),
        ]),
    },
    counter("lockgate_delivery_records_total", "Records delivered or fetched.", |p| p.engine.reads.delivered_records),
    counter("lockgate_delivery_bytes_total", "Bytes of batches delivered or fetched.", |p| {
        p.engine.reads.delivered_bytes
    }),
    counter("lockgate_delivery_filtered_records_total", "Records skipped by subscription filters.", |p| {
        p.engine.reads.filtered_records
    }),
    counter("lockgate_delivery_cold_reads_total", "Reads from segments.", |p| p.engine.reads.cold_reads),
    counter("lockgate_delivery_credit_waits_total", "Times a subscription had data available but no credit.", |p| {
        p.engine.reads.credit_waits
    }),
    latencies(
        "lockgate_delivery_seconds",
        None,
        "Time from append to delivery for caught-up subscriptions, rounded up to whole milliseconds.",
        &[("", |_, p| p.engine.reads.delivery)],
    ),
    journal(
        "lockgate_journal_writes_total",
        "Journal writes completed.",
        &[("synced", |p| p.engine.journals.synced.writes), ("buffered", |p| p.engine.journals.buffered.writes)],
    ),
    journal(
        "lockgate_journal_records_total",
        "Records in completed journal writes; divide by syncs for the group commit size.",
        &[("synced", |p| p.engine.journals.synced.records), ("buffered", |p| p.engine.journals.buffered.records)],
    ),
    journal(
        "lockgate_journal_bytes_total",
        "Bytes in completed journal writes, including padding.",
        &[("synced", |p| p.engine.journals.synced.bytes), ("buffered", |p| p.engine.journals.buffered.bytes)],
    ),
    counter("lockgate_journal_express_writes_total", "Writes that let small records overtake bulk writes.", |p| {
        p.engine.journals.express_writes
    }),
    counter("lockgate_journal_external_records_total", "Always 0, since no record bypasses the journal.", |_| 0),
    counter("lockgate_journal_external_bytes_total", "Always 0, since no data bypasses the journal.", |_| 0),
    journal(
        "lockgate_journal_syncs_total",
        "Journal syncs, with or without a write.",
        &[("synced", |p| p.engine.journals.synced.syncs), ("buffered", |p| p.engine.journals.buffered.syncs)],
    ),
    journal(
        "lockgate_journal_files_opened_total",
        "Journal files opened.",
        &[("synced", |p| p.engine.journals.synced.files), ("buffered", |p| p.engine.journals.buffered.files)],
    ),
    journal(
        "lockgate_journal_files_freed_total",
        "Journal files freed because they were no longer needed.",
        &[
            ("synced", |p| p.engine.journals.synced.files_freed),
            ("buffered", |p| p.engine.journals.buffered.files_freed),
        ],
    ),
    journal_gauge(
        "lockgate_journal_files",
        "Journal files in use.",
        &[("synced", |p| p.engine.journals.synced_files), ("buffered", |p| p.engine.journals.buffered_files)],
    ),
    counter(
        "lockgate_journal_carried_total",
        "Live journal records rewritten so that older files could be freed.",
        |p| p.engine.journals.carried,
    ),
    gauge("lockgate_journal_at_bound", "Shards rejecting publishes because a journal is at its size limit.", |p| {
        p.engine.journals.at_bound
    }),
    gauge(
        "lockgate_partitions_unsynced",
        "Partitions whose segment sync failed; their journal files are retained until a restart.",
        |p| p.engine.partition.unsynced,
    ),
    latencies(
        "lockgate_journal_write_seconds",
        Some("journal"),
        "Journal write latency; for the synced journal, this is the time until the write is durable.",
        &[("synced", |s, _| s.synced_writes.load()), ("buffered", |s, _| s.buffered_writes.load())],
    ),
    latencies(
        "lockgate_journal_sync_seconds",
        None,
        "Sync latency of the buffered journal.",
        &[("", |_, p| p.engine.journals.buffered_syncs)],
    ),
    gauge("lockgate_disk_full", "Shards waiting for free disk space.", |p| p.engine.disk.full),
    gauge("lockgate_journal_stalled", "Shards with a journal write stalled for five seconds or more.", |p| {
        p.engine.journals.stalled
    }),
    gauge("lockgate_journal_poisoned", "Failed journals, which reject writes until a restart.", |p| {
        p.engine.journals.poisoned
    }),
    Metric {
        name: "lockgate_recovery_findings",
        kind: MetricKind::Gauge,
        label: Some("kind"),
        help: "Findings of the last startup recovery that a graceful shutdown does not leave: crash remnants and \
             journal corruption.",
        source: Source::Labelled(&[
            ("crash", |p| p.engine.journals.recovery_leftovers),
            ("damage", |p| p.engine.journals.recovery_damages),
        ]),
    },
    gauge("lockgate_partitions", "Partitions with a replica on this node.", |p| p.engine.partition.count),
    gauge("lockgate_partitions_serving", "Partitions that this node serves as leader.", |p| p.engine.partition.serving),
    gauge("lockgate_partitions_failed", "Partitions whose local replica has failed.", |p| p.engine.partition.failed),
    gauge("lockgate_partitions_leaderless", "Partitions with a local replica and no known leader.", |p| {
        p.engine.partition.leaderless
    }),
    gauge("lockgate_catalog_leaderless", "1 while this node knows no catalog leader.", |p| {
        p.engine.replication.catalog_leaderless
    }),
    gauge(
        "lockgate_replicas_in_sync",
        "Responsive, caught-up followers of the partitions that this node leads, including the catalog.",
        |p| p.engine.replication.in_sync,
    ),
    gauge(
        "lockgate_replicas_lagging",
        "Followers of this node that are unresponsive, have lagged for a second or more, or have not joined yet.",
        |p| p.engine.replication.lagging,
    ),
    gauge("lockgate_replicas_lag_entries", "Total known lag of this node's followers, in log entries.", |p| {
        p.engine.replication.lag_entries
    }),
    counter(
        "lockgate_replicas_copied_bytes_total",
        "Bytes sent in snapshot transfers to replicas that lagged beyond the leader's in-memory log.",
        |p| p.engine.replication.copied_bytes,
    ),
    counter(
        "lockgate_elections_won_total",
        "Leader elections won by replicas on this node, including the catalog.",
        |p| p.engine.replication.elections_won,
    ),
    gauge("lockgate_tail_bytes", "Bytes of log tails cached in memory.", |p| p.engine.logs.tail_bytes),
    gauge("lockgate_unflushed_bytes", "Bytes of cached log tails not yet flushed to segments.", |p| {
        p.engine.logs.unflushed_bytes
    }),
    counter("lockgate_entries_applied_total", "Log entries applied.", |p| p.engine.partition.entries_applied),
    counter("lockgate_partitions_looked_after_total", "Partition visits by the shard event loops.", |p| {
        p.engine.partition.maintained
    }),
    counter("lockgate_checkpoints_total", "Checkpoints written.", |p| p.engine.partition.checkpoints),
    counter("lockgate_segments_expired_total", "Segments removed by retention.", |p| p.engine.logs.segments_expired),
    counter("lockgate_compactions_total", "Complete compaction passes.", |p| p.engine.logs.compactions),
    counter("lockgate_compaction_failures_total", "Failed compaction steps.", |p| p.engine.logs.compaction_failures),
    counter("lockgate_compaction_freed_bytes_total", "Bytes compacted away.", |p| p.engine.logs.compaction_freed_bytes),
    counter("lockgate_dedup_repeats_total", "Records with a known deduplication id.", |p| {
        p.engine.publish.dedup_repeats
    }),
    counter("lockgate_dedup_evictions_total", "Deduplication ids forgotten early.", |p| {
        p.engine.publish.dedup_evictions
    }),
    gauge("lockgate_topics_growing", "Topics with a partition expansion in progress.", |p| {
        p.engine.partition.topics_growing
    }),
    counter("lockgate_purged_records_total", "Records deleted by purges.", |p| p.engine.logs.purged_records),
    counter("lockgate_scrub_bytes_total", "Bytes of sealed segments scrubbed.", |p| p.engine.logs.scrub_bytes),
    gauge("lockgate_shared_file_bytes", "Length of the shared files that have left the journals, on shard 0.", |p| {
        p.engine.disk.shared_bytes
    }),
    gauge(
        "lockgate_shared_file_dead_bytes",
        "The part that no log refers to, including holes that take no space.",
        |p| p.engine.disk.shared_dead_bytes,
    ),
    gauge("lockgate_scrub_damaged_places", "Known corrupt locations in sealed segments.", |p| {
        p.engine.logs.damaged_places
    }),
    counter("lockgate_file_failures_total", "File operations that failed.", |p| p.engine.disk.file_failures),
    gauge("lockgate_file_ops_waiting", "File operations waiting for space in an I/O queue.", |p| p.io.file_ops_waiting),
    counter("lockgate_mesh_frames_total", "Frames sent to other shards.", |p| p.engine.mesh.frames),
    gauge("lockgate_mesh_requests", "In-flight requests to other shards.", |p| p.engine.mesh.requests),
    gauge("lockgate_mesh_requests_parked", "Requests waiting for a slot in the inter-shard mesh.", |p| {
        p.engine.mesh.parked
    }),
    gauge("lockgate_mesh_frames_waiting", "Frames waiting for space in another shard's inbox.", |p| {
        p.io.mesh_frames_waiting
    }),
    counter(
        "lockgate_mesh_misrouted_total",
        "Frames routed to a shard that does not host the partition; indicates a bug.",
        |p| p.engine.mesh.misrouted,
    ),
    counter("lockgate_shard_replica_moves_total", "Replicas taken over from other shards.", |p| {
        p.engine.shard_moves.replicas
    }),
    counter("lockgate_shard_connection_moves_total", "Connections taken over from other shards.", |p| {
        p.engine.shard_moves.connections
    }),
    gauge("lockgate_connections", "Client connections.", |p| p.engine.connection.open),
    gauge("lockgate_connections_paused", "Connections whose reads are currently paused.", |p| {
        p.engine.connection.paused
    }),
    counter("lockgate_connections_opened_total", "Connections opened.", |p| p.engine.connection.opened),
    Metric {
        name: "lockgate_connections_closed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Connections closed.",
        source: Source::Labelled(&[
            ("client", |p| p.engine.connection.left),
            ("lost", |p| p.engine.connection.lost),
            ("refused", |p| p.engine.connection.at_fault),
            ("shutdown", |p| p.engine.connection.shut_down),
            ("no_hello", |p| p.engine.connection.no_hello),
            ("silent", |p| p.engine.connection.dead),
            ("stalled", |p| p.engine.connection.stalled),
            ("half_frame", |p| p.engine.connection.half_frame),
            ("operator", |p| p.engine.connection.by_operator),
        ]),
    },
    Metric {
        name: "lockgate_connections_by_way_total",
        kind: MetricKind::Counter,
        label: Some("way"),
        help: "Connections established, by transport.",
        source: Source::Labelled(&[
            ("tcp", |p| p.transports.established(TransportKind::Tcp)),
            ("tls", |p| p.transports.established(TransportKind::Tls)),
            ("websocket", |p| p.transports.established(TransportKind::WebSocket)),
            ("websocket_tls", |p| p.transports.established(TransportKind::WebSocketOverTls)),
            ("quic", |p| p.transports.established(TransportKind::Quic)),
        ]),
    },
    Metric {
        name: "lockgate_handshakes_failed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Connections that failed their handshake or violated their transport's protocol.",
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
        "QUIC connections; each of their streams also counts as a client connection.",
        |s| s.status.quic_connections.load(Ordering::Relaxed) as u64,
    ),
    minimum("lockgate_peers", "Other nodes in the cluster.", |p| p.engine.replication.peers),
    gauge("lockgate_forward_sessions", "Upstream sessions that this broker has as a gateway.", |p| {
        p.engine.forward.sessions
    }),
    Metric {
        name: "lockgate_forward_session_events_total",
        kind: MetricKind::Counter,
        label: Some("event"),
        help: "Upstream sessions opened, resumed after a lost link, and given up.",
        source: Source::Labelled(&[
            ("opened", |p| p.engine.forward.sessions_opened),
            ("resumed", |p| p.engine.forward.sessions_resumed),
            ("lost", |p| p.engine.forward.sessions_lost),
        ]),
    },
    Metric {
        name: "lockgate_forward_requests_total",
        kind: MetricKind::Counter,
        label: Some("outcome"),
        help: "Forwarded requests by outcome; unavailable is 503 (not applied) and unknown is 504.",
        source: Source::Labelled(&[
            ("ok", |p| p.engine.forward.outcomes[ForwardOutcome::Ok as usize]),
            ("rejected", |p| p.engine.forward.outcomes[ForwardOutcome::Rejected as usize]),
            ("redirected", |p| p.engine.forward.outcomes[ForwardOutcome::Redirected as usize]),
            ("unavailable", |p| p.engine.forward.outcomes[ForwardOutcome::Unavailable as usize]),
            ("unknown", |p| p.engine.forward.outcomes[ForwardOutcome::Unknown as usize]),
        ]),
    },
    Metric {
        name: "lockgate_forward_operations_total",
        kind: MetricKind::Counter,
        label: Some("op"),
        help: "Forwarded requests by operation.",
        source: Source::Labelled(&[
            ("publish", |p| p.engine.forward.operations[ForwardOp::Publish as usize]),
            ("subscribe", |p| p.engine.forward.operations[ForwardOp::Subscribe as usize]),
            ("fetch", |p| p.engine.forward.operations[ForwardOp::Fetch as usize]),
            ("other", |p| p.engine.forward.operations[ForwardOp::Other as usize]),
        ]),
    },
    counter("lockgate_forward_second_attempts_total", "Requests forwarded again after their owner had moved.", |p| {
        p.engine.forward.second_attempts
    }),
    Metric {
        name: "lockgate_forward_bytes_total",
        kind: MetricKind::Counter,
        label: Some("direction"),
        help: "Bytes sent to and received from owners.",
        source: Source::Labelled(&[
            ("sent", |p| p.engine.forward.bytes_sent),
            ("received", |p| p.engine.forward.bytes_received),
        ]),
    },
    gauge("lockgate_forward_in_flight_bytes", "Bytes of forwarded requests without a response.", |p| {
        p.engine.forward.in_flight_bytes
    }),
    Metric {
        name: "lockgate_forward_rejections_total",
        kind: MetricKind::Counter,
        label: Some("limit"),
        help: "Requests rejected at a routing limit.",
        source: Source::Labelled(&[
            ("max_upstream_sessions", |p| p.engine.forward.rejections[ForwardLimit::Sessions as usize]),
            ("max_upstream_sessions_per_owner", |p| {
                p.engine.forward.rejections[ForwardLimit::SessionsPerOwner as usize]
            }),
            ("max_inflight_forward_bytes", |p| p.engine.forward.rejections[ForwardLimit::InFlightBytes as usize]),
        ]),
    },
    latencies(
        "lockgate_forward_confirm_seconds",
        None,
        "Time from accepting a forwarded publish to the owner's confirmation.",
        &[("", |_, p| p.engine.forward.confirm_latency)],
    ),
    gauge("lockgate_forwarded_sessions", "Sessions that gateways forward to this broker.", |p| {
        p.engine.forward.owned_sessions
    }),
    gauge("lockgate_public_brokers", "Public brokers that are reachable and not draining, including this one.", |p| {
        p.engine.forward.public_brokers
    }),
    minimum("lockgate_peers_reached", "Other nodes reachable from every shard.", |p| {
        p.engine.replication.peers_reached
    }),
    counter(
        "lockgate_peer_messages_lost_total",
        "Replication messages dropped because the peer was unreachable or too slow.",
        |p| p.engine.replication.peer_messages_lost,
    ),
    gauge("lockgate_peer_connections", "Connections with other nodes.", |p| p.io.peer_connections),
    node(
        MetricKind::Counter,
        "lockgate_peer_connections_refused_total",
        "Connections rejected on the peer port: not a cluster node, over the limit, or without the required TLS.",
        |s| s.status.peers_refused.load(Ordering::Relaxed),
    ),
    node(
        MetricKind::Counter,
        "lockgate_connections_refused_total",
        "Connections closed immediately at the connection limit.",
        |s| s.status.connections_refused.load(Ordering::Relaxed),
    ),
    node(
        MetricKind::Counter,
        "lockgate_accept_failures_total",
        "Accepts that failed for lack of file descriptors or memory.",
        |s| s.status.accept_failures.load(Ordering::Relaxed),
    ),
    gauge("lockgate_sessions", "Sessions with a connection.", |p| p.engine.session.attached),
    gauge("lockgate_sessions_dormant", "Disconnected sessions waiting to be resumed.", |p| p.engine.session.dormant),
    gauge("lockgate_sessions_dormant_bytes", "Bytes held by disconnected sessions.", |p| {
        p.engine.session.dormant_bytes
    }),
    Metric {
        name: "lockgate_sessions_opened_total",
        kind: MetricKind::Counter,
        label: Some("outcome"),
        help: "Hello handshakes, by session outcome.",
        source: Source::Labelled(&[
            ("new", |p| p.engine.session.hellos[0]),
            ("resumed", |p| p.engine.session.hellos[1]),
            ("resumed_after_restart", |p| p.engine.session.hellos[2]),
            ("resume_not_found", |p| p.engine.session.hellos[3]),
            ("resume_rejected", |p| p.engine.session.hellos[4]),
        ]),
    },
    Metric {
        name: "lockgate_sessions_closed_total",
        kind: MetricKind::Counter,
        label: Some("reason"),
        help: "Sessions ended: closed by the client, lost when not resumed in time, or evicted for lack of capacity.",
        source: Source::Labelled(&[
            ("closed", |p| p.engine.session.closed),
            ("lost", |p| p.engine.session.lost),
            ("evicted", |p| p.engine.session.evicted),
        ]),
    },
    gauge("lockgate_subscriptions", "Subscriptions.", |p| p.engine.session.subscriptions),
    gauge("lockgate_requests_unanswered", "In-flight requests.", |p| p.engine.session.unanswered_requests),
    gauge("lockgate_outgoing_bytes", "Bytes of outgoing frames not yet passed to the kernel.", |p| {
        p.engine.session.outgoing_bytes
    }),
    node(MetricKind::Gauge, "lockgate_connection_memory_bytes", "Unread responses, on all protocols.", |s| {
        s.status.connection_memory.get().map_or(0, |memory| memory.total_bytes() as u64)
    }),
    gauge("lockgate_charged_bytes", "Bytes charged to connections for in-flight requests.", |p| {
        p.engine.session.charged_bytes
    }),
    counter("lockgate_requests_refused_total", "Requests rejected, of any operation.", |p| p.engine.requests.refused),
    counter("lockgate_internal_errors_total", "Internal errors returned; indicates a bug.", |p| {
        p.engine.requests.internal_errors
    }),
    minimum("lockgate_view_version", "Version of the cluster metadata applied by every shard.", |p| {
        p.engine.view_version
    }),
    node(MetricKind::Gauge, "lockgate_shards", "Shards on this node.", |s| s.status.shards.len() as u64),
    node(MetricKind::Gauge, "lockgate_shards_recovered", "Shards that have recovered their journals.", |s| {
        s.status.shards.iter().filter(|shard| shard.recovered.load(Ordering::Relaxed)).count() as u64
    }),
    node(MetricKind::Gauge, "lockgate_shards_ready", "Shards that have opened their partitions.", |s| {
        s.status.shards.iter().filter(|shard| shard.ready.load(Ordering::Relaxed)).count() as u64
    }),
    node(MetricKind::Gauge, "lockgate_ready", "1 while the node serves clients and is not shutting down.", |s| {
        u64::from(s.status.phase() == Phase::Ready && s.status.unreadiness().is_none())
    }),
    Metric {
        name: "lockgate_drain_seconds",
        kind: MetricKind::Gauge,
        label: None,
        help: "Time since shutdown began.",
        source: Source::Seconds(|s| s.status.draining()),
    },
    Metric {
        name: "lockgate_drain_forced_total",
        kind: MetricKind::Counter,
        label: Some("subsystem"),
        help: "Work abandoned at the shutdown deadline: in-flight requests and connections with unsent data.",
        source: Source::Labelled(&[
            ("requests", |p| p.engine.requests.cut_off),
            ("connections", |p| p.io.connections_cut_off),
        ]),
    },
    topic("lockgate_topic_size_bytes", "Size of this broker's replicas. Needs metrics.per_topic.", |t| t.size_bytes),
    topic("lockgate_topic_leaders", "Partitions led by this broker. Needs metrics.per_topic.", |t| t.leaders),
    topic("lockgate_topic_records", "Records retained in those partitions.", |t| t.records),
    topic("lockgate_topic_end_offsets", "Sum of their high watermarks; its slope is the publish rate.", |t| {
        t.end_offsets
    }),
    node(MetricKind::Counter, "lockgate_telemetry_failures_total", "Failed exports to `telemetry.collector`.", |s| {
        s.status.exports_failed.load(Ordering::Relaxed)
    }),
    node(
        MetricKind::Counter,
        "lockgate_log_lines_lost_total",
        "Log lines dropped because standard error was blocked or could not be written.",
        |_| crate::log::dropped(),
    ),
    counter("lockgate_shard_rounds_total", "Iterations of the shard event loops.", |p| p.io.rounds),
    latencies(
        "lockgate_shard_round_seconds",
        None,
        "How long they took. A long one delays every request on its shard.",
        &[("", |_, p| p.io.round_times)],
    ),
    counter("lockgate_shard_vigils_total", "Times a shard briefly busy-polled after doing work.", |p| p.io.busy_polls),
    info("lockgate_build_info", "version", "Always 1; the label gives the Lockgate version.", |_| {
        crate::version::get()
    }),
    info("lockgate_io_driver_info", "driver", "Always 1; the label gives the socket I/O driver (io.driver).", |s| {
        s.status.io_driver.name()
    }),
    Metric {
        name: "process_cpu_seconds_total",
        kind: MetricKind::Counter,
        label: None,
        help: "CPU time used.",
        source: Source::Seconds(|s| s.process.cpu),
    },
    node(MetricKind::Gauge, "process_resident_memory_bytes", "Resident memory.", |s| s.process.resident_bytes),
    node(MetricKind::Gauge, "process_open_fds", "Open file descriptors.", |s| s.process.open_descriptors),
    node(MetricKind::Gauge, "process_max_fds", "Limit on open file descriptors.", |s| s.process.descriptors_max),
];
