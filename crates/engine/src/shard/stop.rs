//! The orderly stop: refuse what is new, answer what was taken, write down what makes the next start short, end.

use lockgate_storage::journal::JournalWriter;
use lockgate_wire::MonoTime;
use lockgate_wire::replication::{Envelope, Message};

use super::Shard;
use crate::controller::{Controller, METADATA_GROUP};
use crate::limits::LAST_FRAMES_MS;
use crate::output::{Level, Output};
use crate::partition::Partition;

/// How long other nodes have to take over what a shard that stops leads.
const HAND_OVER_MS: u64 = 1_000;
/// How long a shard that drains goes on following other nodes: what their clients wait for may need it, if those stop too. Where much is
/// published it would never have written all of it down.
const FOLLOW_ON_MS: u64 = 1_000;
/// How often a stop looks whether it can go on.
const LOOK_EVERY_MS: u64 = 5;

/// A stop under way.
pub(super) struct Stopping {
    deadline: MonoTime,
    next_look: MonoTime,
    /// When it takes no more of what other nodes lead; `None` before it drains.
    follows_until: Option<MonoTime>,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Other nodes take over what this shard leads, until then at the latest.
    HandingOver(MonoTime),
    /// Requests are answered, segments and checkpoints are written.
    Draining,
    /// The journals' end marks are written.
    Ending,
    /// Nothing is left.
    Stopped,
}

impl Stopping {
    pub(super) fn deadline(&self) -> MonoTime {
        match self.step {
            Step::Stopped => MonoTime(u64::MAX),
            _ => self.next_look,
        }
    }
}

/// Whether a journal got anything in this life. One that did not ends as it ended the last time.
fn is_used(journal: &JournalWriter) -> bool {
    journal.counters().files > 0 || journal.pending_bytes() > 0
}

impl Shard {
    pub(super) fn stop(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        let now = self.core.now.mono;
        let deadline = now.plus_ms(self.core.node.limits.drain_ms);
        let step = Step::HandingOver(if self.peers.is_some() { now.plus_ms(HAND_OVER_MS) } else { now });
        self.stopping = Some(Stopping { deadline, next_look: now, follows_until: None, step });
        if self.peers.is_none() {
            self.drain();
        }
    }

    /// When the time is over that a stop has for what was taken; `None`: nobody said to stop.
    pub fn drained_by(&self) -> Option<MonoTime> {
        self.stopping.as_ref().map(|stopping| stopping.deadline)
    }

    /// Whether it stops, and others lead what they can. Only then it writes down what makes the next start short: until then publishers wait
    /// for the same disk.
    pub(super) fn has_handed_over(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| !matches!(stopping.step, Step::HandingOver(_)))
    }

    /// Whether its journals take nothing more, as they end.
    pub(super) fn has_drained(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| matches!(stopping.step, Step::Ending | Step::Stopped))
    }

    /// Whether it takes no more of the logs that other nodes lead.
    pub(super) fn follows_no_more(&self) -> bool {
        let until = self.stopping.as_ref().and_then(|stopping| stopping.follows_until);
        until.is_some_and(|until| until <= self.core.now.mono)
    }

    /// Whether this is more of such a log. The catalog's goes on: there are answers that wait for it.
    pub(super) fn is_too_late_for(&self, envelope: &Envelope) -> bool {
        envelope.group != METADATA_GROUP && matches!(envelope.message, Message::Append { .. }) && self.follows_no_more()
    }

    /// Clients are told to leave, and what they asked for is answered.
    fn drain(&mut self) -> Step {
        self.sessions.go_away(&mut self.core);
        self.dirty.extend(self.partitions.keys());
        if let Some(stopping) = &mut self.stopping {
            stopping.follows_until = Some(self.core.now.mono.plus_ms(FOLLOW_ON_MS));
            stopping.step = Step::Draining;
        }
        Step::Draining
    }

    /// Has other nodes take over what is led here. True once nothing is, or nobody can.
    fn hand_over_all(&mut self) -> bool {
        let partitions = self.partitions.values().filter(|partition| partition.leads_in().is_some());
        let groups = partitions.map(|partition| partition.group);
        let catalog = self.controller.as_ref().and_then(Controller::leads_in).map(|_| METADATA_GROUP);
        let mut is_done = true;
        for group in groups.chain(catalog).collect::<Vec<_>>() {
            is_done &= !self.core.host.hand_over_to_any(group);
        }
        is_done
    }

    pub(super) fn go_on_stopping(&mut self) {
        let Some(stopping) = &mut self.stopping else { return };
        let now = self.core.now.mono;
        stopping.next_look = now.plus_ms(LOOK_EVERY_MS);
        let (step, late) = (stopping.step, stopping.deadline <= now);
        let left_ms = stopping.deadline.ms_since(now).max(LAST_FRAMES_MS);
        let next = match step {
            Step::HandingOver(until) => {
                if !self.hand_over_all() && now < until {
                    return;
                }
                self.drain()
            }
            Step::Draining => {
                if !self.buffered_is_synced() {
                    self.sync_buffered();
                }
                self.dirty.extend(self.partitions.iter().filter(|(_, p)| !p.is_settled()).map(|(id, _)| *id));
                if !late && !self.is_settled() {
                    return;
                }
                if late {
                    let (requests, ms) = (self.core.metrics.unanswered_requests, self.core.node.limits.drain_ms);
                    self.core.metrics.requests_cut_off = requests;
                    let left = if requests > 0 {
                        format!("requests that are cut off, with an unknown outcome: {requests}")
                    } else {
                        let partitions = self.partitions.values().filter(|partition| !partition.is_settled()).count();
                        format!(
                            "partitions that are not written down: {partitions}; nothing is lost, the next start has \
                             more to read"
                        )
                    };
                    let message = format!("the drain took too long (shutdown.drain_timeout = {ms} ms): {left}");
                    self.core.log(Level::Warn, message);
                }
                self.end_sessions_and_journals(u32::try_from(left_ms).unwrap_or(u32::MAX));
                Step::Ending
            }
            Step::Ending => {
                let journals = &self.core.journals;
                let ended = [&journals.synced, &journals.buffered]
                    .iter()
                    .all(|j| j.is_ended() || !is_used(j) || j.poison().is_some());
                if !ended && !late {
                    return;
                }
                self.core.out.push(Output::Stopped);
                Step::Stopped
            }
            Step::Stopped => return,
        };
        if let Some(stopping) = &mut self.stopping {
            stopping.step = next;
        }
        if next == Step::Ending {
            self.start_journal_writes();
        }
    }

    /// `left_ms` is how long the last frames may take.
    fn end_sessions_and_journals(&mut self, left_ms: u32) {
        // Whatever is asked from now on, by a shard that is not as far, is refused before it reaches a journal.
        self.partitions.for_each(Partition::shut);
        self.core.host.poison();
        self.advance_groups();
        self.pass_on_replies();
        self.sessions.end_all(&mut self.core, left_ms);
        for journal in [&mut self.core.journals.synced, &mut self.core.journals.buffered] {
            if is_used(journal) {
                journal.end();
            }
        }
    }

    fn is_settled(&self) -> bool {
        let controller = self.controller.as_ref().is_none_or(crate::controller::Controller::is_settled);
        let partitions = self.partitions.values().all(Partition::is_settled);
        let journals = self.core.writing == [None; 2] && self.buffered_is_synced();
        controller && partitions && journals && self.sessions.are_settled() && self.core.files.is_empty()
    }
}
