//! One Raft group: a replica's components, and the rules that involve several of them.
//!
//! A *ready* is what the library has changed since the last one: its term and vote, a snapshot, entries and messages.
//! Each is written immediately, and is persisted once both journals have confirmed their records of it and of all
//! earlier readies. The group takes these from the library's state, since its `Ready` type copies every entry twice.
//!
//! [`Group`] fixes the order of work for a message (`step`), a tick (`tick`) and a round (`ready`), and decides changes
//! of members (`members`) and quiescence (`quiescence`). Every other file is a component that does not know the group.

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, JournalKind, Sequence};
use lockgate_wire::replication::Position;
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};

use crate::election::timeout_ticks;
use crate::host::Append;
use crate::live::LiveRecords;
use crate::message::{self, Piggyback};
use crate::{Configuration, Damage, ProposeError, Proposed, TERM_MAX};

mod candidacy;
mod coalesced_ack;
mod doubt;
mod durability;
mod events;
mod followers;
mod force;
mod implicit_heartbeat;
mod in_flight;
mod leadership;
mod members;
mod node;
mod peers;
mod probe;
mod quiescence;
mod ready;
mod records;
mod snapshot;
mod step;
mod suppression;
mod takeover;
mod tick;
mod transfer;

use candidacy::Candidacy;
pub use candidacy::Eligibility;
pub(crate) use coalesced_ack::CoalescedAck;
pub(crate) use doubt::Doubt;
pub use doubt::{DoubtStatus, SKIPPED_TERMS};
use durability::Durability;
pub use followers::Follower;
pub use force::bootstrap_snapshot;
pub(crate) use in_flight::Confirmed;
use in_flight::Readies;
use leadership::Leadership;
pub use leadership::{LARGE_ENTRY_BYTES, UNCOMMITTED_BYTES_MAX};
pub(crate) use node::RaftNode;
use peers::{LeaderState, Peers};
use records::Records;
pub(crate) use snapshot::{OFFSET_BYTES, offer_snapshot};
pub(crate) use step::{Outgoing, Space};

/// The most payload bytes in one message to a follower, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;
/// The most in-flight messages per follower: 64 MiB of payload, or more if single entries exceed the message limit. The
/// engine bounds the unsent messages of all groups together, and returns the excess as undelivered.
pub(crate) const MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// A replica of a group on this shard.
pub(crate) struct Group {
    pub(crate) node: RaftNode,
    pub(crate) records: Records,
    pub(crate) durability: Durability,
    pub(crate) readies: Readies,
    leadership: Leadership,
    pub(crate) candidacy: Candidacy,
    /// `None` in a single-member group.
    pub(crate) peers: Option<Box<Peers>>,
    /// The replica no longer participates, for example because it lost acknowledged data.
    pub(crate) is_retired: bool,
    /// Whether the group is quiesced, which suspends its ticks.
    pub(crate) is_quiesced: bool,
    /// Whether the group needs ticks while it is awake.
    pub(crate) ticks: bool,
    /// Whether the group is scheduled for the host's next round.
    pub(crate) scheduled: bool,
}

impl Group {
    pub(crate) fn new(node: RaftNode, live: LiveRecords, journal: JournalKind) -> Self {
        Self {
            records: Records::new(&node, live),
            durability: Durability::new(journal),
            readies: Readies::default(),
            leadership: Leadership::new(None, node.delivered),
            candidacy: Candidacy::default(),
            node,
            peers: None,
            is_retired: false,
            is_quiesced: false,
            ticks: false,
            scheduled: false,
        }
    }

    pub(crate) fn release_buffers(&mut self) {
        self.node.raft.raft_log.unstable.entries.shrink_to_fit();
        self.node.mut_store().release_buffers();
        self.readies.release_buffers();
        self.records.live.release_buffers();
        self.peers.iter_mut().for_each(|peers| peers.outbox.shrink_to_fit());
    }

    /// The applied configuration.
    pub(crate) fn configuration(&self) -> &Configuration {
        &self.records.live.configuration
    }

    /// Records the node of a current or future member.
    pub(crate) fn locate(&mut self, replica: ReplicaId, node: NodeId) {
        self.peers.get_or_insert_default().locate(replica, node);
    }

    /// The node of another replica, if known.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.peers.as_ref()?.node_of(replica)
    }

    /// Starts an election, which a sole voter wins immediately. The library requires all entries to be persisted, so
    /// this is only for a group that was just created or recovered.
    pub(crate) fn campaign(&mut self) {
        let settled = self.readies.is_empty() && self.node.raft.raft_log.unstable_entries().is_empty();
        assert!(settled, "group {} campaigns with entries in flight", self.node.group);
        let before = self.node.end();
        self.node.campaign().expect("the library refuses no campaign");
        self.stepped(before);
    }

    /// Updates derived state. Must follow every call that can change the library's state.
    fn stepped(&mut self, before: Position) {
        let (rank, candidates) = self.candidacy.rank(&self.node, self.configuration());
        self.node.raft.set_randomized_election_timeout(timeout_ticks(rank, candidates));
        let term = self.node.term();
        let leads = self.node.is_leader().then_some(term);
        if self.node.end() != before {
            self.records.written_in = term;
        }
        if leads == self.leadership.term() {
            return;
        }
        if let Some(peers) = &mut self.peers {
            peers.events.led = peers.events.led.or(self.leadership.term());
            peers.leading = LeaderState::default();
            peers.leading.silence_from = peers.now;
        }
        self.node.mut_store().retain_after(None);
        self.leadership = Leadership::new(leads, self.node.last_index());
        self.readies.persisted = None;
        if leads.is_some() && self.peers.is_some() {
            // The responses to this heartbeat establish the lease.
            self.node.ping();
        }
    }

    /// Whether this replica's term and vote are durable.
    fn has_durable_ballot(&self) -> bool {
        self.records.has_ballot(&self.node) && !self.readies.has_ballot()
    }

    /// Whether all of this replica's state is persisted. The library assumes that when a replica becomes leader.
    fn is_settled(&self) -> bool {
        let raft = &self.node.raft;
        self.has_durable_ballot()
            && self.readies.is_empty()
            && raft.snap().is_none()
            && raft.raft_log.persisted == raft.raft_log.last_index()
    }

    fn is_in_doubt(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.doubt.is_some())
    }

    /// Whether this replica has entries that may be committed, from before a replica in doubt gave up waiting for it. A
    /// committed entry of `term` shows that.
    pub(crate) fn was_passed_over(&self, term: Term) -> bool {
        let log = &self.node.raft.raft_log;
        log.last_index() > log.committed && log.term(log.committed + 1).is_ok_and(|own| term.0 >= own + SKIPPED_TERMS)
    }

    /// Whether this replica may campaign.
    fn may_campaign(&self) -> bool {
        self.is_settled() && self.node.raft.term < TERM_MAX.0
    }

    /// Whether this replica holds a leader lease, so that its applied state includes every acknowledged write.
    #[inline]
    pub(crate) fn has_lease(&self, now: MonoTime) -> bool {
        let has_lease = |peers: &Peers| peers.has_lease(self.configuration(), self.node.replica, now);
        self.leadership.is_serving(&self.node) && self.peers.as_deref().is_none_or(has_lease)
    }

    /// The latest time at which this replica was certainly the leader, even without a lease.
    pub(crate) fn leadership_confirmed_at(&self) -> Option<MonoTime> {
        let quorum_acked_at = |peers: &Peers| peers.quorum_acked_at(self.configuration(), self.node.replica);
        let at = self.peers.as_deref().map_or(MonoTime(u64::MAX), quorum_acked_at);
        self.leadership.is_serving(&self.node).then_some(at).filter(|at| *at > MonoTime(0))
    }

    /// The leader's followers, in no particular order. Empty on a follower.
    pub(crate) fn followers(&self) -> impl Iterator<Item = Follower> {
        let peers = self.peers.as_deref().filter(|_| self.leadership.leads()).into_iter();
        peers.flat_map(|peers| followers::followers(&self.node, peers, self.configuration(), self.leadership.first()))
    }

    /// Whether this follower's log ends before the commit index that its leader last sent.
    pub(crate) fn lacks_committed(&self) -> bool {
        !self.leadership.leads() && self.peers.as_ref().is_some_and(|one| one.leaders_commit > self.node.last_index())
    }

    /// Appends a proposal to the log.
    pub(crate) fn propose(&mut self, context: Bytes, data: Bytes) -> Result<Proposed, ProposeError> {
        if !self.node.is_leader() {
            return Err(ProposeError::NotLeader);
        }
        if self.peers.as_ref().is_some_and(|peers| peers.leading.transfer.rejects_proposals()) {
            return Err(ProposeError::TransferInProgress);
        }
        let proposed = self.leadership.propose(&mut self.node, context, data)?;
        if let Some(peers) = &mut self.peers {
            peers.leading.implicit.proposed(proposed.index, peers.ticks, peers.now);
        }
        Ok(proposed)
    }

    /// Records that the engine has applied the entries up to `index`, which may now leave memory.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        assert!(
            index <= self.node.delivered,
            "group {}: {index} applied, {} delivered",
            self.node.group,
            self.node.delivered
        );
        if index.0 > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index.0);
            self.records.live.applied(index);
            match self.peers.as_ref().map(|peers| peers.everywhere) {
                Some(everywhere) => self.node.mut_store().retain(index, everywhere),
                None => self.node.mut_store().compact(index),
            }
        }
    }

    /// Retains the entries after `index` for a follower that is receiving a snapshot up to it.
    pub(crate) fn retain_for_snapshot(&mut self, index: LogIndex, state_bytes: usize) {
        if let Some(peers) = self.peers.as_deref_mut() {
            peers.leading.snapshots.retain(&mut self.node, index, state_bytes, peers.ticks);
        }
    }

    /// Sends the commit index only with the next append or heartbeat. Membership commits are still broadcast
    /// immediately. Both are subject to [`RaftNode::commit_limit`].
    pub(crate) fn skip_commit_broadcast(&mut self) {
        self.node.skip_bcast_commit(true);
        self.node.limits_commit_in = self.node.term();
    }

    /// Stops participating, because this replica's log cannot be trusted.
    fn retire(&mut self, damage: Damage) {
        self.peers.get_or_insert_default().events.damage = Some(damage);
        if damage.may_have_only_copy() { self.withdraw() } else { self.retire_as_lost() }
    }

    /// Stops participating, also after a restart: with this replica's vote, a majority could elect a log that lacks the
    /// lost data. Groups of two voters are exempt from the permanent mark. Every election there needs the other voter,
    /// which has the data, and none could succeed without this one.
    pub(crate) fn retire_as_lost(&mut self) {
        let Configuration { voters, voters_outgoing, .. } = self.configuration();
        self.records.is_lost = voters.len() > 2 && (voters_outgoing.is_empty() || voters_outgoing.len() > 2);
        self.withdraw();
    }

    /// Stops participating, so that another replica leads. Does nothing in a single-member group.
    pub(crate) fn withdraw(&mut self) {
        let (before, may_send) = (self.node.end(), self.has_durable_ballot());
        // A second call would discard the final heartbeats, which may not have been sent yet.
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        peers.events.restored = None;
        self.node.raft.msgs.clear();
        // A final heartbeat wakes quiesced followers, which otherwise would not notice that their leader is gone.
        if may_send {
            self.node.ping();
        }
        let heartbeats = std::mem::take(&mut self.node.raft.msgs).into_iter();
        peers.outbox =
            heartbeats.filter_map(|message| message::to_wire(self.node.group, message, Piggyback::default())).collect();
        self.readies.clear();
        self.is_retired = true;
        self.node.step_down();
        self.stepped(before);
    }

    /// The bytes that another host would have to write, if the group can leave this one.
    pub(crate) fn departure_bytes(&self, confirmed: Confirmed) -> Option<u64> {
        let can_leave = !self.is_retired
            && !self.is_in_doubt()
            && !self.readies.is_provisional
            && self.durability.may_leave_host(confirmed)
            && self.node.raft.raft_log.unstable_snapshot().is_none()
            && !self.readies.has_snapshot();
        self.records.live.complete_tail_bytes(self.node.store().last()).filter(|_| can_leave)
    }

    /// Continues on another host. The writes in flight are part of its copy, whose last record is returned.
    pub(crate) fn arrive(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        self.readies.is_provisional = true;
        self.durability.arrive();
        self.scheduled = false;
        self.ticks = false;
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.saturating_sub(1);
        if let Some(peers) = &mut self.peers {
            peers.cancel_quiesce_request();
            peers.discount_tick();
        }
        let last = self.records.live.copy_to((self.node.group, self.node.replica), journals)?;
        self.readies.await_copy(last);
        Ok(last)
    }
}
