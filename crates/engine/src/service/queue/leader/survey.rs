//! Settles the markers and aborted batches ahead of a work group's index, so that they do not count as ready messages.

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::records::{Records, Stage};
use crate::service::leader::Leader;
use crate::service::queue::state::Ledger;

/// The batches that one round examines.
const STEP_BATCHES: usize = 1_024;
/// How far it goes beyond the index. Each gap that it finds costs the ledger four bytes.
const MAX_AHEAD: u64 = 10_000_000;

pub(super) struct Survey {
    /// Offsets from here on have not been examined.
    next: u64,
    /// The number of its last decision. It waits for that, so it never congests the group's other decisions.
    last_decision: u64,
}

impl Survey {
    /// Gaps are settled in log order, so a new leader continues after the last settled offset. If that is a message
    /// which was cancelled ahead of the survey, the gaps before it are left to the index.
    pub(super) fn new(ledger: &Ledger) -> Self {
        Self { next: ledger.progress.next, last_decision: 0 }
    }

    /// Returns whether it stopped at the bound of a round.
    pub(super) fn run(
        &mut self,
        cx: &mut Leader<'_>,
        group: u64,
        (backlog, changes): (&Backlog, &mut Changes),
        records: &mut Records,
    ) -> bool {
        if cx.log.visibility.is_none() || !changes.is_committed(self.last_decision) || cx.check_space().is_err() {
            return false;
        }
        let (ledger, end) = (cx.state.work.of(group), cx.stable_end().min(backlog.indexed.saturating_add(MAX_AHEAD)));
        for _ in 0..STEP_BATCHES {
            self.next = ledger.next_unsettled(self.next.max(backlog.indexed));
            if self.next >= end {
                return false;
            }
            let Some(stored) = records.undecoded(cx, (group, Stage::Survey), self.next) else { return false };
            let offsets = self.next..stored.end_offset().0;
            self.next = offsets.end;
            // Inherited leases and dead messages that compaction has removed end as usual.
            let is_busy =
                || [&backlog.taken, &backlog.dead].iter().any(|set| set.range_cardinality(offsets.clone()) > 0);
            if stored.is_gap() && !is_busy() {
                changes.push(Decision::Removed(offsets.end), offsets.start);
                self.last_decision = changes.decided();
            }
        }
        true
    }
}
