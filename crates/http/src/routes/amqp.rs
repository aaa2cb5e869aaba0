//! AMQP's exchanges, bindings and queues.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use lockgate_amqp::codec::Table;
use lockgate_amqp::text::{arguments_from_json, arguments_from_table, arguments_to_json, arguments_to_table};
use lockgate_wire::amqp::{Arguments, NOT_FOUND, vhost_of};
use lockgate_wire::name::shown;
use lockgate_wire::proto::amqp_value::Value as Argument;
use lockgate_wire::proto::{self, AmqpListing};
use serde_json::Value;
use utoipa_axum::routes;

use super::{NamespacePath, Page, Routes, vhost};
use crate::error::{ApiError, Result, malformed};
use crate::extract::{Body, Path, Query};
use crate::json::{all, node_id, text};
use crate::management::statistics::Counts;
use crate::session::Session;

/// Many JSON parsers round an integer above this.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_amqp_exchanges))
        .routes(routes!(list_amqp_bindings))
        .routes(routes!(list_amqp_queues))
        .routes(routes!(declare_amqp_exchange))
        .routes(routes!(delete_amqp_exchange))
        .routes(routes!(declare_amqp_queue))
        .routes(routes!(get_amqp_queue, delete_amqp_queue))
        .routes(routes!(bind_amqp))
        .routes(routes!(unbind_amqp))
}

parameters! { DefinitionPath in Path { tenant: String, namespace: String, name: String, } }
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
        /// `direct`, `fanout`, `topic`, `headers`, `x-delayed-message` or `x-consistent-hash`.
        kind: String,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        /// The name of the policy that applies to it.
        #[serde(skip_serializing_if = "Option::is_none")]
        policy: Option<String> = None,
        arguments: BTreeMap<String, Value> = to_json(&one.arguments),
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
        /// The arguments as an AMQP field table, if JSON may not keep their exact values.
        #[serde(skip_serializing_if = "Option::is_none")]
        arguments_base64: Option<String> = exact_arguments(&one.arguments),
        arguments: BTreeMap<String, Value> = to_json(&one.arguments),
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
        /// The name of the policy that applies to it.
        policy: Option<String>,
        operator_policy: Option<String>,
        /// The keys of both, combined.
        policy_definition: BTreeMap<String, Value>,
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
    let view = session.api.view()?;
    let mut items: Vec<AmqpExchange> = all(listed.exchanges);
    for one in &mut items {
        one.policy = view.amqp.policies.of_exchange(&one.namespace, &one.name).map(|policy| policy.name.clone());
    }
    Ok(Json(AmqpExchanges { items, next }))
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

/// Describe a queue as AMQP clients know it
#[utoipa::path(get, path = in_namespace!("/amqp/queues/{name}"), params(DefinitionPath),
    responses((status = 200, description = "The queue.", body = AmqpQueue)))]
async fn get_amqp_queue(session: Session, Path(path): Path<DefinitionPath>) -> Result<Json<AmqpQueue>> {
    let namespace = vhost(&path.tenant, &path.namespace)?;
    let missing = format!("no queue '{}' in vhost '{}'", shown(&path.name), vhost_of(&namespace));
    let request =
        proto::ListAmqp { listing: AmqpListing::Queues as i32, namespace, name: path.name, ..Default::default() };
    let listed: proto::ListAmqpOk = session.read(request).await?;
    with_counts(&session, listed.queues).await.pop().map(Json).ok_or_else(|| ApiError::new(NOT_FOUND, missing))
}

body! {
    NewAmqpExchange {
        name: String,
        /// `direct`, `fanout`, `topic`, `headers`, `x-delayed-message` or `x-consistent-hash`.
        kind: String,
        /// Default: true.
        durable: Option<bool>,
        #[serde(default)]
        auto_delete: bool,
        #[serde(default)]
        internal: bool,
        #[serde(default)]
        arguments: BTreeMap<String, Value>,
    }
}

/// Create an AMQP exchange unless an equivalent one exists
#[utoipa::path(post, path = in_namespace!("/amqp/exchanges"), params(NamespacePath), request_body = NewAmqpExchange,
    responses((status = 204, description = "It exists.")))]
async fn declare_amqp_exchange(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(new, _): Body<NewAmqpExchange>,
) -> Result<StatusCode> {
    let exchange = proto::AmqpExchange {
        namespace: vhost(&path.tenant, &path.namespace)?,
        name: new.name,
        kind: new.kind,
        durable: new.durable.unwrap_or(true),
        auto_delete: new.auto_delete,
        internal: new.internal,
        arguments: from_json(new.arguments)?,
    };
    session.amqp().declare_exchange(exchange).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete an AMQP exchange and its bindings
#[utoipa::path(delete, path = in_namespace!("/amqp/exchanges/{name}"), params(DefinitionPath),
    responses((status = 204, description = "It does not exist now.")))]
async fn delete_amqp_exchange(session: Session, Path(path): Path<DefinitionPath>) -> Result<StatusCode> {
    session.amqp().delete_exchange(&vhost(&path.tenant, &path.namespace)?, &path.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! {
    NewAmqpQueue {
        name: String,
        /// Default: true.
        durable: Option<bool>,
        #[serde(default)]
        auto_delete: bool,
        #[serde(default)]
        arguments: BTreeMap<String, Value>,
    }
}
response! {
    DeclaredAmqpQueue {
        /// The full name of its topic.
        topic: String,
    }
}

/// Create an AMQP queue unless an equivalent one exists
#[utoipa::path(post, path = in_namespace!("/amqp/queues"), params(NamespacePath), request_body = NewAmqpQueue,
    responses((status = 200, description = "It exists.", body = DeclaredAmqpQueue)))]
async fn declare_amqp_queue(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(new, _): Body<NewAmqpQueue>,
) -> Result<Json<DeclaredAmqpQueue>> {
    let queue = proto::AmqpQueue {
        namespace: vhost(&path.tenant, &path.namespace)?,
        name: new.name,
        durable: new.durable.unwrap_or(true),
        exclusive: false,
        auto_delete: new.auto_delete,
        arguments: from_json(new.arguments)?,
    };
    Ok(Json(DeclaredAmqpQueue { topic: session.amqp().declare_queue(queue).await? }))
}

/// Delete an AMQP queue with its messages and bindings
#[utoipa::path(delete, path = in_namespace!("/amqp/queues/{name}"), params(DefinitionPath),
    responses((status = 204, description = "It does not exist now.")))]
async fn delete_amqp_queue(session: Session, Path(path): Path<DefinitionPath>) -> Result<StatusCode> {
    session.amqp().delete_queue(&vhost(&path.tenant, &path.namespace)?, &path.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

body! {
    AmqpBindingChange {
        source: String,
        destination: String,
        /// Whether the destination is an exchange instead of a queue.
        #[serde(default)]
        to_exchange: bool,
        #[serde(default)]
        routing_key: String,
        #[serde(default)]
        arguments: BTreeMap<String, Value>,
        /// As listed. It takes precedence over `arguments`.
        arguments_base64: Option<String>,
    }
}

impl AmqpBindingChange {
    fn within(self, path: &NamespacePath) -> Result<proto::AmqpBinding> {
        let Self { source, destination, to_exchange, routing_key, arguments, arguments_base64 } = self;
        let arguments = match arguments_base64 {
            Some(base64) => {
                let encoded = STANDARD.decode(base64).map_err(|error| malformed("arguments_base64", error))?;
                let table = Table::decode(encoded.into()).map_err(|error| malformed("arguments_base64", error))?;
                arguments_from_table(&table)
            }
            None => from_json(arguments)?,
        };
        let namespace = vhost(&path.tenant, &path.namespace)?;
        Ok(proto::AmqpBinding { namespace, source, destination, to_exchange, routing_key, arguments })
    }
}

/// Bind a queue or an exchange to an exchange
#[utoipa::path(post, path = in_namespace!("/amqp/bind"), params(NamespacePath), request_body = AmqpBindingChange,
    responses((status = 204, description = "Every broker routes by it.")))]
async fn bind_amqp(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(binding, _): Body<AmqpBindingChange>,
) -> Result<StatusCode> {
    session.amqp().bind(binding.within(&path)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove the binding with exactly this routing key and these arguments
#[utoipa::path(post, path = in_namespace!("/amqp/unbind"), params(NamespacePath), request_body = AmqpBindingChange,
    responses((status = 204, description = "It does not exist now.")))]
async fn unbind_amqp(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(binding, _): Body<AmqpBindingChange>,
) -> Result<StatusCode> {
    session.amqp().unbind(binding.within(&path)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A page, and the `next` for it.
pub(super) async fn read_page(
    session: &Session,
    listing: AmqpListing,
    page: AmqpPage,
) -> Result<(proto::ListAmqpOk, Option<String>)> {
    let (after, limit) = Page { after: page.after, limit: page.limit }.bounds()?;
    let after = URL_SAFE_NO_PAD.decode(after).map_err(|_| ApiError::invalid("`after` is not the `next` of a page"))?;
    let namespace = page.namespace.unwrap_or_default();
    let request =
        proto::ListAmqp { listing: listing as i32, namespace, after: after.into(), limit, name: String::new() };
    let listed: proto::ListAmqpOk = session.read(request).await?;
    let next = text(URL_SAFE_NO_PAD.encode(&listed.next));
    Ok((listed, next))
}

async fn with_counts(session: &Session, queues: Vec<proto::ListedAmqpQueue>) -> Vec<AmqpQueue> {
    let counts = Counts::of_all(session, &queues, false).await;
    let described = queues.into_iter().map(|listed| {
        let counts = counts.get(&listed.topic_id).map(|&Counts { ready, leased, waiting, consumers, .. }| {
            AmqpQueueCounts { ready, leased, waiting, consumers }
        });
        let queue = listed.queue.unwrap_or_default();
        AmqpQueue {
            namespace: queue.namespace,
            name: queue.name,
            topic: listed.topic,
            durable: queue.durable,
            exclusive: queue.exclusive,
            auto_delete: queue.auto_delete,
            arguments: to_json(&queue.arguments),
            policy: text(listed.policy),
            operator_policy: text(listed.operator_policy),
            policy_definition: to_json(&listed.policy_definition),
            owner_node: node_id(listed.owner_node),
            counts,
        }
    });
    let mut queues: Vec<AmqpQueue> = described.collect();
    queues.sort_unstable_by(|one, other| one.topic.cmp(&other.topic));
    queues
}

pub(super) fn to_json(arguments: &Arguments) -> BTreeMap<String, Value> {
    arguments_to_json(arguments).into_iter().collect()
}

pub(super) fn from_json(arguments: BTreeMap<String, Value>) -> Result<Arguments> {
    Ok(arguments_from_json(&arguments.into_iter().collect())?)
}

fn exact_arguments(arguments: &Arguments) -> Option<String> {
    let is_inexact = |argument: &proto::AmqpValue| match &argument.value {
        Some(Argument::Other(_)) => true,
        Some(Argument::Integer(number)) => number.unsigned_abs() > MAX_EXACT_INTEGER,
        _ => false,
    };
    arguments.values().any(is_inexact).then(|| STANDARD.encode(arguments_to_table(arguments).as_bytes()))
}
