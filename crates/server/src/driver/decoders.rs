//! The HTTP and WebSocket decoders as functions of bytes, for fuzzing.

use bytes::Bytes;
use lockgate_wire::frame::FrameError;

use super::http::Request;
use super::websocket::WebSocket;

/// The response to a complete HTTP request, and the request's length if it opens a WebSocket. `origins` are the allowed
/// web origins.
pub fn http(bytes: &[u8], origins: &[String]) -> Option<(Bytes, Option<usize>)> {
    match Request::read(bytes, origins) {
        Request::Incomplete => None,
        Request::WebSocket { bytes, response } => Some((response, Some(bytes))),
        Request::Refused { response, .. } => Some((response, None)),
    }
}

/// The decoded client side of a WebSocket.
#[derive(PartialEq, Eq, Debug)]
pub struct Unwrapped {
    /// The stream of frames.
    pub frames: Vec<u8>,
    /// The pending response to a ping.
    pub pong: Option<Bytes>,
    /// The client has sent a close frame.
    pub has_ended: bool,
}

/// Decodes a client's WebSocket bytes, which arrive in these chunks.
pub fn websocket<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Result<Unwrapped, FrameError> {
    let (mut socket, mut frames) = (WebSocket::default(), Vec::new());
    for part in parts {
        let begin = frames.len();
        frames.extend_from_slice(part);
        socket.decode(&mut frames, begin)?;
    }
    Ok(Unwrapped { frames, pong: socket.take_pong(), has_ended: socket.has_ended() })
}
