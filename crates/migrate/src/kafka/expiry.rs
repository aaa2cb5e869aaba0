//! Finds records that expire as soon as their mirror is opened.
//!
//! Kafka expires only closed segments, so it can hold records for much longer than `retention.ms`.

use std::collections::BTreeMap;

use lockgate_wire::batch::BatchHeader;

use crate::fault::Result;
use crate::kafka::target::{Mirror, Target};
use crate::kafka::topic::{self, TopicCopier};
use crate::kafka::{Migration, groups};
use crate::{Finding, concurrently, unix_ms};

/// A running topic with a retention.
pub(crate) struct Retained {
    topic_id: u64,
    retention_ms: u64,
    /// The known ends of its partitions.
    ends: Vec<Option<u64>>,
}

impl Retained {
    pub(crate) fn of(topic: &TopicCopier) -> Option<Self> {
        let ends = topic.partitions.iter().map(|one| one.end()).collect();
        Some(Self { topic_id: topic.active_id()?, retention_ms: topic.settings.retention_ms()?, ends })
    }

    /// Whether the first record from this offset on is past the retention.
    async fn has_expired(&self, target: &Target, partition: u32, offset: u64) -> Result<bool> {
        if self.ends.get(partition as usize).copied().flatten() <= Some(offset) {
            return Ok(false);
        }
        let mirror = Mirror { target, topic_id: self.topic_id, partition };
        let offsets = mirror.offsets(None).await?;
        let offset = offset.max(offsets.earliest_offset);
        if offset >= offsets.high_watermark {
            return Ok(false);
        }
        let first = BatchHeader::parse(&mirror.fetch(offset, 1).await?.0);
        let expired = 1..unix_ms().saturating_sub_unsigned(self.retention_ms);
        Ok(first.is_ok_and(|header| expired.contains(&header.max_timestamp)))
    }

    pub(crate) async fn warning(&self, target: &Target, name: &str) -> Result<Option<Finding>> {
        let expired =
            concurrently((0..self.ends.len() as u32).map(|partition| self.has_expired(target, partition, 0))).await;
        let problem = "it has records older than its retention.ms, which expire once the migration finishes";
        let remedy = "if consumers still need them, raise retention.ms in the source before `migrate finish`";
        Ok(Result::<Vec<_>>::from_iter(expired)?
            .contains(&true)
            .then(|| Finding::warning(topic::subject(name), problem, remedy)))
    }
}

/// The groups that would lose unread records.
pub(crate) async fn obstacles(migration: &Migration) -> Result<Vec<Finding>> {
    let retained = BTreeMap::from_iter(migration.topics.by_name.iter().map(|(name, one)| (name, Retained::of(one))));
    let commits =
        migration.groups.last.commits.iter().flat_map(|(group, commits)| commits.iter().map(move |one| (group, one)));
    let tasks = commits.map(async |(group, ((topic, partition), (offset, _)))| {
        let Some(Some(retained)) = retained.get(topic) else { return Ok(None) };
        let is_lost = retained.has_expired(&migration.sides.target, *partition, *offset).await?;
        let problem =
            format!("it has unread records in topic {topic} that are older than retention.ms, and would expire");
        let remedy = "let it read them, raise retention.ms in the source, or leave it out with --exclude-group";
        Ok(is_lost.then(|| Finding::error(groups::subject(group), problem, remedy)))
    });
    concurrently(tasks).await.into_iter().filter_map(Result::transpose).collect()
}
