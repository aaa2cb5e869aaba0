//! All Raft groups of a shard, and their shared access to the journals.
//!
//! The host owns the groups and schedules those with pending work; idle ones cost nothing. It only appends to the
//! journals. A round is: proposals, then [`Host::advance`]. When a journal write is confirmed, call
//! [`Host::persisted`], then `advance` again to deliver the committed entries. Replication is in `host/replicas.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, Journals, Purpose, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, MonoTime, NodeId, Offset, ReplicaId, Term};

use crate::group::{Confirmed, Group, Outgoing, RaftNode, Space};
use crate::id_map::IdMap;
use crate::live::{Base, LiveRecords};
use crate::log::Log;
use crate::record::{HardState, TERM_MAX};
use crate::{
    Configuration, ConsensusError, Eligibility, Entry, EntryKind, Event, GroupStatus, ProposeError, Proposed,
    RecoveredGroup,
};

mod doubt;
mod handover;
mod quiescence;
mod relocation;
mod replicas;

use handover::Handovers;
use quiescence::Quiescence;
pub(crate) use quiescence::RemoteHost;
pub use relocation::MovingGroup;
pub use replicas::Nodes;

/// Where the host's records go: the shard's two journals.
pub trait Append {
    /// Queues a record for the next write and returns its sequence. A refusal changes nothing.
    fn append(&mut self, journal: JournalKind, draft: Draft) -> Result<Sequence, AppendRefused>;
    /// The number of the journal's current file. A record appended now goes to that file or a later one.
    fn file(&self, journal: JournalKind) -> u64;
    /// Whether the journal has space for publishes.
    fn has_space(&self, journal: JournalKind) -> bool;
}

impl Append for Journals {
    fn append(&mut self, journal: JournalKind, draft: Draft) -> Result<Sequence, AppendRefused> {
        self.get_mut(journal).append(draft)
    }

    fn file(&self, journal: JournalKind) -> u64 {
        self.get(journal).current_file()
    }

    fn has_space(&self, journal: JournalKind) -> bool {
        self.get(journal).capacity_for(Purpose::Publish).is_some()
    }
}

/// How a group can release its old journal records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Laggard {
    /// The records are few, and can be [carried](Host::carry) forward.
    Carry,
    /// The records are many, but uncommitted entries cannot be checkpointed, so they must be carried forward too.
    CarryUncommitted,
    /// The engine must checkpoint the group and call [`Host::mark_base`].
    Checkpoint,
}

/// The groups of one shard.
pub struct Host {
    seed: u64,
    logger: slog::Logger,
    groups: IdMap<GroupId, Group>,
    /// Groups that may have records to write or events to emit, each once, in scheduling order.
    scheduled: Vec<GroupId>,
    /// Recovered replicas that are not open. Their journal records are still live.
    held: BTreeMap<GroupId, (ReplicaId, LiveRecords)>,
    /// Replicas that may have lost journal records. They write nothing, since a new record would make the log appear
    /// complete.
    suspects: BTreeSet<(GroupId, ReplicaId)>,
    /// Removed replicas whose record is not written yet.
    removed: Vec<(GroupId, ReplicaId)>,
    /// Likewise those that another host has taken over.
    moved: Vec<(GroupId, ReplicaId)>,
    /// Each group's last unconfirmed record of a round, per journal and in sequence order.
    waiting_synced: VecDeque<(Sequence, GroupId)>,
    waiting_buffered: VecDeque<(Sequence, GroupId)>,
    confirmed: Confirmed,
    /// Groups that wait for the buffered journal's sync before they leave it.
    leaving_buffered: Vec<GroupId>,
    poisoned: bool,
    eligibility: Eligibility,
    /// Pending events for the groups that led when the host was poisoned.
    stepped_down: Vec<Event>,
    quiescence: Quiescence,
    handovers: Handovers,
    /// Replicated groups that are awake. Only these are ticked.
    ticking: BTreeSet<GroupId>,
    /// When the next tick is due.
    next_tick: MonoTime,
    /// When the last complete Raft message arrived from each node.
    last_message_at: BTreeMap<NodeId, MonoTime>,
    /// Nodes that are sending a large message, and when that status expires.
    sending: BTreeMap<NodeId, MonoTime>,
    outgoing: Outgoing,
    space: Space,
    retention: replicas::Retention,
}

impl Host {
    /// Creates a host without groups. Its behavior depends only on the seed and its inputs. The hosts of one node need
    /// different seeds.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            groups: IdMap::default(),
            scheduled: Vec::new(),
            held: BTreeMap::new(),
            retention: Default::default(),
            suspects: BTreeSet::new(),
            removed: Vec::new(),
            moved: Vec::new(),
            waiting_synced: VecDeque::new(),
            waiting_buffered: VecDeque::new(),
            confirmed: Confirmed::default(),
            leaving_buffered: Vec::new(),
            poisoned: false,
            eligibility: Eligibility::Eligible,
            stepped_down: Vec::new(),
            quiescence: Quiescence::default(),
            handovers: Handovers::default(),
            ticking: BTreeSet::new(),
            next_tick: MonoTime(0),
            last_message_at: BTreeMap::new(),
            sending: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            space: Space::default(),
        }
    }

    /// Creates a group whose only voter is `replica`, of which no trace may exist. The next [`Host::advance`] writes
    /// its bootstrap record, with the engine's `tag`, to the synced journal; its entries go to the journal named by
    /// `durability`. It leads immediately and serves after [`Event::Serving`].
    pub fn bootstrap(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        tag: Bytes,
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        self.check_new(group, replica)?;
        let configuration = Configuration::sole(replica);
        let log = Log::empty(&configuration);
        let state = self.new_group((group, replica), log, LiveRecords::new(configuration, tag), durability);
        self.start(state, group);
        Ok(())
    }

    /// Opens a recovered single-member group. The engine's state includes the entries up to `applied`, whose term is
    /// `applied_term`; index 0 or 1 means an empty state. Later entries are delivered as committed once this replica's
    /// new term and first entry are persisted.
    pub fn open(
        &mut self,
        mut recovered: RecoveredGroup,
        applied: LogIndex,
        applied_term: Term,
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        let (group, replica, live) = (recovered.group, recovered.replica, recovered.live.clone());
        self.check_new(group, replica)?;
        // The library does not campaign while a committed configuration is unapplied. The election commits it again.
        let is_unapplied_change = |entry: &&Entry| entry.kind == EntryKind::Configuration && entry.index > applied;
        if let Some(change) = recovered.entries.iter().find(is_unapplied_change) {
            recovered.commit = recovered.commit.min(LogIndex(change.index.0 - 1));
        }
        let log = check_sole(&recovered).and_then(|()| recovered_log(recovered, (applied, applied_term)));
        match log {
            Ok(log) => {
                let state = self.new_group((group, replica), log, live, durability);
                self.start(state, group);
                Ok(())
            }
            Err(error) => {
                self.hold_live(group, replica, live);
                Err(error)
            }
        }
    }

    /// Keeps the journal records of an unopened replica live until it is removed.
    pub fn hold(&mut self, recovered: RecoveredGroup) {
        self.hold_live(recovered.group, recovered.replica, recovered.live);
    }

    /// The entries will never be read here, so they are not kept in memory just to be carried forward.
    fn hold_live(&mut self, group: GroupId, replica: ReplicaId, mut live: LiveRecords) {
        live.applied(LogIndex::MAX);
        self.held.insert(group, (replica, live));
    }

    /// Pins both journals for a replica that may have lost records, until it is removed. A group may have several
    /// suspects, since the lost records may include the removal of an older replica.
    pub fn suspect(&mut self, group: GroupId, replica: ReplicaId) {
        self.suspects.insert((group, replica));
    }

    /// The groups whose suspect replicas pin the journals.
    pub fn suspects(&self) -> impl Iterator<Item = GroupId> {
        self.suspects.iter().map(|(group, _)| *group)
    }

    /// Appends a proposal to the group's log without copying it. It is committed when an entry with the returned index
    /// and term is; there is no guarantee before that.
    pub fn propose(&mut self, group: GroupId, context: Bytes, data: Bytes) -> Result<Proposed, ProposeError> {
        if self.poisoned {
            return Err(ProposeError::Poisoned);
        }
        self.wake(group);
        let state = self.groups.get_mut(&group).ok_or(ProposeError::NoSuchGroup)?;
        let proposed = state.propose(context, data)?;
        schedule(&mut self.scheduled, state, group);
        Ok(proposed)
    }

    /// Appends the scheduled groups' new records to the journals and adds their events to `events`. Returns the number
    /// of groups visited.
    ///
    /// The host poisons itself if a journal refuses a record: the journal has failed, or the caller accepts proposals
    /// that are too large for it.
    pub fn advance(&mut self, journals: &mut impl Append, events: &mut Vec<Event>) -> usize {
        let advanced = self.scheduled.len();
        let has_work = advanced > 0 || self.has_unwritten_removals();
        // All records and events pass through here, so poisoning stops them regardless of later calls.
        if has_work && !self.poisoned && self.write(journals, events).is_err() {
            self.poison();
        }
        self.scheduled.clear();
        // Only followers report it.
        if self.next_tick().is_some() {
            self.space = Space::of(journals);
        }
        if !self.stepped_down.is_empty() {
            events.append(&mut self.stepped_down);
        }
        advanced
    }

    /// Reports that a journal has confirmed its records up to `up_to`: synced, or for the buffered journal handed to
    /// the operating system. The next [`Host::advance`] emits the resulting events.
    pub fn persisted(&mut self, journal: JournalKind, up_to: Sequence) {
        let (confirmed, waiting) = match journal {
            JournalKind::Synced => (&mut self.confirmed.synced, &mut self.waiting_synced),
            JournalKind::Buffered => (&mut self.confirmed.buffered, &mut self.waiting_buffered),
        };
        *confirmed = up_to.max(*confirmed);
        while let Some((sequence, group)) = waiting.front().copied() {
            if let Some(state) = self.groups.get_mut(&group)
                && state.settle(self.confirmed)
            {
                schedule(&mut self.scheduled, state, group);
            }
            // The first unfinished group was settled too, as its records may be partly confirmed.
            if sequence > up_to {
                break;
            }
            waiting.pop_front();
        }
    }

    /// Like [`Host::persisted`] for the synced journal, but only for one group's records.
    pub fn persisted_early(&mut self, group: GroupId, up_to: Sequence) {
        if let Some(state) = self.groups.get_mut(&group)
            && state.settle(Confirmed { synced: up_to.max(self.confirmed.synced), ..self.confirmed })
        {
            schedule(&mut self.scheduled, state, group);
        }
    }

    /// Reports that the buffered journal is synced up to a record, which unblocks groups that are leaving it
    /// ([`Host::set_durability`]).
    pub fn buffered_synced(&mut self, up_to: Sequence) {
        let on_device = &mut self.confirmed.buffered_on_device;
        *on_device = up_to.max(*on_device);
        let (groups, confirmed, scheduled) = (&mut self.groups, self.confirmed, &mut self.scheduled);
        self.leaving_buffered.retain(|group| match groups.get_mut(group) {
            Some(state) if state.durability.may_leave_buffered(confirmed) => {
                schedule(scheduled, state, *group);
                false
            }
            Some(_) => true,
            None => false,
        });
    }

    /// Reports that the engine has applied the delivered entries up to `index`, which may now leave memory.
    #[inline]
    pub fn applied(&mut self, group: GroupId, index: LogIndex) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.applied(index);
        }
    }

    /// Sends the group's future entries to another journal, as soon as that can leave no hole: when all its writes are
    /// confirmed and, leaving the buffered journal, when that was synced ([`Host::buffered_synced`]). Entries proposed
    /// until then wait.
    pub fn set_durability(&mut self, group: GroupId, durability: JournalKind) {
        if let Some(state) = self.groups.get_mut(&group)
            && state.durability.request(durability)
            && !self.leaving_buffered.contains(&group)
        {
            self.leaving_buffered.push(group);
        }
    }

    /// Whether any group waits for a sync in order to leave the buffered journal. Its new entries are held until then.
    #[inline]
    pub fn waits_to_leave_buffered(&self) -> bool {
        let mut leaving = self.leaving_buffered.iter().filter_map(|group| self.groups.get(group));
        leaving.any(|state| state.durability.waits_to_leave_buffered(self.confirmed))
    }

    /// Whether the group's new proposals are held back from the journals by a pending [switch](Self::set_durability).
    #[inline]
    pub fn holds_proposals(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|state| state.durability.holds_entries(&state.readies, self.confirmed))
    }

    /// Drops a group permanently. The next [`Host::advance`] writes its removal record, after which recovery no longer
    /// returns it.
    pub fn remove(&mut self, group: GroupId) {
        self.wake(group);
        let open =
            self.groups.remove(&group).filter(|state| state.records.is_written()).map(|state| state.node.replica);
        let held = self.held.remove(&group).map(|(replica, _)| replica);
        let suspects = self.suspects.extract_if(suspects_of(group), |_| true).map(|(_, replica)| replica);
        self.removed.extend(open.or(held).into_iter().chain(suspects).map(|replica| (group, replica)));
        self.ticking.remove(&group);
    }

    /// Records in the synced journal that entries of the group may be in the buffered one. `None` if the group is not
    /// open.
    pub fn mark_buffered(
        &mut self,
        group: GroupId,
        journals: &mut impl Append,
    ) -> Result<Option<Sequence>, AppendRefused> {
        self.groups.get_mut(&group).map(|state| state.records.mark_buffered(journals)).transpose()
    }

    /// Lets a restart know how far the group's log is committed, for groups whose files do not show that.
    pub fn record_commit(&mut self, group: GroupId, journals: &mut impl Append) {
        if let Some(state) = self.groups.get_mut(&group).filter(|state| !state.is_retired) {
            state.records.record_commit(&state.node, journals);
        }
    }

    /// Records that the engine's files durably hold the log and its state up to `base`, so recovery needs no earlier
    /// entry.
    pub fn mark_base(&mut self, group: GroupId, base: Base, journals: &mut impl Append) -> Result<(), AppendRefused> {
        self.groups.get_mut(&group).map_or(Ok(()), |state| state.records.mark_base(base, journals))
    }

    /// Records the applied index as the base after a snapshot transfer has extended the files beyond the log, up to
    /// `next_offset`.
    pub fn mark_applied(
        &mut self,
        group: GroupId,
        next_offset: Offset,
        journals: &mut impl Append,
    ) -> Result<(), AppendRefused> {
        self.groups
            .get_mut(&group)
            .map_or(Ok(()), |state| state.records.mark_applied(&state.node, next_offset, journals))
    }

    /// The group's journaled entries from an index on. Applied ones may be missing.
    pub fn entries_from(&self, group: GroupId, from: LogIndex) -> impl Iterator<Item = Entry> {
        self.groups.get(&group).into_iter().flat_map(move |state| state.node.store().entries_from(from))
    }

    /// Appends the group's unapplied entries in a range to the synced journal again, with their data.
    pub fn rewrite_entries(
        &self,
        group: GroupId,
        range: RangeInclusive<LogIndex>,
        journals: &mut impl Append,
    ) -> Result<(), AppendRefused> {
        self.groups
            .get(&group)
            .map_or(Ok(()), |state| state.records.live.rewrite((group, state.node.replica), range, journals))
    }

    /// The oldest live record of a journal, if any. Not valid while a removal record is unwritten, since the removed
    /// group's records must stay until it is durable, nor while there are [suspects](Self::suspects), which pin all
    /// records.
    pub fn floor(&self, journal: JournalKind) -> Option<Sequence> {
        self.all_live().filter_map(|(_, live)| live.floor(journal)).min()
    }

    /// Whether a removal record has yet to be appended.
    pub fn has_unwritten_removals(&self) -> bool {
        !self.removed.is_empty() || !self.moved.is_empty()
    }

    /// The groups with live records up to `up_to` in a journal, sorted by id, and how each can release them.
    pub fn laggards(&self, journal: JournalKind, up_to: Sequence) -> Vec<(GroupId, Laggard)> {
        let lags = |(group, live): (GroupId, &LiveRecords)| {
            live.floor(journal).filter(|floor| *floor <= up_to)?;
            let entries = live.entries_floor(journal).is_some_and(|floor| floor <= up_to);
            let how = match live.uncommitted_tail_bytes() {
                _ if !entries => Laggard::Carry,
                _ if !live.can_carry() || (live.moving_bytes_max > 0 && !self.held.contains_key(&group)) => {
                    Laggard::Checkpoint
                }
                Some(_) => Laggard::CarryUncommitted,
                None => Laggard::Carry,
            };
            Some((group, how))
        };
        let mut laggards: Vec<_> = self.all_live().filter_map(lags).collect();
        laggards.sort_unstable_by_key(|(group, _)| *group);
        laggards
    }

    /// The total bytes of uncommitted entries in the groups that have more than a few.
    pub fn uncommitted_tails_bytes(&self) -> u64 {
        self.all_live().filter_map(|(_, live)| live.uncommitted_tail_bytes()).sum()
    }

    /// Appends the group's live records up to `up_to` to a journal again, with the same meaning. Returns the number of
    /// records.
    pub fn carry(
        &mut self,
        group: GroupId,
        journal: JournalKind,
        up_to: Sequence,
        journals: &mut impl Append,
    ) -> Result<u64, AppendRefused> {
        let (replica, live) = match (self.groups.get_mut(&group), self.held.get_mut(&group)) {
            (Some(state), _) => (state.node.replica, &mut state.records.live),
            (None, Some((replica, live))) => (*replica, live),
            (None, None) => return Ok(0),
        };
        live.carry((group, replica), journal, up_to, journals)
    }

    fn all_live(&self) -> impl Iterator<Item = (GroupId, &LiveRecords)> {
        let held = self.held.iter().map(|(group, (_, live))| (*group, live));
        self.groups.iter().map(|(group, state)| (*group, &state.records.live)).chain(held)
    }

    /// Handles a failed journal: all groups step down, and no more entries are accepted or committed. The next
    /// [`Host::advance`] reports the former leaders.
    pub fn poison(&mut self) {
        if std::mem::replace(&mut self.poisoned, true) {
            return;
        }
        self.quiescence.abandon();
        let mut groups: Vec<_> = self.groups.iter_mut().collect();
        groups.sort_unstable_by_key(|(group, _)| **group);
        self.outgoing.clear();
        for (group, state) in groups {
            let stepped_down = state.node.step_down().map(|term| Event::SteppedDown { group: *group, term });
            self.stepped_down.extend(stepped_down);
        }
    }

    /// Whether the host has stopped because its journal failed or refused a record.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    /// A group's state, or `None` if it is not here.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.groups.get(&group).map(|state| state.node.status())
    }

    /// The term of a group's last committed entry, if it is here and that is known.
    pub fn committed_term(&self, group: GroupId) -> Option<Term> {
        self.groups.get(&group).and_then(|state| state.node.committed_term())
    }

    fn check_new(&self, group: GroupId, replica: ReplicaId) -> Result<(), ConsensusError> {
        if self.poisoned {
            return Err(ConsensusError::Poisoned);
        }
        if self.groups.contains_key(&group) {
            return Err(ConsensusError::GroupExists { group });
        }
        if replica == ReplicaId(0) { Err(ConsensusError::InvalidReplica { group }) } else { Ok(()) }
    }

    fn new_group(&self, ids: (GroupId, ReplicaId), log: Log, live: LiveRecords, durability: JournalKind) -> Group {
        Group::new(RaftNode::new(ids.0, ids.1, log, &self.logger), live, durability)
    }

    /// Starts a group whose only voter is this replica.
    fn start(&mut self, mut state: Group, group: GroupId) {
        state.campaign();
        self.add(state, group);
    }

    fn add(&mut self, mut state: Group, group: GroupId) {
        state.candidacy.eligibility = self.eligibility;
        schedule(&mut self.scheduled, &mut state, group);
        self.groups.insert(group, state);
    }

    #[cold]
    fn write_removals(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        self.write_moved(journals)?;
        for (group, replica) in self.removed.drain(..) {
            let draft = Draft { group, replica, kind: RecordKind::Removed, body: Vec::new() };
            journals.append(JournalKind::Synced, draft)?;
        }
        Ok(())
    }

    #[inline(never)]
    fn write(&mut self, journals: &mut impl Append, events: &mut Vec<Event>) -> Result<(), AppendRefused> {
        if self.has_unwritten_removals() {
            self.write_removals(journals)?;
        }
        for group in &self.scheduled {
            let Some(state) = self.groups.get_mut(group) else { continue };
            state.scheduled = false;
            let written = state.drain(self.confirmed, journals, events)?;
            state.records.mark_lost(journals)?;
            state.flush_outbox(&mut self.outgoing);
            if state.ticks != state.peers.is_some() {
                state.ticks = state.peers.is_some();
                if state.ticks {
                    self.ticking.insert(*group)
                } else {
                    self.ticking.remove(group)
                };
            }
            if written.synced > Sequence(0) {
                self.waiting_synced.push_back((written.synced, *group));
            }
            if written.buffered > Sequence(0) {
                self.waiting_buffered.push_back((written.buffered, *group));
            }
        }
        Ok(())
    }
}

/// The key range of all replicas of a group.
fn suspects_of(group: GroupId) -> RangeInclusive<(GroupId, ReplicaId)> {
    (group, ReplicaId(0))..=(group, ReplicaId(u64::MAX))
}

fn check_sole(recovered: &RecoveredGroup) -> Result<(), ConsensusError> {
    let RecoveredGroup { group, replica, configuration, .. } = recovered;
    if *configuration == Configuration::sole(*replica) {
        return Ok(());
    }
    Err(ConsensusError::NotSoleVoter { group: *group, replica: *replica, voters: configuration.voters.len() })
}

/// Builds a recovered group's log, if it is valid for the library.
fn recovered_log(recovered: RecoveredGroup, applied: (LogIndex, Term)) -> Result<Log, ConsensusError> {
    let RecoveredGroup { group, term, vote, commit, entries, configuration, base, .. } = recovered;
    if let Some(what) = configuration.validation_error() {
        return Err(ConsensusError::Configuration { group, what });
    }
    if term >= TERM_MAX {
        return Err(ConsensusError::TermsExhausted { group, term });
    }
    let state = HardState { term, vote, commit };
    Log::recovered(group, state, &configuration, (base.index, entries), applied)
}

/// Schedules a group for the next round, at most once.
fn schedule(scheduled: &mut Vec<GroupId>, state: &mut Group, group: GroupId) {
    if !std::mem::replace(&mut state.scheduled, true) {
        scheduled.push(group);
    }
}

#[cfg(test)]
mod tests;
