//! Sealing: makes segments durable, one at a time, so that journal files can be reclaimed.

use lockgate_wire::WallMs;

use super::retention::is_older;
use super::summary::Segment;
use super::{Maintenance, Segments, index, index_path, log_path};
use crate::disk::{DiskError, FileOp};

impl Segments {
    /// Whether all closed segments are durable, as after a start. Sealing them then writes back no data.
    pub fn closed_are_durable(&self) -> bool {
        self.closed_segments().all(|segment| segment.durable_bytes == segment.bytes)
    }

    /// Plans to seal the oldest closed, unsealed segment: sync its log, then write the seal. Report the result to
    /// [`Segments::sealed`]; a failed plan must not be retried unchanged. A plan that has not started may be
    /// [cancelled](Segments::cancel_seal). `None` if there is no such segment, or another seal or removal is in flight.
    pub fn next_seal(&mut self) -> Option<Vec<FileOp>> {
        if self.in_flight.is_some() || self.sync_failed {
            return None;
        }
        let segment = self.oldest_unsealed()?;
        if self.written_bytes(segment) < segment.bytes {
            return None;
        }
        let path = log_path(&self.config.directory, segment.base);
        let seal = FileOp::Replace {
            path: index_path(&self.config.directory, segment.base),
            pieces: vec![index::encode(segment)],
        };
        self.in_flight = Some(Maintenance::Seal(segment.base));
        Some(vec![FileOp::Sync { path }, seal])
    }

    /// Whether a closed segment is not sealed yet.
    pub fn has_rolled(&self) -> bool {
        self.oldest_unsealed().is_some()
    }

    fn oldest_unsealed(&self) -> Option<&Segment> {
        self.closed_segments().find(|segment| !segment.sealed)
    }

    pub(super) fn closed_segments(&self) -> impl Iterator<Item = &Segment> {
        let is_active = self.segments.back().is_some_and(|last| self.closed != Some(last.base));
        self.segments.iter().take(self.segments.len() - usize::from(is_active))
    }

    /// The size of the segment that takes appends; 0 if the next append starts one.
    pub fn active_bytes(&self) -> u64 {
        self.segments.back().filter(|last| !last.sealed && self.closed != Some(last.base)).map_or(0, |last| last.bytes)
    }

    /// Closes the last segment if it is due to roll by age. Call it only between entries.
    pub fn close_if_old(&mut self, now: WallMs) {
        let since = self.segments.back().and_then(|last| last.first_append_time);
        if since.zip(self.config.segment_ms).is_some_and(|(since, ms)| is_older(since, now, ms)) {
            self.close();
        }
    }

    /// Closes the last segment, unless it is being written. Call it only between entries.
    pub fn close(&mut self) {
        if let Some(last) = self.segments.back().filter(|_| !self.has_stage() && self.unwritten.is_empty()) {
            self.closed = Some(last.base);
        }
    }

    /// Plans to sync the unsealed logs, so that journal files can be reclaimed. Earlier appends are durable afterwards
    /// if the plans execute in order. Report a failure with [`Segments::sync_failed`].
    pub fn sync_unsealed(&self) -> Vec<FileOp> {
        let unsealed = self.segments.iter().filter(|segment| !segment.sealed);
        unsealed.map(|segment| FileOp::Sync { path: log_path(&self.config.directory, segment.base) }).collect()
    }

    /// Whether `path` is a current segment's log. One that retention has removed since a sync was planned needs no
    /// sync.
    pub fn has_log(&self, path: &str) -> bool {
        self.segments.iter().any(|segment| *log_path(&self.config.directory, segment.base) == *path)
    }

    /// Reports a failed sync of a log. A later success would prove nothing, so no more data counts as durable until the
    /// segments are reopened.
    pub fn sync_failed(&mut self) {
        self.sync_failed = true;
    }

    /// Whether a sync of a log has failed since the segments were opened.
    pub fn has_failed_sync(&self) -> bool {
        self.sync_failed
    }

    /// Completes the in-flight seal. It may be planned again unless a sync of the log or its directory failed.
    ///
    /// # Panics
    /// If no seal is in flight.
    pub fn sealed(&mut self, result: Result<(), &DiskError>) {
        let Some(Maintenance::Seal(base)) = self.in_flight.take() else { panic!("no seal is in flight") };
        let at = self.segments.binary_search_by_key(&base, |segment| segment.base);
        let at = at.expect("nothing is removed while a seal is in flight");
        match result {
            Ok(()) => {
                self.segments[at].sealed = true;
                self.segments[at].first_append_time = None;
                self.segments[at].durable_bytes = self.segments[at].bytes;
                self.advance_synced();
            }
            Err(error) => {
                // A failed sync of the temporary seal is harmless, since each attempt rewrites it.
                let temporary = format!("{}.new", index_path(&self.config.directory, base));
                self.sync_failed |= error.is_sync() && *error.path != *temporary;
            }
        }
    }

    /// Cancels a seal that has not started. It will be planned again.
    ///
    /// # Panics
    /// If no seal is in flight.
    pub fn cancel_seal(&mut self) {
        let cancelled = self.in_flight.take();
        assert!(matches!(cancelled, Some(Maintenance::Seal(_))), "no seal is in flight");
    }

    /// Moves the synced end over the sealed segments at the front.
    pub(super) fn advance_synced(&mut self) {
        if let Some(last) = self.segments.iter().take_while(|segment| segment.sealed).last() {
            self.synced = last.end();
        }
    }
}
