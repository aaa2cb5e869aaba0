//! One Raft group: the library's state machine and its in-flight journal writes.
//!
//! The library emits updates as numbered *readies*. Each is written immediately, and is persisted once both journals
//! have confirmed their records of it and of all earlier readies.

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, Offset, ReplicaId, Term};
use raft::eraftpb;
use raft::{Config, NO_LIMIT, RawNode, StateRole};

use crate::election::{ELECTION_TICKS_MAX, ELECTION_TICKS_MIN, HEARTBEAT_TICKS, rank, timeout_ticks};
use crate::host::Append;
use crate::live::{Base, LiveRecords};
use crate::log::Log;
use crate::record::{self, BUFFERED_MARK, LOST_MARK};
use crate::{Configuration, GroupStatus, ProposeError, Proposed, Role};

mod eligibility;
mod followers;
mod force;
mod implicit_heartbeat;
mod in_flight;
mod members;
mod peers;
mod probe;
mod quiescence;
mod ready;
mod relocation;
mod resignation;
mod snapshot;
mod steady_heartbeat;
mod step;
mod suppression;
mod takeover;

pub use eligibility::Eligibility;
pub use followers::Follower;
pub use force::bootstrap_snapshot;
pub(crate) use in_flight::Confirmed;
use in_flight::InFlight;
use peers::Peers;
pub(crate) use snapshot::OFFSET_BYTES;
pub(crate) use steady_heartbeat::{Outgoing, Space};

/// The limit on a group's uncommitted bytes. A first proposal is accepted regardless of its size.
pub const UNCOMMITTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// One uncommitted entry with more data than this is exempt from that limit, so that it neither blocks small proposals
/// nor starves behind them.
pub const LARGE_ENTRY_BYTES: usize = 6 * 1024 * 1024;
/// The per-entry overhead charged against the limit, so that it also bounds the number of small entries.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The most payload bytes in one message to a follower, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;
/// The most in-flight messages per follower: 64 MiB of payload, or more if single entries exceed the message limit. The
/// engine bounds the unsent messages of all groups together, and returns the excess as undelivered.
pub(crate) const MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// A replica of a group on this shard.
pub(crate) struct Group {
    id: GroupId,
    replica: ReplicaId,
    node: RawNode<Log>,
    /// The journal that new entries go to.
    durability: JournalKind,
    /// The journal to switch to as soon as the switch cannot leave a hole.
    wanted: JournalKind,
    /// This group's last record in the buffered journal. 0 if none was appended since startup, as recovery synced the
    /// earlier ones.
    last_buffered: Sequence,
    /// The group's live journal records.
    live: LiveRecords,
    in_flight: VecDeque<InFlight>,
    /// It has come from another host, and a restart may still find it there. None of its writes counts as confirmed.
    pub(crate) is_provisional: bool,
    /// The last confirmed entry that is withheld from the library because a replacement is being written at its index;
    /// 0 if none.
    replaced: LogIndex,
    /// The last persisted entry, until it is reported as an event.
    persisted: Option<(Term, LogIndex)>,
    /// The last entry delivered as committed.
    delivered: LogIndex,
    /// The term that this replica leads in.
    leads: Option<Term>,
    /// This leader's own first entry.
    leads_from: LogIndex,
    uncommitted_bytes: usize,
    /// The index and weight of the last [large entry](LARGE_ENTRY_BYTES) that was exempt.
    exempt: Option<(LogIndex, usize)>,
    /// The term of the leader that sent the log's last entries. Entries that a later leader writes at their indices
    /// supersede them.
    written_in: Term,
    /// The preferred leader.
    preferred: Option<ReplicaId>,
    peers: Option<Box<Peers>>,
    /// The host's leadership eligibility.
    pub(crate) eligibility: Eligibility,
    /// The engine would transfer leadership away from this replica immediately.
    pub(crate) avoids_leadership: bool,
    /// The last term in which a leader asked this replica to take over; 0 if none.
    transfer_requested_in: Term,
    /// The replica no longer participates, for example because it lost acknowledged data.
    is_retired: bool,
    /// Other replicas have the lost data, so this one must not participate after a restart either.
    is_lost: bool,
    /// The remaining ticks at each of which it campaigns unless an election is running or over.
    pub(crate) eager_ticks: u8,
    /// Whether the group is quiesced, which suspends its ticks.
    pub(crate) is_quiesced: bool,
    /// Whether the group needs ticks while it is awake.
    pub(crate) ticks: bool,
    /// Whether the group is scheduled for the host's next round.
    pub(crate) scheduled: bool,
}

impl Group {
    /// Creates a follower over its log. If the live records include no bootstrap, the journal has no record of the
    /// group yet.
    pub(crate) fn new(
        (id, replica): (GroupId, ReplicaId),
        log: Log,
        mut live: LiveRecords,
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
            // The library counts only data bytes, so `propose` enforces the limit instead.
            max_uncommitted_size: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            ..Config::default()
        };
        let node = RawNode::new(&config, log, logger)
            .expect("the settings are consistent, the log was validated, and the replica id is not 0");
        live.ballot.term = Term(node.raft.term);
        live.ballot.vote = ReplicaId(node.raft.vote);
        live.applied(applied);
        let written_in = live.ballot.term;
        Self {
            id,
            replica,
            node,
            durability,
            wanted: durability,
            last_buffered: Sequence(0),
            live,
            in_flight: VecDeque::new(),
            is_provisional: false,
            replaced: LogIndex(0),
            persisted: None,
            delivered: applied,
            leads: None,
            leads_from: applied,
            uncommitted_bytes: 0,
            exempt: None,
            written_in,
            preferred: None,
            peers: None,
            eligibility: Eligibility::Eligible,
            avoids_leadership: false,
            transfer_requested_in: Term(0),
            is_retired: false,
            is_lost: false,
            eager_ticks: 0,
            is_quiesced: false,
            ticks: false,
            scheduled: false,
        }
    }

    /// Starts an election, which a sole voter wins immediately. The library requires all entries to be persisted, so
    /// this is only for a group that was just created or recovered.
    pub(crate) fn campaign(&mut self) {
        let settled = self.in_flight.is_empty() && self.node.raft.raft_log.unstable_entries().is_empty();
        assert!(settled, "group {} campaigns with entries in flight", self.id);
        let before = self.end();
        self.node.campaign().expect("the library refuses no campaign");
        self.stepped(before);
    }

    /// The last index and its term. By log matching, two logs with the same end are identical.
    fn end(&self) -> (u64, u64) {
        let log = &self.node.raft.raft_log;
        (log.last_index(), log.last_term())
    }

    /// This replica's rank in the campaign order, and the number of candidates. The current leader is not counted.
    fn rank(&self) -> (usize, usize) {
        let raft = &self.node.raft;
        let Configuration { voters, voters_outgoing, .. } = &self.live.configuration;
        let outgoing = voters_outgoing.iter().filter(|voter| !voters.contains(voter));
        let others = voters.iter().chain(outgoing).copied();
        let others = others.filter(|voter| *voter != self.replica && voter.0 != raft.leader_id);
        let rank = rank(self.id, Term(raft.term), self.replica, self.preferred, others.clone());
        (rank, others.count() + 1)
    }

    /// The term, the role and the leader.
    fn standing(&self) -> (u64, StateRole, u64) {
        (self.node.raft.term, self.node.raft.state, self.node.raft.leader_id)
    }

    /// Updates derived state. Must follow every call that can change the library's state.
    fn stepped(&mut self, before: (u64, u64)) {
        let (rank, candidates) = self.rank();
        let raft = &mut self.node.raft;
        let term = Term(raft.term);
        raft.set_randomized_election_timeout(timeout_ticks(rank, candidates));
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
            peers.leading = peers::LeaderState::default();
            peers.leading.silence_from = peers.now;
        }
        self.node.mut_store().retain_after(None);
        (self.leads, self.leads_from) = (leads, LogIndex(last));
        (self.uncommitted_bytes, self.exempt, self.persisted) = (0, None, None);
        if leads.is_some() && self.peers.is_some() {
            // The responses to this heartbeat establish the lease.
            self.node.ping();
        }
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Whether the group's bootstrap record has been appended.
    pub(crate) fn is_written(&self) -> bool {
        self.live.bootstrap > Sequence(0)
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

    /// The term of the last committed entry. Unknown while a snapshot waits to be written.
    pub(crate) fn committed_term(&self) -> Option<Term> {
        let log = &self.node.raft.raft_log;
        log.term(log.committed).ok().filter(|term| *term > 0).map(Term)
    }

    /// Appends a proposal to the log. Bypasses the library's `propose`, which copies the bytes.
    pub(crate) fn propose(&mut self, context: Bytes, data: Bytes) -> Result<Proposed, ProposeError> {
        if self.node.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader);
        }
        if self.is_transferring() && !self.peers.as_ref().is_some_and(|peers| peers.leading.defers_transfer) {
            return Err(ProposeError::TransferInProgress);
        }
        if context.is_empty() && data.is_empty() {
            return Err(ProposeError::Empty);
        }
        let exempt = self.exempt.filter(|(index, _)| index.0 > self.node.raft.raft_log.committed);
        let waiting_bytes = self.uncommitted_bytes.saturating_sub(exempt.map_or(0, |(_, bytes)| bytes));
        let (bytes, is_exempt) = (weight(&context, &data), exempt.is_none() && data.len() > LARGE_ENTRY_BYTES);
        if !is_exempt && self.uncommitted_bytes > 0 && waiting_bytes + bytes > UNCOMMITTED_BYTES_MAX {
            return Err(ProposeError::TooManyUncommitted { waiting_bytes, bytes, limit_bytes: UNCOMMITTED_BYTES_MAX });
        }
        let raft = &mut self.node.raft;
        // Like the library's `propose`, reject proposals during a leadership transfer.
        let is_taken = raft.lead_transferee.is_none()
            && raft.append_entry(&mut [eraftpb::Entry { context, data, ..Default::default() }]);
        if !is_taken {
            return Err(ProposeError::NotLeader);
        }
        raft.bcast_append();
        self.uncommitted_bytes += bytes;
        let index = LogIndex(raft.raft_log.last_index());
        if is_exempt {
            self.exempt = Some((index, bytes));
        }
        if let Some(peers) = &mut self.peers {
            peers.leading.implicit.proposed(index, peers.ticks, peers.now);
        }
        Ok(Proposed { term: Term(raft.term), index })
    }

    /// Records that the engine has applied the entries up to `index`, which may now leave memory.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        assert!(index <= self.delivered, "group {}: {index} applied, {} delivered", self.id, self.delivered);
        if index.0 > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index.0);
            self.live.applied(index);
            match self.peers.as_ref().map(|peers| peers.everywhere) {
                Some(everywhere) => self.node.mut_store().retain(index, everywhere),
                None => self.node.mut_store().compact(index),
            }
        }
    }

    /// The bytes of applied entries retained for lagging followers.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.node.store().retained_bytes()
    }

    /// Trims the retained entries to `bytes`.
    pub(crate) fn retain_at_most(&mut self, bytes: usize) {
        self.node.mut_store().retain_at_most(bytes);
    }

    /// Requests a switch of journal. Returns true if the switch must wait for a sync of the buffered journal.
    pub(crate) fn set_durability(&mut self, wanted: JournalKind) -> bool {
        self.wanted = wanted;
        self.durability == JournalKind::Buffered && wanted == JournalKind::Synced
    }

    /// Sends the commit index only with the next append or heartbeat. Membership commits are still broadcast
    /// immediately. Both are subject to [`Self::commit_limit`].
    pub(crate) fn skip_commit_broadcast(&mut self) {
        self.node.skip_bcast_commit(true);
        self.peers.iter_mut().for_each(|peers| peers.leading.limits_commit = true);
    }

    /// Whether all of this group's records in the buffered journal are synced.
    pub(crate) fn may_leave_buffered(&self, confirmed: Confirmed) -> bool {
        self.last_buffered <= confirmed.buffered_on_device
    }

    /// Whether unsynced records in the buffered journal delay the switch to the synced one.
    pub(crate) fn waits_to_leave_buffered(&self, confirmed: Confirmed) -> bool {
        self.wanted == JournalKind::Synced && !self.may_leave_buffered(confirmed)
    }

    /// Whether the group can switch journals: no write is in flight, and its buffered records are synced.
    fn may_change_journal(&self, confirmed: Confirmed) -> bool {
        self.in_flight.is_empty() && (self.durability == JournalKind::Synced || self.may_leave_buffered(confirmed))
    }

    /// Whether new proposals stay out of the journals until a pending switch completes.
    pub(crate) fn holds_proposals(&self, confirmed: Confirmed) -> bool {
        self.durability != self.wanted && !self.may_change_journal(confirmed)
    }

    /// Becomes a follower directly, without a write. Returns the term if this replica was the leader.
    pub(crate) fn step_down(&mut self) -> Option<Term> {
        let term = self.node.raft.term;
        let led = self.node.raft.state == StateRole::Leader;
        self.node.raft.become_follower(term, raft::INVALID_ID);
        led.then_some(Term(term))
    }

    /// Records in the synced journal that entries may be in the buffered one.
    pub(crate) fn mark_buffered(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        let mark = self.checkpoint_mark(vec![Bytes::from_static(BUFFERED_MARK)], journals)?;
        self.live.buffered_mark = mark;
        Ok(mark)
    }

    /// Records once in the synced journal that this replica lost data, if it did. Otherwise it would vote after a
    /// restart as if its log were intact.
    pub(crate) fn mark_lost(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        if self.is_lost && self.live.lost_mark == Sequence(0) {
            self.write_bootstrap(journals)?;
            self.live.lost_mark = self.checkpoint_mark(vec![Bytes::from_static(LOST_MARK)], journals)?;
        }
        Ok(())
    }

    /// Records in the synced journal that the engine's files cover the log up to `base`. An older base is ignored: a
    /// snapshot replaced the log during that checkpoint.
    pub(crate) fn mark_base(&mut self, base: Base, journals: &mut impl Append) -> Result<(), AppendRefused> {
        if base.index < self.live.base.index {
            return Ok(());
        }
        let mark = self.checkpoint_mark(record::encode_base(base), journals)?;
        self.live.set_base(base, mark);
        Ok(())
    }

    /// Records the applied index as the base, for when the engine's files are ahead of it.
    pub(crate) fn mark_applied(
        &mut self,
        next_offset: Offset,
        journals: &mut impl Append,
    ) -> Result<(), AppendRefused> {
        let log = &self.node.raft.raft_log;
        let index = LogIndex(log.applied);
        match log.term(index.0) {
            // The term is 0 while a snapshot waits to be written, and the snapshot releases these entries anyway.
            Ok(term) if term > 0 && index > self.live.base.index => {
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

    pub(crate) fn live(&self) -> &LiveRecords {
        &self.live
    }

    pub(crate) fn live_mut(&mut self) -> &mut LiveRecords {
        &mut self.live
    }
}

/// An entry's charge against the limit on uncommitted bytes.
fn weight(context: &Bytes, data: &Bytes) -> usize {
    ENTRY_OVERHEAD_BYTES + context.len() + data.len()
}
