//! What a RabbitMQ deployment uses beyond its definitions: protocols, plugins and large messages.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::display;
use serde_json::Value;

use super::api::Api;
use super::backlog;
use crate::DEFAULT_ITEM_BYTES;
use crate::Finding;
use crate::fault::Fault;

/// Lockgate has an equivalent of these, or the migration itself uses them.
const COVERED_PLUGINS: [&str; 8] = [
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_management",
    "rabbitmq_management_agent",
    "rabbitmq_prometheus",
    "rabbitmq_shovel",
    "rabbitmq_shovel_management",
    "rabbitmq_web_dispatch",
];

pub(super) async fn run(api: &Api) -> Result<Vec<Finding>, Fault> {
    let mut findings = [protocols(api).await?, plugins(api).await?, backlog::oversized(api).await?].concat();
    let overview: Value = api.json("overview").await?;
    // The API does not show `max_message_size`, whose default is 16 MiB from RabbitMQ 4.0 on.
    if let Some(version) = overview["rabbitmq_version"].as_str().filter(|version| version.starts_with("3.")) {
        let limit = DEFAULT_ITEM_BYTES >> 20;
        let problem = format!("by default, RabbitMQ {version} accepts 128 MiB, and a Lockgate queue {limit} MiB");
        findings.push(Finding::warning(
            "message size",
            problem,
            "raise max_batch_bytes of queues with larger messages",
        ));
    }
    Ok(findings)
}

async fn protocols(api: &Api) -> Result<Vec<Finding>, Fault> {
    let connections: Vec<Value> = api.json("connections?columns=protocol").await?;
    let mut counts = BTreeMap::<&str, u64>::new();
    for protocol in connections.iter().filter_map(|connection| connection["protocol"].as_str()) {
        *counts.entry(protocol).or_default() += 1;
    }
    // Direct connections are those of plugins.
    counts.retain(|protocol, _| *protocol != "AMQP 0-9-1" && !protocol.starts_with("Direct"));
    let findings = counts.into_iter().map(|(protocol, count)| {
        let problem = format!("Lockgate lacks it, and it has {}", display::count(count, "connection"));
        Finding::error(format!("protocol {protocol}"), problem, "move those clients to AMQP 0-9-1")
    });
    Ok(findings.collect())
}

async fn plugins(api: &Api) -> Result<Vec<Finding>, Fault> {
    let nodes: Vec<Value> = api.json("nodes?columns=name,enabled_plugins").await?;
    let lists = nodes.iter().filter_map(|node| node["enabled_plugins"].as_array());
    let enabled: BTreeSet<&str> = lists.flatten().filter_map(Value::as_str).collect();
    if enabled.is_empty() {
        let problem = "not checked: the nodes report no statistics";
        return Ok(vec![Finding::warning("plugins", problem, "review the output of `rabbitmq-plugins list -e`")]);
    }
    let findings = enabled.into_iter().filter(|name| !COVERED_PLUGINS.contains(name)).map(|name| {
        Finding::warning(
            format!("plugin {name}"),
            "Lockgate does not run plugins",
            "check that no client depends on it",
        )
    });
    Ok(findings.collect())
}
