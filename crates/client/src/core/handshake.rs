//! Decodes the responses to Hello and Auth.

use lockgate_wire::op::Body;
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, proto};

/// The response that must precede all other frames.
pub(super) fn answer_to<A: Body>(frame: &Frame, request: u64) -> Result<A, Error> {
    let broken = |what: String| Error::new(ErrorKind::BadFrame, what);
    let name = A::OP.name();
    match frame.kind {
        FrameKind::Error => Err(error_of(frame)),
        FrameKind::Response if frame.request_id == request && frame.op() == Some(A::OP) => {
            frame.message().map_err(|error| broken(format!("its response to {name} is malformed: {error}")))
        }
        _ => Err(broken(format!("it sent another frame before responding to {name}"))),
    }
}

pub(super) fn error_of(frame: &Frame) -> Error {
    match frame.message::<proto::Error>() {
        Ok(error) => Error::from_proto(error),
        Err(error) => Error::new(ErrorKind::BadFrame, format!("it sent an error that cannot be decoded: {error}")),
    }
}
