//! Groups with replicas on other nodes: what they say to each other, the passing of time, who takes part and who leads.
//!
//! Messages go out by node ([`Host::take_messages`]) after each [`Host::advance`]; what comes in is stepped, and looked at
//! by the next one. A group whose only voter is this replica has nothing of all this, and costs no tick.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::journal::JournalKind;
use lockgate_wire::replication::{Envelope, LogEntry, Message, Position};
use lockgate_wire::{GroupId, LogIndex, MonoTime, NodeId, ReplicaId, Term};

use super::{Host, list, recovered_log, suspects_of};
use crate::election::{LONG_MESSAGE_MS, SENDING_MS, TICK_MS};
use crate::group::{Group, OFFSET_BYTES};
use crate::living::{Base, Living};
use crate::log::{Log, RETAINED_TOGETHER_BYTES_MAX};
use crate::record::SNAPSHOT_TERM;
use crate::{ChangeError, Configuration, ConsensusError, Follower, Proposed, RecoveredGroup, Role, Willingness};

/// After so many ticks it is looked what all groups keep for followers: a second.
const SHARE_TICKS: u64 = 1_000 / TICK_MS;

/// Where replicas are.
pub type Nodes = BTreeMap<ReplicaId, NodeId>;

impl Host {
    /// The bytes of a snapshot's data that are the host's, before what [was offered](Self::offer_snapshot).
    pub const SNAPSHOT_HEAD_BYTES: usize = OFFSET_BYTES;

    /// Makes a replica of a group that has others; only where no trace of it exists. `first` is the configuration with which
    /// the group began, for all of its replicas, whether this one was among them or joins as a learner: the log brings
    /// everything since. Nobody leads before the group has elected somebody.
    pub fn join(
        &mut self,
        (group, replica): (GroupId, ReplicaId),
        first: Configuration,
        nodes: &Nodes,
        tag: Bytes,
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        self.check_new(group, replica)?;
        if let Some(what) = first.fault() {
            return Err(ConsensusError::Configuration { group, what });
        }
        let log = Log::empty(&first);
        let mut state = self.make((group, replica), log, Living::new(first, tag), durability);
        nodes.iter().for_each(|(replica, node)| state.locate(*replica, *node));
        self.add(state, group);
        Ok(())
    }

    /// Opens a replica of such a group as it was recovered; `applied` as for [`Host::open`]. It votes for nobody for one
    /// longest election timeout, as it may have promised its vote just before it stopped.
    pub fn rejoin(
        &mut self,
        mut recovered: RecoveredGroup,
        nodes: &Nodes,
        (applied, applied_term): (LogIndex, Term),
        durability: JournalKind,
    ) -> Result<(), ConsensusError> {
        recovered.configure_up_to(applied);
        let (group, replica, living) = (recovered.group, recovered.replica, recovered.living.clone());
        if recovered.configuration == Configuration::sole(replica) {
            self.open(recovered, applied, applied_term, durability)?;
            // Its log may hold that others were to join.
            let others = nodes.iter().filter(|(other, _)| **other != replica);
            others.for_each(|(other, node)| self.locate(group, *other, *node));
            return Ok(());
        }
        self.check_new(group, replica)?;
        // Whoever gets a later change from here has to hear that this one is committed. It could be elected by the members before both
        // otherwise, who may have a majority beside the one that there is now.
        recovered.commit = recovered.commit.max(recovered.living.configured_at);
        let log = recovered_log(recovered, (applied, applied_term));
        let log = log.inspect_err(|_| self.hold_living(group, replica, living.clone()))?;
        let mut state = self.make((group, replica), log, living, durability);
        nodes.iter().for_each(|(replica, node)| state.locate(*replica, *node));
        state.was_there_before();
        self.add(state, group);
        Ok(())
    }

    /// The engine cannot go on with this replica: it takes no part any more, so that another one leads. What the journals have
    /// of it stays until it is [removed](Self::remove).
    pub fn withdraw(&mut self, group: GroupId) {
        self.with(group, Group::withdraw);
    }

    /// The same for good, as the engine was shown that this replica lost something that it had vouched for: where others have that, no start
    /// has it take part either.
    pub fn lose(&mut self, group: GroupId) {
        self.with(group, Group::lose);
    }

    /// The replica that is open or held here.
    pub fn replica(&self, group: GroupId) -> Option<ReplicaId> {
        let held = || self.held.get(&group).map(|(replica, _)| *replica);
        let suspect = || self.suspects.range(suspects_of(group)).next_back().map(|(_, replica)| *replica);
        self.groups.get(&group).map(Group::replica).or_else(held).or_else(suspect)
    }

    /// Whether nothing was ever promised here for a group: there is no replica of it, or one that has neither voted nor taken an entry.
    pub fn has_promised_nothing(&self, group: GroupId) -> bool {
        let state = self.groups.get(&group);
        state.map_or_else(|| self.replica(group).is_none(), |state| state.status().term <= SNAPSHOT_TERM)
    }

    /// Whether this replica was elected and leads, whether it serves yet or not.
    pub fn is_leader(&self, group: GroupId) -> bool {
        !self.poisoned && self.groups.get(&group).is_some_and(|state| state.status().role == Role::Leader)
    }

    /// Says where a replica is that is about to take part: to all replicas, as each may lead next.
    pub fn locate(&mut self, group: GroupId, replica: ReplicaId, node: NodeId) {
        self.with(group, |state| state.locate(replica, node));
    }

    /// Where another replica of a group is, as far as this one knows.
    pub fn node_of(&self, group: GroupId, replica: ReplicaId) -> Option<NodeId> {
        self.groups.get(&group)?.node_of(replica)
    }

    /// How many of a leader's entries behind this place a replica has already: they cost the journal nothing.
    pub fn known_entries(&self, group: GroupId, after: LogIndex, entries: &[LogEntry]) -> usize {
        self.groups.get(&group).map_or(0, |state| state.known_entries(after, entries))
    }

    /// Takes a message that a node sent. What cannot come from a replica that works is dropped.
    pub fn step(&mut self, from: NodeId, envelope: Envelope) {
        self.whole.insert(from, self.resting.now);
        match envelope.message {
            _ if self.poisoned => {}
            Message::Rest { .. } => self.asked_to_rest(from, &envelope),
            Message::Rests { .. } => self.follower_rests(from, &envelope),
            Message::Pulse { .. } => self.pulse(from, &envelope),
            Message::PulseSeen { .. } => self.pulse_seen(from, envelope),
            _ => {
                self.with(envelope.group, |state| state.step(from, envelope));
            }
        }
    }

    /// Part of a frame came on the connection on which replicas of a node speak. While that goes on for long, followers here wait for a
    /// leader there.
    pub fn progressed(&mut self, from: NodeId) {
        let now = self.resting.now;
        let whole = *self.whole.entry(from).or_insert(now);
        if whole.plus_ms(LONG_MESSAGE_MS) <= now {
            self.sending.insert(from, now.plus_ms(SENDING_MS));
        }
    }

    /// What is to be sent, by node, in order. Each message is sent once, or its loss is [told](Self::undelivered).
    pub fn take_messages(&mut self) -> BTreeMap<NodeId, Vec<Envelope>> {
        std::mem::take(&mut self.outgoing)
    }

    /// These messages did not leave this node.
    pub fn undelivered(&mut self, envelopes: &[Envelope]) {
        for envelope in envelopes {
            // Of pulses and what goes with them the next one makes up for the last.
            let is_of_group = !matches!(
                envelope.message,
                Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. }
            );
            if is_of_group {
                self.with(envelope.group, |state| state.undelivered(envelope));
            }
        }
    }

    /// There is a link to a node again: its replicas hear at once from those who lead them here.
    pub fn connected(&mut self, node: NodeId) {
        self.rouse_all_without(node);
    }

    /// The link to a node broke: nobody knows what of the last messages it has.
    pub fn disconnected(&mut self, node: NodeId) {
        self.rouse_all_of(node);
        for group in self.ticking.clone() {
            self.with(group, |state| state.disconnected(node));
        }
    }

    /// When [`Host::tick`] is due; `None` while no group here has other replicas.
    pub fn next_tick(&self) -> Option<MonoTime> {
        let has_others = !self.ticking.is_empty() || !self.resting.is_empty();
        (has_others && !self.poisoned).then_some(self.next_tick)
    }

    /// Lets time pass: at most one tick at once and never two within [`TICK_MS`], so that nobody's patience ends before its
    /// time, whatever kept this node from running. The clock has to go on while the machine is suspended.
    pub fn tick(&mut self, now: MonoTime) {
        if self.next_tick().is_none_or(|due| now < due) {
            return;
        }
        self.next_tick = now.plus_ms(TICK_MS);
        self.sending.retain(|_, until| now < *until);
        for group in &self.ticking {
            let Some(state) = self.groups.get_mut(group) else { continue };
            if state.tick(now, &self.sending) {
                list(&mut self.listed, state, *group);
            }
            for (node, envelope) in state.ask_to_rest(self.seed) {
                self.outgoing.entry(node).or_default().push(envelope);
            }
        }
        self.tick_resting(now);
        if self.resting.ticks.is_multiple_of(SHARE_TICKS) {
            self.share_retained();
        }
    }

    /// Where all groups keep too much for followers that lack it, each may keep the same part. Who needs more is brought a copy of the log.
    fn share_retained(&mut self) {
        let kept = self.groups.values().map(Group::retained_bytes).filter(|bytes| *bytes > 0);
        let (groups, bytes) = kept.fold((0_usize, 0_usize), |(groups, all), bytes| (groups + 1, all + bytes));
        if bytes > RETAINED_TOGETHER_BYTES_MAX {
            let share = RETAINED_TOGETHER_BYTES_MAX / groups;
            self.groups.values_mut().for_each(|state| state.retain_at_most(share));
        }
    }

    /// Whether this replica leads and nobody else can: what it has applied is the newest that anybody was told. `now` is to
    /// be read after the question was taken. A sole voter that serves always does.
    pub fn has_lease(&self, group: GroupId, now: MonoTime) -> bool {
        !self.poisoned && self.groups.get(&group).is_some_and(|state| state.has_lease(now))
    }

    /// The newest time at which this replica led for certain. Without a lease, as after a hand-over that did not come about,
    /// a question may be answered once this is not before it.
    pub fn led_at(&self, group: GroupId) -> Option<MonoTime> {
        self.groups.get(&group).filter(|_| !self.poisoned).and_then(Group::led_at)
    }

    /// The others of a group that is led here, in no order; nobody if it is not.
    pub fn followers(&self, group: GroupId) -> impl Iterator<Item = Follower> {
        self.groups.get(&group).filter(|_| !self.poisoned).into_iter().flat_map(Group::followers)
    }

    /// Whether a replica that follows lacks entries that are committed, as far as its leader has said. Who lacks what the leader has no
    /// longer hears of that from the leader's engine ([`Event::SnapshotWanted`](crate::Event::SnapshotWanted)).
    pub fn lacks_committed(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(Group::lacks_committed)
    }

    /// Who takes part, as far as this replica has applied it.
    pub fn configuration(&self, group: GroupId) -> Option<&Configuration> {
        self.groups.get(&group).map(Group::configuration)
    }

    /// Whether a replica has no others, or is not open.
    pub fn is_sole(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_none_or(|state| state.configuration().is_only(state.replica()))
    }

    /// The last entry of a replica's log.
    pub fn last_position(&self, group: GroupId) -> Option<Position> {
        self.groups.get(&group).map(Group::last_position)
    }

    /// Takes one step towards making this replica its group's only member, without a majority. Committed entries that it
    /// lacks are lost, so the caller must drop all messages of the other members from now on. Call it until
    /// [`Host::is_sole`].
    pub fn force_sole(&mut self, group: GroupId, skipped_terms: u64) {
        self.with(group, |state| state.force_sole(skipped_terms));
    }

    /// Says who leads, of those whose logs are the same. All replicas have to be told: it stands for election before them.
    pub fn prefer(&mut self, group: GroupId, preferred: Option<ReplicaId>) {
        self.with(group, |state| state.prefer(preferred));
    }

    /// From now on the followers of this replica hear what is committed with the next entries, or with a heartbeat: not at once, in messages
    /// that bring nothing else. For groups in which nobody waits for what a follower has applied.
    pub fn tell_commits_late(&mut self, group: GroupId) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.tell_commits_late();
        }
    }

    /// Begins a change of a group that is led here to these members. Who shall vote was a learner before and has caught up;
    /// a new replica's id is higher than all, and [where](Self::locate) it is was just said. A change of voters takes a second
    /// step, which the leader makes by itself; [`Host::configuration`] says when it is done.
    pub fn change(
        &mut self,
        group: GroupId,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    ) -> Result<Proposed, ChangeError> {
        self.with(group, |state| state.change(voters, learners)).unwrap_or(Err(ChangeError::NotServing))
    }

    /// Asks another voter to take over a group that is led here. Until it does, and for 100 ms at most, proposals are
    /// refused as [`crate::ProposeError::HandingOver`]; if it does not, [`crate::Event::Resumed`] follows.
    pub fn hand_over(&mut self, group: GroupId, to: ReplicaId) -> Result<(), ChangeError> {
        self.with(group, |state| state.hand_over(to)).unwrap_or(Err(ChangeError::NotServing))
    }

    /// The same, to whoever can. True if somebody takes over, or was asked to before.
    pub fn hand_over_to_any(&mut self, group: GroupId) -> bool {
        self.with(group, Group::hand_over_to_any).unwrap_or(false)
    }

    /// Says whether the replicas here want to lead, and gives what held before.
    pub fn set_willingness(&mut self, willingness: Willingness) -> Willingness {
        let before = std::mem::replace(&mut self.willingness, willingness);
        if before != willingness {
            self.groups.values_mut().for_each(|state| state.willingness = willingness);
            // Whoever rests hands nothing over, and does not say whether it would lead.
            if [before, willingness].contains(&Willingness::Leads) {
                self.rouse_all();
            }
        }
        before
    }

    /// Says whether a replica would have another one lead at once, for what the engine knows of it alone. Whoever leads hears that.
    pub fn set_would_leave(&mut self, group: GroupId, would_leave: bool) {
        // Only news rouses a group that rests.
        if self.groups.get(&group).is_some_and(|state| state.would_leave != would_leave) {
            self.with(group, |state| state.would_leave = would_leave);
        }
    }

    /// Whether a majority of the journals to which a leader's entries go has room for publishes, if this one has or not. Others say that with
    /// what they answer.
    pub fn have_room(&self, group: GroupId, own_has_room: bool) -> bool {
        self.groups.get(&group).is_none_or(|state| state.have_room(own_has_room))
    }

    /// Keeps the entries behind `index` for a while, and not only a few of them: somebody is being brought what is before.
    /// Up to `state_bytes` of them are cheaper to keep than to transfer the state again.
    pub fn keep_for(&mut self, group: GroupId, index: LogIndex, state_bytes: usize) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.keep_for(index, state_bytes);
        }
    }

    /// A follower was brought what this leader's state was at `base`, durably: it may put that in the place of its log, and
    /// is given `data` when it does. False if that is of no use any more, and a newer one is needed.
    pub fn offer_snapshot(&mut self, group: GroupId, to: ReplicaId, base: Base, data: &Bytes) -> bool {
        self.with(group, |state| state.offer_snapshot(to, base, data)).unwrap_or(false)
    }

    /// Does something with a group, and has the next round look at it.
    fn with<T>(&mut self, group: GroupId, act: impl FnOnce(&mut Group) -> T) -> Option<T> {
        self.rouse(group);
        let state = self.groups.get_mut(&group).filter(|_| !self.poisoned)?;
        let result = act(state);
        list(&mut self.listed, state, group);
        Some(result)
    }
}
