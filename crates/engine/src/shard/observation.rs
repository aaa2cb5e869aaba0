//! What a host can read from a shard: metrics, health and progress.

use lockgate_catalog::view::ClusterView;
use lockgate_consensus::GroupStatus;
use lockgate_wire::proto::Severity;
use lockgate_wire::{GroupId, MonoTime, ReplicaId, Term};

use super::status::HealthReport;
use super::{Shard, readiness};
use crate::api::metrics::ShardMetrics;
use crate::api::progress::Progress;
use crate::config::memory_pools::Pool;
use crate::config::placement::METADATA_GROUP;
use crate::metadata::wanted_replicas;
use crate::session::ConnectionUse;

impl Shard {
    /// The current counters and gauges.
    pub fn metrics(&mut self) -> ShardMetrics {
        let is_leader = self.metadata.as_ref().is_some_and(|metadata| metadata.controller.leads_in().is_some());
        let members = self.raft.host.configuration(METADATA_GROUP).filter(|_| is_leader);
        let catalog = members.map(|members| (METADATA_GROUP, wanted_replicas(&self.view, members)));
        self.replicas.health().gauge(
            &self.env,
            &mut self.outbox,
            &self.raft,
            &self.view,
            &self.router.leaders,
            catalog,
        );
        self.metadata.iter().for_each(|metadata| metadata.gauge(&self.env, &mut self.outbox, &self.view));
        self.store.gauge(&self.env, &mut self.outbox, &self.raft, &self.replicas);
        self.outbox.metrics.catalog_leaderless = u64::from(self.health().is_catalog_leaderless());
        self.load().clone()
    }

    /// The metrics with current counters, damage, and gauges of connections, sessions and links. The gauges of replicas
    /// and journals, which cost far more, are those of the last [`Shard::metrics`].
    pub fn load(&mut self) -> &ShardMetrics {
        let metrics = &mut self.outbox.metrics;
        self.frontend.gauge(metrics);
        self.sessions.gauge(metrics);
        self.router.mesh.gauge(metrics);
        self.gateway.gauge(metrics);
        self.peers.iter().for_each(|peers| peers.gauge(metrics));
        if self.metadata.is_some() {
            metrics.forward.public_brokers = if self.peers.is_some() { self.router.public_brokers() as u64 } else { 1 };
        }
        metrics.publish_in_flight_max_bytes = self.env.publish_share().min(self.env.memory_share(Pool::Publishes));
        metrics.sample = self.monitor.sample.clone();
        metrics.view_version = self.view.version;
        metrics.damaged_places = self.replicas.partitions.values().map(|one| one.damaged_places().0 as u64).sum();
        metrics
    }

    /// How far the shard has applied the catalog and its replicas' logs.
    pub fn progress(&self) -> Progress {
        Progress {
            view_version: self.view.version,
            is_view_open: self.status.unreported_view.is_none(),
            applied: self.group_statuses().map(|(group, status, _)| (group, status.applied)).collect(),
            is_flushing: self.replicas.partitions.values().any(|partition| partition.files.is_flush_requested()),
        }
    }

    /// What each session currently uses.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionUse> + '_ {
        self.sessions.uses()
    }

    /// The progress of each running replica, the catalog's included, with the term of its last committed entry if that
    /// is known. For comparing nodes.
    pub fn group_statuses(&self) -> impl Iterator<Item = (GroupId, GroupStatus, Option<Term>)> + '_ {
        let (host, catalog) = (&self.raft.host, self.metadata.as_ref().map(|_| METADATA_GROUP));
        let groups = self.replicas.partitions.values().map(|partition| partition.replica.group).chain(catalog);
        groups.filter_map(move |group| Some((group, host.status(group)?, host.committed_term(group))))
    }

    /// Whether a replica here would serve a read at this time. For comparing nodes.
    pub fn has_leader_lease(&self, group: GroupId, now: MonoTime) -> bool {
        self.raft.host.has_lease(group, now)
    }

    /// The leader that this shard reports for a partition. For comparing nodes.
    pub fn known_leader(&self, partition: lockgate_wire::PartitionId) -> Option<lockgate_wire::NodeId> {
        self.router.leaders.of(partition)
    }

    /// The synced journal's limit in effect, and the uncommitted bytes that may extend it. For checking the bounds.
    pub fn journal_limit_and_uncommitted_bytes(&self) -> (u64, u64) {
        (self.raft.journals.synced.limit_bytes(), self.raft.host.uncommitted_tails_bytes())
    }

    /// The view by whose rules the shard may have deleted data in its last round. For comparing nodes.
    pub fn deleting_view(&self) -> Option<&ClusterView> {
        self.env.may_delete().then_some(&self.view)
    }

    /// A running replica's id, and the voters of its group as far as it has applied the log. For comparing nodes.
    pub fn group_voters(&self, group: GroupId) -> Option<(ReplicaId, impl Iterator<Item = ReplicaId> + '_)> {
        let configuration = self.raft.host.configuration(group)?;
        Some((
            self.raft.host.replica(group)?,
            configuration.voters.iter().chain(&configuration.voters_outgoing).copied(),
        ))
    }

    /// Updates the node's problems that only its host can see, such as an expired certificate. Shard 0 reports them.
    pub fn sample_host_problems(&mut self, read: impl FnOnce() -> Vec<(Severity, String)>) {
        if self.metadata.is_some() {
            self.status.host_problems = read();
        }
    }

    /// What the shard currently cannot do although it serves, for operators.
    pub fn impairments(&self) -> Vec<String> {
        self.health().rated_impairments().into_iter().map(|(_, message)| message).collect()
    }

    /// Describes the replicas that are still catching up after a restart. Clients are served meanwhile. It ends after
    /// [`CATCH_UP_MS`](crate::limits::CATCH_UP_MS) at the latest, and does not recur.
    pub fn catching_up(&self) -> Option<String> {
        self.status.catch_up.describe(&self.env)
    }

    /// Whether this node has lost most brokers and partitions, as of the last check.
    pub fn is_isolated(&self) -> bool {
        self.status.is_isolated
    }

    /// Why this node cannot serve its clients.
    pub fn unreadiness(&self) -> Option<String> {
        let metadata = self.metadata.as_ref()?;
        let peers = self.peers.as_ref().filter(|_| self.status.is_ready);
        peers
            .and_then(|peers| readiness::obstacle(&self.health(), peers))
            .or_else(|| metadata.database_unreadiness(&self.env, self.status.is_ready))
    }

    pub(super) fn health(&self) -> HealthReport<'_> {
        let Self { env, outbox, raft, frontend, sessions, router, replicas, store, objects, status, .. } = self;
        let (peers, metadata) = (self.peers.as_ref(), self.metadata.as_ref());
        HealthReport {
            env,
            outbox,
            raft,
            view: &self.view,
            frontend,
            sessions,
            router,
            peers,
            replicas,
            metadata,
            store,
            objects,
            status,
        }
    }
}
