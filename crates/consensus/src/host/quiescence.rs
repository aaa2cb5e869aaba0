//! Quiescence: idle groups are not ticked, and one *coalesced heartbeat* (`Message::Pulse`) between two hosts replaces
//! the heartbeats of all groups that one leads and the other follows. See "Quiescence" in
//! `docs/internals/replication.md`.
//!
//! A leader with an idle log and caught-up followers asks them to quiesce, in place of its heartbeats. A follower that
//! agrees treats each further request and each coalesced heartbeat as a heartbeat from its leader. Once all have agreed,
//! the leader quiesces too. Any other activity wakes the group.
//!
//! A group can quiesce without an unreachable minority of its voters. It wakes when their node reconnects, or when they
//! request votes because they hear no leader.
//!
//! A lease depends on followers withholding their votes. So a woken follower adds a notice to every response to a
//! coalesced heartbeat until the leader's host acknowledges it, and the leader does not count a response for the groups
//! that it names. The followers' host numbers each agreement: a host that has forgotten one does not know the number,
//! and does not respond.
//!
//! The loss of a host strands the groups that are quiesced with it. Thousands of elections at once would delay those of
//! the busy groups, so only a few wake at once, and the others gradually after the first elections. Its return wakes
//! them at the same pace, although all of its replicas request votes at once.
//!
//! Followers wake after about a minute regardless of heartbeats. Otherwise a group abandoned by its leader would stay
//! quiesced forever.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{GroupId, MonoTime, NodeId, ReplicaId};

use super::{Host, schedule};
use crate::election::{ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, HEARTBEAT_TICKS, TICK_MS};
use crate::group::CoalescedAck;

/// After this much silence from a remote host, or three missed heartbeats, the groups quiesced with it are stranded.
const SILENCE_TICKS: u64 = 3 * HEARTBEAT_TICKS as u64;

/// How long a follower stays quiesced: a minute, plus up to half a minute so that groups do not all wake at once.
const QUIESCED_TICKS_MAX: u64 = 60_000 / TICK_MS;

/// The idle groups that wake, or hand over their leadership, at once…
pub(super) const IDLE_BURST: usize = 256;
/// …and with each tick. Waking first gives an election its time.
pub(super) const IDLE_PER_TICK: usize = 32;

const _: () = assert!(SILENCE_TICKS < ELECTION_TICKS_MIN as u64, "a follower woken by silence campaigns in time");

/// A remote host: its node, and a number that the host chose.
pub(crate) type RemoteHost = (NodeId, u64);

/// A host's quiesced groups.
#[derive(Default)]
pub(super) struct Quiescence {
    groups: BTreeMap<GroupId, Role>,
    /// The hosts that follow groups led here.
    followers: BTreeMap<RemoteHost, Followers>,
    /// The hosts that lead groups followed here.
    leaders: BTreeMap<RemoteHost, Leaders>,
    /// The groups followed here, by the tick at which they wake regardless.
    expiries: BTreeSet<(u64, GroupId)>,
    /// The groups that have to wake because a link or the eligibility has changed, or a member hears no leader. Each
    /// has whether it can wait for the others.
    to_wake: BTreeSet<(bool, GroupId)>,
    /// The last group that had its turn among those that can wait. A member that cannot hear its leader queues its
    /// groups again and again, which must not starve the others.
    last_turn: GroupId,
    /// The tick since which stranded groups are waiting to wake.
    stranded_since: Option<u64>,
    /// The groups that have woken since the engine last asked.
    woken: BTreeSet<GroupId>,
    pub(super) ticks: u64,
    /// The time of the last tick.
    pub(super) now: MonoTime,
    /// The last agreement number assigned.
    last_number: u64,
}

enum Role {
    Led(BTreeSet<RemoteHost>),
    /// The leader's host, and the tick at which the group quiesced.
    Followed(RemoteHost, u64),
}

struct Followers {
    groups: BTreeMap<GroupId, ReplicaId>,
    /// The tick of the last response.
    responded_at: u64,
    ack: Arc<CoalescedAck>,
    /// The last wake notice received.
    last_notice: u64,
    /// The group whose envelope carried the last heartbeat. The groups rotate, since the remote host may no longer know
    /// one of them.
    carrier: GroupId,
}

struct Leaders {
    /// The agreement number that the remote host must cite.
    number: u64,
    groups: BTreeSet<GroupId>,
    /// The tick at which the remote host was last heard.
    heard: u64,
    /// That was after the last tick.
    is_just_heard: bool,
    /// Wake notices that the remote host has not acknowledged.
    notices: VecDeque<(u64, GroupId)>,
    last_notice: u64,
}

impl Quiescence {
    pub(super) fn ticks_before_heartbeat(&self) -> u64 {
        let period = HEARTBEAT_TICKS as u64;
        period - 1 - self.ticks % period
    }

    /// Adds the skipped ticks before a late one. A leader that was heard meanwhile counts as heard with the late tick,
    /// so that no promise to it is shortened.
    pub(super) fn catch_up(&mut self, skipped: u64) {
        for leaders in self.leaders.values_mut().filter(|leaders| leaders.is_just_heard) {
            leaders.heard = self.ticks + skipped + 1;
        }
        self.ticks += skipped;
    }

    /// Reports every group as woken, because the host has stopped.
    pub(super) fn abandon(&mut self) {
        self.woken.extend(self.groups.keys());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.followers.is_empty() && self.leaders.is_empty()
    }
}

/// When a follower that quiesced at a tick wakes at the latest.
fn expiry(group: GroupId, since: u64) -> (u64, GroupId) {
    (since + QUIESCED_TICKS_MAX + group.0 % (QUIESCED_TICKS_MAX / 2), group)
}

impl Host {
    /// Returns a group that has stopped being quiesced since it was last returned.
    #[inline]
    pub fn take_woken(&mut self) -> Option<GroupId> {
        self.quiescence.woken.pop_first()
    }

    /// Whether [`Self::take_woken`] has yet to return this group.
    pub fn has_woken(&self, group: GroupId) -> bool {
        self.quiescence.woken.contains(&group)
    }

    /// Wakes a group if it is quiesced.
    #[inline]
    pub(super) fn wake(&mut self, group: GroupId) {
        if self.is_quiesced(group) {
            self.wake_quiesced(group);
        }
    }

    fn wake_quiesced(&mut self, group: GroupId) {
        let state = self.groups.get_mut(&group).expect("it is quiesced");
        state.is_quiesced = false;
        self.quiescence.woken.insert(group);
        let role = self.quiescence.groups.remove(&group);
        for can_wait in [false, true] {
            self.quiescence.to_wake.remove(&(can_wait, group));
        }
        match role {
            Some(Role::Led(remotes)) => {
                for remote in remotes {
                    let Some(followers) = self.quiescence.followers.get_mut(&remote) else { continue };
                    followers.groups.remove(&group);
                    if followers.groups.is_empty() {
                        self.quiescence.followers.remove(&remote);
                    }
                }
                state.wake_as_leader(self.quiescence.now);
            }
            Some(Role::Followed(remote, since)) => {
                self.quiescence.expiries.remove(&expiry(group, since));
                let leaders = self
                    .quiescence
                    .leaders
                    .get_mut(&remote)
                    .expect("a remote host is kept while it has quiesced groups");
                leaders.groups.remove(&group);
                leaders.last_notice += 1;
                leaders.notices.push_back((leaders.last_notice, group));
                let ticks = self.quiescence.ticks;
                state.wake_as_follower(self.quiescence.now, ticks - since, ticks - leaders.heard);
            }
            None => {}
        }
        self.ticking.insert(group);
        schedule(&mut self.scheduled, state, group);
    }

    /// Starts to wake the groups that are quiesced with a node.
    pub(super) fn wake_quiesced_with(&mut self, node: NodeId) {
        let is_there = |remote: &RemoteHost| remote.0 == node;
        let groups = self.quiescence.groups.iter().filter(|(_, role)| match role {
            Role::Led(remotes) => remotes.iter().any(is_there),
            Role::Followed(remote, _) => is_there(remote),
        });
        self.quiescence.to_wake.extend(groups.map(|(group, role)| (matches!(role, Role::Led(_)), *group)));
        self.wake_stranded();
    }

    /// Wakes the next groups whose remote host is silent, or that have to wake. Those that need a leader go first.
    fn wake_stranded(&mut self) {
        let Quiescence { to_wake, last_turn, leaders, followers, ticks, stranded_since, .. } = &mut self.quiescence;
        let count = match *stranded_since {
            None => IDLE_BURST,
            Some(since) if *ticks - since < ELECTION_TICKS_MAX as u64 => 0,
            Some(_) => IDLE_PER_TICK,
        };
        let is_silent = |since: u64| *ticks - since >= SILENCE_TICKS;
        let followed = leaders.values().filter(|leaders| is_silent(leaders.heard)).flat_map(|leaders| &leaders.groups);
        let led = followers.values().filter(|one| is_silent(one.responded_at)).flat_map(|one| one.groups.keys());
        let (first, turn) = ((true, GroupId(0)), (true, *last_turn));
        let queued =
            to_wake.range(..first).chain(to_wake.range((Excluded(turn), Unbounded))).chain(to_wake.range(first..=turn));
        let stranded = followed.chain(queued.map(|(_, group)| group)).chain(led);
        let mut groups: Vec<GroupId> = stranded.copied().take(count + 1).collect();
        *stranded_since = (groups.len() > count).then(|| stranded_since.unwrap_or(*ticks));
        groups.truncate(count);
        *last_turn = groups.iter().copied().rfind(|group| to_wake.contains(&(true, *group))).unwrap_or(*last_turn);
        groups.into_iter().for_each(|group| self.wake(group));
    }

    /// Starts to wake the groups that are led here and have a replica on this node, since they may have quiesced without
    /// it.
    pub(super) fn wake_leaders_of(&mut self, node: NodeId) {
        for (group, state) in self.groups.iter_mut() {
            if state.node_reconnected(node, self.quiescence.now) && state.is_quiesced {
                self.quiescence.to_wake.insert((true, *group));
            }
        }
        self.wake_stranded();
    }

    /// Lets a quiesced group that still has its leader wake in turn for a pre-vote, which it would deny. Returns false
    /// if the request has to be handled now.
    pub(super) fn postpone_pre_vote(&mut self, group: GroupId) -> bool {
        let Quiescence { groups, leaders, to_wake, ticks, .. } = &mut self.quiescence;
        let has_leader = groups.get(&group).is_some_and(|role| match role {
            Role::Led(_) => true,
            Role::Followed(remote, _) => *ticks - leaders[remote].heard < 2 * HEARTBEAT_TICKS as u64,
        });
        to_wake.extend(has_leader.then_some((true, group)));
        has_leader
    }

    /// Starts to wake all groups, the leaders first.
    pub(super) fn wake_all(&mut self) {
        let groups = self.quiescence.groups.iter();
        self.quiescence.to_wake.extend(groups.map(|(group, role)| (matches!(role, Role::Followed(..)), *group)));
        self.wake_stranded();
    }

    /// Advances the quiesced groups by one tick.
    pub(super) fn tick_quiesced(&mut self, now: MonoTime) {
        self.quiescence.ticks += 1;
        self.quiescence.now = now;
        let ticks = self.quiescence.ticks;
        self.quiescence.leaders.values_mut().for_each(|leaders| leaders.is_just_heard = false);
        let is_silent = |since: u64| ticks - since >= SILENCE_TICKS;
        self.wake_stranded();
        self.quiescence.leaders.retain(|_, leaders| !leaders.groups.is_empty() || !is_silent(leaders.heard));
        if ticks.is_multiple_of(HEARTBEAT_TICKS as u64) {
            self.wake_expired();
            for (remote, followers) in &mut self.quiescence.followers {
                let next = followers.groups.range((Excluded(followers.carrier), Unbounded)).next();
                let Some((group, to)) = next.or_else(|| followers.groups.first_key_value()) else { continue };
                followers.carrier = *group;
                let heartbeat = Message::Pulse { by: self.seed, at: remote.1, sent: now, heard: followers.last_notice };
                let envelope = self.groups[group].node.envelope_to(*to, heartbeat);
                self.outgoing.entry(remote.0).or_default().push(envelope);
            }
        }
    }

    fn wake_expired(&mut self) {
        let due = self.quiescence.expiries.iter().take_while(|(tick, _)| *tick <= self.quiescence.ticks);
        let groups: BTreeSet<GroupId> = due.map(|(_, group)| *group).collect();
        groups.into_iter().for_each(|group| self.wake(group));
    }

    /// Handles a leader's request to quiesce.
    pub(super) fn on_quiesce_request(&mut self, from: NodeId, envelope: &Envelope) {
        let Message::Rest { last, by, sent } = envelope.message else { return };
        let (group, remote) = (envelope.group, (from, by));
        let Some(state) = self.groups.get_mut(&group).filter(|state| state.may_quiesce(envelope, last)) else { return };
        let quiescence = &mut self.quiescence;
        let leaders = quiescence.leaders.entry(remote).or_insert_with(|| {
            quiescence.last_number += 1;
            Leaders {
                number: self.seed.wrapping_add(quiescence.last_number),
                groups: BTreeSet::new(),
                heard: 0,
                is_just_heard: false,
                notices: VecDeque::new(),
                last_notice: 0,
            }
        });
        (leaders.heard, leaders.is_just_heard) = (quiescence.ticks, true);
        leaders.notices.retain(|(_, woken)| *woken != group);
        leaders.groups.insert(group);
        let response = state.node.envelope_to(envelope.from, Message::Rests { at: leaders.number, sent });
        // The leader keeps what it last heard of this follower's space and eligibility until the group wakes.
        let status = (!state.is_quiesced).then(|| state.heartbeat_response(envelope.from, sent, self.space));
        state.quiesce_as_follower();
        if let Some(Role::Followed(_, since)) =
            quiescence.groups.insert(group, Role::Followed(remote, quiescence.ticks))
        {
            quiescence.expiries.remove(&expiry(group, since));
        }
        quiescence.expiries.insert(expiry(group, quiescence.ticks));
        self.ticking.remove(&group);
        self.outgoing.entry(from).or_default().extend(status.into_iter().chain([response]));
    }

    /// Handles a follower's agreement to quiesce. The leader quiesces with the last one.
    pub(super) fn on_follower_quiesced(&mut self, from: NodeId, envelope: &Envelope) {
        let Message::Rests { at, sent } = envelope.message else { return };
        let group = envelope.group;
        let Some(state) = self.groups.get_mut(&group) else { return };
        let Some(all) = state.on_follower_quiesced(envelope, (from, at), sent) else { return };
        state.is_quiesced = true;
        let ticks = self.quiescence.ticks;
        for (replica, remote) in &all {
            let followers = self.quiescence.followers.entry(*remote);
            let followers = followers.or_insert_with(|| Followers {
                groups: BTreeMap::new(),
                responded_at: ticks,
                ack: Arc::default(),
                last_notice: 0,
                carrier: group,
            });
            followers.groups.insert(group, *replica);
            state.peers.iter_mut().for_each(|peers| peers.share_coalesced_ack(*replica, followers.ack.clone()));
        }
        self.quiescence.groups.insert(group, Role::Led(all.into_values().collect()));
        self.ticking.remove(&group);
    }

    /// Handles a coalesced heartbeat from a host that leads groups quiesced here.
    pub(super) fn on_coalesced_heartbeat(&mut self, from: NodeId, envelope: &Envelope) {
        let Message::Pulse { by, at, sent, heard } = envelope.message else { return };
        let ticks = self.quiescence.ticks;
        let Some(leaders) = self.quiescence.leaders.get_mut(&(from, by)).filter(|leaders| leaders.number == at) else {
            return;
        };
        (leaders.heard, leaders.is_just_heard) = (ticks, true);
        leaders.notices.retain(|(number, _)| *number > heard);
        let awake = leaders.notices.iter().copied().collect();
        let message = Message::PulseSeen { by, at, sent, awake };
        let response =
            Envelope { group: envelope.group, from: envelope.to, to: envelope.from, term: envelope.term, message };
        self.outgoing.entry(from).or_default().push(response);
    }

    /// Handles the response to a coalesced heartbeat.
    pub(super) fn on_coalesced_ack(&mut self, from: NodeId, envelope: Envelope) {
        let Message::PulseSeen { by, at, sent, awake } = envelope.message else { return };
        let (remote, now, ticks) = ((from, at), self.quiescence.now, self.quiescence.ticks);
        if by != self.seed || sent > now {
            return;
        }
        let Some(followers) = self.quiescence.followers.get_mut(&remote) else { return };
        followers.responded_at = ticks;
        for (number, group) in awake {
            if let Some(followers) = self.quiescence.followers.get_mut(&remote) {
                followers.last_notice = number.max(followers.last_notice);
            }
            // The follower may have agreed to a request that is still outstanding.
            if let Some(peers) = self.groups.get_mut(&group).and_then(|state| state.peers.as_mut()) {
                peers.cancel_quiesce_request();
            }
            self.wake(group);
        }
        self.quiescence.followers.get(&remote).into_iter().for_each(|followers| followers.ack.record(sent, now));
    }
}
