//! The Raft groups of a shard and its journals: one write and one sync for everything that waits.

use lockgate_catalog::view::CATALOG;
use lockgate_consensus::{Event, Willingness};
use lockgate_storage::disk::DiskResult;
use lockgate_storage::journal::JournalKind;

use super::Shard;
use crate::controller::METADATA_GROUP;
use crate::core::{Core, FileOwner, journal_slot};
use crate::limits::{JOURNAL_SLOW_MS, JOURNAL_STALL_MS};
use crate::output::{About, EventKind, Lane, Level, Output};
use crate::partition::Partition;
use lockgate_wire::MonoTime;

pub(super) const JOURNALS: [JournalKind; 2] = [JournalKind::Synced, JournalKind::Buffered];

impl Shard {
    /// Others lead, where they can, what is led here while a journal stands still, and whatever needs a leader while this node stops.
    pub(super) fn say_who_shall_lead(&mut self) {
        self.give_writes_their_time();
        let writing_ms = self.core.writing_ms();
        let stands_still = writing_ms >= JOURNAL_STALL_MS;
        let willingness = if stands_still {
            Willingness::Leaves
        } else if self.stopping.is_some() || writing_ms >= JOURNAL_SLOW_MS {
            Willingness::LeadsLast
        } else {
            Willingness::Leads
        };
        let before = self.core.host.set_willingness(willingness);
        if self.peers.is_none() || stands_still == (before == Willingness::Leaves) {
            return;
        }
        let shard = self.core.shard;
        if stands_still {
            let message = format!(
                "the disk does not finish a write of the journal of shard {shard}: until it does, others lead what they can \
                 of what is led here"
            );
            self.core.log(Level::Warn, message);
        } else {
            self.core.log(Level::Info, format!("the long write of the journal of shard {shard} has ended"));
        }
    }

    /// Where the whole machine stood still, as one that is moved to another host, its disk is not to blame: what it was writing has all its time
    /// again. A node of a cluster has rounds more often than that.
    fn give_writes_their_time(&mut self) {
        let Core { now, last_round, writing, without_file, .. } = &mut self.core;
        let before = std::mem::replace(last_round, now.mono);
        if self.peers.is_some() && now.mono.ms_since(before) >= JOURNAL_SLOW_MS {
            writing.iter_mut().chain(without_file).flatten().for_each(|since| *since = now.mono);
        }
    }

    /// Moves all groups that have something to do, until none has.
    pub(super) fn advance_groups(&mut self) {
        loop {
            self.drain_groups();
            if self.events.is_empty() {
                if self.publishing.is_empty() {
                    return self.post();
                }
                self.propose_publishes();
                continue;
            }
            let mut events = std::mem::take(&mut self.events).into_iter().peekable();
            while let Some(event) = events.next() {
                if events.peek().is_none_or(|next| !covers(next, &event)) {
                    self.event(event);
                }
            }
        }
    }

    /// Has them write what is new, and say what has happened.
    fn drain_groups(&mut self) {
        let was_poisoned = self.core.host.is_poisoned();
        self.core.host.advance(&mut self.core.journals, &mut self.events);
        self.core.proposed_bytes = [0; 2];
        if self.core.host.is_poisoned() && !was_poisoned && !self.is_poisoned() {
            self.bug("a journal refused a record that was proposed to its size");
        }
    }

    /// Starts the journals' next writes before that is applied and answered which the last ones have confirmed: the device does not
    /// wait for it. Only what may be written ahead of the journal does, as its place is behind all that is applied.
    pub(super) fn write_before_applying(&mut self) {
        self.drain_groups();
        JOURNALS.into_iter().for_each(|kind| self.start_small_write(kind));
    }

    fn start_small_write(&mut self, kind: JournalKind) {
        let pending = self.core.journals.get(kind).pending_bytes() as u64;
        if (1..self.core.node.journal.external_min_bytes).contains(&pending) {
            self.start_write(kind);
        }
    }

    fn event(&mut self, event: Event) {
        self.count_election(&event);
        let group = event.group();
        if group == METADATA_GROUP {
            return self.metadata_event(event);
        }
        // A group whose topic was deleted may still have been at work.
        let Some(id) = self.groups.get(&group).copied() else { return };
        match event {
            Event::Serving { term, .. } => self.leads(id, term),
            Event::SteppedDown { term, .. } => self.leaders.stepped_down(id, term),
            _ => {}
        }
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        let core = &mut self.core;
        // With many partitions each record would have its own looked after, for nothing in nearly all cases.
        let is_of_batches = matches!(event, Event::Persisted { .. } | Event::Committed { .. });
        let may_wait = is_of_batches && self.stopping.is_none() && partition.awaits_flush();
        match event {
            Event::Persisted { index, .. } => partition.persisted(core, index),
            Event::Committed { entries, .. } => partition.committed(core, entries),
            Event::Serving { term, .. } => partition.serving(core, term),
            Event::SteppedDown { .. } => partition.stepped_down(core),
            // What was held back is proposed in this round.
            Event::Resumed { .. } => {}
            Event::SnapshotWanted { to, .. } => partition.snapshot_wanted(core, to),
            Event::Restored { base, .. } => partition.restored(core, base),
            Event::Damaged { damage, .. } => partition.fail_for_good(core, damage.to_string()),
        }
        // What is committed made room for them.
        if is_of_batches && partition.may_propose(core) {
            self.publishing.insert(id);
        }
        if !(may_wait && partition.leaves_to_flush(core)) {
            self.dirty.insert(id);
        }
    }

    fn metadata_event(&mut self, event: Event) {
        let Some(controller) = &mut self.controller else {
            return self.bug("the metadata's group is on shard 0 only");
        };
        match event {
            Event::Persisted { .. } => {}
            Event::Committed { entries, .. } => {
                if let (Some(peers), Some(last)) = (&mut self.peers, entries.last())
                    && peers.applied((last.index, last.term))
                {
                    controller.show_again();
                }
                if let Err(why) = controller.committed(&mut self.core, entries) {
                    controller.stepped_down(&mut self.core);
                    self.core.log(Level::Error, format!("the catalog cannot go on, topics cannot be changed: {why}"));
                }
            }
            // It has another one lead.
            Event::Serving { .. } if controller.is_stuck() => {}
            Event::Serving { term, .. } => {
                controller.serving(&mut self.core, term);
                self.leads(CATALOG, term);
            }
            Event::SteppedDown { term, .. } => {
                controller.stepped_down(&mut self.core);
                self.leaders.stepped_down(CATALOG, term);
            }
            Event::Resumed { .. } => {}
            Event::SnapshotWanted { to, .. } => controller.offer_snapshot(&mut self.core, to),
            Event::Restored { base, data, .. } => {
                if let Some(peers) = &mut self.peers {
                    peers.applied((base.index, base.term));
                }
                controller.restored(&mut self.core, base, &data);
            }
            Event::Damaged { damage, .. } => {
                controller.lose(&mut self.core);
                self.core.log(Level::Error, format!("this node's copy of the catalog cannot be relied on: {damage}"));
            }
        }
    }

    /// Starts the next write of each journal that has none in flight, and makes files ahead of need.
    pub(super) fn start_journal_writes(&mut self) {
        self.write_ahead();
        for kind in JOURNALS {
            // Asked also while one is in flight: that tells the journal the time, by which it makes files.
            self.start_write(kind);
            if self.wants_file(kind)
                && let Some(op) = self.core.journals.get_mut(kind).prepare()
            {
                self.core.file(Lane::Journal, FileOwner::Prepare(kind), op);
            }
            // A volume that cannot grow still takes what is written over. Then no write is in flight, and the next one waits for its file.
            let (waits, now) = (self.core.journals.get(kind).waits_for_file(), self.core.now.mono);
            let since = self.core.without_file[journal_slot(kind)].unwrap_or(now);
            self.core.without_file[journal_slot(kind)] = waits.then_some(since);
            if let Some(op) = self.core.journals.get_mut(kind).start_removal(self.core.now.mono) {
                self.core.file(Lane::Journal, FileOwner::Remove(kind), op);
            }
        }
        let waits = |id| self.partitions.get(id).is_some_and(Partition::waits_for_sync);
        if self.buffered_sync.deadline().is_some()
            && (self.core.host.waits_to_leave_buffered() || self.dirty.iter().any(waits))
        {
            self.buffered_sync.not_after(self.core.now.mono);
        }
        if self.buffered_sync.is_due(self.core.now.mono) {
            self.sync_buffered();
        }
    }

    fn start_write(&mut self, kind: JournalKind) {
        if let Some(write) = self.core.journals.get_mut(kind).start_write(self.core.now.mono) {
            self.core.writing[journal_slot(kind)] = Some(self.core.now.mono);
            self.core.out.push(Output::Journal(write));
        }
    }

    /// The buffered journal gets files only when a topic here uses it.
    fn wants_file(&self, kind: JournalKind) -> bool {
        kind == JournalKind::Synced
            || self.sync_interval_ms.is_some()
            || self.core.journals.buffered.pending_bytes() > 0
            || self.core.journals.buffered.is_full()
    }

    /// Syncs the buffered journal as far as it is written now, unless that is under way.
    pub(super) fn sync_buffered(&mut self) {
        let written = self.core.journals.buffered.written_sequence();
        if self.buffered_sync.begin(self.core.now.mono, written) {
            self.sync_next_file();
        }
    }

    /// A sync covers one file, and writes may have gone to several.
    fn sync_next_file(&mut self) {
        match self.core.journals.buffered.start_sync(self.core.now.mono) {
            Some(op) => drop(self.core.file(Lane::Journal, FileOwner::SyncBuffered, op)),
            None => self.buffered_sync.ended(None),
        }
    }

    /// A journal write ended.
    pub(super) fn journal_written(&mut self, kind: JournalKind, result: DiskResult<()>) {
        self.core.writing[journal_slot(kind)] = None;
        self.publishing.append(&mut self.until_written);
        if kind == JournalKind::Synced {
            self.ahead_done(&result);
        }
        match self.core.journals.get_mut(kind).finished(result, self.core.now.mono) {
            Ok(up_to) => {
                self.core.host.persisted(kind, up_to);
                if kind == JournalKind::Buffered {
                    self.buffered_sync.written(self.next_sync());
                }
                // Nothing has waited to be proposed, so the next write is complete.
                if self.publishing.is_empty() {
                    self.start_small_write(kind);
                }
            }
            Err(_) => self.poisoned(),
        }
    }

    /// A sync of the buffered journal ended.
    pub(super) fn buffered_synced(&mut self, result: DiskResult<bytes::Bytes>) {
        match self.core.journals.buffered.synced(result.map(drop), self.core.now.mono) {
            Ok(up_to) => {
                self.core.host.buffered_synced(up_to);
                if !self.buffered_sync.covers(up_to) {
                    return self.sync_next_file();
                }
                if let Some(began) = self.buffered_sync.began() {
                    self.core.metrics.buffered_syncs.record_us(self.core.now.mono.us_since(began));
                }
                // Also by a statement without records: a file that it lets go waits for it.
                let is_behind = self.core.journals.buffered.needs_sync();
                self.buffered_sync.ended(is_behind.then_some(self.sync_interval_ms.unwrap_or(0)));
            }
            Err(_) => self.poisoned(),
        }
    }

    pub(super) fn prepared(&mut self, kind: JournalKind, result: DiskResult<bytes::Bytes>) {
        let was_full = self.core.journals.get(kind).is_full();
        if let Err(error) = &result
            && !was_full
        {
            let about = About::disk(error);
            let about = if error.is_full() { about.with_event(EventKind::DiskFull) } else { about };
            self.core.tell(Level::Error, about, format!("the journal's next file cannot be made: {error}"));
        }
        self.core.journals.get_mut(kind).prepared(result.map(drop));
        if was_full && !self.core.journals.get(kind).is_full() {
            let about = About::event(EventKind::DiskHasRoom);
            self.core.tell(Level::Info, about, "the disk has room for the journal's next file again");
        }
        if self.core.journals.get(kind).poison().is_some() {
            self.poisoned();
        }
    }

    /// A journal's oldest file is gone, or is not.
    pub(super) fn removed(&mut self, kind: JournalKind, result: DiskResult<bytes::Bytes>) {
        if let Err(error) = &result {
            let message = format!("a journal file that nobody needs cannot be removed: {error}");
            self.core.tell(Level::Error, About::disk(error), message);
        }
        self.core.journals.get_mut(kind).removed(result.map(drop));
        if self.core.journals.get(kind).poison().is_some() {
            self.poisoned();
        }
    }

    /// When a write of the buffered journal that is done now has to be synced: the shortest interval that a topic of this
    /// shard asks for; at once when the last such topic just changed.
    pub(super) fn next_sync(&self) -> MonoTime {
        self.core.now.mono.plus_ms(self.sync_interval_ms.unwrap_or(0))
    }

    /// A journal failed: nothing more is appended or answered here, what was read before is still read.
    fn poisoned(&mut self) {
        let journals = &self.core.journals;
        let Some(poison) = journals.synced.poison().or(journals.buffered.poison()).cloned() else { return };
        self.core.tell(
            Level::Error,
            About::event(EventKind::JournalFailed),
            format!(
                "the journal of shard {} failed: {poison}. Its partitions take no writes until the broker is restarted",
                self.core.shard
            ),
        );
        self.core.host.poison();
    }

    /// Whether the buffered journal is on the device as far as it was written.
    pub(super) fn buffered_is_synced(&self) -> bool {
        let journal = &self.core.journals.buffered;
        journal.synced_sequence() >= journal.written_sequence() || journal.poison().is_some()
    }
}

/// Whether an event leaves nothing to tell of the one before it: what is committed is answered at every level. Where nobody
/// else has a replica, all that is persisted is.
fn covers(event: &Event, before: &Event) -> bool {
    match (before, event) {
        (Event::Persisted { group, index, .. }, Event::Committed { group: of, entries }) => {
            of == group && entries.last().is_some_and(|last| last.index >= *index)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lockgate_consensus::{Entry, EntryKind};
    use lockgate_wire::{GroupId, LogIndex, Term};

    use super::*;

    #[test]
    fn what_is_persisted_is_told_unless_the_same_group_commits_all_of_it_next() {
        let persisted =
            |group, index| Event::Persisted { group: GroupId(group), term: Term(2), index: LogIndex(index) };
        let committed = |group, index| {
            let (context, data) = (Bytes::new(), Bytes::from_static(b"a"));
            let entry = Entry { index: LogIndex(index), term: Term(2), kind: EntryKind::Normal, context, data };
            Event::Committed { group: GroupId(group), entries: vec![entry] }
        };
        assert!(covers(&committed(7, 5), &persisted(7, 5)));
        assert!(!covers(&committed(7, 4), &persisted(7, 5)), "a majority lacks the last entry");
        assert!(!covers(&committed(8, 5), &persisted(7, 5)), "another group's");
        assert!(!covers(&committed(7, 6), &committed(7, 5)), "all that is committed is applied");
    }
}
