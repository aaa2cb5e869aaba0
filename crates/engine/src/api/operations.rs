//! The properties of each request.
//!
//! The table has no default, so a new operation does not compile until it says whether it is forwarded and audited.

use lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS;
use lockgate_wire::proto;

use super::Request;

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

impl Properties {
    pub(crate) fn of(request: &Request) -> Self {
        let poll = |long_poll_ms, base| Properties { long_poll_ms, ..base };
        let audited_if = |is_audited, base| Properties { is_audited, ..base };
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
            | Request::DescribeCluster(_)
            | Request::ListTenants(_)
            | Request::ListRoles(_)
            | Request::ListCertificateRules(_)
            | Request::ListIdentityProviders(_)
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
            | Request::ChangeSettings(_)
            | Request::ReplaceNode(_)
            | Request::ChangeNode(_)
            | Request::ChangeReplication(_)
            | Request::CancelMoves(_)
            | Request::RecoverPartition(_)
            | Request::ExportCatalog(_)
            | Request::ChangeTenant(_)
            | Request::ChangeNamespace(_)
            | Request::ChangeRole(_)
            | Request::ChangeCertificateRule(_)
            | Request::ChangeIdentityProvider(_)
            | Request::RotateSigningKey(_) => ADMINISTRATIVE,
            Request::RecoverCatalog(body) => audited_if(!body.dry_run, LOCAL),
            Request::ImportCatalog(body, _) => audited_if(!body.dry_run, LOCAL),

            Request::Publish(..)
            | Request::Reconcile(_)
            | Request::Credit(_)
            | Request::Unsubscribe(_)
            | Request::CommitCursor(_)
            | Request::DeleteCursor(_) => PARTITION_WRITE,
            Request::Subscribe(_)
            | Request::ListOffsets(_)
            | Request::GetCursor(_)
            | Request::ListCursors(_)
            | Request::AdoptProducer(_) => PARTITION_READ,
            Request::Fetch(body) => poll(body.max_wait_ms, PARTITION_READ),
            Request::Purge(_) => audited_if(true, PARTITION_WRITE),

            Request::Lease(body) => poll(body.max_wait_ms, PARTITION_WRITE),
            Request::Settle(_) => PARTITION_WRITE,
            Request::Extend(_) | Request::DescribeWork(_) | Request::ListMessages(_) => PARTITION_READ,
            Request::Redrive(_) => PARTITION_WRITE,
            Request::Discard(body) => audited_if(body.all, PARTITION_WRITE),

            Request::GroupHeartbeat(body) => poll(body.max_wait_ms.min(MAX_HEARTBEAT_WAIT_MS), PARTITION_READ),
            Request::ClassicGroup(_) => poll(MAX_HEARTBEAT_WAIT_MS, PARTITION_READ),
            Request::DescribeGroup(_) | Request::ListGroups(_) => PARTITION_READ,
            Request::LeaveGroup(_) => PARTITION_WRITE,
            Request::CommitOffsets(body) => audited_if(body.member.is_empty(), PARTITION_WRITE),
            Request::DeleteGroup(_) | Request::DeleteOffsets(_) => audited_if(true, PARTITION_WRITE),

            Request::Cache(body) if body.ops.iter().any(proto::CacheOp::is_write) => PARTITION_WRITE,
            Request::CacheTransaction(body) if body.writer.is_some() => PARTITION_WRITE,
            Request::Cache(_) | Request::CacheTransaction(_) | Request::ScanCache(_) => PARTITION_READ,
            Request::WatchCache(body) => poll(body.max_wait_ms, PARTITION_READ),
        }
    }
}
