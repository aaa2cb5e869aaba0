//! The staged frames at the end of a surveyed log. The files alone cannot tell whether they were committed, so they
//! count as part of the log until the caller has compared them with the journal.

use std::collections::VecDeque;

use super::{Cut, Survey};
use crate::disk::Disk;
use crate::segment::frame::{self, Frame, VERSION_STAGED};
use crate::segment::staging::StagedFrame;
use crate::segment::summary::Segment;
use crate::segment::{FrameLocation, LogPoint, SegmentError, StoredBatch, log_path};

/// The staged frames that no other kind of frame and no seal follows.
#[derive(Default, Debug)]
pub(super) struct Unconfirmed {
    /// The end of the log before the first of them, and its segment at that point.
    before: Option<(LogPoint, Segment)>,
    frames: Vec<StagedFrame>,
}

impl Unconfirmed {
    /// A scan is about to add this frame to the segment. `end` is the end of the log before it.
    pub(super) fn scanned(&mut self, end: LogPoint, segment: &Segment, frame: &Frame, place: FrameLocation) {
        if frame.version != VERSION_STAGED {
            return self.confirm();
        }
        self.before.get_or_insert_with(|| (end, segment.without_marks()));
        self.frames.push(StagedFrame { frame: frame.without_payload(), place, end_byte: place.byte + place.bytes });
    }

    /// A scan has skipped the padding at the end of the segment.
    pub(super) fn padded(&mut self, segment: &Segment) {
        if let Some(last) = self.frames.last_mut().filter(|last| last.place.segment == segment.base) {
            last.end_byte = segment.bytes;
        }
    }

    /// Confirms all frames so far, because committed data follows them.
    pub(super) fn confirm(&mut self) {
        self.before = None;
        self.frames.clear();
    }
}

impl Survey {
    /// The end of the log without its unconfirmed frames.
    pub fn confirmed_end(&self) -> LogPoint {
        self.unconfirmed.before.as_ref().map_or(self.end(), |(end, _)| *end)
    }

    /// The batches of the unconfirmed frames, in order and without their payloads.
    pub fn unconfirmed(&self) -> impl DoubleEndedIterator<Item = &StoredBatch> + ExactSizeIterator {
        self.unconfirmed.frames.iter().map(|staged| &staged.frame.batch)
    }

    /// Keeps the first `count` unconfirmed frames. The others are cut when the survey is settled.
    pub fn keep_unconfirmed(&mut self, count: usize) {
        let dropped = self.rewind(count);
        let Some(StagedFrame { frame, place, .. }) = dropped.first() else { return };
        self.ahead.split_off(&frame.batch.base_offset);
        self.report.cut = Some(Cut {
            path: log_path(&self.config.directory, place.segment),
            kept_bytes: place.byte,
            cut_bytes: self.files.logs.get(&place.segment).map_or(0, |bytes| bytes.saturating_sub(place.byte)),
            reason: "staged data that the journal does not refer to",
        });
    }

    /// Ends the log after the first `count` unconfirmed frames, and leaves the others staged. Returns their batches.
    /// This is the last step before the survey is settled.
    pub fn stage_after(&mut self, disk: &dyn Disk, count: usize) -> Result<Vec<StoredBatch>, SegmentError> {
        self.staged = self.rewind(count).into();
        let read = |StagedFrame { place, .. }: &StagedFrame| {
            let path = log_path(&self.config.directory, place.segment);
            let frame = frame::decode(&disk.read(&path, place.byte, place.bytes as usize)?).ok();
            let reason = "a staged frame changed while it was read";
            let damaged = SegmentError::Damaged { path, position: place.byte, reason };
            frame.filter(|frame| frame.crc == place.crc).map(|frame| frame.batch).ok_or(damaged)
        };
        self.staged.iter().map(read).collect()
    }

    /// Takes all but the first `count` unconfirmed frames out of the log.
    fn rewind(&mut self, count: usize) -> Vec<StagedFrame> {
        let Unconfirmed { before: Some((_, before)), frames } = &mut self.unconfirmed else { return Vec::new() };
        if count >= frames.len() {
            return Vec::new();
        }
        while self.found.pop_back_if(|segment| segment.base > before.base).is_some() {}
        let mut marks = self.found.pop_back().map(|segment| segment.marks).unwrap_or_default();
        if before.bytes > 0 {
            marks.retain(|mark| mark.byte < before.bytes);
            self.found.push_back(Segment { marks, durable_bytes: before.bytes, ..before.clone() });
        }
        let dropped = frames.split_off(count);
        frames.iter().for_each(|staged| staged.add_to(&mut self.found, self.config.index_interval_bytes));
        if frames.is_empty() {
            self.unconfirmed.confirm();
        }
        dropped
    }

    /// The segments with the extents that their files keep: the log and the frames that stay staged.
    pub(super) fn kept(&self) -> VecDeque<Segment> {
        let mut kept = self.found.iter().map(Segment::without_marks).collect();
        self.staged.iter().for_each(|staged| staged.add_to(&mut kept, u32::MAX));
        kept
    }
}
