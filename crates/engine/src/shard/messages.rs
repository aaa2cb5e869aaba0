//! Messages from other shards and from other nodes, dispatched to the components that they concern.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::view::CATALOG;
use lockgate_wire::replication::{Envelope, Message as RaftMessage};
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, NodeId, Op, PartitionId, ShardId, Term, proto};

use super::Shard;
use crate::api::input::Input;
use crate::api::mesh::SubscriptionEvent;
use crate::api::mesh::{Message, Reporter, unpack};
use crate::api::output::Output;
use crate::api::{ControllerRequest, Origin, Outcome, PartitionRequest, ReplyTo, Request};
use crate::cluster::{Caller, PeerEvent};
use crate::config::placement::{METADATA_GROUP, METADATA_SHARD, shard_of};
use crate::metadata::{Leadership, Metadata, observe};
use crate::partition::replicas::{Replicas, contradiction};
use crate::recovery::set_aside::check_catalog;
use crate::runtime::{Movable, Ticket};

impl Shard {
    pub(super) fn mesh(&mut self, from: ShardId, message: Message) {
        let (env, outbox, raft, view, replicas) =
            (&self.env, &mut self.outbox, &mut self.raft, &*self.view, &mut self.replicas);
        match message {
            Message::Partition { origin, partition, request } => {
                // Shards assume the default one before the census, and once they know of a deletion.
                let shards = [outbox.locations.of(partition), shard_of(partition, env.node.shards)];
                if !shards.contains(&env.shard) && view.assignment(partition).is_some() {
                    outbox.metrics.mesh_misrouted += 1;
                    outbox.bug("a mesh frame is for a partition of another shard");
                }
                replicas.handle(env, outbox, raft, origin, partition, request);
            }
            Message::Controller { origin, request } => self.controller_request(origin, request),
            Message::Reply(reply) => self.reply(reply),
            Message::Completed(id, result) => replicas.complete(env, outbox, raft, id, unpack(result)),
            Message::Relocation(step) => self.relocation_step(from, unpack(step)),
            Message::DeliveryTaken { partition, session, subscription } => {
                replicas.with(partition, |partition| partition.delivery_taken(session, subscription));
            }
            Message::Detached { session, departure } => {
                outbox.locations.forget(session).into_iter().for_each(|held| outbox.send(from, held));
                self.sessions.exclusive.detached(env, session);
                replicas.session_detached(session, departure);
            }
            Message::Resume(step) => self.sessions.resume_step(env, outbox, step),
            Message::Resubscribe { session, resubscribe } => {
                replicas.resubscribe(env, outbox, raft, view, session, resubscribe)
            }
            Message::AccessChanged(changes) => replicas.access_changed(env, outbox, raft, &changes),
            Message::ViewTaken { version } => {
                self.with_metadata(|metadata, _| metadata.controller.view_taken(usize::from(from.0), version));
            }
            Message::OfNode(command) => self.with_metadata(|metadata, cx| metadata.report(cx, &command)),
            Message::Usage(usage) => self.with_metadata(|metadata, _| metadata.set_usage(from, usage)),
            Message::Pack(member) => self.objects.packer.add(&self.env, from, member),
            Message::Packed(token, outcome) => self.dispatch_object(token, outcome),
            Message::RollCall { is_complete } => self.store.collector.roll_called(from, is_complete),
            Message::DeviceUse(report) => {
                let grant = self.store.scheduler.grant(&env.node.journal, env.now.mono, from, report);
                if let Some(until) = self.store.scheduler.announce_saturation(env.now.mono) {
                    (0..env.node.shards).for_each(|shard| self.notify(ShardId(shard), Message::DeviceSaturated(until)));
                }
                self.notify(from, Message::DeviceGrant(grant));
            }
            Message::DeviceSaturated(until) => self.env.saturated_until = until,
            Message::DeviceGrant(grant) => raft.device.granted(grant),
            Message::Volume(volume) => self.volume_measured(from, volume),
            Message::DiskShortage(node, shortage) => self.env.disks.reported(self.env.now.mono, node, shortage),
            Message::Detours(node, report) => self.router.detours.reported(self.env.now.mono, node, &report),
            Message::Handicap(node, handicap) => self.env.handicaps.reported(self.env.now.mono, node, handicap),
            Message::Subscription { partition, session, subscription, event } => {
                replicas.with(partition, |partition| match event {
                    SubscriptionEvent::Dropped => partition.delivery_dropped(session, subscription),
                    SubscriptionEvent::Interrupted { undelivered_tag } => {
                        partition.interrupt(env, outbox, (session, subscription), undelivered_tag)
                    }
                });
            }
            Message::ViewLease(until) => self.extend_view_lease(until),
            Message::Routed { version } => self.env.routed_version = version,
            Message::AmqpReply { origin, body, payload } => {
                let is_delivered = self.sessions.push_amqp_reply(env, body, payload);
                outbox.respond(origin, proto::AmqpReplyOk { is_delivered });
            }
            Message::Health(health) => self.with_metadata(|metadata, _| metadata.set_health(from, health)),
            Message::Fenced { partition, fence } => {
                self.with_metadata(|metadata, cx| metadata.report_fence(cx, partition, fence));
            }
            Message::Replicas { from, envelopes } => {
                envelopes.into_iter().for_each(|envelope| self.step(from, envelope))
            }
            Message::CacheLimit(id, report) => replicas.with(id, |one| one.memory.reported(env, &one.replica, report)),
            Message::QuotaUsage(by, report) => self.quotas.ledger.reported(env, by, &report),
            Message::Compacted(id, report) => replicas.with(id, |one| one.tombstones.reported(&one.replica, report)),
            Message::Lagging { from, partition, replica } => {
                replicas.lagging(env, outbox, raft, partition, from, replica);
            }
            Message::Resigned { partition, term, node } => self.router.resigned(outbox, partition, term, node, false),
            Message::HandedBack { partition, node } => {
                if self.router.followers.handed_back(env.now.mono, partition, node) {
                    self.gateway.routes_changed();
                }
            }
            Message::LeaderIs { partition, term, node } => self.leader_is(partition, (term, node), false),
            Message::DescribeFor { origin, partition } => {
                let description = Some(replicas.describe(env, raft, view, partition));
                outbox.respond(origin, proto::DescribePartitionOk { description });
            }
            Message::Describe { gather, partition } => {
                let description = replicas.describe(env, raft, view, partition);
                outbox.send(from, Message::Described { gather, description });
            }
            Message::Inspect { gather, request } => {
                let part = Box::new(self.inspect_shard(&request));
                self.outbox.send_mesh(from, Message::Inspected { gather, part });
            }
            Message::Inspected { gather, part } => self.status.node_inspections.add(env, outbox, gather, *part),
            Message::Described { gather, description } => self.router.descriptions.add(outbox, gather, description),
        }
    }

    /// Sends a message to a shard, which may be this one.
    pub(super) fn notify(&mut self, to: ShardId, message: Message) {
        if to == self.env.shard { self.mesh(to, message) } else { self.outbox.send_mesh(to, message) }
    }

    pub(super) fn notify_shard_of(&mut self, partition: PartitionId, message: Message) {
        self.notify_host_of(Movable::Partition(partition), message);
    }

    pub(super) fn notify_host_of(&mut self, to: Movable, message: Message) {
        if let Some((shard, message)) = self.outbox.locations.route(to, message) {
            self.notify(shard, message);
        }
    }

    /// Passes on a node's Raft messages, which it has addressed to their groups' default shard.
    fn route_envelopes(&mut self, from: NodeId, default: ShardId, mut envelopes: Vec<Envelope>) {
        let locations = &self.outbox.locations;
        let mut moved: BTreeMap<PartitionId, Vec<Envelope>> = BTreeMap::new();
        for envelope in envelopes.extract_if(.., |one| locations.moved_group(one.group).is_some()) {
            moved.entry(locations.moved_group(envelope.group).expect("it has moved")).or_default().push(envelope);
        }
        moved.into_iter().for_each(|(id, envelopes)| self.notify_shard_of(id, Message::Replicas { from, envelopes }));
        if !envelopes.is_empty() {
            self.notify(default, Message::Replicas { from, envelopes });
        }
    }

    /// An input about a link between nodes.
    pub(super) fn peer_input(&mut self, input: Input) {
        if let Input::ConnectionClosed { connection } = input {
            self.frontend.tunnels.link_closed(connection);
        }
        if let Some(event) = self
            .peers
            .as_mut()
            .and_then(|peers| peers.input(&self.env, &mut self.outbox, &mut self.raft, &self.view, input))
        {
            self.peer_event(event);
        }
    }

    pub(super) fn peer_event(&mut self, event: PeerEvent) {
        let (env, outbox, raft) = (&self.env, &mut self.outbox, &mut self.raft);
        let origin = |link, request_id, op: Op| Origin::new(env.shard, ReplyTo::Peer(link), request_id, op.number());
        match event {
            PeerEvent::Up(node) => self.peer_up(node),
            PeerEvent::Down(node) => self.peer_down(node),
            PeerEvent::Draining => self.refresh_routes(),
            PeerEvent::ForwardLink { owner, is_up } => {
                self.with_gateway(|gateway, cx| gateway.link_changed(cx, owner, is_up))
            }
            PeerEvent::FromOwner { owner, envelope } => {
                self.with_gateway(|gateway, cx| gateway.receive(cx, owner, envelope))
            }
            PeerEvent::FromGateway { gateway, link, envelope } => {
                let credit = usize::try_from(envelope.0.credit_bytes).unwrap_or(usize::MAX);
                let subscription = lockgate_wire::SubscriptionId(envelope.0.interrupted_subscription);
                let undelivered_tag = envelope.0.undelivered_tag;
                let received = self.frontend.tunnels.receive(
                    env,
                    outbox,
                    (&mut self.sessions, &self.view),
                    (gateway, link),
                    envelope,
                );
                let Some((key, frame)) = received else { return };
                if subscription.0 != 0
                    && let Some(Ok(partition)) =
                        self.sessions.get(key).map(|one| one.subscriptions.partition(subscription))
                {
                    self.keep_leases_below(key, partition, subscription, undelivered_tag);
                }
                if credit > 0 {
                    self.sent(key, credit);
                }
                frame.into_iter().for_each(|frame| self.frame(key, frame));
            }
            // The sender may assume another shard count.
            PeerEvent::Replicas { shard, .. } if shard.0 >= env.node.shards => outbox.metrics.mesh_misrouted += 1,
            PeerEvent::Replicas { from, shard, envelopes } => self.route_envelopes(from, shard, envelopes),
            PeerEvent::ControllerRequest { from, relayed } => self.relayed_request(from, &relayed),
            PeerEvent::Heartbeat { .. }
            | PeerEvent::HeartbeatDone { .. }
            | PeerEvent::Watch { .. }
            | PeerEvent::Watched { .. } => self.with_metadata(|metadata, cx| metadata.peer_event(cx, event)),
            PeerEvent::ControllerResponse { request_id, response } => {
                self.with_metadata(|metadata, cx| {
                    metadata.controller.responded(cx.env, cx.outbox, request_id, response)
                });
            }
            PeerEvent::Rpc { by, request_id, frame, relay } => self.rpc_from_peer(by, request_id, frame, relay),
            PeerEvent::RpcDone { request_id, outcome } => self.rpc_done(Ticket(request_id), outcome),
            PeerEvent::Inspect { from, request } => {
                let origin = origin(from.link, from.request_id, Request::from(request.clone()).op());
                self.inspect(origin, request).unwrap_or_else(|error| self.outbox.reject(origin, &error));
            }
            PeerEvent::Inspected { request_id, outcome } => {
                self.status.node_inspections.responded(env, outbox, request_id, outcome);
            }
            PeerEvent::Led { by, partitions, resigned, handicap, disk, detours } => {
                if let Some(handicap) = handicap {
                    outbox.broadcast(|| Message::Handicap(by, handicap));
                    self.env.handicaps.reported(self.env.now.mono, by, handicap);
                }
                resigned
                    .into_iter()
                    .for_each(|(partition, term)| self.router.resigned(outbox, partition, term, by, true));
                partitions.into_iter().for_each(|(partition, term)| self.leader_is(partition, (term, by), true));
                disk.into_iter().for_each(|shortage| self.share_shortage(by, shortage));
                detours.into_iter().for_each(|report| self.share_detours(by, report));
            }
            PeerEvent::Describe { by, request_id, partition } => {
                let origin = origin(by, request_id, Op::DescribePartition);
                self.notify_shard_of(partition, Message::DescribeFor { origin, partition });
            }
            PeerEvent::Described { request_id, response } => {
                self.router.descriptions.responded(outbox, &self.view, request_id, response)
            }
            PeerEvent::CacheLimit(id, report) => self.notify_shard_of(id, Message::CacheLimit(id, report)),
            PeerEvent::QuotaUsage(node, report) => {
                let report = Arc::new(report);
                outbox.broadcast(|| Message::QuotaUsage(Reporter::Node(node), report.clone()));
                self.quotas.ledger.reported(env, Reporter::Node(node), &report);
            }
            PeerEvent::Compacted(id, report) => self.notify_shard_of(id, Message::Compacted(id, report)),
            PeerEvent::Lagging { from, partition, replica } => {
                self.notify_shard_of(partition, Message::Lagging { from, partition, replica })
            }
            PeerEvent::Copy { by, request_id, partition, request } => {
                let (origin, request) = (origin(by, request_id, Op::CopyLog), PartitionRequest::Copy(request));
                self.notify_shard_of(partition, Message::Partition { origin, partition, request });
            }
            PeerEvent::Copied { from, piece, payload } => {
                self.replicas.chunk_received(env, outbox, raft, from, piece, payload)
            }
            PeerEvent::NotCopied { from, partition } => self.replicas.source_lost(partition, from),
            PeerEvent::Fenced { partition, fence } => {
                self.with_metadata(|metadata, _| metadata.controller.fenced(partition, fence))
            }
        }
    }

    fn share_detours(&mut self, by: NodeId, mut report: proto::Detours) {
        if self.router.forbidden_region(&self.view, by).is_some() {
            report.offers.clear();
        }
        for offer in &mut report.offers {
            for led in std::mem::take(&mut offer.partitions) {
                let partition = PartitionId { topic: lockgate_wire::TopicId(led.topic_id), partition: led.partition };
                self.leader_is(partition, (Term(led.term), NodeId(offer.node_id)), true);
            }
        }
        self.router.detours.reported(self.env.now.mono, by, &report);
        self.outbox.broadcast(|| Message::Detours(by, report.clone()));
    }

    fn peer_up(&mut self, node: NodeId) {
        self.raft.host.connected(node);
        self.replicas.link_changed(node);
        if let Some(peers) = &mut self.peers {
            self.router.announcer.announce(&mut self.outbox, peers, node, &led(&self.replicas, self.metadata.as_ref()));
        }
        self.router.node_up(node);
        self.refresh_routes();
    }

    fn peer_down(&mut self, node: NodeId) {
        self.raft.host.disconnected(node);
        self.router.leaders.lost(node);
        self.fail_rpcs_to(node);
        self.status.node_inspections.node_lost(&mut self.outbox, node);
        self.replicas.link_changed(node);
        self.with_metadata(|metadata, cx| metadata.peer_event(cx, PeerEvent::Down(node)));
        self.router.descriptions.node_lost(&mut self.outbox, &self.view, node);
        self.refresh_routes();
    }

    fn refresh_routes(&mut self) {
        self.router.refresh(&self.env, &self.view, self.peers.as_ref(), &self.view);
        self.gateway.routes_changed();
    }

    /// Lets time pass for the links, the catalog and the replicas' health.
    pub(super) fn tick_cluster(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        // The catalog says who the other nodes are. A shard that has neither its log nor a view dials nobody.
        let may_dial = self.env.shard == METADATA_SHARD || self.view.is_initialised();
        let events = peers.tick(&self.env, &mut self.outbox, may_dial);
        events.into_iter().for_each(|event| self.peer_event(event));
        if let Some(peers) = &mut self.peers {
            self.router.announcer.catch_up(&mut self.outbox, peers, || led(&self.replicas, self.metadata.as_ref()));
            let has_other_followers = self.router.followers.tick(&self.env, peers);
            if self.router.tick_detours(&self.env, &mut self.outbox, peers) || has_other_followers {
                self.gateway.routes_changed();
            }
        }
        self.router.tick(&self.env, &mut self.outbox);
        self.with_metadata(Metadata::tick);
        if let Some(until) = self.metadata.as_mut().and_then(|metadata| metadata.renew_view_lease(&self.env)) {
            self.outbox.broadcast(|| Message::ViewLease(until));
            self.extend_view_lease(until);
        }
        while let Some(change) = self.metadata.as_mut().and_then(Metadata::leadership_change) {
            match change {
                Leadership::Began(term) => self.announce_leadership(CATALOG, term),
                Leadership::Ended(term) => self.router.leaders.stepped_down(CATALOG, term),
            }
        }
        self.check_fitness();
        self.inspect_replicas();
        self.replicas.check_followers(&self.env, &mut self.outbox, &self.raft);
        self.check_isolation();
        for command in std::mem::take(&mut self.outbox.reports) {
            self.notify(METADATA_SHARD, Message::OfNode(command));
        }
    }

    fn extend_view_lease(&mut self, until: MonoTime) {
        if std::mem::replace(&mut self.env.view_lease_end, until) <= self.env.now.mono {
            self.replicas.wake(|_| true);
        }
    }

    /// This shard has become the leader of a partition or the catalog.
    pub(super) fn announce_leadership(&mut self, partition: PartitionId, term: Term) {
        let Some(peers) = &mut self.peers else {
            let own = Output::Leaders(vec![(partition, term, Some(self.env.node.node))]);
            return self.outbox.outputs.extend((partition != CATALOG).then_some(own));
        };
        for node in peers.reachable().collect::<Vec<_>>() {
            self.router.announcer.announce(&mut self.outbox, peers, node, &[(partition, term)]);
        }
        self.leader_is(partition, (term, self.env.node.node), true);
    }

    fn leader_is(&mut self, partition: PartitionId, leader: (Term, NodeId), broadcast: bool) {
        if self.router.leader_is(&mut self.outbox, partition, leader, broadcast) {
            self.gateway.routes_changed();
        }
    }

    /// A Raft message for a replica of this shard.
    fn step(&mut self, from: NodeId, mut envelope: Envelope) {
        if self.replicas.is_fenced(&envelope) {
            return;
        }
        let is_catalog = envelope.group == METADATA_GROUP;
        let is_append = matches!(envelope.message, RaftMessage::Append { .. });
        let is_snapshot = matches!(envelope.message, RaftMessage::Snapshot { .. });
        let is_from_leader = is_append || is_snapshot || matches!(envelope.message, RaftMessage::Heartbeat { .. });
        // The journals may have ended or failed. The leader addresses the new replica again after the restart.
        let may_start_replica = !self.shutdown.has_begun() && !self.raft.host.is_poisoned();
        if is_from_leader && may_start_replica && self.raft.host.replica(envelope.group) != Some(envelope.to) {
            if is_catalog {
                self.with_metadata(|metadata, cx| metadata.addressed_as(cx, envelope.to));
            } else if let Some(discarded) =
                self.replicas.addressed_as(&self.env, &mut self.outbox, &mut self.raft, &self.view, &envelope)
            {
                self.store.scrubber.forget(discarded);
            }
        }
        // The catalog's log continues during a shutdown, because responses wait for it.
        if self.peers.as_ref().is_some_and(|peers| peers.is_given_up(&self.view, &envelope, envelope.from))
            || (is_append && !is_catalog && !self.shutdown.follows_leaders(self.env.now.mono))
            || !self.store.reclaimer.fits_journal(&self.env, &mut self.outbox, &self.raft, &self.replicas, &envelope)
        {
            return;
        }
        if is_catalog {
            self.with_metadata(|metadata, cx| observe(&mut metadata.controller, cx, from, &envelope));
            let is_own = self.raft.host.replica(METADATA_GROUP) == Some(envelope.to);
            if let Some(reason) = check_catalog(&self.raft.host, &envelope).filter(|_| is_own) {
                self.catalog_contradicted(reason);
            }
        } else {
            contradiction::check_append(&self.env, &mut self.outbox, &mut self.raft, &mut self.replicas, &envelope);
        }
        self.store.reclaimer.truncate_to_space(&self.env, &mut self.raft, &self.replicas, &mut envelope);
        // A late snapshot for a deleted replica would leave a checkpoint, which the next start takes for a lost log.
        let is_staged = is_catalog && is_snapshot && self.raft.host.replica(METADATA_GROUP).is_some();
        match self.metadata.as_mut().filter(|_| is_staged) {
            Some(metadata) => metadata.controller.stage(&self.env, &mut self.outbox, &self.raft, from, envelope),
            None => self.raft.host.step(from, envelope),
        }
    }

    /// A peer relays a request for the controller, which it has authorized.
    fn relayed_request(&mut self, Caller { node, link, request_id }: Caller, relayed: &proto::AskController) {
        let op = u16::try_from(relayed.op).unwrap_or(u16::MAX);
        let origin = Origin {
            is_refresh: op == Op::AskController.number(),
            access_version: relayed.access_version,
            ..Origin::new(self.env.shard, ReplyTo::Peer(link), request_id, op)
        };
        match ControllerRequest::from_peer(node, op, &relayed.body) {
            Ok(request) if self.metadata.is_some() => {
                self.with_metadata(|metadata, cx| metadata.handle(cx, origin, request))
            }
            Ok(_) => self.outbox.reject(origin, &Error::new(ErrorKind::InvalidRequest, "the controller is on shard 0")),
            Err(error) => self.outbox.reject(origin, &error),
        }
    }

    pub(super) fn respond_to_peer(&mut self, link: ConnectionId, origin: Origin, outcome: Outcome) {
        if let Some(peers) = &mut self.peers {
            peers.respond(&self.env, &mut self.outbox, self.view.version, link, origin, outcome);
        }
    }
}

/// Everything that a shard leads.
fn led(replicas: &Replicas, metadata: Option<&Metadata>) -> Vec<(PartitionId, Term)> {
    let catalog = metadata.and_then(|metadata| Some((CATALOG, metadata.controller.leads_in()?)));
    replicas.led().chain(catalog).collect()
}
