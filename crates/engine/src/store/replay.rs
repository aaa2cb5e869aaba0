//! Bounds what a restart reads from the journals, by reclaiming their files before their limit requires that.
//!
//! All shards of a node together replay about `journal.max_bytes`. After a burst, or under a light load, a journal also
//! ends its current file, so that it keeps little more than its recent records. Both wait until the records outweigh
//! the checkpoints that replace them.

use lockgate_engine_base::config::limits::{STATE_ENTRIES_DIVISOR, STATE_ENTRY_BYTES_PER_PARTITION, STATE_ENTRY_FILES};
use lockgate_engine_base::runtime::{Env, Raft, journal_slot};
use lockgate_engine_partition::partition::Partition;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_storage::journal::{BLOCK_BYTES, JournalKind};
use lockgate_wire::MonoTime;

use super::JOURNALS;

const CHECK_EVERY_MS: u64 = 250;
/// A journal is quiet if it has written at most 1/N of its backlog in one period.
const QUIET_DIVISOR: u64 = 8;
/// A quiet journal waits for this many bytes for each partition that may need a checkpoint…
const QUIET_BYTES_PER_PARTITION: u64 = 128 << 10;
/// …and every journal for more than it may carry forward for a partition. Otherwise carrying would never end.
const CARRIED_BYTES_PER_PARTITION: u64 = 8 << 10;

/// Decides when a shard's journals are reclaimed early.
#[derive(Default, Debug)]
pub(super) struct ReplayBound {
    next_check: MonoTime,
    period_end: MonoTime,
    journals: [Growth; 2],
}

/// What a journal has written, by its counter of bytes.
#[derive(Clone, Copy, Default, Debug)]
struct Growth {
    /// The counter at the last early reclamation. `None`: the files of the previous process count too.
    reclaimed_at: Option<u64>,
    /// The same for the last one of a quiet journal. The others leave a file of full size, which a restart reads whole.
    rolled_at: Option<u64>,
    period_start: u64,
}

impl ReplayBound {
    #[inline]
    pub(super) fn run(&mut self, env: &Env, raft: &mut Raft, replicas: &Replicas) {
        if self.next_check <= env.now.mono {
            self.check(env, raft, replicas);
        }
    }

    #[cold]
    fn check(&mut self, env: &Env, raft: &mut Raft, replicas: &Replicas) {
        let now = env.now.mono;
        self.next_check = now.plus_ms(CHECK_EVERY_MS);
        let is_first = self.period_end == MonoTime::default();
        let ends_period = self.period_end <= now;
        if ends_period {
            self.period_end = now.plus_ms(env.node.limits.quiet_period_ms);
        }
        for kind in JOURNALS {
            let growth = &mut self.journals[journal_slot(kind)];
            let written = raft.journals.get(kind).counters().bytes;
            let recent = ends_period.then(|| written - std::mem::replace(&mut growth.period_start, written));
            growth.reclaim(env, raft, replicas, kind, recent.filter(|_| !is_first));
        }
    }
}

impl Growth {
    /// `recent` is what the journal has written in the period that ends now.
    fn reclaim(&mut self, env: &Env, raft: &mut Raft, replicas: &Replicas, kind: JournalKind, recent: Option<u64>) {
        let journal = raft.journals.get(kind);
        let config = &env.node.journal;
        let written = journal.counters().bytes;
        let unreclaimed = journal.replay_bytes().min(self.reclaimed_at.map_or(u64::MAX, |at| written - at));
        let since_roll = self.rolled_at.map_or(written.max(journal.replay_bytes()), |at| written - at);
        let unrolled = journal.needed_bytes().min(since_roll);
        let share = (config.max_bytes / u64::from(env.node.shards)).max(STATE_ENTRY_FILES * config.file_bytes);
        let small_file_bytes = u64::from(config.max_write_bytes) + BLOCK_BYTES as u64;
        let is_quiet = unrolled > small_file_bytes && recent.is_some_and(|bytes| bytes <= unrolled / QUIET_DIVISOR);
        let is_long = unreclaimed > share;
        let is_blocked = || replicas.may_have_lost_data(raft) || env.is_stopping || env.disks.is_short(env);
        if !(is_quiet || is_long) || journal.needs_reclaim() || is_blocked() {
            return;
        }
        let (backlog, per_partition) = if is_quiet {
            (unrolled, QUIET_BYTES_PER_PARTITION)
        } else {
            (unreclaimed, STATE_ENTRY_BYTES_PER_PARTITION)
        };
        let flushed = |one: &Partition| per_partition + one.state_bytes() / STATE_ENTRIES_DIVISOR;
        let cost = replicas.partitions.awake().map(flushed).sum::<u64>()
            + replicas.partitions.len() as u64 * CARRIED_BYTES_PER_PARTITION
            + 2 * raft.host.uncommitted_tails_bytes();
        if backlog < cost {
            return;
        }
        self.reclaimed_at = Some(written);
        if is_quiet {
            self.rolled_at = Some(written);
        }
        let journal = raft.journals.get_mut(kind);
        // The buffered journal gets no further file once no topic uses it.
        if is_quiet && (kind == JournalKind::Synced || replicas.sync_interval_ms.is_some()) {
            journal.roll();
        } else {
            journal.reclaim_early(share.max(cost));
        }
    }
}
