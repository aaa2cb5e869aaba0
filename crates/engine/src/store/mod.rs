//! A shard's journals and segment files: writes and syncs, space reclamation, and the scrub.

mod buffered_sync;
mod journals;
mod reclaim;
mod scrub;

use lockgate_storage::journal::{JournalKind, JournalWriter};
use lockgate_wire::MonoTime;

pub(crate) use self::journals::JournalIo;
pub(crate) use self::reclaim::{Reclaimer, wants_space};
use self::scrub::Scrubber;
use crate::controller::Controller;
use crate::core::Core;
use crate::limits::JOURNAL_STALL_MS;
use crate::replica::Replicas;

const JOURNALS: [JournalKind; 2] = [JournalKind::Synced, JournalKind::Buffered];

/// See the module.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) journals: JournalIo,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) scrubber: Scrubber,
}

impl Store {
    /// Reclaims journal space, starts the next writes, and removes what they make removable.
    pub(crate) fn write(&mut self, core: &mut Core, replicas: &mut Replicas, controller: Option<&mut Controller>) {
        self.reclaimer.run(core, &mut self.journals, replicas, controller);
        self.journals.start_writes(core, replicas);
        replicas.remove_deleted(core);
    }

    /// `may_scrub`: the shard is ready and not stopping.
    pub(crate) fn deadline(&self, core: &Core, replicas: &Replicas, may_scrub: bool) -> Option<MonoTime> {
        let journals = JOURNALS.into_iter().filter_map(|kind| core.journals.get(kind).next_deadline());
        journals
            .chain(self.journals.deadline())
            .chain(self.reclaimer.deadline(core, replicas))
            .chain(self.scrubber.deadline(core).filter(|_| may_scrub))
            .min()
    }

    pub(crate) fn gauge(&self, core: &mut Core, replicas: &Replicas) {
        core.metrics.journal_poisoned = u64::from(core.poison().is_some());
        core.metrics.disk_full = u64::from(is_disk_full(core, replicas));
        core.metrics.journal_stalled = u64::from(core.writing_ms() >= JOURNAL_STALL_MS);
        core.metrics.journal_at_bound = u64::from(bound_impairments(core).count() > 0);
        let (metrics, journals) = (&mut core.metrics, &core.journals);
        metrics.journal_files = journals.synced.files() as u64;
        metrics.buffered_journal_files = journals.buffered.files() as u64;
        metrics.journal = journals.synced.counters();
        metrics.buffered_journal = journals.buffered.counters();
    }

    pub(crate) fn impairments(&self, core: &Core, replicas: &Replicas) -> Vec<String> {
        let (shard, writing_ms) = (core.shard, core.writing_ms());
        let stalled = (writing_ms >= JOURNAL_STALL_MS).then(|| {
            format!(
                "shard {shard}: a journal write has been stalled for {} s; partitions that no other broker can lead \
                 are blocked",
                writing_ms / 1_000
            )
        });
        let full = is_journal_full(core).then(|| format!("shard {shard}: no disk space for the next journal file"));
        stalled.into_iter().chain(full).chain(replicas.disk_impairments(core)).chain(bound_impairments(core)).collect()
    }
}

fn is_journal_full(core: &Core) -> bool {
    JOURNALS.into_iter().map(|kind| core.journals.get(kind)).any(JournalWriter::is_full)
}

fn is_disk_full(core: &Core, replicas: &Replicas) -> bool {
    is_journal_full(core) || replicas.out_of_space() > 0
}

/// One line for each journal that is at `journal.max_bytes`.
fn bound_impairments(core: &Core) -> impl Iterator<Item = String> {
    let (shard, max) = (core.shard, core.node.journal.max_bytes);
    JOURNALS.into_iter().filter(|kind| core.journals.get(*kind).is_at_limit()).map(move |kind| {
        format!(
            "shard {shard} rejects publishes: its {kind} journal is at its limit, journal.max_bytes = {max}, until \
             partitions are flushed"
        )
    })
}
