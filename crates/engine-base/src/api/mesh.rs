//! Messages between the shards of one node.
//!
//! The number in flight is bounded without dropping any: a request holds one of its sender's slots until it completes
//! or waits for data, a subscription has at most one delivery in flight, and a transport attaches one session.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_backup::store::Outcome;
use lockgate_catalog::Command;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{MonoTime, NodeId, PartitionId, ReplicaId, ShardId, SubscriptionId, Term, TopicId, proto};

use super::admitted::{ControllerRequest, Fence, NodeRequest, PartitionRequest, Resubscribe};
use super::origin::{Departure, Origin, Serial, SessionKey, SessionRef, Subscriptions};
use super::output::ObjectToken;
use super::response::Reply;

/// The content of a message that carries a component's own state. The mesh depends on no component.
pub trait Parcel: Any + fmt::Debug + Send {}

/// Takes out the content, whose type follows from the message.
pub fn unpack<T: Parcel>(parcel: Box<dyn Parcel>) -> T {
    *(parcel as Box<dyn Any>).downcast().expect("each message has one type of parcel")
}

/// Sessions whose permissions changed, each with the subscriptions that it lost. Their fetches stop waiting.
pub type AccessChanges = BTreeMap<SessionRef, Vec<(PartitionId, SubscriptionId)>>;

/// A shard's writes to its synced journal since its last report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeviceUse {
    /// The part of the time with many bytes in flight.
    pub busy_percent: u64,
    /// Whether most writes have ended with the budget used up.
    pub is_saturated: bool,
    /// The size of the bulk writes.
    pub bytes: u64,
    /// Never 0.
    pub bytes_per_ms: u64,
    /// The duration of a write that waits for no other.
    pub latency_us: u64,
}

/// The bulk writes that a shard may have in flight while the volume is the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteBudget {
    pub limited_until: MonoTime,
    /// Whether the volume has been the limit for more than a burst.
    pub is_sustained: bool,
    pub bytes: u64,
    pub writes: usize,
}

/// The terms on which a shard may delete data.
#[derive(Clone, Copy)]
pub struct ViewLease {
    pub until: MonoTime,
    /// How far the node's wall clock is ahead of most of its peers'. Nothing ages by that part.
    pub clock_lead_ms: u64,
    /// The previous lease has not ended, so nothing waits for this one.
    pub is_seamless: bool,
}

/// How long an object is likely to be needed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lifetime {
    /// As long as its point.
    Point,
    /// For some days more.
    Days,
    Longer,
}

/// A small object that may share a pack.
pub struct PackMember {
    /// For the response, on the sender's shard.
    pub token: ObjectToken,
    pub archive: u64,
    pub lifetime: Lifetime,
    pub name: String,
    pub pieces: Vec<Bytes>,
}

impl PackMember {
    pub fn bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

/// A shard's part of the node's heartbeat.
#[derive(Clone, PartialEq, Default)]
pub struct ShardHealth {
    /// Why its disk accepts no new replicas; empty: it does.
    pub impairment: &'static str,
    pub leaderless: Vec<proto::LeaderlessReplica>,
    /// Partitions that are under-replicated only because a follower lags.
    pub out_of_sync: u32,
}

/// The source of a report on tenants' usage: a shard of this node, or another node as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reporter {
    Shard(ShardId),
    Node(NodeId),
}

/// A message between two shards. Opaque outside the engine, and boxed so that inputs and outputs stay small.
pub struct MeshFrame(pub Box<Message>);

pub enum Message {
    /// A request for a partition of the target. Completed by one [`Reply::Response`].
    Partition {
        origin: Origin,
        partition: PartitionId,
        request: PartitionRequest,
    },
    /// A request for the controller on shard 0. Completed likewise.
    Controller {
        origin: Origin,
        request: ControllerRequest,
    },
    Reply(Reply),
    /// Work that a partition has started on its previous shard has ended.
    Completed(PartitionId, Box<dyn Parcel>),
    Relocation(Box<dyn Parcel>),
    /// The session took a delivery, so the subscription's slot is free.
    DeliveryTaken {
        partition: PartitionId,
        session: SessionRef,
        subscription: SubscriptionId,
    },
    Subscription {
        partition: PartitionId,
        session: SessionRef,
        subscription: SubscriptionId,
        event: SubscriptionEvent,
    },
    /// The session lost its transport: its subscriptions and waiting fetches end.
    Detached {
        session: SessionRef,
        departure: Departure,
    },
    Resume(Resume),
    /// Answered by the subscription's deliveries or its end.
    Resubscribe {
        session: SessionRef,
        resubscribe: Resubscribe,
    },
    AccessChanged(AccessChanges),
    /// The sender has opened the replicas that this view version assigns to it.
    ViewTaken {
        version: u64,
    },
    /// A partition of the sender has its fence for a partition expansion.
    Fenced {
        partition: PartitionId,
        fence: Fence,
    },
    /// A report about this node, for the controller.
    OfNode(Command),
    /// The sender's health has changed.
    Health(ShardHealth),
    /// The views that precede this message are current enough to delete data.
    ViewLease(ViewLease),
    /// Every broker honors AMQP's definitions up to this catalog version.
    Routed {
        version: u64,
    },
    /// A direct reply for a connection of the target. Completed by one [`Reply::Response`].
    AmqpReply {
        origin: Origin,
        body: proto::AmqpReply,
        payload: Bytes,
    },
    /// This peer has reported a lasting fault.
    Penalty(NodeId, proto::Handicap),
    /// A peer's requests and offers, without their partitions.
    Detours(NodeId, proto::Detours),
    /// For shard 0.
    Pack(PackMember),
    /// The response to that.
    Packed(ObjectToken, Outcome),
    /// For the collector on shard 0: whether the files of all the sender's partitions are accounted for.
    RecoveryChecked {
        is_complete: bool,
    },
    /// For the volume's scheduler on shard 0.
    DeviceUse(DeviceUse),
    /// The response to that.
    WriteBudget(WriteBudget),
    /// For all shards: clients' writes leave none of the volume's bandwidth, until this time.
    DeviceSaturated(MonoTime),
    /// For shard 0, with each measurement of the disk.
    Volume(VolumeUse),
    /// What a node, which may be this one, has no space for.
    DiskShortage(NodeId, Arc<proto::DiskShortage>),
    /// The sender's measurements of its replicas and the disk.
    Usage(proto::NodeUsage),
    /// Raft messages from another node for replicas of the target.
    Replicas {
        from: NodeId,
        envelopes: Vec<Envelope>,
    },
    /// Another replica of a partition of the target has compacted its log.
    Compacted(PartitionId, proto::Compacted),
    /// A cache replica on another node reports its memory limit.
    CacheLimit(PartitionId, proto::CacheLimit),
    QuotaUsage(Reporter, Arc<proto::QuotaUsage>),
    /// A replica of the target needs a snapshot transfer.
    Lagging {
        from: NodeId,
        partition: PartitionId,
        replica: ReplicaId,
    },
    /// A node leads a partition in no term up to this one.
    Resigned {
        partition: PartitionId,
        term: Term,
        node: NodeId,
    },
    /// A follower on this node cannot serve a partition's readers at the moment.
    HandedBack {
        partition: PartitionId,
        node: NodeId,
    },
    /// A partition, or the catalog, has this leader.
    LeaderIs {
        partition: PartitionId,
        term: Term,
        node: NodeId,
    },
    /// A peer requests the description of a partition of the target.
    DescribeFor {
        origin: Origin,
        partition: PartitionId,
    },
    /// Requests the target's part of a node inspection. Answered by `Inspected`.
    Inspect {
        gather: u64,
        request: Box<NodeRequest>,
    },
    Inspected {
        gather: u64,
        part: Box<super::Response>,
    },
    /// Requests the description of a partition of the target. Answered by `Described`.
    Describe {
        gather: u64,
        partition: PartitionId,
    },
    Described {
        gather: u64,
        description: proto::PartitionDescription,
    },
}

/// The steps that move a session to its newest transport. All pass through the registry of the session's home shard.
#[derive(Debug)]
pub enum Resume {
    /// A handshake on the sender claims a session. Answered once by `Granted`.
    Claim { serial: Serial, by: Origin },
    /// The session's state; `None`: the session no longer exists.
    Granted { serial: Serial, to: Origin, subscriptions: Option<Subscriptions> },
    /// A newer transport has claimed the session: this one has to release it.
    Recall { serial: Serial, key: SessionKey },
    /// The transport has released the session; `None`: the session was closed.
    Released { serial: Serial, by: SessionRef, subscriptions: Option<Subscriptions> },
}

/// A node's volume, and the bytes that one shard's topics retain on it.
pub struct VolumeUse {
    pub capacity_bytes: u64,
    pub free_bytes: u64,
    pub reserve: lockgate_storage::reserve::ReserveStatus,
    pub topics: BTreeMap<TopicId, u64>,
    /// The largest state, whose next checkpoint is written before the previous one is deleted.
    pub checkpoint_bytes: u64,
}

impl MeshFrame {
    /// Whether its shard has to be woken. A frame that only updates state may wait, because every round starts with the
    /// frames that have arrived, and even an idle shard has a round each second.
    #[inline]
    pub fn is_urgent(&self) -> bool {
        match &*self.0 {
            Message::ViewLease(lease) => !lease.is_seamless,
            Message::Volume(volume) => !volume.topics.is_empty(),
            Message::Usage(_) => false,
            _ => true,
        }
    }
}

/// One line without payloads or secrets.
impl fmt::Debug for MeshFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            Message::Partition { origin, partition, .. } => write!(f, "{origin} for partition {partition}"),
            Message::Controller { origin, .. } => write!(f, "{origin} for the controller"),
            Message::Reply(Reply::Response { origin, outcome: Some(Err(error)) }) => {
                write!(f, "response to {origin}: {}", error.kind.name())
            }
            Message::Reply(Reply::Response { origin, .. }) => write!(f, "response to {origin}"),
            Message::Reply(Reply::Waiting { .. }) => f.write_str("a waiting request releases its slot"),
            Message::Reply(Reply::Deliver { session, delivery }) => {
                let subscription = delivery.subscription();
                let bytes = delivery.payload_bytes();
                write!(f, "delivery to {} subscription {subscription}, {bytes} bytes", session.key)
            }
            Message::Reply(Reply::Closed { session, closed }) => {
                write!(f, "{} subscription {} ended", session.key, closed.subscription)
            }
            Message::DeliveryTaken { partition, session: SessionRef { key, .. }, subscription } => {
                write!(f, "{key} subscription {subscription} took its delivery of partition {partition}")
            }
            Message::Detached { session: SessionRef { key, .. }, .. } => write!(f, "{key} is detached"),
            Message::Completed(partition, work) => write!(f, "{work:?} of partition {partition} has ended"),
            Message::Relocation(step) => write!(f, "{step:?}"),
            Message::Resume(step) => write!(f, "{step:?}"),
            Message::Resubscribe {
                session: SessionRef { key, .. },
                resubscribe: Resubscribe { subscription, partition, next, .. },
            } => {
                write!(f, "{key} subscription {subscription} continues at {next} of partition {partition}")
            }
            Message::AccessChanged(changes) => {
                let ended: usize = changes.values().map(Vec::len).sum();
                write!(f, "permissions of {} sessions changed, {ended} subscriptions ended", changes.len())
            }
            Message::ViewTaken { version } => write!(f, "view {version} is applied"),
            Message::Fenced { partition, fence } => {
                write!(f, "partition {partition} has its fence for version {} at {}", fence.version, fence.offset)
            }
            Message::OfNode(command) => write!(f, "for the controller: {command:?}"),
            Message::Usage(usage) => write!(f, "usage of {} replicas", usage.replicas.len()),
            Message::Detours(node, report) => write!(f, "node {node} has {report:?}"),
            Message::Pack(member) => write!(f, "pack {}", member.name),
            Message::Packed(_, outcome) => write!(f, "{outcome:?}"),
            Message::DeviceUse(report) => write!(f, "{report:?}"),
            Message::WriteBudget(budget) => write!(f, "{budget:?}"),
            Message::DeviceSaturated(until) => write!(f, "the volume is saturated until {until:?}"),
            Message::RecoveryChecked { is_complete } => write!(f, "recovery check complete: {is_complete}"),
            Message::Volume(volume) => write!(f, "{} bytes are free", volume.free_bytes),
            Message::DiskShortage(node, shortage) => write!(f, "node {node} has {shortage:?}"),
            Message::Penalty(node, penalty) => write!(f, "node {node} has {penalty:?}"),
            Message::Subscription { partition, session: SessionRef { key, .. }, subscription, event } => {
                write!(f, "{key} {subscription} of {partition}: {event:?}")
            }
            Message::Routed { version } => write!(f, "every broker routes by view {version}"),
            Message::AmqpReply { origin, payload, .. } => {
                write!(f, "{origin}: a direct reply of {} bytes", payload.len())
            }
            Message::ViewLease(lease) => write!(f, "view lease until {:?}", lease.until),
            Message::Health(health) => {
                write!(f, "{} leaderless replicas; {}", health.leaderless.len(), health.impairment)
            }
            Message::Replicas { from, envelopes } => write!(f, "{} Raft messages from node {from}", envelopes.len()),
            Message::CacheLimit(partition, report) => write!(f, "partition {partition}: {report:?}"),
            Message::QuotaUsage(by, report) => {
                write!(f, "{by:?} reports the usage of {} tenants", report.tenants.len())
            }
            Message::Compacted(partition, report) => write!(f, "partition {partition}: {report:?}"),
            Message::Lagging { from, partition, .. } => write!(f, "partition {partition} lags behind node {from}"),
            Message::HandedBack { partition, node } => write!(f, "node {node} hands back the readers of {partition}"),
            Message::Resigned { partition, node, .. } => write!(f, "node {node} no longer leads partition {partition}"),
            Message::LeaderIs { partition, term, node } => {
                write!(f, "partition {partition} is led by node {node} in term {term}")
            }
            Message::DescribeFor { origin, partition } => write!(f, "describe partition {partition} for {origin}"),
            Message::Describe { gather, partition } => write!(f, "describe partition {partition} (gather {gather})"),
            Message::Inspect { gather, .. } => write!(f, "inspect (gather {gather})"),
            Message::Inspected { gather, .. } => write!(f, "inspection for gather {gather}"),
            Message::Described { gather, .. } => write!(f, "description for gather {gather}"),
        }
    }
}

/// What a session's shard tells a partition about a subscription.
#[derive(Clone, Copy, Debug)]
pub enum SubscriptionEvent {
    /// The last delivery was dropped for lack of memory, and is repeated once the slot is free.
    Dropped,
    /// It has ended without its client's request. The client never got the leases from this tag on.
    Interrupted { undelivered_tag: Option<u64> },
}
