//! What a shard knows about its node, its cluster and the time. Only the shard changes it, between calls to components.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::defaults::FOLLOWER_READ_DEFAULTS;
use lockgate_catalog::features::{FOLLOWER_READS, LASTING_FAULTS, MEMBERSHIP};
use lockgate_catalog::view::{Assignment, ClusterView};
use lockgate_wire::WallMs;
use lockgate_wire::proto::AmqpConnection;
use lockgate_wire::{Error, MonoTime, NodeId, Now, ShardId, TopicId};

use super::disks::Disks;
use super::executor::Executor;
use super::handicaps::Handicaps;
use super::objects::Uploads;
use super::shares::Shares;
use crate::api::SessionRef;
use crate::config::NodeConfig;
use crate::config::limits::{CATCH_UP_BYTES_MAX, CATCH_UP_BYTES_MIN, CATCH_UP_READS, FLUSH_BYTES, VIEW_LEASE_MS};
use crate::memory::NodeMemory;
use crate::memory::connections::MemoryCharge;
use crate::memory::pools::{Pool, Registry, Resource};

const SATURATED_SLOWDOWN: u64 = 4;

/// See the module.
pub(crate) struct Env {
    /// The effective configuration: the node's own, overridden by the catalog's runtime settings.
    pub(crate) node: Arc<NodeConfig>,
    /// The node's own configuration.
    pub(crate) own: Arc<NodeConfig>,
    pub(crate) memory: NodeMemory,
    /// Whether this node's view of topic settings may be stale: it may have used a newer view before it restarted, or
    /// it cannot decode later catalog entries.
    pub(crate) is_behind: bool,
    /// Until then, the controller confirms no change that the view lacks and that may protect data.
    pub(crate) view_lease_end: MonoTime,
    /// Every broker honors AMQP's definitions up to this catalog version.
    pub(crate) routed_version: u64,
    /// The finalized cluster features.
    pub(crate) features: u64,
    /// The shard's current view.
    pub(crate) view: Arc<ClusterView>,
    pub(crate) shard: ShardId,
    /// Read before the input that is being handled.
    pub(crate) now: Now,
    /// When the shard started.
    started: Now,
    /// The operator has drained this node, or is removing it.
    pub(crate) is_drained: bool,
    /// A graceful shutdown has begun.
    pub(crate) is_stopping: bool,
    pub(crate) handicaps: Handicaps,
    pub(crate) disks: Disks,
    pub(crate) shares: Shares,
    /// Until then, clients' writes take all of the volume's bandwidth.
    pub(crate) saturated_until: MonoTime,
    /// The tenants that have reached their quota of stored bytes, each with the error for its publishes.
    pub(crate) full_tenants: BTreeMap<Arc<str>, Error>,
    /// Those, and the tenants that are close to that quota.
    pub(crate) nearly_full_tenants: BTreeSet<Arc<str>>,
    /// Counts the subscriptions that read from segments; each holds a clone.
    pub(crate) catching_up: Arc<()>,
    /// Likewise counts the partitions that cache records for work groups.
    pub(crate) caching: Arc<()>,
    /// Cloned by the one partition that is being compacted.
    pub(crate) compacting: Arc<()>,
    pub(crate) uploads: Uploads,
    /// This process has started from the catalog of a clone's source.
    pub(crate) is_new_clone: bool,
    /// Borrowed by the one partition that is running transactions.
    pub(crate) executor: RefCell<Executor>,
}

impl Env {
    pub(crate) fn new(node: Arc<NodeConfig>, memory: NodeMemory, shard: ShardId, now: Now) -> Self {
        memory.pools.divide(node.limits.cache_memory.process_bytes(), node.limits.cache_memory.bytes(), node.shards);
        Self {
            shares: Shares::new(&memory.pools, node.shards),
            memory,
            own: node.clone(),
            node,
            is_behind: false,
            view_lease_end: MonoTime(0),
            routed_version: 0,
            features: 0,
            view: Arc::default(),
            shard,
            now,
            started: now,
            is_drained: false,
            is_stopping: false,
            disks: Disks::default(),
            handicaps: Handicaps::default(),
            full_tenants: BTreeMap::new(),
            nearly_full_tenants: BTreeSet::new(),
            catching_up: Arc::default(),
            caching: Arc::default(),
            compacting: Arc::default(),
            uploads: Uploads::default(),
            saturated_until: MonoTime::default(),
            is_new_clone: false,
            executor: RefCell::default(),
        }
    }

    /// The wall clock, unless it was set back since the shard started. A correction takes effect at a tenth of the time
    /// that has passed, as in a queue.
    pub(crate) fn steady_wall(&self) -> WallMs {
        let elapsed_ms = self.uptime_ms();
        self.now.wall.max(WallMs(self.started.wall.0.saturating_add_unsigned(elapsed_ms - elapsed_ms / 10)))
    }

    /// Whether the view is current enough to delete data by its rules.
    pub(crate) fn may_delete(&self) -> bool {
        !self.is_behind && (self.now.mono < self.view_lease_end || !self.needs_view_lease())
    }

    /// Whether a heartbeat that was sent at this time or later found no newer catalog than the view.
    pub(crate) fn has_view_of(&self, time: MonoTime) -> bool {
        time.plus_ms(VIEW_LEASE_MS) <= self.view_lease_end || !self.needs_view_lease()
    }

    /// Until then, the view has every confirmed change of AMQP's definitions. The controller does not wait for a node
    /// that it has given up, so that one must register again first.
    pub(crate) fn routing_lease_end(&self) -> MonoTime {
        if self.view.backups.is_defining() {
            return MonoTime(0);
        }
        if self.node.peers.is_none() {
            return MonoTime(u64::MAX);
        }
        match self.view.nodes.get(&self.node.node).filter(|own| own.is_running() && !self.is_behind) {
            None => MonoTime(0),
            Some(own) if self.needs_view_lease() || own.profile.lacks_broker_role => self.view_lease_end,
            Some(_) => MonoTime(u64::MAX),
        }
    }

    pub(crate) fn connection_address(&self, session: SessionRef) -> AmqpConnection {
        let (node_id, incarnation) = (self.node.node.0, self.node.incarnation);
        AmqpConnection {
            node_id,
            incarnation,
            shard: session.shard.0.into(),
            connection_id: session.key.connection().0,
        }
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.now.mono.ms_since(self.started.mono)
    }

    /// Whether this topic was restored or cloned, and keeps its records at any age until the operator releases it.
    pub(crate) fn holds_retention(&self, topic: TopicId) -> bool {
        self.view.backups.holds.contains_key(&topic.0) || self.is_unheld_clone()
    }

    /// Whether the catalog has yet to record a clone's hold, which needs a feature that the source may have lacked.
    pub(crate) fn is_unheld_clone(&self) -> bool {
        self.is_new_clone && self.view.backups.held_clone != self.node.cluster.0
    }

    /// The factor by which background work stretches its pauses. It never stops, since it frees space.
    pub(crate) fn background_slowdown(&self) -> u64 {
        let needs_space = || self.disks.is_short(self) || !self.nearly_full_tenants.is_empty();
        if self.now.mono < self.saturated_until && !needs_space() { SATURATED_SLOWDOWN } else { 1 }
    }

    /// The archive that this shard may upload to.
    pub(crate) fn archive(&self) -> Option<u64> {
        self.uploads.verified.filter(|id| self.view.archive().is_some_and(|archive| archive.id == *id))
    }

    /// A sole broker is a majority by itself.
    pub(crate) fn needs_view_lease(&self) -> bool {
        self.node.peers.is_some()
            && self.view.has_features(MEMBERSHIP | LASTING_FAULTS)
            && brokers(&self.view).nth(1).is_some()
    }

    /// For how long the view lease has been expired, if this process has had one and needs one.
    pub(crate) fn stale_view_ms(&self) -> Option<u64> {
        let has_expired = self.view_lease_end > MonoTime(0) && self.view_lease_end <= self.now.mono;
        (has_expired && self.needs_view_lease()).then(|| self.now.mono.ms_since(self.view_lease_end))
    }

    /// A limit of the tenant that owns this topic.
    pub(crate) fn quota(&self, topic: &str, quota: Quota) -> Option<u64> {
        self.view.access.tenants.get(tenant_of(topic)?)?.quotas.get(quota.name()).copied()
    }

    /// Whether these features may be used.
    pub(crate) fn has_features(&self, features: u64) -> bool {
        self.node.uses_all_features() || lockgate_catalog::features::missing(features, self.features) == 0
    }

    /// Whether followers serve the readers of streams.
    pub(crate) fn has_follower_reads(&self) -> bool {
        self.view.has_features(FOLLOWER_READS)
            && self.node.limits.routing.follower_reads.unwrap_or(self.view.defaults_version >= FOLLOWER_READ_DEFAULTS)
    }

    /// Whether another node has this one's region and zone.
    pub(crate) fn shares_zone(&self, node: NodeId) -> bool {
        let own = self.node.peers.as_ref().map(|peers| (&peers.member.profile.region, &peers.zone));
        self.view.nodes.get(&node).is_none_or(|other| own == Some((&other.profile.region, &other.zone)))
    }

    /// This node's zone; empty if it has none.
    pub(crate) fn zone(&self) -> &str {
        self.node.peers.as_ref().map_or("", |peers| &peers.zone)
    }

    /// Whether every node stores entries of any size.
    pub(crate) fn has_large_values(&self) -> bool {
        self.has_features(lockgate_catalog::features::LARGE_VALUES)
    }

    pub(crate) fn memory(&self) -> &Arc<Registry> {
        &self.memory.pools
    }

    /// An empty charge against the memory of this node's own connections.
    pub(crate) fn connection_charge(&self) -> MemoryCharge {
        MemoryCharge::direct(&self.own.limits, &self.memory)
    }

    /// This shard's part of a pool's current limit.
    pub(crate) fn memory_share(&self, pool: Pool) -> u64 {
        let limit = self.memory().limit(pool);
        match pool {
            Pool::Publishes => self.shares.of(Resource::Publishes, limit),
            Pool::Logs => self.shares.of(Resource::Logs, limit),
            Pool::Reads | Pool::Objects => self.shares.of(Resource::Reads, limit),
            _ => limit / u64::from(self.node.shards),
        }
    }

    /// `limits.publish_bytes`.
    pub(crate) fn publish_limit(&self) -> u64 {
        self.node.limits.publish_bytes_per_shard.saturating_mul(self.node.shards.into())
    }

    /// This shard's part of that.
    pub(crate) fn publish_share(&self) -> u64 {
        self.shares.of(Resource::Publishes, self.publish_limit())
    }

    /// The unflushed bytes of a partition at which its publishes wait.
    pub(crate) fn unflushed_limit(&self) -> u64 {
        let max = self.node.limits.unflushed_bytes_per_partition;
        if self.memory().is_exhausted(Pool::Logs) { max.min(FLUSH_BYTES) } else { max }
    }

    /// The read size for each subscription that reads from segments.
    pub(crate) fn catch_up_share(&self) -> usize {
        let readers = Arc::strong_count(&self.catching_up);
        let all = u64::from(self.node.limits.catch_up_bytes_per_shard).min(self.memory_share(Pool::Reads) / 2);
        let share = all as usize / (CATCH_UP_READS * readers);
        share.clamp(CATCH_UP_BYTES_MIN, CATCH_UP_BYTES_MAX)
    }
}

/// The nodes that may hold replicas of partitions.
pub(crate) fn brokers(view: &ClusterView) -> impl Iterator<Item = NodeId> {
    view.nodes.iter().filter(|(_, known)| !known.profile.lacks_broker_role).map(|(node, _)| *node)
}

/// A partition's replicas on running nodes, without those that are still being copied.
pub(crate) fn complete_replicas(assignment: &Assignment, is_running: impl Fn(NodeId) -> bool) -> usize {
    let is_copying = |replica| [assignment.adding(), assignment.joining].contains(&Some(replica));
    assignment.wanted().filter(|placed| !is_copying(placed.replica) && is_running(placed.node)).count()
}
