//! Typed responses, and the replies that carry them back to a session or a peer.

use bytes::Bytes;
use lockgate_wire::{Error, ShardId, proto};

use super::{Closed, Delivery, Origin, SessionRef};

/// Calls a macro with every response as `Operation(Message)`: first those without a payload, then those with one.
macro_rules! with_responses {
    ($callback:ident) => {
        $callback! {
            Hello(HelloOk), Auth(AuthOk), Ping(PingOk), Reconcile(ReconcileOk), Close(CloseOk), Topology(TopologyOk),
            Publish(PublishOk), InitProducer(InitProducerOk), Subscribe(SubscribeOk), Credit(Credit),
            Unsubscribe(UnsubscribeOk), CommitCursor(CommitCursorOk), GetCursor(GetCursorOk),
            ListOffsets(ListOffsetsOk), ListCursors(ListCursorsOk), DeleteCursor(DeleteCursorOk),
            CreateTopic(CreateTopicOk), DeleteTopic(DeleteTopicOk), DescribeTopic(DescribeTopicOk),
            ListTopics(ListTopicsOk), AlterTopic(AlterTopicOk), AddPartitions(AddPartitionsOk), Purge(PurgeOk),
            CreateUser(CreateUserOk), SetPassword(SetPasswordOk), CreateApiKey(CreateApiKeyOk),
            DeletePrincipal(DeletePrincipalOk), ListPrincipals(ListPrincipalsOk), ChangeGrants(ChangeGrantsOk),
            ListSettings(ListSettingsOk), ChangeSettings(ChangeSettingsOk), ListNodes(ListNodesOk),
            ListReplicas(ListReplicasOk), ReplaceNode(ReplaceNodeOk), AskController(AskControllerOk),
            DescribePartition(DescribePartitionOk), ForwardedSession(ForwardedSessionOk),
            Settle(SettleOk), Extend(ExtendOk), DescribeWork(DescribeWorkOk), ListMessages(ListMessagesOk),
            Discard(DiscardOk), ChangeWorkGroup(ChangeWorkGroupOk), ListWorkGroups(ListWorkGroupsOk),
            OpenGroups(OpenGroupsOk), GroupHeartbeat(GroupHeartbeatOk), LeaveGroup(LeaveGroupOk),
            CommitOffsets(CommitOffsetsOk), DescribeGroup(DescribeGroupOk), ListGroups(ListGroupsOk),
            DeleteGroup(DeleteGroupOk),
            DescribeCluster(DescribeClusterOk), ChangeNode(ChangeNodeOk), ChangeReplication(ChangeReplicationOk),
            CancelMoves(CancelMovesOk), RecoverPartition(RecoverPartitionOk), RecoverCatalog(RecoverCatalogOk),
            ImportCatalog(ImportCatalogOk),
            WhoAmI(WhoAmIOk), ChangeTenant(ChangeTenantOk), ChangeNamespace(ChangeNamespaceOk),
            ListTenants(ListTenantsOk), ChangeRole(ChangeRoleOk), ListRoles(ListRolesOk),
            ChangeCertificateRule(ChangeCertificateRuleOk),
            ListCertificateRules(ListCertificateRulesOk), ChangeIdentityProvider(ChangeIdentityProviderOk),
            ListIdentityProviders(ListIdentityProvidersOk), RotateSigningKey(RotateSigningKeyOk),
            InspectNode(InspectNodeOk), AdoptProducer(AdoptProducerOk), ClassicGroup(ClassicGroupOk),
            DeleteOffsets(DeleteOffsetsOk), Cache(CacheOk), ScanCache(ScanCacheOk), WatchCache(WatchCacheOk);
            Fetch(FetchOk), Lease(LeaseOk), CopyLog(CopyLogOk), ExportCatalog(ExportCatalogOk)
        }
    };
}
pub(crate) use with_responses;

macro_rules! response {
    ($($op:ident($body:ident)),+; $($bulk_op:ident($bulk_body:ident)),+) => {
        /// A successful response.
        pub(crate) enum Response {
            $($op(proto::$body),)+
            $($bulk_op(proto::$bulk_body, Vec<Bytes>),)+
        }

        $(impl From<proto::$body> for Response {
            fn from(body: proto::$body) -> Self {
                Self::$op(body)
            }
        })+
    };
}
with_responses!(response);

/// The result of a request.
pub(crate) type Outcome = Result<Response, Error>;

/// What a component has for a session or a peer. The shard routes it, over the mesh if necessary.
pub(crate) enum Reply {
    /// Completes a request. `None`: nothing is sent, and only the request's charge is released.
    Response { origin: Origin, outcome: Option<Outcome> },
    /// A request from this shard is waiting for data, and has released its mesh slot.
    Waiting { shard: ShardId },
    /// A delivery, which occupies its subscription's slot until the session takes it.
    Deliver { session: SessionRef, delivery: Delivery },
    /// A subscription has ended.
    Closed { session: SessionRef, closed: Closed },
}

impl Reply {
    /// The shard that has to handle it.
    pub(crate) fn shard(&self) -> ShardId {
        match self {
            Self::Response { origin, .. } => origin.shard,
            Self::Waiting { shard } => *shard,
            Self::Deliver { session, .. } | Self::Closed { session, .. } => session.shard,
        }
    }
}
