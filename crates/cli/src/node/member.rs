//! A node's membership, as text and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use lockgate_client::Admin;
use lockgate_wire::proto::{NodeIntent, NodeState, NodeStatus, NodeSummary};
use serde_json::{Value, json};

use crate::cluster::eligibility;
use crate::time::time_text;

/// Listing nodes is most needed when the catalog leader does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The catalog leader's report on each node.
pub(super) type Statuses = BTreeMap<u32, NodeStatus>;

/// Empty if it is unavailable, forbidden, or unknown to an older broker.
pub(super) async fn statuses(admin: &Admin) -> Statuses {
    let described = tokio::time::timeout(STATUS_TIMEOUT, admin.cluster().describe()).await;
    described.into_iter().flatten().flat_map(|status| status.nodes).map(|node| (node.node_id, node)).collect()
}

pub(crate) fn intent_name(intent: NodeIntent) -> &'static str {
    match intent {
        NodeIntent::Serve => "serve",
        NodeIntent::Drain => "drain",
        NodeIntent::Remove => "remove",
    }
}

pub(crate) fn state_name(state: Option<NodeState>) -> &'static str {
    state.map_or("unknown", lockgate_server::state_name)
}

fn known_state(node: &NodeSummary) -> Option<NodeState> {
    (!node.is_state_unknown).then(|| node.state())
}

pub(crate) fn membership(state: Option<NodeState>, intent: NodeIntent) -> String {
    match (state, intent) {
        (Some(NodeState::Draining), NodeIntent::Remove) => "removing".into(),
        (_, NodeIntent::Serve) | (Some(NodeState::Draining), _) => state_name(state).into(),
        (_, NodeIntent::Drain) => format!("{} (drained)", state_name(state)),
        (_, NodeIntent::Remove) => format!("{} (removing)", state_name(state)),
    }
}

/// Every node has a role, unless it has not registered or an older broker describes it.
fn is_known(node: &NodeSummary) -> bool {
    !node.roles.is_empty()
}

/// The roles and the membership.
pub(super) fn columns(node: &NodeSummary) -> [String; 2] {
    match is_known(node) {
        true => [node.roles.join(","), membership(known_state(node), node.intent())],
        false => ["unknown".into(), "unknown".into()],
    }
}

/// Lines that each end with a newline.
pub(super) fn text(node: &NodeSummary, status: Option<&NodeStatus>) -> String {
    if !is_known(node) {
        return String::new();
    }
    let [roles, membership] = columns(node);
    let or_none = |text: String| if text.is_empty() { "none".into() } else { text };
    let labels: Vec<String> = node.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    format!(
        "membership: {membership}{}\nroles: {roles}; {} the catalog\nregion: {}\nlabels: {}\nweight {}, {}\nplacement: {}\n",
        if node.state_since_ms == 0 { String::new() } else { format!(" since {}", time_text(node.state_since_ms)) },
        if node.is_voter { "votes on" } else { "follows" },
        or_none(node.region.clone()),
        or_none(labels.join(", ")),
        node.weight,
        if node.max_replicas == 0 {
            "no replica limit".into()
        } else {
            format!("at most {} replicas", node.max_replicas)
        },
        status.map_or("unknown".into(), eligibility),
    )
}

pub(super) fn json(node: &NodeSummary, status: Option<&NodeStatus>) -> [(&'static str, Value); 11] {
    let known = |value: Value| if is_known(node) { value } else { Value::Null };
    [
        ("state", known(json!(state_name(known_state(node))))),
        ("state_since_ms", json!(Some(node.state_since_ms).filter(|ms| *ms != 0))),
        ("intent", known(json!(intent_name(node.intent())))),
        ("roles", known(json!(node.roles))),
        ("voter", known(json!(node.is_voter))),
        ("region", json!(Some(&node.region).filter(|region| !region.is_empty()))),
        ("labels", json!(node.labels)),
        ("weight", known(json!(node.weight))),
        ("max_replicas", json!(Some(node.max_replicas).filter(|max| *max != 0))),
        ("eligible", json!(status.map(|status| status.ineligible.is_empty()))),
        ("ineligible_reasons", json!(status.map(|status| &status.ineligible))),
    ]
}
