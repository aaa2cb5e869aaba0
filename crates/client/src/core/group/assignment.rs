//! The partitions that a member owns, from assignment to release, with their positions and commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::{Offset, PartitionId, TopicId, proto};

use crate::core::Topic;
use crate::group::TopicPartition;

/// A topic that the member reads.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// As the application spelled it.
    name: Arc<str>,
    topic: Topic,
    /// Partitions from this number on were added after the group began to read the topic.
    first_added: u32,
    /// Records of later partitioning versions are held back.
    open_version: u32,
}

impl Subscription {
    /// `committed` are the group's offsets before this member joins.
    pub(crate) fn new(name: &str, topic: Topic, committed: &[proto::GroupOffset]) -> Self {
        let highest = committed.iter().filter(|at| at.topic_id == topic.id.0).map(|at| at.partition).max();
        let mut earlier_counts = topic.fences.iter().map(|fences| fences.len() as u32);
        let first_added = highest.and_then(|highest| earlier_counts.find(|count| *count > highest));
        Self { name: name.into(), first_added: first_added.unwrap_or(topic.partitions), topic, open_version: 0 }
    }

    /// For each expansion that the group has not passed: the partition's fence, or `None` if it did not exist yet.
    fn closed_fences(&self, partition: u32) -> impl Iterator<Item = Option<Offset>> {
        let closed = self.topic.partitioning_version.saturating_sub(self.open_version) as usize;
        self.topic.fences.iter().rev().take(closed).map(move |fences| fences.get(partition as usize).copied())
    }

    /// Whether the group has to wait for a commit of `to` in a partition that is committed up to `from`.
    fn crosses_fence(&self, partition: u32, from: Option<Offset>, to: Option<Offset>) -> bool {
        self.closed_fences(partition).flatten().any(|fence| from < Some(fence) && Some(fence) <= to)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The application has not been told yet.
    Assigned,
    Reading,
    /// The application has not been told yet.
    Revoked,
    /// The application has been told and may still commit.
    Revoking,
    /// Released once its last commit is done.
    Releasing,
}

#[derive(Debug)]
struct Owned {
    phase: Phase,
    /// The coordinator's latest response lists it.
    is_assigned: bool,
    /// The offset after the last record returned; unknown until the start position is resolved.
    position: Option<Offset>,
    /// What should be committed.
    target: Option<Offset>,
    committed: Option<Offset>,
    /// The position at which the application was last asked to commit.
    commit_requested_at: Option<Offset>,
}

impl Owned {
    fn new(committed: Option<Offset>) -> Self {
        Self {
            phase: Phase::Assigned,
            is_assigned: true,
            position: committed,
            target: committed,
            committed,
            commit_requested_at: None,
        }
    }

    fn is_committed(&self) -> bool {
        self.target == self.committed
    }

    fn is_released(&self) -> bool {
        self.phase == Phase::Releasing && self.is_committed()
    }

    fn is_known_to_application(&self) -> bool {
        matches!(self.phase, Phase::Reading | Phase::Revoked | Phase::Revoking)
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Assignment {
    topics: BTreeMap<TopicId, Subscription>,
    owned: BTreeMap<PartitionId, Owned>,
}

impl Assignment {
    pub(super) fn new(topics: Vec<Subscription>) -> Self {
        Self { topics: topics.into_iter().map(|read| (read.topic.id, read)).collect(), owned: BTreeMap::new() }
    }

    pub(crate) fn topic(&self, id: TopicId) -> &Topic {
        &self.topics[&id].topic
    }

    pub(crate) fn topic_named(&self, name: &str) -> Option<&Topic> {
        self.topics.values().find(|read| *read.name == *name).map(|read| &read.topic)
    }

    pub(crate) fn name_of(&self, id: PartitionId) -> TopicPartition {
        TopicPartition { topic: Arc::clone(&self.topics[&id.topic].name), partition: id.partition }
    }

    /// A topic that has been assigned a partition which the member does not know yet.
    pub(crate) fn outdated_topic(&self) -> Option<&Topic> {
        self.owned.keys().find(|id| !self.exists(**id)).map(|id| self.topic(id.topic))
    }

    fn exists(&self, id: PartitionId) -> bool {
        id.partition < self.topic(id.topic).partitions
    }

    /// The partitions whose records may be returned.
    pub(crate) fn reading(&self) -> impl Iterator<Item = PartitionId> {
        self.owned.iter().filter(|(_, owned)| owned.phase == Phase::Reading).map(|(id, _)| *id)
    }

    pub(crate) fn position(&self, id: PartitionId) -> Option<Offset> {
        self.owned.get(&id)?.position
    }

    /// Whether the partition was added after the group began to read its topic.
    pub(crate) fn was_added(&self, id: PartitionId) -> bool {
        id.partition >= self.topics[&id.topic].first_added
    }

    /// Whether the record at this offset belongs to a partitioning version that the group may read.
    pub(crate) fn is_open(&self, id: PartitionId, offset: Offset) -> bool {
        self.topics[&id.topic].closed_fences(id.partition).all(|fence| fence.is_some_and(|fence| offset < fence))
    }

    /// Whether the group waits for this partition to be read further.
    pub(crate) fn is_before_fence(&self, id: PartitionId) -> bool {
        self.topics[&id.topic].closed_fences(id.partition).any(|fence| self.position(id) < fence)
    }

    /// Whether every requested commit is done.
    pub(crate) fn is_committed(&self) -> bool {
        self.owned.values().all(Owned::is_committed)
    }

    pub(super) fn topic_ids(&self) -> Vec<u64> {
        self.topics.keys().map(|id| id.0).collect()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = PartitionId> {
        self.owned.keys().copied()
    }

    pub(super) fn is_all_reading(&self) -> bool {
        self.owned.values().all(|owned| owned.phase == Phase::Reading)
    }

    /// Returns whether the topic is newer than the known one.
    pub(super) fn learn(&mut self, topic: &Topic) -> bool {
        let known = self.topics.get_mut(&topic.id);
        let outdated = known.filter(|known| known.topic.partitioning_version < topic.partitioning_version);
        outdated.map(|known| known.topic = topic.clone()).is_some()
    }

    /// Applies the coordinator's response.
    pub(super) fn apply(&mut self, topics: &[proto::AssignedTopic]) {
        self.owned.values_mut().for_each(|owned| owned.is_assigned = false);
        for assigned in topics {
            let topic = TopicId(assigned.topic_id);
            let Some(subscription) = self.topics.get_mut(&topic) else { continue };
            subscription.open_version = assigned.open_version;
            for proto::AssignedPartition { partition, committed } in &assigned.partitions {
                let id = PartitionId { topic, partition: *partition };
                self.owned.entry(id).or_insert_with(|| Owned::new(committed.map(Offset))).is_assigned = true;
            }
        }
        for owned in self.owned.values_mut() {
            owned.phase = match (owned.phase, owned.is_assigned) {
                (Phase::Assigned, false) => Phase::Releasing,
                (Phase::Reading, false) => Phase::Revoked,
                (Phase::Revoked, true) => Phase::Reading,
                (phase, _) => phase,
            };
        }
    }

    pub(super) fn announce_assigned(&mut self) -> Vec<TopicPartition> {
        self.move_phase(Phase::Assigned, Phase::Reading)
    }

    pub(super) fn announce_revoked(&mut self) -> Vec<TopicPartition> {
        self.move_phase(Phase::Revoked, Phase::Revoking)
    }

    /// The application has handled the revocation. Returns whether there was one.
    pub(super) fn finish_revoking(&mut self) -> bool {
        !self.move_phase(Phase::Revoking, Phase::Releasing).is_empty()
    }

    fn move_phase(&mut self, from: Phase, to: Phase) -> Vec<TopicPartition> {
        let ids = self.owned.iter().filter(|(id, owned)| owned.phase == from && self.exists(**id));
        let ids: Vec<PartitionId> = ids.map(|(id, _)| *id).collect();
        for id in &ids {
            self.owned.entry(*id).and_modify(|owned| owned.phase = to);
        }
        ids.into_iter().map(|id| self.name_of(id)).collect()
    }

    pub(super) fn has_released(&self) -> bool {
        self.owned.values().any(Owned::is_released)
    }

    /// Forgets the released partitions. One that was assigned again during its release has had no other owner, and
    /// continues at this member's last commit.
    pub(super) fn remove_released(&mut self) {
        self.owned.retain(|_, owned| !owned.is_released() || owned.is_assigned);
        for owned in self.owned.values_mut().filter(|owned| owned.is_released()) {
            *owned = Owned::new(owned.committed);
        }
    }

    /// Forgets all partitions and returns those that the application believes it owns.
    pub(super) fn clear(&mut self) -> Vec<TopicPartition> {
        let known = std::mem::take(&mut self.owned).into_iter().filter(|(_, owned)| owned.is_known_to_application());
        known.map(|(id, _)| self.name_of(id)).collect()
    }

    /// Records the resolved start position, to be committed so that the next owner does not resolve another. Returns
    /// whether it was unknown.
    pub(super) fn start_at(&mut self, id: PartitionId, offset: Offset) -> bool {
        let unknown = self.owned.get_mut(&id).filter(|owned| owned.position.is_none());
        unknown.map(|owned| (owned.position, owned.target) = (Some(offset), Some(offset))).is_some()
    }

    pub(super) fn advance(&mut self, id: PartitionId, offset: Offset) {
        if let Some(owned) = self.owned.get_mut(&id) {
            owned.position = owned.position.max(Some(offset));
        }
    }

    /// Marks the partition's position for the next commit.
    pub(super) fn store_position(&mut self, id: PartitionId) {
        if let Some(owned) = self.owned.get_mut(&id).filter(|owned| owned.is_known_to_application()) {
            owned.target = owned.position;
        }
    }

    /// Returns the id of a partition that the application may commit.
    pub(super) fn find(&self, partition: &TopicPartition) -> Option<PartitionId> {
        let id = PartitionId { topic: self.topic_named(&partition.topic)?.id, partition: partition.partition };
        self.owned.get(&id).is_some_and(Owned::is_known_to_application).then_some(id)
    }

    /// Marks an offset for the next commit.
    pub(super) fn store(&mut self, id: PartitionId, offset: Offset) {
        self.owned.entry(id).and_modify(|owned| owned.target = Some(offset));
    }

    /// Whether the group waits for the partition's next commit.
    pub(super) fn blocks_group(&self, id: PartitionId) -> bool {
        let subscription = &self.topics[&id.topic];
        self.owned.get(&id).is_some_and(|owned| subscription.crosses_fence(id.partition, owned.committed, owned.target))
    }

    /// Returns true once for each fence that was read but not stored.
    pub(super) fn request_commit(&mut self, id: PartitionId) -> bool {
        let Some(owned) = self.owned.get_mut(&id) else { return false };
        let covered = owned.target.max(owned.commit_requested_at);
        let is_needed = self.topics[&id.topic].crosses_fence(id.partition, covered, owned.position);
        if is_needed {
            owned.commit_requested_at = owned.position;
        }
        is_needed
    }

    /// The offsets for the next commit.
    pub(super) fn uncommitted(&self) -> Vec<proto::GroupOffset> {
        let offset = |(id, owned): (&PartitionId, &Owned)| {
            let offset = owned.target.filter(|_| !owned.is_committed())?.0;
            Some(proto::GroupOffset { topic_id: id.topic.0, partition: id.partition, offset, ..Default::default() })
        };
        self.owned.iter().filter_map(offset).collect()
    }

    pub(super) fn committed(&mut self, offsets: &[proto::GroupOffset]) {
        for offset in offsets {
            let id = PartitionId { topic: TopicId(offset.topic_id), partition: offset.partition };
            self.owned.entry(id).and_modify(|owned| owned.committed = Some(Offset(offset.offset)));
        }
    }

    pub(super) fn to_proto(&self) -> Vec<proto::TopicPartitions> {
        let ids: Vec<PartitionId> = self.ids().collect();
        let of_topic = |ids: &[PartitionId]| proto::TopicPartitions {
            topic_id: ids[0].topic.0,
            partitions: ids.iter().map(|id| id.partition).collect(),
        };
        ids.chunk_by(|a, b| a.topic == b.topic).map(of_topic).collect()
    }
}
