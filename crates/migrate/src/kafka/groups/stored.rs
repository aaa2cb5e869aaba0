//! Reads and changes the consumer groups on the target.

use std::collections::BTreeMap;

use lockgate_catalog::group_id;
use lockgate_client::{ClientError, ErrorKind};
use lockgate_wire::TopicName;
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_among};
use lockgate_wire::proto::{self, GroupOffset};

use super::full_name;
use crate::fault::{Fault, Result};
use crate::kafka::source::admin::Group;
use crate::kafka::{Selection, Target};

/// So many fit into a request with the largest metadata.
const OFFSETS_PER_REQUEST: usize = 200;

/// A selected group of the target's namespace.
pub(crate) struct Listed<'a> {
    pub(crate) id: String,
    pub(crate) topics: Vec<u64>,
    /// Set if the source lists it too.
    pub(crate) original: Option<&'a Group>,
}

pub(crate) async fn list<'a>(
    target: &Target,
    selection: &Selection,
    originals: &'a [Group],
) -> Result<Vec<Listed<'a>>> {
    let by_name = BTreeMap::from_iter(originals.iter().map(|group| (group_id::to_name(&group.id), group)));
    let listed = target.client.groups().list().await?.into_iter().filter_map(|group| {
        let original = by_name.get(group.name.strip_prefix(&target.namespace)?).copied();
        let id = original.map_or_else(|| group_id::of_name(&group.name), |original| original.id.clone());
        selection.includes_group(&id).then_some(Listed { id, topics: group.topics, original })
    });
    Ok(listed.collect())
}

/// A group as it was read. A missing one is empty.
#[derive(PartialEq)]
pub(crate) struct StoredGroup {
    pub(crate) name: TopicName,
    pub(crate) has_members: bool,
    /// By topic id and partition.
    pub(crate) offsets: BTreeMap<(u64, u32), GroupOffset>,
}

/// A member that joins meanwhile shows in the next attempt.
fn write_fault(error: ClientError) -> Fault {
    match error {
        ClientError::Refused(error) if error.kind == ErrorKind::GroupNotEmpty => Fault::transient(error.message),
        error => error.into(),
    }
}

impl StoredGroup {
    pub(crate) async fn read(target: &Target, id: &str) -> Result<Self> {
        let mut stored = Self { name: full_name(&target.namespace, id)?, has_members: false, offsets: BTreeMap::new() };
        let (topic_id, partition) = match stored.coordinator(target).await {
            Err(ClientError::NotFound(_)) => return Ok(stored),
            found => found?,
        };
        let mut next =
            Some(proto::DescribeGroup { topic_id, partition, group: stored.name.to_string(), offsets_from: None });
        while let Some(request) = next {
            let page: proto::DescribeGroupOk = match target.call(&request).await {
                Err(ClientError::Refused(error)) if error.kind == ErrorKind::GroupNotFound => break,
                page => page?,
            };
            stored.has_members |= !page.members.is_empty();
            let offsets = page.offsets.into_iter().chain(page.negative_offsets);
            stored.offsets.extend(offsets.map(|offset| ((offset.topic_id, offset.partition), offset)));
            next = page.metadata_end.map(|from| proto::DescribeGroup { offsets_from: Some(from), ..request });
        }
        Ok(stored)
    }

    /// The topic id and the partition. They are not found before the target's first group.
    async fn coordinator(&self, target: &Target) -> Result<(u64, u32), ClientError> {
        let coordinators = target.client.topology(GROUPS_TOPIC).await?;
        Ok((coordinators.id.0, coordinator_among(&self.name, coordinators.partitions)))
    }

    pub(super) async fn commit(&self, target: &Target, changes: &[GroupOffset]) -> Result<()> {
        for offsets in changes.chunks(OFFSETS_PER_REQUEST) {
            let (topic_id, partition) = match self.coordinator(target).await {
                Err(ClientError::NotFound(_)) => {
                    target.call::<proto::OpenGroupsOk>(&proto::OpenGroups {}).await?;
                    self.coordinator(target).await?
                }
                found => found?,
            };
            let group = self.name.to_string();
            let commit =
                proto::CommitOffsets { topic_id, partition, group, offsets: offsets.to_vec(), ..Default::default() };
            target.call::<proto::CommitOffsetsOk>(&commit).await.map_err(write_fault)?;
        }
        Ok(())
    }

    /// `offsets` are ordered by topic.
    pub(super) async fn delete(&self, target: &Target, offsets: &[&GroupOffset]) -> Result<()> {
        let (topic_id, partition) = self.coordinator(target).await?;
        for of_topic in offsets.chunk_by(|one, next| one.topic_id == next.topic_id) {
            let partitions = of_topic.iter().map(|one| one.partition).collect();
            let offsets = vec![proto::TopicPartitions { topic_id: of_topic[0].topic_id, partitions }];
            let request = proto::DeleteOffsets { topic_id, partition, group: self.name.to_string(), offsets };
            target.call::<proto::DeleteOffsetsOk>(&request).await.map_err(write_fault)?;
        }
        Ok(())
    }
}
