//! Wires membership together: heartbeats in both directions, following, planning, and operators' requests.

use lockgate_catalog::Command;
use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::features::{BACKENDS, MEMBERSHIP, PLACEMENT};
use lockgate_catalog::view::{CATALOG, catalog_replica_parts};
use lockgate_engine_base::api::{self, ClusterRequest, Origin};
use lockgate_engine_base::config::limits::PEER_PAUSE_MS_MAX;
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_cluster::cluster::{Caller, PeerEvent};
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, OutFrame, proto};

use super::database::{Database, Queue};
use super::export::export;
use super::follower::diverged;
use super::membership::advance_replacement;
use super::planner::Planner;
use super::view_lease::Witness;
use super::{Context, Metadata, assignments, operations, report};

impl Metadata {
    /// Handles a peer's heartbeat or poll, or the response to one of this node's.
    pub fn peer_event(&mut self, cx: &mut Context<'_>, event: PeerEvent) {
        match event {
            PeerEvent::Heartbeat { from: Caller { node, link, request_id }, heartbeat } => {
                let response = OutFrame::response(request_id, &self.heartbeat_from(cx, node, heartbeat));
                cx.peers.iter_mut().for_each(|peers| peers.respond_with(cx.env, cx.outbox, link, response.clone()));
            }
            PeerEvent::HeartbeatDone { from, sent_at, response } => self.heartbeat_done(cx, from, sent_at, &response),
            PeerEvent::Watch { from, watch } => self.feed.poll(cx.env.now.mono, from, watch),
            PeerEvent::Watched { request_id, result } => self.follower.watched(cx.env, cx.outbox, request_id, result),
            PeerEvent::Down(node) => {
                self.controller.relay.lost_leader(cx.outbox, node);
                self.follower.node_lost(node);
            }
            _ => {}
        }
    }

    pub(super) fn tick_membership(&mut self, cx: &mut Context<'_>) {
        let term = self.controller.leads_in().filter(|_| cx.view.has_features(MEMBERSHIP));
        if self.planner.as_ref().map(|planner| planner.term) != term {
            self.planner = term.map(|term| Planner::new(term, cx.env.now.mono));
        }
        if let Some((heartbeat, recipients)) = self.heartbeats.due(cx, self.controller.applied_by_shards()) {
            for node in recipients {
                if node == cx.env.node.node {
                    let response = self.heartbeat_from(cx, node, heartbeat.clone());
                    self.heartbeat_done(cx, node, cx.env.now.mono, &response);
                } else if let Some(peers) = &mut cx.peers {
                    // The response repeats the request id, and so tells when its heartbeat was sent.
                    peers.send(cx.outbox, node, OutFrame::request(cx.env.now.mono.0.max(1), &heartbeat));
                }
            }
        }
        if let Some(planner) = self.planner.as_mut().filter(|_| !cx.is_stopping) {
            planner.tick(cx, &mut self.controller);
        }
        // The leader takes a change of the voters a step further more often than the shard inspects its replicas.
        if self.planner.as_mut().is_some_and(|planner| planner.is_step_due(cx.env)) {
            let report = advance_replacement(&self.controller, cx.env, cx.raft, cx.view);
            cx.outbox.reports.extend(report);
        }
        if !cx.is_stopping {
            self.complete_recovery(cx);
            self.follow(cx);
        }
    }

    /// Views come from the Raft replica or from the follower, and the other one is dropped once it is overtaken.
    fn follow(&mut self, cx: &mut Context<'_>) {
        let own = cx.env.node.node;
        let copy = &self.follower.copy().catalog;
        let has_replica = cx.raft.host.replica(METADATA_GROUP).is_some();
        let is_newer = copy.version() > 0 && copy.applied() >= catalog_replica_parts(self.controller.replica()).1;
        if has_replica && is_newer && self.follower.is_stored() && !copy.view().is_voter(own) {
            self.stop_replica(cx);
        }
        if self.is_voting(cx) {
            let is_overtaken = self.controller.is_caught_up()
                && self.controller.catalog().applied() >= self.follower.copy().catalog.applied();
            if is_overtaken {
                self.follower.discard(cx.env, cx.outbox);
            }
            return self.follower.pause();
        }
        if self.database.as_ref().is_some_and(Database::is_active) {
            return self.follower.pause();
        }
        let lender = self.lender(cx);
        let leader = lender.or(self.heartbeats.leader(cx)).or(cx.leaders.of(CATALOG));
        let leader = leader.filter(|leader| *leader != own && cx.has_membership(*leader));
        if let Some((leader, peers)) = leader.zip(cx.peers.as_mut()) {
            self.follower.follow(cx.env, cx.outbox, peers, leader, lender.is_some());
        }
    }

    /// The peer whose copy a diskless controller starts with while there is no leader, so that it can serve an import.
    fn lender(&self, cx: &Context<'_>) -> Option<NodeId> {
        let is_waiting = !cx.view.is_initialised() && !cx.env.node.has_broker_role();
        if !is_waiting || self.heartbeats.unconfirmed_ms(cx.env.now.mono) < PEER_PAUSE_MS_MAX {
            return None;
        }
        let copies = self.heartbeats.responses().filter(|(_, response)| response.has_database);
        copies.max_by_key(|(_, response)| response.catalog_version).map(|(node, _)| node)
    }

    /// Whether this node has a working replica of the catalog that its group still wants.
    pub(super) fn is_voting(&self, cx: &Context<'_>) -> bool {
        cx.raft.host.status(METADATA_GROUP).is_some() && !self.controller.is_lost() && !self.is_outside_quorum
    }

    fn heartbeat_from(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        mut heartbeat: proto::NodeHeartbeat,
    ) -> proto::NodeHeartbeatOk {
        let newest = self.newest_catalog(cx).view();
        let leader = self.heartbeats.leader(cx).filter(|leader| *leader != cx.env.node.node);
        let mut response = proto::NodeHeartbeatOk {
            catalog_version: newest.version,
            lineage: newest.lineage,
            position: newest.has_features(BACKENDS).then(|| newest.position()),
            has_database: newest.has_database,
            is_rebuilding: !cx.view.is_initialised() || newest.version < cx.view.version,
            ..Default::default()
        };
        if newest.is_foreign(heartbeat.lineage) {
            return response;
        }
        if let Some(error) = heartbeat.position.and_then(|position| self.check_position(cx, from, position).err()) {
            return proto::NodeHeartbeatOk { rejection: Some(error.to_proto()), ..response };
        }
        let Some(planner) = self.planner.as_mut().filter(|_| self.controller.leads_in().is_some()) else {
            let address = leader.zip(cx.peers.as_ref()).and_then(|(leader, peers)| peers.address_of(leader));
            response.leader_address = address.map(ToString::to_string).unwrap_or_default();
            return proto::NodeHeartbeatOk { leader_node: leader.map_or(0, |leader| leader.0), ..response };
        };
        let registration = std::mem::take(&mut heartbeat.registration);
        response.leader_node = cx.env.node.node.0;
        response.routed_version = self.controller.routed_version();
        response.lacks_lease = self.controller.may_be_behind(cx.env, cx.raft);
        self.controller.applied_by_node(from, heartbeat.applied_version.unwrap_or(heartbeat.catalog_version));
        response.is_outside_quorum = planner.is_outside_quorum(cx.raft, &self.controller.catalog().view(), from);
        match self.controller.register(cx.env, cx.outbox, cx.raft, from, &registration) {
            Ok(()) => planner.receive(cx.env.now.mono, from, heartbeat),
            Err(error) => {
                cx.outbox.metrics.cluster.registrations_rejected += 1;
                response.rejection = Some(error.to_proto());
            }
        }
        response
    }

    /// On the leader, rejects a node that has used changes which the catalog lacks. Unless an import has overruled that
    /// node, the database has lost them, and the controller stops before it reuses their ids.
    fn check_position(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        position: proto::CatalogPosition,
    ) -> Result<(), Error> {
        let view = self.controller.catalog().view();
        let is_overruled = position.epoch < view.epoch;
        let may_judge = self.controller.leads_in().is_some() && (is_overruled || view.has_database);
        if !may_judge || view.continues(position) || self.controller.may_be_behind(cx.env, cx.raft) {
            return Ok(());
        }
        if !is_overruled {
            self.database.iter_mut().for_each(|database| database.note_lost_changes(from, position));
            self.controller.queue().into_iter().for_each(Queue::abandon);
        }
        Err(Error::new(ErrorKind::Recovering, diverged(position.version)))
    }

    fn heartbeat_done(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        sent_at: MonoTime,
        response: &proto::NodeHeartbeatOk,
    ) {
        // Following another cluster's leader would delete this node's replicas.
        if self.newest_catalog(cx).view().is_foreign(response.lineage) {
            return;
        }
        self.heartbeats.responded(cx, from, response);
        let is_leader = response.leader_node == from.0 && !response.lacks_lease;
        let witness = Witness { sent_at: sent_at.min(cx.env.now.mono), version: response.catalog_version, is_leader };
        // A node that lost its catalog may have applied a confirmed change that its version no longer shows.
        if is_leader || !response.is_rebuilding {
            self.heartbeats.view_lease.responded(from, witness);
        }
        // A response from before this replica was created says nothing about it.
        let since = catalog_replica_parts(self.controller.replica()).1;
        self.is_outside_quorum |= response.is_outside_quorum && response.catalog_version >= since.0;
    }

    /// Handles an operator's request on the leader, or on a node that knows none.
    pub(super) fn operate(&mut self, cx: &mut Context<'_>, origin: Origin, request: ClusterRequest) {
        let is_leader = self.controller.leads_in().is_some();
        let view = if is_leader { self.controller.catalog().view() } else { cx.view.clone() };
        let planner = self.planner.as_ref().filter(|_| is_leader);
        let planned = match request {
            ClusterRequest::DescribeCluster(_) => {
                let mut description = report::describe(cx, &view, planner, is_leader);
                if let Some(own) = description.nodes.first_mut().filter(|_| cx.env.node.peers.is_none()) {
                    self.heartbeats.usage.describe(cx.env, own);
                }
                let backup = self.backups.describe(cx.env, &view);
                return cx.outbox.respond(origin, proto::DescribeClusterOk { backup, ..description });
            }
            ClusterRequest::ExportCatalog => match export(self.newest_catalog(cx), &self.heartbeats, cx) {
                Ok(response) => return cx.outbox.reply(origin, Ok(response)),
                Err(error) => return cx.outbox.reject(origin, &error),
            },
            ClusterRequest::ImportCatalog(request, export) => match self.import(cx, origin, request, &export) {
                Ok(()) => return,
                Err(error) => return cx.outbox.reject(origin, &error),
            },
            _ if !view.has_features(MEMBERSHIP) => {
                let error = not_enabled(cx);
                return cx.outbox.reject(origin, &error);
            }
            ClusterRequest::MoveReplica(_) if !view.has_features(PLACEMENT) => {
                return cx.outbox.reject(origin, &api::not_enabled(PLACEMENT, ErrorKind::NotSupported));
            }
            ClusterRequest::RecoverCatalog(request) => match self.recover(cx, origin, request.dry_run) {
                Ok(()) => return,
                Err(error) => return cx.outbox.reject(origin, &error),
            },
            ClusterRequest::ChangeNode(request) => operations::change_node(&view, request),
            ClusterRequest::ChangeReplication(request) => operations::change_replication(&view, &request),
            ClusterRequest::CancelMoves(request) => operations::cancel_moves(&view, &request),
            ClusterRequest::MoveReplica(request) => operations::move_replica(cx.env, &view, planner, &request),
            ClusterRequest::AssignReplicas(request) => assignments::assign(&view, |id| cx.leaders.of(id), &request),
            ClusterRequest::RecoverPartition(request) => {
                let reports = planner.map(|planner| planner.liveness.leaderless(cx.env.now.mono, &view));
                let seen = planner.map(|planner| planner.liveness.observations(cx.env, &view));
                operations::recover_partition(
                    &view,
                    (&reports.unwrap_or_default(), &seen.unwrap_or_default()),
                    &request,
                )
            }
        };
        let time = cx.env.now.wall;
        let command = |change: ClusterChange| Command::ChangeCluster { change, time };
        self.controller.execute(
            cx.env,
            cx.outbox,
            cx.raft,
            origin,
            planned.map(|(change, response)| (change.map(command), response)),
        );
    }
}

fn not_enabled(cx: &Context<'_>) -> Error {
    let Some(peers) = &cx.peers else {
        let message = "this broker is standalone; restart it with --cluster-secret-file and --peer-advertise to make it \
                       the first node of a cluster";
        return Error::new(ErrorKind::NotSupported, message);
    };
    let is_imminent = cx.env.node.finalizes_features() && peers.common_features() & MEMBERSHIP != 0;
    let message = "this needs the cluster feature \"membership\"; start and upgrade every node, and leave \
                   cluster.finalize_features set to auto";
    Error::new(if is_imminent { ErrorKind::Recovering } else { ErrorKind::NotSupported }, message)
}
