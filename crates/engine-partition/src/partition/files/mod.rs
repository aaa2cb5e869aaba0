//! A partition's background file work: flushing applied batches, sealing, retention and checkpoints.

mod checkpoint;
mod compactor;
mod early_close;
mod encoding;
mod retention;

use bytes::Bytes;
use lockgate_consensus::Base;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::config::limits::FLUSH_TIMER_SLACK_MS;
use lockgate_engine_base::config::partition_directory;
use lockgate_engine_base::runtime::{Background, Env, FileOwner, Outbox, Raft};
use lockgate_engine_log::log::{Flush, Log};
use lockgate_engine_log::replica::Replica;
use lockgate_engine_stream::State;
use lockgate_storage::disk::{DiskError, DiskResult, FileOp};
use lockgate_storage::segment::{LogPoint, Retention};
use lockgate_wire::{MonoTime, Offset, PartitionId, WallMs};

use self::checkpoint::Checkpointer;
use self::compactor::Compactor;
use self::retention::{Queue, SegmentLifecycle};

/// What a finished plan completes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Done {
    Made,
    Flushed,
    LogsSynced,
    Sealed,
    StartMoved,
    Expired,
    CheckpointStep,
    Removed,
    /// The marker file of a snapshot transfer was created or removed.
    CopyingMarked,
    /// The log was reset to a later start offset.
    LogReset,
    CompactionStep,
    /// Stale staged frames are gone from the files.
    Discarded,
}

/// A completed operation that other parts of the partition wait for.
pub(crate) enum FileEvent {
    /// The marker of a snapshot transfer is durable, or gone.
    Marked,
    Flushed,
    Discarded(DiskResult<()>),
    /// Segments and checkpoints have everything up to here, durably.
    Durable(Base),
}

/// Schedules the file operations of one partition. They run one at a time, in order.
pub struct Files {
    background: Background<Done>,
    /// When the replica was created empty, if this process created it.
    pub(crate) begun_at: Option<MonoTime>,
    /// The directory is being removed, or is gone, because this replica is being replaced.
    is_clearing: bool,
    /// Why stale staged frames could not be removed. Nothing is flushed until they are.
    discard_error: Option<DiskError>,
    /// The journal filled up while the partition's file operations kept failing.
    is_given_up: bool,
    /// Whether the buffered journal's mark was durable at the last visit.
    may_flush: bool,
    pub checkpoints: Checkpointer,
    segments: SegmentLifecycle,
    pub(crate) compactor: Compactor,
}

impl Files {
    pub(crate) fn new(id: PartitionId) -> Self {
        Self {
            background: Background::new(FileOwner::Background(id)),
            begun_at: None,
            is_clearing: false,
            discard_error: None,
            is_given_up: false,
            may_flush: true,
            checkpoints: Checkpointer::default(),
            segments: SegmentLifecycle::default(),
            compactor: Compactor::default(),
        }
    }

    pub(super) fn forget_journals(&mut self) {
        self.checkpoints.forget_journals();
        self.segments.forget_journals();
    }

    pub(super) fn release_buffers(&mut self) {
        self.background.release_buffers();
    }

    /// The error that stalls the partition's file operations, if any.
    pub fn error(&self) -> Option<&DiskError> {
        self.background.error().or(self.discard_error.as_ref()).or(self.checkpoints.error())
    }

    /// Whether file operations fail for a reason other than a lack of space or other resources.
    pub(crate) fn is_refused(&self) -> bool {
        self.error().is_some_and(|error| !error.is_full() && !error.is_resource_exhausted())
    }

    /// The journal can no longer wait for the failing file operations.
    pub(crate) fn give_up(&mut self) {
        self.is_given_up = self.is_refused();
    }

    /// Whether [`Self::give_up`] was called and still applies.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up && self.is_refused()
    }

    /// Whether all file operations that were planned have succeeded.
    pub(crate) fn has_nothing_planned(&self) -> bool {
        self.background.is_idle()
    }

    /// Whether a file operation of the partition is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        self.background.is_in_flight()
    }

    /// The plan that makes a new partition's directory.
    pub(crate) fn create_directory(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, ops: Vec<FileOp>) {
        self.begun_at = Some(env.now.mono);
        self.background.plan(ops, Done::Made);
        self.background.run(env, outbox, raft);
    }

    /// Removes the files of a replica that gave way.
    pub(crate) fn clear_directory(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, id: PartitionId) {
        self.is_clearing = true;
        let path = partition_directory(id);
        self.background.plan(vec![FileOp::RemoveDirectory { path }], Done::Removed);
        self.background.run(env, outbox, raft);
    }

    /// Whether the removal of the files has started.
    pub(crate) fn is_clearing(&self) -> bool {
        self.is_clearing
    }

    /// Whether the files have been removed.
    pub(crate) fn is_cleared(&self) -> bool {
        self.is_clearing && self.has_nothing_planned()
    }

    pub(crate) fn plan_discard(&mut self, op: FileOp) {
        // A flush may have yet to create the file.
        let may_overtake = !self.background.has(&Done::Flushed);
        self.background.plan_reclaim_once(op, Done::Discarded, may_overtake);
    }

    pub(crate) fn mark_copying(&mut self, ops: Vec<FileOp>) {
        self.background.plan(ops, Done::CopyingMarked);
    }

    /// Resets the log to a start beyond its current end.
    pub(crate) fn reset_log(&mut self, log: &mut Log, start: LogPoint) -> Result<(), String> {
        if !self.background.is_idle() || log.is_in_flight() || self.compactor.deadline().is_some() {
            return Err("its own files are being written; retrying".into());
        }
        let ops = log.begin_anew(start);
        self.background.plan(ops, Done::LogReset);
        Ok(())
    }

    /// Whether its file operations are waiting for free disk space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.error().is_some_and(DiskError::is_full)
    }

    /// The error of a failing file operation, unless free space would resolve it.
    pub(crate) fn refused_file(&self) -> Option<&DiskError> {
        self.error().filter(|_| self.is_refused())
    }

    /// Plans a flush of applied batches if one is due.
    pub(crate) fn flush(&mut self, env: &Env, log: &mut Log, flushes_all: bool) {
        let how = if flushes_all { Flush::All } else { Flush::Large };
        let flush = if self.may_flush { log.plan_flush(env.now.mono, how) } else { Vec::new() };
        if !flush.is_empty() {
            self.background.plan(flush, Done::Flushed);
        }
    }

    /// No file may be written until the journal durably records that the files may be ahead of it.
    pub(crate) fn check_mark(&mut self, raft: &Raft, replica: &Replica) {
        self.may_flush = replica.durability.is_mark_durable(raft);
    }

    pub(crate) fn flush_deadline(&self, log: &Log) -> Option<MonoTime> {
        log.flush_deadline().filter(|_| self.may_flush)
    }

    /// Expires segments by a policy, but none with offsets from the given one on. Returns whether any have expired.
    pub(crate) fn retain(
        &mut self,
        raft: &Raft,
        replica: &Replica,
        log: &mut Log,
        limits: (&Retention, Offset),
        time: WallMs,
    ) -> bool {
        let is_disk_full = self.is_out_of_space();
        self.segments.retain(raft, Queue { queue: &mut self.background, is_disk_full }, replica, log, limits, time)
    }

    pub(crate) fn seal(&mut self, env: &Env, raft: &Raft, replica: &Replica, log: &mut Log) {
        let is_disk_full = self.is_out_of_space();
        let queue = Queue { queue: &mut self.background, is_disk_full };
        self.segments.seal(env, raft, queue, replica, log);
    }

    /// Has everything flushed and checkpointed, so that the journal can release it. False: that is impossible now.
    pub fn flush_all(&mut self, replica: &Replica, log: &Log, now: MonoTime) -> bool {
        if self.is_refused() {
            return false;
        }
        self.is_given_up = false;
        self.checkpoints.flush_all(replica, log, now)
    }

    /// Like [`Self::flush_all`], and then seals the closed segments without a delay.
    pub(crate) fn request_flush(&mut self, replica: &Replica, log: &Log, now: MonoTime) {
        self.segments.is_urgent = self.flush_all(replica, log, now);
    }

    pub fn is_flush_requested(&self) -> bool {
        self.segments.is_urgent
    }

    /// Advances a checkpoint, and starts the next file operation.
    pub(crate) fn run(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        replica: &Replica,
        log: &mut Log,
        state: &State,
    ) {
        self.checkpoints.retry(env.now.mono, raft, replica, state);
        if self.may_flush {
            self.checkpoints.advance_full_flush(env, raft, &mut self.background, replica, log, state);
        }
        self.checkpoints.write_checkpoint(env.now.mono, raft, &mut self.background);
        if self.segments.is_urgent && self.checkpoints.is_idle() && self.background.is_idle() {
            self.segments.is_urgent = log.segments.has_rolled();
            self.seal(env, raft, replica, log);
        }
        // On a full disk, the pass only removes its temporary files, ahead of the writes that need their space.
        if self.is_out_of_space() {
            self.compactor.cancel();
        }
        if self.may_compact()
            && let Some(step) = self.compactor.next_step(env, log)
        {
            self.background.plan_reclaim_once(step, Done::CompactionStep, true);
        }
        self.background.run(env, outbox, raft);
    }

    /// A file operation has ended.
    pub(crate) fn done(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        replica: &Replica,
        log: &mut Log,
        result: DiskResult<Bytes>,
    ) -> Option<FileEvent> {
        let (done, result) = self.background.finished(env, outbox, raft, result)?;
        match done {
            Done::Made | Done::Removed | Done::LogReset => {}
            // That was for an earlier transfer. The next one waits for its own marker.
            Done::CopyingMarked if self.background.has(&done) => {}
            Done::CopyingMarked => return Some(FileEvent::Marked),
            Done::Flushed => {
                log.flush_done(env.now.mono);
                return Some(FileEvent::Flushed);
            }
            Done::Discarded => {
                self.discard_error = result.as_ref().err().cloned();
                return Some(FileEvent::Discarded(result));
            }
            Done::LogsSynced => self.checkpoints.logs_synced(env, outbox, replica.partition, log, result),
            Done::Sealed => self.segments.sealed(outbox, raft, replica, log, &result),
            Done::StartMoved => self.segments.start_moved(raft, &mut self.background, replica, log),
            Done::Expired => log.segments.expired(),
            Done::CompactionStep => self.compactor.stepped(env, outbox, replica.partition, log),
            Done::CheckpointStep => {
                let base = self.checkpoints.stepped(env, outbox, raft, &mut self.background, replica.partition, log);
                // All segments were just synced, so their seals need not wait for a write-back.
                if base.is_some() && !replica.is_failed() {
                    self.segments.is_urgent |=
                        self.compactor.early_close.checkpointed(log) || log.segments.has_rolled();
                }
                return base.map(FileEvent::Durable);
            }
        }
        None
    }

    fn may_compact(&self) -> bool {
        self.background.is_idle() || (self.is_out_of_space() && !self.background.has(&Done::CompactionStep))
    }

    /// Whether a seal or a checkpoint is pending.
    pub(crate) fn is_busy(&self) -> bool {
        self.segments.awaits_seal() || self.compactor.is_waiting || !self.checkpoints.is_idle()
    }

    pub(crate) fn deadline(&self, log: &Log) -> Option<MonoTime> {
        let slack = MonoTime(0).plus_ms(FLUSH_TIMER_SLACK_MS).0;
        let flush = self.flush_deadline(log).map(|at| MonoTime(at.0.next_multiple_of(slack)));
        let compaction = self.compactor.deadline().filter(|_| self.may_compact());
        MonoTime::earliest([flush, self.background.deadline(), compaction])
    }
}

fn log_failed_sync(outbox: &mut Outbox, id: PartitionId) {
    outbox.log_about(
        Level::Error,
        About::default().of(id),
        format!(
            "a sync of the segments of partition {id} failed: their data may never reach the device, so the \
                 journal retains it and cannot free its files; restart the broker"
        ),
    );
}
