//! A group of Kafka's classic protocol: all members join, their leader computes an assignment, and each fetches its part.
//!
//! Only assignments and departures are replicated. A member gets its assignment after that is committed, and a commit
//! is checked against the stored generation, so no member of an earlier generation can overwrite a later one's offsets.
//! A new coordinator continues with the stored generation; members that were rebalancing join again.

mod seat;

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_engine_base::api::Origin;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_service::PROPOSE_AGAIN_MS;
use lockgate_wire::classic_consumer::PROTOCOL_TYPE;
use lockgate_wire::name::shown;
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::proto::{self, ClassicGroupOk, ClassicOutcome};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime};
use prost::Message;

use self::seat::{Seat, common, elect_protocol};
use super::membership::MAX_MEMBERS;
use super::queries::{is_assigned, with_selected_protocol};
use crate::group::Leader;
use crate::group::emptied::retention_end;
use crate::group::state::{Action, Group, GroupChange, Member, Membership, unknown_member};

/// How long the first rebalance of an empty group waits for further members.
const INITIAL_DELAY_MS: u64 = 300;
/// The least time that a rebalance waits for a member.
pub(super) const MIN_REBALANCE_TIMEOUT_MS: u32 = 1_000;
/// The metadata and assignments of one group's members. They have to fit a log entry and a response.
const MAX_GROUP_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    /// Ends when all members have joined, or without the late ones.
    Joining {
        not_before: Option<MonoTime>,
        deadline: MonoTime,
    },
    /// Waits for the leader's assignment.
    Syncing {
        deadline: MonoTime,
    },
    Stable,
}

pub(super) struct ClassicRoster {
    name: String,
    generation: u64,
    phase: Phase,
    seats: BTreeMap<String, Seat>,
    /// Members with assignments that are not proposed yet.
    assigned: BTreeMap<String, Member>,
    /// The size of the seats, as of the last run.
    pub(super) bytes: usize,
    /// An entry may be due.
    pub(super) needs_plan: bool,
    /// One entry is in flight at a time.
    in_flight: Option<LogIndex>,
    retry_at: Option<MonoTime>,
    /// The members that have left, each with its request, until their removal is committed.
    leaving: Vec<(String, Origin)>,
}

pub(super) fn outcome(outcome: ClassicOutcome) -> ClassicGroupOk {
    ClassicGroupOk { outcome: outcome as i32, ..ClassicGroupOk::default() }
}

impl ClassicRoster {
    pub(super) fn new(cx: &Leader<'_>, name: &str) -> Self {
        let empty = Group::default();
        let group = cx.state.get(name).unwrap_or(&empty);
        let latest = group.members.values().map(|member| member.epoch).max().unwrap_or(group.generation);
        let mut roster = Self {
            name: name.to_owned(),
            // Members of the consumer protocol may have had later epochs.
            generation: latest.max(group.generation.saturating_sub(1)),
            phase: Phase::Stable,
            seats: group.members.iter().map(|(id, member)| (id.clone(), Seat::restore(member, cx.now()))).collect(),
            assigned: BTreeMap::new(),
            bytes: 0,
            needs_plan: true,
            in_flight: None,
            retry_at: None,
            leaving: Vec::new(),
        };
        if !is_assigned(group) {
            roster.rebalance(cx.now());
        }
        roster
    }

    pub(super) fn members(&self) -> usize {
        self.seats.len()
    }

    pub(super) fn is_rebalancing(&self) -> bool {
        self.phase != Phase::Stable && !self.seats.is_empty()
    }

    /// Whether a rebalance in progress lacks only its assignment, or the commit of that.
    pub(super) fn awaits_assignment(&self) -> bool {
        !matches!(self.phase, Phase::Joining { .. })
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.seats.values().all(|seat| seat.profile.protocol_type == PROTOCOL_TYPE)
    }

    /// Whether the replicated state says everything about the group, and no request waits.
    pub(super) fn is_settled(&self) -> bool {
        self.phase == Phase::Stable
            && self.assigned.is_empty()
            && !self.has_requests()
            && self.seats.values().all(|seat| seat.poll.is_none())
    }

    /// The group with the members of the rebalance in progress, which are not stored yet.
    pub(super) fn preview(&self, stored: Option<&Group>) -> Group {
        let members = self.seats.iter().map(|(id, seat)| (id.clone(), Arc::new(seat.stored())));
        Group { members: members.collect(), ..stored.cloned().unwrap_or_default() }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.seats.is_empty() && !self.needs_plan && !self.has_requests()
    }

    pub(super) fn has_requests(&self) -> bool {
        self.in_flight.is_some() || !self.leaving.is_empty()
    }

    /// Tells a member whose generation is not stored yet apart from one that was dropped.
    pub(super) fn check_commit(&self, cx: &Leader<'_>, id: &str, generation: u64) -> Result<(), Error> {
        if !self.seats.contains_key(id) || generation != self.generation || self.is_stored(cx, id) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::VersionMismatch,
            format!("group {} is rebalancing; nothing was committed", self.name),
        ))
    }

    fn is_stored(&self, cx: &Leader<'_>, id: &str) -> bool {
        let stored = cx.state.get(&self.name).and_then(|group| group.members.get(id));
        stored.is_some_and(|member| member.epoch == self.generation)
    }

    pub(super) fn handle(
        &mut self,
        cx: &mut Leader<'_>,
        origin: Origin,
        request: proto::ClassicGroup,
    ) -> Result<(), Error> {
        let proto::ClassicGroup { member: mut id, instance_id, generation, step, .. } = request;
        let is_holder = |(_, seat): &(&String, &Seat)| seat.profile.instance_id == instance_id;
        let holder =
            if instance_id.is_empty() { None } else { self.seats.iter().find(is_holder).map(|(id, _)| id.clone()) };
        let replaced = match (holder.filter(|holder| *holder != id), &step) {
            (Some(holder), Some(Step::Join(join))) if join.is_new && !self.seats.contains_key(&id) => Some(holder),
            (Some(holder), Some(Step::Leave(_))) if id.is_empty() => {
                id = holder;
                None
            }
            (Some(_), _) => return Err(self.fenced(&instance_id)),
            (None, _) => None,
        };
        if !self.seats.contains_key(&id) && !matches!(&step, Some(Step::Join(join)) if join.is_new) {
            return Err(unknown_member(&self.name, &shown(&id)));
        }
        let response = match step {
            Some(Step::Join(join)) => return self.join(cx, origin, (id, replaced), join),
            Some(Step::Leave(_)) => {
                self.remove(cx.env, cx.outbox, &id);
                self.leaving.push((id, origin));
                return Ok(());
            }
            _ if !self.is_current(&id, generation) => ClassicOutcome::StaleGeneration,
            Some(Step::Sync(sync)) => return self.sync(cx.env, cx.outbox, origin, &id, sync),
            Some(Step::Heartbeat(_)) | None => {
                self.seats.entry(id).and_modify(|seat| seat.keep_alive(cx.now()));
                if matches!(self.phase, Phase::Joining { .. }) {
                    ClassicOutcome::Rebalancing
                } else {
                    ClassicOutcome::Done
                }
            }
        };
        cx.outbox.respond(origin, outcome(response));
        Ok(())
    }

    /// After a downgrade from the consumer protocol, each member has its own generation until all have joined.
    fn is_current(&self, id: &str, generation: u64) -> bool {
        generation == self.generation
            || (generation > 0 && self.seats.get(id).is_some_and(|seat| seat.member.epoch == generation))
    }

    fn fenced(&self, instance_id: &str) -> Error {
        let message = format!("another member of group {} has the instance id {}", self.name, shown(instance_id));
        Error::new(ErrorKind::MemberFenced, message)
    }

    /// A static member's new id takes over the seat of `replaced`.
    fn join(
        &mut self,
        cx: &mut Leader<'_>,
        origin: Origin,
        (id, replaced): (String, Option<String>),
        join: proto::ClassicJoin,
    ) -> Result<(), Error> {
        let is_repeated = self.seats.get(&id).is_some_and(|seat| seat.attempt == join.attempt);
        if !is_repeated {
            if !self.accepts(replaced.as_ref().unwrap_or(&id), &join)? {
                cx.outbox.respond(origin, outcome(ClassicOutcome::InconsistentProtocol));
                return Ok(());
            }
            cx.check_space()?;
            self.seat(cx.env, cx.outbox, (&id, replaced), join);
        }
        let is_joining = matches!(self.phase, Phase::Joining { .. });
        self.seats.entry(id).and_modify(|seat| {
            seat.has_joined = is_joining;
            seat.wait(cx.env, cx.outbox, origin, true);
        });
        Ok(())
    }

    /// Whether the joiner shares a protocol with the members other than `own`.
    fn accepts(&self, own: &String, join: &proto::ClassicJoin) -> Result<bool, Error> {
        let others = self.seats.iter().filter(|(id, _)| *id != own).map(|(_, seat)| seat);
        let bytes = others.clone().map(Seat::size).sum::<usize>() + join.encoded_len();
        for (what, count, max) in
            [("members", others.clone().count() + 1, MAX_MEMBERS), ("bytes of metadata", bytes, MAX_GROUP_BYTES)]
        {
            if count > max {
                let message = format!("group {} would have {count} {what}; at most {max} are allowed", self.name);
                return Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64));
            }
        }
        Ok(join.profile.as_ref().is_some_and(|profile| {
            others.clone().all(|seat| seat.profile.protocol_type == profile.protocol_type)
                && common(&profile.protocols, others).next().is_some()
        }))
    }

    /// Records a join, and starts a rebalance unless the member can continue in the current generation.
    fn seat(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        (id, replaced): (&String, Option<String>),
        join: proto::ClassicJoin,
    ) {
        let now = env.now.mono;
        let was_empty = self.seats.is_empty();
        let previous = self.seats.remove(replaced.as_ref().unwrap_or(id));
        let is_known = previous.is_some();
        let mut seat = previous.unwrap_or_default();
        let has_same_topics = seat.member.topics == join.topics;
        let has_changed = seat.update(join);
        let continues = match (self.phase, &replaced) {
            (Phase::Stable, Some(_)) => has_same_topics && seat.profile.protocols.contains(&seat.profile.protocol),
            // A leader joins again to request a new assignment.
            (Phase::Stable, None) => is_known && !has_changed && !seat.profile.is_leader,
            (Phase::Syncing { .. }, None) => is_known && !has_changed,
            _ => false,
        };
        if let Some(replaced) = replaced {
            seat.reject(outbox, &self.fenced(&seat.profile.instance_id));
            self.assigned.remove(&replaced);
            self.assigned.extend(continues.then(|| (id.clone(), seat.stored())));
            self.needs_plan = true;
        }
        self.seats.insert(id.clone(), seat);
        if was_empty {
            let not_before = now.plus_ms(INITIAL_DELAY_MS);
            self.phase = Phase::Joining { not_before: Some(not_before), deadline: self.timeout(not_before) };
        } else if !continues {
            self.rebalance(now);
        }
    }

    fn sync(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        origin: Origin,
        id: &str,
        mut sync: proto::ClassicSync,
    ) -> Result<(), Error> {
        if matches!(self.phase, Phase::Syncing { .. }) && self.seats[id].profile.is_leader {
            for (id, seat) in &mut self.seats {
                seat.assign(sync.assignments.remove(id).unwrap_or_default());
                self.assigned.insert(id.clone(), seat.stored());
            }
            (self.phase, self.needs_plan) = (Phase::Stable, true);
        }
        self.seats.get_mut(id).into_iter().for_each(|seat| seat.wait(env, outbox, origin, false));
        Ok(())
    }

    fn timeout(&self, from: MonoTime) -> MonoTime {
        let longest = self.seats.values().map(|seat| seat.member.release_timeout_ms).max().unwrap_or(0);
        from.plus_ms(longest.max(MIN_REBALANCE_TIMEOUT_MS).into())
    }

    fn rebalance(&mut self, now: MonoTime) {
        if !matches!(self.phase, Phase::Joining { .. }) {
            self.phase = Phase::Joining { not_before: None, deadline: self.timeout(now) };
            for seat in self.seats.values_mut() {
                (seat.has_joined, seat.sync_by) = (seat.poll.is_some_and(|poll| poll.is_join), None);
            }
        }
    }

    fn remove(&mut self, env: &Env, outbox: &mut Outbox, id: &str) {
        if let Some(mut seat) = self.seats.remove(id) {
            seat.reject(outbox, &unknown_member(&self.name, id));
        }
        self.assigned.remove(id);
        self.needs_plan = true;
        self.rebalance(env.now.mono);
    }

    fn time_out(&mut self, env: &Env, outbox: &mut Outbox, is_late: impl Fn(&Seat) -> bool) {
        let late: Vec<String> = self.seats.iter().filter(|(_, seat)| is_late(seat)).map(|(id, _)| id.clone()).collect();
        outbox.metrics.groups.timeouts += late.len() as u64;
        late.iter().for_each(|id| self.remove(env, outbox, id));
    }

    /// Ends overdue sessions, advances a rebalance, and responds. Returns whether it has proposed an entry.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>) -> bool {
        let now = cx.now();
        self.time_out(cx.env, cx.outbox, |seat| seat.deadline() <= now);
        if matches!(self.phase, Phase::Syncing { deadline } if deadline <= now) {
            self.time_out(cx.env, cx.outbox, |seat| seat.profile.is_leader);
        }
        if let Phase::Joining { not_before, deadline } = self.phase {
            let not_before = not_before.filter(|at| *at > now);
            self.phase = Phase::Joining { not_before, deadline };
            if deadline <= now || (not_before.is_none() && self.seats.values().all(|seat| seat.has_joined)) {
                self.complete_join(cx.env, cx.outbox);
            }
        }
        self.confirm_leaves(cx);
        self.retry_at.take_if(|at| *at <= now);
        let has_proposed = self.needs_plan && self.in_flight.is_none() && self.retry_at.is_none() && self.propose(cx);
        self.respond(cx);
        self.bytes = self.seats.values().map(Seat::size).sum();
        has_proposed
    }

    /// Without disk space, a leave holds only as long as this coordinator does.
    fn confirm_leaves(&mut self, cx: &mut Leader<'_>) {
        // The entry in flight may store the member.
        if self.leaving.is_empty() || self.in_flight.is_some() {
            return;
        }
        let stored = cx.state.get(&self.name);
        let is_full = cx.check_space().is_err();
        let is_pending =
            |id: &String| !self.seats.contains_key(id) && stored.is_some_and(|group| group.members.contains_key(id));
        for (_, origin) in self.leaving.extract_if(.., |(id, _)| is_full || !is_pending(id)) {
            cx.outbox.respond(origin, outcome(ClassicOutcome::Done));
        }
    }

    fn complete_join(&mut self, env: &Env, outbox: &mut Outbox) {
        // A static member keeps its partitions until its session times out.
        self.time_out(env, outbox, |seat| !seat.has_joined && seat.profile.instance_id.is_empty());
        let deadline = self.timeout(env.now.mono);
        let joined = self.seats.iter().filter(|(_, seat)| seat.has_joined);
        let Some(leader) = joined.max_by_key(|(_, seat)| seat.profile.is_leader).map(|(id, _)| id.clone()) else {
            self.phase = Phase::Joining { not_before: None, deadline };
            return;
        };
        let protocol = elect_protocol(&self.seats);
        (self.generation, self.phase) = (self.generation + 1, Phase::Syncing { deadline });
        outbox.metrics.groups.rebalances += 1;
        for (id, seat) in &mut self.seats {
            (seat.member.epoch, seat.profile.is_leader) = (self.generation, *id == leader);
            seat.profile.protocol.clone_from(&protocol);
            seat.sync_by = seat.has_joined.then_some(deadline);
        }
    }

    fn propose(&mut self, cx: &mut Leader<'_>) -> bool {
        let stored = cx.state.get(&self.name);
        let deleted = cx.env.view.deleted_topics();
        let members = stored.into_iter().flat_map(|group| group.members.keys());
        let change = Membership {
            // A generation beyond the members' tells a new coordinator to rebalance.
            generation: self.generation + u64::from(matches!(self.phase, Phase::Joining { .. })),
            changed: self.assigned.clone(),
            is_consumer: false,
            empty_until_ms: retention_end(cx),
            time_ms: crate::group::usage::change_time(cx),
            removed: members.filter(|id| !self.seats.contains_key(*id)).cloned().collect(),
            deleted_topics: stored
                .into_iter()
                .flat_map(Group::committed_topics)
                .filter(|id| deleted.contains(*id))
                .collect(),
        };
        if change.changed.is_empty() && change.removed.is_empty() && change.deleted_topics.is_empty() {
            self.needs_plan = false;
            return false;
        }
        match cx.propose(&GroupChange { name: self.name.clone(), action: Some(Action::Membership(change)) }) {
            Ok(index) => {
                (self.in_flight, self.needs_plan) = (Some(index), false);
                self.assigned.clear();
            }
            Err(error) => {
                if error.kind == ErrorKind::RequestTooLarge {
                    self.reject_heartbeats(cx.outbox, &error);
                    self.assigned.clear();
                    self.rebalance(cx.now());
                }
                self.retry_at = Some(cx.now().plus_ms(PROPOSE_AGAIN_MS));
            }
        }
        self.in_flight.is_some()
    }

    pub(super) fn applied(&mut self, index: LogIndex) {
        self.in_flight.take_if(|at| *at == index);
    }

    fn respond(&mut self, cx: &mut Leader<'_>) {
        let leader = self.seats.iter().find(|(_, seat)| seat.profile.is_leader).map(|(id, _)| id);
        let mut responses = Vec::new();
        for (id, seat, poll) in self.seats.iter().filter_map(|(id, seat)| Some((id, seat, seat.poll?))) {
            let done = || ClassicGroupOk {
                generation: self.generation,
                protocol_type: seat.profile.protocol_type.clone(),
                protocol: seat.profile.protocol.clone(),
                ..ClassicGroupOk::default()
            };
            let response = match (poll.is_join, self.phase, seat.profile.is_leader) {
                // Another coordinator would fence a static member's new id until that is stored.
                (true, Phase::Stable, _) if !self.is_stored(cx, id) && poll.until > cx.now() => continue,
                (true, Phase::Stable, _) if !self.is_stored(cx, id) => outcome(ClassicOutcome::Pending),
                // A restarted static leader must watch the topics again. The assignment that it sends is ignored.
                (true, Phase::Syncing { .. } | Phase::Stable, true) => {
                    let members =
                        self.seats.iter().map(|(id, seat)| (id.clone(), with_selected_protocol(&seat.profile)));
                    ClassicGroupOk { leader: id.clone(), members: members.collect(), ..done() }
                }
                (true, Phase::Syncing { .. } | Phase::Stable, false) => {
                    ClassicGroupOk { leader: leader.cloned().unwrap_or_default(), ..done() }
                }
                (false, Phase::Joining { .. }, _) => outcome(ClassicOutcome::Rebalancing),
                (false, Phase::Stable, _) if self.is_stored(cx, id) => {
                    ClassicGroupOk { assignment: seat.profile.assignment.clone(), ..done() }
                }
                _ if poll.until <= cx.now() => outcome(ClassicOutcome::Pending),
                _ => continue,
            };
            responses.push((id.clone(), poll.origin, response));
        }
        for (id, origin, response) in responses {
            let is_pending = response.outcome() == ClassicOutcome::Pending;
            self.seats.entry(id).and_modify(|seat| {
                seat.poll = None;
                if !is_pending {
                    seat.keep_alive(cx.now());
                }
            });
            cx.outbox.respond(origin, response);
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let phase = match self.phase {
            Phase::Joining { not_before, deadline } => not_before.or(Some(deadline)),
            Phase::Syncing { deadline } => Some(deadline),
            Phase::Stable => None,
        };
        let seats = self.seats.values().flat_map(|seat| [Some(seat.deadline()), seat.poll.map(|poll| poll.until)]);
        seats.chain([phase, self.retry_at]).flatten().min()
    }

    pub(super) fn stop_waiting(&mut self, outbox: &mut Outbox, matches: impl Fn(&Origin) -> bool) {
        let error = Error::new(ErrorKind::Overloaded, "the request's session has changed; retry");
        let waiting = self.seats.values_mut().filter(|seat| seat.poll.is_some_and(|poll| matches(&poll.origin)));
        waiting.for_each(|seat| seat.reject(outbox, &error));
    }

    pub(super) fn reject_heartbeats(&mut self, outbox: &mut Outbox, error: &Error) {
        self.seats.values_mut().for_each(|seat| seat.reject(outbox, error));
    }

    /// Every step can be repeated, so none has an unknown outcome.
    pub(super) fn end(mut self, outbox: &mut Outbox, error: &Error, _unknown: &Error) {
        self.reject_heartbeats(outbox, error);
        self.leaving.into_iter().for_each(|(_, origin)| outbox.reject(origin, error));
    }
}
