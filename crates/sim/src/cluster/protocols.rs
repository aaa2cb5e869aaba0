//! Starts, ends and counts the workloads of AMQP, of Redis collections and of message accounting.

use lockgate_engine::DropReason;

use super::elastic::Scenario;
use super::{Cluster, SimEvent, group_expiry};
use crate::frontends::Protocol;
use crate::history::{
    AccountingEvent, AmqpEvent, AmqpQueue, ChannelEvent, ClientNo, CounterEvent, KafkaTransactionEvent, ListEvent,
    MessageStep, Observation, RedisEvent, StreamEvent,
};
use crate::invariants::{Verdict, no_temporary_queue_is_left};
use crate::oracle::{
    AMQP_WORKLOAD, AccountingScope, COLLECTIONS_WORKLOAD, accounting_oracles, amqp_oracles, channel_oracles,
    collection_oracles, has_amqp, has_collections, stream_oracles,
};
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
    // A recovery may lose any message.
    if cluster.scenario() != Some(Scenario::Disaster) {
        let (has_store, has_slow_paths) = (cluster.store.is_some(), cluster.plan.slow_paths.is_some());
        let first = first + oracles.len() as ClientNo;
        let accounting = accounting_oracles(seed, first, AccountingScope { has_store, has_slow_paths });
        cluster.has_accounting = !accounting.is_empty();
        oracles.extend(accounting);
    }
    oracles.extend(stream_oracles(seed, first + oracles.len() as ClientNo));
    oracles.extend(group_expiry::oracle(seed, &cluster.plan, first + oracles.len() as ClientNo));
    oracles.into_iter().for_each(|actor| cluster.add_client(actor));
}

/// Adds busy Pub/Sub clients, so that a leader has undelivered messages whenever it transfers its leadership.
pub(super) fn add_channel_oracles(cluster: &mut Cluster) {
    if has_collections(cluster.seed) {
        let oracles = channel_oracles(cluster.seed, cluster.clients.len() as ClientNo);
        oracles.into_iter().for_each(|actor| cluster.add_client(actor));
    }
}

/// Records the drops that a process has counted, before it ends.
pub(super) fn record_drops(cluster: &mut Cluster, node: usize) {
    if !cluster.has_accounting {
        return;
    }
    for shard in 0..cluster.machines[node].shards.len() {
        let drops = cluster.machines[node].shards[shard].shard.probe().dropped_messages();
        cluster.record(Observation::Accounting(AccountingEvent::Counted(drops)));
        for reason in DropReason::ALL {
            (0..drops[reason as usize]).for_each(|_| cluster.faults.count(drop_counted_as(reason)));
        }
    }
}

fn drop_counted_as(reason: DropReason) -> &'static str {
    match reason {
        DropReason::Rejected => "drops by rejection",
        DropReason::MaxAttempts => "drops by delivery limit",
        DropReason::Expired => "drops by expiry",
        DropReason::Overflow => "drops by overflow",
        DropReason::Discarded => "drops by discard",
        DropReason::Retention => "drops by retention",
        DropReason::QueueDeleted => "drops by queue deletion",
        DropReason::Unroutable => "drops of unroutable publishes",
        DropReason::UnroutableLetter => "drops of unroutable letters",
        _ => "other drops",
    }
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
        Observation::Redis(RedisEvent::Stream(StreamEvent::Claimed(..))) => "stream claims",
        Observation::Redis(RedisEvent::Stream(StreamEvent::Drained)) => "stream drains",
        Observation::Redis(RedisEvent::Channel(ChannelEvent::Received(..))) => "channel messages",
        Observation::Accounting(AccountingEvent::Message(_, _, MessageStep::Confirmed)) => "accounted confirms",
        Observation::Accounting(AccountingEvent::Message(_, _, MessageStep::DeadLettered)) => "accounted dead letters",
        Observation::Accounting(AccountingEvent::Message(_, _, MessageStep::Restored)) => "accounted restored messages",
        Observation::Accounting(AccountingEvent::Drained(..)) => "accounted queues",
        Observation::Accounting(AccountingEvent::Purged(_)) => "queue purges",
        Observation::Accounting(AccountingEvent::GroupExpired) => "group expiries",
        Observation::Accounting(AccountingEvent::Covered(variant)) => variant,
        _ => return None,
    })
}
