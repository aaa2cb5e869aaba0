//! The one table of RabbitMQ's arguments and policy keys. Each is honoured, refused, or harmless without an effect.
//!
//! Declarations, consumers, policies, imports and the manual all follow it. As in RabbitMQ, a policy key that it lacks is
//! refused, and an argument that it lacks belongs to the application.

use lockgate_wire::proto::AmqpValue;

use self::Place::{Binding, Consumer, Exchange, OperatorPolicy, Policy, Queue};
use crate::features::POLICY_CHANGES;

/// Starts a queue argument that sets a topic setting.
pub(super) const NATIVE_PREFIX: &str = "x-lockgate-";

/// A queue's `x-queue-type`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueType {
    Classic,
    Quorum,
}

/// Where a key may occur.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// The arguments of a queue.
    Queue,
    /// Those of an exchange.
    Exchange,
    /// Those of a binding.
    Binding,
    /// Those of a consumer.
    Consumer,
    /// The definition of a policy.
    Policy,
    /// That of an operator policy.
    OperatorPolicy,
}

impl Place {
    /// What precedes a key's name there.
    pub(super) fn prefix(self) -> &'static str {
        if matches!(self, Queue | Consumer | Binding) { "x-" } else { "" }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    /// It becomes a topic setting, whose bounds apply to its value.
    Setting,
    /// It is read where it is needed.
    Read(Values),
    /// It tunes RabbitMQ's storage or replication, and has no effect.
    Harmless,
    /// With the reason and the remedy.
    Refused(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    /// The code that reads it has its own check.
    Any,
    Integer,
    Positive,
    OneOf(&'static [&'static str]),
}

pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) places: &'static [Place],
    pub(super) treatment: Treatment,
    /// RabbitMQ passes over the whole policy for a queue of another type.
    pub(super) queue_types: &'static [QueueType],
    /// Whether a redeclaration has to repeat the queue argument.
    pub(super) is_compared: bool,
    /// The cluster feature without which some node refuses it in a policy.
    pub(super) feature: u64,
}

impl Key {
    const fn only(self, queue_types: &'static [QueueType]) -> Self {
        Self { queue_types, ..self }
    }

    const fn compared(self) -> Self {
        Self { is_compared: true, ..self }
    }

    const fn since(self, feature: u64) -> Self {
        Self { feature, ..self }
    }

    pub(super) fn is_honoured(&self) -> bool {
        matches!(self.treatment, Treatment::Setting | Treatment::Read(_))
    }
}

const fn key(name: &'static str, places: &'static [Place], treatment: Treatment) -> Key {
    Key {
        name,
        places,
        treatment,
        queue_types: &[QueueType::Classic, QueueType::Quorum],
        is_compared: false,
        feature: 0,
    }
}

const fn setting(name: &'static str, places: &'static [Place]) -> Key {
    key(name, places, Treatment::Setting).compared()
}

const fn read(name: &'static str, places: &'static [Place], values: Values) -> Key {
    key(name, places, Treatment::Read(values))
}

const fn harmless(name: &'static str, places: &'static [Place]) -> Key {
    key(name, places, Treatment::Harmless)
}

const fn refused(name: &'static str, places: &'static [Place], why: &'static str) -> Key {
    key(name, places, Treatment::Refused(why))
}

const CLASSIC: &[QueueType] = &[QueueType::Classic];
const QUORUM: &[QueueType] = &[QueueType::Quorum];
const STREAMS: &[QueueType] = &[];

const QUEUE_OR_POLICY: &[Place] = &[Queue, Policy];
const QUEUE_OR_POLICIES: &[Place] = &[Queue, Policy, OperatorPolicy];
const POLICIES: &[Place] = &[Policy, OperatorPolicy];

const NO_STREAMS: &str = "is for stream queues, which are not supported; use a stream topic";
const NO_FEDERATION: &str = "is for federation, which is not supported; run it on a RabbitMQ node";
const NO_SHARDING: &str = "is for a RabbitMQ plugin; add partitions to a queue instead";

pub(super) const KEYS: &[Key] = &[
    setting("message-ttl", QUEUE_OR_POLICIES),
    setting("expires", QUEUE_OR_POLICIES),
    setting("max-length", QUEUE_OR_POLICIES),
    setting("max-length-bytes", QUEUE_OR_POLICIES),
    setting("overflow", QUEUE_OR_POLICIES),
    setting("delivery-limit", QUEUE_OR_POLICIES).only(QUORUM),
    setting("dead-letter-exchange", QUEUE_OR_POLICY),
    setting("dead-letter-routing-key", QUEUE_OR_POLICY),
    setting("max-priority", &[Queue]),
    setting("single-active-consumer", &[Queue]),
    read("dead-letter-strategy", QUEUE_OR_POLICY, Values::OneOf(&["at-most-once", "at-least-once"]))
        .only(QUORUM)
        .compared(),
    read("delayed-retry-type", QUEUE_OR_POLICIES, Values::OneOf(&["all", "failed", "returned", "disabled"]))
        .compared()
        .since(POLICY_CHANGES),
    read("delayed-retry-min", QUEUE_OR_POLICIES, Values::Positive).compared().since(POLICY_CHANGES),
    read("delayed-retry-max", QUEUE_OR_POLICIES, Values::Positive).compared().since(POLICY_CHANGES),
    read("consumer-timeout", &[Queue, Consumer, Policy], Values::Positive),
    read("queue-type", &[Queue], Values::Any),
    read("quorum-initial-group-size", &[Queue], Values::Integer),
    read("alternate-exchange", &[Exchange, Policy], Values::Any),
    read("x-delayed-type", &[Exchange], Values::Any),
    read("hash-header", &[Exchange], Values::Any),
    read("hash-property", &[Exchange], Values::Any),
    read("match", &[Binding], Values::Any),
    read("priority", &[Consumer], Values::Integer),
    harmless("max-in-memory-length", QUEUE_OR_POLICIES).only(QUORUM),
    harmless("max-in-memory-bytes", QUEUE_OR_POLICIES).only(QUORUM),
    harmless("target-group-size", POLICIES).only(QUORUM),
    harmless("quorum-target-group-size", &[Queue]),
    harmless("consumer-disconnected-timeout", QUEUE_OR_POLICY).since(POLICY_CHANGES),
    harmless("queue-version", QUEUE_OR_POLICIES),
    harmless("queue-leader-locator", QUEUE_OR_POLICY),
    harmless("queue-master-locator", QUEUE_OR_POLICY).only(CLASSIC),
    harmless("queue-mode", QUEUE_OR_POLICY).only(CLASSIC),
    harmless("ha-policy", &[Queue]),
    harmless("ha-mode", POLICIES).only(CLASSIC),
    harmless("ha-params", POLICIES).only(CLASSIC),
    harmless("ha-sync-mode", POLICIES).only(CLASSIC),
    harmless("ha-sync-batch-size", &[Policy]).only(CLASSIC),
    harmless("ha-promote-on-failure", &[Policy]).only(CLASSIC),
    harmless("ha-promote-on-shutdown", &[Policy]).only(CLASSIC),
    harmless("cancel-on-ha-failover", &[Consumer]),
    harmless("initial-cluster-size", QUEUE_OR_POLICY).only(STREAMS),
    harmless("max-age", &[Policy]).only(STREAMS),
    harmless("stream-max-segment-size-bytes", &[Policy]).only(STREAMS),
    harmless("stream-filter-size-bytes", &[Policy]).only(STREAMS),
    refused("max-age", &[Queue], NO_STREAMS),
    refused("stream-max-segment-size-bytes", &[Queue], NO_STREAMS),
    refused("stream-filter-size-bytes", &[Queue], NO_STREAMS),
    refused("stream-offset", &[Consumer], NO_STREAMS),
    refused("stream-filter", &[Consumer], NO_STREAMS),
    refused("stream-match-unfiltered", &[Consumer], NO_STREAMS),
    refused("member-placement-tag", &[Queue], "is not supported; select the brokers with x-lockgate-require"),
    refused(
        "message-deduplication",
        QUEUE_OR_POLICY,
        "needs a RabbitMQ plugin; set the header lockgate-dedup-id instead",
    ),
    refused("federation-upstream", &[Policy], NO_FEDERATION),
    refused("federation-upstream-set", &[Policy], NO_FEDERATION),
    refused("federation-upstream-pattern", &[Policy], NO_FEDERATION),
    refused("shards-per-node", &[Policy], NO_SHARDING),
    refused("routing-key", &[Policy], NO_SHARDING),
];

/// The key with this spelling in this place.
pub(super) fn find(place: Place, spelling: &str) -> Option<&'static Key> {
    let name = spelling.strip_prefix(place.prefix())?;
    KEYS.iter().find(|key| key.name == name && key.places.contains(&place))
}

/// Whether this broker knows an argument. It stores any other without an effect.
pub fn is_known_argument(place: Place, name: &str) -> bool {
    find(place, name).is_some() || (place == Queue && name.starts_with(NATIVE_PREFIX))
}

/// Why a value cannot be honoured, as the rest of a sentence that begins with that value.
pub fn argument_problem(place: Place, name: &str, value: &AmqpValue) -> Option<String> {
    match find(place, name)?.treatment {
        // Switched off, it asks for nothing.
        Treatment::Refused(why) => (value.as_flag() != Some(false)).then(|| why.to_owned()),
        Treatment::Read(Values::Integer) => value.as_integer().is_none().then(|| "is not an integer".into()),
        Treatment::Read(Values::Positive) => {
            value.as_integer().is_none_or(|number| number < 1).then(|| "is not an integer above 0".into())
        }
        Treatment::Read(Values::OneOf(words)) => {
            let is_known = value.as_text().is_some_and(|word| words.contains(&word));
            (!is_known).then(|| format!("is not one of {}", words.join(", ")))
        }
        Treatment::Read(Values::Any) | Treatment::Setting | Treatment::Harmless => None,
    }
}
