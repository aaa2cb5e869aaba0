//! Making room in the journals: from half of their bound on, the oldest file is made unnecessary and let go, one file after
//! another, early enough that publishes meet the bound only when something is wrong.
//!
//! What a partition needs of the file, it either writes down (its batches to synced segments, its state to a checkpoint,
//! a few partitions at a time), or it is little and is carried forward: appended to the journal once more. Carrying comes
//! last, so that nothing is carried for a file that somebody else holds.

use lockgate_consensus::{ENTRY_HEAD_BYTES, Laggard};
use lockgate_storage::journal::{JournalKind, Purpose, Sequence};
use lockgate_wire::replication::{Envelope, LogEntry, Message};
use lockgate_wire::{GroupId, MonoTime};

use super::Shard;
use super::groups::JOURNALS;
use crate::controller::METADATA_GROUP;
use crate::core::journal_slot;
use crate::limits::{
    BOUND_TOLD_EVERY_MS, CARRIED_AT_ONCE, LONG_ENDS_PART, ROOM_EVERY_MS, WRITTEN_DOWN_AT_ONCE, WRITTEN_DOWN_PART,
};
use crate::output::{About, EventKind, Level};
use crate::partition::Partition;

/// The records before `floor` are not needed, once everything that was appended when that was found is durable.
#[derive(Clone, Copy, Debug)]
struct Decision {
    floor: Sequence,
    synced: Sequence,
    buffered: Sequence,
}

/// What making room has under way.
#[derive(Default, Debug)]
pub(super) struct Room {
    next_look: MonoTime,
    /// When the log may say again that a journal is at its bound.
    next_word: MonoTime,
    /// The same of entries that do not fit a write.
    next_word_of_size: MonoTime,
    decisions: [Option<Decision>; 2],
}

impl Shard {
    /// Does the next steps towards a journal with fewer files, if it has too many.
    pub(super) fn make_room(&mut self) {
        let (now, next_look) = (self.core.now.mono, self.room.next_look);
        for kind in JOURNALS {
            self.release(kind);
        }
        self.tell_of_the_bound();
        if now < next_look || !self.wants_room() || self.core.host.is_poisoned() {
            return;
        }
        self.room.next_look = now.plus_ms(ROOM_EVERY_MS);
        // Files and decisions may wait for the buffered journal, however long its topics would let it wait.
        if !self.buffered_is_synced() {
            self.sync_buffered();
        }
        if self.core.host.has_unwritten_removals() {
            return;
        }
        for kind in JOURNALS {
            let journal = self.core.journals.get(kind);
            if journal.wants_room() && self.room.decisions[journal_slot(kind)].is_none() {
                self.empty_oldest(kind);
            }
        }
    }

    /// Who publishes is told by each refusal; who operates, by the log.
    fn tell_of_the_bound(&mut self) {
        let now = self.core.now.mono;
        if now < self.room.next_word {
            return;
        }
        let words = self.at_bound().next().map(|kind| self.bound_in_words(kind));
        if let Some(words) = words {
            self.room.next_word = now.plus_ms(BOUND_TOLD_EVERY_MS);
            self.core.tell(Level::Warn, About::event(EventKind::JournalAtBound), words);
        }
    }

    /// When the next step is due, while there is one.
    pub(super) fn room_deadline(&self) -> Option<MonoTime> {
        (!self.core.host.is_poisoned() && self.wants_room()).then_some(self.room.next_look)
    }

    pub(super) fn wants_room(&self) -> bool {
        !self.keeps_all() && JOURNALS.iter().any(|kind| self.core.journals.get(*kind).wants_room())
    }

    /// Whether something may be lost: for what that was, the journals are kept as they are.
    fn keeps_all(&self) -> bool {
        self.doubts.is_some() || self.core.host.suspects().next().is_some()
    }

    /// Whether the journals keep files for something that is lost. Only the catalog can say who takes its place, or that it is deleted: so
    /// its entries are taken whatever is left of the reserve.
    fn needs_catalog_for_room(&self) -> bool {
        let now = self.core.now.mono;
        let is_lost = |partition: &Partition| partition.has_lost_something() || partition.is_to_be_replaced(now, true);
        self.keeps_all() || (self.core.journals.synced.is_at_bound() && self.partitions.values().any(is_lost))
    }

    /// Lets files go whose time has come.
    fn release(&mut self, kind: JournalKind) {
        let slot = journal_slot(kind);
        let Some(decision) = self.room.decisions[slot] else { return };
        let journals = &mut self.core.journals;
        let is_durable = journals.synced.synced_sequence() >= decision.synced
            && (kind == JournalKind::Synced || journals.buffered.synced_sequence() >= decision.buffered);
        if is_durable {
            journals.get_mut(kind).release(decision.floor);
            self.room.decisions[slot] = None;
        }
    }

    /// Makes the oldest file unnecessary, or finds that it is.
    fn empty_oldest(&mut self, kind: JournalKind) {
        let Some(end) = self.core.journals.get(kind).oldest_ends() else { return };
        let behind = self.behind_base();
        if !behind.is_empty() {
            return self.write_down(kind, &behind);
        }
        let mut to_carry = Vec::new();
        let mut to_write_down = Vec::new();
        let mut has_long_ends = false;
        for (group, how) in self.core.host.laggards(kind, end) {
            has_long_ends |= how == Laggard::CarryLong;
            match how {
                Laggard::Carry | Laggard::CarryLong => to_carry.push(group),
                Laggard::WriteDown => to_write_down.push(group),
            }
        }
        if !to_write_down.is_empty() {
            return self.write_down(kind, &to_write_down);
        }
        if has_long_ends && !self.has_room_for_long_ends(kind) {
            return;
        }
        for group in to_carry.iter().take(CARRIED_AT_ONCE) {
            match self.core.host.carry(*group, kind, end, &mut self.core.journals) {
                Ok(records) => self.core.metrics.journal_carried += records,
                Err(_) => return, // The journal failed or ends: it says so itself.
            }
        }
        if to_carry.len() <= CARRIED_AT_ONCE {
            self.decide(kind);
        }
    }

    /// Whether what no majority has confirmed may be written once more. That makes room: at the bound nothing else holds the
    /// oldest file any more, and nobody knows when there will be a majority.
    fn has_room_for_long_ends(&self, kind: JournalKind) -> bool {
        let bytes = self.core.host.long_ends_bytes();
        let room = self.core.journals.get(kind).room_for(Purpose::Carrying);
        bytes <= self.core.node.journal.max_bytes / LONG_ENDS_PART && room.is_some_and(|room| bytes < room)
    }

    /// The groups whose files have less than their base says.
    fn behind_base(&self) -> Vec<GroupId> {
        let catalog = self.controller.as_ref().filter(|controller| controller.is_behind_base()).map(|_| METADATA_GROUP);
        let partitions = self.partitions.values().filter(|partition| partition.is_behind_base());
        catalog.into_iter().chain(partitions.map(|partition| partition.group)).collect()
    }

    /// Whether a leader's entries fit this node's journal: that one may write more at once. Taken, one that does not would be the
    /// end of the journal for all partitions here. So this replica lags, and counts for nothing that follows, until the leader no
    /// longer has that entry in memory and the log is copied, or until more fits here. The partition goes on while a majority takes it.
    pub(super) fn fits_journal(&mut self, envelope: &Envelope) -> bool {
        let Message::Append { entries, .. } = &envelope.message else { return true };
        let max = self.core.journals.synced.max_body_bytes();
        let bytes = entries.iter().map(body_bytes).max().unwrap_or(0);
        let (fits, now) = (bytes <= max, self.core.now.mono);
        if !fits && self.room.next_word_of_size <= now {
            self.room.next_word_of_size = now.plus_ms(BOUND_TOLD_EVERY_MS);
            let (shard, from) = (self.core.shard, envelope.from);
            let about = self.groups.get(&envelope.group).map_or_else(About::default, |id| About::default().of(*id));
            let message = format!(
                "shard {shard} lags behind a leader, replica {from}: an entry of {bytes} bytes does not fit a write of this node's \
                 journal, which takes {max}; give journal.max_write_bytes the same value on all nodes, and restart this one"
            );
            self.core.tell(Level::Warn, about, message);
        }
        fits
    }

    /// Leaves out of a leader's message the entries for which this node's journal has no room: without a bound they would take that in
    /// which the journal is made to need less. The leader sends them again. What is left says what is committed, and only that can be
    /// written down: a journal full of what came last would stay full if nothing was heard at its bound.
    ///
    /// Each entry is looked at by itself. A follower that has just got room is sent many at once: all of them could need more files than
    /// the journal may have, and then it would write nothing any more, nor what lets files go.
    pub(super) fn leave_out_what_has_no_room(&mut self, envelope: &mut Envelope) {
        let group = envelope.group;
        let Message::Append { after, entries, .. } = &mut envelope.message else { return };
        // A leader's first entry has nothing in it: who refused that would leave the partition without anybody who serves.
        let is_empty = |entry: &LogEntry| !entry.is_configuration && entry.context.is_empty() && entry.data.is_empty();
        if entries.iter().all(is_empty) || (group == METADATA_GROUP && self.needs_catalog_for_room()) {
            return;
        }
        let journal = &self.core.journals.synced;
        let purposes = [Purpose::Publish, Purpose::Change, Purpose::Deletion];
        let [for_batches, for_changes, for_deletions] = purposes.map(|purpose| journal.room_for(purpose).unwrap_or(0));
        let known = self.core.host.known_entries(group, after.index, entries);
        let mut kept = known;
        let proposed = &mut self.core.proposed_bytes[journal_slot(JournalKind::Synced)];
        for entry in entries.iter().skip(known) {
            // Only batches have more there than their kind.
            let has_batches = group != METADATA_GROUP && entry.context.len() > 1;
            let room = if has_batches { for_batches } else { for_changes };
            if room <= *proposed {
                break;
            }
            *proposed += body_bytes(entry) as u64;
            kept += 1;
        }
        // One that takes the place of others makes room, as a deletion does.
        let replaces = self.core.host.status(group).is_some_and(|status| status.last.0 > after.index.0 + known as u64);
        if kept == known && replaces && entries.get(kept).is_some_and(|next| for_deletions > body_bytes(next) as u64) {
            kept += 1;
        }
        kept += entries.iter().skip(kept).take_while(|entry| is_empty(entry)).count();
        entries.truncate(kept);
    }

    fn decide(&mut self, kind: JournalKind) {
        let journals = &self.core.journals;
        let next = journals.get(kind).next_sequence();
        let floor = self.core.host.floor(kind).unwrap_or(next);
        let last = |kind| Sequence(journals.get(kind).next_sequence().0 - 1);
        let decision = Decision { floor, synced: last(JournalKind::Synced), buffered: last(JournalKind::Buffered) };
        self.room.decisions[journal_slot(kind)] = Some(decision);
    }

    /// Has partitions written down, for whose sake this journal keeps files: those that are at it count.
    fn write_down(&mut self, kind: JournalKind, groups: &[GroupId]) {
        let (mut under_way, most) = (0, written_down_at_once(groups.len()));
        let is_at_bound = self.core.journals.get(kind).is_at_bound();
        for group in groups {
            if under_way == most {
                return;
            }
            if *group == METADATA_GROUP {
                if let Some(controller) = &mut self.controller {
                    controller.write_down();
                    under_way += 1;
                }
                continue;
            }
            let Some(id) = self.groups.get(group).copied() else { continue };
            let Some(partition) = self.partitions.get_mut(&id) else { continue };
            if partition.write_down(self.core.now.mono) {
                under_way += 1;
                self.dirty.insert(id);
            } else if is_at_bound {
                partition.give_up();
            }
        }
    }
}

/// How many partitions are written down at a time while so many have to be.
fn written_down_at_once(wanted: usize) -> usize {
    WRITTEN_DOWN_AT_ONCE.max(wanted / WRITTEN_DOWN_PART)
}

/// What an entry takes of a journal's record.
fn body_bytes(entry: &LogEntry) -> usize {
    ENTRY_HEAD_BYTES + entry.context.len() + entry.data.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_partitions_are_written_down_in_a_third_of_a_minute_if_the_disk_can() {
        let (mut wanted, mut looks) = (10_000_usize, 0);
        while wanted > 0 {
            wanted = wanted.saturating_sub(written_down_at_once(wanted));
            looks += 1;
        }
        assert!(looks * ROOM_EVERY_MS <= 20_000, "{looks} looks");
        assert_eq!(written_down_at_once(1_000), WRITTEN_DOWN_AT_ONCE, "few give way to what clients wait for");
    }
}
