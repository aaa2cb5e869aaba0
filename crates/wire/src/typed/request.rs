//! Client requests: well-formed, but neither validated nor authorized.

use bytes::Bytes;
use prost::Message;

use crate::op::{Body, codec};
use crate::{Error, Frame, FrameKind, Op, OutFrame, PartitionId, TopicId, proto};

/// Takes the requests without a payload, then those with one. Each name is both an operation and its message. A request
/// marked `@ leader` names a partition, and goes to its leader. One marked `in Box` is kept in a box.
macro_rules! requests {
    (leader) => {
        fn partition(&self) -> Option<PartitionId> {
            Some(PartitionId { topic: TopicId(self.topic_id), partition: self.partition })
        }
    };
    ($($name:ident $(in $pointer:ident)? $(@ $to:ident)?),+; $($bulk:ident $(@ $bulk_to:ident)?),+) => {
        /// A client request. A gateway forwards it in this form, so every partition request can be forwarded.
        #[derive(Clone, Debug)]
        pub enum Request {
            $(#[doc = concat!("See [`Op::", stringify!($name), "`].")] $name(stored!(proto::$name $(, $pointer)?)),)+
            $(#[doc = concat!("See [`Op::", stringify!($bulk), "`].")] $bulk(proto::$bulk, Bytes),)+
        }

        impl Request {
            /// Decodes a frame. `None`: its operation is not a client request.
            pub fn decode(frame: Frame) -> Option<Result<Self, Error>> {
                match frame.op()? {
                    $(Op::$name => Some(frame.message::<proto::$name>().map(Self::from)),)+
                    $(Op::$bulk => Some(frame.message().map(|body| Self::$bulk(body, frame.payload))),)+
                    _ => None,
                }
            }

            /// Encodes the request as a frame.
            pub fn encode(&self, id: u64) -> OutFrame {
                match self {
                    $(Self::$name(body) => OutFrame::request::<proto::$name>(id, body),)+
                    $(Self::$bulk(body, payload) => OutFrame::new(FrameKind::Request, id, body, vec![payload.clone()]),)+
                }
            }

            /// The request's operation.
            pub fn op(&self) -> Op {
                match self {
                    $(Self::$name(_) => Op::$name,)+
                    $(Self::$bulk(..) => Op::$bulk,)+
                }
            }

            /// The encoded sizes of the body and of the payload.
            pub fn sizes(&self) -> (usize, usize) {
                match self {
                    $(Self::$name(body) => (body.encoded_len(), 0),)+
                    $(Self::$bulk(body, payload) => (body.encoded_len(), payload.len()),)+
                }
            }
        }

        $(impl From<proto::$name> for Request {
            fn from(body: proto::$name) -> Self {
                Self::$name(store!(body $(, $pointer)?))
            }
        }

        impl Body for proto::$name {
            const OP: Op = Op::$name;
            codec!();
            $(requests!($to);)?
            fn to_request(&self, _: Bytes) -> Option<Request> {
                Some(self.clone().into())
            }
        })+

        $(impl Body for proto::$bulk {
            const OP: Op = Op::$bulk;
            codec!();
            $(requests!($bulk_to);)?
            fn to_request(&self, payload: Bytes) -> Option<Request> {
                Some(Request::$bulk(self.clone(), payload))
            }
        })+
    };
}

requests! {
    Hello in Box, Auth, Ping, Reconcile, Close, Topology, InitProducer, Credit, Unsubscribe, CreateTopic, DeleteTopic,
    DescribeTopic, ListTopics, AlterTopic, AddPartitions, CreateUser, SetPassword, CreateApiKey, DeletePrincipal,
    ListPrincipals, ChangeGrants, ListSettings, ChangeSettings, ListNodes, ListReplicas, ReplaceNode,
    ChangeWorkGroup in Box, ListWorkGroups, OpenGroups, DescribeCluster, ChangeNode, ChangeReplication, CancelMoves,
    AssignReplicas,
    RecoverPartition, MoveReplica, ProvisionPrincipal in Box, ChangeAmqp in Box, ListAmqp, RecoverCatalog,
    ExportCatalog, WhoAmI, ChangeTenant, ChangeNamespace, ListTenants, ChangeRole, ListRoles, ChangeCertificateRule,
    ListCertificateRules, ChangeIdentityProvider in Box, ListIdentityProviders, RotateSigningKey, InspectNode,
    ReadActivity, CloseConnection, ChangeQuota in Box, DescribeQuota, CheckQuota, CheckTopic, Backup in Box,

    Subscribe in Box @ leader, CommitCursor @ leader, GetCursor @ leader, ListOffsets @ leader, Fetch @ leader,
    ListCursors @ leader, DeleteCursor @ leader, Purge @ leader, Lease @ leader, Settle in Box @ leader,
    Extend @ leader, Redrive @ leader, Search in Box @ leader, MeasureLag @ leader, DescribeWork @ leader,
    ListMessages @ leader, Discard @ leader, GroupHeartbeat in Box @ leader, LeaveGroup @ leader,
    CommitOffsets in Box @ leader, DescribeGroup @ leader, ListGroups @ leader, DeleteGroup @ leader,
    AdoptProducer @ leader, ShareGroup in Box @ leader, ShareWork @ leader, FetchGroups @ leader,
    CheckpointMirror @ leader, ConsumerHeartbeat in Box @ leader, AwaitKeys @ leader, Broadcast @ leader,
    Listen @ leader, ListChannels @ leader, ClassicGroup in Box @ leader, DeleteOffsets @ leader, Cache @ leader,
    ScanCache @ leader, WatchCache @ leader, CacheTransaction in Box @ leader, ArchivePartition @ leader,
    ChangeTransaction in Box @ leader, ListTransactions @ leader, MarkTransaction @ leader, ListProducers @ leader,
    ReadIndex @ leader, RewindOffsets @ leader;

    Publish @ leader, AppendMirror @ leader, ImportCatalog, AmqpReply
}
