//! A partition's log as it is served: the end in memory, the rest in segments.
//!
//! Batches enter when they are applied. They stay in memory until their segment has them, and a bounded amount longer,
//! for readers at the end. Everything below the flushed end can be read from segments, so the two overlap and a reader
//! that crosses from one to the other misses nothing.

mod damage;
pub(crate) mod readers;
mod scan;

use std::collections::VecDeque;

use lockgate_catalog::settings::TopicConfig;
use lockgate_storage::disk::FileOp;
use lockgate_storage::segment::{LogPoint, Segments, StoredBatch, ToStage, WriteAhead};
use lockgate_wire::{GroupId, MonoTime, Offset, WallMs};

pub(crate) use self::damage::Damaged;
pub(crate) use self::scan::{Found, Scan};
use crate::config::limits::{
    FLUSH_AFTER_MS, FLUSH_APART_MS, FLUSH_BYTES, RETENTION_LATE_MS, RETENTION_LATE_PART, SEGMENTS_APART_MS,
};

/// The log of one partition.
pub(crate) struct Log {
    pub(crate) segments: Segments,
    /// What is below was deleted, whether its segment is still there or not.
    purged: Offset,
    /// Applied batches, contiguous, up to the end of the log.
    tail: VecDeque<StoredBatch>,
    tail_bytes: u64,
    /// The offset after the last applied record. Segments may be planned beyond it: written ahead of the journal.
    end: Offset,
    unflushed_bytes: u64,
    /// Since when the oldest unflushed batch waits.
    unflushed_since: Option<MonoTime>,
    /// How much sooner than it has to be it is flushed after a pause: many partitions do not go to the disk at once.
    early_ms: u64,
    /// When the last flush ended, if there was one.
    flushed_at: Option<MonoTime>,
    /// The flush under way, up to an offset.
    flush: Option<(Offset, Vec<FileOp>)>,
    /// What is on its way to the segments ahead of the journal, behind the flush if there is one, up to the end of what they
    /// have planned.
    ahead: Option<Progress>,
    last_append_time: WallMs,
}

/// When a flush is worth while.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flush {
    /// Whatever there is.
    All,
    /// From a size on.
    Large,
    /// Only what has waited too long: the rest is about to go with something else.
    Late,
}

/// How far batches are that the journal write under way refers to, and applied ones that waited before them.
#[derive(Debug)]
enum Progress {
    /// They are being written. As appends, in case that there is no room for them.
    Started(Vec<FileOp>),
    /// They are durable, and about to be applied.
    Landed,
    /// There was no room for them: they are appended like all others, once they are applied.
    Refused(Vec<FileOp>),
}

impl Log {
    /// The log of the partition with this number in its topic, over recovered segments, with nothing in memory.
    pub(crate) fn new(segments: Segments, number: u32) -> Self {
        let last_append_time = segments.max_append_time().unwrap_or_default();
        Self {
            end: segments.end_offset(),
            segments,
            purged: Offset(0),
            tail: VecDeque::new(),
            tail_bytes: 0,
            unflushed_bytes: 0,
            unflushed_since: None,
            early_ms: u64::from(number) * FLUSH_APART_MS % FLUSH_AFTER_MS,
            flushed_at: None,
            flush: None,
            ahead: None,
            last_append_time,
        }
    }

    /// From the next segment on, they are divided as the topic wants it.
    pub(crate) fn divide(&mut self, group: GroupId, topic: &TopicConfig) {
        self.segments
            .set_roll_limits(topic.segment_bytes, topic.retention_ms.map(|kept_ms| segment_ms(group, kept_ms)));
    }

    /// The first offset that can be read.
    pub(crate) fn start(&self) -> Offset {
        self.segments.start_offset().max(self.purged)
    }

    /// Hides what is below an offset; its segments go with the next look at retention. Gives how many records that are.
    pub(crate) fn purge(&mut self, before: Offset) -> u64 {
        let start = self.start();
        self.purged = self.purged.max(before);
        self.start().0 - start.0
    }

    /// Below it nothing is readable by anybody's wish.
    pub(crate) fn purged(&self) -> Offset {
        self.purged
    }

    /// The offset after the last applied record: the high watermark.
    pub(crate) fn end(&self) -> Offset {
        self.end
    }

    /// The first offset that memory has; the end when it has none.
    pub(crate) fn tail_start(&self) -> Offset {
        self.tail.front().map_or_else(|| self.end(), |batch| batch.base_offset)
    }

    pub(crate) fn last_append_time(&self) -> WallMs {
        self.last_append_time
    }

    pub(crate) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes
    }

    /// Bytes of the log, wherever they are.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments.size_bytes() + self.unplanned().map(|batch| batch.batch.len() as u64).sum::<u64>()
    }

    /// The bytes from an offset to the end. In segments, up to one index interval before the offset is included.
    pub(crate) fn bytes_from(&self, offset: Offset) -> u64 {
        if offset < self.segments.written_offset() && offset < self.end {
            return self.segments.written_bytes_from(offset) + self.unflushed_bytes;
        }
        behind(&self.tail, offset).map(|batch| batch.batch.len() as u64).sum()
    }

    /// Adds an applied batch; it continues the log.
    pub(crate) fn append(&mut self, batch: StoredBatch, now: MonoTime) {
        assert_eq!(batch.base_offset, self.end, "an applied batch continues the log");
        let bytes = batch.batch.len() as u64;
        self.last_append_time = self.last_append_time.max(batch.append_time);
        self.tail_bytes += bytes;
        if self.segments.staged_from(self.end).is_some_and(|staged| staged.end() != batch.end()) {
            self.segments.unstage(self.end);
        }
        self.end = batch.end_offset();
        self.unflushed_bytes += bytes;
        self.unflushed_since.get_or_insert(now);
        self.tail.push_back(batch);
        if self.has_landed() && self.end >= self.segments.end_offset() {
            self.ahead = None;
            self.note_written(self.segments.end_offset(), now);
        }
        if self.segments.adopt(self.end) {
            self.note_written(self.segments.written_offset(), now);
        }
    }

    /// Whether the log can go on with this batch. With what was committed behind its end it always can.
    pub(crate) fn goes_on_with(&self, batch: &StoredBatch) -> bool {
        let end = self.segments.end();
        let (index, term) = self.tail.back().map_or((end.index, end.term), |last| (last.index, last.term));
        batch.base_offset == self.end && batch.index >= index && batch.term >= term
    }

    /// Another log takes the place of this one and begins further on. Nothing is under way.
    pub(crate) fn begin_anew(&mut self, start: LogPoint) -> Vec<FileOp> {
        (self.tail, self.tail_bytes) = (VecDeque::new(), 0);
        (self.unflushed_bytes, self.unflushed_since) = (0, None);
        self.end = start.offset;
        self.segments.reset_to(start)
    }

    /// The applied batches that have no place in the segments yet.
    pub(crate) fn unplanned(&self) -> impl Iterator<Item = &StoredBatch> {
        behind(&self.tail, self.segments.end_offset())
    }

    /// When the next flush is due by time, if something waits for one. The first after a pause is early, and none follows another
    /// one sooner than it has to.
    pub(crate) fn flush_deadline(&self) -> Option<MonoTime> {
        let since = self.unflushed_since.filter(|_| !self.is_in_flight())?;
        let early = since.plus_ms(FLUSH_AFTER_MS - self.early_ms);
        Some(self.flushed_at.map_or(early, |at| early.max(at.plus_ms(FLUSH_AFTER_MS))))
    }

    /// Whether anything is on its way to the segments.
    pub(crate) fn is_in_flight(&self) -> bool {
        self.flush.is_some() || self.ahead.is_some() || self.segments.is_stage_busy()
    }

    /// Whether anything is on its way ahead of the journal.
    pub(crate) fn is_written_ahead(&self) -> bool {
        self.ahead.is_some()
    }

    /// Whether the journal write under way relies on what is written ahead of it.
    pub(crate) fn is_relied_on(&self) -> bool {
        matches!(self.ahead, Some(Progress::Started(_))) || self.segments.is_staging()
    }

    /// Whether batches that are applied now were written ahead of the journal, so that no start will read them there.
    pub(crate) fn has_landed(&self) -> bool {
        matches!(self.ahead, Some(Progress::Landed))
    }

    /// Plans to write what is not in segments yet, if there is enough of it for `how`, or it waited long enough.
    pub(crate) fn plan_flush(&mut self, now: MonoTime, how: Flush) -> Vec<FileOp> {
        if self.flush.is_none()
            && self.end >= self.segments.end_offset()
            && let Some(Progress::Refused(appends)) = self.ahead.take_if(|ahead| matches!(ahead, Progress::Refused(_)))
        {
            self.flush = Some((self.end, appends.clone()));
            return appends;
        }
        let is_enough = match how {
            Flush::All => true,
            Flush::Large => self.unflushed_bytes >= FLUSH_BYTES,
            Flush::Late => false,
        };
        let due = is_enough || self.flush_deadline().is_some_and(|at| at <= now);
        if self.is_in_flight() || self.unflushed_bytes == 0 || !due {
            return Vec::new();
        }
        let appends = self.segments.append(behind(&self.tail, self.segments.end_offset()));
        self.flush = Some((self.end, appends.clone()));
        appends
    }

    /// Plans to write batches ahead of the journal, behind all that waits. They continue the log, which is all in the
    /// journal. What a flush is about to write is written here too: whichever is later changes nothing.
    pub(crate) fn plan_ahead(&mut self, batches: &[StoredBatch]) -> WriteAhead {
        let waiting: Vec<StoredBatch> = self.unplanned().cloned().collect();
        let ahead = self.segments.append_ahead(&self.unwritten_flush(), &waiting, batches);
        self.ahead = Some(Progress::Started(ahead.clone().into_appends()));
        ahead
    }

    /// Plans to stage batches. They continue what is staged, or else begin with the [unplanned](Self::unplanned) ones.
    pub(crate) fn plan_stage(&mut self, batches: &[ToStage]) -> WriteAhead {
        self.segments.stage(&self.unwritten_flush(), batches)
    }

    /// The appends of the flush in flight, unless an earlier write ahead of the journal has made them durable.
    fn unwritten_flush(&self) -> Vec<FileOp> {
        let flush = self.flush.as_ref().filter(|(end, _)| *end > self.segments.written_offset());
        flush.map_or_else(Vec::new, |(_, appends)| appends.clone())
    }

    /// What was planned ahead, or staged, is durable or had no room.
    pub(crate) fn ahead_done(&mut self, has_room: bool, now: MonoTime) {
        if self.segments.is_staging() {
            self.segments.staged(has_room);
            self.segments.adopt(self.end);
            return self.note_written(self.segments.written_offset(), now);
        }
        let Some(Progress::Started(appends)) = self.ahead.take() else { return };
        self.ahead = Some(if has_room {
            self.segments.durable();
            Progress::Landed
        } else {
            Progress::Refused(appends)
        });
    }

    /// The planned flush is with the operating system.
    pub(crate) fn flush_done(&mut self, now: MonoTime) {
        if let Some((end, _)) = self.flush.take() {
            self.note_written(end, now);
        }
    }

    fn note_written(&mut self, end: Offset, now: MonoTime) {
        self.segments.written(end);
        let unflushed = behind(&self.tail, self.segments.written_offset());
        self.unflushed_bytes = unflushed.map(|batch| batch.batch.len() as u64).sum();
        self.unflushed_since = (self.unflushed_bytes > 0).then_some(now);
        self.flushed_at = Some(now);
    }

    /// Lets go of flushed batches above what memory may keep.
    pub(crate) fn trim(&mut self, keep_bytes: u64) {
        let written = self.segments.written_offset();
        while self.tail_bytes > keep_bytes {
            let Some(batch) = self.tail.pop_front_if(|batch| batch.end_offset() <= written) else { break };
            self.tail_bytes -= batch.batch.len() as u64;
        }
    }

    /// Batches in memory from the one that holds `offset`, in order. Empty below the tail and at the end.
    pub(crate) fn in_memory(&self, offset: Offset) -> impl Iterator<Item = &StoredBatch> {
        let at = self.tail.partition_point(|batch| batch.end_offset() <= offset);
        let at = if offset < self.tail_start() { self.tail.len() } else { at };
        self.tail.range(at..)
    }
}

/// How long a segment takes batches, in a partition that keeps them for so long: it goes when its newest one is old enough.
fn segment_ms(group: GroupId, retention_ms: u64) -> u64 {
    let most = (retention_ms / RETENTION_LATE_PART).max(RETENTION_LATE_MS);
    most - group.0.wrapping_mul(SEGMENTS_APART_MS) % (most / 2)
}

/// The batches that end behind an offset.
fn behind(tail: &VecDeque<StoredBatch>, offset: Offset) -> impl Iterator<Item = &StoredBatch> {
    tail.range(tail.partition_point(|batch| batch.end_offset() <= offset)..)
}

#[cfg(test)]
mod tests;
