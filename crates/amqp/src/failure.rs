//! The errors that close a channel or a connection.

use std::fmt;

use bytes::{Bytes, BytesMut};
use lockgate_wire::Error;
use lockgate_wire::amqp::reply_code;

use crate::codec::{ChannelClose, ConnectionClose, DecodeError, MethodId, put_method};

/// The response to the protocol header on a listener that does not accept the connection.
pub fn refusal(cause: &str) -> Bytes {
    let mut out = BytesMut::new();
    put_method(&mut out, 0, Code::NotAllowed.because(cause).to_connection_close());
    out.freeze()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Code {
    ConnectionForced = 320,
    AccessRefused = 403,
    NotFound = 404,
    ResourceLocked = 405,
    PreconditionFailed = 406,
    FrameError = 501,
    CommandInvalid = 503,
    ChannelError = 504,
    UnexpectedFrame = 505,
    ResourceError = 506,
    NotAllowed = 530,
    NotImplemented = 540,
    InternalError = 541,
}

impl Code {
    pub(crate) fn because(self, cause: impl Into<String>) -> Failure {
        Failure { code: self, cause: cause.into(), method: (0, 0) }
    }

    fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    cause: String,
    /// The method that has failed, or zeros.
    method: MethodId,
}

impl Failure {
    pub(crate) fn at(self, method: MethodId) -> Self {
        Self { method, ..self }
    }

    /// Whether it closes only its channel.
    pub(crate) fn is_soft(&self) -> bool {
        (400..500).contains(&(self.code as u16))
    }

    pub(crate) fn to_channel_close(&self) -> ChannelClose {
        let ConnectionClose { code, text, class_id, method_id } = self.to_connection_close();
        ChannelClose { code, text, class_id, method_id }
    }

    pub(crate) fn to_connection_close(&self) -> ConnectionClose {
        let (class_id, method_id) = self.method;
        ConnectionClose { code: self.code as u16, text: self.to_string().as_str().into(), class_id, method_id }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} - {}", self.code.name(), self.cause)
    }
}

/// An error that is still transient after its retries closes the connection, so that the client tries another broker.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match reply_code(&error) {
            Some(403) => Code::AccessRefused,
            Some(404) => Code::NotFound,
            Some(405) => Code::ResourceLocked,
            Some(_) => Code::PreconditionFailed,
            None => Code::InternalError,
        };
        code.because(error.message)
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::UnknownMethod(class, method) => {
                Code::NotImplemented.because(error.to_string()).at((class, method))
            }
            DecodeError::ContentClass(_) => Code::UnexpectedFrame.because(error.to_string()),
            _ => Code::FrameError.because(error.to_string()),
        }
    }
}
