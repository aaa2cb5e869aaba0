//! A partition's log as it is served: the end in memory, the rest in segments.
//!
//! Batches enter when they are applied. They stay in memory until their segment has them, and a bounded amount longer,
//! for readers at the end. Those beyond that share may stay on in spare memory, as *recent* batches. Everything below the
//! flushed end can be read from segments, so the two overlap and a reader that crosses from one to the other misses
//! nothing.

mod damage;
mod flush_timer;
mod journaled;
pub mod readers;
mod recent;
mod remote;
mod scan;
mod visibility;

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_catalog::settings::{Cleanup, TopicConfig};
use lockgate_engine_base::config::limits::{FLUSH_BYTES, RETENTION_LATE_MS, RETENTION_LATE_PART, SEGMENTS_APART_MS};
use lockgate_engine_base::config::{Sharing, partition_directory};
use lockgate_engine_base::runtime::Env;
use lockgate_storage::disk::FileOp;
use lockgate_storage::segment::{INDEX_INTERVAL_BYTES, LogPoint, Retention, SegmentConfig, Segments, StoredBatch};
use lockgate_wire::proto::Isolation;
use lockgate_wire::{GroupId, MonoTime, Offset, PartitionId, WallMs};

pub use self::damage::Damaged;
use self::flush_timer::FlushTimer;
use self::journaled::Journaled;
pub use self::journaled::JournaledEntry;
pub use self::recent::{Amount, Recent};
pub use self::remote::Remote;
pub use self::scan::{Fetched, Found, ReadFailure, Scan};
pub use self::visibility::Visibility;

/// The log of one partition.
pub struct Log {
    pub segments: Segments,
    /// Records below this offset are deleted, even if their segment still exists.
    purged: Offset,
    /// Set for a tiered stream.
    pub remote: Option<Remote>,
    /// Set once it has had a transaction.
    pub visibility: Option<Box<Visibility>>,
    /// Applied batches, contiguous, up to the end of the log.
    tail: VecDeque<StoredBatch>,
    /// Without the recent batches.
    tail_bytes: u64,
    pub recent: Recent,
    /// The offset after the last applied record.
    end: Offset,
    unflushed_bytes: u64,
    flush_timer: FlushTimer,
    journaled: Journaled,
    /// The end offset of the flush in flight.
    flush: Option<Offset>,
    /// The size of the largest batch that was flushed since the last seal.
    pub flushed_batch_bytes: u64,
    last_append_time: WallMs,
    /// Queues are compacted without being asked to, so their readers must not need to know sparse batches.
    pub serves_dense_batches: bool,
    /// Grows when compaction changes what readers get: after a pass, and when the tail releases what that has replaced.
    pub compactions: u64,
    /// The bytes appended and read since the last measurement.
    traffic_bytes: Cell<u64>,
}

/// The age at which a compacted stream rolls without `segment_ms`.
const COMPACTED_SEGMENT_MS: u64 = 7 * 24 * 3_600_000;
/// No segment rolls by age sooner, however low the settings are.
const SEGMENT_MS_MIN: u64 = 1_000;

/// Smaller batches of a stream are not shared, since reading each would take a request to the device. A queue's are
/// mostly settled from memory.
const SHARED_BATCH_BYTES_MIN: usize = 4096;
const SHARED_QUEUE_BATCH_BYTES_MIN: usize = 512;

/// A tail with at most this capacity does not shrink.
const TAIL_SLOTS_KEPT: usize = 1024;

/// The threshold for a flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flush {
    /// Any unflushed data.
    All,
    /// Only above a minimum size.
    Large,
}

impl Log {
    /// The log of the partition with this number in its topic, over recovered segments, with nothing in memory.
    pub fn new(segments: Segments, number: u32) -> Self {
        let last_append_time = segments.max_append_time().unwrap_or_default();
        Self {
            end: segments.end_offset(),
            segments,
            purged: Offset(0),
            remote: None,
            visibility: None,
            tail: VecDeque::new(),
            tail_bytes: 0,
            recent: Recent::default(),
            unflushed_bytes: 0,
            flush_timer: FlushTimer::new(number),
            journaled: Journaled::default(),
            flush: None,
            flushed_batch_bytes: 0,
            serves_dense_batches: false,
            compactions: 0,
            traffic_bytes: Cell::new(0),
            last_append_time,
        }
    }

    /// Applies the topic's segment limits, from the next segment on.
    pub fn divide(&mut self, group: GroupId, topic: &TopicConfig) {
        let retained = topic.retention_ms.filter(|_| topic.cleanup != Cleanup::Compact).map(|ms| segment_ms(group, ms));
        let configured = topic.segment_ms.or(topic.compacts().then_some(COMPACTED_SEGMENT_MS));
        let lag = topic.max_compaction_lag_ms.filter(|_| topic.compacts()).map(|ms| ms / 2);
        let local = topic.local_retention_ms.map(|ms| segment_ms(group, ms));
        let ms = [retained, configured, lag, local].into_iter().flatten().min();
        self.segments.set_roll_limits(topic.segment_bytes, ms.map(|ms| ms.max(SEGMENT_MS_MIN)));
    }

    /// The first offset that can be read.
    #[inline]
    pub fn start(&self) -> Offset {
        let local = self.local_start();
        self.adjoining().map_or(local, |remote| remote.start().max(self.purged).min(local))
    }

    /// The first offset that this replica has itself.
    pub fn local_start(&self) -> Offset {
        self.segments.start_offset().max(self.purged)
    }

    /// The uploaded range, unless offsets are missing between that and the segments.
    fn adjoining(&self) -> Option<&Remote> {
        self.remote.as_ref().filter(|remote| remote.end() >= self.segments.start_offset())
    }

    /// The uploaded range, if only that has this offset.
    fn remote_at(&self, offset: Offset) -> Option<&Remote> {
        self.adjoining().filter(|_| offset < self.local_start())
    }

    /// Whether its first segment or uploaded object has reached this age.
    pub fn has_expired(&self, time: WallMs, age_ms: u64) -> bool {
        let policy = Retention { max_age_ms: Some(age_ms), ..Retention::default() };
        let uploaded = self.remote_at(self.start()).map(|remote| remote.manifest.start_time);
        uploaded.is_some_and(|first| first <= time.0.saturating_sub_unsigned(age_ms))
            || self.segments.expired_until(time, &policy, None).is_some_and(|end| end.offset > self.purged)
    }

    /// Hides the records below an offset, and returns their number. The next retention pass removes their segments.
    pub fn purge(&mut self, before: Offset) -> u64 {
        let start = self.start();
        self.purged = self.purged.max(before);
        self.start().0 - start.0
    }

    /// The offset below which records were explicitly purged.
    pub fn purged(&self) -> Offset {
        self.purged
    }

    /// The offset after the last applied record: the high watermark.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The last stable offset, if an open transaction keeps it below the end.
    pub fn stable_offset(&self) -> Option<Offset> {
        let first_open = self.visibility.as_ref()?.first_open?;
        Some(first_open.max(self.start())).filter(|stable| *stable < self.end())
    }

    /// The offset at which a reader has to wait.
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        self.stable_offset().filter(|_| isolation != Isolation::Uncommitted).unwrap_or(self.end())
    }

    /// The offset from which a reader has no lag, if that is below the end.
    pub fn records_end(&self) -> Option<Offset> {
        let visibility = self.visibility.as_ref().filter(|visibility| visibility.first_open.is_none())?;
        Some(visibility.records_end.max(self.start())).filter(|end| *end < self.end())
    }

    pub(crate) fn hides(&self, stored: &StoredBatch, isolation: Isolation) -> bool {
        self.visibility.as_ref().is_some_and(|visibility| visibility.hides(stored, isolation))
    }

    /// The first offset in memory, or the log end if there is none.
    pub(crate) fn tail_start(&self) -> Offset {
        self.tail.front().map_or_else(|| self.end(), |batch| batch.base_offset)
    }

    /// The offset after the recent batches. The segments' indexes cover everything below it.
    pub fn recent_end(&self) -> Offset {
        self.tail.get(self.recent.amount.batches).map_or_else(|| self.end(), |batch| batch.base_offset)
    }

    pub fn last_append_time(&self) -> WallMs {
        self.last_append_time
    }

    pub fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    pub fn unflushed_bytes(&self) -> u64 {
        self.unflushed_bytes
    }

    pub fn count_traffic(&self, bytes: usize) {
        self.traffic_bytes.set(self.traffic_bytes.get().saturating_add(bytes as u64));
    }

    /// The traffic since the last call.
    pub fn take_traffic(&self) -> u64 {
        self.traffic_bytes.take()
    }

    /// The bytes that this replica has, in memory or in segments.
    pub fn size_bytes(&self) -> u64 {
        self.segments.size_bytes() + self.unplanned().map(|batch| batch.batch.len() as u64).sum::<u64>()
    }

    /// The bytes from an offset to the end. In segments, up to one index interval before the offset is included.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        if let Some(remote) = self.remote_at(offset).filter(|_| offset < self.segments.start_offset()) {
            return remote.bytes_from(offset) + self.bytes_from(remote.end());
        }
        if offset < self.segments.written_offset() && offset < self.end {
            return self.segments.written_bytes_from(offset) + self.unflushed_bytes;
        }
        behind(&self.tail, offset).map(|batch| batch.batch.len() as u64).sum()
    }

    /// Adds an applied batch; it continues the log.
    pub fn append(&mut self, batch: StoredBatch, now: MonoTime) {
        assert_eq!(batch.base_offset, self.end, "an applied batch continues the log");
        let bytes = batch.batch.len() as u64;
        self.last_append_time = self.last_append_time.max(batch.append_time);
        self.tail_bytes += bytes;
        self.count_traffic(batch.batch.len());
        if self.segments.staged_from(self.end).is_some_and(|staged| staged.end() != batch.end()) {
            self.segments.unstage(self.end);
        }
        self.end = batch.end_offset();
        self.unflushed_bytes += bytes;
        self.flush_timer.appended(now);
        self.tail.push_back(batch);
        if self.segments.adopt(self.end) {
            self.note_written(self.segments.written_offset(), now);
        }
    }

    /// Whether this batch can continue the log. A batch committed after the log's end always can.
    pub fn goes_on_with(&self, batch: &StoredBatch) -> bool {
        let end = self.segments.end();
        let (index, term) = self.tail.back().map_or((end.index, end.term), |last| (last.index, last.term));
        batch.base_offset == self.end && batch.index >= index && batch.term >= term
    }

    /// Shortens another replica's gap that extends beyond this log's end, so that it starts there.
    pub fn clip_gap(&self, gap: &mut StoredBatch) {
        if (gap.base_offset..gap.end_offset()).contains(&self.end) {
            (gap.count, gap.base_offset) = ((gap.end_offset().0 - self.end.0) as u32, self.end);
        }
    }

    /// Resets the log to a later start. No write may be in flight.
    pub fn begin_anew(&mut self, start: LogPoint) -> Vec<FileOp> {
        (self.tail, self.tail_bytes) = (VecDeque::new(), 0);
        self.recent = Recent::default();
        self.unflushed_bytes = 0;
        self.flush_timer.cancel();
        self.journaled = Journaled::default();
        self.end = start.offset;
        self.segments.reset_to(start)
    }

    /// The applied batches that have no place in the segments yet.
    pub(crate) fn unplanned(&self) -> impl Iterator<Item = &StoredBatch> {
        behind(&self.tail, self.segments.end_offset())
    }

    /// The deadline of the next flush, if there is unflushed data.
    #[inline]
    pub fn flush_deadline(&self) -> Option<MonoTime> {
        self.flush_timer.deadline(self.unflushed_bytes).filter(|_| !self.is_in_flight())
    }

    /// Whether a segment write is in flight.
    pub fn is_in_flight(&self) -> bool {
        self.flush.is_some() || self.segments.is_stage_busy()
    }

    /// Plans a flush if the unflushed data reaches the threshold `how`, or is overdue.
    #[inline]
    pub fn plan_flush(&mut self, now: MonoTime, how: Flush) -> Vec<FileOp> {
        let is_enough = how == Flush::All || self.unflushed_bytes >= FLUSH_BYTES;
        let due = is_enough || self.flush_deadline().is_some_and(|at| at <= now);
        if self.is_in_flight() || self.unflushed_bytes == 0 || !due {
            return Vec::new();
        }
        self.flushed_batch_bytes =
            self.unplanned().map(|batch| batch.batch.len() as u64).fold(self.flushed_batch_bytes, u64::max);
        let appends = self.segments.append(behind(&self.tail, self.segments.end_offset()));
        self.flush = Some(self.end);
        appends.into_iter().map(|append| self.journaled.refer(append)).collect()
    }

    pub fn forget_journaled(&mut self) {
        self.journaled = Journaled::default();
    }

    /// Lets a flush refer to the entry's batches.
    pub fn note_journaled(&mut self, env: &Env, entry: JournaledEntry) {
        let min_batch_bytes = match env.node.journal.sharing {
            Sharing::Always => 0,
            _ if self.serves_dense_batches => SHARED_QUEUE_BATCH_BYTES_MIN,
            _ => SHARED_BATCH_BYTES_MIN,
        };
        if entry.index > self.segments.end().index {
            self.journaled.push(entry, min_batch_bytes);
        }
    }

    /// The planned flush has reached the page cache.
    pub fn flush_done(&mut self, now: MonoTime) {
        if let Some(end) = self.flush.take() {
            self.note_written(end, now);
        }
    }

    fn note_written(&mut self, end: Offset, now: MonoTime) {
        self.segments.written(end);
        self.journaled.release(self.segments.end().index);
        let unflushed = behind(&self.tail, self.segments.written_offset());
        self.unflushed_bytes = unflushed.map(|batch| batch.batch.len() as u64).sum();
        self.flush_timer.flushed(now, self.unflushed_bytes > 0);
    }

    /// The memory for its tail decides how long small batches wait for a flush.
    #[inline]
    pub fn set_tail_share(&mut self, bytes: u64) {
        self.flush_timer.set_tail_share(bytes);
    }

    /// Turns the flushed batches beyond `keep_bytes` into recent ones, and returns their amount. The caller has to
    /// [evict](Self::evict) them eventually.
    #[must_use]
    #[inline]
    pub fn trim(&mut self, keep_bytes: u64) -> Amount {
        let written = self.segments.written_offset();
        // Memory must not serve a value whose tombstone compaction may remove.
        let clean = self.segments.compaction_progress().clean;
        let mut added = Amount::default();
        while let Some(batch) = self.tail.get(self.recent.amount.batches)
            && (self.tail_bytes > keep_bytes || batch.base_offset < clean)
            && batch.end_offset() <= written
        {
            self.tail_bytes -= batch.batch.len() as u64;
            self.recent.amount += Amount::of(batch);
            added += Amount::of(batch);
        }
        if self.recent.amount.batches > 0 {
            self.evict(clean.max(self.local_start()), u64::MAX);
        }
        added
    }

    /// The bytes of the tail's batches, less those at its start that were appended this long before the last one.
    pub fn tail_bytes_within(&self, age_ms: u64) -> u64 {
        let since = WallMs(self.last_append_time.0.saturating_sub_unsigned(age_ms));
        let older = self.tail.range(self.recent.amount.batches..).take_while(|batch| batch.append_time < since);
        self.tail_bytes - older.map(|batch| batch.batch.len() as u64).sum::<u64>()
    }

    /// Copies the newest recent batches out of the buffers in which they arrived. Those also hold other partitions'
    /// records, which must not stay in memory with them.
    pub fn unshare_recent(&mut self, batches: usize) {
        let end = self.recent.amount.batches;
        for stored in self.tail.range_mut(end.saturating_sub(batches)..end) {
            stored.batch = Bytes::copy_from_slice(&stored.batch);
        }
    }

    /// Frees the recent batches that start below an offset, until they add up to `max_bytes`. Returns whether none of
    /// them remain.
    pub fn evict(&mut self, below: Offset, max_bytes: u64) -> bool {
        let clean = self.segments.compaction_progress().clean;
        let mut freed_bytes = 0;
        while self.recent.amount.batches > 0 && self.tail_start() < below {
            if freed_bytes >= max_bytes {
                return false;
            }
            let batch = self.tail.pop_front().expect("the recent batches are the first of the tail");
            self.recent.amount -= Amount::of(&batch);
            freed_bytes += Amount::of(&batch).bytes;
            self.compactions += u64::from(batch.base_offset < clean);
        }
        if self.tail.capacity() > TAIL_SLOTS_KEPT.max(4 * self.tail.len()) {
            self.tail.shrink_to(2 * self.tail.len());
        }
        true
    }

    pub fn release_buffers(&mut self) {
        self.tail.shrink_to_fit();
    }

    /// Batches in memory from the one that holds `offset`, in order. Empty below the tail and at the end.
    pub fn in_memory(&self, offset: Offset) -> impl Iterator<Item = &StoredBatch> {
        let at = self.tail.partition_point(|batch| batch.end_offset() <= offset);
        let at = if offset < self.tail_start() { self.tail.len() } else { at };
        self.tail.range(at..)
    }
}

/// How long a segment stays active for a given retention time. A segment expires only when its newest batch does.
fn segment_ms(group: GroupId, retention_ms: u64) -> u64 {
    let most = (retention_ms / RETENTION_LATE_PART).max(RETENTION_LATE_MS);
    most - group.0.wrapping_mul(SEGMENTS_APART_MS) % (most / 2)
}

/// The batches that end after an offset.
fn behind(tail: &VecDeque<StoredBatch>, offset: Offset) -> impl Iterator<Item = &StoredBatch> {
    tail.range(tail.partition_point(|batch| batch.end_offset() <= offset)..)
}

/// The location of a partition's segments. Their roll interval is set once the topic is known.
pub fn segment_config(id: PartitionId, segment_bytes: u64) -> SegmentConfig {
    SegmentConfig {
        directory: partition_directory(id),
        segment_bytes,
        segment_ms: None,
        index_interval_bytes: INDEX_INTERVAL_BYTES,
    }
}

#[cfg(test)]
mod tests;
