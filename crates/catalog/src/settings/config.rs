//! A topic's settings as the broker uses them.

use std::collections::BTreeSet;

use lockgate_wire::key_events::EventFlags;

use crate::Selector;

/// The typed settings of a topic. Those of another kind have their defaults and mean nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicConfig {
    /// When a batch counts as durable.
    pub fsync: Fsync,
    /// The lowest acknowledgement level; a publish that asks for less is raised to it.
    pub min_ack: MinAck,
    /// Largest batch that is taken.
    pub max_batch_bytes: u64,
    /// How long a stream keeps a record; `None`: for ever.
    pub retention_ms: Option<u64>,
    /// How much a stream's partition keeps; `None`: no bound.
    pub retention_bytes: Option<u64>,
    /// How long a tiered stream keeps a record on its brokers; `None`: as long as it is retained.
    pub local_retention_ms: Option<u64>,
    /// How much a tiered stream's partition keeps there; `None`: all that is retained.
    pub local_retention_bytes: Option<u64>,
    /// Size at which a partition begins its next segment.
    pub segment_bytes: u64,
    /// The age at which a segment is closed; `None`: it follows from the other settings.
    pub segment_ms: Option<u64>,
    /// How a stream's old records are removed.
    pub cleanup: Cleanup,
    /// How long a tombstone stays after the values that it deletes are gone.
    pub delete_retention_ms: u64,
    /// The age before which a record is not compacted.
    pub min_compaction_lag_ms: u64,
    /// The age at which a record is compacted whatever the dirty ratio.
    pub max_compaction_lag_ms: Option<u64>,
    /// The uncompacted share of the sealed segments, in millionths, at which they are compacted.
    pub min_dirty_ratio: u64,
    /// How long a deduplication id is remembered; 0: ids are ignored.
    pub dedup_window_ms: u64,
    /// The most ids that a partition remembers.
    pub dedup_max_ids: u64,
    /// Whose time a record carries.
    pub timestamps: Timestamps,
    /// Kafka's configurations that have no setting of their own, as `NAME=VALUE;…`.
    pub kafka_configs: Option<String>,
    /// Identifies the topic that a copier fills this stream from. Producers cannot write to a mirror.
    pub mirror: Option<String>,
    /// How long a delivered message of a queue may stay unsettled.
    pub lease_ms: u64,
    /// Failures after which a message is dead; 0: never.
    pub max_attempts: u64,
    /// Full name of the topic that takes dead messages.
    pub dead_letter: Option<String>,
    /// How long a message of a queue waits before it expires.
    pub message_ttl_ms: Option<u64>,
    /// The delay before a failed message's first retry. It doubles with every failure.
    pub retry_backoff_ms: u64,
    /// The longest such delay.
    pub retry_backoff_max_ms: u64,
    /// Which messages of a work group may be leased at the same time.
    pub ordering: Ordering,
    /// Whether only one member of a work group gets a partition's messages.
    pub exclusive: bool,
    /// How many messages may wait behind earlier ones with the same key.
    pub lookahead: u64,
    /// How much a partition holds; `None`: no bound.
    pub max_bytes: Option<u64>,
    /// How many messages a queue's partition holds; `None`: no bound.
    pub max_messages: Option<u64>,
    /// What a full queue does.
    pub overflow: Overflow,
    /// The highest priority that a queue distinguishes, at most 255; 0: it ignores priorities.
    pub max_priority: u64,
    /// A message's priority is divided by this, at least 1.
    pub priority_step: u64,
    /// How many ready messages a work group may have in a partition; `None`: no bound.
    pub max_ready_messages: Option<u64>,
    /// The same for the size of their values.
    pub max_ready_bytes: Option<u64>,
    /// What happens at those two limits.
    pub ready_overflow: ReadyOverflow,
    /// The AMQP exchange that routes dead messages, unless there is a `dead_letter` topic.
    pub dead_letter_exchange: Option<String>,
    /// The routing key for that exchange; `None`: each message's own.
    pub dead_letter_routing_key: Option<String>,
    /// Whether a requeue counts as a failure.
    pub count_requeues: bool,
    /// Whether messages that may crash workers are delivered alone.
    pub isolate_suspects: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// How long the queue may be unused before it is deleted; `None`: for ever.
    pub idle_expiry_ms: Option<u64>,
    /// Which of the rules that remove a queue or its messages do not apply.
    pub suspend: Suspend,
    /// How long a cache keeps a key that says nothing itself; `None`: for ever.
    pub ttl_ms: Option<u64>,
    /// What a full cache does.
    pub eviction: Eviction,
    /// Whether a cache key's hash tag selects its partition.
    pub hash_tags: bool,
    /// The policy for a transaction whose keys span partitions.
    pub multi_partition: MultiPartition,
    /// The keyspace notifications that a cache sends.
    pub notify_keyspace_events: EventFlags,
    /// The nodes that may hold replicas; `None`: all brokers.
    pub require: Option<Selector>,
    /// The nodes that should lead; `None`: any.
    pub prefer_leader: Option<Selector>,
    /// The settings that the topic gives itself; the others follow the defaults.
    pub(super) own: BTreeSet<&'static str>,
}

impl TopicConfig {
    /// Whether it restricts the nodes of its replicas or leaders.
    pub fn has_constraints(&self) -> bool {
        self.require.is_some() || self.prefer_leader.is_some()
    }

    /// Whether only the last record of each key has to be kept.
    pub fn compacts(&self) -> bool {
        self.cleanup != Cleanup::Delete
    }

    /// Whether a queue limits its ready messages.
    pub fn limits_ready(&self) -> bool {
        self.max_ready_messages.or(self.max_ready_bytes).is_some()
    }

    /// Whether it rejects publishes at that limit.
    pub fn rejects_excess(&self) -> bool {
        self.limits_ready() && self.ready_overflow != ReadyOverflow::DropHead
    }

    /// The records that a producer should put into one batch, since a full queue rejects a batch whole; 0: any number.
    pub fn max_messages_per_batch(&self) -> u32 {
        let limits = [self.max_messages, self.max_ready_messages.filter(|_| self.rejects_excess())];
        limits.into_iter().flatten().min().map_or(0, |max| u32::try_from(max / 16).unwrap_or(u32::MAX).max(1))
    }

    /// Whether the queue's leader may delete it.
    pub fn is_temporary(&self) -> bool {
        self.auto_delete || self.idle_expiry_ms.is_some()
    }

    /// Removes the rules that it suspends.
    pub(crate) fn without_suspended(self) -> Self {
        if self.suspend == Suspend::None {
            return self;
        }
        let message_ttl_ms = self.message_ttl_ms.filter(|_| self.suspend != Suspend::All);
        Self {
            message_ttl_ms,
            max_ready_messages: None,
            max_ready_bytes: None,
            auto_delete: false,
            idle_expiry_ms: None,
            ..self
        }
    }

    /// Whether older records are kept only in the object store.
    pub fn is_tiered(&self) -> bool {
        self.local_retention_ms.or(self.local_retention_bytes).is_some()
    }

    /// When a replica counts a batch as durable, where there are so many. One that forgets what it acknowledged would need another protocol
    /// than Raft: who has others syncs always.
    #[inline]
    pub fn fsync_with(&self, replicas: u32) -> Fsync {
        if replicas > 1 { Fsync::Always } else { self.fsync }
    }

    /// What stands here before the table's defaults are written over it: every field is in the table.
    pub(super) const BLANK: Self = Self {
        fsync: Fsync::Always,
        min_ack: MinAck::None,
        max_batch_bytes: 0,
        retention_ms: None,
        retention_bytes: None,
        local_retention_ms: None,
        local_retention_bytes: None,
        segment_bytes: 0,
        segment_ms: None,
        cleanup: Cleanup::Delete,
        delete_retention_ms: 0,
        min_compaction_lag_ms: 0,
        max_compaction_lag_ms: None,
        min_dirty_ratio: 0,
        dedup_window_ms: 0,
        dedup_max_ids: 0,
        timestamps: Timestamps::Create,
        kafka_configs: None,
        mirror: None,
        lease_ms: 0,
        max_attempts: 0,
        dead_letter: None,
        message_ttl_ms: None,
        retry_backoff_ms: 0,
        retry_backoff_max_ms: 0,
        ordering: Ordering::None,
        exclusive: false,
        lookahead: 0,
        max_bytes: None,
        max_messages: None,
        overflow: Overflow::Reject,
        max_priority: 0,
        priority_step: 1,
        max_ready_messages: None,
        max_ready_bytes: None,
        ready_overflow: ReadyOverflow::DropHead,
        dead_letter_exchange: None,
        dead_letter_routing_key: None,
        count_requeues: false,
        isolate_suspects: false,
        auto_delete: false,
        idle_expiry_ms: None,
        suspend: Suspend::None,
        ttl_ms: None,
        eviction: Eviction::Reject,
        hash_tags: false,
        multi_partition: MultiPartition::Reject,
        notify_keyspace_events: EventFlags::NONE,
        require: None,
        prefer_leader: None,
        own: BTreeSet::new(),
    };
}

/// When a replica counts a batch as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fsync {
    /// Once it is synced to the device.
    Always,
    /// Once the operating system has it; it is synced within the interval.
    Interval {
        /// The longest time until the sync.
        ms: u32,
    },
}

/// A setting whose values are a few words.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($(#[$variant_doc])* $variant),+ }

        impl $name {
            pub(super) const WORDS: &'static [&'static str] = &[$($word),+];

            /// The word for it.
            pub fn word(self) -> &'static str {
                match self { $($name::$variant => $word),+ }
            }
            pub(super) fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some($name::$variant),)+ _ => None }
            }
        }
    };
}

choice! {
    /// Whose time a record carries.
    Timestamps {
        /// The producer's.
        Create = "create",
        /// The leader's, at the append.
        Append = "append",
    }
}
choice! {
    /// Which messages of a work group may be leased at the same time.
    Ordering {
        /// Any.
        None = "none",
        /// One per key, in log order.
        Key = "key",
    }
}

choice! {
    /// What a full queue does.
    Overflow {
        /// It refuses what comes.
        Reject = "reject",
        /// It drops what is oldest.
        DropOldest = "drop_oldest",
    }
}
choice! {
    /// What a queue does at its limit of ready messages.
    ReadyOverflow {
        /// The messages at the head die.
        DropHead = "drop_head",
        /// It rejects publishes.
        Reject = "reject",
        /// It rejects publishes, and dead-letters those that the publisher then marks as rejected.
        RejectDeadLetter = "reject_dead_letter",
    }
}
choice! {
    /// The rules that a queue ignores while its consumers are elsewhere, as during a migration.
    Suspend {
        /// It applies all of them.
        None = "none",
        /// Its limits on ready messages, and its own deletion.
        Limits = "limits",
        /// Also its time to live for messages.
        All = "all",
    }
}
choice! {
    /// What a full cache does.
    Eviction {
        /// It refuses what comes.
        Reject = "reject",
        /// It drops what was not used for longest.
        EvictLru = "evict_lru",
    }
}

choice! {
    /// How a stream's old records are removed.
    Cleanup {
        /// By the retention limits.
        Delete = "delete",
        /// When a later record has the same key.
        Compact = "compact",
        /// Both.
        CompactDelete = "compact,delete",
    }
}

choice! {
    /// The policy for a transaction whose keys span partitions.
    MultiPartition {
        /// It fails.
        Reject = "reject",
        /// It runs as one transaction per partition.
        Split = "split",
    }
}

choice! {
    /// The lowest acknowledgement level of a topic.
    MinAck {
        /// The producer decides.
        None = "none",
        /// The leader has appended the batch.
        Leader = "leader",
        /// The batch is committed.
        Quorum = "quorum",
    }
}
