//! Virtual hosts. A namespace is one while it is registered or has any definition.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use lockgate_catalog::amqp::{DECLARATIONS, DEFAULT_QUEUE_TYPE};
use lockgate_catalog::features::VHOST_METADATA;
use lockgate_client::{Client, ClientError};
use lockgate_wire::ErrorKind;
use lockgate_wire::name::{DEFAULT_PART, shown};
use lockgate_wire::proto::{self, AmqpListing, PrincipalKind};
use serde_json::{Value, json};

use super::call::{Call, no_content, not_found, stored, unknown_route};
use super::listing::{list, single};
use super::statistics::Counts;
use super::vhost_metadata::Metadata;
use super::{accounts, fields};
use crate::error::{ApiError, Result};

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    let mut found = visible(call).await?;
    let named = path.first().map(|vhost| call.namespace(vhost)).transpose()?;
    found.retain(|namespace| named.as_ref().is_none_or(|named| named == namespace));
    match (method, path, named.as_deref()) {
        ("GET", [], _) => list(call, describe(call, &found, None).await?),
        ("GET", [_], named) => single(call, describe(call, &found, named).await?.pop().ok_or_else(not_found)?),
        ("GET", [_, "topic-permissions"], _) if !found.is_empty() => list(call, Vec::new()),
        ("PUT", [_], Some(namespace)) => {
            for field in ["tracing", "protected_from_deletion"] {
                if fields::flag(&call.body, field, false)? {
                    return Err(ApiError::invalid(format!("`{field}` is not supported; leave it out")));
                }
            }
            let (kind, amqp) = (default_queue_type(&call.body), call.session.amqp());
            if let Some(policy) = default_policy(namespace, kind) {
                amqp.set_policy(policy).await?;
            } else if kind == "classic" && definition(call, namespace)?["default_queue_type"] != kind {
                amqp.delete_policy(namespace, DEFAULT_QUEUE_TYPE, true).await?;
            }
            let metadata = Metadata::parse(&call.body);
            let view = call.session.api.view()?;
            if metadata != Metadata::stored(&view.amqp.policies, namespace) {
                match metadata.store(&call.session, namespace).await {
                    // Until the upgrade is finalized, it is ignored as by the earlier release, whose controller calls it invalid.
                    Err(ClientError::Refused(error))
                        if error.kind == ErrorKind::NotSupported
                            || (view.nodes.len() > 1 && !view.has_features(VHOST_METADATA)) => {}
                    outcome => outcome?,
                }
            }
            register(&call.session, namespace).await?;
            Ok(stored(!found.is_empty()))
        }
        ("DELETE", [_], Some(namespace)) => delete(call, namespace, !found.is_empty()).await,
        _ => Err(unknown_route(method)),
    }
}

/// The full names of the namespaces that the caller can see.
pub(super) async fn visible(call: &Call) -> Result<BTreeSet<String>> {
    let (client, own) = (&call.session, call.tenant());
    let mut all = BTreeSet::from([format!("{own}/{DEFAULT_PART}")]);
    for tenant in client.tenants().list().await? {
        all.extend(tenant.namespaces.iter().map(|namespace| format!("{}/{}", tenant.name, namespace.name)));
    }
    all.extend(client.amqp().exchanges(None).await?.into_iter().map(|exchange| exchange.namespace));
    all.extend(client.amqp().policies(None).await?.into_iter().map(|policy| policy.namespace));
    all.extend(accounts::patterns(&call.identity.grants).into_keys().map(str::to_owned));
    Ok(all)
}

/// The namespace of a virtual host that exists, and that the caller may use.
pub(super) async fn existing(call: &Call, vhost: &str) -> Result<String> {
    let namespace = call.accessible(vhost)?;
    let first = proto::ListAmqp {
        listing: AmqpListing::Queues as i32,
        namespace: namespace.clone(),
        limit: 1,
        ..Default::default()
    };
    let page: proto::ListAmqpOk = call.session.read(first).await?;
    let exists = !page.queues.is_empty() || visible(call).await?.contains(&namespace);
    if exists { Ok(namespace) } else { Err(not_found()) }
}

/// Registers a namespace, and its tenant if necessary.
pub(super) async fn register(client: &Client, namespace: &str) -> std::result::Result<(), ClientError> {
    let (tenant, name) = namespace.split_once('/').unwrap_or_default();
    let tenants = client.tenants();
    let mut outcome = tenants.create_namespace(tenant, name).await;
    if fails_with(&outcome, ErrorKind::PrincipalNotFound) {
        outcome = tenants.create(tenant, "").await;
        if outcome.is_ok() || fails_with(&outcome, ErrorKind::PrincipalExists) {
            outcome = tenants.create_namespace(tenant, name).await;
        }
    }
    if fails_with(&outcome, ErrorKind::PrincipalExists) { Ok(()) } else { outcome }
}

pub(super) fn fails_with(outcome: &std::result::Result<(), ClientError>, kind: ErrorKind) -> bool {
    matches!(outcome, Err(ClientError::Refused(error) | ClientError::NotFound(error)) if error.kind == kind)
}

pub(super) fn default_queue_type(vhost: &Value) -> &str {
    vhost["metadata"]["default_queue_type"].as_str().or(vhost["default_queue_type"].as_str()).unwrap_or_default()
}

/// The policy that stores a virtual host's default queue type, unless that is classic.
pub(super) fn default_policy(namespace: &str, kind: &str) -> Option<proto::AmqpPolicy> {
    (!matches!(kind, "" | "undefined" | "classic")).then(|| proto::AmqpPolicy {
        namespace: namespace.into(),
        name: DEFAULT_QUEUE_TYPE.into(),
        is_operator: true,
        apply_to: DECLARATIONS.into(),
        definition: [(DEFAULT_QUEUE_TYPE.into(), kind.into())].into(),
        ..Default::default()
    })
}

pub(super) fn definition(call: &Call, namespace: &str) -> Result<Value> {
    let view = call.session.api.view()?;
    let kind = view.amqp.policies.default_queue_type(namespace, "").unwrap_or("classic");
    let mut metadata = Metadata::stored(&view.amqp.policies, namespace).to_json();
    metadata["default_queue_type"] = json!(kind);
    let mut row = metadata.clone();
    row["name"] = json!(call.vhost(namespace));
    row["metadata"] = metadata;
    Ok(row)
}

async fn describe(call: &Call, namespaces: &BTreeSet<String>, only: Option<&str>) -> Result<Vec<Value>> {
    let queues = call.session.amqp().queues(only).await?;
    let counts = Counts::of_all(&call.session, &queues, false).await;
    let mut parts: BTreeMap<&str, Vec<Option<&Counts>>> = BTreeMap::new();
    for listed in &queues {
        let Some(queue) = &listed.queue else { continue };
        parts.entry(&queue.namespace).or_default().push(counts.get(&listed.topic_id));
    }
    let mut rows = Vec::new();
    for namespace in namespaces {
        let mut row = definition(call, namespace)?;
        row["tracing"] = json!(false);
        if let Some(total) = parts.remove(namespace.as_str()).and_then(|parts| Counts::total(parts.into_iter())) {
            total.write_messages(&mut row);
        }
        rows.push(row);
    }
    Ok(rows)
}

/// It takes many changes, so whatever would stop it halfway is checked first.
async fn delete(call: &Call, namespace: &str, exists: bool) -> Result<Response> {
    let (tenant, name) = namespace.split_once('/').unwrap_or_default();
    if !call.has_grant("manage:cluster:*") && !call.has_grant(&format!("manage:tenant:{tenant}")) {
        return Err(ApiError::new(
            ErrorKind::Forbidden,
            format!("deleting a virtual host needs manage:tenant:{tenant}"),
        ));
    }
    if !exists {
        return Err(not_found());
    }
    call.accessible(namespace)?;
    let amqp = call.session.amqp();
    let queues = amqp.queues(Some(namespace)).await?;
    check_only_queues(call, namespace, &queues)?;
    for listed in queues {
        amqp.delete_queue(namespace, &listed.queue.unwrap_or_default().name).await?;
    }
    for binding in amqp.bindings(Some(namespace)).await? {
        amqp.unbind(binding).await?;
    }
    for exchange in amqp.exchanges(Some(namespace)).await? {
        amqp.delete_exchange(namespace, &exchange.name).await?;
    }
    for policy in amqp.policies(Some(namespace)).await? {
        amqp.delete_policy(namespace, &policy.name, policy.is_operator).await?;
    }
    for user in call.session.access().list(PrincipalKind::User).await? {
        let held = accounts::held_permissions(&user.grants, namespace);
        if !held.is_empty() {
            accounts::provision(&call.session, &user.name, held, Vec::new(), None).await?;
        }
    }
    let outcome = call.session.tenants().delete_namespace(tenant, name).await;
    if !fails_with(&outcome, ErrorKind::PrincipalNotFound) {
        outcome?;
    }
    Ok(no_content())
}

/// RabbitMQ's tools cannot see streams and caches, so they must not delete them.
fn check_only_queues(call: &Call, namespace: &str, queues: &[proto::ListedAmqpQueue]) -> Result<()> {
    let deletable: BTreeSet<u64> =
        queues.iter().filter(|queue| queue.owner_node == 0).map(|queue| queue.topic_id).collect();
    let (view, prefix) = (call.session.api.view()?, format!("{namespace}/"));
    let mut topics = view.topics_after(&prefix).take_while(|topic| topic.name.starts_with(&prefix));
    match topics.find(|topic| !topic.is_system() && !deletable.contains(&topic.id.0)) {
        Some(topic) => Err(ApiError::invalid(format!(
            "vhost '{}' has a stream, a cache, or an exclusive or inaccessible queue: {}; delete that first",
            shown(call.vhost(namespace)),
            shown(topic.amqp_name())
        ))),
        None => Ok(()),
    }
}
