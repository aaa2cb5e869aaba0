//! Administration of topics, runtime settings and nodes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use lockgate_wire::{Offset, TopicId, proto};

use super::client::Client;
use super::cluster::ClusterAdmin;
use crate::core::{Resend, Topic};
use crate::error::ClientError;

/// Topics, or replicas, of one page of a listing.
const PAGE: u32 = 1_000;

/// Manages topics, runtime settings and nodes. Created cheaply by [`Client::admin`].
///
/// A change whose attempt gets no response is not retried; it fails with [`ClientError::OutcomeUnknown`]. Cancel
/// safety: a change whose future is dropped may still be applied.
#[derive(Clone)]
pub struct Admin {
    client: Client,
}

/// The specification of a new topic.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct TopicSpec {
    /// `topic`, `namespace/topic` or `tenant/namespace/topic`.
    pub name: String,
    /// The topic kind. Default: a stream.
    pub kind: proto::TopicKind,
    /// Number of partitions, 1 to 1024; 0 means 1.
    pub partitions: u32,
    /// Number of replicas, 1 to 7; 0 means 3, or the number of brokers if lower.
    pub replication_factor: u32,
    /// Settings by name; unlisted settings use their defaults.
    pub settings: BTreeMap<String, String>,
}

impl Admin {
    pub(super) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Returns a handle for managing the cluster's membership, replica moves and recovery.
    pub fn cluster(&self) -> ClusterAdmin {
        ClusterAdmin::new(self.client.clone())
    }

    /// Returns how many of this client's descriptions and listings came from a broker that could not confirm its
    /// metadata with the catalog leader. Those may lack acknowledged changes.
    pub fn stale_reads(&self) -> u64 {
        self.client.inner.stale_reads.load(Ordering::Relaxed)
    }

    /// Waits until the connected broker has every acknowledged change of metadata, which [`Client::topology`] alone
    /// does not. If the broker cannot catch up, the call succeeds and counts as a [stale read](Self::stale_reads).
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn refresh_metadata(&self) -> Result<(), ClientError> {
        let nothing = proto::ListTopics { after: char::MAX.into(), limit: 1 };
        self.client.call::<_, proto::ListTopicsOk>(&nothing, Resend::Safe).await.map(drop)
    }

    /// Creates a topic and returns its id.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `topic_exists`, `invalid_name`, `invalid_setting` or `not_supported`;
    /// [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn create_topic(&self, spec: TopicSpec) -> Result<TopicId, ClientError> {
        let create = proto::CreateTopic {
            name: spec.name,
            kind: spec.kind as i32,
            partitions: spec.partitions,
            replication_factor: spec.replication_factor,
            settings: spec.settings,
            ..Default::default()
        };
        let ok: proto::CreateTopicOk = self.client.call(&create, Resend::Never).await?;
        Ok(TopicId(ok.topic_id))
    }

    /// Deletes a topic and its data.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        let delete = proto::DeleteTopic { name: name.to_owned() };
        let _: proto::DeleteTopicOk = self.client.call(&delete, Resend::Never).await?;
        Ok(())
    }

    /// Returns a topic's settings and partitions.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn describe_topic(&self, name: &str) -> Result<proto::DescribeTopicOk, ClientError> {
        self.client.call(&proto::DescribeTopic { name: name.to_owned() }, Resend::Safe).await
    }

    /// Lists all topics, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn list_topics(&self) -> Result<Vec<proto::TopicSummary>, ClientError> {
        let mut topics: Vec<proto::TopicSummary> = Vec::new();
        loop {
            let after = topics.last().map(|topic| topic.name.clone()).unwrap_or_default();
            let asked = proto::ListTopics { after, limit: PAGE };
            let ok: proto::ListTopicsOk = self.client.call(&asked, Resend::Safe).await?;
            let more = ok.more && !ok.topics.is_empty();
            topics.extend(ok.topics);
            if !more {
                return Ok(topics);
            }
        }
    }

    /// Changes a topic's settings and returns its new version. An empty value restores the default. With `if_version`,
    /// the change applies only if the topic still has that version.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_setting` or `version_mismatch`; [`ClientError::NotFound`],
    /// [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn alter_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        if_version: Option<u64>,
    ) -> Result<u64, ClientError> {
        let alter = proto::AlterTopic { name: name.to_owned(), set, if_version };
        let ok: proto::AlterTopicOk = self.client.call(&alter, Resend::Never).await?;
        Ok(ok.version)
    }

    /// Returns the runtime settings in effect on the responding node.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn settings(&self) -> Result<proto::ListSettingsOk, ClientError> {
        self.client.call(&proto::ListSettings {}, Resend::Safe).await
    }

    /// Changes runtime settings on all nodes, effective immediately, and returns the new version. An empty value
    /// reverts to each node's own configuration. With `if_version`, the change applies only if the settings still have
    /// that version.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_setting` or `version_mismatch`; [`ClientError::Unavailable`],
    /// [`ClientError::OutcomeUnknown`].
    pub async fn change_settings(
        &self,
        set: BTreeMap<String, String>,
        if_version: Option<u64>,
    ) -> Result<u64, ClientError> {
        let change = proto::ChangeSettings { set, if_version };
        let ok: proto::ChangeSettingsOk = self.client.call(&change, Resend::Never).await?;
        Ok(ok.version)
    }

    /// Lists the cluster's nodes as seen by the responding node.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn nodes(&self) -> Result<proto::ListNodesOk, ClientError> {
        self.client.call(&proto::ListNodes {}, Resend::Safe).await
    }

    /// Declares a node's data permanently lost. Its replicas are rebuilt from other nodes, and it may rejoin with a new
    /// disk. Rejected while some data exists only on that node, or while another node is still catching up.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn replace_node(&self, node_id: u32) -> Result<(), ClientError> {
        let _: proto::ReplaceNodeOk = self.client.call(&proto::ReplaceNode { node_id }, Resend::Never).await?;
        Ok(())
    }

    /// Lists a node's partition replicas, ordered by topic and partition. Includes only topics on which the caller has
    /// a permission.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`].
    pub async fn replicas_of(&self, node_id: u32) -> Result<Vec<proto::ReplicaSummary>, ClientError> {
        let mut replicas: Vec<proto::ReplicaSummary> = Vec::new();
        loop {
            let (after_topic_id, after_partition) =
                replicas.last().map_or((0, 0), |last| (last.topic_id, last.partition));
            let asked = proto::ListReplicas { node_id, after_topic_id, after_partition, limit: PAGE };
            let ok: proto::ListReplicasOk = self.client.call(&asked, Resend::Safe).await?;
            let more = ok.more && !ok.replicas.is_empty();
            replicas.extend(ok.replicas);
            if !more {
                return Ok(replicas);
            }
        }
    }

    /// Increases a topic's partition count to the given total. Returns the new partitioning version once the new
    /// partitions accept publishes. This library's producers and readers switch over automatically and preserve per-key
    /// order.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_request` if the count does not increase or exceeds the limit;
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn add_partitions(&self, name: &str, partitions: u32) -> Result<u32, ClientError> {
        let add = proto::AddPartitions { name: name.to_owned(), partitions, ..Default::default() };
        let ok: proto::AddPartitionsOk = self.client.call(&add, Resend::Never).await?;
        Ok(ok.partitioning_version)
    }

    /// Permanently deletes a partition's records below an offset, or all current records if none is given. Returns the
    /// partition's new earliest offset.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `offset_out_of_range` beyond the partition's end;
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`], [`ClientError::OutcomeUnknown`].
    pub async fn purge(&self, topic: &Topic, partition: u32, before: Option<Offset>) -> Result<Offset, ClientError> {
        let (topic_id, before) = (self.client.id_of(topic)?, before.map(|offset| offset.0));
        let purge = proto::Purge { topic_id, partition, before };
        let ok: proto::PurgeOk = self.client.call(&purge, Resend::Never).await?;
        Ok(Offset(ok.earliest_offset))
    }
}
