//! One consumer group on its coordinator: joins, heartbeats, timeouts, and the entries that follow from them.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_engine_base::api::{Departure, Departures, Heartbeat, Origin, SessionRef};
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_service::PROPOSE_AGAIN_MS;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, proto};

use super::assignor;
use super::queries::{Access, assignment, open_versions};
use crate::group::Leader;
use crate::group::state::{Action, GroupChange, Member, Membership, check_instance, unknown_member};

/// Members per group.
pub(super) const MAX_MEMBERS: usize = 2_048;

/// The group as the leader has decided it, which may be ahead of the replicated state.
pub(super) struct Roster {
    name: String,
    generation: u64,
    members: BTreeMap<String, Member>,
    presences: BTreeMap<String, Presence>,
    /// Members that have changed or gone since the last proposal.
    changed: BTreeSet<String>,
    pub(super) needs_plan: bool,
    /// One entry is in flight at a time.
    in_flight: Option<LogIndex>,
    retry_at: Option<MonoTime>,
    /// LeaveGroup requests, each with its entry once that is proposed.
    leaving: Vec<(Option<LogIndex>, Origin)>,
    /// Subscribed partitions that no member may read at the moment.
    pub(super) unowned: usize,
}

/// What is known of a member beside its replicated state.
struct Presence {
    /// A committed member with an earlier epoch is a previous membership, whose partitions may be reassigned.
    first_epoch: u64,
    host: String,
    /// Of its last heartbeat.
    session: Option<SessionRef>,
    expires_at: MonoTime,
    /// When it has to have released its revoked partitions.
    release_by: Option<MonoTime>,
    poll: Option<Poll>,
}

/// A heartbeat that waits for a change.
struct Poll {
    origin: Origin,
    epoch: u64,
    open_versions: u64,
    /// `None`: it is due, and only waits for the member's join to commit.
    until: Option<MonoTime>,
}

impl Presence {
    fn new(now: MonoTime, member: &Member) -> Self {
        let mut presence = Self {
            first_epoch: member.epoch,
            expires_at: now.plus_ms(member.session_timeout_ms.into()),
            release_by: None,
            poll: None,
            session: None,
            host: String::new(),
        };
        presence.follow(now, member);
        presence
    }

    fn follow(&mut self, now: MonoTime, member: &Member) {
        let release_by = self.release_by.unwrap_or(now.plus_ms(member.release_timeout_ms.into()));
        self.release_by = member.owned.iter().any(|owned| owned.is_revoked).then_some(release_by);
    }

    fn reject(&mut self, outbox: &mut Outbox, error: &Error) {
        self.poll.take().into_iter().for_each(|poll| outbox.reject(poll.origin, error));
    }
}

impl Roster {
    pub(super) fn new(cx: &Leader<'_>, name: &str) -> Self {
        let group = cx.state.get(name);
        let members = group.into_iter().flat_map(|group| &group.members);
        Self {
            name: name.to_owned(),
            generation: group.map_or(0, |group| group.generation),
            members: members.clone().map(|(id, member)| (id.clone(), Member::clone(member))).collect(),
            presences: members.map(|(id, member)| (id.clone(), Presence::new(cx.now(), member))).collect(),
            changed: BTreeSet::new(),
            needs_plan: true,
            in_flight: None,
            retry_at: None,
            leaving: Vec::new(),
            unowned: 0,
        }
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    pub(super) fn host_of(&self, member: &str) -> String {
        self.presences.get(member).map(|presence| presence.host.clone()).unwrap_or_default()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.members.is_empty() && self.changed.is_empty() && self.in_flight.is_none() && self.leaving.is_empty()
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.leaving.is_empty()
    }

    pub(super) fn heartbeat(
        &mut self,
        cx: &mut Leader<'_>,
        access: &Access<'_>,
        mut origin: Origin,
        beat: Heartbeat,
    ) -> Result<(), Error> {
        let id = &beat.member;
        let now = cx.now();
        if beat.epoch == 0 && self.members.get(id).is_none_or(|member| member.instance != beat.instance) {
            self.join(cx, access, &beat)?;
        }
        check_instance(&self.name, id, self.members.get(id), beat.instance)?;
        let (Some(member), Some(presence)) = (self.members.get_mut(id), self.presences.get_mut(id)) else {
            return Err(unknown_member(&self.name, id));
        };
        presence.host.clone_from(&beat.host);
        let before = member.owned.len();
        // With an older epoch, the member may not know yet that it was given what it does not list.
        if beat.epoch == member.epoch {
            member.owned.retain(|owned| !owned.is_revoked || beat.owned.contains(&owned.id()));
        }
        if member.owned.len() < before {
            presence.release_by = None;
            presence.follow(now, member);
        }
        // It is not removed at once: it may keep reading until its session timeout has passed.
        if presence.release_by.is_some_and(|at| at <= now) {
            let group = &self.name;
            let ms = member.release_timeout_ms;
            let message = format!(
                "member {id} of group {group} did not release its revoked partitions within {ms} ms; join again"
            );
            return Err(Error::new(ErrorKind::MemberUnknown, message));
        }
        if member.owned.len() < before || member.topics != beat.topics {
            member.topics = beat.topics;
            self.changed.insert(id.clone());
        }
        presence.expires_at = now.plus_ms(member.session_timeout_ms.into());
        presence
            .reject(cx.outbox, &Error::new(ErrorKind::Overloaded, "a newer heartbeat of the member replaced this one"));
        presence.session = Some(origin.session());
        cx.outbox.waits(&mut origin);
        let until = Some(now.plus_ms(beat.max_wait_ms.min(member.session_timeout_ms / 3).into()));
        let open_versions = open_versions(&cx.env.view, cx.state.get(&self.name), member);
        presence.poll = Some(Poll { origin, epoch: beat.epoch, open_versions, until });
        Ok(())
    }

    /// A new instance of a member inherits its partitions.
    fn join(&mut self, cx: &mut Leader<'_>, access: &Access<'_>, beat: &Heartbeat) -> Result<(), Error> {
        cx.check_space()?;
        match self.members.get(&beat.member) {
            Some(previous) => {
                let topics = previous.topics.iter().copied().chain(previous.owned.iter().map(|owned| owned.topic));
                access.check_subscribe(&self.name, topics.collect())?;
            }
            None if self.members.len() >= MAX_MEMBERS => {
                let message = format!("group {} is at its limit of {MAX_MEMBERS} members", self.name);
                return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_MEMBERS as u64));
            }
            None => {}
        }
        self.generation += 1;
        let member = Member {
            instance: beat.instance,
            topics: beat.topics.clone(),
            session_timeout_ms: beat.session_timeout_ms,
            release_timeout_ms: beat.release_timeout_ms,
            epoch: self.generation,
            owned: self.members.remove(&beat.member).map(|previous| previous.owned).unwrap_or_default(),
            classic: None,
            consumer: None,
        };
        if let Some(mut previous) = self.presences.insert(beat.member.clone(), Presence::new(cx.now(), &member))
            && let Err(fenced) = check_instance(&self.name, &beat.member, Some(&member), 0)
        {
            previous.reject(cx.outbox, &fenced);
        }
        self.members.insert(beat.member.clone(), member);
        self.changed.insert(beat.member.clone());
        Ok(())
    }

    /// Leaving twice succeeds.
    pub(super) fn leave(&mut self, cx: &mut Leader<'_>, origin: Origin, id: &str, instance: u64) -> Result<(), Error> {
        if self.members.get(id).is_none_or(|member| member.instance != instance) {
            cx.outbox.respond(origin, proto::LeaveGroupOk {});
            return Ok(());
        }
        cx.check_space()?;
        self.remove(cx.outbox, id);
        self.leaving.push((None, origin));
        Ok(())
    }

    fn remove(&mut self, outbox: &mut Outbox, id: &str) {
        self.members.remove(id);
        self.generation += 1;
        self.changed.insert(id.to_owned());
        if let Some(mut presence) = self.presences.remove(id) {
            presence.reject(outbox, &unknown_member(&self.name, id));
        }
    }

    /// Ends overdue sessions, rebalances, and responds to heartbeats. Returns whether it has proposed an entry.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>) -> bool {
        let expired = self.presences.iter().filter(|(_, presence)| presence.expires_at <= cx.now());
        for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            cx.outbox.metrics.groups.timeouts += 1;
            self.remove(cx.outbox, &id);
        }
        self.retry_at.take_if(|at| *at <= cx.now());
        let is_due = self.needs_plan || !self.changed.is_empty();
        let has_proposed = is_due && self.in_flight.is_none() && self.retry_at.is_none() && self.propose(cx);
        self.respond(cx);
        has_proposed
    }

    fn propose(&mut self, cx: &mut Leader<'_>) -> bool {
        self.needs_plan = false;
        let view = cx.env.view.clone();
        let plan = assignor::rebalance(&view, &mut self.members, self.generation + 1);
        self.unowned = plan.unowned;
        self.generation += u64::from(!plan.reassigned.is_empty());
        cx.outbox.metrics.groups.rebalances += u64::from(!plan.reassigned.is_empty());
        for id in plan.reassigned {
            self.presences.get_mut(&id).into_iter().for_each(|presence| presence.follow(cx.now(), &self.members[&id]));
            self.changed.insert(id);
        }
        let committed = cx.state.get(&self.name).into_iter().flat_map(|group| group.committed_topics());
        let mut change = Membership {
            generation: self.generation,
            time_ms: crate::group::usage::change_time(cx),
            deleted_topics: committed.filter(|topic| view.deleted_topics().contains(*topic)).collect(),
            ..Membership::default()
        };
        if self.changed.is_empty() && change.deleted_topics.is_empty() {
            return false;
        }
        for id in &self.changed {
            match self.members.get(id) {
                Some(member) => drop(change.changed.insert(id.clone(), member.clone())),
                None => change.removed.push(id.clone()),
            }
        }
        match cx.propose(&GroupChange { name: self.name.clone(), action: Some(Action::Membership(change)) }) {
            Ok(index) => {
                self.changed.clear();
                self.in_flight = Some(index);
                self.leaving.iter_mut().for_each(|(at, _)| *at = Some(index));
            }
            // The members are told, and time out.
            Err(error) if error.kind == ErrorKind::RequestTooLarge => {
                self.reject_heartbeats(cx.outbox, &error);
                self.retry_at = Some(cx.now().plus_ms(50 * PROPOSE_AGAIN_MS));
            }
            Err(_) => self.retry_at = Some(cx.now().plus_ms(PROPOSE_AGAIN_MS)),
        }
        self.in_flight.is_some()
    }

    pub(super) fn applied(&mut self, outbox: &mut Outbox, index: LogIndex) {
        if self.in_flight.take_if(|at| *at == index).is_some() {
            let left = self.leaving.extract_if(.., |(at, _)| *at == Some(index));
            left.for_each(|(_, origin)| outbox.respond(origin, proto::LeaveGroupOk {}));
        }
    }

    /// Responds from the replicated state, never from what is only decided.
    fn respond(&mut self, cx: &mut Leader<'_>) {
        let now = cx.now();
        let group = cx.state.get(&self.name);
        for (id, presence) in &mut self.presences {
            let Some(poll) = &mut presence.poll else { continue };
            poll.until.take_if(|until| *until <= now);
            let Some((group, member)) = group.and_then(|group| Some((group, group.members.get(id)?))) else { continue };
            // Its permissions were checked for the topics that it has named last.
            let decided = &self.members[id];
            if (member.instance, &member.topics) != (decided.instance, &decided.topics)
                || member.epoch < presence.first_epoch
            {
                continue;
            }
            let view = &cx.env.view;
            if poll.until.is_none()
                || poll.epoch != member.epoch
                || poll.open_versions != open_versions(view, Some(group), member)
            {
                let origin = poll.origin;
                let response = assignment(view, group, member);
                presence.poll = None;
                cx.outbox.respond(origin, response);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let deadlines =
            |presence: &Presence| [Some(presence.expires_at), presence.poll.as_ref().and_then(|poll| poll.until)];
        self.presences.values().flat_map(deadlines).chain([self.retry_at]).flatten().min()
    }

    pub(super) fn stop_waiting(&mut self, outbox: &mut Outbox, matches: impl Fn(&Origin) -> bool) {
        for presence in self.presences.values_mut() {
            if presence.poll.as_ref().is_some_and(|poll| matches(&poll.origin)) {
                presence
                    .reject(outbox, &Error::new(ErrorKind::Overloaded, "the heartbeat's session has changed; retry"));
            }
        }
    }

    /// Gives the members whose gateway has failed the time to find another.
    pub(super) fn await_interrupted(&mut self, env: &Env, departures: &Departures) {
        let until = env.now.mono.plus_ms(env.node.limits.silence_grace_ms());
        for presence in self.presences.values_mut() {
            if presence.session.is_some_and(|session| departures.get(&session) == Some(&Departure::Interrupted)) {
                presence.expires_at = presence.expires_at.max(until);
            }
        }
    }

    pub(super) fn reject_heartbeats(&mut self, outbox: &mut Outbox, error: &Error) {
        self.presences.values_mut().for_each(|presence| presence.reject(outbox, error));
    }

    /// A heartbeat is idempotent, so it gets the retriable error even if its join is in the log.
    pub(super) fn end(mut self, outbox: &mut Outbox, error: &Error, unknown: &Error) {
        self.reject_heartbeats(outbox, error);
        self.leaving
            .into_iter()
            .for_each(|(at, origin)| outbox.reject(origin, if at.is_some() { unknown } else { error }));
    }
}
