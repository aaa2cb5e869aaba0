//! Socket and listener types shared by the client, peer and admin ports.

pub(crate) mod http;
mod listener;
mod socket;
mod throttle;

pub(crate) use listener::Listener;
pub(crate) use socket::{ACCEPT_BACKOFF, BoundSocket};
pub(crate) use throttle::LogThrottle;
