//! What a shard knows about its node, its cluster and the time. Only the shard changes it, between calls to components.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::defaults::{
    FOLLOWER_READ_DEFAULTS, GROUP_EXPIRY_DEFAULTS, RECENT_RECORD_DEFAULTS, REPLICA_MEMORY_DEFAULTS,
};
use lockgate_catalog::features::{FOLLOWER_READS, LASTING_FAULTS, LEVEL_1, MEMBERSHIP};
use lockgate_catalog::view::{Assignment, ClusterView, NodeView};
use lockgate_wire::WallMs;
use lockgate_wire::proto::AmqpConnection;
use lockgate_wire::{Error, MonoTime, NodeId, Now, ShardId, TopicId};

use super::disks::Disks;
use super::penalties::Penalties;
use super::shares::Shares;
use crate::api::SessionRef;
use crate::config::NodeConfig;
use crate::config::limits::{
    CATCH_UP_BYTES_MAX, CATCH_UP_BYTES_MIN, CATCH_UP_READS, FLUSH_BYTES, TAIL_BYTES_DEFAULT, VIEW_LEASE_MS,
};
use crate::memory::NodeMemory;
use crate::memory::connections::MemoryCharge;
use crate::memory::pools::{Pool, Registry, Resource};

const SATURATED_SLOWDOWN: u64 = 4;

/// The read-only context of a call to a component: configuration, cluster view and current time.
pub struct Env {
    /// The effective configuration: the node's own, overridden by the catalog's runtime settings.
    pub node: Arc<NodeConfig>,
    /// The node's own configuration.
    pub own: Arc<NodeConfig>,
    pub memory: NodeMemory,
    /// Whether this node's view of topic settings may be stale: it may have used a newer view before it restarted, or
    /// it cannot decode later catalog entries.
    pub is_behind: bool,
    /// Until then, the controller confirms no change that the view lacks and that may protect data.
    pub view_lease_end: MonoTime,
    /// How far the wall clock was ahead of most peers' when that lease was renewed.
    pub clock_lead_ms: u64,
    /// Every broker honors AMQP's definitions up to this catalog version.
    pub routed_version: u64,
    /// The finalized cluster features.
    pub features: u64,
    /// The shard's current view.
    pub view: Arc<ClusterView>,
    pub shard: ShardId,
    /// Read before the input that is being handled.
    pub now: Now,
    /// When the shard started.
    started: Now,
    /// The operator has drained this node, or is removing it.
    pub is_drained: bool,
    /// A graceful shutdown has begun.
    pub is_stopping: bool,
    /// That shutdown has transferred the leaderships, and accepts no new work.
    pub is_draining: bool,
    pub penalties: Penalties,
    pub disks: Disks,
    pub shares: Shares,
    /// Until then, clients' writes take all of the volume's bandwidth.
    pub saturated_until: MonoTime,
    pub tenants: FullTenants,
    /// The archive whose marker this shard has found in its store.
    pub verified_archive: Option<u64>,
    /// This process has started from the catalog of a clone's source.
    pub is_new_clone: bool,
}

/// The tenants that are at their quota of stored bytes, or close to it.
#[derive(Default)]
pub struct FullTenants {
    /// Those that have reached it, each with the error for its publishes.
    pub full: BTreeMap<Arc<str>, Error>,
    /// Those, and the ones that are close.
    pub nearly_full: BTreeSet<Arc<str>>,
}

impl Env {
    /// When a task with this period is next due: at a multiple of it on the wall clock, at most 1.1 periods from now. An
    /// idle shard then wakes once for its own tasks and its peers' messages, instead of for each.
    pub fn next_period(&self, period_ms: u64) -> MonoTime {
        let early_ms = period_ms / 10;
        let elapsed_ms = self.now.wall.0.saturating_add_unsigned(early_ms).rem_euclid(period_ms.max(1).cast_signed());
        self.now.mono.plus_ms(early_ms + period_ms - elapsed_ms.cast_unsigned())
    }

    pub fn new(node: Arc<NodeConfig>, memory: NodeMemory, shard: ShardId, now: Now) -> Self {
        memory.pools.divide(node.limits.cache_memory.process_bytes(), node.limits.cache_memory.bytes(), node.shards);
        Self {
            shares: Shares::new(&memory.pools, node.shards),
            memory,
            own: node.clone(),
            node,
            is_behind: false,
            view_lease_end: MonoTime(0),
            clock_lead_ms: 0,
            routed_version: 0,
            features: 0,
            view: Arc::default(),
            shard,
            now,
            started: now,
            is_drained: false,
            is_stopping: false,
            is_draining: false,
            disks: Disks::default(),
            penalties: Penalties::default(),
            tenants: FullTenants::default(),
            verified_archive: None,
            saturated_until: MonoTime::default(),
            is_new_clone: false,
        }
    }

    /// The wall clock, unless it was set back since the shard started. A correction takes effect at a tenth of the time
    /// that has passed, as in a queue.
    pub fn steady_wall(&self) -> WallMs {
        let elapsed_ms = self.uptime_ms();
        self.now.wall.max(WallMs(self.started.wall.0.saturating_add_unsigned(elapsed_ms - elapsed_ms / 10)))
    }

    /// The latest time by which data may expire: the wall clock, unless most peers' clocks are far behind it.
    pub fn agreed_wall(&self) -> WallMs {
        WallMs(self.now.wall.0.saturating_sub_unsigned(self.clock_lead_ms))
    }

    /// Whether the view is current enough to delete data by its rules.
    pub fn may_delete(&self) -> bool {
        !self.is_behind && (self.now.mono < self.view_lease_end || !self.needs_view_lease())
    }

    /// Whether a heartbeat that was sent at this time or later found no newer catalog than the view.
    pub fn has_view_of(&self, time: MonoTime) -> bool {
        time.plus_ms(VIEW_LEASE_MS) <= self.view_lease_end || !self.needs_view_lease()
    }

    /// Until then, the view has every confirmed change of AMQP's definitions. The controller does not wait for a node
    /// that it has given up or that is shutting down, so that one must register again first.
    pub fn routing_lease_end(&self) -> MonoTime {
        if self.view.backups.is_defining() {
            return MonoTime(0);
        }
        if self.node.peers.is_none() {
            return MonoTime(u64::MAX);
        }
        match self.view.nodes.get(&self.node.node).filter(|own| may_route(&self.view, own) && !self.is_behind) {
            None => MonoTime(0),
            Some(own) if self.needs_view_lease() || own.profile.lacks_broker_role => self.view_lease_end,
            Some(_) => MonoTime(u64::MAX),
        }
    }

    pub fn connection_address(&self, session: SessionRef) -> AmqpConnection {
        let node_id = self.node.node.0;
        let incarnation = self.node.incarnation;
        AmqpConnection {
            node_id,
            incarnation,
            shard: session.shard.0.into(),
            connection_id: session.key.connection().0,
        }
    }

    pub fn uptime_ms(&self) -> u64 {
        self.now.mono.ms_since(self.started.mono)
    }

    /// Whether this topic was restored or cloned, and keeps its records at any age until the operator releases it.
    pub fn holds_retention(&self, topic: TopicId) -> bool {
        self.view.backups.holds.contains_key(&topic.0) || self.is_unheld_clone()
    }

    /// Whether the catalog has yet to record a clone's hold, which needs a feature that the source may have lacked.
    pub fn is_unheld_clone(&self) -> bool {
        self.is_new_clone && self.view.backups.held_clone != self.node.cluster.0
    }

    /// The factor by which background work stretches its pauses. It never stops, since it frees space.
    pub fn background_slowdown(&self) -> u64 {
        let needs_space = || self.disks.is_short(self) || !self.tenants.nearly_full.is_empty();
        if self.now.mono < self.saturated_until && !needs_space() { SATURATED_SLOWDOWN } else { 1 }
    }

    /// The archive that this shard may upload to.
    #[inline]
    pub fn archive(&self) -> Option<u64> {
        self.verified_archive.filter(|id| self.view.archive().is_some_and(|archive| archive.id == *id))
    }

    /// A sole broker is a majority by itself.
    pub(crate) fn needs_view_lease(&self) -> bool {
        self.node.peers.is_some()
            && self.view.has_features(MEMBERSHIP | LASTING_FAULTS)
            && brokers(&self.view).nth(1).is_some()
    }

    /// For how long the view lease has been expired, if this process has had one and needs one.
    pub fn stale_view_ms(&self) -> Option<u64> {
        let has_expired = self.view_lease_end > MonoTime(0) && self.view_lease_end <= self.now.mono;
        (has_expired && self.needs_view_lease()).then(|| self.now.mono.ms_since(self.view_lease_end))
    }

    /// A limit of the tenant that owns this topic.
    pub fn quota(&self, topic: &str, quota: Quota) -> Option<u64> {
        self.view.access.tenants.get(tenant_of(topic)?)?.quotas.get(quota.name()).copied()
    }

    /// Whether these features may be used.
    pub fn has_features(&self, features: u64) -> bool {
        self.node.uses_all_features() || lockgate_catalog::features::missing(features, self.features) == 0
    }

    /// Whether followers serve the readers of streams.
    pub fn has_follower_reads(&self) -> bool {
        self.view.has_features(FOLLOWER_READS)
            && self.node.limits.routing.follower_reads.unwrap_or(self.view.defaults_version >= FOLLOWER_READ_DEFAULTS)
    }

    /// Whether streams keep records in spare memory. An operator who has reduced the tails wants a small process.
    pub fn keeps_recent_records(&self) -> bool {
        let limits = &self.node.limits;
        limits.recent_records.unwrap_or(
            self.view.defaults_version >= RECENT_RECORD_DEFAULTS && limits.tail_bytes_per_shard >= TAIL_BYTES_DEFAULT,
        )
    }

    /// An explicit `groups.expire_after = 0` has always meant that no group expires.
    pub fn expires_kafka_groups(&self) -> bool {
        const NAME: &str = "groups.expire_after";
        let is_set = self.node.origins.contains_key(NAME) || self.view.settings.values.contains_key(NAME);
        self.node.limits.expires_kafka_groups.unwrap_or(self.view.defaults_version >= GROUP_EXPIRY_DEFAULTS && !is_set)
    }

    /// Whether the nodes' memory limits the number of their replicas.
    pub fn limits_replicas(&self) -> bool {
        self.node.limits.replicas_by_memory.unwrap_or(self.view.defaults_version >= REPLICA_MEMORY_DEFAULTS)
    }

    /// Whether another node has this one's region and zone.
    pub fn shares_zone(&self, node: NodeId) -> bool {
        let own = self.node.peers.as_ref().map(|peers| (&peers.member.profile.region, &peers.zone));
        self.view.nodes.get(&node).is_none_or(|other| own == Some((&other.profile.region, &other.zone)))
    }

    /// This node's zone; empty if it has none.
    pub fn zone(&self) -> &str {
        self.node.peers.as_ref().map_or("", |peers| &peers.zone)
    }

    /// Whether every node stores entries of any size.
    #[inline]
    pub fn has_large_values(&self) -> bool {
        self.has_features(lockgate_catalog::features::LARGE_VALUES)
    }

    pub fn memory(&self) -> &Arc<Registry> {
        &self.memory.pools
    }

    /// An empty charge against the memory of this node's own connections.
    pub fn connection_charge(&self) -> MemoryCharge {
        MemoryCharge::direct(&self.own.limits, &self.memory)
    }

    /// This shard's part of a pool's current limit.
    pub fn memory_share(&self, pool: Pool) -> u64 {
        let limit = self.memory().limit(pool);
        match pool {
            Pool::Publishes => self.shares.of(Resource::Publishes, limit),
            Pool::Logs => self.shares.of(Resource::Logs, limit),
            Pool::Recent => self.shares.of(Resource::Recent, limit),
            Pool::Reads | Pool::Objects => self.shares.of(Resource::Reads, limit),
            _ => limit / u64::from(self.node.shards),
        }
    }

    /// `limits.publish_bytes`.
    pub fn publish_limit(&self) -> u64 {
        self.node.limits.publish_bytes_per_shard.saturating_mul(self.node.shards.into())
    }

    /// This shard's part of that.
    pub fn publish_share(&self) -> u64 {
        self.shares.of(Resource::Publishes, self.publish_limit())
    }

    /// The unflushed bytes of a partition at which its publishes wait.
    #[inline]
    pub fn unflushed_limit(&self) -> u64 {
        let max = self.node.limits.unflushed_bytes_per_partition;
        if self.memory().is_exhausted(Pool::Logs) { max.min(FLUSH_BYTES) } else { max }
    }

    /// The read size for each subscription that reads from segments, with one more than the current `readers`.
    pub fn catch_up_share(&self, readers: usize) -> usize {
        let all = u64::from(self.node.limits.catch_up_bytes_per_shard).min(self.memory_share(Pool::Reads) / 2);
        let share = all as usize / (CATCH_UP_READS * (readers + 1));
        share.clamp(CATCH_UP_BYTES_MIN, CATCH_UP_BYTES_MAX)
    }
}

/// Whether a node routes AMQP's messages while it has this view.
pub fn may_route(view: &ClusterView, node: &NodeView) -> bool {
    node.is_running() && !(node.is_stopping() && view.has_features(LEVEL_1))
}

/// The nodes that may hold replicas of partitions.
pub fn brokers(view: &ClusterView) -> impl Iterator<Item = NodeId> {
    view.nodes.iter().filter(|(_, known)| !known.profile.lacks_broker_role).map(|(node, _)| *node)
}

/// A partition's replicas on running nodes, without those that are still being copied.
pub fn complete_replicas(assignment: &Assignment, is_running: impl Fn(NodeId) -> bool) -> usize {
    let is_copying = |replica| [assignment.adding(), assignment.joining].contains(&Some(replica));
    assignment.wanted().filter(|placed| !is_copying(placed.replica) && is_running(placed.node)).count()
}
