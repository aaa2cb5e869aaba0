//! AMQP's exchanges, bindings and queues, and the one route of RabbitMQ's management API that Flower needs.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{FromRequestParts, Request, State};
use axum::http::header;
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::stream::{self, StreamExt};
use lockgate_wire::amqp::{Arguments, namespace_of};
use lockgate_wire::proto::{self, AmqpListing};
use lockgate_wire::queue::DEFAULT_GROUP;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use utoipa_axum::routes;

use super::{Page, Routes};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::extract::{Path, Query};
use crate::json::{all, node_id, text};
use crate::session::Session;

/// The queues whose leaders are asked at once.
const CONCURRENCY: usize = 32;
/// The time for the message counts of one response.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(3);
/// The `Authorization` header of `guest:guest`.
const GUEST: &str = "Basic Z3Vlc3Q6Z3Vlc3Q=";

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_amqp_exchanges))
        .routes(routes!(list_amqp_bindings))
        .routes(routes!(list_amqp_queues))
}

/// Its format is RabbitMQ's, so it is not part of the OpenAPI description.
pub(crate) fn management_router() -> Router<Api> {
    // Flower leaves out the name of the default virtual host.
    Router::new().route("/api/queues/{vhost}", get(queues_of_vhost)).route("/api/queues/", get(queues_of_default_vhost))
}

parameters! {
    AmqpPage in Query {
        /// `TENANT/NAMESPACE`. Default: all.
        namespace: Option<String>,
        /// The `next` of the previous page.
        after: Option<String>,
        /// Default: 1000.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
    }
}

response! {
    AmqpExchange from one: proto::AmqpExchange {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        name: String,
        /// `direct`, `fanout`, `topic` or `headers`.
        kind: String,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: BTreeMap<String, Value> = arguments(one.arguments),
    }
}
response! {
    AmqpBinding from one: proto::AmqpBinding {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        source: String,
        destination: String,
        /// Whether the destination is an exchange instead of a queue.
        to_exchange: bool,
        routing_key: String,
        arguments: BTreeMap<String, Value> = arguments(one.arguments),
    }
}
response! {
    AmqpQueue {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        /// The name that AMQP clients use.
        name: String,
        /// The full name of its topic.
        topic: String,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        arguments: BTreeMap<String, Value>,
        /// The node of an exclusive queue's connection.
        owner_node: Option<u32>,
        /// Null if its leader did not respond in time.
        counts: Option<AmqpQueueCounts>,
    }
}
response! {
    AmqpQueueCounts {
        ready: u64,
        /// Delivered, and not acknowledged yet.
        leased: u64,
        /// Waiting for a delay, a retry or an earlier message with the same key.
        waiting: u64,
        consumers: u32,
    }
}
response! { AmqpExchanges { items: Vec<AmqpExchange>, next: Option<String>, } }
response! { AmqpBindings { items: Vec<AmqpBinding>, next: Option<String>, } }
response! { AmqpQueues { items: Vec<AmqpQueue>, next: Option<String>, } }

/// List the declared AMQP exchanges that the caller can see
#[utoipa::path(get, path = "/v1/amqp/exchanges", params(AmqpPage),
    responses((status = 200, description = "Without the predeclared ones.", body = AmqpExchanges)))]
async fn list_amqp_exchanges(session: Session, Query(page): Query<AmqpPage>) -> Result<Json<AmqpExchanges>> {
    let (listed, next) = read_page(&session, AmqpListing::Exchanges, page).await?;
    Ok(Json(AmqpExchanges { items: all(listed.exchanges), next }))
}

/// List the AMQP bindings of which the caller can see both ends
#[utoipa::path(get, path = "/v1/amqp/bindings", params(AmqpPage),
    responses((status = 200, description = "Grouped by source.", body = AmqpBindings)))]
async fn list_amqp_bindings(session: Session, Query(page): Query<AmqpPage>) -> Result<Json<AmqpBindings>> {
    let (listed, next) = read_page(&session, AmqpListing::Bindings, page).await?;
    Ok(Json(AmqpBindings { items: all(listed.bindings), next }))
}

/// List the queues that the caller can see, as AMQP clients know them
#[utoipa::path(get, path = "/v1/amqp/queues", params(AmqpPage),
    responses((status = 200, description = "Ordered by topic.", body = AmqpQueues)))]
async fn list_amqp_queues(session: Session, Query(page): Query<AmqpPage>) -> Result<Json<AmqpQueues>> {
    let (listed, next) = read_page(&session, AmqpListing::Queues, page).await?;
    Ok(Json(AmqpQueues { items: with_counts(&session, listed.queues).await, next }))
}

async fn queues_of_default_vhost(api: State<Api>, request: Request) -> Result<Json<Value>> {
    queues_of_vhost(api, Path("/".to_owned()), request).await
}

async fn queues_of_vhost(State(api): State<Api>, Path(vhost): Path<String>, request: Request) -> Result<Json<Value>> {
    let (mut parts, _) = request.into_parts();
    // As in AMQP, guest stands for an anonymous client while no credentials exist.
    if parts.headers.get(header::AUTHORIZATION).is_some_and(|value| value == GUEST) && !api.view()?.access.is_required {
        parts.headers.remove(header::AUTHORIZATION);
    }
    let session = Session::from_request_parts(&mut parts, &api).await?;
    let namespace = namespace_of(&vhost, &session.amqp().tenant().await?)?;
    let listed = session.amqp().queues(Some(&namespace)).await?;
    let describe = |queue: AmqpQueue| {
        let mut described = json!({
            "name": queue.name, "vhost": vhost, "durable": queue.durable, "exclusive": queue.exclusive,
            "auto_delete": queue.auto_delete, "arguments": queue.arguments,
        });
        if let Some(AmqpQueueCounts { ready, leased, waiting, consumers }) = queue.counts {
            described["messages"] = json!(ready + leased + waiting);
            described["messages_ready"] = json!(ready);
            described["messages_unacknowledged"] = json!(leased);
            described["consumers"] = json!(consumers);
        }
        described
    };
    Ok(Json(with_counts(&session, listed).await.into_iter().map(describe).collect()))
}

/// A page, and the `next` for it.
async fn read_page(
    session: &Session,
    listing: AmqpListing,
    page: AmqpPage,
) -> Result<(proto::ListAmqpOk, Option<String>)> {
    let (after, limit) = Page { after: page.after, limit: page.limit }.bounds()?;
    let after = URL_SAFE_NO_PAD.decode(after).map_err(|_| ApiError::invalid("`after` is not the `next` of a page"))?;
    let namespace = page.namespace.unwrap_or_default();
    let request = proto::ListAmqp { listing: listing as i32, namespace, after: after.into(), limit };
    let listed: proto::ListAmqpOk = session.read(request).await?;
    let next = text(URL_SAFE_NO_PAD.encode(&listed.next));
    Ok((listed, next))
}

async fn with_counts(session: &Session, queues: Vec<proto::ListedAmqpQueue>) -> Vec<AmqpQueue> {
    let deadline = Instant::now() + COUNTS_TIMEOUT;
    let described = stream::iter(queues).map(|listed| async move {
        let counts = match Instant::now() < deadline {
            true => timeout_at(deadline, count(session, listed.topic_id, listed.partitions))
                .await
                .ok()
                .and_then(|counts| counts.ok()),
            false => None,
        };
        let queue = listed.queue.unwrap_or_default();
        AmqpQueue {
            namespace: queue.namespace,
            name: queue.name,
            topic: listed.topic,
            durable: queue.durable,
            exclusive: queue.exclusive,
            auto_delete: queue.auto_delete,
            arguments: arguments(queue.arguments),
            owner_node: node_id(listed.owner_node),
            counts,
        }
    });
    // Unordered, so that a queue without a leader does not hold up the others.
    let mut queues: Vec<AmqpQueue> = described.buffer_unordered(CONCURRENCY).collect().await;
    queues.sort_unstable_by(|one, other| one.topic.cmp(&other.topic));
    queues
}

async fn count(session: &Session, topic_id: u64, partitions: u32) -> Result<AmqpQueueCounts> {
    let mut counts = AmqpQueueCounts { ready: 0, leased: 0, waiting: 0, consumers: 0 };
    for partition in 0..partitions {
        let request = proto::DescribeWork { topic_id, partition, group: DEFAULT_GROUP.into(), ..Default::default() };
        let work: proto::DescribeWorkOk = session.read(request).await?;
        counts.ready += work.ready;
        counts.leased += work.leased;
        counts.waiting += work.delayed + work.blocked;
        // A consumer is a member of every partition.
        counts.consumers = counts.consumers.max(work.consumers);
    }
    Ok(counts)
}

fn arguments(arguments: Arguments) -> BTreeMap<String, Value> {
    let convert = |value: proto::AmqpValue| {
        let typed = value.as_integer().map(Value::from).or(value.as_flag().map(Value::from));
        typed.unwrap_or_else(|| json!(value.value.is_some().then(|| value.to_string())))
    };
    arguments.into_iter().map(|(name, value)| (name, convert(value))).collect()
}
