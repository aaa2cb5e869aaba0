//! Admitted requests about work groups and consumer groups.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use lockgate_catalog::access::Principal;
use lockgate_wire::proto::{
    ClassicGroup, ConsumerDetails, ConsumerHeartbeat, GroupOffset, SettleAction, ShareAck, ShareGroup, TopicPartitions,
    TransactionalProducer, WorkerState,
};
use lockgate_wire::{PartitionId, SubscriptionId, TopicId};

/// Sorted partitions in the protocol's form.
pub fn topic_partitions(sorted: &[PartitionId]) -> Vec<TopicPartitions> {
    let topic = |ids: &[PartitionId]| TopicPartitions {
        topic_id: ids[0].topic.0,
        partitions: ids.iter().map(|id| id.partition).collect(),
    };
    sorted.chunk_by(|one, next| one.topic == next.topic).map(topic).collect()
}

/// A request for one work group in one partition.
#[derive(Debug)]
pub enum WorkRequest {
    Subscribe(WorkSubscription),
    Lease {
        member: u64,
        max_messages: u32,
        max_bytes: usize,
        max_wait_ms: u32,
        pull: Pull,
    },
    Settle(Settle),
    Extend {
        member: u64,
        tags: Vec<u64>,
        lease_ms: u32,
        state: Option<WorkerState>,
    },
    Describe(DescribeWork),
    Redrive {
        source: TopicId,
        offsets: BTreeSet<u64>,
    },
    List {
        from: u64,
        limit: usize,
    },
    Discard(Discard),
    /// This and the next two are for share groups.
    AwaitReady {
        member: u64,
        max_wait_ms: u32,
    },
    Acknowledge {
        member: u64,
        acks: Vec<ShareAck>,
        leaves: bool,
    },
    Restart(u64),
}

impl WorkRequest {
    pub fn seals(&self) -> bool {
        matches!(self, Self::Describe(DescribeWork { seals: true, .. }))
    }

    /// Whether it keeps a queue with `idle_expiry_ms` alive.
    pub fn is_use(&self) -> bool {
        match self {
            Self::Subscribe(request) => !request.is_cancelled,
            Self::Describe(request) => request.is_use,
            Self::Lease { .. } | Self::AwaitReady { .. } => true,
            Self::Acknowledge { .. } | Self::Restart(_) => false,
            Self::Settle(_) | Self::Extend { .. } | Self::Redrive { .. } | Self::List { .. } | Self::Discard(_) => {
                false
            }
        }
    }
}

#[derive(Debug)]
pub struct DescribeWork {
    /// Requests the keys of the unsettled messages in this range, unless it is empty.
    pub keys: Range<u64>,
    pub is_use: bool,
    pub seals: bool,
    pub lists_consumers: bool,
}

/// The messages to drop.
#[derive(Debug)]
pub enum Discard {
    Offsets(BTreeSet<u64>),
    /// All that are neither leased nor dead.
    Ready,
    All,
}

#[derive(Debug)]
pub struct Settle {
    pub member: u64,
    pub action: SettleAction,
    pub tags: Vec<u64>,
    pub delay_ms: Option<u64>,
    pub error: Option<Arc<str>>,
    pub is_unstarted: bool,
}

/// The options of a Lease request, which the protocol describes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pull {
    pub is_named: bool,
    pub spans_partitions: bool,
    pub holds_others: bool,
    pub no_ack: bool,
    pub is_shared: bool,
}

#[derive(Debug)]
pub struct WorkSubscription {
    pub subscription: SubscriptionId,
    pub member: u64,
    pub prefetch: u32,
    pub prefetch_bytes: u64,
    pub announces_starts: bool,
    pub is_throttled: bool,
    /// 0: the group's.
    pub lease_ms: u32,
    pub is_sole: bool,
    pub is_cancelled: bool,
    pub priority: i32,
    pub details: Option<Box<ConsumerDetails>>,
    /// The member keeps its leases with lower tags.
    pub keep_below: u64,
    /// Its position among the member's subscriptions; 0 if unknown.
    pub sequence: u64,
    pub state: Option<WorkerState>,
}

/// A request for a coordinator.
#[derive(Debug)]
pub struct GroupRequest {
    /// The group's full name. For a listing, the name after which it starts. For a fetch, `TENANT/NAMESPACE/`.
    pub group: String,
    /// The coordinator checks its permissions on topics that only the group's state names. `None`: it has all.
    pub principal: Option<Arc<Principal>>,
    pub op: GroupOp,
}

#[derive(Debug)]
pub enum GroupOp {
    Heartbeat(Heartbeat),
    Leave {
        member: String,
        instance: u64,
    },
    Commit {
        member: String,
        instance: u64,
        epoch: u64,
        offsets: Vec<GroupOffset>,
        /// The transaction that they belong to.
        producer: Option<TransactionalProducer>,
        is_kafka: bool,
    },
    /// With the offsets from this one on.
    Describe(lockgate_wire::proto::OffsetKey),
    List {
        limit: usize,
    },
    Delete,
    DeleteOffsets(Vec<TopicPartitions>),
    /// It has a step. A join has a profile, and its topics are sorted.
    Classic(ClassicGroup),
    /// Its topic names are sorted.
    Consumer(ConsumerHeartbeat),
    Share(ShareGroup),
    /// Its `max_bytes` is within the limits.
    Fetch(lockgate_wire::proto::FetchGroups),
    Rewind(lockgate_wire::proto::RewindOffsets),
}

#[derive(Debug)]
pub struct Heartbeat {
    /// The client's IP address.
    pub host: String,
    pub member: String,
    pub instance: u64,
    pub epoch: u64,
    /// Sorted.
    pub topics: Vec<u64>,
    pub owned: BTreeSet<PartitionId>,
    pub session_timeout_ms: u32,
    pub release_timeout_ms: u32,
    pub max_wait_ms: u32,
}
