//! A group of Kafka's consumer protocol (KIP-848): the coordinator computes a target assignment, and each member moves
//! towards its target during its own heartbeats.
//!
//! Members and ownership are stored as in a native group. A change is proposed at once, and a response waits for
//! every earlier change of the group to commit. Targets are not replicated: a new coordinator computes them again.

mod classic_members;
mod heartbeat;
mod pattern;
mod reconcile;
mod subscription;
mod targets;
mod translation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockgate_catalog::features::SHARE_GROUPS;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::{Origin, Response};
use lockgate_engine_base::runtime::Outbox;
use lockgate_engine_service::PROPOSE_AGAIN_MS;
use lockgate_wire::proto::{self, ConsumerOutcome};
use lockgate_wire::{Error, LogIndex, MonoTime, PartitionId};
use prost::Message;

pub(super) use self::classic_members::ClassicStep;
use self::subscription::Subscriptions;
pub(super) use self::targets::elect_assignor;
use self::translation::Translator;
use crate::group::Leader;
use crate::group::emptied::retention_end;
use crate::group::state::{Action, Group, GroupChange, Member, Membership, Ownership};

/// What a topic id is charged in a member's size.
const TOPIC_ID_BYTES: usize = 4;

/// The group as its proposed entries leave it, which may be ahead of the replicated state.
pub(super) struct ConsumerRoster {
    name: String,
    generation: u64,
    members: BTreeMap<String, Member>,
    presences: BTreeMap<String, Presence>,
    /// What each member should own.
    targets: BTreeMap<String, BTreeSet<PartitionId>>,
    /// The partitions that have an owner, revoked ones included.
    taken: BTreeSet<PartitionId>,
    subscriptions: Subscriptions,
    /// The size of the members and of their patterns' matches, as of the last plan.
    pub(super) bytes: usize,
    /// The targets may be out of date.
    pub(super) needs_plan: bool,
    /// The group may have offsets of deleted topics.
    pub(super) may_have_deleted_topics: bool,
    /// The members come from a classic group, and the next entry has to store them all.
    pub(super) is_upgrading: bool,
    /// The latest entry, until it is applied.
    in_flight: Option<LogIndex>,
    retry_at: Option<MonoTime>,
    replies: VecDeque<Reply>,
}

/// What is known of a member beside its replicated state.
struct Presence {
    expires_at: MonoTime,
    /// When it has to have released its revoked partitions, or a classic member has to have joined again.
    release_by: Option<MonoTime>,
    /// When a classic member has to have fetched its assignment.
    sync_by: Option<MonoTime>,
    /// Of its last heartbeat on this coordinator.
    principal: Option<String>,
}

impl Presence {
    fn new(now: MonoTime, member: &Member) -> Self {
        Self {
            expires_at: now.plus_ms(member.session_timeout_ms.into()),
            release_by: is_revoking(member).then(|| now.plus_ms(member.release_timeout_ms.into())),
            sync_by: None,
            principal: None,
        }
    }

    /// When the member is removed.
    fn deadline(&self) -> MonoTime {
        self.release_by.into_iter().chain(self.sync_by).fold(self.expires_at, Ord::min)
    }
}

/// A response that waits for an entry, and for a round in which the leader has its lease.
struct Reply {
    after: Option<LogIndex>,
    origin: Origin,
    response: Response,
}

/// Why a heartbeat has no effect.
enum Rejection {
    Error(Error),
    /// Kafka has a code for it that no error kind stands for.
    Outcome(ConsumerOutcome, String),
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

pub(super) fn rejected(outcome: ConsumerOutcome, reason: String) -> proto::ConsumerHeartbeatOk {
    proto::ConsumerHeartbeatOk { outcome: outcome as i32, reason, ..Default::default() }
}

fn is_revoking(member: &Member) -> bool {
    member.owned.iter().any(|owned| owned.is_revoked)
}

fn is_suspended(member: &Member) -> bool {
    member.consumer.as_ref().is_some_and(|profile| profile.is_suspended)
}

/// Empty for a dynamic member.
fn instance_id(member: &Member) -> &str {
    member.consumer.as_ref().map_or("", |profile| profile.instance_id.as_str())
}

/// The partitions that a member may read, in order.
fn assigned(member: &Member) -> impl Iterator<Item = PartitionId> {
    member.owned.iter().filter(|owned| !owned.is_revoked).map(Ownership::id)
}

/// Takes sorted partitions.
fn by_topic(partitions: impl Iterator<Item = PartitionId>) -> Vec<proto::TopicPartitions> {
    let mut topics: Vec<proto::TopicPartitions> = Vec::new();
    for PartitionId { topic, partition } in partitions {
        match topics.last_mut() {
            Some(last) if last.topic_id == topic.0 => last.partitions.push(partition),
            _ => topics.push(proto::TopicPartitions { topic_id: topic.0, partitions: vec![partition] }),
        }
    }
    topics
}

impl ConsumerRoster {
    pub(super) fn new(cx: &Leader<'_>, name: &str) -> Self {
        let group = cx.state.get(name);
        let members = group.into_iter().flat_map(|group| &group.members);
        Self {
            name: name.to_owned(),
            generation: group.map_or(0, |group| group.generation),
            members: members.clone().map(|(id, member)| (id.clone(), Member::clone(member))).collect(),
            presences: members.clone().map(|(id, member)| (id.clone(), Presence::new(cx.now(), member))).collect(),
            targets: BTreeMap::new(),
            taken: members.flat_map(|(_, member)| &member.owned).map(Ownership::id).collect(),
            subscriptions: Subscriptions::new(name),
            bytes: 0,
            needs_plan: true,
            may_have_deleted_topics: true,
            is_upgrading: false,
            in_flight: None,
            retry_at: None,
            replies: VecDeque::new(),
        }
    }

    /// Takes over a stable classic group. `None`: its assignor is incompatible.
    pub(super) fn upgrade(cx: &Leader<'_>, name: &str) -> Result<Option<Self>, Error> {
        let mut roster = Self::new(cx, name);
        let translator = Translator::new(&cx.env.view, name);
        roster.members.values().try_for_each(|member| translator.check_view(member))?;
        let taken = translator.upgrade(&mut roster.members);
        Ok(taken.map(|taken| Self { taken, is_upgrading: true, ..roster }))
    }

    /// The group's name, once only classic members remain and everything about them is stored.
    pub(super) fn due_for_downgrade(&self) -> Option<&str> {
        let is_classic = !self.members.is_empty() && self.members.values().all(|member| member.classic.is_some());
        (is_classic && self.in_flight.is_none() && !self.has_requests()).then_some(self.name.as_str())
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty() && !self.may_have_deleted_topics && self.in_flight.is_none() && !self.has_requests()
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(super) fn is_rebalancing(&self) -> bool {
        self.members.iter().any(|(id, member)| is_suspended(member) || !self.has_reached_target(id, member))
    }

    fn has_reached_target(&self, id: &str, member: &Member) -> bool {
        !is_revoking(member) && self.targets.get(id).is_some_and(|target| assigned(member).eq(target.iter().copied()))
    }

    /// Subscribed partitions that their next owner may not read yet.
    pub(super) fn unowned(&self) -> usize {
        let missing = |(id, member): (&String, &Member)| {
            let target = self.targets.get(id)?;
            Some(target.len() - assigned(member).filter(|partition| target.contains(partition)).count())
        };
        self.members.iter().filter_map(missing).sum()
    }

    pub(super) fn target_of(&self, id: &str) -> Vec<proto::TopicPartitions> {
        by_topic(self.targets.get(id).into_iter().flatten().copied())
    }

    /// The id of the static member with this instance id.
    fn holder(&self, instance: &str) -> Option<&String> {
        if instance.is_empty() {
            return None;
        }
        self.members.iter().find(|(_, member)| instance_id(member) == instance).map(|(id, _)| id)
    }

    /// The size of the members' profiles and subscriptions.
    fn member_bytes(&self) -> usize {
        let size = |member: &Member| {
            member.consumer.as_ref().map_or(0, Message::encoded_len)
                + member.classic.as_ref().map_or(0, Message::encoded_len)
                + member.topics.len() * TOPIC_ID_BYTES
        };
        self.members.values().map(size).sum()
    }

    fn plan(&mut self, view: &ClusterView, outbox: &mut Outbox) {
        if !std::mem::take(&mut self.needs_plan) {
            return;
        }
        let targets = targets::compute(view, &self.members);
        outbox.metrics.groups.rebalances +=
            u64::from(!targets.is_empty() && !targets.values().eq(self.targets.values()));
        self.targets = targets;
        self.subscriptions.retain_used(&self.members);
        self.bytes = self.member_bytes() + self.subscriptions.bytes();
    }

    /// Each entry has a generation of its own, which is also the epoch that it may give a member.
    fn next_generation(&self) -> u64 {
        self.generation + 1
    }

    fn propose(&mut self, cx: &mut Leader<'_>, mut change: Membership) -> Result<(), Error> {
        if self.is_upgrading {
            for (id, member) in &self.members {
                change.changed.entry(id.clone()).or_insert_with(|| member.clone());
            }
        }
        change.empty_until_ms = retention_end(cx);
        change.time_ms = crate::group::usage::change_time(cx);
        change.is_consumer = cx.env.has_features(SHARE_GROUPS);
        let generation = self.next_generation();
        let action = Some(Action::Membership(Membership { generation, ..change }));
        self.in_flight = Some(cx.propose(&GroupChange { name: self.name.clone(), action })?);
        (self.generation, self.is_upgrading) = (generation, false);
        Ok(())
    }

    /// Records that one member's partitions have changed.
    fn transfer(&mut self, before: &[Ownership], after: &[Ownership]) {
        for owned in before {
            self.taken.remove(&owned.id());
        }
        self.taken.extend(after.iter().map(Ownership::id));
    }

    fn remove(&mut self, cx: &mut Leader<'_>, ids: &[String]) -> Result<(), Error> {
        self.propose(cx, Membership { removed: ids.to_vec(), ..Membership::default() })?;
        for id in ids {
            self.presences.remove(id);
            if let Some(member) = self.members.remove(id) {
                self.transfer(&member.owned, &[]);
            }
        }
        self.needs_plan = true;
        Ok(())
    }

    fn reply(&mut self, origin: Origin, response: Response) {
        self.replies.push_back(Reply { after: self.in_flight, origin, response });
    }

    /// Ends overdue sessions, updates the targets, and responds. Returns whether it has proposed an entry.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>) -> bool {
        let now = cx.now();
        let in_flight = self.in_flight;
        self.retry_at.take_if(|at| *at <= now);
        if self.retry_at.is_none() && self.clean_up(cx).is_err() {
            self.retry_at = Some(now.plus_ms(PROPOSE_AGAIN_MS));
        }
        self.plan(&cx.env.view, cx.outbox);
        while let Some(reply) = self.replies.pop_front_if(|reply| reply.after.is_none()) {
            cx.outbox.respond(reply.origin, reply.response);
        }
        self.in_flight != in_flight
    }

    /// Removes the members that have missed a session or rebalance timeout, and the offsets of deleted topics.
    fn clean_up(&mut self, cx: &mut Leader<'_>) -> Result<(), Error> {
        let expired = self.presences.iter().filter(|(_, presence)| presence.deadline() <= cx.now());
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        if !expired.is_empty() {
            self.remove(cx, &expired)?;
            cx.outbox.metrics.groups.timeouts += expired.len() as u64;
        }
        if self.may_have_deleted_topics {
            let committed = cx.state.get(&self.name).into_iter().flat_map(Group::committed_topics);
            let deleted_topics: Vec<u64> = committed.filter(|id| cx.env.view.deleted_topics().contains(*id)).collect();
            if !deleted_topics.is_empty() {
                self.propose(cx, Membership { deleted_topics, ..Membership::default() })?;
            }
            self.may_have_deleted_topics = false;
        }
        Ok(())
    }

    pub(super) fn applied(&mut self, index: LogIndex) {
        self.in_flight.take_if(|at| *at <= index);
        for reply in &mut self.replies {
            reply.after.take_if(|at| *at <= index);
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.retry_at.or_else(|| self.presences.values().map(Presence::deadline).min())
    }

    pub(super) fn reject_heartbeats(&mut self, outbox: &mut Outbox, error: &Error) {
        self.replies.drain(..).for_each(|reply| outbox.reject(reply.origin, error));
    }

    /// Heartbeats can be repeated, so none has an unknown outcome.
    pub(super) fn end(mut self, outbox: &mut Outbox, error: &Error, _unknown: &Error) {
        self.reject_heartbeats(outbox, error);
    }
}
