//! Staging: a replica writes large uncommitted batches after the end of its segments, and the journal refers to them.
//!
//! Staged frames are not part of the log. Readers, seals and retention see them only once they are committed and
//! [adopted](Segments::adopt), which takes no I/O. Frames whose entries were replaced are *stale*, and are truncated
//! from the files before the next append.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use lockgate_wire::Offset;

use super::append::{max_timestamp, written_frame};
use super::external::{as_durable_write, pad_to_block};
use super::frame::{Frame, HEADER_BYTES, VERSION_STAGED, encode_header};
use super::summary::Segment;
use super::{FrameLocation, LogPoint, Position, Segments, StoredBatch, WriteAhead, log_path};
use crate::disk::{DiskError, FileOp};
use crate::field::get_u32;
use crate::journal::DataWrite;

/// A batch to be staged.
#[derive(Clone, Debug)]
pub struct ToStage {
    /// The batch.
    pub batch: StoredBatch,
    /// Whether it ends an entry that the journal will refer to. It is padded to a block boundary, so that replacing
    /// later entries never rewrites a block that holds the only copy of this one.
    pub ends_block: bool,
}

/// A staged frame, without its payload.
#[derive(Debug)]
pub(super) struct StagedFrame {
    pub(super) frame: Frame,
    pub(super) place: FrameLocation,
    /// Where it ends, with its padding.
    pub(super) end_byte: u64,
}

impl StagedFrame {
    /// Adds the frame to the end of these segments, as durable.
    pub(super) fn add_to(&self, segments: &mut VecDeque<Segment>, index_interval_bytes: u32) {
        if segments.back().is_none_or(|last| last.base != self.place.segment) {
            segments.push_back(Segment::new(self.place.segment));
        }
        let segment = segments.back_mut().expect("one was added if there was none");
        segment.bytes = self.place.byte;
        segment.add(&self.frame, index_interval_bytes);
        (segment.bytes, segment.durable_bytes) = (self.end_byte, self.end_byte);
    }
}

/// The frames in the files beyond the end of the log.
#[derive(Default, Debug)]
pub(super) struct Stage {
    /// Contiguous from the end of the log.
    pub(super) frames: VecDeque<StagedFrame>,
    /// The first offset of the write in flight.
    writing_from: Option<Offset>,
    /// The segments with stale frames.
    stale: BTreeSet<Offset>,
    /// The segments whose stale frames are being truncated.
    discarding: BTreeSet<Offset>,
}

impl Segments {
    /// Whether the files may have frames beyond the end of the log, which blocks appends.
    pub fn has_stage(&self) -> bool {
        !self.stage.frames.is_empty() || self.is_stage_busy()
    }

    /// Whether frames are being staged, or stale ones await removal.
    pub fn is_stage_busy(&self) -> bool {
        self.is_staging() || !self.stage.stale.is_empty() || !self.stage.discarding.is_empty()
    }

    /// Whether a staging write is in flight.
    pub fn is_staging(&self) -> bool {
        self.stage.writing_from.is_some()
    }

    /// The end of the staged frames, if there are any.
    pub fn staged_end(&self) -> Option<LogPoint> {
        let last = &self.stage.frames.back()?.frame.batch;
        Some(LogPoint { offset: last.end_offset(), index: last.index, term: last.term })
    }

    /// The size of the staged frames.
    pub fn staged_bytes(&self) -> u64 {
        self.stage.frames.iter().map(|staged| staged.place.bytes).sum()
    }

    /// The first staged batch at or after an offset, without its payload.
    pub fn staged_from(&self, offset: Offset) -> Option<&StoredBatch> {
        self.stage.frames.get(self.staged_before(offset)).map(|staged| &staged.frame.batch)
    }

    fn staged_before(&self, offset: Offset) -> usize {
        self.stage.frames.partition_point(|staged| staged.frame.batch.base_offset < offset)
    }

    /// Plans to stage batches; confirm with [`Segments::staged`]. `appends` are as in [`Segments::append_ahead`].
    ///
    /// # Panics
    /// If the stage is busy, if there are no batches, or if they do not continue the staged ones.
    pub fn stage(&mut self, appends: &[FileOp], batches: &[ToStage]) -> WriteAhead {
        assert!(!self.is_stage_busy(), "one change of the stage at a time");
        assert_eq!(self.unwritten.is_empty(), appends.is_empty(), "a staging write includes all unconfirmed appends");
        let first = &batches.first().expect("a staging write needs batches").batch;
        let mut last = self.last_with_stage();
        let mut writes: Vec<DataWrite> = appends.iter().filter_map(as_durable_write).collect();
        if self.stage.frames.is_empty() {
            writes.extend(self.syncs_before(first));
        }
        let mut end = self.staged_end().unwrap_or(self.end());
        let mut headers = BytesMut::with_capacity(batches.len() * HEADER_BYTES);
        let (mut places, mut is_open) = (Vec::with_capacity(batches.len()), false);
        for ToStage { batch, ends_block } in batches {
            let continues = batch.base_offset == end.offset && batch.index >= end.index && batch.term >= end.term;
            assert!(continues, "entry {} of term {} does not follow {end:?}", batch.index, batch.term);
            if last.as_ref().is_none_or(|last| self.is_closed_to(last, batch)) {
                if std::mem::take(&mut is_open) {
                    self.pad(last.as_mut(), &mut writes);
                }
                last = Some(Segment::new(batch.base_offset));
            }
            let segment = last.as_mut().expect("one was added if there was none");
            if !std::mem::replace(&mut is_open, true) {
                let (is_prefix_durable, is_new) = (segment.durable_bytes == segment.bytes, segment.durable_bytes == 0);
                segment.pad_to_block();
                let path = log_path(&self.config.directory, segment.base);
                writes.push(DataWrite {
                    path,
                    offset: segment.bytes,
                    pieces: Vec::new(),
                    bytes: 0,
                    is_prefix_durable,
                    is_new,
                });
            }
            let header = encode_header(batch, VERSION_STAGED);
            let frame = written_frame(batch, max_timestamp(batch), VERSION_STAGED);
            let place = FrameLocation {
                segment: segment.base,
                byte: segment.bytes,
                bytes: frame.bytes as u64,
                crc: get_u32(&header, 0),
            };
            headers.extend_from_slice(&header);
            let write = writes.last_mut().expect("one was added for the segment");
            write.pieces.extend::<[Bytes; 2]>([headers.split().freeze(), batch.batch.clone()]);
            write.bytes += frame.bytes;
            segment.add(&frame, self.config.index_interval_bytes);
            end = segment.end();
            places.push(place);
            self.stage.frames.push_back(StagedFrame { frame, place, end_byte: segment.bytes });
            if *ends_block {
                self.pad(last.as_mut(), &mut writes);
            }
        }
        self.pad(last.as_mut(), &mut writes);
        self.stage.writing_from = Some(first.base_offset);
        WriteAhead { writes, places }
    }

    /// Pads the last staged frame, which is in this segment, to a block boundary.
    fn pad(&mut self, segment: Option<&mut Segment>, writes: &mut [DataWrite]) {
        let (Some(segment), Some(staged)) = (segment, self.stage.frames.back_mut()) else { return };
        pad_to_block(Some(segment), writes);
        staged.end_byte = segment.bytes;
    }

    /// The last segment as it will be once everything staged is adopted, without its index.
    fn last_with_stage(&self) -> Option<Segment> {
        let mut segments = self.segments.back().map(Segment::without_marks).into_iter().collect();
        self.stage.frames.iter().for_each(|staged| staged.add_to(&mut segments, u32::MAX));
        segments.pop_back()
    }

    /// The staging write has ended. If it is durable, so is the whole log. Otherwise it found no space, and the journal
    /// takes its entries in full.
    pub fn staged(&mut self, is_durable: bool) {
        let Some(from) = self.stage.writing_from.take() else { return };
        if is_durable {
            self.written(self.end_offset());
            self.durable();
        } else {
            self.unstage(from);
        }
    }

    /// Makes the durable staged frames below `committed` part of the log. Returns whether there were any.
    pub fn adopt(&mut self, committed: Offset) -> bool {
        let before = self.stage.frames.len();
        let end = self.stage.writing_from.map_or(committed, |from| from.min(committed));
        while let Some(staged) = self.stage.frames.pop_front_if(|staged| staged.frame.batch.end_offset() <= end) {
            staged.add_to(&mut self.segments, self.config.index_interval_bytes);
            let offset = staged.frame.batch.end_offset();
            self.written = Position { segment: staged.place.segment, byte: staged.end_byte, offset };
        }
        self.stage.frames.len() < before
    }

    /// Declares the staged frames from an offset on stale. No live journal record may refer to them.
    pub fn unstage(&mut self, from: Offset) {
        let kept = self.staged_before(from);
        self.stage.stale.extend(self.stage.frames.drain(kept..).map(|staged| staged.place.segment));
    }

    /// Whether [`Segments::discard`] has work to plan.
    pub fn has_stale(&self) -> bool {
        !self.stage.stale.is_empty() && self.stage.discarding.is_empty() && !self.is_staging()
    }

    /// Plans the next step of removing stale frames: first whole files, then the end of the last one that stays. Report
    /// the result to [`Segments::discarded`].
    pub fn discard(&mut self) -> Option<FileOp> {
        if !self.has_stale() {
            return None;
        }
        let path = |base: &Offset| log_path(&self.config.directory, *base);
        let kept = self.last_with_stage();
        self.stage.discarding = self.stage.stale.split_off(&kept.as_ref().map_or(Offset(0), |kept| kept.base.plus(1)));
        Some(match kept.filter(|_| self.stage.discarding.is_empty()) {
            Some(kept) => {
                self.stage.discarding = std::mem::take(&mut self.stage.stale);
                FileOp::Truncate { path: path(&kept.base), bytes: kept.bytes }
            }
            None => FileOp::Remove { paths: self.stage.discarding.iter().map(path).collect() },
        })
    }

    /// Completes the discard. After a failure the frames are still stale.
    pub fn discarded(&mut self, result: Result<(), &DiskError>) {
        let segments = std::mem::take(&mut self.stage.discarding);
        if let Err(error) = result {
            self.stage.stale.extend(segments);
            self.sync_failed |= error.is_sync();
        }
    }
}
