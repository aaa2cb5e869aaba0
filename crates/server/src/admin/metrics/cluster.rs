//! The metrics of membership, the view and placement.

use std::time::Duration;

use lockgate_engine::ClusterMetrics;
use lockgate_engine::node::{NodeState, state_name};

use super::table::{counter, gauge};
use super::{Metric, MetricKind, Read, Snapshot, Source};
use crate::status::Published;

const STATES: [NodeState; 4] = [NodeState::Live, NodeState::Draining, NodeState::Left, NodeState::Dead];

pub(super) const CLUSTER_METRICS: &[Metric] = &[
    Metric {
        name: "lockgate_nodes",
        kind: MetricKind::Gauge,
        label: Some("region,state"),
        help: "Nodes in this node's view of the cluster.",
        source: Source::Series(nodes),
    },
    gauge("lockgate_catalog_voters", "Voters of the catalog in this node's view.", |p| p.engine.cluster.voters),
    gauge("lockgate_amqp_exchanges", "Declared AMQP exchanges in this node's view.", |p| {
        p.engine.cluster.amqp_exchanges
    }),
    gauge("lockgate_amqp_bindings", "AMQP bindings in this node's view.", |p| p.engine.cluster.amqp_bindings),
    gauge(
        "lockgate_amqp_definition_bytes",
        "Size of the AMQP exchanges, bindings and queue declarations; at most 32 MiB.",
        |p| p.engine.cluster.amqp_bytes,
    ),
    Metric {
        name: "lockgate_node_transitions_total",
        kind: MetricKind::Counter,
        label: Some("from,to"),
        help: "State changes committed here as the catalog leader: live to dead is a failure, draining to left a deploy.",
        source: Source::Series(transitions),
    },
    seconds(
        "lockgate_node_heartbeat_age_seconds",
        "On the catalog leader: age of the oldest heartbeat of a running node.",
        |s| age(s, |cluster| cluster.heartbeat_age_ms),
    ),
    seconds(
        "lockgate_clock_skew_seconds",
        "Largest difference between the wall clock and the time of a partition that is led here.",
        clock_skew,
    ),
    counters(
        "lockgate_node_heartbeats_failed_total",
        "reason",
        "This node's heartbeats that the catalog leader rejected, or that reached no leader.",
        &[
            ("rejected", |p| p.engine.cluster.heartbeats_rejected),
            ("unavailable", |p| p.engine.cluster.heartbeats_unavailable),
        ],
    ),
    counters(
        "lockgate_node_registrations_total",
        "outcome",
        "Node registrations handled here as the catalog leader.",
        &[
            ("accepted", |p| p.engine.cluster.registrations_accepted),
            ("rejected", |p| p.engine.cluster.registrations_rejected),
        ],
    ),
    seconds("lockgate_view_age_seconds", "Time since this node last heard from a catalog leader.", |s| {
        age(s, |cluster| cluster.view_age_ms)
    }),
    counters(
        "lockgate_view_resyncs_total",
        "reason",
        "Catalog snapshots that this node fetched as a follower.",
        &[
            ("initial", |p| p.engine.cluster.resyncs[0]),
            ("gap", |p| p.engine.cluster.resyncs[1]),
            ("recovery", |p| p.engine.cluster.resyncs[2]),
        ],
    ),
    gauge("lockgate_metadata_database_active", "1 on the active controller of a catalog in a database.", |p| {
        p.engine.cluster.database.is_active.into()
    }),
    gauge("lockgate_metadata_database_unavailable", "1 while this controller cannot use its database.", |p| {
        p.engine.cluster.database.is_unavailable.into()
    }),
    gauge(
        "lockgate_metadata_database_inconsistent",
        "1 while this controller's database has lost rows, is damaged, or needs an import.",
        |p| p.engine.cluster.database.is_inconsistent.into(),
    ),
    counter("lockgate_metadata_database_errors_total", "Failed requests to the metadata database.", |p| {
        p.engine.cluster.database.errors
    }),
    counter(
        "lockgate_metadata_database_activations_total",
        "Times that this node became the active controller of a catalog in a database.",
        |p| p.engine.cluster.database.activations,
    ),
    gauge(
        "lockgate_partitions_unplaceable",
        "On the catalog leader: partitions that need a move which cannot be made.",
        |p| p.engine.cluster.unplaceable,
    ),
    gauge(
        "lockgate_partitions_under_replicated",
        "On the catalog leader: partitions with too few replicas on running nodes, or one that stays out of sync.",
        |p| p.engine.cluster.under_replicated,
    ),
    gauge(
        "lockgate_replicas_set_aside",
        "Replicas with acknowledged data that their leader lacks, until the operator removes their directories.",
        |p| p.engine.replication.set_aside,
    ),
    gauge("lockgate_moves_in_flight", "On the catalog leader: replica moves in flight.", |p| {
        p.engine.cluster.moves_in_flight
    }),
    counters(
        "lockgate_moves_total",
        "step",
        "Replica moves committed here as the catalog leader.",
        &[
            ("started", |p| p.engine.cluster.moves[0]),
            ("completed", |p| p.engine.cluster.moves[1]),
            ("cancelled", |p| p.engine.cluster.moves[2]),
        ],
    ),
    counter("lockgate_moved_bytes_total", "Bytes copied for replicas that move to this node.", |p| {
        p.engine.cluster.moved_bytes
    }),
    counter("lockgate_placement_failures_total", "Placement plans that the catalog did not accept.", |p| {
        p.engine.cluster.plan_failures
    }),
];

const fn counters(
    name: &'static str,
    label: &'static str,
    help: &'static str,
    values: &'static [(&'static str, Read)],
) -> Metric {
    Metric { name, kind: MetricKind::Counter, label: Some(label), help, source: Source::Labelled(values) }
}

const fn seconds(name: &'static str, help: &'static str, read: fn(&Snapshot) -> Duration) -> Metric {
    Metric { name, kind: MetricKind::Gauge, label: None, help, source: Source::Seconds(read) }
}

fn age(snapshot: &Snapshot, read: fn(&ClusterMetrics) -> u64) -> Duration {
    Duration::from_millis(snapshot.shards.first().map_or(0, |shard| read(&shard.engine.cluster)))
}

fn clock_skew(snapshot: &Snapshot) -> Duration {
    Duration::from_millis(snapshot.shards.iter().map(|shard| shard.engine.partition.clock_skew_ms).max().unwrap_or(0))
}

fn nodes(published: &Published) -> Vec<(String, u64)> {
    let regions = &published.engine.cluster.nodes;
    let by_state = |region: &str, counts: [u64; 4]| {
        STATES.map(|state| (format!("{region},{}", state_name(state)), counts[state as usize]))
    };
    // An alert on the number of live nodes needs a series before there is a view.
    if regions.is_empty() {
        return by_state("", [0; 4]).into();
    }
    regions.iter().flat_map(|(region, counts)| by_state(region, *counts)).collect()
}

fn transitions(published: &Published) -> Vec<(String, u64)> {
    let pairs = STATES.into_iter().flat_map(|from| STATES.map(|to| (from, to))).filter(|(from, to)| from != to);
    let count = |from: NodeState, to: NodeState| published.engine.cluster.transitions[from as usize][to as usize];
    pairs.map(|(from, to)| (format!("{},{}", state_name(from), state_name(to)), count(from, to))).collect()
}
