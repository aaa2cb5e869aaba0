//! Membership changes, leadership transfers, and the leader's periodic maintenance.

use std::cmp::Reverse;

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::eraftpb::{self, EntryType};
use raft::{INVALID_ID, ProgressState};

use super::peers::Peers;
use super::{Group, weight};
use crate::election::{SNAPSHOT_TICKS, TRANSFER_TICKS};
use crate::host::Append;
use crate::{ChangeError, Configuration, Damage, Event, Proposed, record};

/// The largest lag, in entries, at which a replica counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1024;

impl Group {
    pub(crate) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        &self.live.configuration
    }

    /// Records the node of a current or future member.
    pub(crate) fn locate(&mut self, replica: ReplicaId, node: NodeId) {
        self.peers.get_or_insert_default().locate(replica, node);
    }

    /// The node of another replica, if known.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.peers.as_ref()?.node_of(replica)
    }

    /// Marks this replica as having existed before the node started.
    pub(crate) fn mark_restarted(&mut self) {
        self.peers.get_or_insert_default().mark_restarted();
    }

    /// Whether this replica leads and its own first entry is committed.
    fn is_serving(&self) -> bool {
        self.leads.is_some() && self.leads_from <= self.delivered
    }

    /// Whether this replica holds a leader lease, so that its applied state includes every acknowledged write.
    pub(crate) fn has_lease(&self, now: MonoTime) -> bool {
        let has_lease = |peers: &Peers| peers.has_lease(self.configuration(), self.replica, now);
        self.is_serving() && self.peers.as_deref().is_none_or(has_lease)
    }

    /// The latest time at which this replica was certainly the leader, even without a lease.
    pub(crate) fn leadership_confirmed_at(&self) -> Option<MonoTime> {
        let quorum_acked_at = |peers: &Peers| peers.quorum_acked_at(self.configuration(), self.replica);
        let at = self.peers.as_deref().map_or(MonoTime(u64::MAX), quorum_acked_at);
        self.is_serving().then_some(at).filter(|at| *at > MonoTime(0))
    }

    /// Sets the preferred leader. It campaigns first, and denies its vote to candidates whose logs are not ahead of its
    /// own.
    pub(crate) fn prefer(&mut self, preferred: Option<ReplicaId>) {
        self.preferred = preferred;
        self.node.set_priority(i64::from(preferred == Some(self.replica)));
    }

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
        Ok(self.propose_configuration(&next))
    }

    /// Allows one change at a time, and only on a leader that has committed an entry of its term: only then does it
    /// know all earlier changes.
    pub(super) fn may_change(&self) -> Result<(), ChangeError> {
        if !self.is_serving() {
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

    /// Appends a configuration to the log. Bypasses the library's proposal path, which would parse the data as
    /// protobuf.
    fn propose_configuration(&mut self, next: &Configuration) -> Proposed {
        let data = record::members(next);
        self.uncommitted_bytes += weight(&Bytes::new(), &data);
        let entry_type = EntryType::EntryConfChangeV2;
        let raft = &mut self.node.raft;
        let is_taken = raft.append_entry(&mut [eraftpb::Entry { entry_type, data, ..Default::default() }]);
        assert!(is_taken, "the library has no limit on uncommitted bytes");
        raft.pending_conf_index = raft.raft_log.last_index();
        raft.bcast_append();
        Proposed { term: Term(raft.term), index: LogIndex(raft.raft_log.last_index()) }
    }

    /// Applies a committed configuration entry.
    pub(super) fn configure(&mut self, index: LogIndex, data: Bytes, events: &mut Vec<Event>) {
        if index <= self.live.configured_at {
            // Already applied: the entry is delivered again after a restart.
            return;
        }
        let Ok(next) = record::decode_members(data) else { unreachable!("configurations are validated on receipt") };
        let change = self.live.configuration.change_to(&next);
        let before = self.end();
        let changed = self.node.apply_conf_change(&change).map(|state| Configuration::from_library(&state));
        if changed.ok().as_ref() != Some(&next) {
            self.retire(Damage::Configuration { index });
            return self.emit_events(events);
        }
        // Ids only grow, so a replica with a higher one may be about to join.
        let newest = next.members().max().unwrap_or_default();
        let is_needed = |replica| replica > newest || next.members().any(|member| member == replica);
        // A removed leader must step down: the library would keep leading, and panic at the next commit.
        if self.leads.is_some() && !next.voters.contains(&self.replica) && !next.voters_outgoing.contains(&self.replica)
        {
            self.node.raft.become_follower(self.node.raft.term, INVALID_ID);
        }
        // A sole voter that does not lead yet still needs ticks to be elected.
        if next == Configuration::sole(self.replica) && self.leads.is_some() {
            self.peers = None;
        } else {
            let peers = self.peers.get_or_insert_default();
            if !next.is_joint() {
                peers.keep(is_needed);
            }
        }
        self.live.configuration = next;
        (self.live.configured_at, self.live.configuration_mark) = (index, Sequence(0));
        self.stepped(before);
        self.emit_events(events);
    }

    /// Whether a restart would find the applied configuration, given that the journal is synced up to `synced`.
    pub(crate) fn is_configuration_durable(&self, synced: Sequence) -> bool {
        self.live.configured_at == LogIndex(0) || (Sequence(1)..=synced).contains(&self.live.configuration_mark)
    }

    /// Journals the configuration as a record of its own, so that its entry can be reclaimed.
    pub(super) fn write_configuration(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        let live = &mut self.live;
        if live.configured_at == LogIndex(0) || live.configuration_mark > Sequence(0) {
            return Ok(());
        }
        let body = record::encode_configuration(live.configured_at, &live.configuration);
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::Configuration, body };
        live.configuration_mark = journals.append(JournalKind::Synced, draft)?;
        Ok(())
    }

    /// Starts a leadership transfer to another voter. Proposals are rejected until it completes, for at most 100 ms.
    pub(crate) fn transfer_leadership(&mut self, to: ReplicaId) -> Result<(), ChangeError> {
        if !self.is_serving() {
            return Err(ChangeError::NotServing);
        }
        if to == self.replica || !self.configuration().voters.contains(&to) {
            return Err(ChangeError::Invalid { what: "leadership must first move to another voter" });
        }
        if self.is_transferring() {
            return Err(ChangeError::InProgress);
        }
        self.check_caught_up(to)?;
        let Some(peers) = &mut self.peers else { return Err(ChangeError::UnknownNode { replica: to }) };
        peers.leading.tried.retain(|tried| *tried != to);
        peers.leading.tried.push(to);
        peers.leading.transfer = Some((to, peers.ticks + TRANSFER_TICKS));
        peers.transfer_deferred = peers.leading.defers_transfer;
        Ok(())
    }

    /// The voters, best transfer target first. Untried voters come first, eligible ones before others and then by match
    /// index. Voters already tried in this term may be unable to take over, so they follow, least recently tried first.
    fn successors(&self) -> Vec<ReplicaId> {
        let mut voters = self.configuration().voters.clone();
        if let Some(peers) = &self.peers {
            let tried = |voter: &ReplicaId| peers.leading.tried.iter().position(|tried| tried == voter);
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

    /// Whether a majority of the voters has space for publishes, going by their last reports and `own_has_space`.
    pub(crate) fn quorum_has_space(&self, own_has_space: bool) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| peers.quorum_has_space(self.configuration(), self.replica, own_has_space))
    }

    /// A transfer that is already in progress cannot be deferred.
    pub(crate) fn defer_transfer(&mut self, defers: bool) {
        if let Some(Peers { leading, .. }) = self.peers.as_deref_mut() {
            leading.defers_transfer = defers && (leading.defers_transfer || leading.transfer.is_none());
        }
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.leading.transfer.is_some())
    }

    /// Asks the target to take over once every proposal is committed and persisted here, so that no client response is
    /// lost. The target must also have the whole log. Asking a target with a slow disk would forfeit the lease for
    /// nothing, and force this leader to hand leadership to another replica.
    pub(super) fn request_transfer(&mut self) {
        let Some(Peers { leading, .. }) = self.peers.as_deref_mut() else { return };
        let raft = &self.node.raft;
        let Some((to, _)) = leading.transfer.filter(|_| raft.lead_transferee.is_none() && !leading.defers_transfer)
        else {
            return;
        };
        let log = &raft.raft_log;
        let has_all = raft.prs().get(to.0).is_some_and(|progress| progress.matched == log.last_index());
        if has_all && log.committed.min(log.persisted) == log.last_index() {
            leading.transfer_requested = true;
            self.node.transfer_leader(to.0);
        }
    }

    /// The leader's maintenance on each tick.
    pub(super) fn tick_leader(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        let ticks = peers.ticks;
        if peers.leading.transfer.take_if(|(_, until)| *until <= ticks).is_some() {
            self.node.raft.abort_leader_transfer();
            peers.transfer_aborted = true;
        }
        // Replication to a follower pauses after a snapshot message until the follower responds or the message times
        // out.
        let (mut everywhere, mut lost) = (u64::MAX, Vec::new());
        let since = std::mem::take(&mut peers.leading.installing);
        for (id, progress) in self.node.raft.prs().iter() {
            everywhere = everywhere.min(progress.matched);
            let replica = ReplicaId(*id);
            let since = since.get(&replica).copied().unwrap_or(ticks);
            match progress.state {
                ProgressState::Snapshot if since + SNAPSHOT_TICKS <= ticks => lost.push(replica),
                ProgressState::Snapshot => drop(peers.leading.installing.insert(replica, since)),
                _ => {}
            }
        }
        peers.everywhere = LogIndex(everywhere);
        if peers.leading.kept_until <= ticks {
            self.node.mut_store().retain_after(None);
        }
        let applied = self.node.store().applied();
        self.node.mut_store().retain(applied, LogIndex(everywhere));
        lost.sort_unstable();
        for replica in lost {
            self.node.mut_store().withdraw(replica);
            self.unreachable(replica, true);
        }
        self.finish_joint_change();
    }

    /// Leaves an applied joint configuration. If that would remove this leader, it first transfers leadership.
    fn finish_joint_change(&mut self) {
        let configuration = self.configuration();
        let is_due = configuration.is_joint() && self.is_serving();
        if !is_due || self.node.raft.has_pending_conf() || self.is_transferring() {
            return;
        }
        if configuration.voters.contains(&self.replica) {
            let settled = configuration.leave_joint();
            self.propose_configuration(&settled);
        } else {
            // If no voter has caught up, a later tick retries.
            self.transfer_leadership_to_any();
        }
    }
}
