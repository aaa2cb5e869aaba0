//! Large batches of a replicated partition are written once: they are staged behind the end of the segments, and the
//! journal refers to them. Committing them takes no further write.
//!
//! The rule: a staged frame is removed only when no live journal record refers to it. Either its entry was replaced,
//! which is durable by the time the replacement is applied, or the journal has taken the entry again in full.

use bytes::Bytes;
use lockgate_catalog::features::WRITE_ONCE;
use lockgate_consensus::{entry_of, external_body};
use lockgate_storage::disk::DiskResult;
use lockgate_storage::journal::{Purpose, Sequence};
use lockgate_storage::segment::{StoredBatch, ToStage};
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::{LogIndex, MonoTime, Term};

use super::external::{Ahead, Large, SMALL_PART};
use super::{Partition, Phase};
use crate::core::Core;
use crate::limits::RETRY_FILE_MS;
use crate::machine::entry::{self, External};

/// The state of emptying a partition's stage.
#[derive(Default)]
pub(super) struct Staging {
    /// Once the journal is durable up to here, it has every staged entry in full.
    rewritten_at: Option<Sequence>,
    /// When stale frames may be discarded again, after that failed.
    next_discard: MonoTime,
}

impl Partition {
    /// Stages the large ones of these entries, which the next journal write brings, and all batches before them.
    pub(super) fn stage(&mut self, core: &Core, due: Vec<(Sequence, Vec<Bytes>)>) -> Option<Ahead> {
        let may_stage = core.has_features(WRITE_ONCE)
            && matches!(self.replica.phase, Phase::Serving(_) | Phase::Following)
            && !self.log.segments.is_stage_busy()
            // While the transfer's marker file exists, a start takes every frame for committed.
            && !self.copying.is_unfinished()
            && !self.upkeep.changes_copying_mark()
            && self.staging.rewritten_at.is_none()
            && self.may_bypass_journal(core);
        if !may_stage {
            return None;
        }
        // Small entries stay in the journal, since their padding would waste too much.
        let min_bytes = core.node.journal.external_min_bytes / SMALL_PART;
        let is_large = |body: &[Bytes]| entry_of(body).is_some_and(|entry| entry.data.len() as u64 >= min_bytes);
        let due = due.into_iter().filter(|(_, body)| is_large(body));
        let mut due: Vec<Large> = due.filter_map(|(sequence, body)| Large::of(sequence, body)).collect();
        let applied = core.host.status(self.replica.group)?.applied;
        let mut batches = self.unstaged_batches(core, applied, due.iter().map(|entry| entry.index).max()?)?;

        // A due record may be of an entry that has been replaced since, or of one that is staged already.
        let position = |batches: &[ToStage], entry: &Large| {
            let first = batches.partition_point(|one| one.batch.index < entry.index);
            let found = batches.get(first..first + entry.batches.len())?;
            let place = |batch: &StoredBatch| (batch.index, batch.term, batch.base_offset);
            found.iter().map(|one| place(&one.batch)).eq(entry.stored().map(|batch| place(&batch))).then_some(first)
        };
        due.retain(|entry| entry.index > applied && !entry.batches.is_empty());
        let due: Vec<(usize, Large)> =
            due.into_iter().filter_map(|entry| Some((position(&batches, &entry)?, entry))).collect();
        let ends = due.iter().map(|(first, entry)| first + entry.batches.len());
        batches.truncate(ends.clone().max()?);
        ends.for_each(|end| batches[end - 1].ends_block = true);
        // Emptying the stage puts it into the journal, whose reserve must be able to take it.
        let unapplied = batches.iter().filter(|one| one.batch.index > applied);
        let bytes = self.log.segments.staged_bytes() + unapplied.map(|one| one.batch.batch.len() as u64).sum::<u64>();
        if bytes > core.node.journal.file_bytes / 2 {
            return None;
        }

        let staged = self.log.plan_stage(&batches);
        let refer = |(first, entry): (usize, Large)| {
            let external = entry.batches.into_iter().zip(&staged.places[first..]);
            let external: Vec<External> =
                external.map(|((stamp, header), place)| External { stamp, place: *place, header }).collect();
            let (context, data) = entry::staged(applied, &external);
            Some((entry.sequence, external_body(&entry.body, context, data)?))
        };
        let bodies = due.into_iter().filter_map(refer).collect();
        Some(Ahead { bodies, data: staged.writes })
    }

    /// The batches behind the stage up to an entry, applied or not. `None`: the Raft log does not continue the stage.
    fn unstaged_batches(&self, core: &Core, applied: LogIndex, up_to: LogIndex) -> Option<Vec<ToStage>> {
        let staged = self.log.segments.staged_end();
        let from = staged.map_or(LogIndex(applied.0 + 1), |end| end.index);
        let mut entries = core.host.entries_from(self.replica.group, from).take_while(|entry| entry.index <= up_to);
        let mut batches: Vec<StoredBatch> = Vec::new();
        let mut end = match staged {
            Some(end) => {
                entries.next().filter(|entry| (entry.index, entry.term) == (end.index, end.term)).map(|_| end)?
            }
            None => {
                batches.extend(self.log.unplanned().cloned());
                batches.last().map_or(self.log.segments.end(), StoredBatch::end)
            }
        };
        for batch in entries.flat_map(entry::stored_batches) {
            if batch.end_offset() <= self.log.end() {
                continue; // Replayed.
            }
            let continues = batch.base_offset == end.offset && batch.index >= end.index && batch.term >= end.term;
            if !continues || batch.count == 0 || BatchHeader::parse(&batch.batch).is_err() {
                return None; // Applying it reports that.
            }
            end = batch.end();
            batches.push(batch);
        }
        Some(batches.into_iter().map(|batch| ToStage { batch, ends_block: false }).collect())
    }

    /// Gives up the staged frames that this committed entry rules out. Called before it is applied.
    pub(super) fn check_stage(&mut self, index: LogIndex, term: Term) {
        let end = self.log.end();
        let Some(next) = self.log.segments.staged_from(end) else { return };
        // Terms never fall along a log.
        if index > next.index || term > next.term || (index == next.index && term != next.term) {
            self.log.segments.unstage(end);
        }
    }

    /// Whether the stage is empty, as a snapshot transfer needs it. If not, begins to empty it.
    pub(super) fn empty_stage(&mut self, core: &mut Core) -> bool {
        let (group, first) = (self.replica.group, self.log.segments.staged_from(self.log.end()));
        let staged = first.zip(self.log.segments.staged_end()).map(|(first, end)| first.index..=end.index);
        if let Some(staged) = staged.filter(|_| self.staging.rewritten_at.is_none()) {
            let entries = core.host.entries_from(group, *staged.start());
            let entries = entries.take_while(|entry| staged.contains(&entry.index));
            let bytes: u64 = entries.map(|entry| (entry.context.len() + entry.data.len()) as u64).sum();
            if core.journals.synced.capacity_for(Purpose::Carrying).is_some_and(|room| bytes < room)
                && core.host.rewrite_entries(group, staged, &mut core.journals).is_ok()
            {
                self.staging.rewritten_at = Some(Sequence(core.journals.synced.next_sequence().0 - 1));
            }
        }
        self.look_after_stage(core);
        !self.log.segments.has_stage()
    }

    /// Plans to discard stale frames.
    pub(super) fn look_after_stage(&mut self, core: &Core) {
        let synced = core.journals.synced.synced_sequence();
        if self.staging.rewritten_at.take_if(|at| *at <= synced && !self.log.segments.is_staging()).is_some() {
            self.log.segments.unstage(self.log.end());
        }
        if self.staging.next_discard <= core.now.mono
            && !self.replica.is_failed()
            && let Some(op) = self.log.segments.discard()
        {
            self.plan_discard(op);
        }
    }

    /// Whether the stage waits for [`Self::look_after_stage`].
    pub(super) fn has_stage_work(&self) -> bool {
        !self.replica.is_failed() && (self.staging.rewritten_at.is_some() || self.log.segments.has_stale())
    }

    pub(super) fn discarded(&mut self, core: &mut Core, result: DiskResult<()>) {
        self.log.segments.discarded(result.as_ref().copied());
        match result {
            Ok(()) => {}
            // The frames could reappear after a power loss, behind data that is appended meanwhile.
            Err(error) if error.is_sync() => self.fail(core, format!("{error}; restart the broker")),
            Err(_) => self.staging.next_discard = core.now.mono.plus_ms(RETRY_FILE_MS),
        }
    }
}
