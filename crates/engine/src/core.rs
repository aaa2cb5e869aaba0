//! State shared by all components of a shard: the time, the Raft host, the journals and the output queues.
//!
//! It lives on the shard's thread. Components never call each other through it: they queue replies and outputs here,
//! and the shard dispatches them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lockgate_catalog::Command;
use lockgate_catalog::view::ClusterView;
use lockgate_consensus::{Event, Host};
use lockgate_storage::disk::{DiskError, FileOp};
use lockgate_storage::journal::{JournalKind, Journals, Poison, Purpose};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, NodeId, Now, OutFrame, PartitionId, ReplicaId, ShardId};

use crate::api::mesh::{MeshFrame, Message};
use crate::api::{Closed, Origin, Outcome, ReaderId, Reply, Response, SessionKey, SessionRef};
use crate::config::NodeConfig;
use crate::courier::Courier;
use crate::inspection::Inspection;
use crate::limits::{BOUND_TOLD_EVERY_MS, CATCH_UP_BYTES_MIN, CATCH_UP_READS, READ_AHEAD_BYTES};
use crate::metrics::ShardMetrics;
use crate::output::{About, FileToken, Lane, Level, Output};
use crate::pacer::Pacer;
use crate::turns::Turns;

/// The shared state of one shard.
pub(crate) struct Core {
    /// The effective configuration: the node's own, overridden by the catalog's runtime settings.
    pub(crate) node: Arc<NodeConfig>,
    /// The node's own configuration.
    pub(crate) own: Arc<NodeConfig>,
    /// Whether this node's view of topic settings may be stale: it may have used a newer view before it restarted, or
    /// it cannot decode later catalog entries.
    pub(crate) is_behind: bool,
    /// The finalized cluster features.
    pub(crate) features: u64,
    /// The shard's current view.
    pub(crate) view: Arc<ClusterView>,
    pub(crate) shard: ShardId,
    /// Read before the input that is being handled.
    pub(crate) now: Now,
    pub(crate) host: Host,
    /// Events of the Raft groups that are not handled yet.
    pub(crate) events: Vec<Event>,
    pub(crate) journals: Journals,
    /// When the in-flight write of the (synced, buffered) journal started, if any.
    pub(crate) writing: [Option<MonoTime>; 2],
    /// When the last round ran.
    pub(crate) last_round: MonoTime,
    /// Since when records have been waiting for the next file of the (synced, buffered) journal, if any are.
    pub(crate) without_file: [Option<MonoTime>; 2],
    /// Bytes that were proposed in this round and are not in the (synced, buffered) journal yet.
    pub(crate) proposed_bytes: [u64; 2],
    /// In-flight file operations and their owners.
    pub(crate) files: BTreeMap<FileToken, FileOwner>,
    next_token: u64,
    /// Per errno that affects all files, when it may be logged again.
    next_errno_log: BTreeMap<i32, MonoTime>,
    /// Replies for sessions on any shard.
    pub(crate) replies: VecDeque<Reply>,
    pub(crate) out: Vec<Output>,
    /// Frames from partitions to other nodes.
    pub(crate) to_nodes: Vec<(NodeId, OutFrame)>,
    /// The queue of replicas waiting for snapshot chunks, per leader node.
    pub(crate) turns: BTreeMap<NodeId, Turns>,
    /// When snapshot transfers may be logged again.
    pub(crate) next_transfer_log: MonoTime,
    /// Schedules work that inspects individual records.
    pub(crate) inspection: Inspection,
    pub(crate) metrics: ShardMetrics,
    /// Bytes of log tail that each partition may cache.
    pub(crate) tail_share_bytes: u64,
    /// Counts the subscriptions that read from segments; each holds a clone.
    pub(crate) catching_up: Arc<()>,
    /// Likewise counts the partitions that cache records for work groups.
    pub(crate) caching: Arc<()>,
    pub(crate) courier: Courier,
    pub(crate) pacer: Pacer,
    /// The partitions' reports for the controller, until the end of the round.
    pub(crate) reports: Vec<Command>,
    /// The operator has drained this node, or is removing it.
    pub(crate) is_drained: bool,
    /// It was removed, and is shutting down.
    pub(crate) is_removed: bool,
}

/// The component that waits for a file operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileOwner {
    /// Creation of a journal's next file.
    Prepare(JournalKind),
    /// Removal of a journal's oldest file, which is obsolete.
    Remove(JournalKind),
    /// The buffered journal's sync.
    SyncBuffered,
    /// The background work of a partition.
    Background(PartitionId),
    /// A read for a reader of a partition.
    Read(PartitionId, ReaderId),
    /// A read for the work groups of a partition.
    Messages(PartitionId),
    /// The shard's scrub.
    Scrub,
    /// The background work of the catalog.
    Catalog,
    /// The stored view of the catalog's follower.
    Follower,
    /// Moving contradicted data aside.
    SetAside,
    /// Checking whether the operator has removed such data.
    SetAsideCheck,
    /// A deleted partition's directory.
    Deletion,
}

impl Core {
    pub(crate) fn new(node: Arc<NodeConfig>, shard: ShardId, now: Now, host: Host, journals: Journals) -> Self {
        let tail_share_bytes = node.limits.tail_bytes_per_shard;
        Self {
            own: node.clone(),
            node,
            is_behind: false,
            features: 0,
            view: Arc::default(),
            shard,
            now,
            host,
            events: Vec::new(),
            journals,
            writing: [None; 2],
            last_round: now.mono,
            without_file: [None; 2],
            proposed_bytes: [0; 2],
            files: BTreeMap::new(),
            next_token: 0,
            next_errno_log: BTreeMap::new(),
            replies: VecDeque::new(),
            out: Vec::new(),
            to_nodes: Vec::new(),
            turns: BTreeMap::new(),
            next_transfer_log: MonoTime(0),
            inspection: Inspection::default(),
            metrics: ShardMetrics::default(),
            tail_share_bytes,
            catching_up: Arc::default(),
            caching: Arc::default(),
            courier: Courier::default(),
            pacer: Pacer::default(),
            reports: Vec::new(),
            is_drained: false,
            is_removed: false,
        }
    }

    /// Ends the process, because this node was removed from the cluster.
    pub(crate) fn removed(&mut self, reason: String) {
        if !std::mem::replace(&mut self.is_removed, true) {
            self.out.push(Output::Removed(reason));
        }
    }

    /// Transfers a group's leadership if a follower is in sync and willing to take it.
    pub(crate) fn shed_leadership(&mut self, group: GroupId, is_fit: impl Fn(ReplicaId) -> bool) {
        let willing =
            self.host.followers(group).filter(|other| other.is_in_sync && other.would_lead && is_fit(other.replica));
        // The choice differs by group, so that no single node inherits all.
        if let Some(other) = willing.min_by_key(|other| (other.replica.0 ^ group.0).wrapping_mul(0x9e37_79b9_7f4a_7c15))
        {
            let _ = self.host.transfer_leadership(group, other.replica);
        }
    }

    /// The disk is full, so both journals give back their old files.
    pub(crate) fn shrink_journals(&mut self) {
        self.journals.synced.shrink();
        self.journals.buffered.shrink();
    }

    /// Whether these features may be used.
    pub(crate) fn has_features(&self, features: u64) -> bool {
        self.node.uses_all_features() || self.features & features == features
    }

    /// The read size for each subscription that reads from segments.
    pub(crate) fn catch_up_share(&self) -> usize {
        let readers = Arc::strong_count(&self.catching_up);
        let share = self.node.limits.catch_up_bytes_per_shard as usize / (CATCH_UP_READS * readers);
        share.clamp(CATCH_UP_BYTES_MIN, READ_AHEAD_BYTES)
    }

    pub(crate) fn session(&self, key: SessionKey) -> SessionRef {
        SessionRef { shard: self.shard, key }
    }

    /// Completes a request successfully.
    pub(crate) fn answer(&mut self, origin: Origin, response: impl Into<Response>) {
        self.reply(origin, Ok(response.into()));
    }

    /// Rejects a request.
    pub(crate) fn refuse(&mut self, origin: Origin, error: &Error) {
        self.count_refusal(origin, error);
        self.reply(origin, Err(error.clone()));
    }

    /// Completes a request without counting it.
    pub(crate) fn reply(&mut self, origin: Origin, outcome: Outcome) {
        // No subscription ends silently, not even one that wanted no response.
        if let (0, Some(subscription), Err(error)) = (origin.request_id, origin.subscription, &outcome) {
            self.replies
                .push_back(Reply::Closed { session: origin.session(), closed: Closed::by(subscription, error) });
        }
        self.replies.push_back(Reply::Response { origin, outcome: (origin.request_id != 0).then_some(outcome) });
    }

    /// Counts a rejection, for callers that send the response later.
    pub(crate) fn count_refusal(&mut self, origin: Origin, error: &Error) {
        self.metrics.refused(error.kind, origin.publish);
        self.metrics.publish_lost += u64::from(origin.publish && origin.request_id == 0);
    }

    /// Completes a request that wants no response, only releasing its charge.
    pub(crate) fn done(&mut self, origin: Origin) {
        self.replies.push_back(Reply::Response { origin, outcome: None });
    }

    /// Marks a request as waiting for data or its turn, which releases its mesh slot.
    pub(crate) fn waits(&mut self, origin: &mut Origin) {
        if origin.shard != self.shard && !std::mem::replace(&mut origin.has_waited, true) {
            self.replies.push_back(Reply::Waiting { shard: origin.shard });
        }
    }

    pub(crate) fn send_mesh(&mut self, to: ShardId, message: Message) {
        self.metrics.mesh_frames += 1;
        self.out.push(Output::Mesh { to, frame: MeshFrame(message) });
    }

    /// Sends a message to every other shard.
    pub(crate) fn broadcast(&mut self, message: impl Fn() -> Message) {
        let own = self.shard;
        (0..self.node.shards).map(ShardId).filter(|to| *to != own).for_each(|to| self.send_mesh(to, message()));
    }

    /// Lets the Raft groups append what is new, and collects their events.
    pub(crate) fn advance_groups(&mut self) {
        let was_poisoned = self.host.is_poisoned();
        self.host.advance(&mut self.journals, &mut self.events);
        self.proposed_bytes = [0; 2];
        if self.host.is_poisoned() && !was_poisoned && self.poison().is_none() {
            self.bug("a journal rejected a record that was proposed within its size limit");
        }
    }

    /// Why a journal has failed, if one has.
    pub(crate) fn poison(&self) -> Option<&Poison> {
        self.journals.synced.poison().or(self.journals.buffered.poison())
    }

    /// Reports a bug that the shard survives: counted, logged, and fatal in tests.
    pub(crate) fn bug(&mut self, what: &str) {
        debug_assert!(false, "{what}");
        self.metrics.refused(ErrorKind::Internal, false);
        self.log(Level::Error, format!("internal error, please report it: {what}"));
    }

    /// Starts a file operation.
    pub(crate) fn file(&mut self, lane: Lane, owner: FileOwner, op: FileOp) -> FileToken {
        self.next_token += 1;
        let token = FileToken(self.next_token);
        self.files.insert(token, owner);
        self.out.push(Output::File { lane, token, op });
        token
    }

    /// Logs a line.
    pub(crate) fn log(&mut self, level: Level, message: impl Into<String>) {
        self.tell(level, About::default(), message);
    }

    /// Logs a line with structured context.
    pub(crate) fn tell(&mut self, level: Level, about: About, message: impl Into<String>) {
        self.out.push(Output::Log { level, about, message: message.into() });
    }

    /// Whether to log a failed file operation. Errors that affect all files are rate-limited: on a full disk that
    /// occasionally gains a little space, thousands of partitions would repeat them.
    pub(crate) fn should_log(&mut self, error: &DiskError) -> bool {
        if !error.is_systemic() {
            return true;
        }
        let next = self.next_errno_log.entry(error.errno).or_default();
        let is_due = *next <= self.now.mono;
        if is_due {
            *next = self.now.mono.plus_ms(BOUND_TOLD_EVERY_MS);
        }
        is_due
    }

    /// The error to return if a journal has no space left for this purpose.
    pub(crate) fn room_refusal(&self, kind: JournalKind, purpose: Purpose) -> Option<Error> {
        let journal = self.journals.get(kind);
        let proposed = self.proposed_bytes[journal_slot(kind)];
        if journal.capacity_for(purpose).is_some_and(|room| room > proposed) {
            return None;
        }
        if journal.is_full() {
            let message = "no disk space for the next journal file; publishes resume automatically once space is freed";
            return Some(Error::new(ErrorKind::StorageFull, message));
        }
        let (shard, max) = (self.shard, self.node.journal.max_bytes);
        let message = format!(
            "the {kind} journal of shard {shard} is at its limit, journal.max_bytes = {max}; publishes resume \
             automatically once partitions are flushed; if this persists, check for failed partitions or raise the \
             limit"
        );
        Some(Error::new(ErrorKind::StorageFull, message).with_limit(max))
    }

    /// Reports Raft messages that could not be sent, so that their senders retransmit what is still needed.
    pub(crate) fn undelivered(&mut self, envelopes: &[Envelope]) {
        self.metrics.peer_messages_lost += envelopes.len() as u64;
        self.host.undelivered(envelopes);
    }

    /// Whether a write of this journal is in flight.
    pub(crate) fn is_writing(&self, journal: JournalKind) -> bool {
        self.writing[journal_slot(journal)].is_some()
    }

    /// The age of the oldest journal write that is in flight or waiting for a file.
    pub(crate) fn writing_ms(&self) -> u64 {
        let since = self.writing.iter().chain(&self.without_file).flatten().min();
        since.map_or(0, |since| self.now.mono.ms_since(*since))
    }
}

/// A journal's index in per-journal arrays such as [`Core::writing`].
pub(crate) fn journal_slot(journal: JournalKind) -> usize {
    match journal {
        JournalKind::Synced => 0,
        JournalKind::Buffered => 1,
    }
}
