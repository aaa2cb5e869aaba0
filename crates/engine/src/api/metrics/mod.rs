//! A shard's counters and gauges: plain numbers, copied out whole. The server gives them names and merges shards.

mod backup;
mod cluster;
mod drops;
mod latencies;
mod sample;
mod shard_moves;
mod transactions;
mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_storage::journal::JournalCounters;
use lockgate_wire::proto::Ack;
use lockgate_wire::{ErrorKind, MonoTime, Op};

pub use self::backup::BackupMetrics;
pub use self::cluster::{ClusterMetrics, DatabaseMetrics};
pub use self::drops::DropReason;
pub use self::latencies::{LATENCY_BOUNDS_US, Latencies, latency_bucket};
pub(crate) use self::sample::Traffic;
pub use self::sample::{GroupTopic, Lag, OwnerMetrics, QueueDepth, Resources, Sample};
pub use self::shard_moves::ShardMoveMetrics;
pub use self::transactions::{OpenTransactions, TransactionMetrics, UnfinishedTransactions};
pub use self::zones::{ZoneMetrics, ZonePurpose};

/// A snapshot of a shard's metrics. Fields are counters since startup unless marked otherwise.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ShardMetrics {
    /// The last sample.
    pub sample: Arc<Sample>,
    /// Scripts, reads and log entries that were handed to a worker thread.
    pub worker_jobs: u64,
    /// Gauge: the topics that this node's disk has no space for.
    pub disk_stopped_topics: u64,
    /// Gauge: whether no topic may grow on it.
    pub is_disk_full: bool,
    /// Gauges by full topic name; empty unless `metrics.per_topic` is on.
    pub topics: BTreeMap<String, TopicMetrics>,
    /// Publishes taken, by level, in the order of [`Ack`]. So are the next two.
    pub publish_requests: [u64; 3],
    /// Records answered as appended.
    pub publish_records: [u64; 3],
    /// Bytes of batches answered as appended.
    pub publish_bytes: [u64; 3],
    /// Duplicate publishes, which got the original response.
    pub publish_duplicates: u64,
    /// Publishes refused.
    pub publish_refused: u64,
    /// Of these, publishes at level `none`, whose clients never learn of the loss.
    pub publish_lost: u64,
    /// Gauge: bytes of publishes that wait for their answer.
    pub publish_in_flight_bytes: u64,
    /// Gauge: their bound, at which publishers are not read.
    pub publish_in_flight_max_bytes: u64,
    /// From a publish at level `leader` to its answer.
    pub publish_leader: Latencies,
    /// From a publish at level `quorum` to its answer.
    pub publish_quorum: Latencies,
    /// From the append time of a batch to its delivery to a subscription that had come to the end of the log before, in
    /// whole milliseconds, begun ones included.
    pub delivery: Latencies,
    /// Requests refused, whatever they were.
    pub refused: u64,
    /// Refusals that are bugs (`internal`).
    pub internal_errors: u64,
    /// Requests without authentication where that is needed.
    pub access_missing: u64,
    /// Malformed credentials.
    pub access_malformed: u64,
    /// Credentials that match no principal.
    pub access_invalid: u64,
    /// Requests without the permission.
    pub access_forbidden: u64,
    /// Records delivered or fetched.
    pub delivered_records: u64,
    /// Bytes of batches delivered or fetched.
    pub delivered_bytes: u64,
    /// Records that were not delivered since nothing in their batch fits the subscription's filter.
    pub filtered_records: u64,
    /// Bytes of batches that searches examined.
    pub searched_bytes: u64,
    /// Reads from segments.
    pub cold_reads: u64,
    /// Times a reader had data and no credit.
    pub credit_waits: u64,
    /// Gauge: connections.
    pub connections: u64,
    /// Connections opened.
    pub connections_opened: u64,
    /// Connections closed by their clients.
    pub connections_left: u64,
    /// Connections that broke.
    pub connections_lost: u64,
    /// Connections closed with an error: what they sent was no frame, or one connection was too many.
    pub connections_at_fault: u64,
    /// Connections closed because the node stopped.
    pub connections_shut_down: u64,
    /// Connections closed because no Hello came.
    pub connections_no_hello: u64,
    /// Connections closed because of silence.
    pub connections_dead: u64,
    /// Connections closed because the client stopped reading.
    pub connections_stalled: u64,
    /// Connections closed because they stalled in the middle of a frame.
    pub connections_half_frame: u64,
    /// Connections that an operator closed.
    pub connections_by_operator: u64,
    /// Gauge: connections that are not read at the moment.
    pub connections_paused: u64,
    /// Gauge: sessions that began here and have a connection.
    pub sessions: u64,
    /// Gauge: those that wait for their client to come back.
    pub sessions_dormant: u64,
    /// Gauge: what these hold.
    pub sessions_dormant_bytes: u64,
    /// Hellos by what became of the session, in the order of [`HelloOutcome`](lockgate_wire::proto::HelloOutcome).
    pub hellos: [u64; 5],
    /// Sessions that their clients closed.
    pub sessions_closed: u64,
    /// Sessions whose clients did not come back in time.
    pub sessions_lost: u64,
    /// Dormant sessions that ended early, because there were too many.
    pub sessions_evicted: u64,
    /// Gauge: subscriptions of this shard's connections.
    pub subscriptions: u64,
    /// Gauge: bytes in frames not yet handed to the kernel.
    pub outgoing_bytes: u64,
    /// Gauge: bytes charged to connections for requests that wait.
    pub charged_bytes: u64,
    /// Gauge: requests that wait for their answer.
    pub unanswered_requests: u64,
    /// Frames sent to other shards.
    pub mesh_frames: u64,
    /// Gauge: requests in flight to other shards.
    pub mesh_requests: u64,
    /// Gauge: requests that wait for a slot of the mesh.
    pub mesh_parked: u64,
    /// Frames of the mesh for a partition that is not here, which is a bug.
    pub mesh_misrouted: u64,
    /// Moves between shards.
    pub shard_moves: ShardMoveMetrics,
    /// Gauge: partitions with a replica here.
    pub partitions: u64,
    /// Gauge: of these, serving as leader.
    pub partitions_serving: u64,
    /// Gauge: of these, failed.
    pub partitions_failed: u64,
    /// Gauge: of these, without a leader that this node knows.
    pub partitions_leaderless: u64,
    /// Gauge: 1 while this node knows no catalog leader; on shard 0.
    pub catalog_leaderless: u64,
    /// Gauge: responsive, caught-up followers of the groups that this shard leads, including the catalog.
    pub replicas_in_sync: u64,
    /// Gauge: the remaining followers.
    pub replicas_lagging: u64,
    /// Gauge: log entries that all of them together are known to lack.
    pub replicas_lag_entries: u64,
    /// Bytes of snapshot transfers to followers that lagged beyond the in-memory log.
    pub replicas_copied_bytes: u64,
    /// Elections that replicas here have won.
    pub elections_won: u64,
    /// Gauge: other nodes of the cluster.
    pub peers: u64,
    /// Gauge: of these, the ones that this shard can reach.
    pub peers_reached: u64,
    /// Messages of replicas that could not be sent to other nodes.
    pub peer_messages_lost: u64,
    /// Gauge: bytes kept in memory at the ends of the logs.
    pub tail_bytes: u64,
    /// Gauge: of these, not yet in segments.
    pub unflushed_bytes: u64,
    /// Entries applied.
    pub entries_applied: u64,
    /// Partition maintenance passes.
    pub partitions_maintained: u64,
    /// Checkpoints written.
    pub checkpoints: u64,
    /// Segments removed by retention.
    pub segments_expired: u64,
    /// Complete compaction passes.
    pub compactions: u64,
    /// Compaction steps that failed.
    pub compaction_failures: u64,
    /// Bytes that compaction has freed.
    pub compaction_freed_bytes: u64,
    /// Records that were not stored because of their deduplication ids.
    pub dedup_repeats: u64,
    /// Deduplication ids that were forgotten within their window.
    pub dedup_evictions: u64,
    /// Gauge: topics whose new partitions wait for the old ones.
    pub topics_growing: u64,
    /// Records deleted by purges.
    pub purged_records: u64,
    /// Bytes of sealed segments that were read again.
    pub scrub_bytes: u64,
    /// Gauge, on shard 0: the size of the node's shared files.
    pub shared_bytes: u64,
    /// Gauge: the part of it that no log refers to.
    pub shared_dead_bytes: u64,
    /// Gauge: places in sealed segments that are known to be damaged.
    pub damaged_places: u64,
    /// File operations that failed.
    pub file_failures: u64,
    /// Gauge: the version of the view.
    pub view_version: u64,
    /// The synced journal.
    pub journal: JournalCounters,
    /// The buffered journal.
    pub buffered_journal: JournalCounters,
    /// How long syncs of the buffered journal took.
    pub buffered_syncs: Latencies,
    /// Gauge: files of the synced journal.
    pub journal_files: u64,
    /// Completed writes to the express file.
    pub express_writes: u64,
    /// Gauge: files of the buffered journal.
    pub buffered_journal_files: u64,
    /// Records that were carried forward in the journals so that older files could go.
    pub journal_carried: u64,
    /// Gauge: 1 when a journal is at its bound, so that publishes are refused.
    pub journal_at_bound: u64,
    /// Gauge: partitions whose segments' sync failed, so that the journal keeps its files until a restart.
    pub partitions_unsynced: u64,
    /// Gauge: contradicted replicas whose data waits for the operator.
    pub replicas_set_aside: u64,
    /// Gauge: the largest difference between the wall clock and the time of a partition that is led here.
    pub clock_skew_ms: u64,
    /// Gauge: 1 when file operations wait for free disk space.
    pub disk_full: u64,
    /// Gauge: 1 when a journal write is stalled.
    pub journal_stalled: u64,
    /// Gauge: 1 when a journal is poisoned.
    pub journal_poisoned: u64,
    /// Recovery findings that a crash can explain.
    pub recovery_leftovers: u64,
    /// Damaged journal regions found by recovery.
    pub recovery_damages: u64,
    /// Requests without a response when the shutdown deadline passed.
    pub requests_cut_off: u64,
    /// Forwarding, as a gateway and as an owner.
    pub forward: ForwardMetrics,
    /// Traffic between zones.
    pub zones: ZoneMetrics,
    /// Work groups on the partitions that this shard leads.
    pub work: WorkMetrics,
    /// Consumer groups that this shard coordinates.
    pub groups: GroupMetrics,
    /// The transaction coordinators that it leads.
    pub transactions: TransactionMetrics,
    /// Cache partitions that this shard leads.
    pub cache: CacheMetrics,
    /// The effects of tenants' quotas.
    pub quotas: QuotaMetrics,
    /// Membership and placement.
    pub cluster: ClusterMetrics,
    /// Backups and tiering.
    pub backup: BackupMetrics,
}

/// See [`ShardMetrics::work`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct WorkMetrics {
    /// The current counts.
    pub gauges: WorkGauges,
    /// Messages leased.
    pub deliveries: u64,
    /// Of these, marked as redelivered.
    pub redeliveries: u64,
    /// Leases settled, in the order of [`SettleAction`](lockgate_wire::proto::SettleAction).
    pub settles: [u64; 4],
    /// Tags in settles that were no live lease of the member.
    pub stale_settles: u64,
    /// Leases that reached their deadline.
    pub expired_leases: u64,
    /// Messages that died: rejected, at `max_attempts`, expired, malformed, over a limit on ready messages.
    pub deaths: [u64; 5],
    /// Dead messages that their dead-letter topic has committed.
    pub dead_lettered: u64,
    /// Dropped messages, by [`DropReason`]. A leader counts when it decides, so its successor may count one again.
    pub drops: [u64; DropReason::ALL.len()],
}

impl WorkMetrics {
    pub(crate) fn count_drops(&mut self, reason: DropReason, messages: u64) {
        self.drops[reason as usize] += messages;
    }
}

/// Unsettled messages by state, and members. A message counts once per work group, and a member once per partition.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct WorkGauges {
    /// Deliverable, or not indexed yet.
    pub ready: u64,
    /// Waiting for a delay or a retry backoff.
    pub delayed: u64,
    /// Leased, or waiting for the commit of their settle.
    pub leased: u64,
    /// Waiting for an earlier message with the same key.
    pub blocked: u64,
    /// Waiting to be published as dead letters.
    pub dead: u64,
    /// Workers.
    pub members: u64,
}

impl WorkGauges {
    /// The sums of both.
    pub fn plus(self, other: Self) -> Self {
        Self {
            ready: self.ready + other.ready,
            delayed: self.delayed + other.delayed,
            leased: self.leased + other.leased,
            blocked: self.blocked + other.blocked,
            dead: self.dead + other.dead,
            members: self.members + other.members,
        }
    }
}

/// See [`ShardMetrics::groups`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct GroupMetrics {
    /// Gauge: groups with members.
    pub active: u64,
    /// Gauge: their members.
    pub members: u64,
    /// Gauge: subscribed partitions that wait for their previous owner to release them.
    pub unowned_partitions: u64,
    /// Changes of an assignment.
    pub rebalances: u64,
    /// Members removed at their session timeout.
    pub timeouts: u64,
    /// Offset commits.
    pub commits: u64,
}

/// The operations by which forwarded requests are counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardOp {
    /// Publish.
    Publish,
    /// Subscribe.
    Subscribe,
    /// Fetch.
    Fetch,
    /// Cursors, offsets and purges.
    Other,
}

/// How a forwarded request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardOutcome {
    /// The owner confirmed it.
    Ok,
    /// A terminal error.
    Rejected,
    /// The partition moved to a broker that the client can reach.
    Redirected,
    /// A retriable error: it was not applied.
    Unavailable,
    /// It was sent, and may have been applied.
    Unknown,
}

/// The limits at which a gateway rejects requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardLimit {
    /// `routing.max_upstream_sessions`.
    Sessions,
    /// `routing.max_upstream_sessions_per_owner`.
    SessionsPerOwner,
    /// `routing.max_inflight_forward_bytes`.
    InFlightBytes,
}

impl ForwardLimit {
    /// The setting's name without its section.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sessions => "max_upstream_sessions",
            Self::SessionsPerOwner => "max_upstream_sessions_per_owner",
            Self::InFlightBytes => "max_inflight_forward_bytes",
        }
    }
}

/// See [`ShardMetrics::forward`].
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ForwardMetrics {
    /// By the owner's node id.
    pub owners: BTreeMap<u32, OwnerMetrics>,
    /// Gauge: upstream sessions.
    pub sessions: u64,
    /// Upstream sessions opened.
    pub sessions_opened: u64,
    /// Upstream sessions resumed after their link was lost.
    pub sessions_resumed: u64,
    /// Upstream sessions given up.
    pub sessions_lost: u64,
    /// Completed requests, by [`ForwardOp`].
    pub operations: [u64; 4],
    /// The same requests, by [`ForwardOutcome`].
    pub outcomes: [u64; 5],
    /// Requests sent to a second owner after the first had moved.
    pub second_attempts: u64,
    /// Bytes sent to owners.
    pub bytes_sent: u64,
    /// Bytes received from owners.
    pub bytes_received: u64,
    /// Gauge: bytes of requests without a response.
    pub in_flight_bytes: u64,
    /// Requests rejected, by [`ForwardLimit`].
    pub rejections: [u64; 3],
    /// From a forwarded publish's arrival to the owner's confirmation.
    pub confirm_latency: Latencies,
    /// Gauge: sessions that gateways forward to this shard.
    pub owned_sessions: u64,
    /// Gauge: public brokers that are reachable and not draining; on shard 0.
    pub public_brokers: u64,
}

/// One topic's replicas on a shard.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TopicMetrics {
    /// The size of all of them.
    pub size_bytes: u64,
    /// How many are leaders. The other fields cover only those.
    pub leaders: u64,
    /// The sum of their high watermarks.
    pub end_offsets: u64,
    /// The records that they retain.
    pub records: u64,
    /// Their keys, if the topic is a cache.
    pub cache_keys: u64,
    /// The sums over their work groups.
    pub work: WorkGauges,
}

impl ForwardMetrics {
    pub(crate) fn count(&mut self, op: u16, outcome: ForwardOutcome) {
        let op = match Op::from_number(op) {
            Some(Op::Publish | Op::AppendMirror) => ForwardOp::Publish,
            Some(Op::Subscribe) => ForwardOp::Subscribe,
            Some(Op::Fetch) => ForwardOp::Fetch,
            _ => ForwardOp::Other,
        };
        self.operations[op as usize] += 1;
        self.outcomes[outcome as usize] += 1;
    }
}

impl ShardMetrics {
    pub(crate) fn refused(&mut self, kind: ErrorKind, publish: bool) {
        self.refused += 1;
        self.publish_refused += u64::from(publish);
        self.internal_errors += u64::from(kind == ErrorKind::Internal);
        self.access_forbidden += u64::from(kind == ErrorKind::Forbidden);
    }

    pub(crate) fn publish_acknowledged(&mut self, ack: Ack, taken: MonoTime, now: MonoTime) {
        let latencies = match ack {
            Ack::Quorum => &mut self.publish_quorum,
            Ack::Leader => &mut self.publish_leader,
            Ack::None => return,
        };
        latencies.record_us(now.us_since(taken));
    }

    /// Clears the gauges that the partitions' services add to.
    pub(crate) fn reset_service_gauges(&mut self) {
        self.work.gauges = WorkGauges::default();
        (self.cache.keys, self.cache.bytes, self.transactions.ids) = (0, 0, 0);
        (self.groups.active, self.groups.members, self.groups.unowned_partitions) = (0, 0, 0);
    }
}

/// See [`ShardMetrics::quotas`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuotaMetrics {
    /// Writes that were delayed or told to retry.
    pub throttled_publishes: u64,
    /// The same for reads and deliveries.
    pub throttled_reads: u64,
    /// Publishes that were rejected at the stored bytes.
    pub rejected_publishes: u64,
    /// Connections that were closed at the limit.
    pub rejected_connections: u64,
    /// Tenants at their stored bytes; on shard 0 only.
    pub full_tenants: u64,
}

/// See [`ShardMetrics::cache`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CacheMetrics {
    /// The current number of keys.
    pub keys: u64,
    /// Their size, as counted against `max_bytes`.
    pub bytes: u64,
    /// On shard 0: the size of all the node's replicas.
    pub memory_bytes: u64,
    /// On shard 0: the budget for that.
    pub memory_limit_bytes: u64,
    /// Times that writes were held for a checkpoint or a snapshot transfer.
    pub paced: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Bytes of the values that were returned.
    pub read_bytes: u64,
    /// Bytes of the keys and values that were written.
    pub written_bytes: u64,
    /// Writes that took effect.
    pub writes: u64,
    /// Writes rejected at `max_bytes`.
    pub rejected: u64,
    /// Keys removed at their expiry.
    pub expired: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
}
