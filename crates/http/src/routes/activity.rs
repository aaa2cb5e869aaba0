//! Rates, sizes and lag by topic and group, with their history, added up over all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use futures_util::future::join_all;
use lockgate_client::core::Resend;
use lockgate_wire::proto::{self, ActivityWindow};
use lockgate_wire::{TopicId, TopicName};
use utoipa_axum::routes;

use super::Routes;
use crate::error::{ApiError, Result};
use crate::extract::Query;
use crate::names;
use crate::session::{Session, TIMEOUT};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(get_activity)).routes(routes!(get_activity_history))
}

pub(crate) struct Gathered {
    /// The sum of the nodes' reports.
    pub(crate) report: proto::ReadActivityOk,
    pub(crate) unavailable_nodes: Vec<u32>,
    /// The nodes whose last sample is incomplete.
    pub(crate) partial_nodes: Vec<u32>,
    /// The times of the points that a responding node lacks since its restart, or in which a removed node had a share.
    partial_times: BTreeSet<i64>,
}

pub(crate) async fn gather(session: &Session, request: proto::ReadActivity) -> Result<Gathered> {
    let view = session.api.view()?;
    let own = session.api.0.settings.node;
    let (running, stopped): (Vec<_>, Vec<_>) =
        view.nodes.iter().partition(|(id, node)| **id == own || node.is_running());
    let reports = join_all(running.into_iter().map(|(node, _)| {
        let request = proto::ReadActivity { node_id: node.0, ..request.clone() };
        // Another node gets a single attempt, so that an unreachable one does not delay the response.
        let timeout = if *node == own { TIMEOUT } else { Duration::ZERO };
        async move { (node.0, session.request(&request, timeout, Resend::Safe).await) }
    }));
    let (mut sum, mut unavailable) =
        (proto::ReadActivityOk::default(), stopped.iter().map(|(id, _)| id.0).collect::<Vec<_>>());
    let mut sampled: Vec<BTreeSet<i64>> = Vec::new();
    let mut partial_nodes = Vec::new();
    for (node, report) in reports.await {
        match report.map_err(ApiError::from) {
            Ok((report @ proto::ReadActivityOk { .. }, _)) => {
                sampled.push(report.history.keys().copied().collect());
                partial_nodes.extend(report.is_partial.then_some(node));
                sum.add(report);
            }
            Err(error) if node == own.0 => return Err(error),
            Err(_) => unavailable.push(node),
        }
    }
    let is_partial = |time: &i64| {
        sum.history[time].nodes as usize > sampled.len() || sampled.iter().any(|times| !times.contains(time))
    };
    let partial_times = sum.history.keys().copied().filter(is_partial).collect();
    Ok(Gathered { report: sum, unavailable_nodes: unavailable, partial_nodes, partial_times })
}

response! {
    /// Averages per second.
    Rates from activity: proto::Activity {
        published_records: f64,
        published_bytes: f64,
        delivered_records: f64,
        delivered_bytes: f64,
    }
}
response! {
    TopicActivity {
        name: String,
        /// The queue's name for AMQP clients, if it differs from the topic's.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String>,
        /// Of one replica per partition.
        size_bytes: u64,
        /// Of all replicas.
        replica_bytes: u64,
        rates: Rates,
        /// The ready messages of all work groups.
        ready: u64,
    }
}
response! {
    GroupLag {
        group: String,
        /// The group's id for Kafka clients, if it differs from its name.
        #[serde(skip_serializing_if = "Option::is_none")]
        group_id: Option<String>,
        topic: String,
        lag: u64,
        /// The time since the oldest record of the lag was appended.
        lag_ms: u64,
    }
}
response! {
    /// Messages per second from AMQP connections.
    ExchangeActivity {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        /// Empty for the default exchange.
        name: String,
        published: f64,
        /// Their copies for queues.
        routed: f64,
    }
}
response! {
    Activity {
        /// Topics that are empty and idle are left out.
        topics: Vec<TopicActivity>,
        groups: Vec<GroupLag>,
        /// Idle ones are left out.
        exchanges: Vec<ExchangeActivity>,
        /// A node had more topics or groups than it can report.
        is_truncated: bool,
        /// A node has just started or taken over, or a partition has no leader. The figures are then lower bounds, and
        /// topics or groups may be missing.
        is_partial: bool,
        /// Their partitions and groups are missing.
        unavailable_nodes: Vec<u32>,
    }
}

/// Get the rates and sizes of the topics, and the lag of the consumer groups, that the caller can see
#[utoipa::path(get, path = "/v1/activity", responses((status = 200, description = "As of the last sample.", body = Activity)))]
async fn get_activity(session: Session) -> Result<Json<Activity>> {
    let Gathered { report, unavailable_nodes, .. } = gather(&session, proto::ReadActivity::default()).await?;
    let view = session.api.view()?;
    let name = |id| view.topic(TopicId(id)).filter(|topic| !topic.is_system()).map(|topic| topic.name.clone());
    let topics =
        report.topics.into_iter().filter_map(|(id, proto::TopicActivity { size_bytes, replica_bytes, activity })| {
            let activity = activity.unwrap_or_default();
            let name = name(id)?;
            Some(TopicActivity {
                amqp_name: names::amqp_name(&view, &name),
                name,
                size_bytes,
                replica_bytes,
                rates: activity.into(),
                ready: activity.backlog,
            })
        });
    // Two nodes may report a group whose coordinator has just moved.
    let groups: BTreeMap<_, _> = report.groups.iter().map(|lag| ((&lag.group, lag.topic_id), lag)).collect();
    let groups = groups.values().filter_map(|lag| {
        Some(GroupLag {
            group: lag.group.clone(),
            group_id: names::kafka_id(&lag.group),
            topic: name(lag.topic_id)?,
            lag: lag.records,
            lag_ms: lag.age_ms,
        })
    });
    Ok(Json(Activity {
        topics: topics.collect(),
        groups: groups.collect(),
        exchanges: sum_by_exchange(report.exchanges),
        is_truncated: report.is_truncated,
        is_partial: report.is_partial,
        unavailable_nodes,
    }))
}

fn sum_by_exchange(reports: Vec<proto::ExchangeActivity>) -> Vec<ExchangeActivity> {
    let mut sums = BTreeMap::new();
    for proto::ExchangeActivity { namespace, name, published, routed, .. } in
        reports.into_iter().filter(|one| one.published > 0.0)
    {
        let entry = sums.entry((namespace.clone(), name.clone()));
        let sum = entry.or_insert(ExchangeActivity { namespace, name, published: 0.0, routed: 0.0 });
        sum.published += published;
        sum.routed += routed;
    }
    sums.into_values().collect()
}

#[derive(serde::Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Window {
    Recent,
    Hour,
}

parameters! {
    Selection in Query {
        /// A topic's full name. Repeatable. Default: all topics, which needs `view:cluster:*`.
        #[serde(default)]
        topic: Vec<String>,
        /// A consumer group's full name. It selects the group's lag in the named topics.
        group: Option<String>,
        /// `hour` (default) has a point per minute, and `recent` one for each of the last 61 samples.
        #[param(inline)]
        window: Option<Window>,
    }
}
response! {
    ActivityPoint {
        time_ms: i64,
        /// 0 for a group.
        rates: Rates,
        /// The named topics' ready messages, or the group's lag.
        backlog: u64,
        /// How long the oldest of them has waited.
        backlog_age_ms: u64,
        /// A node's or a partition's share is missing, so the values are lower bounds.
        is_partial: bool,
    }
}
response! { ActivityHistory { items: Vec<ActivityPoint>, unavailable_nodes: Vec<u32>, } }

/// Get up to an hour of rates, queue depth or lag
///
/// Each node keeps its share in memory, and loses it when it restarts.
#[utoipa::path(get, path = "/v1/activity/history", params(Selection),
    responses((status = 200, description = "Oldest first.", body = ActivityHistory)))]
async fn get_activity_history(session: Session, Query(selection): Query<Selection>) -> Result<Json<ActivityHistory>> {
    let mut request = proto::ReadActivity::default();
    request.set_window(match selection.window {
        Some(Window::Recent) => ActivityWindow::Recent,
        Some(Window::Hour) | None => ActivityWindow::Hour,
    });
    for topic in &selection.topic {
        request.topic_ids.push(session.topology(&names::topic(topic)).await?.id.0);
    }
    if let Some(group) = &selection.group {
        request.group = TopicName::parse(&names::group(group))?.to_string();
    }
    let Gathered { report, unavailable_nodes, partial_times, .. } = gather(&session, request).await?;
    // Only its coordinator reports a group's lag.
    let needs_all_nodes = selection.group.is_none();
    let items = report.history.into_iter().map(|(time_ms, point)| ActivityPoint {
        time_ms,
        rates: point.into(),
        backlog: point.backlog,
        backlog_age_ms: point.backlog_age_ms,
        is_partial: point.is_partial
            || !unavailable_nodes.is_empty()
            || (needs_all_nodes && partial_times.contains(&time_ms)),
    });
    Ok(Json(ActivityHistory { items: items.collect(), unavailable_nodes }))
}
