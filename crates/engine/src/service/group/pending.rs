//! The offsets that open Kafka transactions have sent. They take effect only if their transaction commits.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::GroupOffset;
use lockgate_wire::{Error, ErrorKind, PartitionId, ProducerId, TopicId};

use super::state::partition_of;
use crate::service::map::PagedMap;

/// Per coordinator. Replicas have to agree on it.
const MAX_BYTES: usize = 64 << 20;

/// A group's full name, a partition that it reads, and a transaction's producer.
type Key = (String, PartitionId, ProducerId);

fn charge(group: &str, offset: &GroupOffset) -> usize {
    200 + 2 * group.len() + offset.metadata.len()
}

/// See the module.
#[derive(Default)]
pub(super) struct PendingOffsets {
    offsets: PagedMap<Key, GroupOffset>,
    by_producer: BTreeMap<ProducerId, BTreeSet<Key>>,
    bytes: usize,
}

impl PendingOffsets {
    pub(super) fn check_capacity(&self, group: &str, offsets: &[GroupOffset]) -> Result<(), Error> {
        if self.bytes + offsets.iter().map(|offset| charge(group, offset)).sum::<usize>() <= MAX_BYTES {
            return Ok(());
        }
        let message =
            format!("the group's coordinator is at its limit of {MAX_BYTES} bytes of offsets in transactions; retry");
        Err(Error::new(ErrorKind::Overloaded, message).with_limit(MAX_BYTES as u64))
    }

    pub(super) fn insert(&mut self, producer: ProducerId, group: &str, offset: GroupOffset) {
        let key = (group.to_owned(), partition_of(&offset), producer);
        self.bytes += charge(group, &offset);
        self.bytes -= self.offsets.get(&key).map_or(0, |replaced| charge(group, replaced));
        self.by_producer.entry(producer).or_default().insert(key.clone());
        self.offsets.insert(key, offset);
    }

    /// Removes a transaction's offsets, and returns them with their groups.
    pub(super) fn take(&mut self, producer: ProducerId) -> Vec<(String, GroupOffset)> {
        let keys = self.by_producer.remove(&producer).unwrap_or_default().into_iter();
        let taken: Vec<_> = keys.filter_map(|key| self.offsets.remove(&key).map(|offset| (key.0, offset))).collect();
        self.bytes -= taken.iter().map(|(group, offset)| charge(group, offset)).sum::<usize>();
        taken
    }

    pub(super) fn partitions_of(&self, group: &str) -> BTreeSet<PartitionId> {
        let before = (group.to_owned(), PartitionId { topic: TopicId(0), partition: 0 }, ProducerId(0));
        self.offsets.after(&before).take_while(|((name, ..), _)| name == group).map(|((_, id, _), _)| *id).collect()
    }

    pub(super) fn frozen(&self) -> impl Iterator<Item = (Key, GroupOffset)> + use<> {
        self.offsets.frozen()
    }
}
