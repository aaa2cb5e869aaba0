//! Readiness, health and metrics, gathered from the components.

use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::api::metrics::LimitUse;
use lockgate_engine_base::api::output::Output;
use lockgate_engine_base::config::limits::NAMED_MAX;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_log::objects::Objects;
use lockgate_engine_partition::partition::replicas::{LeaderWatch, Replicas};
use lockgate_engine_session::frontend::Frontend;
use lockgate_engine_session::session::Sessions;
use lockgate_wire::proto::Severity;
use lockgate_wire::{PartitionId, Reason, proto};

use super::cluster_status::ClusterStatus;
use super::fitness::Fitness;
use super::node_inspection;
use super::readiness::Isolation;
use super::replica_watch::ReplicaWatch;
use super::resources::Resources;
use crate::store::Store;

/// What the shard knows and has reported about itself.
#[derive(Default)]
pub(super) struct Status {
    pub(super) is_ready: bool,
    /// A view version that is applied and not yet reported to the controller.
    pub(super) unreported_view: Option<u64>,
    pub(super) replicas: ReplicaWatch,
    pub(super) isolation: Isolation,
    pub(super) fitness: Fitness,
    pub(super) resources: Resources,
    pub(super) host_problems: Vec<(Severity, String)>,
}

impl Status {
    /// The version of a view to report to the controller, once its replicas are open.
    pub(super) fn take_open_view(&mut self, env: &Env, raft: &Raft, replicas: &Replicas) -> Option<u64> {
        self.unreported_view?;
        // A client that is told that a topic now syncs every write assumes that for all of its records.
        let is_busy = raft.host.waits_to_leave_buffered()
            || replicas.partitions.awake().any(|partition| partition.replica.is_opening());
        // Until the catalog has this node with its visibility, clients would not be sent here, or would wrongly be.
        let own = env.view.nodes.get(&env.node.node);
        let is_registered = own.is_some_and(|own| own.is_private || !env.node.is_private());
        if (is_busy && raft.poison().is_none()) || !(self.is_ready || is_registered) {
            return None;
        }
        self.unreported_view.take()
    }

    /// The first report of a view makes the shard ready.
    pub(super) fn view_reported(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, replicas: &Replicas) {
        if !std::mem::replace(&mut self.is_ready, true) {
            replicas.health().check_clock(env, outbox);
            self.replicas.catch_up.start(env, raft, replicas);
            outbox.outputs.push(Output::Ready);
        }
    }
}

/// A read-only view of the shard's components, for health reports.
pub(super) struct HealthReport<'a> {
    pub(super) cluster: ClusterStatus<'a>,
    pub(super) outbox: &'a Outbox,
    pub(super) raft: &'a Raft,
    pub(super) replicas: &'a Replicas,
    pub(super) sessions: &'a Sessions,
    pub(super) frontend: &'a Frontend,
    pub(super) store: &'a Store,
    pub(super) objects: &'a Objects,
    pub(super) status: &'a Status,
    pub(super) limits: &'a LimitUse,
}

impl HealthReport<'_> {
    pub(super) fn rated_impairments(&self) -> Vec<(Severity, String)> {
        let env = self.cluster.env;
        let raft = self.raft;
        if let Some(poison) = raft.poison() {
            return vec![(Severity::Warning, format!("shard {} rejects writes: {poison}", env.shard))];
        }
        let mut warnings = self.store.impairments(env, raft, self.replicas);
        warnings.extend(
            self.store.journals.slow_disk.write_ms(env.now.mono).filter(|_| self.cluster.peers.is_some()).map(|ms| {
                format!(
                    "shard {}: the disk is slow (a journal write took {ms} ms); check the device and its load",
                    env.shard
                )
            }),
        );
        // Partitions without a leader have their own, more urgent message.
        let is_serving = || self.replicas.health().awaiting_leader(&self.cluster.router.leaders).next().is_none();
        if env.stale_view_ms().is_some()
            && is_serving()
            && self.cluster.metadata.is_some()
            && env.node.has_broker_role()
        {
            let message = "retention, compaction and eviction are paused, because this node may have missed a change of \
                           settings; reconnect it to the controller";
            warnings.push(message.into());
        }
        warnings.extend(self.slow_links());
        warnings.extend(self.frontend.connections.impairments(env, self.sessions));
        warnings.extend(self.frontend.connections.recent_rejection(env));
        warnings.extend(self.cluster.metadata.and_then(|metadata| metadata.impairment(env)));
        let mut waiting = self.cluster.awaiting_leader(self.replicas);
        let unreachable = self.cluster.unreachable();
        let is_first_election = |id: PartitionId| {
            id != CATALOG
                && !self.cluster.router.leaders.has_had_leader(id)
                && self.status.replicas.leader_watch.is_recent(env.now.mono, id)
        };
        waiting.retain(|id| !(unreachable.is_empty() && is_first_election(*id)));
        warnings.extend(LeaderWatch::describe(env, &self.cluster.env.view, &waiting, &unreachable));
        warnings.extend(
            self.cluster.metadata.iter().flat_map(|metadata| metadata.controller.blocked_expansions()).take(NAMED_MAX),
        );
        warnings.extend(self.replicas.health().impairments(env));
        warnings.extend(self.replicas.doubts.impairments(env, raft, self.replicas.health()));
        let mut all: Vec<_> = warnings.into_iter().map(|message| (Severity::Warning, message)).collect();
        all.extend(self.status.resources.watermarks.impairment(env));
        let full = env.tenants.full.values().filter(|_| self.cluster.metadata.is_some()).take(NAMED_MAX);
        all.extend(full.map(|error| (Severity::Notice, error.message.clone())));
        all.extend(self.cluster.router.impairment(env).map(|message| (Severity::Critical, message)));
        all.extend(self.replicas.health().clock_skew(env).map(|message| (Severity::Notice, message)));
        let severity = |is_reached| if is_reached { Severity::Warning } else { Severity::Notice };
        all.extend(self.limits.warnings().map(|(message, is_reached)| (severity(is_reached), message)));
        all.extend(self.backup_impairments());
        all.extend_from_slice(&self.status.host_problems);
        all
    }

    /// Only shard 0 reports them.
    fn slow_links(&self) -> Option<String> {
        let peers = self.cluster.peers.filter(|_| self.cluster.metadata.is_some())?;
        let nodes = Vec::from_iter(peers.slow_links().take(NAMED_MAX).map(|node| node.to_string()));
        (!nodes.is_empty()).then(|| {
            format!(
                "slow links to nodes {}: round trips take longer than a leader lease; check the network and its load",
                nodes.join(", ")
            )
        })
    }

    fn backup_impairments(&self) -> Vec<(Severity, String)> {
        let backups = self.cluster.metadata.map(|metadata| &metadata.backups);
        let partitions = &self.replicas.partitions;
        let error = self.objects.error(self.cluster.env).or_else(|| backups?.store_error());
        let error = error.or_else(|| partitions.awake().find_map(|partition| partition.upload_error(self.cluster.env)));
        let mut all = backups.map(|backups| backups.impairments(self.cluster.env)).unwrap_or_default();
        all.extend(error.map(|error| (Severity::Warning, format!("object store: {error}"))));
        let mut held = partitions.awake().filter(|partition| partition.is_retention_held());
        all.extend(held.next().and_then(|first| self.cluster.env.view.topic(first.id.topic)).map(|topic| {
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
        impairments.extend(
            self.replicas.health().outage(self.cluster.env, self.raft).map(|message| (Severity::Critical, message)),
        );
        let leases = self.status.replicas.lease_watch.describe(self.cluster.env, self.raft, self.replicas);
        impairments.extend(leases.map(|message| (Severity::Critical, message)));
        let catching_up = self
            .status
            .replicas
            .catch_up
            .describe(self.cluster.env)
            .filter(|_| self.status.replicas.catch_up.is_lagging());
        let lag = self.status.replicas.lag_watch.describe(self.cluster.env, self.raft).into_iter().chain(catching_up);
        impairments.extend(lag.map(|message| (Severity::Warning, message)));
        let awaited = self.cluster.router.awaited.reports(self.cluster.env.now.mono, &self.cluster.env.view);
        let awaited = awaited.map(|message| (Severity::Notice, Some(Reason::AwaitedTopic), message));
        let disk = &self.status.resources.watermarks;
        let shortage = disk.shortage();
        let alarm = disk.warning(self.cluster.env).filter(|_| shortage.is_full || !shortage.topic_ids.is_empty());
        let reason = |message: &str| (alarm.as_deref() == Some(message)).then_some(Reason::DiskWatermark);
        let impairments =
            impairments.into_iter().map(|(severity, message)| (severity, reason(&message), message)).chain(awaited);
        node_inspection::part(self.cluster.env, self.outbox, self.sessions, impairments, request)
    }
}
