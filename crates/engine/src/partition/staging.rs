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

use super::files::Files;
use super::write_ahead::{Ahead, Large, may_bypass_journal};
use crate::config::limits::RETRY_FILE_MS;
use crate::log::Log;
use crate::replica::{Phase, Replica, SMALL_PART};
use crate::runtime::{Env, Raft};
use crate::service::entry::{self, External};

/// The state of emptying a partition's stage.
#[derive(Default)]
pub(super) struct Staging {
    /// Once the journal is durable up to here, it has every staged entry in full.
    rewritten_at: Option<Sequence>,
    /// When stale frames may be discarded again, after that failed.
    next_discard: MonoTime,
}

impl Staging {
    /// Stages the large ones of these entries, which the next journal write brings, and all batches before them.
    pub(super) fn stage(
        &self,
        env: &Env,
        raft: &Raft,
        replica: &Replica,
        log: &mut Log,
        files: &Files,
        due: Vec<(Sequence, Vec<Bytes>)>,
    ) -> Option<Ahead> {
        let may_stage = env.has_features(WRITE_ONCE)
            && matches!(replica.phase, Phase::Serving(_) | Phase::Following)
            && !log.segments.is_stage_busy()
            && !files.changes_copying_mark()
            && self.rewritten_at.is_none()
            && may_bypass_journal(env, replica, log, files);
        if !may_stage {
            return None;
        }
        // Small entries stay in the journal, since their padding would waste too much.
        let min_bytes = env.node.journal.external_min_bytes / SMALL_PART;
        let is_large = |body: &[Bytes]| entry_of(body).is_some_and(|entry| entry.data.len() as u64 >= min_bytes);
        let due = due.into_iter().filter(|(_, body)| is_large(body));
        let mut due: Vec<Large> = due.filter_map(|(sequence, body)| Large::of(sequence, body)).collect();
        let applied = raft.host.status(replica.group)?.applied;
        let mut batches = unstaged_batches(raft, replica, log, applied, due.iter().map(|entry| entry.index).max()?)?;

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
        let bytes = log.segments.staged_bytes() + unapplied.map(|one| one.batch.batch.len() as u64).sum::<u64>();
        if bytes > env.node.journal.file_bytes / 2 {
            return None;
        }

        let staged = log.plan_stage(&batches);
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

    /// Whether the stage is empty, as a snapshot transfer needs it. If not, begins to empty it.
    pub(super) fn empty(
        &mut self,
        env: &Env,
        raft: &mut Raft,
        replica: &Replica,
        log: &mut Log,
        files: &mut Files,
    ) -> bool {
        let (group, first) = (replica.group, log.segments.staged_from(log.end()));
        let staged = first.zip(log.segments.staged_end()).map(|(first, end)| first.index..=end.index);
        if let Some(staged) = staged.filter(|_| self.rewritten_at.is_none()) {
            let entries = raft.host.entries_from(group, *staged.start());
            let entries = entries.take_while(|entry| staged.contains(&entry.index));
            let bytes: u64 = entries.map(|entry| (entry.context.len() + entry.data.len()) as u64).sum();
            if raft.journals.synced.capacity_for(Purpose::Carrying).is_some_and(|capacity| bytes < capacity)
                && raft.host.rewrite_entries(group, staged, &mut raft.journals).is_ok()
            {
                self.rewritten_at = Some(Sequence(raft.journals.synced.next_sequence().0 - 1));
            }
        }
        self.maintain(env, raft, replica, log, files);
        !log.segments.has_stage()
    }

    /// Plans to discard stale frames.
    pub(super) fn maintain(&mut self, env: &Env, raft: &Raft, replica: &Replica, log: &mut Log, files: &mut Files) {
        let synced = raft.journals.synced.synced_sequence();
        if self.rewritten_at.take_if(|at| *at <= synced && !log.segments.is_staging()).is_some() {
            log.segments.unstage(log.end());
        }
        if self.next_discard <= env.now.mono
            && !replica.is_failed()
            && let Some(op) = log.segments.discard()
        {
            files.plan_discard(op);
        }
    }

    /// Whether the stage waits for [`Self::maintain`].
    pub(super) fn has_work(&self, replica: &Replica, log: &Log) -> bool {
        !replica.is_failed() && (self.rewritten_at.is_some() || log.segments.has_stale())
    }

    /// An error: the partition has to fail.
    pub(super) fn discarded(&mut self, env: &Env, log: &mut Log, result: DiskResult<()>) -> Result<(), String> {
        log.segments.discarded(result.as_ref().copied());
        match result {
            Ok(()) => {}
            // The frames could reappear after a power loss, behind data that is appended meanwhile.
            Err(error) if error.is_sync() => return Err(format!("{error}; restart the broker")),
            Err(_) => self.next_discard = env.now.mono.plus_ms(RETRY_FILE_MS),
        }
        Ok(())
    }
}

/// The batches behind the stage up to an entry, applied or not. `None`: the Raft log does not continue the stage.
fn unstaged_batches(
    raft: &Raft,
    replica: &Replica,
    log: &Log,
    applied: LogIndex,
    up_to: LogIndex,
) -> Option<Vec<ToStage>> {
    let staged = log.segments.staged_end();
    let from = staged.map_or(LogIndex(applied.0 + 1), |end| end.index);
    let mut entries = raft.host.entries_from(replica.group, from).take_while(|entry| entry.index <= up_to);
    let mut batches: Vec<StoredBatch> = Vec::new();
    let mut end = match staged {
        Some(end) => entries.next().filter(|entry| (entry.index, entry.term) == (end.index, end.term)).map(|_| end)?,
        None => {
            batches.extend(log.unplanned().cloned());
            batches.last().map_or(log.segments.end(), StoredBatch::end)
        }
    };
    for batch in entries.flat_map(entry::stored_batches) {
        if batch.end_offset() <= log.end() {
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
pub(super) fn check_stage(log: &mut Log, index: LogIndex, term: Term) {
    let end = log.end();
    let Some(next) = log.segments.staged_from(end) else { return };
    // Terms never fall along a log.
    if index > next.index || term > next.term || (index == next.index && term != next.term) {
        log.segments.unstage(end);
    }
}
