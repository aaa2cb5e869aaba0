//! Encoding of controller requests that are relayed to the controller's node.

use bytes::Bytes;
use lockgate_catalog::Command;
use lockgate_catalog::change::{ClusterChange, Step};
use lockgate_wire::{Error, ErrorKind, NodeId, Op, proto};
use prost::Message;

use super::admitted::{ClusterRequest, ControllerRequest};

/// The operation number that marks a catalog command instead of a client operation.
const COMMAND: u16 = 0;

impl ControllerRequest {
    /// Encodes the request as a client operation and its body, or as a command.
    pub fn to_peer(&self) -> (u16, Bytes) {
        let (op, body) = match self {
            Self::CreateTopic(topic) => (Op::CreateTopic, topic.encode_to_vec()),
            Self::DeleteTopic { name } => (Op::DeleteTopic, proto::DeleteTopic { name: name.clone() }.encode_to_vec()),
            Self::AddPartitions(body) => (Op::AddPartitions, body.encode_to_vec()),
            Self::AlterTopic { name, set, if_version } => {
                let body = proto::AlterTopic { name: name.clone(), set: set.clone(), if_version: *if_version };
                (Op::AlterTopic, body.encode_to_vec())
            }
            Self::ChangeWorkGroup(change) => (Op::ChangeWorkGroup, change.encode_to_vec()),
            Self::Amqp(change) => (Op::ChangeAmqp, change.encode_to_vec()),
            Self::OpenGroups => (Op::OpenGroups, Vec::new()),
            Self::InitProducer => (Op::InitProducer, Vec::new()),
            Self::Newest => (Op::AskController, Vec::new()),
            Self::ReplaceNode(node) => (Op::ReplaceNode, proto::ReplaceNode { node_id: node.0 }.encode_to_vec()),
            Self::Cluster(ClusterRequest::DescribeCluster(body)) => (Op::DescribeCluster, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::ChangeNode(body)) => (Op::ChangeNode, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::ChangeReplication(body)) => (Op::ChangeReplication, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::CancelMoves(body)) => (Op::CancelMoves, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::MoveReplica(body)) => (Op::MoveReplica, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::AssignReplicas(body)) => (Op::AssignReplicas, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::RecoverPartition(body)) => (Op::RecoverPartition, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::RecoverCatalog(body)) => (Op::RecoverCatalog, body.encode_to_vec()),
            Self::Cluster(ClusterRequest::ExportCatalog) => (Op::ExportCatalog, Vec::new()),
            Self::Cluster(ClusterRequest::ImportCatalog(body, export)) => {
                (Op::ImportCatalog, [&body.encode_length_delimited_to_vec(), &export[..]].concat())
            }
            Self::Backup(body) => (Op::Backup, body.encode_to_vec()),
            Self::ChangeSettings { set, if_version } => {
                let body = proto::ChangeSettings { set: set.clone(), if_version: *if_version };
                (Op::ChangeSettings, body.encode_to_vec())
            }
            Self::ChangeAccess { command, .. } | Self::OfNode(command) => return (COMMAND, command.encode()),
        };
        (op.number(), body.into())
    }

    /// Decodes a request relayed by another node.
    pub fn from_peer(from: NodeId, op: u16, body: &[u8]) -> Result<Self, Error> {
        fn read<B: Message + Default>(body: &[u8]) -> Result<B, Error> {
            B::decode(body).map_err(|error| invalid_request(&error.to_string()))
        }
        if op == COMMAND {
            let command = Command::decode(body).map_err(|error| invalid_request(&error.to_string()))?;
            return match command {
                Command::RegisterNode { node, .. } if node == from => Ok(Self::OfNode(command)),
                Command::ChangeCluster { change: ClusterChange::Partitions(ref all), .. }
                    if all
                        .changes
                        .iter()
                        .all(|change| matches!(change.step, Some(Step::Advance(()) | Step::LowerFences(_)))) =>
                {
                    Ok(Self::OfNode(command))
                }
                Command::ReplaceReplica { .. } | Command::ReplicaJoined { .. } => Ok(Self::OfNode(command)),
                Command::CreatePrincipal { .. }
                | Command::SetPassword { .. }
                | Command::DeletePrincipal { .. }
                | Command::ChangeTenancy { .. }
                | Command::ChangeGrants { .. } => Ok(Self::ChangeAccess { command, made: None }),
                _ => Err(invalid_request("this command cannot be forwarded")),
            };
        }
        Ok(match Op::from_number(op) {
            Some(Op::CreateTopic) => Self::CreateTopic(read(body)?),
            Some(Op::DeleteTopic) => {
                let proto::DeleteTopic { name } = read(body)?;
                Self::DeleteTopic { name }
            }
            Some(Op::AddPartitions) => Self::AddPartitions(read(body)?),
            Some(Op::AlterTopic) => {
                let proto::AlterTopic { name, set, if_version } = read(body)?;
                Self::AlterTopic { name, set, if_version }
            }
            Some(Op::ChangeWorkGroup) => Self::ChangeWorkGroup(read(body)?),
            Some(Op::ChangeAmqp) => Self::Amqp(Box::new(read(body)?)),
            Some(Op::OpenGroups) => Self::OpenGroups,
            Some(Op::InitProducer) => Self::InitProducer,
            Some(Op::AskController) => Self::Newest,
            Some(Op::ReplaceNode) => {
                let proto::ReplaceNode { node_id } = read(body)?;
                Self::ReplaceNode(NodeId(node_id))
            }
            Some(Op::DescribeCluster) => Self::Cluster(ClusterRequest::DescribeCluster(read(body)?)),
            Some(Op::ChangeNode) => Self::Cluster(ClusterRequest::ChangeNode(read(body)?)),
            Some(Op::ChangeReplication) => Self::Cluster(ClusterRequest::ChangeReplication(read(body)?)),
            Some(Op::MoveReplica) => Self::Cluster(ClusterRequest::MoveReplica(read(body)?)),
            Some(Op::AssignReplicas) => Self::Cluster(ClusterRequest::AssignReplicas(read(body)?)),
            Some(Op::CancelMoves) => Self::Cluster(ClusterRequest::CancelMoves(read(body)?)),
            Some(Op::RecoverPartition) => Self::Cluster(ClusterRequest::RecoverPartition(read(body)?)),
            Some(Op::ImportCatalog) => {
                let mut export = body;
                let request = proto::ImportCatalog::decode_length_delimited(&mut export);
                let request = request.map_err(|error| invalid_request(&error.to_string()))?;
                Self::Cluster(ClusterRequest::ImportCatalog(request, Bytes::copy_from_slice(export)))
            }
            Some(Op::Backup) => Self::Backup(read(body)?),
            Some(Op::ChangeSettings) => {
                let proto::ChangeSettings { set, if_version } = read(body)?;
                Self::ChangeSettings { set, if_version }
            }
            _ => return Err(invalid_request(&format!("operation {op} is not a controller operation"))),
        })
    }
}

fn invalid_request(why: &str) -> Error {
    Error::new(ErrorKind::InvalidRequest, format!("cannot execute a request forwarded to the controller: {why}"))
}
