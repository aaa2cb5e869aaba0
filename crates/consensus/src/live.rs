//! A group's live journal records, which determine when old journal files can be reclaimed.
//!
//! Three kinds of records stay live although newer ones follow: the *head* (bootstrap, term and vote, truncations, the
//! buffered-journal marker), the *base* mark, and the entries above the base. The base is the log position that the
//! engine's files durably cover; the engine advances it. The head, a short tail of entries, and all uncommitted entries
//! can be *carried forward*: appended again with the same meaning.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, Offset, ReplicaId, Term};

use crate::host::Append;
use crate::record::{
    self, BUFFERED_MARK, HardState, Installed, LOST_MARK, SNAPSHOT_INDEX, SNAPSHOT_TERM, Truncation, Written,
};
use crate::{Configuration, Entry, EntryKind};

/// The most bytes of a group's applied entries that stay in memory to be carried forward. A group with more above its
/// base must be checkpointed before its journal files are reclaimed. Unapplied entries cannot be checkpointed, and are
/// in memory anyway.
pub(crate) const CARRY_BYTES_MAX: usize = 4 * 1024;
/// Recovery does not see file boundaries, so it treats this many records as one file.
const READ_RUN_RECORDS: u64 = 64;
/// The per-entry overhead charged in addition to context and data.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The log position that the engine's files durably cover. Recovery needs no earlier entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Base {
    /// The last covered entry.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// The offset of the next record.
    pub next_offset: Offset,
}

impl Default for Base {
    fn default() -> Self {
        Self { index: SNAPSHOT_INDEX, term: SNAPSHOT_TERM, next_offset: Offset(0) }
    }
}

/// The first of a run of entries that begin in one journal file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) from: LogIndex,
    pub(crate) sequence: Sequence,
    /// The journal's current file when the entry was appended.
    pub(crate) file: u64,
}

/// The entries of one journal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Runs {
    runs: VecDeque<Run>,
    last: LogIndex,
}

impl Runs {
    /// Records an entry read by recovery. An entry that repeats or replaces an earlier one is treated as live for as
    /// long as that one. If the earlier record was reclaimed, a carried entry may follow entries with higher indices.
    fn read(&mut self, index: LogIndex, sequence: Sequence) {
        if index > self.last {
            self.append(index, sequence, sequence.0 / READ_RUN_RECORDS);
        } else if let Some(first) = self.runs.front_mut() {
            first.from = first.from.min(index);
        }
    }

    /// Records an appended entry, which supersedes all entries from `index` on.
    fn append(&mut self, index: LogIndex, sequence: Sequence, file: u64) {
        while self.runs.pop_back_if(|run| run.from >= index).is_some() {}
        if self.runs.back().is_none_or(|newest| newest.file != file) {
            self.runs.push_back(Run { from: index, sequence, file });
        }
        self.last = index;
    }

    /// Releases the entries up to `base`.
    pub(crate) fn drop_up_to(&mut self, base: LogIndex) {
        if self.last <= base {
            self.runs.clear();
        }
        while self.runs.get(1).is_some_and(|next| next.from.0 <= base.0 + 1) {
            self.runs.pop_front();
        }
    }

    fn floor(&self) -> Option<Sequence> {
        self.runs.front().map(|run| run.sequence)
    }
}

/// A replica's live records. Sequence 0 means "none".
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LiveRecords {
    pub(crate) configuration: Configuration,
    pub(crate) tag: Bytes,
    /// Term, vote and commit as they were last written.
    pub(crate) ballot: HardState,
    pub(crate) bootstrap: Sequence,
    pub(crate) hard_state: Sequence,
    pub(crate) truncations: Vec<(Truncation, Sequence)>,
    pub(crate) buffered_mark: Sequence,
    pub(crate) base_mark: Sequence,
    /// The index of the configuration's entry; 0 for the bootstrap configuration.
    pub(crate) configured_at: LogIndex,
    pub(crate) configuration_mark: Sequence,
    /// The marker that the replica lost data and must not participate after a restart.
    pub(crate) lost_mark: Sequence,
    pub(crate) base: Base,
    pub(crate) synced: Runs,
    pub(crate) buffered: Runs,
    /// The log's tail, which can be carried forward: all unapplied entries, and applied ones up to [`CARRY_BYTES_MAX`].
    kept: VecDeque<(JournalKind, Written)>,
    kept_bytes: usize,
    applied: LogIndex,
    /// While the replica prepares to change its host, the tail may have this many bytes more.
    pub(crate) moving_bytes_max: usize,
}

impl LiveRecords {
    /// The state of a replica without any record.
    pub(crate) fn new(configuration: Configuration, tag: Bytes) -> Self {
        Self { configuration, tag, ..Self::default() }
    }

    pub(crate) fn release_buffers(&mut self) {
        self.kept.shrink_to_fit();
        self.synced.runs.shrink_to_fit();
        self.buffered.runs.shrink_to_fit();
    }

    fn runs(&mut self, journal: JournalKind) -> &mut Runs {
        match journal {
            JournalKind::Synced => &mut self.synced,
            JournalKind::Buffered => &mut self.buffered,
        }
    }

    /// Recovery read an entry.
    pub(crate) fn read(&mut self, journal: JournalKind, index: LogIndex, sequence: Sequence) {
        self.runs(journal).read(index, sequence);
    }

    /// An entry was appended to a journal.
    #[inline]
    pub(crate) fn appended(&mut self, journal: JournalKind, (sequence, file): (Sequence, u64), written: Written) {
        let index = written.entry.index;
        self.runs(journal).append(index, sequence, file);
        while let Some((_, void)) = self.kept.pop_back_if(|(_, kept)| kept.entry.index >= index) {
            self.kept_bytes -= weight(&void.entry);
        }
        self.keep(journal, written);
    }

    /// Records a truncation, and releases the earlier ones that it covers.
    pub(crate) fn truncated(&mut self, cut: Truncation, sequence: Sequence) {
        self.truncations.retain(|(old, _)| old.from < cut.from || old.term > cut.term);
        self.truncations.push((cut, sequence));
    }

    /// Ends the recovered log at `last`. Entries read beyond it are void and must not pin the journal.
    pub(crate) fn end_at(&mut self, last: LogIndex) {
        for runs in [&mut self.synced, &mut self.buffered] {
            runs.last = runs.last.min(last);
        }
        self.set_base(self.base, self.base_mark);
    }

    /// Keeps the entry to be carried forward.
    #[inline]
    pub(crate) fn keep(&mut self, journal: JournalKind, written: Written) {
        self.kept_bytes += weight(&written.entry);
        self.kept.push_back((journal, written));
        self.trim_kept();
    }

    /// Replaces the kept entry at the same index, if there is one.
    pub(crate) fn replace_kept(&mut self, entry: &Entry) {
        if let Ok(at) = self.kept.binary_search_by_key(&entry.index, |(_, kept)| kept.entry.index) {
            let old = std::mem::replace(&mut self.kept[at].1.entry, entry.clone());
            self.kept_bytes = self.kept_bytes - weight(&old) + weight(entry);
        }
    }

    /// Appends the kept entries of the synced journal in a range again. Their earlier records stay live.
    pub(crate) fn rewrite(
        &self,
        (group, replica): (GroupId, ReplicaId),
        range: RangeInclusive<LogIndex>,
        journals: &mut impl Append,
    ) -> Result<(), AppendRefused> {
        let mut heads = BytesMut::new();
        let kept =
            self.kept.iter().filter(|(kind, kept)| *kind == JournalKind::Synced && range.contains(&kept.entry.index));
        for (_, Written { written_in, entry }) in kept {
            let body = record::encode_entry(&mut heads, entry.clone(), *written_in);
            journals.append(JournalKind::Synced, Draft { group, replica, kind: record::record_kind(entry), body })?;
        }
        Ok(())
    }

    /// Records that the engine has applied, or is about to apply, the entries up to `index`, so it can checkpoint them.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        self.applied = self.applied.max(index);
        self.trim_kept();
    }

    #[inline]
    fn trim_kept(&mut self) {
        let applied = self.applied;
        while self.kept_bytes > CARRY_BYTES_MAX + self.moving_bytes_max
            && let Some((_, oldest)) = self.kept.pop_front_if(|(_, kept)| kept.entry.index <= applied)
        {
            self.kept_bytes -= weight(&oldest.entry);
        }
    }

    /// Drops the kept entries, for example because their data went to the engine's files and they no longer match their
    /// records. No entry is carried until the base has passed them.
    pub(crate) fn clear_kept(&mut self) {
        self.kept.clear();
        self.kept_bytes = 0;
    }

    /// Advances the base, and releases the entries that it covers.
    pub(crate) fn set_base(&mut self, base: Base, mark: Sequence) {
        (self.base, self.base_mark) = (base, mark);
        self.synced.drop_up_to(base.index);
        self.buffered.drop_up_to(base.index);
        while let Some((_, below)) = self.kept.pop_front_if(|(_, kept)| kept.entry.index <= base.index) {
            self.kept_bytes -= weight(&below.entry);
        }
    }

    /// The lowest record of the head.
    pub(crate) fn head(&self) -> Option<Sequence> {
        let marks = [self.buffered_mark, self.base_mark, self.configuration_mark, self.lost_mark];
        let truncations = self.truncations.iter().map(|(_, sequence)| *sequence);
        let single = [self.bootstrap, self.hard_state].into_iter().chain(marks);
        single.chain(truncations).filter(|sequence| *sequence > Sequence(0)).min()
    }

    /// The oldest live record in a journal.
    pub(crate) fn floor(&self, journal: JournalKind) -> Option<Sequence> {
        let head = if journal == JournalKind::Synced { self.head() } else { None };
        head.into_iter().chain(self.entries_floor(journal)).min()
    }

    /// The oldest live entry in a journal.
    pub(crate) fn entries_floor(&self, journal: JournalKind) -> Option<Sequence> {
        match journal {
            JournalKind::Synced => self.synced.floor(),
            JournalKind::Buffered => self.buffered.floor(),
        }
    }

    /// Whether all entries above the base are kept.
    pub(crate) fn can_carry(&self) -> bool {
        let first = self.kept.front().map(|(_, kept)| kept.entry.index);
        first.is_some_and(|first| first.0 <= self.base.index.0 + 1)
    }

    /// The bytes of the kept entries if they exceed [`CARRY_BYTES_MAX`], which only uncommitted entries and a move
    /// between hosts can cause.
    pub(crate) fn uncommitted_tail_bytes(&self) -> Option<u64> {
        (self.kept_bytes > CARRY_BYTES_MAX).then_some(self.kept_bytes as u64)
    }

    /// The size of the entries above the base, if all of them are kept.
    pub(crate) fn complete_tail_bytes(&self, last: LogIndex) -> Option<u64> {
        let is_inline = self.kept.iter().all(|(_, kept)| kept.entry.kind != EntryKind::External);
        (is_inline && (last <= self.base.index || self.can_carry())).then_some(self.kept_bytes as u64)
    }

    /// Appends all live records to the synced journal of another host. Returns the last one.
    pub(crate) fn copy_to(
        &mut self,
        ids: (GroupId, ReplicaId),
        journals: &mut impl Append,
    ) -> Result<Sequence, AppendRefused> {
        self.append_head(ids, journals)?;
        self.kept.iter_mut().for_each(|(journal, _)| *journal = JournalKind::Synced);
        self.buffered = Runs::default();
        self.append_kept(ids, JournalKind::Synced, journals)?;
        self.moving_bytes_max = 0;
        self.trim_kept();
        // Only as the end of the copy.
        let body = record::encode_hard_state(self.ballot);
        let draft = Draft { group: ids.0, replica: ids.1, kind: RecordKind::HardState, body };
        self.hard_state = journals.append(JournalKind::Synced, draft)?;
        Ok(self.hard_state)
    }

    /// Records an installed snapshot, whose record voids the previous log.
    pub(crate) fn install(&mut self, installed: Installed, sequence: Sequence) {
        let Installed { base, written_in, configuration } = installed;
        self.truncations = vec![(Truncation::whole(written_in), sequence)];
        (self.configuration, self.configured_at, self.configuration_mark) = (configuration, base.index, sequence);
        for journal in [JournalKind::Synced, JournalKind::Buffered] {
            *self.runs(journal) = Runs::default();
        }
        self.clear_kept();
        self.set_base(base, sequence);
    }

    /// The head's records except for truncations: bootstrap, hard state, buffered-journal marker, base, configuration
    /// and loss marker.
    pub(crate) fn heads(&self, ballot: HardState) -> [(RecordKind, Vec<Bytes>); 6] {
        [
            (RecordKind::Bootstrap, record::encode_bootstrap(&self.configuration, self.tag.clone())),
            (RecordKind::HardState, record::encode_hard_state(ballot)),
            (RecordKind::CheckpointMark, vec![Bytes::from_static(BUFFERED_MARK)]),
            (RecordKind::CheckpointMark, record::encode_base(self.base)),
            (RecordKind::Configuration, record::encode_configuration(self.configured_at, &self.configuration)),
            (RecordKind::CheckpointMark, vec![Bytes::from_static(LOST_MARK)]),
        ]
    }

    /// Drops the truncations up to a reclaimable record of the synced journal. The entries that they void precede them
    /// there and are reclaimed with them. Otherwise every conflicting leader would leave a truncation forever. They
    /// stay if the group has used the buffered journal, which has no such order, and so does one that is the only
    /// record of its term.
    fn forget_truncations(&mut self, up_to: Sequence) {
        let recorded = if self.hard_state > Sequence(0) { self.ballot.term } else { Term(0) };
        if self.buffered_mark == Sequence(0) {
            self.truncations.retain(|(cut, sequence)| *sequence > up_to || cut.term > recorded);
        }
    }

    /// Appends this replica's live records up to `up_to` to the journal again. Returns the number of records.
    pub(crate) fn carry(
        &mut self,
        ids: (GroupId, ReplicaId),
        journal: JournalKind,
        up_to: Sequence,
        journals: &mut impl Append,
    ) -> Result<u64, AppendRefused> {
        let mut carried = 0;
        if journal == JournalKind::Synced && self.head().is_some_and(|head| head <= up_to) {
            self.forget_truncations(up_to);
            carried += self.append_head(ids, journals)?;
        }
        if self.entries_floor(journal).is_some_and(|floor| floor <= up_to) {
            carried += self.append_kept(ids, journal, journals)?;
        }
        Ok(carried)
    }

    fn append_head(
        &mut self,
        (group, replica): (GroupId, ReplicaId),
        journals: &mut impl Append,
    ) -> Result<u64, AppendRefused> {
        let draft = |kind, body| Draft { group, replica, kind, body };
        let journal = JournalKind::Synced;
        let mut carried = 0;
        let heads = self.heads(self.ballot);
        let places = [
            &mut self.bootstrap,
            &mut self.hard_state,
            &mut self.buffered_mark,
            &mut self.base_mark,
            &mut self.configuration_mark,
            &mut self.lost_mark,
        ];
        for (sequence, (kind, body)) in places.into_iter().zip(heads) {
            if *sequence > Sequence(0) {
                *sequence = journals.append(journal, draft(kind, body))?;
                carried += 1;
            }
        }
        for (truncation, sequence) in &mut self.truncations {
            let body = record::encode_truncation(*truncation);
            *sequence = journals.append(journal, draft(RecordKind::Truncate, body))?;
            carried += 1;
        }
        Ok(carried)
    }

    fn append_kept(
        &mut self,
        (group, replica): (GroupId, ReplicaId),
        journal: JournalKind,
        journals: &mut impl Append,
    ) -> Result<u64, AppendRefused> {
        let draft = |kind, body| Draft { group, replica, kind, body };
        let mut carried = 0;
        let mut runs = Runs::default();
        let mut heads = BytesMut::new();
        for (_, Written { written_in, entry }) in self.kept.iter().filter(|(kind, _)| *kind == journal) {
            let index = entry.index;
            let body = record::encode_entry(&mut heads, entry.clone(), *written_in);
            let sequence = journals.append(journal, draft(record::record_kind(entry), body))?;
            runs.append(index, sequence, journals.file(journal));
            carried += 1;
        }
        *self.runs(journal) = runs;
        Ok(carried)
    }
}

fn weight(entry: &Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.context.len() + entry.data.len()
}

#[cfg(test)]
mod tests;
