//! The body of every operation: what is decoded means the same when it is written and read again.

use bytes::Bytes;
use lockgate_wire::op::Body;
use lockgate_wire::{Error, proto};
use prost::Message;

fn decode<B: Body + PartialEq>(bytes: &Bytes) {
    if let Ok(body) = B::decode(bytes.clone()) {
        let again = B::decode(Bytes::from(body.encode_to_vec())).unwrap();
        assert!(body == again, "{:?} changes when it is written and read", B::OP);
    }
}

macro_rules! bodies {
    ($($body:ident),+ $(,)?) => {
        /// One function for each message.
        const BODIES: &[fn(&Bytes)] = &[$(decode::<proto::$body>),+];

        #[cfg(test)]
        const OPS: &[lockgate_wire::Op] = &[$(<proto::$body as Body>::OP),+];

        pub(crate) fn seeds() -> Vec<Vec<u8>> {
            // Names and numbers under the low tags, which every message uses for something.
            let fields = [8, 150, 1, 16, 2, 26, 3, b'a', b'/', b'b', 34, 2, 8, 1, 40, 255, 255, 3];
            let count = [$(stringify!($body)),+].len() as u8;
            (0..count).map(|body| [&[body], &fields[..]].concat()).collect()
        }
    };
}

bodies! {
    Hello, HelloOk, Ping, PingOk, GoingAway, Reconcile, ReconcileOk, Close, CloseOk, Topology, TopologyOk, Publish, PublishOk, InitProducer,
    InitProducerOk, Subscribe, SubscribeOk, Deliver, Credit, Unsubscribe, UnsubscribeOk, CommitCursor, CommitCursorOk,
    GetCursor, GetCursorOk, ListOffsets, ListOffsetsOk, Fetch, FetchOk, SubscriptionClosed, ListCursors, ListCursorsOk,
    DeleteCursor, DeleteCursorOk, CreateTopic, CreateTopicOk, DeleteTopic, DeleteTopicOk, DescribeTopic,
    DescribeTopicOk, ListTopics, ListTopicsOk, AlterTopic, AlterTopicOk, ListSettings, ListSettingsOk,
    ChangeSettings, ChangeSettingsOk,
    TopologyUpdate, PartitionsAdded, AddPartitions, AddPartitionsOk, Purge, PurgeOk,
    ChangeIdentityProvider, ChangeIdentityProviderOk, ListIdentityProviders, ListIdentityProvidersOk,
    RotateSigningKey, RotateSigningKeyOk, InspectNode, InspectNodeOk,
    Search, SearchOk, MeasureLag, MeasureLagOk, ReadActivity, ReadActivityOk, CloseConnection, CloseConnectionOk,
    AdoptProducer, AdoptProducerOk, ClassicGroup, ClassicGroupOk, DeleteOffsets, DeleteOffsetsOk,
    ConsumerHeartbeat, ConsumerHeartbeatOk, ShareGroup, ShareGroupOk, ShareWork, ShareWorkOk, FetchGroups, FetchGroupsOk,
    AppendMirror, AppendMirrorOk, CheckpointMirror, CheckpointMirrorOk,
    Cache, CacheOk, ScanCache, ScanCacheOk, WatchCache, WatchCacheOk, CacheTransaction, CacheTransactionOk,
    AwaitKeys, AwaitKeysOk, Broadcast, BroadcastOk, Listen, ListenOk, ListChannels, ListChannelsOk,
    ListNodes, ListNodesOk, ListReplicas, ListReplicasOk, ReplaceNode, ReplaceNodeOk,
    WhoAmI, WhoAmIOk, ChangeTenant, ChangeTenantOk, ChangeNamespace, ChangeNamespaceOk,
    ListTenants, ListTenantsOk, ChangeRole, ChangeRoleOk, ListRoles, ListRolesOk,
    ChangeCertificateRule, ChangeCertificateRuleOk,
    ListCertificateRules, ListCertificateRulesOk,
    DescribeCluster, DescribeClusterOk, ChangeNode, ChangeNodeOk, ChangeReplication, ChangeReplicationOk,
    MoveReplica, MoveReplicaOk, AssignReplicas, AssignReplicasOk,
    CancelMoves, CancelMovesOk, RecoverPartition, RecoverPartitionOk, RecoverCatalog, RecoverCatalogOk,
    ExportCatalog, ExportCatalogOk, ImportCatalog, ImportCatalogOk,
    NodeHeartbeat, NodeHeartbeatOk, WatchCatalog, WatchCatalogOk,
    Auth, AuthOk, CreateUser, CreateUserOk, SetPassword, SetPasswordOk, CreateApiKey, CreateApiKeyOk, DeletePrincipal,
    DeletePrincipalOk, ListPrincipals, ListPrincipalsOk, ChangeGrants, ChangeGrantsOk,
    ProvisionPrincipal, ProvisionPrincipalOk,
    ChangeAmqp, ChangeAmqpOk, ListAmqp, ListAmqpOk, AmqpReply, AmqpReplyOk,
    PeerHello, PeerHelloOk, PeerProof, PeerProofOk, Replicate, AskController, AskControllerOk, Led, DescribePartition,
    DescribePartitionOk, Fenced, Lagging, CopyLog, CopyLogOk, Forward, ForwardedSession, ForwardedSessionOk,
    Lease, LeaseOk, Settle, SettleOk, Extend, ExtendOk, DescribeWork, DescribeWorkOk, ListMessages, ListMessagesOk,
    Redrive, RedriveOk, Compacted, CacheLimit,
    QuotaUsage, ChangeQuota, ChangeQuotaOk, DescribeQuota, DescribeQuotaOk, CheckQuota, CheckQuotaOk,
    ChangeTransaction, ChangeTransactionOk, ListTransactions, ListTransactionsOk, MarkTransaction, MarkTransactionOk,
    ListProducers, ListProducersOk, ReadIndex, ReadIndexOk, RewindOffsets, RewindOffsetsOk,
    CheckTopic, CheckTopicOk, Backup, BackupOk, ArchivePartition, ArchivePartitionOk,
    Discard, DiscardOk, ChangeWorkGroup, ChangeWorkGroupOk, ListWorkGroups, ListWorkGroupsOk, OpenGroups, OpenGroupsOk,
    GroupHeartbeat, GroupHeartbeatOk, LeaveGroup, LeaveGroupOk, CommitOffsets, CommitOffsetsOk, DescribeGroup,
    DescribeGroupOk, ListGroups, ListGroupsOk, DeleteGroup, DeleteGroupOk, AskLeader, AskLeaderOk,
}

pub(crate) fn run(bytes: &[u8]) {
    let Some((which, body)) = bytes.split_first() else { return };
    let body = Bytes::copy_from_slice(body);
    BODIES[usize::from(*which) % BODIES.len()](&body);
    if let Ok(error) = proto::Error::decode(body) {
        // An error of a later build is told as well as possible.
        let error = Error::from_proto(error);
        assert!(!error.to_string().is_empty());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_operation_is_here() {
        let missing: Vec<_> = lockgate_wire::Op::ALL.iter().filter(|op| !super::OPS.contains(op)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
