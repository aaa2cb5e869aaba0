//! Starts, ends and counts the workloads of AMQP and of Redis collections.

use super::{Cluster, SimEvent};
use crate::frontends::Protocol;
use crate::history::{
    AmqpEvent, AmqpQueue, ChannelEvent, ClientNo, CounterEvent, KafkaTransactionEvent, ListEvent, Observation,
    RedisEvent,
};
use crate::invariants::{Verdict, no_temporary_queue_is_left};
use crate::oracle::{AMQP_WORKLOAD, COLLECTIONS_WORKLOAD, amqp_oracles, collection_oracles, has_amqp, has_collections};
use crate::time::{SECOND, Time};

/// How long TCP takes to find that an idle cluster's connection has no client.
const KEEPALIVE: Time = 10 * SECOND;

/// Adds the clients that the seed has.
pub(super) fn add_oracles(cluster: &mut Cluster) {
    let (seed, first, mut oracles) = (cluster.seed, cluster.clients.len() as ClientNo, Vec::new());
    if has_amqp(seed) {
        cluster.faults.count(AMQP_WORKLOAD);
        oracles = amqp_oracles(seed, first, cluster.plan.evicts_producers, cluster.plan.keeps_every_disk());
    }
    if has_collections(seed) {
        cluster.faults.count(COLLECTIONS_WORKLOAD);
        oracles.extend(collection_oracles(seed, first + oracles.len() as ClientNo));
    }
    oracles.into_iter().for_each(|actor| cluster.add_client(actor));
}

/// Ends the Redis connections that have died silently, once the clients are retired. The protocol has no heartbeats, so
/// the frontend would poll for such a subscriber forever.
pub(super) fn expire_subscribers(cluster: &mut Cluster) {
    if !has_collections(cluster.seed) {
        return;
    }
    for (number, link) in &cluster.links {
        if link.protocol == Some(Protocol::Redis) {
            cluster.queue.push(cluster.now + KEEPALIVE, SimEvent::DetectsLoss { link: *number, side: 1 });
        }
    }
}

/// Checks the newest catalog, once the clients are retired.
pub(super) fn check_temporary_queues(cluster: &Cluster) -> Verdict {
    no_temporary_queue_is_left::check(cluster.catalog.topics().map(|one| (one.name.as_str(), one.owner().is_some())))
}

/// The name under which a run's summary counts an observation, to show that its workload did something.
pub(super) fn counted_as(observation: &Observation) -> Option<&'static str> {
    Some(match observation {
        Observation::KafkaTransaction(KafkaTransactionEvent::Committed(_)) => "transaction commits",
        Observation::KafkaTransaction(KafkaTransactionEvent::Scanned(_)) => "transaction scans",
        Observation::Amqp(AmqpEvent::Bound(_)) => "AMQP bindings",
        Observation::Amqp(AmqpEvent::Confirmed(_, AmqpQueue::Plain)) => "AMQP confirms",
        Observation::Amqp(AmqpEvent::Delivered { queue: AmqpQueue::Dead, .. }) => "AMQP dead letters",
        Observation::Amqp(AmqpEvent::Drained) => "AMQP drains",
        Observation::Amqp(AmqpEvent::TemporaryQueueUsed) => "AMQP temporary queues",
        Observation::Redis(RedisEvent::Counter(_, _, CounterEvent::Returned(_))) => "collection replies",
        Observation::Redis(RedisEvent::List(ListEvent::Popped(Some(_)))) => "list pops",
        Observation::Redis(RedisEvent::List(ListEvent::Drained)) => "list drains",
        Observation::Redis(RedisEvent::Channel(ChannelEvent::Received(..))) => "channel messages",
        _ => return None,
    })
}
