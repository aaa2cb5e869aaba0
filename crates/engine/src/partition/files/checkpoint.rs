//! When a partition's state is checkpointed, and how its files catch up so that the journal can release its records.

use lockgate_consensus::Base;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::{DiskResult, FileOp};
use lockgate_storage::journal::Sequence;
use lockgate_wire::{LogIndex, MonoTime, PartitionId};

use super::encoding::Encoding;
use super::{Done, log_failed_sync};
use crate::config::limits::{CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, RETRY_FILE_MS};
use crate::config::partition_directory;
use crate::log::{Flush, Log};
use crate::replica::{Phase, Replica};
use crate::runtime::{Background, Env, Outbox, Raft};
use crate::service::State;

/// See the module.
#[derive(Default)]
pub(crate) struct Checkpointer {
    entries_since_checkpoint: u64,
    bytes_since_checkpoint: u64,
    /// The size of the last checkpoint.
    checkpoint_bytes: u64,
    /// A checkpoint that waits for the journal, then is being written.
    checkpoint: Option<Pending>,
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
    /// `None` once it is being written.
    encoding: Option<Encoding>,
    /// Segments and checkpoint together have the log up to here, once the checkpoint is written.
    base: Option<Base>,
}

impl Checkpointer {
    /// The checkpoints that recovery found, oldest first.
    pub(crate) fn found_checkpoints(&mut self, indexes: Vec<LogIndex>) {
        self.checkpoints = indexes;
    }

    /// Recovery found the files behind the journal's base.
    pub(crate) fn found_behind_base(&mut self) {
        self.is_behind_base = true;
    }

    /// Whether the journal must keep the records below its base.
    pub(crate) fn is_behind_base(&self) -> bool {
        self.is_behind_base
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

    pub(crate) fn is_idle(&self) -> bool {
        self.checkpoint.is_none() && self.full_flush.is_none()
    }

    /// Whether the last checkpoint has every applied entry.
    pub(crate) fn is_saved(&self) -> bool {
        self.entries_since_checkpoint == 0 && self.checkpoint.is_none()
    }

    pub(super) fn is_flushing_all(&self) -> bool {
        self.full_flush.is_some()
    }

    pub(super) fn is_encoding(&self) -> bool {
        self.checkpoint
            .as_ref()
            .and_then(|pending| pending.encoding.as_ref())
            .is_some_and(|encoding| !encoding.is_done())
    }

    /// Starts a checkpoint if one is due.
    pub(crate) fn checkpoint(&mut self, raft: &Raft, replica: &Replica, state: &State, stopping: bool) {
        let entries = self.entries_since_checkpoint;
        let grown = entries >= CHECKPOINT_ENTRIES || self.bytes_since_checkpoint >= CHECKPOINT_BYTES;
        // Large state is not rewritten for a few changes.
        let grown = grown && self.bytes_since_checkpoint >= self.checkpoint_bytes / 4;
        let due = grown || (stopping && entries > 0);
        if due && self.checkpoint.is_none() {
            self.plan_checkpoint(raft, replica, state, None);
        }
    }

    /// Checkpoints the state unless that is done. Returns whether it is.
    pub(crate) fn save_state(&mut self, raft: &Raft, replica: &Replica, state: &State) -> bool {
        self.checkpoint(raft, replica, state, true);
        self.checkpoint.is_none()
    }

    fn plan_checkpoint(&mut self, raft: &Raft, replica: &Replica, state: &State, base: Option<Base>) {
        let encoding = Some(Encoding::new(state.snapshot()));
        (self.entries_since_checkpoint, self.bytes_since_checkpoint) = (0, 0);
        self.checkpoint = Some(Pending { after: replica.durability.durable_after(raft), encoding, base });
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
        let is_between = log.is_in_flight() || self.checkpoint.is_some() || log.end() < state.next_offset;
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

    /// Encodes a part of the pending checkpoint in each round, and writes it when it is complete.
    pub(super) fn write_checkpoint(&mut self, raft: &Raft, queue: &mut Background<Done>, replica: &Replica) {
        let Some(Pending { after, encoding, .. }) = &mut self.checkpoint else { return };
        encoding.iter_mut().for_each(|encoding| encoding.advance(replica));
        let is_durable = raft.journals.buffered.synced_sequence() >= *after;
        if let Some(Encoding::Done(Base { index, .. }, pieces)) = encoding.take_if(|one| is_durable && one.is_done()) {
            self.checkpoint_bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
            let path = checkpoint::path(&partition_directory(replica.partition), index);
            queue.plan(vec![FileOp::Replace { path, pieces }], Done::Checkpointed(index));
        }
    }

    /// Returns the position up to which segments and checkpoints are now durable, if this checkpoint completes that.
    pub(super) fn checkpointed(
        &mut self,
        outbox: &mut Outbox,
        queue: &mut Background<Done>,
        id: PartitionId,
        log: &Log,
        index: LogIndex,
    ) -> Option<Base> {
        outbox.metrics.checkpoints += 1;
        let base = self.checkpoint.take().and_then(|written| written.base);
        // A request that came meanwhile is still to be done.
        self.full_flush.take_if(|step| base.is_some() && *step == FullFlush::InFlight);
        // After a failed sync of a seal, a later sync proves nothing.
        let base = base.filter(|_| !log.segments.has_failed_sync());
        self.is_behind_base &= base.is_none();
        if self.checkpoints.last() != Some(&index) {
            self.checkpoints.push(index);
        }
        if let Some(op) = checkpoint::obsolete(&partition_directory(id), &self.checkpoints) {
            queue.plan(vec![op], Done::Removed);
            let keep = self.checkpoints.len().saturating_sub(checkpoint::KEPT);
            self.checkpoints.drain(..keep);
        }
        base
    }
}
