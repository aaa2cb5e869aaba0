//! A shard's counters and gauges: plain numbers, copied out whole. The server gives them names and merges shards.
//!
//! Each component has its own type, in its own file.

mod backup;
mod cache;
mod cluster;
mod connections;
mod disk;
mod drops;
mod forward;
mod groups;
mod journals;
mod latencies;
mod limits;
mod logs;
mod mesh;
mod partitions;
mod publishes;
mod quotas;
mod reads;
mod replication;
mod requests;
mod sample;
mod sessions;
mod shard_moves;
mod transactions;
mod work;
mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::ErrorKind;

pub use self::backup::BackupMetrics;
pub use self::cache::CacheMetrics;
pub use self::cluster::{ClusterMetrics, DatabaseMetrics};
pub use self::connections::ConnectionMetrics;
pub use self::disk::DiskMetrics;
pub use self::drops::DropReason;
pub use self::forward::{ForwardLimit, ForwardMetrics, ForwardOp, ForwardOutcome};
pub use self::groups::GroupMetrics;
pub use self::journals::JournalMetrics;
pub use self::latencies::{LATENCY_BOUNDS_US, Latencies, latency_bucket};
pub use self::limits::{Fullness, Limit, LimitUse};
pub use self::logs::LogMetrics;
pub use self::mesh::MeshMetrics;
pub use self::partitions::PartitionMetrics;
pub use self::publishes::PublishMetrics;
pub use self::quotas::QuotaMetrics;
pub use self::reads::ReadMetrics;
pub use self::replication::ReplicationMetrics;
pub use self::requests::RequestMetrics;
pub use self::sample::{GroupTopic, Lag, OwnerMetrics, QueueDepth, Resources, Sample, Traffic};
pub use self::sessions::SessionMetrics;
pub use self::shard_moves::ShardMoveMetrics;
pub use self::transactions::{OpenTransactions, TransactionMetrics, UnfinishedTransactions};
pub use self::work::{WorkGauges, WorkMetrics};
pub use self::zones::{ZoneMetrics, ZonePurpose};

/// A snapshot of a shard's metrics. Its components' fields are counters since startup unless marked otherwise.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ShardMetrics {
    /// The last sample.
    pub sample: Arc<Sample>,
    /// Gauge: the version of the view.
    pub view_version: u64,
    /// Gauges by full topic name; empty unless `metrics.per_topic` is on.
    pub topics: BTreeMap<String, TopicMetrics>,
    /// Publishes to the partitions of this shard, and from its sessions.
    pub publish: PublishMetrics,
    /// Requests of all kinds that failed.
    pub requests: RequestMetrics,
    /// Deliveries, fetches and searches.
    pub reads: ReadMetrics,
    /// Clients' connections.
    pub connection: ConnectionMetrics,
    /// Sessions, and what they hold.
    pub session: SessionMetrics,
    /// Messages between shards.
    pub mesh: MeshMetrics,
    /// The partitions that have a replica here.
    pub partition: PartitionMetrics,
    /// Followers, elections and the links to other nodes.
    pub replication: ReplicationMetrics,
    /// The partitions' records, in memory and in segments.
    pub logs: LogMetrics,
    /// The two journals, and their recovery.
    pub journals: JournalMetrics,
    /// The node's volume.
    pub disk: DiskMetrics,
    /// Moves between shards.
    pub shard_moves: ShardMoveMetrics,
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

impl ShardMetrics {
    pub fn refused(&mut self, kind: ErrorKind, publish: bool) {
        self.requests.refused += 1;
        self.publish.refused += u64::from(publish);
        self.requests.internal_errors += u64::from(kind == ErrorKind::Internal);
        self.requests.access_forbidden += u64::from(kind == ErrorKind::Forbidden);
    }

    /// Clears the gauges that the partitions' services add to.
    pub fn reset_service_gauges(&mut self) {
        self.work.gauges = WorkGauges::default();
        (self.cache.keys, self.cache.bytes, self.transactions.ids) = (0, 0, 0);
        (self.groups.active, self.groups.members, self.groups.unowned_partitions) = (0, 0, 0);
    }
}
