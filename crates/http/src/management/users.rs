//! Users, their tags and their permissions. Their other grants are neither shown nor changed.

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{Principal, PrincipalKind};
use serde_json::{Value, json};

use super::accounts::{self, ANONYMOUS_REFUSAL, GUEST, GUEST_REFUSAL, PasswordHash, provision};
use super::call::{Call, no_content, not_found, stored, unknown_route};
use super::fields;
use super::listing::{list, single};
use crate::error::{ApiError, Result, malformed};
use crate::session::Session;

pub(super) async fn route(call: &Call, method: &str, path: &[&str]) -> Result<Response> {
    if let ("GET", ["whoami"]) = (method, path) {
        return single(call, who_am_i(call));
    }
    let mut users = call.session.access().list(PrincipalKind::User).await?;
    if let ("GET", ["users", "without-permissions"]) = (method, path) {
        // Operators delete these users as unused, so a native grant also counts as a permission.
        users.retain(|user| tags(&user.grants).len() == user.grants.len());
        return list(call, users.iter().map(|user| definition(call, user)).collect());
    }
    if let ["users", name, ..] | ["permissions", _, name] = path {
        let name = accounts::full_name(&call.identity.tenant, name);
        users.retain(|user| user.name == name);
    }
    let named = users.first().ok_or_else(not_found);
    match (method, path) {
        ("GET", ["users"]) => list(call, users.iter().map(|user| definition(call, user)).collect()),
        ("GET", ["users", _]) => single(call, definition(call, named?)),
        ("PUT", ["users", name]) => put(call, name, named.ok()).await,
        ("DELETE", ["users", _]) => {
            call.session.access().delete(PrincipalKind::User, &named?.name).await?;
            Ok(no_content())
        }
        ("GET", ["users", _, "topic-permissions"]) => named.and_then(|_| list(call, Vec::new())),
        ("GET", ["permissions"]) => list(call, permissions(call, &users, None)),
        ("GET", ["users", _, "permissions"]) => list(call, permissions(call, std::slice::from_ref(named?), None)),
        ("GET", ["vhosts", vhost, "permissions"]) => {
            list(call, permissions(call, &users, Some(&call.namespace(vhost)?)))
        }
        ("GET", ["permissions", vhost, _]) => {
            single(call, permissions(call, &users, Some(&call.namespace(vhost)?)).pop().ok_or_else(not_found)?)
        }
        ("PUT", ["permissions", vhost, _]) => {
            let user = named.map_err(|_| ApiError::invalid("vhost_or_user_not_found"))?;
            let namespace = call.namespace(vhost)?;
            let grants = accounts::permission_grants(&call.body, &namespace)?;
            let held = accounts::held_permissions(&user.grants, &namespace);
            let existed = !held.is_empty();
            provision(&call.session, &user.name, held, grants, None).await?;
            Ok(stored(existed))
        }
        ("DELETE", ["permissions", vhost, _]) => {
            let user = named?;
            let held = accounts::held_permissions(&user.grants, &call.namespace(vhost)?);
            if held.is_empty() {
                return Err(not_found());
            }
            provision(&call.session, &user.name, held, Vec::new(), None).await?;
            Ok(no_content())
        }
        _ => Err(unknown_route(method)),
    }
}

fn tags(grants: &[String]) -> Vec<&str> {
    grants.iter().filter_map(|grant| accounts::tag_of(grant)).collect()
}

fn who_am_i(call: &Call) -> Value {
    let own = &call.identity;
    let mut tags = tags(&own.grants);
    if call.has_grant("manage:cluster:*") && !tags.contains(&"administrator") {
        tags.push("administrator");
    }
    let name = if own.is_anonymous { GUEST } else { own.description.strip_prefix("user ").unwrap_or(&own.description) };
    json!({ "name": name, "tags": tags })
}

fn short_name<'a>(call: &Call, user: &'a Principal) -> &'a str {
    user.name
        .split_once('/')
        .filter(|(tenant, _)| *tenant == call.identity.tenant)
        .map_or(user.name.as_str(), |(_, name)| name)
}

/// Hashes never leave the catalog, but rabbitmqadmin requires the field.
pub(super) fn definition(call: &Call, user: &Principal) -> Value {
    json!({ "name": short_name(call, user), "tags": tags(&user.grants), "password_hash": "", "limits": {} })
}

pub(super) fn permissions(call: &Call, users: &[Principal], only: Option<&str>) -> Vec<Value> {
    let mut rows = Vec::new();
    for user in users {
        for (namespace, [configure, write, read]) in accounts::patterns(&user.grants) {
            if only.is_none_or(|only| only == namespace) {
                let (user, vhost) = (short_name(call, user), call.vhost(namespace));
                rows.push(
                    json!({ "user": user, "vhost": vhost, "configure": configure, "write": write, "read": read }),
                );
            }
        }
    }
    rows
}

async fn put(call: &Call, name: &str, existing: Option<&Principal>) -> Result<Response> {
    if call.identity.is_anonymous {
        return Err(ApiError::invalid(format!("{ANONYMOUS_REFUSAL}, as the password of the user $key")));
    }
    if name == GUEST && existing.is_none() {
        return Err(ApiError::invalid(GUEST_REFUSAL));
    }
    if call.body.get("tags").is_none() {
        return Err(ApiError::invalid("`tags` is missing; send a list, which may be empty"));
    }
    let name = accounts::full_name(&call.identity.tenant, name);
    let (tags, hash) = (accounts::tag_grants(&call.body)?, PasswordHash::parse(&call.body)?);
    let held = existing.map(|user| accounts::held_tags(&user.grants)).unwrap_or_default();
    let password = fields::text(&call.body, "password", Some(""))?;
    if password.is_empty() {
        // As in RabbitMQ, a request without a password or a hash removes the password.
        provision(&call.session, &name, held, tags, Some(hash.unwrap_or_else(PasswordHash::locked))).await?;
    } else if hash.is_some() {
        return Err(ApiError::invalid("the request has both `password` and `password_hash`; send one of them"));
    } else if existing.is_none() {
        call.session.access().create_user(&name, password, tags).await?;
    } else {
        // Setting a password ends the user's sessions, even if it is the same one.
        let is_new = !is_password_of(call, &name, password).await?;
        // The password goes first, so that an invalid one changes nothing, unless that would end this session.
        let is_own = call.identity.description == format!("user {name}");
        if is_new && !is_own {
            call.session.access().set_password(&name, password).await?;
        }
        provision(&call.session, &name, held, tags, None).await?;
        if is_new && is_own {
            call.session.access().set_password(&name, password).await?;
        }
    }
    Ok(stored(existing.is_some()))
}

/// An ordinary login, with its delay and its metric if it fails.
async fn is_password_of(call: &Call, user: &str, password: &str) -> Result<bool> {
    let login = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let mut headers = HeaderMap::new();
    headers.insert(header::AUTHORIZATION, HeaderValue::from_str(&login).map_err(|error| malformed("password", error))?);
    match Session::open(&call.session.api, &headers, &call.peer).await {
        Err(error) if error.is(ErrorKind::Unauthenticated) => Ok(false),
        opened => opened.map(|_| true),
    }
}
