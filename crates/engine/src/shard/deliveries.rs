//! Data that reaches a session without a request: a subscription's deliveries with their pacing, and direct reads.

use lockgate_catalog::access::Action;
use lockgate_wire::cache::Strings;
use lockgate_wire::{ConnectionId, Now, PartitionId, SubscriptionId};

use super::Shard;
use crate::api::mesh::{Message, SubscriptionEvent};
use crate::api::{Delivery, SessionKey, SessionRef};
use crate::quota::Deferred;
use crate::session::{Delivered, Phase};

impl Shard {
    /// Lets a translated connection read a cache partition without a request. `read` is called only if this shard would
    /// serve that request at once. It returns the bytes of the commands and of their replies.
    pub fn read_directly(
        &mut self,
        now: Now,
        connection: ConnectionId,
        id: PartitionId,
        read: &mut dyn FnMut(&mut dyn Strings) -> (usize, usize),
    ) {
        self.env.now = now;
        let key = SessionKey::direct(connection);
        if !self.quotas.is_active()
            && !self.sessions.is_draining
            && let Some(partition) = self.replicas.partitions.get_mut(&id)
            && let Some(session) = self.sessions.get_mut(key).filter(|session| session.phase == Phase::Open)
            && session.identity.topic(&self.view, id.topic.0, Action::Subscribe).is_ok()
        {
            self.relocation.sessions.count(&self.env, key, session, self.env.shard);
            partition.read_directly(&self.env, &mut self.outbox, &mut self.raft, &mut |strings| {
                let (received, sent) = read(strings);
                session.transferred.requests += u64::from(received > 0);
                session.transferred.received_bytes += received as u64;
                session.transferred.sent_bytes += sent as u64;
            });
        }
    }

    pub(super) fn deliver(&mut self, key: SessionKey, delivery: Delivery) {
        let subscription = delivery.subscription();
        let is_local = |partition| !self.gateway.relays(key, partition, subscription);
        if let Some(partition) = self.sessions.defer(key, &delivery, is_local) {
            let session = self.sessions.reference(&self.env, key);
            let event = SubscriptionEvent::Dropped;
            return self.notify_shard_of(partition, Message::Subscription { partition, session, subscription, event });
        }
        let first_tag = delivery.body.leases.as_ref().map(|leases| leases.first_tag);
        match self.sessions.deliver(key, delivery) {
            Delivered::Held => {}
            Delivered::Taken(partition) => self.pace(key, subscription, Deferred::Slot(partition, subscription)),
            Delivered::Ended(partition) => {
                if let Some(tag) = first_tag
                    && self.sessions.get(key).is_some_and(|session| session.client.signals_lease_loss)
                {
                    self.keep_leases_below(key, partition, subscription, Some(tag));
                }
                self.unsubscribe_silently(key, partition, subscription);
            }
        }
    }

    /// A subscription is about to end, but its worker's jobs may still be running. `None`: it has got all deliveries.
    pub(super) fn keep_leases_below(
        &mut self,
        key: SessionKey,
        partition: PartitionId,
        subscription: SubscriptionId,
        tag: Option<u64>,
    ) {
        if self.gateway.relays(key, partition, subscription) {
            return self.with_gateway(|gateway, cx| gateway.interrupt(cx, key, subscription, tag));
        }
        let session = self.sessions.reference(&self.env, key);
        let event = SubscriptionEvent::Interrupted { undelivered_tag: tag };
        self.notify_shard_of(partition, Message::Subscription { partition, session, subscription, event });
    }

    /// A session's transport has passed on bytes.
    pub(super) fn sent(&mut self, key: SessionKey, bytes: usize) {
        for (partition, subscription) in self.sessions.sent(key, bytes) {
            self.pace(key, subscription, Deferred::Slot(partition, subscription));
        }
        self.gateway.client_drained(key);
    }

    /// Frees a subscription's slot. A relayed subscription has none here: byte credit paces its owner.
    pub(super) fn delivery_taken(&mut self, key: SessionKey, partition: PartitionId, subscription: SubscriptionId) {
        if self.gateway.relays(key, partition, subscription) {
            return;
        }
        let Some(attached) = self.sessions.get_mut(key) else { return };
        self.relocation.sessions.count(&self.env, key, attached, self.outbox.locations.of(partition));
        let session = SessionRef { shard: attached.first_shard, key };
        self.notify_shard_of(partition, Message::DeliveryTaken { partition, session, subscription });
    }
}
