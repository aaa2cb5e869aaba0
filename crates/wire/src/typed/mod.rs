//! Decoded requests, responses and pushes. The engine works on these, and the Kafka, Redis and HTTP frontends exchange
//! them with it directly, without frames.

mod push;
mod request;
mod response;

use bytes::Bytes;

pub use self::push::{Closed, Delivery, Push, close_reason};
pub use self::request::Request;
pub use self::response::{Outcome, Response};

/// The waiting fetches of a frontend's or a gateway's session that do not count towards its request limit.
pub const MAX_LONG_POLLS: u32 = 32_768;

/// A received payload in the form of an outgoing one.
pub fn pieces(payload: Bytes) -> Vec<Bytes> {
    if payload.is_empty() { Vec::new() } else { vec![payload] }
}
