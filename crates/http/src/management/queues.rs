//! Queues and their consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use axum::response::Response;
use lockgate_amqp::text::arguments_to_json;
use lockgate_wire::name::shown;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpListing, AmqpQueue, ChangeAmqp, DescribeWork, ListedAmqpQueue};
use lockgate_wire::{ErrorKind, PartitionId, TopicId};
use serde_json::{Value, json};

use super::call::{Call, no_content, node_name, not_found, stored, unknown_route};
use super::listing::{Listing, list_partial, single};
use super::statistics::{Counts, leader, message_stats, rates};
use super::{fields, vhosts};
use crate::error::{ApiError, Result};

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    match (method, path) {
        ("GET", ["queues"] | ["queues", "detailed"]) => list_queues(call, None).await,
        // Flower polls a virtual host before its first queue exists.
        ("GET", ["queues", vhost]) if call.parameter("page").is_none() => {
            list_queues(call, Some(call.namespace(vhost)?)).await
        }
        ("GET", ["queues", vhost]) => list_queues(call, Some(vhosts::existing(call, vhost).await?)).await,
        ("GET", ["queues", vhost, name]) => {
            let queue = find(call, vhost, name).await?.ok_or_else(not_found)?;
            let mut rows = [describe(call, &queue)];
            add_statistics(call, &mut rows, vec![queue], true).await?;
            single(call, rows[0].take())
        }
        ("PUT", ["queues", vhost, name]) => {
            let queue = fields::queue(&call.body, call.namespace(vhost)?, name, false)?;
            let existed = find(call, vhost, name).await?.is_some();
            let _: proto::ChangeAmqpOk = call.session.read(ChangeAmqp::from(Change::DeclareQueue(queue))).await?;
            Ok(stored(existed))
        }
        ("DELETE", ["queues", vhost, name]) => delete(call, vhost, name).await,
        ("DELETE", ["queues", vhost, name, "contents"]) => {
            let queue = usable(call, vhost, name).await?;
            for partition in 0..queue.partitions {
                let request = proto::Discard { topic_id: queue.topic_id, partition, ready: true, ..Default::default() };
                let _: proto::DiscardOk = call.session.change(request).await?;
            }
            Ok(no_content())
        }
        ("GET", ["consumers"]) => list_consumers(call, None).await,
        ("GET", ["consumers", vhost]) => list_consumers(call, Some(vhosts::existing(call, vhost).await?)).await,
        _ => Err(unknown_route(method)),
    }
}

async fn find(call: &Call, vhost: &str, name: &str) -> Result<Option<ListedAmqpQueue>> {
    Ok(call.look_up(AmqpListing::Queues, &call.accessible(vhost)?, name).await?.queues.pop())
}

/// Fails if the queue is missing, or exclusive to a connection.
pub(super) async fn usable(call: &Call, vhost: &str, name: &str) -> Result<ListedAmqpQueue> {
    let queue = find(call, vhost, name).await?.ok_or_else(not_found)?;
    if queue.owner_node == 0 { Ok(queue) } else { Err(refusal(vhost, name, "is exclusive to a connection")) }
}

fn refusal(vhost: &str, name: &str, why: &str) -> ApiError {
    ApiError::invalid(format!("queue '{}' in vhost '{}' {why}", shown(name), shown(vhost)))
}

pub(super) fn definition(call: &Call, queue: &AmqpQueue) -> Value {
    json!({
        "name": queue.name, "vhost": call.vhost(&queue.namespace), "durable": queue.durable,
        "auto_delete": queue.auto_delete, "arguments": arguments_to_json(&queue.arguments),
    })
}

fn describe(call: &Call, listed: &ListedAmqpQueue) -> Value {
    let queue = listed.queue.clone().unwrap_or_default();
    let mut row = definition(call, &queue);
    row["exclusive"] = json!(queue.exclusive);
    row["type"] = json!(queue.arguments.get("x-queue-type").and_then(|kind| kind.as_text()).unwrap_or("classic"));
    if let Some(node) = leader(&call.session, listed, 0) {
        row["node"] = node_name(node).into();
    }
    if row["type"] == "quorum" {
        row["leader"] = json!(row.get("node"));
        row["members"] = json!(members(call, listed));
    }
    row["topic"] = json!(listed.topic);
    row["effective_policy_definition"] = arguments_to_json(&listed.policy_definition).into();
    for (field, name) in [("policy", &listed.policy), ("operator_policy", &listed.operator_policy)] {
        row[field] = json!((!name.is_empty()).then_some(name));
    }
    row
}

/// The nodes with a replica.
fn members(call: &Call, listed: &ListedAmqpQueue) -> Option<BTreeSet<String>> {
    let view = call.session.api.view().ok()?;
    let replicas = view.topic(TopicId(listed.topic_id))?.partitions.iter().flat_map(|placed| placed.replicas.iter());
    Some(replicas.map(|replica| node_name(replica.node.0)).collect())
}

async fn list_queues(call: &Call, namespace: Option<String>) -> Result<Response> {
    let queues = call.session.amqp().queues(namespace.as_deref()).await?;
    let mut listing = Listing::filter(call, queues.iter().map(|queue| describe(call, queue)).collect())?;
    // Leaders outside the page are asked only if the order may depend on them.
    let is_by_name = matches!(call.parameter("sort"), None | Some("name" | "vhost"));
    if is_by_name {
        listing.select_page()?;
    }
    add_statistics(call, &mut listing.rows, queues, false).await?;
    if !is_by_name {
        listing.select_page()?;
    }
    listing.respond()
}

async fn add_statistics(
    call: &Call,
    rows: &mut [Value],
    mut queues: Vec<ListedAmqpQueue>,
    is_single: bool,
) -> Result<()> {
    if call.flag("disable_stats")? && !call.flag("enable_queue_totals")? {
        return Ok(());
    }
    let selected: BTreeSet<&str> = rows.iter().filter_map(|row| row["topic"].as_str()).collect();
    queues.retain(|queue| selected.contains(queue.topic.as_str()));
    let (counts, rates) =
        tokio::join!(Counts::of_all(&call.session, &queues, is_single), rates(&call.session, &queues));
    // Autoscalers request one queue or a page, and would read a missing field as 0.
    let must_be_complete = is_single || (call.parameter("page").is_some() && !call.flag("partial")?);
    let by_topic: BTreeMap<&str, &ListedAmqpQueue> = queues.iter().map(|queue| (queue.topic.as_str(), queue)).collect();
    for row in rows {
        let Some(queue) = row["topic"].as_str().and_then(|topic| by_topic.get(topic).copied()) else { continue };
        let (counts, rate) = (counts.get(&queue.topic_id), rates.get(&queue.topic_id));
        if must_be_complete && (counts.is_none() || rate.is_none()) {
            return Err(unavailable(call, queue));
        }
        row["state"] = json!(if counts.is_some() { "running" } else { state_without_counts(call, queue)? });
        let Some(counts) = counts else { continue };
        counts.write_messages(row);
        row["consumers"] = json!(counts.consumers);
        if let Some(Some(rate)) = rate {
            row["message_stats"] = message_stats(rate.published_records, rate.delivered_records);
        }
        counts.write_totals(&mut row["message_stats"]);
        if is_single {
            row["consumer_details"] = consumers(call, queue, counts).into();
        }
    }
    Ok(())
}

/// A leader that is merely slow to report its counts is still running. One that this node does not know may be too,
/// unless the cluster has declared so many nodes down that the partition has no majority.
fn state_without_counts(call: &Call, queue: &ListedAmqpQueue) -> Result<&'static str> {
    let view = call.session.api.view()?;
    let lacks_majority = |partition: &u32| {
        let assignment = view.assignment(PartitionId { topic: TopicId(queue.topic_id), partition: *partition });
        assignment.is_some_and(|assignment| view.lacks_majority(assignment))
    };
    let leaderless: Vec<u32> =
        (0..queue.partitions).filter(|partition| leader(&call.session, queue, *partition).is_none()).collect();
    Ok(match leaderless[..] {
        [] => "running",
        _ if leaderless.iter().any(lacks_majority) => "down",
        _ => "unknown",
    })
}

pub(super) fn readable_name(call: &Call, listed: &ListedAmqpQueue) -> String {
    let queue = listed.queue.clone().unwrap_or_default();
    format!("queue '{}' in vhost '{}'", queue.name, call.vhost(&queue.namespace))
}

fn unavailable(call: &Call, queue: &ListedAmqpQueue) -> ApiError {
    let name = readable_name(call, queue);
    ApiError::http(503, format!("the statistics of {name} are unknown because a node did not report them; retry"))
}

async fn list_consumers(call: &Call, namespace: Option<String>) -> Result<Response> {
    let queues = call.session.amqp().queues(namespace.as_deref()).await?;
    let counts = Counts::of_all(&call.session, &queues, true).await;
    let (view, mut rows) = (call.session.api.view()?, Vec::new());
    let allows_partial = call.flag("partial")?;
    let mut is_partial = false;
    for queue in &queues {
        match counts.get(&queue.topic_id) {
            Some(counts) => rows.extend(consumers(call, queue, counts)),
            None if view.topic(TopicId(queue.topic_id)).is_none() => {}
            None if allows_partial => is_partial = true,
            None => return Err(unavailable(call, queue)),
        }
    }
    list_partial(call, rows, is_partial)
}

/// Without native workers, which have neither a tag nor a channel.
fn consumers(call: &Call, listed: &ListedAmqpQueue, counts: &Counts) -> Vec<Value> {
    let describe = |consumer: &proto::ListedConsumer| {
        let (queue, details) = (listed.queue.as_ref()?, consumer.details.as_ref()?);
        let (peer, node) = (details.address.parse::<SocketAddr>().ok(), node_name(details.node_id));
        let connection = super::connections::connection_name(&details.address, details.node_id);
        let status = match queue.arguments.get("x-single-active-consumer").and_then(|value| value.as_flag()) {
            _ if consumer.is_standby => "waiting",
            Some(true) => "single_active",
            _ => "up",
        };
        let arguments = if consumer.priority == 0 { json!({}) } else { json!({ "x-priority": consumer.priority }) };
        let channel = json!({
            "name": format!("{connection} ({})", details.channel), "connection_name": connection, "node": node,
            "number": details.channel, "user": details.user, "peer_host": peer.map(|peer| peer.ip().to_string()),
            "peer_port": peer.map(|peer| peer.port()),
        });
        Some(json!({
            "consumer_tag": details.tag, "queue": { "name": queue.name, "vhost": call.vhost(&queue.namespace) },
            "ack_required": !details.no_ack, "exclusive": details.is_exclusive, "prefetch_count": details.prefetch,
            "active": !consumer.is_standby, "activity_status": status, "consumer_timeout": details.ack_timeout_ms,
            "arguments": arguments, "channel_details": channel,
        }))
    };
    counts.listed_consumers.iter().filter_map(describe).collect()
}

async fn delete(call: &Call, vhost: &str, name: &str) -> Result<Response> {
    let (if_empty, if_unused) = (call.flag("if-empty")?, call.flag("if-unused")?);
    let queue = usable(call, vhost, name).await?;
    let mut deletion =
        ChangeAmqp { topic_id: queue.topic_id, ..Change::DeleteQueue(queue.queue.clone().unwrap_or_default()).into() };
    let changed = || ApiError::http(503, "the queue changed while it was being checked; retry");
    // A seal makes the check atomic but delays publishers, so only a queue that seems empty gets one.
    for (is_needed, seals) in [(if_empty || if_unused, false), (if_empty, true)] {
        if !is_needed {
            break;
        }
        let counts = Counts::of(&call.session, &queue, DescribeWork { seals, ..Default::default() }).await?;
        if if_empty && counts.ready + counts.waiting + counts.dead > 0 {
            return Err(refusal(vhost, name, "not empty"));
        }
        if if_unused && counts.consumers > 0 {
            return Err(refusal(vhost, name, "in use"));
        }
        if seals {
            // A partition that was added since the lookup has no seal.
            let view = call.session.api.view()?;
            let topic =
                view.topic(TopicId(queue.topic_id)).filter(|topic| topic.partitions.len() == queue.partitions as usize);
            deletion.if_version = counts.sealed_version.min(topic.ok_or_else(changed)?.version);
        }
    }
    match call.session.change::<_, proto::ChangeAmqpOk>(deletion).await {
        Err(error) if error.is(ErrorKind::VersionMismatch) => Err(changed()),
        outcome => outcome.map(|_| no_content()),
    }
}
