//! Nodes: their state and eligibility, and draining, removing and replacing them.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::name::shown;
use lockgate_wire::proto;
use utoipa_axum::routes;

use super::Routes;
use crate::error::{ApiError, Result};
use crate::extract::{Path, Query};
use crate::json::text;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_nodes))
        .routes(routes!(get_node))
        .routes(routes!(drain_node))
        .routes(routes!(resume_node))
        .routes(routes!(remove_node))
        .routes(routes!(replace_node))
}

/// `left` follows a graceful shutdown, and `dead` a failure. A state is `unknown` while the catalog has no leader to
/// update it, and the node's reachability contradicts the last one.
#[derive(Clone, Copy, PartialEq, serde::Serialize, serde::Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeState {
    Live,
    Draining,
    Left,
    Dead,
    Unknown,
}

impl NodeState {
    fn of(node: &proto::NodeSummary, status: &proto::NodeStatus) -> Self {
        match node.state() {
            _ if node.is_state_unknown || status.is_state_unknown => Self::Unknown,
            proto::NodeState::Live => Self::Live,
            proto::NodeState::Draining => Self::Draining,
            proto::NodeState::Left => Self::Left,
            proto::NodeState::Dead => Self::Dead,
        }
    }
}

enumeration! {
    /// What the operator has asked of a node.
    NodeIntent { Serve, Drain, Remove }
}

parameters! { NodePath in Path { id: u32, } }
parameters! {
    NodeFilter in Query {
        #[param(inline)]
        state: Option<NodeState>,
        zone: Option<String>,
        region: Option<String>,
        /// `NAME=VALUE`; all must match.
        #[serde(default)]
        #[param(required = false)]
        label: Vec<String>,
    }
}

response! {
    Node {
        id: u32,
        state: NodeState,
        /// When its state last changed, or else when it joined. 0 for a founder that has never started.
        state_since_ms: i64,
        intent: NodeIntent,
        /// The time since its last heartbeat, which may be overdue before its state changes.
        heartbeat_age_ms: Option<u64>,
        /// Whether it gets new replicas.
        eligible: bool,
        /// Why it does not.
        reasons: Vec<String>,
        /// Whether the responding node reaches it.
        is_reached: bool,
        unreached_why: Option<String>,
        /// The node through which clients' requests reach it meanwhile.
        detour_node: Option<u32>,
        /// Running nodes that it reports as unreachable.
        cannot_reach: Vec<u32>,
        /// Clients reach it only through a public broker.
        is_private: bool,
        /// `controller` and `broker`.
        roles: Vec<String>,
        /// It votes on the catalog.
        is_voter: bool,
        leads_catalog: bool,
        /// The partitions that it leads.
        leads: u32,
        /// Its partitions whose leader is unknown. Unless this is 0, `leads` is a lower bound.
        unknown_leaders: u32,
        /// The replicas that it hosts.
        holds: u32,
        /// Of its data directory's volume. This and the next three are null unless it reports to a catalog leader.
        disk_capacity_bytes: Option<u64>,
        disk_free_bytes: Option<u64>,
        replica_bytes: Option<u64>,
        /// The client traffic of the partitions that it leads.
        leader_bytes_per_second: Option<u64>,
        zone: Option<String>,
        region: Option<String>,
        labels: BTreeMap<String, String>,
        weight: u32,
        /// Advertised addresses by listener name. Those of a private network are withheld.
        listeners: BTreeMap<String, Vec<String>>,
        peer_address: Option<String>,
        version: Option<String>,
        incarnation: u64,
    }
}
response! { Nodes { items: Vec<Node>, } }

pub(super) async fn describe(session: &Session) -> Result<Vec<Node>> {
    let (listed, cluster) = (session.admin().nodes().await?, session.admin().cluster().describe().await?);
    let mut statuses: BTreeMap<u32, proto::NodeStatus> =
        cluster.nodes.into_iter().map(|node| (node.node_id, node)).collect();
    let nodes = listed.nodes.into_iter().map(|node| {
        let unregistered =
            || proto::NodeStatus { ineligible: vec!["it has not registered".into()], ..Default::default() };
        let status = statuses.remove(&node.node_id).unwrap_or_else(unregistered);
        Node {
            id: node.node_id,
            state: NodeState::of(&node, &status),
            state_since_ms: node.state_since_ms,
            intent: node.intent.into(),
            heartbeat_age_ms: status.heartbeat_age_ms,
            eligible: status.ineligible.is_empty(),
            reasons: status.ineligible,
            is_reached: node.is_reached,
            unreached_why: text(node.unreached_why),
            detour_node: Some(node.detour_node).filter(|via| *via != 0),
            cannot_reach: status.cannot_reach,
            is_private: node.is_private,
            roles: node.roles,
            is_voter: node.is_voter,
            leads_catalog: node.node_id == cluster.catalog_leader,
            leads: node.leads,
            unknown_leaders: node.unknown_leaders,
            holds: node.holds,
            disk_capacity_bytes: status.disk_capacity_bytes,
            disk_free_bytes: status.disk_free_bytes,
            replica_bytes: status.replica_bytes,
            leader_bytes_per_second: status.leader_bytes_per_second,
            zone: text(node.zone),
            region: text(node.region),
            labels: node.labels,
            weight: node.weight,
            listeners: node.listeners.into_iter().map(|listener| (listener.name, listener.endpoints)).collect(),
            peer_address: text(node.peer_address),
            version: text(node.version),
            incarnation: node.incarnation,
        }
    });
    Ok(nodes.collect())
}

/// List nodes
#[utoipa::path(get, path = "/v1/nodes", params(NodeFilter), responses((status = 200, description = "Ordered by id.", body = Nodes)))]
async fn list_nodes(session: Session, Query(filter): Query<NodeFilter>) -> Result<Json<Nodes>> {
    let mut items = describe(&session).await?;
    for label in &filter.label {
        let malformed = || ApiError::invalid(format!("label `{}` is not NAME=VALUE", shown(label)));
        let (name, value) = label.split_once('=').ok_or_else(malformed)?;
        items.retain(|node| node.labels.get(name).is_some_and(|own| own == value));
    }
    items.retain(|node| {
        filter.state.is_none_or(|state| state == node.state)
            && (filter.zone.is_none() || filter.zone == node.zone)
            && (filter.region.is_none() || filter.region == node.region)
    });
    Ok(Json(Nodes { items }))
}

/// Describe a node
#[utoipa::path(get, path = "/v1/nodes/{id}", params(NodePath), responses((status = 200, description = "The node.", body = Node)))]
async fn get_node(session: Session, Path(NodePath { id }): Path<NodePath>) -> Result<Json<Node>> {
    let node = describe(&session).await?.into_iter().find(|node| node.id == id);
    node.map(Json).ok_or_else(|| ApiError::http(404, format!("node {id} is not a member of the cluster")))
}

/// Make a node transfer its leaderships and accept no new replicas
#[utoipa::path(post, path = "/v1/nodes/{id}/drain", params(NodePath), responses((status = 204, description = "Started.")))]
async fn drain_node(session: Session, Path(node): Path<NodePath>) -> Result<StatusCode> {
    session.admin().cluster().drain_node(node.id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// End a node's drain or removal
#[utoipa::path(post, path = "/v1/nodes/{id}/resume", params(NodePath), responses((status = 204, description = "Resumed.")))]
async fn resume_node(session: Session, Path(node): Path<NodePath>) -> Result<StatusCode> {
    session.admin().cluster().resume_node(node.id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Move a node's replicas away, and then remove it from the cluster
#[utoipa::path(post, path = "/v1/nodes/{id}/remove", params(NodePath), responses((status = 204, description = "Started.")))]
async fn remove_node(session: Session, Path(node): Path<NodePath>) -> Result<StatusCode> {
    session.admin().cluster().remove_node(node.id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Declare a node's data lost, so that its replicas are rebuilt
#[utoipa::path(post, path = "/v1/nodes/{id}/replace", params(NodePath), responses((status = 204, description = "Started.")))]
async fn replace_node(session: Session, Path(node): Path<NodePath>) -> Result<StatusCode> {
    session.admin().replace_node(node.id).await?;
    Ok(StatusCode::NO_CONTENT)
}
