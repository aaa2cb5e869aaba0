//! What a partition does for itself: writing applied batches to segments, sealing, retention, checkpoints, expiry.

mod retention;

use bytes::Bytes;
use lockgate_consensus::Base;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::{DiskError, DiskResult, FileOp, Path};
use lockgate_storage::journal::Sequence;
use lockgate_storage::segment::LogPoint;
use lockgate_wire::{LogIndex, MonoTime, Offset, PartitionId, Term};

use super::checkpointing::Encoding;
use super::{Partition, Phase};
use crate::background::Background;
use crate::config::partition_directory;
use crate::core::{Core, FileOwner};
use crate::limits::{CHECKPOINT_BYTES, CHECKPOINT_ENTRIES, FLUSH_BYTES, RETRY_FILE_MS};
use crate::log::Flush;
use crate::machine::State;
use crate::output::{About, Level};

/// What a finished plan completes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Done {
    Made,
    Flushed,
    LogsSynced,
    Sealed,
    StartMoved,
    Expired,
    Checkpointed(LogIndex),
    Removed,
    /// The file that says that the log is being copied is there, or gone.
    CopyingMarked,
    /// The log begins anew further on.
    BegunAnew,
    /// Stale staged frames are gone from the files.
    Discarded,
}

/// The state of that work.
pub(super) struct Upkeep {
    background: Background<Done>,
    /// Whether the seal under way syncs what is durable already: should that fail, it takes nothing along.
    seals_durable: bool,
    /// Whether the directory and what says where the log begins are on their way.
    is_being_made: bool,
    /// When the replica began with nothing, if that was after the start.
    pub(super) begun_at: Option<MonoTime>,
    /// The directory goes, or is gone, as another replica takes the place of this one.
    is_clearing: bool,
    directory: Path,
    pub(super) entries_since_checkpoint: u64,
    pub(super) bytes_since_checkpoint: u64,
    /// The size of the last checkpoint.
    checkpoint_bytes: u64,
    /// A checkpoint that waits for the journal, then is being written.
    checkpoint: Option<Pending>,
    /// Checkpoints on the disk, oldest first.
    checkpoints: Vec<LogIndex>,
    /// Set while everything is written down, so that journal files can go.
    writing_down: Option<WritingDown>,
    /// The files have less than the base of the journal says, as a checkpoint was lost: until they are written down again,
    /// the journal has to keep what is below its base.
    is_behind_base: bool,
    /// When that may begin, after it failed.
    next_writing_down: MonoTime,
    /// Since when it leads, if it does.
    pub(super) leads_since: MonoTime,
    /// Why stale staged frames could not be removed. Nothing is flushed until they are.
    discard_error: Option<DiskError>,
    /// The journal was at its bound as the disk refused the partition's files.
    is_given_up: bool,
    /// The newest expiry of producers that was proposed, and the term: with another one it may be lost.
    pub(super) expired_at: Option<(Term, LogIndex)>,
    /// Since when a rolled segment waits for its seal, and what the journal has to make durable first.
    rolled: Option<(MonoTime, Sequence)>,
    /// The record that says that the buffered journal is used.
    mark: Option<Sequence>,
    /// Whether that record was durable at the last look.
    may_flush: bool,
    /// Offsets below the first are durable, those below the second are once the buffered journal is synced that far.
    durable: (Offset, Offset, Sequence),
}

/// How far that is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WritingDown {
    /// It begins as soon as nothing else of the partition is under way.
    Wanted,
    /// Logs are being synced, a checkpoint is being written, in this order.
    UnderWay,
}

/// What may be written once the buffered journal is on the device up to `after`: files never know more than the
/// journal after a loss of power.
struct Pending {
    after: Sequence,
    /// `None` once it is being written.
    encoding: Option<Encoding>,
    /// Segments and checkpoint together have the log up to here, once the checkpoint is written.
    base: Option<Base>,
}

impl Upkeep {
    pub(super) fn new(id: PartitionId) -> Self {
        Self {
            background: Background::new(FileOwner::Background(id)),
            seals_durable: false,
            is_being_made: false,
            begun_at: None,
            is_clearing: false,
            directory: partition_directory(id),
            entries_since_checkpoint: 0,
            bytes_since_checkpoint: 0,
            checkpoint_bytes: 0,
            checkpoint: None,
            checkpoints: Vec::new(),
            writing_down: None,
            is_behind_base: false,
            next_writing_down: MonoTime::default(),
            leads_since: MonoTime::default(),
            discard_error: None,
            is_given_up: false,
            expired_at: None,
            rolled: None,
            mark: None,
            may_flush: true,
            durable: (Offset(0), Offset(0), Sequence(0)),
        }
    }

    /// Why the partition's file work stands still, if it does.
    pub(super) fn error(&self) -> Option<&DiskError> {
        self.background.error().or(self.discard_error.as_ref())
    }

    /// Whether the marker file of a snapshot transfer is about to be created or removed.
    pub(super) fn changes_copying_mark(&self) -> bool {
        self.background.has(&Done::CopyingMarked)
    }

    /// Whether the disk refuses the partition's files, and neither room nor other means would change that.
    pub(super) fn is_refused(&self) -> bool {
        self.error().is_some_and(|error| !error.is_full() && !error.is_resource_exhausted())
    }

    /// The journal can wait no longer for what the disk refuses.
    pub(super) fn give_up(&mut self) {
        self.is_given_up = self.is_refused();
    }

    /// Whether that was said, and is still so.
    pub(super) fn is_given_up(&self) -> bool {
        self.is_given_up && self.is_refused()
    }

    /// Whether all file operations that were planned have succeeded.
    pub(super) fn has_nothing_planned(&self) -> bool {
        self.background.is_idle()
    }

    /// Whether nothing is planned or wanted that a write ahead of the journal could get in the way of.
    pub(super) fn leaves_logs_alone(&self) -> bool {
        let syncs = self.background.syncs_logs() && !self.seals_durable;
        let is_busy = self.is_being_made || self.writing_down.is_some() || syncs;
        self.may_flush && self.error().is_none() && !is_busy
    }
}

impl Partition {
    /// Whether a file operation of the partition is under way.
    pub(crate) fn is_writing(&self) -> bool {
        self.upkeep.background.is_under_way()
    }

    /// The plan that makes a new partition's directory.
    pub(crate) fn make_directory(&mut self, core: &mut Core, ops: Vec<FileOp>) {
        (self.upkeep.is_being_made, self.upkeep.begun_at) = (true, Some(core.now.mono));
        self.upkeep.background.plan(ops, Done::Made);
        self.upkeep.background.run(core);
    }

    /// Removes the files of a replica that [gave way](Self::give_way).
    pub(crate) fn clear_directory(&mut self, core: &mut Core) {
        self.upkeep.is_clearing = true;
        let path = self.upkeep.directory.clone();
        self.upkeep.background.plan(vec![FileOp::RemoveDirectory { path }], Done::Removed);
        self.upkeep.background.run(core);
    }

    /// Whether that has begun.
    pub(crate) fn is_clearing(&self) -> bool {
        self.upkeep.is_clearing
    }

    /// Whether they are gone.
    pub(crate) fn is_cleared(&self) -> bool {
        self.upkeep.is_clearing && self.upkeep.has_nothing_planned()
    }

    /// The partition's entries may go to the buffered journal: a record that says so has to be durable before its files
    /// get anything, so that a recovery knows that they may have more than the journal.
    pub(crate) fn mark_buffered(&mut self, core: &mut Core) {
        if self.sync_interval_ms().is_none() || self.upkeep.mark.is_some() {
            return;
        }
        match core.host.mark_buffered(self.replica.group, &mut core.journals) {
            Ok(sequence) => self.upkeep.mark = sequence,
            Err(error) => self.fail(core, format!("its journal refused a mark: {error}")),
        }
    }

    /// Recovery found such a record.
    pub(crate) fn found_mark(&mut self) {
        self.upkeep.mark = Some(Sequence(0));
    }

    /// The checkpoints that recovery found, oldest first.
    pub(crate) fn found_checkpoints(&mut self, indexes: Vec<LogIndex>) {
        self.upkeep.checkpoints = indexes;
    }

    /// Recovery found files that have less than the journal's base says.
    pub(crate) fn found_behind_base(&mut self) {
        self.upkeep.is_behind_base = true;
    }

    /// Whether the journal has to keep what is below its base.
    pub(crate) fn is_behind_base(&self) -> bool {
        self.upkeep.is_behind_base
    }

    /// A file operation of the partition ended.
    pub(crate) fn file_done(&mut self, core: &mut Core, result: DiskResult<Bytes>) {
        let Some((done, result)) = self.upkeep.background.finished(core, result) else { return };
        match done {
            Done::Made => self.upkeep.is_being_made = false,
            Done::Removed | Done::BegunAnew => {}
            // That was for a copy before. The next one waits for its own mark.
            Done::CopyingMarked if self.upkeep.background.has(&done) => {}
            Done::CopyingMarked => self.copying_marked(core),
            Done::Flushed => {
                self.log.flush_done(core.now.mono);
                self.look_after_copying(core);
            }
            Done::Discarded => {
                self.upkeep.discard_error = result.as_ref().err().cloned();
                self.discarded(core, result);
            }
            Done::LogsSynced => self.logs_synced(core, result),
            Done::Sealed => {
                self.upkeep.seals_durable = false;
                let had_failed = self.log.segments.has_failed_sync();
                self.log.segments.sealed(result.as_ref().copied());
                if self.log.segments.has_failed_sync() && !had_failed {
                    self.tell_failed_sync(core);
                }
                // Seals that fell behind a fast log catch up without a pause.
                if self.log.segments.has_rolled() {
                    self.upkeep.rolled = Some((MonoTime::default(), self.durable_after(core)));
                }
            }
            Done::StartMoved => {
                let removal = self.log.segments.started();
                self.upkeep.background.plan_room(removal, Done::Expired);
                // The segment that waited for its seal may be gone, and the next one may have more than the journal.
                let after = self.durable_after(core);
                let rolled = self.upkeep.rolled.filter(|_| self.log.segments.has_rolled());
                self.upkeep.rolled = rolled.map(|(since, _)| (since, after));
            }
            Done::Expired => self.log.segments.expired(),
            Done::Checkpointed(index) => self.checkpointed(core, index),
        }
    }

    /// Segments and checkpoints have everything up to here, durably.
    fn reached(&mut self, core: &mut Core, base: Base) {
        self.upkeep.is_behind_base = false;
        // What is copied has its place in the journal when the Raft log begins behind it: with the configuration of that place, which this
        // replica does not know yet. Should the copy's source be lost, the log gets there entry by entry. So what it has applied must not
        // keep the journal at its bound, which has no room for the next ones then.
        let in_raft = core.host.status(self.replica.group).map_or(LogIndex(0), |status| status.applied);
        // A journal that refuses it has failed or ends, and says so itself.
        let _ = if !self.copying.is_unfinished() || base.index <= in_raft {
            core.host.mark_base(self.replica.group, base, &mut core.journals)
        } else {
            core.host.mark_applied(self.replica.group, base.next_offset, &mut core.journals)
        };
        self.written_down(core, base);
    }

    fn checkpointed(&mut self, core: &mut Core, index: LogIndex) {
        core.metrics.checkpoints += 1;
        if let Some(base) = self.upkeep.checkpoint.take().and_then(|written| written.base) {
            // What was wanted again meanwhile is still to be done.
            self.upkeep.writing_down.take_if(|step| *step == WritingDown::UnderWay);
            // Where a seal's sync failed meanwhile, the one that came behind it proves nothing.
            if !self.log.segments.has_failed_sync() {
                self.reached(core, base);
            }
        }
        if self.upkeep.checkpoints.last() != Some(&index) {
            self.upkeep.checkpoints.push(index);
        }
        if let Some(op) = checkpoint::obsolete(&self.upkeep.directory, &self.upkeep.checkpoints) {
            self.upkeep.background.plan(vec![op], Done::Removed);
            let keep = self.upkeep.checkpoints.len().saturating_sub(checkpoint::KEPT);
            self.upkeep.checkpoints.drain(..keep);
        }
    }

    /// Does what is due. `stopping`: everything that makes the next start short.
    pub(crate) fn look_after(&mut self, core: &mut Core, stopping: bool) {
        let now = core.now.mono;
        if stopping {
            self.readers.stop_waiting(now, |_| true);
        }
        let is_marked = self.upkeep.mark.is_none_or(|mark| mark <= core.journals.synced.synced_sequence());
        self.upkeep.may_flush = is_marked;
        self.look_after_stage(core);
        let how = match stopping {
            true => Flush::All,
            // What is less is flushed late in any case.
            false if self.log.unflushed_bytes() >= FLUSH_BYTES && self.rides_along(core) => Flush::Late,
            false => Flush::Large,
        };
        let flush = if is_marked { self.log.plan_flush(now, how) } else { Vec::new() };
        if !flush.is_empty() {
            self.upkeep.background.plan(flush, Done::Flushed);
        }
        self.log.trim(core.tail_share_bytes);
        if self.is_time_to_look(core) || stopping {
            self.choose_journal(core);
            self.retain(core);
            self.seal(core);
            // Other replicas may have stopped already, and would miss the entry.
            if !stopping {
                self.forget_producers(core);
            }
            self.checkpoint(core, stopping);
            self.replica.follow_assignment(core, self.damaged.is_of_log(self.log.segments.start_offset()));
            let would_leave = self.would_leave(core);
            core.host.set_avoids_leadership(self.replica.group, would_leave);
            self.replica.return_lead(core);
        }
        self.advance_move(core);
        self.look_after_copying(core);
        self.go_on_writing_down(core);
        self.write_checkpoint(core);
        self.upkeep.background.run(core);
    }

    /// Whether batches wait for a flush whose time is noted: the partition is looked after then.
    pub(crate) fn awaits_flush(&self) -> bool {
        self.upkeep.may_flush && self.log.flush_deadline().is_some()
    }

    /// Leaves batches that came behind [such ones](Self::awaits_flush) to that look, unless somebody waits for something
    /// before. Memory is given back at once.
    pub(crate) fn leaves_to_flush(&mut self, core: &Core) -> bool {
        let Upkeep { background, checkpoint, writing_down, .. } = &self.upkeep;
        let can_wait = background.is_idle()
            && checkpoint.is_none()
            && writing_down.is_none()
            && self.log.unflushed_bytes() < FLUSH_BYTES
            && self.fence_deadline().is_none()
            && !self.is_held_up(core);
        if can_wait {
            self.log.trim(core.tail_share_bytes);
        }
        can_wait
    }

    /// Whether nothing of the partition is on its way to the disk.
    pub(crate) fn is_settled(&self) -> bool {
        let saved = self.upkeep.entries_since_checkpoint == 0 && self.upkeep.checkpoint.is_none();
        let stuck =
            self.upkeep.error().is_some() || !matches!(self.replica.phase, Phase::Serving(_) | Phase::Following);
        self.has_no_requests() && ((self.upkeep.background.is_idle() && saved) || stuck)
    }

    /// Whether no write is waiting for its response.
    pub(crate) fn has_no_requests(&self) -> bool {
        self.pipeline.is_empty() && self.changes.is_empty() && self.late.is_empty() && !self.services.has_requests()
    }

    /// When the partition has to be looked at again.
    pub(crate) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let is_at_work = self.log.unflushed_bytes() > 0
            || self.upkeep.rolled.is_some()
            || self.has_stage_work()
            || self.upkeep.writing_down.is_some()
            || self.upkeep.checkpoint.is_some()
            || self.copying.is_unfinished();
        // Whoever is meant to lead may come back at any time.
        let is_moving = self.replica.is_changing
            || self.replica.may_return_since.is_some()
            || self.replica.stands_in_for().is_some();
        let is_busy = is_at_work || is_moving || self.has_to_fence();
        // Time changes something where something was written: also without records producers are forgotten.
        let was_used = self.log.end() > Offset(0) || self.state.index > LogIndex(0);
        let look = (is_busy || was_used).then(|| self.looks.deadline(is_busy));
        let served =
            self.readers.deadline().into_iter().chain(self.services.deadline(now)).min().filter(|_| !self.is_unsure);
        let encoding = self.upkeep.checkpoint.as_ref().and_then(|pending| pending.encoding.as_ref());
        let readers = encoding.is_some_and(|encoding| !encoding.is_done()).then_some(now).or(served);
        let flush = self.log.flush_deadline().filter(|_| self.upkeep.may_flush);
        let deadlines =
            [flush, self.upkeep.background.deadline(), readers, self.copying_deadline(), self.fence_deadline(), look];
        deadlines.into_iter().flatten().chain(self.replica.mover.deadline()).min()
    }

    fn checkpoint(&mut self, core: &Core, stopping: bool) {
        let entries = self.upkeep.entries_since_checkpoint;
        let grown = entries >= CHECKPOINT_ENTRIES || self.upkeep.bytes_since_checkpoint >= CHECKPOINT_BYTES;
        // Large state is not rewritten for a few changes.
        let grown = grown && self.upkeep.bytes_since_checkpoint >= self.upkeep.checkpoint_bytes / 4;
        let due = grown || (stopping && entries > 0);
        if due && self.upkeep.checkpoint.is_none() {
            self.plan_checkpoint(core, None);
        }
    }

    /// Checkpoints the state unless that is done. Returns whether it is.
    pub(crate) fn save_state(&mut self, core: &Core) -> bool {
        self.checkpoint(core, true);
        self.upkeep.checkpoint.is_none()
    }

    fn plan_checkpoint(&mut self, core: &Core, base: Option<Base>) {
        let encoding = Some(Encoding::new(self.state.snapshot()));
        (self.upkeep.entries_since_checkpoint, self.upkeep.bytes_since_checkpoint) = (0, 0);
        self.upkeep.checkpoint = Some(Pending { after: self.durable_after(core), encoding, base });
    }

    pub(super) fn plan_discard(&mut self, op: FileOp) {
        // A flush may have yet to create the file.
        let may_overtake = !self.upkeep.background.has(&Done::Flushed);
        self.upkeep.background.plan_room_once(op, Done::Discarded, may_overtake);
    }

    pub(super) fn mark_copying(&mut self, ops: Vec<FileOp>) {
        self.upkeep.background.plan(ops, Done::CopyingMarked);
    }

    /// What was copied is written down as soon as nothing else is under way.
    pub(super) fn write_down_copy(&mut self) {
        self.upkeep.writing_down = Some(WritingDown::Wanted);
    }

    /// Another log takes the place of this one, which ends before it.
    pub(super) fn begin_log_anew(&mut self, start: LogPoint) -> Result<(), String> {
        if !self.upkeep.background.is_idle() || self.log.is_under_way() {
            return Err("its own files are being written; retrying".into());
        }
        let ops = self.log.begin_anew(start);
        self.upkeep.background.plan(ops, Done::BegunAnew);
        Ok(())
    }

    /// Has everything of the partition written down, so that the journal need not have it. False: it cannot be done now.
    pub(crate) fn write_down(&mut self, now: MonoTime) -> bool {
        if self.upkeep.is_refused() {
            return false;
        }
        self.upkeep.is_given_up = false;
        if self.upkeep.writing_down.is_some() {
            return true;
        }
        let can = matches!(self.replica.phase, Phase::Serving(_) | Phase::Following)
            && !self.log.segments.has_failed_sync()
            && self.upkeep.next_writing_down <= now;
        self.upkeep.writing_down = can.then_some(WritingDown::Wanted);
        can
    }

    /// Writes the end of the log to its segment, syncs what is not sealed, then writes a checkpoint of the same moment.
    fn go_on_writing_down(&mut self, core: &mut Core) {
        // While entries are replayed, or the log is copied, one of log and state is ahead. The log may be.
        let is_between = self.log.is_under_way()
            || !self.upkeep.may_flush
            || self.upkeep.checkpoint.is_some()
            || self.log.end() < self.state.next_offset;
        if self.upkeep.writing_down != Some(WritingDown::Wanted) || is_between {
            return;
        }
        self.upkeep.writing_down = Some(WritingDown::UnderWay);
        let flush = self.log.plan_flush(core.now.mono, Flush::All);
        if !flush.is_empty() {
            self.upkeep.background.plan(flush, Done::Flushed);
        }
        let syncs = self.log.segments.sync_unsealed();
        if !syncs.is_empty() {
            self.upkeep.background.plan_once(syncs, Done::LogsSynced);
        }
        let State { index, term, next_offset, .. } = self.state;
        self.plan_checkpoint(core, Some(Base { index, term, next_offset }));
    }

    fn logs_synced(&mut self, core: &mut Core, result: DiskResult<()>) {
        let Err(error) = result else { return };
        // The checkpoint is as good as any, but the journal keeps what the segments may not have.
        if let Some(checkpoint) = &mut self.upkeep.checkpoint {
            checkpoint.base = None;
        }
        self.upkeep.writing_down = None;
        self.upkeep.next_writing_down = core.now.mono.plus_ms(RETRY_FILE_MS);
        // Retention may have overtaken it, to make room.
        let was_removed = error.is_missing() && !self.log.segments.has_log(&error.path);
        if error.is_sync() && !was_removed {
            self.log.segments.sync_failed();
            self.tell_failed_sync(core);
        }
    }

    fn tell_failed_sync(&self, core: &mut Core) {
        let id = self.id;
        core.tell(
            Level::Error,
            About::default().of(id),
            format!(
                "a sync of the segments of partition {id} failed: their data may never reach the device, so the \
                 journal retains it and cannot free its files; restart the broker"
            ),
        );
    }

    /// Encodes a part of the pending checkpoint in each round, and writes it when it is complete.
    fn write_checkpoint(&mut self, core: &Core) {
        let Some(Pending { after, encoding, .. }) = &mut self.upkeep.checkpoint else { return };
        encoding.iter_mut().for_each(|encoding| encoding.advance(&self.replica));
        let is_durable = core.journals.buffered.synced_sequence() >= *after;
        if let Some(Encoding::Done(Base { index, .. }, pieces)) = encoding.take_if(|one| is_durable && one.is_done()) {
            self.upkeep.checkpoint_bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
            let path = checkpoint::path(&self.upkeep.directory, index);
            self.upkeep.background.plan(vec![FileOp::Replace { path, pieces }], Done::Checkpointed(index));
        }
    }
}
