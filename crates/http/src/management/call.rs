//! One authenticated request, the names as its caller knows them, and the common responses.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{ConnectInfo, FromRequest, FromRequestParts, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_catalog::access::Grant;
use lockgate_wire::ErrorKind;
use lockgate_wire::amqp::namespace_of;
use lockgate_wire::name::{DEFAULT_PART, shown};
use lockgate_wire::proto::{self, AmqpListing};
use serde_json::Value;

use crate::body_memory::BodyMemory;
use crate::counts::MAX_TOTAL_ITEMS;
use crate::error::{ApiError, Result};
use crate::extract::{Body, Query};
use crate::session::Session;
use crate::{Api, Peer};

/// RabbitMQ's reason for a missing object.
pub(super) const NOT_FOUND: &str = "Not Found";
/// The largest body with definitions or a message.
const LARGE_BODY_BYTES: usize = 32 << 20;

pub(super) struct Call {
    pub(super) session: Session,
    pub(super) peer: Peer,
    pub(super) identity: proto::WhoAmIOk,
    /// A JSON object.
    pub(super) body: Value,
    pub(super) memory: BodyMemory,
    query: BTreeMap<String, String>,
    /// The namespace in the path, with the caller's spelling of it, such as `/shop` for `shop`.
    spelling: Option<(String, String)>,
}

impl Call {
    pub(super) async fn open(api: &Api, request: Request, path: &[&str]) -> Result<Self> {
        let (mut parts, body) = request.into_parts();
        translate_login(&mut parts.headers, api.view()?.access.is_required);
        let peer = ConnectInfo::<Peer>::from_request_parts(&mut parts, api).await;
        let ConnectInfo(peer) = peer.map_err(|error| ApiError::new(ErrorKind::Internal, error.body_text()))?;
        let session = Session::open(api, &parts.headers, &peer).await?;
        // These routes report the identity and the view directly. Health checks must not wait for the controller.
        if parts.method.is_safe() && !matches!(path, ["health" | "healthchecks" | "aliveness-test", ..]) {
            session.admin().refresh_metadata().await?;
        }
        let identity = session.access().who_am_i().await?;
        let Query(query) = Query::<Vec<(String, String)>>::from_request_parts(&mut parts, api).await?;
        let request = Request::from_parts(parts, body);
        let (body, memory) = if matches!(path, ["definitions", ..] | ["exchanges", _, _, "publish"]) {
            let Body(body, memory) =
                Body::<Value, LARGE_BODY_BYTES, MAX_TOTAL_ITEMS>::from_request(request, api).await?;
            (body, memory)
        } else {
            let Body(body, memory) = <Body<Value>>::from_request(request, api).await?;
            (body, memory)
        };
        if !body.is_object() && !body.is_null() {
            return Err(ApiError::invalid("the body is not a JSON object"));
        }
        let mut call =
            Self { session, peer, identity, body, memory, query: query.into_iter().collect(), spelling: None };
        if let [kind, vhost, ..] = path
            && !matches!(*kind, "users" | "parameters" | "connections" | "channels")
        {
            call.spelling = call.namespace(vhost).ok().map(|namespace| (namespace, (*vhost).to_owned()));
        }
        Ok(call)
    }

    /// A parameter of the query, unless it is empty.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        match self.parameter(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(ApiError::invalid(format!("`{name}` is `{}`; expected true or false", shown(other)))),
        }
    }

    pub(super) fn tenant(&self) -> &str {
        if self.identity.tenant.is_empty() { DEFAULT_PART } else { &self.identity.tenant }
    }

    pub(super) fn namespace(&self, vhost: &str) -> Result<String> {
        Ok(namespace_of(vhost, self.tenant())?)
    }

    /// The namespace of a virtual host in which the caller has a grant. Elsewhere, everything would seem to be missing.
    pub(super) fn accessible(&self, vhost: &str) -> Result<String> {
        let namespace = self.namespace(vhost)?;
        let mut grants = self.identity.grants.iter().filter_map(|text| Grant::parse(text).ok());
        if self.identity.is_anonymous || grants.any(|grant| grant.reaches(&namespace)) {
            return Ok(namespace);
        }
        let message = format!("{} has no permission in vhost '{}'", self.identity.description, shown(vhost));
        Err(ApiError::new(ErrorKind::Forbidden, message))
    }

    pub(super) fn has_grant(&self, grant: &str) -> bool {
        self.identity.is_anonymous || self.identity.grants.iter().any(|held| held == grant)
    }

    pub(super) fn vhost<'a>(&'a self, namespace: &'a str) -> &'a str {
        match (&self.spelling, namespace.split_once('/')) {
            (Some((named, vhost)), _) if named == namespace => vhost,
            (_, Some((tenant, DEFAULT_PART))) if tenant == self.tenant() => "/",
            (_, Some((tenant, name))) if tenant == self.tenant() => name,
            _ => namespace,
        }
    }

    /// Lists the queue or the exchange with this name.
    pub(super) async fn look_up(&self, listing: AmqpListing, namespace: &str, name: &str) -> Result<proto::ListAmqpOk> {
        // An empty name would select all.
        if name.is_empty() {
            return Ok(proto::ListAmqpOk::default());
        }
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        self.session.read(proto::ListAmqp { listing: listing as i32, namespace, name, ..Default::default() }).await
    }
}

/// Accepts AMQP's logins: `$key` with an API key or a token, and `guest` while no credentials exist.
fn translate_login(headers: &mut HeaderMap, is_required: bool) {
    let encoded = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Basic "));
    let Some(login) = encoded.and_then(|encoded| STANDARD.decode(encoded).ok()) else { return };
    if login == b"guest:guest" && !is_required {
        headers.remove(header::AUTHORIZATION);
    } else if let Some(key) = login.strip_prefix(b"$key:").or(login.strip_prefix(b":"))
        && let Ok(bearer) = HeaderValue::from_bytes(&[b"Bearer ".as_slice(), key].concat())
    {
        headers.insert(header::AUTHORIZATION, bearer);
    }
}

pub(super) fn node_name(id: u32) -> String {
    format!("lockgate@node-{id}")
}

pub(super) fn ok(body: Value) -> Response {
    Json(body).into_response()
}

pub(super) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// The response to a `PUT`.
pub(super) fn stored(existed: bool) -> Response {
    if existed { no_content() } else { StatusCode::CREATED.into_response() }
}

pub(super) fn not_found() -> ApiError {
    ApiError::http(404, NOT_FOUND)
}

/// Clients take a 404 for a successful deletion, so only reads get it.
pub(super) fn unknown_route(method: &str) -> ApiError {
    let code = if method == "GET" { 404 } else { 405 };
    ApiError::http(
        code,
        "this route of RabbitMQ's management API is not supported; see /v1/openapi.json for Lockgate's API",
    )
}
