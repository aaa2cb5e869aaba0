//! Messages that a broker sends without a request.

use bytes::Bytes;
use lockgate_wire::proto::{self, CloseReason};
use lockgate_wire::{Error, ErrorKind, SubscriptionId};

/// An unsolicited message for a session.
pub(crate) enum Push {
    Deliver(Delivery),
    Closed(Closed),
    TopologyUpdate(proto::TopologyUpdate),
    PartitionsAdded(proto::PartitionsAdded),
    GoingAway(proto::GoingAway),
}

/// Record batches for a subscription.
pub(crate) struct Delivery {
    pub(crate) body: proto::Deliver,
    pub(crate) payload: Vec<Bytes>,
}

impl Delivery {
    pub(crate) fn subscription(&self) -> SubscriptionId {
        SubscriptionId(self.body.subscription_id)
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload.iter().map(Bytes::len).sum()
    }
}

/// The end of a subscription.
pub(crate) struct Closed {
    pub(crate) subscription: SubscriptionId,
    pub(crate) reason: CloseReason,
    pub(crate) error: Error,
}

impl Closed {
    pub(crate) fn new(subscription: SubscriptionId, reason: CloseReason, error: &Error) -> Self {
        Self { subscription, reason, error: error.clone() }
    }

    /// With the reason that corresponds to the error.
    pub(crate) fn by(subscription: SubscriptionId, error: &Error) -> Self {
        Self::new(subscription, close_reason(error), error)
    }
}

/// The close reason that corresponds to an error.
pub(crate) fn close_reason(error: &Error) -> CloseReason {
    match error.kind {
        ErrorKind::TopicNotFound => CloseReason::TopicDeleted,
        ErrorKind::ShuttingDown => CloseReason::Shutdown,
        ErrorKind::Forbidden | ErrorKind::Unauthenticated => CloseReason::Unauthorized,
        _ => CloseReason::Error,
    }
}
