//! Errors as HTTP responses. They are the protocol's errors, whose codes are HTTP status codes.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use lockgate_client::ClientError;
use lockgate_wire::error::Advice;
use lockgate_wire::{Error, ErrorKind};
use serde::Serialize;
use utoipa::ToSchema;

/// A parser's message may quote the input.
const MESSAGE_CHARS: usize = 500;
const UNAVAILABLE: &str = "unavailable";

pub(crate) type Result<T> = std::result::Result<T, ApiError>;

/// The body of every error response.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = Error)]
pub(crate) struct ApiError {
    pub(crate) error: Box<ErrorDetails>,
}

#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub(crate) struct ErrorDetails {
    /// The HTTP status code.
    code: u16,
    /// A stable name of the cause, such as `topic_not_found`.
    kind: &'static str,
    /// A stable name of a cause within the kind. Releases add new ones. `unavailable`, which ends retries, has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// `terminal`: not applied, and would fail again. `retry`: not applied. `unknown`: possibly applied.
    advice: &'static str,
    /// What was wrong, and how to correct it.
    pub(crate) message: String,
    /// The limit that was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    /// The least delay before a retry, if a rate quota is exhausted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry_after_ms: Option<u32>,
    /// The first readable offset, if an offset was out of range.
    #[serde(skip_serializing_if = "Option::is_none")]
    earliest_offset: Option<u64>,
    /// The end of the readable offsets, if an offset was out of range.
    #[serde(skip_serializing_if = "Option::is_none")]
    high_watermark: Option<u64>,
    /// The current version, if `if_version` did not match.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The positions in the request of the records or receipts that were applied despite the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<Vec<usize>>,
}

impl ApiError {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error::new(kind, message).into()
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidRequest, message)
    }

    pub(crate) fn shutting_down() -> Self {
        Self::new(ErrorKind::ShuttingDown, "the node is shutting down; retry through another one")
    }

    /// An error that the native protocol has no kind for.
    pub(crate) fn http(code: u16, message: impl Into<String>) -> Self {
        let kind = match code {
            404 => "not_found",
            405 => "method_not_allowed",
            408 => "request_timeout",
            410 => "gap",
            415 => "unsupported_media_type",
            421 => "misdirected_request",
            _ => UNAVAILABLE,
        };
        let advice = if matches!(code, 408 | 503) { "retry" } else { "terminal" };
        Self { error: Box::new(ErrorDetails { code, kind, advice, message: message.into(), ..Default::default() }) }
    }

    pub(crate) fn is(&self, kind: ErrorKind) -> bool {
        self.error.kind == kind.name()
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        self.error.advice != "terminal"
    }
}

/// Returns the value if it is in the range.
pub(crate) fn bounded(name: &str, value: u32, range: std::ops::RangeInclusive<u32>) -> Result<u32> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (min, max) = range.into_inner();
    let error = Error::new(ErrorKind::InvalidRequest, format!("{name} is {value}; allowed: {min} to {max}"));
    Err(error.with_limit(max.into()).into())
}

/// The error for a count above its limit.
pub(crate) fn too_many(what: &str, count: usize, max: usize) -> ApiError {
    let message = format!("the request has {count} {what}; send at most {max} at a time");
    Error::new(ErrorKind::InvalidRequest, message).with_limit(max as u64).into()
}

/// The error for a part of a request that cannot be parsed.
pub(crate) fn malformed(part: &str, error: impl ToString) -> ApiError {
    let why: String = error.to_string().chars().take(MESSAGE_CHARS).collect();
    ApiError::invalid(format!("invalid {part}: {why}"))
}

impl From<Error> for ApiError {
    fn from(Error { kind, message, details }: Error) -> Self {
        let advice = match kind.advice() {
            Advice::Terminal => "terminal",
            Advice::Retry | Advice::Redirect => "retry",
            Advice::Unknown => "unknown",
        };
        let error = ErrorDetails {
            code: kind.code(),
            kind: kind.name(),
            reason: details.reason.map(lockgate_wire::Reason::name),
            advice,
            message,
            limit: details.limit,
            retry_after_ms: details.retry_after_ms,
            earliest_offset: details.earliest_offset,
            high_watermark: details.high_watermark,
            version: details.version,
            applied: None,
        };
        Self { error: Box::new(error) }
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match error {
            ClientError::NotFound(error) | ClientError::Refused(error) => error.into(),
            ClientError::OutcomeUnknown { .. } => Self::new(ErrorKind::OutcomeUnknown, message),
            ClientError::InvalidArgument(_) => Self::invalid(message),
            ClientError::OffsetOutOfRange { earliest, high_watermark, .. } => {
                let mut error = Self::new(ErrorKind::OffsetOutOfRange, message);
                (error.error.earliest_offset, error.error.high_watermark) = (Some(earliest.0), Some(high_watermark.0));
                error
            }
            ClientError::RecordTooLarge { limit, .. } => {
                Error::new(ErrorKind::BatchTooLarge, message).with_limit(limit as u64).into()
            }
            ClientError::Corrupt { .. } => Self::new(ErrorKind::LogDamaged, message),
            ClientError::Protocol(_) => Self::new(ErrorKind::Internal, message),
            ClientError::Unavailable { .. }
            | ClientError::Connect { .. }
            | ClientError::BufferFull { .. }
            | ClientError::TooManyCalls { .. }
            | ClientError::Closed => Self::http(503, message),
        }
    }
}

/// A response extension with a copy of an `unavailable` error.
#[derive(Clone)]
pub(crate) struct Unavailable(ApiError);

impl Unavailable {
    /// The error to report instead during a shutdown. It keeps the original message and the applied positions.
    pub(crate) fn during_shutdown(self) -> ApiError {
        let (mut error, shutdown) = (self.0.error, ApiError::shutting_down().error);
        error.kind = shutdown.kind;
        error.message = format!("{} ({})", shutdown.message, error.message);
        ApiError { error }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let code = StatusCode::from_u16(self.error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let delay = self.error.retry_after_ms.map(|ms| [(header::RETRY_AFTER, ms.div_ceil(1_000))]);
        let unavailable = (self.error.kind == UNAVAILABLE).then(|| Extension(Unavailable(self.clone())));
        let mut response = (code, delay, unavailable, Json(self)).into_response();
        // Never `Basic`: a browser would prompt for a password, and then send it with other pages' requests.
        let (name, value) = match code {
            StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}
