//! The minimal HTTP of a client port: accepts WebSocket upgrades, and recognizes requests for the HTTP API.

#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use httparse::{EMPTY_HEADER, Header, Status};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::net::http::MAX_API_HEAD_BYTES;

/// The maximum size of a WebSocket handshake, including the blank line.
pub(super) const MAX_HEAD_BYTES: usize = 8 * 1024;
/// The GUID that RFC 6455 appends to the key to compute `Sec-WebSocket-Accept`.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Length of a decoded `Sec-WebSocket-Key`.
const KEY_BYTES: usize = 16;
/// Maximum number of request headers.
const MAX_HEADERS: usize = 128;
const TOO_LARGE: &str = "431 Request Header Fields Too Large";
const NO_UPGRADE: &str =
    "a WebSocket handshake is a GET request with `Upgrade: websocket`; a proxy may have removed that";

/// Whether a connection's first request is for the HTTP API, and not a WebSocket handshake or malformed. `None` until
/// that is known.
pub(super) fn is_for_api(bytes: &[u8]) -> Option<bool> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(&bytes[..bytes.len().min(MAX_API_HEAD_BYTES)]) {
        // A proxy may have removed the Upgrade header.
        Ok(Status::Complete(_)) => Some(
            !has_token(request.headers, "Upgrade", "websocket")
                && values(request.headers, "Sec-WebSocket-Key").next().is_none(),
        ),
        // At its limit, the HTTP server rejects the request.
        Ok(Status::Partial) if bytes.splitn(2, |byte| *byte == b' ').any(|part| part.starts_with(b"/v1/")) => {
            (bytes.len() >= MAX_API_HEAD_BYTES).then_some(true)
        }
        Ok(Status::Partial) => (bytes.len() >= MAX_HEAD_BYTES).then_some(false),
        Err(_) => Some(false),
    }
}

/// The outcome of parsing a request.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// The request is incomplete.
    Incomplete,
    /// An accepted WebSocket upgrade.
    WebSocket {
        /// The length of the request.
        bytes: usize,
        /// The response to send.
        response: Bytes,
    },
    /// A rejected request.
    Refused {
        /// The response to send before closing.
        response: Bytes,
        /// The reason, for the log.
        why: String,
    },
}

impl Request {
    /// Parses a request. Browsers may open a WebSocket only from one of `origins`. A request without an `Origin` header
    /// is not from a browser, and is allowed.
    pub(super) fn read(bytes: &[u8], origins: &[String]) -> Self {
        let mut headers = [EMPTY_HEADER; MAX_HEADERS];
        let mut request = httparse::Request::new(&mut headers);
        let length = match request.parse(&bytes[..bytes.len().min(MAX_HEAD_BYTES)]) {
            Ok(Status::Complete(length)) => length,
            Ok(Status::Partial) if bytes.len() < MAX_HEAD_BYTES => return Self::Incomplete,
            Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                let why =
                    format!("the request is too long: the limit is {MAX_HEAD_BYTES} bytes and {MAX_HEADERS} headers");
                return refused(TOO_LARGE, "", &why);
            }
            Err(error) => return refused("400 Bad Request", "", &format!("malformed HTTP/1.1 request ({error})")),
        };
        let key = match validate(&request, origins) {
            Ok(key) => key,
            Err(refusal) => return refusal,
        };
        let accept = BASE64.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, KEY_SUFFIX.as_bytes()].concat()));
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n\r\n"
        );
        Self::WebSocket { bytes: length, response: response.into() }
    }
}

/// Checks an opening handshake against RFC 6455, section 4.2.1, and returns its key.
fn validate<'a>(request: &httparse::Request<'_, 'a>, origins: &[String]) -> Result<&'a [u8], Request> {
    let headers = &*request.headers;
    let invalid = |why: &str| Err(refused("400 Bad Request", "", &format!("invalid WebSocket handshake: {why}")));
    if request.method != Some("GET") || !has_token(headers, "Upgrade", "websocket") {
        return Err(refused("426 Upgrade Required", "Upgrade: websocket\r\n", NO_UPGRADE));
    }
    if request.version != Some(1) {
        return invalid("HTTP/1.1 is required");
    }
    if single(headers, "Host").is_none() {
        return invalid("exactly one Host header is required");
    }
    if !has_token(headers, "Connection", "upgrade") {
        return invalid("the Connection header must include Upgrade; a proxy may have removed it");
    }
    if single(headers, "Sec-WebSocket-Version") != Some(b"13") {
        let version = "Sec-WebSocket-Version: 13\r\n";
        return Err(refused("426 Upgrade Required", version, "only WebSocket version 13 is supported"));
    }
    let is_valid = |key: &&[u8]| BASE64.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
    let Some(key) = single(headers, "Sec-WebSocket-Key").filter(is_valid) else {
        return invalid("exactly one Sec-WebSocket-Key is required, with 16 bytes in Base64");
    };
    let is_allowed =
        |origin: &[u8]| origins.iter().any(|allowed| allowed == "*" || allowed.as_bytes().eq_ignore_ascii_case(origin));
    if let Some(origin) = values(headers, "Origin").find(|origin| !is_allowed(origin)) {
        let why = format!(
            "origin {} is not allowed; add it to websocket.origins or, outside a browser, omit the Origin header (in \
             Python's websocket-client: suppress_origin=True)",
            origin.escape_ascii()
        );
        return Err(refused("403 Forbidden", "", &why));
    }
    Ok(key)
}

fn values<'a>(headers: &[Header<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value.trim_ascii())
}

/// The value of a header that occurs exactly once.
fn single<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    let mut values = values(headers, name);
    values.next().filter(|_| values.next().is_none())
}

/// Whether a comma-separated header includes `token`.
fn has_token(headers: &[Header<'_>], name: &str, token: &str) -> bool {
    let mut tokens = values(headers, name).flat_map(|value| value.split(|byte| *byte == b','));
    tokens.any(|found| found.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

/// Builds a rejection with its HTTP response.
pub(super) fn refused(status: &str, fields: &str, why: &str) -> Request {
    let response = format!(
        "HTTP/1.1 {status}\r\n{fields}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{why}\n",
        why.len() + 1
    );
    Request::Refused { response: response.into(), why: format!("HTTP: {why}") }
}
