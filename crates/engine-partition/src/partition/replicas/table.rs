//! A shard's partitions, divided into those that are *awake* and those that are *dormant*.
//!
//! A dormant partition is idle and healthy, and has nothing to report but a [summary](Dormant). So metrics, health
//! checks and views visit only the others. Any mutable access wakes it, and so does the waking of its Raft group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Deref;

use lockgate_engine_base::runtime::{Env, Raft, Table};
use lockgate_wire::{PartitionId, TopicId};

use crate::partition::{Dormant, Partition};

/// Read-only access covers all partitions.
#[derive(Default)]
pub struct PartitionTable {
    all: Table<PartitionId, Partition>,
    index: Index,
}

/// The sums of the dormant partitions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct DormantTotals {
    pub(super) leaders: u64,
    pub(super) followers: u64,
    pub(super) workers: u64,
}

#[derive(Default, PartialEq, Eq, Debug)]
struct Index {
    awake: BTreeSet<PartitionId>,
    /// The others are all dormant.
    with_clients: BTreeSet<PartitionId>,
    with_counts: BTreeSet<PartitionId>,
    with_data: BTreeMap<PartitionId, Dormant>,
    with_work_groups: BTreeSet<PartitionId>,
    /// The number of their topics.
    work_topics: u64,
    totals: DormantTotals,
}

impl Index {
    fn add(&mut self, id: PartitionId, dormant: Dormant) {
        self.awake.remove(&id);
        self.with_clients.extend(dormant.has_clients().then_some(id));
        self.with_counts.extend(dormant.has_counts.then_some(id));
        self.with_data.extend((dormant.size_bytes > 0).then_some((id, dormant)));
        if dormant.has_work_groups {
            self.work_topics += u64::from(!self.has_work_groups(id.topic));
            self.with_work_groups.insert(id);
        }
        self.totals.leaders += u64::from(dormant.is_leader);
        self.totals.followers += u64::from(dormant.followers);
        self.totals.workers += u64::from(dormant.workers);
    }

    #[cold]
    fn wake(&mut self, partition: &mut Partition) {
        let Some(dormant) = partition.dormant.take() else { return };
        let id = partition.id;
        self.awake.insert(id);
        self.with_clients.remove(&id);
        self.with_counts.remove(&id);
        self.with_data.remove(&id);
        if self.with_work_groups.remove(&id) {
            self.work_topics -= u64::from(!self.has_work_groups(id.topic));
        }
        self.totals.leaders -= u64::from(dormant.is_leader);
        self.totals.followers -= u64::from(dormant.followers);
        self.totals.workers -= u64::from(dormant.workers);
        partition.schedule.note_activity();
    }

    fn wake_if_changed(&mut self, partition: &mut Partition) {
        if partition.dormant.is_some() && Dormant::of(partition) != partition.dormant {
            self.wake(partition);
        }
    }

    fn has_work_groups(&self, topic: TopicId) -> bool {
        self.with_work_groups.range(PartitionId { topic, partition: 0 }..).next().is_some_and(|id| id.topic == topic)
    }

    /// One dormant partition of each topic with work groups.
    fn one_per_work_topic(&self) -> impl Iterator<Item = PartitionId> {
        std::iter::successors(self.with_work_groups.first().copied(), |id| {
            let last = PartitionId { partition: u32::MAX, ..*id };
            self.with_work_groups.range((Excluded(last), Unbounded)).next().copied()
        })
    }
}

impl Deref for PartitionTable {
    type Target = Table<PartitionId, Partition>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl PartitionTable {
    #[inline]
    pub fn get_mut(&mut self, id: &PartitionId) -> Option<&mut Partition> {
        let partition = self.all.get_mut(id)?;
        if partition.dormant.is_some() {
            self.index.wake(partition);
        }
        Some(partition)
    }

    pub(super) fn insert(&mut self, partition: Partition) {
        assert!(partition.dormant.is_none(), "partition {} was woken when it left its shard", partition.id);
        self.remove(&partition.id);
        self.index.awake.insert(partition.id);
        self.all.insert(partition.id, partition);
    }

    pub(super) fn remove(&mut self, id: &PartitionId) -> Option<Box<Partition>> {
        let mut partition = self.all.remove(id)?;
        self.index.wake(&mut partition);
        self.index.awake.remove(id);
        Some(partition)
    }

    /// Makes a partition dormant if it qualifies.
    #[cold]
    pub(super) fn try_dormancy(&mut self, env: &Env, raft: &Raft, id: PartitionId) -> Option<&Partition> {
        let partition = self.all.get_mut(&id).filter(|one| one.dormant.is_none())?;
        let dormant = Dormant::entered_by(partition, env, raft)?;
        partition.dormant = Some(dormant);
        partition.work = 0;
        self.index.add(id, dormant);
        Some(partition)
    }

    /// In the order of their ids.
    pub fn awake(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.index.awake.iter().map(|id| self.all.get(id).expect("the index has only partitions of the table"))
    }

    /// The dormant partitions that are not empty, in the order of their ids.
    pub fn dormant_with_data(&self) -> impl Iterator<Item = (PartitionId, Dormant)> {
        self.index.with_data.iter().map(|(id, dormant)| (*id, *dormant))
    }

    pub(super) fn dormant_totals(&self) -> DormantTotals {
        self.index.totals
    }

    /// Acts on every partition. A dormant one wakes only if that changes it.
    pub fn for_each(&mut self, mut act: impl FnMut(&mut Partition)) {
        self.all.for_each(|partition| {
            act(partition);
            self.index.wake_if_changed(partition);
        });
    }

    /// Passes the partitions that a sample needs to an action that changes no dormant one. Of the topics whose work
    /// groups are dormant, that is only enough to fill `max_series`. Returns the number of the others.
    pub(super) fn for_each_sampled(&mut self, max_series: usize, mut act: impl FnMut(&mut Partition)) -> u64 {
        let index = &self.index;
        let with_workers = index.with_clients.iter().take(max_series).filter(|id| index.with_work_groups.contains(id));
        let mut dormant = BTreeSet::from_iter(index.with_counts.iter().chain(with_workers).copied());
        dormant.extend(index.one_per_work_topic().take(max_series));
        let mut topics = Vec::from_iter(dormant.intersection(&index.with_work_groups).map(|id| id.topic));
        topics.dedup();
        for id in index.awake.iter().chain(&dormant) {
            act(self.all.get_mut(id).expect("the index has only partitions of the table"));
        }
        index.work_topics - topics.len() as u64
    }

    pub fn for_each_awake(&mut self, mut act: impl FnMut(&mut Partition)) {
        for id in &self.index.awake {
            act(self.all.get_mut(id).expect("the index has only partitions of the table"));
        }
    }

    /// Acts on every partition that may have a worker, a reader or a waiting request. Returns their number.
    pub(super) fn for_each_in_use(&mut self, mut act: impl FnMut(&mut Partition)) -> usize {
        let ids = Vec::from_iter(self.index.awake.union(&self.index.with_clients).copied());
        for id in &ids {
            let partition = self.all.get_mut(id).expect("the index has only partitions of the table");
            act(partition);
            self.index.wake_if_changed(partition);
        }
        ids.len()
    }

    pub(super) fn check_invariants(&self, raft: &Raft) {
        let mut expected = Index::default();
        for (id, partition) in self.all.iter() {
            expected.awake.insert(*id);
            let Some(dormant) = partition.dormant else { continue };
            assert_eq!(Dormant::of(partition), Some(dormant), "dormant partition {id} has changed");
            let group = partition.replica.group;
            assert!(
                !partition.replica.has_peers() || raft.host.is_quiesced(group) || raft.host.has_woken(group),
                "the Raft group of dormant partition {id} is awake"
            );
            expected.add(*id, dormant);
        }
        assert_eq!(self.index, expected, "the index matches the partitions");
    }
}
