//! What a shard reports to its host and to inspections: its view, metrics, health and progress.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::metrics::{Resources, Sample, ShardMetrics};
use lockgate_engine_base::api::progress::Progress;
use lockgate_engine_base::api::{NodeRequest, Response, SessionKey};
use lockgate_engine_base::config::placement::{METADATA_GROUP, METADATA_SHARD};
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_metadata::wanted_replicas;
use lockgate_engine_partition::partition::replicas::dormancy;
use lockgate_wire::proto::Severity;
use lockgate_wire::{ConnectionId, MonoTime, WallMs, proto};

use super::status::HealthReport;
use super::{Core, Probe, SessionFacts, Shard, node_inspection, readiness};
use crate::monitor::catalog_limits;

impl Shard {
    /// The view that this shard's responses describe.
    pub fn view(&self) -> &Arc<ClusterView> {
        &self.core.env.view
    }

    /// Until then, [`Shard::view`] has every confirmed change of AMQP's definitions. Afterwards it must not route.
    pub fn routing_lease_end(&self) -> MonoTime {
        self.core.env.routing_lease_end()
    }

    /// Identifies a connection of this shard in the cluster.
    pub fn connection_address(&self, connection: ConnectionId) -> proto::AmqpConnection {
        self.core.env.connection_address(self.core.sessions.reference(&self.core.env, SessionKey::direct(connection)))
    }

    /// Describes a connection's session.
    pub fn session_facts(&self, connection: ConnectionId) -> Option<SessionFacts> {
        let session = self.core.sessions.get(SessionKey::direct(connection))?;
        Some(SessionFacts {
            principal: session.identity.principal().cloned(),
            address: session.client.address.clone(),
            has_certificate: session.client.certificate.is_some(),
        })
    }

    /// The current counters and gauges.
    pub fn metrics(&mut self) -> ShardMetrics {
        let is_leader = self.core.metadata.as_ref().is_some_and(|metadata| metadata.controller.leads_in().is_some());
        let members = self.core.raft.host.configuration(METADATA_GROUP).filter(|_| is_leader);
        let catalog = members.map(|members| (METADATA_GROUP, wanted_replicas(&self.core.env.view, members)));
        self.core.replicas.health().gauge(
            &self.core.env,
            &mut self.core.outbox,
            &self.core.raft,
            &self.core.env.view,
            &self.core.router.leaders,
            catalog,
        );
        self.core
            .metadata
            .iter()
            .for_each(|metadata| metadata.gauge(&self.core.env, &mut self.core.outbox, &self.core.env.view));
        self.store.gauge(&self.core.env, &mut self.core.outbox, &self.core.raft, &self.core.replicas);
        self.core.outbox.metrics.replication.catalog_leaderless =
            u64::from(self.core.cluster_status().is_catalog_leaderless());
        self.load().clone()
    }

    /// The metrics with current counters, damage, and gauges of connections, sessions and links. The gauges of replicas
    /// and journals, which cost far more, are those of the last [`Shard::metrics`].
    pub fn load(&mut self) -> &ShardMetrics {
        let metrics = &mut self.core.outbox.metrics;
        self.frontend.gauge(metrics);
        self.core.sessions.gauge(metrics);
        self.core.router.mesh.gauge(&mut metrics.mesh);
        self.core.gateway.gauge(&mut metrics.forward);
        self.core.peers.iter().for_each(|peers| peers.gauge(&mut metrics.replication));
        if self.core.metadata.is_some() {
            metrics.forward.public_brokers =
                if self.core.peers.is_some() { self.core.router.public_brokers() as u64 } else { 1 };
        }
        metrics.publish.in_flight_max_bytes =
            self.core.env.publish_share().min(self.core.env.memory_share(Pool::Publishes));
        metrics.sample = self.monitor.sample.clone();
        metrics.view_version = self.core.env.view.version;
        metrics.logs.damaged_places =
            self.core.replicas.partitions.awake().map(|one| one.damaged_places().0 as u64).sum();
        metrics
    }

    /// How far the shard has applied the catalog and its replicas' logs.
    pub fn progress(&self) -> Progress {
        Progress {
            view_version: self.core.env.view.version,
            is_view_open: self.status.unreported_view.is_none(),
            applied: self.probe().group_statuses().map(|(group, status, _)| (group, status.applied)).collect(),
            is_flushing: self.core.replicas.partitions.awake().any(|partition| partition.files.is_flush_requested()),
        }
    }

    pub(super) fn sample(&mut self, time: WallMs, resources: Resources) {
        let env = &self.core.env;
        let outbox = &mut self.core.outbox;
        let raft = &mut self.core.raft;
        let mut sample = Sample { resources, max_series: env.node.limits.max_series as usize, ..Sample::default() };
        if !self.shutdown.has_begun() {
            dormancy::sample(env, outbox, raft, &mut self.core.replicas, &mut sample);
        }
        sample.leaderless =
            self.core.replicas.health().awaiting_leader(&self.core.router.leaders).map(|id| id.topic).collect();
        sample.is_partial |= !self.status.is_ready || self.shutdown.has_begun();
        if env.shard == METADATA_SHARD {
            catalog_limits::measure(env, &mut sample.limits);
        }
        sample.nodes = env.view.nodes.len() as u32;
        self.monitor.moved_topics.retain(|id| env.view.topic(*id).is_some());
        self.monitor.exchanges.forget_deleted(&env.view);
        self.monitor.record(env.now.mono, time, sample, outbox.traffic.drain().collect());
    }

    /// Updates the node's problems that only its host can see, such as an expired certificate. Shard 0 reports them.
    pub fn sample_host_problems(&mut self, read: impl FnOnce() -> Vec<(Severity, String)>) {
        if self.core.metadata.is_some() {
            self.status.host_problems = read();
        }
    }

    /// Updates the node's Redis errors for inspections. Only shard 0 reads them.
    pub fn sample_redis_errors(&mut self, read: impl FnOnce() -> Vec<proto::RedisError>) {
        if self.core.env.shard.0 == 0 {
            self.monitor.redis_errors = read();
        }
    }

    /// What the shard currently cannot do although it serves, for operators.
    pub fn impairments(&self) -> Vec<String> {
        self.health().rated_impairments().into_iter().map(|(_, message)| message).collect()
    }

    /// Describes the replicas that are still catching up after a restart. Clients are served meanwhile. It ends after
    /// [`CATCH_UP_MS`](crate::limits::CATCH_UP_MS) at the latest, and does not recur.
    pub fn catching_up(&self) -> Option<String> {
        self.status.replicas.catch_up.describe(&self.core.env)
    }

    /// Whether this node has lost most brokers and partitions, as of the last check.
    pub fn is_isolated(&self) -> bool {
        self.status.isolation.is_isolated
    }

    /// Why this node cannot serve its clients.
    pub fn unreadiness(&self) -> Option<String> {
        let metadata = self.core.metadata.as_ref()?;
        let peers = self.core.peers.as_ref().filter(|_| self.status.is_ready);
        peers
            .and_then(|peers| readiness::obstacle(self.core.cluster_status(), peers))
            .or_else(|| metadata.database_unreadiness(&self.core.env, self.status.is_ready))
    }

    /// Carries out this shard's part of a request about its node.
    pub(super) fn inspect_shard(&mut self, request: &NodeRequest) -> Response {
        match request {
            NodeRequest::Inspect(body) if body.cache_id != 0 => {
                let mut cache = node_inspection::cache_part(&self.core.env, self.monitor.redis_clients, body);
                cache.is_unready = self.unreadiness().is_some();
                cache.has_unblocked = body.unblock.is_some_and(|client| self.unblock(body.cache_id, client));
                proto::InspectNodeOk { cache: Some(cache), ..Default::default() }.into()
            }
            NodeRequest::Inspect(body) => {
                let Resources { memory_bytes, memory_limit_bytes, volume_bytes, volume_free_bytes } =
                    self.monitor.sample.resources;
                let mut part = self.health().inspection(body);
                let balancer = &mut self.core.relocation.balancer;
                if body.rebalance_shards && self.core.env.shard == METADATA_SHARD {
                    balancer.rebalance(&self.core.env, &self.core.outbox.locations, |_| true);
                }
                part.planned_shard_moves = balancer.pending(&self.core.env, &self.core.outbox.locations) as u32;
                part.shards.push(self.core.relocation.load.describe(
                    &self.core.env,
                    &self.core.replicas,
                    part.connection_count,
                ));
                part.memory_pools = self.core.env.memory().describe();
                part.redis_errors.clone_from(&self.monitor.redis_errors);
                proto::InspectNodeOk { memory_bytes, memory_limit_bytes, volume_bytes, volume_free_bytes, ..part }
                    .into()
            }
            NodeRequest::Activity(body) => self.monitor.report(body).into(),
            NodeRequest::Close(body) => {
                let id = ConnectionId(body.connection_id);
                let existed = body.incarnation == self.core.env.node.incarnation
                    && (self.core.sessions.disconnect(&self.core.env, &mut self.core.outbox, id)
                        || self.core.relocation.sessions.close_in_transit(&self.core.env, id));
                proto::CloseConnectionOk { existed }.into()
            }
        }
    }

    /// Returns whether this shard has the Redis client, and it was blocked.
    fn unblock(&mut self, cache_id: u64, client: proto::UnblockClient) -> bool {
        let env = &self.core.env;
        let found = self.monitor.unblock_client.zip(env.view.topic(lockgate_wire::TopicId(cache_id)));
        let was_blocked = found.is_some_and(|(unblock, topic)| unblock(&topic.name, client));
        if was_blocked {
            self.core.sessions.push_unblocked(env, client.client_id);
        }
        was_blocked
    }

    pub(super) fn health(&self) -> HealthReport<'_> {
        let Self { core, frontend, store, objects, status, monitor, .. } = self;
        let Core { outbox, raft, replicas, sessions, .. } = core;
        HealthReport {
            cluster: core.cluster_status(),
            outbox,
            raft,
            replicas,
            sessions,
            frontend,
            store,
            objects,
            status,
            limits: &monitor.sample.limits,
        }
    }

    /// The inner state, for checks.
    pub fn probe(&self) -> Probe<'_> {
        Probe { core: &self.core }
    }
}
