//! Decides when a reader or worker gives up on subscriptions that a broker rejects with `limit_reached`.
//!
//! The protocol advises a retry, which succeeds if other subscriptions of the session are about to end. Otherwise only
//! the application or the operator can lift the limit, so the error has to reach them.

use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, MonoTime};

use crate::error::ClientError;

/// How long a reader or worker that is opening retries at the limit without progress.
pub(super) const OPENING_GRACE_MS: u64 = 1_000;

/// Tracks the responses to the Subscribe requests of one reader or worker.
#[derive(Debug, Default)]
pub(super) struct SubscriptionLimit {
    /// The first rejection since the last progress.
    reached_at: Option<MonoTime>,
}

impl SubscriptionLimit {
    /// Restarts the grace period.
    pub(super) fn progressed(&mut self) {
        self.reached_at = None;
    }

    /// Records a response. Returns the error to fail with once the limit has held for `grace_ms`.
    pub(super) fn check(&mut self, now: MonoTime, response: &Frame, grace_ms: u64) -> Option<ClientError> {
        if response.kind != FrameKind::Error {
            self.progressed();
            return None;
        }
        let error = Some(Error::from_proto(response.message().ok()?));
        let error = error.filter(|error| error.kind == ErrorKind::LimitReached)?;
        (now.ms_since(*self.reached_at.get_or_insert(now)) >= grace_ms).then_some(ClientError::Refused(error))
    }
}
