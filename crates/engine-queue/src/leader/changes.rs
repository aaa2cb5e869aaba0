//! A work group's decisions on their way into the log, and the requests that wait for their commit.

use std::collections::VecDeque;
use std::sync::Arc;

use lockgate_engine_base::api::{Origin, Response};
use lockgate_engine_base::runtime::Outbox;
use lockgate_engine_service::PROPOSE_AGAIN_MS;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime};

use crate::Leader;
use crate::state::{Failure, LoggedLease, Presence, WorkChange};

/// An upper bound on the encoded size of one decision.
const DECISION_BYTES: usize = 64;
/// Decisions in one entry, which bounds the time to apply it.
const ENTRY_DECISIONS: usize = 16_384;
/// Uncommitted decisions at which the leader stops making more of its own.
const BACKLOG_DECISIONS: u64 = 100_000;

/// A decision about an offset.
pub(super) enum Decision {
    Acked,
    DeadLettered,
    Dropped,
    Skipped,
    Failed(Failure),
    StartAt,
    DropBelow,
    /// The offsets up to this one are purged.
    DroppedRange(u64),
    /// Of this priority.
    Horizon(u8),
    Presence(Presence),
    /// Whether the member with this id is a consumer.
    Consumer(bool),
    Fencing,
    Lease(LoggedLease),
    /// The end of this member's reservation.
    Reservation(u64),
    Error(Arc<str>),
    /// The offsets up to this one have no message: they are compacted, aborted or markers.
    Removed(u64),
    /// The unsettled messages up to this offset were published with a delay.
    DelayedRun(u64),
    /// Only records the lease clock.
    Tick,
}

/// Decisions are numbered in order, from 1.
#[derive(Default)]
pub(super) struct Changes {
    unproposed: VecDeque<(Decision, u64)>,
    decided: u64,
    /// Each entry in flight, with the number of its last decision.
    proposed: VecDeque<(LogIndex, u64)>,
    committed: u64,
    /// Each with the number of the last decision that it depends on.
    requests: VecDeque<(u64, Origin, Response)>,
    propose_at: MonoTime,
}

impl Changes {
    pub(super) fn push(&mut self, decision: Decision, offset: u64) {
        self.unproposed.push_back((decision, offset));
        self.decided += 1;
    }

    /// Responds once all decisions so far are committed.
    pub(super) fn respond_when_committed(
        &mut self,
        outbox: &mut Outbox,
        origin: Origin,
        response: impl Into<Response>,
    ) {
        if self.committed == self.decided {
            return outbox.respond(origin, response);
        }
        self.requests.push_back((self.decided, origin, response.into()));
    }

    pub(super) fn release_buffers(&mut self) {
        self.unproposed.shrink_to_fit();
        self.proposed.shrink_to_fit();
        self.requests.shrink_to_fit();
    }

    /// The number of the last decision.
    pub(super) fn decided(&self) -> u64 {
        self.decided
    }

    pub(super) fn is_proposed(&self, decision: u64) -> bool {
        decision <= self.decided - self.unproposed.len() as u64
    }

    pub(super) fn is_committed(&self, decision: u64) -> bool {
        decision <= self.committed
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(super) fn is_congested(&self) -> bool {
        self.decided - self.committed >= BACKLOG_DECISIONS
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        (!self.unproposed.is_empty()).then_some(self.propose_at)
    }

    pub(super) fn propose(&mut self, cx: &mut Leader<'_>, group: u64, lease_clock_ms: u64) {
        while !self.unproposed.is_empty() {
            let mut bytes = 0;
            let max = cx.max_entry_bytes().min(ENTRY_DECISIONS * DECISION_BYTES);
            let fitting = self.unproposed.iter().take_while(|(decision, _)| {
                bytes += DECISION_BYTES + if let Decision::Error(text) = decision { text.len() } else { 0 };
                bytes <= max
            });
            let count = fitting.count();
            let mut change = WorkChange { group, time_ms: cx.time, lease_clock_ms, ..WorkChange::default() };
            for &(ref decision, offset) in self.unproposed.range(..count) {
                match *decision {
                    Decision::Acked => change.acked.push(offset),
                    Decision::DeadLettered => change.dead_lettered.push(offset),
                    Decision::Dropped => change.dropped.push(offset),
                    Decision::Skipped => change.skipped.push(offset),
                    Decision::Failed(failure) => {
                        change.leases.remove(&offset);
                        change.failed.insert(offset, failure);
                    }
                    Decision::Lease(lease) => drop(change.leases.insert(offset, lease)),
                    Decision::Error(ref text) => drop(change.errors.insert(offset, text.to_string())),
                    Decision::Removed(end) => drop(change.removed.insert(offset, end)),
                    Decision::Reservation(member) => drop(change.reservations.insert(member, offset)),
                    Decision::Fencing => change.fencing = offset,
                    Decision::Consumer(is_present) => drop(change.consumers.insert(offset, is_present)),
                    Decision::DelayedRun(end) => drop(change.delayed_runs.insert(offset, end)),
                    Decision::Tick => {}
                    Decision::StartAt => change.start_at = offset,
                    Decision::DropBelow => change.drop_below = offset,
                    Decision::DroppedRange(end) => drop(change.dropped_ranges.insert(offset, end)),
                    Decision::Horizon(0) => change.horizon = Some(offset),
                    Decision::Horizon(priority) => drop(change.priority_horizons.insert(priority.into(), offset)),
                    Decision::Presence(presence) => change.presence = Some(presence),
                }
            }
            let Ok(index) = cx.propose(&change) else {
                self.propose_at = cx.now().plus_ms(PROPOSE_AGAIN_MS);
                return;
            };
            self.unproposed.drain(..count);
            self.proposed.push_back((index, self.decided - self.unproposed.len() as u64));
        }
        self.unproposed.shrink_to(1_024);
        self.propose_at = cx.now();
    }

    pub(super) fn applied(&mut self, outbox: &mut Outbox, index: LogIndex) {
        while let Some((_, last)) = self.proposed.pop_front_if(|(at, _)| *at <= index) {
            self.committed = last;
        }
        while let Some((_, origin, response)) = self.requests.pop_front_if(|(last, ..)| *last <= self.committed) {
            outbox.respond(origin, response);
        }
    }

    /// Rejects the waiting requests. One of which a part may be in the log has an unknown outcome.
    pub(super) fn end(self, outbox: &mut Outbox, error: &Error) {
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the leader stopped before the settle was committed");
        let proposed = self.decided - self.unproposed.len() as u64;
        let mut previous = self.committed;
        for (last, origin, _) in self.requests {
            outbox.reject(origin, if previous <= proposed { &unknown } else { error });
            previous = last;
        }
    }
}
