//! Exchanges, including those that every virtual host has.

use std::collections::BTreeMap;

use axum::response::Response;
use lockgate_amqp::text::arguments_to_json;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpExchange, AmqpListing, ChangeAmqp};
use serde_json::{Value, json};

use super::call::{Call, no_content, not_found, stored, unknown_route};
use super::listing::{list, single};
use super::{fields, vhosts};
use crate::error::Result;
use crate::routes::activity::gather;

const PREDECLARED: [(&str, &str); 6] = [
    ("", "direct"),
    ("amq.direct", "direct"),
    ("amq.fanout", "fanout"),
    ("amq.headers", "headers"),
    ("amq.match", "headers"),
    ("amq.topic", "topic"),
];

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    match (method, path) {
        ("GET", []) => list(call, describe(call, &all(call).await?).await?),
        ("GET", [vhost]) => {
            let namespace = vhosts::existing(call, vhost).await?;
            let mut exchanges = call.session.amqp().exchanges(Some(&namespace)).await?;
            exchanges.extend(predeclared(&namespace));
            list(call, describe(call, &exchanges).await?)
        }
        ("GET", [vhost, name]) => {
            let exchange = find(call, vhost, name).await?.ok_or_else(not_found)?;
            single(call, describe(call, &[exchange]).await?.remove(0))
        }
        ("PUT", [vhost, name]) => {
            let exchange = fields::exchange(&call.body, call.namespace(vhost)?, name_in_path(name), false)?;
            let existed = find(call, vhost, name).await?.is_some();
            call.session.amqp().declare_exchange(exchange).await?;
            Ok(stored(existed))
        }
        ("DELETE", [vhost, name]) => {
            let exchange = find(call, vhost, name).await?.ok_or_else(not_found)?;
            let deletion = ChangeAmqp { if_unused: call.flag("if-unused")?, ..Change::DeleteExchange(exchange).into() };
            let _: proto::ChangeAmqpOk = call.session.change(deletion).await?;
            Ok(no_content())
        }
        _ => Err(unknown_route(method)),
    }
}

pub(super) fn name_in_path(name: &str) -> &str {
    if name == "amq.default" { "" } else { name }
}

fn predeclared(namespace: &str) -> [AmqpExchange; 6] {
    PREDECLARED.map(|(name, kind)| AmqpExchange {
        namespace: namespace.into(),
        name: name.into(),
        kind: kind.into(),
        durable: true,
        ..Default::default()
    })
}

pub(super) async fn all(call: &Call) -> Result<Vec<AmqpExchange>> {
    let mut exchanges = call.session.amqp().exchanges(None).await?;
    for namespace in vhosts::visible(call).await? {
        if call.accessible(&namespace).is_ok() {
            exchanges.extend(predeclared(&namespace));
        }
    }
    Ok(exchanges)
}

async fn find(call: &Call, vhost: &str, name: &str) -> Result<Option<AmqpExchange>> {
    let (namespace, name) = (call.accessible(vhost)?, name_in_path(name));
    let declared = call.look_up(AmqpListing::Exchanges, &namespace, name).await?.exchanges;
    Ok(declared.into_iter().chain(predeclared(&namespace)).find(|exchange| exchange.name == name))
}

pub(super) fn definition(call: &Call, exchange: &AmqpExchange) -> Value {
    json!({
        "name": exchange.name, "vhost": call.vhost(&exchange.namespace), "type": exchange.kind,
        "durable": exchange.durable, "auto_delete": exchange.auto_delete, "internal": exchange.internal,
        "arguments": arguments_to_json(&exchange.arguments),
    })
}

async fn describe(call: &Call, exchanges: &[AmqpExchange]) -> Result<Vec<Value>> {
    let gathered = gather(&call.session, proto::ReadActivity::default()).await?;
    let report = gathered.report;
    // A monitor would take a partial sum for a reset of the counter.
    let is_whole = gathered.unavailable_nodes.is_empty() && !report.is_truncated;
    let rates =
        BTreeMap::from_iter(report.exchanges.iter().map(|one| ((one.namespace.as_str(), one.name.as_str()), one)));
    let (view, mut rows) = (call.session.api.view()?, Vec::new());
    for exchange in exchanges {
        let mut row = definition(call, exchange);
        if let Some(policy) = view.amqp.policies.of_exchange(&exchange.namespace, &exchange.name) {
            row["policy"] = json!(policy.name);
        }
        if let Some(one) = rates.get(&(exchange.namespace.as_str(), exchange.name.as_str())) {
            row["message_stats"] = json!({
                "publish_in_details": { "rate": one.published },
                "publish_out_details": { "rate": one.routed },
            });
            if is_whole {
                row["message_stats"]["publish_in"] = json!(one.published_total);
                row["message_stats"]["publish_out"] = json!(one.routed_total);
            }
        }
        rows.push(row);
    }
    Ok(rows)
}
