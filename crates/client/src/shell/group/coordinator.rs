//! Locating a group's coordinator and its topics.

use lockgate_wire::group::{GROUPS_TOPIC, coordinator_among};
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, PartitionId, proto};

use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::shell::Client;

/// Returns the system topic of consumer groups, or `None` if no group has ever been used.
pub(super) async fn groups_topic(client: &Client) -> Result<Option<Topic>, ClientError> {
    match client.topology(GROUPS_TOPIC).await {
        Err(ClientError::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the partition whose leader coordinates the group, or `None` if no group has ever been used.
pub(super) async fn find(client: &Client, group: &TopicName) -> Result<Option<PartitionId>, ClientError> {
    Ok(groups_topic(client)
        .await?
        .map(|topic| PartitionId { topic: topic.id, partition: coordinator_among(group, topic.partitions) }))
}

/// Like [`find`], but creates the system topic if necessary.
pub(super) async fn open(client: &Client, group: &TopicName) -> Result<PartitionId, ClientError> {
    if let Some(coordinator) = find(client, group).await? {
        return Ok(coordinator);
    }
    let _: proto::OpenGroupsOk = client.call(&proto::OpenGroups {}, Resend::Safe).await?;
    find(client, group).await?.ok_or_else(|| ClientError::Unavailable {
        after: std::time::Duration::ZERO,
        last: "the broker does not know the newly created topic of consumer groups yet".into(),
    })
}

pub(super) async fn describe(
    client: &Client,
    coordinator: PartitionId,
    group: &TopicName,
) -> Result<proto::DescribeGroupOk, ClientError> {
    let (topic_id, partition) = (coordinator.topic.0, coordinator.partition);
    client
        .call(&proto::DescribeGroup { topic_id, partition, group: group.to_string(), offsets_from: None }, Resend::Safe)
        .await
}

/// Looks up a topic that must be a stream.
pub(super) async fn stream(client: &Client, name: &str) -> Result<Topic, ClientError> {
    let cluster = client.cluster();
    let response: proto::TopologyOk = client.call(&proto::Topology { topics: vec![name.into()] }, Resend::Safe).await?;
    let Some(topic) = response.topics.into_iter().next() else {
        return Err(ClientError::Protocol("the Topology response does not contain the topic".into()));
    };
    if let Some(error) = topic.error {
        return Err(ClientError::from_terminal(Error::from_proto(error)));
    }
    if topic.kind() != proto::TopicKind::Stream {
        let message =
            format!("{name} is not a stream, and consumer groups read only streams; use a worker for a queue");
        return Err(ClientError::InvalidArgument(message));
    }
    Ok(Topic { cluster, ..Topic::from_proto(topic) })
}
