//! The default behaviour of the engine's stand-ins in the frontend targets.

use bytes::Bytes;
use lockgate_wire::typed::{Request, Response};
use lockgate_wire::{Frame, FrameKind};

/// A response of the right type, with default values.
pub(crate) fn empty_response(request: &Request) -> Response {
    let (op, body, payload) = (request.op().number(), Bytes::new(), Bytes::new());
    let frame = Frame { kind: FrameKind::Response, flags: 0, op, request_id: 1, body, payload };
    Response::decode(frame).expect("every request has a response")
}
