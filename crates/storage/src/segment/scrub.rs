//! Scrubbing: rereads each sealed segment frame by frame and then its seal, to find damage before a reader or recovery
//! does.
//!
//! It reports damage but repairs none. After damage it resumes at the next entry of the in-memory index, so that one
//! damaged region does not hide later ones.

use bytes::Bytes;
use lockgate_wire::Offset;

use super::frame::frame_bytes;
use super::summary::Segment;
use super::{LogPoint, Position, SegmentError, Segments, index, index_path, log_path};
use crate::disk::{DiskError, DiskResult, FileOp, Path};

/// A pass over the sealed segments of a log, oldest first, with one read in flight at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scrub {
    /// Where the next read begins; at a segment's end its seal is read.
    at: Position,
    /// The log position there; `None` after damage in the same segment.
    before: Option<LogPoint>,
    /// Bytes that a frame needs, when a read was too short for it.
    need: usize,
    /// The size of the in-flight read.
    requested: usize,
    /// The [generation](Segments::generation) that the position belongs to.
    generation: u64,
}

/// A position in the sealed segments: the segment's base and a byte offset in its log. The log's end stands for the
/// seal.
pub type ScrubPosition = (Offset, u64);

/// The result of one scrub read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// The data from this position to the scrub's current one is intact.
    Good(ScrubPosition),
    /// The data at this position is damaged.
    Damaged(ScrubPosition, Damage),
    /// No data was read, for lack of resources or because retention removed the segment. The scrub should continue.
    Nothing,
}

/// The kind of damage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Damage {
    /// Damaged frames, whose readers get an error.
    Log(SegmentError),
    /// A damaged seal. Readers do not need it, and the next open scans the log instead.
    Seal {
        /// The file.
        path: Path,
        /// The defect.
        reason: String,
    },
}

impl Default for Scrub {
    fn default() -> Self {
        Self::of(Offset(0), LogPoint::default())
    }
}

impl Scrub {
    fn of(base: Offset, before: LogPoint) -> Self {
        Self { at: Position::first(base), before: Some(before), need: 0, requested: 0, generation: 0 }
    }

    /// Where the next read begins.
    pub fn place(&self) -> ScrubPosition {
        (self.at.segment, self.at.byte)
    }
}

impl Segments {
    /// Plans the scrub's next read, of up to `max_bytes` unless a frame or a seal is larger. Pass the result to
    /// [`Segments::scrubbed`]. `None` at the end of the sealed segments.
    pub fn scrub(&self, scrub: &mut Scrub, max_bytes: usize) -> Option<FileOp> {
        let from = self.segments.partition_point(|segment| segment.base < scrub.at.segment);
        let number = from + self.segments.range(from..).position(|segment| segment.sealed)?;
        let segment = &self.segments[number];
        if scrub.place() == (segment.base, 0)
            || scrub.generation != self.generation()
            || scrub.at.segment != segment.base
        {
            let before = number.checked_sub(1).map_or(self.start, |before| self.segments[before].end());
            *scrub = Scrub { need: scrub.need, ..Scrub::of(segment.base, before) };
        }
        scrub.generation = self.generation();
        let left = segment.bytes - scrub.at.byte;
        let (path, offset) = if left == 0 {
            // Request one extra byte to detect trailing data.
            scrub.requested = index::encode(segment).len() + 1;
            (index_path(&self.config.directory, segment.base), 0)
        } else {
            scrub.requested = usize::try_from(left).unwrap_or(usize::MAX).min(max_bytes.max(scrub.need).max(1));
            (log_path(&self.config.directory, segment.base), scrub.at.byte)
        };
        Some(FileOp::Reread { path, offset, len: scrub.requested })
    }

    /// Checks the result of the scrub's read, and advances the scrub.
    pub fn scrubbed(&self, scrub: &mut Scrub, result: DiskResult<Bytes>) -> Scrubbed {
        let number = self.segments.binary_search_by_key(&scrub.at.segment, |segment| segment.base);
        // A segment that is gone was removed by retention meanwhile; its file may be gone too.
        let Some(segment) = number.ok().map(|number| &self.segments[number]) else { return Scrubbed::Nothing };
        let is_replaced = scrub.generation != self.generation() || self.compacted.replacing == Some(segment.base);
        if is_replaced || result.as_ref().is_err_and(DiskError::is_resource_exhausted) {
            return Scrubbed::Nothing;
        }
        let place = scrub.place();
        let found = if scrub.at.byte == segment.bytes {
            let found = self.check_seal(segment, result);
            *scrub = Scrub { need: scrub.need, ..Scrub::of(segment.end, segment.end()) };
            found
        } else {
            self.check_frames(scrub, segment, result).map_err(Damage::Log)
        };
        match found {
            Ok(()) => Scrubbed::Good(place),
            Err(damage) => Scrubbed::Damaged(place, damage),
        }
    }

    fn check_seal(&self, segment: &Segment, result: DiskResult<Bytes>) -> Result<(), Damage> {
        let reason = match result {
            Ok(bytes) if bytes == index::encode(segment) => return Ok(()),
            Ok(_) => "it does not match the seal of its log".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Damage::Seal { path: index_path(&self.config.directory, segment.base), reason })
    }

    /// Checks the frames of a read as a reader would, and that the entries are in order and end as the seal says. After
    /// damage, the scrub resumes at the next known frame boundary.
    fn check_frames(
        &self,
        scrub: &mut Scrub,
        segment: &Segment,
        result: DiskResult<Bytes>,
    ) -> Result<(), SegmentError> {
        let (at, path) = (scrub.at, log_path(&self.config.directory, segment.base));
        let damaged = |position, reason| SegmentError::Damaged { path: path.clone(), position, reason };
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(error) => {
                // Report a file that cannot be read at all only once.
                let is_part = error.stage == "read" && !error.is_missing();
                skip(scrub, segment, if is_part { at.byte + scrub.requested as u64 } else { segment.bytes });
                return Err(if error.is_missing() { damaged(0, "it is missing") } else { error.into() });
            }
        };
        let is_short = bytes.len() < scrub.requested;
        let parsed = match self.parse(at, scrub.requested, bytes) {
            Ok(parsed) => parsed,
            Err(error) => {
                skip(scrub, segment, if is_short { segment.bytes } else { at.byte + 1 });
                return Err(error);
            }
        };
        // Keep the larger read size: a large frame rarely comes alone.
        scrub.need = scrub.need.max(parsed.need.unwrap_or(0));
        let mut before = scrub.before;
        let mut position = at.byte;
        for batch in &parsed.batches {
            if before.is_some_and(|before| batch.index < before.index || batch.term < before.term) {
                skip(scrub, segment, position + 1);
                return Err(damaged(position, "an entry that is older than the previous entry"));
            }
            before = Some(LogPoint { offset: batch.end_offset(), index: batch.index, term: batch.term });
            position += frame_bytes(batch);
        }
        let is_end = parsed.next.segment != at.segment || parsed.next.byte == segment.bytes;
        if is_end && before.is_some_and(|before| before != segment.end()) {
            skip(scrub, segment, segment.bytes);
            return Err(damaged(position, "its last entry does not match its seal"));
        }
        scrub.before = before;
        scrub.at = if is_end { end_of(segment) } else { parsed.next };
        Ok(())
    }
}

/// Resumes at the first known frame boundary at or after `from`, or else at the seal.
fn skip(scrub: &mut Scrub, segment: &Segment, from: u64) {
    let next = segment.marks.iter().find(|mark| mark.byte >= from);
    let known = |mark: &super::summary::Mark| Position { segment: segment.base, byte: mark.byte, offset: mark.offset };
    (scrub.at, scrub.before) = (next.map_or(end_of(segment), known), None);
}

fn end_of(segment: &Segment) -> Position {
    Position { segment: segment.base, byte: segment.bytes, offset: segment.end }
}
