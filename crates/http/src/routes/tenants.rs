//! Tenants and namespaces.

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::name::shown;
use lockgate_wire::{ErrorKind, proto};
use utoipa_axum::routes;

use super::{NamespacePath, Page, Routes, TenantPath, next};
use crate::error::{ApiError, Result};
use crate::extract::{Body, Path, Query};
use crate::json::all;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_tenants, create_tenant))
        .routes(routes!(get_tenant, change_tenant, delete_tenant))
        .routes(routes!(list_namespaces, create_namespace))
        .routes(routes!(delete_namespace))
}

response! {
    Tenant from tenant: proto::TenantSummary {
        name: String,
        /// False if it exists only in the names of topics.
        is_registered: bool,
        namespaces: Vec<Namespace> = all(tenant.namespaces),
        created_ms: i64,
        description: String,
    }
}
response! { Namespace from namespace: proto::NamespaceSummary { name: String, topics: u32, } }
response! { Tenants { items: Vec<Tenant>, next: Option<String>, } }
response! { Namespaces { items: Vec<Namespace>, } }
body! { NewTenant { name: String, #[serde(default)] description: String, } }
body! { TenantChange { description: String, } }
body! { NewNamespace { name: String, } }

/// List the tenants that the caller can see
#[utoipa::path(get, path = "/v1/tenants", params(Page), responses((status = 200, description = "A page.", body = Tenants)))]
async fn list_tenants(session: Session, Query(page): Query<Page>) -> Result<Json<Tenants>> {
    let (after, limit) = page.bounds()?;
    let page: proto::ListTenantsOk = session.read(proto::ListTenants { after, limit }).await?;
    Ok(Json(Tenants { next: next(&page.tenants, page.more, |tenant| &tenant.name), items: all(page.tenants) }))
}

/// Register a tenant
#[utoipa::path(post, path = "/v1/tenants", request_body = NewTenant, responses((status = 204, description = "Registered.")))]
async fn create_tenant(session: Session, Body(tenant, _): Body<NewTenant>) -> Result<StatusCode> {
    session.tenants().create(&tenant.name, &tenant.description).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// A tenant that the caller cannot see is reported like one that does not exist.
async fn find(session: &Session, name: &str) -> Result<Tenant> {
    let found = session.tenants().list().await?.into_iter().find(|tenant| tenant.name == name);
    let missing = || format!("tenant {} does not exist, or this principal cannot see it", shown(name));
    found.map(Tenant::from).ok_or_else(|| ApiError::new(ErrorKind::PrincipalNotFound, missing()))
}

/// Describe a tenant
#[utoipa::path(get, path = "/v1/tenants/{tenant}", params(TenantPath), responses((status = 200, description = "The tenant.", body = Tenant)))]
async fn get_tenant(session: Session, Path(path): Path<TenantPath>) -> Result<Json<Tenant>> {
    find(&session, &path.tenant).await.map(Json)
}

/// Change a tenant's description
#[utoipa::path(patch, path = "/v1/tenants/{tenant}", params(TenantPath), request_body = TenantChange,
    responses((status = 204, description = "Changed.")))]
async fn change_tenant(
    session: Session,
    Path(path): Path<TenantPath>,
    Body(change, _): Body<TenantChange>,
) -> Result<StatusCode> {
    session.tenants().set_description(&path.tenant, &change.description).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a tenant that has no topics, with its principals, roles and keys
#[utoipa::path(delete, path = "/v1/tenants/{tenant}", params(TenantPath), responses((status = 204, description = "Deleted.")))]
async fn delete_tenant(session: Session, Path(path): Path<TenantPath>) -> Result<StatusCode> {
    session.tenants().delete(&path.tenant).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a tenant's namespaces
#[utoipa::path(get, path = "/v1/tenants/{tenant}/namespaces", params(TenantPath),
    responses((status = 200, description = "All that are visible.", body = Namespaces)))]
async fn list_namespaces(session: Session, Path(path): Path<TenantPath>) -> Result<Json<Namespaces>> {
    Ok(Json(Namespaces { items: find(&session, &path.tenant).await?.namespaces }))
}

/// Create a namespace
#[utoipa::path(post, path = "/v1/tenants/{tenant}/namespaces", params(TenantPath), request_body = NewNamespace,
    responses((status = 204, description = "Created.")))]
async fn create_namespace(
    session: Session,
    Path(path): Path<TenantPath>,
    Body(new, _): Body<NewNamespace>,
) -> Result<StatusCode> {
    session.tenants().create_namespace(&path.tenant, &new.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a namespace that has no topics
#[utoipa::path(delete, path = in_namespace!(""), params(NamespacePath), responses((status = 204, description = "Deleted.")))]
async fn delete_namespace(session: Session, Path(path): Path<NamespacePath>) -> Result<StatusCode> {
    session.tenants().delete_namespace(&path.tenant, &path.namespace).await?;
    Ok(StatusCode::NO_CONTENT)
}
