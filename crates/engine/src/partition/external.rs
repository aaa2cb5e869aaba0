//! Large batches that go straight into the segments, ahead of the journal, which then only refers to them.
//!
//! The entries of one journal write: those before them are applied, so the log knows where they go. What waits for a flush
//! goes with them. Nobody else may sync the logs meanwhile: a sync that failed would take along what this write relies on.

use bytes::Bytes;
use lockgate_consensus::{entry_of, external_body};
use lockgate_storage::journal::{DataWrite, JournalKind, Sequence};
use lockgate_storage::segment::StoredBatch;
use lockgate_wire::{LogIndex, Term};

use super::Partition;
use crate::core::Core;
use crate::machine::entry::{self, Content, External, Stamp};

/// So many journal writes may wait for a flush and go along with what is written ahead: more than a partition has waiting
/// at its bound, unless that was raised.
const MAY_WAIT_WRITES: u64 = 20;

/// A batch below this part of `journal.external_min_bytes` is small, whatever accompanies it.
pub(super) const SMALL_PART: u64 = 4;

/// Whether a partition mostly gets large batches, and so many that they go ahead of the journal.
#[derive(Default)]
pub(super) struct Sizes {
    /// So many more large batches than others came since the journal was chosen the last time.
    surplus: i64,
    are_large: bool,
}

impl Sizes {
    pub(super) fn are_large(&self) -> bool {
        self.are_large
    }
}

/// Entries of one journal write whose data goes ahead of it.
pub(crate) struct Ahead {
    /// What their records hold instead.
    pub(crate) bodies: Vec<(Sequence, Vec<Bytes>)>,
    pub(crate) data: Vec<DataWrite>,
}

/// An entry with batches, taken apart.
pub(super) struct Large {
    pub(super) sequence: Sequence,
    pub(super) body: Vec<Bytes>,
    pub(super) index: LogIndex,
    term: Term,
    pub(super) batches: Vec<(Stamp, Bytes)>,
}

impl Large {
    /// `None`: it has no batches.
    pub(super) fn of(sequence: Sequence, body: Vec<Bytes>) -> Option<Self> {
        let entry = entry_of(&body)?;
        match entry::decode(entry.context, entry.data) {
            Ok(Content::Batches(batches)) => {
                Some(Self { sequence, body, index: entry.index, term: entry.term, batches })
            }
            _ => None,
        }
    }

    pub(super) fn stored(&self) -> impl Iterator<Item = StoredBatch> {
        self.batches.iter().map(|(stamp, batch)| stamp.stored(self.index, self.term, batch.clone()))
    }
}

impl Partition {
    /// Has the batches of these entries, which the next journal write brings, written ahead of it. `None`: they go into
    /// the journal.
    pub(crate) fn write_ahead(&mut self, core: &Core, entries: Vec<(Sequence, Vec<Bytes>)>) -> Option<Ahead> {
        if !core.host.is_sole(self.replica.group) {
            return self.stage(core, entries);
        }
        if !self.replica.is_serving() || self.log.segments.has_stage() || !self.may_bypass_journal(core) {
            return None;
        }
        let mut end = self.log.end();
        // Entries that are carried forward may be among them: the log has those already.
        let continues = |entry: &Large| match entry.batches.first().zip(entry.batches.last()) {
            Some(((first, _), (last, _))) if first.base_offset == end => {
                end = last.base_offset.plus(u64::from(last.count));
                true
            }
            _ => false,
        };
        let entries = entries.into_iter().filter_map(|(sequence, body)| Large::of(sequence, body));
        let entries: Vec<Large> = entries.filter(continues).collect();
        if entries.is_empty() {
            return None;
        }
        let batches: Vec<StoredBatch> = entries.iter().flat_map(Large::stored).collect();
        let ahead = self.log.plan_ahead(&batches);
        let mut places = ahead.places.into_iter();
        let refer = |entry: Large| {
            let external = entry.batches.into_iter().zip(places.by_ref());
            let external: Vec<External> =
                external.map(|((stamp, batch), place)| External { stamp, place, header: batch }).collect();
            let (context, data) = entry::external(&external);
            Some((entry.sequence, external_body(&entry.body, context, data)?))
        };
        let bodies = entries.into_iter().filter_map(refer).collect();
        Some(Ahead { bodies, data: ahead.writes })
    }

    /// Counts a new batch. One that merely reaches the threshold on an idle partition is not large: with
    /// `fsync = interval`, its producer gains more from a quick response than from the saved write.
    pub(super) fn note_batch_size(&mut self, core: &Core, bytes: u64) {
        let min_bytes = core.node.journal.external_min_bytes;
        let backlog = bytes + self.pipeline.waiting_bytes() as u64 + self.pipeline.proposed_bytes();
        let is_large = bytes >= min_bytes / SMALL_PART && backlog >= min_bytes.saturating_mul(2);
        self.sizes.surplus += if is_large { 1 } else { -1 };
    }

    /// While most batches are large, a partition with `fsync = interval` writes them as if that was `always`: once.
    /// Chosen at each look and not for each batch: the buffered journal is synced before a partition leaves it.
    pub(super) fn choose_journal(&mut self, core: &mut Core) {
        // Entries may be held until that sync, which begins at once only as long as somebody wants to leave.
        if core.host.waits_to_leave_buffered() {
            return;
        }
        let before = self.journal();
        let surplus = std::mem::take(&mut self.sizes.surplus);
        if surplus != 0 {
            self.sizes.are_large = surplus > 0;
        }
        if self.journal() != before {
            core.host.set_durability(self.replica.group, self.journal());
        }
    }

    /// What was written ahead is durable, or there was no room for it and the journal has it after all.
    pub(crate) fn ahead_done(&mut self, core: &Core, has_room: bool) {
        self.log.ahead_done(has_room, core.now.mono);
    }

    /// Whether the segments can take a write that the journal relies on.
    pub(super) fn may_bypass_journal(&self, core: &Core) -> bool {
        self.journal() == JournalKind::Synced
            && self.upkeep.leaves_logs_alone()
            && !self.log.is_written_ahead()
            && self.log.unflushed_bytes() <= MAY_WAIT_WRITES * u64::from(core.node.journal.max_write_bytes)
            && !self.log.segments.has_failed_sync()
            && !self.log.segments.is_expiring_unsynced()
    }

    /// Whether what waits for a flush goes with what is written ahead next.
    pub(super) fn rides_along(&self, core: &Core) -> bool {
        let journal = &core.node.journal;
        self.replica.is_serving()
            && core.host.is_sole(self.replica.group)
            && self.journal() == JournalKind::Synced
            && self.upkeep.leaves_logs_alone()
            && self.log.unflushed_bytes() <= MAY_WAIT_WRITES * u64::from(journal.max_write_bytes)
            && self.pipeline.proposed_bytes() >= journal.external_min_bytes
    }

    /// Whether segments that take no more frames may be synced or removed: nothing written ahead relies on their sync.
    pub(super) fn may_seal(&self, core: &Core) -> bool {
        // What is written ahead next syncs them first, and does not wait for somebody else to do it.
        self.may_let_go() && (self.log.segments.closed_are_durable() || !self.rides_along(core))
    }

    /// The same for their removal.
    pub(super) fn may_let_go(&self) -> bool {
        !self.log.is_relied_on() || self.log.segments.closed_are_durable()
    }
}
