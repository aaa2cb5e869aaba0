//! Dropping the messages of a work group that are neither leased nor dead.

use roaring::RoaringTreemap;

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use crate::service::queue::state::Ledger;

/// Drops them below `end`, and returns their number. One decision covers everything between two messages that stay.
pub(super) fn purge(ledger: &Ledger, end: u64, backlog: &mut Backlog, changes: &mut Changes) -> u64 {
    let kept = &backlog.taken | &backlog.dead;
    let mut purged = ledger.open.clone();
    purged.insert_range(ledger.progress.next..end);
    purged.remove_range(..backlog.start);
    purged.remove_range(end..);
    purged -= &kept;
    let mut from = 0;
    while let Some(start) = first_from(&purged, from) {
        from = first_from(&kept, start).map_or(end, |offset| offset.min(end));
        backlog.remove_range(&(start..from));
        changes.push(Decision::DroppedRange(from), start);
    }
    // Until the commit, this keeps the index from making them ready.
    backlog.taken |= &purged;
    purged.len()
}

fn first_from(offsets: &RoaringTreemap, from: u64) -> Option<u64> {
    let mut offsets = offsets.iter();
    offsets.advance_to(from);
    offsets.next()
}
