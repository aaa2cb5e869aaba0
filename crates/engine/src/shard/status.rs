//! Readiness, health and metrics, gathered from the components.

use lockgate_catalog::view::CATALOG;
use lockgate_wire::proto::Severity;
use lockgate_wire::{PartitionId, Reason, proto};

use super::fitness::Fitness;
use super::readiness::Isolation;
use super::replica_watch::{ReplicaWatch, awaiting_leader, unreachable};
use super::resources::Resources;
use super::{Core, node_inspection};
use crate::api::mesh::Message;
use crate::api::output::Output;
use crate::config::limits::NAMED_MAX;
use crate::config::placement::METADATA_SHARD;
use crate::frontend::Frontend;
use crate::objects::Objects;
use crate::partition::replicas::LeaderWatch;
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
    /// Reports a view to the controller once its replicas are open. The first report makes the shard ready.
    pub(super) fn report_view(&mut self, core: &mut Core) {
        let Some(version) = self.unreported_view else { return };
        // A client that is told that a topic now syncs every write assumes that for all of its records.
        let is_busy = core.raft.host.waits_to_leave_buffered()
            || core.replicas.partitions.values().any(|partition| partition.replica.is_opening());
        // Until the catalog has this node with its visibility, clients would not be sent here, or would wrongly be.
        let own = core.view.nodes.get(&core.env.node.node);
        let is_registered = own.is_some_and(|own| own.is_private || !core.env.node.is_private());
        if (is_busy && core.raft.poison().is_none()) || !(self.is_ready || is_registered) {
            return;
        }
        self.unreported_view = None;
        core.notify(METADATA_SHARD, Message::ViewTaken { version });
        core.with_metadata(|metadata, cx| metadata.controller.maintain(cx.env, cx.outbox, cx.raft, false));
        if !std::mem::replace(&mut self.is_ready, true) {
            core.replicas.health().check_clock(&core.env, &mut core.outbox);
            self.replicas.catch_up.start(&core.env, &core.raft, &core.replicas);
            core.outbox.outputs.push(Output::Ready);
        }
    }
}

/// A read-only view of the shard's components, for health reports.
pub(super) struct HealthReport<'a> {
    pub(super) core: &'a Core,
    pub(super) frontend: &'a Frontend,
    pub(super) store: &'a Store,
    pub(super) objects: &'a Objects,
    pub(super) status: &'a Status,
}

impl HealthReport<'_> {
    pub(super) fn rated_impairments(&self) -> Vec<(Severity, String)> {
        let (env, raft) = (&self.core.env, &self.core.raft);
        if let Some(poison) = raft.poison() {
            return vec![(Severity::Warning, format!("shard {} rejects writes: {poison}", env.shard))];
        }
        let mut warnings = self.store.impairments(env, raft, &self.core.replicas);
        warnings.extend(
            self.store.journals.slow_disk.write_ms(env.now.mono).filter(|_| self.core.peers.is_some()).map(|ms| {
                format!(
                    "shard {}: the disk is slow (a journal write took {ms} ms); check the device and its load",
                    env.shard
                )
            }),
        );
        // Partitions without a leader have their own, more urgent message.
        let is_serving = || self.core.replicas.health().awaiting_leader(&self.core.router.leaders).next().is_none();
        if env.stale_view_ms().is_some() && is_serving() && self.core.metadata.is_some() && env.node.has_broker_role() {
            let message = "retention, compaction and eviction are paused, because this node may have missed a change of \
                           settings; reconnect it to the controller";
            warnings.push(message.into());
        }
        warnings.extend(self.slow_links());
        warnings.extend(self.frontend.connections.impairments(env, &self.core.sessions));
        warnings.extend(self.frontend.connections.recent_rejection(env));
        warnings.extend(self.core.metadata.as_ref().and_then(|metadata| metadata.impairment(env)));
        let (mut waiting, unreachable) = (awaiting_leader(self.core), unreachable(self.core));
        let is_first_election = |id: PartitionId| {
            id != CATALOG
                && !self.core.router.leaders.has_had_leader(id)
                && self.status.replicas.leader_watch.is_recent(env.now.mono, id)
        };
        waiting.retain(|id| !(unreachable.is_empty() && is_first_election(*id)));
        warnings.extend(LeaderWatch::describe(env, &self.core.view, &waiting, &unreachable));
        warnings.extend(
            self.core.metadata.iter().flat_map(|metadata| metadata.controller.blocked_expansions()).take(NAMED_MAX),
        );
        warnings.extend(self.core.replicas.health().impairments(env));
        warnings.extend(self.core.replicas.doubts.impairments(env, raft, self.core.replicas.health()));
        let mut all: Vec<_> = warnings.into_iter().map(|message| (Severity::Warning, message)).collect();
        all.extend(self.status.resources.watermarks.impairment(env));
        let full = env.full_tenants.values().filter(|_| self.core.metadata.is_some()).take(NAMED_MAX);
        all.extend(full.map(|error| (Severity::Notice, error.message.clone())));
        all.extend(self.core.router.impairment(env).map(|message| (Severity::Critical, message)));
        all.extend(self.core.replicas.health().clock_skew(env).map(|message| (Severity::Notice, message)));
        all.extend(self.backup_impairments());
        all.extend_from_slice(&self.status.host_problems);
        all
    }

    /// Only shard 0 reports them.
    fn slow_links(&self) -> Option<String> {
        let peers = self.core.peers.as_ref().filter(|_| self.core.metadata.is_some())?;
        let nodes = Vec::from_iter(peers.slow_links().take(NAMED_MAX).map(|node| node.to_string()));
        (!nodes.is_empty()).then(|| {
            format!(
                "slow links to nodes {}: round trips take longer than a leader lease; check the network and its load",
                nodes.join(", ")
            )
        })
    }

    fn backup_impairments(&self) -> Vec<(Severity, String)> {
        let (backups, partitions) =
            (self.core.metadata.as_ref().map(|metadata| &metadata.backups), &self.core.replicas.partitions);
        let error = self.objects.error(&self.core.env).or_else(|| backups?.store_error());
        let error = error.or_else(|| partitions.values().find_map(|partition| partition.upload_error(&self.core.env)));
        let mut all = backups.map(|backups| backups.impairments(&self.core.env)).unwrap_or_default();
        all.extend(error.map(|error| (Severity::Warning, format!("object store: {error}"))));
        let mut held = partitions.values().filter(|partition| partition.is_retention_held());
        all.extend(held.next().and_then(|first| self.core.view.topic(first.id.topic)).map(|topic| {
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
            self.core
                .replicas
                .health()
                .outage(&self.core.env, &self.core.raft)
                .map(|message| (Severity::Critical, message)),
        );
        let leases = self.status.replicas.lease_watch.describe(&self.core.env, &self.core.raft, &self.core.replicas);
        impairments.extend(leases.map(|message| (Severity::Critical, message)));
        let catching_up = self
            .status
            .replicas
            .catch_up
            .describe(&self.core.env)
            .filter(|_| self.status.replicas.catch_up.is_lagging());
        let lag =
            self.status.replicas.lag_watch.describe(&self.core.env, &self.core.raft).into_iter().chain(catching_up);
        impairments.extend(lag.map(|message| (Severity::Warning, message)));
        let awaited = self.core.router.awaited.reports(self.core.env.now.mono, &self.core.view);
        let awaited = awaited.map(|message| (Severity::Notice, Some(Reason::AwaitedTopic), message));
        let disk = &self.status.resources.watermarks;
        let shortage = disk.shortage();
        let alarm = disk.warning(&self.core.env).filter(|_| shortage.is_full || !shortage.topic_ids.is_empty());
        let reason = |message: &str| (alarm.as_deref() == Some(message)).then_some(Reason::DiskWatermark);
        let impairments =
            impairments.into_iter().map(|(severity, message)| (severity, reason(&message), message)).chain(awaited);
        node_inspection::part(&self.core.env, &self.core.outbox, &self.core.sessions, impairments, request)
    }
}
