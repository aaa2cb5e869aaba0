//! Facts about topics and the node's life cycle, derived from the history and shared by all invariants.

use std::collections::BTreeMap;

use lockgate_engine::shard_of;
use lockgate_wire::{PartitionId, ShardId, TopicId};

use super::{Event, Incarnation, Observation};
use crate::time::Time;

/// The properties of a topic that affect its guarantees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicFacts {
    /// The number of partitions.
    pub partitions: u32,
    /// With `fsync = interval`: the window of writes that a power loss may discard.
    pub interval: Option<Time>,
    /// Old records may be deleted.
    pub trims: bool,
    /// Retention deletes only records older than this.
    pub retention_ms: Option<i64>,
    /// Records are deleted by purges, and only by purges.
    pub purged: bool,
    /// Each replica applies retention independently, so another leader may have an earlier log start.
    pub expires_per_replica: bool,
    /// Each replica evicts segments independently, once the object store has them.
    pub is_tiered: bool,
}

/// The shared state of all invariants.
#[derive(Default, Debug)]
pub struct Facts {
    topics: BTreeMap<TopicId, (TopicFacts, bool)>,
    power_losses: Vec<Time>,
    journal_stops: Vec<JournalStop>,
    /// The time and process number of each kill.
    kills: Vec<(Time, u32)>,
    recoveries: Vec<Time>,
    /// The periods in which the disk was slow, in order.
    slow: Vec<(Time, Time)>,
}

/// A buffered journal that failed.
#[derive(Debug)]
struct JournalStop {
    at: Time,
    process: u32,
    shard: ShardId,
    shards: u16,
}

impl Facts {
    /// Updates the facts with an event, before the invariants see it.
    pub fn observe(&mut self, event: &Event) {
        match &event.observation {
            Observation::TopicCreated { topic, facts } => drop(self.topics.insert(*topic, (*facts, false))),
            Observation::TopicDeleting { topic } => {
                if let Some((_, is_deleting)) = self.topics.get_mut(topic) {
                    *is_deleting = true;
                }
            }
            Observation::PowerLost => self.power_losses.push(event.at),
            Observation::JournalStopped { shard, shards } => {
                let (at, process, shard, shards) = (event.at, event.incarnation.process, *shard, *shards);
                self.journal_stops.push(JournalStop { at, process, shard, shards });
            }
            Observation::Crashed => self.kills.push((event.at, event.incarnation.process)),
            Observation::Recovered => self.recoveries.push(event.at),
            Observation::DiskIsSlow { until } => self.slow.push((event.at, *until)),
            _ => {}
        }
    }

    /// A topic's properties. An unannounced topic gets the strictest guarantees.
    pub fn topic(&self, topic: TopicId) -> TopicFacts {
        let most = TopicFacts {
            partitions: 1,
            interval: None,
            trims: false,
            retention_ms: None,
            purged: false,
            expires_per_replica: false,
            is_tiered: false,
        };
        self.topics.get(&topic).map_or(most, |(facts, _)| *facts)
    }

    /// Whether the topic's deletion was requested.
    pub fn is_deleting(&self, topic: TopicId) -> bool {
        self.topics.get(&topic).is_some_and(|(_, is_deleting)| *is_deleting)
    }

    /// Within one era of a partition, observed data is never rolled back. For a topic with interval sync, every power
    /// loss starts a new era.
    pub fn era(&self, partition: PartitionId, incarnation: Incarnation) -> u32 {
        self.topic(partition.topic).interval.map_or(0, |_| incarnation.power_losses)
    }

    /// The deadline of an operation that starts at `begun` and takes at most `takes_max` on a normal disk. Time during
    /// which the disk was slow does not count.
    pub fn done_by(&self, begun: Time, takes_max: Time) -> Time {
        let mut due = begun + takes_max;
        for (from, until) in self.slow.iter().filter(|(_, until)| *until > begun) {
            if *from < due {
                due += until - begun.max(*from);
            }
        }
        due
    }

    /// When this process's writes to the buffered journal become durable. That is at `due`, unless the journal failed
    /// or the process was killed earlier: then it is when a start recovers the journal.
    pub fn durable_at(&self, partition: PartitionId, incarnation: Incarnation, due: Time) -> Time {
        let concerns = |stop: &&JournalStop| {
            stop.process == incarnation.process && stop.at < due && shard_of(partition, stop.shards) == stop.shard
        };
        let stops = self.journal_stops.iter().filter(concerns).map(|stop| stop.at);
        let kills =
            self.kills.iter().filter(|(at, process)| *process == incarnation.process && *at < due).map(|(at, _)| *at);
        let Some(ended) = stops.chain(kills).min() else { return due };
        self.recoveries.iter().copied().find(|recovered| *recovered > ended).unwrap_or(Time::MAX)
    }

    /// The time of the first power loss after this incarnation started.
    pub fn power_loss_after(&self, incarnation: Incarnation) -> Option<Time> {
        self.power_losses.get(incarnation.power_losses as usize).copied()
    }
}
