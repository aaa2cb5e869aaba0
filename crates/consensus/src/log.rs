//! The library's `Storage`: a group's unapplied entries, in memory.
//!
//! An entry stays here from the planning of its write until the engine has applied it. In a replicated group it stays
//! until all followers have it or a limit is reached. Of compacted entries, only the last term is kept. So entries are
//! never temporarily unavailable: a follower that needs compacted ones gets a snapshot.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};
use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::record::{self, HardState, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use crate::{Configuration, ConsensusError, Entry, EntryKind};

/// The most bytes of applied entries that a replica retains for lagging followers, unless its state is large.
pub const RETAINED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The same limit for all replicas of a host together: a node that is down for an hour lags in thousands of groups.
pub(crate) const HOST_RETAINED_BYTES_MAX: usize = 256 * 1024 * 1024;
/// The most bytes of them during a snapshot transfer, unless the state is larger.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The per-entry overhead charged in addition to context and data.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// A group's tail, with the state that the library starts from.
pub(crate) struct Log {
    /// The state that the library reads once, when the group opens.
    initial: RaftState,
    /// The index and term of the last compacted entry, or of the virtual snapshot.
    compacted: (u64, u64),
    /// All later entries, without a gap.
    entries: VecDeque<eraftpb::Entry>,
    applied: u64,
    /// The bytes of the retained applied entries.
    retained_bytes: usize,
    /// Entries up to here may hold references to the engine's files instead of data, and cannot be sent to followers.
    external_until: u64,
    /// Entries after this index are retained beyond the usual limit, for a snapshot transfer.
    retained_after: u64,
    kept_bytes_max: usize,
    /// The usual limit.
    lag_bytes_max: usize,
    /// A follower that needed compacted entries; 0 if none.
    lagging: Cell<u64>,
    /// The snapshot offered to such a follower.
    offered: Option<Box<(u64, eraftpb::Snapshot)>>,
}

impl Log {
    /// A log that holds nothing but the virtual snapshot.
    pub(crate) fn empty(configuration: &Configuration) -> Self {
        let state = HardState { term: SNAPSHOT_TERM, commit: SNAPSHOT_INDEX, ..HardState::default() };
        Self::new(initial(state, configuration), (SNAPSHOT_INDEX.0, SNAPSHOT_TERM.0), VecDeque::new())
    }

    /// A log that is applied up to `compacted`.
    fn new(initial: RaftState, compacted: (u64, u64), entries: VecDeque<eraftpb::Entry>) -> Self {
        Self {
            initial,
            compacted,
            entries,
            applied: compacted.0,
            retained_bytes: 0,
            external_until: 0,
            retained_after: u64::MAX,
            kept_bytes_max: KEPT_BYTES_MAX,
            lag_bytes_max: RETAINED_BYTES_MAX,
            lagging: Cell::new(0),
            offered: None,
        }
    }

    /// A recovered log, applied up to an index that it holds or directly follows. Without entries it ends at its base.
    /// [`check`] rejects logs that would make the library panic.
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
        // Retain some applied entries, since followers may lag a little.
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

    pub(crate) fn release_buffers(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// The last compacted index.
    pub(crate) fn compacted(&self) -> LogIndex {
        LogIndex(self.compacted.0)
    }

    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied)
    }

    /// The last entry that can no longer be sent to followers.
    pub(crate) fn sends_after(&self) -> LogIndex {
        self.compacted().max(LogIndex(self.external_until))
    }

    pub(crate) fn last(&self) -> LogIndex {
        LogIndex(self.compacted.0 + self.entries.len() as u64)
    }

    /// The entries that are here, from an index on.
    pub(crate) fn entries_from(&self, from: LogIndex) -> impl Iterator<Item = Entry> {
        let first = self.entries.partition_point(|entry| entry.index < from.0);
        self.entries.range(first..).map(Entry::from_library)
    }

    /// The entries with these indices, which must be here.
    pub(crate) fn copy(&self, indices: Range<u64>) -> Vec<Entry> {
        let first = self.compacted.0 + 1;
        indices.map(|index| Entry::from_library(&self.entries[(index - first) as usize])).collect()
    }

    /// Takes entries whose write was just planned, replacing any at or above their indices.
    pub(crate) fn append(&mut self, entries: &mut Vec<eraftpb::Entry>) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.applied, "an applied entry is never overwritten");
        let kept = first.index - (self.compacted.0 + 1);
        assert!(kept <= self.entries.len() as u64, "entry {} leaves a gap after {}", first.index, self.last());
        self.entries.truncate(kept as usize);
        entries.drain(..).for_each(|entry| self.entries.push_back(entry));
    }

    /// Drops the applied entries.
    pub(crate) fn compact(&mut self, applied: LogIndex) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= applied.0) {
            self.compacted = (entry.index, entry.term);
        }
        (self.applied, self.retained_bytes) = (self.applied.max(applied.0), 0);
    }

    /// Drops the applied entries that all replicas have, and the oldest other applied ones while over the limit.
    pub(crate) fn retain(&mut self, applied: LogIndex, everywhere: LogIndex) {
        let before = self.applied;
        self.applied = applied.0.max(before);
        let [from, until] = [before, self.applied].map(|index| (index - self.compacted.0) as usize);
        self.retained_bytes += self.entries.range(from..until).map(weight).sum::<usize>();
        while let Some(entry) = self.entries.pop_front_if(|entry| {
            let is_kept = entry.index > self.retained_after && self.retained_bytes <= self.kept_bytes_max;
            let is_needed = entry.index > everywhere.0 && (is_kept || self.retained_bytes <= self.lag_bytes_max);
            entry.index <= self.applied && !is_needed
        }) {
            self.retained_bytes -= weight(&entry);
            self.compacted = (entry.index, entry.term);
        }
    }

    /// The bytes of applied entries retained for followers.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Drops the oldest retained entries down to `bytes`, except those that a snapshot transfer needs.
    pub(crate) fn retain_at_most(&mut self, bytes: usize) {
        let may_go = self.applied.min(self.retained_after);
        while self.retained_bytes > bytes
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= may_go)
        {
            self.retained_bytes -= weight(&entry);
            self.compacted = (entry.index, entry.term);
        }
    }

    /// Retains the entries after `index`, in addition to those for other transfers. `None` ends all such retention.
    pub(crate) fn retain_after(&mut self, index: Option<LogIndex>) {
        self.retained_after = index.map_or(u64::MAX, |index| index.0.min(self.retained_after));
        if index.is_none() {
            self.kept_bytes_max = KEPT_BYTES_MAX;
        }
    }

    /// Raises the limit for [`Self::retain_after`] until that retention ends.
    pub(crate) fn keep_up_to(&mut self, bytes: usize) {
        self.kept_bytes_max = self.kept_bytes_max.max(bytes);
    }

    /// Sets the limit for lagging followers, within fixed bounds.
    pub(crate) fn tolerate_lag(&mut self, bytes: usize) {
        self.lag_bytes_max = bytes.clamp(RETAINED_BYTES_MAX, KEPT_BYTES_MAX);
    }

    /// Replaces the whole log with a snapshot.
    pub(crate) fn install(&mut self, index: u64, term: u64) {
        self.entries.clear();
        (self.compacted, self.applied, self.retained_bytes) = ((index, term), index, 0);
    }

    /// Takes the follower that needed compacted entries and had no usable snapshot on offer.
    #[inline]
    pub(crate) fn take_lagging(&mut self) -> Option<ReplicaId> {
        Some(ReplicaId(self.lagging.take())).filter(|replica| *replica != ReplicaId(0))
    }

    /// Offers a snapshot to a follower, replacing any earlier offer.
    pub(crate) fn offer(&mut self, to: ReplicaId, snapshot: eraftpb::Snapshot) {
        self.offered = Some(Box::new((to.0, snapshot)));
    }

    /// Withdraws an offer that the follower did not take, so that it gets a new transfer.
    pub(crate) fn withdraw(&mut self, to: ReplicaId) {
        self.offered.take_if(|offer| offer.0 == to.0);
    }
}

fn weight(entry: &eraftpb::Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.context.len() + entry.data.len()
}

/// The position in a recovered log after which applied entries are retained for followers: the start of the longest
/// applied suffix that fits the limit and has no external entry. That entry is in the log, so its term is known.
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

/// Checks that a log with this base continues from the applied state: no applied index above the last entry, no gap, no
/// decreasing term.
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

    /// Returns the range without copying, cut to `max_size` but with at least one entry.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        // The library allows an asynchronous fetch only for entries that it sends to followers.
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
        // Count first: collecting an iterator of unknown length allocates for four entries, and usually there is one.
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

    /// Returns the snapshot offered to this follower, if the log continues from it.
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
