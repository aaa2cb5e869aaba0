//! Requests after admission: validated, authorized and checked against the view, so their handlers can trust them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use lockgate_backup::step::Step;
use lockgate_catalog::Command;
use lockgate_catalog::access::tenant::TenancyChange;
use lockgate_catalog::access::{ApiKey, Grant};
use lockgate_catalog::amqp::AmqpChange;
use lockgate_catalog::features::{CACHES, GROUPS};
use lockgate_catalog::settings::needed_features;
use lockgate_catalog::work_group::WorkGroupChange;
use lockgate_consensus::Base;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::filter::Filter;
use lockgate_wire::proto::{self, Ack, Isolation};
use lockgate_wire::search::Matcher;
use lockgate_wire::{LogIndex, NodeId, Offset, PartitionId, ProducerId, ReplicaId, SubscriptionId, WallMs};

use super::groups::{GroupRequest, WorkRequest};
use super::secrets::Password;
use super::transactions::TransactionRequest;
use crate::config::limits::CACHE_OPERATION_BYTES;

/// Where a reader starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Start {
    Earliest,
    Latest,
    /// With the leader epoch in which it was valid, or 0.
    Offset(Offset, u32),
    Time(WallMs),
    Last(u64),
    Cursor(String),
}

/// A request for a partition's replica, which is normally its leader.
#[derive(Debug)]
pub enum PartitionRequest {
    Stream(StreamRequest),
    /// A Subscribe or a Fetch that this node's replica serves although it does not lead.
    FollowerRead(StreamRequest),
    /// The same from a streaming client, for which a recent confirmation is enough.
    FollowerPrefetch(StreamRequest),
    /// A follower that serves readers asks how current it must be.
    ReadIndex(ReplicaId),
    Service(ServiceRequest),
    /// A replica on another node requests a chunk of a snapshot transfer.
    Copy(CopyRequest),
    /// A request of the backup coordinator.
    Archive(Box<Step>),
}

/// A request about a partition's records, cursors or producers.
#[derive(Debug)]
pub enum StreamRequest {
    /// A validated batch.
    Publish {
        ack: Ack,
        partitioning_version: u32,
        header: BatchHeader,
        /// The index and the deduplication id of each record that has one.
        ids: Box<[(u32, u128)]>,
        batch: Bytes,
    },
    Subscribe {
        subscription: SubscriptionId,
        start: Start,
        credit: u64,
        filter: Option<Filter>,
    },
    Credit {
        subscription: SubscriptionId,
        bytes: u64,
    },
    Unsubscribe {
        subscription: SubscriptionId,
    },
    Fetch {
        offset: Offset,
        max_bytes: usize,
        max_wait_ms: u32,
        isolation: Isolation,
        known_epoch: Option<u32>,
    },
    Search {
        matcher: Box<Matcher>,
        offsets: Range<Offset>,
        limits: SearchLimits,
    },
    MeasureLag {
        offset: Offset,
        may_read: bool,
    },
    ListOffsets {
        time: Option<WallMs>,
        isolation: Isolation,
        known_epoch: Option<u32>,
    },
    CommitCursor {
        name: String,
        offset: Offset,
        force: bool,
        after_epoch: u32,
    },
    GetCursor {
        name: String,
    },
    ListCursors {
        after: String,
        limit: usize,
    },
    DeleteCursor {
        name: String,
    },
    /// The spans cover every offset from `offset` on.
    AppendMirror {
        offset: Offset,
        spans: Vec<Span>,
    },
    CheckpointMirror(Option<proto::MirrorProgress>),
    AdoptProducer {
        producer: ProducerId,
        sequence: i32,
    },
    MarkTransaction(Box<proto::TransactionMark>),
    ListProducers {
        after: ProducerId,
        only_open: bool,
    },
    /// Without an offset: everything.
    Purge {
        before: Option<Offset>,
    },
}

/// Consecutive offsets of a mirror: a batch, or a gap.
#[derive(Debug)]
pub struct Span {
    pub offsets: u32,
    pub header: BatchHeader,
    pub batch: Bytes,
}

/// A request for the service of a partition's kind.
#[derive(Debug)]
pub enum ServiceRequest {
    /// For the work group with this name.
    Work(String, WorkRequest),
    Group(Box<GroupRequest>),
    Cache(CacheRequest),
    Transaction(Box<TransactionRequest>),
}

/// The state that a replica must be in to handle a request.
#[derive(Clone, Copy)]
pub enum Precondition {
    None,
    /// It leads and has applied its first entry. The commit proves the leadership.
    Serving,
    /// Its reads are linearizable.
    Readable,
    /// Both, and it knows its topic.
    ServingAndReadable,
    /// It is the Raft leader. All that it has applied is committed, and it may need the requester to commit more.
    Elected,
}

/// What a partition request needs.
pub struct Needs {
    pub precondition: Precondition,
    /// A draining broker rejects it. Other requests are still served, so that a reader can save its position.
    pub(crate) is_new_work: bool,
    /// It stores data through a service, and so needs the same journal space as a publish.
    pub stores_data: bool,
    /// The memory to reserve for its response.
    pub(crate) response_bytes: usize,
}

/// Reserved for a response with values or keys. Most are far smaller, and this bounds how many are in flight.
const KEYS_RESPONSE_BYTES: usize = 256 << 10;
/// A watcher of a large topic has a poll waiting in every partition.
const WATCH_RESPONSE_BYTES: usize = 32 << 10;
/// Thousands of subscribers are idle, and their messages share memory.
const LISTEN_RESPONSE_BYTES: usize = 1 << 10;
/// Reserved for what a search has read from disk.
const SEARCH_BYTES: usize = 2 << 20;

impl PartitionRequest {
    pub fn heartbeat_mut(&mut self) -> Option<&mut super::Heartbeat> {
        let Self::Service(ServiceRequest::Group(request)) = self else { return None };
        if let super::GroupOp::Heartbeat(heartbeat) = &mut request.op { Some(heartbeat) } else { None }
    }

    /// The table has no default, so a new request does not compile without its row.
    #[inline]
    pub fn needs(&self) -> Needs {
        use Precondition::{Elected, Readable, Serving, ServingAndReadable};
        use {StreamRequest as Stream, WorkRequest as Work};
        let needs = |precondition| Needs { precondition, is_new_work: false, stores_data: false, response_bytes: 0 };
        let new_work =
            |precondition, response_bytes| Needs { is_new_work: true, response_bytes, ..needs(precondition) };
        match self {
            Self::Copy(_) => needs(Elected),
            Self::Archive(_) | Self::ReadIndex(_) => needs(ServingAndReadable),
            Self::FollowerRead(_) | Self::FollowerPrefetch(_) => needs(Precondition::None),
            Self::Stream(request) => match request {
                Stream::Publish { .. } | Stream::AppendMirror { .. } => new_work(Serving, 0),
                Stream::Subscribe { .. } => new_work(Readable, 0),
                Stream::Fetch { max_bytes, .. } => new_work(Readable, *max_bytes),
                Stream::Search { .. } => new_work(Readable, SEARCH_BYTES),
                Stream::MeasureLag { may_read, .. } => new_work(Readable, usize::from(*may_read) * SEARCH_BYTES),
                Stream::Credit { .. } | Stream::Unsubscribe { .. } => needs(Precondition::None),
                Stream::CommitCursor { .. } | Stream::DeleteCursor { .. } | Stream::Purge { .. } => needs(Serving),
                Stream::MarkTransaction(_) | Stream::CheckpointMirror(_) => needs(ServingAndReadable),
                Stream::ListOffsets { .. }
                | Stream::ListProducers { .. }
                | Stream::GetCursor { .. }
                | Stream::ListCursors { .. }
                | Stream::AdoptProducer { .. } => needs(Readable),
            },
            Self::Service(ServiceRequest::Work(_, request)) => match request {
                Work::Subscribe(_) | Work::Redrive { .. } | Work::AwaitReady { .. } | Work::Restart(_) => {
                    new_work(ServingAndReadable, 0)
                }
                Work::Lease { max_bytes, .. } => new_work(ServingAndReadable, *max_bytes),
                Work::Settle { .. }
                | Work::Extend { .. }
                | Work::Acknowledge { .. }
                | Work::Describe(_)
                | Work::List { .. }
                | Work::Discard(_) => needs(ServingAndReadable),
            },
            Self::Service(ServiceRequest::Group(request)) => match &request.op {
                super::GroupOp::Fetch(fetch) => new_work(ServingAndReadable, fetch.max_bytes as usize),
                _ => needs(ServingAndReadable),
            },
            Self::Service(ServiceRequest::Transaction(_)) => needs(ServingAndReadable),
            Self::Service(ServiceRequest::Cache(request)) => match request {
                CacheRequest::Execute { ops, .. } => {
                    // Reads and deletes may use the journal's reserve.
                    let stores_data = ops.iter().any(proto::CacheOp::stores_data);
                    let bytes = if ops.iter().any(proto::CacheOp::returns_data) { KEYS_RESPONSE_BYTES } else { 0 };
                    Needs { stores_data, ..new_work(ServingAndReadable, bytes) }
                }
                CacheRequest::Transact(request) => Needs {
                    stores_data: request.writer.is_some() && !request.stores_nothing,
                    ..new_work(ServingAndReadable, KEYS_RESPONSE_BYTES)
                },
                CacheRequest::Scan(scan) if scan.limit > 0 => new_work(ServingAndReadable, KEYS_RESPONSE_BYTES),
                CacheRequest::Scan(_) => new_work(ServingAndReadable, 0),
                CacheRequest::Watch(_) => new_work(ServingAndReadable, WATCH_RESPONSE_BYTES),
                CacheRequest::Listen(_) => new_work(ServingAndReadable, LISTEN_RESPONSE_BYTES),
                CacheRequest::Await(_) | CacheRequest::Broadcast(_) => new_work(ServingAndReadable, 0),
                CacheRequest::ListChannels(_) => new_work(ServingAndReadable, KEYS_RESPONSE_BYTES),
            },
        }
    }

    /// Whether a follower can serve it, if its partition is a stream's.
    pub fn is_stream_read(&self) -> bool {
        matches!(self, Self::Stream(StreamRequest::Subscribe { .. } | StreamRequest::Fetch { .. }))
    }

    /// Whether it shows that the partition has a consumer.
    #[inline]
    pub fn reads_records(&self) -> bool {
        use StreamRequest::{Credit, Fetch, Subscribe};
        match self {
            Self::Stream(request) => matches!(request, Subscribe { .. } | Credit { .. } | Fetch { .. }),
            Self::FollowerRead(_) | Self::FollowerPrefetch(_) => true,
            Self::Service(ServiceRequest::Work(_, request)) => {
                !matches!(request, WorkRequest::Describe(_) | WorkRequest::List { .. })
            }
            _ => false,
        }
    }

    /// The same [read](Self::is_stream_read) for a follower.
    pub fn for_follower(self, is_streaming: bool) -> Self {
        let Self::Stream(read) = self else { unreachable!("a follower serves only reads of streams") };
        if is_streaming { Self::FollowerPrefetch(read) } else { Self::FollowerRead(read) }
    }

    /// The subscription that it starts, and its work group if it leases messages.
    pub fn subscribes(&self) -> Option<(SubscriptionId, Option<&str>)> {
        match self {
            Self::Stream(StreamRequest::Subscribe { subscription, .. }) => Some((*subscription, None)),
            Self::Service(ServiceRequest::Work(group, WorkRequest::Subscribe(work))) => {
                Some((work.subscription, Some(group.as_str())))
            }
            _ => None,
        }
    }
}

/// A request for a cache partition.
#[derive(Debug)]
pub enum CacheRequest {
    Execute { ops: Vec<proto::CacheOp>, writer: Option<proto::CacheWriter>, accepts_faults: bool, tracker_id: u64 },
    Await(proto::AwaitKeys),
    Broadcast(proto::Broadcast),
    Listen(proto::Listen),
    ListChannels(proto::ListChannels),
    Transact(Box<proto::CacheTransaction>),
    Scan(proto::ScanCache),
    Watch(proto::WatchCache),
}

impl ServiceRequest {
    /// An estimate of its traffic, unless the partition's log accounts for that.
    #[inline]
    pub fn unlogged_traffic_bytes(&self) -> usize {
        match self {
            Self::Cache(CacheRequest::Execute { ops, .. }) => {
                ops.iter().map(|op| op.key.len() + op.value.len() + CACHE_OPERATION_BYTES).sum()
            }
            Self::Cache(CacheRequest::Transact(request)) => {
                prost::Message::encoded_len(request) + CACHE_OPERATION_BYTES
            }
            _ => 0,
        }
    }
}

/// A subscription of a resumed session, which continues without a Subscribe.
#[derive(Debug)]
pub struct Resubscribe {
    pub subscription: SubscriptionId,
    pub partition: PartitionId,
    pub next: Offset,
    pub after_epoch: u32,
    pub credit: u64,
    pub filter: Option<Filter>,
}

/// A replica's request in a snapshot transfer.
#[derive(Clone, Copy, Debug)]
pub struct CopyRequest {
    pub replica: ReplicaId,
    /// The end of its log.
    pub from: Offset,
    /// It has everything up to here durably, and needs no more.
    pub settled: Option<Base>,
    /// It has a part of the state at this index, and needs the rest from this chunk on.
    pub state: Option<(LogIndex, u64)>,
}

/// The offset at which a partitioning version starts in a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fence {
    /// 0: there is no fence.
    pub version: u32,
    pub offset: Offset,
}

/// A request for the controller.
#[derive(Debug)]
pub enum ControllerRequest {
    CreateTopic(proto::CreateTopic),
    DeleteTopic {
        name: String,
    },
    AddPartitions(proto::AddPartitions),
    AlterTopic {
        name: String,
        set: BTreeMap<String, String>,
        if_version: Option<u64>,
    },
    ChangeWorkGroup(WorkGroupChange),
    Amqp(Box<AmqpChange>),
    OpenGroups,
    InitProducer,
    /// A metadata refresh: completes when the requesting node has the leader's catalog version.
    Newest,
    /// The node's data is permanently lost.
    ReplaceNode(NodeId),
    Cluster(ClusterRequest),
    Backup(proto::Backup),
    /// A node's report about itself: its registration, or a replica that lost data.
    OfNode(Command),
    ChangeSettings {
        set: BTreeMap<String, String>,
        if_version: Option<u64>,
    },
    /// A change of users, API keys or grants. `made` is the new API key, which only the requester may see.
    ChangeAccess {
        command: Command,
        made: Option<ApiKey>,
    },
}

/// A request about membership or placement.
#[derive(Debug)]
pub enum ClusterRequest {
    DescribeCluster(proto::DescribeCluster),
    ChangeNode(proto::ChangeNode),
    ChangeReplication(proto::ChangeReplication),
    CancelMoves(proto::CancelMoves),
    MoveReplica(proto::MoveReplica),
    AssignReplicas(proto::AssignReplicas),
    RecoverPartition(proto::RecoverPartition),
    RecoverCatalog(proto::RecoverCatalog),
    ExportCatalog,
    ImportCatalog(proto::ImportCatalog, Bytes),
}

impl ControllerRequest {
    /// Whether it may create partitions.
    pub fn places_replicas(&self) -> bool {
        matches!(self, Self::OpenGroups | Self::CreateTopic(_) | Self::AddPartitions(_))
            || matches!(self, Self::Amqp(change) if change.declares_queue())
    }

    /// The cluster feature that it needs, if admission has not checked it.
    pub fn needed_feature(&self) -> Option<u64> {
        match self {
            Self::CreateTopic(topic) if topic.kind() == proto::TopicKind::Cache => {
                Some(CACHES | needed_features(&topic.settings))
            }
            Self::CreateTopic(proto::CreateTopic { settings: set, .. }) | Self::AlterTopic { set, .. }
                if needed_features(set) != 0 =>
            {
                Some(needed_features(set))
            }
            Self::CreateTopic(topic) if topic.kind() == proto::TopicKind::Queue => Some(GROUPS),
            Self::ChangeWorkGroup(_) | Self::OpenGroups => Some(GROUPS),
            _ => None,
        }
    }
}

/// A request that needs a hash or random bytes before it can proceed.
#[derive(Debug)]
pub enum SecretRequest {
    Authenticate(proto::Auth),
    CreateUser { name: String, password: Password, grants: BTreeSet<Grant> },
    SetPassword { user: String, password: Password },
    CreateApiKey { name: String, grants: BTreeSet<Grant> },
    ChangeTenancy(TenancyChange),
}

/// A request that all shards of one node respond to together.
#[derive(Clone, Debug)]
pub enum NodeRequest {
    Inspect(proto::InspectNode),
    Activity(proto::ReadActivity),
    Close(proto::CloseConnection),
}

impl From<NodeRequest> for super::Request {
    fn from(request: NodeRequest) -> Self {
        match request {
            NodeRequest::Inspect(body) => body.into(),
            NodeRequest::Activity(body) => body.into(),
            NodeRequest::Close(body) => body.into(),
        }
    }
}

/// Where a search request ends before its last offset.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    pub max_records: usize,
    /// Keeps it from causing a long debt of a read rate.
    pub max_scanned_bytes: u64,
}
