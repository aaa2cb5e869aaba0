//! A request of any type. Code that takes one is compiled once, instead of once per request type and crate.

use bytes::Bytes;
use lockgate_wire::op::Body;
use lockgate_wire::typed::Request;
use lockgate_wire::{FrameKind, Op, OutFrame, PartitionId};

/// What a call needs of a [`Body`].
pub(crate) trait Outgoing: Sync {
    fn op(&self) -> Op;
    /// The partition whose leader must serve it; `None` if any broker can.
    fn target(&self) -> Option<PartitionId>;
    fn body_bytes(&self) -> usize;
    fn frame(&self, request_id: u64, payload: Option<Bytes>) -> OutFrame;
    /// `None` if it is not a client request.
    fn typed(&self, payload: Bytes) -> Option<Request>;
}

impl<B: Body> Outgoing for B {
    fn op(&self) -> Op {
        B::OP
    }

    fn target(&self) -> Option<PartitionId> {
        self.partition()
    }

    fn body_bytes(&self) -> usize {
        self.encoded_len()
    }

    fn frame(&self, request_id: u64, payload: Option<Bytes>) -> OutFrame {
        OutFrame::new(FrameKind::Request, request_id, self, Vec::from_iter(payload))
    }

    fn typed(&self, payload: Bytes) -> Option<Request> {
        self.to_request(payload)
    }
}
