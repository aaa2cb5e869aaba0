//! A step that is repeated between the rounds, with its last result.

use std::time::{Duration, Instant};

use crate::fault::{Fault, Result};
use crate::kafka::task::Task;
use crate::retry::Outage;

/// A slow step pauses for this multiple of its duration, up to the maximum.
const REST_FACTOR: u32 = 5;
const REST_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Periodic<T> {
    pub(crate) last: T,
    pub(crate) outage: Outage,
    /// When it last ended, and how long it rests at least.
    rest: Option<(Instant, Duration)>,
    /// A run in the background, which yields its result and its duration.
    running: Option<Task<(Result<T>, Duration)>>,
}

impl<T: 'static> Periodic<T> {
    pub(crate) fn is_due(&self, interval: Duration) -> bool {
        self.running.is_none() && self.rest.is_none_or(|(since, rest)| since.elapsed() >= interval.max(rest))
    }

    pub(crate) fn record(&mut self, took: Duration, result: Result<T>, limit: Duration) -> Result<()> {
        // The time of a failure or of the first run, which creates everything, does not predict the next.
        let is_typical = result.is_ok() && self.rest.is_some();
        let (now, rest) = (Instant::now(), if is_typical { took * REST_FACTOR } else { Duration::ZERO });
        self.rest = Some((now, rest.min(REST_MAX)));
        if let Some(outcome) = self.outage.record(now - took, result, limit)? {
            self.last = outcome;
        }
        Ok(())
    }

    /// Runs the step in the background.
    pub(crate) fn start(&mut self, step: impl Future<Output = Result<T>> + 'static) {
        let started = Instant::now();
        self.running = Some(Task::start(async move { (step.await, started.elapsed()) }));
    }

    pub(crate) fn cancel(&mut self) {
        self.running = None;
    }
}

impl<T: From<Fault> + 'static> Periodic<T> {
    /// Adopts the result of the background run, if that has ended. Transient faults are retried without limit.
    pub(crate) async fn collect(&mut self) {
        let Some(task) = &mut self.running else { return };
        let Some((result, took)) = task.result(Duration::ZERO).await else { return };
        self.running = None;
        if let Err(fault) = self.record(took, result, Duration::MAX) {
            self.last = fault.into();
        }
    }
}
