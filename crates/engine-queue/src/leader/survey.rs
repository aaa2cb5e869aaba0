//! Reads ahead of a work group's index, so that only deliverable messages count as ready.
//!
//! In a stream it settles the offsets without a message: markers, aborted batches and compacted records. In a queue it
//! finds the delayed messages.

use std::ops::Range;

use lockgate_catalog::TopicKind;
use lockgate_storage::segment::StoredBatch;
use lockgate_wire::MonoTime;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::queue::may_have_delays;

use super::backlog::Backlog;
use super::changes::Decision;
use super::delivery::{STEP_BYTES, STEP_MESSAGES};
use super::dispatcher::Dispatcher;
use super::message::schedule;
use super::records::{Batch, Records, Stage};
use crate::Leader;
use crate::state::Ledger;

/// The batches that one round examines.
const STEP_BATCHES: usize = 1_024;
/// The unsettled messages that it goes beyond the index. A gap costs the ledger four bytes, and a delay the leader 20.
const MAX_AHEAD: u64 = 10_000_000;
/// How long descriptions wait for the first pass.
const FIRST_PASS_MS: u64 = 1_000;

pub(super) struct Survey {
    /// Offsets from here on have not been examined.
    next: u64,
    /// The end of the backlog that this pass has found.
    end: u64,
    /// The same for the first pass, or 0 once that has ended or cannot go on.
    first_end: u64,
    /// The number of its last decision. It waits for that, so it never congests the group's other decisions.
    last_decision: u64,
    /// The same, with the gaps that the index has found.
    last_removal: u64,
    /// The log's count of compactions at the start of this pass.
    compactions: u64,
    /// Whether this pass includes the indexed messages, which compaction may have removed since.
    includes_index: bool,
    pub(super) awaited_until: MonoTime,
}

impl Survey {
    /// The gaps of transactions are settled in log order, so a new leader continues after the last settled offset. If
    /// that is a message which was cancelled ahead of the survey, the gaps before it are left to the index.
    pub(super) fn new(cx: &Leader<'_>, ledger: &Ledger) -> Self {
        Self {
            next: if is_queue(cx) || is_compacted(cx) { ledger.next_unsettled(0) } else { ledger.progress.next },
            end: cx.stable_end(),
            first_end: if is_queue(cx) || has_gaps(cx) { cx.stable_end() } else { 0 },
            last_decision: 0,
            last_removal: 0,
            compactions: cx.log.compactions,
            includes_index: false,
            awaited_until: cx.now().plus_ms(FIRST_PASS_MS),
        }
    }

    /// The backlog has forgotten its delays.
    pub(super) fn restart(&mut self) {
        (self.next, self.end) = (0, self.end.max(self.next));
    }

    fn position(&self, backlog: &Backlog) -> u64 {
        self.next.max(if self.includes_index { backlog.start } else { backlog.indexed })
    }

    /// The offset below which every scheduled message is known.
    pub(super) fn examined_end(&self, cx: &Leader<'_>, backlog: &Backlog) -> u64 {
        if is_queue(cx) { backlog.unread.min().unwrap_or_else(|| self.position(backlog)) } else { u64::MAX }
    }

    /// The messages that the first pass has yet to find ready, delayed or gone.
    pub(super) fn unexamined(&self, ledger: &Ledger, backlog: &Backlog) -> u64 {
        let from = |offset: u64| ledger.unsettled(offset.min(self.first_end), self.first_end);
        from(self.position(backlog)) - from(self.first_end)
    }

    pub(super) fn is_outdated(&self, cx: &Leader<'_>) -> bool {
        is_compacted(cx) && self.compactions != cx.log.compactions
    }

    /// Whether the ready count may still include messages that are delayed or gone.
    pub(super) fn is_counting(&self, cx: &Leader<'_>, backlog: &Backlog) -> bool {
        (is_queue(cx) || has_gaps(cx)) && (self.position(backlog) < self.end || self.is_outdated(cx))
    }
}

/// Whether a description should wait for the first pass.
pub(super) fn is_awaited(group: &Dispatcher, cx: &Leader<'_>) -> bool {
    let Dispatcher { survey, backlog, changes, .. } = group;
    let is_counting = survey.is_counting(cx, backlog) || !backlog.unread.is_empty();
    cx.now() < survey.awaited_until && (is_counting || !changes.is_committed(survey.last_removal))
}

fn is_queue(cx: &Leader<'_>) -> bool {
    cx.topic.kind == TopicKind::Queue
}

/// A queue's compaction removes only what its groups have settled. A later group finds those gaps in its first pass.
fn is_compacted(cx: &Leader<'_>) -> bool {
    !is_queue(cx) && (cx.topic.config.compacts() || cx.log.compactions > 0 || cx.applied.was_compacted())
}

fn has_gaps(cx: &Leader<'_>) -> bool {
    cx.log.visibility.is_some() || is_compacted(cx)
}

/// Returns whether it stopped at the bound of a round.
pub(super) fn run(group: &mut Dispatcher, cx: &mut Leader<'_>, records: &mut Records) -> bool {
    let Dispatcher { survey, backlog, changes, .. } = group;
    let is_needed = if has_gaps(cx) { cx.check_space().is_ok() } else { is_queue(cx) && backlog.is_index_full };
    if survey.position(backlog) >= survey.first_end || (has_gaps(cx) && !is_needed) {
        survey.first_end = 0;
    }
    if !is_needed || !changes.is_committed(survey.last_decision) {
        return false;
    }
    let ledger = cx.state.of(group.id);
    let end = cx.stable_end();
    let ahead = ledger.unsettled(backlog.indexed, end).saturating_sub(ledger.unsettled(survey.next, end));
    let is_outdated = survey.is_outdated(cx);
    if is_outdated && (survey.next >= survey.end || ahead >= MAX_AHEAD) {
        (survey.next, survey.end, survey.compactions, survey.includes_index) = (0, end, cx.log.compactions, true);
    } else if ahead >= MAX_AHEAD {
        (survey.end, survey.first_end) = (end, 0);
        return false;
    }
    let decided = changes.decided();
    let mut bytes = 0;
    for _ in 0..STEP_BATCHES {
        group.survey.includes_index &= group.survey.next < group.backlog.indexed;
        let next = ledger.next_unsettled(group.survey.position(&group.backlog));
        group.survey.next = next;
        if next >= end {
            return is_outdated;
        }
        let Some(stored) = records.undecoded(cx, (group.id, Stage::Survey), next) else { return false };
        group.survey.next = stored.end_offset().0;
        bytes += examine(group, cx, next..stored.end_offset().0, stored);
        if bytes >= STEP_BYTES || group.changes.decided() - decided >= STEP_MESSAGES as u64 {
            break;
        }
    }
    true
}

/// Returns the bytes that it has searched or decoded.
fn examine(group: &mut Dispatcher, cx: &Leader<'_>, offsets: Range<u64>, stored: StoredBatch) -> usize {
    let span = stored.end_offset().0 - stored.base_offset.0;
    let is_dense = BatchHeader::parse(&stored.batch).is_ok_and(|header| u64::try_from(header.count) == Ok(span));
    if is_dense && !stored.is_gap() && !(is_queue(cx) && may_have_delays(&stored.batch)) {
        return stored.batch.len();
    }
    let ledger = cx.state.of(group.id);
    let batch = Batch::decode(stored);
    let mut offset = offsets.start;
    while offset < offsets.end {
        let Backlog { taken, dead, .. } = &group.backlog;
        let mut end = offset + 1;
        match batch.record(offset) {
            // Leases and dead messages that compaction has removed end as usual.
            _ if taken.contains(offset) || dead.contains(offset) => {}
            Some(record) => {
                let due = schedule(cx, group, record, offset, batch.append_time).not_before;
                if due > cx.time {
                    group.backlog.schedule(offset, due);
                }
            }
            None => {
                // A malformed batch is left to the index.
                let Some(gap_end) = batch.gap_end(offset) else { break };
                end = remove_gap(group, offset..gap_end);
                group.survey.last_decision = group.changes.decided();
            }
        }
        offset = ledger.next_unsettled(end);
    }
    batch.bytes
}

/// Settles offsets without a record, up to the first that is leased or dead. Returns the end of those.
pub(super) fn remove_gap(group: &mut Dispatcher, gap: Range<u64>) -> u64 {
    let busy = [&group.backlog.taken, &group.backlog.dead].map(|set| set.select(set.rank(gap.start)));
    let end = busy.into_iter().flatten().fold(gap.end, u64::min);
    group.backlog.remove_range(&(gap.start..end));
    group.changes.push(Decision::Removed(end), gap.start);
    group.survey.last_removal = group.changes.decided();
    end
}
