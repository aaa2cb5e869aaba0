//! The properties of each request.
//!
//! The table has no default, so a new operation does not compile until it says whether it is forwarded and audited.

use bytes::Bytes;
use lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS;
use lockgate_wire::{PartitionId, TopicId, cache, proto};
use prost::Message;

use super::{Request, Response};

/// How the broker treats a request, whichever component handles it.
#[derive(Clone, Copy)]
pub struct Properties {
    /// A gateway sends it on to a partition's leader, instead of serving it.
    pub is_forwarded: bool,
    /// A gateway may resend it: it is idempotent, or changes nothing that outlives its session.
    pub is_retriable: bool,
    /// It is an administrative change, which goes to the audit log.
    pub is_audited: bool,
    /// How long the client asked the partition to wait for data.
    pub long_poll_ms: u32,
    /// It is forwarded even where other requests are redirected. A Kafka client's broker sends it on its own account.
    is_never_redirected: bool,
}

/// How long a coordinator holds a request that waits for partitions or for the previous transaction.
pub const TRANSACTION_HOLD_MS: u32 = 5_000;

/// Served by the client's own broker.
const LOCAL: Properties = Properties {
    is_forwarded: false,
    is_retriable: false,
    is_audited: false,
    long_poll_ms: 0,
    is_never_redirected: false,
};
const ADMINISTRATIVE: Properties = Properties { is_audited: true, ..LOCAL };
const PARTITION_WRITE: Properties = Properties { is_forwarded: true, ..LOCAL };
const PARTITION_READ: Properties = Properties { is_retriable: true, ..PARTITION_WRITE };

impl Properties {
    /// Whether a request that was admitted for this partition is forwarded instead of redirected. A client that has named
    /// another coordinator would take a redirect for that one's.
    pub fn must_forward(request: &Request, admitted: PartitionId) -> bool {
        let named = match request {
            Request::GroupHeartbeat(body) => body.partition,
            Request::ClassicGroup(body) => body.partition,
            Request::ConsumerHeartbeat(body) => body.partition,
            Request::DescribeGroup(body) => body.partition,
            Request::LeaveGroup(body) => body.partition,
            Request::CommitOffsets(body) => body.partition,
            Request::DeleteGroup(body) => body.partition,
            Request::DeleteOffsets(body) => body.partition,
            _ => admitted.partition,
        };
        named != admitted.partition || Self::of(request).is_never_redirected
    }

    pub fn of(request: &Request) -> Self {
        let poll = |long_poll_ms, base| Properties { long_poll_ms, ..base };
        let audited_if = |is_audited, base| Properties { is_audited, ..base };
        let forwarded_if = |is_never_redirected, base| Properties { is_never_redirected, ..base };
        match request {
            Request::Hello(_)
            | Request::Auth(_)
            | Request::Ping(_)
            | Request::Close(_)
            | Request::Topology(_)
            | Request::InitProducer(_)
            | Request::OpenGroups(_)
            | Request::WhoAmI(_) => LOCAL,
            Request::DescribeTopic(_)
            | Request::ListTopics(_)
            | Request::ListPrincipals(_)
            | Request::ListSettings(_)
            | Request::ListNodes(_)
            | Request::ListReplicas(_)
            | Request::ListWorkGroups(_)
            | Request::ListAmqp(_)
            | Request::AmqpReply(..)
            | Request::DescribeCluster(_)
            | Request::ListTenants(_)
            | Request::DescribeQuota(_)
            | Request::CheckQuota(_)
            | Request::CheckTopic(_)
            | Request::ListRoles(_)
            | Request::ListCertificateRules(_)
            | Request::ListIdentityProviders(_)
            | Request::ReadActivity(_)
            | Request::ArchivePartition(_)
            | Request::MarkTransaction(_)
            | Request::ReadIndex(_)
            | Request::RewindOffsets(_)
            | Request::InspectNode(_) => LOCAL,
            Request::CreateTopic(_)
            | Request::DeleteTopic(_)
            | Request::AlterTopic(_)
            | Request::AddPartitions(_)
            | Request::ChangeWorkGroup(_)
            | Request::CreateUser(_)
            | Request::SetPassword(_)
            | Request::CreateApiKey(_)
            | Request::DeletePrincipal(_)
            | Request::ChangeGrants(_)
            | Request::ProvisionPrincipal(_)
            | Request::ChangeSettings(_)
            | Request::ReplaceNode(_)
            | Request::ChangeNode(_)
            | Request::CloseConnection(_)
            | Request::ChangeReplication(_)
            | Request::CancelMoves(_)
            | Request::MoveReplica(_)
            | Request::AssignReplicas(_)
            | Request::RecoverPartition(_)
            | Request::ExportCatalog(_)
            | Request::ChangeTenant(_)
            | Request::ChangeQuota(_)
            | Request::ChangeNamespace(_)
            | Request::ChangeRole(_)
            | Request::ChangeCertificateRule(_)
            | Request::ChangeIdentityProvider(_)
            | Request::RotateSigningKey(_) => ADMINISTRATIVE,
            Request::Backup(body) => {
                use proto::BackupAction::{List, Status};
                audited_if(!body.is_poll && !matches!(body.action(), Status | List), LOCAL)
            }
            Request::ChangeAmqp(body) => audited_if(!body.passive, LOCAL),
            Request::RecoverCatalog(body) => audited_if(!body.dry_run, LOCAL),
            Request::ImportCatalog(body, _) => audited_if(!body.dry_run, LOCAL),

            Request::Publish(..)
            | Request::AppendMirror(..)
            | Request::CheckpointMirror(_)
            | Request::Reconcile(_)
            | Request::Credit(_)
            | Request::Unsubscribe(_)
            | Request::CommitCursor(_)
            | Request::DeleteCursor(_) => PARTITION_WRITE,
            Request::Subscribe(_)
            | Request::Search(_)
            | Request::MeasureLag(_)
            | Request::GetCursor(_)
            | Request::ListCursors(_)
            | Request::AdoptProducer(_) => PARTITION_READ,
            Request::Fetch(body) => poll(body.max_wait_ms, PARTITION_READ),
            Request::Purge(_) => audited_if(true, PARTITION_WRITE),

            Request::Lease(body) => poll(body.max_wait_ms, PARTITION_WRITE),
            Request::Settle(_) => PARTITION_WRITE,
            Request::ListOffsets(body) => forwarded_if(body.always_forward, PARTITION_READ),
            Request::DescribeWork(body) => forwarded_if(body.always_forward, PARTITION_READ),
            Request::Extend(_) | Request::ListMessages(_) => PARTITION_READ,
            Request::Redrive(_) => PARTITION_WRITE,
            Request::Discard(body) => audited_if(body.all, PARTITION_WRITE),

            Request::GroupHeartbeat(body) => poll(body.max_wait_ms.min(MAX_HEARTBEAT_WAIT_MS), PARTITION_READ),
            Request::ClassicGroup(_) => poll(MAX_HEARTBEAT_WAIT_MS, PARTITION_READ),
            Request::ConsumerHeartbeat(_) => PARTITION_READ,
            Request::ShareGroup(body) => match body.step() {
                proto::ShareStep::Delete | proto::ShareStep::Configure => {
                    forwarded_if(true, audited_if(!body.validate_only, PARTITION_WRITE))
                }
                step => forwarded_if(step != proto::ShareStep::List, PARTITION_READ),
            },
            Request::ShareWork(body) => match body.max_wait_ms {
                Some(max_wait_ms) => poll(max_wait_ms, PARTITION_READ),
                None => forwarded_if(true, audited_if(body.start_at.is_some(), PARTITION_WRITE)),
            },
            Request::DescribeGroup(_) | Request::ListGroups(_) => PARTITION_READ,
            Request::FetchGroups(body) => forwarded_if(true, poll(body.max_wait_ms, PARTITION_READ)),
            Request::LeaveGroup(_) => PARTITION_WRITE,
            Request::CommitOffsets(body) => {
                let is_copy = body.offsets.iter().all(|offset| offset.copy_number > 0);
                audited_if(body.member.is_empty() && body.producer.is_none() && !is_copy, PARTITION_WRITE)
            }
            Request::DeleteGroup(_) | Request::DeleteOffsets(_) => audited_if(true, PARTITION_WRITE),

            Request::ChangeTransaction(body) => {
                use proto::change_transaction::Step;
                let properties = match body.step {
                    Some(Step::Abort(_)) => audited_if(true, PARTITION_WRITE),
                    // A late copy of any other step could fence the producer, or affect its next transaction.
                    Some(Step::End(end)) if end.bumps_epoch => PARTITION_READ,
                    _ => PARTITION_WRITE,
                };
                Properties { is_never_redirected: true, ..poll(TRANSACTION_HOLD_MS, properties) }
            }
            Request::ListTransactions(_) | Request::ListProducers(_) => PARTITION_READ,

            Request::Cache(body) if body.ops.iter().any(proto::CacheOp::is_write) => PARTITION_WRITE,
            Request::CacheTransaction(body) if body.writer.is_some() => PARTITION_WRITE,
            Request::Cache(_) | Request::CacheTransaction(_) | Request::ScanCache(_) => PARTITION_READ,
            Request::WatchCache(body) => poll(body.max_wait_ms, PARTITION_READ),
            Request::AwaitKeys(body) => poll(body.max_wait_ms.min(cache::MAX_WAIT_MS), PARTITION_READ),
            Request::Broadcast(_) => PARTITION_WRITE,
            // A late copy would undo the changes of its successor.
            Request::Listen(_) => poll(cache::MAX_WAIT_MS, PARTITION_WRITE),
            Request::ListChannels(_) => PARTITION_READ,
        }
    }
}

/// The bytes that count against each rate quota that applies. A read costs 0 until its response is known.
#[derive(Clone, Copy)]
pub struct Cost {
    pub publish: Option<u64>,
    pub read: Option<u64>,
    pub priority: Priority,
}

/// How work gets past an exhausted rate, in the order in which it is served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Its client would time out and resend it, so it adds to the debt.
    Overdue,
    /// It waits until the debt is paid.
    Bulk,
    /// It uses the part of the rate that is reserved for small requests.
    Small,
}

impl Cost {
    pub const fn read(bytes: u64) -> Self {
        Self { publish: None, read: Some(bytes), priority: Priority::Bulk }
    }

    pub const fn publish(bytes: u64) -> Self {
        Self { publish: Some(bytes), read: None, priority: Priority::Bulk }
    }
}

/// A request that moves a topic's data.
pub struct Metered {
    pub topic: TopicId,
    pub cost: Cost,
    /// It has to keep its place among the session's writes to the topic.
    pub is_ordered: bool,
}

impl Metered {
    /// `None` for a request that is never throttled, such as a settle or a commit.
    pub fn of(request: &Request) -> Option<Self> {
        let (topic, stores, reads, is_ordered) = match request {
            Request::Publish(body, _) => (body.topic_id, true, false, true),
            Request::AppendMirror(body, _) => (body.topic_id, true, false, true),
            Request::Cache(proto::Cache { topic_id, ops, .. }) => {
                let reads = ops.iter().any(proto::CacheOp::returns_data);
                (*topic_id, ops.iter().any(proto::CacheOp::stores_data), reads, true)
            }
            Request::Broadcast(body) => (body.topic_id, true, false, true),
            Request::CacheTransaction(body) => {
                (body.topic_id, body.writer.is_some() && !body.stores_nothing, !body.write_only, true)
            }
            Request::Search(body) => (body.topic_id, false, true, false),
            Request::Fetch(proto::Fetch { topic_id, .. })
            | Request::Lease(proto::Lease { topic_id, .. })
            | Request::Listen(proto::Listen { topic_id, .. })
            | Request::WatchCache(proto::WatchCache { topic_id, .. }) => (*topic_id, false, true, false),
            _ => return None,
        };
        let publish = stores.then(|| request.sizes()).map(|(body, payload)| (body + payload) as u64);
        let cost = Cost { publish, read: reads.then_some(0), priority: Priority::Bulk };
        Some(Self { topic: TopicId(topic), cost, is_ordered })
    }

    pub fn response_cost(response: &Response) -> Cost {
        Cost::read(match response {
            Response::Fetch(_, payload) | Response::Lease(_, payload) => payload.iter().map(Bytes::len).sum(),
            Response::Search(body, _) => body.scanned_bytes as usize,
            Response::Cache(body) => body.encoded_len(),
            Response::CacheTransaction(body) => body.encoded_len(),
            Response::WatchCache(body) => body.encoded_len(),
            Response::Listen(body) => body.encoded_len(),
            _ => 0,
        } as u64)
    }
}

/// Whether requests of this operation carry records for a log.
pub fn is_append(op: u16) -> bool {
    use lockgate_wire::Op::{AppendMirror, Publish};
    op == Publish.number() || op == AppendMirror.number()
}
