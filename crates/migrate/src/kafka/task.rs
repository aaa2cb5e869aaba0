//! Work that continues in the background of later rounds.

use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

/// A task of the current `LocalSet`. Dropping it cancels the work.
pub(crate) struct Task<T> {
    pub(crate) started: Instant,
    handle: JoinHandle<T>,
}

impl<T: 'static> Task<T> {
    pub(crate) fn start(work: impl Future<Output = T> + 'static) -> Self {
        Self { started: Instant::now(), handle: tokio::task::spawn_local(work) }
    }

    /// The result, if it arrives within `limit`. Afterwards the task must be dropped.
    pub(crate) async fn result(&mut self, limit: Duration) -> Option<T> {
        let joined = match self.handle.is_finished() {
            true => (&mut self.handle).await,
            false if limit.is_zero() => return None,
            false => tokio::time::timeout(limit, &mut self.handle).await.ok()?,
        };
        Some(joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.handle.abort();
    }
}
