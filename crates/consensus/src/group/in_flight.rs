//! Readies that were written and await confirmation by the journals.

use std::collections::VecDeque;

use lockgate_storage::journal::{JournalKind, Sequence};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, Term};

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
    pub(super) number: u64,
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

/// The last confirmed entry of the oldest ready, if that is partly confirmed. `None` if a later ready rewrote the
/// index, since the confirmation is then for a replaced entry.
pub(super) fn confirmed_part(
    in_flight: &VecDeque<InFlight>,
    durability: JournalKind,
    confirmed: Confirmed,
) -> Option<LogIndex> {
    let part = in_flight.front()?.confirmed_part(durability, confirmed)?;
    Some(part).filter(|part| !is_replaced(in_flight.iter().skip(1), *part))
}

/// Whether one of these readies rewrote the entry at `index`.
pub(super) fn is_replaced<'a>(mut later: impl Iterator<Item = &'a InFlight>, index: LogIndex) -> bool {
    later.any(|ready| ready.first().is_some_and(|first| first <= index))
}

#[cfg(test)]
mod tests;
