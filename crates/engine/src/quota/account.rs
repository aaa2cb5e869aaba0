//! One holder's limits on one shard, with its usage here and elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::access::quota::{Quota, Quotas};
use lockgate_engine_base::api::mesh::Reporter;
use lockgate_engine_base::api::{Cost, Priority};
use lockgate_engine_base::runtime::Env;
use lockgate_wire::proto::{RateDemand, TenantUsage};
use lockgate_wire::{MonoTime, NodeId};

use super::bucket::Bucket;

/// An unchanged report is repeated at this interval.
const REPEAT_MS: u64 = 1_000;
const REPORT_LAPSES_MS: u64 = 3 * REPEAT_MS;
/// A small request has at most this part of a second's quota, within the following bounds.
const SMALL_PART: u64 = 16;
const SMALL_BYTES_MIN: u64 = 200;
const SMALL_BYTES_MAX: u64 = 8 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Publish,
    Read,
}

/// A holder's token buckets on this shard, and the usage reports from which their shares are computed.
#[derive(Default)]
pub(super) struct Account {
    pub(super) limits: Quotas,
    pub(super) publish: Bucket,
    pub(super) read: Bucket,
    pub(super) own: TenantUsage,
    /// The rates at which waiting work has had a turn since an HTTP request had one. Those do not queue.
    pub(super) owes_turn: BTreeSet<Direction>,
    reports: BTreeMap<Reporter, (TenantUsage, MonoTime)>,
    to_shards: LastReport,
    to_nodes: LastReport,
}

#[derive(Default)]
struct LastReport(TenantUsage, MonoTime);

impl LastReport {
    fn next(&mut self, now: MonoTime, usage: TenantUsage) -> Option<TenantUsage> {
        let is_due = usage != self.0 || (usage != TenantUsage::default() && now.ms_since(self.1) >= REPEAT_MS);
        is_due.then(|| *self = Self(usage, now)).map(|()| usage)
    }
}

impl Account {
    pub(super) fn limit(&self, quota: Quota) -> Option<u64> {
        self.limits.get(quota.name()).copied()
    }

    pub(super) fn bucket(&self, direction: Direction) -> &Bucket {
        match direction {
            Direction::Publish => &self.publish,
            Direction::Read => &self.read,
        }
    }

    pub(super) fn priority(&self, cost: Cost) -> Priority {
        let is_small = |bytes: Option<u64>, quota| {
            let max = self.limit(quota).map(|rate| (rate / SMALL_PART).clamp(SMALL_BYTES_MIN, SMALL_BYTES_MAX));
            bytes.zip(max).is_none_or(|(bytes, max)| bytes <= max)
        };
        match is_small(cost.publish, Quota::PublishRate) && is_small(cost.read, Quota::ReadRate) {
            true => Priority::Small,
            false => Priority::Bulk,
        }
    }

    /// The longest wait among the rates that a cost counts against, and that rate.
    pub(super) fn wait(&self, now: MonoTime, cost: Cost) -> Option<(u64, Direction)> {
        let publish = cost.publish.map(|_| (self.publish.wait_ms(now, cost.priority), Direction::Publish));
        publish.max(cost.read.map(|_| (self.read.wait_ms(now, cost.priority), Direction::Read)))
    }

    pub(super) fn spend(&mut self, now: MonoTime, cost: Cost) {
        cost.publish.into_iter().for_each(|bytes| self.publish.spend(now, bytes, cost.priority));
        cost.read.into_iter().for_each(|bytes| self.read.spend(now, bytes, cost.priority));
    }

    pub(super) fn reported(&mut self, now: MonoTime, by: Reporter, usage: TenantUsage) {
        self.reports.insert(by, (usage, now));
    }

    /// Forgets stale reports, and measures the rates.
    pub(super) fn measure(&mut self, env: &Env, is_reachable: impl Fn(NodeId) -> bool) {
        let now = env.now.mono;
        self.reports.retain(|by, (usage, at)| {
            let Reporter::Node(node) = *by else { return now.ms_since(*at) < REPORT_LAPSES_MS };
            // An unreachable node's part of the data counts until the other replicas take it over.
            let stored_bytes = if counts_storage(env, node) { usage.stored_bytes } else { 0 };
            *usage = TenantUsage { stored_bytes, ..if is_reachable(node) { *usage } else { TenantUsage::default() } };
            now.ms_since(*at)
                < REPORT_LAPSES_MS.max(if is_reachable(node) { 0 } else { 2 * env.node.limits.cluster.node_timeout_ms })
        });
        let measure = |bucket: &mut Bucket| Some(bucket.measure(now)).filter(|one| *one != RateDemand::default());
        (self.own.publish, self.own.read) = (measure(&mut self.publish), measure(&mut self.read));
        self.update_shares(now);
    }

    pub(super) fn update_shares(&mut self, now: MonoTime) {
        let others = self.others();
        self.publish.share(now, self.limit(Quota::PublishRate), others.publish.unwrap_or_default());
        self.read.share(now, self.limit(Quota::ReadRate), others.read.unwrap_or_default());
    }

    fn others(&self) -> TenantUsage {
        self.reports.values().map(|(usage, _)| *usage).fold(TenantUsage::default(), add)
    }

    /// The usage in the whole cluster.
    pub(super) fn total(&self) -> TenantUsage {
        add(self.own, self.others())
    }

    /// The usage of one quota in the whole cluster. `None`: the catalog counts it.
    pub(super) fn used(&self, quota: Quota) -> Option<u64> {
        let total = self.total();
        match quota {
            Quota::PublishRate => Some(total.publish.unwrap_or_default().rate),
            Quota::ReadRate => Some(total.read.unwrap_or_default().rate),
            Quota::StoredBytes => Some(total.stored_bytes),
            Quota::Partitions => None,
            Quota::Connections => Some(total.connections),
        }
    }

    /// Whether it has no usage anywhere, and has reported that. A debt counts as usage.
    pub(super) fn is_idle(&self) -> bool {
        self.reports.is_empty() && [self.own, self.to_shards.0, self.to_nodes.0] == [TenantUsage::default(); 3]
    }

    /// This shard's usage, if the node's other shards need it now.
    pub(super) fn shard_report(&mut self, now: MonoTime) -> Option<TenantUsage> {
        self.to_shards.next(now, self.own)
    }

    /// This node's usage, if the other nodes need it now.
    pub(super) fn node_report(&mut self, now: MonoTime) -> Option<TenantUsage> {
        let local = self.reports.range(..Reporter::Node(NodeId(0)));
        self.to_nodes.next(now, local.map(|(_, (usage, _))| *usage).fold(self.own, add))
    }
}

/// Whether a node's replicas count their parts of the stored bytes. The catalog decides that, because nodes that
/// disagreed would count some bytes twice.
pub(super) fn counts_storage(env: &Env, node: NodeId) -> bool {
    env.node.peers.is_none() || env.view.nodes.get(&node).is_some_and(|known| known.is_running())
}

fn add(a: TenantUsage, b: TenantUsage) -> TenantUsage {
    let demand = |a: Option<RateDemand>, b| {
        a.into_iter().chain(b).reduce(|a, b| RateDemand {
            rate: a.rate.saturating_add(b.rate),
            satisfied_rate: a.satisfied_rate.saturating_add(b.satisfied_rate),
            active_shards: a.active_shards.saturating_add(b.active_shards),
            saturated_shards: a.saturated_shards.saturating_add(b.saturated_shards),
        })
    };
    TenantUsage {
        publish: demand(a.publish, b.publish),
        read: demand(a.read, b.read),
        stored_bytes: a.stored_bytes.saturating_add(b.stored_bytes),
        connections: a.connections.saturating_add(b.connections),
    }
}
