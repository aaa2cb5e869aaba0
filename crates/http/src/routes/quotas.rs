//! Tenants' quotas, and the check that turns an exhausted rate into status 429.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_wire::{ErrorKind, proto};
use utoipa_axum::routes;

use super::{Routes, TenantPath};
use crate::error::Result;
use crate::extract::{Body, Path};
use crate::json::all;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_quotas, change_quotas))
}

response! {
    TenantQuota from quota: proto::QuotaStatus {
        name: String,
        limit: Option<u64>,
        /// Measured only for a tenant that has some quota.
        used: Option<u64>,
    }
}
response! { TenantQuotas { items: Vec<TenantQuota>, } }
body! {
    QuotaChange {
        /// `publish_rate`, `read_rate` (bytes per second), `stored_bytes`, `partitions`, `connections`. Null removes one.
        limits: BTreeMap<String, Option<u64>>,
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
    let limits: Vec<_> = change.limits.iter().map(|(name, limit)| (name.as_str(), *limit)).collect();
    session.tenants().set_quotas(&path.tenant, &limits).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Rejects a whole request, before any part of it is applied, while this rate of the topic's tenant is exhausted.
pub(super) async fn check_rate(session: &Session, topic: &str, rate: Quota) -> Result<()> {
    let view = session.api.view()?;
    let tenant = tenant_of(topic).and_then(|name| view.access.tenants.get(name));
    let limited =
        tenant.filter(|tenant| tenant.quotas.contains_key(rate.name())).and_then(|_| view.topic_by_name(topic));
    let Some(topic) = limited else { return Ok(()) };
    match Box::pin(session.read(proto::CheckQuota { topic_id: topic.id.0, is_read: rate == Quota::ReadRate })).await {
        Err(error) if error.is(ErrorKind::LimitReached) => Err(error),
        // The request itself reports other errors, without revealing that the topic exists.
        Ok(proto::CheckQuotaOk {}) | Err(_) => Ok(()),
    }
}
