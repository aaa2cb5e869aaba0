//! Follower progress as the leader reports it for monitoring and for follower reads. No Raft decision depends on it.

use lockgate_wire::{LogIndex, ReplicaId};
use raft::eraftpb::ConfState;

use super::RaftNode;
use super::peers::Peers;
use crate::Configuration;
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

/// A leader's last two samples of the commit index, older first.
#[derive(Default)]
pub(super) struct CommitSamples([LogIndex; 2]);

impl CommitSamples {
    /// Takes a sample, if one is due.
    pub(super) fn tick(&mut self, node: &RaftNode, tick: u64) {
        if tick.is_multiple_of(IN_SYNC_TICKS) {
            self.0 = [self.0[1], LogIndex(node.raft.raft_log.committed)];
        }
    }

    /// A follower that lacks this entry is out of sync.
    pub(super) fn older(&self) -> LogIndex {
        self.0[0]
    }
}

/// The followers of a leader whose own first entry is `first`, in no particular order.
pub(super) fn followers(
    node: &RaftNode,
    peers: &Peers,
    members: &Configuration,
    first: LogIndex,
) -> impl Iterator<Item = Follower> {
    let last = node.last_index().0;
    let needed = first.max(peers.leading.committed.older());
    // A joint configuration needs both majorities, so a voter of only one side cannot stand in for another replica.
    let configuration = node.raft.prs().conf().to_conf_state();
    let votes = move |id: u64| {
        let ConfState { voters, voters_outgoing, .. } = &configuration;
        voters.contains(&id) && (voters_outgoing.is_empty() || voters_outgoing.contains(&id))
    };
    node.raft.prs().iter().filter(move |(id, _)| **id != node.replica.0).map(move |(id, progress)| {
        let replica = ReplicaId(*id);
        let matched = progress.matched;
        Follower {
            replica,
            lag: (matched > 0).then(|| last.saturating_sub(matched)),
            is_in_sync: votes(*id) && peers.responded_within(replica, IN_SYNC_MS) && matched >= needed.0,
            would_lead: peers.would_lead(replica),
            is_unreachable: peers.is_unreachable(members, replica),
            failed_transfer: peers.leading.transfer.attempt(replica),
        }
    })
}
