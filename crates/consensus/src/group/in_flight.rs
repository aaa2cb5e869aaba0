//! Readies that were written and await confirmation by the journals.

use std::collections::VecDeque;

use lockgate_storage::journal::{JournalKind, Sequence};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, Term};

use super::RaftNode;
use super::peers::Peers;
use super::snapshot::Restored;

/// The last record that each journal has confirmed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Confirmed {
    pub(crate) synced: Sequence,
    /// Handed to the operating system by the buffered journal.
    pub(crate) buffered: Sequence,
    /// Synced to the device by the buffered journal.
    pub(crate) buffered_on_device: Sequence,
}

/// A written, unconfirmed ready. Sequence 0 means that it has no record in that journal.
#[derive(Default)]
pub(super) struct InFlight {
    pub(super) synced: Sequence,
    pub(super) buffered: Sequence,
    /// Its last entry.
    pub(super) last: Option<(Term, LogIndex)>,
    /// Its number of entries. They are its last records in one journal, and consecutive.
    pub(super) entries: u64,
    /// It changed the term or the vote.
    pub(super) has_ballot: bool,
    /// The snapshot that it installs.
    pub(super) restored: Option<Box<Restored>>,
    /// Messages held back until it is confirmed.
    pub(super) messages: Vec<Envelope>,
}

impl InFlight {
    /// Its first entry.
    fn first(&self) -> Option<LogIndex> {
        self.last.map(|(_, LogIndex(last))| LogIndex(last + 1 - self.entries))
    }

    /// The last confirmed entry of a partly confirmed ready, which may span several journal writes. `None` if the ready
    /// installs a snapshot, since that is delivered before the entries and only after full confirmation.
    fn confirmed_part(&self, durability: JournalKind, confirmed: Confirmed) -> Option<LogIndex> {
        let (_, LogIndex(last)) = self.last.filter(|_| self.restored.is_none())?;
        let (Sequence(end), Sequence(reached)) = match durability {
            JournalKind::Synced => (self.synced, confirmed.synced),
            // Its records in the synced journal precede its entries.
            JournalKind::Buffered if self.synced <= confirmed.synced => (self.buffered, confirmed.buffered),
            JournalKind::Buffered => return None,
        };
        let missing = end.checked_sub(reached).filter(|missing| *missing < self.entries)?;
        Some(LogIndex(last - missing))
    }
}

/// The end of the confirmed readies that the library has not been told of.
#[derive(Default)]
struct Unreported {
    snapshot: Option<LogIndex>,
    /// The last entry, if it follows that snapshot.
    entry: Option<(Term, LogIndex)>,
}

impl Unreported {
    fn add(&mut self, ready: &InFlight) {
        if let Some(restored) = &ready.restored {
            *self = Self { snapshot: Some(restored.base.index), entry: None };
        }
        self.entry = ready.last.or(self.entry);
    }

    fn report(self, node: &mut RaftNode) {
        if let Some(index) = self.snapshot {
            node.raft.on_persist_snap(index.0);
        }
        if let Some((term, index)) = self.entry {
            node.raft.on_persist_entries(index.0, term.0);
        }
    }
}

/// A group's unconfirmed readies, oldest first.
#[derive(Default)]
pub(crate) struct Readies {
    in_flight: VecDeque<InFlight>,
    /// The number of readies so far.
    count: u64,
    unreported: Unreported,
    /// The group has come from another host, and a restart may still find it there. None of its writes counts as
    /// confirmed.
    pub(crate) is_provisional: bool,
    /// The last confirmed entry that is withheld from the library because a replacement is being written at its index;
    /// 0 if none.
    replaced: LogIndex,
    /// The last persisted entry, until it is reported as an event.
    pub(super) persisted: Option<(Term, LogIndex)>,
}

impl Readies {
    pub(super) fn release_buffers(&mut self) {
        self.in_flight.shrink_to_fit();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, ready: InFlight) {
        self.count += 1;
        self.in_flight.push_back(ready);
    }

    /// Forgets the readies of a retired replica, with their messages.
    pub(super) fn clear(&mut self) {
        self.in_flight.clear();
    }

    /// The number of the oldest ready.
    pub(super) fn oldest(&self) -> Option<u64> {
        (!self.is_empty()).then(|| self.count - self.in_flight.len() as u64)
    }

    pub(super) fn has_ballot(&self) -> bool {
        self.in_flight.iter().any(|ready| ready.has_ballot)
    }

    /// The newest ready that changed the term or the vote.
    pub(super) fn last_ballot(&mut self) -> Option<&mut InFlight> {
        self.in_flight.iter_mut().rev().find(|ready| ready.has_ballot)
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.in_flight.iter().any(|ready| ready.restored.is_some())
    }

    /// Makes every ready wait for a record in the synced journal of another host.
    pub(super) fn await_copy(&mut self, last: Sequence) {
        self.in_flight.iter_mut().for_each(|ready| (ready.synced, ready.buffered) = (last, Sequence(0)));
    }

    /// Processes the journals' confirmations. Returns true if a ready or an entry became persisted.
    pub(super) fn settle(
        &mut self,
        node: &mut RaftNode,
        mut peers: Option<&mut Peers>,
        journal: JournalKind,
        confirmed: Confirmed,
    ) -> bool {
        let confirmed = if self.is_provisional { Confirmed::default() } else { confirmed };
        let mut has_confirmed = false;
        let mut last = self.replaced;
        while let Some(mut ready) = self
            .in_flight
            .pop_front_if(|ready| ready.synced <= confirmed.synced && ready.buffered <= confirmed.buffered)
        {
            has_confirmed = true;
            self.unreported.add(&ready);
            last = ready.last.map_or(last, |(_, index)| index);
            self.persisted = ready.last.or(self.persisted);
            if let Some(peers) = &mut peers {
                peers.events.restored = ready.restored.or(peers.events.restored.take());
                if peers.outbox.is_empty() {
                    peers.outbox = ready.messages;
                } else {
                    peers.outbox.append(&mut ready.messages);
                }
            }
        }
        // The library identifies entries by index and term alone, so it would mistake an entry that is being rewritten
        // for this one. Withhold the confirmation until the rewriting ready is confirmed, which covers both.
        if has_confirmed {
            let is_void = is_replaced(self.in_flight.iter(), last);
            self.replaced = if is_void { last } else { LogIndex(0) };
            if !is_void {
                std::mem::take(&mut self.unreported).report(node);
                let restored = peers.and_then(|peers| peers.events.restored.as_ref()).map(|one| one.base.index);
                if let Some(index) = restored.filter(|index| *index > node.delivered) {
                    node.advance_apply_to(index.0);
                    node.delivered = index;
                }
            }
        }
        // Withhold partial confirmations meanwhile too: a snapshot may precede them, and must be delivered first.
        let part = confirmed_part(&self.in_flight, journal, confirmed)
            .filter(|_| self.replaced == LogIndex(0) && !self.is_provisional);
        part.is_some_and(|index| self.settle_part(node, index)) || has_confirmed
    }

    /// Marks the entries up to `index` of a partly confirmed ready as persisted. Returns true if that is progress.
    fn settle_part(&mut self, node: &mut RaftNode, LogIndex(index): LogIndex) -> bool {
        let log = &node.raft.raft_log;
        let Ok(term) = log.term(index) else { return false };
        let before = log.persisted;
        node.raft.on_persist_entries(index, term);
        let is_new = node.raft.raft_log.persisted > before;
        if is_new {
            self.persisted = Some((Term(term), LogIndex(index)));
        }
        is_new
    }
}

/// The last confirmed entry of the oldest ready, if that is partly confirmed. `None` if a later ready rewrote the
/// index, since the confirmation is then for a replaced entry.
fn confirmed_part(in_flight: &VecDeque<InFlight>, durability: JournalKind, confirmed: Confirmed) -> Option<LogIndex> {
    let part = in_flight.front()?.confirmed_part(durability, confirmed)?;
    Some(part).filter(|part| !is_replaced(in_flight.iter().skip(1), *part))
}

/// Whether one of these readies rewrote the entry at `index`.
fn is_replaced<'a>(mut later: impl Iterator<Item = &'a InFlight>, index: LogIndex) -> bool {
    later.any(|ready| ready.first().is_some_and(|first| first <= index))
}

#[cfg(test)]
mod tests;
