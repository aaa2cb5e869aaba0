//! Retention: removing whole segments from the front of the log.
//!
//! The new start is durable before it becomes visible and before any file is removed. So files can be removed in any
//! order: leftovers of a crash lie below the start, and the next open removes them. Retention is also independent of
//! sealing: an unsynced segment may be removed, since recovery never looks for it.

use lockgate_wire::{Offset, WallMs};

use super::read::Position;
use super::summary::Segment;
use super::{LogPoint, Maintenance, Segments, index_path, log_path, start};
use crate::disk::{FileOp, Path};

/// A retention policy. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// A segment expires when its latest append is at least this old, in milliseconds. This uses the leaders' clocks: a
    /// producer's clock neither keeps nor deletes data.
    pub max_age_ms: Option<u64>,
    /// A segment expires when the later ones still have at least this many bytes.
    pub max_bytes: Option<u64>,
    /// A segment expires when it lies entirely below this purge offset.
    pub purged: Offset,
}

impl Segments {
    /// Plans to move the start past the segments that `policy` expires, sparing any with offsets from `keep_from` on.
    /// Confirm with [`Segments::started`]. `None` while another seal or removal is in flight.
    ///
    /// The last segment also expires by age; the log is then empty and continues at its end.
    pub fn expire(&mut self, now: WallMs, policy: &Retention, keep_from: Option<Offset>) -> Option<FileOp> {
        if self.in_flight.is_some() {
            return None;
        }
        let start = self.expired_until(now, policy, keep_from)?;
        self.in_flight = Some(Maintenance::Start(start));
        Some(start::advance(&self.config.directory, start))
    }

    /// The start that [`Segments::expire`] would move to.
    pub fn expired_until(&self, now: WallMs, policy: &Retention, keep_from: Option<Offset>) -> Option<LogPoint> {
        let mut kept_bytes = self.size_bytes();
        let mut start = None;
        for (gone, segment) in self.segments.iter().enumerate() {
            kept_bytes -= segment.bytes;
            let needed = keep_from.is_some_and(|offset| segment.end > offset);
            let is_staged_on = gone + 1 == self.segments.len() && self.has_stage();
            let in_writing = self.written_bytes(segment) < segment.bytes || is_staged_on;
            let too_old = policy.max_age_ms.is_some_and(|max| is_older(segment.max_append_time, now, max));
            let too_much = policy.max_bytes.is_some_and(|max| kept_bytes >= max) && gone + 1 < self.segments.len();
            let is_purged = segment.end <= policy.purged;
            if needed || in_writing || !(too_old || too_much || is_purged) {
                break;
            }
            start = Some(segment.end());
        }
        start
    }

    /// Plans to remove all segments and restart the log at a position beyond its end, from which another replica's log
    /// continues.
    ///
    /// # Panics
    /// If the position is not beyond the end, or an operation is in flight.
    pub fn reset_to(&mut self, start: LogPoint) -> Vec<FileOp> {
        assert!(start.offset > self.end_offset() && self.in_flight.is_none() && self.unwritten.is_empty());
        assert!(!self.has_stage(), "the journal may refer to staged frames");
        let directory = &self.config.directory;
        let files = |segment: &Segment| [log_path(directory, segment.base), index_path(directory, segment.base)];
        let paths: Vec<Path> = self.segments.iter().flat_map(files).collect();
        // Leftovers of a crash lie below the start, and the next open removes them.
        let ops = vec![start::replace(directory, start), FileOp::Remove { paths }];
        self.segments.clear();
        (self.start, self.synced, self.written) = (start, start, Position::first(start.offset));
        ops
    }

    /// Reports that the new start is durable, and moves the log's start there. Returns the removal of the earlier
    /// segments; confirm it with [`Segments::expired`].
    ///
    /// # Panics
    /// If no start is in flight.
    pub fn started(&mut self) -> FileOp {
        let Some(Maintenance::Start(start)) = self.in_flight.take() else { panic!("no start is in flight") };
        self.start = start;
        let gone = self.segments.iter().take_while(|segment| segment.end <= start.offset).count();
        let removed: Vec<Segment> = self.segments.drain(..gone).collect();
        if self.written.offset <= start.offset {
            self.written = Position::first(start.offset);
        }
        self.in_flight = Some(Maintenance::Removal);
        let directory = &self.config.directory;
        let files = |segment: &Segment| [log_path(directory, segment.base), index_path(directory, segment.base)];
        let paths: Vec<Path> = removed.iter().flat_map(files).collect();
        FileOp::Remove { paths }
    }

    /// Reports that the removal has completed. A failed one may be retried unchanged.
    ///
    /// # Panics
    /// If no removal is in flight.
    pub fn expired(&mut self) {
        assert_eq!(self.in_flight.take(), Some(Maintenance::Removal), "no removal is in flight");
        if self.synced.offset < self.start.offset {
            self.synced = self.start;
        }
        self.advance_synced();
    }

    /// Whether a segment is removed as soon as the new start is durable, and so accepts no appends.
    pub(super) fn is_expiring(&self, segment: &Segment) -> bool {
        matches!(self.in_flight, Some(Maintenance::Start(start)) if segment.end <= start.offset)
    }
}

/// Whether data appended at `time` is at least `age_ms` old.
pub(super) fn is_older(time: WallMs, now: WallMs, age_ms: u64) -> bool {
    u64::try_from(now.0.saturating_sub(time.0)).is_ok_and(|age| age >= age_ms)
}
