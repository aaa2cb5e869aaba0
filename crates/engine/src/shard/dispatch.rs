//! Takes an admitted request for a partition to this node's replica or to the gateway.

use lockgate_wire::proto::start_position::At;
use lockgate_wire::{Error, NodeId, Op, PartitionId, SubscriptionId, TopicId, proto};

use super::Core;
use crate::admission::Admitted;
use crate::api::mesh::Message;
use crate::api::{Closed, Departure, Origin, PartitionRequest, Properties, Request, SessionKey, StreamRequest};
use crate::gateway::LaneKey;
use crate::routing::{Requester, Route};
use crate::session::{Continued, admit};

pub(super) fn partition_request(
    core: &mut Core,
    origin: Origin,
    partition: PartitionId,
    request: &Request,
    admitted: PartitionRequest,
) -> Result<(), Error> {
    match request {
        Request::Publish(body, _) => check_partitioning(core, origin.key(), partition.topic, body.partitioning_version),
        Request::Fetch(body) => core.sessions.track_fetch(origin, body.offset),
        // Version 0 accepts any.
        Request::Subscribe(body) if body.partitioning_version > 0 => {
            check_partitioning(core, origin.key(), partition.topic, body.partitioning_version);
        }
        _ => {}
    }
    if let Some(subscription) = admitted.subscribes()
        && let Some(superseded) = core.sessions.subscribe(&core.env, origin.key(), subscription, partition)?
    {
        unsubscribe_silently(core, origin.key(), partition, superseded);
    }
    if let (Request::Subscribe(body), Some((id, _))) = (request, admitted.subscribes()) {
        // The response sets the position.
        core.sessions.track_position(origin.key(), id, 0, !body.filter.is_empty());
    }
    let purpose = match admitted.is_stream_read() {
        true => Purpose::StreamRead,
        false => Purpose::Other { must_forward: Properties::must_forward(request, partition) },
    };
    match route(core, origin.key(), partition, purpose) {
        Ok(Destination::Replica) => serve(core, origin, partition, admitted),
        Ok(Destination::Follower { is_streaming }) => {
            serve(core, origin, partition, admitted.for_follower(is_streaming))
        }
        Ok(Destination::Gateway { follower }) => {
            core.gateway.submit(&core.env, origin, LaneKey { partition, follower }, request.clone());
        }
        Err(error) => core.outbox.reject(origin, &error),
    }
    Ok(())
}

/// Sends the topic's partitions to a client that uses an older partitioning.
pub(super) fn check_partitioning(core: &mut Core, key: SessionKey, topic: TopicId, version: u32) {
    if core.view.topic(topic).is_some_and(|topic| version < topic.partitioning_version) {
        core.router.push_partitions(&core.env, &mut core.sessions, key, topic);
    }
}

fn route(core: &mut Core, key: SessionKey, partition: PartitionId, purpose: Purpose) -> Result<Destination, Error> {
    let Some(session) = core.peers.as_ref().and_then(|_| core.sessions.get_mut(key)) else {
        return Ok(Destination::Replica);
    };
    session.uses_partitions = true;
    // A read sees only what is committed, so it need not keep its place among the session's other requests.
    if purpose == Purpose::StreamRead
        && let Some(node) = core.router.follower_for(&core.env, partition, key, session)
    {
        let own = Destination::Follower { is_streaming: session.client.is_streaming };
        return Ok(if node == core.env.node.node { own } else { Destination::Gateway { follower: Some(node) } });
    }
    if core.gateway.is_busy(key, partition) {
        return Ok(Destination::Gateway { follower: None });
    }
    let must_forward = purpose == Purpose::Other { must_forward: true };
    match core.router.route(&core.view, partition, Requester::new(key, session, must_forward)) {
        Route::Local => Ok(Destination::Replica),
        Route::Gateway(_) => Ok(Destination::Gateway { follower: None }),
        Route::ForwardingDisabled(owner) => {
            Err(core.router.forwarding_disabled(&core.env, &mut core.outbox, partition, owner))
        }
        Route::Reject(error) => Err(error),
    }
}

/// Hands a request to this node's replica, on whichever shard it is.
pub(super) fn serve(core: &mut Core, origin: Origin, partition: PartitionId, mut request: PartitionRequest) {
    if let Some(heartbeat) = request.heartbeat_mut() {
        heartbeat.host = core.sessions.get(origin.key()).map(|session| session.client.host()).unwrap_or_default();
    }
    let shard = core.outbox.locations.of(partition);
    let is_behind_parked = core.sessions.get_mut(origin.key()).is_some_and(|session| {
        core.relocation.sessions.count(&core.env, origin.key(), session, shard);
        session
            .parked
            .iter()
            .any(|(_, one)| matches!(one, Message::Partition { partition: id, .. } if *id == partition))
    });
    if core.outbox.is_local(partition) && !is_behind_parked {
        return core.replicas.handle(&core.env, &mut core.outbox, &mut core.raft, origin, partition, request);
    }
    let message = Message::Partition { origin, partition, request };
    core.router.mesh.request(&core.env, &mut core.outbox, &mut core.sessions, origin.key(), shard, message);
}

/// Runs the gateway, and serves the requests whose partitions have moved here while they waited.
pub(super) fn forward(core: &mut Core) {
    for (origin, request) in core.with_gateway(|gateway, cx| gateway.run(cx)) {
        admit_and_serve(core, origin, &request, std::convert::identity);
    }
}

fn admit_and_serve(
    core: &mut Core,
    origin: Origin,
    request: &Request,
    adapt: fn(PartitionRequest) -> PartitionRequest,
) {
    match core.admission(origin.key()).map(|mut admission| admit(&mut admission, request)) {
        Some(Ok(Admitted::Partition(partition, request))) => serve(core, origin, partition, adapt(request)),
        Some(Err(error)) => core.outbox.reject(origin, &error),
        _ => core.outbox.done(origin),
    }
}

pub(super) fn unsubscribe(core: &mut Core, origin: Origin, partition: PartitionId, subscription: SubscriptionId) {
    if !core.gateway.relays(origin.key(), partition, subscription) {
        return serve(core, origin, partition, PartitionRequest::Stream(StreamRequest::Unsubscribe { subscription }));
    }
    core.with_gateway(|gateway, cx| gateway.unsubscribe(cx, origin.key(), partition, subscription, Departure::Closed));
    core.outbox.respond(origin, proto::UnsubscribeOk {});
}

/// Ends a subscription that its session has already removed.
pub(super) fn unsubscribe_silently(
    core: &mut Core,
    key: SessionKey,
    partition: PartitionId,
    subscription: SubscriptionId,
) {
    let origin =
        Origin::internal(core.env.shard, core.sessions.reference(&core.env, key), Op::Unsubscribe, subscription);
    core.sessions.charge(origin);
    unsubscribe(core, origin, partition, subscription);
}

pub(super) fn resubscribe(core: &mut Core, key: SessionKey, (resubscribe, entry): Continued<'_>) {
    let (session, partition, subscription) =
        (core.sessions.reference(&core.env, key), resubscribe.partition, resubscribe.subscription);
    core.sessions.track_position(key, subscription, entry.next_offset, !entry.filter.is_empty());
    let purpose = if entry.work.is_none() { Purpose::StreamRead } else { Purpose::Other { must_forward: false } };
    match route(core, key, partition, purpose) {
        Ok(Destination::Replica) if entry.work.is_none() => {
            core.notify_shard_of(partition, Message::Resubscribe { session, resubscribe });
        }
        Ok(destination) => {
            let request = Request::Subscribe(proto::Subscribe {
                subscription_id: subscription.0,
                topic_id: entry.topic_id,
                partition: entry.partition,
                start: Some(proto::StartPosition { at: Some(At::Offset(entry.next_offset)) }),
                credit_bytes: entry.credit_bytes,
                partitioning_version: 0,
                filter: entry.filter.clone(),
                work: entry.work.clone(),
                after_epoch: entry.after_epoch,
            });
            let origin = Origin::internal(core.env.shard, session, Op::Subscribe, subscription);
            core.sessions.charge(origin);
            core.sessions.get_mut(key).into_iter().for_each(|session| session.subscriptions.unsettle(subscription));
            match destination {
                Destination::Gateway { follower } => {
                    core.gateway.submit(&core.env, origin, LaneKey { partition, follower }, request);
                }
                Destination::Replica => admit_and_serve(core, origin, &request, std::convert::identity),
                Destination::Follower { .. } => {
                    admit_and_serve(core, origin, &request, |read| read.for_follower(false))
                }
            }
        }
        Err(error) => core.sessions.end_subscription(key, Closed::by(subscription, &error)),
    }
}

/// The component that gets a request for a partition.
enum Destination {
    Replica,
    /// This node's replica, although it does not lead.
    Follower {
        is_streaming: bool,
    },
    /// It forwards the request to this follower, or else to the leader.
    Gateway {
        follower: Option<NodeId>,
    },
}

/// What routing depends on in a request.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    /// A Fetch, or a Subscribe without a work group.
    StreamRead,
    Other {
        must_forward: bool,
    },
}
