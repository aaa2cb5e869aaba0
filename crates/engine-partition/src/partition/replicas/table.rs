//! A shard's partitions, divided into those that are *awake* and those that are *dormant*.
//!
//! A dormant partition is an empty, idle and healthy sole replica. It has nothing to report but its existence and its
//! workers, so metrics, health checks and views visit only the others. Any mutable access wakes it.

use std::collections::BTreeSet;
use std::ops::Deref;

use lockgate_engine_base::runtime::Table;
use lockgate_wire::PartitionId;

use crate::partition::Partition;

/// All that a dormant partition adds to its shard's reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Dormant {
    pub(crate) workers: u64,
    pub(crate) has_readers: bool,
}

impl Dormant {
    fn has_clients(self) -> bool {
        self.workers > 0 || self.has_readers
    }
}

/// Read-only access covers all partitions.
#[derive(Default)]
pub struct PartitionTable {
    all: Table<PartitionId, Partition>,
    index: Index,
}

#[derive(Default)]
struct Index {
    awake: BTreeSet<PartitionId>,
    /// The dormant partitions with workers or readers.
    with_clients: BTreeSet<PartitionId>,
    dormant_workers: u64,
}

impl Index {
    #[cold]
    fn wake(&mut self, partition: &mut Partition) {
        let Some(dormant) = partition.dormant.take() else { return };
        self.awake.insert(partition.id);
        self.with_clients.remove(&partition.id);
        self.dormant_workers -= dormant.workers;
        partition.schedule.note_activity();
    }

    fn wake_if_changed(&mut self, partition: &mut Partition) {
        if partition.dormant.is_some() && partition.dormancy() != partition.dormant {
            self.wake(partition);
        }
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
    pub(super) fn try_dormancy(&mut self, id: PartitionId) {
        let Some(partition) = self.all.get_mut(&id).filter(|one| one.dormant.is_none()) else { return };
        let Some(dormant) = partition.dormancy() else { return };
        partition.dormant = Some(dormant);
        partition.work = 0;
        self.index.awake.remove(&id);
        self.index.with_clients.extend(dormant.has_clients().then_some(id));
        self.index.dormant_workers += dormant.workers;
    }

    /// In the order of their ids.
    pub fn awake(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.index.awake.iter().map(|id| self.all.get(id).expect("the index has only partitions of the table"))
    }

    pub fn dormant_count(&self) -> usize {
        self.all.len() - self.index.awake.len()
    }

    pub(super) fn dormant_workers(&self) -> u64 {
        self.index.dormant_workers
    }

    /// Acts on every partition. A dormant one wakes only if that changes it.
    pub fn for_each(&mut self, mut act: impl FnMut(&mut Partition)) {
        self.all.for_each(|partition| {
            act(partition);
            self.index.wake_if_changed(partition);
        });
    }

    /// For an action that changes no dormant partition.
    pub fn observe_each(&mut self, act: impl FnMut(&mut Partition)) {
        self.all.for_each(act);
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

    pub(super) fn check_invariants(&self) {
        let mut workers = 0;
        for (id, partition) in self.all.iter() {
            let dormant = partition.dormant;
            assert_eq!(self.index.awake.contains(id), dormant.is_none(), "partition {id} is awake or dormant");
            assert_eq!(self.index.with_clients.contains(id), dormant.is_some_and(Dormant::has_clients), "{id}");
            assert!(dormant.is_none() || partition.dormancy() == dormant, "dormant partition {id} has changed");
            workers += dormant.map_or(0, |dormant| dormant.workers);
        }
        assert_eq!(workers, self.index.dormant_workers, "the dormant partitions' workers add up");
    }
}
