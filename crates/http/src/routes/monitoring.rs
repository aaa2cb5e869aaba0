//! Traffic, connections and health, gathered from all nodes.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use futures_util::future::join_all;
use lockgate_catalog::defaults::KAFKA_DEFAULTS;
use lockgate_client::core::Resend;
use lockgate_wire::{Reason, proto};
use utoipa_axum::routes;

use super::{PAGE, Routes};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Path, Query};
use crate::json::{node_id, text};
use crate::session::Session;

/// How long a node may take to report.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_traffic))
        .routes(routes!(list_redis_errors))
        .routes(routes!(list_connections))
        .routes(routes!(close_connection))
        .routes(routes!(get_health))
}

/// Returns the reports of these nodes, and the ids of those that gave none.
pub(crate) async fn inspect(
    session: &Session,
    nodes: &[proto::NodeSummary],
    max_connections: u32,
) -> (Vec<proto::InspectNodeOk>, Vec<u32>) {
    let reports = join_all(nodes.iter().filter(|node| node.is_reached).map(|node| async move {
        let request = proto::InspectNode { node_id: node.node_id, max_connections, ..Default::default() };
        session.request::<_, proto::InspectNodeOk>(&request, INSPECTION_TIMEOUT, Resend::Safe).await
    }));
    let reports: Vec<_> = reports.await.into_iter().flatten().map(|(report, _)| report).collect();
    let silent = nodes.iter().map(|node| node.node_id).filter(|id| reports.iter().all(|report| report.node_id != *id));
    let silent = silent.collect();
    (reports, silent)
}

response! {
    /// A node's counters. They start at 0 in each incarnation; a rate is the difference of two readings.
    NodeTraffic from report: proto::InspectNodeOk {
        node: u32 = report.node_id,
        incarnation: u64,
        /// The node's clock at this reading.
        time_ms: i64,
        /// To the partitions that it leads.
        published_records: u64,
        published_bytes: u64,
        delivered_records: u64,
        delivered_bytes: u64,
        /// As a gateway to other nodes.
        forwarded_requests: u64,
        forwarded_bytes: u64,
        /// Received from brokers in other zones, by purpose. Empty for a broker before 0.6.0.
        cross_zone_bytes: std::collections::BTreeMap<String, u64>,
        /// The part of the delivered bytes that follower replicas have served.
        follower_read_bytes: u64,
        rejected_requests: u64,
        /// The upper bounds of the latency buckets, in microseconds.
        latency_bounds_us: Vec<u64>,
        /// Acknowledged publishes per bucket, not cumulative. The last bucket has no upper bound.
        publish_latencies: Vec<u64>,
        /// Current connections and forwarded sessions.
        connections: u32 = report.connection_count,
        /// Resident. This and the next three are 0 if they are unknown.
        memory_bytes: u64,
        memory_limit_bytes: u64,
        /// The capacity of the data directory's volume.
        volume_bytes: u64,
        volume_free_bytes: u64,
        /// Empty for a broker before 0.5.0.
        memory_pools: Vec<MemoryPool> = crate::json::all(report.memory_pools),
        /// Empty for a broker before 0.6.0.
        shards: Vec<ShardLoad> = crate::json::all(report.shards),
        /// The replicas that have yet to move to another shard.
        planned_shard_moves: u32,
    }
}
response! {
    /// A shard during the last second.
    ShardLoad from load: proto::ShardLoad {
        shard: u32,
        /// The CPU time of its thread.
        busy_percent: u32,
        replicas: u32,
        leaders: u32,
        connections: u32,
        /// The full name; null if its partitions were idle.
        busiest_topic: Option<String> = text(load.busiest_topic),
        busiest_partition: u32,
        /// That partition's part of the work of the shard's partitions.
        busiest_percent: u32,
    }
}
response! {
    /// A part of a node's memory budget.
    MemoryPool from pool: proto::MemoryPool {
        name: String,
        used_bytes: u64,
        /// Its floor, and what it may borrow at the moment.
        limit_bytes: u64,
    }
}
response! { Traffic { items: Vec<NodeTraffic>, unavailable_nodes: Vec<u32>, } }

/// Read every node's traffic counters
#[utoipa::path(get, path = "/v1/traffic", responses((status = 200, description = "One item per node.", body = Traffic)))]
async fn get_traffic(session: Session) -> Result<Json<Traffic>> {
    let (reports, unavailable_nodes) = inspect(&session, &session.admin().nodes().await?.nodes, 0).await;
    Ok(Json(Traffic { items: crate::json::all(reports), unavailable_nodes }))
}

response! {
    /// A node's error replies to one Redis command with one code, since it started.
    RedisError {
        node: u32,
        /// The cache's full name; null for clients that had not logged in.
        cache: Option<String>,
        command: String,
        code: String,
        count: u64,
        last_time_ms: i64,
        last_client: String,
        last_message: String,
    }
}
response! { RedisErrors { items: Vec<RedisError>, unavailable_nodes: Vec<u32>, } }

/// List the Redis commands that failed
#[utoipa::path(get, path = "/v1/redis/errors",
    responses((status = 200, description = "The most recent first; up to 200 per node.", body = RedisErrors)))]
async fn list_redis_errors(session: Session) -> Result<Json<RedisErrors>> {
    let (reports, unavailable_nodes) = inspect(&session, &session.admin().nodes().await?.nodes, 0).await;
    let mut items = Vec::new();
    for proto::InspectNodeOk { node_id: node, redis_errors, .. } in reports {
        for proto::RedisError { cache, command, code, count, last_time_ms, last_client, last_message } in redis_errors {
            let cache = text(cache);
            items.push(RedisError { node, cache, command, code, count, last_time_ms, last_client, last_message });
        }
    }
    items.sort_by_key(|error| std::cmp::Reverse(error.last_time_ms));
    Ok(Json(RedisErrors { items, unavailable_nodes }))
}

parameters! {
    ConnectionFilter in Query {
        /// Only this node's.
        node: Option<u32>,
        /// Per node. Default: 200.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
    }
}
response! {
    /// A client's connection to a node, or a session that a gateway forwards to it.
    Connection {
        /// Absent for a forwarded session and for this API, which cannot be closed.
        id: Option<String>,
        /// `native`, `kafka`, `resp`, `amqp` or `http`; absent before the handshake, and for a forwarded session.
        protocol: Option<String>,
        age_ms: u64,
        /// This and the next two are totals of native messages, after any translation.
        requests: u64,
        received_bytes: u64,
        sent_bytes: u64,
        node: u32,
        /// The client's address.
        address: String,
        /// The gateway of a forwarded session.
        via_node: Option<u32>,
        /// Chosen by the client; control characters are escaped.
        client_id: String,
        /// The library that a Redis or AMQP client has named.
        library: Option<String>,
        /// Such as `user ann`; absent if it has not authenticated.
        principal: Option<String>,
        /// `(http)` for this API.
        listener: Option<String>,
        /// For this API, the client listener. Absent on the admin port.
        http_listener: Option<String>,
        subscriptions: u32,
        requests_in_flight: u32,
        unsent_bytes: u64,
    }
}
response! {
    Connections {
        items: Vec<Connection>,
        /// Includes those beyond the limit.
        total: u32,
        unavailable_nodes: Vec<u32>,
    }
}

/// List client connections and forwarded sessions
#[utoipa::path(get, path = "/v1/connections", params(ConnectionFilter),
    responses((status = 200, description = "Ordered by node.", body = Connections)))]
async fn list_connections(session: Session, Query(filter): Query<ConnectionFilter>) -> Result<Json<Connections>> {
    let mut nodes = session.admin().nodes().await?.nodes;
    nodes.retain(|node| filter.node.is_none_or(|id| id == node.node_id));
    let (reports, unavailable_nodes) =
        inspect(&session, &nodes, bounded("limit", filter.limit.unwrap_or(200), 1..=PAGE)?).await;
    let total = reports.iter().map(|report| report.connection_count).sum();
    let items = reports.into_iter().flat_map(|report| {
        report.connections.into_iter().map(move |one| Connection {
            node: report.node_id,
            id: (one.connection_id != 0)
                .then(|| format!("{}-{}-{}", report.node_id, report.incarnation, one.connection_id)),
            protocol: text(one.protocol),
            age_ms: one.age_ms,
            requests: one.requests,
            received_bytes: one.received_bytes,
            sent_bytes: one.sent_bytes,
            address: one.address,
            via_node: node_id(one.via_node),
            client_id: one.client_id,
            library: one.details.and_then(|details| text(details.library)),
            principal: text(one.principal),
            listener: text(one.listener),
            http_listener: text(one.http_listener),
            subscriptions: one.subscriptions,
            requests_in_flight: one.requests_in_flight,
            unsent_bytes: one.unsent_bytes,
        })
    });
    Ok(Json(Connections { items: items.collect(), total, unavailable_nodes }))
}

parameters! { ConnectionPath in Path { connection: String, } }

/// Close a client's connection
///
/// Its session ends, and the client may connect again. A library worker of 0.4.0 or later keeps its leases as after a
/// reset; other clients' are released at once.
#[utoipa::path(delete, path = "/v1/connections/{connection}", params(ConnectionPath),
    responses((status = 204, description = "Closed.")))]
async fn close_connection(session: Session, Path(path): Path<ConnectionPath>) -> Result<StatusCode> {
    // A malformed id matches no connection, and is authorized like any other.
    let existed = session.admin().cluster().connections().close(path.connection.parse().unwrap_or_default()).await?;
    let missing = || ApiError::http(404, "no open connection has this id; /v1/connections lists them");
    existed.then_some(StatusCode::NO_CONTENT).ok_or_else(missing)
}

#[derive(Clone, Copy, serde::Serialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Severity {
    Critical,
    Warning,
    Ok,
}

impl From<lockgate_client::Severity> for Severity {
    fn from(severity: lockgate_client::Severity) -> Self {
        match severity {
            lockgate_client::Severity::Critical => Self::Critical,
            lockgate_client::Severity::Warning | lockgate_client::Severity::Notice => Self::Warning,
        }
    }
}

/// A problem's severity, as `lockgate cluster status` names it.
#[derive(Clone, Copy, serde::Serialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemLevel {
    Critical,
    Warning,
    Notice,
}

impl From<lockgate_client::Severity> for ProblemLevel {
    fn from(severity: lockgate_client::Severity) -> Self {
        match severity {
            lockgate_client::Severity::Critical => Self::Critical,
            lockgate_client::Severity::Warning => Self::Warning,
            lockgate_client::Severity::Notice => Self::Notice,
        }
    }
}

/// The cluster's health, as `lockgate cluster status` names it.
#[derive(Clone, Copy, serde::Serialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HealthVerdict {
    Unavailable,
    Degraded,
    Healthy,
}

impl HealthVerdict {
    fn of(worst: Option<lockgate_client::Severity>) -> Self {
        match worst {
            Some(lockgate_client::Severity::Critical) => Self::Unavailable,
            Some(lockgate_client::Severity::Warning) => Self::Degraded,
            Some(lockgate_client::Severity::Notice) | None => Self::Healthy,
        }
    }
}

response! {
    Problem {
        level: ProblemLevel,
        /// Like `level`, except that a notice is `warning`.
        severity: Severity,
        message: String,
        node: Option<u32>,
        topic: Option<String>,
    }
}
response! {
    Health {
        /// Notices leave it `healthy`.
        health: HealthVerdict,
        /// The `severity` of the worst problem.
        status: Severity,
        /// The worst first.
        problems: Vec<Problem>,
    }
}

/// These can last for good, and scripts for clusters from before 0.4.0 wait for `ok` after each restart.
fn is_advice(reason: Option<Reason>) -> bool {
    matches!(reason, Some(Reason::TooFewReplicas | Reason::AwaitedTopic))
}

/// The status for these problems, of which the worst is first.
fn status_of(
    problems: impl IntoIterator<Item = (lockgate_client::Severity, Option<Reason>)>,
    is_upgraded: bool,
) -> Severity {
    let worst = problems.into_iter().find(|(_, reason)| !(is_upgraded && is_advice(*reason)));
    worst.map_or(Severity::Ok, |(severity, _)| severity.into())
}

/// List what needs an operator's attention
#[utoipa::path(get, path = "/v1/system/health", responses((status = 200, description = "Also if there are problems.", body = Health)))]
async fn get_health(session: Session) -> Result<Json<Health>> {
    let health = session.admin().cluster().health().await?;
    let is_upgraded = session.api.view().is_ok_and(|view| view.defaults_version < KAFKA_DEFAULTS);
    let status = status_of(health.problems.iter().map(|one| (one.severity, one.reason)), is_upgraded);
    let problem = |lockgate_client::Problem { severity, message, node, topic, .. }| Problem {
        level: severity.into(),
        severity: severity.into(),
        message,
        node,
        topic,
    };
    let verdict = HealthVerdict::of(health.severity());
    Ok(Json(Health { health: verdict, status, problems: health.problems.into_iter().map(problem).collect() }))
}

#[cfg(test)]
mod tests {
    use lockgate_client::Severity::Notice;

    use super::{Reason, Severity, status_of};

    #[test]
    fn advice_leaves_an_upgraded_cluster_ok() {
        for advice in [Reason::TooFewReplicas, Reason::AwaitedTopic].map(Some) {
            assert!(matches!(status_of([(Notice, advice)], true), Severity::Ok));
            assert!(matches!(status_of([(Notice, advice)], false), Severity::Warning));
            assert!(matches!(status_of([(Notice, advice), (Notice, None)], true), Severity::Warning));
        }
    }
}
