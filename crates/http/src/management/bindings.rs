//! Bindings, including each queue's implicit one to the default exchange.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lockgate_amqp::text::arguments_to_json;
use lockgate_wire::proto::AmqpBinding;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::call::{Call, no_content, not_found, unknown_route};
use super::exchanges::name_in_path;
use super::listing::{list, single};
use super::{fields, vhosts};
use crate::error::Result;

const ESCAPED_IN_KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED_IN_KEY.remove(b'~');
const DIGEST_BYTES: usize = 9;

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    if let ["bindings", vhost, "e", source, kind @ ("q" | "e"), destination, rest @ ..] = path {
        let ends = AmqpBinding {
            namespace: call.accessible(vhost)?,
            source: name_in_path(source).to_owned(),
            destination: (*destination).to_owned(),
            to_exchange: *kind == "e",
            ..Default::default()
        };
        return between(call, method, ends, rest).await;
    }
    let namespace = match (method, path) {
        ("GET", [_]) => None,
        ("GET", [_, vhost, ..]) => Some(vhosts::existing(call, vhost).await?),
        _ => return Err(unknown_route(method)),
    };
    let mut bindings = all(call, namespace.as_deref()).await?;
    match path {
        ["bindings"] | ["bindings", _] => {}
        ["queues", _, name, "bindings"] => bindings.retain(|one| !one.to_exchange && one.destination == *name),
        ["exchanges", _, name, "bindings", "source"] => bindings.retain(|one| one.source == name_in_path(name)),
        ["exchanges", _, name, "bindings", "destination"] => {
            bindings.retain(|one| one.to_exchange && one.destination == *name)
        }
        _ => return Err(unknown_route(method)),
    }
    list(call, bindings.iter().map(|binding| describe(call, binding)).collect())
}

async fn between(call: &Call, method: &str, ends: AmqpBinding, path: &[&str]) -> Result<Response> {
    if method == "POST" && path.is_empty() {
        let routing_key = fields::text(&call.body, "routing_key", Some(""))?.to_owned();
        let binding = AmqpBinding { routing_key, arguments: fields::arguments(&call.body)?, ..ends };
        let location = [&binding.destination, &properties_key(&binding)]
            .map(|part| utf8_percent_encode(part, ESCAPED_IN_PATH).to_string())
            .join("/");
        call.session.amqp().bind(binding).await?;
        return Ok((StatusCode::CREATED, [(header::LOCATION, location)]).into_response());
    }
    let mut bindings = all(call, Some(&ends.namespace)).await?;
    bindings.retain(|one| {
        (&one.source, &one.destination, one.to_exchange) == (&ends.source, &ends.destination, ends.to_exchange)
            && path.first().is_none_or(|key| properties_key(one) == *key)
    });
    match (method, path) {
        ("GET", []) => list(call, bindings.iter().map(|binding| describe(call, binding)).collect()),
        ("GET", [_]) => single(call, describe(call, bindings.first().ok_or_else(not_found)?)),
        ("DELETE", [_]) => {
            call.session.amqp().unbind(bindings.pop().ok_or_else(not_found)?).await?;
            Ok(no_content())
        }
        _ => Err(unknown_route(method)),
    }
}

async fn all(call: &Call, namespace: Option<&str>) -> Result<Vec<AmqpBinding>> {
    let amqp = call.session.amqp();
    let (queues, explicit) = (amqp.queues(namespace).await?, amqp.bindings(namespace).await?);
    let implicit = queues.into_iter().filter_map(|listed| listed.queue).map(|queue| AmqpBinding {
        namespace: queue.namespace,
        routing_key: queue.name.clone(),
        destination: queue.name,
        ..Default::default()
    });
    Ok(implicit.chain(explicit).collect())
}

pub(super) fn definition(call: &Call, binding: &AmqpBinding) -> Value {
    let kind = if binding.to_exchange { "exchange" } else { "queue" };
    json!({
        "vhost": call.vhost(&binding.namespace), "source": binding.source, "destination": binding.destination,
        "destination_type": kind, "routing_key": binding.routing_key, "arguments": arguments_to_json(&binding.arguments),
    })
}

fn describe(call: &Call, binding: &AmqpBinding) -> Value {
    let mut row = definition(call, binding);
    row["properties_key"] = properties_key(binding).into();
    row
}

/// Identifies a binding among those with the same ends. Terraform stores it, so it must never change. Only the digest of
/// the arguments differs from RabbitMQ's.
fn properties_key(binding: &AmqpBinding) -> String {
    let key = utf8_percent_encode(&binding.routing_key, ESCAPED_IN_KEY).to_string().replace("%20", "+");
    if binding.arguments.is_empty() {
        return if key.is_empty() { "~".to_owned() } else { key };
    }
    let hash = digest(&SHA256, Value::Object(arguments_to_json(&binding.arguments)).to_string().as_bytes());
    format!("{key}~{}", URL_SAFE_NO_PAD.encode(&hash.as_ref()[..DIGEST_BYTES]))
}
