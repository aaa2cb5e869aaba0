//! What a work group reports about its messages: counts, ages, and why they wait.

use std::collections::BTreeMap;
use std::ops::Range;

use lockgate_engine_base::api::metrics::{QueueDepth, WorkGauges};
use lockgate_engine_base::api::{DescribeWork, Origin};
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::Outbox;
use lockgate_engine_service::AppliedLog;
use lockgate_wire::{Error, MonoTime, proto};

use super::backlog::Backlog;
use super::dispatcher::Dispatcher;
use super::expansion::unsettled_keys;
use super::survey;
use crate::intake::{Load, Waiting};
use crate::state::Ledger;
use crate::{Leader, Ledgers};

const RESOLUTION_MS: i64 = 1_000;

/// The append times of the indexed messages, sampled.
#[derive(Default)]
pub(super) struct Arrivals {
    times: BTreeMap<u64, i64>,
    /// The last sample.
    last: Option<(u64, i64)>,
    prune_at: usize,
}

impl Arrivals {
    pub(super) fn note(&mut self, ledger: &Ledger, offset: u64, time: i64) {
        let is_covered = |earlier: i64| time < earlier.saturating_add(RESOLUTION_MS);
        match self.last {
            // The index had passed over it.
            Some((at, _)) if offset <= at => {
                if !self.times.range(..=offset).next_back().is_some_and(|(_, earlier)| is_covered(*earlier)) {
                    self.times.insert(offset, time);
                }
                return;
            }
            Some((_, last)) if is_covered(last) => return,
            _ => {}
        }
        if self.times.len() > self.prune_at {
            let mut ends = self.times.keys().skip(1).copied().collect::<Vec<_>>().into_iter();
            self.times.retain(|first, _| ledger.next_unsettled(*first) < ends.next().unwrap_or(offset));
            self.prune_at = 2 * self.times.len();
        }
        self.times.insert(offset, time);
        self.last = Some((offset, time));
    }
}

/// The requests for counts that wait for a new leader's survey. Each holds its mesh slot, which bounds them.
#[derive(Default)]
pub(super) struct Descriptions(Vec<(Origin, DescribeWork)>);

impl Descriptions {
    pub(super) fn defer(&mut self, origin: Origin, request: DescribeWork) {
        self.0.push((origin, request));
    }

    pub(super) fn end(self, outbox: &mut Outbox, error: &Error) {
        self.0.into_iter().for_each(|(origin, _)| outbox.reject(origin, error));
    }
}

/// Returns when the requests that still wait are due.
pub(super) fn respond_deferred(group: &mut Dispatcher, cx: &mut Leader<'_>, is_stopping: bool) -> Option<MonoTime> {
    group.descriptions.0.first()?;
    if !is_stopping && survey::is_awaited(group, cx) {
        return Some(group.survey.awaited_until);
    }
    for (origin, request) in std::mem::take(&mut group.descriptions.0) {
        cx.outbox.respond(origin, response(group, cx, request));
    }
    None
}

pub(super) fn workers(group: &Dispatcher) -> u64 {
    group.members.len().max(group.sharers.len()) as u64
}

pub(super) fn gauges(group: &Dispatcher, state: &Ledgers, applied: &dyn AppliedLog) -> WorkGauges {
    let Backlog { start, delayed, blocked, taken, dead, .. } = &group.backlog;
    let delayed = delayed.len();
    let blocked = blocked.len();
    let dead = dead.len();
    let stable_end = applied.stable_offset();
    let unsettled = state.of(group.id).unsettled(*start, stable_end.0.max(*start));
    let ready = unsettled.saturating_sub(delayed + blocked + dead + taken.len());
    WorkGauges { ready, delayed, leased: taken.len(), blocked, dead, members: workers(group) }
}

/// The gauges for metrics, which cannot wait for a survey as a description does. Autoscalers must see no false spike.
pub(super) fn examined(group: &Dispatcher, state: &Ledgers, applied: &dyn AppliedLog) -> WorkGauges {
    let all = gauges(group, state, applied);
    let unexamined = group.survey.unexamined(state.of(group.id), &group.backlog);
    WorkGauges { ready: all.ready.saturating_sub(unexamined), ..all }
}

/// An estimate of what costs memory per message. A lease includes its records in the ledger and in an AMQP connection.
pub(super) fn memory_bytes(group: &Dispatcher) -> u64 {
    const LEASE_BYTES: usize = 320;
    const READY_BYTES: u64 = 4;
    const TIMER_BYTES: usize = 20;
    const SUSPECT_BYTES: usize = 32;
    let delays = group.backlog.timers() * TIMER_BYTES + group.backlog.ready.due_message_bytes();
    let failures = group.backlog.isolation.suspects() * SUSPECT_BYTES + group.dead_letters.memory_bytes();
    (group.members.leases() * LEASE_BYTES + delays + failures) as u64 + group.backlog.ready.len() * READY_BYTES
}

/// Whether the pool is exhausted, and this group has a good part of it.
pub(super) fn lacks_memory(group: &Dispatcher, cx: &Leader<'_>) -> bool {
    let pools = cx.env.memory();
    pools.is_exhausted(Pool::Queues) && memory_bytes(group) >= pools.floor(Pool::Queues) / 4
}

pub(super) fn waiting(group: &Dispatcher, state: &Ledgers, end: u64) -> Waiting {
    let spare = if group.is_paused { 0 } else { group.members.spare(group.config.exclusive).sum::<usize>() as u64 };
    let unindexed = state.of(group.id).unsettled(group.backlog.indexed, end);
    let kept = Load { messages: if group.dead_letters.keeps_all { group.backlog.dead.len() } else { 0 }, bytes: 0 };
    Waiting { ready: group.backlog.ready.load().plus(kept), unindexed, spare }
}

pub(super) fn response(group: &Dispatcher, cx: &Leader<'_>, request: DescribeWork) -> proto::DescribeWorkOk {
    const MAX_LISTED: usize = 1_000;
    let consumers = group.members.by_age().enumerate().filter(|(_, member)| member.is_consumer());
    let listed = consumers.take(if request.lists_consumers { MAX_LISTED } else { 0 }).map(|(place, member)| {
        proto::ListedConsumer {
            details: member.details.as_deref().cloned(),
            priority: member.priority(),
            leased: member.leases.len() as u64,
            is_standby: group.config.exclusive && place > 0,
        }
    });
    proto::DescribeWorkOk { listed_consumers: listed.collect(), ..describe(group, cx, request.keys) }
}

fn describe(group: &Dispatcher, cx: &Leader<'_>, keys: Range<u64>) -> proto::DescribeWorkOk {
    let WorkGauges { ready, delayed, leased, blocked, dead, members } = gauges(group, cx.state, cx.applied);
    let ledger = cx.state.of(group.id);
    let backlog = &group.backlog;
    let first_unsettled = ledger.next_unsettled(backlog.start).min(cx.stable_end());
    let between = |from: i64, to: i64| to.saturating_sub(from).max(0).cast_unsigned();
    let oldest =
        group.arrivals.times.range(..=first_unsettled).next_back().filter(|_| first_unsettled < backlog.read_end());
    proto::DescribeWorkOk {
        ready,
        delayed,
        leased,
        blocked,
        dead,
        scheduled: backlog.timetable.offsets.len(),
        first_unsettled,
        high_watermark: cx.stable_end(),
        members: members as u32,
        consumers: group.consumers.count(&group.members) as u32,
        sealed_version: ledger.progress.sealed_version,
        acked: ledger.progress.acked,
        dead_lettered: ledger.progress.dead_lettered,
        dropped: ledger.progress.dropped,
        dead_letter_error: group.dead_letters.error().filter(|_| dead > 0).unwrap_or_default(),
        oldest_age_ms: oldest.map(|(_, time)| between(*time, cx.time)),
        ready_age_ms: group.head().map(|head| between(head.due, cx.time)),
        next_due_ms: backlog
            .next_due()
            .filter(|_| delayed > 0 && backlog.unread.is_empty())
            .map(|due| between(cx.time, due)),
        waiting: reasons(group, cx),
        listed_consumers: Vec::new(),
        totals: Some(group.members.totals),
        keys: unsettled_keys(backlog, keys, group.config.exclusive).filter(|_| group.is_ordered()),
    }
}

/// Its dead letters and failures are those since the previous sample.
pub(super) fn sample(group: &mut Dispatcher, cx: &Leader<'_>) -> QueueDepth {
    let now = describe(group, cx, 0..0);
    let before = std::mem::replace(&mut group.sampled_dead_letters, now.dead_lettered);
    QueueDepth {
        ready: examined(group, cx.state, cx.applied).ready,
        unsettled: now.ready + now.delayed + now.leased + now.blocked + now.dead,
        oldest_age_ms: now.oldest_age_ms.unwrap_or(0),
        ready_age_ms: now.ready_age_ms.unwrap_or(0),
        dead_letters: now.dead_lettered.saturating_sub(before),
        has_workers: now.members > 0,
        failed: std::mem::take(&mut group.failed),
    }
}

/// The texts have no counts, so that those of all partitions can be merged.
fn reasons(group: &Dispatcher, cx: &Leader<'_>) -> Vec<String> {
    let Dispatcher { backlog, members, config, is_paused, .. } = group;
    let first = backlog.ready.first();
    let has_unindexed = backlog.indexed < cx.stable_end();
    let has_workers = members.len() + group.sharers.len() > 0;
    let is_isolated = first.is_some_and(|offset| backlog.isolation.messages.contains(offset));
    let is_unserved = first.is_some() && !is_paused && members.next(config.exclusive, is_isolated, None).is_none();
    let is_stopped = has_unindexed && group.is_ordered() && backlog.indexed >= group.expansion.limit(cx);
    let reasons = [
        (group.survey.is_counting(cx, backlog), "the leader has not read the whole backlog, so fewer may be ready"),
        (!backlog.unread.is_empty(), "the leader has not read all delayed messages, so more may be due"),
        (first.is_some() && *is_paused, "the group is paused"),
        (first.is_some() && cx.check_space().is_err(), "the leader has no disk space to record progress"),
        (is_unserved && !has_workers, "no worker is connected"),
        (is_unserved && has_workers && is_isolated, "a message that may crash workers waits for an idle one"),
        (is_unserved && members.len() > 0 && !is_isolated, "the workers are busy"),
        (is_unserved && has_workers && members.len() == 0, "no share consumer is fetching"),
        (!backlog.delayed.is_empty(), "a delay or a retry backoff has not passed"),
        (backlog.blocked.len() > backlog.fenced.len(), "an earlier message with the same key is unsettled"),
        (!backlog.fenced.is_empty(), "the key has an unsettled message from before partitions were added"),
        (is_stopped, "the backlog from before partitions were added goes first"),
        (has_unindexed && backlog.blocked.len() >= config.lookahead, "too many messages are blocked; raise lookahead"),
    ];
    reasons.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

pub(super) fn list(group: &Dispatcher, cx: &Leader<'_>, from: u64, limit: usize) -> proto::ListMessagesOk {
    let ledger = cx.state.of(group.id);
    let end = cx.stable_end();
    let first = ledger.next_unsettled(from.clamp(group.backlog.start.min(end), end));
    let offsets = std::iter::successors(Some(first), |offset| Some(ledger.next_unsettled(offset + 1)));
    let mut offsets = offsets.take_while(|offset| *offset < end);
    let summary = |offset| proto::MessageSummary {
        offset,
        state: group.backlog.state(offset) as i32,
        failures: ledger.failure(offset).count,
    };
    let messages = offsets.by_ref().take(limit).map(summary).collect();
    proto::ListMessagesOk { messages, more: offsets.next().is_some(), high_watermark: end }
}
