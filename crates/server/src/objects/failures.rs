//! The library's errors as the engine's failures.
//!
//! The library's messages quote request URLs and response bodies, which may hold signatures and session tokens. So a
//! failure takes only the HTTP status and the service's error code, or else the redacted root cause.

use std::error::Error;
use std::io;

use lockgate_engine::object_store::{Failure, FailureKind};
use object_store::RetryError;

const CAUSE_CHARS_MAX: usize = 200;
const CODE_BYTES_MAX: usize = 64;
/// Parts of the URLs at which the library looks for credentials if the environment has none.
const METADATA_SERVICES: [&str; 3] = ["/latest/api/token", "/computeMetadata/", "/metadata/identity/"];

pub(super) const CHECK_ADDRESS: &str = "check the URL, object_store.endpoint and object_store.region";
const CHECK_CREDENTIALS: &str = "check the credentials in the broker's environment, and their permissions";

pub(super) fn misconfigured(message: impl Into<String>) -> Failure {
    Failure { kind: FailureKind::Misconfigured, message: message.into() }
}

pub(super) fn unavailable(message: impl Into<String>) -> Failure {
    Failure { kind: FailureKind::Unavailable, message: message.into() }
}

pub(super) fn damaged(message: impl Into<String>) -> Failure {
    Failure { kind: FailureKind::Damaged, message: message.into() }
}

/// Classifies an error. `action` completes "cannot", and names the object and the store.
pub(super) fn classify(action: &str, error: &object_store::Error) -> Failure {
    let (kind, why) = diagnose(error);
    Failure { kind, message: format!("cannot {action}: {why}") }
}

/// Whether the store has responded with HTTP 400.
pub(super) fn is_bad_request(error: &object_store::Error) -> bool {
    chain(error)
        .iter()
        .find_map(|error| error.downcast_ref::<RetryError>()?.status())
        .is_some_and(|status| status == 400)
}

fn diagnose(error: &object_store::Error) -> (FailureKind, String) {
    use FailureKind::{Misconfigured, Missing, Unavailable};
    let chain = chain(error);
    let request = chain.iter().find_map(|error| error.downcast_ref::<RetryError>());
    let status = request.and_then(RetryError::status).map(|status| status.as_u16());
    let code = request.and_then(RetryError::body).and_then(error_code).unwrap_or_default();
    let cause = match status {
        Some(status) => format!("HTTP {status} {code}").trim_end().to_owned(),
        None => root_cause(error),
    };
    let io_kind = chain.iter().find_map(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind);
    let is_read_only = matches!(io_kind, Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem));
    let is_full = matches!(io_kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded));
    let is_not_found = matches!(error, object_store::Error::NotFound { .. });
    let request_text = request.map(ToString::to_string).unwrap_or_default();
    let (kind, problem, remedy) = match status {
        _ if is_not_found && matches!(code, "" | "NoSuchKey" | "BlobNotFound") => {
            return (Missing, "it does not exist".into());
        }
        _ if METADATA_SERVICES.iter().any(|path| request_text.contains(path)) => (
            Misconfigured,
            "neither the environment nor instance metadata has credentials",
            "set them in the broker's environment",
        ),
        _ if is_full || status == Some(507) || code.contains("Quota") => {
            (Unavailable, "the store is full", "free space, or lower backup.retention")
        }
        Some(404) => (Misconfigured, "the bucket does not exist", CHECK_ADDRESS),
        Some(401 | 403) => (Misconfigured, "access is denied", CHECK_CREDENTIALS),
        Some(400) if code.contains("Token") => (Misconfigured, "access is denied", CHECK_CREDENTIALS),
        Some(300..=400 | 405) if !matches!(code, "RequestTimeout" | "IncompleteBody") => {
            (Misconfigured, "the store rejects the request", CHECK_ADDRESS)
        }
        None if cause.contains("configured region") => (Misconfigured, "the bucket is elsewhere", CHECK_ADDRESS),
        None if cause.contains("AccessDenied") => (Misconfigured, "access is denied", CHECK_CREDENTIALS),
        None if cause.contains("invalid peer certificate") => (
            Misconfigured,
            "the store's certificate is not trusted",
            "install its CA certificate, or name that in SSL_CERT_FILE",
        ),
        None if is_read_only && request.is_none() => {
            (Misconfigured, "access is denied", "check the directory's owner, mode and mount options")
        }
        _ => (Unavailable, "the store is unavailable", "check that it is running and reachable"),
    };
    (kind, format!("{problem} ({cause}); {remedy}"))
}

/// The error and its causes, outermost first.
fn chain<'a>(error: &'a (dyn Error + 'static)) -> Vec<&'a (dyn Error + 'static)> {
    let (mut chain, mut next) = (Vec::new(), Some(error));
    while let Some(error) = next {
        chain.push(error);
        next = error.source();
    }
    chain
}

/// The innermost error, without anything that could be a credential.
pub(super) fn root_cause(error: &object_store::Error) -> String {
    chain(error).last().map(|cause| redact(&cause.to_string())).unwrap_or_default()
}

/// Removes quotations, URLs and parameters.
fn redact(text: &str) -> String {
    let unquoted = match (text.find('"'), text.rfind('"')) {
        (Some(first), Some(last)) if first < last => format!("{}…{}", &text[..first], &text[last + 1..]),
        _ => text.to_owned(),
    };
    let words =
        unquoted.split_whitespace().map(|word| if word.contains("://") || word.contains('=') { "…" } else { word });
    words.collect::<Vec<_>>().join(" ").chars().take(CAUSE_CHARS_MAX).collect()
}

/// The `<Code>` of an XML error response, which all three clouds send.
fn error_code(body: &str) -> Option<&str> {
    let code = body.split_once("<Code>")?.1.split_once("</Code>")?.0.trim();
    (code.len() <= CODE_BYTES_MAX && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_lose_urls_parameters_and_quotations() {
        assert_eq!(redact("for url (https://h/a?sig=secret): sig=secret\nfailed"), "for url … … failed");
        assert_eq!(
            redact(r#"invalid type: string "a \"secret\"", expected map"#),
            "invalid type: string …, expected map"
        );
    }
}
