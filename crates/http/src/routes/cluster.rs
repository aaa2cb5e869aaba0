//! The cluster's state, replica assignments and moves.

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::name::TopicName;
use lockgate_wire::proto;
use utoipa_axum::routes;

use super::Routes;
use crate::error::Result;
use crate::extract::{Body, Query};
use crate::json::{all, node_id, text};
use crate::leaders::Assignment;
use crate::names;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_info))
        .routes(routes!(get_cluster))
        .routes(routes!(list_assignments))
        .routes(routes!(list_moves, start_move))
        .routes(routes!(cancel_moves))
}

response! {
    Info {
        /// The responding node.
        node: u32,
        version: &'static str,
        cluster_id: String,
    }
}

/// Identify the responding node and its cluster
#[utoipa::path(get, path = "/v1/system/info", responses((status = 200, description = "The node.", body = Info)))]
async fn get_info(session: Session) -> Result<Json<Info>> {
    session.access().who_am_i().await?;
    let (node, cluster_id) = (session.api.0.settings.node.0, session.api.view()?.cluster_id.to_string());
    Ok(Json(Info { node, version: session.api.0.settings.version, cluster_id }))
}

response! {
    Cluster from cluster: proto::DescribeClusterOk {
        catalog_leader: Option<u32> = node_id(cluster.catalog_leader),
        catalog_version: u64,
        /// The finalized cluster features.
        features: Vec<String>,
        nodes: usize = cluster.nodes.len(),
        /// Includes the partitions of internal topics, such as those that store consumer groups.
        partitions: u32,
        leaderless: u32,
        under_replicated: u32,
        /// Partitions that need a move which cannot be made.
        unplaceable: u32,
        moves_in_flight: u32,
        moves_paused: bool,
        /// No move or membership change is in flight or due.
        is_settled: bool,
        /// Absent if there is no object store, restore or retention hold.
        backup: Option<BackupStatus> = cluster.backup.map(BackupStatus::from),
    }
}
response! {
    BackupStatus from backup: proto::BackupStatus {
        /// The responding node has an object store.
        enabled: bool = backup.is_enabled,
        /// The id of the last complete point.
        last_point: Option<String> = backup.last_point.as_ref().map(|point| point.id.clone()),
        /// That point has everything that was acknowledged before this time.
        last_point_ms: Option<i64> = backup.last_point.as_ref().map(|point| point.time_ms),
        age_ms: Option<u64> = backup.age_ms,
        /// The age of its oldest snapshot of a large cache, if that is older.
        cache_age_ms: Option<u64> = backup.cache_age_ms,
        overdue: bool = backup.is_overdue,
        /// Why the point in progress is delayed, or the last attempt failed.
        error: Option<String> = text(backup.error),
        /// The partitions that the point in progress waits for.
        pending_partitions: u32,
        /// The number of topics whose retention is on hold.
        held: u32,
        /// The first 100 of them.
        held_topics: Vec<String>,
        /// The latest restore.
        restore: Option<RestoreStatus> = backup.restore.map(RestoreStatus::from),
    }
}
response! {
    RestoreStatus from restore: proto::RestoreStatus {
        point: String,
        /// Absent if the whole cluster is restored.
        topic: Option<String> = text(restore.topic),
        /// The topic's new name.
        name: Option<String> = text(restore.name),
        done: bool = restore.is_done,
        /// It was cancelled, or a topic was left out.
        failed: bool = restore.has_failed,
        /// Absent until the point has been read.
        partitions: Option<u32> = restore.partitions,
        restored_partitions: u32,
        /// Approximate.
        bytes: u64,
        restored_bytes: u64,
        /// The error that is being retried.
        error: Option<String> = text(restore.error),
        /// What differs from the source.
        notes: Vec<String>,
    }
}

/// Summarize the cluster's state
#[utoipa::path(get, path = "/v1/cluster", responses((status = 200, description = "The summary.", body = Cluster)))]
async fn get_cluster(session: Session) -> Result<Json<Cluster>> {
    Ok(Json(describe_cluster(&session).await?.into()))
}

/// Without a catalog leader, the node describes its own view.
pub(super) async fn describe_cluster(session: &Session) -> Result<proto::DescribeClusterOk> {
    let cluster = session.admin().cluster().describe().await?;
    if cluster.catalog_leader == 0 {
        crate::staleness::mark();
    }
    Ok(cluster)
}

parameters! {
    AssignmentFilter in Query {
        /// Only partitions that this node leads.
        leader: Option<u32>,
        /// Only partitions with a replica on this node.
        node: Option<u32>,
        /// Only this topic.
        topic: Option<String>,
    }
}
response! { Assignments { items: Vec<Assignment>, } }

/// List each partition's leader and replicas
#[utoipa::path(get, path = "/v1/assignments", params(AssignmentFilter),
    responses((status = 200, description = "By topic and partition.", body = Assignments)))]
async fn list_assignments(session: Session, Query(filter): Query<AssignmentFilter>) -> Result<Json<Assignments>> {
    // This checks the permission to view the cluster.
    session.admin().settings().await?;
    let (mut items, _) = session.api.0.node.history().assignments();
    let topic = filter.topic.as_deref().map(|name| TopicName::parse(&names::topic(name))).transpose()?;
    items.retain(|one| {
        (filter.leader.is_none() || filter.leader == one.leader)
            && filter.node.is_none_or(|node| one.replicas.contains(&node))
            && topic.as_ref().is_none_or(|topic| topic.as_str() == one.topic)
    });
    Ok(Json(Assignments { items }))
}

enumeration! {
    MoveReason {
        Balance, NodeRemoval, NodeFailure, ReplicationFactor, Zones, Capacity, Cancelled, Constraint, DiskSpace, Size,
        Operator,
    }
}
response! {
    Move from one: proto::ReplicaMove {
        topic: String,
        /// The queue's name for AMQP clients, if it differs from the topic's.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String> = None,
        partition: u32,
        /// Absent if a replica is only added.
        from_node: Option<u32> = node_id(one.from_node),
        /// Absent if a replica is only removed.
        to_node: Option<u32> = node_id(one.to_node),
        /// Only then can it be cancelled.
        is_copying: bool,
        reason: MoveReason,
        started_ms: i64,
    }
}
response! {
    Moves from cluster: proto::DescribeClusterOk {
        /// At most 1000, of the topics that the caller can see.
        items: Vec<Move> = all(cluster.moves),
        total: u32 = cluster.moves_in_flight,
        /// The setting `placement.moves`.
        paused: bool = cluster.moves_paused,
    }
}
body! { NewMove { topic: String, partition: u32, from_node: u32, to_node: u32, } }
body! { MoveSelection { topic: Option<String>, partition: Option<u32>, } }
response! { CancelledMoves { cancelled: u32, } }

/// List the replica moves in flight
#[utoipa::path(get, path = "/v1/moves", responses((status = 200, description = "The moves.", body = Moves)))]
async fn list_moves(session: Session) -> Result<Json<Moves>> {
    let mut moves = Moves::from(describe_cluster(&session).await?);
    let view = session.api.view()?;
    for one in &mut moves.items {
        one.amqp_name = names::amqp_name(&view, &one.topic);
    }
    Ok(Json(moves))
}

/// Move a replica to another node
///
/// Balancing then leaves the partition alone for a day.
#[utoipa::path(post, path = "/v1/moves", request_body = NewMove, responses((status = 204, description = "Started.")))]
async fn start_move(session: Session, Body(new, _): Body<NewMove>) -> Result<StatusCode> {
    session
        .admin()
        .cluster()
        .move_replica(&names::topic(&new.topic), new.partition, new.from_node, new.to_node)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Cancel moves that are still copying
///
/// They are planned again unless `placement.moves` is `paused`.
#[utoipa::path(post, path = "/v1/moves/cancel", request_body = MoveSelection,
    responses((status = 200, description = "How many.", body = CancelledMoves)))]
async fn cancel_moves(session: Session, Body(only, _): Body<MoveSelection>) -> Result<Json<CancelledMoves>> {
    let topic = only.topic.as_deref().map(names::topic);
    let cancelled = session.admin().cluster().cancel_moves(topic.as_deref(), only.partition).await?;
    Ok(Json(CancelledMoves { cancelled }))
}
