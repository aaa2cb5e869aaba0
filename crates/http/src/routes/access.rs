//! Users, API keys, roles, their grants, and certificate rules.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use lockgate_wire::proto;
use utoipa_axum::routes;

use super::{Page, Routes, next};
use crate::error::Result;
use crate::extract::{Body, Path, Query};
use crate::json::{all, text};
use crate::names::stored_grants;
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(who_am_i))
        .routes(routes!(list_users, create_user))
        .routes(routes!(change_user, delete_user))
        .routes(routes!(set_password))
        .routes(routes!(list_api_keys, create_api_key))
        .routes(routes!(change_api_key, delete_api_key))
        .routes(routes!(list_roles, create_role))
        .routes(routes!(change_role, delete_role))
        .routes(routes!(list_policies))
        .routes(routes!(list_certificate_rules))
        .routes(routes!(put_certificate_rule, delete_certificate_rule))
}

enumeration! { PrincipalKind { User, ApiKey } }

parameters! {
    Name in Path {
        /// Percent-encoded: a tenant's `acme/ann` is `acme%2Fann`.
        name: String,
    }
}

response! {
    Identity from own: proto::WhoAmIOk {
        /// No credentials are required yet, and everything is allowed.
        is_anonymous: bool,
        /// Such as `user acme/ann`.
        description: String,
        tenant: Option<String> = text(own.tenant),
        /// Its own, and those of its roles.
        grants: Vec<String>,
        /// When its token expires.
        expires_ms: Option<i64>,
    }
}

response! {
    /// A user, an API key or a role.
    Principal from principal: proto::Principal {
        name: String,
        created_ms: i64,
        grants: Vec<String>,
        /// The limits that apply to a user or an API key, by quota.
        quotas: BTreeMap<String, u64> =
            principal.quotas.into_iter().filter_map(|one| Some((one.name, one.limit?))).collect(),
    }
}
response! { Principals { items: Vec<Principal>, next: Option<String>, } }

impl Principals {
    fn new(items: Vec<proto::Principal>, more: bool) -> Json<Self> {
        Json(Self { next: next(&items, more, |item| &item.name), items: all(items) })
    }
}

body! {
    NewUser {
        /// `TENANT/NAME` for a tenant's user.
        name: String,
        password: String,
        /// Such as `publish:topic:orders*` or `assume:role:NAME`.
        #[serde(default)]
        grants: Vec<String>,
    }
}
body! {
    /// An API key or a role.
    NewPrincipal {
        /// `TENANT/NAME` if it belongs to a tenant.
        name: String,
        #[serde(default)]
        grants: Vec<String>,
    }
}
body! { GrantChange { #[serde(default)] grant: Vec<String>, #[serde(default)] revoke: Vec<String>, } }
body! { NewPassword { password: String, } }
response! {
    CreatedApiKey {
        /// It cannot be shown again.
        api_key: String,
    }
}

/// Show the caller's principal and grants
#[utoipa::path(get, path = "/v1/whoami", responses((status = 200, description = "The caller.", body = Identity)))]
async fn who_am_i(session: Session) -> Result<Json<Identity>> {
    session.admin().refresh_metadata().await?;
    Ok(Json(session.access().who_am_i().await?.into()))
}

async fn list(session: &Session, kind: proto::PrincipalKind, page: Page) -> Result<Json<Principals>> {
    let (after, limit) = page.bounds()?;
    let page: proto::ListPrincipalsOk = session.read(proto::ListPrincipals { kind: kind as i32, after, limit }).await?;
    Ok(Principals::new(page.principals, page.more))
}

/// List users
#[utoipa::path(get, path = "/v1/users", params(Page), responses((status = 200, description = "A page.", body = Principals)))]
async fn list_users(session: Session, Query(page): Query<Page>) -> Result<Json<Principals>> {
    list(&session, proto::PrincipalKind::User, page).await
}

/// Create a user
///
/// Creating the first user or API key ends development mode: every request then needs credentials.
#[utoipa::path(post, path = "/v1/users", request_body = NewUser, responses((status = 204, description = "Created.")))]
async fn create_user(session: Session, Body(user, _): Body<NewUser>) -> Result<StatusCode> {
    session.access().create_user(&user.name, &user.password, stored_grants(&user.grants)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Grant and revoke a user's permissions
#[utoipa::path(patch, path = "/v1/users/{name}", params(Name), request_body = GrantChange,
    responses((status = 204, description = "Changed.")))]
async fn change_user(
    session: Session,
    Path(user): Path<Name>,
    Body(change, _): Body<GrantChange>,
) -> Result<StatusCode> {
    session
        .access()
        .change_grants(
            proto::PrincipalKind::User,
            &user.name,
            stored_grants(&change.grant),
            stored_grants(&change.revoke),
        )
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a user
#[utoipa::path(delete, path = "/v1/users/{name}", params(Name), responses((status = 204, description = "Deleted.")))]
async fn delete_user(session: Session, Path(user): Path<Name>) -> Result<StatusCode> {
    session.access().delete(proto::PrincipalKind::User, &user.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Set a user's password
#[utoipa::path(put, path = "/v1/users/{name}/password", params(Name), request_body = NewPassword,
    responses((status = 204, description = "Changed.")))]
async fn set_password(session: Session, Path(user): Path<Name>, Body(new, _): Body<NewPassword>) -> Result<StatusCode> {
    session.access().set_password(&user.name, &new.password).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List API keys
#[utoipa::path(get, path = "/v1/api-keys", params(Page), responses((status = 200, description = "A page.", body = Principals)))]
async fn list_api_keys(session: Session, Query(page): Query<Page>) -> Result<Json<Principals>> {
    list(&session, proto::PrincipalKind::ApiKey, page).await
}

/// Create an API key
#[utoipa::path(post, path = "/v1/api-keys", request_body = NewPrincipal,
    responses((status = 201, description = "Created.", body = CreatedApiKey)))]
async fn create_api_key(
    session: Session,
    Body(key, _): Body<NewPrincipal>,
) -> Result<(StatusCode, Json<CreatedApiKey>)> {
    let api_key = session.access().create_api_key(&key.name, stored_grants(&key.grants)).await?;
    Ok((StatusCode::CREATED, Json(CreatedApiKey { api_key })))
}

/// Grant and revoke an API key's permissions
#[utoipa::path(patch, path = "/v1/api-keys/{name}", params(Name), request_body = GrantChange,
    responses((status = 204, description = "Changed.")))]
async fn change_api_key(
    session: Session,
    Path(key): Path<Name>,
    Body(change, _): Body<GrantChange>,
) -> Result<StatusCode> {
    session
        .access()
        .change_grants(
            proto::PrincipalKind::ApiKey,
            &key.name,
            stored_grants(&change.grant),
            stored_grants(&change.revoke),
        )
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete an API key
#[utoipa::path(delete, path = "/v1/api-keys/{name}", params(Name), responses((status = 204, description = "Deleted.")))]
async fn delete_api_key(session: Session, Path(key): Path<Name>) -> Result<StatusCode> {
    session.access().delete(proto::PrincipalKind::ApiKey, &key.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List roles
#[utoipa::path(get, path = "/v1/roles", params(Page), responses((status = 200, description = "A page.", body = Principals)))]
async fn list_roles(session: Session, Query(page): Query<Page>) -> Result<Json<Principals>> {
    let (after, limit) = page.bounds()?;
    let page: proto::ListRolesOk = session.read(proto::ListRoles { after, limit }).await?;
    Ok(Principals::new(page.roles, page.more))
}

/// Create a role
#[utoipa::path(post, path = "/v1/roles", request_body = NewPrincipal, responses((status = 204, description = "Created.")))]
async fn create_role(session: Session, Body(role, _): Body<NewPrincipal>) -> Result<StatusCode> {
    session.access().create_role(&role.name, stored_grants(&role.grants)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Grant and revoke a role's permissions
#[utoipa::path(patch, path = "/v1/roles/{name}", params(Name), request_body = GrantChange,
    responses((status = 204, description = "Changed.")))]
async fn change_role(
    session: Session,
    Path(role): Path<Name>,
    Body(change, _): Body<GrantChange>,
) -> Result<StatusCode> {
    session.access().change_role(&role.name, stored_grants(&change.grant), stored_grants(&change.revoke)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a role, and take it from every principal
#[utoipa::path(delete, path = "/v1/roles/{name}", params(Name), responses((status = 204, description = "Deleted.")))]
async fn delete_role(session: Session, Path(role): Path<Name>) -> Result<StatusCode> {
    session.access().delete_role(&role.name).await?;
    Ok(StatusCode::NO_CONTENT)
}

response! {
    /// The grants of one user, API key or role.
    Policy {
        /// `user`, `api_key` or `role`.
        subject_kind: &'static str,
        subject: String,
        grants: Vec<String>,
    }
}
response! { Policies { items: Vec<Policy>, } }

/// List the grants of all users, API keys and roles
///
/// They are changed through the subject's own route.
#[utoipa::path(get, path = "/v1/policies", responses((status = 200, description = "All that are visible.", body = Policies)))]
async fn list_policies(session: Session) -> Result<Json<Policies>> {
    let access = session.access();
    let subjects = [
        ("user", access.list(proto::PrincipalKind::User).await?),
        ("api_key", access.list(proto::PrincipalKind::ApiKey).await?),
        ("role", access.list_roles().await?),
    ];
    let items = subjects.into_iter().flat_map(|(subject_kind, subjects)| {
        subjects.into_iter().map(move |one| Policy { subject_kind, subject: one.name, grants: one.grants })
    });
    Ok(Json(Policies { items: items.collect() }))
}

response! {
    CertificateRule {
        /// A name in a client certificate, such as `dns:shop.example`.
        name: String,
        kind: PrincipalKind,
        principal: String,
    }
}
response! { CertificateRules { items: Vec<CertificateRule>, next: Option<String>, } }
body! { CertificateTarget { kind: PrincipalKind, principal: String, } }

/// List certificate rules
#[utoipa::path(get, path = "/v1/certificate-rules", params(Page),
    responses((status = 200, description = "A page.", body = CertificateRules)))]
async fn list_certificate_rules(session: Session, Query(page): Query<Page>) -> Result<Json<CertificateRules>> {
    let (after, limit) = page.bounds()?;
    let page: proto::ListCertificateRulesOk = session.read(proto::ListCertificateRules { after, limit }).await?;
    let next = next(&page.rules, page.more, |rule| &rule.name);
    let items = page.rules.into_iter().filter_map(|proto::NamedCertificateRule { name, rule }| {
        rule.map(|rule| CertificateRule { name, kind: rule.kind.into(), principal: rule.principal })
    });
    Ok(Json(CertificateRules { items: items.collect(), next }))
}

/// Map a client certificate to a user or an API key
#[utoipa::path(put, path = "/v1/certificate-rules/{name}", params(Name), request_body = CertificateTarget,
    responses((status = 204, description = "Set.")))]
async fn put_certificate_rule(
    session: Session,
    Path(Name { name }): Path<Name>,
    Body(to, _): Body<CertificateTarget>,
) -> Result<StatusCode> {
    let rule = Some(proto::CertificateRule { kind: to.kind.into(), principal: to.principal });
    let proto::ChangeCertificateRuleOk {} = session.change(proto::ChangeCertificateRule { name, rule }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Delete a certificate rule
#[utoipa::path(delete, path = "/v1/certificate-rules/{name}", params(Name), responses((status = 204, description = "Deleted.")))]
async fn delete_certificate_rule(session: Session, Path(rule): Path<Name>) -> Result<StatusCode> {
    session.access().unmap_certificate(&rule.name).await?;
    Ok(StatusCode::NO_CONTENT)
}
