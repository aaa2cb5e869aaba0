//! A shard's journals and segment files: writes and syncs, space reclamation, and the scrub.

mod buffered_sync;
pub(crate) mod express;
mod extension;
mod journal_end;
mod journals;
mod reclaim;
mod recovery_check;
mod replay;
pub(crate) mod scheduler;
mod scrub;
mod sharing;
mod slow_disk;
mod writes;

use lockgate_engine_base::config::limits::JOURNAL_STALL_MS;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_metadata::controller::Controller;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_storage::journal::{JournalKind, JournalWriter};
use lockgate_wire::MonoTime;

use self::journals::JournalIo;
use self::reclaim::Reclaimer;
pub(crate) use self::reclaim::wants_space;
use self::recovery_check::RecoveryCheck;
use self::scheduler::Scheduler;
use self::scrub::Scrubber;
use self::sharing::Collector;
pub(crate) use self::sharing::report_missing;
pub(crate) use self::writes::Ended;

const JOURNALS: [JournalKind; 2] = [JournalKind::Synced, JournalKind::Buffered];

/// The components that manage a shard's disk space and journal I/O.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) journals: JournalIo,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) scrubber: Scrubber,
    pub(crate) collector: Collector,
    pub(crate) recovery_check: RecoveryCheck,
    pub(crate) scheduler: Scheduler,
}

impl Store {
    /// Reclaims journal space, starts the next writes, and removes what they make removable.
    pub(crate) fn write(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        replicas: &mut Replicas,
        controller: Option<&mut Controller>,
    ) {
        self.reclaimer.run(env, outbox, raft, &mut self.journals, replicas, controller);
        self.journals.start_writes(env, outbox, raft, replicas);
        replicas.remove_deleted(env, outbox, raft);
        let is_limited = self.scheduler.is_limited(env.now.mono);
        self.collector.run(env, outbox, is_limited, || env.disks.is_short(env) || is_disk_full(raft, replicas));
    }

    /// `may_scrub`: the shard is ready and not stopping.
    pub(crate) fn deadline(&self, env: &Env, raft: &Raft, replicas: &Replicas, may_scrub: bool) -> Option<MonoTime> {
        MonoTime::earliest([
            raft.journals.synced.next_deadline(),
            raft.journals.buffered.next_deadline(),
            self.journals.deadline(),
            self.reclaimer.deadline(raft, replicas),
            self.collector.deadline(env),
            self.scrubber.deadline(env).filter(|_| may_scrub),
        ])
    }

    pub(crate) fn check_invariants(&self, env: &Env, raft: &Raft) {
        self.reclaimer.check_invariants(&raft.journals);
        self.collector.check_invariants(env.shard, env.node.shards, env.now.mono);
    }

    pub(crate) fn gauge(&self, env: &Env, outbox: &mut Outbox, raft: &Raft, replicas: &Replicas) {
        outbox.metrics.journals.poisoned = u64::from(raft.poison().is_some());
        outbox.metrics.disk.full = u64::from(env.disks.uses_reserve || is_disk_full(raft, replicas));
        outbox.metrics.journals.stalled = u64::from(raft.writing_ms(env) >= JOURNAL_STALL_MS);
        outbox.metrics.journals.at_bound = u64::from(bound_impairments(env, raft).count() > 0);
        let metrics = &mut outbox.metrics;
        let journals = &raft.journals;
        metrics.journals.synced_files = journals.synced.files() as u64;
        metrics.journals.buffered_files = journals.buffered.files() as u64;
        metrics.journals.synced = journals.synced.counters();
        metrics.journals.buffered = journals.buffered.counters();
    }

    pub(crate) fn impairments(&self, env: &Env, raft: &Raft, replicas: &Replicas) -> Vec<String> {
        let shard = env.shard;
        let writing_ms = raft.writing_ms(env);
        let stalled = (writing_ms >= JOURNAL_STALL_MS).then(|| {
            format!(
                "shard {shard}: a journal write has been stalled for {} s; partitions that no other broker can lead \
                 are blocked",
                writing_ms / 1_000
            )
        });
        let shortage = JOURNALS.into_iter().find_map(|kind| raft.journals.get(kind).shortage());
        let full = shortage.map(|resource| format!("shard {shard}: no {resource} for the next journal file"));
        let health = replicas.health();
        stalled
            .into_iter()
            .chain(full)
            .chain(health.disk_impairments(env))
            .chain(bound_impairments(env, raft))
            .collect()
    }
}

fn is_journal_full(raft: &Raft) -> bool {
    JOURNALS.into_iter().map(|kind| raft.journals.get(kind)).any(JournalWriter::is_full)
}

fn is_disk_full(raft: &Raft, replicas: &Replicas) -> bool {
    is_journal_full(raft) || replicas.health().out_of_space() > 0
}

/// One line for each journal that is at `journal.max_bytes`.
fn bound_impairments(env: &Env, raft: &Raft) -> impl Iterator<Item = String> {
    let shard = env.shard;
    let max = env.node.journal.max_bytes;
    JOURNALS.into_iter().filter(|kind| raft.journals.get(*kind).is_at_limit()).map(move |kind| {
        format!(
            "shard {shard} rejects publishes: its {kind} journal is at its limit, journal.max_bytes = {max}, until \
             partitions are flushed"
        )
    })
}
