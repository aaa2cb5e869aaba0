//! Every bound of a shard, by name, with what happens at it.

mod cluster;

use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_wire::frame;

pub use self::cluster::*;
use super::memory_budget::MemoryBudget;

/// The bounds of one node. The server fills them from its settings; the defaults are those of the documentation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Connections of a shard. One more is answered `limit_reached` and closed.
    pub connections_per_shard: u32,
    /// Subscriptions of a session. One more is answered `limit_reached`.
    pub subscriptions_per_session: u32,
    /// Requests of a connection that wait for their answer. At the bound the connection is not read.
    pub unanswered_requests: u32,
    /// Bytes of a connection in pending requests, in space reserved for their responses, and in frames not yet handed
    /// to the kernel. At the bound the connection is not read.
    pub unanswered_bytes: u64,
    /// Bytes of publishes of a shard's connections that wait for their answer. At the bound connections that have
    /// published are not read.
    pub publish_bytes_per_shard: u64,
    /// Largest frame after authentication. A larger one closes the connection with `frame_too_large`.
    pub max_frame_bytes: u32,
    /// Largest frame before that.
    pub max_frame_bytes_before_hello: u32,
    /// Topics that one request may name. More are refused with `invalid_request`.
    pub topics_per_request: u32,
    /// Mesh requests in flight from one shard to another, excluding those waiting for data or to inspect records. At
    /// the bound a connection's next request waits and the connection is not read.
    pub mesh_requests: u32,
    /// How long a connection may take to send Hello and, if required, to authenticate. Then it is closed.
    pub hello_timeout_ms: u64,
    /// Heartbeat interval unless the client proposes another.
    pub heartbeat_ms: u32,
    /// How long a session waits for its client after its connection broke; 0: it ends with the connection.
    pub reconnect_grace_ms: u64,
    /// Memory for a shard's dormant sessions. At the bound, those closest to expiry are evicted first.
    pub dormant_bytes_per_shard: u64,
    /// A connection that takes none of the bytes sent to it for this long is closed.
    pub send_stall_ms: u64,
    /// A consumer group without members or commits for this long is deleted; 0: never.
    pub group_expiry_ms: u64,
    /// Whether Kafka groups expire after a week while that is 0. `None`: the cluster's defaults decide.
    pub expires_kafka_groups: Option<bool>,
    /// Whether the nodes' memory limits the number of their replicas. `None`: the cluster's defaults decide.
    pub replicas_by_memory: Option<bool>,
    /// Cursors of a partition. A commit under a new name is refused with `limit_reached`.
    pub cursors_per_partition: u32,
    /// Idempotent producers that a partition remembers. If none can be evicted, a new one is rejected with `limit_reached`.
    pub producers_per_partition: u32,
    /// Eviction keeps one part in so many of that limit free for new producers.
    pub producers_headroom_part: u32,
    /// A producer is evicted only after it has been idle for this long.
    pub evict_producers_after_ms: u64,
    /// An idempotent producer that published nothing for this long is forgotten.
    pub producer_expiry_ms: u64,
    /// The longest timeout that a transactional producer may ask for.
    pub transaction_timeout_ms: u64,
    /// Batches a partition's log has applied and not yet written to segments. At the bound publishes wait.
    pub unflushed_bytes_per_partition: u64,
    /// Memory that a shard's partitions keep for readers at the end of the log, shared evenly among them.
    pub tail_bytes_per_shard: u64,
    /// Whether streams keep further records in spare memory. `None`: the cluster's defaults decide.
    pub recent_records: Option<bool>,
    /// What a shard's subscriptions that read from segments may hold, shared evenly among them: the more there are, the less each reads at
    /// once, down to [`CATCH_UP_BYTES_MIN`]. One batch is always read whole.
    pub catch_up_bytes_per_shard: u32,
    /// A rolled segment is synced and sealed after this long, when the kernel has written most of it back by itself.
    pub seal_after_ms: u64,
    /// A journal that has written little for this long is checkpointed.
    pub quiet_period_ms: u64,
    /// A queue's new leader reads a run of at least this many delayed messages after the messages behind it.
    pub delayed_run_min: u64,
    /// The bytes that a shard's compaction reads and writes per second.
    pub compaction_bytes_per_second: u64,
    /// The memory of the key maps of all shards.
    pub compaction_memory_bytes: u64,
    /// Backups and tiering.
    pub backup: lockgate_backup::BackupSettings,
    /// The memory of all cache replicas. At the bound, keys are evicted or writes are rejected.
    pub cache_memory: MemoryBudget,
    /// The memory of all unread responses. Toward the bound responses shrink or wait; at it, slow connections are closed.
    /// 0: derived from the memory limit.
    pub connection_memory_bytes: u64,
    /// The CPU time of caches.
    pub work: WorkLimits,
    /// The first disk watermark; 0: derived from the volume's size.
    pub disk_min_free_bytes: u64,
    /// Payload of one delivery; one batch is always delivered whole.
    pub delivery_bytes: u32,
    /// Longest wait of a fetch.
    pub fetch_wait_ms: u32,
    /// How long a graceful shutdown waits for accepted requests.
    pub drain_ms: u64,
    /// How requests are forwarded.
    pub routing: RoutingLimits,
    /// Membership and placement.
    pub cluster: ClusterLimits,
    /// Features are not finalized, so that an upgrade can still be rolled back.
    pub hold_features: bool,
    /// Whether replicas change their shard without an operator's request.
    pub balances_shards: bool,
    /// Whether metrics have series per topic.
    pub per_topic_metrics: bool,
    /// The limit on the series of each lag and queue metric, and on those with a history.
    pub max_series: u32,
    /// How often the server has the shards take a sample.
    pub sample_interval_ms: u64,
}

/// What a shard does itself for its caches, and what its worker threads may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WorkLimits {
    /// A longer script, read or log entry goes to a worker thread.
    pub inline_us: u64,
    /// The CPU time after which a script fails there.
    pub script_timeout_ms: u64,
    /// The most writes of such a script in one log entry.
    pub part_bytes: usize,
}

impl Default for WorkLimits {
    fn default() -> Self {
        Self { inline_us: 1_500, script_timeout_ms: 5_000, part_bytes: SHARED_ENTRY_BYTES }
    }
}

/// The `routing.*` settings of a broker. Each shard enforces an equal share of the counts and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutingLimits {
    /// Topologies name a gateway for every partition, and public brokers never redirect.
    pub force_gateway: bool,
    /// Whether followers serve the readers of streams. `None`: as the cluster's defaults say.
    pub follower_reads: Option<bool>,
    /// Upstream sessions. A request that needs one more is rejected with `overloaded`.
    pub max_upstream_sessions: u32,
    /// The same for one owner.
    pub max_upstream_sessions_per_owner: u32,
    /// Bytes of forwarded requests without a response. A publish beyond it waits for one heartbeat interval, and is then
    /// rejected with `overloaded`.
    pub max_inflight_forward_bytes: u64,
    /// How long an owner may take to respond, beyond a fetch's own wait. Then the outcome is unknown, and the upstream
    /// session is closed.
    pub forward_timeout_ms: u64,
    /// How long a request waits for its upstream session to open.
    pub upstream_connect_timeout_ms: u64,
    /// An upstream session without requests or subscriptions, and a forward link without sessions, is closed after this.
    pub upstream_idle_close_ms: u64,
}

impl Default for RoutingLimits {
    fn default() -> Self {
        Self {
            force_gateway: false,
            follower_reads: None,
            max_upstream_sessions: 1 << 19,
            max_upstream_sessions_per_owner: 65_536,
            max_inflight_forward_bytes: 256 << 20,
            forward_timeout_ms: 30_000,
            upstream_connect_timeout_ms: 5_000,
            upstream_idle_close_ms: 30_000,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_per_shard: 10_000,
            subscriptions_per_session: 4 * MAX_PARTITIONS_PER_TOPIC,
            // A cache watcher has a long poll in every partition, and a connection at this limit is not read.
            unanswered_requests: 2 * MAX_PARTITIONS_PER_TOPIC,
            unanswered_bytes: 64 << 20,
            publish_bytes_per_shard: 512 << 20,
            max_frame_bytes: frame::BROKER_MAX_FRAME_BYTES,
            max_frame_bytes_before_hello: frame::MAX_FRAME_BYTES_BEFORE_HELLO,
            topics_per_request: 1_000,
            mesh_requests: 1_024,
            hello_timeout_ms: 10_000,
            heartbeat_ms: 5_000,
            reconnect_grace_ms: 5_000,
            dormant_bytes_per_shard: 16 << 20,
            send_stall_ms: 30_000,
            group_expiry_ms: 0,
            expires_kafka_groups: None,
            replicas_by_memory: None,
            cursors_per_partition: 10_000,
            producers_per_partition: 10_000,
            producers_headroom_part: 10,
            evict_producers_after_ms: 5_000,
            producer_expiry_ms: 24 * 3_600_000,
            transaction_timeout_ms: 3_600_000,
            unflushed_bytes_per_partition: 64 << 20,
            tail_bytes_per_shard: TAIL_BYTES_DEFAULT,
            recent_records: None,
            catch_up_bytes_per_shard: 64 << 20,
            seal_after_ms: 30_000,
            quiet_period_ms: 10_000,
            delayed_run_min: 8_192,
            compaction_bytes_per_second: 64 << 20,
            compaction_memory_bytes: 384 << 20,
            backup: Default::default(),
            cache_memory: MemoryBudget::default(),
            connection_memory_bytes: 0,
            work: WorkLimits::default(),
            disk_min_free_bytes: 0,
            delivery_bytes: 1 << 20,
            fetch_wait_ms: 30_000,
            drain_ms: 10_000,
            routing: RoutingLimits::default(),
            cluster: ClusterLimits::default(),
            hold_features: false,
            balances_shards: true,
            per_topic_metrics: false,
            max_series: 1_000,
            sample_interval_ms: 5_000,
        }
    }
}

impl Limits {
    /// How long a client keeps its leases after a failure that it detects only by silence, such as a frozen gateway.
    pub fn silence_grace_ms(&self) -> u64 {
        u64::from(self.heartbeat_ms) * HEARTBEATS_MISSED + self.reconnect_grace_ms
    }

    /// The frame size that every client accepts. Raising the broker's limit does not raise it.
    pub fn common_frame_bytes(&self) -> u32 {
        self.max_frame_bytes.min(frame::DEFAULT_MAX_FRAME_BYTES)
    }

    /// What a listing or a topology may take of its answer: well within a frame and its body, whatever is named in it.
    #[inline]
    pub fn listing_bytes(&self) -> usize {
        self.common_frame_bytes() as usize / 2
    }
}

/// Heartbeat intervals that a client may propose.
pub const HEARTBEAT_MS: std::ops::RangeInclusive<u32> = 100..=300_000;
/// Missed heartbeats after which a connection is dead.
pub const HEARTBEATS_MISSED: u64 = 3;
/// What a dormant session counts, with its places in maps…
pub const DORMANT_SESSION_BYTES: u64 = 256;
/// …and for each of its subscriptions.
pub const DORMANT_SUBSCRIPTION_BYTES: u64 = 64;
/// Producers' batches remembered per producer and partition; also how many may be unresolved.
pub const REMEMBERED_BATCHES: usize = 5;
/// New producers that a partition tracks only by their rejected batches. Beyond this, batches that follow rejected ones
/// get `producer_unknown`.
pub const REFUSED_PRODUCERS: usize = 1_000;
/// A new leader expires no idle producer for this long, or for the producer expiry if that is shorter. At startup the
/// clock may be days ahead, and a retry must still be deduplicated. Clients retry for only 30 seconds by default, so a
/// producer idle for this long may also be evicted for others.
pub const FORGET_PRODUCERS_AFTER_MS: u64 = 3_600_000;
/// A published batch is decompressed up to this multiple of its size, to check its timestamps.
pub const CHECKED_COMPRESSION_RATIO: usize = 100;
/// A small batch is decompressed up to this size.
pub const CHECKED_DECOMPRESSED_BYTES_MIN: usize = 1 << 20;
/// A shard logs at most one failed login in this time, with the number of the others.
pub const FAILED_LOGIN_LOG_EVERY_MS: u64 = 10_000;
/// A graceful shutdown abandons a longer backlog of file operations after [`SHUTDOWN_BACKLOG_MS`]. The journals have the
/// data, so those operations only shorten the next start.
pub const SHUTDOWN_BACKLOG_OPERATIONS: usize = 128;
/// See [`SHUTDOWN_BACKLOG_OPERATIONS`].
pub const SHUTDOWN_BACKLOG_MS: u64 = 2_000;
/// Names in one page of a listing.
pub const PAGE: usize = 1_000;
/// Producer ids that the catalog hands out at once.
pub const PRODUCER_ID_BLOCK: u32 = 1_000;
/// Batches below this size are copied together into one entry, so that a small record does not pin a read buffer.
pub const COPY_BELOW_BYTES: usize = 16 * 1024;
/// The smallest `journal.max_write_bytes` that a node may have.
pub const JOURNAL_WRITE_BYTES_MIN: u32 = 256 * 1024;
/// Bytes of small batches that share an entry. With its overhead this fits every node's journal, whatever the leader's
/// limit: an entry that a majority cannot store blocks all later commits.
pub const SHARED_ENTRY_BYTES: usize = JOURNAL_WRITE_BYTES_MIN as usize - 1024;
/// Publishes that wait for the journal in flight are proposed early once they are this many bytes, so that their
/// checksums are computed while the disk works.
pub const PROPOSE_EARLY_BYTES: usize = 256 * 1024;
/// The most writes of one synced journal in flight.
pub const JOURNAL_WRITES_MAX: usize = 7;
/// How often a shard that writes in bulk reports to the volume's scheduler.
pub const DEVICE_REPORT_MS: u64 = 500;
/// A partition's applied batches are written to its segment at this size…
pub const FLUSH_BYTES: u64 = 1 << 20;
/// The default of `limits.tail_bytes_per_shard`.
pub(crate) const TAIL_BYTES_DEFAULT: u64 = 64 << 20;
/// …or this long after the first of them.
pub const FLUSH_AFTER_MS: u64 = 1_000;
/// Staggers the flushes of partitions that get their first batches together, modulo the flush delay. A prime, so that a
/// thousand partitions get distinct times.
pub const FLUSH_APART_MS: u64 = 619;
/// Flush timers fire at multiples of this, so that several partitions share a round and a wake-up of the file worker.
pub const FLUSH_TIMER_SLACK_MS: u64 = 10;
/// Distinct read failures that a partition logs; further ones are only returned to the client.
pub const LOGGED_READ_FAILURES: usize = 64;
/// Bytes of batches inspected at once for a filtered subscription; always at least one batch.
pub const FILTER_AT_ONCE_BYTES: usize = 256 << 10;
/// Bytes read at once from a segment for a reader. The next are read while these are delivered.
pub const READ_AHEAD_BYTES: usize = 1 << 20;
/// The minimum read size of a subscription, however many there are.
pub const CATCH_UP_BYTES_MIN: usize = 32 << 10;
/// The maximum. The disk idles while a read is parsed and the next one is issued, so larger reads are faster.
pub const CATCH_UP_BYTES_MAX: usize = 4 << 20;
/// The most reads that a subscription holds: two in flight to its client, and two queued.
pub const CATCH_UP_READS: usize = 4;
/// Bytes that a scrub reads at once, unless a frame is larger.
pub const SCRUB_READ_BYTES: usize = 256 << 10;
/// The minimum size charged for a scrub read, because devices have limited IOPS.
pub const SCRUB_READ_COUNTS_BYTES: u64 = 16 << 10;
/// The retry delay of a scrub that yields because the journals or the disk are short of space.
pub const SCRUB_BACKOFF_MS: u64 = 250;
/// Damaged regions that a scrub tracks per partition; further ones are not reported while these remain.
pub const DAMAGED_PLACES: usize = 64;
/// How often retention is applied.
pub const RETENTION_EVERY_MS: u64 = 1_000;
/// On an idle partition, retention is late by at most 1/N of the topic's `retention_ms` or of the producer expiry…
pub const IDLE_DELAY_DIVISOR: u64 = 5_000;
/// …and never by more than this.
pub const IDLE_MAINTENANCE_MS_MAX: u64 = 10_000;
/// A record is deleted at most 1/N of its topic's `retention_ms` late. Retention removes whole segments, so no segment
/// accepts batches for longer…
pub const RETENTION_LATE_PART: u64 = 8;
/// …than that, or than this where it is more: each segment has files and syncs of its own, however little is in it.
pub const RETENTION_LATE_MS: u64 = 60_000;
/// A fetch or a search covers at most this part of a second of its tenant's read rate, or else one batch.
pub const READ_RATE_PART: u64 = 4;
/// Staggers the rolls of segments created together, modulo half their roll interval, so that thousands are not sealed
/// at once. A prime, so that ten thousand get distinct times.
pub const SEGMENTS_APART_MS: u64 = 6_007;
/// Partitions that get timer-driven maintenance in one round. The rest wait for later rounds, so that client and
/// replication work can interleave.
pub const MAINTAINED_PER_ROUND: usize = 1_024;
/// Startup logs it if the wall clock is further ahead of the newest append time than this.
pub const CLOCK_AHEAD_MS: i64 = 24 * 3_600 * 1_000;
/// Nodes log a larger clock skew when they connect.
pub const CLOCKS_APART_MS: u64 = 60_000;
/// A partition's state is checkpointed after this many applied entries.
pub const CHECKPOINT_ENTRIES: u64 = 50_000;
/// …or this many bytes, so that a start never has to hold more of a log than this and an unsealed segment.
pub const CHECKPOINT_BYTES: u64 = 64 << 20;
/// A shard's caches are checkpointed, and their journal files released, once their entries reach 1/N of their size. A
/// restart holds those entries in memory beside the keys.
pub const STATE_ENTRIES_DIVISOR: u64 = 6;
/// Smaller caches wait for this many journal files, or for their own size, because each checkpoint rewrites them whole.
pub const STATE_ENTRY_FILES: u64 = 2;
/// That flushes every partition of the shard, so it also waits for this many bytes of entries per partition.
pub const STATE_ENTRY_BYTES_PER_PARTITION: u64 = 1 << 20;
/// A checkpoint or a snapshot transfer never slows a cache partition's writes below this rate.
pub const PACED_BYTES_PER_MS_MIN: u64 = 1 << 10;
/// How often paced writes check whether they may continue.
pub const PACE_AGAIN_MS: u64 = 2;
/// How often to check for reclaimable journal files while a journal needs space.
pub const RECLAIM_EVERY_MS: u64 = 20;
/// How often a persistent condition is logged: publishes rejected at a journal's bound, publisher backpressure, a
/// leader's entries that exceed this node's journal limit, running or failing snapshot transfers, failing file writes,
/// or a broken peer connection.
pub const REPEAT_WARNING_MS: u64 = 60_000;
/// A journal write that takes this long is logged as stalled, and leadership is transferred away: the disk may hang
/// without returning errors. A merely slow disk completes a write in this time.
pub const JOURNAL_STALL_MS: u64 = 5_000;
/// A node whose journal write takes this long leads only groups that no other node takes, and advertises that. A node
/// with an even slower write transfers no leadership to it, so leaders stay in place when a shared disk stalls.
pub const JOURNAL_SLOW_MS: u64 = JOURNAL_STALL_MS / 2;
const _: () = assert!(REPLACE_EVERY_MS < JOURNAL_SLOW_MS, "a node that runs has rounds more often");
/// A publisher paused for this long is logged. Shorter pauses are normal backpressure.
pub const BACKPRESSURE_REPORTED_AFTER_MS: u64 = 1_000;
/// Partitions flushed and checkpointed at a time to reclaim journal files…
pub const CHECKPOINTS_AT_ONCE: usize = 4;
/// …or 1/N of those that need it, if that is more. Otherwise the journals would fill before thousands are checkpointed.
pub const CHECKPOINTS_DIVISOR: usize = 256;
/// Groups whose live journal records are carried forward at a time.
pub const CARRIED_AT_ONCE: usize = 64;
/// Uncommitted entries are carried forward only while they total at most 1/N of the journal's bound. More would refill
/// the reclaimed space in an endless loop.
pub const CARRIED_ENTRIES_DIVISOR: u64 = 4;
/// Topics that a shard describes at a time. One more is refused with `overloaded`.
pub const GATHERS: usize = 64;
/// A connection whose frame has begun and gets no further byte for this long, while it is read, is closed with
/// `connection_lost`.
pub const FRAME_STALL_MS: u64 = 30_000;
/// The timeout for connecting to a peer, and again for the handshake.
pub const DIAL_MS: u64 = 2_000;
/// The pause before a node is dialled again; it doubles…
pub const PEER_PAUSE_MS: u64 = 50;
/// …up to this.
pub const PEER_PAUSE_MS_MAX: u64 = 1_000;
/// The interval between pings to a peer.
pub const PEER_PING_MS: u64 = 500;
/// A peer that sends bytes but no ping gets an unsolicited liveness signal after this long.
pub const PEER_KEEPALIVE_MS: u64 = 2 * PEER_PING_MS;
/// A node from which no byte comes for this long is taken for unreachable, and dialled anew.
pub const PEER_SILENCE_MS: u64 = 2_000;
const _: () =
    assert!(PEER_KEEPALIVE_MS + PEER_PING_MS < PEER_SILENCE_MS, "a keepalive arrives before the silence timeout");
/// Unsent bytes queued for a peer. Further messages are dropped, and the replicas are notified.
pub const PEER_UNWRITTEN_BYTES: usize = 64 << 20;
/// The same for Raft messages without data. The frame that reaches the first limit cannot also reach this one.
pub const PEER_CONTROL_UNWRITTEN_BYTES: usize = PEER_UNWRITTEN_BYTES + frame::HARD_MAX_FRAME_BYTES as usize;
/// Unauthenticated peer connections. One more evicts the oldest.
pub const PEER_CALLERS_UNPROVEN: usize = 64;
/// Log bytes in one snapshot transfer chunk; always at least one batch.
pub const TRANSFER_CHUNK_BYTES: usize = 4 << 20;
/// The most bytes of batches and partition state in one chunk, which must fit one frame with the per-batch metadata. A
/// partition with more cursor and producer state could not be transferred; the settings prevent that.
pub const CHUNK_BYTES_MAX: usize = frame::HARD_MAX_FRAME_BYTES as usize - TRANSFER_CHUNK_BYTES;
/// The state that a shard encodes at once: one chunk of a snapshot transfer, or a small checkpoint.
pub const STATE_CHUNK_BYTES: usize = 256 << 10;
/// Partitions of a shard that fetch a chunk from one node concurrently. Other lagging partitions are queued.
pub const TRANSFERS_AT_ONCE: usize = 4;
/// Transferred bytes that a partition may leave unflushed when its turn ends. More are flushed immediately.
pub const TRANSFER_UNFLUSHED_BYTES: u64 = FLUSH_BYTES;
/// Unsent response bytes for a peer's shard, above which its chunk requests are rejected with `overloaded` and retried.
/// Equals the most that it may request at once.
pub const TRANSFERS_UNWRITTEN_BYTES: usize = TRANSFERS_AT_ONCE * TRANSFER_CHUNK_BYTES;
/// A snapshot transfer that is silent for this long is aborted, and restarted if still needed.
pub const TRANSFER_STALL_MS: u64 = 10_000;
/// The same while a chunk is in flight. It arrives if the connection holds, but may be queued behind all other chunks.
pub const CHUNK_TIMEOUT_MS: u64 = 30_000;
const _: () = assert!(TRANSFERS_UNWRITTEN_BYTES as u64 / 1_000 < CHUNK_TIMEOUT_MS, "1 MB/s bring all pieces in time");
/// How often a leader says that a replica lags.
pub const LAG_NOTICE_EVERY_MS: u64 = 500;
/// Messages of replicas that go in one frame, unless one is larger.
pub const REPLICATE_BYTES: usize = 4 << 20;
/// Requests in flight to the controller on another node. One more is rejected with `overloaded`.
pub const CONTROLLER_REQUESTS: usize = 10_000;
/// The timeout of such a request.
pub const CONTROLLER_TIMEOUT_MS: u64 = 10_000;
/// How long a not-found response waits for a metadata refresh.
pub const REFRESH_TIMEOUT_MS: u64 = 500;
/// The backoff after a failed metadata refresh.
pub const REFRESH_BACKOFF_MS: u64 = 1_000;
/// The minimum interval between a shard's metadata refreshes for failed logins. One refresh covers all since the last.
pub const LOGIN_REFRESH_EVERY_MS: u64 = 50;
/// The largest catalog that a leader can give to a replica that lags: it goes in one frame.
pub const CATALOG_BYTES_MAX: usize = lockgate_wire::frame::HARD_MAX_FRAME_BYTES as usize - (1 << 20);
/// How often to check whether this node's replicas need replacing, and whether they have a leader.
pub const REPLACE_EVERY_MS: u64 = 2_000;
/// A replacement that is blocked because the old replica is still needed yields its turn after this long.
pub const HELD_UP_MS: u64 = 5_000;
/// The minimum delay before a replica restarts a snapshot transfer that it failed to sync. Otherwise a disk whose syncs
/// all fail would receive the whole log repeatedly.
pub const TRANSFER_RESTART_MS: u64 = 60_000;
/// A leader without space for publishes for this long transfers leadership, if another replica can accept them.
pub const LEAD_WITHOUT_SPACE_MS: u64 = 1_000;
/// So does a leader whose publishes wait this long for a segment flush, as the disk may be hung. Even at 1 MB/s the
/// flush would have completed.
pub const LEAD_UNFLUSHED_MS: u64 = 70_000;
/// How often a leader that cannot serve reads retries the leadership transfer.
pub const LEADER_TRANSFER_RETRY_MS: u64 = 1_000;
/// How often a catalog leader that cannot decode a command retries the leadership transfer.
pub const CATALOG_TRANSFER_RETRY_MS: u64 = 10_000;
/// Leadership returns to the preferred replica once that has been eligible continuously for between one and two times
/// this: not to a flapping node, and not for all partitions at once.
pub const RETURN_LEAD_MS: u64 = 60_000;
/// The longest that a restarted node reports not ready while its replicas catch up. After that, leadership returns to
/// it and clients must reach it.
pub const CATCH_UP_MS: u64 = RETURN_LEAD_MS;
/// How long a connection may stay unused by default. Connection pools of every protocol open theirs in advance.
pub const UNUSED_MS: u64 = 600_000;
/// Staggers the return of leadership for consecutive partitions, modulo that delay. A prime, so that each gets a
/// distinct time, since clients are notified of every new leader.
pub const RETURN_APART_MS: u64 = 7_919;
/// A node that has not heard from the catalog leader for this long, but hears a peer that reaches all nodes, asks that
/// peer to take the leadership.
pub const UNHEARD_MS: u64 = 5_000;
const _: () = assert!(PEER_PAUSE_MS_MAX + 2 * DIAL_MS <= UNHEARD_MS, "a node that has just begun is dialled first");
/// A group is reported as leaderless after this long, which exceeds a normal election. Recovery is reported once no
/// group has been leaderless for as long.
pub const LEADERLESS_REPORTED_AFTER_MS: u64 = 10_000;
const _: () =
    assert!(PEER_SILENCE_MS + UNHEARD_MS < LEADERLESS_REPORTED_AFTER_MS, "a routine failover is not reported");
/// When a read hits damage in one of two replicas, readers get a retryable error for this long while leadership moves
/// to the other…
pub const RELIEF_MS: u64 = 5_000;
/// …and no more before this is over: if they still come here, the other one is damaged too.
pub const RELIEF_EVERY_MS: u64 = 60_000;
/// How often a node resends its registration until the catalog has it.
pub const REGISTER_EVERY_MS: u64 = 500;
/// How often an existing partition resends its fence during a partition expansion, until the catalog has all fences.
pub const FENCE_REPORT_EVERY_MS: u64 = 500;
/// Topics for which a connection gets leader change notifications: the first ones that it requested that still exist.
pub const TOPICS_FOLLOWED: usize = 1_000;
/// Bytes of such notifications per round. The remaining clients are served in the next round.
pub const TOPOLOGY_PUSH_BYTES: usize = 4 << 20;
/// How long health reports show a rejected connection. The server reports rejections at shorter intervals.
pub const REJECTION_REPORTED_MS: u64 = 15_000;
/// Health reports show a follower that has been out of sync for this long.
pub const LAG_REPORTED_AFTER_MS: u64 = 4_000;
/// How often connections are checked for heartbeats and stalls.
pub const SWEEP_EVERY_MS: u64 = 100;
/// A sweep this late means that the process or machine was suspended, perhaps with local clients, so their silence is
/// not a failure.
pub const AWAY_MS: u64 = 10_000;
/// Largest decompressed batch that is inspected to find a timestamp.
pub const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Uncompressed record bytes that a shard inspects per round, for filters and timestamp searches. Further readers wait
/// for the next round…
pub const INSPECTED_BYTES: usize = 16 << 20;
/// …which comes this soon.
pub const INSPECT_AGAIN_MS: u64 = 1;
/// A retried file operation waits this long.
pub const RETRY_FILE_MS: u64 = 500;
/// A request to the object store that takes this long is reported.
pub const SLOW_OBJECT_MS: u64 = 15_000;
/// How long the response to a topic change, or an error that reveals topic state, waits for all shards to apply its
/// view.
pub const VIEW_WAIT_MS: u64 = 5_000;
/// How long the response to a partition expansion waits for the existing partitions' fences.
pub const EXPANSION_WAIT_MS: u64 = 20_000;
/// The most responses that wait for a view; further errors become `overloaded`. Changes are bounded by the log.
pub const VIEW_WAITERS: usize = 64;
/// Jobs on secrets that a shard has in flight. One more is rejected with `overloaded`.
pub const SECRET_JOBS: usize = 64;
/// How long the rejection of a wrong credential is delayed, with the connection paused, to slow down guessing.
pub const WRONG_CREDENTIAL_MS: u64 = 1_000;
/// Lengths of a password.
pub const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;
/// Topics whose permissions a connection caches.
pub const TOPIC_RIGHTS_KEPT: usize = 1_024;
/// Bytes not yet handed to the kernel, above which a connection gets no further deliveries.
pub const DELIVER_BELOW_BYTES: usize = 1 << 20;
/// How long the last frames of a connection may take to be sent before it is closed, unless the node stops.
pub const CLOSE_FLUSH_MS: u32 = 5_000;
/// During shutdown they get the rest of the drain time, and at least this.
pub const LAST_FRAMES_MS: u64 = 500;
/// Partitions that a shard's impairments name individually.
pub const NAMED_MAX: usize = 8;
/// A shard whose thread takes this much CPU time gets no further connection from others, and sheds a busy partition.
pub const SATURATED_PERCENT: u32 = 85;
/// The version of the forwarding protocol.
pub const FORWARD_VERSION: u32 = 1;
/// Clients choose subscription ids below this, and gateways from here on.
pub const FIRST_FORWARDED_SUBSCRIPTION: u64 = 1 << 48;
/// Bytes of requests that one upstream session may have in flight. One request may exceed it.
pub const FORWARD_SEND_WINDOW_BYTES: usize = 8 << 20;
/// Bytes that a gateway has not passed on to a client, above which the owner sends that client no further deliveries.
pub const FORWARD_RECEIVE_WINDOW_BYTES: usize = 4 << 20;
/// What an owner hands to a forward link's socket ahead of writing. A confirmation waits behind at most this.
pub const FORWARD_UNWRITTEN_BYTES: usize = 2 << 20;
/// A gateway returns byte credit in batches of this size, and the remainder every [`SWEEP_EVERY_MS`].
pub const FORWARD_CREDIT_BATCH_BYTES: usize = 32 << 10;
/// After a connect timeout, requests for that owner fail at once for this long.
pub const FORWARD_FAIL_FAST_MS: u64 = 1_000;
/// Forwarded sessions on one shard of an owner. One more is rejected with `overloaded`.
pub const TUNNELS_MAX: usize = 1 << 20;
/// How long no public broker may be reachable before that is reported.
pub const NO_GATEWAY_WARNING_AFTER_MS: u64 = 3_000;
