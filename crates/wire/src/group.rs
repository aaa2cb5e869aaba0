//! What clients and brokers agree on about consumer groups: the coordinator's location and the limits.

use std::ops::RangeInclusive;

use crate::name::TopicName;
use crate::partitioner::partition_of_key;

/// The system topic whose partition leaders are the coordinators.
pub const GROUPS_TOPIC: &str = "default/default/__groups";
/// The name under which Kafka clients read the groups of their namespace, with the partitions of [`GROUPS_TOPIC`].
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The fewest partitions that [`GROUPS_TOPIC`] has. These also coordinate the transactional ids.
pub const GROUPS_PARTITIONS: u32 = 8;
/// The most partitions that it has. A cluster's count never changes, since it locates every group.
pub const MAX_GROUPS_PARTITIONS: u32 = 64;
/// The most topics that one member reads.
pub const MAX_TOPICS: usize = 64;
/// The most topics that a Kafka client reads as a member. It may subscribe by a pattern.
pub const MAX_CLASSIC_TOPICS: usize = 10_000;
/// The longest pattern by which a member subscribes.
pub const MAX_PATTERN_BYTES: usize = 8_192;
/// The epoch of a `ConsumerHeartbeat` that joins.
pub const JOIN_EPOCH: i64 = 0;
/// The epoch of one that leaves.
pub const LEAVE_EPOCH: i64 = -1;
/// The epoch with which a static member stops, and keeps its partitions for its successor.
pub const SUSPEND_EPOCH: i64 = -2;
/// The longest metadata string of a committed offset.
pub const MAX_METADATA_BYTES: usize = 4_096;
/// The allowed session and release timeouts.
pub const TIMEOUT_MS: RangeInclusive<u32> = 1_000..=1_800_000;
/// The session timeout of a member that names none.
pub const DEFAULT_SESSION_TIMEOUT_MS: u32 = 10_000;
/// The release timeout of a member that names none.
pub const DEFAULT_RELEASE_TIMEOUT_MS: u32 = 60_000;
/// The longest time that a heartbeat waits for a new assignment.
pub const MAX_HEARTBEAT_WAIT_MS: u32 = 5_000;

/// The partition that coordinates a group, if [`GROUPS_TOPIC`] has this many. Group names have the form of topic names.
pub fn coordinator_among(group: &TopicName, partitions: u32) -> u32 {
    partition_of_key(group.as_str().as_bytes(), partitions.max(GROUPS_PARTITIONS))
}

/// A partition that accepts a group's requests in any cluster. Its broker forwards them if another is the coordinator.
pub fn coordinator_of(group: &TopicName) -> u32 {
    coordinator_among(group, GROUPS_PARTITIONS)
}
