use std::collections::BTreeSet;

use proptest::prelude::*;
use prost::Message;

use super::*;
use crate::TopicId;

/// What a decoder makes of bytes: the message's operation and whether it took them.
type Decoder = fn(&[u8]) -> (Op, bool);

fn decoder<B: Body>() -> Decoder {
    |bytes| (B::OP, B::decode(bytes).is_ok())
}

macro_rules! decoders {
    ($($message:ident),+ $(,)?) => { [$((stringify!($message), decoder::<proto::$message>())),+] };
}

/// Every message that a frame's body can be.
fn decoders() -> impl IntoIterator<Item = (&'static str, Decoder)> {
    decoders![
        Hello,
        HelloOk,
        Auth,
        AuthOk,
        Ping,
        PingOk,
        GoingAway,
        Reconcile,
        ReconcileOk,
        Close,
        CloseOk,
        Topology,
        TopologyOk,
        TopologyUpdate,
        Publish,
        PublishOk,
        InitProducer,
        InitProducerOk,
        AdoptProducer,
        AdoptProducerOk,
        Subscribe,
        SubscribeOk,
        Deliver,
        Credit,
        Unsubscribe,
        UnsubscribeOk,
        CommitCursor,
        CommitCursorOk,
        GetCursor,
        GetCursorOk,
        ListOffsets,
        ListOffsetsOk,
        Fetch,
        FetchOk,
        SubscriptionClosed,
        ListCursors,
        ListCursorsOk,
        DeleteCursor,
        DeleteCursorOk,
        CreateTopic,
        CreateTopicOk,
        DeleteTopic,
        DeleteTopicOk,
        DescribeTopic,
        DescribeTopicOk,
        ListTopics,
        ListTopicsOk,
        AlterTopic,
        AlterTopicOk,
        PartitionsAdded,
        AddPartitions,
        AddPartitionsOk,
        Purge,
        PurgeOk,
        CheckTopic,
        CheckTopicOk,
        ChangeAmqp,
        ChangeAmqpOk,
        ListAmqp,
        ListAmqpOk,
        AmqpReply,
        AmqpReplyOk,
        Backup,
        BackupOk,
        ArchivePartition,
        ArchivePartitionOk,
        CreateUser,
        CreateUserOk,
        SetPassword,
        SetPasswordOk,
        CreateApiKey,
        CreateApiKeyOk,
        DeletePrincipal,
        DeletePrincipalOk,
        ListPrincipals,
        ListPrincipalsOk,
        ChangeGrants,
        ChangeGrantsOk,
        WhoAmI,
        WhoAmIOk,
        ChangeTenant,
        ChangeTenantOk,
        ChangeNamespace,
        ChangeNamespaceOk,
        ListTenants,
        ListTenantsOk,
        ChangeRole,
        ChangeRoleOk,
        ListRoles,
        ListRolesOk,
        ChangeCertificateRule,
        ChangeCertificateRuleOk,
        ListCertificateRules,
        ListCertificateRulesOk,
        ListSettings,
        ListSettingsOk,
        ChangeSettings,
        ChangeSettingsOk,
        ChangeIdentityProvider,
        ChangeIdentityProviderOk,
        ListIdentityProviders,
        ListIdentityProvidersOk,
        RotateSigningKey,
        RotateSigningKeyOk,
        ProvisionPrincipal,
        ProvisionPrincipalOk,
        ListNodes,
        ListNodesOk,
        ListReplicas,
        ListReplicasOk,
        ReplaceNode,
        ReplaceNodeOk,
        DescribeCluster,
        DescribeClusterOk,
        ChangeNode,
        ChangeNodeOk,
        ChangeReplication,
        ChangeReplicationOk,
        CancelMoves,
        CancelMovesOk,
        MoveReplica,
        MoveReplicaOk,
        AssignReplicas,
        AssignReplicasOk,
        RecoverPartition,
        RecoverPartitionOk,
        RecoverCatalog,
        RecoverCatalogOk,
        ExportCatalog,
        ExportCatalogOk,
        ImportCatalog,
        ImportCatalogOk,
        InspectNode,
        InspectNodeOk,
        Search,
        SearchOk,
        MeasureLag,
        MeasureLagOk,
        ReadActivity,
        ReadActivityOk,
        CloseConnection,
        CloseConnectionOk,
        PeerHello,
        PeerHelloOk,
        PeerProof,
        PeerProofOk,
        Replicate,
        AskController,
        AskControllerOk,
        Led,
        DescribePartition,
        DescribePartitionOk,
        Fenced,
        Lagging,
        CopyLog,
        CopyLogOk,
        Forward,
        ForwardedSession,
        ForwardedSessionOk,
        Lease,
        LeaseOk,
        Settle,
        SettleOk,
        Extend,
        ExtendOk,
        DescribeWork,
        DescribeWorkOk,
        ListMessages,
        ListMessagesOk,
        Discard,
        DiscardOk,
        Redrive,
        RedriveOk,
        Compacted,
        CacheLimit,
        QuotaUsage,
        ChangeQuota,
        ChangeQuotaOk,
        DescribeQuota,
        DescribeQuotaOk,
        CheckQuota,
        CheckQuotaOk,
        ChangeWorkGroup,
        ChangeWorkGroupOk,
        ListWorkGroups,
        ListWorkGroupsOk,
        OpenGroups,
        OpenGroupsOk,
        GroupHeartbeat,
        GroupHeartbeatOk,
        LeaveGroup,
        LeaveGroupOk,
        CommitOffsets,
        CommitOffsetsOk,
        DescribeGroup,
        DescribeGroupOk,
        ListGroups,
        ListGroupsOk,
        DeleteGroup,
        DeleteGroupOk,
        ClassicGroup,
        ClassicGroupOk,
        DeleteOffsets,
        DeleteOffsetsOk,
        ConsumerHeartbeat,
        ConsumerHeartbeatOk,
        ShareGroup,
        ShareGroupOk,
        ShareWork,
        ShareWorkOk,
        FetchGroups,
        FetchGroupsOk,
        AppendMirror,
        AppendMirrorOk,
        CheckpointMirror,
        CheckpointMirrorOk,
        Cache,
        CacheOk,
        ScanCache,
        ScanCacheOk,
        WatchCache,
        WatchCacheOk,
        AwaitKeys,
        AwaitKeysOk,
        Broadcast,
        BroadcastOk,
        Listen,
        ListenOk,
        ListChannels,
        ListChannelsOk,
        CacheTransaction,
        CacheTransactionOk,
        ChangeTransaction,
        ChangeTransactionOk,
        ListTransactions,
        ListTransactionsOk,
        MarkTransaction,
        MarkTransactionOk,
        ListProducers,
        ListProducersOk,
        ReadIndex,
        ReadIndexOk,
        RewindOffsets,
        RewindOffsetsOk,
        AskLeader,
        AskLeaderOk,
        NodeHeartbeat,
        NodeHeartbeatOk,
        WatchCatalog,
        WatchCatalogOk,
    ]
}

#[test]
fn every_operation_has_one_number_and_one_name() {
    let numbers: BTreeSet<u16> = Op::ALL.iter().map(|op| op.number()).collect();
    let names: BTreeSet<&str> = Op::ALL.iter().map(|op| op.name()).collect();
    assert_eq!((numbers.len(), names.len()), (Op::ALL.len(), Op::ALL.len()));
    for op in Op::ALL {
        assert_eq!(Op::from_number(op.number()), Some(*op));
    }
    for number in [0, 7, 127, 159, u16::MAX] {
        assert_eq!(Op::from_number(number), None, "{number}");
    }
}

#[test]
fn a_message_is_carried_by_the_operation_of_its_name() {
    let mut carried = BTreeSet::new();
    for (name, decode) in decoders() {
        let (op, taken) = decode(&[]);
        assert!(taken, "{name}: every field may be absent");
        assert_eq!(op.name(), name.strip_suffix("Ok").unwrap_or(name));
        carried.insert(op);
    }
    assert_eq!(carried, Op::ALL.iter().copied().collect(), "every operation has a message");
}

#[test]
fn a_request_that_names_a_partition_is_for_its_leader() {
    let partition = PartitionId { topic: TopicId(7), partition: 3 };
    assert_eq!(proto::Publish { topic_id: 7, partition: 3, ..Default::default() }.partition(), Some(partition));
    assert_eq!(proto::GetCursor { topic_id: 7, partition: 3, ..Default::default() }.partition(), Some(partition));
    assert_eq!(proto::Topology::default().partition(), None);
}

#[test]
fn fields_of_the_future_break_nobody() {
    // Field 1000, a varint; field 1001, eight bytes.
    let future = [0xc0, 0x3e, 0x05, 0xca, 0x3e, 0x02, b'h', b'i'];
    for (name, decode) in decoders() {
        assert!(decode(&future).1, "{name}");
    }
}

proptest! {
    #[test]
    fn no_bytes_make_a_message_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        for (_, decode) in decoders() {
            decode(&bytes);
        }
        let _ = proto::Error::decode(&bytes[..]).map(crate::Error::from_proto);
    }
}

#[test]
fn messages_with_a_secret_print_none() {
    let secret = || "s3cret".to_owned();
    let login = proto::Login { user: "a".into(), password: secret() };
    let printed = [
        format!("{login:?}"),
        format!("{:?}", proto::Auth { credential: Some(proto::auth::Credential::ApiKey(secret())) }),
        format!("{:?}", proto::Auth { credential: Some(proto::auth::Credential::Login(login)) }),
        format!("{:?}", proto::CreateUser { password: secret(), ..Default::default() }),
        format!("{:?}", proto::SetPassword { password: secret(), ..Default::default() }),
        format!("{:?}", proto::ProvisionPrincipal { server_key: secret().into(), ..Default::default() }),
        format!("{:?}", proto::CreateApiKeyOk { api_key: secret() }),
    ];
    assert!(printed.iter().all(|text| !text.is_empty() && !text.contains("s3cret")), "{printed:?}");
}
