//! Reading a sealed segment's frames, and writing their replacement.

use bytes::{Buf, Bytes};
use lockgate_wire::Offset;
use lockgate_wire::batch::{Retained, empty};

use super::swap::temporary_path;
use crate::disk::{Disk, DiskResult};
use crate::segment::append::{max_timestamp, written_frame};
use crate::segment::frame::{self, Fault, VERSION, encode_header};
use crate::segment::summary::Segment;
use crate::segment::{SegmentConfig, SegmentError, StoredBatch, log_path};

const READ_BYTES: usize = 128 << 10;

/// A position in a segment, with the bytes read from there on.
#[derive(Default)]
pub(super) struct Input {
    byte: u64,
    next: Option<Offset>,
    buffer: Bytes,
}

impl Input {
    /// The next batch. At the end of the segment, it is ready for another one.
    pub(super) fn next(
        &mut self,
        disk: &dyn Disk,
        directory: &str,
        segment: &Segment,
    ) -> Result<Option<StoredBatch>, SegmentError> {
        let offset = self.next.unwrap_or(segment.base);
        if offset == segment.end {
            *self = Self::default();
            return Ok(None);
        }
        loop {
            let position = self.byte;
            let damaged = |reason| SegmentError::Damaged { path: log_path(directory, segment.base), position, reason };
            let needed = match frame::decode(&self.buffer) {
                Ok(frame) if frame.batch.base_offset == offset => {
                    self.consume(frame.bytes);
                    self.next = Some(frame.batch.end_offset());
                    return Ok(Some(frame.batch));
                }
                Ok(_) => return Err(damaged("a valid frame that belongs at another position")),
                Err(Fault::Incomplete(needed)) => needed,
                Err(fault) => match frame::padding(&self.buffer, position, fault, false) {
                    Some(len) if len <= self.buffer.len() => {
                        self.consume(len);
                        continue;
                    }
                    padding => padding.ok_or_else(|| damaged("no valid frame begins here"))?,
                },
            };
            self.buffer = disk.read(&log_path(directory, segment.base), position, needed.max(READ_BYTES))?;
            if self.buffer.len() < needed {
                return Err(damaged("the file ends before its last frame"));
            }
        }
    }

    fn consume(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
        self.byte += bytes as u64;
    }
}

/// A new log, in its temporary file.
pub(super) struct Output {
    pub(super) segment: Segment,
    /// The bases of the further segments that it replaces.
    pub(super) merged: Vec<Offset>,
    /// The removed batches since the last frame.
    gap: Option<StoredBatch>,
    unwritten: Vec<u8>,
}

impl Output {
    pub(super) fn new(base: Offset) -> Self {
        Self { segment: Segment::new(base), merged: Vec::new(), gap: None, unwritten: Vec::new() }
    }

    pub(super) fn add(&mut self, config: &SegmentConfig, stored: StoredBatch, retained: Retained) {
        let kept = match retained {
            Retained::All => stored,
            Retained::Some(batch) => StoredBatch { batch, ..stored },
            Retained::None => {
                let earlier = self.gap.take_if(|gap| gap.count.checked_add(stored.count).is_some());
                self.end_gap(config);
                self.gap = Some(match earlier {
                    Some(StoredBatch { base_offset, count, batch, .. }) => {
                        StoredBatch { base_offset, count: count + stored.count, batch, ..stored }
                    }
                    None => StoredBatch { batch: empty(), ..stored },
                });
                return;
            }
        };
        self.end_gap(config);
        self.push(config, &kept);
    }

    pub(super) fn end_gap(&mut self, config: &SegmentConfig) {
        if let Some(gap) = self.gap.take() {
            self.push(config, &gap);
        }
    }

    fn push(&mut self, config: &SegmentConfig, stored: &StoredBatch) {
        self.unwritten.extend_from_slice(&encode_header(stored, VERSION));
        self.unwritten.extend_from_slice(&stored.batch);
        self.segment.add(&written_frame(stored, max_timestamp(stored), VERSION), config.index_interval_bytes);
    }

    /// Returns the bytes written.
    pub(super) fn flush(&mut self, disk: &dyn Disk, directory: &str) -> DiskResult<u64> {
        let bytes = self.unwritten.len() as u64;
        if bytes > 0 {
            let path = temporary_path(directory, self.segment.base);
            disk.write(&path, self.segment.bytes - bytes, &[std::mem::take(&mut self.unwritten).into()])?;
        }
        Ok(bytes)
    }
}
