//! Compaction: rewrites sealed segments without the records that are no longer needed.
//!
//! Offsets and order stay. A batch that loses records keeps its frame, and consecutive batches that lose all of them
//! share one *gap* frame. So frames stay contiguous, and each ends where an original batch did, on every replica. The
//! last record of a pass stays unless it is a marker or aborted, so only a log with transactions can end in a gap.
//!
//! A pass runs on a file worker, in small steps. The shard takes part only to swap a result in.

mod job;
mod key_map;
mod progress;
mod rewrite;
mod rule;
mod swap;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lockgate_wire::{Offset, WallMs};

use self::job::{Pass, Phase};
pub use self::progress::Progress;
pub use self::rule::{IsAborted, Keep};
pub(super) use self::swap::Interrupted;
use super::summary::Segment;
use super::{Maintenance, Position, SegmentError, Segments};
use crate::disk::{Disk, DiskResult, FileOp, SharedJob};

/// What a log knows of its compaction.
#[derive(Default, Debug)]
pub(super) struct Compacted {
    progress: Progress,
    generation: u64,
    /// The segment whose files are changing.
    pub(super) replacing: Option<Offset>,
}

impl Compacted {
    pub(super) fn load(disk: &dyn Disk, segments: &Segments) -> DiskResult<Self> {
        let directory = &segments.config.directory;
        let stored = Progress::load(disk, directory).filter(|stored| stored.clean <= segments.synced.offset);
        // A repair may have truncated the log. The file must not become valid again when the log has regrown.
        if stored.is_none() {
            FileOp::Remove { paths: vec![format!("{directory}/compacted").into()] }.execute(disk)?;
        }
        Ok(Self { progress: stored.unwrap_or_default(), ..Self::default() })
    }
}

/// The sealed segments that a pass may cover.
#[derive(Clone, Copy, Default, Debug)]
pub struct Candidates {
    /// Their end.
    pub end: Offset,
    /// Their size.
    pub bytes: u64,
    /// The size of those that no pass has covered entirely.
    pub dirty_bytes: u64,
    /// The last append to the oldest of those.
    pub dirty_since: Option<WallMs>,
}

/// A pass in progress. Call its methods only between steps.
pub struct Compaction(Arc<Mutex<Pass>>);

/// The result of a step.
#[derive(Debug)]
pub struct Stepped {
    /// The bytes that it has read, decompressed and written, for pacing.
    pub cost: u64,
    /// The bytes by which the log has shrunk.
    pub freed: u64,
    /// Why it failed. Further steps clean up or retry.
    pub error: Option<SegmentError>,
    /// The pass has ended: `true` if it is complete.
    pub ended: Option<bool>,
}

impl Compaction {
    /// Starts a pass over the sealed segments up to `end`. Small results are merged if their last appends fall into
    /// the same period of `merge_ms`, so that merging does not postpone retention indefinitely.
    pub fn start(segments: &Segments, end: Offset, keep: Keep, merge_ms: u64) -> Self {
        let inputs =
            segments.segments.iter().take_while(|one| one.sealed && one.end <= end).map(Segment::without_marks);
        let pass =
            Pass::new(segments.config.clone(), inputs.collect(), keep, segments.compacted.progress.clean, merge_ms);
        Self(Arc::new(Mutex::new(pass)))
    }

    fn pass(&self) -> MutexGuard<'_, Pass> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the remaining steps only clean up.
    pub fn cancel(&self) {
        self.pass().cancel();
    }

    /// Plans the next step; report it to [`Self::stepped`]. `None` while it waits for a seal or a removal.
    pub fn next_step(&self, segments: &mut Segments) -> Option<FileOp> {
        let mut pass = self.pass();
        if let Phase::Prepared(swap) = &pass.phase {
            let base = swap.segment.base;
            if segments.in_flight.is_some_and(|other| other != Maintenance::Swap(base)) {
                return None;
            }
            if base < segments.start.offset {
                pass.cancel();
            } else {
                (segments.in_flight, segments.compacted.replacing) = (Some(Maintenance::Swap(base)), Some(base));
            }
        }
        Some(FileOp::Step(SharedJob(self.0.clone())))
    }

    /// Applies a step's effect to the log.
    pub fn stepped(&self, segments: &mut Segments) -> Stepped {
        let (mut pass, mut freed) = (self.pass(), 0);
        let is_swapping = matches!(segments.in_flight, Some(Maintenance::Swap(_)));
        match &pass.phase {
            Phase::Renaming(_) => {}
            Phase::Renamed(swap) if is_swapping => freed = install(segments, &swap.segment),
            Phase::Renamed(_) => {}
            _ => {
                segments.in_flight.take_if(|_| is_swapping);
                segments.compacted.generation += u64::from(segments.compacted.replacing.take().is_some());
            }
        }
        let ended = if let Phase::Ended(progress) = pass.phase { Some(progress) } else { None };
        segments.compacted.progress = ended.flatten().unwrap_or(segments.compacted.progress);
        // Retention may remove a segment that is being read.
        let is_expired = |error: &SegmentError| match error {
            SegmentError::Disk(error) => error.is_missing() && !segments.has_log(&error.path),
            _ => false,
        };
        let error = pass.error.take().filter(|error| !is_expired(error));
        Stepped { cost: std::mem::take(&mut pass.cost), freed, error, ended: ended.map(|progress| progress.is_some()) }
    }
}

/// Replaces the summaries that `new` covers, and returns the bytes saved.
fn install(log: &mut Segments, new: &Segment) -> u64 {
    let [first, end] = [new.base, new.end].map(|offset| log.segments.partition_point(|one| one.base < offset));
    let before: u64 = log.segments.drain(first..end).map(|one| one.bytes).sum();
    log.segments.insert(first, new.clone());
    if log.written.segment < new.end {
        (log.written.segment, log.written.byte) = (new.base, new.bytes);
    }
    (log.in_flight, log.compacted.generation) = (None, log.compacted.generation + 1);
    before.saturating_sub(new.bytes)
}

impl Segments {
    /// Changes whenever compaction replaces a file. Positions and reads of an earlier generation are void.
    pub fn generation(&self) -> u64 {
        self.compacted.generation
    }

    /// Whether a read at this position may return either the old or the new file.
    pub fn is_swapping(&self, position: Position) -> bool {
        self.in_flight == Some(Maintenance::Swap(self.settle(position).segment))
    }

    /// The result of the last complete pass.
    pub fn compaction_progress(&self) -> Progress {
        self.compacted.progress
    }

    /// The leading sealed segments that end by this offset and time.
    pub fn compaction_candidates(&self, end: Offset, time: WallMs) -> Candidates {
        let mut all = Candidates::default();
        for segment in
            self.segments.iter().take_while(|one| one.sealed && one.end <= end && one.max_append_time <= time)
        {
            (all.end, all.bytes) = (segment.end, all.bytes + segment.bytes);
            if segment.end > self.compacted.progress.clean {
                all.dirty_bytes += segment.bytes;
                all.dirty_since.get_or_insert(segment.max_append_time);
            }
        }
        all
    }
}
