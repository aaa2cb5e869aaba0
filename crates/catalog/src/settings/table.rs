//! The one table of topic settings. Reading, checking, defaults, `topic describe` and the documentation come from it.

use super::config::{
    Cleanup, Eviction, MinAck, MultiPartition, Ordering, Overflow, ReadyOverflow, Suspend, Timestamps, TopicConfig,
};
use super::field::{At, Field};
use super::value::Unit;
use crate::TopicKind::{self, Cache, Queue, Stream};
use crate::features::{
    AMQP_POLICIES, BACKUPS, CACHE_TRANSACTIONS, COMPACTION, DURABLE_LEASES, MIRRORS, PLACEMENT, QUEUE_MIGRATION,
    QUEUE_POLICIES, QUOTAS, REDIS_STREAMS,
};
use crate::limits::BATCH_HEADROOM_BYTES;

/// A setting of a topic.
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// The kinds of topic that have it.
    pub kinds: &'static [TopicKind],
    /// Its value when the topic does not say.
    pub default: &'static str,
    /// What it does, in a sentence.
    pub description: &'static str,
    pub(super) field: Field,
    /// The cluster feature without which some node may not know it; 0 if all do.
    pub feature: u64,
}

impl Setting {
    const fn since(self, feature: u64) -> Self {
        Self { feature, ..self }
    }

    /// What is allowed, in words.
    pub fn bounds(&self) -> String {
        self.field.bounds()
    }
}

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;
const PIB: u64 = 1024 * 1024 * GIB;
const SECOND: u64 = 1000;
const HOUR: u64 = 3600 * SECOND;
const DAY: u64 = 24 * HOUR;

/// Smallest `max_batch_bytes`.
pub(super) const MIN_MAX_BATCH_BYTES: u64 = KIB;
/// Largest `max_batch_bytes` of any broker; a broker's own frame and journal limits may allow less.
pub(super) const MAX_MAX_BATCH_BYTES: u64 = lockgate_wire::frame::HARD_MAX_FRAME_BYTES as u64 - BATCH_HEADROOM_BYTES;

/// The values of `message_ttl_ms` that need no cluster feature.
pub(super) const BASIC_MESSAGE_TTL_MS: std::ops::RangeInclusive<u64> = SECOND..=365 * DAY;

/// The default of `segment_bytes`, for who opens a partition before its topic is known. A test holds it to the table.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 * MIB;

macro_rules! at {
    ($field:ident) => {
        At { get: |config: &TopicConfig| config.$field.clone(), set: |config, value| config.$field = value }
    };
}
macro_rules! number {
    ($unit:ident, $min:expr, $max:expr, $field:ident) => {
        Field::Number { unit: Unit::$unit, min: $min, max: $max, at: at!($field) }
    };
}
macro_rules! optional {
    ($unit:ident, $min:expr, $max:expr, $field:ident) => {
        Field::Optional { unit: Unit::$unit, min: $min, max: $max, at: at!($field) }
    };
}
macro_rules! choice {
    ($choice:ident, $field:ident) => {
        Field::Choice {
            words: $choice::WORDS,
            get: |config| config.$field.word(),
            set: |config, word| $choice::from_word(word).map(|choice| config.$field = choice).is_some(),
        }
    };
}
const fn setting(
    name: &'static str,
    kinds: &'static [TopicKind],
    default: &'static str,
    field: Field,
    description: &'static str,
) -> Setting {
    Setting { name, kinds, default, description, field, feature: 0 }
}

const ALL: &[TopicKind] = &[Stream, Queue, Cache];
const LOGS: &[TopicKind] = &[Stream, Queue];
const STREAMS: &[TopicKind] = &[Stream];
const QUEUES: &[TopicKind] = &[Queue];
const CACHES: &[TopicKind] = &[Cache];
const BOUNDED: &[TopicKind] = &[Queue, Cache];

/// Every setting, in the order in which people see them.
pub static SETTINGS: &[Setting] = &[
    setting(
        "fsync",
        ALL,
        "always",
        Field::Fsync(at!(fsync)),
        "when a replica treats a batch as durable: after a sync to the device, or after a write to the operating \
         system with a sync within the interval",
    ),
    setting(
        "max_batch_bytes",
        ALL,
        "1MiB",
        number!(Size, MIN_MAX_BATCH_BYTES, MAX_MAX_BATCH_BYTES, max_batch_bytes),
        "maximum size of a batch, or of a cache's key and value; a new queue or cache gets 17MiB; must be 64KiB below limits.frame_bytes and a quarter of journal.max_bytes",
    ),
    setting(
        "retention_ms",
        STREAMS,
        "7d",
        optional!(Duration, SECOND, 36_500 * DAY, retention_ms),
        "how long records are retained; deletion may lag by an eighth of this time or one minute, whichever is longer",
    ),
    setting(
        "retention_bytes",
        STREAMS,
        "none",
        optional!(Size, MIB, PIB, retention_bytes),
        "maximum size retained per partition; whole segments are deleted, oldest first",
    ),
    setting(
        "local_retention_ms",
        STREAMS,
        "none",
        optional!(Duration, SECOND, 36_500 * DAY, local_retention_ms),
        "age from which uploaded segments are kept only in the object store",
    )
    .since(BACKUPS),
    setting(
        "local_retention_bytes",
        STREAMS,
        "none",
        optional!(Size, MIB, PIB, local_retention_bytes),
        "size per partition beyond which uploaded segments are kept only in the object store",
    )
    .since(BACKUPS),
    setting(
        "segment_bytes",
        LOGS,
        "64MiB",
        number!(Size, MIB, GIB, segment_bytes),
        "size at which a partition rolls to a new segment",
    ),
    setting(
        "segment_ms",
        LOGS,
        "none",
        optional!(Duration, 1, 36_500 * DAY, segment_ms),
        "age at which a segment is closed, even an idle one; a compacted stream without it uses 7d",
    )
    .since(COMPACTION),
    setting(
        "cleanup",
        STREAMS,
        "delete",
        choice!(Cleanup, cleanup),
        "remove records by the retention limits, when a later record has the same key, or both",
    )
    .since(COMPACTION),
    setting(
        "delete_retention_ms",
        STREAMS,
        "1d",
        number!(Duration, 0, 36_500 * DAY, delete_retention_ms),
        "minimum time that a tombstone stays after every replica has compacted it",
    )
    .since(COMPACTION),
    setting(
        "min_compaction_lag_ms",
        STREAMS,
        "0ms",
        number!(Duration, 0, 36_500 * DAY, min_compaction_lag_ms),
        "age before which a record is not compacted",
    )
    .since(COMPACTION),
    setting(
        "max_compaction_lag_ms",
        STREAMS,
        "none",
        optional!(Duration, 1, 36_500 * DAY, max_compaction_lag_ms),
        "age at which a record becomes due for compaction, whatever the dirty ratio",
    )
    .since(COMPACTION),
    setting(
        "min_dirty_ratio",
        STREAMS,
        "0.5",
        Field::Ratio(at!(min_dirty_ratio)),
        "uncompacted share of a partition's closed segments at which they are compacted",
    )
    .since(COMPACTION),
    setting(
        "dedup_window_ms",
        LOGS,
        "5m",
        number!(Duration, 0, 365 * DAY, dedup_window_ms),
        "how long a deduplication id is remembered; 0 ignores the ids",
    )
    .since(DURABLE_LEASES),
    setting(
        "dedup_max_ids",
        LOGS,
        "250000",
        number!(Count, 1, 10_000_000, dedup_max_ids),
        "most deduplication ids per partition, at about 80 bytes each; beyond it the oldest are forgotten, with \
         a warning",
    )
    .since(DURABLE_LEASES),
    setting(
        "timestamps",
        LOGS,
        "create",
        choice!(Timestamps, timestamps),
        "source of record timestamps: the producer, or the leader at append time",
    ),
    setting(
        "min_ack",
        LOGS,
        "none",
        choice!(MinAck, min_ack),
        "lowest acknowledgement level; a publish that asks for less is acknowledged at this one",
    )
    .since(QUOTAS),
    setting(
        "kafka_configs",
        LOGS,
        "none",
        Field::Pairs(at!(kafka_configs)),
        "configurations from Kafka clients that have no setting of their own",
    )
    .since(COMPACTION),
    setting(
        "mirror",
        STREAMS,
        "none",
        Field::Text(at!(mirror)),
        "id of the topic that `lockgate migrate` copies to this one; until it is removed, producers are rejected and \
         retention follows the source",
    )
    .since(MIRRORS),
    setting(
        "lease_ms",
        QUEUES,
        "30s",
        number!(Duration, SECOND, 12 * HOUR, lease_ms),
        "how long a delivered message may remain unsettled before redelivery",
    ),
    setting(
        "max_attempts",
        QUEUES,
        "20",
        number!(Count, 0, 65_535, max_attempts),
        "failures after which a message is dead-lettered; 0 means never",
    ),
    setting(
        "dead_letter",
        QUEUES,
        "none",
        Field::Topic(at!(dead_letter)),
        "dead-letter topic; if unset, dead messages are dropped and counted",
    ),
    setting(
        "message_ttl_ms",
        QUEUES,
        "none",
        optional!(Duration, 0, 36_500 * DAY, message_ttl_ms),
        "time after which a waiting message expires; with 0, it expires unless a worker can take it at once",
    ),
    setting(
        "retry_backoff_ms",
        QUEUES,
        "1s",
        number!(Duration, 0, DAY, retry_backoff_ms),
        "delay before the first retry of a failed message; doubles with each failure, plus up to a quarter as jitter",
    ),
    setting(
        "retry_backoff_max_ms",
        QUEUES,
        "5m",
        number!(Duration, 0, 7 * DAY, retry_backoff_max_ms),
        "longest delay before a retry",
    ),
    setting(
        "ordering",
        QUEUES,
        "none",
        choice!(Ordering, ordering),
        "with key, each key has at most one message leased or awaiting a retry, in log order",
    ),
    setting(
        "exclusive",
        QUEUES,
        "false",
        Field::Flag(at!(exclusive)),
        "deliver each partition to one worker at a time, while the others stand by",
    ),
    setting(
        "lookahead",
        QUEUES,
        "10000",
        number!(Count, 1, 1_000_000, lookahead),
        "with key ordering, how many messages per partition may wait behind earlier ones before later keys wait too",
    ),
    setting(
        "max_bytes",
        BOUNDED,
        "none",
        optional!(Size, MIB, PIB, max_bytes),
        "maximum size per partition; without one, a cache's partition holds 4GiB",
    ),
    setting(
        "max_messages",
        QUEUES,
        "none",
        optional!(Count, 1, 1_000_000_000_000, max_messages),
        "maximum number of messages per partition",
    ),
    setting(
        "overflow",
        QUEUES,
        "reject",
        choice!(Overflow, overflow),
        "policy for a full partition: reject new messages or drop the oldest",
    ),
    setting("max_ready_messages", QUEUES, "none", optional!(Count, 0, 1_000_000_000_000, max_ready_messages), "maximum number of ready messages per partition and work group; leased and delayed ones do not count").since(QUEUE_POLICIES),
    setting("max_ready_bytes", QUEUES, "none", optional!(Size, 0, PIB, max_ready_bytes), "maximum size of the values of those messages").since(QUEUE_POLICIES),
    setting("ready_overflow", QUEUES, "drop_head", choice!(ReadyOverflow, ready_overflow), "policy at those limits: the first messages die, publishes are rejected, or AMQP publishes are also dead-lettered").since(QUEUE_POLICIES),
    setting("max_priority", QUEUES, "0", number!(Count, 0, 255, max_priority), "highest message priority; 0 ignores priorities; fixed at creation").since(QUEUE_POLICIES),
    setting("priority_step", QUEUES, "1", number!(Count, 1, 255, priority_step), "divisor of message priorities, applied before max_priority; fixed at creation").since(AMQP_POLICIES),
    setting("dead_letter_exchange", QUEUES, "none", Field::Text(at!(dead_letter_exchange)), "AMQP exchange that routes dead messages if there is no dead_letter topic").since(QUEUE_POLICIES),
    setting("dead_letter_routing_key", QUEUES, "none", Field::Text(at!(dead_letter_routing_key)), "routing key for that exchange; if unset, each message keeps its own").since(QUEUE_POLICIES),
    setting("count_requeues", QUEUES, "false", Field::Flag(at!(count_requeues)), "count a requeue, also by a worker that leaves, as a failure without a backoff").since(QUEUE_POLICIES),
    setting("isolate_suspects", QUEUES, "true", Field::Flag(at!(isolate_suspects)), "deliver messages one at a time after they were lost twice with a worker, and for their last attempt").since(QUEUE_POLICIES),
    setting("auto_delete", QUEUES, "false", Field::Flag(at!(auto_delete)), "delete the queue and its messages when its last consumer leaves; only with one partition").since(QUEUE_POLICIES),
    setting("idle_expiry_ms", QUEUES, "none", optional!(Duration, 1, 36_500 * DAY, idle_expiry_ms), "time without consumers, lease requests or declarations after which the queue is deleted; only with one partition").since(QUEUE_POLICIES),
    setting("suspend", QUEUES, "none", choice!(Suspend, suspend), "rules to ignore, also from policies: `limits` is max_ready_messages, max_ready_bytes, auto_delete and idle_expiry_ms, and `all` adds message_ttl_ms").since(QUEUE_MIGRATION),
    setting(
        "ttl_ms",
        CACHES,
        "none",
        optional!(Duration, 1, 365 * DAY, ttl_ms),
        "time to live of keys that do not set their own",
    ),
    setting(
        "eviction",
        CACHES,
        "reject",
        choice!(Eviction, eviction),
        "policy for a full partition: reject new writes or evict the least recently used keys",
    ),
    setting(
        "hash_tags",
        CACHES,
        "false",
        Field::Flag(at!(hash_tags)),
        "keys with the same {tag} share a partition; fixed at creation, where it is set to true unless given",
    )
    .since(CACHE_TRANSACTIONS),
    setting(
        "multi_partition",
        CACHES,
        "reject",
        choice!(MultiPartition, multi_partition),
        "policy for a MULTI block whose keys span partitions: reject it or run it partition by partition",
    )
    .since(CACHE_TRANSACTIONS),
    setting(
        "notify_keyspace_events",
        CACHES,
        "none",
        Field::Events(at!(notify_keyspace_events)),
        "keyspace notifications that Redis subscribers get",
    )
    .since(REDIS_STREAMS),
    setting(
        "require",
        ALL,
        "none",
        Field::Nodes(at!(require)),
        "region, zone or labels that a broker must have to hold a replica",
    )
    .since(PLACEMENT),
    setting(
        "prefer_leader",
        ALL,
        "none",
        Field::Nodes(at!(prefer_leader)),
        "region, zone or labels of the brokers that lead the partitions whenever one of them can",
    )
    .since(PLACEMENT),
];
