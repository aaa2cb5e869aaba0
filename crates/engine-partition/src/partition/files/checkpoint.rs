//! When a partition's state is checkpointed, and how its files catch up so that the journal can release its records.

use lockgate_consensus::Base;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::config::limits::{
    CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, PACED_BYTES_PER_MS_MIN, RETRY_FILE_MS,
};
use lockgate_engine_base::config::partition_directory;
use lockgate_engine_base::runtime::{Background, Env, Outbox, Raft};
use lockgate_engine_log::log::{Flush, Log};
use lockgate_engine_log::replica::{Phase, Replica};
use lockgate_engine_stream::State;
use lockgate_storage::checkpoint::{self, Progress};
use lockgate_storage::disk::{DiskError, DiskResult, FileOp};
use lockgate_storage::journal::Sequence;
use lockgate_wire::{LogIndex, MonoTime, PartitionId};

use super::encoding::Encoding;
use super::{Done, log_failed_sync};

/// A checkpoint with less data is not worth replacing or removing for its space.
const LARGE_DATA_BYTES: u64 = 1 << 20;
/// A failed attempt may fill the disk again, so the pause before the next one grows with the state…
const RETRIED_BYTES_PER_MS: u64 = 32 << 10;
/// …up to this.
const RETRY_MS_MAX: u64 = 10_000;
/// A snapshot keeps overwritten values alive until they are written. So writes may be ahead of a checkpoint by this
/// much, and then advance by 1/N of its progress.
const UNPACED_BYTES: u64 = 16 << 20;
const PACE_DIVISOR: u64 = 8;

/// Tracks what a partition has applied since its last checkpoint, and the checkpoint in flight.
#[derive(Default)]
pub struct Checkpointer {
    entries_since_checkpoint: u64,
    bytes_since_checkpoint: u64,
    /// The size of the last checkpoint.
    checkpoint_bytes: u64,
    /// The size of the users' data in it.
    saved_data_bytes: u64,
    /// Why the last attempt at a streamed checkpoint failed.
    error: Option<DiskError>,
    /// When it failed, until the next attempt may start.
    failed_at: Option<MonoTime>,
    /// The state was dropped, and must not be saved.
    is_abandoned: bool,
    /// A checkpoint that waits for the journal, then is being written.
    checkpoint: Option<Box<Pending>>,
    /// Checkpoints on the disk, oldest first.
    checkpoints: Vec<LogIndex>,
    /// Set during a full flush, which lets the journal release files.
    full_flush: Option<FullFlush>,
    /// The files are behind the journal's base because a checkpoint was lost. Until the next full flush, the journal
    /// must keep the records below its base.
    is_behind_base: bool,
    /// The earliest retry of a failed full flush.
    next_full_flush: MonoTime,
}

/// The progress of a full flush.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FullFlush {
    /// It starts once the partition has no other operation in flight.
    Wanted,
    /// The segments are being synced, and then a checkpoint is written.
    InFlight,
}

/// A checkpoint that may be written once the buffered journal is durable up to `after`, so that the files are never
/// ahead of the journal after a power loss.
struct Pending {
    after: Sequence,
    index: LogIndex,
    data_bytes: u64,
    encoding: Encoding,
    /// When its first operation was planned.
    started: Option<MonoTime>,
    written_bytes: u64,
    /// Segments and checkpoint together have the log up to here, once the checkpoint is written.
    base: Option<Base>,
}

impl Checkpointer {
    /// The checkpoints that recovery found, oldest first.
    pub(crate) fn found_checkpoints(&mut self, indexes: Vec<LogIndex>, state: &State) {
        (self.checkpoints, self.saved_data_bytes) = (indexes, state.data_bytes());
    }

    /// Recovery found the files behind the journal's base.
    pub(crate) fn found_behind_base(&mut self) {
        self.is_behind_base = true;
    }

    /// Whether the journal must keep the records below its base.
    pub fn is_behind_base(&self) -> bool {
        self.is_behind_base
    }

    pub(super) fn forget_journals(&mut self) {
        self.checkpoint.iter_mut().for_each(|pending| pending.after = Sequence(0));
    }

    /// Whether a full flush is requested or in flight.
    pub fn is_flushing_all(&self) -> bool {
        self.full_flush.is_some()
    }

    /// Requests a full flush of the transferred data, which starts once nothing else is in flight.
    pub(crate) fn flush_transfer(&mut self) {
        self.full_flush = Some(FullFlush::Wanted);
    }

    /// Counts an applied entry, of which a restart would have to read this many bytes.
    pub(crate) fn applied(&mut self, bytes: u64) {
        self.entries_since_checkpoint += 1;
        self.bytes_since_checkpoint += bytes;
    }

    pub fn is_idle(&self) -> bool {
        self.checkpoint.is_none() && self.full_flush.is_none() && self.error.is_none()
    }

    /// Whether the last checkpoint has every applied entry.
    pub(crate) fn is_saved(&self) -> bool {
        self.entries_since_checkpoint == 0 && self.checkpoint.is_none() && self.error.is_none()
    }

    pub(super) fn error(&self) -> Option<&DiskError> {
        self.error.as_ref()
    }

    /// Starts no further checkpoint. A pending one has its own snapshot.
    pub(crate) fn abandon(&mut self) {
        (self.is_abandoned, self.full_flush, self.error, self.failed_at) = (true, None, None, None);
    }

    fn may_start(&self) -> bool {
        self.checkpoint.is_none() && self.failed_at.is_none() && !self.is_abandoned
    }

    /// Whether most of the last checkpoint's data has been removed since.
    pub(crate) fn is_oversized(&self, state: &State) -> bool {
        self.is_idle() && self.saved_data_bytes >= 2 * state.data_bytes() + LARGE_DATA_BYTES
    }

    /// Whether writes have to wait for the pending checkpoint to advance.
    pub(crate) fn is_outpaced(&self, now: MonoTime) -> bool {
        let Some(&Pending { started: Some(at), written_bytes, data_bytes, .. }) = self.checkpoint.as_deref() else {
            return false;
        };
        let allowed = UNPACED_BYTES + written_bytes / PACE_DIVISOR + now.ms_since(at) * PACED_BYTES_PER_MS_MIN;
        data_bytes > UNPACED_BYTES && self.bytes_since_checkpoint > allowed
    }

    /// Whether a large state's checkpoint is in progress.
    pub fn is_long(&self) -> bool {
        self.error.is_none() && self.checkpoint.as_ref().is_some_and(|pending| pending.data_bytes > UNPACED_BYTES)
    }

    /// Repeats a failed checkpoint with the current state, which may have shrunk enough to fit the disk.
    pub(super) fn retry(&mut self, now: MonoTime, raft: &Raft, replica: &Replica, state: &State) {
        let pause_ms = (state.data_bytes() / RETRIED_BYTES_PER_MS).clamp(RETRY_FILE_MS, RETRY_MS_MAX);
        self.failed_at.take_if(|at| now.ms_since(*at) >= pause_ms);
        if self.error.is_some() && self.full_flush.is_none() && self.may_start() {
            self.plan_checkpoint(raft, replica, state, None);
        }
    }

    /// Starts a checkpoint if one is due.
    pub(crate) fn checkpoint(&mut self, raft: &Raft, replica: &Replica, state: &State, stopping: bool) {
        let entries = self.entries_since_checkpoint;
        let grown = entries >= CHECKPOINT_ENTRIES || self.bytes_since_checkpoint >= CHECKPOINT_BYTES;
        // Large state is not rewritten for a few changes.
        let grown = grown && self.bytes_since_checkpoint >= (self.checkpoint_bytes / 4).max(state.data_bytes() / 3);
        let due = grown || (stopping && entries > 0);
        if due && self.may_start() {
            self.plan_checkpoint(raft, replica, state, None);
        }
    }

    /// Starts a checkpoint if a restart would replay this much, and a good part of the state's size.
    pub(crate) fn bound_replay(&mut self, raft: &Raft, replica: &Replica, state: &State, bytes: u64) {
        if self.bytes_since_checkpoint >= bytes.max(state.data_bytes() / 3) && self.is_idle() && self.may_start() {
            self.plan_checkpoint(raft, replica, state, None);
        }
    }

    /// Checkpoints the state unless that is done. Returns whether it is.
    pub(crate) fn save_state(&mut self, raft: &Raft, replica: &Replica, state: &State) -> bool {
        self.checkpoint(raft, replica, state, true);
        self.checkpoint.is_none() && self.error.is_none()
    }

    fn plan_checkpoint(&mut self, raft: &Raft, replica: &Replica, state: &State, base: Option<Base>) {
        (self.entries_since_checkpoint, self.bytes_since_checkpoint) = (0, 0);
        self.checkpoint = Some(Box::new(Pending {
            after: replica.durability.durable_after(raft),
            index: state.index,
            data_bytes: state.data_bytes(),
            encoding: Encoding::new(replica, state),
            started: None,
            written_bytes: 0,
            base,
        }));
    }

    /// Requests a full flush and checkpoint, so that the journal can release the records. False: that is impossible
    /// now.
    pub(super) fn flush_all(&mut self, replica: &Replica, log: &Log, now: MonoTime) -> bool {
        if self.full_flush.is_some() {
            return true;
        }
        let can = matches!(replica.phase, Phase::Serving(_) | Phase::Following)
            && !log.segments.has_failed_sync()
            && self.next_full_flush <= now;
        self.full_flush = can.then_some(FullFlush::Wanted);
        can
    }

    /// Writes the end of the log to its segment, syncs what is not sealed, then writes a checkpoint of the same moment.
    pub(super) fn advance_full_flush(
        &mut self,
        env: &Env,
        raft: &Raft,
        queue: &mut Background<Done>,
        replica: &Replica,
        log: &mut Log,
        state: &State,
    ) {
        // During replay or a snapshot transfer, log and state are at different positions. Only the log may be ahead.
        let is_between = log.is_in_flight() || !self.may_start() || log.end() < state.next_offset;
        if self.full_flush != Some(FullFlush::Wanted) || is_between {
            return;
        }
        self.full_flush = Some(FullFlush::InFlight);
        let flush = log.plan_flush(env.now.mono, Flush::All);
        if !flush.is_empty() {
            queue.plan(flush, Done::Flushed);
        }
        let syncs = log.segments.sync_unsealed();
        if !syncs.is_empty() {
            queue.plan_once(syncs, Done::LogsSynced);
        }
        let State { index, term, next_offset, .. } = *state;
        self.plan_checkpoint(raft, replica, state, Some(Base { index, term, next_offset }));
    }

    pub(super) fn logs_synced(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        id: PartitionId,
        log: &mut Log,
        result: DiskResult<()>,
    ) {
        let Err(error) = result else { return };
        // The checkpoint is still valid, but the journal keeps the records that the segments may lack.
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.base = None;
        }
        self.full_flush = None;
        self.next_full_flush = env.now.mono.plus_ms(RETRY_FILE_MS);
        // Retention may have removed the file first, to free space.
        let was_removed = error.is_missing() && !log.segments.has_log(&error.path);
        if error.is_sync() && !was_removed {
            log.segments.sync_failed();
            log_failed_sync(outbox, id);
        }
    }

    /// Starts writing the pending checkpoint once the journal allows it.
    pub(super) fn write_checkpoint(&mut self, now: MonoTime, raft: &Raft, queue: &mut Background<Done>) {
        if let Some(Pending { after, encoding, started: started @ None, .. }) = self.checkpoint.as_deref_mut()
            && raft.journals.buffered.synced_sequence() >= *after
        {
            *started = Some(now);
            queue.plan(vec![encoding.step()], Done::CheckpointStep);
        }
    }

    /// Returns the position up to which segments and checkpoints are now durable, if this step completes that.
    pub(super) fn stepped(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        queue: &mut Background<Done>,
        id: PartitionId,
        log: &Log,
    ) -> Option<Base> {
        let pending = self.checkpoint.as_mut()?;
        match pending.encoding.progress() {
            Progress::Writing(bytes) => {
                pending.written_bytes = bytes;
                queue.plan(vec![pending.encoding.step()], Done::CheckpointStep);
                None
            }
            Progress::Written(bytes) => {
                outbox.metrics.partition.checkpoints += 1;
                self.checkpoint_bytes = bytes;
                self.checkpointed(queue, id, log)
            }
            Progress::Failed(error) => {
                if error.is_full() {
                    raft.shrink_journals();
                    self.keep_newest(1, queue, id);
                }
                self.failed(env, outbox, id, error);
                None
            }
        }
    }

    fn failed(&mut self, env: &Env, outbox: &mut Outbox, id: PartitionId, error: DiskError) {
        outbox.metrics.disk.file_failures += 1;
        if self.error.as_ref().is_none_or(|last| last.errno != error.errno) && outbox.should_log(env, &error) {
            let message = format!("{error}; the checkpoint will be retried, no data is lost");
            outbox.log_about(Level::Error, About::disk(&error).of(id), message);
        }
        self.full_flush = self.full_flush.map(|_| FullFlush::Wanted);
        (self.checkpoint, self.failed_at) = (None, Some(env.now.mono));
        self.error = (!self.is_abandoned).then_some(error);
    }

    /// Removes the oldest checkpoints first, so that a crash leaves the newest.
    fn keep_newest(&mut self, count: usize, queue: &mut Background<Done>, id: PartitionId) {
        let old = self.checkpoints.drain(..self.checkpoints.len().saturating_sub(count));
        let paths: Vec<_> = old.map(|index| checkpoint::path(&partition_directory(id), index)).collect();
        if !paths.is_empty() {
            queue.plan(vec![FileOp::Remove { paths }], Done::Removed);
        }
    }

    fn checkpointed(&mut self, queue: &mut Background<Done>, id: PartitionId, log: &Log) -> Option<Base> {
        let Pending { base, index, data_bytes, .. } = *self.checkpoint.take()?;
        self.error = None;
        // A request that came meanwhile is still to be done.
        self.full_flush.take_if(|step| base.is_some() && *step == FullFlush::InFlight);
        // After a failed sync of a seal, a later sync proves nothing.
        let base = base.filter(|_| !log.segments.has_failed_sync());
        self.is_behind_base &= base.is_none();
        if self.checkpoints.last() != Some(&index) {
            self.checkpoints.push(index);
        }
        // A fallback is useless once the journal has released the entries after it.
        let replaced_bytes = std::mem::replace(&mut self.saved_data_bytes, data_bytes);
        let is_wasteful = replaced_bytes >= LARGE_DATA_BYTES && (base.is_some() || replaced_bytes >= 2 * data_bytes);
        self.keep_newest(if is_wasteful { 1 } else { checkpoint::KEPT }, queue, id);
        base
    }
}
