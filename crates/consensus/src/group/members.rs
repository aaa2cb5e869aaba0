//! Who takes part and who leads: changes of the configuration, hand-overs, and snapshots for those who come late.

use std::cmp::Reverse;

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::eraftpb::{self, EntryType};
use raft::{INVALID_ID, ProgressState};

use super::peers::Peers;
use super::{Group, weight};
use crate::election::{HAND_OVER_TICKS, SNAPSHOT_TICKS};
use crate::host::Append;
use crate::{ChangeError, Configuration, Damage, Event, Proposed, record};

/// So many entries a replica may lack and still counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1024;

impl Group {
    pub(crate) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        &self.living.configuration
    }

    /// Says where a replica is that takes part or will.
    pub(crate) fn locate(&mut self, replica: ReplicaId, node: NodeId) {
        self.peers.get_or_insert_default().locate(replica, node);
    }

    /// Where another replica is, if that is known.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.peers.as_ref()?.node_of(replica)
    }

    /// This replica was there before the node started.
    pub(crate) fn was_there_before(&mut self) {
        self.peers.get_or_insert_default().was_there_before();
    }

    /// Whether this replica leads and its own first entry is committed.
    fn is_serving(&self) -> bool {
        self.leads.is_some() && self.leads_from <= self.delivered
    }

    /// Whether this replica leads for certain, so that what it has applied is the newest that anybody was told.
    pub(crate) fn has_lease(&self, now: MonoTime) -> bool {
        let has_lease = |peers: &Peers| peers.has_lease(self.configuration(), self.replica, now);
        self.is_serving() && self.peers.as_deref().is_none_or(has_lease)
    }

    /// The newest time at which this replica led for certain, also without a lease.
    pub(crate) fn led_at(&self) -> Option<MonoTime> {
        let followed_at = |peers: &Peers| peers.followed_at(self.configuration(), self.replica);
        let at = self.peers.as_deref().map_or(MonoTime(u64::MAX), followed_at);
        self.is_serving().then_some(at).filter(|at| *at > MonoTime(0))
    }

    /// Says who leads, of those whose logs are the same: it stands first, and votes for nobody who has no more than it has.
    pub(crate) fn prefer(&mut self, preferred: Option<ReplicaId>) {
        self.preferred = preferred;
        self.node.set_priority(i64::from(preferred == Some(self.replica)));
    }

    /// Begins a change to these members. New voters were learners before and have caught up.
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
                return Err(ChangeError::Nowhere { replica });
            }
        }
        for replica in voters.iter().filter(|voter| !current.voters.contains(voter)) {
            self.check_caught_up(*replica)?;
        }
        let next = current.towards(voters, learners);
        if let Some(what) = next.fault() {
            return Err(ChangeError::Invalid { what });
        }
        if next.settled() == *current {
            return Err(ChangeError::Invalid { what: "it changes nothing" });
        }
        Ok(self.propose_configuration(&next))
    }

    /// One change at a time, by a leader that has committed something itself: only then it knows of all earlier changes.
    pub(super) fn may_change(&self) -> Result<(), ChangeError> {
        if !self.is_serving() {
            return Err(ChangeError::NotServing);
        }
        let is_changing = self.configuration().is_joint() || self.node.raft.has_pending_conf();
        if is_changing || self.is_handing_over() {
            return Err(ChangeError::UnderWay);
        }
        Ok(())
    }

    fn check_caught_up(&self, replica: ReplicaId) -> Result<(), ChangeError> {
        let last = LogIndex(self.node.raft.raft_log.last_index());
        let progress = self.node.raft.prs().get(replica.0).filter(|progress| progress.state != ProgressState::Snapshot);
        let is_heard = self.peers.as_ref().is_some_and(|peers| peers.hears(replica));
        // 0: it has said nothing to this leader yet.
        let has = LogIndex(progress.map_or(0, |progress| progress.matched));
        if is_heard && has > LogIndex(0) && has.0 + CAUGHT_UP_ENTRIES >= last.0 {
            return Ok(());
        }
        Err(ChangeError::NotCaughtUp { replica, has, last })
    }

    /// Appends a configuration to the log. Not through the library's door for proposals, which parses what we do not write.
    fn propose_configuration(&mut self, next: &Configuration) -> Proposed {
        let data = record::members(next);
        self.uncommitted_bytes += weight(&Bytes::new(), &data);
        let entry_type = EntryType::EntryConfChangeV2;
        let raft = &mut self.node.raft;
        let is_taken = raft.append_entry(&mut [eraftpb::Entry { entry_type, data, ..Default::default() }]);
        assert!(is_taken, "the library has no bound of its own");
        raft.pending_conf_index = raft.raft_log.last_index();
        raft.bcast_append();
        Proposed { term: Term(raft.term), index: LogIndex(raft.raft_log.last_index()) }
    }

    /// A committed entry changes the configuration.
    pub(super) fn configure(&mut self, index: LogIndex, data: Bytes, events: &mut Vec<Event>) {
        if index <= self.living.configured_at {
            // A start hands it out once more.
            return;
        }
        let Ok(next) = record::decode_members(data) else { unreachable!("what is no configuration is not taken in") };
        let change = self.living.configuration.change_to(&next);
        let before = self.end();
        let changed = self.node.apply_conf_change(&change).map(|state| Configuration::from_library(&state));
        if changed.ok().as_ref() != Some(&next) {
            self.retire(Damage::Configuration { index });
            return self.tell(events);
        }
        // Ids grow: a higher one may be about to join.
        let newest = next.members().max().unwrap_or_default();
        let is_needed = |replica| replica > newest || next.members().any(|member| member == replica);
        // The library would go on leading, and panic at the next commit.
        if self.leads.is_some() && !next.voters.contains(&self.replica) && !next.voters_outgoing.contains(&self.replica)
        {
            self.node.raft.become_follower(self.node.raft.term, INVALID_ID);
        }
        // One that does not lead yet needs ticks to be elected.
        if next == Configuration::sole(self.replica) && self.leads.is_some() {
            self.peers = None;
        } else {
            let peers = self.peers.get_or_insert_default();
            if !next.is_joint() {
                peers.keep(is_needed);
            }
        }
        self.living.configuration = next;
        (self.living.configured_at, self.living.configuration_mark) = (index, Sequence(0));
        self.stepped(before);
        self.tell(events);
    }

    /// The journal has the configuration apart from the entry that brought it, which may go.
    pub(super) fn write_configuration(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        let living = &mut self.living;
        if living.configured_at == LogIndex(0) || living.configuration_mark > Sequence(0) {
            return Ok(());
        }
        let body = record::encode_configuration(living.configured_at, &living.configuration);
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::Configuration, body };
        living.configuration_mark = journals.append(JournalKind::Synced, draft)?;
        Ok(())
    }

    /// Has another voter take over. Until it does, or for 100 ms, nothing is proposed.
    pub(crate) fn hand_over(&mut self, to: ReplicaId) -> Result<(), ChangeError> {
        if !self.is_serving() {
            return Err(ChangeError::NotServing);
        }
        if to == self.replica || !self.configuration().voters.contains(&to) {
            return Err(ChangeError::Invalid { what: "leadership must first move to another voter" });
        }
        if self.is_handing_over() {
            return Err(ChangeError::UnderWay);
        }
        self.check_caught_up(to)?;
        let Some(peers) = &mut self.peers else { return Err(ChangeError::Nowhere { replica: to }) };
        peers.leading.tried.retain(|tried| *tried != to);
        peers.leading.tried.push(to);
        peers.leading.hands_over = Some((to, peers.ticks + HAND_OVER_TICKS));
        Ok(())
    }

    /// The voters, those first that were not to take over in this term, or not lately: who did not may not be able to. Of those who were not,
    /// who would lead comes first, and then who has more of the log.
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

    /// Has whoever can take over. True if somebody does, or was asked to before.
    pub(crate) fn hand_over_to_any(&mut self) -> bool {
        let mut successors = self.successors().into_iter();
        successors.any(|voter| matches!(self.hand_over(voter), Ok(()) | Err(ChangeError::UnderWay)))
    }

    /// Whether a majority of the voters has room for publishes, as far as they have said and as this replica has or not.
    pub(crate) fn have_room(&self, own_has_room: bool) -> bool {
        self.peers.as_ref().is_none_or(|peers| peers.have_room(self.configuration(), self.replica, own_has_room))
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.leading.hands_over.is_some())
    }

    /// Once everything that was proposed is committed, and will be told here, another replica may take over: nobody's answer
    /// gets lost. It has to have all of that too. One whose disk is too slow for that is not asked: this leader would have given its lease
    /// away for nothing, and would have to leave the lead to somebody else for that.
    pub(super) fn ask_to_take_over(&mut self) {
        let Some(Peers { leading, .. }) = self.peers.as_deref_mut() else { return };
        let raft = &self.node.raft;
        let Some((to, _)) = leading.hands_over.filter(|_| raft.lead_transferee.is_none()) else { return };
        let log = &raft.raft_log;
        let has_all = raft.prs().get(to.0).is_some_and(|progress| progress.matched == log.last_index());
        if has_all && log.committed.min(log.persisted) == log.last_index() {
            leading.has_asked = true;
            self.node.transfer_leader(to.0);
        }
    }

    /// What a leader looks after with every tick.
    pub(super) fn lead(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        let ticks = peers.ticks;
        if peers.leading.hands_over.take_if(|(_, until)| *until <= ticks).is_some() {
            self.node.raft.abort_leader_transfer();
            peers.has_resumed = true;
        }
        // A follower that was told of a snapshot is sent nothing until it has answered, or somebody gives that up.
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
            self.node.mut_store().keep_behind(None);
        }
        let applied = self.node.store().applied();
        self.node.mut_store().retain(applied, LogIndex(everywhere));
        lost.sort_unstable();
        for replica in lost {
            self.node.mut_store().withdraw(replica);
            self.unreachable(replica, true);
        }
        self.end_change();
    }

    /// A change that the engine has applied ends by a second one; if this replica goes with it, another leads first.
    fn end_change(&mut self) {
        let configuration = self.configuration();
        let is_due = configuration.is_joint() && self.is_serving();
        if !is_due || self.node.raft.has_pending_conf() || self.is_handing_over() {
            return;
        }
        if configuration.voters.contains(&self.replica) {
            let settled = configuration.settled();
            self.propose_configuration(&settled);
        } else {
            // If nobody has caught up, a later tick tries again.
            self.hand_over_to_any();
        }
    }
}
