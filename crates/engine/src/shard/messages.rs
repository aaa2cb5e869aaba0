//! Messages from other shards and from other nodes, dispatched to the components that they concern.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::view::CATALOG;
use lockgate_wire::replication::{Envelope, Message as RaftMessage};
use lockgate_wire::{NodeId, Op, PartitionId, ShardId};

use super::{Core, Shard, catalog, completions, deliveries, links, node_inspection, resources, rpc};
use crate::api::input::Input;
use crate::api::mesh::{Message, Reporter, unpack};
use crate::api::{Origin, PartitionRequest, ReplyTo, Request};
use crate::cluster::PeerEvent;
use crate::config::placement::{METADATA_GROUP, METADATA_SHARD};
use crate::metadata::observe;
use crate::partition::replicas::contradiction;
use crate::recovery::set_aside::{Tail, check_catalog};
use crate::runtime::{Movable, Ticket};

impl Shard {
    pub(super) fn mesh(&mut self, from: ShardId, message: Message) {
        let env = &self.core.env;
        match message {
            Message::Reply(reply) => self.reply(reply),
            Message::Relocation(step) => self.relocation_step(from, unpack(step)),
            Message::Pack(member) => self.objects.packer.add(&self.core.env, from, member),
            Message::Packed(token, outcome) => {
                completions::dispatch_object(&mut self.core, &mut self.objects, token, outcome)
            }
            Message::RollCall { is_complete } => self.store.collector.roll_called(from, is_complete),
            Message::DeviceUse(report) => {
                let grant = self.store.scheduler.grant(&env.node.journal, env.now.mono, from, report);
                if let Some(until) = self.store.scheduler.announce_saturation(env.now.mono) {
                    (0..env.node.shards).for_each(|shard| self.notify(ShardId(shard), Message::DeviceSaturated(until)));
                }
                self.notify(from, Message::DeviceGrant(grant));
            }
            Message::Volume(volume) => self.status.resources.volume_measured(&mut self.core, from, volume),
            Message::Replicas { from, envelopes } => {
                envelopes.into_iter().for_each(|envelope| self.step(from, envelope))
            }
            Message::Inspect { gather, request } => {
                let part = Box::new(self.inspect_shard(&request));
                self.core.outbox.send(from, Message::Inspected { gather, part });
            }
            message => self.core.receive(from, message),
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
            peers.input(&self.core.env, &mut self.core.outbox, &mut self.core.raft, &self.core.view, input)
        }) {
            self.peer_event(event);
        }
    }

    pub(super) fn peer_event(&mut self, event: PeerEvent) {
        let (env, outbox, raft) = (&self.core.env, &mut self.core.outbox, &mut self.core.raft);
        let origin = |link, request_id, op: Op| Origin::new(env.shard, ReplyTo::Peer(link), request_id, op.number());
        match event {
            PeerEvent::Up(node) => links::peer_up(&mut self.core, node),
            PeerEvent::Down(node) => links::peer_down(&mut self.core, node),
            PeerEvent::Draining => links::refresh_routes(&mut self.core),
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
                    (&mut self.core.sessions, &self.core.view),
                    (gateway, link),
                    envelope,
                );
                let Some((key, frame)) = received else { return };
                if subscription.0 != 0
                    && let Some(Ok(partition)) =
                        self.core.sessions.get(key).map(|one| one.subscriptions.partition(subscription))
                {
                    deliveries::keep_leases_below(&mut self.core, key, partition, subscription, undelivered_tag);
                }
                if credit > 0 {
                    deliveries::sent(&mut self.core, key, credit);
                }
                frame.into_iter().for_each(|frame| self.intake.frame(&mut self.core, key, frame));
            }
            // The sender may assume another shard count.
            PeerEvent::Replicas { shard, .. } if shard.0 >= env.node.shards => outbox.metrics.mesh.misrouted += 1,
            PeerEvent::Replicas { from, shard, envelopes } => self.route_envelopes(from, shard, envelopes),
            PeerEvent::ControllerRequest { from, relayed } => catalog::relayed_request(&mut self.core, from, &relayed),
            PeerEvent::Heartbeat { .. }
            | PeerEvent::HeartbeatDone { .. }
            | PeerEvent::Watch { .. }
            | PeerEvent::Watched { .. } => self.core.with_metadata(|metadata, cx| metadata.peer_event(cx, event)),
            PeerEvent::ControllerResponse { request_id, response } => {
                self.core.with_metadata(|metadata, cx| {
                    metadata.controller.responded(cx.env, cx.outbox, request_id, response)
                });
            }
            PeerEvent::Rpc { by, request_id, frame, relay } => {
                rpc::receive(&mut self.core, by, request_id, frame, relay)
            }
            PeerEvent::RpcDone { request_id, outcome } => rpc::done(&mut self.core, Ticket(request_id), outcome),
            PeerEvent::Inspect { from, request } => {
                let origin = origin(from.link, from.request_id, Request::from(request.clone()).op());
                node_inspection::start(&mut self.core, origin, request)
                    .unwrap_or_else(|error| self.core.outbox.reject(origin, &error));
            }
            PeerEvent::Inspected { request_id, outcome } => {
                self.core.inspections.responded(env, outbox, request_id, outcome);
            }
            PeerEvent::Led { by, partitions, resigned, handicap, disk, detours } => {
                if let Some(handicap) = handicap {
                    outbox.broadcast(|| Message::Handicap(by, handicap));
                    self.core.env.handicaps.reported(self.core.env.now.mono, by, handicap);
                }
                resigned
                    .into_iter()
                    .for_each(|(partition, term)| self.core.router.resigned(outbox, partition, term, by, true));
                partitions
                    .into_iter()
                    .for_each(|(partition, term)| links::leader_is(&mut self.core, partition, (term, by), true));
                disk.into_iter().for_each(|shortage| resources::share_shortage(&mut self.core, by, shortage));
                detours.into_iter().for_each(|report| links::share_detours(&mut self.core, by, report));
            }
            PeerEvent::Describe { by, request_id, partition } => {
                let origin = origin(by, request_id, Op::DescribePartition);
                self.core.notify_shard_of(partition, Message::DescribeFor { origin, partition });
            }
            PeerEvent::Described { request_id, response } => {
                self.core.router.descriptions.responded(outbox, &self.core.view, request_id, response)
            }
            PeerEvent::CacheLimit(id, report) => self.core.notify_shard_of(id, Message::CacheLimit(id, report)),
            PeerEvent::QuotaUsage(node, report) => {
                let report = Arc::new(report);
                outbox.broadcast(|| Message::QuotaUsage(Reporter::Node(node), report.clone()));
                self.core.quotas.ledger.reported(env, Reporter::Node(node), &report);
            }
            PeerEvent::Compacted(id, report) => self.core.notify_shard_of(id, Message::Compacted(id, report)),
            PeerEvent::Lagging { from, partition, replica } => {
                self.core.notify_shard_of(partition, Message::Lagging { from, partition, replica })
            }
            PeerEvent::Copy { by, request_id, partition, request } => {
                let (origin, request) = (origin(by, request_id, Op::CopyLog), PartitionRequest::Copy(request));
                self.core.notify_shard_of(partition, Message::Partition { origin, partition, request });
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

    /// Lets time pass for the links, the catalog and the replicas' health.
    pub(super) fn tick_cluster(&mut self) {
        let Some(peers) = &mut self.core.peers else { return };
        // The catalog says who the other nodes are. A shard that has neither its log nor a view dials nobody.
        let may_dial = self.core.env.shard == METADATA_SHARD || self.core.view.is_initialised();
        let events = peers.tick(&self.core.env, &mut self.core.outbox, may_dial);
        events.into_iter().for_each(|event| self.peer_event(event));
        links::tick(&mut self.core);
        let write_ms = self.store.journals.slow_disk.sustained_ms(self.core.env.now.mono);
        self.status.fitness.run(&mut self.core, write_ms);
        self.status.replicas.check(&mut self.core, self.status.is_ready);
        self.core.replicas.check_followers(&self.core.env, &mut self.core.outbox, &self.core.raft);
        self.status.isolation.check(&mut self.core);
        for command in std::mem::take(&mut self.core.outbox.reports) {
            self.notify(METADATA_SHARD, Message::OfNode(command));
        }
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
                &self.core.view,
                &envelope,
            ) {
                self.store.scrubber.forget(discarded);
            }
        }
        // The catalog's log continues during a shutdown, because responses wait for it.
        if self.core.peers.as_ref().is_some_and(|peers| peers.is_given_up(&self.core.view, &envelope, envelope.from))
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
        if self.core.raft.host.replaces_passed_over(&envelope) && !keep_tail(&mut self.core, &envelope) {
            return;
        }
        if is_catalog {
            self.core.with_metadata(|metadata, cx| observe(&mut metadata.controller, cx, from, &envelope));
            let is_own = self.core.raft.host.replica(METADATA_GROUP) == Some(envelope.to);
            if let Some(reason) = check_catalog(&self.core.raft.host, &envelope).filter(|_| is_own) {
                catalog::contradicted(&mut self.core, reason);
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

/// Sets the entries aside that a leader's message replaces. Until that is durable, it returns false, and the leader has to
/// repeat the message.
fn keep_tail(Core { env, outbox, raft, replicas, metadata, .. }: &mut Core, envelope: &Envelope) -> bool {
    let is_durable = match metadata.as_ref().filter(|_| envelope.group == METADATA_GROUP) {
        Some(metadata) => {
            let tail = || Tail::of_catalog(raft, metadata.controller.catalog());
            replicas.set_aside.keep_tail(env, CATALOG, envelope.term, tail)
        }
        None => contradiction::keep_tail(env, raft, replicas, envelope),
    };
    replicas.set_aside.run(env, outbox, raft);
    is_durable
}
