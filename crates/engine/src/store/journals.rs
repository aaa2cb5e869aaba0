//! Journal I/O: one write and one sync for everything that is pending, and the journals' files.

use bytes::Bytes;
use lockgate_consensus::Eligibility;
use lockgate_engine_base::api::output::{About, EventKind, FileQueue, Level, Output};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::{JOURNAL_SLOW_MS, JOURNAL_STALL_MS};
use lockgate_engine_base::runtime::{Env, FileOwner, Outbox, Raft, journal_slot};
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_storage::disk::{DiskResult, RECYCLED};
use lockgate_storage::journal::{JournalKind, JournalWriter};
use lockgate_wire::MonoTime;

use super::buffered_sync::BufferedSync;
use super::journal_end::JournalEnd;
use super::sharing::{Placements, due_entries};
use super::slow_disk::{SlowDisk, device_end};
use super::writes::{Ended, Started, Writes};
use super::{JOURNALS, express};

/// Starts and completes the writes and syncs of a shard's two journals.
#[derive(Default)]
pub(crate) struct JournalIo {
    sync: BufferedSync,
    /// Of the (synced, buffered) journal.
    writes: [Writes; 2],
    end: JournalEnd,
    /// Set while the log says that a journal lacks its next file.
    shortages: [Option<Shortage>; 2],
    pub(crate) slow_disk: SlowDisk,
}

#[derive(Clone, Copy, PartialEq)]
enum Shortage {
    Failing,
    /// The last file was created, but the disk may still be full: the reserve may have given up its space.
    Relieved,
}

impl JournalIo {
    /// Sets leadership eligibility: a node whose journal is stalled gives up its leaderships, and one that is slow,
    /// drained or stopping leads only as a last resort.
    pub(crate) fn update_eligibility(&self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_stopping: bool) {
        let now = env.now.mono;
        let is_clustered = env.node.peers.is_some();
        // A clustered node has rounds more often than this. If the whole machine was suspended, as in a live migration,
        // the disk is not to blame, and its writes get their time again.
        if now.ms_since(std::mem::replace(&mut raft.last_round, now)) >= JOURNAL_SLOW_MS && is_clustered {
            raft.writing.iter_mut().chain(&mut raft.without_file).flatten().for_each(|since| *since = now);
        }
        let writing_ms = raft.writing_ms(env);
        let is_stalled = writing_ms >= JOURNAL_STALL_MS;
        let eligibility = if is_stalled {
            Eligibility::Ineligible
        } else if is_stopping || env.is_drained || writing_ms >= JOURNAL_SLOW_MS {
            Eligibility::LastResort
        } else {
            Eligibility::Eligible
        };
        let before = raft.host.set_eligibility(eligibility);
        if !is_clustered || is_stalled == (before == Eligibility::Ineligible) {
            return;
        }
        let shard = env.shard;
        if is_stalled {
            let message = format!("shard {shard}: journal write stalled; transferring leadership where possible");
            outbox.log(Level::Warn, message);
        } else {
            outbox.log(Level::Info, format!("shard {shard}: the stalled journal write has completed"));
        }
    }

    /// Starts the next writes before the previous ones are applied, so that the device does not idle.
    pub(crate) fn start_early_writes(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        express::start(env, outbox, raft);
        JOURNALS.into_iter().for_each(|kind| self.start_pending(env, outbox, raft, kind));
    }

    fn start_pending(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, kind: JournalKind) {
        while raft.journals.get(kind).pending_bytes() > 0 && self.start_write(env, outbox, raft, kind) {}
    }

    /// Returns whether a write has started.
    fn start_write(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, kind: JournalKind) -> bool {
        let now = env.now.mono;
        let is_synced = kind == JournalKind::Synced;
        let pending_bytes = raft.journals.get(kind).pending_bytes();
        let is_writing = raft.is_writing(kind);
        let overlaps = is_writing && raft.may_overlap(kind, pending_bytes);
        let may_start = overlaps || !is_writing;
        let journal = raft.journals.get_mut(kind);
        // A full disk depends on recycled files.
        let shares = is_synced && raft.device.is_sharing() && !journal.is_full() && !env.disks.is_short(env);
        let shared = if shares && may_start { due_entries(journal) } else { Vec::new() };
        let write = if overlaps { journal.start_overlapping_write() } else { journal.start_write(now) };
        let Some(write) = write else { return false };
        let placements = Placements::of(env, journal, &write, shared);
        self.writes[journal_slot(kind)].started(Started { offset: write.offset, at: now, placements });
        if is_synced {
            self.end.write_started(journal.current_file());
            raft.device.started(&write);
        }
        raft.writing[journal_slot(kind)].get_or_insert(now);
        outbox.outputs.push(Output::Journal(write));
        true
    }

    /// Starts the next write of each journal, and prepares files ahead of need.
    pub(crate) fn start_writes(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, replicas: &mut Replicas) {
        let now = env.now.mono;
        express::start(env, outbox, raft);
        for kind in JOURNALS {
            // Also called during a write: it tells the journal the time, by which it prepares files.
            if raft.journals.get_mut(kind).has_work(now) {
                self.start_write(env, outbox, raft, kind);
            }
            // The buffered journal gets files only if a topic here uses it.
            let journal = raft.journals.get_mut(kind);
            let is_used = kind == JournalKind::Synced || replicas.sync_interval_ms.is_some();
            if (is_used || journal.pending_bytes() > 0 || journal.is_full())
                && let Some(op) = journal.prepare()
            {
                outbox.file(FileQueue::Journal, FileOwner::Prepare(kind), op);
            }
            // A volume that cannot grow still accepts overwrites. No write is in flight then, and the next waits for a file.
            let since = &mut raft.without_file[journal_slot(kind)];
            *since = raft.journals.get(kind).waits_for_file().then_some(since.unwrap_or(now));
            if let Some(op) = raft.journals.get_mut(kind).start_removal(now) {
                outbox.file(FileQueue::Journal, FileOwner::Remove(kind), op);
            }
        }
        raft.device.round_ended();
        // Behind a long sync on the same file queue, a step would withhold the next file. Zeros take bandwidth too.
        if self.sync.began().is_none()
            && !raft.device.is_limited(env)
            && let Some(op) = raft.journals.synced.start_fill()
        {
            outbox.file(FileQueue::Journal, FileOwner::Fill, op);
        }
        if self.sync.deadline().is_some()
            && (raft.host.waits_to_leave_buffered()
                || replicas.any_in_round(|partition| partition.stream.waits_for_sync()))
        {
            self.sync.not_after(now);
        }
        if self.sync.is_due(now) {
            self.start_sync(env, outbox, raft);
        }
    }

    /// Syncs the buffered journal now, unless everything that was written is durable.
    pub(crate) fn sync_now(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        if !is_buffered_synced(raft) {
            self.start_sync(env, outbox, raft);
        }
    }

    /// A topic's interval may have become shorter.
    pub(crate) fn intervals_changed(&mut self, env: &Env, replicas: &Replicas) {
        self.sync.not_after(next_sync(env, replicas));
    }

    fn start_sync(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        if self.sync.begin(env.now.mono, raft.journals.buffered.written_sequence()) {
            self.sync_next_file(env, outbox, raft);
        }
    }

    /// A sync covers one file, and writes may have gone to several.
    fn sync_next_file(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        match raft.journals.buffered.start_sync(env.now.mono) {
            Some(op) => drop(outbox.file(FileQueue::Journal, FileOwner::SyncBuffered, op)),
            None => self.sync.ended(None),
        }
    }

    /// A journal write has ended.
    pub(crate) fn written(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        replicas: &mut Replicas,
        kind: JournalKind,
        write: Ended,
    ) {
        let now = env.now.mono;
        let slot = journal_slot(kind);
        self.writes[slot].ended(write);
        while let Some((started, Ended { result, device_us, .. })) = self.writes[slot].complete() {
            // It is later than the write's start if the machine was suspended.
            let since = raft.writing[slot].expect("a write is in flight");
            raft.writing[slot] = self.writes[slot].oldest_start().map(|next| next.max(since));
            self.slow_disk.written(since, device_end(since, now, device_us));
            replicas.journal_written();
            let had_failed = raft.journals.get(kind).poison().is_some();
            if kind == JournalKind::Synced {
                let pending_bytes = raft.journals.synced.pending_bytes();
                raft.device.finished(env, device_us.unwrap_or(now.us_since(since)), pending_bytes);
                raft.journals.synced.target_bytes = raft.device.write_bytes();
                if result.is_ok() && !had_failed {
                    started.placements.announce(env, replicas);
                    self.end.write_is_durable(env, outbox);
                }
            }
            let Ok(up_to) = raft.journals.get_mut(kind).finished(result, now) else {
                if !had_failed {
                    fail(env, outbox, raft);
                }
                continue;
            };
            raft.host.persisted(kind, up_to);
            if kind == JournalKind::Buffered {
                self.sync.written(next_sync(env, replicas));
            }
        }
        // With nothing left to propose, the next write is complete.
        if !replicas.has_publishes() {
            self.start_pending(env, outbox, raft, kind);
        }
    }

    /// A sync of the buffered journal has ended.
    pub(crate) fn synced(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        replicas: &Replicas,
        result: DiskResult<Bytes>,
    ) {
        let Ok(up_to) = raft.journals.buffered.synced(result.map(drop), env.now.mono) else {
            return fail(env, outbox, raft);
        };
        raft.host.buffered_synced(up_to);
        if !self.sync.covers(up_to) {
            return self.sync_next_file(env, outbox, raft);
        }
        if let Some(began) = self.sync.began() {
            outbox.metrics.journals.buffered_syncs.record_us(env.now.mono.us_since(began));
        }
        // A write without records needs a sync too: the file that it releases waits for it.
        self.sync.ended(raft.journals.buffered.needs_sync().then_some(replicas.sync_interval_ms.unwrap_or(0)));
    }

    /// The creation of a journal's next file has ended.
    pub(crate) fn prepared(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        kind: JournalKind,
        result: DiskResult<Bytes>,
    ) {
        let shortage = &mut self.shortages[journal_slot(kind)];
        if result.is_ok() {
            *shortage = shortage.map(|_| Shortage::Relieved);
        }
        if let Err(error) = &result
            && shortage.replace(Shortage::Failing).is_none()
        {
            let about = About::disk(error);
            let about = if error.is_full() { about.with_event(EventKind::DiskFull) } else { about };
            outbox.log_about(Level::Error, about, format!("cannot create the next journal file: {error}"));
        }
        if result.as_ref().is_err_and(|error| error.is_full()) {
            raft.shrink_journals();
        }
        if result.as_deref() == Ok(RECYCLED) {
            raft.journals.get_mut(kind).note_recycled();
        }
        raft.journals.get_mut(kind).prepared(result.map(drop));
        if raft.journals.get(kind).poison().is_some() {
            fail(env, outbox, raft);
        }
    }

    /// Reports the end of a shortage. Only a measurement that follows the new file shows whether the reserve is intact.
    pub(crate) fn disk_measured(&mut self, env: &Env, outbox: &mut Outbox) {
        let has_space = !env.disks.uses_reserve && !env.disks.is_short(env);
        for shortage in &mut self.shortages {
            if has_space && shortage.take_if(|state| *state == Shortage::Relieved).is_some() {
                let about = About::event(EventKind::DiskHasRoom);
                outbox.log_about(Level::Info, about, "disk space for the next journal file is available again");
            }
        }
    }

    /// A write of zeros to the synced journal's next file has ended.
    pub(crate) fn filled(&self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, result: DiskResult<Bytes>) {
        raft.journals.synced.filled(result.map(drop));
        if raft.journals.synced.poison().is_some() {
            fail(env, outbox, raft);
        }
    }

    /// The removal of a journal's oldest file has ended.
    pub(crate) fn removed(
        &self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        kind: JournalKind,
        result: DiskResult<Bytes>,
    ) {
        // A file that stays on as a shared one is missing from the journal.
        if let Some(error) = result.as_ref().err().filter(|error| !error.is_missing()) {
            let message = format!("cannot remove an obsolete journal file: {error}");
            outbox.log_about(Level::Error, About::disk(error), message);
        }
        raft.journals.get_mut(kind).removed(result.map(drop));
        if raft.journals.get(kind).poison().is_some() {
            fail(env, outbox, raft);
        }
    }

    /// Whether no write is in flight and everything that was written is durable.
    pub(crate) fn is_settled(&self, raft: &Raft) -> bool {
        raft.writing == [None; 2] && is_buffered_synced(raft)
    }

    /// Appends the end marks of a graceful shutdown.
    pub(crate) fn end(&self, raft: &mut Raft) {
        for journal in [&mut raft.journals.synced, &mut raft.journals.buffered] {
            if is_used(journal) {
                journal.end();
            }
        }
    }

    pub(crate) fn has_ended(&self, raft: &Raft) -> bool {
        let mut journals = JOURNALS.into_iter().map(|kind| raft.journals.get(kind));
        journals.all(|journal| journal.is_ended() || !is_used(journal) || journal.poison().is_some())
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.sync.deadline()
    }
}

/// Whether this process has written to the journal. An unused one keeps its previous end.
fn is_used(journal: &JournalWriter) -> bool {
    journal.counters().files > 0 || journal.pending_bytes() > 0
}

/// When a buffered write that ends now has to be synced: at once, if the last topic with an interval has just changed.
fn next_sync(env: &Env, replicas: &Replicas) -> MonoTime {
    env.now.mono.plus_ms(replicas.sync_interval_ms.unwrap_or(0))
}

fn is_buffered_synced(raft: &Raft) -> bool {
    let journal = &raft.journals.buffered;
    journal.synced_sequence() >= journal.written_sequence() || journal.poison().is_some()
}

/// A journal has failed. Nothing more is appended or acknowledged; reads continue.
fn fail(env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
    let Some(poison) = raft.poison() else {
        return impossible("the journals are failed without an error");
    };
    let message = format!(
        "the journal of shard {} failed: {poison}. Its partitions reject writes until the broker is restarted",
        env.shard
    );
    outbox.log_about(Level::Error, About::event(EventKind::JournalFailed), message);
    raft.host.poison();
}
