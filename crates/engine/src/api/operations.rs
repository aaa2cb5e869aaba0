//! Every request and response, and the properties of each request.
//!
//! The table has no default, so a new operation does not compile until it says whether it is forwarded and audited.

use lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS;
use lockgate_wire::proto;

use super::request::Request;

/// Calls a macro with the requests that have no payload. Each name is both an operation and its message.
macro_rules! with_requests {
    ($callback:ident) => {
        $callback! {
            Hello, Auth, Ping, Reconcile, Close, Topology, InitProducer, Subscribe, Credit, Unsubscribe, CommitCursor,
            GetCursor, ListOffsets, Fetch, ListCursors, DeleteCursor, CreateTopic, DeleteTopic, DescribeTopic,
            ListTopics, AlterTopic, AddPartitions, Purge, CreateUser, SetPassword, CreateApiKey, DeletePrincipal,
            ListPrincipals, ChangeGrants, ListSettings, ChangeSettings, ListNodes, ListReplicas, ReplaceNode,
            Lease, Settle, Extend, DescribeWork, ListMessages, Discard, ChangeWorkGroup, ListWorkGroups,
            OpenGroups, GroupHeartbeat, LeaveGroup, CommitOffsets, DescribeGroup, ListGroups, DeleteGroup,
            DescribeCluster, ChangeNode, ChangeReplication, CancelMoves, RecoverPartition, RecoverCatalog, ExportCatalog,
            WhoAmI, ChangeTenant, ChangeNamespace, ListTenants, ChangeRole, ListRoles,
            ChangeCertificateRule, ListCertificateRules,
            ChangeIdentityProvider, ListIdentityProviders, RotateSigningKey, InspectNode,
            AdoptProducer, ClassicGroup, DeleteOffsets, Cache, ScanCache, WatchCache
        }
    };
}
pub(crate) use with_requests;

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

/// How the broker treats a request, whichever component handles it.
#[derive(Clone, Copy)]
pub(crate) struct Properties {
    /// A gateway sends it on to a partition's leader, instead of serving it.
    pub(crate) is_forwarded: bool,
    /// A gateway may resend it: it is idempotent, or changes nothing that outlives its session.
    pub(crate) is_retriable: bool,
    /// It is an administrative change, which goes to the audit log.
    pub(crate) is_audited: bool,
    /// How long the client asked the partition to wait for data.
    pub(crate) long_poll_ms: u32,
}

/// Served by the client's own broker.
const LOCAL: Properties = Properties { is_forwarded: false, is_retriable: false, is_audited: false, long_poll_ms: 0 };
const ADMINISTRATIVE: Properties = Properties { is_audited: true, ..LOCAL };
const PARTITION_WRITE: Properties = Properties { is_forwarded: true, ..LOCAL };
const PARTITION_READ: Properties = Properties { is_retriable: true, ..PARTITION_WRITE };

impl Request {
    pub(crate) fn properties(&self) -> Properties {
        let poll = |long_poll_ms, base| Properties { long_poll_ms, ..base };
        let audited_if = |is_audited, base| Properties { is_audited, ..base };
        match self {
            Self::Hello(_)
            | Self::Auth(_)
            | Self::Ping(_)
            | Self::Close(_)
            | Self::Topology(_)
            | Self::InitProducer(_)
            | Self::OpenGroups(_)
            | Self::WhoAmI(_) => LOCAL,
            Self::DescribeTopic(_)
            | Self::ListTopics(_)
            | Self::ListPrincipals(_)
            | Self::ListSettings(_)
            | Self::ListNodes(_)
            | Self::ListReplicas(_)
            | Self::ListWorkGroups(_)
            | Self::DescribeCluster(_)
            | Self::ListTenants(_)
            | Self::ListRoles(_)
            | Self::ListCertificateRules(_)
            | Self::ListIdentityProviders(_)
            | Self::InspectNode(_) => LOCAL,
            Self::CreateTopic(_)
            | Self::DeleteTopic(_)
            | Self::AlterTopic(_)
            | Self::AddPartitions(_)
            | Self::ChangeWorkGroup(_)
            | Self::CreateUser(_)
            | Self::SetPassword(_)
            | Self::CreateApiKey(_)
            | Self::DeletePrincipal(_)
            | Self::ChangeGrants(_)
            | Self::ChangeSettings(_)
            | Self::ReplaceNode(_)
            | Self::ChangeNode(_)
            | Self::ChangeReplication(_)
            | Self::CancelMoves(_)
            | Self::RecoverPartition(_)
            | Self::ExportCatalog(_)
            | Self::ChangeTenant(_)
            | Self::ChangeNamespace(_)
            | Self::ChangeRole(_)
            | Self::ChangeCertificateRule(_)
            | Self::ChangeIdentityProvider(_)
            | Self::RotateSigningKey(_) => ADMINISTRATIVE,
            Self::RecoverCatalog(body) => audited_if(!body.dry_run, LOCAL),
            Self::ImportCatalog(body, _) => audited_if(!body.dry_run, LOCAL),

            Self::Publish(..)
            | Self::Reconcile(_)
            | Self::Credit(_)
            | Self::Unsubscribe(_)
            | Self::CommitCursor(_)
            | Self::DeleteCursor(_) => PARTITION_WRITE,
            Self::Subscribe(_)
            | Self::ListOffsets(_)
            | Self::GetCursor(_)
            | Self::ListCursors(_)
            | Self::AdoptProducer(_) => PARTITION_READ,
            Self::Fetch(body) => poll(body.max_wait_ms, PARTITION_READ),
            Self::Purge(_) => audited_if(true, PARTITION_WRITE),

            Self::Lease(body) => poll(body.max_wait_ms, PARTITION_WRITE),
            Self::Settle(_) => PARTITION_WRITE,
            Self::Extend(_) | Self::DescribeWork(_) | Self::ListMessages(_) => PARTITION_READ,
            Self::Discard(body) => audited_if(body.all, PARTITION_WRITE),

            Self::GroupHeartbeat(body) => poll(body.max_wait_ms.min(MAX_HEARTBEAT_WAIT_MS), PARTITION_READ),
            Self::ClassicGroup(_) => poll(MAX_HEARTBEAT_WAIT_MS, PARTITION_READ),
            Self::DescribeGroup(_) | Self::ListGroups(_) => PARTITION_READ,
            Self::LeaveGroup(_) => PARTITION_WRITE,
            Self::CommitOffsets(body) => audited_if(body.member.is_empty(), PARTITION_WRITE),
            Self::DeleteGroup(_) | Self::DeleteOffsets(_) => audited_if(true, PARTITION_WRITE),

            Self::Cache(body) if body.ops.iter().any(proto::CacheOp::is_write) => PARTITION_WRITE,
            Self::Cache(_) | Self::ScanCache(_) => PARTITION_READ,
            Self::WatchCache(body) => poll(body.max_wait_ms, PARTITION_READ),
        }
    }
}
