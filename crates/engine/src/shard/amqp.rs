//! Wires AMQP's definitions and direct replies to the sessions, the controller and the other shards.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::access::Principal;
use lockgate_catalog::amqp::{AmqpChange, Effect};
use lockgate_catalog::view::ClusterView;
use lockgate_wire::{ConnectionId, MonoTime, Op, proto};

use super::Shard;
use crate::api::mesh::Message;
use crate::api::metrics::DropReason;
use crate::api::{ControllerRequest, Origin, ReplyTo, Request, SessionKey};
use crate::config::placement::METADATA_SHARD;
use crate::metadata::Metadata;
use crate::runtime::Movable;
use crate::session::local_session;

/// What a frontend may know of its connection's session.
#[derive(Clone, Default)]
pub struct SessionFacts {
    /// `None`: the client is anonymous, or has no valid login.
    pub principal: Option<Arc<Principal>>,
    /// The client's `HOST:PORT`.
    pub address: Arc<str>,
    /// Whether it has presented a verified certificate.
    pub has_certificate: bool,
}

impl Shard {
    /// The view that this shard's responses describe.
    pub fn view(&self) -> &Arc<ClusterView> {
        &self.view
    }

    /// Until then, [`Shard::view`] has every confirmed change of AMQP's definitions. Afterwards it must not route.
    pub fn routing_lease_end(&self) -> MonoTime {
        self.env.routing_lease_end()
    }

    /// Identifies a connection of this shard in the cluster.
    pub fn connection_address(&self, connection: ConnectionId) -> proto::AmqpConnection {
        self.env.connection_address(self.sessions.reference(&self.env, SessionKey::direct(connection)))
    }

    /// Updates what listings show about a translated connection.
    pub fn describe_client(&mut self, connection: ConnectionId, details: proto::ClientDetails) {
        if let Some(session) = self.sessions.get_mut(SessionKey::direct(connection)) {
            let texts = [&details.name, &details.library, &details.user, &details.namespace].map(String::capacity);
            let channels = details.channels.capacity() * size_of::<proto::ChannelDetails>();
            let bytes = size_of_val(&details) + texts.iter().sum::<usize>() + channels;
            session.client.details_memory.set(self.env.memory(), bytes);
            session.client.details = Some(Box::new(details));
        }
    }

    /// Keeps an isolated node from closing a translated connection, which would lose data that a request has removed.
    pub fn set_pending_removal(&mut self, connection: ConnectionId, is_pending: bool) {
        if let Some(session) = self.sessions.get_mut(SessionKey::direct(connection)) {
            session.client.has_pending_removal = is_pending;
        }
    }

    /// The same for the output that its client has not read.
    pub fn describe_backlog(&mut self, connection: ConnectionId, bytes: usize) {
        if let Some(session) = self.sessions.get_mut(SessionKey::direct(connection)) {
            session.transferred.backlog_bytes = bytes;
        }
    }

    /// Describes a connection's session.
    pub fn session_facts(&self, connection: ConnectionId) -> Option<SessionFacts> {
        let session = self.sessions.get(SessionKey::direct(connection))?;
        Some(SessionFacts {
            principal: session.identity.principal().cloned(),
            address: session.client.address.clone(),
            has_certificate: session.client.certificate.is_some(),
        })
    }

    /// Counts publishes to an exchange, and their copies for queues.
    pub fn count_routed(&mut self, namespace: &str, exchange: &str, published: u64, routed: u64) {
        self.monitor.exchanges.count(namespace, exchange, published, routed);
    }

    /// Counts publishes that a frontend has dropped for lack of a queue.
    pub fn count_unroutable(&mut self, messages: u64) {
        self.outbox.metrics.work.count_drops(DropReason::Unroutable, messages);
    }

    /// The messages that this shard has dropped, by [`DropReason`].
    pub fn dropped_messages(&self) -> [u64; DropReason::ALL.len()] {
        self.outbox.metrics.work.drops
    }

    /// Responds from the view if the request changes nothing that any broker lacks. Everything else goes to the
    /// controller, including refusals, because the view may be a moment behind.
    pub(super) fn change_amqp(&mut self, origin: Origin, request: &Request, mut change: Box<AmqpChange>) {
        change.connection = Some(self.env.connection_address(origin.session()));
        let is_current = self.env.now.mono < self.env.routing_lease_end();
        let is_audited = match change.effect(&self.view) {
            Ok(Effect::Unchanged { since }) if is_current && since <= self.env.routed_version => {
                return self.sessions.respond(&self.env, &mut self.outbox, origin, change.response(&self.view));
            }
            Ok(effect) => effect.is_durable(&self.view),
            Err(_) => true,
        };
        if is_audited {
            self.sessions.audit(&self.view, origin, request);
        }
        self.controller_request(origin, ControllerRequest::Amqp(change));
    }

    /// Shares the routed version, and asks the controller to delete unused and orphaned queues, and to end seals.
    pub(super) fn tick_amqp(&mut self) {
        let routed = self.metadata.as_ref().map_or(0, Metadata::routed_version);
        if routed > self.env.routed_version {
            self.env.routed_version = routed;
            self.outbox.broadcast(|| Message::Routed { version: routed });
        }
        let has_queues = !self.outbox.unused_queues.is_empty() || !self.outbox.sealed_queues.is_empty();
        if has_queues || self.sessions.exclusive.deadline().is_some() {
            self.request_queue_changes();
        }
    }

    #[cold]
    fn request_queue_changes(&mut self) {
        let unused = self.outbox.unused_queues.drain(..).filter_map(|id| self.view.topic(id));
        let mut changes: Vec<_> = unused.map(|topic| AmqpChange::deletion(topic)).collect();
        while let Some(owner) = self.sessions.exclusive.next_release(&self.env) {
            changes.push(AmqpChange::release(owner));
        }
        let deletions = changes.into_iter().map(|change| (Op::ChangeAmqp, ControllerRequest::Amqp(Box::new(change))));
        let unsealings = self.outbox.sealed_queues.drain(..).filter_map(|id| self.view.topic(id)).map(|topic| {
            let (name, if_version) = (topic.name.clone(), Some(topic.version));
            (Op::AlterTopic, ControllerRequest::AlterTopic { name, set: Default::default(), if_version })
        });
        let requests: Vec<_> = deletions.chain(unsealings).collect();
        if self.shutdown.has_begun() {
            return;
        }
        // The result shows in the view, so no response is needed.
        for (op, request) in requests {
            let origin = Origin::new(self.env.shard, ReplyTo::LeaderRpc, 0, op.number());
            self.notify(METADATA_SHARD, Message::Controller { origin, request });
        }
    }

    /// Passes a direct reply for this node to the shard of its connection.
    pub(super) fn pass_amqp_reply(&mut self, origin: Origin, body: proto::AmqpReply, payload: Bytes) {
        match body
            .to
            .and_then(|to| local_session(&self.env, to))
            .filter(|session| session.shard.0 < self.env.node.shards)
        {
            Some(session) => {
                self.notify_host_of(Movable::Session(session), Message::AmqpReply { origin, body, payload })
            }
            None => self.outbox.respond(origin, proto::AmqpReplyOk { is_delivered: false }),
        }
    }
}
