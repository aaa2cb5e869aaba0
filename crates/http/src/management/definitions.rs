//! Exporting and importing all definitions, and the kinds of definitions that do not exist here.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use lockgate_wire::proto::PrincipalKind;
use serde_json::{Value, json};

use super::call::{Call, no_content, not_found, ok, unknown_route};
use super::import::{Export, LIMITS_REFUSAL, PARAMETERS_REFUSAL, Target};
use super::listing::list;
use super::{bindings, cluster, exchanges, policies, queues, users, vhosts};
use crate::error::{ApiError, Result};

/// The failures that an error's reason names. Most clients show nothing else.
const NAMED_FAILURES: usize = 10;

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    match (method, path) {
        ("GET", ["definitions"]) => export_all(call).await.map(ok),
        ("GET", ["definitions", vhost]) => {
            let namespace = vhosts::existing(call, vhost).await?;
            let mut root = export(call, Some(&namespace)).await?;
            root["metadata"] = vhosts::definition(call, &namespace)?["metadata"].take();
            remove_vhosts(&mut root);
            Ok(ok(root))
        }
        ("POST", ["definitions"]) => import(call, call.body.clone(), "/").await,
        ("POST", ["definitions", vhost]) => {
            let sections = ["limits", "parameters", "policies", "exchanges", "queues", "bindings"];
            let mut root: Value = sections.into_iter().map(|name| (name, call.body[name].clone())).collect();
            remove_vhosts(&mut root);
            import(call, root, vhost).await
        }
        ("GET", ["parameters"]) => {
            let all = policies::listed(call, None).await?;
            list(call, all.iter().filter(|one| one.is_operator).map(|one| policies::parameter(call, one)).collect())
        }
        // Terraform reads and clears the limits of every virtual host.
        ("GET", ["vhost-limits" | "topic-permissions"] | ["vhost-limits", _]) => list(call, Vec::new()),
        ("DELETE", ["vhost-limits", _, _]) => Ok(no_content()),
        ("GET" | "DELETE", ["topic-permissions", ..]) => Err(not_found()),
        ("PUT", ["vhost-limits", ..]) => Err(ApiError::invalid(LIMITS_REFUSAL)),
        ("PUT", ["parameters", ..]) => Err(ApiError::invalid(PARAMETERS_REFUSAL)),
        ("PUT", ["topic-permissions", ..]) => {
            Err(ApiError::invalid("topic permissions are not supported; use separate exchanges"))
        }
        _ => Err(unknown_route(method)),
    }
}

/// The definitions of a single virtual host do not name it.
fn remove_vhosts(root: &mut Value) {
    let sections = root.as_object_mut().into_iter().flat_map(|root| root.values_mut()).filter_map(Value::as_array_mut);
    for entry in sections.flatten().filter_map(Value::as_object_mut) {
        entry.remove("vhost");
    }
}

async fn export_all(call: &Call) -> Result<Value> {
    let all_users = call.session.access().list(PrincipalKind::User).await?;
    let namespaces = vhosts::visible(call).await?;
    let mut root = export(call, None).await?;
    root["vhosts"] = namespaces.iter().map(|namespace| vhosts::definition(call, namespace)).collect::<Result<_>>()?;
    root["users"] = all_users.iter().map(|user| users::definition(call, user)).collect();
    root["permissions"] = users::permissions(call, &all_users, None).into();
    root["topic_permissions"] = json!([]);
    root["global_parameters"] = json!([]);
    Ok(root)
}

/// Without exclusive queues and their bindings.
async fn export(call: &Call, namespace: Option<&str>) -> Result<Value> {
    let amqp = call.session.amqp();
    let (all_policies, all_exchanges) = (policies::listed(call, namespace).await?, amqp.exchanges(namespace).await?);
    let (listed, mut all_bindings) = (amqp.queues(namespace).await?, amqp.bindings(namespace).await?);
    let lasting: Vec<_> = listed.into_iter().filter_map(|one| one.queue).filter(|queue| !queue.exclusive).collect();
    let names: BTreeSet<_> = lasting.iter().map(|queue| (&queue.namespace, &queue.name)).collect();
    all_bindings.retain(|one| one.to_exchange || names.contains(&(&one.namespace, &one.destination)));
    let (operator, ordinary): (Vec<_>, Vec<_>) = all_policies.into_iter().partition(|policy| policy.is_operator);
    let mut root = cluster::versions(call);
    root["rabbit_version"] = root["rabbitmq_version"].clone();
    root["parameters"] = operator.iter().map(|one| policies::parameter(call, one)).collect();
    root["policies"] = ordinary.iter().map(|one| policies::definition(call, one)).collect();
    root["exchanges"] = all_exchanges.iter().map(|one| exchanges::definition(call, one)).collect();
    root["queues"] = lasting.iter().map(|one| queues::definition(call, one)).collect();
    root["bindings"] = all_bindings.iter().map(|one| bindings::definition(call, one)).collect();
    Ok(root)
}

async fn import(call: &Call, root: Value, vhost: &str) -> Result<Response> {
    let export = Export::new(root).map_err(ApiError::invalid)?;
    let target = Target { tenant: call.tenant(), vhost, skips_users: false, is_strict: true, suspends: false };
    let report = Box::pin(export.import(&call.session, target)).await?;
    if report.failed.is_empty() {
        return Ok(if report.is_complete() { no_content() } else { ok(json!(report)) });
    }
    let named: Vec<_> =
        report.failed.iter().take(NAMED_FAILURES).map(|one| format!("{}: {}", one.what, one.reason)).collect();
    let mut body = json!(report);
    body["error"] = json!("bad_request");
    body["reason"] =
        format!("imported all but {} of the definitions:\n{}", report.failed.len(), named.join("\n")).into();
    Ok((StatusCode::BAD_REQUEST, Json(body)).into_response())
}
