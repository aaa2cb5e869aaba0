//! The loop of each shard: take what is ready, bounded; handle it; finish the round; carry the outputs out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockgate_engine::{Input, Lane, Output, Shard};
use lockgate_storage::journal::JournalKind;
use lockgate_wire::{ConnectionId, Frame, Op};

use super::network::side_of;
use super::work::Work;
use super::{Cluster, Happening, Place};
use crate::invariants::{bounds_hold, look_at, scrubs_find_damage_only};
use crate::steps::trace_input;
use crate::time::{Time, US};

/// Inputs and frames that a round takes at most.
const ROUND_MAX: u64 = 64;
/// Frames of one connection that a round takes at most.
const FRAMES_MAX: u64 = 16;
/// A deadline that stays in the past is a loop; so many ticks for one deadline are enough to tell.
const TICKS_PER_DEADLINE_MAX: u32 = 1000;

/// A shard of the running process and what is around it.
pub(super) struct Slot {
    pub(super) shard: Shard,
    inbox: VecDeque<Input>,
    /// Connections with bytes that the shard may want.
    readable: BTreeSet<ConnectionId>,
    /// Connections whose bytes went out since the last round.
    written: BTreeSet<ConnectionId>,
    /// What the disk does for it, and when it began with that.
    pub(super) works: BTreeMap<u64, (Time, Work)>,
    /// When each lane is free.
    pub(super) lanes: BTreeMap<Lane, Time>,
    /// How many files each journal had when it was first written to.
    pub(super) found_files: BTreeMap<JournalKind, u64>,
    /// When the last that each other shard sent arrives.
    pub(super) mesh: BTreeMap<usize, Time>,
    /// When the last of the work on secrets ends.
    pub(super) secrets: Time,
    pub(super) is_ready: bool,
    pub(super) is_stopped: bool,
    round_is_planned: bool,
    pub(super) busy_until: Time,
    tick_at: Time,
    /// The last deadline that a tick was for, and how many were.
    ticks: (Time, u32),
    gone: bounds_hold::Gone,
}

impl Slot {
    pub(super) fn new(shard: Shard) -> Self {
        Self {
            shard,
            inbox: VecDeque::new(),
            readable: BTreeSet::new(),
            written: BTreeSet::new(),
            works: BTreeMap::new(),
            lanes: BTreeMap::new(),
            found_files: BTreeMap::new(),
            mesh: BTreeMap::new(),
            secrets: 0,
            is_ready: false,
            is_stopped: false,
            round_is_planned: false,
            busy_until: 0,
            tick_at: Time::MAX,
            ticks: (0, 0),
            gone: bounds_hold::Gone::default(),
        }
    }
}

impl Cluster {
    /// The shard at a place, if its process still lives.
    pub(super) fn slot(&mut self, place: Place) -> Option<&mut Slot> {
        let machine = self.machines.get_mut(place.node).filter(|machine| machine.process == place.process)?;
        machine.shards.get_mut(place.shard)
    }

    /// Puts an input into a shard's inbox and wakes it.
    pub(super) fn give(&mut self, place: Place, input: Input) {
        if let Some(slot) = self.slot(place) {
            slot.inbox.push_back(input);
            self.plan_round(place);
        }
    }

    /// Bytes that a shard sent have left.
    pub(super) fn wrote(&mut self, place: Place, connection: ConnectionId) {
        if let Some(slot) = self.slot(place) {
            slot.written.insert(connection);
            self.plan_round(place);
        }
    }

    /// A connection may have something for a shard.
    pub(super) fn may_read(&mut self, place: Place, connection: ConnectionId) {
        if let Some(slot) = self.slot(place) {
            slot.readable.insert(connection);
            self.plan_round(place);
        }
    }

    pub(super) fn plan_round(&mut self, place: Place) {
        let at = self.now + self.rng.below(20 * US);
        let Some(slot) = self.slot(place) else { return };
        if !std::mem::replace(&mut slot.round_is_planned, true) {
            let at = slot.busy_until.max(at);
            self.queue.push(at, Happening::Round { place });
        }
    }

    pub(super) fn round(&mut self, place: Place) {
        let Some(slot) = self.slot(place) else { return };
        let busy_until = slot.busy_until;
        if busy_until > self.now {
            // It stands still since this was planned.
            return self.queue.push(busy_until, Happening::Round { place });
        }
        let now = self.machines[place.node].reads_clock(self.now);
        let inputs_max = self.rng.within(1..=ROUND_MAX);
        let took = 1 + self.rng.below(2 * self.plan.round);
        let slot = &mut self.machines[place.node].shards[place.shard];
        slot.round_is_planned = false;
        slot.busy_until = self.now + took;
        let mut outputs = Vec::new();
        for _ in 0..inputs_max {
            let Some(input) = slot.inbox.pop_front() else { break };
            trace_input(&mut self.trace, self.now, place.who(), &input);
            slot.shard.handle(now, input, &mut outputs);
        }
        for connection in std::mem::take(&mut slot.written) {
            let (number, side) = side_of(connection);
            let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[side].is_gone) else { continue };
            let input = Input::Written { connection, bytes: std::mem::take(&mut link.sides[side].written) };
            trace_input(&mut self.trace, self.now, place.who(), &input);
            slot.shard.handle(now, input, &mut outputs);
        }
        let readable: Vec<_> = slot.readable.iter().copied().collect();
        let turn = if readable.is_empty() { 0 } else { self.rng.below(readable.len() as u64) as usize };
        for connection in readable[turn..].iter().chain(&readable[..turn]) {
            self.read_frames(place, *connection, &mut outputs);
        }
        self.machines[place.node].shards[place.shard].shard.finish_round(now, &mut outputs);
        self.carry_out(place, outputs);
        self.plan_tick(place);
        self.look_at_bounds(place);
        if self.slot(place).is_some_and(|slot| !slot.inbox.is_empty() || !slot.readable.is_empty()) {
            self.plan_round(place);
        }
    }

    fn look_at_bounds(&mut self, place: Place) {
        let (config, is_hurt) = (self.machines[place.node].config.clone(), self.machines[place.node].is_hurt);
        let Some(slot) = self.slot(place) else { return };
        for (name, verdict) in look_at(&mut slot.shard, &mut slot.gone, &config) {
            if let Err(text) = verdict
                && !(is_hurt && name == scrubs_find_damage_only::NAME)
            {
                self.report(name, format!("{place:?}: {text}"));
            }
        }
    }

    /// Decodes frames of a connection while the shard wants them.
    fn read_frames(&mut self, place: Place, connection: ConnectionId, outputs: &mut Vec<Output>) {
        let now = self.machines[place.node].reads_clock(self.now);
        let frames_max = self.rng.within(1..=FRAMES_MAX);
        // Of parts shards hear where ways may be slow. Elsewhere they do not, so that earlier seeds go on as they did.
        let tells_parts = self.plan.slow_ways.is_some();
        let slot = &mut self.machines[place.node].shards[place.shard];
        let (number, at) = side_of(connection);
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[at].is_gone) else {
            slot.readable.remove(&connection);
            return;
        };
        let side = &mut link.sides[at];
        for _ in 0..frames_max {
            if side.unreadable {
                side.unread.clear();
                break;
            }
            if !slot.shard.may_read(connection) {
                side.paused = true;
                break;
            }
            let has_moved = std::mem::take(&mut side.has_moved);
            let input = match Frame::decode(&mut side.unread, slot.shard.frame_limit(connection)) {
                Ok(Some(frame)) => {
                    if frame.op() == Some(Op::Publish) {
                        self.published_at = self.now;
                        self.forwarding.client_sent(connection, &frame);
                    }
                    Input::FrameReceived { connection, frame }
                }
                Ok(None) if has_moved && tells_parts => Input::BytesReceived { connection },
                Ok(None) => break,
                Err(error) => {
                    side.unreadable = true;
                    Input::BadBytes { connection, error }
                }
            };
            trace_input(&mut self.trace, self.now, place.who(), &input);
            slot.shard.handle(now, input, outputs);
        }
        let wants_more = !side.paused
            && !side.unreadable
            && Frame::missing(&side.unread, slot.shard.frame_limit(connection)).map_or(true, |missing| missing == 0);
        let is_at_end = side.ended && !wants_more && !side.paused;
        if !wants_more {
            slot.readable.remove(&connection);
        }
        if is_at_end {
            self.loses(number, at);
        }
    }

    fn plan_tick(&mut self, place: Place) {
        let now = self.now;
        let Some(deadline) = self.slot(place).and_then(|slot| slot.shard.next_deadline()) else { return };
        let at = self.machines[place.node].time_of(deadline).max(now);
        let Some(slot) = self.slot(place) else { return };
        if at < slot.tick_at {
            slot.tick_at = at;
            self.queue.push(at, Happening::Tick { place });
        }
    }

    pub(super) fn tick(&mut self, place: Place) {
        let now = self.now;
        let Some(slot) = self.slot(place).filter(|slot| slot.tick_at == now) else { return };
        slot.tick_at = Time::MAX;
        let Some(deadline) = slot.shard.next_deadline() else { return };
        let deadline = self.machines[place.node].time_of(deadline);
        if deadline > now {
            return self.plan_tick(place);
        }
        let slot = &mut self.machines[place.node].shards[place.shard];
        slot.ticks = if slot.ticks.0 == deadline { (deadline, slot.ticks.1 + 1) } else { (deadline, 1) };
        if slot.ticks.1 > TICKS_PER_DEADLINE_MAX {
            let text = format!("{place:?} asks for a tick at {:.6} ms again and again", deadline as f64 / 1e6);
            return self.report("the_run_moves_on", text);
        }
        self.give(place, Input::Tick);
    }
}
