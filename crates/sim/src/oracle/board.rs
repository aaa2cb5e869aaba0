//! State shared by the oracles: the existing topics, counters for run-wide unique numbers, and the known positions of
//! batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_engine::ClusterView;
use lockgate_wire::{Frame, NodeId, Offset, PartitionId, TopicId};

use super::grants::GrantHistory;
use super::groups::Shared;
use super::session::KnownSession;
use crate::history::{BatchNo, ClientNo, Incarnation, OperationNo, PlacedBatch, ReaderNo, TopicFacts};
use crate::rng::Rng;
use crate::time::Time;

/// A topic that oracles may use.
#[derive(Clone, Debug)]
pub struct TopicInfo {
    /// Its id.
    pub id: TopicId,
    /// Its full name.
    pub name: String,
    /// Its properties.
    pub facts: TopicFacts,
    /// Its batch size limit.
    pub max_batch_bytes: u32,
    /// The partitioning version to publish under.
    pub partitioning_version: u32,
    /// For each expansion, the fence offsets in the partitions that already existed.
    pub fences: Vec<Vec<Offset>>,
    /// Whether the broker assigns the record timestamps.
    pub append_time: bool,
}

/// A batch of the run.
#[derive(Clone, Copy, Debug)]
pub struct BatchInfo {
    /// The number of records.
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

/// A part of the catalog that oracles change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Part {
    Topics,
    Settings,
}

/// The last acknowledged change of a part of the catalog.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastChange {
    pub(super) at: Time,
    /// The process that is known to have this change and all earlier ones.
    pub(super) process: Option<u32>,
}

/// Shared by all oracles of a run.
#[derive(Default, Debug)]
pub struct Board {
    /// The id of the cache, once it exists.
    pub(super) cache: Option<u64>,
    /// The topics to work on; empty until they are created.
    pub topics: Vec<TopicInfo>,
    /// There are several nodes, and requests must go to the partition's leader.
    pub is_cluster: bool,
    /// In a cluster, the newest catalog that any node has published.
    pub catalog: Arc<ClusterView>,
    /// A client restores a stream, and has not seen the end of that yet.
    pub is_restore_pending: bool,
    /// Nodes join and leave.
    pub is_elastic: bool,
    /// No partitions are added to topics.
    pub keeps_partitions: bool,
    /// Some delays are sent as absolute times. No clock then jumps behind the true time: by it, they would last for
    /// hours.
    pub has_absolute_times: bool,
    /// Successful responses to the operator, until it takes them.
    pub responses: Vec<Frame>,
    /// Brokers evict producers that pause.
    pub evicts_producers: bool,
    /// Explicit replication factors by full topic name. Other topics use the default.
    pub replicas: BTreeMap<String, u32>,
    /// Clients that are bound to one partition and follow its leader.
    pub bound_partitions: BTreeMap<ClientNo, PartitionId>,
    /// By part of the catalog.
    pub(super) last_changes: BTreeMap<Part, LastChange>,
    /// Clients that are pinned to one node.
    pub pinned_nodes: BTreeMap<ClientNo, NodeId>,
    /// The number of requests sent.
    pub operations: u64,
    /// The number of acknowledged batches.
    pub acknowledged: u64,
    /// Whether the administrator's key has been accepted once. It must always be accepted afterwards.
    pub knows_admin: bool,
    /// The guest's permissions.
    pub grants: GrantHistory,
    /// Whether the user who manages the identity providers' tenants is known to exist.
    pub tenant_manager_exists: bool,
    /// Cursors that never move backwards and cannot be lost, with a lower bound of their positions.
    pub steady_cursors: BTreeMap<String, (PartitionId, u64)>,
    /// The most recently opened session. Other clients may steal it.
    pub(super) last_session: Option<KnownSession>,
    /// The sessions that another client has tried to steal.
    pub(super) stolen_sessions: BTreeSet<u64>,
    /// The contents of fully verified wire batches, by the fingerprint of their bytes.
    pub(super) verified_batches: BTreeMap<u64, Vec<PlacedBatch>>,
    /// What the library's workers have seen.
    pub jobs: super::Jobs,
    /// The state of the group workload.
    pub(super) groups: Shared,
    batches: Vec<BatchInfo>,
    places: BTreeMap<PartitionId, BTreeMap<u64, PlacedBatch>>,
    producers: BTreeMap<i64, i16>,
    power_losses: u32,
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

    /// The board of a cluster with these explicit replication factors.
    pub fn of_cluster(replicas: BTreeMap<String, u32>) -> Self {
        Self { is_cluster: true, replicas, ..Self::default() }
    }

    /// The replication factor to request for this topic; 0 selects the default.
    pub fn replicas_of(&self, name: &str) -> u32 {
        self.replicas.get(name).copied().unwrap_or(0)
    }

    /// A random topic and one of its partitions.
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

    /// Registers a new batch and returns its number.
    pub fn new_batch(&mut self, info: BatchInfo) -> BatchNo {
        self.batches.push(info);
        self.batches.len() as BatchNo - 1
    }

    /// The description of a registered batch.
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

    /// Records a batch that this incarnation has acknowledged.
    pub fn placed(&mut self, partition: PartitionId, placed: PlacedBatch, incarnation: Incarnation) {
        self.acknowledged += 1;
        if incarnation.power_losses < self.power_losses && self.has_interval_sync(partition) {
            return;
        }
        self.places.entry(partition).or_default().insert(placed.offset, placed);
    }

    /// The batches known to be in a partition, by offset.
    pub fn places(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &PlacedBatch> {
        self.places.get(&partition).into_iter().flat_map(BTreeMap::values)
    }

    /// The end offset of a partition's known batches.
    pub fn known_end(&self, partition: PartitionId) -> u64 {
        self.places(partition).next_back().map_or(0, PlacedBatch::end)
    }

    /// Whether a power loss may discard acknowledged batches.
    pub fn has_interval_sync(&self, partition: PartitionId) -> bool {
        self.topic(partition.topic).is_some_and(|topic| topic.facts.interval.is_some())
    }

    /// Forgets the positions of batches that a power loss may have discarded.
    pub fn power_lost(&mut self) {
        self.power_losses += 1;
        let mut places = std::mem::take(&mut self.places);
        places.retain(|partition, _| !self.has_interval_sync(*partition));
        self.places = places;
    }

    /// Forgets batch positions and the group workload's progress, after a recovery that may have lost some of them.
    pub fn reset_after_recovery(&mut self) {
        self.places.clear();
        self.groups.abandon();
    }

    /// Registers a producer id. Returns its previous epoch if it was issued before.
    pub fn register_producer(&mut self, id: i64, epoch: i16) -> Option<i16> {
        self.producers.insert(id, epoch)
    }
}
