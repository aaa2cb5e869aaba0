//! The accounts of the tenants that have quotas, and the reports through which every shard learns their totals.
//!
//! A shard reports to the other shards of its node, and shard 0 reports the node's sum to the other nodes. Nothing
//! depends on the catalog's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::access::quota::{Quota, partitions_of};
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::features::QUOTAS;
use lockgate_engine_base::api::mesh::{Message, Reporter};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Cost, Priority};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::{Env, FullTenants, Outbox};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_wire::proto::{QuotaUsage, TenantUsage};
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, OutFrame, ReplicaId, TopicId, proto};

use super::account::{Account, Direction, counts_storage};

pub(super) const MEASURE_EVERY_MS: u64 = 250;
/// The least time between two reports that connections cause.
const REPORT_PAUSE_MS: u64 = 5;
/// How often stored bytes are measured while no tenant has a limit on them.
const UNLIMITED_SIZING_MS: u64 = 5_000;
const TENANTS_PER_REPORT: usize = 200;
/// A tenant is nearly full once less than this part of its stored bytes is free.
const HEADROOM_PART: u64 = 4;

/// A shard's accounts by tenant, with the timers for measuring and reporting their usage.
#[derive(Default)]
pub(crate) struct TenantAccounts {
    pub(super) accounts: BTreeMap<Arc<str>, Account>,
    next_measurement: MonoTime,
    next_sizing: MonoTime,
    /// As of the last measurement.
    unreachable: Vec<NodeId>,
    /// The tenants whose reports must not wait for the next measurement.
    pub(super) unreported: BTreeSet<Arc<str>>,
    next_report: MonoTime,
}

impl TenantAccounts {
    pub(super) fn follow_view(&mut self, env: &Env) {
        let mut before = std::mem::take(&mut self.accounts);
        for (name, tenant) in env.view.access.tenants.iter().filter(|(_, tenant)| !tenant.quotas.is_empty()) {
            let mut account = before.remove(name.as_str()).unwrap_or_default();
            account.limits.clone_from(&tenant.quotas);
            account.update_shares(env.now.mono);
            self.accounts.insert(name.as_str().into(), account);
        }
        (self.next_measurement, self.next_sizing) = (env.now.mono, env.now.mono);
    }

    /// The tenant of a topic's or a principal's name, if it has quotas.
    pub(super) fn find(&self, name: &str) -> Option<(&Arc<str>, &Account)> {
        self.accounts.get_key_value(tenant_of(name)?)
    }

    pub(super) fn of_topic(&self, env: &Env, topic: TopicId) -> Option<(&Arc<str>, &Account)> {
        self.find(&env.view.topic(topic)?.name)
    }

    pub(super) fn wait(&self, now: MonoTime, tenant: &str, cost: Cost) -> Option<(u64, Direction)> {
        self.accounts.get(tenant)?.wait(now, cost)
    }

    /// Returns whether a measurement was due.
    pub(super) fn measure(&mut self, env: &Env, replicas: &Replicas, peers: Option<&Peers>) -> bool {
        let now = env.now.mono;
        if now < self.next_measurement {
            return false;
        }
        self.next_measurement = now.plus_ms(MEASURE_EVERY_MS);
        let is_reachable =
            |node: NodeId| node == env.node.node || peers.is_some_and(|all| all.shards_of(node).is_some());
        self.accounts.values_mut().for_each(|account| account.measure(env, is_reachable));
        self.unreachable = env.view.nodes.keys().copied().filter(|node| !is_reachable(*node)).collect();
        if self.next_sizing <= now || self.accounts.values().any(|account| account.limit(Quota::StoredBytes).is_some())
        {
            self.next_sizing = now.plus_ms(UNLIMITED_SIZING_MS);
            self.measure_sizes(env, replicas);
        }
        self.unreported.extend(self.accounts.keys().cloned());
        true
    }

    fn measure_sizes(&mut self, env: &Env, replicas: &Replicas) {
        self.accounts.values_mut().for_each(|account| account.own.stored_bytes = 0);
        // Each replica counts its part of the partition, so that a change of leaders counts nothing twice.
        let dormant = replicas.partitions.dormant_with_data().filter_map(|(id, _)| replicas.partitions.get(&id));
        for partition in replicas.partitions.awake().chain(dormant) {
            if let Some((assignment, topic)) = partition.replica.placed.as_ref().filter(|(_, topic)| !topic.is_system())
                && let Some(account) = tenant_of(&topic.name).and_then(|name| self.accounts.get_mut(name))
            {
                let is_complete = |replica: ReplicaId| {
                    assignment.joining != Some(replica)
                        && assignment.movement.is_none_or(|one| one.adding != Some(replica.0))
                };
                let copies = assignment
                    .replicas
                    .iter()
                    .filter(|placed| counts_storage(env, placed.node) && is_complete(placed.replica));
                if is_complete(partition.replica.id) && counts_storage(env, env.node.node) {
                    account.own.stored_bytes += partition.retained_bytes() / copies.count().max(1) as u64;
                }
            }
        }
    }

    /// The tenants that are full or nearly so. It logs those that `env` does not have yet.
    pub(super) fn full_tenants(&self, env: &Env, outbox: &mut Outbox) -> FullTenants {
        let nearly_full = self.accounts.iter().filter(|(_, account)| {
            account
                .limit(Quota::StoredBytes)
                .is_some_and(|max| account.total().stored_bytes >= max - max / HEADROOM_PART)
        });
        let nearly_full = nearly_full.map(|(tenant, _)| tenant.clone()).collect();
        let full = self.accounts.iter().filter_map(|(tenant, account)| {
            let used = account.total().stored_bytes;
            let limit = account.limit(Quota::StoredBytes)?;
            (used >= limit).then(|| (tenant.clone(), Quota::StoredBytes.exceeded(tenant, used, limit)))
        });
        let full: BTreeMap<_, _> = full.collect();
        if env.shard == METADATA_SHARD {
            outbox.metrics.quotas.full_tenants = full.len() as u64;
            for (_, error) in full.iter().filter(|(tenant, _)| !env.tenants.full.contains_key(*tenant)) {
                outbox.log(Level::Warn, error.message.clone());
            }
        }
        FullTenants { full, nearly_full }
    }

    pub(super) fn report(&mut self, env: &Env, outbox: &mut Outbox, peers: Option<&mut Peers>) {
        let now = env.now.mono;
        if self.unreported.is_empty() || now < self.next_report {
            return;
        }
        self.next_report = now.plus_ms(REPORT_PAUSE_MS);
        let tenants = std::mem::take(&mut self.unreported);
        for report in self.collect(&tenants, |account| account.shard_report(now)).into_iter().map(Arc::new) {
            outbox.broadcast(|| Message::QuotaUsage(Reporter::Shard(env.shard), report.clone()));
        }
        let Some(peers) = peers.filter(|_| env.shard == METADATA_SHARD && env.has_features(QUOTAS)) else { return };
        for report in self.collect(&tenants, |account| account.node_report(now)) {
            for node in peers.reachable().collect::<Vec<_>>() {
                peers.send(outbox, node, OutFrame::push(&report));
            }
        }
    }

    fn collect(
        &mut self,
        tenants: &BTreeSet<Arc<str>>,
        due: impl Fn(&mut Account) -> Option<TenantUsage>,
    ) -> Vec<QuotaUsage> {
        let usage = |name: &Arc<str>| due(self.accounts.get_mut(name)?).map(|usage| (name.to_string(), usage));
        let all: Vec<_> = tenants.iter().filter_map(usage).collect();
        all.chunks(TENANTS_PER_REPORT).map(|chunk| QuotaUsage { tenants: chunk.iter().cloned().collect() }).collect()
    }

    pub(crate) fn reported(&mut self, env: &Env, by: Reporter, report: &QuotaUsage) {
        for (tenant, usage) in &report.tenants {
            let Some(account) = self.accounts.get_mut(tenant.as_str()) else { continue };
            let is_counted = !matches!(by, Reporter::Node(node) if !counts_storage(env, node));
            let stored_bytes = if is_counted { usage.stored_bytes } else { 0 };
            account.reported(env.now.mono, by, TenantUsage { stored_bytes, ..*usage });
            if matches!(by, Reporter::Shard(_)) && account.limit(Quota::Connections).is_some() {
                self.unreported.insert(tenant.as_str().into());
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let report = if self.unreported.is_empty() { self.next_measurement } else { self.next_report };
        (!self.accounts.is_empty()).then(|| report.min(self.next_measurement))
    }

    /// Whether every partition of a tenant has replicas that count its bytes, and all of those are reachable.
    fn knows_size(&self, env: &Env, tenant: &str) -> bool {
        let prefix = format!("{tenant}/");
        let topics = env.view.topics_after(&prefix).take_while(|topic| topic.name.starts_with(&prefix));
        topics.filter(|topic| !topic.is_system()).flat_map(|topic| &topic.partitions).all(|assignment| {
            let mut counting = assignment.replicas.iter().filter(|placed| counts_storage(env, placed.node)).peekable();
            counting.peek().is_some() && counting.all(|placed| !self.unreachable.contains(&placed.node))
        })
    }

    pub(crate) fn describe(&self, env: &Env, tenant: &str) -> proto::DescribeQuotaOk {
        let account = self.accounts.get(tenant);
        let total = account.map(Account::total);
        let describe = |quota: Quota| proto::QuotaStatus {
            name: quota.name().into(),
            limit: account.and_then(|account| account.limit(quota)),
            used: match quota {
                Quota::PublishRate => total.map(|total| total.publish.unwrap_or_default().rate),
                Quota::ReadRate => total.map(|total| total.read.unwrap_or_default().rate),
                Quota::StoredBytes => total.filter(|_| self.knows_size(env, tenant)).map(|total| total.stored_bytes),
                Quota::Partitions => Some(partitions_of(&env.view, tenant)),
                Quota::Connections => total.map(|total| total.connections),
            },
        };
        proto::DescribeQuotaOk { quotas: Quota::ALL.map(describe).into(), may_be_stale: false }
    }

    /// Fails if a request for the topic would be throttled now. A check with `hold_ms` has waited instead.
    pub(crate) fn check(&mut self, env: &Env, outbox: &mut Outbox, check: proto::CheckQuota) -> Result<(), Error> {
        let tenant =
            env.view.topic(TopicId(check.topic_id)).and_then(|topic| tenant_of(&topic.name)).unwrap_or_default();
        let Some(account) = self.accounts.get_mut(tenant).filter(|_| check.hold_ms.is_none()) else { return Ok(()) };
        if account.owes_turn.remove(&if check.is_read { Direction::Read } else { Direction::Publish }) {
            return Ok(());
        }
        let now = env.now.mono;
        let bytes = check.bytes.unwrap_or(u64::MAX);
        let (quota, cost, count) = match check.is_read {
            true => (Quota::ReadRate, Cost::read(bytes), &mut outbox.metrics.quotas.throttled_reads),
            false => (Quota::PublishRate, Cost::publish(bytes), &mut outbox.metrics.quotas.throttled_publishes),
        };
        let (Some(limit), priority) = (account.limit(quota), account.priority(cost)) else { return Ok(()) };
        let bucket = if check.is_read { &mut account.read } else { &mut account.publish };
        let wait_ms @ 1.. = bucket.wait_ms(now, priority) else {
            bucket.draw_reserve(now, if priority == Priority::Small { bytes } else { 0 });
            return Ok(());
        };
        *count += 1;
        Err(throttled(ErrorKind::LimitReached, (tenant, quota, limit), wait_ms))
    }
}

pub(super) fn throttled(kind: ErrorKind, (tenant, quota, limit): (&str, Quota, u64), wait_ms: u64) -> Error {
    let name = quota.name();
    let message = format!(
        "tenant {tenant} is above its {name} quota of {limit} bytes per second; retry in {wait_ms} ms, or have an \
         operator run `lockgate tenant quota {tenant} {name}=…`"
    );
    let mut error = Error::new(kind, message).with_limit(limit);
    error.details.retry_after_ms = Some(u32::try_from(wait_ms).unwrap_or(u32::MAX));
    error
}
