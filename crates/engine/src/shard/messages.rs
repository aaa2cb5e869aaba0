//! Messages from other shards and from other nodes, dispatched to the components that they concern.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_engine_base::api::input::Input;
use lockgate_engine_base::api::mesh::{Message, Reporter, unpack};
use lockgate_engine_base::api::{Origin, PartitionRequest, ReplyTo, Request};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Movable, Ticket};
use lockgate_engine_cluster::cluster::PeerEvent;
use lockgate_engine_metadata::observe;
use lockgate_engine_partition::partition::replicas::contradiction;
use lockgate_engine_partition::recovery::set_aside::check_catalog;
use lockgate_wire::replication::{Envelope, Message as RaftMessage};
use lockgate_wire::{NodeId, Op, PartitionId, ShardId, proto};

use super::node_inspection::Requester;
use super::{Core, Shard, catalog, deliveries, links};

impl Shard {
    pub(super) fn mesh(&mut self, from: ShardId, message: Message) {
        let env = &self.core.env;
        let now = env.now.mono;
        match message {
            Message::Reply(reply) => self.reply(reply),
            Message::Relocation(step) => self.relocation_step(from, unpack(step)),
            Message::Pack(member) => self.objects.packer.add(&self.core.env, from, member),
            Message::Packed(token, outcome) => self.object_owners().dispatch(token, outcome),
            Message::RecoveryChecked { is_complete } => self.store.collector.recovery_checked(from, is_complete),
            Message::DeviceUse(report) => {
                let budget = self.store.scheduler.allocate(&env.node.journal, env.now.mono, from, report);
                if let Some(until) = self.store.scheduler.announce_saturation(env.now.mono) {
                    (0..env.node.shards).for_each(|shard| self.notify(ShardId(shard), Message::DeviceSaturated(until)));
                }
                self.notify(from, Message::WriteBudget(budget));
            }
            Message::Volume(volume) => {
                let Core { env, outbox, peers, .. } = &mut self.core;
                if let Some(shortage) = self.status.resources.volume_measured(env, outbox, peers.as_mut(), from, volume)
                {
                    self.share_shortage(self.core.env.node.node, shortage);
                }
            }
            Message::Replicas { from, envelopes } => {
                envelopes.into_iter().for_each(|envelope| self.step(from, envelope))
            }
            Message::Inspect { gather, request } => {
                let part = Box::new(self.inspect_shard(&request));
                self.core.outbox.send(from, Message::Inspected { gather, part });
            }
            Message::Inspected { gather, part } => {
                self.intake.inspections.add(env, &mut self.core.outbox, gather, *part)
            }
            Message::Controller { origin, request } => self.core.intake().controller_request(origin, request),
            Message::Detached { session, departure } => {
                let Core { env, outbox, sessions, replicas, .. } = &mut self.core;
                outbox.locations.forget(session).into_iter().for_each(|held| outbox.send(from, held));
                sessions.exclusive.detached(env, session);
                replicas.session_detached(session, departure);
            }
            Message::Resume(step) => self.core.sessions.resume_step(env, &mut self.core.outbox, step),
            Message::AmqpReply { origin, body, payload } => {
                let is_delivered = self.core.sessions.push_amqp_reply(env, body, payload);
                self.core.outbox.respond(origin, proto::AmqpReplyOk { is_delivered });
            }
            Message::QuotaUsage(by, report) => self.core.quotas.ledger.reported(env, by, &report),
            Message::ViewTaken { version } => {
                self.core.with_metadata(|metadata, _| metadata.controller.view_taken(usize::from(from.0), version));
            }
            Message::OfNode(command) => self.core.with_metadata(|metadata, cx| metadata.report(cx, &command)),
            Message::Usage(usage) => self.core.with_metadata(|metadata, _| metadata.set_usage(from, usage)),
            Message::Health(health) => self.core.with_metadata(|metadata, _| metadata.set_health(from, health)),
            Message::Fenced { partition, fence } => {
                self.core.with_metadata(|metadata, cx| metadata.report_fence(cx, partition, fence));
            }
            Message::WriteBudget(budget) => self.core.raft.device.set_budget(budget),
            Message::DeviceSaturated(until) => self.core.env.saturated_until = until,
            Message::DiskShortage(node, shortage) => self.core.env.disks.reported(now, node, shortage),
            Message::Penalty(node, penalty) => self.core.env.penalties.reported(now, node, penalty),
            Message::ViewLease(lease) => self.extend_view_lease(lease),
            Message::Routed { version } => self.core.env.routed_version = version,
            Message::Detours(node, report) => self.core.router.detours.reported(now, node, &report),
            Message::Resigned { partition, term, node } => {
                self.core.router.resigned(&mut self.core.outbox, partition, term, node, false)
            }
            Message::HandedBack { partition, node } => {
                if self.core.router.followers.handed_back(now, partition, node) {
                    self.core.gateway.routes_changed();
                }
            }
            Message::LeaderIs { partition, term, node } => self.core.links().leader_is(partition, term, node, false),
            Message::Described { gather, description } => {
                self.core.router.descriptions.add(&mut self.core.outbox, gather, description)
            }
            Message::Partition { .. }
            | Message::Completed(..)
            | Message::DeliveryTaken { .. }
            | Message::Resubscribe { .. }
            | Message::AccessChanged(_)
            | Message::Subscription { .. }
            | Message::CacheLimit(..)
            | Message::Compacted(..)
            | Message::Lagging { .. }
            | Message::DescribeFor { .. }
            | Message::Describe { .. } => self.core.partitions().receive(from, message),
        }
    }

    /// Sends a message to a shard, which may be this one.
    pub(super) fn notify(&mut self, to: ShardId, message: Message) {
        if to == self.core.env.shard { self.mesh(to, message) } else { self.core.outbox.send_mesh(to, message) }
    }

    pub(super) fn notify_host(&mut self, to: Movable, message: Message) {
        if let Some((shard, message)) = self.core.outbox.locations.route(to, message) {
            self.notify(shard, message);
        }
    }

    /// Passes on a node's Raft messages, which it has addressed to their groups' default shard.
    fn route_envelopes(&mut self, from: NodeId, default: ShardId, mut envelopes: Vec<Envelope>) {
        let locations = &self.core.outbox.locations;
        let mut moved: BTreeMap<PartitionId, Vec<Envelope>> = BTreeMap::new();
        for envelope in envelopes.extract_if(.., |one| locations.moved_group(one.group).is_some()) {
            moved.entry(locations.moved_group(envelope.group).expect("it has moved")).or_default().push(envelope);
        }
        moved.into_iter().for_each(|(id, envelopes)| {
            self.notify_host(Movable::Partition(id), Message::Replicas { from, envelopes })
        });
        if !envelopes.is_empty() {
            self.notify(default, Message::Replicas { from, envelopes });
        }
    }

    /// An input about a link between nodes.
    pub(super) fn peer_input(&mut self, input: Input) {
        if let Input::ConnectionClosed { connection } = input {
            self.frontend.tunnels.link_closed(connection);
        }
        if let Some(event) = self.core.peers.as_mut().and_then(|peers| {
            peers.input(&self.core.env, &mut self.core.outbox, &mut self.core.raft, &self.core.env.view, input)
        }) {
            self.peer_event(event);
        }
    }

    pub(super) fn peer_event(&mut self, event: PeerEvent) {
        let env = &self.core.env;
        let outbox = &mut self.core.outbox;
        let raft = &mut self.core.raft;
        let origin = |link, request_id, op: Op| Origin::new(env.shard, ReplyTo::Peer(link), request_id, op.number());
        match event {
            PeerEvent::Up(node) => self.peer_up(node),
            PeerEvent::Down(node) => self.peer_down(node),
            PeerEvent::Draining => self.core.links().refresh_routes(),
            PeerEvent::ForwardLink { owner, is_up } => {
                self.core.with_gateway(|gateway, cx| gateway.link_changed(cx, owner, is_up))
            }
            PeerEvent::FromOwner { owner, envelope } => {
                self.core.with_gateway(|gateway, cx| gateway.receive(cx, owner, envelope))
            }
            PeerEvent::FromGateway { gateway, link, envelope } => {
                let credit = usize::try_from(envelope.0.credit_bytes).unwrap_or(usize::MAX);
                let subscription = lockgate_wire::SubscriptionId(envelope.0.interrupted_subscription);
                let undelivered_tag = envelope.0.undelivered_tag;
                let received = self.frontend.tunnels.receive(
                    env,
                    outbox,
                    (&mut self.core.sessions, &self.core.env.view),
                    (gateway, link),
                    envelope,
                );
                let Some((key, frame)) = received else { return };
                if subscription.0 != 0
                    && let Some(Ok(partition)) =
                        self.core.sessions.get(key).map(|one| one.subscriptions.partition(subscription))
                {
                    deliveries::keep_leases_below(
                        &mut self.core.dispatch(),
                        key,
                        partition,
                        subscription,
                        undelivered_tag,
                    );
                }
                if credit > 0 {
                    self.core.deliveries().sent(key, credit);
                }
                frame.into_iter().for_each(|frame| self.intake.frame(&mut self.core.intake(), key, frame));
            }
            // The sender may assume another shard count.
            PeerEvent::Replicas { shard, .. } if shard.0 >= env.node.shards => outbox.metrics.mesh.misrouted += 1,
            PeerEvent::Replicas { from, shard, envelopes } => self.route_envelopes(from, shard, envelopes),
            PeerEvent::ControllerRequest { from, relayed } => {
                let cx = &mut catalog::context(env, outbox, raft, self.core.peers.as_mut(), &self.core.router);
                catalog::relayed_request(self.core.metadata.as_mut(), cx, from, &relayed);
            }
            PeerEvent::Heartbeat { .. }
            | PeerEvent::HeartbeatDone { .. }
            | PeerEvent::Watch { .. }
            | PeerEvent::Watched { .. } => self.core.with_metadata(|metadata, cx| metadata.peer_event(cx, event)),
            PeerEvent::ControllerResponse { request_id, response } => {
                self.core.with_metadata(|metadata, cx| {
                    metadata.controller.responded(cx.env, cx.outbox, request_id, response)
                });
            }
            PeerEvent::Rpc { by, request_id, frame, relay } => self.core.rpc().receive(by, request_id, frame, relay),
            PeerEvent::RpcDone { request_id, outcome } => self.core.rpc().done(Ticket(request_id), outcome),
            PeerEvent::Inspect { from, request } => {
                let origin = origin(from.link, from.request_id, Request::from(request.clone()).op());
                let requester = Requester::of(&self.core.sessions, origin);
                self.intake
                    .inspections
                    .start(env, outbox, self.core.peers.as_mut(), requester, &request)
                    .unwrap_or_else(|error| outbox.reject(origin, &error));
            }
            PeerEvent::Inspected { request_id, outcome } => {
                self.intake.inspections.responded(env, outbox, request_id, outcome);
            }
            PeerEvent::Led { by, partitions, resigned, penalty, disk, detours } => {
                if let Some(penalty) = penalty {
                    outbox.broadcast(|| Message::Penalty(by, penalty));
                    self.core.env.penalties.reported(self.core.env.now.mono, by, penalty);
                }
                resigned
                    .into_iter()
                    .for_each(|(partition, term)| self.core.router.resigned(outbox, partition, term, by, true));
                partitions
                    .into_iter()
                    .for_each(|(partition, term)| self.core.links().leader_is(partition, term, by, true));
                disk.into_iter().for_each(|shortage| self.share_shortage(by, shortage));
                detours.into_iter().for_each(|report| self.core.links().share_detours(by, report));
            }
            PeerEvent::Describe { by, request_id, partition } => {
                let origin = origin(by, request_id, Op::DescribePartition);
                self.core.partitions().notify(partition, Message::DescribeFor { origin, partition });
            }
            PeerEvent::Described { request_id, response } => {
                self.core.router.descriptions.responded(outbox, &self.core.env.view, request_id, response)
            }
            PeerEvent::CacheLimit(id, report) => self.core.partitions().notify(id, Message::CacheLimit(id, report)),
            PeerEvent::QuotaUsage(node, report) => {
                let report = Arc::new(report);
                outbox.broadcast(|| Message::QuotaUsage(Reporter::Node(node), report.clone()));
                self.core.quotas.ledger.reported(env, Reporter::Node(node), &report);
            }
            PeerEvent::Compacted(id, report) => self.core.partitions().notify(id, Message::Compacted(id, report)),
            PeerEvent::Lagging { from, partition, replica } => {
                self.core.partitions().notify(partition, Message::Lagging { from, partition, replica })
            }
            PeerEvent::Copy { by, request_id, partition, request } => {
                let origin = origin(by, request_id, Op::CopyLog);
                let request = PartitionRequest::Copy(request);
                self.core.partitions().notify(partition, Message::Partition { origin, partition, request });
            }
            PeerEvent::Copied { from, piece, payload } => {
                self.core.replicas.chunk_received(env, outbox, raft, from, piece, payload)
            }
            PeerEvent::NotCopied { from, partition } => self.core.replicas.source_lost(partition, from),
            PeerEvent::Fenced { partition, fence } => {
                self.core.with_metadata(|metadata, _| metadata.controller.fenced(partition, fence))
            }
        }
    }

    fn peer_up(&mut self, node: NodeId) {
        self.core.raft.host.connected(node);
        self.core.replicas.link_changed(node);
        let led = links::led(&self.core.replicas, self.core.metadata.as_ref());
        self.core.links().peer_up(node, &led);
    }

    fn peer_down(&mut self, node: NodeId) {
        self.core.raft.host.disconnected(node);
        self.core.router.leaders.lost(node);
        self.core.rpc().fail_all_to(node);
        self.intake.inspections.node_lost(&mut self.core.outbox, node);
        self.core.replicas.link_changed(node);
        self.core.with_metadata(|metadata, cx| metadata.peer_event(cx, PeerEvent::Down(node)));
        self.core.router.descriptions.node_lost(&mut self.core.outbox, &self.core.env.view, node);
        self.core.links().refresh_routes();
    }

    pub(super) fn catalog_contradicted(&mut self, reason: String) {
        let (mut local, metadata, peers) = self.core.partitions_and_catalog();
        catalog::contradicted(&mut local, metadata, peers.as_deref(), reason);
    }

    /// A Raft message for a replica of this shard.
    fn step(&mut self, from: NodeId, mut envelope: Envelope) {
        if self.core.replicas.is_fenced(&envelope) {
            return;
        }
        let is_catalog = envelope.group == METADATA_GROUP;
        let is_append = matches!(envelope.message, RaftMessage::Append { .. });
        let is_snapshot = matches!(envelope.message, RaftMessage::Snapshot { .. });
        let is_from_leader = is_append || is_snapshot || matches!(envelope.message, RaftMessage::Heartbeat { .. });
        // The journals may have ended or failed. The leader addresses the new replica again after the restart.
        let may_start_replica = !self.shutdown.has_begun() && !self.core.raft.host.is_poisoned();
        if is_from_leader && may_start_replica && self.core.raft.host.replica(envelope.group) != Some(envelope.to) {
            if is_catalog {
                self.core.with_metadata(|metadata, cx| metadata.addressed_as(cx, envelope.to));
            } else if let Some(discarded) = self.core.replicas.addressed_as(
                &self.core.env,
                &mut self.core.outbox,
                &mut self.core.raft,
                &self.core.env.view,
                &envelope,
            ) {
                self.store.scrubber.forget(discarded);
            }
        }
        // The catalog's log continues during a shutdown, because responses wait for it.
        if self
            .core
            .peers
            .as_ref()
            .is_some_and(|peers| peers.is_given_up(&self.core.env.view, &envelope, envelope.from))
            || (is_append && !is_catalog && !self.shutdown.follows_leaders(self.core.env.now.mono))
            || !self.store.reclaimer.fits_journal(
                &self.core.env,
                &mut self.core.outbox,
                &self.core.raft,
                &self.core.replicas,
                &envelope,
            )
        {
            return;
        }
        if self.core.raft.host.replaces_passed_over(&envelope) {
            let (mut local, metadata, _) = self.core.partitions_and_catalog();
            if !catalog::keep_tail(&mut local, metadata.as_deref(), &envelope) {
                return;
            }
        }
        if is_catalog {
            self.core.with_metadata(|metadata, cx| observe(&mut metadata.controller, cx, from, &envelope));
            let is_own = self.core.raft.host.replica(METADATA_GROUP) == Some(envelope.to);
            if let Some(reason) = check_catalog(&self.core.raft.host, &envelope).filter(|_| is_own) {
                self.catalog_contradicted(reason);
            }
        } else {
            contradiction::check_append(
                &self.core.env,
                &mut self.core.outbox,
                &mut self.core.raft,
                &mut self.core.replicas,
                &envelope,
            );
        }
        self.store.reclaimer.truncate_to_space(&self.core.env, &mut self.core.raft, &self.core.replicas, &mut envelope);
        // A late snapshot for a deleted replica would leave a checkpoint, which the next start takes for a lost log.
        let is_staged = is_catalog && is_snapshot && self.core.raft.host.replica(METADATA_GROUP).is_some();
        match self.core.metadata.as_mut().filter(|_| is_staged) {
            Some(metadata) => {
                metadata.controller.stage(&self.core.env, &mut self.core.outbox, &self.core.raft, from, envelope)
            }
            None => self.core.raft.host.step(from, envelope),
        }
    }
}
