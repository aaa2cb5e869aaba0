//! Typed responses, and the replies that carry them back to a session or a peer.

use bytes::Bytes;
use lockgate_wire::{Error, ShardId, proto};

use super::operations::with_responses;
use super::origin::{Origin, SessionRef};
use super::push::{Closed, Delivery};

macro_rules! response {
    ($($op:ident($body:ident)),+; $($bulk_op:ident($bulk_body:ident)),+) => {
        /// A successful response.
        pub(crate) enum Response {
            $($op(proto::$body),)+
            $($bulk_op(proto::$bulk_body, Vec<Bytes>),)+
        }

        $(impl From<proto::$body> for Response {
            fn from(body: proto::$body) -> Self {
                Self::$op(body)
            }
        })+
    };
}
with_responses!(response);

/// The result of a request.
pub(crate) type Outcome = Result<Response, Error>;

/// What a component has for a session or a peer. The shard routes it, over the mesh if necessary.
pub(crate) enum Reply {
    /// Completes a request. `None`: nothing is sent, and only the request's charge is released.
    Response { origin: Origin, outcome: Option<Outcome> },
    /// A request from this shard is waiting for data, and has released its mesh slot.
    Waiting { shard: ShardId },
    /// A delivery, which occupies its subscription's slot until the session takes it.
    Deliver { session: SessionRef, delivery: Delivery },
    /// A subscription has ended.
    Closed { session: SessionRef, closed: Closed },
}

impl Reply {
    /// The shard that has to handle it.
    pub(crate) fn shard(&self) -> ShardId {
        match self {
            Self::Response { origin, .. } => origin.shard,
            Self::Waiting { shard } => *shard,
            Self::Deliver { session, .. } | Self::Closed { session, .. } => session.shard,
        }
    }
}
