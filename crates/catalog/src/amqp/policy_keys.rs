//! The keys of a policy's definition.

/// A queue's `x-queue-type`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueType {
    Classic,
    Quorum,
}

pub(super) struct Key {
    pub(super) name: &'static str,
    /// RabbitMQ passes over the whole policy for a queue of another type.
    pub(super) queue_types: &'static [QueueType],
    /// Whether an operator policy may have it.
    pub(super) is_for_operators: bool,
    /// Whether it stands for the queue argument `x-NAME`.
    pub(super) is_argument: bool,
}

const BOTH: &[QueueType] = &[QueueType::Classic, QueueType::Quorum];
const CLASSIC: &[QueueType] = &[QueueType::Classic];
const QUORUM: &[QueueType] = &[QueueType::Quorum];

const fn argument(name: &'static str, queue_types: &'static [QueueType]) -> Key {
    Key { name, queue_types, is_for_operators: false, is_argument: true }
}

const fn other(name: &'static str, queue_types: &'static [QueueType]) -> Key {
    Key { is_argument: false, ..argument(name, queue_types) }
}

const fn for_operators(key: Key) -> Key {
    Key { is_for_operators: true, ..key }
}

pub(super) const KEYS: &[Key] = &[
    for_operators(argument("message-ttl", BOTH)),
    for_operators(argument("expires", BOTH)),
    for_operators(argument("max-length", BOTH)),
    for_operators(argument("max-length-bytes", BOTH)),
    for_operators(argument("overflow", BOTH)),
    for_operators(argument("delivery-limit", QUORUM)),
    argument("dead-letter-exchange", BOTH),
    argument("dead-letter-routing-key", BOTH),
    argument("consumer-timeout", BOTH),
    other("alternate-exchange", BOTH),
    // The rest tunes RabbitMQ's storage and replication, and has no effect.
    other("dead-letter-strategy", QUORUM),
    for_operators(other("max-in-memory-length", QUORUM)),
    for_operators(other("max-in-memory-bytes", QUORUM)),
    for_operators(other("target-group-size", QUORUM)),
    for_operators(other("queue-version", BOTH)),
    other("queue-leader-locator", BOTH),
    other("queue-master-locator", CLASSIC),
    other("queue-mode", CLASSIC),
    for_operators(other("ha-mode", CLASSIC)),
    for_operators(other("ha-params", CLASSIC)),
    for_operators(other("ha-sync-mode", CLASSIC)),
    other("ha-sync-batch-size", CLASSIC),
    other("ha-promote-on-failure", CLASSIC),
    other("ha-promote-on-shutdown", CLASSIC),
    other("max-age", &[]),
    other("initial-cluster-size", &[]),
    other("stream-max-segment-size-bytes", &[]),
    other("stream-filter-size-bytes", &[]),
];

pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}
