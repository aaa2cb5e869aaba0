//! Policies and operator policies.

use axum::response::Response;
use lockgate_amqp::text::arguments_to_json;
use lockgate_catalog::amqp::{DECLARATIONS, DEFAULT_QUEUE_TYPE, METADATA_POLICY};
use lockgate_wire::proto::AmqpPolicy;
use serde_json::{Value, json};

use super::call::{Call, no_content, not_found, stored, unknown_route};
use super::listing::{list, single};
use super::{fields, vhosts};
use crate::error::Result;

pub(super) async fn route(call: &Call, method: &str, path: &[&str], is_operator: bool) -> Result<Response> {
    let amqp = call.session.amqp();
    let namespace = match path {
        [] => None,
        [vhost] => Some(vhosts::existing(call, vhost).await?),
        [vhost, ..] if is_operator && call.has_grant("manage:cluster:*") => Some(call.namespace(vhost)?),
        [vhost, ..] => Some(call.accessible(vhost)?),
    };
    let mut found = listed(call, namespace.as_deref()).await?;
    found.retain(|policy| policy.is_operator == is_operator && path.get(1).is_none_or(|name| policy.name == *name));
    match (method, path) {
        ("GET", [] | [_]) => list(call, found.iter().map(|policy| definition(call, policy)).collect()),
        ("GET", [_, _]) => single(call, definition(call, found.first().ok_or_else(not_found)?)),
        ("PUT", [vhost, name]) => {
            amqp.set_policy(fields::policy(&call.body, call.namespace(vhost)?, name, is_operator)?).await?;
            Ok(stored(!found.is_empty()))
        }
        // These store the virtual host's own properties, which this API does not show as policies.
        ("DELETE", [_, DEFAULT_QUEUE_TYPE | METADATA_POLICY]) if is_operator && found.is_empty() => Err(not_found()),
        ("DELETE", [vhost, name]) => {
            // Also if none is listed, so that a caller who may not see it is refused.
            amqp.delete_policy(&call.namespace(vhost)?, name, is_operator).await?;
            if found.is_empty() { Err(not_found()) } else { Ok(no_content()) }
        }
        _ => Err(unknown_route(method)),
    }
}

/// Without the default queue types, which RabbitMQ shows with its virtual hosts.
pub(super) async fn listed(call: &Call, namespace: Option<&str>) -> Result<Vec<AmqpPolicy>> {
    let all = call.session.amqp().policies(namespace).await?;
    Ok(all.into_iter().filter(|policy| policy.apply_to != DECLARATIONS).collect())
}

fn rule(policy: &AmqpPolicy) -> Value {
    let apply_to = if policy.apply_to.is_empty() { "all" } else { policy.apply_to.as_str() };
    json!({
        "pattern": policy.pattern, "apply-to": apply_to, "priority": policy.priority,
        "definition": arguments_to_json(&policy.definition),
    })
}

pub(super) fn definition(call: &Call, policy: &AmqpPolicy) -> Value {
    let mut row = rule(policy);
    row["vhost"] = json!(call.vhost(&policy.namespace));
    row["name"] = json!(policy.name);
    row
}

/// RabbitMQ exports an operator policy as a runtime parameter.
pub(super) fn parameter(call: &Call, policy: &AmqpPolicy) -> Value {
    let vhost = call.vhost(&policy.namespace);
    json!({ "vhost": vhost, "component": "operator_policy", "name": policy.name, "value": rule(policy) })
}
