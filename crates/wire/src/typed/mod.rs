//! Decoded requests, responses and pushes. The engine works on these, and the Kafka, Redis and HTTP frontends exchange
//! them with it directly, without frames.

/// The type in which a variant holds its message.
macro_rules! stored {
    ($body:ty) => { $body };
    ($body:ty, Box) => { Box<$body> };
}

/// The message of such a variant.
macro_rules! taken {
    ($body:expr) => {
        $body
    };
    ($body:expr, Box) => {
        *$body
    };
}

mod push;
mod request;
mod response;

use bytes::Bytes;

pub use self::push::{Closed, Delivery, Push, close_reason};
pub use self::request::Request;
pub use self::response::{Outcome, Response};

// Each is moved about twenty times between a socket and a partition, so one large variant would slow every request.
const _: () = assert!(size_of::<Request>() <= 144 && size_of::<Outcome>() <= 128 && size_of::<Push>() <= 128);

/// The waiting fetches of a frontend's or a gateway's session that do not count towards its request limit.
pub const MAX_LONG_POLLS: u32 = 32_768;

/// A received payload in the form of an outgoing one.
pub fn pieces(payload: Bytes) -> Vec<Bytes> {
    if payload.is_empty() { Vec::new() } else { vec![payload] }
}
