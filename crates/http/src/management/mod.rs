//! RabbitMQ's management HTTP API under `/api`, and the import of its definitions, which the CLI shares.
//!
//! Like the routes under `/v1`, these act through the caller's native session. Their formats are RabbitMQ's, so they are
//! not part of the OpenAPI description. A field without a counterpart here is left out.

mod accounts;
mod bindings;
mod call;
mod cluster;
mod connections;
mod definitions;
mod exchanges;
mod fields;
mod health;
mod import;
mod listing;
mod messages;
mod policies;
mod queues;
pub(crate) mod statistics;
mod tags;
mod users;
mod vhost_metadata;
mod vhosts;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use lockgate_wire::ErrorKind;
use lockgate_wire::amqp::LOCKED;
use percent_encoding::percent_decode_str;
use serde_json::json;

use self::call::{Call, NOT_FOUND, unknown_route};
pub use self::fields::parse_table;
pub use self::import::{Export, Extra, Omission, Report, Target};
use crate::Api;
use crate::error::{ApiError, Result, malformed};

/// One more than the longest route has.
const MAX_SEGMENTS: usize = 8;

pub(crate) fn router() -> Router<Api> {
    Router::new().route("/api/{*path}", any(handle))
}

async fn handle(State(api): State<Api>, request: Request) -> Response {
    dispatch(api, request).await.unwrap_or_else(error_response)
}

async fn dispatch(api: Api, request: Request) -> Result<Response> {
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let segments = decode_path(request.uri().path())?;
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let (method, path) = (method.as_str(), segments.as_slice());
    let call = Box::pin(Call::open(&api, request, path)).await?;
    tags::check(&call.identity, path)?;
    let response: BoxFuture<'_, Result<Response>> = match path {
        ["bindings", ..] | ["queues" | "exchanges", _, _, "bindings", ..] => {
            Box::pin(bindings::route(&call, method, path))
        }
        ["queues", vhost, name, "get"] if method == "POST" => Box::pin(messages::get(&call, vhost, name)),
        ["exchanges", vhost, name, "publish"] if method == "POST" => Box::pin(messages::publish(&call, vhost, name)),
        ["queues" | "consumers", ..] => Box::pin(queues::route(&call, method, path)),
        ["exchanges", rest @ ..] => Box::pin(exchanges::route(&call, method, rest)),
        ["policies", rest @ ..] => Box::pin(policies::route(&call, method, rest, false)),
        ["operator-policies", rest @ ..] => Box::pin(policies::route(&call, method, rest, true)),
        ["connections" | "channels", ..] | ["vhosts", _, "connections" | "channels"] => {
            Box::pin(connections::route(&call, method, path))
        }
        ["whoami" | "users" | "permissions", ..] | ["vhosts", _, "permissions"] => {
            Box::pin(users::route(&call, method, path))
        }
        ["vhosts", rest @ ..] => Box::pin(vhosts::route(&call, method, rest)),
        ["definitions" | "parameters" | "topic-permissions" | "vhost-limits", ..] => {
            Box::pin(definitions::route(&call, method, path))
        }
        ["health" | "healthchecks" | "aliveness-test", ..] if method == "GET" => Box::pin(health::route(&call, path)),
        _ if method == "GET" => Box::pin(cluster::route(&call, path)),
        _ => return Err(unknown_route(method)),
    };
    response.await
}

/// The segments after `/api`.
fn decode_path(path: &str) -> Result<Vec<String>> {
    // Flower leaves out the name of the default virtual host.
    let path = if path == "/api/queues/" { "/api/queues/%2F" } else { path.strip_suffix('/').unwrap_or(path) };
    let decode = |segment: &str| {
        percent_decode_str(segment).decode_utf8().map(String::from).map_err(|error| malformed("path", error))
    };
    path.split('/').skip(2).take(MAX_SEGMENTS).map(decode).collect()
}

fn error_response(error: ApiError) -> Response {
    let (reason, is_precondition) =
        (error.error.message.clone(), error.is(LOCKED) || error.is(ErrorKind::QuotaExceeded));
    let (native, _) = error.into_response().into_parts();
    let (status, name) = match native.status.as_u16() {
        _ if is_precondition => (StatusCode::BAD_REQUEST, "bad_request"),
        // RabbitMQ has both spellings.
        401 => (StatusCode::UNAUTHORIZED, "not_authorized"),
        403 => (StatusCode::UNAUTHORIZED, "not_authorised"),
        404 if reason == NOT_FOUND => (StatusCode::NOT_FOUND, "Object Not Found"),
        404 => (StatusCode::NOT_FOUND, "not_found"),
        405 => (native.status, "method_not_allowed"),
        408 | 413 | 415 | 421 => (native.status, "bad_request"),
        429 | 500.. => (native.status, "unavailable"),
        _ => (StatusCode::BAD_REQUEST, "bad_request"),
    };
    (status, native.headers, Json(json!({ "error": name, "reason": reason }))).into_response()
}
