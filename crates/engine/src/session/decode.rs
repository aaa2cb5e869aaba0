//! From a frame to a request: every field is checked against its bounds and against the view, here and nowhere else.

mod access;

use lockgate_catalog::access::{Action, PrincipalKind};
use lockgate_catalog::view::ClusterView;
use lockgate_wire::batch::validate;
use lockgate_wire::filter::Filter;
use lockgate_wire::frame::MAX_REQUEST_BODY_BYTES;
use lockgate_wire::name::{TopicName, check_cursor_name};
use lockgate_wire::proto::{self, Ack, start_position::At};
use lockgate_wire::{Error, ErrorKind, Frame, NodeId, Offset, Op, PartitionId, SubscriptionId, TopicId, WallMs};

use crate::config::NodeConfig;
use crate::limits::{Limits, PAGE};
use crate::request::{ControllerRequest, PartitionRequest, SecretRequest, Start};
use crate::route;
use crate::session::speaker::Speaker;

/// Largest subscription id a client may choose.
const MAX_SUBSCRIPTION: u64 = (1 << 48) - 1;
/// What a fetch gives unless it says otherwise.
const DEFAULT_FETCH_BYTES: u32 = 1 << 20;

/// What a frame asks for.
pub(crate) enum Request {
    Hello(proto::Hello),
    Reconcile(proto::Reconcile),
    Ping,
    Close,
    Topology(Vec<String>),
    ListTopics {
        after: String,
        limit: usize,
    },
    Describe {
        name: String,
    },
    ListSettings,
    ListNodes,
    /// Of this node, behind this partition.
    ListReplicas {
        node: NodeId,
        after: PartitionId,
        limit: usize,
    },
    Controller(ControllerRequest),
    Secret(SecretRequest),
    ListPrincipals {
        kind: PrincipalKind,
        after: String,
        limit: usize,
    },
    Partition(PartitionId, PartitionRequest),
    /// For a subscription of this connection; its partition is known there.
    Credit {
        subscription: SubscriptionId,
        bytes: u64,
    },
    Unsubscribe {
        subscription: SubscriptionId,
    },
}

impl Request {
    /// The topic of which the client knows an older partitioning than the view.
    pub(crate) fn is_behind(&self) -> Option<TopicId> {
        match self {
            Self::Partition(
                partition,
                PartitionRequest::Publish { is_behind: true, .. } | PartitionRequest::Subscribe { is_behind: true, .. },
            ) => Some(partition.topic),
            _ => None,
        }
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}

/// What a request is held against.
pub(crate) struct Door<'a> {
    pub(crate) view: &'a ClusterView,
    pub(crate) node: &'a NodeConfig,
    pub(crate) speaker: &'a mut Speaker,
    /// The time that a change is given.
    pub(crate) time: WallMs,
}

/// Decodes a request. What the speaker may not do is refused before it is said whether the thing exists.
pub(crate) fn request(frame: &Frame, door: &mut Door<'_>) -> Result<Request, Error> {
    let Some(op) = frame.op() else {
        let message = format!("operation {} is not known to this broker", frame.op);
        return Err(Error::new(ErrorKind::UnknownOp, message));
    };
    check_body(op, frame.body.len())?;
    Ok(match op {
        Op::Hello => Request::Hello(frame.message()?),
        Op::Reconcile => Request::Reconcile(frame.message()?),
        Op::Auth => Request::Secret(SecretRequest::Authenticate(frame.message()?)),
        Op::Ping => Request::Ping,
        Op::Close => Request::Close,
        Op::Topology => topology(frame.message()?, &door.node.limits)?,
        Op::ListTopics => {
            let proto::ListTopics { after, limit } = frame.message()?;
            Request::ListTopics { after, limit: page(limit) }
        }
        Op::DescribeTopic => {
            let proto::DescribeTopic { name } = frame.message()?;
            Request::Describe { name: named(door, &name, Action::View)? }
        }
        Op::CreateTopic | Op::DeleteTopic | Op::AlterTopic | Op::AddPartitions => change_topic(op, frame, door)?,
        Op::ListSettings | Op::ListNodes | Op::ListReplicas | Op::ReplaceNode | Op::ChangeSettings => {
            cluster(op, frame, door)?
        }
        Op::InitProducer => {
            door.speaker.check_any_topic(Action::Publish)?;
            Request::Controller(ControllerRequest::InitProducer)
        }
        Op::Publish => publish(frame, door)?,
        Op::Subscribe | Op::Credit | Op::Unsubscribe | Op::Fetch | Op::ListOffsets => read(op, frame, door)?,
        Op::CommitCursor | Op::GetCursor | Op::ListCursors | Op::DeleteCursor => cursor(op, frame, door)?,
        Op::CreateUser
        | Op::SetPassword
        | Op::CreateApiKey
        | Op::DeletePrincipal
        | Op::ListPrincipals
        | Op::ChangeGrants => access::request(op, frame, door)?,
        Op::Purge => {
            let proto::Purge { topic_id, partition, before } = frame.message()?;
            let request = PartitionRequest::Purge { before: before.map(Offset) };
            Request::Partition(located(door, topic_id, partition, Action::Manage)?, request)
        }
        Op::PeerHello
        | Op::PeerProof
        | Op::Replicate
        | Op::AskController
        | Op::Led
        | Op::DescribePartition
        | Op::Fenced
        | Op::Lagging
        | Op::CopyLog => {
            let message =
                format!("{} is for nodes of the cluster, which have a port of their own (peer.listen)", op.name());
            return Err(Error::new(ErrorKind::Forbidden, message));
        }
        Op::GoingAway | Op::TopologyUpdate | Op::Deliver | Op::SubscriptionClosed | Op::PartitionsAdded => {
            return Err(invalid(format!("{} is sent by brokers only", op.name())));
        }
    })
}

/// Looked at before the body is decoded: that is when it grows.
fn check_body(op: Op, bytes: usize) -> Result<(), Error> {
    if bytes <= MAX_REQUEST_BODY_BYTES {
        return Ok(());
    }
    let message = format!(
        "{} with a body of {bytes} bytes, a request's may have {MAX_REQUEST_BODY_BYTES}; ask for less at once (records go \
         into the payload)",
        op.name()
    );
    Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(MAX_REQUEST_BODY_BYTES as u64))
}

/// The full name of a topic with which the speaker may do this.
fn named(door: &Door<'_>, name: &str, action: Action) -> Result<String, Error> {
    let name = TopicName::parse(name)?;
    door.speaker.check_name(&name, action)?;
    Ok(name.to_string())
}

fn page(limit: u32) -> usize {
    if limit == 0 { PAGE } else { PAGE.min(limit as usize) }
}

fn topology(body: proto::Topology, limits: &Limits) -> Result<Request, Error> {
    if body.topics.len() > limits.topics_per_request as usize {
        let message = format!("{} topics in one request, at most {}", body.topics.len(), limits.topics_per_request);
        return Err(invalid(message).with_limit(limits.topics_per_request.into()));
    }
    Ok(Request::Topology(body.topics))
}

fn create(body: proto::CreateTopic) -> Result<proto::CreateTopic, Error> {
    match proto::TopicKind::try_from(body.kind) {
        Ok(_) => Ok(body),
        Err(_) => Err(invalid(format!("topic kind {} is none of stream (0), queue (1), cache (2)", body.kind))),
    }
}

/// Changes of a topic, for who may manage it.
fn change_topic(op: Op, frame: &Frame, door: &Door<'_>) -> Result<Request, Error> {
    Ok(Request::Controller(match op {
        Op::CreateTopic => {
            let body = create(frame.message()?)?;
            named(door, &body.name, Action::Manage)?;
            ControllerRequest::CreateTopic(body)
        }
        Op::DeleteTopic => {
            let proto::DeleteTopic { name } = frame.message()?;
            named(door, &name, Action::Manage)?;
            ControllerRequest::DeleteTopic { name }
        }
        Op::AlterTopic => {
            let proto::AlterTopic { name, set, if_version } = frame.message()?;
            named(door, &name, Action::Manage)?;
            ControllerRequest::AlterTopic { name, set, if_version }
        }
        _ => {
            let proto::AddPartitions { name, partitions } = frame.message()?;
            named(door, &name, Action::Manage)?;
            ControllerRequest::AddPartitions { name, partitions }
        }
    }))
}

/// Requests about the cluster itself, and not about what is in it.
fn cluster(op: Op, frame: &Frame, door: &Door<'_>) -> Result<Request, Error> {
    let only_looks = matches!(op, Op::ListSettings | Op::ListNodes | Op::ListReplicas);
    door.speaker.check_cluster(if only_looks { Action::View } else { Action::Manage })?;
    Ok(match op {
        Op::ListSettings => Request::ListSettings,
        Op::ListNodes => Request::ListNodes,
        Op::ListReplicas => {
            let proto::ListReplicas { node_id, after_topic_id, after_partition, limit } = frame.message()?;
            let after = PartitionId { topic: TopicId(after_topic_id), partition: after_partition };
            Request::ListReplicas { node: NodeId(node_id), after, limit: page(limit) }
        }
        Op::ReplaceNode => {
            let proto::ReplaceNode { node_id } = frame.message()?;
            Request::Controller(ControllerRequest::ReplaceNode(NodeId(node_id)))
        }
        _ => {
            let proto::ChangeSettings { set, if_version } = frame.message()?;
            Request::Controller(ControllerRequest::ChangeSettings { set, if_version })
        }
    })
}

/// The partition that a request names, if the speaker may do this with it.
pub(super) fn located(
    door: &mut Door<'_>,
    topic_id: u64,
    partition: u32,
    action: Action,
) -> Result<PartitionId, Error> {
    route::partition(door.speaker.topic(door.view, topic_id, action)?, partition)
}

fn publish(frame: &Frame, door: &mut Door<'_>) -> Result<Request, Error> {
    let body: proto::Publish = frame.message()?;
    let topic = door.speaker.topic(door.view, body.topic_id, Action::Publish)?;
    let partition = route::partition(topic, body.partition)?;
    let ack = Ack::try_from(body.ack)
        .map_err(|_| invalid(format!("acknowledgement level {} is none of 0, 1, 2", body.ack)))?;
    // A topic may allow more than the node does since its settings were lowered.
    let max = topic.config.max_batch_bytes.min(door.node.topic_limits().max_batch_bytes());
    let max = u32::try_from(max).unwrap_or(u32::MAX);
    let header = validate(&frame.payload, max).map_err(|error| error.to_error())?;
    // A field that was never filled in: all batches but the first would pass for duplicates.
    if header.producer_id == 0 {
        let message = "producer id 0 is nobody's; write -1 for a batch without numbers, or the id from InitProducer";
        return Err(Error::new(ErrorKind::BadBatch, message));
    }
    if ack != Ack::Quorum && header.producer().is_some() {
        return Err(invalid("a numbered batch (idempotent producer) is published at level quorum only"));
    }
    let batch = frame.payload.clone();
    let partitioning_version = body.partitioning_version;
    let is_behind = partitioning_version < topic.partitioning_version;
    let publish = PartitionRequest::Publish { ack, partitioning_version, is_behind, header, batch };
    Ok(Request::Partition(partition, publish))
}

/// An id that a client chose for a subscription.
pub(super) fn subscription_id(id: u64) -> Result<SubscriptionId, Error> {
    if (1..=MAX_SUBSCRIPTION).contains(&id) {
        return Ok(SubscriptionId(id));
    }
    Err(invalid(format!("subscription id {id} is not between 1 and 2^48 - 1")).with_limit(MAX_SUBSCRIPTION))
}

fn read(op: Op, frame: &Frame, door: &mut Door<'_>) -> Result<Request, Error> {
    let limits = &door.node.limits;
    Ok(match op {
        Op::Subscribe => {
            let body: proto::Subscribe = frame.message()?;
            let subscription = subscription_id(body.subscription_id)?;
            let topic = door.speaker.topic(door.view, body.topic_id, Action::Subscribe)?;
            let partition = route::partition(topic, body.partition)?;
            let (start, credit, filter) = (start(body.start)?, body.credit_bytes, Filter::new(body.filter)?);
            let is_behind = (1..topic.partitioning_version).contains(&body.partitioning_version);
            Request::Partition(
                partition,
                PartitionRequest::Subscribe { subscription, start, credit, filter, is_behind },
            )
        }
        Op::Credit => {
            let proto::Credit { subscription_id, bytes } = frame.message()?;
            Request::Credit { subscription: SubscriptionId(subscription_id), bytes }
        }
        Op::Unsubscribe => {
            let proto::Unsubscribe { subscription_id } = frame.message()?;
            Request::Unsubscribe { subscription: SubscriptionId(subscription_id) }
        }
        Op::Fetch => {
            let body: proto::Fetch = frame.message()?;
            let partition = located(door, body.topic_id, body.partition, Action::Subscribe)?;
            if body.max_wait_ms > limits.fetch_wait_ms {
                let message =
                    format!("max_wait_ms {} is above the limit of {}", body.max_wait_ms, limits.fetch_wait_ms);
                return Err(invalid(message).with_limit(limits.fetch_wait_ms.into()));
            }
            let max_bytes = fetch_bytes(body.max_bytes, limits);
            let offset = Offset(body.offset);
            Request::Partition(partition, PartitionRequest::Fetch { offset, max_bytes, max_wait_ms: body.max_wait_ms })
        }
        _ => {
            let body: proto::ListOffsets = frame.message()?;
            let partition = located(door, body.topic_id, body.partition, Action::Subscribe)?;
            Request::Partition(partition, PartitionRequest::ListOffsets { time: body.timestamp_ms.map(WallMs) })
        }
    })
}

/// A fetch's bound on its payload: what fits a frame with room for its header.
fn fetch_bytes(asked: u32, limits: &Limits) -> usize {
    let asked = if asked == 0 { DEFAULT_FETCH_BYTES } else { asked };
    asked.min(limits.max_frame_bytes / 2) as usize
}

fn start(start: Option<proto::StartPosition>) -> Result<Start, Error> {
    Ok(match start.and_then(|start| start.at) {
        None => return Err(invalid("a subscription needs a start position")),
        Some(At::Earliest(_)) => Start::Earliest,
        Some(At::Latest(_)) => Start::Latest,
        Some(At::Offset(offset)) => Start::Offset(Offset(offset)),
        Some(At::TimestampMs(time)) => Start::Time(WallMs(time)),
        Some(At::Last(count)) => Start::Last(count),
        Some(At::Cursor(name)) => {
            check_cursor_name(&name)?;
            Start::Cursor(name)
        }
    })
}

fn cursor(op: Op, frame: &Frame, door: &mut Door<'_>) -> Result<Request, Error> {
    let (topic_id, partition, request) = match op {
        Op::CommitCursor => {
            let proto::CommitCursor { topic_id, partition, name, offset, force } = frame.message()?;
            check_cursor_name(&name)?;
            (topic_id, partition, PartitionRequest::CommitCursor { name, offset: Offset(offset), force })
        }
        Op::GetCursor => {
            let proto::GetCursor { topic_id, partition, name } = frame.message()?;
            check_cursor_name(&name)?;
            (topic_id, partition, PartitionRequest::GetCursor { name })
        }
        Op::ListCursors => {
            let proto::ListCursors { topic_id, partition, after, limit } = frame.message()?;
            (topic_id, partition, PartitionRequest::ListCursors { after, limit: page(limit) })
        }
        _ => {
            let proto::DeleteCursor { topic_id, partition, name } = frame.message()?;
            check_cursor_name(&name)?;
            (topic_id, partition, PartitionRequest::DeleteCursor { name })
        }
    };
    Ok(Request::Partition(located(door, topic_id, partition, Action::Subscribe)?, request))
}

/// Bytes to charge a connection with until the request is answered: what it holds, and the room for its answer.
pub(crate) fn charge(frame: &Frame, request: &Request) -> u32 {
    let reserved = match request {
        Request::Partition(_, PartitionRequest::Fetch { max_bytes, .. }) => *max_bytes,
        _ => 0,
    };
    u32::try_from(frame.size() + reserved).unwrap_or(u32::MAX)
}
