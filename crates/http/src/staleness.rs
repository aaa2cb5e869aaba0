//! The header of a response that reports metadata which the broker could not confirm with the catalog leader.

use std::cell::Cell;

use axum::http::HeaderValue;
use axum::response::Response;

const HEADER: &str = "lockgate-stale";

tokio::task_local! {
    static MAY_BE_STALE: Cell<bool>;
}

/// Marks the response of the current handler. A streamed body has none, because its headers are already sent.
pub(crate) fn mark() {
    MAY_BE_STALE.try_with(|mark| mark.set(true)).ok();
}

/// Runs a handler, and adds the header if it has called [`mark`].
pub(crate) async fn report(handler: impl Future<Output = Response> + Unpin) -> Response {
    let marked = async { (handler.await, MAY_BE_STALE.with(Cell::get)) };
    let (mut response, may_be_stale) = MAY_BE_STALE.scope(Cell::new(false), marked).await;
    if may_be_stale {
        response.headers_mut().insert(HEADER, HeaderValue::from_static("true"));
    }
    response
}
