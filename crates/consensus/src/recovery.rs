//! Folds the records of both journals into the surviving groups.
//!
//! Each journal is ordered, but the two have no common order. Conflicts are resolved by the term in which an entry was
//! written ([`Written`]): within one term a group's log only grows.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use lockgate_storage::journal::{Draft, JournalKind, RecordKind, RecoveredRecord, Sequence};
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

use crate::live::LiveRecords;
use crate::log::{self, check_order};
use crate::record::{
    self, Acceptance, BUFFERED_MARK, HardState, Installed, LOST_MARK, MOVED_MARK, Malformed, SNAPSHOT_TERM, Truncation,
    Written,
};
use crate::{Base, Configuration, ConsensusError, Entry, EntryKind};

/// A group recovered from the journals, for [`crate::Host::open`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredGroup {
    /// The group.
    pub group: GroupId,
    /// This replica's id.
    pub replica: ReplicaId,
    /// The engine's tag from the bootstrap.
    pub tag: Bytes,
    /// The term, never below one in which a record of the group was written.
    pub term: Term,
    /// The vote in that term; 0 if none.
    pub vote: ReplicaId,
    /// The known commit index, at most the last index. A sole voter commits its whole log when it leads.
    pub commit: LogIndex,
    /// The log, in index order without a hole. It starts at 2 or, if older journal files were freed, at most right
    /// after the base.
    pub entries: Vec<Entry>,
    /// The members.
    pub configuration: Configuration,
    /// The position that the engine's files cover. The journals may have freed the log up to it.
    pub base: Base,
    /// Earlier entries were dropped because the engine [has them](Recovery::keep_from).
    pub kept_from: LogIndex,
    /// The term in which an operator accepted the remaining log; 0 if the journals have no such record.
    pub accepted_in: Term,
    pub(crate) live: LiveRecords,
}

impl RecoveredGroup {
    /// The last entry of the log; the virtual snapshot's index when there is none.
    pub fn last_index(&self) -> LogIndex {
        self.entries.last().map_or(self.base.index, |entry| entry.index.max(self.base.index))
    }

    /// Checks that the log continues from a state applied up to `applied`, an entry of `applied_term`.
    pub fn check(&self, applied: LogIndex, applied_term: Term) -> Result<(), ConsensusError> {
        log::check(self.group, self.term, (self.base.index, &self.entries), (applied, applied_term))
    }

    /// Raises the commit index to an entry that the engine has applied, unless the log has another term at that index.
    pub fn was_applied(&mut self, index: LogIndex, term: Term) {
        if (self.commit..=self.last_index()).contains(&index) && self.term_of(index) == term {
            self.commit = index;
        }
    }

    /// Gives an external entry back the context and data that it was proposed with.
    pub fn restore_external(&mut self, index: LogIndex, context: Bytes, data: Bytes) {
        let at = self.entries.binary_search_by_key(&index, |entry| entry.index).ok();
        if let Some(entry) = at.map(|at| &mut self.entries[at]).filter(|entry| entry.kind == EntryKind::External) {
            *entry = Entry { kind: EntryKind::Normal, context, data, ..*entry };
            self.live.replace_kept(entry);
        }
    }

    /// The shortest record sequence that recovers to this group, for writing a new journal.
    pub fn into_drafts(self) -> impl Iterator<Item = Draft> {
        let end = self.last_index();
        let Self { group, replica, term, vote, commit, entries, base, accepted_in, live, .. } = self;
        let draft = move |kind, body| Draft { group, replica, kind, body };
        let marks = [live.buffered_mark, live.base_mark, live.configuration_mark, live.lost_mark];
        let are_marked = marks.map(|mark| mark > Sequence(0));
        let are_present = [true, true].into_iter().chain(are_marked);
        let heads = live.heads(HardState { term, vote, commit }).into_iter().zip(are_present);
        let heads = heads.filter_map(move |((kind, body), is_present)| is_present.then(|| draft(kind, body)));
        let mut entry_heads = BytesMut::new();
        // Voided entries are gone, so each entry can count as written in its own term. The current term would be wrong:
        // its leader may still replace them.
        let entries = entries.into_iter().map(move |entry| {
            let (kind, written_in) = (record::record_kind(&entry), entry.term);
            draft(kind, record::encode_entry(&mut entry_heads, entry, written_in))
        });
        // Keep the acceptance, since the data loss may not have been reported yet.
        let cut = Truncation { from: LogIndex(end.0 + 1), term: accepted_in };
        let accepted = (accepted_in > Term(0)).then(|| record::encode_acceptance(Acceptance { base, cut }));
        heads.chain(entries).chain(accepted.map(|body| draft(RecordKind::Accepted, body)))
    }

    /// Changes the tag, for the [drafts](Self::into_drafts).
    pub fn set_tag(&mut self, tag: Bytes) {
        self.live.tag = tag.clone();
        self.tag = tag;
    }

    /// Sets the position that the engine's files durably cover, for [drafts](Self::into_drafts) without earlier
    /// entries.
    pub fn set_base(&mut self, base: Base) {
        self.base = base;
        self.live.set_base(base, self.live.base_mark.max(Sequence(1)));
    }

    /// Accepts the remaining log: the engine's files cover it up to `base`, and it ends at `end`. Returns the record
    /// for the synced journal that makes this permanent. A single record keeps it atomic; the entries are not
    /// rewritten.
    pub fn accept(&mut self, base: Base, end: LogIndex) -> Draft {
        // A new term voids all entries beyond the end, as they were written in earlier terms.
        let term = Term(self.term.max(base.term).0 + 1);
        (self.term, self.vote, self.accepted_in) = (term, self.replica, term);
        self.base = base;
        let entries = std::mem::take(&mut self.entries).into_iter();
        self.entries = joined(entries.take_while(|entry| entry.index <= end), base);
        self.commit = self.commit.min(self.last_index());
        let cut = Truncation { from: LogIndex(end.0 + 1), term };
        let (group, replica) = (self.group, self.replica);
        let body = record::encode_acceptance(Acceptance { base, cut });
        Draft { group, replica, kind: RecordKind::Accepted, body }
    }

    /// Adopts the newest configuration that is known to be committed, since a crash may have lost its own record. That
    /// includes all applied changes, and all but the last change in the log, as a leader starts one only after the
    /// previous has committed. With an older configuration, this replica could be elected by former members.
    pub(crate) fn configure_up_to(&mut self, applied: LogIndex) {
        let changes = self.entries.iter().rev().filter(|entry| entry.kind == EntryKind::Configuration);
        let newest = changes.enumerate().find(|(later, entry)| *later > 0 || entry.index <= applied);
        let newest = newest.map(|(_, entry)| entry);
        let Some(newest) = newest.filter(|entry| entry.index > self.live.configured_at) else { return };
        if let Ok(configuration) = record::decode_members(newest.data.clone()) {
            (self.live.configured_at, self.live.configuration_mark) = (newest.index, Sequence(0));
            self.live.configuration = configuration.clone();
            self.configuration = configuration;
        }
    }

    /// The record that clears the group's suspicion in the buffered journal. Write it once the synced journal's is
    /// durable.
    pub fn accept_buffered(&self) -> Draft {
        Draft { group: self.group, replica: self.replica, kind: RecordKind::Accepted, body: Vec::new() }
    }

    /// Whether the buffered journal may have entries of the group.
    pub fn is_marked(&self) -> bool {
        self.live.buffered_mark > Sequence(0)
    }

    /// The term of an entry; the virtual snapshot's if the log no longer has it.
    pub fn term_of(&self, index: LogIndex) -> Term {
        if index == self.base.index {
            return self.base.term;
        }
        let at = self.entries.binary_search_by_key(&index, |entry| entry.index);
        at.map_or(SNAPSHOT_TERM, |at| self.entries[at].term)
    }
}

/// A replica whose log is unknown: a damaged journal may have lost its records, or it is marked as having lost data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SuspectGroup {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its remaining state, if the bootstrap record survived. The entries may have holes.
    pub left: Option<RecoveredGroup>,
}

/// Folds the records of both journals, in any interleaving of the two. If replicas have moved between shards, the synced
/// journal must come first.
#[derive(Default)]
pub struct Recovery {
    replicas: BTreeMap<(GroupId, ReplicaId), Replica>,
}

/// One replica's state so far.
#[derive(Default)]
struct Replica {
    bootstrap: Option<(Configuration, Bytes)>,
    /// The newest applied configuration after the bootstrap's.
    configuration: Option<(LogIndex, Configuration)>,
    hard_state: HardState,
    /// Entries before it are not kept.
    keep_from: LogIndex,
    /// The latest term in which a dropped entry was written. It voids older writes at higher indices as if the entry
    /// were kept.
    forgotten: Term,
    /// The configuration changes among the dropped entries, with the term in which each was written.
    changes: BTreeMap<LogIndex, (Term, Configuration)>,
    /// By index; the term of writing never falls from one to the next.
    entries: BTreeMap<LogIndex, (JournalKind, Written)>,
    truncations: Vec<Truncation>,
    /// The term of the latest acceptance by an operator.
    accepted_in: Term,
    live: LiveRecords,
    /// Whether the synced journal, which holds the bootstrap, has any record of this replica.
    in_synced: bool,
    /// See [`Recovery::discard_data`].
    discards_data: bool,
    removed: bool,
    /// Its last record in the synced journal says that another shard has it.
    is_elsewhere: bool,
}

impl Recovery {
    /// An empty recovery.
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes the next record of a journal. The records of one journal must come in their order.
    pub fn fold(&mut self, journal: JournalKind, record: RecoveredRecord) -> Result<(), ConsensusError> {
        let RecoveredRecord { sequence, group, replica, kind, body, .. } = record;
        let state = self.replicas.entry((group, replica)).or_default();
        // After a restart with an older catalog, the engine may recreate a replica that was removed permanently.
        if state.removed {
            return Ok(());
        }
        if kind == RecordKind::CheckpointMark && body == MOVED_MARK {
            *state = Replica {
                is_elsewhere: true,
                keep_from: state.keep_from,
                discards_data: state.discards_data,
                ..Replica::default()
            };
            return Ok(());
        }
        state.is_elsewhere &= journal == JournalKind::Buffered;
        if state.is_elsewhere {
            return Ok(());
        }
        let bad = |what: Malformed| ConsensusError::BadRecord { group, journal, sequence, kind, what };
        // The buffered-journal marker may precede the bootstrap.
        if kind == RecordKind::CheckpointMark && body == BUFFERED_MARK {
            state.live.buffered_mark = sequence;
            return Ok(());
        }
        state.in_synced |= journal == JournalKind::Synced;
        match kind {
            RecordKind::Bootstrap => {
                state.bootstrap = Some(record::decode_bootstrap(body).map_err(bad)?);
                state.live.bootstrap = sequence;
            }
            RecordKind::Entry | RecordKind::ExternalEntry => {
                let mut written = record::decode_entry_of(kind, body).map_err(bad)?;
                if state.discards_data {
                    discard_data(&mut written.entry);
                }
                state.live.read(journal, written.entry.index, sequence);
                state.entry(group, journal, written)?;
            }
            RecordKind::HardState => {
                state.hard_state(group, record::decode_hard_state(body).map_err(bad)?)?;
                state.live.hard_state = sequence;
            }
            RecordKind::Configuration => {
                state.configuration(record::decode_configuration(body).map_err(bad)?, sequence);
            }
            RecordKind::Truncate => {
                state.truncate(record::decode_truncation(body).map_err(bad)?, sequence);
            }
            RecordKind::CheckpointMark if body == LOST_MARK => state.live.lost_mark = sequence,
            RecordKind::CheckpointMark => {
                let base = record::decode_base(body).map_err(bad)?;
                (state.live.base, state.live.base_mark) = (base, sequence);
            }
            RecordKind::Removed => {
                state.removed = true;
                // It had replaced all older replicas, whose own removal records may be damaged.
                let older = self.replicas.range_mut((group, ReplicaId(0))..(group, replica));
                older.for_each(|(_, older)| older.removed = true);
            }
            // This record only clears the suspicion in its own journal; the synced journal's defines the log.
            RecordKind::Accepted if journal == JournalKind::Buffered => {}
            RecordKind::Accepted => {
                let Acceptance { base, cut } = record::decode_acceptance(body).map_err(bad)?;
                state.truncate(cut, sequence);
                state.accepted_in = cut.term;
                // The discarded indices may be refilled with an old leader's entries, which are not committed.
                state.hard_state.commit = state.hard_state.commit.min(LogIndex(cut.from.0 - 1));
                let mark = if base == Base::default() { Sequence(0) } else { sequence };
                (state.live.base, state.live.base_mark) = (base, mark);
                // The loss is accepted.
                state.live.lost_mark = Sequence(0);
            }
            RecordKind::SnapshotMark => {
                let Installed { base, written_in, configuration } = record::decode_installed(body).map_err(bad)?;
                state.truncate(Truncation::whole(written_in), sequence);
                (state.live.base, state.live.base_mark) = (base, sequence);
                state.configuration((base.index, configuration), sequence);
            }
        }
        Ok(())
    }

    /// The engine's tag for the replica, once its bootstrap was folded.
    pub fn tag(&self, group: GroupId, replica: ReplicaId) -> Option<Bytes> {
        self.replicas.get(&(group, replica))?.bootstrap.as_ref().map(|(_, tag)| tag.clone())
    }

    /// The tags of all replicas that still have one.
    pub fn tags(&self) -> Vec<((GroupId, ReplicaId), Bytes)> {
        let present = self.replicas.iter().filter(|(_, state)| !state.removed);
        present.filter_map(|(ids, state)| Some((*ids, state.bootstrap.as_ref()?.1.clone()))).collect()
    }

    /// The term of each group's replica so far.
    pub fn terms(&self) -> BTreeMap<GroupId, Term> {
        let present = self.replicas.iter().filter(|(_, state)| !state.removed && !state.is_elsewhere);
        present.map(|((group, _), state)| (*group, state.hard_state.term.max(SNAPSHOT_TERM))).collect()
    }

    /// Drops a replica that another shard has. The host then has to [disown](crate::Host::disown_replica) it.
    pub fn forget(&mut self, ids: (GroupId, ReplicaId)) {
        self.replicas.remove(&ids);
    }

    /// Drops the entries before `index`, now and later, because the engine has them applied on disk. Committed entries
    /// are never voided, so the engine's copy equals the log's. An index below an earlier one is ignored.
    pub fn keep_from(&mut self, group: GroupId, replica: ReplicaId, index: LogIndex) {
        let state = self.replicas.entry((group, replica)).or_default();
        if index <= state.keep_from {
            return;
        }
        let kept = state.entries.split_off(&index);
        let dropped = std::mem::replace(&mut state.entries, kept);
        state.keep_from = index;
        state.forgotten = dropped.last_key_value().map_or(state.forgotten, |(_, (_, last))| last.written_in);
        dropped.into_values().for_each(|(_, written)| state.forget(written));
    }

    /// The replica's last entry so far, unless it was dropped.
    pub fn last_entry(&self, group: GroupId, replica: ReplicaId) -> Option<&Entry> {
        self.replicas.get(&(group, replica))?.entries.last_key_value().map(|(_, (_, written))| &written.entry)
    }

    /// Copies that entry, so that it does not keep the whole journal write in memory that it was read with.
    pub fn detach_last_entry(&mut self, group: GroupId, replica: ReplicaId) {
        let state = self.replicas.get_mut(&(group, replica));
        if let Some((_, Written { entry, .. })) = state.and_then(|state| state.entries.values_mut().next_back()) {
            (entry.context, entry.data) = (Bytes::copy_from_slice(&entry.context), Bytes::copy_from_slice(&entry.data));
        }
    }

    /// Frees the data of the replica's entries, now and later. Its records stay live, but the recovered group may only
    /// be [held](crate::Host::hold).
    pub fn discard_data(&mut self, group: GroupId, replica: ReplicaId) {
        if let Some(state) = self.replicas.get_mut(&(group, replica)) {
            state.discards_data = true;
            state.entries.values_mut().for_each(|(_, written)| discard_data(&mut written.entry));
        }
    }

    /// Removes and returns the suspect groups and the replicas that are marked as having lost data, in any state. The
    /// rest may be [finished](Self::finish).
    pub fn take_suspects(&mut self, is_suspect: &dyn Fn(GroupId) -> bool) -> Vec<SuspectGroup> {
        let suspects = self.replicas.extract_if(.., |(group, _), state| is_suspect(*group) || state.is_lost());
        suspects
            .filter(|(_, state)| !state.removed && !state.is_elsewhere)
            .map(|((group, replica), state)| SuspectGroup {
                group,
                replica,
                left: state.left(group, replica).ok().flatten(),
            })
            .collect()
    }

    /// The replicas whose removal is still recorded in the journals. Their ids are never reused.
    pub fn removed(&self) -> BTreeSet<(GroupId, ReplicaId)> {
        self.replicas.iter().filter(|(_, state)| state.removed).map(|(ids, _)| *ids).collect()
    }

    /// The surviving groups, by id.
    pub fn finish(self) -> Result<Vec<RecoveredGroup>, ConsensusError> {
        let mut groups: Vec<RecoveredGroup> = Vec::new();
        for ((group, replica), state) in self.replicas {
            let Some(recovered) = state.finish(group, replica)? else { continue };
            if let Some(first) = groups.last().filter(|last| last.group == group).map(|last| last.replica) {
                return Err(ConsensusError::TwoReplicas { group, first, second: replica });
            }
            groups.push(recovered);
        }
        Ok(groups)
    }
}

impl Replica {
    /// Whether it is marked as having lost data, and has not been removed since.
    fn is_lost(&self) -> bool {
        self.live.lost_mark > Sequence(0) && !self.removed
    }

    /// Keeps the entry unless a write of a later term voids it, and drops the entries that it voids.
    fn entry(&mut self, group: GroupId, journal: JournalKind, new: Written) -> Result<(), ConsensusError> {
        let index = new.entry.index;
        if index < self.keep_from {
            self.forgotten = self.forgotten.max(new.written_in);
            self.drop_older(index, new.written_in);
            self.forget(new);
            return Ok(());
        }
        let before =
            self.entries.range(..=index).next_back().map_or(self.forgotten, |(_, (_, before))| before.written_in);
        let truncated = self.truncations.iter().any(|cut| cut.from <= index && cut.term > new.written_in);
        if truncated || before > new.written_in {
            return Ok(());
        }
        self.drop_older(index, new.written_in);
        match self.entries.entry(index) {
            Slot::Vacant(slot) => drop(slot.insert((journal, new))),
            // The same entry, carried forward within its journal. The later record determines where its data is.
            Slot::Occupied(mut slot) if slot.get().1.is_same(&new) => slot.get_mut().1 = new,
            Slot::Occupied(_) => {
                return Err(ConsensusError::Conflict { group, index, written_in: new.written_in });
            }
        }
        Ok(())
    }

    /// Drops an entry but keeps its configuration, whose own record may have been lost in a crash.
    fn forget(&mut self, Written { written_in, entry }: Written) {
        if entry.kind == EntryKind::Configuration
            && let Ok(configuration) = record::decode_members(entry.data)
        {
            self.changes.insert(entry.index, (written_in, configuration));
        }
    }

    fn truncate(&mut self, cut: Truncation, sequence: Sequence) {
        self.drop_older(cut.from, cut.term);
        self.truncations.push(cut);
        self.live.truncated(cut, sequence);
    }

    /// Drops the entries from `from` on that were written before `term`. They are contiguous, since the term of writing
    /// never decreases along the log.
    fn drop_older(&mut self, from: LogIndex, term: Term) {
        self.changes.retain(|index, (written_in, _)| *index < from || *written_in >= term);
        let older = |(index, (_, old)): (&LogIndex, &(JournalKind, Written))| (old.written_in < term).then_some(*index);
        while let Some(index) = self.entries.range(from..).next().and_then(older) {
            self.entries.remove(&index);
        }
    }

    fn hard_state(&mut self, group: GroupId, new: HardState) -> Result<(), ConsensusError> {
        let old = self.hard_state;
        if new.term < old.term {
            return Err(ConsensusError::TermFell { group, from: old.term, to: new.term });
        }
        self.hard_state = HardState { commit: new.commit.max(old.commit), ..new };
        Ok(())
    }

    fn configuration(&mut self, new: (LogIndex, Configuration), sequence: Sequence) {
        if self.configuration.as_ref().is_none_or(|old| old.0 <= new.0) {
            (self.live.configured_at, self.live.configuration_mark) = (new.0, sequence);
            self.configuration = Some(new);
        }
    }

    fn finish(self, group: GroupId, replica: ReplicaId) -> Result<Option<RecoveredGroup>, ConsensusError> {
        let left = self.left(group, replica)?;
        if let Some(RecoveredGroup { term, entries, .. }) = &left {
            check_order(group, *term, entries)?;
        }
        Ok(left)
    }

    /// The group, whether its entries have holes or not.
    fn left(mut self, group: GroupId, replica: ReplicaId) -> Result<Option<RecoveredGroup>, ConsensusError> {
        if self.removed {
            return Ok(None);
        }
        let known = self.configuration.as_ref().map_or(LogIndex(0), |(index, _)| *index);
        if let Some((index, (_, change))) = self.changes.pop_last().filter(|(index, _)| *index > known) {
            self.configuration((index, change), Sequence(0));
        }
        let Some((configuration, tag)) = self.bootstrap else {
            // The bootstrap is the group's first record in the synced journal. If that journal has none, no record was
            // ever confirmed: the crash came before the group existed.
            return if self.in_synced { Err(ConsensusError::NoBootstrap { group, replica }) } else { Ok(None) };
        };
        let configuration = self.configuration.map_or(configuration, |(_, newer)| newer);
        let HardState { mut term, mut vote, commit } = self.hard_state;
        term = term.max(SNAPSHOT_TERM);
        let written = self.entries.last_key_value().map_or(self.forgotten, |(_, (_, last))| last.written_in);
        let written = self.truncations.iter().map(|cut| cut.term).fold(written, Term::max);
        if written > term {
            // The buffered journal got further than the synced one, which was to hold this term and its vote. Neither
            // was confirmed, but the term is used up: a vote for itself rules out a second vote in it.
            (term, vote) = (written, replica);
        }
        term = term.max(self.live.base.term);
        let mut live = self.live;
        live.configuration = configuration.clone();
        live.tag = tag.clone();
        live.ballot = self.hard_state;
        let base = live.base;
        let kept_from = self.keep_from;
        let mut written = self.entries;
        // The engine received a committed snapshot, and the log has an old leader's entry at its base: all of that
        // leader's writes are void.
        if written.get(&base.index).is_some_and(|(_, at)| at.entry.term != base.term) {
            written.retain(|index, (_, at)| *index > base.index && at.written_in >= base.term);
        }
        let entries = joined(written.values().map(|(_, at)| at.entry.clone()), base);
        let last = entries.last().map_or(base.index, |last| last.index);
        // Checkpointed entries were committed, even if the record of that is lost. A sole voter commits its whole log
        // when it leads.
        let checkpointed = if configuration.is_only(replica) { LogIndex(0) } else { base.index };
        let commit = commit.max(checkpointed).min(last);
        live.applied(if configuration.is_only(replica) { last } else { commit });
        for (index, (journal, written)) in written {
            if index > base.index && !self.discards_data {
                live.keep(journal, written);
            }
        }
        live.end_at(last.max(LogIndex(kept_from.0.saturating_sub(1))));
        Ok(Some(RecoveredGroup {
            group,
            replica,
            tag,
            term,
            vote,
            commit,
            entries,
            configuration,
            base,
            kept_from,
            accepted_in: self.accepted_in,
            live,
        }))
    }
}

fn discard_data(entry: &mut Entry) {
    if entry.kind == EntryKind::Normal {
        (entry.context, entry.data) = Default::default();
    }
}

/// Joins ordered entries into a log over `base`. If the base covers a hole, the entries before the hole are leftovers
/// of partial reclamation and are dropped.
fn joined(entries: impl Iterator<Item = Entry>, base: Base) -> Vec<Entry> {
    let mut log: Vec<Entry> = Vec::new();
    for entry in entries {
        let follows = log.last().is_none_or(|before| before.index.0 + 1 == entry.index.0);
        if !follows && entry.index.0 <= base.index.0 + 1 {
            log.clear();
        }
        log.push(entry);
    }
    if log.last().is_some_and(|last| last.index < base.index) {
        log.clear();
    }
    log
}

#[cfg(test)]
mod tests;
