//! Removing a work group's messages without a worker: discards, purges, retention and `drop_oldest`.

use std::collections::BTreeSet;

use roaring::RoaringTreemap;

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::dispatcher::Dispatcher;
use crate::api::Discard;
use crate::api::metrics::DropReason;
use crate::service::leader::Leader;
use crate::service::queue::capacity::overflow_start;
use crate::service::queue::state::Ledger;

/// Returns how many messages were unsettled.
pub(super) fn discard(group: &mut Dispatcher, cx: &mut Leader<'_>, messages: Discard) -> u64 {
    let (ledger, end) = (cx.state.work.of(group.id), cx.stable_end());
    let discarded = match messages {
        Discard::Offsets(offsets) => drop_messages(group, cx, offsets),
        Discard::Ready => purge(ledger, end, &mut group.backlog, &mut group.changes),
        Discard::All => drop_below(group, ledger, end),
    };
    cx.outbox.metrics.work.count_drops(DropReason::Discarded, discarded);
    discarded
}

/// Returns how many were unsettled.
pub(super) fn drop_messages(group: &mut Dispatcher, cx: &Leader<'_>, mut offsets: BTreeSet<u64>) -> u64 {
    offsets.retain(|offset| {
        (group.backlog.start..cx.stable_end()).contains(offset) && cx.state.work.of(group.id).is_unsettled(*offset)
    });
    group.members.revoke(|offset| offsets.contains(&offset));
    for offset in &offsets {
        group.backlog.withdraw(*offset);
        group.changes.push(Decision::Dropped, *offset);
    }
    offsets.len() as u64
}

fn drop_below(group: &mut Dispatcher, ledger: &Ledger, end: u64) -> u64 {
    let dropped = ledger.unsettled(group.backlog.start.min(end), end) - ledger.unsettled(end, end);
    if group.backlog.taken.min().is_some_and(|offset| offset < end) {
        group.members.revoke(|offset| offset < end);
    }
    group.backlog.remove_below(end);
    group.usage.remove_below(end);
    group.changes.push(Decision::DropBelow, end);
    dropped
}

/// Drops the messages that retention or a purge has removed, and those that overflow the queue.
pub(super) fn trim(group: &mut Dispatcher, cx: &mut Leader<'_>) {
    let ledger = cx.state.work.of(group.id);
    let first = ledger.next_unsettled(group.backlog.start);
    let overflow = overflow_start(cx, ledger, first, (&group.usage, group.backlog.indexed));
    for (start, reason) in [(cx.log.start().0, DropReason::Retention), (overflow, DropReason::Overflow)] {
        if start > first.max(group.backlog.start) {
            cx.outbox.metrics.work.count_drops(reason, drop_below(group, ledger, start));
        }
    }
}

/// Drops the messages below `end` that are neither leased nor dead, and returns their number. One decision covers
/// everything between two messages that stay.
fn purge(ledger: &Ledger, end: u64, backlog: &mut Backlog, changes: &mut Changes) -> u64 {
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
