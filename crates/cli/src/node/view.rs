//! How nodes look, as text and as JSON.

use lockgate_command::output;
use lockgate_server::config::DEFAULT_LISTENER;
use lockgate_wire::TopicName;
use lockgate_wire::proto::{ListNodesOk, NodeListener, NodeStatus, NodeSummary, ReplicaSummary};
use serde_json::{Map, Value, json};

use super::member::{self, Statuses};
use crate::partial::leads;
use crate::time::duration;

pub(super) fn list_text(listed: &ListNodesOk) -> String {
    let rows = listed.nodes.iter().map(|node| {
        let [roles, membership] = member::columns(node);
        [
            node.node_id.to_string(),
            clients(node, listed.answered_by == node.node_id),
            start(node),
            version(node).into(),
            leads(node.leads, node.unknown_leaders),
            node.holds.to_string(),
            roles,
            membership,
            state(node, listed.answered_by == node.node_id),
        ]
    });
    output::table(["NODE", "CLIENTS", "INCARNATION", "VERSION", "LEADS", "HOLDS", "ROLES", "MEMBERSHIP", "STATE"], rows)
}

pub(super) fn list_json(listed: &ListNodesOk, statuses: &Statuses) -> Value {
    listed
        .nodes
        .iter()
        .map(|node| Value::from(node_json(node, statuses.get(&node.node_id), listed.answered_by == node.node_id)))
        .collect()
}

pub(super) fn describe_text(
    node: &NodeSummary,
    status: Option<&NodeStatus>,
    answers: bool,
    is_cluster: bool,
    replicas: &[ReplicaSummary],
) -> String {
    let peers = match node.peer_address.as_str() {
        "" if is_cluster => "hidden from clients outside the private network",
        "" => "none (standalone)",
        address => address,
    };
    let mut text = format!(
        "node {}: {}\nclients: {}\nother nodes: {peers}\nzone: {}\n{}incarnation {}, version {}\nleads {} of its {}",
        node.node_id,
        state(node, answers),
        clients(node, answers),
        if node.zone.is_empty() { "none" } else { &node.zone },
        member::text(node, status),
        start(node),
        version(node),
        leads(node.leads, node.unknown_leaders),
        output::count(node.holds.into(), "partition"),
    );
    let unseen = (node.holds as usize).saturating_sub(replicas.len());
    if unseen > 0 {
        text += &format!("; {unseen} in topics that you have no permission to see");
    }
    if replicas.is_empty() {
        return text;
    }
    let rows = replicas.iter().map(|replica| {
        let leader = match replica.leader_node {
            0 => "unknown".into(),
            leader if leader == node.node_id => "this node".into(),
            leader => format!("node {leader}"),
        };
        let name = TopicName::parse(&replica.topic).map_or_else(|_| replica.topic.clone(), |name| name.short().into());
        [name, replica.partition.to_string(), leader]
    });
    format!("{text}\n\n{}", output::table(["TOPIC", "PARTITION", "LEADER"], rows))
}

pub(super) fn describe_json(
    node: &NodeSummary,
    status: Option<&NodeStatus>,
    answers: bool,
    replicas: &[ReplicaSummary],
) -> Value {
    let replicas = replicas.iter().map(|replica| {
        json!({
            "topic": replica.topic, "topic_id": replica.topic_id, "partition": replica.partition,
            "leader": Some(replica.leader_node).filter(|leader| *leader != 0),
        })
    });
    let mut described = node_json(node, status, answers);
    described.insert("partitions".into(), replicas.collect());
    described.into()
}

fn node_json(node: &NodeSummary, status: Option<&NodeStatus>, answers: bool) -> Map<String, Value> {
    let listeners = node.listeners.iter().map(|NodeListener { name, endpoints }| (name.clone(), json!(endpoints)));
    let unreached = (!node.is_reached).then(|| json!({ "ms": node.unreached_ms, "why": node.unreached_why }));
    let fields = [
        ("node", json!(node.node_id)),
        ("answers", json!(answers)),
        ("reached", json!(node.is_reached)),
        ("unreached", json!(unreached)),
        ("detour_node", json!(Some(node.detour_node).filter(|via| *via != 0))),
        ("visibility", json!(if node.is_private { "private" } else { "public" })),
        ("listeners", listeners.collect()),
        ("peer_address", json!(Some(&node.peer_address).filter(|address| !address.is_empty()))),
        ("zone", json!(Some(&node.zone).filter(|zone| !zone.is_empty()))),
        ("start", json!(node.incarnation)),
        ("version", json!(Some(&node.version).filter(|version| !version.is_empty()))),
        ("leads", json!(node.leads)),
        ("unknown_leaders", json!(node.unknown_leaders)),
        ("holds", json!(node.holds)),
        ("leads_catalog", json!(node.leads_catalog)),
    ];
    fields.into_iter().chain(member::json(node, status)).map(|(name, value)| (name.to_owned(), value)).collect()
}

fn clients(node: &NodeSummary, answers: bool) -> String {
    let listener = |NodeListener { name, endpoints }: &NodeListener| {
        let endpoints = endpoints.join(",");
        // That of the setting `listen` needs no name.
        if name == DEFAULT_LISTENER { endpoints } else { format!("{name}={endpoints}") }
    };
    if node.listeners.is_empty() {
        return if answers { "the address you connected to" } else { "unknown" }.into();
    }
    let listeners = node.listeners.iter().filter(|listener| !node.is_private || !listener.endpoints.is_empty());
    node.is_private
        .then(|| "private".to_owned())
        .into_iter()
        .chain(listeners.map(listener))
        .collect::<Vec<_>>()
        .join(" ")
}

fn start(node: &NodeSummary) -> String {
    if node.incarnation == 0 { "none".into() } else { node.incarnation.to_string() }
}

fn version(node: &NodeSummary) -> &str {
    if node.version.is_empty() { "unknown" } else { &node.version }
}

fn state(node: &NodeSummary, answers: bool) -> String {
    let state = match (answers, node.is_reached) {
        (true, _) => "responding".into(),
        (false, true) => "reachable".into(),
        (false, false) if node.detour_node != 0 => {
            format!("served through node {}; its link is down: {}", node.detour_node, node.unreached_why)
        }
        (false, false) => format!("unreachable for {}: {}", duration(node.unreached_ms), node.unreached_why),
    };
    if node.leads_catalog { format!("{state}, catalog leader") } else { state }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_told_in_the_unit_in_which_it_has_two_or_more() {
        let told = [900, 119_000, 120_000, 7_200_000, 172_800_000].map(duration);
        assert_eq!(told, ["0 s", "119 s", "2 min", "2 h", "2 days"]);
    }

    #[test]
    fn a_node_that_was_never_there_is_told_without_what_nobody_knows() {
        let why = || "n2:7401: refused".to_owned();
        let node = NodeSummary { node_id: 2, unreached_ms: 5_000, unreached_why: why(), ..NodeSummary::default() };
        let listed = ListNodesOk { answered_by: 1, nodes: vec![node], may_be_stale: false };
        let text = list_text(&listed);
        let row = "2     unknown  none         unknown  0      0      unknown  unknown     unreachable for 5 s: n2:7401: refused";
        assert_eq!(text.lines().nth(1), Some(row));
        let json = list_json(&listed, &Statuses::new());
        assert_eq!((&json[0]["version"], &json[0]["unreached"]["why"]), (&Value::Null, &json!(why())));
    }

    #[test]
    fn partitions_that_are_not_shown_are_told_of() {
        let node = NodeSummary { node_id: 1, is_reached: true, leads: 2, holds: 3, ..NodeSummary::default() };
        let replica = ReplicaSummary { topic: "default/default/orders".into(), leader_node: 1, ..Default::default() };
        let text = describe_text(&node, None, true, false, &[replica]);
        assert!(
            text.contains("leads 2 of its 3 partitions; 2 in topics that you have no permission to see\n"),
            "{text}"
        );
        assert!(text.ends_with("orders  0          this node"), "{text}");
    }
}
