//! The profile that a node registers with its cluster: roles, region, labels and capacity.

use std::collections::BTreeMap;

use lockgate_engine::catalog_limits::{MAX_LABEL_BYTES, MAX_LABELS};
use lockgate_engine::node::NodeProfile;
use lockgate_wire::HostPort;

use super::Values;

pub(super) const ROLES: &str = "node.roles";
const CONTROLLER: &str = "controller";
const BROKER: &str = "broker";

pub(super) fn of(values: &Values, address: &HostPort) -> NodeProfile {
    let lacks = |role: &str| !values.list(ROLES).iter().any(|given| given == role);
    let labels = values.list("node.labels");
    let labels = labels.iter().filter_map(|label| label.split_once('='));
    NodeProfile {
        peer_address: address.to_string(),
        lacks_controller_role: lacks(CONTROLLER),
        lacks_broker_role: lacks(BROKER),
        region: values.name("node.region"),
        labels: labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        weight: values.number("node.weight") as u32,
        max_replicas: values.number("node.max_replicas") as u32,
    }
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Letters, digits and the given punctuation.
fn is_word(text: &str, punctuation: &[u8]) -> bool {
    text.len() <= MAX_LABEL_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

pub(super) fn parse_roles(text: &str) -> Option<Vec<String>> {
    let given: Vec<&str> = entries(text).collect();
    let roles = [CONTROLLER, BROKER].into_iter().filter(|role| given.contains(role));
    let roles: Vec<String> = roles.map(str::to_owned).collect();
    (!roles.is_empty() && roles.len() == given.len()).then_some(roles)
}

pub(super) fn parse_names(text: &str) -> Option<Vec<String>> {
    entries(text).map(|name| is_word(name, b"._-").then(|| name.to_owned())).collect()
}

pub(super) fn parse_labels(text: &str) -> Option<Vec<String>> {
    let mut labels = BTreeMap::new();
    for entry in entries(text) {
        let (name, value) = entry.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
        let is_value = value.len() <= MAX_LABEL_BYTES && !value.contains(char::is_control);
        if name.is_empty() || !is_word(name, b"._-/") || !is_value || labels.insert(name, value).is_some() {
            return None;
        }
    }
    (labels.len() <= MAX_LABELS).then(|| labels.iter().map(|(name, value)| format!("{name}={value}")).collect())
}
