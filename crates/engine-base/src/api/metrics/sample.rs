//! The figures that a shard collects once per `metrics.sample_interval`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_wire::TopicId;

use super::{LimitUse, OpenTransactions, UnfinishedTransactions};

/// The node's memory and data volume, as the server has measured them. 0: unknown.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Resources {
    /// The process's resident memory.
    pub memory_bytes: u64,
    /// The memory of the machine, or the limit of the process's control group.
    pub memory_limit_bytes: u64,
    /// The capacity of the data directory's volume.
    pub volume_bytes: u64,
    /// The part of it that is available.
    pub volume_free_bytes: u64,
}

/// A consumer group's full name or a work group's name, and a topic that it reads.
pub type GroupTopic = (Arc<str>, TopicId);

/// A consumer group's lag in one topic.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Lag {
    /// The retained records from the committed offsets on.
    pub records: u64,
    /// The time since the oldest of them was appended.
    pub age_ms: u64,
    /// The time since the group's last commit; `None` while it has members.
    pub idle_ms: Option<u64>,
}

impl Lag {
    /// Selects the series within `metrics.max_series`. Half go to groups with members, and the rest to the lagging
    /// groups that were active most recently, such as one that has crashed. An abandoned group's lag only grows.
    pub fn select<K>(all: impl IntoIterator<Item = (K, Self)>, max: usize) -> Vec<(K, Self)> {
        let mut all = Vec::from_iter(all);
        if all.len() > max {
            all.sort_by_key(|(_, lag)| (lag.idle_ms.is_some(), Reverse(lag.records)));
            let live = all.partition_point(|(_, lag)| lag.idle_ms.is_none()).min(max.div_ceil(2));
            let idleness = |lag: &Self| lag.idle_ms.and_then(|ms| (ms / 10_000).checked_ilog2());
            all[live..].sort_by_key(|(_, lag)| (lag.records == 0, idleness(lag), Reverse(lag.records)));
            all.truncate(max);
        }
        all
    }
}

/// A work group's messages in some partitions of a topic.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct QueueDepth {
    /// Those that wait for a worker.
    pub ready: u64,
    /// Those in any state.
    pub unsettled: u64,
    /// The time since the oldest unsettled one was published.
    pub oldest_age_ms: u64,
    /// The time since the next ready one became due.
    pub ready_age_ms: u64,
    /// Counts those that were moved to the dead-letter topic.
    pub dead_letters: u64,
    /// Counts those that failed permanently, with or without a dead-letter topic.
    pub failed: u64,
    /// Whether any worker is connected or holds a lease.
    pub has_workers: bool,
}

impl QueueDepth {
    /// Adds other partitions.
    pub fn add(&mut self, other: &Self) {
        self.ready += other.ready;
        self.unsettled += other.unsettled;
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
        self.ready_age_ms = self.ready_age_ms.max(other.ready_age_ms);
        self.dead_letters += other.dead_letters;
        self.failed += other.failed;
        self.has_workers |= other.has_workers;
    }

    /// Beyond `metrics.max_series`, the highest ranks are kept:
    /// backlogs with workers, then the more recent backlogs without any, then empty queues.
    pub fn rank(&self) -> impl Ord + use<> {
        let neglect = (!self.has_workers).then(|| (self.oldest_age_ms / 3_600_000).checked_ilog2());
        (self.unsettled > 0, Reverse(neglect), self.unsettled)
    }
}

/// A shard's gauges at one moment: resource use, group lag, queue depths, open transactions and topic sizes.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Sample {
    /// The same on all shards.
    pub resources: Resources,
    /// The current value of `metrics.max_series`.
    pub max_series: usize,
    /// The consumer groups that the shard coordinates.
    pub lags: BTreeMap<GroupTopic, Lag>,
    /// The entries that `lags` lacks because a coordinator has too many offsets to measure.
    pub unmeasured: u64,
    /// The work groups of the partitions that the shard leads.
    pub queues: BTreeMap<GroupTopic, QueueDepth>,
    /// The topics that `queues` lacks because they are dormant, and more than `max_series`.
    pub omitted_queues: u64,
    /// The topics with an open transaction in a partition that the shard leads.
    pub transactions: BTreeMap<TopicId, OpenTransactions>,
    /// The transactions that the shard coordinates.
    pub unfinished: UnfinishedTransactions,
    /// The topics with a replica here whose partition has no leader to report it.
    pub leaderless: BTreeSet<TopicId>,
    /// A replica was still opening, or a new leader had not measured its backlogs.
    pub is_partial: bool,
    /// Those of the partitions that the shard leads; on shard 0, also the catalog's.
    pub limits: LimitUse,
    /// The cluster's size.
    pub nodes: u32,
    /// Only topics that are not empty.
    pub sizes: BTreeMap<TopicId, TopicSize>,
}

impl Sample {
    pub fn add_size(&mut self, topic: TopicId, bytes: u64, is_leader: bool) {
        let size = self.sizes.entry(topic).or_default();
        size.replica_bytes += bytes;
        size.led_bytes += if is_leader { bytes } else { 0 };
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TopicSize {
    pub led_bytes: u64,
    pub replica_bytes: u64,
}

/// The records that entered and left a topic's partitions in some period.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traffic {
    pub published_records: u64,
    pub published_bytes: u64,
    pub delivered_records: u64,
    pub delivered_bytes: u64,
}

impl Traffic {
    pub fn add(&mut self, other: &Self) {
        self.published_records += other.published_records;
        self.published_bytes += other.published_bytes;
        self.delivered_records += other.delivered_records;
        self.delivered_bytes += other.delivered_bytes;
    }
}

/// A gateway's traffic with one owner.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct OwnerMetrics {
    /// Gauge: upstream sessions.
    pub sessions: u64,
    /// Bytes sent to it.
    pub bytes_sent: u64,
    /// Bytes received from it.
    pub bytes_received: u64,
}
