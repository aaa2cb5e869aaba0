//! When a failed request is sent again. The caller decides which failures are safe to repeat.

use lockgate_wire::MonoTime;

use crate::Clock;

/// A pause is a quarter of the time since the first failure, so a short outage adds little delay, and a long one little
/// load.
#[derive(Clone, Copy)]
pub struct RetryPolicy {
    /// The shortest pause.
    pub min_pause_ms: u64,
    /// The longest pause.
    pub max_pause_ms: u64,
    /// A failure this long after the first one is final.
    pub timeout_ms: u64,
}

impl RetryPolicy {
    /// Pauses of one length.
    pub const fn every(pause_ms: u64, timeout_ms: u64) -> Self {
        Self { min_pause_ms: pause_ms, max_pause_ms: pause_ms, timeout_ms }
    }

    /// Repeats an attempt while its error is transient, and returns the last result.
    pub async fn run<T, E, F: Future<Output = Result<T, E>>>(
        self,
        clock: &Clock,
        mut attempt: impl FnMut() -> F,
        mut is_transient: impl FnMut(&E) -> bool,
    ) -> Result<T, E> {
        let mut backoff = Backoff::default();
        loop {
            match attempt().await {
                Err(error) if is_transient(&error) => backoff.pause(self, clock, error).await?,
                result => return result,
            }
        }
    }
}

/// The consecutive failures of one request.
#[derive(Clone, Copy, Default)]
pub struct Backoff {
    failing_since: Option<MonoTime>,
    retry_at: MonoTime,
}

impl Backoff {
    /// Records a failure, and returns when to retry. `None`: the policy's timeout has passed.
    pub fn failed(&mut self, policy: RetryPolicy, now: MonoTime) -> Option<MonoTime> {
        let failing_ms = now.ms_since(*self.failing_since.get_or_insert(now));
        self.retry_at = now.plus_ms((failing_ms / 4).clamp(policy.min_pause_ms, policy.max_pause_ms));
        (failing_ms < policy.timeout_ms).then_some(self.retry_at)
    }

    /// The next failure is a first one again.
    pub fn succeeded(&mut self) {
        self.failing_since = None;
    }

    /// The end of the last pause, also beyond the timeout.
    pub fn retry_at(&self) -> MonoTime {
        self.retry_at
    }

    /// Records a failure and waits for the next attempt, or returns the error if there is none.
    pub async fn pause<E>(&mut self, policy: RetryPolicy, clock: &Clock, error: E) -> Result<(), E> {
        clock.until(self.failed(policy, clock.now()).ok_or(error)?, || false).await;
        Ok(())
    }
}
