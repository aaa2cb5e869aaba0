//! The overview and the nodes.

use std::time::Duration;

use axum::response::Response;
use futures_util::future::join_all;
use lockgate_client::core::Resend;
use lockgate_wire::proto;
use serde_json::{Value, json};

use super::call::{Call, node_name, not_found, unknown_route};
use super::listing::{list, single};
use super::statistics::{Counts, message_stats, rates};
use super::{connections, exchanges, health};
use crate::error::Result;

/// The release whose API this follows. Clients select their requests by it.
const RABBITMQ_VERSION: &str = "4.2.0";
const EXCHANGE_TYPES: [&str; 6] = ["direct", "fanout", "headers", "topic", "x-consistent-hash", "x-delayed-message"];
/// How long a node may take to report.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn route(call: &Call, path: &[&str]) -> Result<Response> {
    match path {
        ["overview"] => single(call, overview(call).await?),
        ["cluster-name"] => single(call, json!({ "name": cluster_name(call)? })),
        ["nodes"] => list(call, nodes(call).await?),
        ["nodes", name] => {
            single(call, nodes(call).await?.into_iter().find(|node| node["name"] == *name).ok_or_else(not_found)?)
        }
        _ => Err(unknown_route("GET")),
    }
}

fn cluster_name(call: &Call) -> Result<String> {
    Ok(call.session.api.view()?.cluster_id.to_string())
}

pub(super) fn versions(call: &Call) -> Value {
    let version = call.session.api.0.settings.version;
    json!({ "product_name": "Lockgate", "product_version": version, "rabbitmq_version": RABBITMQ_VERSION })
}

async fn overview(call: &Call) -> Result<Value> {
    let (queues, exchanges) = (call.session.amqp().queues(None).await?, exchanges::all(call).await?);
    let (counts, rates) = tokio::join!(Counts::of_all(&call.session, &queues, false), rates(&call.session, &queues));
    let mut row = versions(call);
    row["management_version"] = json!(RABBITMQ_VERSION);
    row["cluster_name"] = cluster_name(call)?.into();
    row["node"] = node_name(call.session.api.0.settings.node.0).into();
    row["rates_mode"] = json!("basic");
    row["default_queue_type"] = json!("classic");
    row["exchange_types"] = EXCHANGE_TYPES.iter().map(|name| json!({ "name": name, "enabled": true })).collect();
    row["object_totals"] = json!({ "queues": queues.len(), "exchanges": exchanges.len() });
    if let Some([connections, channels]) = connections::totals(call).await {
        row["object_totals"]["connections"] = json!(connections);
        row["object_totals"]["channels"] = json!(channels);
    }
    let rates: Vec<proto::Activity> = rates.into_values().flatten().collect();
    if rates.len() == queues.len() {
        let sum = |rate: fn(&proto::Activity) -> f64| rates.iter().fold(0.0, |sum, one| sum + rate(one));
        row["message_stats"] = message_stats(sum(|one| one.published_records), sum(|one| one.delivered_records));
    }
    if let Some(total) = Counts::total(queues.iter().map(|queue| counts.get(&queue.topic_id))) {
        total.write_messages(&mut row["queue_totals"]);
        total.write_totals(&mut row["message_stats"]);
        row["object_totals"]["consumers"] = json!(total.consumers);
    }
    Ok(row)
}

async fn nodes(call: &Call) -> Result<Vec<Value>> {
    let (nodes, alarms) = (call.session.admin().nodes().await?.nodes, health::disk_alarms(call).await?);
    let rows: Vec<_> = nodes.iter().map(|node| describe(call, node, alarms.contains(&node.node_id))).collect();
    Ok(join_all(rows).await)
}

/// `None`: this node cannot reach it, but the cluster has not declared it down. The fault may be this node's.
pub(super) fn is_running(node: &proto::NodeSummary) -> Option<bool> {
    if node.is_reached || node.detour_node != 0 {
        return Some(true);
    }
    matches!(node.state(), proto::NodeState::Dead | proto::NodeState::Left).then_some(false)
}

async fn describe(call: &Call, node: &proto::NodeSummary, has_disk_alarm: bool) -> Value {
    let mut row = json!({
        "name": node_name(node.node_id), "type": "disc", "running": is_running(node),
        "being_drained": node.intent() != proto::NodeIntent::Serve,
    });
    let request = proto::InspectNode { node_id: node.node_id, max_connections: 0, ..Default::default() };
    if node.is_reached
        && let Ok((report, _)) =
            call.session.request::<_, proto::InspectNodeOk>(&request, INSPECTION_TIMEOUT, Resend::Safe).await
    {
        row["disk_free_alarm"] = json!(has_disk_alarm);
        let sizes = [
            ("mem_used", report.memory_bytes),
            ("mem_limit", report.memory_limit_bytes),
            ("disk_free", report.volume_free_bytes),
        ];
        for (field, bytes) in sizes.into_iter().filter(|(_, bytes)| *bytes > 0) {
            row[field] = json!(bytes);
        }
    }
    row
}
