//! The shard's Raft groups and the journals that they append to.

use lockgate_consensus::{Event, Host};
use lockgate_storage::journal::{JournalKind, Journals, Poison, Purpose};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, ReplicaId};

use super::device::Device;
use super::{Env, Outbox};

/// The consensus host of a shard, with its pending events and the state of both journals.
pub struct Raft {
    pub host: Host,
    /// Events of the Raft groups that are not handled yet.
    pub events: Vec<Event>,
    pub journals: Journals,
    /// When the oldest in-flight write of the (synced, buffered) journal started, if any.
    pub writing: [Option<MonoTime>; 2],
    /// When the last round ran.
    pub last_round: MonoTime,
    /// Since when records have been waiting for the next file of the (synced, buffered) journal, if any are.
    pub without_file: [Option<MonoTime>; 2],
    /// Bytes that were proposed in this round and are not in the (synced, buffered) journal yet.
    pub proposed_bytes: [u64; 2],
    /// Bytes of caches' entries that were applied since the journals were last reclaimed for them.
    pub state_entry_bytes: u64,
    /// Until then, the journals' oldest files count as waiting for a checkpoint that will free them.
    pub pinned_until: MonoTime,
    pub device: Device,
}

/// Publishes of one partition that add up to this are bulk.
const BULK_BYTES: usize = 32 << 10;
/// The part of a journal that bulk publishes leave to the others during such a checkpoint.
const SPARED_PART: u64 = 6;

impl Raft {
    pub fn new(host: Host, journals: Journals, now: MonoTime) -> Self {
        Self {
            host,
            events: Vec::new(),
            journals,
            writing: [None; 2],
            last_round: now,
            without_file: [None; 2],
            proposed_bytes: [0; 2],
            state_entry_bytes: 0,
            pinned_until: MonoTime::default(),
            device: Device::default(),
        }
    }

    pub fn check_invariants(&self) {
        self.journals.synced.check_invariants();
        self.journals.buffered.check_invariants();
    }

    /// Transfers a group's leadership if a follower is in sync and willing to take it.
    pub fn shed_leadership(&mut self, group: GroupId, is_fit: impl Fn(ReplicaId) -> bool) {
        let willing =
            self.host.followers(group).filter(|other| other.is_in_sync && other.would_lead && is_fit(other.replica));
        // The choice differs by group, so that no single node inherits all. A slow one may never catch up in time.
        let shuffled = |replica: ReplicaId| (replica.0 ^ group.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if let Some(other) = willing.min_by_key(|other| (other.failed_transfer, shuffled(other.replica))) {
            let _ = self.host.transfer_leadership(group, other.replica);
        }
    }

    /// The disk is full, so both journals give back their old files.
    pub fn shrink_journals(&mut self) {
        self.journals.synced.shrink();
        self.journals.buffered.shrink();
    }

    /// Lets the Raft groups append what is new, and collects their events.
    #[inline]
    pub fn advance_groups(&mut self, outbox: &mut Outbox) {
        let was_poisoned = self.host.is_poisoned();
        self.host.advance(&mut self.journals, &mut self.events);
        self.proposed_bytes = [0; 2];
        if self.host.is_poisoned() && !was_poisoned && self.poison().is_none() {
            outbox.bug("a journal rejected a record that was proposed within its size limit");
        }
    }

    /// Why a journal has failed, if one has.
    pub fn poison(&self) -> Option<&Poison> {
        self.journals.synced.poison().or(self.journals.buffered.poison())
    }

    /// The error to return if a journal has no space left for this purpose.
    #[inline]
    pub fn space_error(&self, env: &Env, kind: JournalKind, purpose: Purpose) -> Option<Error> {
        let journal = self.journals.get(kind);
        let proposed = self.proposed_bytes[journal_slot(kind)];
        if journal.capacity_for(purpose).is_some_and(|capacity| capacity > proposed) {
            return None;
        }
        if let Some(resource) = journal.shortage() {
            let message =
                format!("no {resource} for the next journal file; publishes resume automatically once some is freed");
            return Some(Error::new(ErrorKind::StorageFull, message));
        }
        let shard = env.shard;
        let max = env.node.journal.max_bytes;
        let message = format!(
            "the {kind} journal of shard {shard} is at its limit, journal.max_bytes = {max}; publishes resume \
             automatically once partitions are flushed; if this persists, check for failed partitions or raise the \
             limit"
        );
        Some(Error::new(ErrorKind::StorageFull, message).with_limit(max))
    }

    /// Whether these publishes wait for a checkpoint, because they would soon take the journal to its limit for everyone.
    pub fn holds_bulk(&self, env: &Env, kind: JournalKind, bytes: usize) -> bool {
        let spared = env.node.journal.max_bytes / SPARED_PART + self.proposed_bytes[journal_slot(kind)];
        bytes >= BULK_BYTES
            && env.now.mono < self.pinned_until
            // Otherwise the checkpoint has already freed all that it can.
            && self.journals.get(kind).files() > 1
            && self.journals.get(kind).capacity_for(Purpose::Publish).is_some_and(|capacity| capacity < spared)
    }

    /// Whether the device decides when these publishes of one partition are proposed.
    pub(crate) fn is_bulk(&self, kind: JournalKind, bytes: usize) -> bool {
        kind == JournalKind::Synced && self.device.is_bulk(bytes as u64)
    }

    /// Whether these publishes of one partition wait for their turn in a paced journal.
    pub fn paces(&self, kind: JournalKind, bytes: usize) -> bool {
        let has_space = || self.journals.get(kind).can_overlap() && self.device.has_space();
        self.is_bulk(kind, bytes) && (!self.device.has_credit() || (self.is_writing(kind) && !has_space()))
    }

    /// Whether a group's next record of this size has to wait for the end of a write. The express file may take it.
    pub fn delays(&self, group: GroupId, kind: JournalKind, bytes: usize) -> bool {
        let express = &self.journals.get(kind).express;
        self.is_writing(kind) && !self.may_overlap(kind, bytes) && !(express.is_idle() && express.serves(group))
    }

    /// Whether a write of this size may start beside those in flight.
    pub fn may_overlap(&self, kind: JournalKind, bytes: usize) -> bool {
        self.journals.get(kind).can_overlap() && self.device.may_overlap(bytes as u64)
    }

    /// Whether the disk is full and this entry exceeds an ordinary write. It would use up the journal's reserve, or
    /// wait for a file ahead of the records that free space.
    pub fn exceeds_reserve(&self, kind: JournalKind, bytes: usize) -> bool {
        let journal = self.journals.get(kind);
        journal.is_full() && bytes > journal.max_body_bytes()
    }

    /// Reports Raft messages that could not be sent, so that their senders retransmit what is still needed.
    pub fn undelivered(&mut self, outbox: &mut Outbox, envelopes: &[Envelope]) {
        outbox.metrics.replication.peer_messages_lost += envelopes.len() as u64;
        self.host.undelivered(envelopes);
    }

    /// Whether a write of this journal is in flight.
    pub fn is_writing(&self, journal: JournalKind) -> bool {
        self.writing[journal_slot(journal)].is_some()
    }

    /// The age of the oldest journal write that is in flight or waiting for a file.
    #[inline]
    pub fn writing_ms(&self, env: &Env) -> u64 {
        let ([synced, buffered], [synced_file, buffered_file]) = (self.writing, self.without_file);
        MonoTime::earliest([synced, buffered, synced_file, buffered_file]).map_or(0, |at| env.now.mono.ms_since(at))
    }
}

/// A journal's index in per-journal arrays such as [`Raft::writing`].
pub fn journal_slot(journal: JournalKind) -> usize {
    match journal {
        JournalKind::Synced => 0,
        JournalKind::Buffered => 1,
    }
}
