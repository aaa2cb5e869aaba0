//! Closes the active segment before it is full, so that compaction can free its dead records, or so that a restart
//! need not scan it.

use lockgate_catalog::TopicView;
use lockgate_engine_log::log::Log;
use lockgate_wire::{MonoTime, Offset};

/// The least time between two closes.
const INTERVAL_MS_MIN: u64 = 5_000;
/// The most closed segments that wait for `min_compaction_lag_ms`.
const YOUNG_SEGMENTS_MAX: u64 = 8;
/// A segment is closed for a restart's sake from this size on…
const SCANNED_BYTES_MIN: u64 = 2 << 20;
/// …and only if its scan costs more than reading the seals of the log, each of which counts as this many bytes.
const SEAL_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(crate) struct EarlyClose {
    /// Set while a pass would be due if the active segment were closed.
    interval_ms: Option<u64>,
    /// A checkpoint has made the segment durable.
    is_requested: bool,
    closed_at: Option<MonoTime>,
    /// The log's end when the close became due. Steady writes would never leave all of the log flushed.
    flush_to: Option<Offset>,
}

impl EarlyClose {
    pub(super) fn set_needed(&mut self, is_needed: bool, topic: &TopicView) {
        let interval_ms = (topic.config.min_compaction_lag_ms / YOUNG_SEGMENTS_MAX).max(INTERVAL_MS_MIN);
        self.interval_ms = is_needed.then_some(interval_ms);
    }

    /// Has the segment closed if a restart would gain from that. Returns whether it will be.
    pub(super) fn checkpointed(&mut self, log: &Log) -> bool {
        let bytes_min = SCANNED_BYTES_MIN.max(log.segments.count() as u64 * SEAL_BYTES);
        self.is_requested = log.segments.active_bytes() >= bytes_min;
        self.is_requested
    }

    /// Closes the segment if that is due. Returns whether it waits for a flush, which must then not be deferred.
    pub(crate) fn run(&mut self, now: MonoTime, log: &mut Log) -> bool {
        let is_due = self.is_requested
            || self.interval_ms.is_some_and(|ms| self.closed_at.is_none_or(|at| now.ms_since(at) >= ms));
        self.flush_to = is_due.then(|| self.flush_to.map_or(log.end(), |end| end.min(log.end())));
        // A segment with staged frames cannot be closed.
        let may_close = !log.is_in_flight() && !log.segments.has_stage();
        if self.flush_to.take_if(|end| may_close && log.segments.end_offset() >= *end).is_some() {
            log.segments.close();
            self.closed_at = Some(now);
            self.is_requested = false;
        }
        self.flush_to.is_some()
    }
}
