//! Measures the part of the time for which a shard's thread runs.

use std::time::Duration;

use lockgate_wire::MonoTime;

use crate::clock::thread_cpu_time;

/// See the module. It is used on the shard's thread.
pub(super) struct LoadMeter {
    period_ms: u64,
    began: MonoTime,
    work_then: Duration,
}

impl LoadMeter {
    pub(super) fn new(period_ms: u64, now: MonoTime) -> Self {
        Self { period_ms, began: now, work_then: thread_cpu_time() }
    }

    /// Takes time out that the thread has spent polling for work.
    pub(super) fn discount(&mut self, polled: Duration) {
        self.work_then += polled;
    }

    /// Ends the period if it is over, and returns its percentage.
    pub(super) fn take(&mut self, now: MonoTime) -> Option<u32> {
        (now >= self.began.plus_ms(self.period_ms)).then(|| {
            let ended = std::mem::replace(self, Self::new(self.period_ms, now));
            let busy_us = self.work_then.saturating_sub(ended.work_then).as_micros() as u64;
            (100 * busy_us / now.us_since(ended.began)).min(100) as u32
        })
    }
}
