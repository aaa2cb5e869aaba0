//! The retries of `copy --follow` for Redis and RabbitMQ.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use lockgate_client::ClientError;

use crate::args::Global;
use crate::failure::Failure;
use crate::{escape, output};

const PAUSE: Duration = Duration::from_secs(1);
/// How often the same failure is reported.
const REMINDER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Retries {
    reported: Option<(String, Instant)>,
}

impl Retries {
    /// Reports a transient failure and pauses. Any other failure is returned.
    pub(super) async fn pause(&mut self, failure: Failure, global: &Global) -> Result<(), Failure> {
        if !is_transient(&failure) {
            return Err(failure);
        }
        let text = failure.to_string();
        if self.reported.as_ref().is_none_or(|(last, at)| *last != text || at.elapsed() >= REMINDER) {
            output::note(global, format_args!("warning: {}; retrying until interrupted", escape::message(&text)));
            self.reported = Some((text, Instant::now()));
        }
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }
}

/// Rejected credentials and certificates need the operator.
fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Io { error, .. } => {
            !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidData | ErrorKind::NotFound)
        }
        Failure::Client(error) => matches!(
            error,
            ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. } | ClientError::Connect { .. }
        ),
        Failure::Incomplete { .. } => true,
        _ => false,
    }
}
