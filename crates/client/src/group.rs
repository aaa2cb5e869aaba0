//! The configuration and the items of a consumer-group reader.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::filter::Filter;
use lockgate_wire::group::{DEFAULT_RELEASE_TIMEOUT_MS, DEFAULT_SESSION_TIMEOUT_MS, MAX_TOPICS, TIMEOUT_MS};
use lockgate_wire::name::{TopicName, check_member_id};
use lockgate_wire::{Error, Offset};

use crate::config::{ReaderConfig, Start, require};
use crate::error::ClientError;
use crate::record::ReceivedRecord;

const COMMIT_INTERVAL_MS: RangeInclusive<u32> = 10..=3_600_000;

/// Configuration of a [`GroupReader`](crate::GroupReader). Start from [`GroupConfig::new`] and assign the fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupConfig {
    /// The streams to read: 1 to 64, all in the group's namespace. Members of one group may read different topics.
    pub topics: Vec<String>,
    /// The start position in partitions without a committed offset. Partitions that are added to a topic after the
    /// group began to read it always start at their first record. Default: [`Start::Earliest`].
    pub from: Start,
    /// Makes the member static: it keeps its partitions when it closes, and a reader that joins with the same id
    /// within the session timeout takes them over without a rebalance. Default: a random id.
    pub member_id: Option<String>,
    /// How long the group keeps a member that sends no heartbeats, 1 s to 30 min. Default: 10 s.
    pub session_timeout: Duration,
    /// How long the group waits for this member to release a revoked partition, 1 s to 30 min. It must cover the
    /// processing of one batch. Default: 60 s.
    pub release_timeout: Duration,
    /// How often consumed records are committed, 10 ms to 1 h. With `None`, the application commits. Default: 1 s.
    pub auto_commit: Option<Duration>,
    /// Continue at the earliest retained record if the group's position was deleted, instead of failing with
    /// [`ClientError::OffsetOutOfRange`]. Default: false.
    pub skip_deleted: bool,
    /// Finish once the group is stable and this member has read its partitions up to the end that each had when it
    /// was assigned. Default: false.
    pub stop_at_end: bool,
    /// As [`ReaderConfig::credit_bytes`], shared among the assigned partitions. Default: 8 MiB.
    pub credit_bytes: u64,
    /// As [`ReaderConfig::filter`]. Records that do not match are committed too. Default: none.
    pub filter: BTreeMap<String, String>,
}

impl GroupConfig {
    /// Returns the default configuration for reading these topics.
    pub fn new<S: Into<String>>(topics: impl IntoIterator<Item = S>) -> Self {
        let ReaderConfig { from, credit_bytes, filter, stop_at_end, .. } = ReaderConfig::default();
        Self {
            topics: topics.into_iter().map(Into::into).collect(),
            from,
            member_id: None,
            session_timeout: Duration::from_millis(DEFAULT_SESSION_TIMEOUT_MS.into()),
            release_timeout: Duration::from_millis(DEFAULT_RELEASE_TIMEOUT_MS.into()),
            auto_commit: Some(Duration::from_secs(1)),
            skip_deleted: false,
            stop_at_end,
            credit_bytes,
            filter,
        }
    }

    pub(crate) fn check(&self, group: &TopicName) -> Result<(), ClientError> {
        require((1..=MAX_TOPICS).contains(&self.topics.len()), || {
            format!("a group member reads 1 to {MAX_TOPICS} topics, not {}", self.topics.len())
        })?;
        self.topics.iter().try_for_each(|topic| check_namespace(group, topic))?;
        self.member_id.as_deref().map_or(Ok(()), check_member_id).map_err(invalid)?;
        check_duration("session_timeout", self.session_timeout, &TIMEOUT_MS)?;
        check_duration("release_timeout", self.release_timeout, &TIMEOUT_MS)?;
        self.auto_commit.map_or(Ok(()), |interval| check_duration("auto_commit", interval, &COMMIT_INTERVAL_MS))?;
        Filter::new(self.filter.clone()).map_err(invalid)?;
        ReaderConfig { from: self.from.clone(), ..ReaderConfig::default() }.check()
    }
}

/// Parses a group's name, which has the form of a topic's name.
pub(crate) fn parse_name(group: &str) -> Result<TopicName, ClientError> {
    TopicName::parse(group)
        .map_err(|error| ClientError::InvalidArgument(error.message.replacen("topic name", "group name", 1)))
}

pub(crate) fn check_namespace(group: &TopicName, topic: &str) -> Result<(), ClientError> {
    let topic = TopicName::parse(topic).map_err(invalid)?;
    require((topic.tenant(), topic.namespace()) == (group.tenant(), group.namespace()), || {
        let (tenant, namespace, name) = (topic.tenant(), topic.namespace(), group.topic());
        format!(
            "group {group} cannot read {topic}, which is in another namespace; use the group {tenant}/{namespace}/{name}"
        )
    })
}

fn check_duration(name: &str, value: Duration, range_ms: &RangeInclusive<u32>) -> Result<(), ClientError> {
    let [min, max] = [range_ms.start(), range_ms.end()].map(|ms| Duration::from_millis((*ms).into()));
    require((min..=max).contains(&value), || format!("{name} is {value:?}, it must be {min:?} to {max:?}"))
}

fn invalid(error: Error) -> ClientError {
    ClientError::InvalidArgument(error.message)
}

/// A partition of a named topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TopicPartition {
    /// The topic. A reader spells it as [`GroupConfig::topics`] does; administration uses the full name.
    pub topic: Arc<str>,
    /// The partition's number.
    pub partition: u32,
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.topic, self.partition)
    }
}

/// An item returned by a [`GroupReader`](crate::GroupReader).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum GroupItem {
    /// A record of an assigned partition, in offset order.
    Record {
        /// The topic, as spelled in [`GroupConfig::topics`].
        topic: Arc<str>,
        /// The record.
        record: ReceivedRecord,
    },
    /// The member has gained these partitions. Their records follow.
    Assigned(Vec<TopicPartition>),
    /// These partitions are moving to another member. The member keeps them until the application asks for the next
    /// item, so it can still finish its work and commit.
    Revoked(Vec<TopicPartition>),
    /// The group has removed this member after a timeout. Other members may already be reading these partitions, and
    /// they can no longer be committed. The reader joins again.
    Lost(Vec<TopicPartition>),
    /// No heartbeat has succeeded for the session timeout, so the reader returns no records until
    /// [`Resumed`](Self::Resumed).
    Suspended,
    /// A heartbeat has succeeded again.
    Resumed,
    /// Only without automatic commits: a partition has been read up to a partition expansion, and the group reads no
    /// newer records until the application commits.
    CommitNeeded,
    /// The partition has been read to its current end. Emitted once per assignment.
    EndOfPartition(TopicPartition),
    /// The partition is temporarily unavailable. Reading resumes automatically.
    Unavailable {
        /// The partition.
        partition: TopicPartition,
        /// A human-readable reason.
        error: String,
    },
    /// The partition is available again.
    Recovered(TopicPartition),
    /// Only with [`GroupConfig::skip_deleted`]: records were deleted before the group read them.
    Skipped {
        /// The partition.
        partition: TopicPartition,
        /// The offset at which reading continues.
        resumed_at: Offset,
    },
}
