//! Routed dead letters on their way to their topics. Each topic has a lane of its own, which keeps the order, so one that
//! is full or has no leader delays no other.

use std::collections::{BTreeMap, VecDeque};

use lockgate_catalog::view::TopicView;
use lockgate_wire::batch::Record;
use lockgate_wire::{MonoTime, TopicId};
use roaring::RoaringTreemap;

use super::message::record_bytes;
use super::republish::Batches;
use crate::runtime::Ticket;
use crate::service::leader::Leader;

/// The pause after a failure.
pub(super) const RETRY_MS: u64 = 500;
/// The publishes and the bytes in flight at which no further lane sends.
const MAX_PUBLISHES: usize = 256;
const MAX_BYTES: usize = 16 << 20;
/// The letters in all lanes at which routing pauses.
const MAX_LETTERS: usize = 4_000_000;
/// A message's entry in a B-tree whose nodes are half full.
const PROGRESS_BYTES: usize = 48;

#[derive(Default)]
struct Lane {
    /// Without those in flight.
    offsets: VecDeque<u64>,
    /// What it has in flight.
    publishes: usize,
    bytes: usize,
    /// Set from a failure until the next attempt has succeeded.
    retry_at: Option<MonoTime>,
}

/// How far a message has come.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    /// The lanes that still have it.
    lanes: usize,
    /// Whether some topic has committed it. The others may have been deleted.
    pub(super) is_stored: bool,
}

#[derive(Default)]
pub(super) struct Lanes {
    by_target: BTreeMap<TopicId, Lane>,
    in_flight: BTreeMap<Ticket, (TopicId, Vec<u64>)>,
    progress: BTreeMap<u64, Progress>,
    /// The sums over all lanes.
    letters: usize,
    bytes: usize,
    /// The lane at which the last step has stopped.
    turn: Option<TopicId>,
    /// The messages that have left their last lane.
    pub(super) finished: Vec<(u64, Progress)>,
    /// The last failure that has not been reported.
    pub(super) error: Option<String>,
}

impl Lanes {
    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.letters >= MAX_LETTERS
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.letters * size_of::<u64>() + self.progress.len() * PROGRESS_BYTES + self.bytes
    }

    pub(super) fn is_failing(&self) -> bool {
        self.by_target.values().any(|lane| lane.retry_at.is_some())
    }

    pub(super) fn add(&mut self, offset: u64, targets: &[TopicId]) {
        self.progress.insert(offset, Progress { lanes: targets.len(), is_stored: false });
        self.letters += targets.len();
        targets.iter().for_each(|target| self.by_target.entry(*target).or_default().offsets.push_back(offset));
    }

    fn leave(&mut self, offset: u64, is_stored: bool) {
        let Some(progress) = self.progress.get_mut(&offset) else { return };
        self.letters -= 1;
        progress.lanes -= 1;
        progress.is_stored |= is_stored;
        if progress.lanes == 0 {
            self.finished.extend(self.progress.remove_entry(&offset));
        }
    }

    /// Sends the next batch of each idle lane, and returns when a paused one is due. `letter` returns `None` while a
    /// record is being read. The lanes share one reader, so the lane that waits for it keeps its turn.
    pub(super) fn send(
        &mut self,
        cx: &mut Leader<'_>,
        dead: &RoaringTreemap,
        mut letter: impl FnMut(&mut Leader<'_>, u64, &TopicView) -> Option<Record>,
    ) -> Option<MonoTime> {
        let (view, now, turn) = (cx.env.view.clone(), cx.now(), self.turn.take().unwrap_or(TopicId(0)));
        let in_turn = self.by_target.range(turn..).chain(self.by_target.range(..turn));
        let idle = in_turn.filter(|(_, lane)| lane.publishes == 0 && lane.retry_at.is_none_or(|at| at <= now));
        for id in idle.map(|(id, _)| *id).take(MAX_PUBLISHES).collect::<Vec<_>>() {
            if self.in_flight.len() >= MAX_PUBLISHES || self.bytes >= MAX_BYTES {
                self.turn = Some(id);
                break;
            }
            let Some(mut lane) = self.by_target.remove(&id) else { continue };
            let Some(target) = view.topic(id) else {
                lane.offsets.into_iter().for_each(|offset| self.leave(offset, false));
                continue;
            };
            let mut batches = Batches::new(target);
            for _ in 0..lane.offsets.len() {
                let Some(&offset) = lane.offsets.front() else { break };
                if dead.contains(offset) {
                    let Some(record) = letter(cx, offset, target) else {
                        self.turn = Some(id);
                        break;
                    };
                    match batches.push(cx, offset, &record) {
                        Ok(true) => lane.bytes += record_bytes(&record),
                        Ok(false) => break,
                        Err(error) => {
                            self.error = Some(format!("message {offset} cannot be encoded: {error}"));
                            lane.retry_at = Some(now.plus_ms(RETRY_MS));
                            lane.offsets.push_back(offset);
                        }
                    }
                } else {
                    self.leave(offset, false);
                }
                lane.offsets.pop_front();
            }
            let sent = batches.send(cx);
            lane.publishes = sent.len();
            self.bytes += lane.bytes;
            self.in_flight.extend(sent.into_iter().map(|(ticket, offsets)| (ticket, (id, offsets))));
            self.keep(id, lane);
            if self.turn.is_some() {
                break;
            }
        }
        // A response or the end of a read starts the next step.
        let is_waiting = self.turn.is_some() || self.in_flight.len() >= MAX_PUBLISHES;
        let idle = self.by_target.values().filter(|lane| lane.publishes == 0);
        idle.map(|lane| lane.retry_at.unwrap_or(now)).filter(|at| *at > now || !is_waiting).min()
    }

    fn keep(&mut self, id: TopicId, lane: Lane) {
        if lane.publishes > 0 || !lane.offsets.is_empty() {
            self.by_target.insert(id, lane);
        }
    }

    /// Ignores the requests of others.
    pub(super) fn rpc_done(&mut self, now: MonoTime, ticket: Ticket, error: Option<&str>) {
        let Some((id, offsets)) = self.in_flight.remove(&ticket) else { return };
        let mut lane = self.by_target.remove(&id).expect("a lane stays while it has a publish in flight");
        lane.publishes -= 1;
        if lane.publishes == 0 {
            self.bytes -= std::mem::take(&mut lane.bytes);
        }
        if let Some(error) = error {
            self.error = Some(error.to_owned());
            lane.retry_at = Some(now.plus_ms(RETRY_MS));
            offsets.into_iter().rev().for_each(|offset| lane.offsets.push_front(offset));
        } else {
            lane.retry_at.take_if(|at| *at <= now);
            offsets.into_iter().for_each(|offset| self.leave(offset, true));
        }
        self.keep(id, lane);
    }
}
