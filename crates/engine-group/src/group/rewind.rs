//! Which committed offsets go back after their partition has lost records.
//!
//! A member may have read further than it has committed. So the groups that read the topic also lose their members, which
//! join again and continue at the committed offsets.

use lockgate_wire::proto::{GroupOffset, RewindOffsets};
use lockgate_wire::{PartitionId, TopicId};

use super::state::{Groups, Membership};

/// A log entry that rewinds the offsets of all groups in one partition.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Rewind {
    #[prost(uint64, tag = "1")]
    topic: u64,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
    /// Later commits stay.
    #[prost(int64, optional, tag = "4")]
    committed_before_ms: Option<i64>,
    /// When its members leave, as in [`Membership`].
    #[prost(int64, tag = "5")]
    pub(super) time_ms: i64,
}

impl From<&RewindOffsets> for Rewind {
    fn from(request: &RewindOffsets) -> Self {
        let RewindOffsets { lost_topic_id, lost_partition, offset, committed_before_ms, .. } = *request;
        Self { topic: lost_topic_id, partition: lost_partition, offset, committed_before_ms, time_ms: 0 }
    }
}

impl Rewind {
    pub(super) fn id(&self) -> PartitionId {
        PartitionId { topic: TopicId(self.topic), partition: self.partition }
    }

    /// The offset that replaces a stored one, if that is beyond the loss.
    pub(super) fn of(&self, stored: &GroupOffset) -> Option<GroupOffset> {
        let is_stale = (stored.topic_id, stored.partition) == (self.topic, self.partition)
            && stored.negative == 0
            && stored.offset > self.offset
            && self.committed_before_ms.is_none_or(|time| stored.committed_ms < time);
        is_stale.then(|| GroupOffset { offset: self.offset, ..stored.clone() })
    }

    /// The groups whose committed offsets it changes, each with the new one.
    pub(super) fn committed<'a>(&'a self, groups: &'a Groups) -> impl Iterator<Item = (String, GroupOffset)> {
        groups
            .by_name
            .iter()
            .filter_map(|(name, group)| self.of(group.offsets.get(&self.id())?).map(|offset| (name.clone(), offset)))
    }

    /// The groups whose members read the topic, each with the change that removes them.
    pub(super) fn evictions<'a>(&'a self, groups: &'a Groups) -> impl Iterator<Item = (String, Membership)> {
        let readers = groups
            .by_name
            .iter()
            .filter(|(_, group)| group.members.values().any(|member| member.topics.contains(&self.topic)));
        readers.map(|(name, group)| {
            let generation = group.generation + 1;
            let removed = group.members.keys().cloned().collect();
            (
                name.clone(),
                Membership {
                    generation,
                    removed,
                    is_consumer: group.was_consumer,
                    time_ms: self.time_ms,
                    ..Membership::default()
                },
            )
        })
    }

    /// Whether it changes any member or offset, committed or in an open transaction.
    pub(super) fn changes(&self, groups: &Groups) -> bool {
        self.committed(groups).next().is_some()
            || self.evictions(groups).next().is_some()
            || groups.pending.frozen().any(|(_, one)| self.of(&one.offset).is_some())
    }
}
