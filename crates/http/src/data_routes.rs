//! The routes that a client listener serves. A route that is not listed here exists only on the admin port.

use axum::extract::Request;
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::error::ApiError;

/// Middleware that rejects all other requests.
pub(crate) async fn enforce(request: Request, next: Next) -> Response {
    if is_data_route(request.method(), request.uri().path()) {
        return next.run(request).await;
    }
    let message = "this port serves only the routes for records, leases, dead letters, cursors, caches and the token \
                   exchange; administration, the dashboard, probes and metrics are on the admin port (admin.listen)";
    ApiError::http(421, message).into_response()
}

/// Like the router, it compares the path without decoding it.
fn is_data_route(method: &Method, path: &str) -> bool {
    // The longest route has 12 segments.
    let segments: Vec<_> = path.splitn(13, '/').collect();
    match &segments[..] {
        ["", "v1", "whoami" | "openapi.json"] | ["", "v1", "token", "exchange"] => true,
        ["", "v1", "tenants", _, "namespaces", _, "topics", _, in_topic @ ..] => match in_topic {
            ["records" | "dead-letters" | "cursors" | "cache"]
            | ["dead-letters", "redrive"]
            | ["records", "search"]
            | ["partitions", _, "cursors", _]
            | ["cache", "keys" | "entry" | "elements" | "get" | "incr" | "touch" | "changes"]
            | ["groups", _, "lease" | "settle" | "extend" | "messages" | "cancel"] => true,
            ["groups", _] => method == Method::GET || method == Method::HEAD,
            _ => false,
        },
        _ => false,
    }
}
