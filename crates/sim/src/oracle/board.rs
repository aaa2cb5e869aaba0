//! What the oracles tell each other: the topics that exist, numbers that must be unique in the run, and which batches
//! are known to stand where.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{Frame, NodeId, Offset, PartitionId, TopicId};

use super::gate::Gate;
use super::groups::Shared;
use super::session::Known;
use crate::history::{BatchNo, ClientNo, Life, OperationNo, Placed, ReaderNo, TopicFacts};
use crate::rng::Rng;
use crate::time::Time;

/// A topic that oracles may use.
#[derive(Clone, Debug)]
pub struct TopicInfo {
    /// Its id.
    pub id: TopicId,
    /// Its full name.
    pub name: String,
    /// What to expect of it.
    pub facts: TopicFacts,
    /// Largest batch.
    pub max_batch_bytes: u32,
    /// The version that publishes name.
    pub partitioning_version: u32,
    /// Where each growth began in the partitions that there were.
    pub fences: Vec<Vec<Offset>>,
    /// The records' times are those of the broker.
    pub append_time: bool,
}

/// A batch of the run.
#[derive(Clone, Copy, Debug)]
pub struct BatchInfo {
    /// Its records.
    pub records: u32,
    /// Timestamp of its first record; each further one is a millisecond later.
    pub first_ms: i64,
}

impl BatchInfo {
    /// Timestamp of its last record.
    pub fn last_ms(&self) -> i64 {
        self.first_ms + i64::from(self.records) - 1
    }
}

/// What oracles change of the catalog.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Part {
    Topics,
    Settings,
}

/// The last change of a part of the catalog that was answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastChange {
    pub(super) at: Time,
    /// Who is known to have it, and all before it.
    pub(super) process: Option<u32>,
}

/// Shared by all oracles of a run.
#[derive(Default, Debug)]
pub struct Board {
    /// The id of the cache, once it exists.
    pub(super) cache: Option<u64>,
    /// The topics to work on; empty until they are founded.
    pub topics: Vec<TopicInfo>,
    /// There are several nodes: requests go to the one that leads the partition.
    pub is_cluster: bool,
    /// Nodes join and leave.
    pub is_elastic: bool,
    /// No partitions are added to topics.
    pub keeps_partitions: bool,
    /// Some delays are sent as absolute times. No clock then jumps behind the true time: by it, they would last for hours.
    pub has_absolute_times: bool,
    /// Successful responses to the operator, until it takes them.
    pub responses: Vec<Frame>,
    /// Brokers evict producers that pause.
    pub evicts_producers: bool,
    /// With how many replicas some topics are made, by full name. The others get as many as they do by themselves.
    pub replicas: BTreeMap<String, u32>,
    /// Clients that use one partition alone, and go where it is led.
    pub homes: BTreeMap<ClientNo, PartitionId>,
    /// By part of the catalog.
    pub(super) last_changes: BTreeMap<Part, LastChange>,
    /// Clients that stay at one node.
    pub posts: BTreeMap<ClientNo, NodeId>,
    /// Requests that oracles sent.
    pub operations: u64,
    /// Batches that were acknowledged.
    pub acknowledged: u64,
    /// Whether the administrator's key was taken once: from then on it always is.
    pub knows_admin: bool,
    /// What the guest may do.
    pub gate: Gate,
    /// Cursors that never go back and that nothing may take: where they stand, or later.
    pub steady_cursors: BTreeMap<String, (PartitionId, u64)>,
    /// The session that some client got last. Others may steal it.
    pub(super) last_session: Option<Known>,
    /// Those that somebody stole, or tried to.
    pub(super) taken_sessions: BTreeSet<u64>,
    /// Wire batches whose every record was compared, by the fingerprint of their bytes: what they hold.
    pub(super) looked_into: BTreeMap<u64, Vec<Placed>>,
    /// The state of the group workload.
    pub(super) groups: Shared,
    batches: Vec<BatchInfo>,
    places: BTreeMap<PartitionId, BTreeMap<u64, Placed>>,
    producers: BTreeSet<i64>,
    power: u32,
    readers: ReaderNo,
    operation_numbers: OperationNo,
    cursors: u32,
}

impl Board {
    /// Makes the choices that depend only on the seed.
    pub fn for_seed(self, seed: u64) -> Self {
        Self { has_absolute_times: seed % 4 == 1, ..self }
    }

    /// How far ahead a clock is after a jump by this much.
    pub fn clock_jump(&self, ms: i64) -> i64 {
        if self.has_absolute_times { ms.abs() } else { ms }
    }

    /// That of oracles of a cluster, where some topics are made with so many replicas.
    pub fn of_cluster(replicas: BTreeMap<String, u32>) -> Self {
        Self { is_cluster: true, replicas, ..Self::default() }
    }

    /// With how many replicas this topic is made; 0: with as many as it gets by itself.
    pub fn replicas_of(&self, name: &str) -> u32 {
        self.replicas.get(name).copied().unwrap_or(0)
    }

    /// A topic and one of its partitions.
    pub fn pick(&self, rng: &mut Rng) -> (&TopicInfo, PartitionId) {
        let topic = rng.pick(&self.topics);
        let partition = rng.below(u64::from(topic.facts.partitions)) as u32;
        (topic, PartitionId { topic: topic.id, partition })
    }

    /// All partitions of the topics.
    pub fn partitions(&self) -> Vec<PartitionId> {
        let of = |topic: &TopicInfo| {
            let id = topic.id;
            (0..topic.facts.partitions).map(move |partition| PartitionId { topic: id, partition })
        };
        self.topics.iter().flat_map(of).collect()
    }

    /// The partitions of the group workload's queue and coordinators, and of the cache.
    pub fn group_partitions(&self) -> Vec<PartitionId> {
        let of = |id| {
            (0..super::cache::CACHE_PARTITIONS).map(move |partition| PartitionId { topic: TopicId(id), partition })
        };
        self.groups.partitions().into_iter().chain(self.cache.into_iter().flat_map(of)).collect()
    }

    /// The topic with this id.
    pub fn topic(&self, id: TopicId) -> Option<&TopicInfo> {
        self.topics.iter().find(|topic| topic.id == id)
    }

    /// A number for a new batch.
    pub fn new_batch(&mut self, info: BatchInfo) -> BatchNo {
        self.batches.push(info);
        self.batches.len() as BatchNo - 1
    }

    /// What was put into a batch.
    pub fn batch(&self, batch: BatchNo) -> Option<BatchInfo> {
        self.batches.get(batch as usize).copied()
    }

    /// A number for a new reader.
    pub fn new_reader(&mut self) -> ReaderNo {
        self.readers += 1;
        self.readers
    }

    /// A number for a new operation.
    pub fn new_operation(&mut self) -> OperationNo {
        self.operation_numbers += 1;
        self.operation_numbers
    }

    /// A number for a new cursor.
    pub fn new_cursor(&mut self) -> u32 {
        self.cursors += 1;
        self.cursors
    }

    /// A batch was acknowledged in its place, by this process.
    pub fn placed(&mut self, partition: PartitionId, placed: Placed, life: Life) {
        self.acknowledged += 1;
        if life.power < self.power && self.is_weak(partition) {
            return;
        }
        self.places.entry(partition).or_default().insert(placed.offset, placed);
    }

    /// The batches known to be in a partition, by offset.
    pub fn places(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &Placed> {
        self.places.get(&partition).into_iter().flat_map(BTreeMap::values)
    }

    /// The end of what is known to be in a partition.
    pub fn known_end(&self, partition: PartitionId) -> u64 {
        self.places(partition).next_back().map_or(0, Placed::end)
    }

    /// Whether a power loss may take what was acknowledged.
    pub fn is_weak(&self, partition: PartitionId) -> bool {
        self.topic(partition.topic).is_some_and(|topic| topic.facts.interval.is_some())
    }

    /// The machine lost its power: nothing is known any more of what was not synced.
    pub fn power_lost(&mut self) {
        self.power += 1;
        let mut places = std::mem::take(&mut self.places);
        places.retain(|partition, _| !self.is_weak(*partition));
        self.places = places;
    }

    /// Forgets where batches are and what the group workload has done, after a recovery that may have lost some of it.
    pub fn start_anew(&mut self) {
        self.places.clear();
        self.groups.abandon();
    }

    /// Takes note of a producer id. False: somebody has it already.
    pub fn is_new_producer(&mut self, id: i64) -> bool {
        self.producers.insert(id)
    }
}
