//! One group: the library's state machine, and what of it is on its way to the journals.
//!
//! The library hands out what is new as numbered *readies*. Each is written at once and counts as persisted when every
//! journal has confirmed what it got of it and of all readies before.

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, Offset, ReplicaId, Term};
use raft::eraftpb;
use raft::{Config, NO_LIMIT, RawNode, StateRole};

use crate::election::{ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, HEARTBEAT_TICKS, place, timeout_ticks};
use crate::host::Append;
use crate::living::{Base, Living};
use crate::log::Log;
use crate::record::{self, BUFFERED_MARK, LOST_MARK};
use crate::{Configuration, GroupStatus, ProposeError, Proposed, Role};

mod followers;
mod force;
mod in_flight;
mod members;
mod patience;
mod peers;
mod probe;
mod ready;
mod rest;
mod snapshot;
mod step;
mod willingness;

pub use followers::Follower;
pub use force::founding_snapshot;
pub(crate) use in_flight::Confirmed;
use in_flight::InFlight;
use peers::Peers;
pub(crate) use snapshot::OFFSET_BYTES;
pub use willingness::Willingness;

/// The most bytes that a group may have proposed and not yet committed; a first proposal is taken whatever its size.
pub const UNCOMMITTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// What an entry counts beside its context and data, so that the number of small ones is bounded too.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The most payload bytes in one message to a follower, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;
/// The most messages on their way to one follower: 64 MiB of payload with the bound of each, more only if single entries are larger.
/// What of it has not left the node yet is bounded by the engine, for all groups together: it gives back the rest as undelivered.
pub(crate) const MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// A replica of a group on this shard.
pub(crate) struct Group {
    id: GroupId,
    replica: ReplicaId,
    node: RawNode<Log>,
    /// The journal that new entries go to.
    durability: JournalKind,
    /// The journal that they shall go to as soon as the change leaves no hole.
    wanted: JournalKind,
    /// The last record that the buffered journal got from this group; none since the start is 0, as recovery synced what
    /// it read.
    last_buffered: Sequence,
    /// What the journals have of it that is needed.
    living: Living,
    in_flight: VecDeque<InFlight>,
    /// The last entry that was confirmed and that the library was not told of, as another one is being written in its place; 0 is none.
    replaced: LogIndex,
    /// What was confirmed and not yet told.
    persisted: Option<(Term, LogIndex)>,
    /// The last entry that was handed out as committed.
    delivered: LogIndex,
    /// The term that this replica leads in.
    leads: Option<Term>,
    /// This leader's own first entry.
    leads_from: LogIndex,
    uncommitted_bytes: usize,
    /// The term of the leader that brought the log's last entries. What a later one brings in their place goes before them.
    written_in: Term,
    /// Who shall lead, if it can.
    preferred: Option<ReplicaId>,
    peers: Option<Box<Peers>>,
    /// Whether it wants to lead, as the host says.
    pub(crate) willingness: Willingness,
    /// The engine knows something of this replica for which it would have another one lead at once.
    pub(crate) would_leave: bool,
    /// The last term in which a leader asked it to take over; 0 is none.
    asked_in: Term,
    /// Something that was vouched for is gone: this replica takes no part any more.
    is_retired: bool,
    /// Others have what is gone: it is to take no part after a start either.
    is_lost: bool,
    /// Whether it rests: the host does not let it tick.
    pub(crate) rests: bool,
    /// Whether the host lets it tick.
    pub(crate) ticks: bool,
    /// Whether the group is on the host's list of those that have something to do.
    pub(crate) listed: bool,
}

impl Group {
    /// A group over its log, as a follower. Without a bootstrap among the living records nothing of the group is in the
    /// journal yet.
    pub(crate) fn new(
        (id, replica): (GroupId, ReplicaId),
        log: Log,
        mut living: Living,
        durability: JournalKind,
        logger: &slog::Logger,
    ) -> Self {
        let applied = log.applied();
        let config = Config {
            id: replica.0,
            election_tick: ELECTION_TICKS_MIN,
            min_election_tick: ELECTION_TICKS_MIN,
            max_election_tick: ELECTION_TICKS_MAX + 1,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: applied.0,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // The library counts data alone; the bound that counts is ours, in `propose`.
            max_uncommitted_size: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            ..Config::default()
        };
        let node = RawNode::new(&config, log, logger).expect(
            "the settings above are valid together, the log refused what the library would, and its id is not 0",
        );
        living.ballot.term = Term(node.raft.term);
        living.ballot.vote = ReplicaId(node.raft.vote);
        living.applied(applied);
        let written_in = living.ballot.term;
        Self {
            id,
            replica,
            node,
            durability,
            wanted: durability,
            last_buffered: Sequence(0),
            living,
            in_flight: VecDeque::new(),
            replaced: LogIndex(0),
            persisted: None,
            delivered: applied,
            leads: None,
            leads_from: applied,
            uncommitted_bytes: 0,
            written_in,
            preferred: None,
            peers: None,
            willingness: Willingness::Leads,
            would_leave: false,
            asked_in: Term(0),
            is_retired: false,
            is_lost: false,
            rests: false,
            ticks: false,
            listed: false,
        }
    }

    /// Stands for election, which a sole voter wins at once. The library insists that all entries are persisted then, so
    /// this is only for a group that has just been made of what the journals hold.
    pub(crate) fn campaign(&mut self) {
        let settled = self.in_flight.is_empty() && self.node.raft.raft_log.unstable_entries().is_empty();
        assert!(settled, "group {} campaigns with entries under way", self.id);
        let before = self.end();
        self.node.campaign().expect("the library refuses no campaign");
        self.stepped(before);
    }

    /// The log's last entry and its term: the same for two logs only if everything before is.
    fn end(&self) -> (u64, u64) {
        let log = &self.node.raft.raft_log;
        (log.last_index(), log.last_term())
    }

    /// The place of this replica among those that may stand for election, and their number. The leader that they miss is none of them.
    fn place(&self) -> (usize, usize) {
        let raft = &self.node.raft;
        let Configuration { voters, voters_outgoing, .. } = &self.living.configuration;
        let outgoing = voters_outgoing.iter().filter(|voter| !voters.contains(voter));
        let others = voters.iter().chain(outgoing).copied();
        let others = others.filter(|voter| *voter != self.replica && voter.0 != raft.leader_id);
        let place = place(self.id, Term(raft.term), self.replica, self.preferred, others.clone());
        (place, others.count() + 1)
    }

    /// Takes note of what the library has decided. To be called after everything that lets it decide.
    fn stepped(&mut self, before: (u64, u64)) {
        let (place, of) = self.place();
        let raft = &mut self.node.raft;
        let term = Term(raft.term);
        raft.set_randomized_election_timeout(timeout_ticks(place, of));
        let leads = (raft.state == StateRole::Leader).then_some(term);
        let last = raft.raft_log.last_index();
        if self.end() != before {
            self.written_in = term;
        }
        if leads == self.leads {
            return;
        }
        if let Some(peers) = &mut self.peers {
            peers.led = peers.led.or(self.leads);
            peers.leading = peers::Leading::default();
            peers.leading.silence_from = peers.now;
        }
        self.node.mut_store().keep_behind(None);
        (self.leads, self.leads_from) = (leads, LogIndex(last));
        (self.uncommitted_bytes, self.persisted) = (0, None);
        if leads.is_some() && self.peers.is_some() {
            // Whoever answers this gives it a lease.
            self.node.ping();
        }
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Whether the journal has, or will have, anything of this group.
    pub(crate) fn is_written(&self) -> bool {
        self.living.bootstrap > Sequence(0)
    }

    pub(crate) fn status(&self) -> GroupStatus {
        let raft = &self.node.raft;
        GroupStatus {
            term: Term(raft.term),
            role: match raft.state {
                StateRole::Leader => Role::Leader,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
                StateRole::Follower => Role::Follower,
            },
            last: LogIndex(raft.raft_log.last_index()),
            committed: LogIndex(raft.raft_log.committed),
            applied: LogIndex(raft.raft_log.applied),
        }
    }

    /// The term of the last committed entry. Nothing tells it while a snapshot waits to be written.
    pub(crate) fn committed_term(&self) -> Option<Term> {
        let log = &self.node.raft.raft_log;
        log.term(log.committed).ok().filter(|term| *term > 0).map(Term)
    }

    /// Appends a proposal to the log. Not through the library's door for proposals, which copies the bytes.
    pub(crate) fn propose(&mut self, context: Bytes, data: Bytes) -> Result<Proposed, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader);
        }
        if self.is_handing_over() {
            return Err(ProposeError::HandingOver);
        }
        if context.is_empty() && data.is_empty() {
            return Err(ProposeError::Empty);
        }
        let (waiting_bytes, bytes) = (self.uncommitted_bytes, weight(&context, &data));
        if waiting_bytes > 0 && waiting_bytes + bytes > UNCOMMITTED_BYTES_MAX {
            return Err(ProposeError::TooManyUncommitted { waiting_bytes, bytes, limit_bytes: UNCOMMITTED_BYTES_MAX });
        }
        let raft = &mut self.node.raft;
        // Nor does that door take anything while another replica is to take over.
        let is_taken = raft.lead_transferee.is_none()
            && raft.append_entry(&mut [eraftpb::Entry { context, data, ..Default::default() }]);
        if !is_taken {
            return Err(ProposeError::NotLeader);
        }
        raft.bcast_append();
        self.uncommitted_bytes += bytes;
        Ok(Proposed { term: Term(raft.term), index: LogIndex(raft.raft_log.last_index()) })
    }

    /// The engine has applied everything up to `index`: it may leave memory.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        assert!(index <= self.delivered, "group {}: {index} applied, {} handed out", self.id, self.delivered);
        if index.0 > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index.0);
            self.living.applied(index);
            match self.peers.as_ref().map(|peers| peers.everywhere) {
                Some(everywhere) => self.node.mut_store().retain(index, everywhere),
                None => self.node.mut_store().compact(index),
            }
        }
    }

    /// The bytes of applied entries that it keeps for followers that lack them.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.node.store().retained_bytes()
    }

    /// Keeps no more of them than this.
    pub(crate) fn retain_at_most(&mut self, bytes: usize) {
        self.node.mut_store().retain_at_most(bytes);
    }

    /// Wishes for another journal. True if the switch has to wait for the buffered journal's sync.
    pub(crate) fn set_durability(&mut self, wanted: JournalKind) -> bool {
        self.wanted = wanted;
        self.durability == JournalKind::Buffered && wanted == JournalKind::Synced
    }

    /// Followers hear what is committed with the next entries, or with a heartbeat. Changes of members are told at once all the same.
    pub(crate) fn tell_commits_late(&mut self) {
        self.node.skip_bcast_commit(true);
    }

    /// Whether the buffered journal's sync reached the last that this group gave to it.
    pub(crate) fn may_leave_buffered(&self, confirmed: Confirmed) -> bool {
        self.last_buffered <= confirmed.buffered_on_device
    }

    /// Whether it is to leave the buffered journal, which has something of it that is not on the device.
    pub(crate) fn waits_to_leave_buffered(&self, confirmed: Confirmed) -> bool {
        self.wanted == JournalKind::Synced && !self.may_leave_buffered(confirmed)
    }

    /// Whether it can go over to the journal that it shall write to: nothing is on its way, and what the buffered one has is on the device.
    fn may_change_journal(&self, confirmed: Confirmed) -> bool {
        self.in_flight.is_empty() && (self.durability == JournalKind::Synced || self.may_leave_buffered(confirmed))
    }

    /// Whether what is proposed now waits for that, and is in no journal until then.
    pub(crate) fn holds_proposals(&self, confirmed: Confirmed) -> bool {
        self.durability != self.wanted && !self.may_change_journal(confirmed)
    }

    /// Leaves leadership without the library's help: nothing is written any more. Gives the term, if it led.
    pub(crate) fn step_down(&mut self) -> Option<Term> {
        let term = self.node.raft.term;
        let led = self.node.raft.state == StateRole::Leader;
        self.node.raft.become_follower(term, raft::INVALID_ID);
        led.then_some(Term(term))
    }

    /// Says in the synced journal that entries may be in the buffered one.
    pub(crate) fn mark_buffered(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        let mark = self.checkpoint_mark(vec![Bytes::from_static(BUFFERED_MARK)], journals)?;
        self.living.buffered_mark = mark;
        Ok(mark)
    }

    /// Says in the synced journal, once, that this replica lost something, if it did: a start would have it vote as if it had not.
    pub(crate) fn mark_lost(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        if self.is_lost && self.living.lost_mark == Sequence(0) {
            self.write_bootstrap(journals)?;
            self.living.lost_mark = self.checkpoint_mark(vec![Bytes::from_static(LOST_MARK)], journals)?;
        }
        Ok(())
    }

    /// Says in the synced journal that the engine's files have everything up to `base`. One before the last says nothing: a
    /// snapshot took the place of the log while that was written down.
    pub(crate) fn mark_base(&mut self, base: Base, journals: &mut impl Append) -> Result<(), AppendRefused> {
        if base.index < self.living.base.index {
            return Ok(());
        }
        let mark = self.checkpoint_mark(record::encode_base(base), journals)?;
        self.living.set_base(base, mark);
        Ok(())
    }

    /// Says the same of what was applied, where the engine's files have more than that.
    pub(crate) fn mark_applied(
        &mut self,
        next_offset: Offset,
        journals: &mut impl Append,
    ) -> Result<(), AppendRefused> {
        let log = &self.node.raft.raft_log;
        let index = LogIndex(log.applied);
        match log.term(index.0) {
            // Its term is 0 while a snapshot waits to be written, which lets all of that go.
            Ok(term) if term > 0 && index > self.living.base.index => {
                self.mark_base(Base { index, term: Term(term), next_offset }, journals)
            }
            _ => Ok(()),
        }
    }

    fn checkpoint_mark(&self, body: Vec<Bytes>, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::CheckpointMark, body };
        journals.append(JournalKind::Synced, draft)
    }

    pub(crate) fn log(&self) -> &Log {
        self.node.store()
    }

    pub(crate) fn living(&self) -> &Living {
        &self.living
    }

    pub(crate) fn living_mut(&mut self) -> &mut Living {
        &mut self.living
    }
}

/// What an entry counts towards its group's bound.
fn weight(context: &Bytes, data: &Bytes) -> usize {
    ENTRY_OVERHEAD_BYTES + context.len() + data.len()
}
