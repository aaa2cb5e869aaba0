//! A replica's state about its peers: their nodes, its promise to withhold votes, and their heartbeat acknowledgements.
//! A single-member group has none of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};

use super::coalesced_ack::CoalescedAck;
use super::doubt::Doubt;
use super::events::PendingEvents;
use super::followers::CommitSamples;
use super::implicit_heartbeat::ImplicitHeartbeat;
use super::probe::Probes;
use super::quiescence::QuiesceRequest;
use super::snapshot::Snapshots;
use super::suppression::SlowWrite;
use super::takeover::Takeover;
use super::transfer::Transfer;
use crate::Configuration;
use crate::election::{ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, LEASE_MS, SUPPRESSION_TICKS};

/// The most replicas of a group that a node remembers.
const PEERS_MAX: usize = 64;
/// A voter that has acknowledged no heartbeat for this long is unreachable, and the group may quiesce without it.
const UNREACHABLE_MS: u64 = 3_000;

const _: () = assert!(UNREACHABLE_MS > LEASE_MS, "a follower that backs the lease is never unreachable");

/// A replica's state about the other members.
#[derive(Default)]
pub(crate) struct Peers {
    nodes: BTreeMap<ReplicaId, NodeId>,
    /// Ticks since the replica was opened.
    pub(super) ticks: u64,
    /// The time of the last tick.
    pub(super) now: MonoTime,
    /// Votes are withheld until this tick, because a leader's lease may depend on that.
    votes_from: u64,
    /// The last index that all replicas have, according to the leader.
    pub(super) everywhere: LogIndex,
    /// The commit index in the leader's last append.
    pub(super) leaders_commit: LogIndex,
    pub(super) slow_write: SlowWrite,
    pub(super) events: PendingEvents,
    /// Messages that are ready to send.
    pub(super) outbox: Vec<Envelope>,
    pub(super) takeover: Option<Takeover>,
    pub(crate) doubt: Option<Box<Doubt>>,
    pub(super) leading: LeaderState,
}

/// Leader state, valid for one term.
#[derive(Default)]
pub(super) struct LeaderState {
    /// Silence is measured from here at the earliest: before, this replica did not lead or lacked a link to a peer.
    pub(super) silence_from: MonoTime,
    /// The send time of the latest heartbeat that each replica acknowledged.
    seen: BTreeMap<ReplicaId, MonoTime>,
    /// While the group is quiesced, the responses of its followers' hosts count too.
    coalesced: Vec<(ReplicaId, Arc<CoalescedAck>)>,
    /// Followers that last reported no journal space for publishes.
    out_of_space: BTreeSet<ReplicaId>,
    /// Followers that last reported being ineligible to lead.
    ineligible: BTreeSet<ReplicaId>,
    pub(super) transfer: Transfer,
    /// The leader is about to step down.
    pub(super) resigns: bool,
    pub(super) snapshots: Snapshots,
    pub(super) probes: Probes,
    pub(super) committed: CommitSamples,
    pub(super) implicit: ImplicitHeartbeat,
    /// The outstanding request to quiesce.
    pub(super) quiesce_request: Option<QuiesceRequest>,
}

impl Peers {
    /// Withholds votes after a restart, since the replica may have acknowledged a heartbeat just before it stopped.
    pub(crate) fn mark_restarted(&mut self) {
        self.votes_from = self.ticks + ELECTION_TICKS_MAX as u64;
    }

    /// The next tick may come early, and must not shorten a promise.
    pub(super) fn discount_tick(&mut self) {
        self.votes_from += u64::from(self.withholds_vote());
    }

    /// Records contact with a leader, whose lease may now depend on this replica withholding its vote.
    pub(super) fn heard_leader(&mut self) {
        self.heard_leader_before(0);
    }

    /// Records contact with a leader `ticks` ago.
    pub(super) fn heard_leader_before(&mut self, ticks: u64) {
        self.votes_from = self.votes_from.max(self.ticks + ELECTION_TICKS_MIN as u64 - ticks);
    }

    /// Whether a leader's lease may still depend on this replica withholding its vote.
    pub(super) fn withholds_vote(&self) -> bool {
        self.ticks < self.votes_from
    }

    /// Whether the group has been leaderless for longer than one election, in which the preferred leader campaigns
    /// first.
    pub(super) fn has_missed_an_election(&self) -> bool {
        self.ticks >= self.votes_from + ELECTION_TICKS_MAX as u64
    }

    /// Whether election suppression is still within its time limit.
    pub(super) fn may_suppress_election(&self) -> bool {
        self.ticks < self.votes_from + SUPPRESSION_TICKS
    }

    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.nodes.get(&replica).copied()
    }

    /// Records a replica's node. Returns false if another node is recorded, as replicas never move, or if the table is
    /// full.
    pub(crate) fn locate(&mut self, replica: ReplicaId, node: NodeId) -> bool {
        match self.nodes.get(&replica) {
            Some(known) => *known == node,
            None => self.nodes.len() < PEERS_MAX && self.nodes.insert(replica, node).is_none(),
        }
    }

    /// Forgets former members.
    pub(super) fn keep(&mut self, is_kept: impl Fn(ReplicaId) -> bool) {
        self.nodes.retain(|replica, _| is_kept(*replica));
        self.leading.seen.retain(|replica, _| is_kept(*replica));
        self.leading.out_of_space.retain(|replica| is_kept(*replica));
        self.leading.ineligible.retain(|replica| is_kept(*replica));
        self.leading.probes.keep(is_kept);
    }

    /// Records whether a follower's journal has space for publishes.
    pub(super) fn set_has_space(&mut self, replica: ReplicaId, has_room: bool) {
        if !has_room {
            self.leading.out_of_space.insert(replica);
        } else if self.leading.out_of_space.remove(&replica) {
            // It can now accept the entries that it dropped, so resend them without backoff.
            self.leading.probes.forget(replica);
        }
    }

    /// Records whether a follower is eligible to lead.
    pub(super) fn set_eligible(&mut self, replica: ReplicaId, would_lead: bool) {
        if would_lead {
            self.leading.ineligible.remove(&replica);
        } else {
            self.leading.ineligible.insert(replica);
        }
    }

    /// Whether this follower last reported being eligible and having space for publishes.
    pub(super) fn would_lead(&self, replica: ReplicaId) -> bool {
        !self.is_out_of_space(replica) && !self.leading.ineligible.contains(&replica)
    }

    /// Whether this follower reported that it is out of space.
    pub(super) fn is_out_of_space(&self, replica: ReplicaId) -> bool {
        self.leading.out_of_space.contains(&replica)
    }

    /// Whether a majority has space, in both halves of a joint configuration. If this replica has none, only responsive
    /// followers count.
    pub(crate) fn quorum_has_space(&self, configuration: &Configuration, own: ReplicaId, own_has_space: bool) -> bool {
        let is_full = |voter: &&ReplicaId| match **voter {
            voter if voter == own => !own_has_space,
            voter => self.is_out_of_space(voter) || (!own_has_space && !self.is_responsive(voter)),
        };
        let quorum_has_space = |voters: &Vec<ReplicaId>| 2 * voters.iter().filter(is_full).count() < voters.len();
        let Configuration { voters, voters_outgoing, .. } = configuration;
        [voters, voters_outgoing].into_iter().filter(|voters| !voters.is_empty()).all(quorum_has_space)
    }

    /// Whether the responsive followers form a majority without this replica, in both halves of a joint configuration,
    /// and one of them is eligible. None is if a disk that they all share has stalled.
    pub(super) fn others_can_elect(&self, configuration: &Configuration, own: ReplicaId) -> bool {
        self.can_elect(configuration, own, |voter| self.is_responsive(voter))
    }

    /// The same for the followers that `takes_part` selects.
    pub(super) fn can_elect(
        &self,
        configuration: &Configuration,
        own: ReplicaId,
        takes_part: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        let is_there = |voter: &&ReplicaId| **voter != own && takes_part(**voter);
        let are_enough = |voters: &Vec<ReplicaId>| 2 * voters.iter().filter(is_there).count() > voters.len();
        let Configuration { voters, voters_outgoing, .. } = configuration;
        [voters, voters_outgoing].into_iter().filter(|voters| !voters.is_empty()).all(are_enough)
            && voters.iter().filter(is_there).any(|voter| self.would_lead(*voter))
    }

    /// Records that a replica acknowledged the heartbeat sent at `sent`.
    pub(super) fn record_heartbeat_ack(&mut self, replica: ReplicaId, sent: MonoTime) {
        let seen = self.leading.seen.entry(replica).or_default();
        *seen = sent.max(*seen);
    }

    /// Counts a host's responses as those of its quiesced follower, until the leader [wakes](Self::end_coalesced_acks).
    pub(crate) fn share_coalesced_ack(&mut self, replica: ReplicaId, ack: Arc<CoalescedAck>) {
        self.leading.coalesced.push((replica, ack));
    }

    /// Keeps the responses so far, and counts no later one.
    pub(super) fn end_coalesced_acks(&mut self) {
        for (replica, ack) in std::mem::take(&mut self.leading.coalesced) {
            ack.sent().into_iter().for_each(|sent| self.record_heartbeat_ack(replica, sent));
        }
    }

    /// The send time of the latest heartbeat that a replica acknowledged.
    fn seen(&self, replica: ReplicaId) -> Option<MonoTime> {
        let coalesced = self.leading.coalesced.iter().find(|(follower, _)| *follower == replica);
        self.leading.seen.get(&replica).copied().max(coalesced.and_then(|(_, ack)| ack.sent()))
    }

    /// The time of the last tick or coalesced response.
    fn latest(&self) -> MonoTime {
        self.leading.coalesced.iter().map(|(_, ack)| ack.received()).fold(self.now, MonoTime::max)
    }

    /// Cancels the outstanding request to quiesce, so that the followers get heartbeats again.
    pub(crate) fn cancel_quiesce_request(&mut self) {
        self.leading.quiesce_request = None;
    }

    /// Whether a replica acknowledged a heartbeat within the lease duration.
    pub(super) fn is_responsive(&self, replica: ReplicaId) -> bool {
        self.responded_within(replica, LEASE_MS)
    }

    /// Whether a replica acknowledged a heartbeat sent in the last `ms`.
    pub(super) fn responded_within(&self, replica: ReplicaId, ms: u64) -> bool {
        self.seen(replica).is_some_and(|sent| self.latest() < sent.plus_ms(ms))
    }

    /// Whether a replica has acknowledged a heartbeat sent after this time, and has not fallen silent since.
    pub(super) fn has_acknowledged(&self, replica: ReplicaId, since: MonoTime) -> bool {
        self.seen(replica) > Some(since) && !self.is_silent(replica, UNREACHABLE_MS)
    }

    /// Whether a replica has acknowledged no heartbeat for `ms`, although it had the chance.
    pub(super) fn is_silent(&self, replica: ReplicaId, ms: u64) -> bool {
        let seen = self.seen(replica).unwrap_or_default();
        self.latest() >= seen.max(self.leading.silence_from).plus_ms(ms)
    }

    /// Whether the group may quiesce without this replica. A voter that hears no leader campaigns, which wakes the
    /// group. A learner does not, and may not even exist until the leader contacts it.
    pub(super) fn is_unreachable(&self, configuration: &Configuration, replica: ReplicaId) -> bool {
        configuration.voters.contains(&replica) && self.is_silent(replica, UNREACHABLE_MS)
    }

    /// The send time of the latest heartbeat that a majority acknowledged, in both halves of a joint configuration; 0
    /// if none.
    pub(super) fn quorum_acked_at(&self, configuration: &Configuration, own: ReplicaId) -> MonoTime {
        let Configuration { voters, voters_outgoing, .. } = configuration;
        let majorities = [voters, voters_outgoing].into_iter().filter(|voters| !voters.is_empty());
        let quorum_acked_at = |voters: &Vec<ReplicaId>| {
            let seen = |voter: &ReplicaId| {
                if *voter == own { MonoTime(u64::MAX) } else { self.seen(*voter).unwrap_or_default() }
            };
            let has_majority =
                |time: &MonoTime| voters.iter().filter(|voter| seen(voter) >= *time).count() > voters.len() / 2;
            voters.iter().map(seen).filter(has_majority).max().unwrap_or_default()
        };
        majorities.map(quorum_acked_at).min().unwrap_or_default()
    }

    /// Whether the lease is valid: a majority follows this leader, and no other can have been elected.
    pub(super) fn has_lease(&self, configuration: &Configuration, own: ReplicaId, now: MonoTime) -> bool {
        let quorum_acked_at = self.quorum_acked_at(configuration, own);
        !self.leading.transfer.was_requested && quorum_acked_at > MonoTime(0) && now < quorum_acked_at.plus_ms(LEASE_MS)
    }
}

#[cfg(test)]
mod tests;
