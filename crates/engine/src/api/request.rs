//! Client requests as a frontend decodes them: well-formed, but neither validated nor authorized.

use bytes::Bytes;
use lockgate_wire::{Error, proto};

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

macro_rules! request {
    ($($name:ident),+) => {
        /// A client request. A gateway forwards it in this form, so every partition request can be forwarded.
        #[derive(Clone)]
        pub(crate) enum Request {
            /// The payload is one record batch.
            Publish(proto::Publish, Bytes),
            /// The payload is an export.
            ImportCatalog(proto::ImportCatalog, Bytes),
            $($name(proto::$name)),+
        }
    };
}
with_requests!(request);

impl Request {
    /// Whether a retry is always safe: it is idempotent, or changes nothing that outlives its session.
    pub(crate) fn is_read_only(&self) -> bool {
        if let Self::Cache(request) = self {
            return !request.ops.iter().any(proto::CacheOp::is_write);
        }
        matches!(
            self,
            Self::Subscribe(_)
                | Self::Fetch(_)
                | Self::ListOffsets(_)
                | Self::GetCursor(_)
                | Self::ListCursors(_)
                | Self::Extend(_)
                | Self::DescribeWork(_)
                | Self::ListMessages(_)
                | Self::GroupHeartbeat(_)
                | Self::ClassicGroup(_)
                | Self::AdoptProducer(_)
                | Self::DescribeGroup(_)
                | Self::ListGroups(_)
                | Self::ScanCache(_)
                | Self::WatchCache(_)
        )
    }

    /// How long the client asked the partition to wait for data.
    pub(crate) fn long_poll_ms(&self) -> u32 {
        match self {
            Self::Fetch(fetch) => fetch.max_wait_ms,
            Self::Lease(lease) => lease.max_wait_ms,
            Self::WatchCache(watch) => watch.max_wait_ms,
            Self::GroupHeartbeat(beat) => beat.max_wait_ms.min(lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS),
            Self::ClassicGroup(_) => lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS,
            _ => 0,
        }
    }
}

/// A request with its envelope.
pub(crate) struct Incoming {
    /// 0: the client wants no response.
    pub(crate) request_id: u64,
    pub(crate) op: u16,
    /// The memory that holding the request costs.
    pub(crate) bytes: u32,
    /// An error: the request could not be decoded.
    pub(crate) request: Result<Request, Error>,
}
