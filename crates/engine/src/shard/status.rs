//! Readiness, health and metrics, gathered from the components.

use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_wire::proto::{self, Severity};
use lockgate_wire::{MonoTime, NodeId, PartitionId, Reason};

use super::fitness::Fitness;
use super::node_inspection::{self, NodeInspections};
use crate::api::mesh::ShardHealth;
use crate::cluster::Peers;
use crate::config::limits::NAMED_MAX;
use crate::frontend::Frontend;
use crate::metadata::Metadata;
use crate::objects::Objects;
use crate::partition::replicas::{CatchUp, LagWatch, LeaderWatch, LeaseWatch, Replicas, UsageMeter};
use crate::routing::Router;
use crate::runtime::{Env, Outbox, Raft};
use crate::session::Sessions;
use crate::store::Store;

/// What the shard has reported about itself.
#[derive(Default)]
pub(super) struct Status {
    pub(super) is_ready: bool,
    /// A view version that is applied and not yet reported to the controller.
    pub(super) unreported_view: Option<u64>,
    pub(super) next_inspection: MonoTime,
    pub(super) next_isolation_check: MonoTime,
    pub(super) is_isolated: bool,
    pub(super) leader_watch: LeaderWatch,
    pub(super) lag_watch: LagWatch,
    pub(super) lease_watch: LeaseWatch,
    pub(super) fitness: Fitness,
    pub(super) catch_up: CatchUp,
    /// What shard 0 was last told for the heartbeats.
    pub(super) health: ShardHealth,
    pub(super) resources: super::resources::Resources,
    pub(super) usage_meter: UsageMeter,
    pub(super) node_inspections: NodeInspections,
    pub(super) host_problems: Vec<(Severity, String)>,
}

impl Status {
    pub(super) fn inspect_now(&mut self) {
        self.next_inspection = MonoTime(0);
    }
}

/// A read-only view of the shard's components, for health reports.
pub(super) struct HealthReport<'a> {
    pub(super) env: &'a Env,
    pub(super) outbox: &'a Outbox,
    pub(super) raft: &'a Raft,
    pub(super) view: &'a ClusterView,
    pub(super) frontend: &'a Frontend,
    pub(super) sessions: &'a Sessions,
    pub(super) router: &'a Router,
    pub(super) peers: Option<&'a Peers>,
    pub(super) replicas: &'a Replicas,
    pub(super) metadata: Option<&'a Metadata>,
    pub(super) store: &'a Store,
    pub(super) objects: &'a Objects,
    pub(super) status: &'a Status,
}

impl HealthReport<'_> {
    pub(super) fn rated_impairments(&self) -> Vec<(Severity, String)> {
        let (env, raft) = (self.env, self.raft);
        if let Some(poison) = raft.poison() {
            return vec![(Severity::Warning, format!("shard {} rejects writes: {poison}", env.shard))];
        }
        let mut warnings = self.store.impairments(env, raft, self.replicas);
        warnings.extend(self.store.journals.slow_disk.write_ms(env.now.mono).filter(|_| self.peers.is_some()).map(
            |ms| {
                format!(
                    "shard {}: the disk is slow (a journal write took {ms} ms); check the device and its load",
                    env.shard
                )
            },
        ));
        // Partitions without a leader have their own, more urgent message.
        let is_serving = || self.replicas.health().awaiting_leader(&self.router.leaders).next().is_none();
        if env.stale_view_ms().is_some() && is_serving() && self.metadata.is_some() && env.node.has_broker_role() {
            let message = "retention, compaction and eviction are paused, because this node may have missed a change of \
                           settings; reconnect it to the controller";
            warnings.push(message.into());
        }
        warnings.extend(self.slow_links());
        warnings.extend(self.frontend.connections.impairments(env, self.sessions));
        warnings.extend(self.frontend.connections.recent_rejection(env));
        warnings.extend(self.metadata.and_then(|metadata| metadata.impairment(env)));
        let (mut waiting, unreachable) = (self.awaiting_leader(), self.unreachable());
        let is_first_election = |id: PartitionId| {
            id != CATALOG
                && !self.router.leaders.has_had_leader(id)
                && self.status.leader_watch.is_recent(env.now.mono, id)
        };
        waiting.retain(|id| !(unreachable.is_empty() && is_first_election(*id)));
        warnings.extend(LeaderWatch::describe(env, self.view, &waiting, &unreachable));
        warnings
            .extend(self.metadata.iter().flat_map(|metadata| metadata.controller.blocked_expansions()).take(NAMED_MAX));
        warnings.extend(self.replicas.health().impairments(env));
        let mut all: Vec<_> = warnings.into_iter().map(|message| (Severity::Warning, message)).collect();
        all.extend(self.status.resources.watermarks.impairment(env));
        let full = env.full_tenants.values().filter(|_| self.metadata.is_some()).take(NAMED_MAX);
        all.extend(full.map(|error| (Severity::Notice, error.message.clone())));
        all.extend(self.router.impairment(env).map(|message| (Severity::Critical, message)));
        all.extend(self.replicas.health().clock_skew(env).map(|message| (Severity::Notice, message)));
        all.extend(self.backup_impairments());
        all.extend_from_slice(&self.status.host_problems);
        all
    }

    /// Only shard 0 reports them.
    fn slow_links(&self) -> Option<String> {
        let peers = self.peers.filter(|_| self.metadata.is_some())?;
        let nodes = Vec::from_iter(peers.slow_links().take(NAMED_MAX).map(|node| node.to_string()));
        (!nodes.is_empty()).then(|| {
            format!(
                "slow links to nodes {}: round trips take longer than a leader lease; check the network and its load",
                nodes.join(", ")
            )
        })
    }

    fn backup_impairments(&self) -> Vec<(Severity, String)> {
        let (backups, partitions) = (self.metadata.map(|metadata| &metadata.backups), &self.replicas.partitions);
        let error = self.objects.error(self.env).or_else(|| backups?.store_error());
        let error = error.or_else(|| partitions.values().find_map(|partition| partition.upload_error(self.env)));
        let mut all = backups.map(|backups| backups.impairments(self.env)).unwrap_or_default();
        all.extend(error.map(|error| (Severity::Warning, format!("object store: {error}"))));
        let mut held = partitions.values().filter(|partition| partition.is_retention_held());
        all.extend(held.next().and_then(|first| self.view.topic(first.id.topic)).map(|topic| {
            let message = format!(
                "retention is on hold for the first hour in {} partitions, such as of topic {}: their records had expired \
                 long before this start; raise retention_ms to keep them, or run `lockgate backup release`",
                1 + held.count(),
                topic.name
            );
            (Severity::Notice, message)
        }));
        all
    }

    pub(super) fn inspection(&self, request: &proto::InspectNode) -> proto::InspectNodeOk {
        let mut impairments = self.rated_impairments();
        impairments
            .extend(self.replicas.health().outage(self.env, self.raft).map(|message| (Severity::Critical, message)));
        let leases = self.status.lease_watch.describe(self.env, self.raft, self.replicas);
        impairments.extend(leases.map(|message| (Severity::Critical, message)));
        let catching_up = self.status.catch_up.describe(self.env).filter(|_| self.status.catch_up.is_lagging());
        let lag = self.status.lag_watch.describe(self.env, self.raft).into_iter().chain(catching_up);
        impairments.extend(lag.map(|message| (Severity::Warning, message)));
        let awaited = self.router.awaited.reports(self.env.now.mono, self.view);
        let awaited = awaited.map(|message| (Severity::Notice, Some(Reason::AwaitedTopic), message));
        let disk = &self.status.resources.watermarks;
        let shortage = disk.shortage();
        let alarm = disk.warning(self.env).filter(|_| shortage.is_full || !shortage.topic_ids.is_empty());
        let reason = |message: &str| (alarm.as_deref() == Some(message)).then_some(Reason::DiskWatermark);
        let impairments =
            impairments.into_iter().map(|(severity, message)| (severity, reason(&message), message)).chain(awaited);
        node_inspection::part(self.env, self.outbox, self.sessions, impairments, request)
    }

    pub(super) fn is_catalog_leaderless(&self) -> bool {
        let Some(metadata) = self.metadata.filter(|_| self.peers.is_some()) else { return false };
        self.router.leaders.of(CATALOG).is_none_or(|leader| metadata.has_resigned(self.env, leader))
    }

    pub(super) fn awaiting_leader(&self) -> Vec<PartitionId> {
        let catalog = self.is_catalog_leaderless().then_some(CATALOG);
        self.replicas.health().awaiting_leader(&self.router.leaders).chain(catalog).collect()
    }

    pub(super) fn unreachable(&self) -> Vec<NodeId> {
        self.peers.into_iter().flat_map(Peers::unreachable).collect()
    }
}
