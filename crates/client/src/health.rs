//! A cluster's health, derived from what its nodes report. `cluster status`, the HTTP API and the dashboard all show this.

use std::collections::BTreeMap;

use lockgate_wire::error::{Reason, received_reason};
use lockgate_wire::proto::{self, DescribeClusterOk, InspectNodeOk, NodeIntent, NodeState, NodeSummary};

/// Partitions that are named for each kind of problem.
const MAX_NAMED: usize = 10;
/// Nodes' clocks may differ by this much without a warning.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// How much a problem matters. The worst is the greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Service is unaffected, as during planned maintenance.
    Notice,
    /// Redundancy or speed is reduced, or data needs attention.
    Warning,
    /// Some requests cannot be served.
    Critical,
}

/// Something that an operator should know.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Problem {
    /// How much it matters.
    pub severity: Severity,
    /// What is wrong and, where one is known, the remedy.
    pub message: String,
    /// The node that it concerns.
    pub node: Option<u32>,
    /// The full name of the topic that it concerns.
    pub topic: Option<String>,
    /// Its cause, if that is one that programs can tell apart.
    pub reason: Option<Reason>,
}

impl Problem {
    fn new(severity: Severity, message: String) -> Self {
        Self { severity, message, node: None, topic: None, reason: None }
    }
}

/// The result of [`ClusterAdmin::health`](crate::ClusterAdmin::health).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// The worst first.
    pub problems: Vec<Problem>,
    /// The description from which they were derived.
    pub cluster: DescribeClusterOk,
}

/// The report of each node that was asked for one, or the problem that its absence is.
pub(crate) type Reports = BTreeMap<u32, Result<InspectNodeOk, (Severity, String)>>;

impl Health {
    /// The severity of the worst problem; `None` if there is none.
    pub fn severity(&self) -> Option<Severity> {
        self.problems.first().map(|worst| worst.severity)
    }

    pub(crate) fn assess(cluster: DescribeClusterOk, nodes: &[NodeSummary], reports: &Reports) -> Self {
        let mut problems = cluster_problems(&cluster);
        problems.extend(fragility(&cluster));
        for node in nodes {
            let (id, report) = (node.node_id, reports.get(&node.node_id));
            let found =
                state_problem(node).into_iter().chain(report.into_iter().flat_map(|report| reported(id, report)));
            problems.extend(found.map(|problem| Problem { node: Some(id), ..problem }));
        }
        problems.extend(clock_problem(reports));
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        Self { problems, cluster }
    }
}

fn cluster_problems(cluster: &DescribeClusterOk) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |severity, topic: Option<&String>, message| {
        problems.push(Problem { topic: topic.cloned(), ..Problem::new(severity, message) });
    };
    if cluster.catalog_leader == 0 {
        let needs = match cluster.has_database {
            true => "it needs a running controller that reaches the metadata database",
            false if cluster.nodes.len() > 1 => "it needs a majority of its voters",
            false => "see this broker's other problems",
        };
        add(
            Severity::Critical,
            None,
            format!("the catalog has no leader, so topics and access rules cannot change; {needs}"),
        );
    }
    for (count, severity, state) in [
        (cluster.leaderless.saturating_sub(cluster.starting), Severity::Critical, "without a leader"),
        (cluster.starting, Severity::Notice, "new, and electing a leader"),
        (cluster.under_replicated, Severity::Warning, "under-replicated"),
        (cluster.unplaceable, Severity::Warning, "in need of a move that cannot be made"),
    ] {
        if count > 0 {
            add(
                severity,
                None,
                format!("{count} {} {state}", if count == 1 { "partition is" } else { "partitions are" }),
            );
        }
    }
    let is_running = |id: &u32| {
        let is_up = |node: &proto::NodeStatus| matches!(node.state(), NodeState::Live | NodeState::Draining);
        cluster.nodes.iter().any(|node| node.node_id == *id && is_up(node))
    };
    for proto::StalledPartition { topic, partition, replica_nodes, .. } in
        cluster.stalled_partitions.iter().take(MAX_NAMED)
    {
        let remedy = match replica_nodes.iter().all(is_running) {
            true => "its nodes are running, so see their problems before you run `lockgate cluster recover`",
            false => "restart its nodes, or run `lockgate cluster recover` if they are lost for good",
        };
        add(
            Severity::Critical,
            Some(topic),
            format!("partition {partition} of {topic} has lost its majority; {remedy}"),
        );
    }
    for proto::UnplaceablePartition { topic, partition, reason } in
        cluster.unplaceable_partitions.iter().take(MAX_NAMED)
    {
        add(Severity::Warning, Some(topic), format!("partition {partition} of {topic} cannot be placed: {reason}"));
    }
    for node in cluster.nodes.iter().filter(|node| !node.cannot_reach.is_empty()) {
        let others: Vec<String> = node.cannot_reach.iter().map(u32::to_string).collect();
        add(Severity::Warning, None, format!("node {} cannot reach node {}", node.node_id, others.join(", ")));
    }
    if cluster.moves_paused {
        add(Severity::Notice, None, "replica moves are paused (placement.moves)".to_owned());
    }
    problems
}

fn fragility(cluster: &DescribeClusterOk) -> Option<Problem> {
    let named = &cluster.fragile_topics[..cluster.fragile_topics.len().min(MAX_NAMED)];
    let names = match (cluster.fragile as usize).saturating_sub(named.len()) {
        _ if named.is_empty() => String::new(),
        0 => format!(": {}", named.join(", ")),
        others => format!(": {} and {others} more", named.join(", ")),
    };
    let message = format!(
        "{} {} fewer than 3 replicas and cannot survive a node's loss{names}; run `lockgate topic alter TOPIC --replicas 3`",
        cluster.fragile,
        if cluster.fragile == 1 { "topic has" } else { "topics have" }
    );
    let topic = named.first().filter(|_| cluster.fragile == 1).cloned();
    (cluster.fragile > 0).then_some(Problem {
        topic,
        reason: Some(Reason::TooFewReplicas),
        ..Problem::new(Severity::Notice, message)
    })
}

fn state_problem(node: &NodeSummary) -> Option<Problem> {
    let (severity, state) = match node.state() {
        _ if node.is_state_unknown && node.is_reached => return None,
        NodeState::Dead => (Severity::Warning, "is dead; restart, replace or remove it".into()),
        NodeState::Left => (Severity::Warning, "has shut down".into()),
        _ if node.detour_node != 0 => {
            let (via, why) = (node.detour_node, &node.unreached_why);
            (Severity::Warning, format!("serves this broker's clients through node {via}, as its link is down: {why}"))
        }
        _ if !node.is_reached => (Severity::Warning, format!("is unreachable: {}", node.unreached_why)),
        NodeState::Draining if node.intent() == NodeIntent::Remove => (Severity::Notice, "is being removed".into()),
        NodeState::Draining => (Severity::Notice, "is draining".into()),
        NodeState::Live => return None,
    };
    Some(Problem::new(severity, format!("node {} {state}", node.node_id)))
}

fn reported(node: u32, report: &Result<InspectNodeOk, (Severity, String)>) -> Vec<Problem> {
    let report = match report {
        Ok(report) => report,
        Err((severity, why)) => {
            return vec![Problem::new(*severity, format!("the health of node {node} is unknown: {why}"))];
        }
    };
    let severity =
        |at: usize| match report.severities.get(at).and_then(|number| proto::Severity::try_from(*number).ok()) {
            Some(proto::Severity::Critical) => Severity::Critical,
            Some(proto::Severity::Notice) => Severity::Notice,
            Some(proto::Severity::Warning) | None => Severity::Warning,
        };
    let problem = |(at, text): (usize, &String)| Problem {
        reason: received_reason(report.reasons.get(at).map(String::as_str), text),
        ..Problem::new(severity(at), format!("node {node}: {text}"))
    };
    report.impairments.iter().enumerate().map(problem).collect()
}

fn clock_problem(reports: &Reports) -> Option<Problem> {
    let clocks = reports.values().flatten().map(|report| (report.time_ms, report.node_id));
    let ((earliest, behind), (latest, ahead)) = clocks.clone().min().zip(clocks.max())?;
    let skew_ms = Some(latest.abs_diff(earliest)).filter(|skew_ms| *skew_ms > MAX_CLOCK_SKEW_MS)?;
    let message = format!(
        "the clock of node {ahead} is {} s ahead of node {behind}'s; synchronize all clocks, since retention and \
         schedules depend on them",
        skew_ms / 1_000
    );
    Some(Problem::new(Severity::Warning, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: u32) -> NodeSummary {
        NodeSummary { node_id, is_reached: true, ..Default::default() }
    }

    fn report(node_id: u32) -> InspectNodeOk {
        InspectNodeOk { node_id, ..Default::default() }
    }

    fn assess(nodes: &[NodeSummary], second: Result<InspectNodeOk, (Severity, String)>) -> Health {
        let cluster = DescribeClusterOk { catalog_leader: 1, ..Default::default() };
        Health::assess(cluster, nodes, &[(1, Ok(report(1))), (2, second)].into())
    }

    #[test]
    fn a_node_rates_its_own_problems_and_those_of_an_older_one_are_warnings() {
        let nodes = [node(1), node(2)];
        assert_eq!(assess(&nodes, Ok(report(2))).severity(), None);
        let mut impaired = InspectNodeOk { impairments: vec!["slow".into(), "full".into()], ..report(2) };
        assert_eq!(assess(&nodes, Ok(impaired.clone())).severity(), Some(Severity::Warning));
        impaired.severities = vec![proto::Severity::Notice as i32, proto::Severity::Critical as i32];
        let health = assess(&nodes, Ok(impaired));
        assert_eq!((health.severity(), &*health.problems[0].message), (Some(Severity::Critical), "node 2: full"));
    }

    #[test]
    fn wording_gives_a_reason_only_from_an_older_node() {
        let (awaited, old) = (Some(Reason::AwaitedTopic), "a is waiting for topic t");
        for (text, name, expected) in
            [("reworded", Some("awaited_topic"), awaited), (old, Some(""), None), (old, None, awaited)]
        {
            let (impairments, reasons) = (vec![text.into()], Vec::from_iter(name.map(str::to_owned)));
            let health = assess(&[node(1), node(2)], Ok(InspectNodeOk { impairments, reasons, ..report(2) }));
            assert_eq!(health.problems[0].reason, expected, "{text}");
        }
    }

    #[test]
    fn a_missing_report_and_a_wrong_clock_are_problems() {
        let nodes = [node(1), node(2)];
        let silent = assess(&nodes, Err((Severity::Warning, "no response".into())));
        assert_eq!(silent.problems[0].message, "the health of node 2 is unknown: no response");
        let skewed = assess(&nodes, Ok(InspectNodeOk { time_ms: 7_200_000, ..report(2) }));
        assert!(skewed.problems[0].message.starts_with("the clock of node 2 is 7200 s ahead of node 1's"));
    }

    #[test]
    fn names_the_detour_to_a_node() {
        let cut = NodeSummary { is_reached: false, detour_node: 3, ..node(2) };
        let health = assess(&[node(1), cut], Ok(report(2)));
        assert!(health.problems[0].message.starts_with("node 2 serves this broker's clients through node 3"));
    }

    #[test]
    fn a_drain_is_a_notice_unless_the_node_is_unreachable() {
        let drained = NodeSummary { state: NodeState::Draining as i32, ..node(2) };
        assert_eq!(assess(&[node(1), drained.clone()], Ok(report(2))).severity(), Some(Severity::Notice));
        let unreachable = NodeSummary { is_reached: false, ..drained };
        assert_eq!(assess(&[node(1), unreachable], Ok(report(2))).severity(), Some(Severity::Warning));
    }

    #[test]
    fn a_catalog_in_a_database_needs_no_majority() {
        let cluster =
            DescribeClusterOk { has_database: true, nodes: vec![Default::default(); 3], ..Default::default() };
        let message = &Health::assess(cluster, &[], &Reports::new()).problems[0].message;
        assert!(message.contains("metadata database") && !message.contains("majority"), "{message}");
    }
}
