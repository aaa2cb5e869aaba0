//! Every metric that docs/reference/metrics.md names is moved: here, or by another test that looks at it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use lockgate_server::metrics::METRICS;
use lockgate_wire::batch::{BatchBuilder, Codec, Producer, Record};
use lockgate_wire::{ProducerId, proto};
use rustix::process::Signal;

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, wait_until};

/// What needs a machine that fails, or other settings, and where it is moved and looked at.
const MOVED_ELSEWHERE: &[(&str, &str)] = &[
    ("lockgate_metadata_database_active", "../../../tests/postgres/test_outages.py"),
    ("lockgate_metadata_database_unavailable", "../../../tests/postgres/test_outages.py"),
    ("lockgate_metadata_database_inconsistent", "../../../tests/postgres/test_lost_rows.py"),
    ("lockgate_metadata_database_errors_total", "../../../tests/postgres/test_outages.py"),
    ("lockgate_metadata_database_activations_total", "../../../tests/postgres/test_outages.py"),
    ("lockgate_cross_zone_bytes_total", "../../../tests/kafka/test_follower_reads.py"),
    ("lockgate_follower_read_bytes_total", "../../../tests/kafka/support/zones.py"),
    ("lockgate_follower_hand_backs_total", "../../../tests/kafka/apps/test_follower_reads.py"),
    ("lockgate_shard_replica_moves_total", "process/shard_moves.rs"),
    ("lockgate_shard_connection_moves_total", "process/shard_moves.rs"),
    ("lockgate_shared_file_bytes", "process/shared_files.rs"),
    ("lockgate_shared_file_dead_bytes", "process/shared_files.rs"),
    ("lockgate_amqp_bindings", "../../../tests/amqp/test_protocols.py"),
    ("lockgate_amqp_definition_bytes", "../../../tests/amqp/test_protocols.py"),
    ("lockgate_amqp_exchanges", "../../../tests/amqp/test_protocols.py"),
    ("lockgate_backup_enabled", "backup.rs"),
    ("lockgate_backup_age_seconds", "backup.rs"),
    ("lockgate_retention_held_topics", "backup.rs"),
    ("lockgate_object_store_requests_total", "backup.rs"),
    ("lockgate_object_store_failures_total", "backup.rs"),
    ("lockgate_object_store_uploaded_bytes_total", "backup.rs"),
    ("lockgate_object_store_downloaded_bytes_total", "backup.rs"),
    ("lockgate_metrics_omitted_series", "process/monitoring.rs"),
    ("lockgate_quota_exceeded_total", "../../../tests/http/test_quotas.py"),
    ("lockgate_quota_full_tenants", "../../../tests/http/test_quotas.py"),
    ("lockgate_search_bytes_total", "process/monitoring.rs"),
    ("lockgate_connections_closed_total{reason=\"operator\"}", "process/monitoring.rs"),
    ("lockgate_compactions_total", "process/compaction.rs"),
    ("lockgate_compaction_failures_total", "process/compaction.rs"),
    ("lockgate_compaction_freed_bytes_total", "process/compaction.rs"),
    ("lockgate_dedup_evictions_total", "process/compaction.rs"),
    ("lockgate_dedup_repeats_total", "process/compaction.rs"),
    ("lockgate_journal_at_bound", "process/journal_bound.rs"),
    ("lockgate_disk_full", "process/full_disk.rs"),
    ("lockgate_journal_poisoned", "process/removed_files.rs"),
    ("lockgate_partitions_failed", "process/journal_bound.rs"),
    ("lockgate_scrub_damaged_places", "process/turned_bit.rs"),
    ("lockgate_replicas_set_aside", "membership/snapshots.rs"),
    ("lockgate_clock_skew_seconds", "../../../tests/http/health/test_nodes.py"),
    ("lockgate_file_failures_total", "process/out_of_the_way.rs"),
    ("lockgate_connections_refused_total", "process/descriptors.rs"),
    ("lockgate_access_rejected_total", "process/access.rs"),
    ("lockgate_connections_by_way_total", "transports/tls.rs"),
    ("lockgate_sessions_opened_total", "process/going_on.rs"),
    ("lockgate_shard_vigils_total", "process/processors.rs"),
    ("lockgate_handshakes_failed_total", "transports/tls.rs"),
    ("lockgate_certificate_expires_at_seconds", "transports/tls.rs"),
    ("lockgate_quic_connections", "transports/quic.rs"),
    ("lockgate_peer_connections", "cluster.rs"),
    ("lockgate_peer_connections_refused_total", "cluster.rs"),
    ("lockgate_peers", "cluster.rs"),
    ("lockgate_peers_reached", "cluster.rs"),
    ("lockgate_peer_messages_lost_total", "cluster.rs"),
    ("lockgate_partitions_leaderless", "cluster.rs"),
    ("lockgate_catalog_leaderless", "cluster.rs"),
    ("lockgate_replicas_in_sync", "cluster.rs"),
    ("lockgate_replicas_lagging", "cluster.rs"),
    ("lockgate_replicas_lag_entries", "cluster.rs"),
    ("lockgate_replicas_copied_bytes_total", "cluster.rs"),
    ("lockgate_elections_won_total", "cluster.rs"),
    ("lockgate_forward_bytes_total", "private/visibility.rs"),
    ("lockgate_forward_confirm_seconds", "private/visibility.rs"),
    ("lockgate_forward_operations_total", "private/visibility.rs"),
    ("lockgate_forward_requests_total", "private/visibility.rs"),
    ("lockgate_forward_session_events_total", "private/visibility.rs"),
    ("lockgate_public_brokers", "private/visibility.rs"),
    ("lockgate_forward_in_flight_bytes", "private/metrics.rs"),
    ("lockgate_forward_rejections_total", "private/metrics.rs"),
    ("lockgate_forward_sessions", "private/faults.rs"),
    ("lockgate_forwarded_sessions", "private/faults.rs"),
    ("lockgate_work_messages", "process/group_metrics.rs"),
    ("lockgate_work_members", "process/group_metrics.rs"),
    ("lockgate_work_deliveries_total", "process/group_metrics.rs"),
    ("lockgate_work_redeliveries_total", "process/group_metrics.rs"),
    ("lockgate_work_settles_total", "process/group_metrics.rs"),
    ("lockgate_work_stale_settles_total", "process/group_metrics.rs"),
    ("lockgate_work_expired_leases_total", "process/group_metrics.rs"),
    ("lockgate_dropped_messages_total", "process/group_metrics.rs"),
    ("lockgate_work_dead_total", "process/group_metrics.rs"),
    ("lockgate_work_dead_lettered_total", "process/group_metrics.rs"),
    ("lockgate_topic_work_ready", "process/group_metrics.rs"),
    ("lockgate_topic_work_leased", "process/group_metrics.rs"),
    ("lockgate_topic_work_dead", "process/group_metrics.rs"),
    ("lockgate_groups", "process/group_metrics.rs"),
    ("lockgate_group_members", "process/group_metrics.rs"),
    ("lockgate_group_unowned_partitions", "process/group_metrics.rs"),
    ("lockgate_group_rebalances_total", "process/group_metrics.rs"),
    ("lockgate_group_timeouts_total", "process/group_metrics.rs"),
    ("lockgate_group_commits_total", "process/group_metrics.rs"),
    ("lockgate_transactional_ids", "process/transactions.rs"),
    ("lockgate_transaction_commits_total", "process/transactions.rs"),
    ("lockgate_transaction_aborts_total", "process/transactions.rs"),
    ("lockgate_transaction_timeouts_total", "process/transactions.rs"),
    ("lockgate_transactions_unfinished", "process/transactions.rs"),
    ("lockgate_transaction_unfinished_age_seconds", "process/transactions.rs"),
    ("lockgate_transactions_open", "process/transactions.rs"),
    ("lockgate_transaction_oldest_age_seconds", "process/transactions.rs"),
    ("lockgate_cache_keys", "process/caches.rs"),
    ("lockgate_cache_bytes", "process/caches.rs"),
    ("lockgate_cache_memory_bytes", "process/caches.rs"),
    ("lockgate_cache_reads_total", "process/caches.rs"),
    ("lockgate_cache_writes_total", "process/caches.rs"),
    ("lockgate_cache_rejected_total", "process/caches.rs"),
    ("lockgate_cache_removed_total", "process/caches.rs"),
    ("lockgate_redis_errors_total", "../../../tests/redis/test_errors.py"),
    ("lockgate_topic_cache_keys", "process/caches.rs"),
    ("lockgate_nodes", "membership/growth.rs"),
    ("lockgate_catalog_voters", "membership/growth.rs"),
    ("lockgate_view_resyncs_total", "membership/growth.rs"),
    ("lockgate_node_transitions_total", "membership/placement.rs"),
    ("lockgate_node_heartbeat_age_seconds", "membership/placement.rs"),
    ("lockgate_node_heartbeats_failed_total", "membership/roles.rs"),
    ("lockgate_view_age_seconds", "membership/roles.rs"),
    ("lockgate_node_registrations_total", "membership/joining.rs"),
    ("lockgate_partitions_unplaceable", "membership/placement.rs"),
    ("lockgate_partitions_under_replicated", "membership/placement.rs"),
    ("lockgate_moves_in_flight", "membership/placement.rs"),
    ("lockgate_moves_total", "membership/placement.rs"),
    ("lockgate_moved_bytes_total", "membership/placement.rs"),
    ("lockgate_accept_failures_total", "process/descriptors.rs"),
    ("lockgate_drain_forced_total", "process/ending.rs"),
    ("lockgate_recovery_findings", "recovery_table/node.rs"),
];

/// What stays as it is in a broker that does what it should, and why.
const NOT_MOVED: &[(&str, &str)] = &[
    ("lockgate_limit_used_percent", "it needs a hundredth of a limit; the engine's tests move it"),
    ("lockgate_cache_paced_total", "it needs a slow disk or follower; the engine's tests move it"),
    ("lockgate_disk_stopped_topics", "it needs a filling volume, as in the isolation suite"),
    ("lockgate_disk_growth_stopped", "it needs a nearly full volume"),
    ("lockgate_backup_lost_objects", "it needs a damaged store, as in the engine's tests"),
    ("lockgate_backup_overdue", "it takes more than three minutes without a backup"),
    ("lockgate_transactions_overdue", "it takes more than a minute without the coordinator"),
    ("lockgate_transactions_stuck", "it takes more than a minute without a partition; the engine's tests move it"),
    ("lockgate_internal_errors_total", "it counts bugs"),
    ("lockgate_placement_failures_total", "it takes a plan that races with another change of the catalog"),
    ("lockgate_mesh_misrouted_total", "it counts bugs"),
    ("lockgate_partitions_unsynced", "a sync fails only on a device that fails; the engine's tests have one"),
    ("lockgate_forward_second_attempts_total", "it takes a leader change mid-request; the engine's tests have one"),
    ("lockgate_log_lines_lost_total", "it takes megabytes that nobody reads; the tests of the log have them"),
    (
        "lockgate_sessions_closed_total{reason=\"evicted\"}",
        "it takes more sessions at rest than there is room for; the engine's tests make room for few",
    ),
    ("lockgate_journal_external_records_total", "nothing bypasses the journal"),
    ("lockgate_journal_external_bytes_total", "nothing bypasses the journal"),
    ("lockgate_topics_growing", "an idle topic has grown before anybody can look; the engine's tests hold one up"),
    (
        "lockgate_connections_closed_total{reason=\"half_frame\"}",
        "it takes half a minute; the engine's tests have time",
    ),
];

/// Gauges that move only if a thread or the disk happens to fall behind, and the tests that force that.
const MOVED_UNDER_LOAD: &[(&str, &str)] = &[
    ("lockgate_memory_pool_bytes", "the engine's tests"),
    ("lockgate_worker_jobs_total", "the frontends' tests"),
    ("lockgate_mesh_requests_parked", "the engine's tests"),
    ("lockgate_mesh_frames_waiting", "the shard loop's tests"),
    ("lockgate_file_ops_waiting", "the file workers' tests"),
    ("lockgate_journal_stalled", "the engine's tests"),
    ("lockgate_journal_express_writes_total", "the test of large batches under kills"),
];

const SETTINGS: &[(&str, &str)] = &[
    ("LOCKGATE_SHARDS_COUNT", "2"),
    ("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB"),
    ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "256KiB"),
    ("LOCKGATE_LIMITS_TAIL_BYTES_PER_SHARD", "1MiB"),
    ("LOCKGATE_SCRUB_BYTES_PER_SECOND", "64MiB"),
    ("LOCKGATE_SCRUB_EVERY", "1s"),
    ("LOCKGATE_SESSIONS_HELLO_TIMEOUT", "500ms"),
    ("LOCKGATE_SESSIONS_HEARTBEAT", "1s"),
    ("LOCKGATE_SESSIONS_SEND_STALL_TIMEOUT", "1s"),
    // Where nobody listens.
    ("LOCKGATE_TELEMETRY_COLLECTOR", "127.0.0.1:1"),
];

/// Requests that one connection has waiting, which is more than it may have unanswered.
const WAITING: usize = 2_200;
/// Publishes that a connection sends at once: so few that none has to wait for its way to another shard.
const AT_ONCE: usize = 50;

/// A broker, and which of its series were seen with another value than 0.
struct Watched {
    scratch: Scratch,
    broker: Broker,
    moved: BTreeSet<String>,
    all: BTreeSet<String>,
}

impl Watched {
    fn new() -> Self {
        let scratch = Scratch::new();
        let broker = scratch.broker_with(SETTINGS);
        Self { scratch, broker, moved: BTreeSet::new(), all: BTreeSet::new() }
    }

    fn look(&mut self) {
        let (_, text) = self.broker.get("/metrics");
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            // Of a histogram the count says everything.
            if series.contains("_bucket{") || series.ends_with("_sum") || series.contains("_sum{") {
                continue;
            }
            self.all.insert(series.to_owned());
            if value.parse::<f64>().unwrap() != 0.0 {
                self.moved.insert(series.to_owned());
            }
        }
    }

    /// Does something until all of these were seen to move.
    fn until(&mut self, series: &[&str], mut act: impl FnMut(&Scratch, &Broker)) {
        wait_until(&format!("{series:?} move"), || {
            act(&self.scratch, &self.broker);
            self.look();
            series.iter().all(|series| self.moved.contains(*series))
        });
    }

    fn run(&self, arguments: &[&str]) {
        self.scratch.run(&self.broker, arguments);
    }

    fn topic_id(&self, name: &str) -> u64 {
        let described = self.scratch.run(&self.broker, &["topic", "describe", name, "--json"]);
        serde_json::from_str::<serde_json::Value>(&described).unwrap()["topic_id"].as_u64().unwrap()
    }
}

/// A connection that is not closed as silent, however slowly the test runs.
fn without_heartbeats(address: &str) -> Raw {
    let mut raw = Raw::connect(address);
    let _: proto::HelloOk = raw.ask(&proto::Hello { heartbeat_ms: 300_000, ..proto::Hello::default() }).unwrap();
    raw
}

fn batch(producer: Option<Producer>) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(&Record { value: Some(vec![b'x'; 100].into()), ..Record::default() }).unwrap();
    builder.build(producer).to_vec()
}

fn subscribe(topic_id: u64, credit_bytes: u64, at: proto::start_position::At) -> proto::Subscribe {
    let start = Some(proto::StartPosition { at: Some(at) });
    proto::Subscribe { subscription_id: 1, topic_id, start, credit_bytes, ..proto::Subscribe::default() }
}

#[test]
fn every_metric_of_the_page_is_moved_by_a_real_broker() {
    let mut watched = Watched::new();
    let churned = ["--partitions", "2", "--set", "segment_bytes=1MiB", "--set", "retention_bytes=8MiB"];
    watched.run(&[&["topic", "create", "synced"], &churned[..]].concat());
    watched.run(&[&["topic", "create", "buffered", "--set", "fsync=interval(50ms)"], &churned[..]].concat());
    watched.run(&["topic", "create", "quiet"]);
    let quiet = watched.topic_id("quiet");

    publish_and_read(&mut watched, quiet);
    churn(&mut watched);
    // More than a socket buffers, and no retention that could end a subscription before it stalls.
    watched.run(&["topic", "create", "retained"]);
    watched.run(&["produce", "retained", "--file", "input"]);
    wait_for_data(&mut watched, quiet);
    publish_to_another_shard(&mut watched, quiet);
    end_connections(&mut watched, quiet);
    stop_with_a_reader_that_takes_nothing(&mut watched);

    let not_moved: Vec<&String> = watched.all.difference(&watched.moved).collect();
    let excused = |series: &str| {
        let name = series.split('{').next().unwrap().trim_end_matches("_count");
        let is_named = |list: &[(&str, &str)]| list.iter().any(|(what, _)| *what == series || *what == name);
        is_named(MOVED_ELSEWHERE) || is_named(MOVED_UNDER_LOAD) || is_named(NOT_MOVED)
    };
    let wrong: Vec<_> = not_moved.iter().filter(|series| !excused(series)).collect();
    assert!(wrong.is_empty(), "nobody moves {wrong:#?}\n{}", watched.broker.log());
    let needless = NOT_MOVED.iter().filter(|(series, _)| watched.moved.contains(*series));
    assert_eq!(needless.collect::<Vec<_>>(), Vec::<&(&str, &str)>::new(), "these move after all");
}

#[test]
fn what_other_tests_move_is_looked_at_there_and_is_a_metric_of_the_page() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    for (metric, file) in MOVED_ELSEWHERE {
        let text = fs::read_to_string(folder.join(file)).unwrap();
        assert!(text.contains(metric), "{file} does not look at {metric}");
    }
    for (series, _) in MOVED_ELSEWHERE.iter().chain(MOVED_UNDER_LOAD).chain(NOT_MOVED) {
        let name = series.split('{').next().unwrap();
        assert!(METRICS.iter().any(|metric| metric.name == name), "there is no metric {name}");
    }
}

#[test]
fn per_topic_metrics_are_exported_only_on_request() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["topic", "create", "orders", "--partitions", "3"]);
    fs::write(scratch.file("input"), "a\nb\nc\nd\n").unwrap();
    scratch.run(&broker, &["produce", "orders", "--file", "input"]);
    assert!(!broker.get("/metrics").1.contains("default/default/orders"));
    scratch.run(&broker, &["settings", "set", "metrics.per_topic=on"]);
    let values =
        || ["leaders", "records", "end_offsets"].map(|name| broker.metric_sum(&format!("lockgate_topic_{name}")));
    wait_until("the topic has its series", || values() == [3.0, 4.0, 4.0]);
    assert!(broker.metric("lockgate_topic_size_bytes{topic=\"default/default/orders\"}") > 0.0);
}

/// Each level, a batch sent twice, one that is lost, a reader at the end with and without credit.
fn publish_and_read(watched: &mut Watched, topic_id: u64) {
    let mut raw = without_heartbeats(&watched.broker.client);
    let mut reader = without_heartbeats(&watched.broker.client);
    let mut poor = without_heartbeats(&watched.broker.client);
    let latest = proto::start_position::At::Latest(true);
    let _: proto::SubscribeOk = reader.ask(&subscribe(topic_id, 1 << 30, latest.clone())).unwrap();
    let _: proto::SubscribeOk = poor.ask(&subscribe(topic_id, 1, latest)).unwrap();
    let publish = |ack: proto::Ack, partitioning_version| proto::Publish {
        topic_id,
        partition: 0,
        ack: ack as i32,
        partitioning_version,
    };
    let id: proto::InitProducerOk = raw.ask(&proto::InitProducer {}).unwrap();
    let producer = Producer { id: ProducerId(id.producer_id), epoch: 0, base_sequence: 0 };
    for _ in 0..2 {
        let _: proto::PublishOk = raw.ask_with(&publish(proto::Ack::Quorum, 1), &batch(Some(producer))).unwrap();
    }
    let _: proto::PublishOk = raw.ask_with(&publish(proto::Ack::Leader, 1), &batch(None)).unwrap();
    for partitioning_version in [1, 7] {
        raw.request(&publish(proto::Ack::None, partitioning_version), &batch(None));
    }
    let expected = [
        "lockgate_publish_duplicates_total",
        "lockgate_publish_lost_total",
        "lockgate_publish_refused_total",
        "lockgate_publish_seconds_count{level=\"leader\"}",
        "lockgate_publish_seconds_count{level=\"quorum\"}",
        "lockgate_delivery_seconds_count",
        "lockgate_delivery_credit_waits_total",
        "lockgate_subscriptions",
    ];
    watched.until(&expected, |_, _| {
        reader.assert_alive();
        poor.assert_alive();
    });
    watched.until(&["lockgate_delivery_filtered_records_total"], |scratch, broker| {
        scratch.run(broker, &["consume", "quiet", "--filter", "kind=none of them"]);
    });
    let _: proto::PurgeOk = raw.ask(&proto::Purge { topic_id, partition: 0, before: None }).unwrap();
    watched.until(&["lockgate_purged_records_total"], |_, _| {});
}

/// More through both journals than they may hold, and more into the topics than they keep.
fn churn(watched: &mut Watched) {
    fs::write(watched.scratch.file("input"), format!("{}\n", "x".repeat(8_000)).repeat(2_500)).unwrap();
    // Segments with large batches are sealed without a pause. The scrub yields to journals that need space.
    watched.run(&["produce", "synced", "--file", "input", "--batch-bytes", "900000"]);
    watched.until(&["lockgate_scrub_bytes_total"], |_, _| {});
    let expected = [
        "lockgate_journal_files_freed_total{journal=\"synced\"}",
        "lockgate_journal_files_freed_total{journal=\"buffered\"}",
        "lockgate_journal_carried_total",
        "lockgate_segments_expired_total",
        "lockgate_publish_in_flight_bytes",
        "lockgate_delivery_cold_reads_total",
        "lockgate_checkpoints_total",
    ];
    watched.until(&expected, |scratch, broker| {
        for (topic, bytes) in [("synced", "16000"), ("buffered", "16000"), ("synced", "900000")] {
            scratch.run(broker, &["produce", topic, "--file", "input", "--batch-bytes", bytes]);
        }
        scratch.run(broker, &["consume", "synced", "--max", "10"]);
    });
}

/// Fetches that wait at the end of a partition, until their connection is not read any more.
fn wait_for_data(watched: &mut Watched, topic_id: u64) {
    let offset = 3;
    // Room for the answer is reserved: little, so that many may wait.
    let fetch = proto::Fetch { topic_id, offset, max_bytes: 1, max_wait_ms: 30_000, ..proto::Fetch::default() };
    let mut waiting = without_heartbeats(&watched.broker.client);
    for _ in 0..WAITING {
        waiting.request(&fetch, &[]);
    }
    let expected = ["lockgate_connections_paused", "lockgate_requests_unanswered", "lockgate_charged_bytes"];
    watched.until(&expected, |_, _| {});
}

/// Publishes to one partition over connections of both shards: half of them have to cross, and wait for the journal there.
fn publish_to_another_shard(watched: &mut Watched, topic_id: u64) {
    let publish = proto::Publish { topic_id, partitioning_version: 1, ..proto::Publish::default() };
    let record = batch(None);
    watched.until(&["lockgate_mesh_requests"], |_, broker| {
        // Older connections have moved to the partition's shard.
        let mut connections: Vec<Raw> = (0..4).map(|_| without_heartbeats(&broker.client)).collect();
        for raw in &mut connections {
            for _ in 1..AT_ONCE {
                raw.request(&publish, &record);
            }
        }
        for raw in &mut connections {
            let _: proto::PublishOk = raw.ask_with(&publish, &record).unwrap();
        }
    });
}

/// Each way in which a connection ends while the broker runs.
fn end_connections(watched: &mut Watched, topic_id: u64) {
    let address = watched.broker.client.clone();
    let _without_hello = Raw::connect(&address);
    let _silent = Raw::hello(&address);
    Raw::connect(&address).send(&[0xff; 64]);
    // It closes with an answer unread, which resets the connection.
    let mut broken = Raw::hello(&address);
    broken.request(&proto::Ping {}, &[]);
    broken.stream.peek(&mut [0]).unwrap();
    drop(broken);
    let mut stalled = without_heartbeats(&address);
    stalled.request(&subscribe(watched.topic_id("retained"), 1 << 40, proto::start_position::At::Earliest(true)), &[]);
    let fetch = proto::Fetch { topic_id, ..proto::Fetch::default() };
    stalled.request(&fetch, &[]);
    let reasons = ["client", "lost", "refused", "no_hello", "silent", "stalled"];
    let expected = reasons.map(|reason| format!("lockgate_connections_closed_total{{reason=\"{reason}\"}}"));
    watched.until(&expected.each_ref().map(String::as_str), |_, _| {});
    // A broken session is lost only after its reconnect grace, which a fast run would not reach.
    watched.until(&["lockgate_sessions_dormant", "lockgate_sessions_closed_total{reason=\"lost\"}"], |_, _| {});
}

/// A stop that has to wait can be watched.
fn stop_with_a_reader_that_takes_nothing(watched: &mut Watched) {
    let mut stuck = Raw::hello(&watched.broker.client);
    let topic_id = watched.topic_id("retained");
    stuck.request(&subscribe(topic_id, 1 << 40, proto::start_position::At::Earliest(true)), &[]);
    watched.until(&["lockgate_outgoing_bytes"], |_, _| {});
    watched.broker.signal(Signal::TERM);
    watched.until(&["lockgate_connections_closed_total{reason=\"shutdown\"}"], |_, _| {});
}
