//! Planning appends and rolling segments.

use bytes::{Bytes, BytesMut};
use lockgate_wire::Offset;
use lockgate_wire::batch::BatchHeader;

use super::frame::{Frame, HEADER_BYTES, VERSION, encode_header, frame_bytes};
use super::read::Position;
use super::retention::is_older;
use super::summary::Segment;
use super::{Segments, StoredBatch, log_path};
use crate::disk::FileOp;

impl Segments {
    /// Plans to append `batches`, with one write per target file. They are readable after [`Segments::written`].
    ///
    /// The writes are idempotent, so they may be retried, for example after a full disk.
    ///
    /// # Panics
    /// If a batch does not continue the log (offset, index, term), is empty or is malformed.
    pub fn append<'a>(&mut self, batches: impl IntoIterator<Item = &'a StoredBatch>) -> Vec<FileOp> {
        // Read all batch headers in a tight loop first. They have left the CPU cache since they were applied, and this
        // overlaps the cache misses.
        let batches: Vec<(&StoredBatch, i64)> =
            batches.into_iter().map(|batch| (batch, max_timestamp(batch))).collect();
        let mut ops: Vec<FileOp> = Vec::new();
        let mut headers = BytesMut::with_capacity(batches.len() * HEADER_BYTES);
        let mut target = None;
        for (batch, max_timestamp) in batches {
            self.assert_continues(batch);
            if self.needs_new_segment(batch) {
                self.segments.push_back(Segment::new(batch.base_offset));
            }
            let segment = self.segments.back_mut().expect("one was added if there was none");
            if target.replace(segment.base) != Some(segment.base) {
                let path = log_path(&self.config.directory, segment.base);
                ops.push(FileOp::Write { path, offset: segment.bytes, pieces: Vec::new() });
            }
            let Some(FileOp::Write { pieces, .. }) = ops.last_mut() else { unreachable!("only writes are planned") };
            headers.extend_from_slice(&encode_header(batch, VERSION));
            pieces.extend([headers.split().freeze(), batch.batch.clone()]);
            segment.add(&written_frame(batch, max_timestamp, VERSION), self.config.index_interval_bytes);
        }
        if let Some(last) = self.segments.back()
            && !ops.is_empty()
        {
            self.unwritten.push_back(Position { segment: last.base, byte: last.bytes, offset: last.end });
        }
        ops
    }

    /// Reports that the appends up to `end`, the end of one call's batches, have completed.
    pub fn written(&mut self, end: Offset) {
        while let Some(next) = self.unwritten.pop_front_if(|next| next.offset <= end) {
            self.written = next;
        }
    }

    pub(super) fn assert_continues(&self, batch: &StoredBatch) {
        let end = self.end();
        assert!(!self.has_stage(), "staged frames occupy the end of the files");
        assert!(batch.count > 0 && u32::try_from(batch.batch.len()).is_ok(), "a batch has records and a u32 size");
        assert_eq!(batch.base_offset, end.offset, "a batch begins where the log ends");
        assert!(
            batch.index >= end.index && batch.term >= end.term,
            "entry {} of term {} does not follow {end:?}",
            batch.index,
            batch.term
        );
    }

    /// Whether the batch starts a new segment. Batches of one entry share a segment, so a segment ends with an entry.
    ///
    /// Age is measured in append times and not by a clock, so transferred and replayed batches roll too. An idle log
    /// needs no roll, as [`Segments::expire`] can remove the active segment.
    pub(super) fn needs_new_segment(&self, batch: &StoredBatch) -> bool {
        self.segments.back().is_none_or(|last| self.is_closed_to(last, batch))
    }

    /// Whether the batch must start a new segment after `last`.
    pub(super) fn is_closed_to(&self, last: &Segment, batch: &StoredBatch) -> bool {
        let full = last.bytes.saturating_add(frame_bytes(batch)) > self.config.segment_bytes;
        let since = last.first_append_time.unwrap_or(batch.append_time);
        let old = self.config.segment_ms.is_some_and(|ms| is_older(since, batch.append_time, ms));
        last.sealed
            || self.closed == Some(last.base)
            || self.is_expiring(last)
            || (full || old) && last.last_index != batch.index
    }
}

/// The greatest record timestamp, from the batch's header.
pub(super) fn max_timestamp(batch: &StoredBatch) -> i64 {
    BatchHeader::parse(&batch.batch).expect("batches are validated before they are proposed").max_timestamp
}

/// The frame metadata of an appended batch, without the payload.
pub(super) fn written_frame(batch: &StoredBatch, max_timestamp: i64, version: u8) -> Frame {
    let StoredBatch { index, term, append_time, base_offset, count, .. } = *batch;
    Frame {
        batch: StoredBatch { index, term, append_time, base_offset, count, batch: Bytes::new() },
        bytes: HEADER_BYTES + batch.batch.len(),
        max_timestamp,
        crc: 0,
        version,
    }
}
