//! A subscription's deliveries on their way to its session, and their pacing.

use lockgate_wire::{PartitionId, SubscriptionId};

use super::{Core, dispatch};
use crate::api::mesh::{Message, SubscriptionEvent};
use crate::api::{Delivery, SessionKey, SessionRef};
use crate::assertions::impossible;
use crate::quota::Deferred;
use crate::session::Delivered;

/// Passes on a subscription's delivery or free slot, now or once its tenant's read rate allows it.
pub(super) fn pace(core: &mut Core, key: SessionKey, subscription: SubscriptionId, work: Deferred) {
    let session = if core.quotas.is_active() { core.sessions.get(key) } else { None };
    let partition = session.and_then(|session| session.subscriptions.partition(subscription).ok());
    let ready = match partition.filter(|partition| !core.gateway.relays(key, *partition, subscription)) {
        Some(partition) => core.with_quotas(|quotas, cx| quotas.pace(cx, key, (partition, subscription), work)),
        None => Some(work),
    };
    match ready {
        None => {}
        Some(Deferred::Delivery(delivery)) => deliver(core, key, delivery),
        Some(Deferred::Slot(partition, subscription)) => delivery_taken(core, key, partition, subscription),
        Some(Deferred::Request(..)) => impossible("a request is paced like a delivery"),
    }
}

pub(super) fn deliver(core: &mut Core, key: SessionKey, delivery: Delivery) {
    let subscription = delivery.subscription();
    let is_local = |partition| !core.gateway.relays(key, partition, subscription);
    if let Some(partition) = core.sessions.defer(key, &delivery, is_local) {
        let session = core.sessions.reference(&core.env, key);
        let event = SubscriptionEvent::Dropped;
        return core.notify_shard_of(partition, Message::Subscription { partition, session, subscription, event });
    }
    let first_tag = delivery.body.leases.as_ref().map(|leases| leases.first_tag);
    match core.sessions.deliver(key, delivery) {
        Delivered::Held => {}
        Delivered::Taken(partition) => pace(core, key, subscription, Deferred::Slot(partition, subscription)),
        Delivered::Ended(partition) => {
            if let Some(tag) = first_tag
                && core.sessions.get(key).is_some_and(|session| session.client.signals_lease_loss)
            {
                keep_leases_below(core, key, partition, subscription, Some(tag));
            }
            dispatch::unsubscribe_silently(core, key, partition, subscription);
        }
    }
}

/// A subscription is about to end, but its worker's jobs may still be running. `None`: it has got all deliveries.
pub(super) fn keep_leases_below(
    core: &mut Core,
    key: SessionKey,
    partition: PartitionId,
    subscription: SubscriptionId,
    tag: Option<u64>,
) {
    if core.gateway.relays(key, partition, subscription) {
        return core.with_gateway(|gateway, cx| gateway.interrupt(cx, key, subscription, tag));
    }
    let session = core.sessions.reference(&core.env, key);
    let event = SubscriptionEvent::Interrupted { undelivered_tag: tag };
    core.notify_shard_of(partition, Message::Subscription { partition, session, subscription, event });
}

/// A session's transport has passed on bytes.
pub(super) fn sent(core: &mut Core, key: SessionKey, bytes: usize) {
    for (partition, subscription) in core.sessions.sent(key, bytes) {
        pace(core, key, subscription, Deferred::Slot(partition, subscription));
    }
    core.gateway.client_drained(key);
}

/// Frees a subscription's slot. A relayed subscription has none here: byte credit paces its owner.
pub(super) fn delivery_taken(core: &mut Core, key: SessionKey, partition: PartitionId, subscription: SubscriptionId) {
    if core.gateway.relays(key, partition, subscription) {
        return;
    }
    let Some(attached) = core.sessions.get_mut(key) else { return };
    core.relocation.sessions.count(&core.env, key, attached, core.outbox.locations.of(partition));
    let session = SessionRef { shard: attached.first_shard, key };
    core.notify_shard_of(partition, Message::DeliveryTaken { partition, session, subscription });
}
