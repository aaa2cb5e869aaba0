//! Administration of a topic's work groups and their messages.

mod dead_letters;
mod destinations;
mod peek;
mod redrive;

use std::collections::BTreeMap;

use lockgate_wire::name::check_work_group_name;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::{Offset, proto};

pub use self::dead_letters::DeadLetters;
pub use self::peek::{Peek, PeekedMessage};
pub use self::redrive::{Redrive, RedriveReport};
use super::client::Client;
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::shell::partial::{Partial, gather};

/// The work groups of one queue or stream. Created by [`Client::work_groups`].
///
/// Every method can fail with [`ClientError::NotFound`], [`ClientError::Unavailable`], or [`ClientError::Refused`] with
/// the kind `group_not_found`, `invalid_setting` or `forbidden`; changes also with [`ClientError::OutcomeUnknown`].
/// Cancel safety: a change whose future is dropped may still be applied, or be applied to some partitions only.
#[derive(Clone)]
pub struct WorkGroups {
    client: Client,
    topic: Topic,
}

impl WorkGroups {
    pub(super) fn new(client: Client, topic: Topic) -> Self {
        Self { client, topic }
    }

    /// Returns the groups' topic.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Lists the groups with their effective settings.
    pub async fn list(&self) -> Result<Vec<proto::WorkGroup>, ClientError> {
        let list = proto::ListWorkGroups { topic: self.topic.name.clone() };
        let ok: proto::ListWorkGroupsOk = self.client.call(&list, Resend::Safe).await?;
        Ok(ok.groups)
    }

    /// Creates a group unless it exists, and applies these overrides of the topic's settings. A new group starts at the
    /// earliest retained message.
    pub async fn create(&self, group: &str, settings: BTreeMap<String, String>) -> Result<(), ClientError> {
        self.change(group, proto::ChangeWorkGroup { create: true, set: settings, ..Default::default() }).await
    }

    /// Overrides the topic's settings for one group. An empty value removes the override.
    pub async fn configure(&self, group: &str, settings: BTreeMap<String, String>) -> Result<(), ClientError> {
        self.change(group, proto::ChangeWorkGroup { set: settings, ..Default::default() }).await
    }

    /// Stops a group's deliveries. Leased messages can still be settled.
    pub async fn pause(&self, group: &str) -> Result<(), ClientError> {
        self.change(group, proto::ChangeWorkGroup { paused: Some(true), ..Default::default() }).await
    }

    /// Resumes a group's deliveries.
    pub async fn resume(&self, group: &str) -> Result<(), ClientError> {
        self.change(group, proto::ChangeWorkGroup { paused: Some(false), ..Default::default() }).await
    }

    /// Deletes a group and ends its workers. A queue no longer retains messages for it.
    pub async fn delete(&self, group: &str) -> Result<(), ClientError> {
        self.change(group, proto::ChangeWorkGroup { delete: true, ..Default::default() }).await
    }

    async fn change(&self, group: &str, change: proto::ChangeWorkGroup) -> Result<(), ClientError> {
        let resend = if change.delete { Resend::Never } else { Resend::Repeatable };
        let change = proto::ChangeWorkGroup { topic: self.topic.name.clone(), group: checked(group)?, ..change };
        let _: proto::ChangeWorkGroupOk = self.client.call(&change, resend).await?;
        Ok(())
    }

    /// Returns a group's message counts, indexed by partition.
    pub async fn stats(&self, group: &str) -> Result<Vec<proto::DescribeWorkOk>, ClientError> {
        self.count(checked(group)?, false).await
    }

    /// Like [`stats`](Self::stats), without the partitions that are unavailable.
    pub async fn available_stats(&self, group: &str) -> Result<Partial<proto::DescribeWorkOk>, ClientError> {
        let topic_id = self.client.id_of(&self.topic)?;
        let group = checked(group)?;
        gather(self.topic.partitions, |partition| {
            let client = self.client.clone();
            let describe = proto::DescribeWork { topic_id, partition, group: group.clone(), ..Default::default() };
            async move { client.call::<_, proto::DescribeWorkOk>(&describe, Resend::Safe).await }
        })
        .await
    }

    async fn count(&self, group: String, seals: bool) -> Result<Vec<proto::DescribeWorkOk>, ClientError> {
        let mut partitions = Vec::new();
        for partition in 0..self.topic.partitions {
            partitions.push(self.describe(group.clone(), partition, seals).await?);
        }
        Ok(partitions)
    }

    async fn describe(&self, group: String, partition: u32, seals: bool) -> Result<proto::DescribeWorkOk, ClientError> {
        let topic_id = self.client.id_of(&self.topic)?;
        let describe = proto::DescribeWork { topic_id, partition, group, seals, ..Default::default() };
        self.client.call(&describe, Resend::Safe).await
    }

    /// Deletes the queue unless this group has an unsettled message, and returns whether it did. In a cluster that has finalized 0.5.0,
    /// no publish can come between the check and the deletion; it fails with `version_mismatch` if the queue changes meanwhile.
    pub async fn delete_queue_if_empty(&self, group: &str) -> Result<bool, ClientError> {
        let queue = self.client.admin().describe_topic(&self.topic.name).await?;
        if queue.kind() != proto::TopicKind::Queue {
            return Err(ClientError::InvalidArgument(format!("topic {} is not a queue", self.topic.name)));
        }
        // The handle may predate an expansion.
        let mut current = self.clone();
        current.topic.partitions = queue.partitions.len() as u32;
        let mut if_version = 0;
        // A seal delays publishers, so only a queue that seems empty gets one.
        for seals in [false, true] {
            let partitions = current.count(checked(group)?, seals).await?;
            if partitions.iter().any(|work| work.first_unsettled < work.high_watermark) {
                return Ok(false);
            }
            if_version = partitions.iter().map(|work| work.sealed_version).fold(queue.version, u64::min);
        }
        if if_version == 0 {
            return self.client.admin().delete_topic(&self.topic.name).await.map(|()| true);
        }
        let (namespace, name) = self.topic.name.rsplit_once('/').unwrap_or(("", &self.topic.name));
        let queue = proto::AmqpQueue { namespace: namespace.into(), name: name.into(), ..Default::default() };
        let request = proto::ChangeAmqp { topic_id: self.topic.id.0, if_version, ..Change::DeleteQueue(queue).into() };
        self.client.call(&request, Resend::Repeatable).await.map(|_: proto::ChangeAmqpOk| true)
    }

    /// Iterates over a group's unsettled messages without leasing them. Messages published later are not included.
    pub async fn peek(&self, group: &str) -> Result<Peek, ClientError> {
        Ok(Peek::new(self.clone(), group, &self.stats(group).await?))
    }

    /// Like [`peek`](Self::peek), without the partitions that are [unavailable](Peek::unavailable_partitions) now.
    pub async fn peek_available(&self, group: &str) -> Result<Peek, ClientError> {
        Ok(Peek::of_available(self.clone(), group, self.available_stats(group).await?))
    }

    /// Removes all of a group's unsettled messages, leased ones included, and returns their number.
    pub async fn purge(&self, group: &str) -> Result<u64, ClientError> {
        let mut discarded = 0;
        for partition in 0..self.topic.partitions {
            discarded += self.discard(group, partition, None).await?;
        }
        Ok(discarded)
    }

    /// Removes one message from a group, in any state, and returns whether it was unsettled. Its worker loses the lease.
    pub async fn cancel(&self, group: &str, partition: u32, offset: Offset) -> Result<bool, ClientError> {
        Ok(self.discard(group, partition, Some(vec![offset.0])).await? > 0)
    }

    /// Moves dead letters from this dead-letter topic back to the topics that they came from. Each is delivered to the
    /// group in which it died, with a fresh attempt count. One that came through an exchange gets its original
    /// exchange and routing keys back, and loses its death history.
    ///
    /// A message is removed only after it has been republished, so an interrupted redrive loses none. Repeating it
    /// within the source's `dedup_window_ms` duplicates none.
    pub async fn redrive(&self, redrive: &Redrive) -> Result<RedriveReport, ClientError> {
        redrive::run(self, self.candidates(redrive).await?, redrive, None).await
    }

    /// The messages that a redrive examines.
    async fn candidates(&self, redrive: &Redrive) -> Result<Peek, ClientError> {
        match &redrive.messages {
            Some(chosen) => Peek::of_chosen(self.clone(), &redrive.group, chosen.clone()).await,
            None => self.peek(&redrive.group).await,
        }
    }

    /// Locates this topic's own dead letters: in the dead-letter topics of its groups, and in the queues behind its
    /// dead-letter exchange. Fails with [`ClientError::InvalidArgument`] if that exchange leads to more than 1,024 queues.
    pub async fn dead_letters(&self) -> Result<DeadLetters, ClientError> {
        DeadLetters::locate(self).await
    }

    /// Discards these offsets, or all.
    async fn discard(&self, group: &str, partition: u32, offsets: Option<Vec<u64>>) -> Result<u64, ClientError> {
        let (topic_id, group, all) = (self.client.id_of(&self.topic)?, checked(group)?, offsets.is_none());
        // A repeated purge would remove the messages that were published in between.
        let resend = if all { Resend::Never } else { Resend::Repeatable };
        let discard =
            proto::Discard { topic_id, partition, group, offsets: offsets.unwrap_or_default(), all, ready: false };
        let ok: proto::DiscardOk = self.client.call(&discard, resend).await?;
        Ok(ok.discarded)
    }
}

fn checked(group: &str) -> Result<String, ClientError> {
    check_work_group_name(group).map_err(|error| ClientError::InvalidArgument(error.message))?;
    Ok(group.to_owned())
}
