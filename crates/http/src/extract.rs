//! Extractors for paths, queries and JSON bodies, with bounds and with errors in the API's format.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use lockgate_wire::{Error, ErrorKind};
use serde::de::DeserializeOwned;

use crate::body_memory::BodyMemory;
use crate::counts::{MAX_ITEMS, MAX_TOTAL_ITEMS, count_items};
use crate::error::{ApiError, Result, malformed, too_many};
use crate::{Api, BODY_BYTES_IN_FLIGHT};

/// The largest body, unless a route allows more.
pub(crate) const BODY_BYTES: usize = 64 << 10;
/// The largest body with values: the largest value in base64, and a little more.
pub(crate) const VALUE_BODY_BYTES: usize = lockgate_wire::cache::MAX_ITEM_BYTES / 3 * 4 + (1 << 20);
/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// What an array's item is assumed to take in memory, apart from its text.
const ITEM_BYTES: usize = 256;
/// The parameters of a query, counting repeated ones.
const MAX_PARAMETERS: usize = 100;

const _: () = assert!(MAX_TOTAL_ITEMS * ITEM_BYTES <= BODY_BYTES_IN_FLIGHT / 4, "any body fits an idle node");

pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send> FromRequestParts<Api> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self> {
        let path = axum::extract::Path::from_request_parts(parts, api).await;
        path.map(|path| Self(path.0)).map_err(|error| malformed("path", error.body_text()))
    }
}

pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Api> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &Api) -> Result<Self> {
        let query = parts.uri.query().unwrap_or_default();
        let count = query.split('&').filter(|parameter| !parameter.is_empty()).count();
        if count > MAX_PARAMETERS {
            return Err(too_many("query parameters", count, MAX_PARAMETERS));
        }
        let query = serde_html_form::Deserializer::from_bytes(query.as_bytes());
        serde_path_to_error::deserialize(query).map(Self).map_err(|error| malformed("query", error))
    }
}

/// A JSON body of at most `MAX` bytes, with at most `ITEMS` items in any array or object; no body counts as `{}`. A
/// handler keeps the second field, which is the body's share of the node's memory, until it is done.
pub(crate) struct Body<T, const MAX: usize = BODY_BYTES, const ITEMS: usize = MAX_ITEMS>(
    pub(crate) T,
    pub(crate) BodyMemory,
);

impl<T: DeserializeOwned, const MAX: usize, const ITEMS: usize> FromRequest<Api> for Body<T, MAX, ITEMS> {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Api) -> Result<Self> {
        let (text, memory) = receive(request, api, MAX, ITEMS).await?;
        let mut json = serde_json::Deserializer::from_slice(json_text(&text));
        let value = serde_path_to_error::deserialize(&mut json).map_err(|error| malformed("body", error))?;
        json.end().map_err(|error| malformed("body", error))?;
        Ok(Self(value, memory))
    }
}

/// Reads a JSON body, and checks its media type and its bounds.
async fn receive(request: Request, api: &Api, max: usize, items: usize) -> Result<(Vec<u8>, BodyMemory)> {
    let (parts, body) = request.into_parts();
    let declared = body.size_hint().exact();
    if let Some(bytes) = declared.filter(|bytes| *bytes > max as u64) {
        return Err(too_large(&format!("has {bytes} bytes"), max));
    }
    let slow = |_| ApiError::http(408, format!("the body did not arrive within {BODY_TIMEOUT:?}"));
    let (body, mut memory) = tokio::time::timeout(BODY_TIMEOUT, read(api, body, max)).await.map_err(slow)??;
    parts.extensions.get::<IsRead>().inspect(|is_read| is_read.0.store(true, Ordering::Relaxed));
    // A page of another origin can send other media types without a preflight request.
    let media_type = parts.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    if !body.is_empty() && !media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json")) {
        return Err(ApiError::http(415, "send the body with `Content-Type: application/json`, as `curl --json` does"));
    }
    let text = json_text(&body);
    // An item takes at least two bytes, so a tiny body is within every bound.
    let is_tiny = text.len() / 2 <= items.min(BODY_BYTES / ITEM_BYTES);
    if !is_tiny {
        memory.add(api, count_items(text, items)? * ITEM_BYTES)?;
    }
    Ok((body, memory))
}

fn json_text(body: &[u8]) -> &[u8] {
    let text = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if text.is_empty() { b"{}" } else { text }
}

#[derive(Clone)]
struct IsRead(Arc<AtomicBool>);

/// A connection cannot be reused if a body was left unread. Unless it is told, the client loses its next request.
pub async fn close_after_unread_body(mut request: Request, next: Next) -> Response {
    let is_read = IsRead(Arc::new(request.body().is_end_stream().into()));
    request.extensions_mut().insert(is_read.clone());
    let mut response = next.run(request).await;
    if !is_read.0.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Reads a body of at most `max` bytes. Without a declared length, its share of the memory grows as it arrives.
async fn read(api: &Api, mut body: axum::body::Body, max: usize) -> Result<(Vec<u8>, BodyMemory)> {
    let mut reserved = body.size_hint().exact().unwrap_or(0) as usize;
    let mut memory = BodyMemory::default();
    memory.add(api, reserved)?;
    let mut text: Vec<u8> = Vec::with_capacity(reserved);
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.map_err(|_| too_large("is incomplete or too long", max))?;
        let Ok(data) = frame.into_data() else { continue };
        let bytes = text.len() + data.len();
        if bytes > max {
            return Err(too_large("is too long", max));
        }
        if bytes > reserved {
            let before = std::mem::replace(&mut reserved, bytes.next_power_of_two().min(max));
            memory.add(api, reserved - before)?;
            text.reserve_exact(reserved - text.len());
        }
        text.extend_from_slice(&data);
    }
    Ok((text, memory))
}

fn too_large(problem: &str, max: usize) -> ApiError {
    let message = format!("the body {problem}; this route accepts at most {max} bytes, so split the request");
    Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64).into()
}
