//! Publishing to an AMQP exchange, and previewing a route.

use std::collections::BTreeMap;

use axum::Json;
use bytes::Bytes;
use lockgate_amqp::text::{Draft, Object};
use serde_json::Value;
use utoipa_axum::routes;

use super::record::decode;
use super::{NamespacePath, PAGE, Routes, vhost};
use crate::error::Result;
use crate::exchange_publish::{self, AmqpDestination};
use crate::extract::{Body, Path};
use crate::session::Session;

/// Free-form properties take many times their size once they are parsed.
const MAX_BODY_BYTES: usize = 1 << 20;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish_to_exchange)).routes(routes!(preview_amqp_route))
}

body! {
    NewAmqpMessage {
        /// Empty for the default exchange.
        exchange: String,
        #[serde(default)]
        routing_key: String,
        /// Named as in RabbitMQ's management API, such as `content_type` and `headers`.
        #[serde(default)]
        properties: BTreeMap<String, Value>,
        value: Option<String>,
        value_base64: Option<String>,
    }
}
response! {
    AmqpPublished {
        /// If false, no queue matched, and the message was dropped.
        routed: bool,
    }
}
response! {
    AmqpRoute {
        /// At most 1000.
        items: Vec<AmqpDestination>,
        /// Includes those beyond that limit.
        total: usize,
    }
}

/// Publish a message to an AMQP exchange
///
/// The response follows a quorum's acknowledgement in every queue. An error has `applied` if some queues have stored
/// the message.
#[utoipa::path(post, path = in_namespace!("/amqp/publish"), params(NamespacePath), request_body = NewAmqpMessage,
    responses((status = 200, description = "Every matching queue has it.", body = AmqpPublished)))]
async fn publish_to_exchange(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(new, memory): Body<NewAmqpMessage, MAX_BODY_BYTES>,
) -> Result<Json<AmqpPublished>> {
    let properties: Object = new.properties.into_iter().collect();
    let body = decode("the value", new.value, new.value_base64)?.unwrap_or_default();
    let draft = Draft { exchange: &new.exchange, routing_key: &new.routing_key, properties: &properties, body };
    let routed = exchange_publish::publish(&session, &vhost(&path.tenant, &path.namespace)?, draft, &memory).await?;
    Ok(Json(AmqpPublished { routed }))
}

/// List the queues that a message would reach, without publishing it
#[utoipa::path(post, path = in_namespace!("/amqp/route"), params(NamespacePath), request_body = NewAmqpMessage,
    responses((status = 200, description = "Those that the caller can see, by name.", body = AmqpRoute)))]
async fn preview_amqp_route(
    session: Session,
    Path(path): Path<NamespacePath>,
    Body(new, _memory): Body<NewAmqpMessage, MAX_BODY_BYTES>,
) -> Result<Json<AmqpRoute>> {
    let properties: Object = new.properties.into_iter().collect();
    let draft =
        Draft { exchange: &new.exchange, routing_key: &new.routing_key, properties: &properties, body: Bytes::new() };
    let mut items = exchange_publish::preview(&session, &vhost(&path.tenant, &path.namespace)?, draft).await?;
    let total = items.len();
    items.sort_unstable_by(|one, other| one.queue.cmp(&other.queue));
    items.truncate(PAGE as usize);
    Ok(Json(AmqpRoute { items, total }))
}
