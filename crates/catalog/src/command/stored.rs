//! The stored form of commands. A field is never given another meaning; a new command is a new tag, which an older
//! build refuses to read.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_wire::{NodeId, Offset, PartitionId, ReplicaId, TopicId, Uid, WallMs};
use prost::Message;

use super::Command;
use crate::access::Verifiers;
use crate::access::stored::{StoredCredential, StoredTenancyChange, principal_kind, restore_grants, store_grants};
use crate::amqp::{AmqpChange, StoredDefinitions};
use crate::change::{ClusterChange, StoredChange};
use crate::work_group::WorkGroupChange;
use crate::{CatalogError, TopicKind};

impl Command {
    /// The bytes for the log; the same command gives the same bytes.
    pub fn encode(&self) -> Bytes {
        let change = match self.clone() {
            Self::InitCluster { cluster_id, node, defaults_version, .. } => {
                Change::InitCluster(InitCluster { cluster_id: cluster_id.0.to_vec(), node: node.0, defaults_version })
            }
            Self::RegisterNode { node, disk, incarnation, start, listeners, zone, is_private, .. } => {
                let (disk, listeners) = (disk.0.to_vec(), store_listeners(&listeners));
                let node = node.0;
                Change::RegisterNode(RegisterNode { node, disk, incarnation, listeners, zone, start, is_private })
            }
            Self::FinalizeFeatures { features, defaults_version, .. } => {
                Change::FinalizeFeatures(FinalizeFeatures { features, defaults_version })
            }
            Self::CreateTopic {
                name, kind, partitions, replication_factor, settings, placement, is_manual, ..
            } => {
                let placement = placement.into_iter().map(Nodes::from).collect();
                let kind = kind as i32;
                Change::CreateTopic(CreateTopic {
                    name,
                    kind,
                    partitions,
                    replication_factor,
                    settings,
                    placement,
                    is_manual,
                })
            }
            Self::AlterTopic { name, set, if_version, .. } => Change::AlterTopic(AlterTopic { name, set, if_version }),
            Self::ChangeWorkGroup { change, .. } => Change::WorkGroup(change),
            Self::ChangeAmqp { change, .. } => Change::Amqp(*change),
            Self::RestoreAmqp { definitions, .. } => Change::RestoreAmqp(definitions),
            Self::ChangeCluster { change, .. } => Change::Cluster(StoredChange { change: Some(change) }),
            Self::ChangeTenancy { change, .. } => Change::Tenancy(StoredTenancyChange { change: Some(change) }),
            Self::DeleteTopic { name, .. } => Change::DeleteTopic(DeleteTopic { name }),
            Self::AddPartitions { name, partitions, placement, is_manual, .. } => {
                let placement = placement.into_iter().map(Nodes::from).collect();
                Change::AddPartitions(AddPartitions { name, partitions, placement, is_manual })
            }
            Self::OpenPartitions { topic, version, fences, .. } => {
                let fences = fences.into_iter().map(|fence| fence.0).collect();
                Change::OpenPartitions(OpenPartitions { topic: topic.0, version, fences })
            }
            Self::ReplaceReplica { partition: PartitionId { topic, partition }, replica, .. } => {
                Change::ReplaceReplica(ReplicaOf { topic: topic.0, partition, replica: replica.0 })
            }
            Self::ReplicaJoined { partition: PartitionId { topic, partition }, replica, .. } => {
                Change::ReplicaJoined(ReplicaOf { topic: topic.0, partition, replica: replica.0 })
            }
            Self::ReplaceNode { node, .. } => Change::ReplaceNode(ReplaceNode { node: node.0 }),
            Self::AllocateProducerIds { count, .. } => Change::AllocateProducerIds(AllocateProducerIds { count }),
            Self::CreatePrincipal { kind, name, credential, grants, is_founding, .. } => {
                let (credential, grants) = (StoredCredential::from(&credential), store_grants(&grants));
                let kind = kind as i32;
                Change::CreatePrincipal(CreatePrincipal { kind, name, credential, grants, is_founding })
            }
            Self::SetPassword { user, verifiers, .. } => Change::SetPassword(SetPassword { user, verifiers }),
            Self::DeletePrincipal { kind, name, .. } => {
                Change::DeletePrincipal(DeletePrincipal { kind: kind as i32, name })
            }
            Self::ChangeGrants { kind, name, grant, revoke, allows_many, .. } => {
                let (kind, grant, revoke) = (kind as i32, store_grants(&grant), store_grants(&revoke));
                Change::ChangeGrants(ChangeGrants { kind, name, grant, revoke, allows_many })
            }
            Self::ChangeSettings { set, if_version, .. } => Change::ChangeSettings(ChangeSettings { set, if_version }),
        };
        StoredCommand { time: self.time().0, change: Some(change) }.encode_to_vec().into()
    }

    /// Reads a command from the log. Whether it can be applied is for the catalog to say.
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        let StoredCommand { time, change } = StoredCommand::decode(bytes)?;
        let time = WallMs(time);
        Ok(match change.ok_or(CatalogError::UnknownCommand)? {
            Change::InitCluster(InitCluster { cluster_id, node, defaults_version }) => {
                Self::InitCluster { cluster_id: uid(&cluster_id)?, node: NodeId(node), defaults_version, time }
            }
            Change::RegisterNode(RegisterNode { node, disk, incarnation, listeners, zone, start, is_private }) => {
                let (node, disk, listeners) = (NodeId(node), uid(&disk)?, restore_listeners(listeners));
                Self::RegisterNode { node, disk, incarnation, start, listeners, zone, is_private, time }
            }
            Change::FinalizeFeatures(FinalizeFeatures { features, defaults_version }) => {
                Self::FinalizeFeatures { features, defaults_version, time }
            }
            Change::CreateTopic(CreateTopic {
                name,
                kind,
                partitions,
                replication_factor,
                settings,
                placement,
                is_manual,
            }) => {
                let placement = placement.into_iter().map(Vec::from).collect();
                let kind = topic_kind(kind)?;
                Self::CreateTopic { name, kind, partitions, replication_factor, settings, placement, is_manual, time }
            }
            Change::AlterTopic(AlterTopic { name, set, if_version }) => {
                Self::AlterTopic { name, set, if_version, time }
            }
            Change::WorkGroup(change) => Self::ChangeWorkGroup { change, time },
            Change::Amqp(change) if change.request.change.is_none() && change.policy().is_none() => {
                return Err(CatalogError::UnknownCommand);
            }
            Change::Amqp(change) => Self::ChangeAmqp { change: Box::new(change), time },
            Change::RestoreAmqp(definitions) => Self::RestoreAmqp { definitions, time },
            Change::Cluster(StoredChange { change }) => Self::ChangeCluster {
                change: change.filter(ClusterChange::is_known).ok_or(CatalogError::UnknownCommand)?,
                time,
            },
            Change::Tenancy(StoredTenancyChange { change }) => {
                Self::ChangeTenancy { change: change.ok_or(CatalogError::UnknownCommand)?, time }
            }
            Change::DeleteTopic(DeleteTopic { name }) => Self::DeleteTopic { name, time },
            Change::AddPartitions(AddPartitions { name, partitions, placement, is_manual }) => {
                let placement = placement.into_iter().map(Vec::from).collect();
                Self::AddPartitions { name, partitions, placement, is_manual, time }
            }
            Change::OpenPartitions(OpenPartitions { topic, version, fences }) => {
                let fences = fences.into_iter().map(Offset).collect();
                Self::OpenPartitions { topic: TopicId(topic), version, fences, time }
            }
            Change::ReplaceReplica(ReplicaOf { topic, partition, replica }) => {
                let partition = PartitionId { topic: TopicId(topic), partition };
                Self::ReplaceReplica { partition, replica: ReplicaId(replica), time }
            }
            Change::ReplicaJoined(ReplicaOf { topic, partition, replica }) => {
                let partition = PartitionId { topic: TopicId(topic), partition };
                Self::ReplicaJoined { partition, replica: ReplicaId(replica), time }
            }
            Change::ReplaceNode(ReplaceNode { node }) => Self::ReplaceNode { node: NodeId(node), time },
            Change::AllocateProducerIds(AllocateProducerIds { count }) => Self::AllocateProducerIds { count, time },
            Change::ChangeSettings(ChangeSettings { set, if_version }) => {
                Self::ChangeSettings { set, if_version, time }
            }
            Change::CreatePrincipal(CreatePrincipal { kind, name, credential, grants, is_founding }) => {
                let (credential, grants) = (credential.restore()?, restore_grants(&grants)?);
                let kind = principal_kind(kind)?;
                Self::CreatePrincipal { kind, name, credential, grants, is_founding, time }
            }
            Change::SetPassword(SetPassword { user, verifiers }) => Self::SetPassword { user, verifiers, time },
            Change::DeletePrincipal(DeletePrincipal { kind, name }) => {
                Self::DeletePrincipal { kind: principal_kind(kind)?, name, time }
            }
            Change::ChangeGrants(ChangeGrants { kind, name, grant, revoke, allows_many }) => {
                let (grant, revoke) = (restore_grants(&grant)?, restore_grants(&revoke)?);
                Self::ChangeGrants { kind: principal_kind(kind)?, name, grant, revoke, allows_many, time }
            }
        })
    }
}

/// A stored cluster id.
pub(crate) fn uid(bytes: &[u8]) -> Result<Uid, CatalogError> {
    bytes
        .try_into()
        .map(Uid)
        .map_err(|_| CatalogError::invalid("cluster id", format_args!("{} bytes instead of 16", bytes.len())))
}

/// A stored topic kind.
pub(crate) fn topic_kind(number: i32) -> Result<TopicKind, CatalogError> {
    TopicKind::try_from(number).map_err(|_| CatalogError::invalid("topic kind", number))
}

#[derive(Clone, PartialEq, Message)]
struct StoredCommand {
    #[prost(int64, tag = "1")]
    time: i64,
    #[prost(oneof = "Change", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 16, 17, 18, 19, 20, 25, 26, 27, 28, 29, 30")]
    change: Option<Change>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Change {
    #[prost(message, tag = "2")]
    InitCluster(InitCluster),
    #[prost(message, tag = "3")]
    CreateTopic(CreateTopic),
    #[prost(message, tag = "4")]
    AlterTopic(AlterTopic),
    #[prost(message, tag = "5")]
    DeleteTopic(DeleteTopic),
    #[prost(message, tag = "6")]
    AllocateProducerIds(AllocateProducerIds),
    #[prost(message, tag = "7")]
    RegisterNode(RegisterNode),
    #[prost(message, tag = "8")]
    ReplaceReplica(ReplicaOf),
    #[prost(message, tag = "9")]
    ReplicaJoined(ReplicaOf),
    #[prost(message, tag = "10")]
    ReplaceNode(ReplaceNode),
    #[prost(message, tag = "11")]
    FinalizeFeatures(FinalizeFeatures),
    #[prost(message, tag = "12")]
    Cluster(StoredChange),
    #[prost(message, tag = "16")]
    CreatePrincipal(CreatePrincipal),
    #[prost(message, tag = "17")]
    SetPassword(SetPassword),
    #[prost(message, tag = "18")]
    DeletePrincipal(DeletePrincipal),
    #[prost(message, tag = "19")]
    ChangeGrants(ChangeGrants),
    #[prost(message, tag = "20")]
    Tenancy(StoredTenancyChange),
    #[prost(message, tag = "25")]
    AddPartitions(AddPartitions),
    #[prost(message, tag = "26")]
    OpenPartitions(OpenPartitions),
    #[prost(message, tag = "27")]
    WorkGroup(WorkGroupChange),
    #[prost(message, tag = "28")]
    Amqp(AmqpChange),
    #[prost(message, tag = "29")]
    RestoreAmqp(StoredDefinitions),
    #[prost(message, tag = "30")]
    ChangeSettings(ChangeSettings),
}

#[derive(Clone, PartialEq, Message)]
struct InitCluster {
    #[prost(bytes = "vec", tag = "1")]
    cluster_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(uint32, tag = "3")]
    defaults_version: u32,
}

#[derive(Clone, PartialEq, Message)]
struct RegisterNode {
    #[prost(uint32, tag = "1")]
    node: u32,
    #[prost(bytes = "vec", tag = "2")]
    disk: Vec<u8>,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(btree_map = "string, message", tag = "4")]
    listeners: BTreeMap<String, Endpoints>,
    #[prost(string, tag = "5")]
    zone: String,
    #[prost(fixed64, tag = "6")]
    start: u64,
    #[prost(bool, tag = "7")]
    is_private: bool,
}

#[derive(Clone, PartialEq, Message)]
struct FinalizeFeatures {
    #[prost(uint64, tag = "1")]
    features: u64,
    #[prost(uint32, tag = "2")]
    defaults_version: u32,
}

/// Where the clients of a listener reach a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Endpoints {
    #[prost(string, repeated, tag = "1")]
    endpoints: Vec<String>,
}

pub(crate) fn store_listeners(listeners: &BTreeMap<String, Vec<String>>) -> BTreeMap<String, Endpoints> {
    let stored =
        |(name, endpoints): (&String, &Vec<String>)| (name.clone(), Endpoints { endpoints: endpoints.clone() });
    listeners.iter().map(stored).collect()
}

pub(crate) fn restore_listeners(stored: BTreeMap<String, Endpoints>) -> BTreeMap<String, Vec<String>> {
    stored.into_iter().map(|(name, Endpoints { endpoints })| (name, endpoints)).collect()
}

#[derive(Clone, PartialEq, Message)]
struct CreateTopic {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint32, tag = "3")]
    partitions: u32,
    #[prost(uint32, tag = "4")]
    replication_factor: u32,
    #[prost(btree_map = "string, string", tag = "5")]
    settings: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "6")]
    placement: Vec<Nodes>,
    #[prost(bool, tag = "7")]
    is_manual: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Nodes {
    #[prost(uint32, repeated, tag = "1")]
    nodes: Vec<u32>,
}

impl From<Vec<NodeId>> for Nodes {
    fn from(nodes: Vec<NodeId>) -> Self {
        Self { nodes: nodes.into_iter().map(|node| node.0).collect() }
    }
}

impl From<Nodes> for Vec<NodeId> {
    fn from(stored: Nodes) -> Self {
        stored.nodes.into_iter().map(NodeId).collect()
    }
}

#[derive(Clone, PartialEq, Message)]
struct AlterTopic {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    set: BTreeMap<String, String>,
    #[prost(uint64, optional, tag = "3")]
    if_version: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct DeleteTopic {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct AllocateProducerIds {
    #[prost(uint32, tag = "1")]
    count: u32,
}

#[derive(Clone, PartialEq, Message)]
struct ReplicaOf {
    #[prost(uint64, tag = "1")]
    topic: u64,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint64, tag = "3")]
    replica: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ReplaceNode {
    #[prost(uint32, tag = "1")]
    node: u32,
}

#[derive(Clone, PartialEq, Message)]
struct CreatePrincipal {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(message, required, tag = "3")]
    credential: StoredCredential,
    #[prost(string, repeated, tag = "4")]
    grants: Vec<String>,
    #[prost(bool, tag = "5")]
    is_founding: bool,
}

#[derive(Clone, PartialEq, Message)]
struct SetPassword {
    #[prost(string, tag = "1")]
    user: String,
    #[prost(message, required, tag = "2")]
    verifiers: Verifiers,
}

#[derive(Clone, PartialEq, Message)]
struct DeletePrincipal {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct ChangeGrants {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    grant: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    revoke: Vec<String>,
    #[prost(bool, tag = "5")]
    allows_many: bool,
}

#[derive(Clone, PartialEq, Message)]
struct AddPartitions {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint32, tag = "2")]
    partitions: u32,
    #[prost(message, repeated, tag = "3")]
    placement: Vec<Nodes>,
    #[prost(bool, tag = "4")]
    is_manual: bool,
}

#[derive(Clone, PartialEq, Message)]
struct OpenPartitions {
    #[prost(uint64, tag = "1")]
    topic: u64,
    #[prost(uint32, tag = "2")]
    version: u32,
    #[prost(uint64, repeated, tag = "3")]
    fences: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct ChangeSettings {
    #[prost(btree_map = "string, string", tag = "1")]
    set: BTreeMap<String, String>,
    #[prost(uint64, optional, tag = "2")]
    if_version: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_command_does_not_change() {
        let command = Command::CreateTopic {
            name: "a".into(),
            kind: TopicKind::Queue,
            partitions: 1,
            replication_factor: 2,
            settings: [("fsync".to_string(), "always".to_string())].into(),
            placement: vec![vec![NodeId(1), NodeId(300)]],
            time: WallMs(5),
            is_manual: false,
        };
        let expected = b"\x08\x05\x1a\x21\x0a\x01a\x10\x01\x18\x01\x20\x02\x2a\x0f\x0a\x05fsync\x12\x06always\x32\x05\x0a\x03\x01\xac\x02";
        assert_eq!(&command.encode()[..], expected);
        assert_eq!(Command::decode(expected), Ok(command));
    }

    #[test]
    fn a_command_of_another_build_is_refused_and_says_so() {
        assert_eq!(Command::decode(b"\x08\x05"), Err(CatalogError::UnknownCommand));
        assert_eq!(Command::decode(b"\xba\x01\x00"), Err(CatalogError::UnknownCommand));
        assert!(matches!(Command::decode(b"\x08"), Err(CatalogError::Malformed(_))));
        let seven = b"\x1a\x02\x10\x07";
        assert_eq!(Command::decode(seven), Err(CatalogError::invalid("topic kind", 7)));
        let short_id = b"\x12\x03\x0a\x01\x01";
        assert_eq!(Command::decode(short_id), Err(CatalogError::invalid("cluster id", "1 bytes instead of 16")));
    }
}
