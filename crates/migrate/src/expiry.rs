//! Finds records that expire as soon as their mirror is opened.
//!
//! Kafka expires only closed segments, so it can hold records for much longer than `retention.ms`.

use lockgate_wire::batch::BatchHeader;

use crate::fault::Result;
use crate::target::{Mirror, Target};
use crate::topic::{self, TopicCopier};
use crate::{Finding, Migration, concurrently, groups, unix_ms};

/// Whether the first record from this offset on is past the retention.
async fn has_expired(target: &Target, topic: &TopicCopier, partition: u32, offset: u64) -> Result<bool> {
    let copier = topic.partitions.get(partition as usize);
    let (Some(topic_id), Some(ms), Some(copier)) = (topic.active_id(), topic.settings.retention_ms(), copier) else {
        return Ok(false);
    };
    let mirror = Mirror { target, topic_id, partition };
    if copier.end() <= Some(offset) {
        return Ok(false);
    }
    let offsets = mirror.offsets(None).await?;
    let offset = offset.max(offsets.earliest_offset);
    if offset >= offsets.high_watermark {
        return Ok(false);
    }
    let first = BatchHeader::parse(&mirror.fetch(offset, 1).await?.0);
    Ok(first.is_ok_and(|header| (1..unix_ms().saturating_sub_unsigned(ms)).contains(&header.max_timestamp)))
}

pub(crate) async fn warning(target: &Target, name: &str, topic: &TopicCopier) -> Result<Option<Finding>> {
    let expired =
        concurrently((0..topic.partitions.len() as u32).map(|partition| has_expired(target, topic, partition, 0)))
            .await;
    let problem = "it has records older than its retention.ms, which expire once the migration finishes";
    let remedy = "if consumers still need them, raise retention.ms in the source before `migrate finish`";
    Ok(Result::<Vec<_>>::from_iter(expired)?
        .contains(&true)
        .then(|| Finding::warning(topic::subject(name), problem, remedy)))
}

/// The groups that would lose unread records.
pub(crate) async fn obstacles(migration: &Migration) -> Result<Vec<Finding>> {
    let commits =
        migration.groups.last.commits.iter().flat_map(|(group, commits)| commits.iter().map(move |one| (group, one)));
    let tasks = commits.map(async |(group, ((topic, partition), (offset, _)))| {
        let is_lost = has_expired(&migration.target, &migration.topics.by_name[topic], *partition, *offset).await?;
        let problem =
            format!("it has unread records in topic {topic} that are older than retention.ms, and would expire");
        let remedy = "let it read them, raise retention.ms in the source, or leave it out with --exclude-group";
        Ok(is_lost.then(|| Finding::error(groups::subject(group), problem, remedy)))
    });
    concurrently(tasks).await.into_iter().filter_map(Result::transpose).collect()
}
