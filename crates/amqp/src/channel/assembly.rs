//! Joins a channel's frames into commands.

use bytes::{Bytes, BytesMut};

use crate::codec::{BasicPublish, Frame, Method, MethodId};
use crate::context::Memory;
use crate::failure::{Code, Failure};
use crate::gauge::Charge;
use crate::message::Message;

/// The largest body, which is RabbitMQ's default.
const MAX_BODY_BYTES: u64 = 16 << 20;

pub(super) enum Command {
    Method(Method),
    Publish {
        message: Message,
        is_mandatory: bool,
    },
    /// A message that cannot be accepted. Its channel fails when its turn comes.
    Refused(Failure),
    /// The connection is closing.
    Abandon,
}

impl Command {
    pub(super) fn id(&self) -> MethodId {
        match self {
            Self::Method(method) => method.id(),
            Self::Publish { .. } | Self::Refused(_) => BasicPublish::ID,
            Self::Abandon => (0, 0),
        }
    }
}

#[derive(Default)]
enum Expected {
    #[default]
    Method,
    Header(BasicPublish),
    Body {
        method: BasicPublish,
        properties: Bytes,
        body: BytesMut,
        missing: u64,
        charge: Charge,
    },
    /// The rest of an oversized body.
    Discarded(u64),
}

#[derive(Default)]
pub(super) struct Assembly(Expected);

impl Assembly {
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.0, Expected::Method)
    }

    /// Returns the command that the frame completes. Errors close the connection.
    pub(super) fn push(&mut self, frame: Frame, memory: &Memory) -> Result<Option<Command>, Failure> {
        match (std::mem::take(&mut self.0), frame) {
            (Expected::Method, Frame::Method(Method::BasicPublish(method))) if method.immediate => {
                return Err(Code::NotImplemented.because("immediate=true").at(BasicPublish::ID));
            }
            (Expected::Method, Frame::Method(Method::BasicPublish(method))) => self.0 = Expected::Header(method),
            (Expected::Method, Frame::Method(method)) => return Ok(Some(Command::Method(method))),
            // A client that learns of the channel's error may abandon the message that it is sending.
            (_, Frame::Method(method @ Method::ChannelCloseOk(_))) => return Ok(Some(Command::Method(method))),
            (Expected::Header(method), Frame::Header { body_bytes: 0, properties }) => {
                return Ok(Some(publish(method, properties, Bytes::new())));
            }
            (Expected::Header(_), Frame::Header { body_bytes, .. }) if body_bytes > MAX_BODY_BYTES => {
                self.0 = Expected::Discarded(body_bytes);
                let cause = format!("message size {body_bytes} is larger than max size {MAX_BODY_BYTES}");
                return Ok(Some(Command::Refused(Code::PreconditionFailed.because(cause))));
            }
            (Expected::Header(method), Frame::Header { body_bytes, properties }) => {
                let charge = memory.unfinished.charge(properties.len());
                memory.check_unfinished()?;
                self.0 = Expected::Body { method, properties, body: BytesMut::new(), missing: body_bytes, charge };
            }
            (Expected::Body { method, properties, mut body, missing, mut charge }, Frame::Body(part)) => {
                let missing = remaining(missing, &part)?;
                if missing == 0 && body.is_empty() {
                    return Ok(Some(publish(method, properties, part)));
                }
                body.extend_from_slice(&part);
                if missing == 0 {
                    return Ok(Some(publish(method, properties, body.freeze())));
                }
                charge.add(part.len());
                memory.check_unfinished()?;
                self.0 = Expected::Body { method, properties, body, missing, charge };
            }
            (Expected::Discarded(missing), Frame::Body(part)) => {
                if let missing @ 1.. = remaining(missing, &part)? {
                    self.0 = Expected::Discarded(missing);
                }
            }
            (Expected::Method, _) => {
                return Err(Code::UnexpectedFrame.because("expected method frame, got non method frame instead"));
            }
            (Expected::Header(_), _) => return Err(unexpected("content header")),
            (Expected::Body { .. } | Expected::Discarded(_), _) => return Err(unexpected("content body")),
        }
        Ok(None)
    }
}

fn publish(method: BasicPublish, properties: Bytes, body: Bytes) -> Command {
    let BasicPublish { exchange, routing_key, mandatory, .. } = method;
    Command::Publish { message: Message { exchange, routing_key, properties, body }, is_mandatory: mandatory }
}

fn remaining(missing: u64, part: &[u8]) -> Result<u64, Failure> {
    missing.checked_sub(part.len() as u64).ok_or_else(|| {
        let cause = format!("a body frame has {} bytes, but its content header leaves only {missing}", part.len());
        Code::FrameError.because(cause).at(BasicPublish::ID)
    })
}

fn unexpected(expected: &str) -> Failure {
    let cause = format!("expected {expected} for class 60, got non {expected} frame instead");
    Code::UnexpectedFrame.because(cause).at(BasicPublish::ID)
}
