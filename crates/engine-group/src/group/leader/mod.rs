//! The coordinator of consumer groups, on the leader of a partition of `__groups`.
//!
//! Members, ownership and offsets are [replicated](super::state), and a member is told only what is
//! committed. Heartbeats are not replicated: a new leader gives every member a full session timeout, which starts after
//! the last heartbeat that the previous leader can have accepted.

mod assignor;
mod classic;
mod consumer;
mod expiry;
mod feed;
mod lag;
mod live;
mod membership;
mod queries;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockgate_catalog::features::LEVEL_1;
use lockgate_engine_base::api::metrics::{Sample, ShardMetrics, TopicMetrics};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Departures, GroupOp, GroupRequest, Origin, Outcome, Response, ServiceRequest};
use lockgate_engine_base::config::limits::NAMED_MAX;
use lockgate_engine_base::memory::pools::{Footprint, Pool};
use lockgate_engine_base::runtime::{Env, Outbox, Ticket};
use lockgate_engine_service::{AppliedLog, Round, Service, Verdict};
use lockgate_wire::group::JOIN_EPOCH;
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::proto::{self, CloseReason, GroupState};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime};

use self::expiry::Expiry;
use self::feed::Feed;
use self::lag::LagMeter;
use self::live::{Kind, LiveGroup, Protocol};
use self::queries::Access;
use super::rewind::Rewind;
use super::share::leader::{ShareCoordinator, wrong_kind_remedy};
use super::state::{Action, Commit, Group, GroupChange, Groups, MAX_GROUPS, Partitions, not_found, too_many_groups};
use crate::group::Leader;

/// The metadata, subscriptions and assignments of one coordinator's Kafka clients.
const MAX_KAFKA_BYTES: usize = 128 << 20;
/// The same while their pool is exhausted.
const SPARED_KAFKA_BYTES: usize = 4 << 20;

/// Groups that one round visits.
const STEP_GROUPS: usize = 256;

/// The leader-only state of a partition's consumer groups: live members, timers and requests that wait for a commit.
#[derive(Default)]
pub struct Coordinator {
    /// The groups that have members, or a change in flight.
    rosters: BTreeMap<String, LiveGroup>,
    /// Groups by the time of their next visit.
    visits: BTreeSet<(MonoTime, String)>,
    footprint: Footprint,
    /// The view version for which all groups were last scheduled.
    view_version: u64,
    /// Commits and deletions in flight, with their groups.
    proposed: VecDeque<(LogIndex, Origin, String)>,
    /// The last entry that rewinds offsets. There are no rosters until it is applied.
    rewound_at: LogIndex,
    expiry: Expiry,
    feed: Feed,
    lag: LagMeter,
    shares: ShareCoordinator,
    /// An entry was proposed late in the round, so another round has to write it.
    has_unwritten: bool,
}

fn rewinding() -> Error {
    Error::new(ErrorKind::Recovering, "the coordinator is rewinding offsets after a loss of records; retry shortly")
}

impl Coordinator {
    fn try_handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: GroupRequest) -> Result<(), Error> {
        let name = request.group;
        let view = cx.env.view.clone();
        let groups = cx.state;
        let knows_leaves = cx.env.has_features(LEVEL_1);
        let access = Access { view: &view, principal: request.principal.as_deref(), knows_leaves };
        // Otherwise a stranger could add a topic to the group, and so lock its owners out.
        let needs_topics = match &request.op {
            GroupOp::Heartbeat(heartbeat) => heartbeat.epoch == 0,
            // A classic member's id is no secret.
            GroupOp::Commit { member, instance, .. } => member.is_empty() || *instance == 0,
            GroupOp::Classic(request) => !matches!(request.step, Some(Step::Heartbeat(_))),
            GroupOp::Consumer(beat) => beat.epoch == JOIN_EPOCH,
            op => matches!(op, GroupOp::Delete | GroupOp::DeleteOffsets(_)),
        };
        let permission = super::admission::permission_of(access.principal, &name, &request.op);
        if let Some(group) = groups.get(&name).filter(|_| needs_topics) {
            let is_deletion = matches!(request.op, GroupOp::Delete | GroupOp::DeleteOffsets(_));
            let topics = if is_deletion { group.topics() } else { access.deciding_topics(permission, group) };
            access.check(permission, &name, &topics)?;
        }
        let needs_consumer_group = !matches!(
            request.op,
            GroupOp::Share(_) | GroupOp::List { .. } | GroupOp::Leave { .. } | GroupOp::Fetch(_) | GroupOp::Rewind(_)
        );
        if needs_consumer_group && groups.get(&name).is_none() {
            groups.shares.check_unused(&name, || wrong_kind_remedy(&view, access.principal, &name, &request.op))?;
        }
        let needs_roster = matches!(
            request.op,
            GroupOp::Heartbeat(_) | GroupOp::Leave { .. } | GroupOp::Classic(_) | GroupOp::Consumer(_)
        );
        if needs_roster && cx.applied.index() < self.rewound_at {
            return Err(rewinding());
        }
        let action = match request.op {
            GroupOp::Share(share) => match self.shares.handle(cx, &name, access.principal, &share)? {
                Some(response) => {
                    cx.outbox.respond(origin, response);
                    return Ok(());
                }
                None => Action::Share(share.into()),
            },
            GroupOp::Describe(from) => {
                let preview =
                    self.preview(groups, &name).or_else(|| access.emptied(permission, groups, &name, cx.time));
                let mut body = queries::describe(&access, groups, &name, preview.as_ref(), from)?;
                body.summary.iter_mut().for_each(|group| self.mark_rebalancing(group));
                if let Some(group) = self.rosters.get(&name) {
                    body.members.iter_mut().for_each(|member| group.describe(member));
                }
                cx.outbox.respond(origin, body);
                return Ok(());
            }
            GroupOp::List { limit } => {
                let later = self.rosters.keys().filter(|other| **other > name);
                let previews =
                    later.filter_map(|other| self.preview(groups, other).map(|group| (other.clone(), group)));
                let mut body = queries::list(&access, groups, previews, &name, limit, cx.time);
                body.groups.iter_mut().for_each(|group| self.mark_rebalancing(group));
                cx.outbox.respond(origin, body);
                return Ok(());
            }
            GroupOp::Fetch(fetch) => return self.feed.handle(cx, &access, origin, name, &fetch),
            GroupOp::Heartbeat(heartbeat) => {
                self.check_capacity(cx, &name)?;
                return self.visit(cx, &name, Kind::Native).native(&name)?.heartbeat(cx, &access, origin, heartbeat);
            }
            GroupOp::Leave { member, instance } => {
                return self.visit(cx, &name, Kind::Native).native(&name)?.leave(cx, origin, &member, instance);
            }
            GroupOp::Classic(request) => {
                self.check_capacity(cx, &name)?;
                if matches!(request.step, Some(Step::Join(_) | Step::Sync(_))) {
                    self.check_kafka_bytes(cx.env, prost::Message::encoded_len(&request))?;
                }
                return self.visit(cx, &name, Kind::Classic).classic_step(cx, &name, &access, origin, request);
            }
            GroupOp::Consumer(beat) => {
                self.check_capacity(cx, &name)?;
                if beat.epoch >= JOIN_EPOCH && (beat.topics.is_some() || beat.pattern.is_some()) {
                    self.check_kafka_bytes(cx.env, prost::Message::encoded_len(&beat))?;
                }
                return self.visit(cx, &name, Kind::Consumer).consumer_heartbeat(cx, &name, &access, origin, &beat);
            }
            GroupOp::DeleteOffsets(_) if access.emptied(permission, groups, &name, cx.time).is_some() => {
                cx.outbox.respond(origin, proto::DeleteOffsetsOk {});
                return Ok(());
            }
            GroupOp::Rewind(request) if !Rewind::from(&request).changes(groups) => {
                cx.outbox.respond(origin, proto::RewindOffsetsOk {});
                return Ok(());
            }
            GroupOp::Rewind(request) => {
                let mut rewind = Rewind::from(&request);
                rewind.time_ms = super::usage::change_time(cx);
                for (group, _) in rewind.committed(groups).take(NAMED_MAX) {
                    let id = rewind.id();
                    let offset = rewind.offset;
                    let message =
                        format!("group {group} goes back to offset {offset} of partition {id}, which has lost records");
                    cx.outbox.log(Level::Warn, message);
                }
                Action::Rewind(rewind)
            }
            GroupOp::DeleteOffsets(topics) => Action::DeleteOffsets(Partitions { topics }),
            GroupOp::Commit { member, instance, epoch, mut offsets, producer, is_kafka } => {
                if let Some(Protocol::Classic(roster)) = self.rosters.get(&name).map(|group| &group.protocol) {
                    roster.check_commit(cx, &member, epoch)?;
                }
                offsets.iter_mut().for_each(|offset| offset.committed_ms = cx.time);
                let is_kafka = is_kafka && member.is_empty() && cx.env.has_features(LEVEL_1);
                Action::Commit(Commit { member, instance, epoch, offsets, producer, is_kafka })
            }
            GroupOp::Delete => {
                self.preview(groups, &name).map_or(Ok(()), |group| group.check_empty(&name))?;
                if groups.emptied.get(&name).is_some() {
                    access.emptied(permission, groups, &name, cx.time).ok_or_else(|| not_found(&name))?;
                }
                Action::Delete(())
            }
        };
        let is_rewind = matches!(action, Action::Rewind(_));
        let index = cx.propose(&GroupChange { name: name.clone(), action: Some(action) })?;
        if is_rewind {
            self.drop_rosters(cx.outbox, index);
        }
        self.proposed.push_back((index, origin, name));
        Ok(())
    }

    /// The entry at `index` removes members. Once it is applied, the rosters are restored as by a new leader.
    fn drop_rosters(&mut self, outbox: &mut Outbox, index: LogIndex) {
        (self.rewound_at, self.view_version) = (index, 0);
        self.visits.clear();
        let unknown = Error::new(ErrorKind::OutcomeUnknown, rewinding().message);
        std::mem::take(&mut self.rosters).into_values().for_each(|roster| roster.end(outbox, &rewinding(), &unknown));
    }

    fn mark_rebalancing(&self, group: &mut proto::GroupSummary) {
        if self.rosters.get(&group.name).is_some_and(LiveGroup::is_rebalancing) {
            group.set_state(GroupState::Rebalancing);
        }
        group.awaits_assignment = group.state() == GroupState::Rebalancing
            && self.rosters.get(&group.name).is_some_and(LiveGroup::awaits_assignment);
    }

    fn preview(&self, groups: &Groups, name: &str) -> Option<Group> {
        self.rosters.get(name)?.preview(groups.get(name))
    }

    fn check_capacity(&self, cx: &Leader<'_>, name: &str) -> Result<(), Error> {
        let groups = cx.state;
        let is_full = groups.by_name.len().max(self.rosters.len()) >= MAX_GROUPS;
        if is_full && groups.get(name).is_none() { Err(too_many_groups()) } else { Ok(()) }
    }

    /// Records the members' metadata in its pool, and returns its size.
    fn measure_kafka_bytes(&mut self, env: &Env) -> usize {
        let bytes = self.rosters.values().map(LiveGroup::kafka_bytes).sum();
        self.footprint.set(env.memory(), Pool::State, bytes as u64);
        bytes
    }

    fn check_kafka_bytes(&mut self, env: &Env, added: usize) -> Result<(), Error> {
        let bytes = self.measure_kafka_bytes(env) + added;
        let max = if env.memory().is_exhausted(Pool::State) { SPARED_KAFKA_BYTES } else { MAX_KAFKA_BYTES };
        if bytes <= max {
            return Ok(());
        }
        let message = format!(
            "this coordinator would hold {bytes} bytes of member metadata; at most {max} are allowed; \
             stop unused consumers, or add memory"
        );
        Err(Error::new(ErrorKind::Overloaded, message).with_limit(max as u64))
    }

    /// The group's roster, which is visited in this round. A group without members takes the requester's protocol.
    fn visit(&mut self, cx: &Leader<'_>, name: &str, kind: Kind) -> &mut LiveGroup {
        let roster = self.rosters.entry(name.to_owned()).or_insert_with(|| LiveGroup::new(cx, name, kind));
        if let Some(at) = roster.visit_at.replace(cx.now()) {
            self.visits.remove(&(at, name.to_owned()));
        }
        self.visits.insert((cx.now(), name.to_owned()));
        roster
    }
}

impl Service for Coordinator {
    type Machine = Groups;

    fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest) {
        let ServiceRequest::Group(request) = request else { return cx.misrouted(origin) };
        if let Err(error) = self.try_handle(cx, origin, *request) {
            cx.outbox.reject(origin, &error);
        }
    }

    fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &GroupChange, result: Verdict) {
        let name = &change.name;
        self.expiry.applied(cx.outbox, index, name, result.is_ok());
        match (self.proposed.pop_front_if(|(at, ..)| *at == index), result) {
            (Some((_, origin, _)), Ok(Some(response))) => {
                cx.outbox.metrics.groups.commits += u64::from(matches!(response, Response::CommitOffsets(_)));
                cx.outbox.respond(origin, response);
            }
            (Some((_, origin, _)), Err(error)) => cx.outbox.reject(origin, &error),
            _ => {}
        }
        if self.rosters.contains_key(name) {
            self.visit(cx, name, Kind::Native).applied(cx.outbox, index);
        }
    }

    fn run(&mut self, cx: &mut Leader<'_>, Round { is_stopping, has_lease }: Round) {
        if !has_lease {
            return;
        }
        self.feed.run(cx, is_stopping);
        self.has_unwritten = self.shares.run(cx);
        // Topics may have been expanded or deleted. A new leader also finds its groups here.
        let has_rosters = cx.applied.index() >= self.rewound_at;
        if has_rosters && std::mem::replace(&mut self.view_version, cx.env.view.version) != self.view_version {
            let view = &cx.env.view;
            for (name, group) in cx.state.by_name.iter() {
                if !group.members.is_empty() || group.committed_topics().any(|id| view.deleted_topics().contains(id)) {
                    self.visit(cx, name, Kind::Native).view_changed();
                }
            }
        }
        for _ in 0..STEP_GROUPS {
            if self.visits.first().is_none_or(|(at, _)| *at > cx.now()) {
                break;
            }
            let Some((_, name)) = self.visits.pop_first() else { break };
            let Some(roster) = self.rosters.get_mut(&name) else { continue };
            // A classic group's members are stored only once their rebalance completes.
            if roster.members() > 0 {
                self.expiry.reset(&name);
            }
            self.has_unwritten |= roster.run(cx);
            roster.visit_at = roster.deadline();
            if roster.is_unused() {
                self.rosters.remove(&name);
            } else if let Some(at) = roster.visit_at {
                self.visits.insert((at, name));
            }
        }
        let is_busy =
            |name: &str| self.rosters.contains_key(name) || self.proposed.iter().any(|(.., group)| group == name);
        self.has_unwritten |= self.expiry.run(cx, is_stopping, is_busy);
        if is_stopping {
            let error = Error::new(ErrorKind::ShuttingDown, "the group's coordinator is shutting down; retry");
            self.rosters.values_mut().for_each(|roster| roster.reject_heartbeats(cx.outbox, &error));
        }
    }

    fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let visit = self.visits.first().map(|(at, _)| *at);
        if self.has_unwritten {
            Some(now)
        } else {
            visit
                .into_iter()
                .chain(self.expiry.next_step)
                .chain(self.shares.next_sweep)
                .chain(self.feed.deadline())
                .min()
        }
    }

    fn has_requests(&self) -> bool {
        !self.proposed.is_empty() || self.rosters.values().any(LiveGroup::has_requests)
    }

    fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool) {
        self.rosters.values_mut().for_each(|roster| roster.stop_waiting(outbox, matches));
        self.feed.stop_waiting(outbox, matches);
    }

    fn sessions_detached(&mut self, env: &Env, outbox: &mut Outbox, departures: &Departures) {
        self.stop_waiting(outbox, &|origin| departures.contains_key(&origin.session()));
        self.rosters.values_mut().for_each(|roster| roster.await_interrupted(env, departures));
    }

    fn step_down(self: Box<Self>, outbox: &mut Outbox, _: CloseReason, error: &Error) {
        let Self { rosters, proposed, feed, .. } = *self;
        feed.step_down(outbox, error);
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the coordinator stopped before the change was committed");
        proposed.into_iter().for_each(|(_, origin, _)| outbox.reject(origin, &unknown));
        rosters.into_values().for_each(|roster| roster.end(outbox, error, &unknown));
    }

    fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        self.measure_kafka_bytes(cx.env);
        self.feed.measure_memory(cx);
        self.lag.sample(cx, sample);
        super::limits::measure(cx.state, &mut sample.limits);
    }

    fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.lag.responded(cx, ticket, outcome);
    }

    fn gauge(&self, _: &Groups, _: &dyn AppliedLog, metrics: &mut ShardMetrics, _: &mut TopicMetrics) {
        for roster in self.rosters.values() {
            metrics.groups.active += u64::from(roster.members() > 0);
            metrics.groups.members += roster.members() as u64;
            metrics.groups.unowned_partitions += roster.unowned() as u64;
        }
    }
}
