//! Changes of a group's members and of its leader.

use std::cmp::Reverse;

use bytes::Bytes;
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};
use raft::ProgressState;

use super::{Group, force};
use crate::{ChangeError, Configuration, Damage, Event, Proposed, message, record};

/// The largest lag, in entries, at which a replica counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1024;
/// A follower that may take over from a resigning leader has acknowledged a heartbeat sent within this time.
const RESPONDED_MS: u64 = 5_000;

impl Group {
    /// Starts a change to these members. New voters must be learners that have caught up.
    pub(crate) fn change(
        &mut self,
        mut voters: Vec<ReplicaId>,
        mut learners: Vec<ReplicaId>,
    ) -> Result<Proposed, ChangeError> {
        self.may_change()?;
        for list in [&mut voters, &mut learners] {
            list.sort_unstable();
            list.dedup();
        }
        let current = self.configuration();
        let newest = current.members().max().unwrap_or_default();
        for replica in voters.iter().chain(&learners).copied() {
            if current.members().any(|member| member == replica) {
                continue;
            }
            if replica <= newest {
                return Err(ChangeError::Reused { replica, newest });
            }
            if self.peers.as_ref().is_none_or(|peers| peers.node_of(replica).is_none()) {
                return Err(ChangeError::UnknownNode { replica });
            }
        }
        for replica in voters.iter().filter(|voter| !current.voters.contains(voter)) {
            self.check_caught_up(*replica)?;
        }
        let next = current.next_towards(voters, learners);
        if let Some(what) = next.validation_error() {
            return Err(ChangeError::Invalid { what });
        }
        if next.leave_joint() == *current {
            return Err(ChangeError::Invalid { what: "it changes nothing" });
        }
        Ok(self.leadership.propose_configuration(&mut self.node, &next))
    }

    /// Allows one change at a time, and only on a leader that has committed an entry of its term: only then does it
    /// know all earlier changes.
    pub(super) fn may_change(&self) -> Result<(), ChangeError> {
        if !self.leadership.is_serving(&self.node) {
            return Err(ChangeError::NotServing);
        }
        let is_changing = self.configuration().is_joint() || self.node.raft.has_pending_conf();
        if is_changing || self.is_transferring() {
            return Err(ChangeError::InProgress);
        }
        Ok(())
    }

    fn check_caught_up(&self, replica: ReplicaId) -> Result<(), ChangeError> {
        let last = LogIndex(self.node.raft.raft_log.last_index());
        let progress = self.node.raft.prs().get(replica.0).filter(|progress| progress.state != ProgressState::Snapshot);
        let is_heard = self.peers.as_ref().is_some_and(|peers| peers.is_responsive(replica));
        // 0 if it has not responded to this leader yet.
        let has = LogIndex(progress.map_or(0, |progress| progress.matched));
        if is_heard && has > LogIndex(0) && has.0 + CAUGHT_UP_ENTRIES >= last.0 {
            return Ok(());
        }
        Err(ChangeError::NotCaughtUp { replica, has, last })
    }

    /// Applies a committed configuration entry.
    pub(super) fn configure(&mut self, index: LogIndex, data: Bytes, events: &mut Vec<Event>) {
        if index <= self.records.live.configured_at {
            // Already applied: the entry is delivered again after a restart.
            return;
        }
        let Ok(next) = record::decode_members(data) else { unreachable!("configurations are validated on receipt") };
        let change = self.records.live.configuration.change_to(&next);
        let before = self.node.end();
        let changed = self.node.apply_conf_change(&change).map(|state| Configuration::from_library(&state));
        if changed.ok().as_ref() != Some(&next) {
            self.retire(Damage::Configuration { index });
            return self.emit_events(events);
        }
        // Ids only grow, so a replica with a higher one may be about to join.
        let newest = next.members().max().unwrap_or_default();
        let is_needed = |replica| replica > newest || next.members().any(|member| member == replica);
        // A removed leader must step down: the library would keep leading, and panic at the next commit.
        if self.leadership.leads()
            && !next.voters.contains(&self.node.replica)
            && !next.voters_outgoing.contains(&self.node.replica)
        {
            self.node.step_down();
        }
        // A sole voter that does not lead yet still needs ticks to be elected.
        if next == Configuration::sole(self.node.replica) && self.leadership.leads() {
            self.peers = None;
        } else {
            let peers = self.peers.get_or_insert_default();
            if !next.is_joint() {
                peers.keep(is_needed);
            }
        }
        self.records.configure(index, next);
        self.stepped(before);
        self.emit_events(events);
    }

    /// Starts a leadership transfer to another voter. Proposals are rejected until it completes, for at most 100 ms.
    pub(crate) fn transfer_leadership(&mut self, to: ReplicaId) -> Result<(), ChangeError> {
        if !self.leadership.is_serving(&self.node) {
            return Err(ChangeError::NotServing);
        }
        if to == self.node.replica || !self.configuration().voters.contains(&to) {
            return Err(ChangeError::Invalid { what: "leadership must first move to another voter" });
        }
        if self.is_transferring() {
            return Err(ChangeError::InProgress);
        }
        self.check_caught_up(to)?;
        let Some(peers) = &mut self.peers else { return Err(ChangeError::UnknownNode { replica: to }) };
        peers.events.transfer_deferred = peers.leading.transfer.start(to, peers.ticks);
        Ok(())
    }

    /// The voters, best transfer target first. Untried voters come first, eligible ones before others and then by match
    /// index. Voters already tried in this term may be unable to take over, so they follow, least recently tried first.
    fn successors(&self) -> Vec<ReplicaId> {
        let mut voters = self.configuration().voters.clone();
        if let Some(peers) = &self.peers {
            let tried = |voter: &ReplicaId| peers.leading.transfer.attempt(*voter);
            let has = |voter: &ReplicaId| self.node.raft.prs().get(voter.0).map_or(0, |progress| progress.matched);
            let order = |voter: &ReplicaId| (tried(voter).is_some(), !peers.would_lead(*voter), tried(voter));
            voters.sort_by_key(|voter| (order(voter), Reverse(has(voter))));
        }
        voters
    }

    /// Transfers leadership to the best available voter. Returns true if a transfer is now in progress.
    pub(crate) fn transfer_leadership_to_any(&mut self) -> bool {
        let mut successors = self.successors().into_iter();
        successors.any(|voter| matches!(self.transfer_leadership(voter), Ok(()) | Err(ChangeError::InProgress)))
    }

    pub(crate) fn defer_transfer(&mut self, defers: bool) {
        self.peers.iter_mut().for_each(|peers| peers.leading.transfer.defer(defers));
    }

    /// Whether a transfer has cost this leader its lease, which only another leader can have again.
    pub(crate) fn has_forfeited_lease(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.leading.transfer.was_requested)
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.leading.transfer.is_running())
    }

    /// Leaves an applied joint configuration. If that would remove this leader, it first transfers leadership.
    pub(super) fn finish_joint_change(&mut self) {
        let configuration = self.configuration();
        let is_due = configuration.is_joint() && self.leadership.is_serving(&self.node);
        if !is_due || self.node.raft.has_pending_conf() || self.is_transferring() {
            return;
        }
        if configuration.voters.contains(&self.node.replica) {
            let settled = configuration.leave_joint();
            self.leadership.propose_configuration(&mut self.node, &settled);
        } else {
            // If no voter has caught up, a later tick retries.
            self.transfer_leadership_to_any();
        }
    }

    /// Whether this replica leads without a lease, and its followers on these nodes can elect one of themselves.
    ///
    /// On links that are too slow for a lease, late responses still pass the quorum check, and late heartbeats still
    /// prevent an election. A transfer needs a target that responds within the lease. So such a leader would block reads
    /// for good, unless it steps down.
    pub(crate) fn should_resign_for(&self, now: MonoTime, nodes: &[NodeId]) -> bool {
        let Some(peers) = self.peers.as_deref().filter(|_| self.leadership.leads()) else { return false };
        let takes_part = |voter: ReplicaId| {
            peers.node_of(voter).is_some_and(|node| nodes.contains(&node))
                && peers.responded_within(voter, RESPONDED_MS)
        };
        !self.has_lease(now) && peers.can_elect(self.configuration(), self.node.replica, takes_part)
    }

    /// Steps down at one of the next ticks.
    pub(crate) fn resign(&mut self) {
        if let Some(peers) = &mut self.peers {
            peers.leading.resigns = true;
        }
    }

    /// Takes one step towards being the only member, without the consent of a majority.
    pub(crate) fn force_sole(&mut self, skipped_terms: u64) {
        if self.is_retired || !self.is_settled() {
            return;
        }
        let Some(envelope) = force::next_step(&self.node, self.configuration(), skipped_terms) else { return };
        let before = self.node.end();
        self.peers.get_or_insert_default();
        drop(self.node.step(message::to_library(envelope)));
        self.stepped(before);
    }
}
