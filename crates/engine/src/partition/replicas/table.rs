//! A shard's replicas, ordered by partition id.

use std::collections::BTreeSet;
use std::ops::RangeFrom;

use lockgate_wire::PartitionId;
use rustc_hash::FxHashMap;

use crate::partition::Partition;

/// Each record looks up its partition several times, and a tree of thousands would miss the CPU cache. So lookups use a
/// hash map, and iteration uses a separate ordered set to stay deterministic.
#[derive(Default)]
pub(crate) struct Partitions {
    by_id: FxHashMap<PartitionId, Box<Partition>>,
    order: BTreeSet<PartitionId>,
}

impl Partitions {
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn contains_key(&self, id: &PartitionId) -> bool {
        self.by_id.contains_key(id)
    }

    pub(crate) fn get(&self, id: &PartitionId) -> Option<&Partition> {
        self.by_id.get(id).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, id: &PartitionId) -> Option<&mut Partition> {
        self.by_id.get_mut(id).map(Box::as_mut)
    }

    /// Inserts a replica, replacing any existing one.
    pub(crate) fn insert(&mut self, id: PartitionId, partition: Partition) {
        self.order.insert(id);
        self.by_id.insert(id, Box::new(partition));
    }

    pub(crate) fn remove(&mut self, id: &PartitionId) -> Option<Box<Partition>> {
        self.order.remove(id);
        self.by_id.remove(id)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &PartitionId> {
        self.order.iter()
    }

    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &Partition> + Clone {
        self.order.iter().map(|id| &*self.by_id[id])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PartitionId, &Partition)> {
        self.keys().zip(self.values())
    }

    /// Iterates from an id onwards.
    pub(crate) fn range(&self, ids: RangeFrom<PartitionId>) -> impl Iterator<Item = (&PartitionId, &Partition)> {
        self.order.range(ids).map(|id| (id, &*self.by_id[id]))
    }

    pub(crate) fn for_each(&mut self, mut act: impl FnMut(&mut Partition)) {
        for id in &self.order {
            act(self.by_id.get_mut(id).expect("both have the same ids"));
        }
    }
}
