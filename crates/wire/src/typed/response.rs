//! Responses to clients and peers.

use bytes::Bytes;
use prost::Message;

use crate::op::{Body, codec};
use crate::{Error, ErrorKind, Frame, FrameKind, Op, OutFrame, proto};

/// The result of a request.
pub type Outcome = Result<Response, Error>;

/// Takes every response as `Operation(Message)`: first those without a payload, then those with one. A response
/// that reports metadata also names its field for the stale mark. One marked `in Box` is kept in a box.
macro_rules! responses {
    (
        $($op:ident($body:ident $(, $stale:ident)?) $(in $pointer:ident)?),+;
        $($bulk_op:ident($bulk_body:ident) $(in $bulk_pointer:ident)?),+
    ) => {
        /// A successful response.
        #[derive(Debug)]
        pub enum Response {
            /// Only a gateway gets it, for its flow control.
            Credit,
            $(#[doc = concat!("See [`Op::", stringify!($op), "`].")] $op(stored!(proto::$body $(, $pointer)?)),)+
            $(#[doc = concat!("See [`Op::", stringify!($bulk_op), "`].")]
            $bulk_op(stored!(proto::$bulk_body $(, $bulk_pointer)?), Vec<Bytes>),)+
        }

        impl Response {
            /// Decodes a response frame.
            pub fn decode(frame: Frame) -> Result<Self, Error> {
                match frame.op().filter(|_| frame.kind == FrameKind::Response) {
                    Some(Op::Credit) => Ok(Self::Credit),
                    $(Some(Op::$op) => frame.message::<proto::$body>().map(Self::from),)+
                    $(Some(Op::$bulk_op) => {
                        Ok(Self::$bulk_op(store!(frame.message()? $(, $bulk_pointer)?), super::pieces(frame.payload)))
                    })+
                    _ => Err(Error::new(ErrorKind::BadFrame, format!("operation {} has no response", frame.op))),
                }
            }

            /// The encoded size of the body and the payload.
            pub fn size(&self) -> usize {
                match self {
                    Self::Credit => 0,
                    $(Self::$op(body) => body.encoded_len(),)+
                    $(Self::$bulk_op(body, payload) => body.encoded_len() + payload.iter().map(Bytes::len).sum::<usize>(),)+
                }
            }

            /// Sets `may_be_stale`, if the response has that field.
            pub fn mark_stale(&mut self) {
                match self {
                    $($(Self::$op(body) => body.$stale = true,)?)+
                    _ => {}
                }
            }

            /// Encodes the response as a frame.
            pub fn encode(self, request_id: u64) -> OutFrame {
                match self {
                    Self::Credit => OutFrame::response(request_id, &proto::Credit::default()),
                    $(Self::$op(body) => OutFrame::response::<proto::$body>(request_id, &body),)+
                    $(Self::$bulk_op(body, payload) => {
                        OutFrame::new::<proto::$bulk_body>(FrameKind::Response, request_id, &body, payload)
                    })+
                }
            }
        }

        $(impl From<proto::$body> for Response {
            fn from(body: proto::$body) -> Self {
                Self::$op(store!(body $(, $pointer)?))
            }
        }

        impl Body for proto::$body {
            const OP: Op = Op::$op;
            codec!();
            $(fn may_be_stale(&self) -> bool {
                self.$stale
            })?
            fn from_response(response: Response) -> Option<(Self, Vec<Bytes>)> {
                let Response::$op(body) = response else { return None };
                Some((load!(body $(, $pointer)?), Vec::new()))
            }
        })+

        $(impl Body for proto::$bulk_body {
            const OP: Op = Op::$bulk_op;
            codec!();
            fn from_response(response: Response) -> Option<(Self, Vec<Bytes>)> {
                let Response::$bulk_op(body, payload) = response else { return None };
                Some((load!(body $(, $bulk_pointer)?), payload))
            }
        })+
    };
}

responses! {
    Hello(HelloOk) in Box, Auth(AuthOk), Ping(PingOk), Reconcile(ReconcileOk), Close(CloseOk), Topology(TopologyOk),
    InitProducer(InitProducerOk), Subscribe(SubscribeOk), Unsubscribe(UnsubscribeOk), CommitCursor(CommitCursorOk),
    GetCursor(GetCursorOk), ListOffsets(ListOffsetsOk), ListCursors(ListCursorsOk), DeleteCursor(DeleteCursorOk),
    CreateTopic(CreateTopicOk), DeleteTopic(DeleteTopicOk), DescribeTopic(DescribeTopicOk, may_be_stale) in Box,
    ListTopics(ListTopicsOk, may_be_stale), AlterTopic(AlterTopicOk), AddPartitions(AddPartitionsOk), Purge(PurgeOk),
    CreateUser(CreateUserOk), SetPassword(SetPasswordOk), CreateApiKey(CreateApiKeyOk),
    DeletePrincipal(DeletePrincipalOk), ListPrincipals(ListPrincipalsOk, may_be_stale), ChangeGrants(ChangeGrantsOk),
    ListSettings(ListSettingsOk, may_be_stale), ChangeSettings(ChangeSettingsOk), ListNodes(ListNodesOk, may_be_stale),
    ListReplicas(ListReplicasOk, may_be_stale), ReplaceNode(ReplaceNodeOk), AskController(AskControllerOk),
    DescribePartition(DescribePartitionOk) in Box, ForwardedSession(ForwardedSessionOk), Settle(SettleOk),
    Extend(ExtendOk), Redrive(RedriveOk), MeasureLag(MeasureLagOk), ReadActivity(ReadActivityOk) in Box,
    CloseConnection(CloseConnectionOk), ChangeQuota(ChangeQuotaOk), DescribeQuota(DescribeQuotaOk, may_be_stale),
    CheckQuota(CheckQuotaOk), CheckTopic(CheckTopicOk), Backup(BackupOk) in Box, ArchivePartition(ArchivePartitionOk),
    DescribeWork(DescribeWorkOk) in Box, ListMessages(ListMessagesOk), Discard(DiscardOk),
    ChangeWorkGroup(ChangeWorkGroupOk), ListWorkGroups(ListWorkGroupsOk, may_be_stale), OpenGroups(OpenGroupsOk),
    GroupHeartbeat(GroupHeartbeatOk), LeaveGroup(LeaveGroupOk), CommitOffsets(CommitOffsetsOk),
    DescribeGroup(DescribeGroupOk, may_be_stale) in Box, ListGroups(ListGroupsOk), DeleteGroup(DeleteGroupOk),
    DescribeCluster(DescribeClusterOk) in Box, ChangeNode(ChangeNodeOk), ChangeReplication(ChangeReplicationOk),
    CancelMoves(CancelMovesOk), RecoverPartition(RecoverPartitionOk), MoveReplica(MoveReplicaOk),
    AssignReplicas(AssignReplicasOk),
    ProvisionPrincipal(ProvisionPrincipalOk), ChangeAmqp(ChangeAmqpOk), ListAmqp(ListAmqpOk, may_be_stale) in Box,
    AmqpReply(AmqpReplyOk), RecoverCatalog(RecoverCatalogOk), ImportCatalog(ImportCatalogOk),
    WhoAmI(WhoAmIOk, may_be_stale) in Box, ChangeTenant(ChangeTenantOk), ChangeNamespace(ChangeNamespaceOk),
    ListTenants(ListTenantsOk, may_be_stale), ChangeRole(ChangeRoleOk), ListRoles(ListRolesOk, may_be_stale),
    ChangeCertificateRule(ChangeCertificateRuleOk), ListCertificateRules(ListCertificateRulesOk, may_be_stale),
    ChangeIdentityProvider(ChangeIdentityProviderOk), ListIdentityProviders(ListIdentityProvidersOk, may_be_stale),
    RotateSigningKey(RotateSigningKeyOk), InspectNode(InspectNodeOk) in Box, AdoptProducer(AdoptProducerOk),
    ConsumerHeartbeat(ConsumerHeartbeatOk), ShareGroup(ShareGroupOk), ShareWork(ShareWorkOk),
    FetchGroups(FetchGroupsOk), AppendMirror(AppendMirrorOk), CheckpointMirror(CheckpointMirrorOk),
    ClassicGroup(ClassicGroupOk) in Box, DeleteOffsets(DeleteOffsetsOk), Cache(CacheOk), ScanCache(ScanCacheOk) in Box,
    CacheTransaction(CacheTransactionOk), AwaitKeys(AwaitKeysOk), Broadcast(BroadcastOk), Listen(ListenOk),
    ListChannels(ListChannelsOk), ChangeTransaction(ChangeTransactionOk), ListTransactions(ListTransactionsOk),
    MarkTransaction(MarkTransactionOk), ListProducers(ListProducersOk), WatchCache(WatchCacheOk),
    ReadIndex(ReadIndexOk), RewindOffsets(RewindOffsetsOk);

    Publish(PublishOk), Fetch(FetchOk), Lease(LeaseOk) in Box, CopyLog(CopyLogOk) in Box,
    ExportCatalog(ExportCatalogOk), Search(SearchOk) in Box
}

impl Response {
    /// The body that the caller expects, and the payload.
    pub fn into_body<B: Body>(self) -> Result<(B, Vec<Bytes>), Error> {
        B::from_response(self)
            .ok_or_else(|| Error::new(ErrorKind::Internal, format!("expected a response to {}", B::OP.name())))
    }
}
