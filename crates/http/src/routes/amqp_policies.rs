//! AMQP's policies and operator policies.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::proto::{self, AmqpListing};
use serde_json::Value;
use utoipa_axum::routes;

use super::amqp::{AmqpPage, DefinitionPath, from_json, read_page, to_json};
use super::{Routes, vhost};
use crate::error::Result;
use crate::extract::{Body, Path, Query};
use crate::json::{all, text};
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_amqp_policies)).routes(routes!(put_amqp_policy, delete_amqp_policy))
}

response! {
    AmqpPolicy from one: proto::AmqpPolicy {
        /// `TENANT/NAMESPACE`.
        namespace: String,
        name: String,
        /// Whether it is an operator policy.
        operator: bool = one.is_operator,
        pattern: String,
        apply_to: String = text(one.apply_to).unwrap_or_else(|| "all".into()),
        priority: i32,
        definition: BTreeMap<String, Value> = to_json(&one.definition),
    }
}
response! { AmqpPolicies { items: Vec<AmqpPolicy>, next: Option<String>, } }
parameters! {
    PolicyKind in Query {
        /// Selects the operator policy of this name. Default: false.
        operator: Option<bool>,
    }
}
body! {
    NewAmqpPolicy {
        /// A regular expression for the names of queues and exchanges.
        pattern: String,
        /// `all` (default), `queues` (default for an operator policy), `classic_queues`, `quorum_queues` or `exchanges`.
        apply_to: Option<String>,
        /// Of the matching policies, only the one with the highest applies.
        #[serde(default)]
        priority: i32,
        /// RabbitMQ's keys, such as `dead-letter-exchange`.
        definition: BTreeMap<String, Value>,
    }
}

fn identify(path: DefinitionPath, kind: &PolicyKind) -> Result<proto::AmqpPolicy> {
    let (namespace, is_operator) = (vhost(&path.tenant, &path.namespace)?, kind.operator.unwrap_or(false));
    Ok(proto::AmqpPolicy { namespace, name: path.name, is_operator, ..Default::default() })
}

/// List the AMQP policies and operator policies that the caller can see
#[utoipa::path(get, path = "/v1/amqp/policies", params(AmqpPage),
    responses((status = 200, description = "A page.", body = AmqpPolicies)))]
async fn list_amqp_policies(session: Session, Query(page): Query<AmqpPage>) -> Result<Json<AmqpPolicies>> {
    let (listed, next) = read_page(&session, AmqpListing::Policies, page).await?;
    Ok(Json(AmqpPolicies { items: all(listed.policies), next }))
}

/// Create or replace an AMQP policy
#[utoipa::path(put, path = in_namespace!("/amqp/policies/{name}"), params(DefinitionPath, PolicyKind),
    request_body = NewAmqpPolicy, responses((status = 204, description = "It applies to existing and later objects.")))]
async fn put_amqp_policy(
    session: Session,
    Path(path): Path<DefinitionPath>,
    Query(kind): Query<PolicyKind>,
    Body(new, _): Body<NewAmqpPolicy>,
) -> Result<StatusCode> {
    let named = identify(path, &kind)?;
    let default_target = if named.is_operator { "queues" } else { "all" };
    let policy = proto::AmqpPolicy {
        pattern: new.pattern,
        apply_to: new.apply_to.unwrap_or_else(|| default_target.into()),
        priority: new.priority,
        definition: from_json(new.definition)?,
        ..named
    };
    let request = proto::ChangeAmqp { set_policy: Some(Box::new(policy)), ..Default::default() };
    let _: proto::ChangeAmqpOk = session.change(request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete an AMQP policy
#[utoipa::path(delete, path = in_namespace!("/amqp/policies/{name}"), params(DefinitionPath, PolicyKind),
    responses((status = 204, description = "It does not exist now.")))]
async fn delete_amqp_policy(
    session: Session,
    Path(path): Path<DefinitionPath>,
    Query(kind): Query<PolicyKind>,
) -> Result<StatusCode> {
    let request = proto::ChangeAmqp { delete_policy: Some(Box::new(identify(path, &kind)?)), ..Default::default() };
    let _: proto::ChangeAmqpOk = session.change(request).await?;
    Ok(StatusCode::NO_CONTENT)
}
