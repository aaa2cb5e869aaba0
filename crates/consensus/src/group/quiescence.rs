//! The conditions under which a replica may quiesce, and how it wakes. The host decides when.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Envelope, Message, Position};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::{ProgressState, StateRole};

use super::Group;
use super::eligibility::Eligibility;
use super::peers::Peers;
use crate::election::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS, LEASE_MS};
use crate::host::RemoteHost;

/// How often an idle leader asks its followers to quiesce.
const QUIESCE_INTERVAL_TICKS: u64 = 50;
/// A voter that has acknowledged no heartbeat for this long is unreachable, and the group may quiesce without it.
const UNREACHABLE_MS: u64 = 3_000;

const _: () = assert!(UNREACHABLE_MS > LEASE_MS, "a follower that backs the lease is never unreachable");

/// A request to all followers to quiesce. The next heartbeat wakes them, and so cancels it.
pub(super) struct QuiesceRequest {
    sent: MonoTime,
    agreed: BTreeMap<ReplicaId, RemoteHost>,
}

impl Group {
    /// Addresses a message to another replica.
    pub(crate) fn envelope_to(&self, to: ReplicaId, message: Message) -> Envelope {
        Envelope { group: self.id, from: self.replica, to, term: Term(self.node.raft.term), message }
    }

    /// Whether the group may quiesce without this replica. A voter that hears no leader campaigns, which wakes the
    /// group. A learner does not, and may not even exist until the leader contacts it.
    pub(super) fn is_unreachable(&self, replica: ReplicaId) -> bool {
        let is_silent = |peers: &Peers| peers.is_silent(replica, UNREACHABLE_MS);
        self.configuration().voters.contains(&replica) && self.peers.as_deref().is_some_and(is_silent)
    }

    /// Handles a restored link to a node. Returns true if this leader has a follower there, which gets a new grace
    /// period to respond.
    pub(crate) fn node_reconnected(&mut self, node: NodeId, now: MonoTime) -> bool {
        let is_there = |replica: ReplicaId| self.node_of(replica) == Some(node);
        let is_awaited = self.leads.is_some() && self.configuration().members().any(is_there);
        if let Some(peers) = self.peers.as_mut().filter(|_| is_awaited) {
            peers.leading.silence_from = now;
        }
        is_awaited
    }

    /// Whether this replica leads, the log has been idle for a while, and all reachable followers are caught up.
    fn is_idle(&self) -> bool {
        let (raft, last) = (&self.node.raft, self.node.raft.raft_log.last_index());
        let Some(peers) = &self.peers else { return false };
        let lacks_nothing = |(id, progress): (&u64, &raft::Progress)| {
            let replica = ReplicaId(*id);
            // After a disconnect, a follower stays in the probe state until the next append even if it is caught up.
            let has_all = progress.matched == last && progress.state != ProgressState::Snapshot;
            // A quiesced follower would not report that it has space again.
            replica == self.replica || self.is_unreachable(replica) || (has_all && !peers.is_out_of_space(replica))
        };
        let keeps_entries = peers.ticks < peers.leading.kept_until;
        let is_old = peers.leading.committed[0] == LogIndex(last);
        is_old
            && !keeps_entries
            && self.delivered == LogIndex(last)
            && self.durability == self.wanted
            && self.may_change().is_ok()
            && self.is_settled()
            && self.eligibility == Eligibility::Eligible
            && raft.prs().iter().all(lacks_nothing)
    }

    /// Returns the requests to quiesce, if they are due. They are sent between two heartbeats.
    pub(crate) fn request_quiesce(&mut self, by: u64) -> Vec<(NodeId, Envelope)> {
        let Some(peers) = &mut self.peers else { return Vec::new() };
        let since_heartbeat = self.node.raft.heartbeat_elapsed();
        if since_heartbeat == 0 {
            peers.leading.quiesce_request = None;
        }
        let is_due = self.leads.is_some()
            && since_heartbeat == 1
            && peers.ticks % QUIESCE_INTERVAL_TICKS < HEARTBEAT_TICKS as u64;
        if !is_due || !self.is_idle() {
            return Vec::new();
        }
        let log = &self.node.raft.raft_log;
        let last = Position { index: LogIndex(log.last_index()), term: Term(log.last_term()) };
        let Some(peers) = &self.peers else { return Vec::new() };
        let sent = peers.now;
        let others = self.configuration().members().filter(|replica| *replica != self.replica);
        let requests =
            others.filter_map(|to| Some((peers.node_of(to)?, self.envelope_to(to, Message::Rest { last, by, sent }))));
        let requests = requests.collect();
        if let Some(peers) = &mut self.peers {
            peers.leading.quiesce_request = Some(QuiesceRequest { sent, agreed: BTreeMap::new() });
        }
        requests
    }

    /// Whether this replica follows the sender of the request, and has exactly its log.
    pub(crate) fn may_quiesce(&self, envelope: &Envelope, last: Position) -> bool {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        let follows =
            raft.state == StateRole::Follower && (raft.term, raft.leader_id) == (envelope.term.0, envelope.from.0);
        let has_all =
            (log.last_index(), log.last_term()) == (last.index.0, last.term.0) && log.committed == last.index.0;
        let is_settled = self.is_settled() && self.delivered == last.index;
        envelope.to == self.replica && !self.is_retired && follows && has_all && is_settled
    }

    /// Records a follower's agreement to quiesce. Returns the hosts of all followers that agreed, once only an
    /// unreachable minority is missing.
    pub(crate) fn on_follower_quiesced(
        &mut self,
        envelope: &Envelope,
        remote: RemoteHost,
        sent: MonoTime,
    ) -> Option<BTreeMap<ReplicaId, RemoteHost>> {
        if envelope.to != self.replica || self.leads != Some(envelope.term) || !self.is_idle() {
            return None;
        }
        let others = self.configuration().members().filter(|replica| *replica != self.replica);
        let (unreachable, reachable): (Vec<ReplicaId>, Vec<ReplicaId>) =
            others.partition(|other| self.is_unreachable(*other));
        let is_majority = 2 * unreachable.len() < self.configuration().voters.len();
        let leading = &mut self.peers.as_mut()?.leading;
        let quiesce_request =
            leading.quiesce_request.as_mut().filter(|quiesce_request| quiesce_request.sent == sent)?;
        quiesce_request.agreed.insert(envelope.from, remote);
        if !is_majority || !reachable.iter().all(|other| quiesce_request.agreed.contains_key(other)) {
            return None;
        }
        leading.quiesce_request.take().map(|quiesce_request| quiesce_request.agreed)
    }

    /// Cancels the outstanding request, because a follower that may have agreed has woken.
    pub(crate) fn cancel_quiesce_request(&mut self) {
        if let Some(peers) = &mut self.peers {
            peers.leading.quiesce_request = None;
        }
    }

    /// Records that a quiesced follower acknowledged the coalesced heartbeat sent at `sent`.
    pub(crate) fn record_coalesced_ack(&mut self, from: ReplicaId, sent: MonoTime, now: MonoTime) {
        if let Some(peers) = &mut self.peers {
            peers.now = now;
            peers.record_heartbeat_ack(from, sent);
        }
    }

    /// Wakes a leader, which sends a heartbeat immediately.
    pub(crate) fn wake_as_leader(&mut self, now: MonoTime) {
        if let Some(peers) = &mut self.peers {
            peers.now = now;
        }
        self.node.ping();
    }

    /// Wakes a follower that was quiesced for `slept` ticks and last heard its leader `silent` ticks ago.
    pub(crate) fn wake_as_follower(&mut self, now: MonoTime, slept: u64, silent: u64) {
        self.node.raft.election_elapsed = silent as usize;
        if let Some(peers) = &mut self.peers {
            (peers.ticks, peers.now) = (peers.ticks + slept, now);
            peers.heard_leader_before(silent.min(ELECTION_TICKS_MIN as u64));
        }
    }
}
