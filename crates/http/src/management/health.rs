//! Health checks. Each responds with 200, or with 503 and a reason.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use lockgate_catalog::TopicView;
use lockgate_wire::{Reason, TopicId};
use serde_json::{Value, json};

use super::call::{Call, node_name, ok, unknown_route};
use super::queues::readable_name;
use super::vhosts;
use crate::error::{Result, malformed};

const NO_LISTENER: &str = "No active listener";

pub(super) async fn route(call: &Call, path: &[&str]) -> Result<Response> {
    let own = call.session.api.0.settings.node.0;
    match path {
        ["aliveness-test", vhost] => vhosts::existing(call, vhost).await.map(|_| readiness(call)),
        ["healthchecks", "node"]
        | ["health", "checks", "virtual-hosts" | "is-in-service" | "ready-to-serve-clients"] => Ok(readiness(call)),
        ["health", "checks", check @ ("alarms" | "local-alarms")] => {
            let nodes = disk_alarms(call).await?.into_iter().filter(|node| *check == "alarms" || *node == own);
            let alarms: Vec<Value> = nodes.map(|node| json!({ "node": node_name(node), "resource": "disk" })).collect();
            Ok(verdict(alarms.is_empty(), "a node is low on disk space", json!({ "alarms": alarms })))
        }
        ["health", "checks", "node-is-quorum-critical"] => quorum(call, own).await,
        ["health", "checks", "protocol-listener", names] => {
            let is_served = |name: &str| matches!(name, "amqp" | "amqp091" | "amqp0-9-1" | "http");
            let missing: Vec<&str> = names.split(',').filter(|name| !is_served(&name.to_ascii_lowercase())).collect();
            Ok(verdict(missing.is_empty(), NO_LISTENER, json!({ "missing": missing, "protocols": ["amqp", "http"] })))
        }
        ["health", "checks", "port-listener", port] => {
            let port = port.parse::<u16>().map_err(|error| malformed("port", error))?;
            let ports = call.session.api.0.node.ports();
            if ports.contains(&port) {
                return Ok(ok(json!({ "status": "ok", "port": port })));
            }
            Ok(verdict(false, NO_LISTENER, json!({ "missing": port, "ports": ports })))
        }
        _ => Err(unknown_route("GET")),
    }
}

fn verdict(is_ok: bool, reason: &str, mut details: Value) -> Response {
    if is_ok {
        return ok(json!({ "status": "ok" }));
    }
    details["status"] = json!("failed");
    details["reason"] = json!(reason);
    (StatusCode::SERVICE_UNAVAILABLE, Json(details)).into_response()
}

fn readiness(call: &Call) -> Response {
    verdict(call.session.api.0.node.is_ready(), "the node is not ready; /v1/system/ready has the reasons", json!({}))
}

/// The nodes whose free disk space is below a watermark.
pub(super) async fn disk_alarms(call: &Call) -> Result<BTreeSet<u32>> {
    let problems = call.session.admin().cluster().health().await?.problems.into_iter();
    let alarms = problems.filter(|one| one.reason == Some(Reason::DiskWatermark));
    Ok(alarms.filter_map(|one| one.node).collect())
}

/// Fails if a replicated topic would have no majority without this node. It names only the queues that the caller can see.
async fn quorum(call: &Call, own: u32) -> Result<Response> {
    let (nodes, queues) = (call.session.admin().nodes().await?.nodes, call.session.amqp().queues(None).await?);
    let others: BTreeSet<u32> =
        nodes.iter().filter(|node| node.is_reached && node.node_id != own).map(|node| node.node_id).collect();
    let is_critical = |topic: &TopicView| {
        topic.partitions.iter().map(|placed| &placed.replicas).any(|replicas| {
            let remaining = replicas.iter().filter(|replica| others.contains(&replica.node.0)).count();
            replicas.len() > 1
                && replicas.iter().any(|replica| replica.node.0 == own)
                && 2 * remaining <= replicas.len()
        })
    };
    let view = call.session.api.view()?;
    let critical: BTreeSet<TopicId> = view.topics().filter(|topic| is_critical(topic)).map(|topic| topic.id).collect();
    let named = queues.iter().filter(|listed| critical.contains(&TopicId(listed.topic_id))).filter_map(|listed| {
        let queue = listed.queue.as_ref()?;
        let (vhost, readable) = (call.vhost(&queue.namespace), readable_name(call, listed));
        Some(json!({ "name": queue.name, "readable_name": readable, "virtual_host": vhost, "type": "quorum" }))
    });
    let details = json!({ "queues": named.collect::<Value>() });
    Ok(verdict(critical.is_empty(), "topics would lose their majority if this node stopped", details))
}
