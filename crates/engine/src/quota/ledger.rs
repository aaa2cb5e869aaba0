//! The accounts of the tenants and principals that have quotas, and the reports through which every shard learns their
//! totals. A principal has an account only while it is active on some shard.
//!
//! A shard reports to the other shards of its node, and shard 0 reports the node's sum to the other nodes. Nothing
//! depends on the catalog's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::NodeView;
use lockgate_catalog::access::principal_quotas::DEFAULT_NAME;
use lockgate_catalog::access::quota::{Quota, Quotas, partitions_of};
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::access::{Holder, PrincipalKind};
use lockgate_catalog::features::QUOTAS;
use lockgate_engine_base::api::mesh::{Message, Reporter};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Cost, Priority};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::{Env, FullTenants, Outbox};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_engine_session::session::Session;
use lockgate_wire::proto::{QuotaUsage, TenantUsage};
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, OutFrame, ReplicaId, proto};

use super::account::{Account, Direction, counts_storage};
use super::payers::Payers;

pub(super) const MEASURE_EVERY_MS: u64 = 250;
/// The least time between two reports that connections cause.
const REPORT_PAUSE_MS: u64 = 5;
/// How often stored bytes are measured while no tenant has a limit on them.
const UNLIMITED_SIZING_MS: u64 = 5_000;
const ACCOUNTS_PER_REPORT: usize = 200;
/// A tenant is nearly full once less than this part of its stored bytes is free.
const HEADROOM_PART: u64 = 4;

/// A shard's accounts by their holders' ids, with the timers for measuring and reporting their usage.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(super) accounts: BTreeMap<Arc<str>, Account>,
    /// Whether any tenant or principal has a quota.
    pub(super) has_limits: bool,
    /// Saves an allocation per request.
    id_buffer: String,
    next_measurement: MonoTime,
    next_sizing: MonoTime,
    /// As of the last measurement.
    unreachable: Vec<NodeId>,
    /// The holders whose reports must not wait for the next measurement.
    pub(super) unreported: BTreeSet<Arc<str>>,
    next_report: MonoTime,
}

impl Ledger {
    pub(super) fn follow_view(&mut self, env: &Env) {
        let tenants = env.view.access.tenants.iter().filter(|(_, tenant)| !tenant.quotas.is_empty());
        for (name, _) in tenants {
            self.accounts.entry(name.as_str().into()).or_default();
        }
        self.accounts.retain(|id, account| {
            account.limits = limits_of(env, Holder::parse(id));
            account.update_shares(env.now.mono);
            !account.limits.is_empty()
        });
        self.has_limits = !self.accounts.is_empty() || !env.view.access.quotas.is_empty();
        (self.next_measurement, self.next_sizing) = (env.now.mono, env.now.mono);
    }

    /// A holder's account, if it has quotas.
    pub(super) fn open(&mut self, env: &Env, id: &str) -> Option<&mut Account> {
        if !self.accounts.contains_key(id) {
            let mut account = Account::default();
            account.limits = Some(limits_of(env, Holder::parse(id))).filter(|limits| !limits.is_empty())?;
            account.update_shares(env.now.mono);
            self.accounts.insert(id.into(), account);
        }
        self.accounts.get_mut(id)
    }

    /// The id of the tenant of a topic's or a principal's name, if it has quotas.
    pub(super) fn tenant(&self, name: &str) -> Option<&Arc<str>> {
        self.accounts.get_key_value(tenant_of(name)?).map(|(id, _)| id)
    }

    /// Who pays for what a session does with the topic or under the principal of this name.
    pub(super) fn payers(&mut self, env: &Env, session: &Session, name: &str) -> Option<Payers> {
        let limited = session.identity.principal().filter(|principal| env.view.access.quotas.restrict(principal));
        let principal = limited.and_then(|principal| {
            let mut id = std::mem::take(&mut self.id_buffer);
            Holder::write_id(principal, &mut id);
            self.open(env, &id);
            self.id_buffer = id;
            self.accounts.get_key_value(self.id_buffer.as_str()).map(|(id, _)| id.clone())
        });
        Payers::new(principal, self.tenant(name).cloned())
    }

    fn of<'a>(&'a self, payers: &'a Payers) -> impl Iterator<Item = (&'a Arc<str>, &'a Account)> {
        payers.iter().filter_map(|id| Some((id, self.accounts.get(id)?)))
    }

    /// Changes the payers' accounts. A principal's may have been closed during a long poll.
    pub(super) fn update(&mut self, env: &Env, payers: &Payers, change: impl Fn(&mut Account)) {
        payers.iter().for_each(|id| self.open(env, id).into_iter().for_each(&change));
    }

    /// The lowest of the payers' limits.
    pub(super) fn limit(&self, payers: &Payers, quota: Quota) -> Option<u64> {
        self.of(payers).filter_map(|(_, account)| account.limit(quota)).min()
    }

    /// Work is small only if it is small for each payer.
    pub(super) fn priority(&self, payers: &Payers, cost: Cost) -> Priority {
        self.of(payers).map(|(_, account)| account.priority(cost)).min().unwrap_or(Priority::Bulk)
    }

    /// The wait at each payer, with the rate that causes it.
    pub(super) fn waits<'a>(
        &'a self,
        now: MonoTime,
        payers: &'a Payers,
        cost: Cost,
    ) -> impl Iterator<Item = (u64, Direction, &'a Arc<str>)> {
        self.of(payers).filter_map(move |(id, account)| account.wait(now, cost).map(|(ms, rate)| (ms, rate, id)))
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
        self.accounts.retain(|id, account| {
            account.measure(env, is_reachable);
            is_tenant(id) || !account.is_idle()
        });
        self.unreachable = env.view.nodes.keys().copied().filter(|node| !is_reachable(*node)).collect();
        let is_due = self.next_sizing <= now && self.accounts.keys().any(|id| is_tenant(id));
        if is_due || self.accounts.values().any(|account| account.limit(Quota::StoredBytes).is_some()) {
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
            (used >= limit).then(|| (tenant.clone(), Quota::StoredBytes.exceeded(Holder::Tenant(tenant), used, limit)))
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
        let ids = std::mem::take(&mut self.unreported);
        for report in self.collect(&ids, |account| account.shard_report(now)).into_iter().map(Arc::new) {
            outbox.broadcast(|| Message::QuotaUsage(Reporter::Shard(env.shard), report.clone()));
        }
        let Some(peers) = peers.filter(|_| env.shard == METADATA_SHARD && env.has_features(QUOTAS)) else { return };
        for report in self.collect(&ids, |account| account.node_report(now)) {
            for node in peers.reachable().collect::<Vec<_>>() {
                peers.send(outbox, node, OutFrame::push(&report));
            }
        }
    }

    fn collect(
        &mut self,
        ids: &BTreeSet<Arc<str>>,
        due: impl Fn(&mut Account) -> Option<TenantUsage>,
    ) -> Vec<QuotaUsage> {
        let usage = |name: &Arc<str>| due(self.accounts.get_mut(name)?).map(|usage| (name.to_string(), usage));
        let all: Vec<_> = ids.iter().filter_map(usage).collect();
        all.chunks(ACCOUNTS_PER_REPORT).map(|chunk| QuotaUsage { tenants: chunk.iter().cloned().collect() }).collect()
    }

    pub(crate) fn reported(&mut self, env: &Env, by: Reporter, report: &QuotaUsage) {
        for (id, usage) in &report.tenants {
            let Some(account) = self.open(env, id) else { continue };
            let is_counted = !matches!(by, Reporter::Node(node) if !counts_storage(env, node));
            let stored_bytes = if is_counted { usage.stored_bytes } else { 0 };
            account.reported(env.now.mono, by, TenantUsage { stored_bytes, ..*usage });
            if matches!(by, Reporter::Shard(_)) && account.limit(Quota::Connections).is_some() {
                self.unreported.insert(id.as_str().into());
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

    pub(crate) fn describe(
        &self,
        env: &Env,
        peers: Option<&Peers>,
        request: &proto::DescribeQuota,
    ) -> proto::DescribeQuotaOk {
        let mut quotas = match &request.principal {
            Some(principal) => self.describe_principal(env, principal.kind(), &principal.name),
            None => self.describe_tenant(env, &request.tenant),
        };
        // Any running node may have clients of the holder.
        let is_running = |node: NodeId| env.view.nodes.get(&node).is_some_and(NodeView::is_running);
        if peers.is_some_and(|peers| peers.unreachable().any(is_running)) {
            let counts_clients =
                |one: &&mut proto::QuotaStatus| Quota::OF_PRINCIPALS.map(Quota::name).contains(&&*one.name);
            quotas.iter_mut().filter(counts_clients).for_each(|one| one.used = None);
        }
        proto::DescribeQuotaOk { quotas, may_be_stale: false }
    }

    fn describe_tenant(&self, env: &Env, tenant: &str) -> Vec<proto::QuotaStatus> {
        let account = self.accounts.get(tenant);
        let describe = |quota: Quota| proto::QuotaStatus {
            name: quota.name().into(),
            limit: account.and_then(|account| account.limit(quota)),
            used: match quota {
                Quota::StoredBytes if !self.knows_size(env, tenant) => None,
                Quota::Partitions => Some(partitions_of(&env.view, tenant)),
                _ => account.and_then(|account| account.used(quota)),
            },
            is_default: false,
        };
        Quota::ALL.map(describe).into()
    }

    fn describe_principal(&self, env: &Env, kind: PrincipalKind, name: &str) -> Vec<proto::QuotaStatus> {
        let all = &env.view.access.quotas;
        let is_measured = name != DEFAULT_NAME && !all.limits(kind, name).is_empty();
        let account = self.accounts.get(Holder::id_of(kind, name).as_str());
        let describe = |quota: Quota| proto::QuotaStatus {
            used: account.map_or(Some(0), |account| account.used(quota)).filter(|_| is_measured),
            ..all.describe(kind, name, quota)
        };
        Quota::OF_PRINCIPALS.map(describe).into()
    }

    /// Fails if a request of these payers would be throttled now.
    pub(super) fn check(&mut self, env: &Env, payers: &Payers, check: proto::CheckQuota) -> Result<(), Error> {
        let now = env.now.mono;
        let bytes = check.bytes.unwrap_or(u64::MAX);
        let (quota, direction, cost) = match check.is_read {
            true => (Quota::ReadRate, Direction::Read, Cost::read(bytes)),
            false => (Quota::PublishRate, Direction::Publish, Cost::publish(bytes)),
        };
        let priority = self.priority(payers, cost);
        for (id, account) in self.of(payers).filter(|(_, account)| !account.owes_turn.contains(&direction)) {
            if let (Some(limit), wait_ms @ 1..) =
                (account.limit(quota), account.bucket(direction).wait_ms(now, priority))
            {
                return Err(throttled(ErrorKind::LimitReached, (Holder::parse(id), quota, limit), wait_ms));
            }
        }
        self.update(env, payers, |account| {
            if !account.owes_turn.remove(&direction) && priority == Priority::Small {
                if check.is_read { &mut account.read } else { &mut account.publish }.draw_reserve(now, bytes);
            }
        });
        Ok(())
    }
}

/// Empty if the holder has none.
fn limits_of(env: &Env, holder: Holder<'_>) -> Quotas {
    let access = &env.view.access;
    match holder {
        Holder::Tenant(name) => access.tenants.get(name).map(|tenant| tenant.quotas.clone()).unwrap_or_default(),
        Holder::Principal(kind, name) => access.quotas.limits(kind, name),
        Holder::Token(_) => access.quotas.limits(PrincipalKind::User, DEFAULT_NAME),
    }
}

fn is_tenant(id: &str) -> bool {
    matches!(Holder::parse(id), Holder::Tenant(_))
}

pub(super) fn throttled(kind: ErrorKind, (holder, quota, limit): (Holder<'_>, Quota, u64), wait_ms: u64) -> Error {
    let message = format!(
        "{holder} is above its {} quota of {limit} bytes per second; retry in {wait_ms} ms, or have an operator run {}",
        quota.name(),
        holder.command(quota)
    );
    let mut error = Error::new(kind, message).with_limit(limit);
    error.details.retry_after_ms = Some(u32::try_from(wait_ms).unwrap_or(u32::MAX));
    error
}
