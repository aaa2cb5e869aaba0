//! Errors, as the host's error classes need them.

use lockgate_client::{ClientError, SettleError};

/// A failed call.
pub struct Failure {
    /// Selects the host's error class.
    pub(crate) class: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        ClientError::InvalidArgument(message.into()).into()
    }

    pub(crate) fn no_operation(name: &str) -> Self {
        Self::invalid(format!("the native module has no operation {name}; rebuild the package"))
    }

    pub(crate) fn forked() -> Self {
        let message = "this object belongs to the parent process; open it again after the fork".into();
        Self { class: "closed", kind: "forked", message }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.class == "not_found"
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let class = match error {
            ClientError::OutcomeUnknown { .. } => "outcome_unknown",
            ClientError::NotFound(_) => "not_found",
            ClientError::Unavailable { .. }
            | ClientError::Connect { .. }
            | ClientError::BufferFull { .. }
            | ClientError::TooManyCalls { .. } => "unavailable",
            ClientError::Refused(_) | ClientError::OffsetOutOfRange { .. } => "refused",
            ClientError::InvalidArgument(_) | ClientError::RecordTooLarge { .. } => "invalid_argument",
            ClientError::Corrupt { .. } | ClientError::Protocol(_) => "other",
            ClientError::Closed => "closed",
        };
        let message = match error {
            ClientError::Closed => "the client, reader or worker is closed; open a new one".into(),
            _ => error.to_string(),
        };
        Self { class, kind: error.kind(), message }
    }
}

impl From<SettleError> for Failure {
    fn from(error: SettleError) -> Self {
        match error {
            SettleError::Client(error) => error.into(),
            error => Self { class: "lease_lost", kind: "lease_lost", message: error.to_string() },
        }
    }
}
