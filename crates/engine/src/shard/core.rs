//! The components that serve a shard's requests, as the components above them borrow them.
//!
//! Nothing here calls back into the shard: results go to the outbox, which the shard drains when it settles.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_wire::{PartitionId, ShardId, proto};

use super::links;
use super::node_inspection::NodeInspections;
use crate::admission::{Admission, Source};
use crate::api::mesh::{Message, SubscriptionEvent, unpack};
use crate::api::{ControllerRequest, Origin, SessionKey, SessionRef};
use crate::cluster::Peers;
use crate::config::placement::{METADATA_SHARD, shard_of};
use crate::gateway::Gateway;
use crate::metadata::Metadata;
use crate::partition::replicas::Replicas;
use crate::quota::Quotas;
use crate::relocation::Relocation;
use crate::routing::Router;
use crate::runtime::{Env, Movable, Outbox, Raft};
use crate::session::Sessions;
use crate::{gateway, metadata, quota, relocation};

/// See the module.
pub(super) struct Core {
    pub(super) env: Env,
    pub(super) outbox: Outbox,
    pub(super) raft: Raft,
    pub(super) view: Arc<ClusterView>,
    pub(super) sessions: Sessions,
    pub(super) quotas: Quotas,
    pub(super) router: Router,
    pub(super) gateway: Gateway,
    /// `None` on a standalone node.
    pub(super) peers: Option<Peers>,
    pub(super) replicas: Replicas,
    pub(super) relocation: Relocation,
    /// On shard 0 only.
    pub(super) metadata: Option<Metadata>,
    pub(super) inspections: NodeInspections,
}

impl Core {
    /// Acts on the metadata component, if this is shard 0.
    pub(super) fn with_metadata(&mut self, act: impl FnOnce(&mut Metadata, &mut metadata::Context<'_>)) {
        if let Some(metadata) = &mut self.metadata {
            let (env, outbox, raft, view, peers, leaders) =
                (&self.env, &mut self.outbox, &mut self.raft, &*self.view, self.peers.as_mut(), &self.router.leaders);
            act(
                metadata,
                &mut metadata::Context {
                    env,
                    outbox,
                    raft,
                    view,
                    peers,
                    leaders,
                    detours: &self.router.detours,
                    is_stopping: self.env.is_stopping,
                },
            );
        }
    }

    /// Acts on the gateway. A standalone node forwards nothing.
    pub(super) fn with_gateway<T: Default>(
        &mut self,
        act: impl FnOnce(&mut Gateway, &mut gateway::Context<'_>) -> T,
    ) -> T {
        let Some(peers) = &mut self.peers else { return T::default() };
        let (env, outbox, view, router, sessions) =
            (&self.env, &mut self.outbox, &*self.view, &self.router, &self.sessions);
        act(&mut self.gateway, &mut gateway::Context { env, outbox, view, router, sessions, peers })
    }

    pub(super) fn with_quotas<T>(&mut self, act: impl FnOnce(&mut Quotas, quota::Context<'_>) -> T) -> T {
        act(
            &mut self.quotas,
            quota::Context { env: &mut self.env, outbox: &mut self.outbox, sessions: &mut self.sessions },
        )
    }

    pub(super) fn with_relocation<T>(
        &mut self,
        act: impl FnOnce(&mut Relocation, &mut relocation::Context<'_>) -> T,
    ) -> T {
        let Self { env, outbox, raft, replicas, relocation, .. } = self;
        act(relocation, &mut relocation::Context { env, outbox, raft, replicas })
    }

    pub(super) fn admission(&mut self, key: SessionKey) -> Option<Admission<'_>> {
        let (view, node, time) = (&*self.view, &*self.env.node, self.env.now.wall);
        let session = self.sessions.get_mut(key)?;
        let plain = if session.is_typed { Source::Frontend } else { Source::Client };
        let direct = if session.routes_publishes { Source::Router } else { plain };
        let source = if key.is_forwarded() { Source::Gateway } else { direct };
        let connection =
            (!key.is_forwarded()).then(|| self.env.connection_address(SessionRef { shard: session.first_shard, key }));
        Some(Admission { view, node, identity: &mut session.identity, source, connection, time })
    }

    pub(super) fn controller_request(&mut self, origin: Origin, request: ControllerRequest) {
        if self.metadata.is_some() {
            return self.with_metadata(|metadata, cx| metadata.request(cx, origin, request));
        }
        let message = Message::Controller { origin, request };
        self.router.mesh.request(
            &self.env,
            &mut self.outbox,
            &mut self.sessions,
            origin.key(),
            METADATA_SHARD,
            message,
        );
    }

    /// Sends a message to a shard, which may be this one.
    pub(super) fn notify(&mut self, to: ShardId, message: Message) {
        if to == self.env.shard { self.receive(to, message) } else { self.outbox.send_mesh(to, message) }
    }

    pub(super) fn notify_shard_of(&mut self, partition: PartitionId, message: Message) {
        self.notify_host_of(Movable::Partition(partition), message);
    }

    pub(super) fn notify_host_of(&mut self, to: Movable, message: Message) {
        if let Some((shard, message)) = self.outbox.locations.route(to, message) {
            self.notify(shard, message);
        }
    }

    /// Handles a message from a shard, which may be this one.
    pub(super) fn receive(&mut self, from: ShardId, message: Message) {
        let (env, outbox, raft, view, replicas) =
            (&self.env, &mut self.outbox, &mut self.raft, &*self.view, &mut self.replicas);
        match message {
            Message::Partition { origin, partition, request } => {
                // Shards assume the default one before the census, and once they know of a deletion.
                let shards = [outbox.locations.of(partition), shard_of(partition, env.node.shards)];
                if !shards.contains(&env.shard) && view.assignment(partition).is_some() {
                    outbox.metrics.mesh.misrouted += 1;
                    outbox.bug("a mesh frame is for a partition of another shard");
                }
                replicas.handle(env, outbox, raft, origin, partition, request);
            }
            Message::Controller { origin, request } => self.controller_request(origin, request),
            Message::Completed(id, result) => replicas.complete(env, outbox, raft, id, unpack(result)),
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
            Message::DeviceSaturated(until) => self.env.saturated_until = until,
            Message::DeviceGrant(grant) => raft.device.granted(grant),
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
            Message::ViewLease(until) => links::extend_view_lease(self, until),
            Message::Routed { version } => self.env.routed_version = version,
            Message::AmqpReply { origin, body, payload } => {
                let is_delivered = self.sessions.push_amqp_reply(env, body, payload);
                outbox.respond(origin, proto::AmqpReplyOk { is_delivered });
            }
            Message::Health(health) => self.with_metadata(|metadata, _| metadata.set_health(from, health)),
            Message::Fenced { partition, fence } => {
                self.with_metadata(|metadata, cx| metadata.report_fence(cx, partition, fence));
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
            Message::LeaderIs { partition, term, node } => links::leader_is(self, partition, (term, node), false),
            Message::DescribeFor { origin, partition } => {
                let description = Some(replicas.describe(env, raft, view, partition));
                outbox.respond(origin, proto::DescribePartitionOk { description });
            }
            Message::Describe { gather, partition } => {
                let description = replicas.describe(env, raft, view, partition);
                outbox.send(from, Message::Described { gather, description });
            }
            Message::Inspected { gather, part } => self.inspections.add(env, outbox, gather, *part),
            Message::Described { gather, description } => self.router.descriptions.add(outbox, gather, description),
            // These concern components above the core. The shard takes them when it settles.
            Message::Reply(_)
            | Message::Relocation(_)
            | Message::Pack(_)
            | Message::Packed(..)
            | Message::RollCall { .. }
            | Message::DeviceUse(_)
            | Message::Volume(_)
            | Message::Replicas { .. }
            | Message::Inspect { .. } => outbox.local.push_back(message),
        }
    }
}
