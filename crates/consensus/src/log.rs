//! The part of a group's log that the library reads: everything above the applied index, in memory.
//!
//! An entry is here from the moment its write was planned until the engine has applied it, and with followers until they
//! all have it or there are too many. Of what is below, only the last term is kept. So the library's storage never has to
//! say "not available just now"; who needs what is no longer here gets a snapshot.

use std::cell::Cell;
use std::collections::VecDeque;

use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};
use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::record::{self, HardState, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use crate::{Configuration, ConsensusError, Entry, EntryKind};

/// The most bytes of applied entries that a replica keeps for followers that lack them.
pub const RETAINED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most bytes of them that all replicas of a host keep together: a node that is away for an hour lacks entries of thousands of groups.
pub(crate) const RETAINED_TOGETHER_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The most bytes of them during a snapshot transfer, unless the state is larger.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// What an entry counts beside its context and data.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// A group's tail, with the state that the library starts from.
pub(crate) struct Log {
    /// What the library is told once, when the group opens.
    initial: RaftState,
    /// The last index that is no longer here: applied, or the virtual snapshot.
    compacted: (u64, u64),
    /// Everything above, without a gap.
    entries: VecDeque<eraftpb::Entry>,
    applied: u64,
    /// The bytes of what is applied and still here.
    retained_bytes: usize,
    /// Up to here the log may hold what the engine put in the place of entries: nothing for other replicas.
    external_until: u64,
    /// Entries behind it stay, also if they are more than a few: somebody is being brought what is before.
    kept_behind: u64,
    kept_bytes_max: usize,
    /// A follower that asked for what is no longer here; 0 is nobody.
    lagging: Cell<u64>,
    /// What such a follower may have instead.
    offered: Option<Box<(u64, eraftpb::Snapshot)>>,
}

impl Log {
    /// A log that holds nothing but the virtual snapshot.
    pub(crate) fn empty(configuration: &Configuration) -> Self {
        let state = HardState { term: SNAPSHOT_TERM, commit: SNAPSHOT_INDEX, ..HardState::default() };
        Self::new(initial(state, configuration), (SNAPSHOT_INDEX.0, SNAPSHOT_TERM.0), VecDeque::new())
    }

    /// A log of which everything up to `compacted` is applied.
    fn new(initial: RaftState, compacted: (u64, u64), entries: VecDeque<eraftpb::Entry>) -> Self {
        Self {
            initial,
            compacted,
            entries,
            applied: compacted.0,
            retained_bytes: 0,
            external_until: 0,
            kept_behind: u64::MAX,
            kept_bytes_max: KEPT_BYTES_MAX,
            lagging: Cell::new(0),
            offered: None,
        }
    }

    /// A log as it was recovered, applied up to an index that it holds or directly precedes; without entries it ends at its
    /// base. Whatever would make the library panic is refused here ([`check`]).
    pub(crate) fn recovered(
        group: GroupId,
        state: HardState,
        configuration: &Configuration,
        (base, entries): (LogIndex, Vec<Entry>),
        applied: (LogIndex, Term),
    ) -> Result<Self, ConsensusError> {
        check(group, state.term, (base, &entries), applied)?;
        let (applied, applied_term) = at_least_the_snapshot(applied);
        let last = entries.last().map_or(base, |entry| entry.index);
        let external = entries.iter().rev().find(|entry| entry.kind == EntryKind::External);
        let external_until = external.map_or(0, |entry| entry.index.0);
        // Followers may lack a little of what is applied here.
        let compacted = if configuration.is_sole() {
            (applied.0, applied_term.0)
        } else {
            retained_from(&entries, applied).unwrap_or((applied.0, applied_term.0))
        };
        let above = entries.into_iter().filter(|entry| entry.index.0 > compacted.0);
        let commit = state.commit.clamp(applied, last);
        let initial = initial(HardState { commit, ..state }, configuration);
        let mut log = Self::new(initial, compacted, above.map(Entry::into_library).collect());
        log.external_until = external_until;
        log.retain(applied, LogIndex(0));
        Ok(log)
    }

    /// The last index that is no longer here.
    pub(crate) fn compacted(&self) -> LogIndex {
        LogIndex(self.compacted.0)
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied)
    }

    /// The last entry that followers cannot get from here any more.
    pub(crate) fn sends_after(&self) -> LogIndex {
        self.compacted().max(LogIndex(self.external_until))
    }

    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.compacted.0 + self.entries.len() as u64)
    }

    /// The entries that are here, from an index on.
    pub(crate) fn entries_from(&self, from: LogIndex) -> impl Iterator<Item = Entry> {
        let first = self.entries.partition_point(|entry| entry.index < from.0);
        self.entries.range(first..).cloned().map(Entry::from_library)
    }

    /// Takes entries over, whose write was just planned. What is at their indices and above goes.
    pub(crate) fn append(&mut self, entries: Vec<eraftpb::Entry>) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.applied, "an applied entry is never overwritten");
        let kept = first.index - (self.compacted.0 + 1);
        assert!(kept <= self.entries.len() as u64, "entry {} leaves a gap after {}", first.index, self.last());
        self.entries.truncate(kept as usize);
        self.entries.extend(entries);
    }

    /// Forgets what the engine has applied.
    pub(crate) fn compact(&mut self, applied: LogIndex) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= applied.0) {
            self.compacted = (entry.index, entry.term);
        }
        (self.applied, self.retained_bytes) = (self.applied.max(applied.0), 0);
    }

    /// Forgets what the engine has applied and all replicas have, and of the rest the oldest if that is too much.
    pub(crate) fn retain(&mut self, applied: LogIndex, everywhere: LogIndex) {
        let before = self.applied;
        self.applied = applied.0.max(before);
        let [from, until] = [before, self.applied].map(|index| (index - self.compacted.0) as usize);
        self.retained_bytes += self.entries.range(from..until).map(weight).sum::<usize>();
        while let Some(entry) = self.entries.pop_front_if(|entry| {
            let is_kept = entry.index > self.kept_behind && self.retained_bytes <= self.kept_bytes_max;
            let is_needed = is_kept || entry.index > everywhere.0 && self.retained_bytes <= RETAINED_BYTES_MAX;
            entry.index <= self.applied && !is_needed
        }) {
            self.retained_bytes -= weight(&entry);
            self.compacted = (entry.index, entry.term);
        }
    }

    /// The bytes of what is applied and here for followers alone.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Forgets the oldest of that while it is more than this, but for what somebody needs next who is being brought what is before.
    pub(crate) fn retain_at_most(&mut self, bytes: usize) {
        let may_go = self.applied.min(self.kept_behind);
        while self.retained_bytes > bytes
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= may_go)
        {
            self.retained_bytes -= weight(&entry);
            self.compacted = (entry.index, entry.term);
        }
    }

    /// Entries behind this one stay for a follower, as do those for others; nothing more does with `None`.
    pub(crate) fn keep_behind(&mut self, index: Option<LogIndex>) {
        self.kept_behind = index.map_or(u64::MAX, |index| index.0.min(self.kept_behind));
        if index.is_none() {
            self.kept_bytes_max = KEPT_BYTES_MAX;
        }
    }

    /// Raises the bound on what [`Self::keep_behind`] keeps, until that ends.
    pub(crate) fn keep_up_to(&mut self, bytes: usize) {
        self.kept_bytes_max = self.kept_bytes_max.max(bytes);
    }

    /// A snapshot takes the place of everything.
    pub(crate) fn install(&mut self, index: u64, term: u64) {
        self.entries.clear();
        (self.compacted, self.applied, self.retained_bytes) = ((index, term), index, 0);
    }

    /// A follower that asked for what is no longer here, and for which nothing fits that was offered.
    pub(crate) fn take_lagging(&mut self) -> Option<ReplicaId> {
        Some(ReplicaId(self.lagging.take())).filter(|replica| *replica != ReplicaId(0))
    }

    /// Has a snapshot ready for a follower. It takes the place of an earlier one.
    pub(crate) fn offer(&mut self, to: ReplicaId, snapshot: eraftpb::Snapshot) {
        self.offered = Some(Box::new((to.0, snapshot)));
    }

    /// The follower did not take what was offered: it needs to be brought anew.
    pub(crate) fn withdraw(&mut self, to: ReplicaId) {
        self.offered.take_if(|offer| offer.0 == to.0);
    }
}

fn weight(entry: &eraftpb::Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.context.len() + entry.data.len()
}

/// The place in a recovered log behind which applied entries are kept for followers: the first of the last that are few
/// enough and that the journal has as they were proposed. Its term is known, as it is there itself.
fn retained_from(entries: &[Entry], applied: LogIndex) -> Option<(u64, u64)> {
    let mut bytes = 0;
    let is_kept = |entry: &&Entry| {
        bytes += ENTRY_OVERHEAD_BYTES + entry.context.len() + entry.data.len();
        entry.kind != EntryKind::External && bytes <= RETAINED_BYTES_MAX
    };
    let below = entries.iter().rev().skip_while(|entry| entry.index > applied);
    below.take_while(is_kept).last().map(|first| (first.index.0, first.term.0))
}

fn at_least_the_snapshot(applied: (LogIndex, Term)) -> (LogIndex, Term) {
    if applied.0 <= SNAPSHOT_INDEX { (SNAPSHOT_INDEX, SNAPSHOT_TERM) } else { applied }
}

/// Whether a log with this base goes on from what is applied: no applied index above the last entry, no gap, no falling term.
pub(crate) fn check(
    group: GroupId,
    term: Term,
    (base, entries): (LogIndex, &[Entry]),
    applied: (LogIndex, Term),
) -> Result<(), ConsensusError> {
    check_order(group, term, entries)?;
    let (applied, applied_term) = at_least_the_snapshot(applied);
    let last = entries.last().map_or(base, |entry| entry.index);
    if applied > last {
        return Err(ConsensusError::AppliedAboveLog { group, applied, last });
    }
    match entries.first() {
        Some(first) if first.index.0 > applied.0 + 1 => {
            return Err(ConsensusError::Hole { group, after: applied, next: first.index });
        }
        None if applied < last => {
            return Err(ConsensusError::Hole { group, after: applied, next: LogIndex(last.0 + 1) });
        }
        _ => {}
    }
    let at_applied = entries.iter().find(|entry| entry.index == applied);
    if let Some(log_term) = at_applied.map(|entry| entry.term).filter(|term| *term != applied_term) {
        return Err(ConsensusError::AppliedTermDiffers { group, applied, applied_term, log_term });
    }
    let mut above = entries.iter().filter(|entry| entry.index > applied);
    if let Some(next) = above.clone().next().filter(|next| next.term < applied_term) {
        return Err(ConsensusError::TermOrder { group, index: next.index, term: next.term });
    }
    let is_unknown =
        |entry: &&Entry| entry.kind == EntryKind::Configuration && record::decode_members(entry.data.clone()).is_err();
    match above.find(is_unknown) {
        Some(change) => Err(ConsensusError::ConfigurationChange { group, index: change.index }),
        None => Ok(()),
    }
}

/// Entries follow each other without a hole, and terms never fall nor exceed the group's.
pub(crate) fn check_order(group: GroupId, term: Term, entries: &[Entry]) -> Result<(), ConsensusError> {
    for pair in entries.windows(2) {
        let [before, next] = pair else { continue };
        if next.index.0 != before.index.0 + 1 {
            return Err(ConsensusError::Hole { group, after: before.index, next: next.index });
        }
        if next.term < before.term {
            return Err(ConsensusError::TermOrder { group, index: next.index, term: next.term });
        }
    }
    match entries.last() {
        Some(last) if last.term > term => Err(ConsensusError::TermOrder { group, index: last.index, term: last.term }),
        _ => Ok(()),
    }
}

fn initial(state: HardState, configuration: &Configuration) -> RaftState {
    let HardState { term, vote, commit } = state;
    let state = eraftpb::HardState { term: term.0, vote: vote.0, commit: commit.0, ..Default::default() };
    RaftState::new(state, configuration.to_library())
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    /// The range, or as much of it as has this size, by reference; at least one entry.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        // Only what is for followers may be asked for once more, says the library.
        if context.can_async() && low <= self.external_until {
            return Err(StorageError::Compacted.into());
        }
        let from = low.checked_sub(self.compacted.0 + 1).ok_or(StorageError::Compacted)? as usize;
        let until = high.checked_sub(self.compacted.0 + 1).ok_or(StorageError::Compacted)? as usize;
        if from > until || until > self.entries.len() {
            return Err(StorageError::Unavailable.into());
        }
        let (mut bytes, max) = (0, max_size.into().unwrap_or(u64::MAX));
        let fits = |entry: &&eraftpb::Entry| {
            let is_first = bytes == 0;
            bytes += weight(entry) as u64;
            is_first || bytes <= max
        };
        // Counted first: of an unknown number the first takes memory for four, and mostly there is one.
        let count = self.entries.range(from..until).take_while(fits).count();
        Ok(self.entries.range(from..from + count).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.compacted.0 {
            return Ok(self.compacted.1);
        }
        let at = index.checked_sub(self.compacted.0 + 1).ok_or(StorageError::Compacted)?;
        let entry = usize::try_from(at).ok().and_then(|at| self.entries.get(at));
        entry.map(|entry| entry.term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0)
    }

    /// For a follower that is too far behind: what was offered for it, if the log goes on from there.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        match self.offered.as_deref() {
            Some((replica, snapshot)) if *replica == to && snapshot.get_metadata().index >= self.sends_after().0 => {
                Ok(snapshot.clone())
            }
            _ => {
                self.lagging.set(to);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}

#[cfg(test)]
mod tests;
