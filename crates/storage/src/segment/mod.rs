//! Segments: a partition's committed, applied batches in the form in which they are read.
//!
//! Owns the files `<base offset, 20 digits>.log` (frames), `<base offset>.index` (a seal with a sparse index) and
//! `start` (the log's start) in the partition's directory. It lives on its partition's shard and is pure: it plans
//! [`FileOp`](crate::disk::FileOp)s, which the caller executes in order and reports through [`Segments::written`],
//! [`Segments::sealed`] and [`Segments::expired`].
//!
//! Recovery relies on one rule: data that is not in a sealed segment is still in the journal. So an unsealed segment
//! may be truncated at its first bad frame, while a sealed one never is: a fault there is reported as damage. Frames
//! written ahead of the journal are the exception. The journal only refers to them, so those are not truncated either.
//!
//! Memory: 24 bytes per started `index_interval_bytes` of log and about 120 per segment: at 256 KiB and 1 GiB segments,
//! 96 KiB per GiB of log, and never more than one entry per frame.

mod append;
pub mod compaction;
mod external;
mod frame;
mod index;
pub mod inspect;
mod open;
mod read;
mod retention;
mod scrub;
mod seal;
mod staging;
mod start;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use lockgate_wire::batch::{BatchHeader, HEADER_BYTES};
use lockgate_wire::{LogIndex, Offset, Term, WallMs};

use crate::disk::{DiskError, Path};
pub use external::FrameLocation;
pub(crate) use frame::{HEADER_BYTES as FRAME_HEADER_BYTES, offsets as frame_offsets};
pub use open::{Cut, Limit, OpenReport, Survey, sealed_end};
pub use read::{Parsed, Position};
pub use retention::Retention;
pub use scrub::{Damage, Scrub, ScrubPosition, Scrubbed};
use staging::Stage;
use summary::Segment;

/// Default distance of two entries of a segment's index.
pub const INDEX_INTERVAL_BYTES: u32 = 256 * 1024;

/// A partition's directory, and the limits at which its segments roll.
#[derive(Clone, Debug)]
pub struct SegmentConfig {
    /// The partition's directory.
    pub directory: Path,
    /// A segment is closed before it would grow beyond this. Only a single entry larger than it makes a larger one.
    pub segment_bytes: u64,
    /// A segment is also closed before an entry appended this many milliseconds after its first one. `None` rolls by
    /// size only.
    pub segment_ms: Option<u64>,
    /// Bytes of log per entry of the index; [`INDEX_INTERVAL_BYTES`] by default.
    pub index_interval_bytes: u32,
}

/// A batch with its log metadata: the content of a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredBatch {
    /// The Raft entry it came in. Several small batches may share one.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// When the leader appended it.
    pub append_time: WallMs,
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The offsets that it covers, 1 or more. After compaction, some or all of them have no record.
    pub count: u32,
    /// The batch as its producer sent it.
    pub batch: Bytes,
}

impl StoredBatch {
    /// The offset after its last record.
    pub fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.count))
    }

    /// Whether it only stands for batches that compaction has removed.
    pub fn is_gap(&self) -> bool {
        self.batch.len() == HEADER_BYTES
    }

    /// The offset after the last record that compaction has left.
    pub fn records_end(&self) -> Offset {
        let span = BatchHeader::parse(&self.batch)
            .map_or(self.count, |header| header.last_offset_delta.wrapping_add(1) as u32);
        self.base_offset.plus(span.into())
    }

    /// The log position after its last record.
    pub fn end(&self) -> LogPoint {
        LogPoint { offset: self.end_offset(), index: self.index, term: self.term }
    }
}

/// A log position between two entries: the next offset, and the preceding entry (0 and 0 if there is none).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogPoint {
    /// The first offset after this position.
    pub offset: Offset,
    /// Index of the last entry with records before this position.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
}

/// Why segments cannot be opened or read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SegmentError {
    /// The disk failed.
    Disk(DiskError),
    /// Durable bytes are missing or corrupt. No file was changed.
    Damaged {
        /// The file.
        path: Path,
        /// The byte from which it is bad.
        position: u64,
        /// The defect.
        reason: &'static str,
    },
    /// A file of a later release. No file was changed.
    UnknownVersion {
        /// The file.
        path: Path,
        /// The file's version.
        found: u8,
        /// The latest version that is known.
        known: u8,
    },
}

impl fmt::Display for SegmentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Damaged { path, position, reason } => {
                let remedy = "restore it from a backup or, if it is replicated, from its peers";
                write!(f, "{path} is damaged at byte {position}: {reason}; {remedy}")
            }
            Self::UnknownVersion { path, found, known } => {
                write!(f, "{path} has format version {found}, this release supports {known}: run a later release")
            }
        }
    }
}
impl std::error::Error for SegmentError {}

impl From<DiskError> for SegmentError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// A partition's segments. See the module for the rules.
#[derive(Debug)]
pub struct Segments {
    config: SegmentConfig,
    /// The log's start: the end of the data that retention removed.
    start: LogPoint,
    /// Oldest first, contiguous from `start`, each with at least one frame. The last one grows unless it is sealed.
    segments: VecDeque<Segment>,
    /// Ends of the appends that were planned and are not yet confirmed, oldest first. As many as the caller has in
    /// flight.
    unwritten: VecDeque<Position>,
    /// The end of the readable data in the files.
    written: Position,
    /// The end of the data that is sealed or durably removed.
    synced: LogPoint,
    /// The one seal or removal in flight.
    in_flight: Option<Maintenance>,
    /// A log's sync failed. Its data may never reach the device, so sealing stops until the next open.
    sync_failed: bool,
    stage: Stage,
    /// The base of a last segment that takes no more frames, so that it can be sealed.
    closed: Option<Offset>,
    compacted: compaction::Compacted,
}

/// A plan that excludes others of its kind until it is confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Maintenance {
    /// The segment with this base is being sealed.
    Seal(Offset),
    /// The compacted log is replacing the one with this base.
    Swap(Offset),
    /// The start moves here.
    Start(LogPoint),
    /// Files before the start are being removed.
    Removal,
}

impl Segments {
    /// Sets the size and age at which segments roll from now on.
    pub fn set_roll_limits(&mut self, segment_bytes: u64, segment_ms: Option<u64>) {
        (self.config.segment_bytes, self.config.segment_ms) = (segment_bytes, segment_ms);
    }
    /// Sets only the size.
    pub fn set_segment_bytes(&mut self, segment_bytes: u64) {
        self.config.segment_bytes = segment_bytes;
    }
    /// The first retained offset. It never decreases, even across restarts.
    pub fn start_offset(&self) -> Offset {
        self.start.offset
    }
    /// The offset of the next record to be appended.
    pub fn end_offset(&self) -> Offset {
        self.end().offset
    }
    /// The end of the log, planned writes included; the start of an empty one.
    pub fn end(&self) -> LogPoint {
        self.segments.back().map_or(self.start, Segment::end)
    }
    /// Index of the last entry that was appended, ever; `None` if there was none.
    pub fn end_index(&self) -> Option<LogIndex> {
        Some(self.end().index).filter(|index| index.0 > 0)
    }
    /// Term of the last entry that was appended, ever; `None` if there was none.
    pub fn end_term(&self) -> Option<Term> {
        self.end_index().map(|_| self.end().term)
    }
    /// The offset up to which the log can be read from the files.
    pub fn written_offset(&self) -> Offset {
        self.written.offset
    }
    /// The end of the data that is sealed or durably removed. The journal records of earlier entries may be reclaimed.
    pub fn synced_end(&self) -> LogPoint {
        self.synced
    }
    /// Bytes of all logs, planned writes included.
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }
    /// Number of segments.
    pub fn count(&self) -> usize {
        self.segments.len()
    }
    /// The latest append time in the log.
    pub fn max_append_time(&self) -> Option<WallMs> {
        self.segments.iter().map(|segment| segment.max_append_time).max()
    }
    /// The greatest record timestamp in the log.
    pub fn max_timestamp(&self) -> Option<i64> {
        self.segments.iter().map(|segment| segment.max_timestamp).max()
    }
}

/// The path of a segment's frames.
fn log_path(directory: &str, base: Offset) -> Path {
    format!("{directory}/{base:020}.log").into()
}

/// The path of a segment's seal and index.
fn index_path(directory: &str, base: Offset) -> Path {
    format!("{directory}/{base:020}.index").into()
}
