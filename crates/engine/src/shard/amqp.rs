//! Decides what AMQP's definitions need of the controller, and passes direct replies to their sessions.

use bytes::Bytes;
use lockgate_catalog::amqp::{AmqpChange, Effect};
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::{ControllerRequest, Origin, ReplyTo, Request};
use lockgate_engine_base::runtime::{Env, Movable, Outbox};
use lockgate_engine_session::session::{Sessions, local_session};
use lockgate_wire::{Op, proto};

/// Responds from the view if the request changes nothing that any broker lacks. Everything else is returned for the
/// controller, including refusals, because the view may be a moment behind.
pub(super) fn change(
    env: &Env,
    outbox: &mut Outbox,
    sessions: &mut Sessions,
    origin: Origin,
    request: &Request,
    mut change: Box<AmqpChange>,
) -> Option<ControllerRequest> {
    change.connection = Some(env.connection_address(origin.session()));
    let is_current = env.now.mono < env.routing_lease_end();
    let is_audited = match change.effect(&env.view) {
        Ok(Effect::Unchanged { since }) if is_current && since <= env.routed_version => {
            sessions.respond(env, outbox, origin, change.response(&env.view));
            return None;
        }
        Ok(effect) => effect.is_durable(&env.view),
        Err(_) => true,
    };
    if is_audited {
        sessions.audit(env, origin, request);
    }
    Some(ControllerRequest::Amqp(change))
}

/// Whether [`queue_changes`] may have anything.
pub(super) fn has_queue_changes(outbox: &Outbox, sessions: &Sessions) -> bool {
    !outbox.unused_queues.is_empty() || !outbox.sealed_queues.is_empty() || sessions.exclusive.deadline().is_some()
}

/// The requests to the controller that delete unused and orphaned queues, and end seals.
#[cold]
pub(super) fn queue_changes(env: &Env, outbox: &mut Outbox, sessions: &mut Sessions) -> Vec<Message> {
    let unused = outbox.unused_queues.drain(..).filter_map(|id| env.view.topic(id));
    let mut changes: Vec<_> = unused.map(|topic| AmqpChange::deletion(topic)).collect();
    while let Some(owner) = sessions.exclusive.next_release(env) {
        changes.push(AmqpChange::release(owner));
    }
    let deletions = changes.into_iter().map(|change| (Op::ChangeAmqp, ControllerRequest::Amqp(Box::new(change))));
    let unsealings = outbox.sealed_queues.drain(..).filter_map(|id| env.view.topic(id)).map(|topic| {
        let name = topic.name.clone();
        let if_version = Some(topic.version);
        (Op::AlterTopic, ControllerRequest::AlterTopic { name, set: Default::default(), if_version })
    });
    // The result shows in the view, so no response is needed.
    let message = |(op, request): (Op, ControllerRequest)| {
        let origin = Origin::new(env.shard, ReplyTo::LeaderRpc, 0, op.number());
        Message::Controller { origin, request }
    };
    deletions.chain(unsealings).filter(|_| !env.is_stopping).map(message).collect()
}

/// Passes a direct reply for this node to the shard of its connection.
pub(super) fn pass_reply(
    env: &Env,
    outbox: &mut Outbox,
    sessions: &mut Sessions,
    origin: Origin,
    body: proto::AmqpReply,
    payload: Bytes,
) {
    let session = body.to.and_then(|to| local_session(env, to)).filter(|session| session.shard.0 < env.node.shards);
    let Some(session) = session else { return outbox.respond(origin, proto::AmqpReplyOk { is_delivered: false }) };
    match outbox.locations.route(Movable::Session(session), Message::AmqpReply { origin, body, payload }) {
        Some((shard, Message::AmqpReply { origin, body, payload })) if shard == env.shard => {
            let is_delivered = sessions.push_amqp_reply(env, body, payload);
            outbox.respond(origin, proto::AmqpReplyOk { is_delivered });
        }
        Some((shard, message)) => outbox.send_mesh(shard, message),
        None => {}
    }
}
