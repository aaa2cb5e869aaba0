//! The little HTTP that a port for clients speaks: it opens WebSockets, and tells everybody else where they are.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The most that a request may have, with its empty line.
pub(super) const MAX_HEAD_BYTES: usize = 8 * 1024;
/// What makes an answer to a key, by the protocol.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// What is to be done about a request.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// Its end has not come.
    Unfinished,
    /// It asks for a WebSocket and gets one.
    WebSocket {
        /// What it takes of the bytes.
        bytes: usize,
        /// What is answered.
        answer: Bytes,
    },
    /// It gets nothing but this answer.
    Refused {
        /// What is answered.
        answer: Bytes,
        /// Why, for the log.
        why: String,
    },
}

impl Request {
    /// Reads a request. Pages of these origins may open a WebSocket; whoever names no origin is no browser and may, too.
    pub(super) fn read(bytes: &[u8], origins: &[String]) -> Self {
        let head = &bytes[..bytes.len().min(MAX_HEAD_BYTES)];
        let Some(end) = head.windows(4).position(|four| four == b"\r\n\r\n") else {
            return match bytes.len() {
                ..MAX_HEAD_BYTES => Self::Unfinished,
                _ => refused("431 Request Header Fields Too Large", "", "the request is too long"),
            };
        };
        let head = String::from_utf8_lossy(&bytes[..end]);
        let field = |name: &str| {
            let fields = head.split("\r\n").skip(1).filter_map(|line| line.split_once(':'));
            fields.into_iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
        };
        let asks = field("Upgrade").is_some_and(|what| what.eq_ignore_ascii_case("websocket"));
        let (Some(key), true, true) = (field("Sec-WebSocket-Key"), asks, head.starts_with("GET ")) else {
            return refused(
                "426 Upgrade Required",
                "Upgrade: websocket\r\n",
                "this port serves Lockgate clients, over the native protocol or WebSocket; probes and metrics are on \
                 the admin port (admin.listen)",
            );
        };
        if field("Sec-WebSocket-Version") != Some("13") {
            let version = "Sec-WebSocket-Version: 13\r\n";
            return refused("426 Upgrade Required", version, "only WebSocket version 13 is supported");
        }
        if let Some(origin) = field("Origin")
            && !origins.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(origin))
        {
            let why =
                format!("origin {} is not allowed; websocket.origins lists the allowed origins", origin.escape_debug());
            return refused("403 Forbidden", "", &why);
        }
        let accept = base64(digest(&SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{KEY_SUFFIX}").as_bytes()).as_ref());
        let answer = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n\r\n"
        );
        Self::WebSocket { bytes: end + 4, answer: answer.into() }
    }
}

/// The answer to somebody who is wrong here.
pub(super) fn refused(status: &str, fields: &str, why: &str) -> Request {
    let answer = format!(
        "HTTP/1.1 {status}\r\n{fields}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{why}\n",
        why.len() + 1
    );
    Request::Refused { answer: answer.into(), why: format!("HTTP: {why}") }
}

fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let bits = three.iter().fold(0, |bits, byte| bits << 8 | usize::from(*byte)) << (8 * (3 - three.len()));
        let letters = (0..4).map(|n| char::from(BASE64[bits >> (18 - 6 * n) & 63]));
        text.extend(letters.take(three.len() + 1));
        text.extend(std::iter::repeat_n('=', 3 - three.len()));
    }
    text
}
