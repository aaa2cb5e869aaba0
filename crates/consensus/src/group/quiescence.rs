//! The conditions under which a replica may quiesce, and how it wakes. The host decides when.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Envelope, Message, Position};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};
use raft::eraftpb::MessageType;
use raft::{ProgressState, StateRole};

use super::peers::Peers;
use super::{Group, Outgoing};
use crate::election::ELECTION_TICKS_MIN;
use crate::host::RemoteHost;

/// An idle leader's request to its followers to quiesce. It stays open while the group is idle.
pub(super) struct QuiesceRequest {
    /// The first heartbeat that found the group idle. It may wake followers, whose notices cancel the request. They
    /// arrive before the response to the second heartbeat, so the request is sent only after that.
    since: MonoTime,
    agreed: BTreeMap<ReplicaId, RemoteHost>,
}

impl Group {
    /// Handles a restored link to a node. Returns true if this leader has a follower there, which gets a new grace
    /// period to respond. In a quiesced group, that begins when it wakes.
    pub(crate) fn node_reconnected(&mut self, node: NodeId, now: MonoTime) -> bool {
        let Some(peers) = self.peers.as_mut().filter(|_| self.leadership.leads()) else { return false };
        let is_awaited = self.records.live.configuration.members().any(|replica| peers.node_of(replica) == Some(node));
        if is_awaited {
            peers.leading.silence_from = if self.is_quiesced { MonoTime(u64::MAX) } else { now };
            peers.cancel_quiesce_request();
        }
        is_awaited
    }

    /// Whether this replica leads other replicas, and has had no proposal for a while or since its election.
    pub(crate) fn leads_idle_log(&self) -> bool {
        let (first, last) = (self.leadership.first(), self.node.last_index());
        let is_idle = |peers: &Peers| first.max(peers.leading.committed.older()) == last;
        self.leadership.leads() && self.peers.as_deref().is_some_and(is_idle)
    }

    /// Whether this replica leads an idle log, and all reachable followers are caught up.
    fn is_idle(&self) -> bool {
        let Some(peers) = &self.peers else { return false };
        let last = self.node.last_index();
        let lacks_nothing = |(id, progress): (&u64, &raft::Progress)| {
            let replica = ReplicaId(*id);
            // After a disconnect, a follower stays in the probe state until the next append even if it is caught up.
            let has_all = progress.matched == last.0 && progress.state != ProgressState::Snapshot;
            replica == self.node.replica
                || peers.is_unreachable(self.configuration(), replica)
                // A quiesced follower would not report that it has space again.
                || (has_all && !peers.is_out_of_space(replica))
        };
        self.leads_idle_log()
            && !peers.leading.snapshots.keeps_entries(peers.ticks)
            && self.node.delivered == last
            && !self.durability.is_switching()
            && self.may_change().is_ok()
            && self.is_settled()
            && self.candidacy.is_eligible()
            && self.node.raft.prs().iter().all(lacks_nothing)
    }

    /// Replaces the heartbeats of this tick with requests to quiesce, once a heartbeat has told every reachable follower
    /// all that it needs to agree.
    ///
    /// A heartbeat would wake the followers that have agreed. If responses took longer than the heartbeat interval, as
    /// from an overloaded host, no group would then quiesce, and their heartbeats would sustain the overload.
    pub(super) fn request_quiesce(&mut self, by: u64, outgoing: &mut Outgoing) {
        let is_idle = self.is_idle();
        let peers = self.peers.as_deref_mut().expect("only a group with peers is ticked");
        if !is_idle {
            return peers.cancel_quiesce_request();
        }
        let sent = peers.now;
        let new = || QuiesceRequest { since: sent, agreed: BTreeMap::new() };
        let since = peers.leading.quiesce_request.get_or_insert_with(new).since;
        let (node, members) = (&mut self.node, &self.records.live.configuration);
        let (own, last) = (node.replica, node.end());
        let is_asked = |replica: &ReplicaId| *replica != own && !peers.is_unreachable(members, *replica);
        let can_agree = |replica: ReplicaId| {
            peers.has_acknowledged(replica, since)
                && node.raft.prs().get(replica.0).is_some_and(|progress| progress.committed_index == last.index.0)
        };
        if !members.members().filter(is_asked).all(can_agree) {
            return;
        }
        node.raft.msgs.retain(|one| one.get_msg_type() != MessageType::MsgHeartbeat || !is_asked(&ReplicaId(one.to)));
        for to in members.members().filter(is_asked) {
            let remote = peers.node_of(to).expect("a follower that has responded has a route");
            outgoing.entry(remote).or_default().push(node.envelope_to(to, Message::Rest { last, by, sent }));
        }
    }

    /// Wakes the followers of a leader that has just stepped down during its request. Those that have agreed would not
    /// miss it while its host leads other groups.
    pub(super) fn send_final_heartbeats(&self, outgoing: &mut Outgoing) {
        let peers = self.peers.as_deref().expect("only a group with peers is ticked");
        for to in self.configuration().members().filter(|replica| *replica != self.node.replica) {
            let Some(remote) = peers.node_of(to) else { continue };
            let heartbeat = Message::Heartbeat { commit: LogIndex(0), everywhere: peers.everywhere, sent: peers.now };
            outgoing.entry(remote).or_default().push(self.node.envelope_to(to, heartbeat));
        }
    }

    /// Whether this replica follows the sender of the request, and has exactly its log.
    pub(crate) fn may_quiesce(&self, envelope: &Envelope, last: Position) -> bool {
        let node = &self.node;
        let follows = node.standing() == (envelope.term.0, StateRole::Follower, envelope.from.0);
        let has_all = node.end() == last && node.raft.raft_log.committed == last.index.0;
        let is_settled = self.is_settled() && node.delivered == last.index;
        envelope.to == node.replica && !self.is_retired && follows && has_all && is_settled
    }

    /// Quiesces a follower. Its log equals the leader's, which ends a doubt in a group that has no new entries.
    pub(crate) fn quiesce_as_follower(&mut self) {
        self.is_quiesced = true;
        if let Some(peers) = &mut self.peers {
            peers.doubt.take_if(|doubt| {
                doubt.matched(self.node.term());
                doubt.is_over(&self.node, &self.records.live.configuration)
            });
        }
    }

    /// Records a follower's agreement to quiesce. Returns the hosts of all followers that agreed, once only an
    /// unreachable minority is missing.
    pub(crate) fn on_follower_quiesced(
        &mut self,
        envelope: &Envelope,
        remote: RemoteHost,
        sent: MonoTime,
    ) -> Option<BTreeMap<ReplicaId, RemoteHost>> {
        if envelope.to != self.node.replica || self.leadership.term() != Some(envelope.term) {
            return None;
        }
        let is_idle = self.is_idle();
        let members = &self.records.live.configuration;
        let peers = self.peers.as_mut().filter(|peers| sent <= peers.now)?;
        // The follower withholds its vote as after a heartbeat.
        self.node.raft.mut_prs().get_mut(envelope.from.0)?.recent_active = true;
        peers.record_heartbeat_ack(envelope.from, sent);
        let others = members.members().filter(|replica| *replica != self.node.replica);
        let (unreachable, reachable): (Vec<ReplicaId>, Vec<ReplicaId>) =
            others.partition(|other| peers.is_unreachable(members, *other));
        let is_majority = 2 * unreachable.len() < members.voters.len();
        let request = peers.leading.quiesce_request.as_mut().filter(|request| is_idle && request.since < sent)?;
        request.agreed.insert(envelope.from, remote);
        if !is_majority || !reachable.iter().all(|other| request.agreed.contains_key(other)) {
            return None;
        }
        peers.leading.quiesce_request.take().map(|request| request.agreed)
    }

    /// Wakes a leader, which sends a heartbeat immediately.
    pub(crate) fn wake_as_leader(&mut self, now: MonoTime) {
        if let Some(peers) = &mut self.peers {
            peers.now = now;
            peers.leading.silence_from = peers.leading.silence_from.min(now);
            peers.end_coalesced_acks();
        }
        self.node.ping();
    }

    /// Wakes a follower that was quiesced for `slept` ticks and last heard its leader `silent` ticks ago.
    pub(crate) fn wake_as_follower(&mut self, now: MonoTime, slept: u64, silent: u64) {
        // Followers that wake late still campaign in the order of their timeouts.
        let silent = silent.min(ELECTION_TICKS_MIN as u64);
        self.node.raft.election_elapsed = silent as usize;
        if let Some(peers) = &mut self.peers {
            (peers.ticks, peers.now) = (peers.ticks + slept, now);
            peers.heard_leader_before(silent);
        }
    }
}
