//! Journal space. From half of a journal's bound on, its oldest files are released one by one, early enough that
//! publishes reach the bound only if something is wrong.
//!
//! A partition that still needs the oldest file either checkpoints (a few partitions at a time) or, if it needs little,
//! has those records carried forward: appended again. Carrying comes last, so that nothing is carried for a file that
//! another partition still pins.

use lockgate_consensus::{ENTRY_HEAD_BYTES, Laggard};
use lockgate_engine_base::api::output::{About, EventKind, Level};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::{
    CARRIED_AT_ONCE, CARRIED_ENTRIES_DIVISOR, CHECKPOINTS_AT_ONCE, CHECKPOINTS_DIVISOR, RECLAIM_EVERY_MS,
    REPEAT_WARNING_MS, STATE_ENTRIES_DIVISOR, STATE_ENTRY_BYTES_PER_PARTITION, STATE_ENTRY_FILES,
};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Env, Outbox, Raft, journal_slot};
use lockgate_engine_metadata::controller::Controller;
use lockgate_engine_partition::partition::Partition;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_storage::journal::{JournalKind, Journals, Purpose, Sequence};
use lockgate_wire::replication::{Envelope, LogEntry, Message};
use lockgate_wire::{GroupId, MonoTime};

use super::extension::Extension;
use super::journals::JournalIo;
use super::replay::ReplayBound;
use super::{JOURNALS, bound_impairments};

/// How long bulk publishes stay held after a long checkpoint. Its files are released one by one.
const PINNED_MS: u64 = 1_000;

/// The records before `floor` can go once the journals are durable up to these sequences.
#[derive(Clone, Copy, Debug)]
struct Decision {
    floor: Sequence,
    synced: Sequence,
    buffered: Sequence,
}

/// Decides, for each journal, how its oldest file is released and when to try next.
#[derive(Default, Debug)]
pub(crate) struct Reclaimer {
    next_step: MonoTime,
    next_state_check: MonoTime,
    next_bound_warning: MonoTime,
    next_size_warning: MonoTime,
    decisions: [Option<Decision>; 2],
    extension: Extension,
    replay: ReplayBound,
}

/// Why a journal's oldest file is still needed.
#[derive(Clone, Copy)]
enum Pinned {
    /// By checkpoints or carrying that are in progress.
    Briefly,
    ByUncommitted,
}

/// Whether a journal should release files, and may.
pub(crate) fn wants_space(raft: &Raft, replicas: &Replicas) -> bool {
    (raft.journals.synced.needs_reclaim() || raft.journals.buffered.needs_reclaim())
        && !replicas.may_have_lost_data(raft)
}

impl Reclaimer {
    pub(super) fn run(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        io: &mut JournalIo,
        replicas: &mut Replicas,
        mut controller: Option<&mut Controller>,
    ) {
        let now = env.now.mono;
        JOURNALS.into_iter().for_each(|kind| self.release(raft, kind));
        self.follow_states(env, raft, replicas);
        self.replay.run(env, raft, replicas);
        self.extension.review(now, raft);
        let at_bound = (now >= self.next_bound_warning).then(|| bound_impairments(env, raft).next()).flatten();
        if let Some(message) = at_bound {
            self.next_bound_warning = now.plus_ms(REPEAT_WARNING_MS);
            outbox.log_about(Level::Warn, About::event(EventKind::JournalAtBound), message);
        }
        if self.deadline(raft, replicas).is_none_or(|at| now < at) {
            return;
        }
        self.next_step = now.plus_ms(RECLAIM_EVERY_MS);
        // Files and decisions may be waiting for the buffered journal, however long its topics' intervals are.
        io.sync_now(env, outbox, raft);
        if raft.host.has_unwritten_removals() {
            return;
        }
        for kind in JOURNALS {
            let decision = &mut self.decisions[journal_slot(kind)];
            if raft.journals.get(kind).needs_reclaim() && decision.is_none() {
                let step = empty_oldest(env, outbox, raft, replicas, controller.as_deref_mut(), kind);
                *decision = step.ok();
                if let Some(decision) = decision {
                    raft.journals.get_mut(kind).announce_release(decision.floor);
                }
                if kind == JournalKind::Synced {
                    self.extension.observe(env, outbox, raft, matches!(step, Err(Pinned::ByUncommitted)));
                }
            }
        }
    }

    pub(super) fn deadline(&self, raft: &Raft, replicas: &Replicas) -> Option<MonoTime> {
        (!raft.host.is_poisoned() && wants_space(raft, replicas)).then_some(self.next_step)
    }

    pub(super) fn check_invariants(&self, journals: &Journals) {
        for kind in JOURNALS {
            let Some(decision) = self.decisions[journal_slot(kind)] else { continue };
            let next = (journals.synced.next_sequence(), journals.buffered.next_sequence());
            assert!(
                decision.synced < next.0 && decision.buffered < next.1,
                "reclaimer: a decision waits for records that exist: {decision:?}, and the next are {next:?}"
            );
            let awaited = if kind == JournalKind::Synced { decision.synced } else { decision.buffered };
            assert!(
                decision.floor.0 <= awaited.0 + 1,
                "reclaimer: a decision releases only records that it waits for: {decision:?} in the {kind} journal"
            );
        }
        self.extension.check_invariants(&journals.synced);
    }

    /// Keeps the journals in proportion to the caches, whose entries mostly overwrite each other.
    fn follow_states(&mut self, env: &Env, raft: &mut Raft, replicas: &Replicas) {
        let least = env.node.journal.file_bytes.max(replicas.partitions.len() as u64 * STATE_ENTRY_BYTES_PER_PARTITION);
        if raft.state_entry_bytes < least || env.now.mono < self.next_state_check {
            return;
        }
        self.next_state_check = env.now.mono.plus_ms(RECLAIM_EVERY_MS);
        let live: u64 = replicas.partitions.awake().map(Partition::state_bytes).sum();
        let bytes =
            least.max(live / STATE_ENTRIES_DIVISOR).max(live.min(STATE_ENTRY_FILES * env.node.journal.file_bytes));
        if raft.state_entry_bytes >= bytes {
            raft.state_entry_bytes = 0;
            JOURNALS.into_iter().for_each(|kind| raft.journals.get_mut(kind).reclaim_early(bytes));
        }
    }

    fn release(&mut self, raft: &mut Raft, kind: JournalKind) {
        let journals = &mut raft.journals;
        let is_durable = |decision: &mut Decision| {
            journals.synced.synced_sequence() >= decision.synced
                && (kind == JournalKind::Synced || journals.buffered.synced_sequence() >= decision.buffered)
        };
        if let Some(decision) = self.decisions[journal_slot(kind)].take_if(is_durable) {
            journals.get_mut(kind).release(decision.floor);
        }
    }

    /// Whether this node may store a leader's entries. Until "large values" is finalized, each must fit one write of
    /// its journal, or a rolled-back build would fail on it. The replica lags instead, until it gets a snapshot
    /// transfer or the limit is raised, and the partition continues while a majority accepts the entry.
    pub(crate) fn fits_journal(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        replicas: &Replicas,
        envelope: &Envelope,
    ) -> bool {
        let Message::Append { entries, .. } = &envelope.message else { return true };
        let max = raft.journals.synced.max_body_bytes();
        let bytes = entries.iter().map(body_bytes).max().unwrap_or(0);
        let fits = bytes <= max || env.has_large_values();
        let now = env.now.mono;
        if !fits && self.next_size_warning <= now {
            self.next_size_warning = now.plus_ms(REPEAT_WARNING_MS);
            let shard = env.shard;
            let from = envelope.from;
            let about = About { partition: replicas.partition_of(envelope.group), ..About::default() };
            let message = format!(
                "shard {shard} lags behind a leader, replica {from}: an entry of {bytes} bytes exceeds this node's \
                 journal write limit of {max}; set journal.max_write_bytes to the same value on all nodes, and \
                 restart this node"
            );
            outbox.log_about(Level::Warn, about, message);
        }
        fits
    }

    /// Drops the entries of a leader's message that would eat into the journal's reserve; the leader resends them. The
    /// rest of the message still advances the commit index. Only committed entries can be checkpointed, so a journal
    /// that ignored whole messages at its bound would stay full.
    ///
    /// Entries are counted one by one. A follower that has just freed space gets many at once, and together they could
    /// need more files than the journal may have, after which it could write nothing, not even a release.
    pub(crate) fn truncate_to_space(&self, env: &Env, raft: &mut Raft, replicas: &Replicas, envelope: &mut Envelope) {
        let group = envelope.group;
        let Message::Append { after, entries, .. } = &mut envelope.message else { return };
        // A leader's first entry is empty. Refusing it would leave the partition without a serving leader.
        let is_empty = |entry: &LogEntry| !entry.is_configuration && entry.context.is_empty() && entry.data.is_empty();
        if entries.iter().all(is_empty) || (group == METADATA_GROUP && needs_catalog_for_space(env, raft, replicas)) {
            return;
        }
        let journal = &raft.journals.synced;
        let purposes = [Purpose::Publish, Purpose::Change, Purpose::Deletion];
        let [for_batches, for_changes, for_deletions] =
            purposes.map(|purpose| journal.capacity_for(purpose).unwrap_or(0));
        let known = raft.host.known_entries(group, after.index, entries);
        // Only batches have more than their kind in the context.
        let has_batches = |entry: &LogEntry| group != METADATA_GROUP && entry.context.len() > 1;
        // Other leaders' bulk publishes must not fill the journal that this node's own partitions need.
        let published = entries.iter().skip(known).filter(|entry| has_batches(entry)).map(body_bytes).sum();
        let is_held = JOURNALS.into_iter().any(|kind| {
            let partition = || replicas.partitions.get(&replicas.partition_of(group)?);
            raft.holds_bulk(env, kind, published) && partition().is_some_and(|one| one.replica.journal() == kind)
        });
        if is_held || replicas.is_congested(env, group) {
            entries.truncate(known);
        }
        let is_too_large = |entry: &LogEntry| raft.exceeds_reserve(JournalKind::Synced, body_bytes(entry));
        if let Some(at) = entries.iter().skip(known).position(is_too_large) {
            entries.truncate(known + at);
        }
        let mut kept = known;
        let proposed = &mut raft.proposed_bytes[journal_slot(JournalKind::Synced)];
        for entry in entries.iter().skip(known) {
            if *proposed >= if has_batches(entry) { for_batches } else { for_changes } {
                break;
            }
            *proposed += body_bytes(entry) as u64;
            kept += 1;
        }
        // An entry that overwrites others frees space, as a deletion does.
        let replaces = raft.host.status(group).is_some_and(|status| status.last.0 > after.index.0 + known as u64);
        if kept == known && replaces && entries.get(kept).is_some_and(|next| for_deletions > body_bytes(next) as u64) {
            kept += 1;
        }
        kept += entries.iter().skip(kept).take_while(|entry| is_empty(entry)).count();
        entries.truncate(kept);
    }
}

/// Whether the journals keep files for a replica that lost data. Only the catalog can replace or delete it, so the
/// catalog's entries are then accepted whatever is left of the reserve.
fn needs_catalog_for_space(env: &Env, raft: &Raft, replicas: &Replicas) -> bool {
    let is_lost =
        |replica: &Partition| replica.replica.has_lost_data() || replica.is_to_be_replaced(env.now.mono, true);
    replicas.may_have_lost_data(raft)
        || (raft.journals.synced.is_at_limit() && replicas.partitions.awake().any(is_lost))
}

/// Takes the next step toward releasing a journal's oldest file. Returns a decision once nothing needs that file.
fn empty_oldest(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    replicas: &mut Replicas,
    controller: Option<&mut Controller>,
    kind: JournalKind,
) -> Result<Decision, Pinned> {
    let end = raft.journals.get(kind).oldest_file_end().ok_or(Pinned::Briefly)?;
    // Groups whose files are behind their base come first.
    let catalog =
        controller.as_ref().filter(|controller| controller.checkpoints.is_behind_base()).map(|_| METADATA_GROUP);
    let behind = replicas.partitions.awake().filter(|partition| partition.files.checkpoints.is_behind_base());
    let mut to_checkpoint: Vec<GroupId> =
        catalog.into_iter().chain(behind.map(|partition| partition.replica.group)).collect();
    let mut to_carry = Vec::new();
    let mut has_long_tails = false;
    if to_checkpoint.is_empty() {
        for (group, how) in raft.host.laggards(kind, end) {
            has_long_tails |= how == Laggard::CarryUncommitted;
            match how {
                Laggard::Carry | Laggard::CarryUncommitted => to_carry.push(group),
                Laggard::Checkpoint => to_checkpoint.push(group),
            }
        }
    }
    if !to_checkpoint.is_empty() {
        checkpoint(env, raft, replicas, controller, kind, &to_checkpoint);
        let mut pinning =
            to_checkpoint.iter().filter_map(|group| replicas.partitions.get(&replicas.partition_of(*group)?));
        let is_progressing = pinning.clone().all(|one| one.files.error().is_none() && !one.replica.is_failed());
        if pinning
            .any(|one| one.files.checkpoints.is_long() || (is_progressing && one.files.checkpoints.is_flushing_all()))
        {
            raft.pinned_until = env.now.mono.plus_ms(PINNED_MS);
        }
        return Err(Pinned::Briefly);
    }
    if has_long_tails && !can_carry_long_tails(env, raft, kind) {
        return Err(Pinned::ByUncommitted);
    }
    for group in to_carry.iter().take(CARRIED_AT_ONCE) {
        // A journal that has failed or is ending reports that itself.
        outbox.metrics.journals.carried +=
            raft.host.carry(*group, kind, end, &mut raft.journals).or(Err(Pinned::Briefly))?;
    }
    let last = |kind| Sequence(raft.journals.get(kind).next_sequence().0 - 1);
    if to_carry.len() > CARRIED_AT_ONCE {
        return Err(Pinned::Briefly);
    }
    Ok(Decision {
        floor: raft.host.floor(kind).unwrap_or(raft.journals.get(kind).next_sequence()),
        synced: last(JournalKind::Synced),
        buffered: last(JournalKind::Buffered),
    })
}

/// Whether uncommitted entries may be appended again. At the bound nothing else pins the oldest file, and it is unknown
/// when a majority will return.
fn can_carry_long_tails(env: &Env, raft: &Raft, kind: JournalKind) -> bool {
    let bytes = raft.host.uncommitted_tails_bytes();
    let space = raft.journals.get(kind).capacity_for(Purpose::Carrying);
    let limit = env.node.journal.max_bytes.max(raft.journals.get(kind).limit_bytes());
    bytes <= limit / CARRIED_ENTRIES_DIVISOR && space.is_some_and(|space| bytes < space)
}

/// Checkpoints groups that pin this journal's files. Checkpoints in progress count toward the limit.
fn checkpoint(
    env: &Env,
    raft: &Raft,
    replicas: &mut Replicas,
    mut controller: Option<&mut Controller>,
    kind: JournalKind,
    groups: &[GroupId],
) {
    let mut budget = checkpoints_at_once(groups.len());
    let is_at_bound = raft.journals.get(kind).is_at_limit();
    for group in groups {
        if budget == 0 {
            return;
        }
        if *group == METADATA_GROUP {
            if let Some(controller) = &mut controller {
                controller.checkpoints.flush_all();
                budget -= 1;
            }
            continue;
        }
        let Some(id) = replicas.partition_of(*group) else { continue };
        let Some(partition) = replicas.partitions.get_mut(&id) else {
            impossible("a Raft group has no partition");
            continue;
        };
        if partition.files.flush_all(&partition.replica, &partition.log, env.now.mono) {
            budget -= 1;
            replicas.with(id, |_| {});
        } else if is_at_bound {
            partition.give_up();
        }
    }
}

fn checkpoints_at_once(wanted: usize) -> usize {
    CHECKPOINTS_AT_ONCE.max(wanted / CHECKPOINTS_DIVISOR)
}

/// The size of an entry in a journal record.
fn body_bytes(entry: &LogEntry) -> usize {
    ENTRY_HEAD_BYTES + entry.context.len() + entry.data.len()
}

#[cfg(test)]
mod tests {
    use lockgate_engine_base::assertions::assert_violates;
    use lockgate_storage::journal::{Draft, JournalConfig, JournalIdentity, JournalWriter, Position, RecordKind};
    use lockgate_wire::{NodeId, ReplicaId, ShardId, Uid};

    use super::*;

    #[test]
    fn the_check_notices_a_corrupt_reclaimer() {
        let identity = JournalIdentity { cluster: Uid([7; 16]), node: NodeId(1), shard: ShardId(0) };
        let [synced, buffered] =
            JOURNALS.map(|kind| JournalWriter::new(JournalConfig::new(kind, "journal", identity), Position::first()));
        let mut journals = Journals { synced, buffered };
        let draft = Draft { group: GroupId(1), replica: ReplicaId(1), kind: RecordKind::Entry, body: Vec::new() };
        let last = journals.synced.append(draft).unwrap();
        let decision = Decision { floor: Sequence(2), synced: last, buffered: Sequence(0) };
        let mut reclaimer = Reclaimer { decisions: [Some(decision), None], ..Reclaimer::default() };
        reclaimer.check_invariants(&journals);
        journals.synced.extend_limit(1);
        assert_violates("is extended exactly while", || reclaimer.check_invariants(&journals));
        reclaimer.decisions[0] = Some(Decision { floor: Sequence(3), ..decision });
        assert_violates("releases only records that it waits for", || reclaimer.check_invariants(&journals));
    }

    #[test]
    fn ten_thousand_partitions_are_written_down_in_a_third_of_a_minute_if_the_disk_can() {
        let mut wanted = 10_000_usize;
        let mut passes = 0;
        while wanted > 0 {
            wanted = wanted.saturating_sub(checkpoints_at_once(wanted));
            passes += 1;
        }
        assert!(passes * RECLAIM_EVERY_MS <= 20_000, "{passes} looks");
        assert_eq!(checkpoints_at_once(1_000), CHECKPOINTS_AT_ONCE, "few give way to what clients wait for");
    }
}
