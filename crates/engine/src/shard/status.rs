//! Readiness, health and metrics, gathered from the components.

use lockgate_catalog::view::CATALOG;
use lockgate_consensus::GroupStatus;
use lockgate_wire::proto::Severity;
use lockgate_wire::{Error, GroupId, MonoTime, NodeId, PartitionId, ReplicaId, Term, proto};

use super::Shard;
use crate::api::Origin;
use crate::api::mesh::{Message, ShardHealth};
use crate::cluster::Peers;
use crate::controller::{METADATA_GROUP, METADATA_SHARD};
use crate::limits::{NAMED_MAX, REPLACE_EVERY_MS};
use crate::metadata::wanted_replicas;
use crate::metrics::ShardMetrics;
use crate::node_inspection::{self, NodeInspections};
use crate::output::Output;
use crate::replica::contradiction;
use crate::replica::{CatchUp, LagWatch, LeaderWatch};
use crate::session::ConnectionUse;
use crate::store::wants_space;

/// What the shard has reported about itself.
#[derive(Default)]
pub(super) struct Status {
    pub(super) is_ready: bool,
    /// A view version that is applied and not yet reported to the controller.
    pub(super) unreported_view: Option<u64>,
    next_inspection: MonoTime,
    leader_watch: LeaderWatch,
    lag_watch: LagWatch,
    catch_up: CatchUp,
    /// What shard 0 was last told for the heartbeats.
    health: ShardHealth,
    pub(super) node_inspections: NodeInspections,
}

impl Status {
    pub(super) fn inspect_now(&mut self) {
        self.next_inspection = MonoTime(0);
    }
}

impl Shard {
    /// The current counters and gauges.
    pub fn metrics(&mut self) -> ShardMetrics {
        let is_leader = self.metadata.as_ref().is_some_and(|metadata| metadata.controller.leads_in().is_some());
        let members = self.core.host.configuration(METADATA_GROUP).filter(|_| is_leader);
        let catalog = members.map(|members| (METADATA_GROUP, wanted_replicas(&self.view, members)));
        self.replicas.gauge(&mut self.core, &self.view, &self.router.leaders, catalog);
        self.metadata.iter().for_each(|metadata| metadata.gauge(&mut self.core, &self.view));
        self.store.gauge(&mut self.core, &self.replicas);
        self.core.metrics.catalog_leaderless = u64::from(self.is_catalog_leaderless());
        let metrics = &mut self.core.metrics;
        self.frontend.gauge(metrics);
        self.sessions.gauge(metrics);
        self.router.mesh.gauge(metrics);
        self.gateway.gauge(metrics);
        self.peers.iter().for_each(|peers| peers.gauge(metrics));
        if self.metadata.is_some() {
            metrics.forward.public_brokers = if self.peers.is_some() { self.router.public_brokers() as u64 } else { 1 };
        }
        metrics.publish_in_flight_max_bytes = self.core.node.limits.publish_bytes_per_shard;
        metrics.view_version = self.view.version;
        metrics.clone()
    }

    /// What each session currently uses.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionUse> + '_ {
        self.sessions.uses()
    }

    /// The progress of each running replica, the catalog's included, with the term of its last committed entry if that
    /// is known. For comparing nodes.
    pub fn group_statuses(&self) -> impl Iterator<Item = (GroupId, GroupStatus, Option<Term>)> + '_ {
        let (host, catalog) = (&self.core.host, self.metadata.as_ref().map(|_| METADATA_GROUP));
        let groups = self.replicas.partitions.values().map(|partition| partition.replica.group).chain(catalog);
        groups.filter_map(move |group| Some((group, host.status(group)?, host.committed_term(group))))
    }

    /// A running replica's id, and the voters of its group as far as it has applied the log. For comparing nodes.
    pub fn group_voters(&self, group: GroupId) -> Option<(ReplicaId, impl Iterator<Item = ReplicaId> + '_)> {
        let configuration = self.core.host.configuration(group)?;
        Some((
            self.core.host.replica(group)?,
            configuration.voters.iter().chain(&configuration.voters_outgoing).copied(),
        ))
    }

    /// What the shard currently cannot do although it serves, for operators.
    pub fn impairments(&self) -> Vec<String> {
        self.rated_impairments().into_iter().map(|(_, message)| message).collect()
    }

    fn rated_impairments(&self) -> Vec<(Severity, String)> {
        let core = &self.core;
        if let Some(poison) = core.poison() {
            return vec![(Severity::Warning, format!("shard {} rejects writes: {poison}", core.shard))];
        }
        let mut warnings = self.store.impairments(core, &self.replicas);
        warnings.extend(self.frontend.connections.impairments(core, &self.sessions));
        warnings.extend(self.frontend.connections.recent_rejection(core));
        warnings.extend(self.metadata.as_ref().and_then(|metadata| metadata.impairment(core)));
        warnings.extend(LeaderWatch::describe(core, &self.view, &self.awaiting_leader(), &self.unreachable()));
        warnings
            .extend(self.metadata.iter().flat_map(|metadata| metadata.controller.growths_held_up()).take(NAMED_MAX));
        warnings.extend(self.replicas.impairments(core));
        let mut all: Vec<_> = warnings.into_iter().map(|message| (Severity::Warning, message)).collect();
        all.extend(self.router.impairment(core).map(|message| (Severity::Critical, message)));
        all.extend(self.replicas.clock_skew(core).map(|message| (Severity::Notice, message)));
        all
    }

    pub(super) fn inspect(&mut self, origin: Origin, request: proto::InspectNode) -> Result<(), Error> {
        if let Some(id) = self.status.node_inspections.start(&mut self.core, self.peers.as_mut(), origin, request)? {
            let part = self.inspection(request.max_connections as usize);
            self.status.node_inspections.add(&mut self.core, id, part);
        }
        Ok(())
    }

    pub(super) fn inspection(&self, max_connections: usize) -> proto::InspectNodeOk {
        let mut impairments = self.rated_impairments();
        impairments.extend(self.replicas.outage(&self.core).map(|message| (Severity::Critical, message)));
        let catching_up = self.catching_up().filter(|_| self.status.catch_up.is_lagging());
        let lag = self.status.lag_watch.describe(&self.core).into_iter().chain(catching_up);
        impairments.extend(lag.map(|message| (Severity::Warning, message)));
        node_inspection::part(&self.core, &self.sessions, impairments, max_connections)
    }

    /// Describes the replicas that are still catching up after a restart. Clients are served meanwhile. It ends after
    /// [`CATCH_UP_MS`](crate::limits::CATCH_UP_MS) at the latest, and does not recur.
    pub fn catching_up(&self) -> Option<String> {
        self.status.catch_up.describe(&self.core)
    }

    /// Why the metadata database keeps this node from being ready.
    pub fn awaited_database(&self) -> Option<String> {
        self.metadata.as_ref()?.database_unreadiness(&self.core, self.status.is_ready)
    }

    /// Reports a view to the controller once its replicas are open. The first report makes the shard ready.
    pub(super) fn report_view(&mut self) {
        let Some(version) = self.status.unreported_view else { return };
        // A client that is told that a topic now syncs every write assumes that for all of its records.
        let is_busy = self.core.host.waits_to_leave_buffered()
            || self.replicas.partitions.values().any(|partition| partition.replica.is_opening());
        // Until the catalog has this node with its visibility, clients would not be sent here, or would wrongly be.
        let own = self.view.nodes.get(&self.core.node.node);
        let is_registered = own.is_some_and(|own| own.is_private || !self.core.node.is_private());
        if (is_busy && self.core.poison().is_none()) || !(self.status.is_ready || is_registered) {
            return;
        }
        self.status.unreported_view = None;
        self.tell(METADATA_SHARD, Message::ViewTaken { version });
        self.with_metadata(|metadata, cx| metadata.controller.look_after(cx.core, false));
        if !std::mem::replace(&mut self.status.is_ready, true) {
            self.replicas.check_clock(&mut self.core);
            self.status.catch_up.start(&self.core, &self.replicas);
            self.core.out.push(Output::Ready);
        }
    }

    pub(super) fn next_inspection(&self) -> Option<MonoTime> {
        (self.peers.is_some() && !self.shutdown.has_begun()).then_some(self.status.next_inspection)
    }

    /// Checks every replica for a leader, for lag and for lost data. That is too much work for every round.
    pub(super) fn inspect_replicas(&mut self) {
        let now = self.core.now.mono;
        if self.next_inspection().is_none_or(|at| at > now) {
            return;
        }
        self.status.next_inspection = now.plus_ms(REPLACE_EVERY_MS);
        // A node can announce leaderships and fail before a link to it is up. No link then goes down.
        if let Some(peers) = &self.peers {
            let gone = peers.unreachable().filter(|node| !peers.has_inbound(*node));
            gone.for_each(|node| self.router.leaders.lost_if_leading(node));
        }
        // A starting node reports what it waits for, and a failed journal its consequences.
        if self.status.is_ready && self.core.poison().is_none() {
            let (waiting, unreachable) = (self.awaiting_leader(), self.unreachable());
            self.status.leader_watch.check(&mut self.core, &self.view, &waiting, &unreachable);
        }
        self.status.lag_watch.check(&self.core, &self.replicas);
        self.status.catch_up.check(&self.core, &self.replicas);
        self.replicas.set_aside.check_removal(&mut self.core);
        contradiction::record_cache_commits(&mut self.core, &self.replicas);
        let mut reports = self.replicas.replacement_reports(&self.core, wants_space(&self.core, &self.replicas));
        // A contradicted catalog is replaced only once its copy is durable.
        let metadata = self.metadata.as_ref().filter(|_| !self.replicas.set_aside.is_busy_with(CATALOG));
        reports.extend(metadata.and_then(|metadata| metadata.advance_replacement(&mut self.core, &self.view)));
        self.core.reports.extend(reports);
        if self.core.is_drained {
            self.replicas.shed_leaderships(&mut self.core);
        }
        let health = self.replicas.health(&self.core);
        if health != self.status.health {
            self.status.health = health.clone();
            self.tell(METADATA_SHARD, Message::Health(health));
        }
    }

    fn is_catalog_leaderless(&self) -> bool {
        let Some(metadata) = self.metadata.as_ref().filter(|_| self.peers.is_some()) else { return false };
        self.router.leaders.of(CATALOG).is_none_or(|leader| metadata.has_resigned(&self.core, leader))
    }

    fn awaiting_leader(&self) -> Vec<PartitionId> {
        let catalog = self.is_catalog_leaderless().then_some(CATALOG);
        self.replicas.awaiting_leader(&self.router.leaders).chain(catalog).collect()
    }

    fn unreachable(&self) -> Vec<NodeId> {
        self.peers.iter().flat_map(Peers::unreachable).collect()
    }
}
