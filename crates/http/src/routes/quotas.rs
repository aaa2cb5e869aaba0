//! The quotas of tenants, users and API keys, and the check that makes a request wait for an exhausted rate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::Json;
use axum::http::StatusCode;
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_wire::proto::PrincipalKind;
use lockgate_wire::{ErrorKind, proto};
use utoipa_axum::routes;

use super::{Routes, TenantPath};
use crate::BODY_BYTES_IN_FLIGHT;
use crate::body_memory::BodyMemory;
use crate::error::Result;
use crate::extract::{Body, Path};
use crate::json::all;
use crate::session::Session;

/// Below the usual timeouts of clients and proxies.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// How soon a waiting request notices its turn, a raised quota or a shutdown.
const RECHECK: Duration = Duration::from_millis(250);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_quotas, change_quotas))
        .routes(routes!(list_user_quotas, change_user_quotas))
        .routes(routes!(list_api_key_quotas, change_api_key_quotas))
}

response! {
    TenantQuota from quota: proto::QuotaStatus {
        name: String,
        limit: Option<u64>,
        /// Null for a tenant or a principal without any quota, and while a node that may add to it is unreachable.
        used: Option<u64>,
        /// The limit is the default of all users, or of all API keys.
        is_default: bool,
    }
}
response! { TenantQuotas { items: Vec<TenantQuota>, } }
body! {
    QuotaChange {
        /// `publish_rate`, `read_rate` (bytes per second), `connections`, and for a tenant `stored_bytes` and `partitions`.
        /// Null removes one.
        limits: BTreeMap<String, Option<u64>>,
    }
}

parameters! {
    Holder in Path {
        /// Percent-encoded: a tenant's `acme/ann` is `acme%2Fann`. `*` is the default for those without a limit of their own.
        name: String,
    }
}

impl Holder {
    fn name(&self) -> Option<&str> {
        Some(self.name.as_str()).filter(|name| *name != "*")
    }
}

impl QuotaChange {
    fn pairs(&self) -> Vec<(&str, Option<u64>)> {
        self.limits.iter().map(|(name, limit)| (name.as_str(), *limit)).collect()
    }
}

/// List a tenant's quotas and their usage
#[utoipa::path(get, path = "/v1/tenants/{tenant}/quotas", params(TenantPath),
    responses((status = 200, description = "Every quota, set or not.", body = TenantQuotas)))]
async fn list_quotas(session: Session, Path(path): Path<TenantPath>) -> Result<Json<TenantQuotas>> {
    Ok(Json(TenantQuotas { items: all(session.tenants().quotas(&path.tenant).await?) }))
}

/// Set or remove a tenant's quotas
#[utoipa::path(patch, path = "/v1/tenants/{tenant}/quotas", params(TenantPath), request_body = QuotaChange,
    responses((status = 204, description = "Changed.")))]
async fn change_quotas(
    session: Session,
    Path(path): Path<TenantPath>,
    Body(change, _): Body<QuotaChange>,
) -> Result<StatusCode> {
    session.tenants().set_quotas(&path.tenant, &change.pairs()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a user's quotas and their usage
#[utoipa::path(get, path = "/v1/users/{name}/quotas", params(Holder),
    responses((status = 200, description = "Every quota, set or not.", body = TenantQuotas)))]
async fn list_user_quotas(session: Session, Path(path): Path<Holder>) -> Result<Json<TenantQuotas>> {
    Ok(Json(TenantQuotas { items: all(session.access().quotas(PrincipalKind::User, path.name()).await?) }))
}

/// Set or remove a user's quotas
#[utoipa::path(patch, path = "/v1/users/{name}/quotas", params(Holder), request_body = QuotaChange,
    responses((status = 204, description = "Changed.")))]
async fn change_user_quotas(
    session: Session,
    Path(path): Path<Holder>,
    Body(change, _): Body<QuotaChange>,
) -> Result<StatusCode> {
    session.access().set_quotas(PrincipalKind::User, path.name(), &change.pairs()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List an API key's quotas and their usage
#[utoipa::path(get, path = "/v1/api-keys/{name}/quotas", params(Holder),
    responses((status = 200, description = "Every quota, set or not.", body = TenantQuotas)))]
async fn list_api_key_quotas(session: Session, Path(path): Path<Holder>) -> Result<Json<TenantQuotas>> {
    Ok(Json(TenantQuotas { items: all(session.access().quotas(PrincipalKind::ApiKey, path.name()).await?) }))
}

/// Set or remove an API key's quotas
#[utoipa::path(patch, path = "/v1/api-keys/{name}/quotas", params(Holder), request_body = QuotaChange,
    responses((status = 204, description = "Changed.")))]
async fn change_api_key_quotas(
    session: Session,
    Path(path): Path<Holder>,
    Body(change, _): Body<QuotaChange>,
) -> Result<StatusCode> {
    session.access().set_quotas(PrincipalKind::ApiKey, path.name(), &change.pairs()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delays a whole request, before any part of it is applied, while this rate of the caller or of the topic's tenant is
/// exhausted. It is rejected if that would take too long.
pub(crate) async fn check_rate(session: &Session, topic: &str, rate: Quota) -> Result<()> {
    check_rate_for(session, topic, rate, None, &BodyMemory::default()).await
}

/// The same for a request whose size may be known, with its share of the memory for bodies.
pub(crate) async fn check_rate_for(
    session: &Session,
    topic: &str,
    rate: Quota,
    bytes: Option<usize>,
    memory: &BodyMemory,
) -> Result<()> {
    let started = Instant::now();
    while let Err(error) = probe_rate(session, topic, rate, bytes).await {
        // Large bodies must leave memory for other tenants.
        let has_memory = memory.is_small() || session.api.0.body_bytes.available_permits() >= BODY_BYTES_IN_FLIGHT / 2;
        match error.error.retry_after_ms.map(|ms| Duration::from_millis(ms.into())) {
            Some(wait) if started.elapsed() + wait <= MAX_WAIT && has_memory => {
                tokio::time::sleep(wait.min(RECHECK)).await
            }
            _ => return Err(error),
        }
    }
    Ok(())
}

/// Fails if a request would have to wait.
pub(super) async fn probe_rate(session: &Session, topic: &str, rate: Quota, bytes: Option<usize>) -> Result<()> {
    let view = session.api.view()?;
    let tenant = tenant_of(topic).and_then(|name| view.access.tenants.get(name));
    let own = if view.access.quotas.is_empty() { None } else { session.principal().await? };
    let is_limited = tenant.is_some_and(|tenant| tenant.quotas.contains_key(rate.name()))
        || own.is_some_and(|own| view.access.quotas.limit(own.kind(), &own.name, rate).is_some());
    let Some(topic) = is_limited.then(|| view.topic_by_name(topic)).flatten() else { return Ok(()) };
    let (is_read, bytes) = (rate == Quota::ReadRate, bytes.map(|bytes| bytes as u64));
    match Box::pin(session.read(proto::CheckQuota { topic_id: topic.id.0, is_read, bytes, hold_ms: None })).await {
        Err(error) if error.is(ErrorKind::LimitReached) => Err(error),
        // The request itself reports other errors, without revealing that the topic exists.
        Ok(proto::CheckQuotaOk {}) | Err(_) => Ok(()),
    }
}
