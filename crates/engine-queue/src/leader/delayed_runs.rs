//! Lets a new leader deliver at once, however many delayed messages precede the next one without a delay.
//!
//! The leader logs the long runs of delayed messages. The next leader's index passes over them, and reads them after
//! everything else. Until then they count as delayed, so one that is due joins the queue late.

use std::ops::Range;

use lockgate_catalog::features::LEVEL_1;
use lockgate_catalog::settings::Ordering;
use lockgate_wire::MonoTime;
use lockgate_wire::batch::Record;
use lockgate_wire::queue::header;
use roaring::RoaringTreemap;

use super::backlog::Backlog;
use super::changes::Decision;
use super::dispatcher::Dispatcher;
use crate::Leader;
use crate::state::Ledger;

/// How soon runs are joined after the messages between them are settled.
const REVIEW_MS: u64 = 1_000;
/// Runs are logged only behind this many other messages. Those keep a new leader's workers busy.
const OTHERS_MAX: usize = 16_384;

/// When the runs were last compared with the ledger.
#[derive(Default)]
pub(super) struct RunLog {
    indexed: u64,
    /// The sum of the ledger's settled messages.
    settled: u64,
    reviewed_at: MonoTime,
    last_decision: u64,
}

/// With key order, any delayed message may block a later one.
fn may_skip(group: &Dispatcher) -> bool {
    group.config.ordering != Ordering::Key
}

/// Logs the runs that have grown. Returns when to call again.
#[inline]
pub(super) fn log(group: &mut Dispatcher, cx: &Leader<'_>) -> Option<MonoTime> {
    let length_min = cx.env.node.limits.delayed_run_min;
    if group.backlog.timetable.offsets.len() < length_min || !may_skip(group) || !cx.env.has_features(LEVEL_1) {
        return None;
    }
    let ledger = cx.state.of(group.id);
    let Dispatcher { run_log, backlog, changes, .. } = group;
    let settled = ledger.progress.acked + ledger.progress.dead_lettered + ledger.progress.dropped;
    if (backlog.indexed, settled) == (run_log.indexed, run_log.settled) || !changes.is_committed(run_log.last_decision)
    {
        return None;
    }
    let due = run_log.reviewed_at.plus_ms(REVIEW_MS);
    if backlog.indexed < run_log.indexed + length_min && cx.now() < due {
        return Some(due);
    }
    // A hint must not take the space that settles need.
    cx.check_space().ok()?;
    let mut last_decision = 0;
    for run in runs(backlog, length_min) {
        let logged = ledger.delayed_runs.from(run.start).take_while(|logged| logged.start < run.end);
        let skipped = logged.map(|logged| ledger.unsettled_in(&logged)).filter(|count| *count >= length_min);
        if ledger.unsettled_in(&run) >= skipped.sum::<u64>() + length_min {
            changes.push(Decision::DelayedRun(run.end), run.start);
            last_decision = changes.decided();
        }
    }
    *run_log = RunLog { indexed: backlog.indexed, settled, reviewed_at: cx.now(), last_decision };
    None
}

/// The long gaps between the indexed messages that may have been published without a delay.
fn runs(backlog: &Backlog, length_min: u64) -> Vec<Range<u64>> {
    let Backlog { ready, delayed, timetable, taken, blocked, dead, indexed, start, .. } = backlog;
    let others = (delayed - &timetable.offsets) | ready.punctual() | taken | blocked | dead;
    let others = others.iter().take_while(|offset| offset < indexed).filter(|offset| !ready.is_late(*offset));
    let mut start = *start;
    let gaps = others.chain([*indexed]).take(OTHERS_MAX).map(|end| std::mem::replace(&mut start, end + 1)..end);
    gaps.filter(|gap| gap.end.saturating_sub(gap.start) >= length_min).collect()
}

/// The next logged run that the index may pass over, from an offset on and below `end`.
pub(super) fn next_skippable(group: &Dispatcher, cx: &Leader<'_>, from: u64, end: u64) -> Option<Range<u64>> {
    let ledger = cx.state.of(group.id);
    // A hold follows the restored messages in log order.
    if ledger.delayed_runs.is_empty() || !may_skip(group) || cx.env.holds_retention(cx.id.topic) {
        return None;
    }
    let runs = ledger.delayed_runs.from(from).take_while(|run| run.start < end);
    let mut runs = runs.map(|run| run.start.max(from)..run.end.min(end));
    runs.find(|run| ledger.unsettled_in(run) >= cx.env.node.limits.delayed_run_min)
}

/// Moves the index to the end of a run, whose messages stay unread.
pub(super) fn skip(backlog: &mut Backlog, ledger: &Ledger, run: Range<u64>) {
    let mut unread = RoaringTreemap::new();
    unread.insert_range(run.start..run.end.min(ledger.progress.next).max(run.start));
    unread &= &ledger.open;
    unread.insert_range(run.start.max(ledger.progress.next).min(run.end)..run.end);
    let waiting = &unread - &backlog.taken - &backlog.dead - &backlog.delayed;
    backlog.delayed |= &waiting;
    backlog.timetable.offsets |= waiting;
    backlog.unread |= unread;
    backlog.indexed = run.end;
}

pub(super) fn has_delay(record: &Record) -> bool {
    record.headers.iter().any(|one| [header::DELAY, header::NOT_BEFORE].iter().any(|name| one.name == name.as_bytes()))
}
