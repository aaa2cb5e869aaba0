//! A subscription's deliveries on their way to its session, and their pacing.

use lockgate_engine_base::api::mesh::{Message, SubscriptionEvent};
use lockgate_engine_base::api::{Delivery, SessionKey, SessionRef};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_session::session::Delivered;
use lockgate_wire::{PartitionId, SubscriptionId};

use super::dispatch::{self, Dispatch};
use crate::quota::{self, Deferred, Quotas};

/// The path of a delivery, with the read rates.
pub(super) struct Deliveries<'a> {
    pub(super) dispatch: Dispatch<'a>,
    pub(super) quotas: &'a mut Quotas,
}

impl Deliveries<'_> {
    /// Passes on a subscription's delivery or free slot, now or once the read rates allow it.
    pub(super) fn pace(&mut self, key: SessionKey, subscription: SubscriptionId, work: Deferred) {
        let session = if self.quotas.is_active() { self.dispatch.sessions.get(key) } else { None };
        let partition = session.and_then(|session| session.subscriptions.partition(subscription).ok());
        let ready = match partition.filter(|partition| !self.dispatch.gateway.relays(key, *partition, subscription)) {
            Some(partition) => {
                let quota = quota::Context {
                    env: self.dispatch.env,
                    outbox: self.dispatch.outbox,
                    sessions: self.dispatch.sessions,
                };
                self.quotas.pace(quota, key, (partition, subscription), work)
            }
            None => Some(work),
        };
        match ready {
            None => {}
            Some(Deferred::Delivery(delivery)) => self.deliver(key, delivery),
            Some(Deferred::Slot(partition, subscription)) => {
                delivery_taken(&mut self.dispatch, key, partition, subscription)
            }
            Some(Deferred::Request(..)) => impossible("a request is paced like a delivery"),
        }
    }

    pub(super) fn deliver(&mut self, key: SessionKey, delivery: Delivery) {
        let subscription = delivery.subscription();
        let is_local = |partition| !self.dispatch.gateway.relays(key, partition, subscription);
        if let Some(partition) = self.dispatch.sessions.defer(key, &delivery, is_local) {
            let session = self.dispatch.sessions.reference(self.dispatch.env, key);
            let event = SubscriptionEvent::Dropped;
            return self
                .dispatch
                .partitions()
                .notify(partition, Message::Subscription { partition, session, subscription, event });
        }
        let first_tag = delivery.body.leases.as_ref().map(|leases| leases.first_tag);
        match self.dispatch.sessions.deliver(key, delivery) {
            Delivered::Held => {}
            Delivered::Taken(partition) => self.pace(key, subscription, Deferred::Slot(partition, subscription)),
            Delivered::Ended(partition) => {
                if let Some(tag) = first_tag
                    && self.dispatch.sessions.get(key).is_some_and(|session| session.client.signals_lease_loss)
                {
                    keep_leases_below(&mut self.dispatch, key, partition, subscription, Some(tag));
                }
                dispatch::unsubscribe_silently(&mut self.dispatch, key, partition, subscription);
            }
        }
    }

    /// A session's transport has passed on bytes.
    pub(super) fn sent(&mut self, key: SessionKey, bytes: usize) {
        for (partition, subscription) in self.dispatch.sessions.sent(key, bytes) {
            self.pace(key, subscription, Deferred::Slot(partition, subscription));
        }
        self.dispatch.gateway.client_drained(key);
    }
}

/// A subscription is about to end, but its worker's jobs may still be running. `None`: it has got all deliveries.
pub(super) fn keep_leases_below(
    cx: &mut Dispatch<'_>,
    key: SessionKey,
    partition: PartitionId,
    subscription: SubscriptionId,
    tag: Option<u64>,
) {
    if cx.gateway.relays(key, partition, subscription) {
        return cx.with_gateway(|gateway, cx| gateway.interrupt(cx, key, subscription, tag));
    }
    let session = cx.sessions.reference(cx.env, key);
    let event = SubscriptionEvent::Interrupted { undelivered_tag: tag };
    cx.partitions().notify(partition, Message::Subscription { partition, session, subscription, event });
}

/// Frees a subscription's slot. A relayed subscription has none here: byte credit paces its owner.
pub(super) fn delivery_taken(
    cx: &mut Dispatch<'_>,
    key: SessionKey,
    partition: PartitionId,
    subscription: SubscriptionId,
) {
    if cx.gateway.relays(key, partition, subscription) {
        return;
    }
    let Some(attached) = cx.sessions.get_mut(key) else { return };
    cx.moves.count(cx.env, key, attached, cx.outbox.locations.of(partition));
    let session = SessionRef { shard: attached.first_shard, key };
    cx.partitions().notify(partition, Message::DeliveryTaken { partition, session, subscription });
}
