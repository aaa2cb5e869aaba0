//! Every bound of a shard, by name, with what happens at it.

mod cluster;

use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_wire::frame;

pub use self::cluster::*;

/// The bounds of one node. The server fills them from its settings; the defaults are those of the documentation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Connections of a shard. One more is answered `limit_reached` and closed.
    pub connections_per_shard: u32,
    /// Subscriptions of a session. One more is answered `limit_reached`.
    pub subscriptions_per_session: u32,
    /// Requests of a connection that wait for their answer. At the bound the connection is not read.
    pub unanswered_requests: u32,
    /// Bytes of a connection in requests that wait, in room reserved for their answers, and in frames not yet handed to
    /// the kernel. At the bound the connection is not read.
    pub unanswered_bytes: u64,
    /// Bytes of publishes of a shard's connections that wait for their answer. At the bound connections that have
    /// published are not read.
    pub publish_bytes_per_shard: u64,
    /// Largest frame once it is known who speaks. A larger one closes the connection with `frame_too_large`.
    pub max_frame_bytes: u32,
    /// Largest frame before that.
    pub max_frame_bytes_before_hello: u32,
    /// Topics that one request may name. More are refused with `invalid_request`.
    pub topics_per_request: u32,
    /// Requests in the mesh from one shard to another, but those that wait for data or their turn to look into records. At the bound a
    /// connection's next one waits and it is not read.
    pub mesh_requests: u32,
    /// How long a connection may take to say Hello, and who speaks where that is asked. Then it is closed.
    pub hello_timeout_ms: u64,
    /// Heartbeat interval unless the client proposes another.
    pub heartbeat_ms: u32,
    /// How long a session waits for its client after its connection broke; 0: it ends with the connection.
    pub reconnect_grace_ms: u64,
    /// What the dormant sessions of a shard may hold. At the bound those end first whose grace is over first.
    pub dormant_bytes_per_shard: u64,
    /// A connection that takes none of the bytes sent to it for this long is closed.
    pub send_stall_ms: u64,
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
    /// Batches a partition's log has applied and not yet written to segments. At the bound publishes wait.
    pub unflushed_bytes_per_partition: u64,
    /// Memory that a shard's partitions keep for readers at the end of the log, shared evenly among them.
    pub tail_bytes_per_shard: u64,
    /// What a shard's subscriptions that read from segments may hold, shared evenly among them: the more there are, the less each reads at
    /// once, down to [`CATCH_UP_BYTES_MIN`]. One batch is always read whole.
    pub catch_up_bytes_per_shard: u32,
    /// A rolled segment is synced and sealed after this long, when the kernel has written most of it back by itself.
    pub seal_after_ms: u64,
    /// Payload of one delivery; one batch is always delivered whole.
    pub delivery_bytes: u32,
    /// Longest wait of a fetch.
    pub fetch_wait_ms: u32,
    /// How long a stop waits for what was taken.
    pub drain_ms: u64,
    /// How requests are forwarded.
    pub routing: RoutingLimits,
    /// Membership and placement.
    pub cluster: ClusterLimits,
    /// Features are not finalized, so that an upgrade can still be rolled back.
    pub hold_features: bool,
    /// Whether metrics have series per topic.
    pub per_topic_metrics: bool,
}

/// The `routing.*` settings of a broker. Each shard enforces an equal share of the counts and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutingLimits {
    /// Topologies name a gateway for every partition, and public brokers never redirect.
    pub force_gateway: bool,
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
            max_upstream_sessions: 16_384,
            max_upstream_sessions_per_owner: 8_192,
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
            max_frame_bytes: frame::DEFAULT_MAX_FRAME_BYTES,
            max_frame_bytes_before_hello: frame::MAX_FRAME_BYTES_BEFORE_HELLO,
            topics_per_request: 1_000,
            mesh_requests: 1_024,
            hello_timeout_ms: 10_000,
            heartbeat_ms: 5_000,
            reconnect_grace_ms: 5_000,
            dormant_bytes_per_shard: 16 << 20,
            send_stall_ms: 30_000,
            cursors_per_partition: 10_000,
            producers_per_partition: 10_000,
            producers_headroom_part: 10,
            evict_producers_after_ms: 5_000,
            producer_expiry_ms: 24 * 3_600_000,
            unflushed_bytes_per_partition: 64 << 20,
            tail_bytes_per_shard: 64 << 20,
            catch_up_bytes_per_shard: 64 << 20,
            seal_after_ms: 30_000,
            delivery_bytes: 1 << 20,
            fetch_wait_ms: 30_000,
            drain_ms: 10_000,
            routing: RoutingLimits::default(),
            cluster: ClusterLimits::default(),
            hold_features: false,
            per_topic_metrics: false,
        }
    }
}

impl Limits {
    /// What a listing or a topology may take of its answer: well within a frame and its body, whatever is named in it.
    pub(crate) fn listing_bytes(&self) -> usize {
        (self.max_frame_bytes as usize).min(frame::MAX_BODY_BYTES) / 2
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
/// New producers of a partition that it knows by their refused batches alone. What one more sends behind its refused ones is
/// answered `producer_unknown`.
pub const REFUSED_PRODUCERS: usize = 1_000;
/// A new leader forgets no idle producer for so long, or for the time after which one counts as idle if that is shorter. At a start the
/// clock may be ahead by days, and who waits for an answer has to find what it sent. That is over long before: clients try for half a
/// minute unless told otherwise. So who was silent for so long may also make room for others.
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
/// Bytes of small batches that share an entry. With what goes with it that fits the journals of all nodes, whatever the leader's takes: where
/// two of three cannot take an entry, nothing behind it is committed either.
pub const SHARED_ENTRY_BYTES: usize = JOURNAL_WRITE_BYTES_MIN as usize - 1024;
/// Publishes that wait for the journal in flight are proposed early once they are this many bytes, so that their
/// checksums are computed while the disk works.
pub const PROPOSE_EARLY_BYTES: usize = 256 * 1024;
/// A partition's applied batches are written to its segment at this size…
pub const FLUSH_BYTES: u64 = 1 << 20;
/// …or this long after the first of them.
pub const FLUSH_AFTER_MS: u64 = 1_000;
/// Partitions of a topic that get their first batches together are written so long after each other, round and round within that
/// time. A prime, so that each of a thousand has a moment of its own.
pub const FLUSH_APART_MS: u64 = 619;
/// Different failures of reads that a partition leaves lines about; further ones are answered only.
pub const TOLD_READ_FAILURES: usize = 64;
/// Bytes of batches that are looked into at once for a subscription with a filter; one batch always is.
pub const FILTER_AT_ONCE_BYTES: usize = 256 << 10;
/// Bytes read at once from a segment for a reader. The next are read while these are delivered.
pub const READ_AHEAD_BYTES: usize = 1 << 20;
/// What each of very many subscriptions reads at once all the same.
pub const CATCH_UP_BYTES_MIN: usize = 32 << 10;
/// Reads that a subscription holds at most: two that are on their way to its client, and two behind them.
pub const CATCH_UP_READS: usize = 4;
/// Bytes that a scrub reads at once, unless a frame is larger.
pub const SCRUB_READ_BYTES: usize = 256 << 10;
/// A read of a scrub counts as so many bytes at least: devices do not do any number of small ones.
pub const SCRUB_READ_COUNTS_BYTES: u64 = 16 << 10;
/// How soon a scrub that gives way to the journals' or the disk's want of room looks again.
pub const SCRUB_GIVES_WAY_MS: u64 = 250;
/// Damaged places that a scrub remembers of a partition; it says nothing of further ones while these are there.
pub const DAMAGED_PLACES: usize = 64;
/// How often retention is applied.
pub const RETENTION_EVERY_MS: u64 = 1_000;
/// Where nothing happens it is late by one part in so many of the topic's `retention_ms` at most, or of the time after which idle producers
/// are forgotten…
pub const QUIET_LATE_PART: u64 = 5_000;
/// …and never by more than this.
pub const QUIET_LOOK_MS_MAX: u64 = 10_000;
/// A record goes at most one part in so many of its topic's `retention_ms` late. Retention removes whole segments, so none takes batches
/// for longer…
pub const RETENTION_LATE_PART: u64 = 8;
/// …than that, or than this where it is more: each segment has files and syncs of its own, however little is in it.
pub const RETENTION_LATE_MS: u64 = 60_000;
/// Segments of different partitions that begin together end so long after each other, round and round within half of their time:
/// thousands are not to be sealed at once. A prime, so that each of ten thousand has a moment of its own.
pub const SEGMENTS_APART_MS: u64 = 6_007;
/// Partitions that a round looks after because time has passed. The others have their turn in the next rounds: what clients and replicas
/// wait for comes in between.
pub const LOOKED_AFTER_AT_ONCE: usize = 1_024;
/// A start whose wall clock is further ahead of the newest append time leaves a line about it.
pub const CLOCK_AHEAD_MS: i64 = 24 * 3_600 * 1_000;
/// Nodes whose wall clocks are further apart leave a line about it when they connect.
pub const CLOCKS_APART_MS: u64 = 60_000;
/// A partition's state is checkpointed after this many applied entries.
pub const CHECKPOINT_ENTRIES: u64 = 50_000;
/// …or this many bytes, so that a start never has to hold more of a log than this and an unsealed segment.
pub const CHECKPOINT_BYTES: u64 = 64 << 20;
/// How often it is looked whether the journals can let go of files, while one has to.
pub const ROOM_EVERY_MS: u64 = 20;
/// How often the log says that publishes are refused at a journal's bound, that publishers wait at one of theirs, that a leader's
/// entries do not fit this node's journal, that partitions are or cannot be copied, that the disk takes no files, or that a connection
/// to another node breaks, while that lasts.
pub(crate) const BOUND_TOLD_EVERY_MS: u64 = 60_000;
/// A write of a journal that takes this long is told of, and others lead meanwhile what is led here: the disk may not answer any more, and
/// fail nothing either. One that is merely slow writes something in this time.
pub const JOURNAL_STALL_MS: u64 = 5_000;
/// A node whose journal takes this long for a write leads only what nobody else takes, and says so. Whose write takes even longer asks none of
/// those to lead: where a disk that all share stands still, leads stay where they are.
pub const JOURNAL_SLOW_MS: u64 = JOURNAL_STALL_MS / 2;
const _: () = assert!(REPLACE_EVERY_MS < JOURNAL_SLOW_MS, "a node that runs has rounds more often");
/// A publisher that is not read for this long is told of: shorter waits are how a publisher is slowed down.
pub const WAIT_TOLD_AFTER_MS: u64 = 1_000;
/// Partitions that are written down at a time so that the journals can let go of files…
pub const WRITTEN_DOWN_AT_ONCE: usize = 4;
/// …or one in so many of those that have to be, if that is more: else the journals would be full before thousands are written down.
pub const WRITTEN_DOWN_PART: usize = 256;
/// Groups whose living records are carried forward at a time.
pub const CARRIED_AT_ONCE: usize = 64;
/// What no majority has confirmed is carried forward while all of it is at most one part in so many of the journal's bound:
/// more would fill what it makes room in, and go round in circles.
pub const LONG_ENDS_PART: u64 = 4;
/// Topics that a shard describes at a time. One more is refused with `overloaded`.
pub const GATHERS: usize = 64;
/// A connection whose frame has begun and gets no further byte for this long, while it is read, is closed with
/// `connection_lost`.
pub const FRAME_STALL_MS: u64 = 30_000;
/// How long a connection to another node may take to be opened, and to be greeted after that.
pub const DIAL_MS: u64 = 2_000;
/// The pause before a node is dialled again; it doubles…
pub const PEER_PAUSE_MS: u64 = 50;
/// …up to this.
pub const PEER_PAUSE_MS_MAX: u64 = 1_000;
/// How often another node is asked whether it is there.
pub const PEER_PING_MS: u64 = 500;
/// A node from which bytes come and no such question is told after this long that somebody is there.
pub const PEER_UNASKED_MS: u64 = 2 * PEER_PING_MS;
/// A node from which no byte comes for this long is taken for unreachable, and dialled anew.
pub const PEER_SILENCE_MS: u64 = 2_000;
const _: () = assert!(PEER_UNASKED_MS + PEER_PING_MS < PEER_SILENCE_MS, "whoever is heard learns of it in time");
/// Bytes on their way to a node. What is said beyond that is lost, and replicas are told so.
pub const PEER_UNWRITTEN_BYTES: usize = 64 << 20;
/// Connections of other nodes that have not proven who they are. One more takes the place of the oldest.
pub const PEER_CALLERS_UNPROVEN: usize = 64;
/// Bytes of a log that are copied to another node at a time; one batch always is.
pub const COPY_BYTES: usize = 4 << 20;
/// The most bytes of batches and of their partition's state that go to another node at once: one frame has all of it, with what is
/// said of each batch. A partition whose cursors and producers take more cannot be copied; the settings allow no more.
pub const PIECE_BYTES_MAX: usize = frame::HARD_MAX_FRAME_BYTES as usize - COPY_BYTES;
/// The state that is encoded at once: for one piece of a snapshot transfer, or in one round of a checkpoint.
pub const STATE_PIECE_BYTES: usize = 256 << 10;
/// Partitions of a shard that get a piece of their log from one node at a time. The others that lag wait for their turn.
pub const COPIES_AT_ONCE: usize = 4;
/// Copied bytes of a partition that may be missing in its segments when its turn ends. More are written at once.
pub const COPY_UNFLUSHED_BYTES: u64 = FLUSH_BYTES;
/// Bytes of answers on their way to a shard of another node, above which it gets no pieces of logs: what it may ask for at a time.
/// It is refused with `overloaded`, and asks again.
pub const COPIES_UNWRITTEN_BYTES: usize = COPIES_AT_ONCE * COPY_BYTES;
/// A copy of which nothing is heard for this long is given up, and begun again if it is still needed.
pub const COPY_STALL_MS: u64 = 10_000;
/// The same while a piece is on its way. It comes if the connection lasts, behind all others that may be on their way.
pub const COPY_PIECE_MS: u64 = 30_000;
const _: () = assert!(COPIES_UNWRITTEN_BYTES as u64 / 1_000 < COPY_PIECE_MS, "1 MB/s bring all pieces in time");
/// How often a leader says that a replica lags.
pub const LAGGING_TOLD_EVERY_MS: u64 = 500;
/// Messages of replicas that go in one frame, unless one is larger.
pub const REPLICATE_BYTES: usize = 4 << 20;
/// Questions to the controller on another node that wait for their answer. One more is refused with `overloaded`.
pub const CONTROLLER_ASKS: usize = 10_000;
/// How long such a question waits.
pub const CONTROLLER_ASK_MS: u64 = 10_000;
/// How long a client waits, before it is told that something does not exist, until this node has the newest of the catalog.
pub const LOOK_MS: u64 = 500;
/// How long nobody is asked for it again when nobody could say.
pub const LOOK_AGAIN_MS: u64 = 1_000;
/// How often a shard asks for it at most for those who fail to sign in. One question is for all who did since the last.
pub const LOOK_FOR_SIGN_INS_EVERY_MS: u64 = 50;
/// The largest catalog that a leader can give to a replica that lags: it goes in one frame.
pub const CATALOG_BYTES_MAX: usize = lockgate_wire::frame::HARD_MAX_FRAME_BYTES as usize - (1 << 20);
/// How often it is looked whether replicas of this node have to be replaced, and whether somebody leads them.
pub const REPLACE_EVERY_MS: u64 = 2_000;
/// A replica that is to take the place of one that is still needed lets others have their turn after this long.
pub const HELD_UP_MS: u64 = 5_000;
/// A replica that began to take in a log, and could not sync that, begins once more after this long at the earliest: to a disk that syncs
/// nothing all of it would be copied again and again.
pub const COPY_ANEW_MS: u64 = 60_000;
/// A leader that has no room for publishes for this long has another replica take over, if one would take them.
pub const LEAD_WITHOUT_ROOM_MS: u64 = 1_000;
/// So does one whose publishes wait for segments all this time: the disk may not answer any more. At 1 MB/s all that they wait for is written.
pub const LEAD_UNFLUSHED_MS: u64 = 70_000;
/// A leader that cannot be read from tries this often to have another replica take over.
pub const LEAVE_AGAIN_MS: u64 = 1_000;
/// A leader of the catalog that cannot read a command of it has another one lead; where nobody can, it tries this often.
pub const PASS_ON_AGAIN_MS: u64 = 10_000;
/// A partition's lead returns to the replica that is meant to have it when that could have taken over all the time for this long, up to twice
/// as long: not to a node that comes and goes, and not all at once.
pub const RETURN_LEAD_MS: u64 = 60_000;
/// A node that has started is not called ready for so long at most while its replicas lack something. After that leads return to it, and
/// clients have to come.
pub const CATCH_UP_MS: u64 = RETURN_LEAD_MS;
/// Leads of partitions that were made one after the other return so long after each other, round and round within that time. A prime, so
/// that each has a moment of its own: clients are told of each new leader.
pub(crate) const RETURN_APART_MS: u64 = 7_919;
/// A node that does not hear the catalog's leader for this long, but somebody who reaches all nodes, has that one lead.
pub const UNHEARD_MS: u64 = 5_000;
const _: () = assert!(PEER_PAUSE_MS_MAX + 2 * DIAL_MS <= UNHEARD_MS, "a node that has just begun is dialled first");
/// What has had no leader for this long is told of: ordinary elections are over. So is that it has one again, once nothing was without one
/// for as long.
pub const LEADERLESS_TOLD_AFTER_MS: u64 = 10_000;
const _: () =
    assert!(PEER_SILENCE_MS + UNHEARD_MS < LEADERLESS_TOLD_AFTER_MS, "what nodes mend by themselves is no news");
/// Where a reader meets damage in one of two replicas, readers are told to try again for so long, as the other one is to lead…
pub const RELIEF_MS: u64 = 5_000;
/// …and no more before this is over: if they still come here, the other one is damaged too.
pub const RELIEF_EVERY_MS: u64 = 60_000;
/// How often a node says again how it is reached, until the catalog has it.
pub const REGISTER_EVERY_MS: u64 = 500;
/// How often an old partition of a topic that grows says again that its fence is up, until the catalog has all of them.
pub const FENCE_TOLD_EVERY_MS: u64 = 500;
/// Topics of which a connection is told when their leaders change: the first so many that it asked for and that are still there.
pub const TOPICS_FOLLOWED: usize = 1_000;
/// Bytes of such topics that clients are told of in a round. Whoever comes later has a turn in the next one.
pub const LEADERS_TOLD_BYTES: usize = 4 << 20;
/// How long health reports show a rejected connection. The server reports rejections at shorter intervals.
pub const REJECTION_REPORTED_MS: u64 = 15_000;
/// Health reports show a follower that has been out of sync for this long.
pub const LAG_REPORTED_AFTER_MS: u64 = 4_000;
/// How often connections are looked over for heartbeats and stalls.
pub const SWEEP_EVERY_MS: u64 = 100;
/// A shard that comes this late to it was away itself, asleep with its machine or stopped, and clients on the same machine with it: that
/// nothing came meanwhile says nothing of them.
pub const AWAY_MS: u64 = 10_000;
/// Largest decompressed batch that is looked into to find a time.
pub const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
/// Bytes of records, uncompressed, that a shard looks into in a round, for filters and to find times. Readers beyond that
/// have their turn in the next one…
pub const INSPECTED_BYTES: usize = 16 << 20;
/// …which comes this soon.
pub const INSPECT_AGAIN_MS: u64 = 1;
/// A retried file operation waits this long.
pub const RETRY_FILE_MS: u64 = 500;
/// How long the answer to a topic change, or a refusal that tells of topics, waits for all shards to take the view behind it.
pub const VIEW_WAIT_MS: u64 = 5_000;
/// How long the answer to a topic that is given partitions waits for the old ones' fences.
pub const GROWTH_WAIT_MS: u64 = 20_000;
/// As many answers and refusals wait so at most; a refusal beyond is told to try again. Changes are bounded by the log.
pub const VIEW_WAITERS: usize = 64;
/// Jobs on secrets that a shard has under way. One more is refused with `overloaded`.
pub const SECRET_JOBS: usize = 64;
/// How long the refusal of a wrong credential waits, while the connection is not read: guessing shall take time.
pub const WRONG_CREDENTIAL_MS: u64 = 1_000;
/// Lengths of a password.
pub const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;
/// Topics of which a connection remembers what may be done with them.
pub const TOPIC_RIGHTS_KEPT: usize = 1_024;
/// Bytes not yet handed to the kernel, above which a connection gets no further deliveries.
pub const DELIVER_BELOW_BYTES: usize = 1 << 20;
/// How long the last frames of a connection may take to be sent before it is closed, unless the node stops.
pub const CLOSE_FLUSH_MS: u32 = 5_000;
/// At a stop they have what is left of the drain, and at least this.
pub const LAST_FRAMES_MS: u64 = 500;
/// Partitions that a shard's impairments name individually.
pub const NAMED_MAX: usize = 8;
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
