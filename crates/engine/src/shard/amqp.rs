//! Wires AMQP's definitions and direct replies to the sessions, the controller and the other shards.

use bytes::Bytes;
use lockgate_catalog::amqp::{AmqpChange, Effect};
use lockgate_wire::{Op, proto};

use super::Core;
use crate::api::mesh::Message;
use crate::api::{ControllerRequest, Origin, ReplyTo, Request};
use crate::config::placement::METADATA_SHARD;
use crate::metadata::Metadata;
use crate::runtime::Movable;
use crate::session::local_session;

/// Responds from the view if the request changes nothing that any broker lacks. Everything else goes to the
/// controller, including refusals, because the view may be a moment behind.
pub(super) fn change(core: &mut Core, origin: Origin, request: &Request, mut change: Box<AmqpChange>) {
    change.connection = Some(core.env.connection_address(origin.session()));
    let is_current = core.env.now.mono < core.env.routing_lease_end();
    let is_audited = match change.effect(&core.view) {
        Ok(Effect::Unchanged { since }) if is_current && since <= core.env.routed_version => {
            return core.sessions.respond(&core.env, &mut core.outbox, origin, change.response(&core.view));
        }
        Ok(effect) => effect.is_durable(&core.view),
        Err(_) => true,
    };
    if is_audited {
        core.sessions.audit(&core.view, origin, request);
    }
    core.controller_request(origin, ControllerRequest::Amqp(change));
}

/// Shares the routed version, and asks the controller to delete unused and orphaned queues, and to end seals.
pub(super) fn tick(core: &mut Core) {
    let routed = core.metadata.as_ref().map_or(0, Metadata::routed_version);
    if routed > core.env.routed_version {
        core.env.routed_version = routed;
        core.outbox.broadcast(|| Message::Routed { version: routed });
    }
    let has_queues = !core.outbox.unused_queues.is_empty() || !core.outbox.sealed_queues.is_empty();
    if has_queues || core.sessions.exclusive.deadline().is_some() {
        request_queue_changes(core);
    }
}

#[cold]
fn request_queue_changes(core: &mut Core) {
    let unused = core.outbox.unused_queues.drain(..).filter_map(|id| core.view.topic(id));
    let mut changes: Vec<_> = unused.map(|topic| AmqpChange::deletion(topic)).collect();
    while let Some(owner) = core.sessions.exclusive.next_release(&core.env) {
        changes.push(AmqpChange::release(owner));
    }
    let deletions = changes.into_iter().map(|change| (Op::ChangeAmqp, ControllerRequest::Amqp(Box::new(change))));
    let unsealings = core.outbox.sealed_queues.drain(..).filter_map(|id| core.view.topic(id)).map(|topic| {
        let (name, if_version) = (topic.name.clone(), Some(topic.version));
        (Op::AlterTopic, ControllerRequest::AlterTopic { name, set: Default::default(), if_version })
    });
    let requests: Vec<_> = deletions.chain(unsealings).collect();
    if core.env.is_stopping {
        return;
    }
    // The result shows in the view, so no response is needed.
    for (op, request) in requests {
        let origin = Origin::new(core.env.shard, ReplyTo::LeaderRpc, 0, op.number());
        core.notify(METADATA_SHARD, Message::Controller { origin, request });
    }
}

/// Passes a direct reply for this node to the shard of its connection.
pub(super) fn pass_reply(core: &mut Core, origin: Origin, body: proto::AmqpReply, payload: Bytes) {
    match body.to.and_then(|to| local_session(&core.env, to)).filter(|session| session.shard.0 < core.env.node.shards) {
        Some(session) => core.notify_host_of(Movable::Session(session), Message::AmqpReply { origin, body, payload }),
        None => core.outbox.respond(origin, proto::AmqpReplyOk { is_delivered: false }),
    }
}
