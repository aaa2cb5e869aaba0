//! Every operation of the native protocol, for every kind of principal, in two tenants, direct and forwarded.

use std::collections::BTreeSet;

use lockgate_client::core::Resend;
use lockgate_client::{Ack, Client, ClientConfig, ClientError, Credentials};
use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::op::Body;
use lockgate_wire::partitioner::partition_of_key;
use lockgate_wire::proto::{self as p, start_position::At};
use lockgate_wire::{Op, TopicName, transactional_id};

use crate::support::members::Members;
use crate::support::{bound, identity_provider};

/// What an operation needs.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Need {
    Nothing,
    /// Any permission on the topic.
    See,
    Publish,
    Subscribe,
    ReadAndWrite,
    ManageTopic,
    ManageAndPublish,
    ManageTopicAndTenant,
    /// Managing its namespace, or the matching permission on the cluster.
    ViewTransaction,
    AbortTransaction,
    ViewTenant,
    ManageTenant,
    ViewCluster,
    ManageCluster,
    ManageNode,
    /// A permission on some topic or tenant, whichever the request is about.
    PublishSomewhere,
    OverseeSomething,
    /// Only brokers may send it.
    Internal,
}
use Need::*;

const TENANT_ADMIN: &[Need] =
    &[See, Publish, Subscribe, ReadAndWrite, ManageTopic, ViewTenant, ManageTenant, ViewTransaction, AbortTransaction];
const OPERATOR: &[Need] = &[
    ViewTenant,
    ManageTenant,
    ViewCluster,
    ManageCluster,
    ManageNode,
    OverseeSomething,
    ViewTransaction,
    AbortTransaction,
];

/// A key's name, its grant, what it has in `acme`, and what it has everywhere.
const KEYS: &[(&str, &str, &[Need], &[Need])] = &[
    ("acme/admin", "manage:tenant:acme", TENANT_ADMIN, &[PublishSomewhere, OverseeSomething]),
    (
        "acme/shop",
        "manage:namespace:acme/shop",
        &[See, Publish, Subscribe, ReadAndWrite, ManageTopic, ViewTransaction, AbortTransaction],
        &[PublishSomewhere],
    ),
    ("acme/elsewhere", "manage:namespace:acme/other", &[], &[PublishSomewhere]),
    ("acme/writer", "publish:topic:acme/*/*", &[See, Publish], &[PublishSomewhere]),
    ("acme/reader", "subscribe:topic:acme/*/*", &[See, Subscribe], &[]),
    ("keeper", "manage:topic:acme/*/*", &[See, ManageTopic, ViewTransaction, AbortTransaction], &[]),
    ("acme/by-role", "assume:role:acme/admins", TENANT_ADMIN, &[PublishSomewhere, OverseeSomething]),
    ("operator", "manage:cluster:*", &[], OPERATOR),
    ("viewer", "view:cluster:*", &[], &[ViewTenant, ViewCluster, OverseeSomething, ViewTransaction]),
    ("agent", "manage:node:2", &[], &[ManageNode]),
];

/// What a change of each topic setting needs, with a value. Before you add one, decide whether it can send records elsewhere,
/// delete the topic, or lift an operator policy.
const SETTING_NEEDS: &[(Need, &str, &str)] = &[
    (ManageTopicAndTenant, "all", "suspend"),
    (ManageAndPublish, "x", "dead_letter_exchange dead_letter_routing_key"),
    (ManageAndPublish, "TENANT/shop/events", "dead_letter"),
    (
        ManageTopic,
        "1",
        "auto_delete idle_expiry_ms fsync max_batch_bytes retention_ms retention_bytes local_retention_ms \
         local_retention_bytes segment_bytes segment_ms cleanup delete_retention_ms min_compaction_lag_ms \
         max_compaction_lag_ms min_dirty_ratio dedup_window_ms dedup_max_ids timestamps min_ack kafka_configs mirror \
         lease_ms max_attempts message_ttl_ms retry_backoff_ms retry_backoff_max_ms ordering exclusive lookahead max_bytes \
         max_messages overflow max_ready_messages max_ready_bytes ready_overflow max_priority priority_step count_requeues \
         isolate_suspects ttl_ms eviction hash_tags multi_partition notify_keyspace_events require prefer_leader",
    ),
];

/// They concern only the connection, or a subscription that was authorized when it began.
const OF_SESSION: &[Op] = &[
    Op::Hello,
    Op::Auth,
    Op::Ping,
    Op::Close,
    Op::Reconcile,
    Op::Credit,
    Op::Unsubscribe,
    Op::GoingAway,
    Op::TopologyUpdate,
    Op::Deliver,
    Op::SubscriptionClosed,
    Op::PartitionsAdded,
];

async fn connect(members: &Members, credentials: Option<Credentials>) -> Client {
    let config = ClientConfig::with_seeds([&members.broker(1).client]).unwrap();
    Client::connect(ClientConfig { credentials, ..config }).await.unwrap()
}

/// The objects that requests are about. Requests that would change one are invalid, or name a missing one.
struct Target {
    tenant: &'static str,
    queue: lockgate_client::Topic,
    stream_id: u64,
    cache_id: u64,
    partition: u32,
    groups_id: u64,
}

type Outcome = (Op, Need, Result<(), ClientError>);

async fn send<B: Body, A: Body>(client: &Client, need: Need, request: B) -> Outcome {
    (B::OP, need, client.request::<B, A>(&request, bound(5), Resend::Safe).await.map(drop))
}

async fn try_everything(client: &Client, target: &Target) -> Vec<Outcome> {
    let Target { tenant, ref queue, stream_id, cache_id, partition, groups_id } = *target;
    let (topic_id, topic, missing) = (queue.id.0, || queue.name.clone(), || format!("{tenant}/shop/missing"));
    let (principal, name) = (|| format!("{tenant}/missing"), || "name".to_owned());
    let group = || format!("{tenant}/shop/group");
    let at = coordinator_of(&TopicName::parse(&group()).unwrap());
    let offsets = vec![p::GroupOffset { topic_id: stream_id, partition, ..Default::default() }];
    let key = (0..=u8::MAX).map(|byte| vec![byte]).find(|key| partition_of_key(key, 2) == partition).unwrap();
    let ops = |action, return_value| vec![p::CacheOp { return_value, ..p::CacheOp::new(action, key.clone().into()) }];
    let writer = Some(p::CacheWriter::default());
    let id = || format!("{tenant}/shop/transaction");
    let coordinator = transactional_id::coordinator_of(&id());
    let abort = Some(p::change_transaction::Step::Abort(p::TransactionAbort::default()));
    // Only a declaration that creates something needs more than a grant on its name, so each has a new one.
    static EXCHANGES: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let exchange = || p::AmqpExchange {
        namespace: format!("{tenant}/shop"),
        name: format!("exchange-{}", EXCHANGES.fetch_add(1, std::sync::atomic::Ordering::Relaxed)),
        kind: "direct".into(),
        ..Default::default()
    };
    let mut outcomes = Vec::new();
    macro_rules! send {
        ($($need:ident: $request:ident -> $response:ident { $($fields:tt)* };)+) => {$(
            #[allow(clippy::needless_update)]
            let request = p::$request { $($fields)* ..Default::default() };
            outcomes.push(send::<_, p::$response>(client, $need, request).await);
        )+};
    }
    send! {
        Nothing: WhoAmI -> WhoAmIOk {};
        Nothing: ListTopics -> ListTopicsOk {};
        Nothing: ListTenants -> ListTenantsOk {};
        Nothing: OpenGroups -> OpenGroupsOk {};
        Nothing: ListAmqp -> ListAmqpOk {};
        Nothing: AmqpReply -> AmqpReplyOk {};
        See: ChangeAmqp -> ChangeAmqpOk { change: Some(p::change_amqp::Change::DeclareExchange(exchange())), passive: true, };
        ManageTopic: ChangeAmqp -> ChangeAmqpOk { change: Some(p::change_amqp::Change::DeclareExchange(exchange())), };
        Nothing: ListGroups -> ListGroupsOk { topic_id: groups_id, };
        Nothing: FetchGroups -> FetchGroupsOk { topic_id: groups_id, namespace: "acme/shop".into(), };
        PublishSomewhere: InitProducer -> InitProducerOk {};
        See: DescribeTopic -> DescribeTopicOk { name: topic(), };
        See: DescribeTopic -> DescribeTopicOk { name: missing(), };
        See: ListWorkGroups -> ListWorkGroupsOk { topic: topic(), };
        See: DescribeWork -> DescribeWorkOk { topic_id, partition, };
        See: DescribeGroup -> DescribeGroupOk { topic_id: groups_id, partition: at, group: group(), };
        Subscribe: Fetch -> FetchOk { topic_id, partition, };
        Subscribe: CheckQuota -> CheckQuotaOk { topic_id, is_read: true, };
        Subscribe: Search -> SearchOk { topic_id, partition, };
        Subscribe: MeasureLag -> MeasureLagOk { topic_id, partition, };
        Nothing: ReadActivity -> ReadActivityOk { node_id: 1 + partition, };
        See: ReadActivity -> ReadActivityOk { node_id: 1 + partition, window: 1, topic_ids: vec![topic_id], };
        ViewCluster: ReadActivity -> ReadActivityOk { window: 1, };
        ManageCluster: CloseConnection -> CloseConnectionOk { node_id: 1 + partition, };
        Subscribe: ListOffsets -> ListOffsetsOk { topic_id, partition, };
        Subscribe: CommitCursor -> CommitCursorOk { topic_id, partition, name: name(), };
        Subscribe: GetCursor -> GetCursorOk { topic_id, partition, name: name(), };
        Subscribe: ListCursors -> ListCursorsOk { topic_id, partition, };
        Subscribe: DeleteCursor -> DeleteCursorOk { topic_id, partition, name: name(), };
        Subscribe: Subscribe -> SubscribeOk {
            topic_id, partition, subscription_id: 1, start: Some(p::StartPosition { at: Some(At::Offset(1 << 40)) }),
        };
        Subscribe: Lease -> LeaseOk { topic_id, partition, member: 1, };
        Subscribe: Settle -> SettleOk { topic_id, partition, member: 1, };
        Subscribe: Extend -> ExtendOk { topic_id, partition, member: 1, };
        Subscribe: ListMessages -> ListMessagesOk { topic_id, partition, };
        Subscribe: Discard -> DiscardOk { topic_id, partition, };
        ReadAndWrite: Redrive -> RedriveOk { topic_id, partition, source_topic_id: stream_id, };
        Subscribe: GroupHeartbeat -> GroupHeartbeatOk {
            topic_id: groups_id, partition: at, group: group(), member: name(), instance: 1, epoch: 9, topics: vec![stream_id],
        };
        Publish: AdoptProducer -> AdoptProducerOk { topic_id, partition, };
        Subscribe: ClassicGroup -> ClassicGroupOk {
            topic_id: groups_id, partition: at, group: group(), step: Some(p::classic_group::Step::Leave(true)),
        };
        Subscribe: ConsumerHeartbeat -> ConsumerHeartbeatOk {
            topic_id: groups_id, partition: at, group: group(), member: name(), epoch: -1,
        };
        Subscribe: ShareGroup -> ShareGroupOk {
            topic_id: groups_id, partition: at, group: group(), step: p::ShareStep::Create as i32, validate_only: true,
        };
        Subscribe: ShareWork -> ShareWorkOk { topic_id, partition, member: 1, };
        Subscribe: DeleteOffsets -> DeleteOffsetsOk { topic_id: groups_id, partition: at, group: group(), };
        Subscribe: CommitOffsets -> CommitOffsetsOk {
            topic_id: groups_id, partition: at, group: group(), offsets: offsets.clone(),
        };
        Subscribe: DeleteGroup -> DeleteGroupOk { topic_id: groups_id, partition: at, group: group(), };
        ManageTopic: ChangeTransaction -> ChangeTransactionOk { topic_id: groups_id, partition: coordinator, id: id(), };
        AbortTransaction: ChangeTransaction -> ChangeTransactionOk {
            topic_id: groups_id, partition: coordinator, id: id(), step: abort,
        };
        Nothing: ListTransactions -> ListTransactionsOk { topic_id: groups_id, };
        ViewTransaction: ListTransactions -> ListTransactionsOk { topic_id: groups_id, partition: coordinator, id: id(), };
        See: ListProducers -> ListProducersOk { topic_id: stream_id, partition, };
        ViewCluster: ListProducers -> ListProducersOk { topic_id: groups_id, };
        Internal: MarkTransaction -> MarkTransactionOk { topic_id: stream_id, partition, };
        Internal: RewindOffsets -> RewindOffsetsOk { topic_id: groups_id, };
        Internal: ReadIndex -> ReadIndexOk { topic_id: stream_id, partition, };
        See: ScanCache -> ScanCacheOk { topic_id: cache_id, partition, };
        Subscribe: ScanCache -> ScanCacheOk { topic_id: cache_id, partition, limit: 1, };
        Subscribe: WatchCache -> WatchCacheOk { topic_id: cache_id, partition, };
        Subscribe: AwaitKeys -> AwaitKeysOk { topic_id: cache_id, partition, };
        Publish: Broadcast -> BroadcastOk { topic_id: cache_id, partition, };
        Subscribe: Listen -> ListenOk { topic_id: cache_id, partition, };
        Subscribe: ListChannels -> ListChannelsOk { topic_id: cache_id, partition, };
        Subscribe: Cache -> CacheOk { topic_id: cache_id, partition, ops: ops(p::CacheAction::Get, false), };
        Publish: Cache -> CacheOk { topic_id: cache_id, partition, ops: ops(p::CacheAction::Put, false), };
        ReadAndWrite: Cache -> CacheOk { topic_id: cache_id, partition, ops: ops(p::CacheAction::Delete, true), };
        ReadAndWrite: Cache -> CacheOk { topic_id: cache_id, partition, ops: ops(p::CacheAction::Incr, false), };
        Subscribe: CacheTransaction -> CacheTransactionOk { topic_id: cache_id, partition, write_only: true, };
        Publish: CacheTransaction -> CacheTransactionOk { topic_id: cache_id, partition, writer, write_only: true, };
        ReadAndWrite: CacheTransaction -> CacheTransactionOk { topic_id: cache_id, partition, writer, };
        ManageAndPublish: AppendMirror -> AppendMirrorOk { topic_id, partition, };
        Subscribe: CheckpointMirror -> CheckpointMirrorOk { topic_id, partition, };
        ManageAndPublish: CheckpointMirror -> CheckpointMirrorOk { topic_id, partition, progress: Some(Default::default()), };
        ManageTopic: Discard -> DiscardOk { topic_id, partition, all: true, };
        ManageTopic: Purge -> PurgeOk { topic_id, partition, before: Some(0), };
        ManageTopic: ChangeWorkGroup -> ChangeWorkGroupOk { topic: topic(), paused: Some(false), };
        ManageTopic: CreateTopic -> CreateTopicOk { name: topic(), };
        ManageTopic: DeleteTopic -> DeleteTopicOk { name: missing(), };
        ManageTopic: AlterTopic -> AlterTopicOk { name: missing(), };
        ManageTopic: AddPartitions -> AddPartitionsOk { name: topic(), };
        ManageTopic: CheckTopic -> CheckTopicOk {
            change: Some(p::check_topic::Change::Alter(p::AlterTopic { name: topic(), ..Default::default() })),
        };
        ManageTopic: ChangeReplication -> ChangeReplicationOk { name: missing(), };
        ViewTenant: ListIdentityProviders -> ListIdentityProvidersOk { tenant: tenant.into(), };
        ViewTenant: DescribeQuota -> DescribeQuotaOk { tenant: tenant.into(), };
        ManageCluster: ChangeQuota -> ChangeQuotaOk { tenant: name(), };
        ManageTenant: CreateUser -> CreateUserOk { name: principal(), };
        ManageTenant: SetPassword -> SetPasswordOk { user: principal(), };
        ManageTenant: CreateApiKey -> CreateApiKeyOk { name: principal(), grants: vec![name()], };
        ManageTenant: DeletePrincipal -> DeletePrincipalOk { name: principal(), };
        ManageTenant: ChangeGrants -> ChangeGrantsOk { name: principal(), };
        ManageTenant: ProvisionPrincipal -> ProvisionPrincipalOk { name: principal(), };
        ManageTenant: ChangeRole -> ChangeRoleOk { name: principal(), };
        ManageTenant: ChangeNamespace -> ChangeNamespaceOk { tenant: tenant.into(), name: name(), delete: true, };
        ManageTenant: ChangeIdentityProvider -> ChangeIdentityProviderOk { tenant: tenant.into(), name: name(), };
        ManageTenant: RotateSigningKey -> RotateSigningKeyOk { tenant: tenant.into(), };
        OverseeSomething: ListPrincipals -> ListPrincipalsOk {};
        OverseeSomething: ListRoles -> ListRolesOk {};
        ViewCluster: ListCertificateRules -> ListCertificateRulesOk {};
        ViewCluster: ListSettings -> ListSettingsOk {};
        ViewCluster: ListNodes -> ListNodesOk {};
        ViewCluster: ListReplicas -> ListReplicasOk {};
        ViewCluster: DescribeCluster -> DescribeClusterOk {};
        ViewCluster: InspectNode -> InspectNodeOk { node_id: 1 + partition, };
        ManageNode: ChangeNode -> ChangeNodeOk { node_id: 2, };
        ManageCluster: ChangeNode -> ChangeNodeOk { node_id: 1, };
        ManageCluster: CreateApiKey -> CreateApiKeyOk { name: name(), grants: vec![name()], };
        ManageCluster: ChangeRole -> ChangeRoleOk { name: name(), };
        ManageCluster: ChangeTenant -> ChangeTenantOk { name: tenant.into(), create: true, };
        ManageCluster: ChangeCertificateRule -> ChangeCertificateRuleOk { name: name(), };
        ManageCluster: ChangeSettings -> ChangeSettingsOk { set: [(name(), name())].into(), };
        ManageCluster: ReplaceNode -> ReplaceNodeOk { node_id: 9, };
        ManageCluster: CancelMoves -> CancelMovesOk {};
        ManageCluster: MoveReplica -> MoveReplicaOk {};
        ManageCluster: AssignReplicas -> AssignReplicasOk {};
        ManageCluster: RecoverPartition -> RecoverPartitionOk { topic: missing(), };
        ManageCluster: RecoverCatalog -> RecoverCatalogOk { dry_run: true, };
        ViewCluster: Backup -> BackupOk {};
        ManageCluster: Backup -> BackupOk { action: p::BackupAction::Release as i32, job: 1, topic: missing(), };
        Internal: ArchivePartition -> ArchivePartitionOk { topic_id, partition, };
    }
    for setting in lockgate_catalog::settings::SETTINGS {
        let class = SETTING_NEEDS.iter().find(|(.., names)| names.split(' ').any(|name| name == setting.name));
        let (need, value, _) = class.unwrap_or_else(|| panic!("{} is missing in SETTING_NEEDS", setting.name));
        let set = [(setting.name.to_owned(), value.replace("TENANT", tenant))].into();
        let request = p::AlterTopic { name: missing(), set, ..Default::default() };
        outcomes.push(send::<_, p::AlterTopicOk>(client, *need, request).await);
    }
    send! {
        ManageTopicAndTenant: CreateTopic -> CreateTopicOk { name: topic(), settings: [("suspend".into(), "all".into())].into(), };
    }
    // A poll of an unknown job starts nothing.
    for action in p::BackupAction::Create as i32..=p::BackupAction::Release as i32 {
        send! { ManageCluster: Backup -> BackupOk { action, job: 2, is_poll: true, }; }
    }
    outcomes.push((Op::Topology, See, client.topology(&topic()).await.map(drop)));
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(&Record { key: None, value: None, headers: Vec::new(), timestamp_ms: 1 }).unwrap();
    let published = client.publish_batch(queue, partition, batch.build(None), Ack::Quorum).await;
    outcomes.push((Op::Publish, Publish, published.map(drop)));
    outcomes
}

/// Returns the deviations from what the principal has. The token is renewed, because some requests rotate its key.
async fn check(
    members: &Members,
    login: impl Fn() -> Option<Credentials>,
    has: (&[Need], &[Need]),
    targets: &[Target],
) -> Vec<String> {
    let mut wrong = Vec::new();
    for target in targets {
        let (tenant, partition, credentials) = (target.tenant, target.partition, login());
        members.run(&format!("group reset {tenant}/shop/group --topic {tenant}/shop/events --to earliest"));
        let outcomes = try_everything(&connect(members, credentials.clone()).await, target).await;
        let covered: BTreeSet<Op> = outcomes.iter().map(|(op, ..)| *op).chain(OF_SESSION.iter().copied()).collect();
        // Only the member's secret instance id authorizes leaving a group.
        let missing =
            Op::ALL.iter().filter(|op| **op < Op::PeerHello && **op != Op::LeaveGroup && !covered.contains(op));
        assert_eq!(missing.collect::<Vec<_>>(), [] as [&Op; 0], "operations without an expectation");
        let holds = |need| has.1.contains(&need) || (tenant == "acme" && has.0.contains(&need));
        for (op, need, result) in outcomes {
            let expected = match credentials {
                None => "unauthenticated",
                _ if need == Nothing || holds(need) => "allowed",
                _ if need == ManageAndPublish && holds(ManageTopic) && holds(Publish) => "allowed",
                _ if need == ManageTopicAndTenant && holds(ManageTopic) && holds(ManageTenant) => "allowed",
                _ => "forbidden",
            };
            let found = match &result {
                Ok(()) => "allowed",
                Err(error) if matches!(error.kind(), "unauthenticated" | "forbidden") => error.kind(),
                Err(ClientError::Refused(_) | ClientError::NotFound(_)) => "allowed",
                Err(_) => "a failure",
            };
            assert_ne!(found, "a failure", "{op:?}: {result:?}");
            if found != expected {
                wrong.push(format!(
                    "{op:?} ({need:?}) in {tenant}, partition {partition}: {result:?}, expected {expected}"
                ));
            }
        }
    }
    wrong
}

#[tokio::test]
async fn every_operation_needs_exactly_its_permission() {
    let members = Members::with_gateway();
    let root = std::fs::read_to_string(members.clients.file("admin-key")).unwrap();
    let root = connect(&members, Some(Credentials::ApiKey(root.trim().into()))).await;
    let mut targets = Vec::new();
    for tenant in ["acme", "other"] {
        members.run(&format!("tenant create {tenant}"));
        members.run(&format!("topic create {tenant}/shop/jobs --kind queue --partitions 2 --replicas 1"));
        members.run(&format!("topic create {tenant}/shop/events --partitions 2 --replicas 1"));
        members.run(&format!("group reset {tenant}/shop/group --topic {tenant}/shop/events --to earliest"));
        let queue = root.topology(&format!("{tenant}/shop/jobs")).await.unwrap();
        let partitions = root.admin().describe_topic(&queue.name).await.unwrap().partitions;
        let leaders: BTreeSet<u32> = partitions.iter().map(|partition| partition.replica_nodes[0]).collect();
        assert_eq!(leaders, [1, 2].into(), "one partition is served directly, and one through the gateway");
        let stream_id = root.topology(&format!("{tenant}/shop/events")).await.unwrap().id.0;
        members.run(&format!("topic create {tenant}/shop/cache --kind cache --partitions 2 --replicas 1"));
        let cache_id = root.topology(&format!("{tenant}/shop/cache")).await.unwrap().id.0;
        let groups_id = root.topology(GROUPS_TOPIC).await.unwrap().id.0;
        targets.extend([0, 1].map(|partition| Target {
            tenant,
            queue: queue.clone(),
            stream_id,
            cache_id,
            partition,
            groups_id,
        }));
    }
    members.run("role create acme/admins --grant manage:tenant:acme");
    identity_provider::set_up(&members, "acme", "--role admins");

    let mut wrong = vec![("no credentials", check(&members, || None, (&[], &[]), &targets[..1]).await)];
    for (name, grant, in_acme, everywhere) in KEYS {
        let key = root.access().create_api_key(name, vec![(*grant).into()]).await.unwrap();
        wrong.push((
            name,
            check(&members, || Some(Credentials::ApiKey(key.clone())), (in_acme, everywhere), &targets).await,
        ));
    }
    let admin = (KEYS[0].2, KEYS[0].3);
    root.access().create_user("acme/ann", "correct horse", vec![KEYS[0].1.into()]).await.unwrap();
    let password = || Some(Credentials::Password { user: "acme/ann".into(), password: "correct horse".into() });
    wrong.push(("user", check(&members, password, admin, &targets).await));
    let token = || Some(Credentials::ApiKey(identity_provider::exchange(&members, "acme")));
    wrong.push(("token", check(&members, token, admin, &targets).await));
    wrong.retain(|(_, deviations)| !deviations.is_empty());
    assert!(wrong.is_empty(), "{wrong:#?}");
}
