//! Bytes and their meaning: frames, operations, errors, record batches, addresses.
//!
//! Pure: no I/O, no clock, no randomness. Everything that comes from outside is decoded here, checked once, and
//! trusted behind the door. Lives in clients and brokers alike.

mod activity;
pub mod address;
pub mod amqp;
pub mod amqp_headers;
mod backoff;
pub mod batch;
pub mod cache;
pub mod channel;
pub mod classic_consumer;
mod connections;
pub mod death;
pub mod dedup;
pub mod display;
pub mod elements;
pub mod error;
pub mod filter;
pub mod frame;
pub mod glob;
pub mod group;
pub mod ids;
pub mod key_events;
pub mod name;
pub mod op;
pub mod partitioner;
pub mod pem;
pub mod queue;
pub mod replication;
pub mod search;
mod secret;
pub mod share;
pub mod streams;
pub mod text;
pub mod transaction;
pub mod transactional_id;
pub mod typed;
pub mod value;

pub use address::HostPort;
pub use backoff::Backoff;
pub use error::{Error, ErrorKind, Reason};
pub use frame::{Frame, FrameKind, OutFrame};
pub use ids::*;
pub use name::TopicName;
pub use op::Op;

/// The messages of the files in `proto/`, generated.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod proto {
    include!(concat!(env!("OUT_DIR"), "/lockgate.rs"));
}
