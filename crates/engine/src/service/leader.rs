//! The interface of the services that run on a partition's leader, and the handle that they work through.

use bytes::Bytes;
use lockgate_catalog::view::TopicView;
use lockgate_consensus::ProposeError;
use lockgate_storage::journal::{Purpose, Sequence};
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, Offset, PartitionId, SubscriptionId, Term, WallMs};

use super::cache::DirectRead;
use super::clock::offset_ms;
use super::entry::Stamp;
use super::queue::intake::Waiting;
use super::stream::{disk_refusal, storage_refusal};
use super::{Change, Effects, State, entry};
use crate::api::jobs::JobResult;
use crate::api::metrics::{Sample, ShardMetrics, TopicMetrics};
use crate::api::output::FileToken;
use crate::api::{Departures, Origin, Outcome, ServiceRequest, SessionRef};
use crate::log::{Fetched, Log, ReadFailure};
use crate::memory::pools::Usage;
use crate::replica::Replica;
use crate::runtime::{Env, Outbox, Raft, Ticket, journal_slot};

/// How soon a rejected proposal is repeated.
pub(crate) const PROPOSE_AGAIN_MS: u64 = 20;

/// What a partition's leader adds to a replicated machine: leases, heartbeats, timers and waiting requests.
///
/// A service exists only while its replica is the serving leader. It reads the state, and changes it only by proposing
/// entries, so each new leader rebuilds it from the state.
pub(crate) trait Service: Send {
    /// Handles an admitted request. The replica holds the leader lease.
    fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest);

    /// Lets a frontend read a cache's strings. The replica holds the leader lease.
    fn read_directly(&mut self, _cx: &mut Leader<'_>, _read: DirectRead<'_>) {}

    /// Proposes what has been decided, at the start of a round.
    fn propose(&mut self, _cx: &mut Leader<'_>) {}

    /// The change that it has proposed at this index, if it has kept it. That saves decoding the entry,
    /// and perhaps executing it.
    fn take_proposed(&mut self, _index: LogIndex) -> Option<(Change, Option<super::Drafted>)> {
        None
    }

    /// A command of its machine was applied. An earlier leader may have proposed it.
    fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &Change, effects: Effects);

    /// Does what is due, at the end of a round.
    fn run(&mut self, cx: &mut Leader<'_>, round: Round);

    /// When it needs a round without any input.
    fn deadline(&self, now: MonoTime) -> Option<MonoTime>;

    /// Whether a request is waiting for a commit.
    fn has_requests(&self) -> bool;

    /// Completes the long polls that match.
    fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool);

    /// The leadership has ended. Every request that it holds gets its response.
    fn step_down(self: Box<Self>, outbox: &mut Outbox, reason: CloseReason, error: &Error);

    /// Adds its gauges to those of the shard and the topic.
    fn gauge(&self, state: &State, shard: &mut ShardMetrics, topic: &mut TopicMetrics);

    /// Adds its groups' backlogs, once per `metrics.sample_interval`.
    fn sample(&mut self, _cx: &mut Leader<'_>, _sample: &mut Sample) {}

    /// Ends what these sessions had.
    fn sessions_detached(&mut self, _env: &Env, outbox: &mut Outbox, departures: &Departures) {
        self.stop_waiting(outbox, &|origin| departures.contains_key(&origin.session()));
    }

    /// See [`Applying::wants_events`](super::machine::Applying).
    fn wants_events(&self) -> bool {
        false
    }

    /// Whether it has clients' data to write, which the log's boot marker has to precede.
    fn is_storing(&self) -> bool {
        false
    }

    /// Set for a service that delivers the log's records.
    fn deliveries(&mut self) -> Option<&mut dyn Deliveries> {
        None
    }

    /// An upper bound on the bytes that any one work group has not settled, if it tracks them.
    fn unsettled_bytes(&self, _log: &Log) -> Option<u64> {
        None
    }

    /// The offset up to which it has counted the messages of a queue that is being deleted.
    fn dropped_until(&self) -> u64 {
        0
    }

    /// What waits for its work groups in a log that ends here, once it has started them.
    fn waiting(&self, _state: &State, _end: u64) -> Option<Waiting> {
        None
    }

    /// Whether it has to stay in the round.
    fn is_runnable(&self) -> bool {
        false
    }

    /// A job of this partition has ended. It may be that of an earlier leadership.
    fn job_done(&mut self, _cx: &mut Leader<'_>, _result: &mut JobResult) {}

    /// Adds its memory. It is called in every round of the partition.
    fn measure_memory(&self, _usage: &mut Usage) {}

    /// A request that it sent to another partition's leader has its outcome.
    fn rpc_done(&mut self, _cx: &mut Leader<'_>, _ticket: Ticket, _outcome: &Outcome) {}

    /// Panics if its fields contradict each other or the state. Only the simulator and tests call it.
    fn check_invariants(&self, _state: &State) {}
}

/// The part of a [`Service`] that reads the log and delivers to subscriptions.
pub(crate) trait Deliveries {
    /// The log has grown.
    fn wake(&mut self);

    /// The session has taken a subscription's last delivery.
    fn delivery_taken(&mut self, session: SessionRef, subscription: SubscriptionId);

    /// Ends a subscription, but keeps its delivered leases for a while.
    fn interrupt(&mut self, env: &Env, subscription: (SessionRef, SubscriptionId), undelivered_tag: Option<u64>);

    fn unsubscribe(&mut self, session: SessionRef, subscription: SubscriptionId);

    /// A read of the log has ended. An error comes with the reader that needs it.
    fn read_done(
        &mut self,
        now: MonoTime,
        log: &Log,
        token: FileToken,
        result: Fetched,
    ) -> Result<(), (u64, ReadFailure)>;

    /// Ends a reader's subscriptions because its records cannot be read.
    fn fail_reader(&mut self, env: &Env, outbox: &mut Outbox, reader: u64, error: &Error);
}

/// The conditions of a round.
#[derive(Clone, Copy)]
pub(crate) struct Round {
    pub(crate) is_stopping: bool,
    /// Without the lease, another replica may lead, and nothing may be delivered.
    pub(crate) has_lease: bool,
}

/// Keeps the Raft host from services, which reach it only through [`Leader`]'s methods.
pub(crate) struct RaftAccess<'a>(&'a mut Raft);

impl<'a> From<&'a mut Raft> for RaftAccess<'a> {
    fn from(raft: &'a mut Raft) -> Self {
        Self(raft)
    }
}

/// A serving leader, as its service sees it.
pub(crate) struct Leader<'a> {
    pub(crate) env: &'a Env,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) raft: RaftAccess<'a>,
    pub(crate) id: PartitionId,
    pub(crate) replica: &'a Replica,
    pub(crate) term: Term,
    pub(crate) topic: &'a TopicView,
    pub(crate) log: &'a Log,
    pub(crate) state: &'a State,
    /// The partition time, in Unix milliseconds.
    pub(crate) time: i64,
    /// The size of the state's data that all replicas have memory for.
    pub(crate) memory_limit: u64,
    pub(crate) is_paced: bool,
    /// A backup needs the messages that are settled.
    pub(crate) keeps_settled: bool,
}

impl Leader<'_> {
    pub(crate) fn now(&self) -> MonoTime {
        self.env.now.mono
    }

    /// When the partition time is expected to reach `time`.
    pub(crate) fn when(&self, time: i64) -> MonoTime {
        self.now().plus_ms(time.saturating_sub(self.time).max(0).cast_unsigned())
    }

    /// What converts a client's wall-clock time to partition time now.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        offset_ms(WallMs(self.time), self.env.now.wall)
    }

    /// The offset after the last applied record.
    pub(crate) fn end(&self) -> u64 {
        Offset::min(self.log.end(), self.state.next_offset).0
    }

    /// The same without what an open transaction holds back.
    pub(crate) fn stable_end(&self) -> u64 {
        self.log.stable_offset().map_or(self.end(), |stable| stable.0.min(self.end()))
    }

    /// Half a journal write leaves space for everything that accompanies an entry.
    pub(crate) fn max_entry_bytes(&self) -> usize {
        self.env.node.journal.max_write_bytes as usize / 2
    }

    /// Changes use the journal's reserve, so they continue for a while after publishes are rejected.
    pub(crate) fn check_space(&self) -> Result<(), Error> {
        self.raft.0.space_error(self.env, self.replica.journal(), Purpose::Change).map_or(Ok(()), Err)
    }

    pub(crate) fn propose(&mut self, change: Change) -> Result<LogIndex, Error> {
        self.propose_copy(&change)
    }

    /// For a service that [keeps the change](Service::take_proposed).
    pub(crate) fn propose_copy(&mut self, change: &Change) -> Result<LogIndex, Error> {
        // A purge frees space, and so does the upload of a tiered stream, so they may use the last reserve.
        let allows_eviction = matches!(change, Change::Archive(_)) && self.topic.config.is_tiered();
        // The end of a transaction releases readers on other nodes.
        let is_decision = matches!(change, Change::Transaction(change) if change.is_decision());
        let purpose = if allows_eviction || is_decision || matches!(change, Change::Purge(_)) {
            Purpose::Deletion
        } else {
            Purpose::Change
        };
        self.raft.0.space_error(self.env, self.replica.journal(), purpose).map_or(Ok(()), Err)?;
        // Admission has bounded a cache's write.
        let may_be_large = matches!(change, Change::Cache(_)) && self.env.has_large_values();
        let (context, data) = entry::command(change);
        let (bytes, max) = (data.len(), self.max_entry_bytes());
        if bytes > max && !may_be_large {
            let message = format!(
                "the change needs {bytes} bytes in the log, at most {max} are allowed (half of journal.max_write_bytes)"
            );
            return Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64));
        }
        self.propose_entry(context, data)
    }

    /// Checks that the partition can take data now, as for a publish.
    pub(crate) fn check_capacity(&self) -> Result<(), Error> {
        disk_refusal(self.env, self.replica).map_or_else(|| self.check_journal(), Err)
    }

    /// The same without the disk watermarks.
    pub(crate) fn check_journal(&self) -> Result<(), Error> {
        storage_refusal(self.env, self.raft.0, self.replica, self.log, None, Purpose::Publish).map_or(Ok(()), Err)?;
        let is_behind = self.log.unflushed_bytes() >= self.env.unflushed_limit();
        if is_behind || self.holds_proposals() { Err(self.overloaded()) } else { Ok(()) }
    }

    /// Proposes batches that already have their offsets, and continue what was proposed before.
    pub(crate) fn propose_batches(&mut self, batches: &[(Stamp, Bytes)]) -> Result<LogIndex, Error> {
        self.check_capacity()?;
        let (context, data) = match batches {
            [(stamp, batch)] => (entry::batches_context(&[*stamp]), batch.clone()),
            _ => entry::copied(batches.iter().map(|(stamp, _)| *stamp), batches.iter().map(|(_, batch)| batch)),
        };
        self.propose_entry(context, data)
    }

    /// What the buffered journal has to sync before all that is applied is durable here.
    pub(crate) fn durable_after(&self) -> Sequence {
        self.replica.durability.durable_after(self.raft.0)
    }

    pub(crate) fn is_synced(&self, sequence: Sequence) -> bool {
        self.raft.0.journals.buffered.synced_sequence() >= sequence
    }

    fn overloaded(&self) -> Error {
        let message = format!("partition {} is at its limit of in-flight work; retry shortly", self.id);
        Error::new(ErrorKind::Overloaded, message)
    }

    fn propose_entry(&mut self, context: Bytes, data: Bytes) -> Result<LogIndex, Error> {
        let bytes = data.len();
        if self.raft.0.exceeds_reserve(self.replica.journal(), bytes) {
            let message = format!("no disk space for a write of {bytes} bytes; retry once space is freed");
            return Err(Error::new(ErrorKind::StorageFull, message));
        }
        match self.raft.0.host.propose(self.replica.group, context, data) {
            Ok(proposed) => {
                self.raft.0.proposed_bytes[journal_slot(self.replica.journal())] += bytes as u64;
                Ok(proposed.index)
            }
            Err(ProposeError::TooManyUncommitted { .. }) => Err(self.overloaded()),
            Err(_) => {
                Err(Error::new(ErrorKind::LeaderUnknown, format!("partition {} is changing its leader", self.id)))
            }
        }
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.0.host.is_transferring(self.replica.group)
    }

    /// Whether a further entry would hold up a leadership transfer.
    pub(crate) fn is_journal_slow(&self) -> bool {
        self.raft.0.writing_ms(self.env) >= crate::config::limits::JOURNAL_SLOW_MS
            || self.env.handicaps.own.write_ms > 0
    }

    /// See [`Host::defer_transfer`](lockgate_consensus::Host::defer_transfer).
    pub(crate) fn defer_transfer(&mut self, defers: bool) {
        self.raft.0.host.defer_transfer(self.replica.group, defers);
    }

    /// Whether clients' writes have to wait: the partition is changing its journal, or they outpace a snapshot.
    pub(crate) fn holds_proposals(&self) -> bool {
        self.is_paced || self.raft.0.host.holds_proposals(self.replica.group)
    }

    /// Whether a proposal can wait for the end of the journal write in flight and still be part of the next one.
    pub(crate) fn can_defer_proposal(&self) -> bool {
        let (raft, kind) = (&self.raft.0, self.replica.journal());
        let journal = raft.journals.get(kind);
        raft.delays(self.replica.group, kind, 0)
            && (journal.pending_bytes() == 0 || journal.express.serves(self.replica.group))
    }

    /// Rejects a request for another service, which admission rules out.
    pub(crate) fn misrouted(&mut self, origin: Origin) {
        self.outbox.bug("a request reached the service of another topic kind");
        self.outbox.reject(origin, &Error::new(ErrorKind::Internal, "the request does not match the topic's kind"));
    }
}
