//! Counts large responses toward the broker's connection memory.

use axum::body::{Body, HttpBody, to_bytes};
use axum::response::{IntoResponse, Response};
use lockgate_wire::ErrorKind;

use crate::Node;
use crate::error::ApiError;

/// The kernel takes a smaller response at once.
const LARGE_BYTES: u64 = 64 << 10;

/// A response that does not fit is replaced by a retriable error, if its request had no effect.
pub(crate) async fn charge(node: &dyn Node, response: Response, is_repeatable: bool) -> Response {
    if response.body().size_hint().exact().is_none_or(|bytes| bytes < LARGE_BYTES) {
        return response;
    }
    let (parts, body) = response.into_parts();
    match to_bytes(body, usize::MAX).await.map(|body| node.hold_response(body)) {
        Ok((body, fits)) if fits || !is_repeatable => Response::from_parts(parts, Body::from(body)),
        Ok((body, _)) => {
            let message = format!(
                "a response of {} bytes exceeds what slow clients leave of limits.connection_memory_bytes; retry, or \
                 request less",
                body.len()
            );
            ApiError::new(ErrorKind::Overloaded, message).into_response()
        }
        Err(error) => ApiError::new(ErrorKind::Internal, error.to_string()).into_response(),
    }
}
