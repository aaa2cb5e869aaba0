//! Reading: locating an offset or time, planning the read, and parsing its bytes into batches.
//!
//! Only the first read needs the index; a reader then continues from [`Parsed::next`].

use std::cmp::Ordering;

use bytes::Bytes;
use lockgate_wire::Offset;

use super::frame::{self, Fault, VERSION_STAGED};
use super::summary::Segment;
use super::{SegmentError, Segments, StoredBatch, log_path};
use crate::disk::FileOp;

/// Where a frame begins or will begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// The base offset of its segment.
    pub segment: Offset,
    /// The byte within the segment's log.
    pub byte: u64,
    /// The frame's base offset.
    pub offset: Offset,
}

impl Position {
    /// The first frame of a segment.
    pub(super) fn first(base: Offset) -> Self {
        Self { segment: base, byte: 0, offset: base }
    }
}

/// The result of parsing a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parsed {
    /// The whole batches, slices of the bytes that were read.
    pub batches: Vec<StoredBatch>,
    /// The position of the next read.
    pub next: Position,
    /// The size of the next frame, if not even one fitted. `batches` can also be empty without it, if only padding was
    /// read.
    pub need: Option<usize>,
}

impl Segments {
    /// The largest known position at or below `offset`; the batches before `offset` are to be skipped. `None` when
    /// `offset` is not between the start and [`Segments::written_offset`].
    pub fn locate(&self, offset: Offset) -> Option<Position> {
        if offset < self.start.offset || offset >= self.written.offset {
            return None;
        }
        let after = self.segments.partition_point(|segment| segment.base <= offset);
        Some(self.segments[after.checked_sub(1)?].locate(offset))
    }

    /// The written bytes from [the position of](Self::locate) `offset` on.
    pub fn written_bytes_from(&self, offset: Offset) -> u64 {
        let Some(position) = self.locate(offset) else { return 0 };
        let later = self.segments.iter().rev().take_while(|segment| segment.base >= position.segment);
        later.map(|segment| self.written_bytes(segment)).sum::<u64>().saturating_sub(position.byte)
    }

    /// A position before which every record is older than `timestamp`, so that reading from there finds the first batch
    /// whose greatest timestamp is not. `None` if there is no such batch. The batch's write may still be in flight.
    pub fn locate_time(&self, timestamp: i64) -> Option<Position> {
        let segment = self.segments.iter().find(|segment| segment.max_timestamp >= timestamp)?;
        Some(segment.locate_time(timestamp))
    }

    /// Plans to read up to `max_bytes` of written data. `None` at the end, or if retention removed the segment; the
    /// reader then compares its next offset with start and end, and locates it again.
    ///
    /// A file may be removed while its read is in flight, so an `is_missing` error means the same.
    pub fn read(&self, position: Position, max_bytes: usize) -> Option<FileOp> {
        let at = self.settle(position);
        let left = self.written_bytes(self.segment(at.segment)?).checked_sub(at.byte).filter(|left| *left > 0)?;
        let len = usize::try_from(left).unwrap_or(usize::MAX).min(max_bytes);
        Some(FileOp::Read { path: log_path(&self.config.directory, at.segment), offset: at.byte, len })
    }

    /// Parses `bytes`, the result of a read of `requested` bytes at `position`.
    ///
    /// Returns only complete, verified batches. Damage after valid batches is reported by the next call.
    pub fn parse(&self, position: Position, requested: usize, bytes: Bytes) -> Result<Parsed, SegmentError> {
        let at = self.settle(position);
        let segment = self.segment(at.segment);
        if bytes.len() < requested {
            return Err(self.damage(at, bytes.len(), "the file is shorter than the data written to it"));
        }
        let mut batches: Vec<StoredBatch> = Vec::new();
        let mut next = at;
        let mut rest = bytes;
        let end = segment.map_or(0, |segment| self.written_bytes(segment));
        let fault = loop {
            match frame::decode(&rest) {
                Ok(frame) if frame.batch.base_offset == next.offset => {
                    drop(rest.split_to(frame.bytes));
                    next.byte += frame.bytes as u64;
                    next.offset = frame.batch.end_offset();
                    batches.push(frame.batch);
                }
                Ok(_) => break Fault::Bad("a valid frame that belongs at another position"),
                Err(fault) => match frame::padding(&rest, next.byte, fault, next.byte + rest.len() as u64 == end) {
                    Some(len) if len <= rest.len() => {
                        drop(rest.split_to(len));
                        next.byte += len as u64;
                    }
                    Some(len) => break Fault::Incomplete(len),
                    None => {
                        // The remainder may be too short for a frame. Only reading all of it shows whether it is
                        // padding.
                        let left = end.saturating_sub(next.byte) as usize;
                        break match fault {
                            Fault::Incomplete(needed) if needed > left && rest.len() < left => Fault::Incomplete(left),
                            fault => fault,
                        };
                    }
                },
            }
        };
        // Padding alone yields no batch, but is progress.
        let need = if next.byte > at.byte { None } else { Some(self.needed(at, segment, fault)?) };
        Ok(Parsed { batches, next: self.settle(next), need })
    }

    /// The bytes that the frame at `at` takes, if there is one.
    fn needed(&self, at: Position, segment: Option<&Segment>, fault: Fault) -> Result<usize, SegmentError> {
        match fault {
            Fault::Incomplete(needed) => match segment {
                Some(segment) if at.byte.saturating_add(needed as u64) > segment.bytes => {
                    Err(self.damage(at, 0, "a frame extends past the end of its segment"))
                }
                _ => Ok(needed),
            },
            Fault::Version(found) => Err(SegmentError::UnknownVersion {
                path: log_path(&self.config.directory, at.segment),
                found,
                known: VERSION_STAGED,
            }),
            Fault::Bad(reason) => Err(self.damage(at, 0, reason)),
        }
    }

    fn damage(&self, at: Position, ahead: usize, reason: &'static str) -> SegmentError {
        let path = log_path(&self.config.directory, at.segment);
        SegmentError::Damaged { path, position: at.byte.saturating_add(ahead as u64), reason }
    }

    /// The segment with this base.
    fn segment(&self, base: Offset) -> Option<&Segment> {
        let at = self.segments.binary_search_by_key(&base, |segment| segment.base).ok()?;
        self.segments.get(at)
    }

    /// Moves a position at the end of a closed segment to the start of the next.
    pub(super) fn settle(&self, position: Position) -> Position {
        let Ok(at) = self.segments.binary_search_by_key(&position.segment, |segment| segment.base) else {
            return position;
        };
        match self.segments.get(at + 1) {
            Some(next) if position.byte == self.segments[at].bytes => Position::first(next.base),
            _ => position,
        }
    }

    /// The bytes of a segment that are in its file.
    pub(super) fn written_bytes(&self, segment: &Segment) -> u64 {
        match segment.base.cmp(&self.written.segment) {
            Ordering::Less => segment.bytes,
            Ordering::Equal => self.written.byte,
            Ordering::Greater => 0,
        }
    }
}
