//! Lists the topics that a point can restore.

use lockgate_catalog::archive::Restore;
use lockgate_wire::{Error, proto};

use super::reader::Reader;
use super::restore;
use crate::format::PointName;

const PAGE_TOPICS: usize = 2_000;

/// The topics after a full name.
pub(super) async fn page(reader: Reader<'_>, point: &PointName, after: &str) -> Result<proto::BackupContents, Error> {
    let (root, catalog) = reader.contents(point).await?;
    let (whole, source) = (Restore::default(), catalog.view());
    let mut all = Vec::from_iter(restore::topics(&whole, &root, &source).filter(|topic| topic.name.as_str() > after));
    all.sort_unstable_by_key(|topic| &topic.name);
    let topics = all.iter().take(PAGE_TOPICS).map(|topic| {
        let parts = root.parts_of(topic.id);
        proto::BackupTopic {
            name: topic.name.clone(),
            topic_id: topic.id.0,
            kind: topic.kind as i32,
            partitions: parts.len() as u32,
            offsets: parts.iter().map(|part| part.end.saturating_sub(part.start)).sum(),
            bytes: parts.iter().map(|part| part.bytes).sum(),
        }
    });
    Ok(proto::BackupContents { topics: topics.collect(), more: all.len() > PAGE_TOPICS })
}
