//! AMQP connections and their channels.

use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use axum::response::Response;
use lockgate_client::ClientConnectionId;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{ChannelDetails, ClientDetails, ConnectionSummary};
use serde_json::{Value, json};

use super::call::{Call, no_content, node_name, not_found, unknown_route};
use super::cluster::is_running;
use super::listing::{list_partial, single};
use super::vhosts;
use crate::error::{ApiError, Result};
use crate::routes::monitoring::inspect;

struct Connection {
    id: ClientConnectionId,
    summary: ConnectionSummary,
    details: ClientDetails,
}

/// The broker's address may be private, so its name stands in for it.
pub(super) fn connection_name(client_address: &str, node: u32) -> String {
    format!("{client_address} -> {}", node_name(node))
}

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    let admin = call.session.admin().cluster().connections();
    let listed = admin.list().await?;
    let mut unknown = listed.unavailable_nodes;
    let mut all = Vec::new();
    for (id, mut summary) in listed.items.into_iter().filter(|(_, one)| one.protocol == "amqp") {
        // An older broker sends neither a session id nor details.
        unknown.extend((summary.session_id == 0 && summary.details.is_none()).then_some(id.node()));
        all.extend(summary.details.take().map(|details| Connection { id, summary, details }));
    }
    let is_named = select(call, &mut all, path).await?;
    if let ("DELETE", ["connections", _] | ["connections", "username", _]) = (method, path) {
        for one in &all {
            admin.close(one.id).await?;
        }
    }
    // A caller would take a missing connection for a closed one, unless it has asked for a partial list.
    let is_complete = unknown.is_empty() || (is_named && !all.is_empty());
    let allows_partial = method == "GET" && !is_named && call.flag("partial")?;
    if let Some(node) = unknown.first().filter(|_| !is_complete && !allows_partial) {
        let message = format!(
            "the connections of node {node} are unknown, because it does not respond or runs 0.5.0; retry, or get a \
             partial list with `partial=true` or `lockgate connection list`"
        );
        return Err(ApiError::new(ErrorKind::Recovering, message));
    }
    if is_named && all.is_empty() {
        return Err(not_found());
    }
    let channels = || all.iter().flat_map(|one| one.details.channels.iter().map(|own| one.channel_row(call, own)));
    match (method, path) {
        ("GET", ["connections"] | ["connections", "username", _] | ["vhosts", _, "connections"]) => {
            list_partial(call, all.iter().map(|one| one.row(call)).collect(), !is_complete)
        }
        ("GET", ["connections", _]) => single(call, all[0].row(call)),
        ("GET", ["channels"] | ["connections" | "vhosts", _, "channels"]) => {
            list_partial(call, channels().collect(), !is_complete)
        }
        ("GET", ["channels", name]) => single(call, channels().find(|row| row["name"] == *name).ok_or_else(not_found)?),
        ("DELETE", ["connections", _] | ["connections", "username", _]) => Ok(no_content()),
        _ => Err(unknown_route(method)),
    }
}

/// Keeps the connections that the path is about. Returns whether it names a single one.
async fn select(call: &Call, all: &mut Vec<Connection>, path: &[&str]) -> Result<bool> {
    match path {
        ["vhosts", vhost, _] => {
            let namespace = call.namespace(vhost)?;
            all.retain(|one| one.details.namespace == namespace);
            if all.is_empty() && !vhosts::visible(call).await?.contains(&namespace) {
                return Err(not_found());
            }
        }
        ["connections", "username", user] => all.retain(|one| one.details.user == *user),
        [kind, name, ..] => {
            let name = name.rsplit_once(" (").filter(|_| *kind == "channels").map_or(*name, |(name, _)| name);
            all.retain(|one| one.name() == name);
            return Ok(true);
        }
        _ => {}
    }
    Ok(false)
}

/// The connections and the channels of all nodes that may be running, if the caller may view them and all report them.
pub(super) async fn totals(call: &Call) -> Option<[u32; 2]> {
    let mut nodes = call.session.admin().nodes().await.ok()?.nodes;
    nodes.retain(|node| is_running(node) != Some(false));
    let (reports, silent) = inspect(&call.session, &nodes, 0).await;
    let connections = reports.iter().map(|report| report.amqp_connections).sum::<Option<u32>>()?;
    silent.is_empty().then(|| [connections, reports.iter().map(|report| report.amqp_channels).sum()])
}

impl Connection {
    fn name(&self) -> String {
        connection_name(&self.summary.address, self.id.node())
    }

    fn peer(&self) -> (Option<String>, Option<u16>) {
        self.summary.address.parse::<SocketAddr>().ok().map(|peer| (peer.ip().to_string(), peer.port())).unzip()
    }

    fn row(&self, call: &Call) -> Value {
        let ClientDetails { name, library, user, namespace, heartbeat_ms, channels, .. } = &self.details;
        let (host, port) = self.peer();
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let mut row = json!({
            "name": self.name(), "node": node_name(self.id.node()), "vhost": call.vhost(namespace), "user": user,
            "protocol": "AMQP 0-9-1", "type": "network", "peer_host": host, "peer_port": port,
            "state": if self.details.is_blocked { "blocked" } else { "running" },
            "channels": channels.len(), "timeout": heartbeat_ms / 1_000, "client_properties": { "product": library },
            "connected_at": now_ms.saturating_sub(self.summary.age_ms),
            "recv_oct": self.details.received_bytes, "send_oct": self.details.sent_bytes,
            "send_pend": self.details.unsent_bytes,
        });
        if !name.is_empty() {
            row["user_provided_name"] = json!(name);
            row["client_properties"]["connection_name"] = json!(name);
        }
        row
    }

    fn channel_row(&self, call: &Call, channel: &ChannelDetails) -> Value {
        let (host, port) = self.peer();
        json!({
            "name": format!("{} ({})", self.name(), channel.number), "number": channel.number,
            "node": node_name(self.id.node()), "vhost": call.vhost(&self.details.namespace), "user": self.details.user,
            "connection_details": { "name": self.name(), "peer_host": host, "peer_port": port },
            "state": if self.details.is_blocked { "flow" } else { "running" },
            "confirm": channel.confirms, "transactional": channel.is_transactional,
            "consumer_count": channel.consumers, "prefetch_count": channel.prefetch,
            "messages_unacknowledged": channel.unacknowledged, "messages_unconfirmed": channel.unconfirmed,
            "message_stats": { "publish": channel.published, "deliver_get": channel.delivered },
        })
    }
}
