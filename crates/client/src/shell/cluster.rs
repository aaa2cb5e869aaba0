//! Administration of a cluster's membership, replica moves and disaster recovery.

use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{self, NodeIntent};
use tokio::task::JoinSet;

use super::client::Client;
use super::connections::ConnectionAdmin;
use crate::core::Resend;
use crate::error::ClientError;
use crate::health::{Health, Reports, Severity};

/// How long a node may take to report its health.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Nodes that are inspected at a time.
const INSPECTIONS: usize = 64;

/// Manages a cluster's nodes and the placement of its replicas. Created cheaply by
/// [`Admin::cluster`](crate::Admin::cluster).
///
/// A change returns once the catalog has recorded it; [`describe`](Self::describe) shows its progress. Cancel safety: a
/// change whose future is dropped may still be applied.
///
/// # Errors
/// Every call may fail with [`ClientError::Unavailable`], and every change with [`ClientError::OutcomeUnknown`]. A
/// standalone broker, or a cluster whose upgrade is not finalized, rejects changes with the kind `not_supported`.
#[derive(Clone)]
pub struct ClusterAdmin {
    client: Client,
}

impl ClusterAdmin {
    pub(super) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Lists and closes clients' connections, also on a standalone broker.
    pub fn connections(&self) -> ConnectionAdmin {
        ConnectionAdmin { client: self.client.clone() }
    }

    /// Returns the state of the nodes, the moves in flight, and the partitions that are stalled or unplaceable.
    pub async fn describe(&self) -> Result<proto::DescribeClusterOk, ClientError> {
        self.client.call(&proto::DescribeCluster {}, Resend::Safe).await
    }

    /// Returns what needs an operator's attention, from the cluster's description and a report of every reachable node.
    pub async fn health(&self) -> Result<Health, ClientError> {
        let (cluster, nodes) = (self.describe().await?, self.client.admin().nodes().await?.nodes);
        let mut reports = Reports::new();
        let reachable: Vec<u32> = nodes.iter().filter(|node| node.is_reached).map(|node| node.node_id).collect();
        for some in reachable.chunks(INSPECTIONS) {
            let inspections: JoinSet<_> = some.iter().map(|node| inspect(self.client.clone(), *node)).collect();
            reports.extend(inspections.join_all().await);
        }
        Ok(Health::assess(cluster, &nodes, &reports))
    }

    /// Makes a node transfer its leaderships and accept no new replicas, until it is resumed. Its replicas stay.
    pub async fn drain_node(&self, node_id: u32) -> Result<(), ClientError> {
        self.change_node(node_id, NodeIntent::Drain).await
    }

    /// Ends a node's drain, or its removal if that is incomplete.
    pub async fn resume_node(&self, node_id: u32) -> Result<(), ClientError> {
        self.change_node(node_id, NodeIntent::Serve).await
    }

    /// Drains a node, moves its replicas away, and then removes it from the cluster, which ends its process. Rejected if
    /// too few brokers would remain for a topic's replication factor.
    pub async fn remove_node(&self, node_id: u32) -> Result<(), ClientError> {
        self.change_node(node_id, NodeIntent::Remove).await
    }

    async fn change_node(&self, node_id: u32, intent: NodeIntent) -> Result<(), ClientError> {
        let change = proto::ChangeNode { node_id, intent: intent as i32 };
        self.client.call::<_, proto::ChangeNodeOk>(&change, Resend::Repeatable).await.map(drop)
    }

    /// Sets a topic's replication factor. Moves then add or remove its replicas.
    pub async fn set_replication_factor(&self, topic: &str, replication_factor: u32) -> Result<(), ClientError> {
        let change = proto::ChangeReplication { name: topic.to_owned(), replication_factor };
        self.client.call::<_, proto::ChangeReplicationOk>(&change, Resend::Repeatable).await.map(drop)
    }

    /// Starts no more moves, and suspends the copying of those in flight. This sets `placement.moves`.
    pub async fn pause_moves(&self) -> Result<(), ClientError> {
        self.set_moves("paused").await
    }

    /// Ends a pause.
    pub async fn resume_moves(&self) -> Result<(), ClientError> {
        self.set_moves("running").await
    }

    async fn set_moves(&self, value: &str) -> Result<(), ClientError> {
        let change = proto::ChangeSettings { set: [("placement.moves".into(), value.into())].into(), if_version: None };
        self.client.call::<_, proto::ChangeSettingsOk>(&change, Resend::Repeatable).await.map(drop)
    }

    /// Starts moving a partition's replica to another node. Balancing then leaves the partition alone for a day.
    /// Rejected if it would break the topic's `require`, crowd a zone or fill the target's disk.
    pub async fn move_replica(
        &self,
        topic: &str,
        partition: u32,
        from_node: u32,
        to_node: u32,
    ) -> Result<(), ClientError> {
        let request = proto::MoveReplica { topic: topic.to_owned(), partition, from_node, to_node };
        self.client.call::<_, proto::MoveReplicaOk>(&request, Resend::Never).await.map(drop)
    }

    /// Puts a partition on these nodes, the preferred leader first. Its replicas move in the background, and balancing
    /// leaves them there until they are [released](Self::release_assignments).
    pub async fn assign(&self, topic: &str, partition: u32, nodes: &[u32]) -> Result<(), ClientError> {
        self.change_assignments(proto::AssignAction::Set, topic, Some(partition), nodes).await.map(drop)
    }

    /// Returns the incomplete assignments of a topic, or of one partition, to their earlier nodes. Returns their number.
    pub async fn cancel_assignments(&self, topic: &str, partition: Option<u32>) -> Result<u32, ClientError> {
        self.change_assignments(proto::AssignAction::Cancel, topic, partition, &[]).await
    }

    /// Returns the assigned or moved partitions of a topic, or one of them, to balancing. Returns their number.
    pub async fn release_assignments(&self, topic: &str, partition: Option<u32>) -> Result<u32, ClientError> {
        self.change_assignments(proto::AssignAction::Release, topic, partition, &[]).await
    }

    /// Lets the preferred leaders of all topics, or of one, take over as soon as they are in sync. Returns the number of
    /// partitions that have another leader, at most 1024 per call.
    pub async fn elect_preferred_leaders(&self, topic: Option<&str>) -> Result<u32, ClientError> {
        self.change_assignments(proto::AssignAction::Elect, topic.unwrap_or_default(), None, &[]).await
    }

    async fn change_assignments(
        &self,
        action: proto::AssignAction,
        topic: &str,
        partition: Option<u32>,
        nodes: &[u32],
    ) -> Result<u32, ClientError> {
        let partitions =
            Vec::from_iter(partition.map(|partition| proto::ReplicaNodes { partition, nodes: nodes.into() }));
        let request = proto::AssignReplicas { topic: topic.to_owned(), action: action.into(), partitions };
        self.client.call(&request, Resend::Never).await.map(|proto::AssignReplicasOk { changed }| changed)
    }

    /// Cancels the moves that are still copying, of all topics, one topic or one of its partitions, and returns their
    /// number, at most 1024 per call. [Pause](Self::pause_moves) first, or they are planned again.
    pub async fn cancel_moves(&self, topic: Option<&str>, partition: Option<u32>) -> Result<u32, ClientError> {
        let cancel = proto::CancelMoves { topic: topic.unwrap_or_default().to_owned(), partition };
        let ok: proto::CancelMovesOk = self.client.call(&cancel, Resend::Never).await?;
        Ok(ok.cancelled)
    }

    /// Continues a stalled partition from its surviving replica on this node, and fences the others. **Acknowledged
    /// records may be lost.** Rejected if the partition has changed since it was described.
    pub async fn recover_partition(&self, stalled: &proto::StalledPartition, node_id: u32) -> Result<(), ClientError> {
        self.recover(stalled, Some(node_id)).await
    }

    /// Restarts a stalled partition that has no survivor, empty and on another broker. **All of its data is lost**, also
    /// if one of its nodes returns. Rejected if the partition has changed since it was described.
    pub async fn give_up_partition(&self, stalled: &proto::StalledPartition) -> Result<(), ClientError> {
        self.recover(stalled, None).await
    }

    async fn recover(&self, stalled: &proto::StalledPartition, survivor: Option<u32>) -> Result<(), ClientError> {
        let (topic, partition, generation) = (stalled.topic.clone(), stalled.partition, stalled.generation);
        let (node_id, give_up) = (survivor.unwrap_or(0), survivor.is_none());
        let recover = proto::RecoverPartition { topic, partition, generation, node_id, give_up };
        self.client.call::<_, proto::RecoverPartitionOk>(&recover, Resend::Never).await.map(drop)
    }

    /// Returns what [`recover_catalog`](Self::recover_catalog) would do, or why it would be rejected.
    pub async fn check_catalog_recovery(&self) -> Result<proto::RecoverCatalogOk, ClientError> {
        self.client.call(&proto::RecoverCatalog { dry_run: true }, Resend::Safe).await
    }

    /// Continues a leaderless catalog from the copy on the responding node, and fences the other controllers.
    /// **Acknowledged catalog changes may be lost.** Rejected if a reachable node has a newer copy or knows a leader.
    pub async fn recover_catalog(&self) -> Result<proto::RecoverCatalogOk, ClientError> {
        self.client.call(&proto::RecoverCatalog { dry_run: false }, Resend::Never).await
    }

    /// Returns the responding node's copy of the catalog, which holds password hashes and signing keys. It must fit into
    /// [`max_frame_bytes`](crate::ClientConfig::max_frame_bytes).
    pub async fn export_catalog(&self) -> Result<(proto::ExportCatalogOk, Bytes), ClientError> {
        self.client.call_with(&proto::ExportCatalog {}, None, Resend::Safe).await
    }

    /// A node's report, with the load of its shards. Node 0 is the one that responds.
    pub async fn inspect_node(&self, node_id: u32) -> Result<proto::InspectNodeOk, ClientError> {
        Ok(self.client.call_with(&proto::InspectNode { node_id, ..Default::default() }, None, Resend::Safe).await?.0)
    }

    /// Starts to spread a node's replicas evenly over its shards, also on a standalone broker. The report counts the
    /// moves that remain. A restart of the node ends them.
    pub async fn rebalance_shards(&self, node_id: u32) -> Result<proto::InspectNodeOk, ClientError> {
        let request = proto::InspectNode { node_id, rebalance_shards: true, ..Default::default() };
        Ok(self.client.call_with(&request, None, Resend::Safe).await?.0)
    }

    /// Returns what [`import_catalog`](Self::import_catalog) would do, or why it would be rejected.
    pub async fn check_catalog_import(&self, export: Bytes) -> Result<proto::ImportCatalogOk, ClientError> {
        Ok(self.client.call_with(&proto::ImportCatalog { dry_run: true }, Some(export), Resend::Safe).await?.0)
    }

    /// Continues a leaderless catalog from its export, on the responding node's backend. Rejected if a reachable node
    /// has changes that the export lacks. A new cluster instead gets the export's access rules, settings and topics.
    pub async fn import_catalog(&self, export: Bytes) -> Result<proto::ImportCatalogOk, ClientError> {
        Ok(self.client.call_with(&proto::ImportCatalog { dry_run: false }, Some(export), Resend::Never).await?.0)
    }
}

async fn inspect(client: Client, node_id: u32) -> (u32, Result<proto::InspectNodeOk, (Severity, String)>) {
    let report = client
        .request(
            &proto::InspectNode { node_id, max_connections: 0, ..Default::default() },
            INSPECTION_TIMEOUT,
            Resend::Safe,
        )
        .await;
    let problem = |error: ClientError| {
        // Expected until an upgrade is finalized.
        let is_unsupported =
            [ErrorKind::NotSupported, ErrorKind::UnknownOp].map(ErrorKind::name).contains(&error.kind());
        let reason = match error {
            // That error names the broker that relayed the request.
            ClientError::Unavailable { .. } => {
                format!("no report arrived within {INSPECTION_TIMEOUT:?}; check its load and its links")
            }
            _ => error.to_string(),
        };
        (if is_unsupported { Severity::Notice } else { Severity::Warning }, reason)
    };
    (node_id, report.map(|(report, _)| report).map_err(problem))
}
