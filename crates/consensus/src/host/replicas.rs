//! Replicated groups: messages, ticks, membership and leadership.
//!
//! [`Host::take_messages`] returns the outgoing messages by node after each [`Host::advance`]. Incoming messages are
//! stepped immediately and take effect in the next round. A single-member group uses none of this and costs no ticks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_storage::journal::JournalKind;
use lockgate_wire::replication::{Election, Envelope, LogEntry, Message, Position};
use lockgate_wire::{GroupId, LogIndex, MonoTime, NodeId, ReplicaId, Term};

use super::quiescence::IDLE_BURST;
use super::{Host, recovered_log, schedule, suspects_of};
use crate::election::{LONG_MESSAGE_MS, SENDING_MS, TICK_MS};
use crate::group::{Group, OFFSET_BYTES, offer_snapshot};
use crate::live::{Base, LiveRecords};
use crate::log::{HOST_RETAINED_BYTES_MAX, Log};
use crate::record::SNAPSHOT_TERM;
use crate::{ChangeError, Configuration, ConsensusError, Eligibility, Follower, Proposed, RecoveredGroup, Role};

/// How often the host enforces its limit on retained entries: once a second.
const SHARE_TICKS: u64 = 1_000 / TICK_MS;

/// The applied entries that all groups retain for their followers.
#[derive(Debug)]
pub(super) struct Retention {
    bytes: usize,
    max_bytes: usize,
    /// Those that retained any at the last check.
    groups: BTreeSet<GroupId>,
}

impl Default for Retention {
    fn default() -> Self {
        Self { bytes: 0, max_bytes: HOST_RETAINED_BYTES_MAX, groups: BTreeSet::new() }
    }
}

/// The node of each replica.
pub type Nodes = BTreeMap<ReplicaId, NodeId>;

impl Host {
    /// The size of the host's prefix of a snapshot's data, which precedes the [offered](Self::offer_snapshot) bytes.
    pub const SNAPSHOT_HEAD_BYTES: usize = OFFSET_BYTES;

    /// Creates a replica of a replicated group; no trace of it may exist. `first` is the group's initial configuration,
    /// also for a replica that joins later as a learner: the log supplies all changes since. The replica starts as a
    /// follower.
    pub fn join(
        &mut self,
        (group, replica): (GroupId, ReplicaId),
        first: Configuration,
        nodes: &Nodes,
        tag: Bytes,
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        self.check_new(group, replica)?;
        if let Some(what) = first.validation_error() {
            return Err(ConsensusError::Configuration { group, what });
        }
        let log = Log::empty(&first);
        let mut state = self.new_group((group, replica), log, LiveRecords::new(first, tag), durability);
        nodes.iter().for_each(|(replica, node)| state.locate(*replica, *node));
        self.add(state, group);
        Ok(())
    }

    /// Opens a recovered replica of a replicated group; `applied` is as for [`Host::open`]. It withholds its vote for
    /// the maximum election timeout, as it may have acknowledged a heartbeat just before it stopped.
    pub fn rejoin(
        &mut self,
        mut recovered: RecoveredGroup,
        nodes: &Nodes,
        (applied, applied_term): (LogIndex, Term),
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        recovered.configure_up_to(applied);
        let (group, replica, live) = (recovered.group, recovered.replica, recovered.live.clone());
        if recovered.configuration == Configuration::sole(replica) {
            self.open(recovered, applied, applied_term, durability)?;
            // Its log may hold a change that adds members.
            let others = nodes.iter().filter(|(other, _)| **other != replica);
            others.for_each(|(other, node)| self.locate(group, *other, *node));
            return Ok(());
        }
        self.check_new(group, replica)?;
        // A replica that receives a later change from this one must learn that the current configuration is committed.
        // Otherwise it could be elected under the configuration before both, whose majority may be disjoint from the
        // current one.
        recovered.commit = recovered.commit.max(recovered.live.configured_at);
        let log = recovered_log(recovered, (applied, applied_term));
        let log = log.inspect_err(|_| self.hold_live(group, replica, live.clone()))?;
        let mut state = self.new_group((group, replica), log, live, durability);
        nodes.iter().for_each(|(replica, node)| state.locate(*replica, *node));
        state.peers.get_or_insert_default().mark_restarted();
        self.add(state, group);
        Ok(())
    }

    /// Stops a replica that the engine cannot continue with, so that another one leads. Its journal records stay live
    /// until it is [removed](Self::remove).
    pub fn withdraw(&mut self, group: GroupId) {
        self.with(group, Group::withdraw);
    }

    /// Withdraws a replica that the engine found to have lost acknowledged data. If other replicas have the data, it
    /// stays out after a restart too.
    pub fn retire_as_lost(&mut self, group: GroupId) {
        self.with(group, Group::retire_as_lost);
    }

    /// The replica that is open or held here.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaId> {
        let held = || self.held.get(&group).map(|(replica, _)| *replica);
        let suspect = || self.suspects.range(suspects_of(group)).next_back().map(|(_, replica)| *replica);
        self.groups.get(&group).map(|state| state.node.replica).or_else(held).or_else(suspect)
    }

    /// Whether this host has made no promise for the group: it has no replica, or one that has neither voted nor
    /// accepted an entry.
    pub fn is_pristine(&self, group: GroupId) -> bool {
        let state = self.groups.get(&group);
        state.map_or_else(|| self.replica(group).is_none(), |state| state.node.status().term <= SNAPSHOT_TERM)
    }

    /// Whether this replica was elected and leads, whether it serves yet or not.
    pub fn is_leader(&self, group: GroupId) -> bool {
        !self.poisoned && self.groups.get(&group).is_some_and(|state| state.node.status().role == Role::Leader)
    }

    /// Records the node of a future member. Call it on all replicas, since any of them may lead next.
    pub fn locate(&mut self, group: GroupId, replica: ReplicaId, node: NodeId) {
        self.with(group, |state| state.locate(replica, node));
    }

    /// The node of another replica of the group, if known.
    pub fn node_of(&self, group: GroupId, replica: ReplicaId) -> Option<NodeId> {
        self.groups.get(&group)?.node_of(replica)
    }

    /// How many of a leader's entries following `after` the replica already has. Those need no journal space.
    pub fn known_entries(&self, group: GroupId, after: LogIndex, entries: &[LogEntry]) -> usize {
        self.groups.get(&group).map_or(0, |state| state.node.known_entries(after, entries))
    }

    /// Handles a message from a node. Messages that no correct replica could send are dropped.
    pub fn step(&mut self, from: NodeId, mut envelope: Envelope) {
        self.last_message_at.insert(from, self.quiescence.now);
        match envelope.message {
            _ if self.poisoned => {}
            Message::Rest { .. } => self.on_quiesce_request(from, &envelope),
            Message::Rests { .. } => self.on_follower_quiesced(from, &envelope),
            Message::Pulse { .. } => self.on_coalesced_heartbeat(from, &envelope),
            Message::PulseSeen { .. } => self.on_coalesced_ack(from, envelope),
            Message::VoteRequest { election: Election::Pre, .. } if self.postpone_pre_vote(envelope.group) => {}
            _ => {
                let state = self.groups.get_mut(&envelope.group);
                if !state.is_some_and(|state| state.step_steady(from, &mut envelope, self.space, &mut self.outgoing)) {
                    self.with(envelope.group, |state| state.step(from, envelope));
                }
            }
        }
    }

    /// Reports that part of a frame arrived on a node's Raft connection. If that continues for long, followers of that
    /// node's leaders suppress elections.
    pub fn received_partial_frame(&mut self, from: NodeId) {
        let now = self.quiescence.now;
        let last_message_at = *self.last_message_at.entry(from).or_insert(now);
        if last_message_at.plus_ms(LONG_MESSAGE_MS) <= now {
            self.sending.insert(from, now.plus_ms(SENDING_MS));
        }
    }

    /// Takes the outgoing messages, by node and in order. The caller sends each once or [reports](Self::undelivered)
    /// its loss.
    pub fn take_messages(&mut self) -> BTreeMap<NodeId, Vec<Envelope>> {
        std::mem::take(&mut self.outgoing)
    }

    /// Reports messages that were not sent.
    pub fn undelivered(&mut self, envelopes: &[Envelope]) {
        for envelope in envelopes {
            // Quiescence messages need no retry, as the next one supersedes a lost one.
            let is_of_group = !matches!(
                envelope.message,
                Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. }
            );
            if is_of_group {
                self.with(envelope.group, |state| state.undelivered(envelope));
            }
        }
    }

    /// Reports a restored link to a node. Local leaders send heartbeats to their followers there, idle ones in turn.
    pub fn connected(&mut self, node: NodeId) {
        self.wake_leaders_of(node);
    }

    /// Reports a broken link to a node. Delivery of the last messages is unknown.
    pub fn disconnected(&mut self, node: NodeId) {
        self.wake_quiesced_with(node);
        for group in self.ticking.clone() {
            self.with(group, |state| state.disconnected(node));
        }
    }

    /// When [`Host::tick`] is due; `None` while no group here has other replicas.
    pub fn next_tick(&self) -> Option<MonoTime> {
        self.has_ticks().then(|| self.next_tick.plus_ms(self.skippable_ticks() * TICK_MS))
    }

    #[inline]
    fn has_ticks(&self) -> bool {
        (!self.ticking.is_empty() || !self.quiescence.is_empty()) && !self.poisoned
    }

    /// While all groups are quiesced, only the ticks of coalesced heartbeats need a round.
    fn skippable_ticks(&self) -> u64 {
        if self.ticking.is_empty() { self.quiescence.ticks_before_heartbeat() } else { 0 }
    }

    /// Advances by at most one tick, and never by two within [`TICK_MS`], so that no timeout expires early after the
    /// node was paused. Quiesced groups also get the ticks that needed no round. The clock must keep running while the machine is suspended.
    #[inline]
    pub fn tick(&mut self, now: MonoTime) {
        if !self.has_ticks() || now < self.next_tick {
            return;
        }
        let due = std::mem::replace(&mut self.next_tick, now.plus_ms(TICK_MS));
        if self.ticking.is_empty() && now > due {
            let skipped = (now.ms_since(due) / TICK_MS).min(self.skippable_ticks());
            self.quiescence.catch_up(skipped);
            // Otherwise each round between two heartbeats would delay the second one.
            let next = due.plus_ms((skipped + 1) * TICK_MS);
            self.next_tick = if next > now { next } else { self.next_tick };
        }
        self.sending.retain(|_, until| now < *until);
        for group in &self.ticking {
            let Some(state) = self.groups.get_mut(group) else { continue };
            if state.tick(self.seed, now, &self.sending, &mut self.outgoing) {
                schedule(&mut self.scheduled, state, *group);
            }
        }
        self.tick_quiesced(now);
        self.tick_handovers();
        if self.quiescence.ticks.is_multiple_of(SHARE_TICKS) {
            self.share_retained();
        }
    }

    /// Lowers the limit on the entries that are retained for followers. Returns their size at the last check.
    pub fn limit_retained(&mut self, max_bytes: usize) -> usize {
        self.retention.max_bytes = max_bytes.min(HOST_RETAINED_BYTES_MAX);
        self.retention.bytes
    }

    /// Limits each group to an equal share if all groups together retain too much. A follower that needs more gets a
    /// snapshot transfer.
    fn share_retained(&mut self) {
        // A quiesced group retains no more than it did when it was last ticked.
        self.retention.groups.extend(&self.ticking);
        let mut bytes = 0;
        self.retention.groups.retain(|group| {
            let retained = self.groups.get(group).map_or(0, |state| state.node.store().retained_bytes());
            bytes += retained;
            retained > 0
        });
        self.retention.bytes = bytes.min(self.retention.max_bytes);
        if bytes > self.retention.max_bytes {
            let share = self.retention.max_bytes / self.retention.groups.len();
            self.groups.values_mut().for_each(|state| state.node.mut_store().retain_at_most(share));
        }
    }

    /// Whether this replica holds a leader lease, so that its applied state includes every acknowledged write. Read
    /// `now` after the request was received. A serving sole voter always holds one.
    #[inline]
    pub fn has_lease(&self, group: GroupId, now: MonoTime) -> bool {
        !self.poisoned && self.groups.get(&group).is_some_and(|state| state.has_lease(now))
    }

    /// The latest time at which this replica was certainly the leader. Without a lease, as after an aborted transfer, a
    /// read may be served once this time reaches its arrival.
    pub fn leadership_confirmed_at(&self, group: GroupId) -> Option<MonoTime> {
        self.groups.get(&group).filter(|_| !self.poisoned).and_then(Group::leadership_confirmed_at)
    }

    /// The followers of a group that this host leads, in no particular order. Otherwise empty.
    pub fn followers(&self, group: GroupId) -> impl Iterator<Item = Follower> {
        self.groups.get(&group).filter(|_| !self.poisoned).into_iter().flat_map(Group::followers)
    }

    /// Tells one follower the commit index now, instead of with the next append or heartbeat.
    pub fn announce_commit(&mut self, group: GroupId, to: ReplicaId) {
        if let Some(state) = self.groups.get_mut(&group).filter(|state| !self.poisoned && !state.is_quiesced)
            && state.node.announce_commit(to)
        {
            schedule(&mut self.scheduled, state, group);
        }
    }

    /// Whether a group is quiesced. A follower then has all of its leader's log, and still hears that leader.
    pub fn is_quiesced(&self, group: GroupId) -> bool {
        !self.poisoned && self.groups.get(&group).is_some_and(|state| state.is_quiesced)
    }

    /// Frees the unused capacity of an idle group's queues.
    pub fn release_buffers(&mut self, group: GroupId) {
        self.groups.get_mut(&group).into_iter().for_each(Group::release_buffers);
    }

    /// Whether a follower's log ends before the commit index that its leader last sent. A follower that needs compacted
    /// entries learns that from the leader's engine instead ([`Event::SnapshotNeeded`](crate::Event::SnapshotNeeded)).
    pub fn lacks_committed(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(Group::lacks_committed)
    }

    /// Whether this replica knows no leader of its current term.
    pub fn lacks_leader(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|state| state.node.raft.leader_id == raft::INVALID_ID)
    }

    /// The group's applied configuration.
    pub fn configuration(&self, group: GroupId) -> Option<&Configuration> {
        self.groups.get(&group).map(Group::configuration)
    }

    /// The group's applied configuration, once a restart would find it too.
    pub fn durable_configuration(&self, group: GroupId) -> Option<&Configuration> {
        let is_durable = |state: &&Group| {
            !state.readies.is_provisional && state.records.is_configuration_durable(self.confirmed.synced)
        };
        self.groups.get(&group).filter(is_durable).map(Group::configuration)
    }

    /// Whether a replica has no others, or is not open.
    pub fn is_sole(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_none_or(|state| state.configuration().is_only(state.node.replica))
    }

    /// The last entry of a replica's log.
    pub fn last_position(&self, group: GroupId) -> Option<Position> {
        self.groups.get(&group).map(|state| state.node.end())
    }

    /// Takes one step towards making this replica its group's only member, without a majority. Committed entries that
    /// it lacks are lost, so the caller must drop all messages of the other members from now on. Call it until
    /// [`Host::is_sole`].
    pub fn force_sole(&mut self, group: GroupId, skipped_terms: u64) {
        self.with(group, |state| state.force_sole(skipped_terms));
    }

    /// Sets the preferred leader, which campaigns first and wins among equal logs. Call it on all replicas.
    pub fn prefer(&mut self, group: GroupId, preferred: Option<ReplicaId>) {
        self.with(group, |state| state.candidacy.prefer(&mut state.node, preferred));
    }

    /// Makes a new group's preferred leader campaign at its next tick instead of after an election timeout. It tries
    /// again at the following ticks, because the other replicas may not exist yet.
    pub fn hasten_election(&mut self, group: GroupId) {
        const ATTEMPTS: u8 = 5;
        if let Some(state) = self.groups.get_mut(&group) {
            state.candidacy.eager_ticks = ATTEMPTS;
        }
    }

    /// Makes this replica send the commit index only with the next append or heartbeat, instead of in messages of its
    /// own. For groups in which no request waits for a follower to apply an entry.
    pub fn skip_commit_broadcast(&mut self, group: GroupId) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.skip_commit_broadcast();
        }
    }

    /// Starts a membership change on the leader. A new voter must be a learner that has caught up. A new replica needs
    /// an id above all others, and must have just been [located](Self::locate). A change of voters passes through a
    /// joint configuration, which the leader leaves by itself; [`Host::configuration`] shows when it is complete.
    pub fn change(
        &mut self,
        group: GroupId,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    ) -> Result<Proposed, ChangeError> {
        self.with(group, |state| state.change(voters, learners)).unwrap_or(Err(ChangeError::NotServing))
    }

    /// Whether this leader is transferring its leadership.
    pub fn is_transferring(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(Group::is_transferring)
    }

    /// Makes a later transfer wait for further proposals, or lets it continue. It still times out, so the caller has to
    /// poll [`Self::is_transferring`] meanwhile.
    pub fn defer_transfer(&mut self, group: GroupId, defers: bool) {
        if self.is_transferring(group) {
            self.with(group, |state| state.defer_transfer(defers));
        } else if let Some(state) = self.groups.get_mut(&group) {
            state.defer_transfer(defers);
        }
    }

    /// Steps down in the groups that lack a lease, if their followers on these nodes can elect a leader. For a host whose
    /// links are too slow for a transfer. The caller repeats it, since only some idle groups step down at once.
    pub fn resign_for(&mut self, now: MonoTime, nodes: &[NodeId]) {
        let resigning = self.groups.iter().filter(|(_, state)| state.should_resign_for(now, nodes));
        let (idle, busy): (Vec<_>, Vec<_>) = resigning.partition(|(_, state)| state.is_quiesced);
        let groups = Vec::from_iter(busy.iter().chain(idle.iter().take(IDLE_BURST)).map(|(group, _)| **group));
        for group in groups {
            self.with(group, Group::resign);
        }
    }

    /// Sets the leadership eligibility of all replicas here, and returns the previous value.
    #[inline]
    pub fn set_eligibility(&mut self, eligibility: Eligibility) -> Eligibility {
        let before = std::mem::replace(&mut self.eligibility, eligibility);
        if before != eligibility {
            self.groups.values_mut().for_each(|state| state.candidacy.eligibility = eligibility);
            // A quiesced group neither transfers leadership nor reports its eligibility.
            if [before, eligibility].contains(&Eligibility::Eligible) {
                self.wake_all();
            }
        }
        before
    }

    /// Marks one replica as avoiding leadership, for reasons that only the engine knows. The replica reports that to
    /// its leader.
    pub fn set_avoids_leadership(&mut self, group: GroupId, avoids_leadership: bool) {
        // Wake a quiesced group only on a change.
        if self.groups.get(&group).is_some_and(|state| state.candidacy.avoids_leadership != avoids_leadership) {
            self.with(group, |state| state.candidacy.avoids_leadership = avoids_leadership);
        }
    }

    /// Whether a majority of the group's journals has space for publishes, given this one's state. Followers report
    /// theirs in their responses.
    #[inline]
    pub fn quorum_has_space(&self, group: GroupId, own_has_space: bool) -> bool {
        self.groups.get(&group).is_none_or(|state| {
            let peers = state.peers.as_ref();
            peers.is_none_or(|peers| peers.quorum_has_space(state.configuration(), state.node.replica, own_has_space))
        })
    }

    /// Retains about `bytes` of entries for lagging followers, where a snapshot would cost far more.
    #[inline]
    pub fn tolerate_lag(&mut self, group: GroupId, bytes: usize) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.node.mut_store().tolerate_lag(bytes);
        }
    }

    /// Temporarily retains the entries after `index` beyond the usual limit, for a follower that is receiving a
    /// snapshot. Up to `state_bytes` of them are cheaper to keep than to transfer the state again.
    pub fn retain_for_snapshot(&mut self, group: GroupId, index: LogIndex, state_bytes: usize) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.retain_for_snapshot(index, state_bytes);
        }
    }

    /// Lets a follower that has durably received this leader's state at `base` install it as a snapshot; its engine
    /// then gets `data`. Returns false if the snapshot is outdated and a newer one is needed.
    pub fn offer_snapshot(&mut self, group: GroupId, to: ReplicaId, base: Base, data: &Bytes) -> bool {
        self.with(group, |state| offer_snapshot(&mut state.node, &state.records.live, to, base, data)).unwrap_or(false)
    }

    /// Wakes a group, runs `act` on it, and schedules it for the next round.
    pub(super) fn with<T>(&mut self, group: GroupId, act: impl FnOnce(&mut Group) -> T) -> Option<T> {
        self.wake(group);
        let state = self.groups.get_mut(&group).filter(|_| !self.poisoned)?;
        let result = act(state);
        schedule(&mut self.scheduled, state, group);
        Some(result)
    }
}
