//! The state of the cluster for operators: its description, its gauges, and a log line for each change of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::access::Action;
use lockgate_catalog::limits::DEFAULT_REPLICATION_FACTOR;
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::node::{NodeState, state_name};
use lockgate_catalog::view::{Assignment, ClusterView, NodeView};
use lockgate_catalog::{features, planner};
use lockgate_engine_base::admission::Identity;
use lockgate_engine_base::api::output::{About, EventKind, Level};
use lockgate_engine_base::config::limits::DESCRIBED_ITEMS;
use lockgate_engine_base::runtime::{Env, Outbox, complete_replicas};
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{NodeId, PartitionId, ReplicaId, proto};

use super::Context;
use super::heartbeat::Heartbeats;
use super::liveness::survivors;
use super::planner::Planner;

/// For this long after its creation, a topic may be electing its first leaders.
const FIRST_ELECTION_MS: u64 = 10_000;

/// Only the leader has a planner, and with it heartbeats and a plan.
pub(super) fn describe(
    cx: &Context<'_>,
    view: &ClusterView,
    planner: Option<&Planner>,
    is_leader: bool,
) -> proto::DescribeClusterOk {
    let env = cx.env;
    let own = cx.env.node.node;
    let name = |id: PartitionId| view.topic(id.topic).map(|topic| topic.name.clone()).unwrap_or_default();
    let mut nodes: BTreeMap<NodeId, proto::NodeStatus> =
        view.nodes.keys().map(|node| (*node, Default::default())).collect();
    let mut all = proto::DescribeClusterOk {
        answered_by: own.0,
        catalog_leader: if is_leader { own.0 } else { 0 },
        catalog_version: view.version,
        features: features::names(view.features).split_terminator(", ").map(str::to_owned).collect(),
        partitions: view.partition_count() as u32,
        moves_paused: env.node.limits.cluster.moves_paused,
        has_database: view.has_database,
        is_settled: planner.map_or(is_leader, |planner| planner.is_settled(env, view)),
        ..Default::default()
    };
    all.fragile = fragile_topics(view).count() as u32;
    all.fragile_topics = fragile_topics(view).take(DESCRIBED_ITEMS).cloned().collect();
    // Without a leader, the catalog's states are as old as the outage.
    let is_running = |node: NodeId| match is_leader {
        true => view.nodes.get(&node).is_some_and(NodeView::is_running),
        false => cx.is_reachable(node),
    };
    let reports = planner.map(|planner| planner.liveness.leaderless(env.now.mono, view));
    for (topic, assignment) in view.topics().flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one))) {
        let stalled = reports.as_ref().and_then(|reports| survivors(view, reports, assignment));
        let leader = if cx.peers.is_some() { cx.leaders.of(assignment.partition) } else { Some(own) };
        let leader =
            leader.or_else(|| cx.detours.leader_of(cx.leaders, assignment.partition)).filter(|_| stalled.is_none());
        count(&mut nodes, assignment, leader);
        all.under_replicated += u32::from(
            complete_replicas(assignment, is_running)
                < assignment.replication_factor(topic.replication_factor) as usize,
        );
        all.leaderless += u32::from(leader.is_none());
        // An expansion records no time. A partition that stays leaderless on running nodes is reported as stalled.
        let is_added = topic.growths.last().is_some_and(|growth| assignment.partition.partition >= growth.before);
        let is_new = env.now.wall.0.abs_diff(topic.created.0) < FIRST_ELECTION_MS
            || (is_added && reports.is_some() && assignment.wanted().all(|placed| cx.is_reachable(placed.node)));
        let is_starting = is_new && stalled.is_none() && !cx.leaders.has_had_leader(assignment.partition);
        all.starting += u32::from(leader.is_none() && is_starting);
        all.moves_in_flight += u32::from(assignment.movement.is_some());
        if all.moves.len() < DESCRIBED_ITEMS {
            all.moves.extend(describe_move(&topic.name, assignment));
        }
        if let Some(survivors) = stalled.filter(|one| !one.is_empty() || all.stalled_partitions.len() < DESCRIBED_ITEMS)
        {
            all.stalled_partitions.push(proto::StalledPartition {
                topic: topic.name.clone(),
                partition: assignment.partition.partition,
                generation: assignment.generation.0,
                replica_nodes: assignment.replicas.iter().map(|placed| placed.node.0).collect(),
                survivors,
            });
        }
    }
    // Partitions that can be recovered must not be crowded out by those that cannot.
    all.stalled_partitions.sort_by_key(|stalled| stalled.survivors.is_empty());
    all.stalled_partitions.truncate(DESCRIBED_ITEMS);
    if let Some(Planner { plan, liveness, .. }) = planner {
        all.under_replicated = all.partitions.min(all.under_replicated + liveness.out_of_sync(env.now.mono, view));
        let describe = |(id, reason): &(PartitionId, String)| proto::UnplaceablePartition {
            topic: name(*id),
            partition: id.partition,
            reason: reason.clone(),
        };
        all.unplaceable = plan.unplaceable_count as u32;
        all.unplaceable_partitions = plan.unplaceable.iter().take(DESCRIBED_ITEMS).map(describe).collect();
    }
    let observations = planner.map(|planner| planner.liveness.observations(env, view)).unwrap_or_default();
    for ((node, known), mut counts) in view.nodes.iter().zip(nodes.into_values()) {
        if let Some(planner) = planner.filter(|_| known.is_running()) {
            planner.usage.describe(*node, &mut counts);
        }
        let last = planner.and_then(|planner| planner.liveness.last(env.now.mono, *node, known));
        // A standalone broker places replicas without the planner's conditions.
        let ineligible =
            cx.peers.as_ref().map(|_| planner::ineligibility(view, &observations, *node, counts.holds as usize));
        let is_state_unknown = is_running(*node) != known.is_running();
        let ineligible = match (is_state_unknown, known.is_running()) {
            (true, true) => vec![format!("it is unreachable from node {own}")],
            (true, false) => vec!["it is reachable, but needs a catalog leader to register".into()],
            (false, _) => ineligible.unwrap_or_default(),
        };
        all.nodes.push(proto::NodeStatus {
            node_id: node.0,
            state: known.membership.state,
            intent: known.membership.intent,
            is_voter: view.is_voter(*node) && !known.is_joining,
            heartbeat_age_ms: last.map(|(age_ms, _)| age_ms),
            ineligible,
            is_state_unknown,
            cannot_reach: last.map(|(_, last)| last.cannot_reach.clone()).unwrap_or_default(),
            catalog_version: if *node == own { view.version } else { last.map_or(0, |(_, last)| last.catalog_version) },
            secret_ids: match cx.peers.as_ref() {
                Some(peers) if *node == own => peers.secret_ids(),
                _ => last.map(|(_, last)| last.secret_ids.clone()).unwrap_or_default(),
            },
            ..counts
        });
    }
    all
}

/// The topics that lose their majority with one node, although the cluster has the brokers to prevent that. The planner
/// adds replicas to the system's topics by itself, and an exclusive queue ends with its node in any case.
fn fragile_topics(view: &ClusterView) -> impl Iterator<Item = &String> {
    let has_brokers = view.lasting_brokers().count() >= DEFAULT_REPLICATION_FACTOR as usize;
    view.topics()
        .filter(move |topic| has_brokers && topic.min_replicas() < DEFAULT_REPLICATION_FACTOR)
        .filter(|topic| !topic.is_system() && topic.owner().is_none())
        .map(|topic| &topic.name)
}

fn count(nodes: &mut BTreeMap<NodeId, proto::NodeStatus>, assignment: &Assignment, leader: Option<NodeId>) {
    for placed in &assignment.replicas {
        let Some(status) = nodes.get_mut(&placed.node) else { continue };
        let leads = leader == Some(placed.node);
        status.holds += 1;
        status.preferred += u32::from(assignment.preferred_leader == placed.node);
        status.leads += u32::from(leads);
        status.unknown_leaders += u32::from(leader.is_none());
        status.leads_alone += u32::from(leads && assignment.replicas.len() == 1);
    }
}

fn describe_move(topic: &str, assignment: &Assignment) -> Option<proto::ReplicaMove> {
    let movement = assignment.movement?;
    let from = movement.removing.and_then(|replica| assignment.node_of(ReplicaId(replica)));
    Some(proto::ReplicaMove {
        topic: topic.to_owned(),
        partition: assignment.partition.partition,
        from_node: from.map_or(0, |node| node.0),
        to_node: movement.to,
        is_copying: movement.adding.is_some(),
        reason: movement.reason,
        started_ms: movement.started_ms,
    })
}

/// Removes the topics that a principal may not see.
pub fn redact(description: &mut proto::DescribeClusterOk, identity: &Identity) {
    let is_visible = |topic: &str| topic == GROUPS_TOPIC || identity.rights_by_name(topic).allow(Action::View);
    description.fragile_topics.retain(|topic| is_visible(topic));
    description.moves.retain(|one| is_visible(&one.topic));
    description.unplaceable_partitions.retain(|one| is_visible(&one.topic));
    description.stalled_partitions.retain(|one| is_visible(&one.topic));
    description.backup.iter_mut().for_each(|status| redact_backup(status, identity));
}

/// Removes the names of topics, and the texts that may have any, from those who may not see them all.
pub fn redact_backup(status: &mut proto::BackupStatus, identity: &Identity) {
    status.held_topics.retain(|topic| identity.rights_by_name(topic).allow(Action::View));
    if identity.rights_by_name("*/*/*").allow(Action::View) || identity.check_cluster(Action::Manage).is_ok() {
        return;
    }
    let hide =
        |text: &mut String| *text = if text.is_empty() { String::new() } else { "(needs manage:cluster)".into() };
    hide(&mut status.error);
    if let Some(restore) = &mut status.restore {
        [&mut restore.topic, &mut restore.name, &mut restore.error]
            .into_iter()
            .chain(&mut restore.notes)
            .for_each(hide);
    }
}

fn record_nodes(outbox: &mut Outbox, view: &ClusterView, before: &ClusterView, is_leader: bool) {
    let mut lines: Vec<(Level, String)> = Vec::new();
    for (node, known) in view.nodes.iter() {
        let Some(old) = before.nodes.get(node) else {
            lines.push((Level::Info, format!("node {node} has joined the cluster")));
            continue;
        };
        let from = old.membership.state();
        let to = known.membership.state();
        if from != to {
            outbox.metrics.cluster.transitions[from as usize][to as usize] += u64::from(is_leader);
            let level = if to == NodeState::Dead { Level::Warn } else { Level::Info };
            lines.push((level, format!("node {node} is {}; it was {}", state_name(to), state_name(from))));
        }
        if old.membership.is_follower != known.membership.is_follower {
            let verb = if known.membership.is_follower { "no longer votes" } else { "is becoming a voter" };
            lines.push((Level::Info, format!("node {node} {verb} in the catalog's Raft group")));
        }
    }
    let removed = before.nodes.keys().filter(|node| !view.nodes.contains_key(node));
    lines.extend(removed.map(|node| (Level::Info, format!("node {node} was removed from the cluster"))));
    lines
        .into_iter()
        .for_each(|(level, line)| outbox.log_about(level, About::event(EventKind::MembershipChanged), line));
}

pub(super) fn gauge(
    heartbeats: &Heartbeats,
    planner: Option<&Planner>,
    env: &Env,
    outbox: &mut Outbox,
    view: &ClusterView,
) {
    let now = env.now.mono;
    let metrics = &mut outbox.metrics.cluster;
    metrics.nodes.clear();
    for known in view.nodes.values() {
        metrics.nodes.entry(known.profile.region.clone()).or_default()[known.membership.state() as usize] += 1;
    }
    metrics.voters = view.voters().count() as u64;
    metrics.amqp_exchanges = view.amqp.exchange_count() as u64;
    metrics.amqp_bindings = view.amqp.binding_count() as u64;
    metrics.amqp_bytes = view.amqp.bytes() as u64;
    metrics.view_age_ms = if view.has_features(features::MEMBERSHIP) { heartbeats.unconfirmed_ms(now) } else { 0 };
    let running = view.nodes.iter().filter(|(_, known)| known.is_running());
    let ages = running.filter_map(|(node, known)| Some(planner?.liveness.silence_ms(now, *node, known)));
    metrics.heartbeat_age_ms = ages.max().unwrap_or(0);
    let of_plan = |value: fn(&planner::Plan) -> usize| planner.map_or(0, |planner| value(&planner.plan) as u64);
    metrics.unplaceable = of_plan(|plan| plan.unplaceable_count);
    let out_of_sync = planner.map_or(0, |planner| planner.liveness.out_of_sync(now, view));
    metrics.under_replicated = of_plan(|plan| plan.under_replicated) + u64::from(out_of_sync);
    metrics.moves_in_flight = of_plan(|plan| plan.moves_in_flight);
    outbox.metrics.partition.topics_growing = view.topics().filter(|topic| topic.growing().is_some()).count() as u64;
}

/// Logs what a new view has changed about the nodes. The leader also counts the changes.
pub(super) fn record_changes(is_leader: bool, outbox: &mut Outbox, view: &ClusterView, before: &ClusterView) {
    if before.has_features(features::MEMBERSHIP) && !Arc::ptr_eq(&view.nodes, &before.nodes) {
        record_nodes(outbox, view, before, is_leader);
    }
    if !is_leader {
        return;
    }
    for assignment in view.changed_topics(before).flat_map(|topic| &topic.partitions) {
        let old = before.assignment(assignment.partition).and_then(|old| old.movement);
        match (old, assignment.movement) {
            (None, Some(_)) => outbox.metrics.cluster.moves[0] += 1,
            (Some(old), None) => {
                outbox.metrics.cluster.moves[1 + usize::from(old.reason() == MoveReason::Cancelled)] += 1
            }
            _ => {}
        }
    }
}
