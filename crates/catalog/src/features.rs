//! Cluster features, which gate new log entries and peer messages.
//!
//! A set of features is one `u64`. Its low 56 bits are the single features of the releases up to 0.6.0, and are closed.
//! Its high byte is a *level*: each later release takes the next one for all that it adds, and supports those below. Older
//! builds report level 0, and refuse any other as unknown bits. Combine two sets only with the functions here.
//!
//! A build may use a feature only after the catalog has finalized it. The catalog leader finalizes a feature once every
//! node supports it, so a rolling upgrade never sends an older node something it cannot read. Finalizing is permanent.

/// Request forwarding between brokers, and private brokers.
pub const FORWARDING: u64 = 1;

/// The log entry that evicts idle producers.
pub const PRODUCER_EVICTION: u64 = 1 << 1;

/// Queue topics, work groups, consumer groups, and snapshot transfers of state in several pieces.
pub const GROUPS: u64 = 1 << 2;
/// Joining and removing nodes, heartbeats, catalog followers, replica moves and disaster recovery.
pub const MEMBERSHIP: u64 = 1 << 3;
/// Tenants, namespaces, roles and certificate rules.
pub const TENANTS: u64 = 1 << 4;
/// Identity providers, signing keys, and tokens in forwarded sessions.
pub const TOKENS: u64 = 1 << 5;
/// Relaying InspectNode to another node.
pub const INSPECTION: u64 = 1 << 6;
/// Classic consumer groups, deleting offsets, adopting producers, and SCRAM-SHA-512 verifiers.
pub const KAFKA: u64 = 1 << 7;
/// Cache topics.
pub const CACHES: u64 = 1 << 8;
/// The catalog's log in a database, and imports of the catalog.
pub const BACKENDS: u64 = 1 << 9;
/// Staged segment frames, and the journal entries that refer to them.
pub const WRITE_ONCE: u64 = 1 << 10;
/// The command that separates a clone from its source. It finalizes this itself: older builds refuse cloned directories.
pub const CLONES: u64 = 1 << 11;
/// Restarting a lost partition empty.
pub const GIVE_UP: u64 = 1 << 12;
/// The log entry that records how far a queue's time is from the wall clock.
pub const CLOCK_OFFSETS: u64 = 1 << 13;
/// Replicated leases, fencing numbers, deduplication ids and redrives by the broker.
pub const DURABLE_LEASES: u64 = 1 << 14;
/// Compacted segments, their topic settings, and the messages that release tombstones.
pub const COMPACTION: u64 = 1 << 15;
/// The survivor's high watermark in a partition's recovery, and in the log entry that reports the possible loss.
pub const RECOVERY_OFFSETS: u64 = 1 << 16;
/// Transactions and chained writes in caches, hash tags, and the mark on an expiry that comes from `ttl_ms`.
pub const CACHE_TRANSACTIONS: u64 = 1 << 17;
/// The message in which a cache's follower reports its memory limit.
pub const CACHE_LIMITS: u64 = 1 << 18;
/// Placement constraints, moves by size and disk space, and the operator's moves with their pins.
pub const PLACEMENT: u64 = 1 << 19;
/// Tenants' quotas, the reports of their usage, and `min_ack`.
pub const QUOTAS: u64 = 1 << 20;
/// Lag measurements, and searches, activity reports and closing connections across nodes.
pub const MONITORING: u64 = 1 << 21;
/// View leases, resignations, leadership penalties, interrupted forwarded sessions, and the mark on a message's last
/// attempt.
pub const LASTING_FAULTS: u64 = 1 << 22;
/// Log entries above `journal.max_write_bytes`, cache items above 4 MiB, and long frame bodies between nodes.
pub const LARGE_VALUES: u64 = 1 << 23;
/// A forwarded session's long polls do not count towards its request limit.
pub const LONG_POLLS: u64 = 1 << 24;
/// Identity providers' sign-in settings and cluster roles.
pub const SIGN_IN: u64 = 1 << 25;
/// The negative offsets that Kafka clients commit.
pub const NEGATIVE_OFFSETS: u64 = 1 << 26;
/// The log entry that bounds the messages which a worker may hold without a replicated lease.
pub const LEASE_RESERVATIONS: u64 = 1 << 27;
/// Backups, restores, retention holds and tiering: their catalog commands, log entries and requests.
pub const BACKUPS: u64 = 1 << 28;
/// Kafka transactions: their log entries, batches and requests, and relayed requests between leaders.
pub const TRANSACTIONS: u64 = 1 << 29;
/// The grants that Kafka's ACLs need, and users with a single SCRAM verifier or none.
pub const PROVISIONING: u64 = 1 << 31;
/// Groups of Kafka's consumer protocol: their heartbeats and their stored members.
pub const CONSUMER_PROTOCOL: u64 = 1 << 30;
/// AMQP's exchanges, bindings and queue declarations, and direct replies between nodes.
pub const AMQP: u64 = 1 << 32;
/// Queues' priorities, length limits and dead-letter routing.
pub const QUEUE_POLICIES: u64 = 1 << 33;
/// Hashes, sets, sorted sets and lists in caches, and the requests of blocking pops and Pub/Sub.
pub const COLLECTIONS: u64 = 1 << 34;
/// The definition phase of a restore, skipped objects, the extent of holds, and the sites of an archive.
pub const STAGED_RESTORES: u64 = 1 << 35;
/// Transactions that span log entries, reports of disk shortages, and shared Pub/Sub payloads on forward links.
pub const ISOLATION: u64 = 1 << 36;
/// Handoffs of Pub/Sub subscribers, detours around cut links, unchanged credentials, and exclusive queues that end with
/// their replicas.
pub const CONTINUITY: u64 = 1 << 37;
/// Logs that refer to batches in journal files, and backups that pack partitions into common objects.
pub const SHARED_FILES: u64 = 1 << 38;
/// AMQP's policies, grants and password hashes, delayed and consistent-hash exchanges, consumer priorities, and
/// `priority_step`.
pub const AMQP_POLICIES: u64 = 1 << 39;
/// Streams in caches, keyspace notifications and client tracking.
pub const REDIS_STREAMS: u64 = 1 << 40;
/// Kafka's share groups: their members, their work groups, and the log entry that restarts a work group.
pub const SHARE_GROUPS: u64 = 1 << 41;
/// Mirrors: the setting `mirror`, appends at given offsets, the copier's progress and copied group offsets.
pub const MIRRORS: u64 = 1 << 42;
/// The log entry that records where an AMQP policy's time to live has changed, and RabbitMQ 4.3's policy keys.
pub const POLICY_CHANGES: u64 = 1 << 43;
/// Removals from a sorted set by element that do not assume equal scores.
pub const ELEMENT_RANGES: u64 = 1 << 44;
/// The records of Kafka groups that have neither members nor offsets.
pub const EMPTY_GROUPS: u64 = 1 << 45;
/// The ids of a work group's consumers in its log.
pub const CONSUMER_ROSTERS: u64 = 1 << 46;
/// The journals' express files, which may have the only copy of confirmed records after a crash.
pub const EXPRESS_WRITES: u64 = 1 << 47;
/// Replicas on another shard than their default one, the journal records of their moves, and over 8 group coordinators.
pub const SHARD_MOVES: u64 = 1 << 48;
/// Cache transactions that name their scripts by digest, and have more than 64 blocks.
pub const SCRIPT_DIGESTS: u64 = 1 << 49;
/// Approximate trimming of Redis streams that counts field names.
pub const STREAM_RUNS: u64 = 1 << 50;
/// The queue setting `suspend`, and the grant `assume:sender:*`.
pub const QUEUE_MIGRATION: u64 = 1 << 51;
/// The description and the tags of a virtual host.
pub const VHOST_METADATA: u64 = 1 << 52;
/// Reads of Kafka's `__consumer_offsets`, and the members and offsets of groups that read it.
pub const OFFSETS_TOPIC: u64 = 1 << 54;
/// The request with which a follower confirms the reads that it serves.
pub const FOLLOWER_READS: u64 = 1 << 55;

const LEVEL_SHIFT: u32 = 56;
const LEVEL_MASK: u64 = u64::MAX << LEVEL_SHIFT;

/// Release 0.7.0: rewinding the offsets of groups and the fences of a partition that has lost records, the quotas of users
/// and API keys, and replica assignments.
pub const LEVEL_1: u64 = 1 << LEVEL_SHIFT;

/// Every feature that this build supports.
pub const SUPPORTED: u64 = LEVEL_1
    | FORWARDING
    | PRODUCER_EVICTION
    | GROUPS
    | MEMBERSHIP
    | TENANTS
    | TOKENS
    | INSPECTION
    | KAFKA
    | CACHES
    | BACKENDS
    | WRITE_ONCE
    | CLONES
    | GIVE_UP
    | CLOCK_OFFSETS
    | DURABLE_LEASES
    | COMPACTION
    | RECOVERY_OFFSETS
    | CACHE_TRANSACTIONS
    | MONITORING
    | LARGE_VALUES
    | LONG_POLLS
    | TRANSACTIONS
    | NEGATIVE_OFFSETS
    | LEASE_RESERVATIONS
    | BACKUPS
    | STAGED_RESTORES
    | ISOLATION
    | CONTINUITY
    | SHARED_FILES
    | AMQP_POLICIES
    | REDIS_STREAMS
    | SHARE_GROUPS
    | MIRRORS
    | POLICY_CHANGES
    | ELEMENT_RANGES
    | EMPTY_GROUPS
    | CONSUMER_ROSTERS
    | EXPRESS_WRITES
    | SHARD_MOVES
    | SCRIPT_DIGESTS
    | STREAM_RUNS
    | QUEUE_MIGRATION
    | VHOST_METADATA
    | OFFSETS_TOPIC
    | FOLLOWER_READS
    | PROVISIONING
    | AMQP
    | QUEUE_POLICIES
    | CONSUMER_PROTOCOL
    | SIGN_IN
    | CACHE_LIMITS
    | COLLECTIONS
    | LASTING_FAULTS
    | PLACEMENT
    | QUOTAS;

/// The features that are in both sets.
pub fn common(one: u64, other: u64) -> u64 {
    (one & other & !LEVEL_MASK) | (one & LEVEL_MASK).min(other & LEVEL_MASK)
}

/// The features that are in either set.
pub fn union(one: u64, other: u64) -> u64 {
    ((one | other) & !LEVEL_MASK) | (one & LEVEL_MASK).max(other & LEVEL_MASK)
}

/// The features of `wanted` that `present` lacks; 0 if there are none.
#[inline]
pub fn missing(wanted: u64, present: u64) -> u64 {
    let level = if wanted & LEVEL_MASK > present & LEVEL_MASK { wanted & LEVEL_MASK } else { 0 };
    (wanted & !present & !LEVEL_MASK) | level
}

/// The names of these features, for logs.
pub fn names(features: u64) -> String {
    let known = [
        (FORWARDING, "forwarding"),
        (PRODUCER_EVICTION, "producer eviction"),
        (GROUPS, "groups"),
        (MEMBERSHIP, "membership"),
        (TENANTS, "tenants"),
        (TOKENS, "tokens"),
        (INSPECTION, "inspection"),
        (KAFKA, "kafka"),
        (CACHES, "caches"),
        (BACKENDS, "backends"),
        (WRITE_ONCE, "write once"),
        (CLONES, "clones"),
        (GIVE_UP, "give up"),
        (CLOCK_OFFSETS, "clock offsets"),
        (DURABLE_LEASES, "durable leases"),
        (COMPACTION, "compaction"),
        (RECOVERY_OFFSETS, "recovery offsets"),
        (CACHE_TRANSACTIONS, "cache transactions"),
        (CACHE_LIMITS, "cache limits"),
        (COLLECTIONS, "collections"),
        (PLACEMENT, "placement"),
        (LASTING_FAULTS, "lasting faults"),
        (QUOTAS, "quotas"),
        (TRANSACTIONS, "transactions"),
        (MONITORING, "monitoring"),
        (LARGE_VALUES, "large values"),
        (LONG_POLLS, "long polls"),
        (NEGATIVE_OFFSETS, "negative offsets"),
        (SIGN_IN, "sign-in"),
        (LEASE_RESERVATIONS, "lease reservations"),
        (BACKUPS, "backups"),
        (PROVISIONING, "provisioning"),
        (AMQP, "amqp"),
        (QUEUE_POLICIES, "queue policies"),
        (CONSUMER_PROTOCOL, "consumer protocol"),
        (STAGED_RESTORES, "staged restores"),
        (ISOLATION, "isolation"),
        (CONTINUITY, "continuity"),
        (SHARED_FILES, "shared files"),
        (AMQP_POLICIES, "amqp policies"),
        (REDIS_STREAMS, "redis streams"),
        (SHARE_GROUPS, "share groups"),
        (MIRRORS, "mirrors"),
        (POLICY_CHANGES, "policy changes"),
        (ELEMENT_RANGES, "element ranges"),
        (EMPTY_GROUPS, "empty groups"),
        (CONSUMER_ROSTERS, "consumer rosters"),
        (EXPRESS_WRITES, "express writes"),
        (SHARD_MOVES, "shard moves"),
        (SCRIPT_DIGESTS, "script digests"),
        (STREAM_RUNS, "stream runs"),
        (FOLLOWER_READS, "follower reads"),
        (QUEUE_MIGRATION, "queue migration"),
        (VHOST_METADATA, "vhost metadata"),
        (OFFSETS_TOPIC, "offsets topic"),
    ]
    .into_iter()
    .filter(|(bit, _)| features & bit != 0);
    let levels = (1..=features >> LEVEL_SHIFT).map(|level| format!("level {level}"));
    let unknown = Some(features & !SUPPORTED & !LEVEL_MASK).filter(|bits| *bits != 0).map(|bits| format!("{bits:#x}"));
    known.map(|(_, name)| name.to_owned()).chain(levels).chain(unknown).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVEL_2: u64 = 2 << LEVEL_SHIFT;

    #[test]
    fn a_level_includes_those_below() {
        assert_eq!(missing(LEVEL_1, LEVEL_2), 0);
        assert_eq!(missing(LEVEL_2 | KAFKA | AMQP, LEVEL_1 | KAFKA), LEVEL_2 | AMQP);
        assert_eq!(common(LEVEL_2 | KAFKA | AMQP, LEVEL_1 | KAFKA), LEVEL_1 | KAFKA);
        assert_eq!(union(LEVEL_2 | AMQP, LEVEL_1 | KAFKA), LEVEL_2 | KAFKA | AMQP);
        assert_eq!(names(LEVEL_2 | KAFKA), "kafka, level 1, level 2");
    }

    #[test]
    fn no_single_feature_reaches_the_level() {
        assert_eq!(common(SUPPORTED, u64::MAX), SUPPORTED);
        assert_eq!(FOLLOWER_READS << 1, LEVEL_1);
    }
}
