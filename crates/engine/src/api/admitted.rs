//! Requests after admission: validated, authorized and checked against the view, so their handlers can trust them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_catalog::Command;
use lockgate_catalog::access::tenant::TenancyChange;
use lockgate_catalog::access::{ApiKey, Grant};
use lockgate_catalog::features::{CACHES, GROUPS};
use lockgate_catalog::work_group::WorkGroupChange;
use lockgate_consensus::Base;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::filter::Filter;
use lockgate_wire::proto::{self, Ack};
use lockgate_wire::{LogIndex, NodeId, Offset, PartitionId, ProducerId, ReplicaId, SubscriptionId, WallMs};

use super::{GroupRequest, WorkRequest};
use crate::secrets::Password;

/// Where a reader starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Start {
    Earliest,
    Latest,
    Offset(Offset),
    Time(WallMs),
    Last(u64),
    Cursor(String),
}

/// A request for a partition's leader.
#[derive(Debug)]
pub(crate) enum PartitionRequest {
    /// A validated batch.
    Publish {
        ack: Ack,
        partitioning_version: u32,
        header: BatchHeader,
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
    },
    ListOffsets {
        time: Option<WallMs>,
    },
    CommitCursor {
        name: String,
        offset: Offset,
        force: bool,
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
    AdoptProducer {
        producer: ProducerId,
        sequence: i32,
    },
    /// A replica on another node requests a chunk of a snapshot transfer.
    Copy(CopyRequest),
    /// Without an offset: everything.
    Purge {
        before: Option<Offset>,
    },
    /// For the work group with this name.
    Work(String, WorkRequest),
    Group(Box<GroupRequest>),
    Cache(CacheRequest),
}

/// A request for a cache partition.
#[derive(Debug)]
pub(crate) enum CacheRequest {
    Execute(Vec<proto::CacheOp>, Option<proto::CacheWriter>),
    Scan(proto::ScanCache),
    Watch(proto::WatchCache),
}

impl PartitionRequest {
    /// The subscription that it starts, and whether that leases messages.
    pub(crate) fn subscribes(&self) -> Option<(SubscriptionId, bool)> {
        match self {
            Self::Subscribe { subscription, .. } => Some((*subscription, false)),
            Self::Work(_, WorkRequest::Subscribe(work)) => Some((work.subscription, true)),
            _ => None,
        }
    }
}

/// A subscription of a resumed session, which continues without a Subscribe.
#[derive(Debug)]
pub(crate) struct Resubscribe {
    pub(crate) subscription: SubscriptionId,
    pub(crate) partition: PartitionId,
    pub(crate) next: Offset,
    pub(crate) credit: u64,
    pub(crate) filter: Option<Filter>,
}

/// A replica's request in a snapshot transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyRequest {
    pub(crate) replica: ReplicaId,
    /// The end of its log.
    pub(crate) from: Offset,
    /// It has everything up to here durably, and needs no more.
    pub(crate) settled: Option<Base>,
    /// It has a part of the state at this index, and needs the rest from this chunk on.
    pub(crate) state: Option<(LogIndex, u64)>,
}

/// The offset at which a partitioning version starts in a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Fence {
    /// 0: there is no fence.
    pub(crate) version: u32,
    pub(crate) offset: Offset,
}

/// A request for the controller.
#[derive(Debug)]
pub(crate) enum ControllerRequest {
    CreateTopic(proto::CreateTopic),
    DeleteTopic {
        name: String,
    },
    AddPartitions {
        name: String,
        partitions: u32,
    },
    AlterTopic {
        name: String,
        set: BTreeMap<String, String>,
        if_version: Option<u64>,
    },
    ChangeWorkGroup(WorkGroupChange),
    OpenGroups,
    InitProducer,
    /// A metadata refresh: completes when the requesting node has the leader's catalog version.
    Newest,
    /// The node's data is permanently lost.
    ReplaceNode(NodeId),
    Cluster(ClusterRequest),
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
pub(crate) enum ClusterRequest {
    DescribeCluster(proto::DescribeCluster),
    ChangeNode(proto::ChangeNode),
    ChangeReplication(proto::ChangeReplication),
    CancelMoves(proto::CancelMoves),
    RecoverPartition(proto::RecoverPartition),
    RecoverCatalog(proto::RecoverCatalog),
    ExportCatalog,
    ImportCatalog(proto::ImportCatalog, Bytes),
}

impl ControllerRequest {
    /// The cluster feature that it needs, if admission has not checked it.
    pub(crate) fn needed_feature(&self) -> Option<u64> {
        match self {
            Self::CreateTopic(topic) if topic.kind() == proto::TopicKind::Cache => Some(CACHES),
            Self::CreateTopic(topic) if topic.kind() == proto::TopicKind::Queue => Some(GROUPS),
            Self::ChangeWorkGroup(_) | Self::OpenGroups => Some(GROUPS),
            _ => None,
        }
    }
}

/// A request that needs a hash or random bytes before it can proceed.
#[derive(Debug)]
pub(crate) enum SecretRequest {
    Authenticate(proto::Auth),
    CreateUser { name: String, password: Password, grants: BTreeSet<Grant> },
    SetPassword { user: String, password: Password },
    CreateApiKey { name: String, grants: BTreeSet<Grant> },
    ChangeTenancy(TenancyChange),
}
