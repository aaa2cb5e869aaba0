//! The bounds and intervals of membership and placement.

/// The least copy rate, in bytes per second.
const MOVE_RATE_MIN: u64 = 64 << 10;

/// The `cluster.*` and `placement.*` settings. The catalog leader's values decide.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterLimits {
    /// The most voters of the catalog.
    pub controllers: u32,
    /// How long a replica in doubt blocks elections while a voter is absent.
    pub doubt_wait_ms: u64,
    /// A node without a heartbeat for this long is dead.
    pub node_timeout_ms: u64,
    /// Whether replicas and leaders are evened out.
    pub balances: bool,
    /// Moves in flight to or from one node.
    pub max_moves_per_node: u32,
    /// The copy rate of a node. Each shard has an equal share.
    pub move_bytes_per_second: u64,
    /// A temporary replacement for that rate; 0: none.
    pub move_throttle: u64,
    /// Whether moves are paused.
    pub moves_paused: bool,
    /// How long a node may be down before its replicas are rebuilt elsewhere.
    pub replace_after_ms: u64,
}

impl Default for ClusterLimits {
    fn default() -> Self {
        Self {
            controllers: 5,
            doubt_wait_ms: 60_000,
            node_timeout_ms: 3_000,
            balances: true,
            max_moves_per_node: 8,
            move_bytes_per_second: 64 << 20,
            move_throttle: 0,
            moves_paused: false,
            replace_after_ms: 600_000,
        }
    }
}

impl ClusterLimits {
    /// The copy rate that applies, in bytes per second.
    pub fn move_rate(&self) -> u64 {
        if self.move_throttle == 0 { self.move_bytes_per_second } else { self.move_throttle.max(MOVE_RATE_MIN) }
    }

    /// The interval between a node's heartbeats.
    pub fn heartbeat_ms(&self) -> u64 {
        (self.node_timeout_ms / 6).min(HEARTBEAT_MS_MAX)
    }

    /// How long the response to a heartbeat stays valid: at least two and a half intervals.
    pub fn heartbeat_response_ms(&self) -> u64 {
        self.node_timeout_ms / 6 * 5 / 2
    }
}

/// The longest interval between heartbeats. They also carry registrations and health, and `cluster.node_timeout` can
/// drop to one second at any time.
const HEARTBEAT_MS_MAX: u64 = 500;
/// How long the catalog leader holds a follower's poll when nothing changes.
pub const WATCH_MS: u64 = 2_000;
/// How long a follower waits for the response to a poll, which may be a large snapshot.
pub const WATCH_TIMEOUT_MS: u64 = 30_000;
/// The pause before a follower repeats a poll that failed.
pub const WATCH_RETRY_MS: u64 = 100;
/// Commands that a voter keeps for followers. One that is further behind gets a snapshot.
pub const FEED_COMMANDS: usize = 4_096;
/// Their bytes.
pub const FEED_BYTES: usize = 4 << 20;
/// Files of changes after which a follower stores a snapshot instead.
pub const FOLLOWER_CHANGE_FILES: usize = 256;
/// The shortest interval between two placement plans.
pub const PLAN_EVERY_MS: u64 = 250;
/// Each this many partitions add a millisecond to that interval, which bounds planning's share of shard 0.
pub const PLAN_PARTITIONS_PER_MS: u64 = 20;
/// How long a shard keeps dialling a node that is not in its view.
pub const GUEST_MS: u64 = 10_000;
/// A new catalog leader replaces no node for this long, or for `placement.replace_after` if that is shorter: after
/// an outage of the whole cluster, the nodes start at different times.
pub const REPLACE_GRACE_MS: u64 = 120_000;
/// How often a leader checks whether a move can take its next step.
pub const MOVE_STEP_MS: u64 = 100;
/// The delay before a failed transfer to a new preferred leader is retried. Each attempt briefly blocks publishes.
pub const RETRY_TRANSFER_MS: u64 = 5_000;
/// Leaderless replicas that one shard reports in a heartbeat.
pub const LEADERLESS_REPORTED: usize = 1_000;
/// Items in each list of a cluster description.
pub const DESCRIBED_ITEMS: usize = 1_000;
/// A node deletes data by the rules in its view for this long after it last found that view current.
pub const VIEW_LEASE_MS: u64 = 4_000;
/// After this long without a catalog leader, a broker issues producer ids itself.
pub const CONTROLLER_OVERDUE_MS: u64 = 2_000;
/// The controller gives out the ids of a block for this long. Brokers' own ids may have overtaken older ones.
pub const PRODUCER_ID_BLOCK_MS: u64 = 5_000;
/// A voter checkpoints the catalog this long after a change, so that it can restart with it while there is no quorum.
pub const CATALOG_CHECKPOINT_DELAY_MS: u64 = 1_000;
/// The shortest interval between two such checkpoints. Each partition adds a millisecond.
pub const CATALOG_CHECKPOINT_EVERY_MS: u64 = 10_000;
/// A partition whose running replicas have all campaigned for this long is stalled, even if they seem to be a majority.
pub const STALLED_AFTER_MS: u64 = 10_000;
/// How long the catalog must have been leaderless before it may be recovered.
pub const RECOVER_AFTER_MS: u64 = 3_000;
/// A recovery skips this many Raft terms, so that no fenced replica has a higher one.
pub const RECOVERY_TERMS: u64 = 1 << 16;
/// A recovery of the catalog skips this many log indexes, for the same reason.
pub const RECOVERY_INDEXES: u64 = 1 << 24;
/// How long a controller waits for the nodes' catalog positions before it takes over a database.
pub const SURVEY_MS: u64 = 2_000;
/// The time constant of a replica's average traffic.
pub const TRAFFIC_AVERAGE_MS: u64 = 5_000;
/// What a cache operation counts as traffic besides its request, for its response and its CPU time.
pub const CACHE_OPERATION_BYTES: usize = 128;
/// The most replicas whose usage a node reports. Smaller ones count as other files.
pub const USAGE_REPLICAS_MAX: usize = 20_000;
/// A node with at most this many reports them in every heartbeat. Above it, each adds a millisecond to the interval.
pub const USAGE_REPLICAS_ALWAYS: usize = 200;
/// The shortest interval at which the catalog leader merges those reports, and plans because of them.
pub const USAGE_MERGE_MS: u64 = 1_000;
/// Each this many partitions add a millisecond to that interval.
pub const USAGE_PARTITIONS_PER_MS: u64 = 4;
/// How long sizes must be uneven before replicas move.
pub const UNEVEN_SIZES_MS: u64 = 3_000;
/// How long traffic must be uneven before leaders move. A burst has left the average by then.
pub const UNEVEN_TRAFFIC_MS: u64 = 30_000;
/// Each round of balancing doubles those delays, up to this.
pub const UNEVEN_MS_MAX: u64 = 600_000;
/// After this long without balancing, they start over.
pub const UNEVEN_RESET_MS: u64 = 3_600_000;
/// The precision with which a pin expires. Each step causes a plan.
pub const PIN_STEP_MS: i64 = 600_000;
