//! Follower progress as the leader reports it for monitoring and for follower reads. No Raft decision depends on it.

use lockgate_wire::{LogIndex, ReplicaId};
use raft::ProgressState;
use raft::eraftpb::ConfState;

use super::Group;
use crate::election::{LEASE_MS, TICK_MS};

/// An in-sync follower has acknowledged a heartbeat sent within this time…
const IN_SYNC_MS: u64 = 1_000;
/// …and has the entries that were committed between one and two such periods ago.
const IN_SYNC_TICKS: u64 = IN_SYNC_MS / TICK_MS;

const _: () = assert!(IN_SYNC_MS > LEASE_MS, "a follower that backs the lease counts as responsive");

/// A follower, as its leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Follower {
    /// The follower's id.
    pub replica: ReplicaId,
    /// Its lag in entries; `None` if it has not responded to this leader yet.
    pub lag: Option<u64>,
    /// Whether it is a responsive voter with all but the most recently committed entries, and so could replace the
    /// leader.
    pub is_in_sync: bool,
    /// Whether it last reported being eligible to lead and having space for publishes.
    pub would_lead: bool,
    /// Whether it is a voter that has been silent for seconds: its node is unreachable, or its journal failed.
    pub is_unreachable: bool,
    /// Its place among the targets of this leader's failed transfers, the least recent first.
    pub failed_transfer: Option<usize>,
}

impl Group {
    /// Samples the commit index periodically. A follower is out of sync if it lacks the older of the last two samples.
    pub(super) fn note_committed(&mut self) {
        let committed = LogIndex(self.node.raft.raft_log.committed);
        if let Some(peers) = self.peers.as_mut().filter(|peers| peers.ticks.is_multiple_of(IN_SYNC_TICKS)) {
            let [_, last] = peers.leading.committed;
            peers.leading.committed = [last, committed];
        }
    }

    /// Whether this follower's log ends before the commit index that its leader last sent.
    pub(crate) fn lacks_committed(&self) -> bool {
        let committed = self.peers.as_deref().map_or(LogIndex(0), |peers| peers.leaders_commit);
        self.leads.is_none() && committed.0 > self.node.raft.raft_log.last_index()
    }

    /// Sends the commit index to a follower that lacks it. Returns whether there may be a message.
    pub(crate) fn announce_commit(&mut self, to: ReplicaId) -> bool {
        let raft = &mut self.node.raft;
        let lacks_commit = raft.prs().get(to.0).is_some_and(|progress| {
            progress.state == ProgressState::Replicate && progress.committed_index < raft.raft_log.committed
        });
        let is_due = lacks_commit && self.leads.is_some() && !self.is_quiesced;
        if is_due {
            raft.send_append(to.0);
        }
        is_due
    }

    /// The highest commit index that the leader announces. Two followers can commit an entry that it has not yet written,
    /// and so cannot apply. Their readers would then get offsets beyond the end of its log.
    pub(crate) fn commit_limit(&self) -> Option<LogIndex> {
        let limits = self.peers.as_deref()?.leading.limits_commit && self.node.raft.state == raft::StateRole::Leader;
        limits.then_some(LogIndex(self.node.raft.raft_log.persisted))
    }

    /// The leader's followers, in no particular order. Empty on a follower.
    pub(crate) fn followers(&self) -> impl Iterator<Item = Follower> {
        let (own, last) = (self.replica.0, self.node.raft.raft_log.last_index());
        let peers = self.peers.as_deref().filter(|_| self.leads.is_some());
        // An in-sync follower has at least the leader's first entry.
        let needed = peers.map_or(self.leads_from, |peers| self.leads_from.max(peers.leading.committed[0]));
        // A joint configuration needs both majorities, so a voter of only one side cannot stand in for another replica.
        let configuration = self.node.raft.prs().conf().to_conf_state();
        let votes = move |id: u64| {
            let ConfState { voters, voters_outgoing, .. } = &configuration;
            voters.contains(&id) && (voters_outgoing.is_empty() || voters_outgoing.contains(&id))
        };
        self.node.raft.prs().iter().filter(move |(id, _)| **id != own).filter_map(move |(id, progress)| {
            let (replica, matched) = (ReplicaId(*id), progress.matched);
            Some(Follower {
                replica,
                lag: (matched > 0).then(|| last.saturating_sub(matched)),
                is_in_sync: votes(*id) && peers?.responded_within(replica, IN_SYNC_MS) && matched >= needed.0,
                would_lead: peers?.would_lead(replica),
                is_unreachable: self.is_unreachable(replica),
                failed_transfer: peers?.leading.tried.iter().position(|tried| *tried == replica),
            })
        })
    }
}
