//! The conditions under which a replica may quiesce, and how it wakes. The host decides when.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Envelope, Message, Position};
use lockgate_wire::{MonoTime, NodeId, ReplicaId};
use raft::{ProgressState, StateRole};

use super::Group;
use super::peers::Peers;
use crate::election::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS};
use crate::host::RemoteHost;

/// How often an idle leader asks its followers to quiesce.
const QUIESCE_INTERVAL_TICKS: u64 = 50;

/// A request to all followers to quiesce. The next heartbeat wakes them, and so cancels it.
pub(super) struct QuiesceRequest {
    sent: MonoTime,
    agreed: BTreeMap<ReplicaId, RemoteHost>,
}

impl Group {
    /// Handles a restored link to a node. Returns true if this leader has a follower there, which gets a new grace
    /// period to respond.
    pub(crate) fn node_reconnected(&mut self, node: NodeId, now: MonoTime) -> bool {
        let Some(peers) = self.peers.as_mut().filter(|_| self.leadership.leads()) else { return false };
        let is_awaited = self.records.live.configuration.members().any(|replica| peers.node_of(replica) == Some(node));
        if is_awaited {
            peers.leading.silence_from = now;
        }
        is_awaited
    }

    /// Whether this replica leads other replicas, and the log has been idle for a while.
    pub(crate) fn leads_idle_log(&self) -> bool {
        let is_idle = |peers: &Peers| peers.leading.committed.older() == self.node.last_index();
        self.leadership.leads() && self.peers.as_deref().is_some_and(is_idle)
    }

    /// Whether this replica leads, the log has been idle for a while, and all reachable followers are caught up.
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

    /// Returns the requests to quiesce, if they are due. They are sent between two heartbeats.
    pub(crate) fn request_quiesce(&mut self, by: u64) -> Vec<(NodeId, Envelope)> {
        let Some(peers) = &mut self.peers else { return Vec::new() };
        let since_heartbeat = self.node.raft.heartbeat_elapsed();
        if since_heartbeat == 0 {
            peers.cancel_quiesce_request();
        }
        let is_due = self.leadership.leads()
            && since_heartbeat == 1
            && peers.ticks % QUIESCE_INTERVAL_TICKS < HEARTBEAT_TICKS as u64;
        if !is_due || !self.is_idle() {
            return Vec::new();
        }
        let peers = self.peers.as_mut().expect("an idle group has peers");
        let sent = peers.now;
        peers.leading.quiesce_request = Some(QuiesceRequest { sent, agreed: BTreeMap::new() });
        let node = &self.node;
        let request = |to| node.envelope_to(to, Message::Rest { last: node.end(), by, sent });
        let others = self.records.live.configuration.members().filter(|replica| *replica != node.replica);
        others.filter_map(|to| Some((peers.node_of(to)?, request(to)))).collect()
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
        if envelope.to != self.node.replica || self.leadership.term() != Some(envelope.term) || !self.is_idle() {
            return None;
        }
        let members = &self.records.live.configuration;
        let peers = self.peers.as_mut()?;
        let others = members.members().filter(|replica| *replica != self.node.replica);
        let (unreachable, reachable): (Vec<ReplicaId>, Vec<ReplicaId>) =
            others.partition(|other| peers.is_unreachable(members, *other));
        let is_majority = 2 * unreachable.len() < members.voters.len();
        let request = peers.leading.quiesce_request.as_mut().filter(|request| request.sent == sent)?;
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
