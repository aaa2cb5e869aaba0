//! A cluster's status and its moves, as text and as JSON.

use lockgate_client::{Health, Problem, Severity};
use lockgate_command::escape;
use lockgate_command::names::relabel;
use lockgate_command::output::{self, count};
use lockgate_wire::TopicName;
use lockgate_wire::proto::{DescribeClusterOk, MoveReason, NodeState, NodeStatus, ReplicaMove, StalledPartition};
use serde_json::{Value, json};

use crate::backup;
use crate::node::{intent_name, membership, state_name};
use crate::partial::leads;
use crate::time::time_text;

pub(super) fn status_text(health: &Health) -> String {
    let status = &health.cluster;
    let catalog = match status.catalog_leader {
        0 => format!("no leader; this is the view of node {}", status.answered_by),
        leader => format!("led by node {leader}"),
    };
    let voters = status.nodes.iter().filter(|node| node.is_voter).count() as u64;
    let mut parts = vec![
        format!(
            "cluster: {}\ncatalog: {catalog}, {}, version {}\npartitions: {}; {} leaderless, {} under-replicated, {} \
             unplaceable\nmoves: {}",
            verdict(health),
            if voters == 0 { "in a database".into() } else { count(voters, "voter") },
            status.catalog_version,
            status.partitions,
            status.leaderless,
            status.under_replicated,
            if status.catalog_leader == 0 { "unknown".into() } else { status.unplaceable.to_string() },
            moves_summary(status),
        ),
        output::table(
            ["NODE", "STATE", "CATALOG", "HEARTBEAT", "LEADS", "HOLDS", "STORED", "DISK", "PLACEMENT"],
            node_rows(status),
        ),
    ];
    parts.extend(status.backup.as_ref().map(backup::status_text));
    parts.extend(unplaceable_table(status));
    if !status.stalled_partitions.is_empty() {
        parts.push(format!(
            "stalled partitions; bring their nodes back or, failing that, run `lockgate cluster recover`:\n{}",
            stalled_table(&status.stalled_partitions)
        ));
    }
    if !health.problems.is_empty() {
        let line = |one: &Problem| format!("\n  {}: {}", severity_name(one.severity), escape::message(&one.message));
        parts.push(format!("problems:{}", health.problems.iter().map(line).collect::<String>()));
    }
    parts.join("\n\n")
}

fn verdict(health: &Health) -> &'static str {
    match health.severity() {
        Some(Severity::Critical) => "unavailable",
        Some(Severity::Warning) => "degraded",
        Some(Severity::Notice) | None => "healthy",
    }
}

fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Notice => "notice",
    }
}

fn node_rows(status: &DescribeClusterOk) -> impl Iterator<Item = [String; 9]> {
    status.nodes.iter().map(|node| {
        let catalog = match (node.node_id == status.catalog_leader, node.is_voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "follower",
        };
        [
            node.node_id.to_string(),
            membership(known_state(node), node.intent()),
            catalog.into(),
            node.heartbeat_age_ms.map_or("unknown".into(), |ms| format!("{:.1} s ago", ms as f64 / 1e3)),
            leads(node.leads, node.unknown_leaders),
            node.holds.to_string(),
            node.replica_bytes.map_or("-".into(), |bytes| output::bytes(bytes as f64)),
            disk_use(node).unwrap_or("-".into()),
            eligibility(node),
        ]
    })
}

fn disk_use(node: &NodeStatus) -> Option<String> {
    Some(format!("{:.0}%", 100.0 - 100.0 * node.disk_free_bytes? as f64 / node.disk_capacity_bytes? as f64))
}

fn known_state(node: &NodeStatus) -> Option<NodeState> {
    (!node.is_state_unknown).then(|| node.state())
}

pub(crate) fn eligibility(node: &NodeStatus) -> String {
    let mut text = match node.ineligible.is_empty() {
        true => "eligible".into(),
        false => format!("ineligible: {}", node.ineligible.join("; ")),
    };
    if !node.cannot_reach.is_empty() {
        text += &format!("; cannot reach {}", ids(&node.cannot_reach));
    }
    text
}

pub(super) fn status_json(health: &Health) -> Value {
    let status = &health.cluster;
    let problems = health.problems.iter().map(|one| {
        json!({ "severity": severity_name(one.severity), "message": one.message, "node": one.node, "topic": one.topic })
    });
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "node": node.node_id, "state": state_name(known_state(node)), "intent": intent_name(node.intent()),
            "voter": node.is_voter, "heartbeat_age_ms": node.heartbeat_age_ms, "eligible": node.ineligible.is_empty(),
            "ineligible_reasons": node.ineligible, "cannot_reach": node.cannot_reach, "leads": node.leads,
            "holds": node.holds, "preferred": node.preferred, "leads_alone": node.leads_alone,
            "unknown_leaders": node.unknown_leaders,
            "disk_capacity_bytes": node.disk_capacity_bytes, "disk_free_bytes": node.disk_free_bytes,
            "replica_bytes": node.replica_bytes, "leader_bytes_per_second": node.leader_bytes_per_second,
            "catalog_version": Some(node.catalog_version).filter(|version| *version != 0),
        })
    });
    json!({
        "health": verdict(health), "problems": problems.collect::<Value>(),
        "settled": status.is_settled, "answered_by": status.answered_by,
        "catalog_leader": node_json(status.catalog_leader), "catalog_version": status.catalog_version,
        "features": status.features, "nodes": nodes.collect::<Value>(), "partitions": status.partitions,
        "leaderless": status.leaderless, "under_replicated": status.under_replicated, "unplaceable": status.unplaceable,
        "moves_in_flight": status.moves_in_flight, "moves_paused": status.moves_paused,
        "unplaceable_partitions": unplaceable_json(status),
        "stalled_partitions": status.stalled_partitions.iter().map(stalled_json).collect::<Value>(),
        "backup": status.backup.as_ref().map(backup::status_json),
    })
}

fn moves_summary(status: &DescribeClusterOk) -> String {
    match (status.moves_in_flight, status.moves_paused) {
        (moves, true) => format!("{moves} in flight, paused; continue with `lockgate cluster moves resume`"),
        (0, false) if status.unplaceable > 0 => "none in flight; the unplaceable partitions wait for theirs".into(),
        (0, false) if status.is_settled => "none; the cluster is settled".into(),
        (moves, false) => format!("{moves} in flight"),
    }
}

pub(super) fn moves_text(status: &DescribeClusterOk) -> String {
    let node = |id: u32| if id == 0 { "-".into() } else { id.to_string() };
    let rows = status.moves.iter().map(|one| {
        let (from, to, started) = (node(one.from_node), node(one.to_node), time_text(one.started_ms));
        [
            relabel(&short(&one.topic)),
            one.partition.to_string(),
            from,
            to,
            phase(one).into(),
            reason(one).into(),
            started,
        ]
    });
    let table = output::table(["TOPIC", "PARTITION", "FROM", "TO", "PHASE", "REASON", "STARTED"], rows);
    let mut parts = vec![format!("moves: {}", moves_summary(status))];
    parts.extend((!status.moves.is_empty()).then_some(table));
    parts.extend(unplaceable_table(status));
    parts.join("\n\n")
}

pub(super) fn moves_json(status: &DescribeClusterOk) -> Value {
    let moves = status.moves.iter().map(|one| {
        json!({
            "topic": one.topic, "partition": one.partition, "from": node_json(one.from_node), "to": node_json(one.to_node),
            "phase": phase(one), "reason": reason(one), "started_ms": one.started_ms,
        })
    });
    json!({
        "in_flight": status.moves_in_flight, "paused": status.moves_paused, "settled": status.is_settled,
        "moves": moves.collect::<Value>(), "unplaceable_partitions": unplaceable_json(status),
    })
}

fn phase(one: &ReplicaMove) -> &'static str {
    if one.is_copying { "copying" } else { "removing" }
}

fn reason(one: &ReplicaMove) -> &'static str {
    match one.reason() {
        MoveReason::Balance => "balance",
        MoveReason::NodeRemoval => "node_removal",
        MoveReason::NodeFailure => "node_failure",
        MoveReason::ReplicationFactor => "replication_factor",
        MoveReason::Zones => "zones",
        MoveReason::Capacity => "capacity",
        MoveReason::Cancelled => "cancelled",
        MoveReason::Constraint => "constraint",
        MoveReason::DiskSpace => "disk_space",
        MoveReason::Size => "size",
        MoveReason::Operator => "operator",
    }
}

fn unplaceable_table(status: &DescribeClusterOk) -> Option<String> {
    let all = &status.unplaceable_partitions;
    let rows = all.iter().map(|one| [relabel(&short(&one.topic)), one.partition.to_string(), one.reason.clone()]);
    let table = output::table(["TOPIC", "PARTITION", "REASON"], rows);
    (!all.is_empty()).then(|| format!("unplaceable partitions:\n{table}"))
}

fn unplaceable_json(status: &DescribeClusterOk) -> Value {
    let all = status.unplaceable_partitions.iter();
    all.map(|one| json!({ "topic": one.topic, "partition": one.partition, "reason": one.reason })).collect()
}

pub(super) fn stalled_table(stalled: &[StalledPartition]) -> String {
    let rows = stalled.iter().map(|one| {
        let [survivor, offset] = one
            .survivors
            .first()
            .map_or(["none".into(), "-".into()], |best| [best.node_id.to_string(), best.high_watermark.to_string()]);
        [relabel(&short(&one.topic)), one.partition.to_string(), ids(&one.replica_nodes), survivor, offset]
    });
    output::table(["TOPIC", "PARTITION", "REPLICAS", "SURVIVOR", "AT RISK FROM OFFSET"], rows)
}

pub(super) fn stalled_json(one: &StalledPartition) -> Value {
    let survivors =
        one.survivors.iter().map(|one| json!({ "node": one.node_id, "high_watermark": one.high_watermark }));
    json!({
        "topic": one.topic, "partition": one.partition, "replicas": one.replica_nodes,
        "survivors": survivors.collect::<Value>(),
    })
}

fn node_json(node: u32) -> Option<u32> {
    Some(node).filter(|node| *node != 0)
}

/// The shortest name that means the topic.
pub(crate) fn short(topic: &str) -> String {
    TopicName::parse(topic).map_or_else(|_| topic.to_owned(), |name| name.short().to_owned())
}

pub(crate) fn ids(nodes: &[u32]) -> String {
    nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}
