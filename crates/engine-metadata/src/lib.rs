//! A node's part in the catalog, which lives on shard 0.
//!
//! It owns the node's replica of the catalog and its log, the node's registration and heartbeats, and the requests for
//! the [`controller`]. On the catalog's leader it also plans placement. It publishes views, and holds no partition.

#![allow(missing_docs, reason = "only the engine's own crates use this one")]

mod admin_recovery;
mod assignments;
mod backups;
mod bootstrap;
mod clone;
mod control;
pub mod controller;
mod database;
mod debounce;
mod export;
mod feed;
mod follower;
mod heartbeat;
mod liveness;
mod log;
mod membership;
mod operations;
mod planner;
mod producer_ids;
mod queries;
mod recovery;
mod refresh;
mod registration;
mod report;
mod tenancy;
mod usage;
mod view_lease;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::Command;
use lockgate_catalog::features::{BACKENDS, MEMBERSHIP, PLACEMENT};
use lockgate_catalog::limits::DEFAULT_REPLICATION_FACTOR;
use lockgate_catalog::view::{CATALOG, ClusterView, catalog_replica_parts};
use lockgate_consensus::Event;
use lockgate_engine_base::api::mesh::ShardHealth;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{
    ClusterRequest, ControllerRequest, Fence, Origin, Response, database as protocol, not_enabled,
};
use lockgate_engine_base::config::NodeConfig;
use lockgate_engine_base::config::limits::CONTROLLER_OVERDUE_MS;
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Env, Leaders, Outbox, Raft};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_cluster::routing::Detours;
use lockgate_storage::disk::DiskResult;
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, OutFrame, PartitionId, ShardId, proto};

use self::admin_recovery::AdminRecovery;
pub use self::backups::Backups;
use self::controller::{Controller, OF_NODE};
pub use self::database::Leadership;
use self::database::{Database, Local};
use self::feed::Feed;
use self::follower::Follower;
use self::heartbeat::Heartbeats;
pub use self::membership::{advance_replacement, locate_replicas, observe, wanted_replicas};
use self::planner::Planner;
use self::producer_ids::LocalProducerIds;
pub use self::queries::Queries;
pub use self::refresh::{Refresh, in_doubt, reports_view, unchecked_change};
use self::registration::Registration;
pub use self::report::{redact, redact_backup};

/// The components through which shard 0 replicates or follows the catalog and serves metadata requests.
pub struct Metadata {
    pub controller: Controller,
    registration: Registration,
    admin_recovery: AdminRecovery,
    heartbeats: Heartbeats,
    follower: Follower,
    /// The leader has reported that this node's replica is no longer in the catalog's group.
    is_outside_quorum: bool,
    feed: Feed,
    producer_ids: LocalProducerIds,
    /// On the leader, once membership is enabled.
    planner: Option<Planner>,
    /// The request that waits for a recovered or imported catalog to be stored.
    recovering: Option<(Origin, Response)>,
    /// On a controller whose backend is a database.
    database: Option<Database>,
    pub backups: Backups,
}

/// What the component borrows from its shard.
pub struct Context<'a> {
    pub env: &'a Env,
    pub outbox: &'a mut Outbox,
    pub raft: &'a mut Raft,
    pub view: &'a ClusterView,
    pub peers: Option<&'a mut Peers>,
    pub leaders: &'a Leaders,
    pub detours: &'a Detours,
    pub is_stopping: bool,
}

impl Context<'_> {
    /// The catalog's leader, if that is another node.
    fn remote_leader(&self) -> Option<NodeId> {
        self.leaders.of(CATALOG).filter(|leader| *leader != self.env.node.node)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        node == self.env.node.node || self.peers.as_ref().is_some_and(|peers| peers.shards_of(node).is_some())
    }

    /// Whether a node is reachable and may be sent the messages of membership.
    fn has_membership(&self, node: NodeId) -> bool {
        match &self.peers {
            // A cluster on a database has the feature from the start, which links that are older do not show.
            Some(_) if self.env.node.uses_database() && !self.view.is_initialised() => self.is_reachable(node),
            Some(peers) if node != self.env.node.node => peers.has_membership(self.view, node),
            _ => self.view.has_features(MEMBERSHIP),
        }
    }

    fn unreachable(&self) -> BTreeSet<NodeId> {
        self.view.nodes.keys().copied().filter(|node| !self.is_reachable(*node)).collect()
    }

    /// The nodes on which a new partition would accept no publishes: unreachable, or with a full, failed or stalled
    /// disk.
    fn unusable(&self) -> BTreeSet<NodeId> {
        let followers =
            self.raft.host.followers(METADATA_GROUP).filter(|other| other.is_unreachable || !other.would_lead);
        self.unreachable().into_iter().chain(followers.map(|other| catalog_replica_parts(other.replica).0)).collect()
    }
}

impl Metadata {
    /// Handles a client's request here, or relays it to the catalog's leader.
    pub fn request(&mut self, cx: &mut Context<'_>, origin: Origin, request: ControllerRequest) {
        if matches!(request, ControllerRequest::InitProducer) && self.is_without_controller(cx) {
            return self.issue_producer_id(cx, origin);
        }
        let (is_local, leader) = match &request {
            ControllerRequest::Cluster(ClusterRequest::RecoverCatalog(_) | ClusterRequest::ExportCatalog) => {
                (true, None)
            }
            // An announced leader may have stepped down since, and an import is for the node that was asked.
            ControllerRequest::Cluster(ClusterRequest::ImportCatalog(_, export)) => {
                let leader = self.heartbeats.leader(cx).filter(|_| cx.view.has_features(BACKENDS));
                let remote = leader.filter(|leader| *leader != cx.env.node.node);
                if let Some(Err(error)) = remote.map(|leader| export::check_relayed(export, leader)) {
                    return cx.outbox.reject(origin, &error);
                }
                (leader.is_none(), leader)
            }
            // An older build does not know these requests.
            ControllerRequest::Cluster(ClusterRequest::MoveReplica(_)) if !cx.view.has_features(PLACEMENT) => {
                (true, None)
            }
            ControllerRequest::Cluster(_) => (!cx.view.has_features(MEMBERSHIP), self.heartbeats.leader(cx)),
            ControllerRequest::Backup(_) if cx.view.has_features(MEMBERSHIP) => (false, self.heartbeats.leader(cx)),
            _ => (false, None),
        };
        let leader = cx.remote_leader().or(leader).filter(|leader| *leader != cx.env.node.node);
        match (leader, &mut cx.peers) {
            (Some(leader), Some(peers)) if self.controller.leads_in().is_none() && !is_local => {
                self.controller.relay.send(cx.env, cx.outbox, peers, leader, origin, request);
            }
            _ => self.handle(cx, origin, request),
        }
    }

    fn issue_producer_id(&mut self, cx: &mut Context<'_>, origin: Origin) {
        match self.producer_ids.issue(cx.env) {
            Ok(response) => cx.outbox.respond(origin, response),
            Err(error) => cx.outbox.reject(origin, &error),
        }
    }

    /// Whether no leader has responded for longer than an election takes.
    fn is_without_controller(&self, cx: &Context<'_>) -> bool {
        let is_overdue = self.heartbeats.unconfirmed_ms(cx.env.now.mono) >= CONTROLLER_OVERDUE_MS;
        is_overdue && cx.view.has_features(MEMBERSHIP) && cx.peers.is_some() && self.heartbeats.leader(cx).is_none()
    }

    /// Handles a request here. One that a peer relayed was authorized there.
    pub fn handle(&mut self, cx: &mut Context<'_>, origin: Origin, request: ControllerRequest) {
        let request = match request {
            ControllerRequest::Cluster(request) => return self.operate(cx, origin, request),
            ControllerRequest::Backup(request) => {
                self.refresh_capacities();
                return self.backups.handle(cx, &mut self.controller, origin, request);
            }
            request => request,
        };
        if matches!(&request, ControllerRequest::OfNode(command) if is_superseded(&self.controller.catalog().view(), command))
        {
            return cx.outbox.respond(origin, proto::AskControllerOk::default());
        }
        // A message from the node that is still in flight could claim the disk that is being given up.
        if let ControllerRequest::ReplaceNode(node) = request
            && (cx.is_reachable(node) || cx.peers.as_ref().is_some_and(|peers| peers.has_inbound(node)))
        {
            let message = format!(
                "node {node} is running with its data; stop it first if that data is to be discarded (a node that \
                 lost only some data rebuilds it automatically)"
            );
            return cx.outbox.reject(origin, &Error::new(ErrorKind::InvalidRequest, message));
        }
        if let Some(feature) = request.needed_feature()
            && !cx.env.has_features(feature)
            && self.controller.leads_in().is_some()
        {
            let is_imminent = cx.env.node.finalizes_features()
                && cx.peers.as_ref().is_some_and(|peers| peers.first_without(feature).is_none() && peers.reach_all());
            let kind = if is_imminent { ErrorKind::Recovering } else { ErrorKind::NotSupported };
            return cx.outbox.reject(origin, &not_enabled(feature, kind));
        }
        let places = request.places_replicas();
        // A client that has seen all nodes ready must get a topic with the default replication factor for all of them.
        let is_small = cx.view.nodes.len() < DEFAULT_REPLICATION_FACTOR as usize;
        if places && (is_small || !cx.view.has_features(MEMBERSHIP)) && self.controller.has_pending_registration() {
            let message = "a node is joining or rejoining the cluster; retry shortly";
            return cx.outbox.reject(origin, &Error::new(ErrorKind::Recovering, message));
        }
        if places {
            self.controller.filling =
                self.planner.as_ref().map(|planner| planner.usage.current().filling()).unwrap_or_default();
            self.refresh_capacities();
        }
        let avoided = if places { cx.unusable() } else { cx.unreachable() };
        self.controller.handle(cx.env, cx.outbox, cx.raft, origin, request, avoided);
    }

    fn refresh_capacities(&mut self) {
        let capacities = self.planner.iter().flat_map(|planner| planner.liveness.replica_capacities());
        self.controller.capacity.reported.extend(capacities);
    }

    /// Sends the controller a report about this node. There is no response: the result shows in the catalog.
    pub fn report(&mut self, cx: &mut Context<'_>, command: &Command) {
        let leader = cx.remote_leader();
        let unreachable = cx.unreachable();
        let Some(peers) = &mut cx.peers else { return };
        match leader {
            Some(leader) => {
                let request = proto::AskController { op: 0, body: command.encode(), access_version: 0 };
                peers.send(cx.outbox, leader, OutFrame::request(OF_NODE, &request));
            }
            None => self.controller.take_node_report(cx.env, cx.raft, command, unreachable),
        }
    }

    /// Reports a fence to the controller. The partition repeats a report that is lost.
    pub fn report_fence(&mut self, cx: &mut Context<'_>, partition: PartitionId, fence: Fence) {
        match (cx.remote_leader(), &mut cx.peers) {
            (Some(leader), Some(peers)) => {
                let topic_id = partition.topic.0;
                let partition = partition.partition;
                let body = proto::Fenced { topic_id, partition, version: fence.version, offset: fence.offset.0 };
                peers.send(cx.outbox, leader, OutFrame::push(&body));
            }
            _ => self.controller.fenced(partition, fence),
        }
    }

    /// Handles an event of the catalog's Raft group.
    pub fn event(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, peers: Option<&mut Peers>, event: Event) {
        let controller = &mut self.controller;
        match event {
            // It is left over from a replica that was deleted.
            _ if controller.is_external() => {}
            Event::Persisted { .. } | Event::TransferDeferred { .. } | Event::TransferAborted { .. } => {}
            Event::Committed { entries, .. } => {
                if let (Some(peers), Some(last)) = (peers, entries.last())
                    && peers.applied((last.index, last.term))
                {
                    controller.show_again();
                }
                if let Err(why) = controller.committed(env, outbox, raft, entries) {
                    controller.stepped_down(outbox, raft);
                    outbox.log(Level::Error, format!("the catalog has stopped, so topics cannot be changed: {why}"));
                }
            }
            // It transfers the leadership.
            Event::Serving { .. } if controller.is_stuck() => {}
            // The replicas still converge, so that an export from any of them is complete.
            Event::Serving { .. } if env.node.uses_database() => {
                let message = "the catalog is still on Raft, but metadata.backend = \"postgres\"; metadata changes \
                               are paused until `lockgate cluster import` moves it";
                outbox.log(Level::Warn, message);
            }
            Event::Serving { term, .. } => controller.serving(env, outbox, raft, term),
            Event::SteppedDown { .. } => controller.stepped_down(outbox, raft),
            Event::SnapshotNeeded { to, .. } => controller.offer_snapshot(outbox, raft, to),
            Event::Restored { base, data, .. } => {
                if let Some(peers) = peers {
                    peers.applied((base.index, base.term));
                }
                controller.restored(outbox, base, &data);
            }
            Event::Damaged { damage, .. } => {
                controller.lose(outbox, raft);
                outbox.log(Level::Error, format!("this node's catalog replica cannot be trusted: {damage}"));
            }
        }
    }

    /// Bootstraps the catalog, finalizes features and registers this node, as far as each is due.
    pub fn tick(&mut self, cx: &mut Context<'_>) {
        self.bootstrap(cx);
        // A sole controller keeps leading on a stalled disk, but cannot allocate producer ids.
        if cx.raft.writing_ms(cx.env) >= CONTROLLER_OVERDUE_MS && cx.view.has_features(MEMBERSHIP) {
            while let Some(origin) = self.controller.producers.pop_front() {
                self.issue_producer_id(cx, origin);
            }
        }
        let is_leader = self.controller.leads_in().is_some();
        if is_leader
            && !self.controller.is_reconciling()
            && let Some(change) = clone::hold(cx.env).or_else(|| clone::separation(&cx.env.node, cx.view))
        {
            // It is proposed again in the next round if this fails.
            drop(self.controller.reconcile(cx.env, cx.raft, change));
        }
        let commands = [self.registration.finalization(cx, is_leader), self.registration.due(cx)];
        commands.iter().flatten().for_each(|command| self.report(cx, command));
        self.tick_membership(cx);
        self.with_database(|database, local| database.tick(cx, local));
    }

    /// Unlike [`Self::tick`], this also runs on a standalone node.
    #[inline]
    pub fn tick_backups(&mut self, cx: &mut Context<'_>) {
        if cx.env.view.backups.running_restore().is_some() {
            self.refresh_capacities();
        }
        self.backups.tick(cx, &mut self.controller);
    }

    /// The catalog's new view, if there is one.
    #[inline]
    pub fn new_view(&mut self, node: &NodeConfig, peers: Option<&mut Peers>) -> Option<Arc<ClusterView>> {
        self.unpublished_view(peers).map(|view| clone::isolate(node, view))
    }

    #[inline]
    fn unpublished_view(&mut self, peers: Option<&mut Peers>) -> Option<Arc<ClusterView>> {
        let presumed = peers.as_deref().and_then(Peers::presumed_view);
        let Some(view) = self.follower.new_view(self.controller.begun_before()) else {
            return self.controller.new_view(presumed);
        };
        // It comes from a leader, or is what this node last used.
        peers.into_iter().for_each(|peers| peers.presume(None));
        Some(view)
    }

    /// Ends a round: responds to requests and polls, and polls again.
    #[inline]
    pub fn maintain(&mut self, cx: &mut Context<'_>, is_draining: bool) {
        self.controller.maintain(cx.env, cx.outbox, cx.raft, is_draining);
        self.admin_recovery.run(cx, &mut self.controller, &self.heartbeats);
        if let Some(peers) = &mut cx.peers {
            self.feed.respond(cx.env, cx.outbox, cx.raft, peers, &mut self.controller, self.follower.copy());
        }
    }

    /// Returns the new end of the node's view lease, if it was extended.
    pub fn renew_view_lease(&mut self, env: &Env) -> Option<MonoTime> {
        self.heartbeats.view_lease.renew(env.node.node, &env.view)
    }

    /// Every broker honors AMQP's definitions up to this catalog version.
    #[inline]
    pub fn routed_version(&self) -> u64 {
        self.controller.routed_version().max(self.heartbeats.routed_version)
    }

    pub fn set_health(&mut self, shard: ShardId, health: ShardHealth) {
        self.heartbeats.set_health(shard, health);
    }

    pub fn set_usage(&mut self, shard: ShardId, usage: proto::NodeUsage) {
        self.heartbeats.usage.shards.insert(shard, usage);
    }

    pub fn view_stored(&mut self, env: &Env, outbox: &mut Outbox, result: DiskResult<Bytes>) {
        self.follower.file_done(env, outbox, result);
    }

    #[inline]
    pub fn deadline(&self, env: &Env, view: &ClusterView, is_stopping: bool) -> Option<MonoTime> {
        let registration = self.registration.deadline(env, view).filter(|_| !is_stopping);
        let heartbeat = env.node.peers.is_some().then(|| self.heartbeats.deadline(self.controller.applied_by_shards()));
        let planner = self.planner.as_ref().filter(|_| !is_stopping).map(Planner::deadline);
        MonoTime::earliest([
            registration,
            heartbeat,
            planner,
            self.controller.deadline(),
            self.admin_recovery.deadline(),
            self.follower.deadline(env.now.mono),
            self.feed.deadline(),
            self.backups.deadline(env, &self.controller),
            self.database.as_ref().and_then(|database| database.deadline(env, &self.controller, is_stopping)),
        ])
    }

    pub fn impairment(&self, env: &Env) -> Option<String> {
        let message = "the local catalog is stalled at a change that this build does not support: upgrade this node";
        let of_database = || self.database.as_ref()?.impairment(env.now.mono);
        self.controller.is_stuck().then(|| message.to_owned()).or_else(of_database)
    }

    /// Whether another node that announced itself as the catalog's leader has since denied it.
    pub fn has_resigned(&self, env: &Env, leader: NodeId) -> bool {
        leader != env.node.node && self.heartbeats.has_resigned(leader)
    }

    pub fn gauge(&self, env: &Env, outbox: &mut Outbox, view: &ClusterView) {
        self.database.iter().for_each(|database| database.gauge(env, outbox));
        self.backups.gauge(env, &mut outbox.metrics.backup);
        report::gauge(&self.heartbeats, self.planner.as_ref(), env, outbox, view);
    }

    /// Logs what a new view has changed about the nodes. The leader also counts the changes.
    pub fn record_changes(&self, outbox: &mut Outbox, view: &ClusterView, before: &ClusterView) {
        report::record_changes(self.planner.is_some(), outbox, view, before);
    }

    fn with_database(&mut self, act: impl FnOnce(&mut Database, &mut Local<'_>)) {
        if let Self { database: Some(database), controller, follower, heartbeats, .. } = self {
            act(database, &mut Local { controller, follower, heartbeats });
        }
    }

    /// Handles the result of the database request in flight.
    pub fn database_done(&mut self, cx: &mut Context<'_>, result: Result<protocol::Response, protocol::Failure>) {
        self.with_database(|database, local| database.done(cx, local, result));
    }

    /// The next change of the database's lease that the shard has to announce.
    pub fn leadership_change(&mut self) -> Option<Leadership> {
        self.database.as_mut()?.leadership_change(&self.controller)
    }

    /// Whether the catalog has recorded this node's shutdown.
    pub fn has_reported_stop(&self, env: &Env) -> bool {
        self.heartbeats.has_reported_stop(env)
    }

    /// Whether a shutdown has nothing more to wait for.
    pub fn is_settled(&self) -> bool {
        self.controller.is_settled() && self.database.as_ref().is_none_or(Database::is_settled)
    }

    /// Why the database keeps this node from being ready.
    pub fn database_unreadiness(&self, env: &Env, has_started: bool) -> Option<String> {
        self.database.as_ref()?.unreadiness(env, has_started)
    }
}

/// Whether this is a registration of the older kind from a node that is not a member. It would be taken for a founder, so
/// the node has to register by heartbeat.
fn is_superseded(view: &ClusterView, command: &Command) -> bool {
    // A founder that lost its disk before it ever registered may not know of the feature yet.
    let is_founder = |node| view.founders.contains(node) && !view.removed_nodes.contains_key(node) && view.epoch == 0;
    let is_stranger = |node| view.has_features(MEMBERSHIP) && !view.nodes.contains_key(node) && !is_founder(node);
    matches!(command, Command::RegisterNode { node, .. } if is_stranger(node))
}
