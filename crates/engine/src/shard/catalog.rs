//! The catalog's replica on shard 0: requests that peers relay to it, and its withdrawal.

use lockgate_wire::{Error, ErrorKind, Op, proto};

use super::Core;
use crate::api::{ControllerRequest, Origin, ReplyTo};
use crate::cluster::{Caller, Peers};
use crate::config::placement::METADATA_GROUP;

/// A peer relays a request for the controller, which it has authorized.
pub(super) fn relayed_request(
    core: &mut Core,
    Caller { node, link, request_id }: Caller,
    relayed: &proto::AskController,
) {
    let op = u16::try_from(relayed.op).unwrap_or(u16::MAX);
    let origin = Origin {
        is_refresh: op == Op::AskController.number(),
        access_version: relayed.access_version,
        ..Origin::new(core.env.shard, ReplyTo::Peer(link), request_id, op)
    };
    match ControllerRequest::from_peer(node, op, &relayed.body) {
        Ok(request) if core.metadata.is_some() => {
            core.with_metadata(|metadata, cx| metadata.handle(cx, origin, request))
        }
        Ok(_) => core.outbox.reject(origin, &Error::new(ErrorKind::InvalidRequest, "the controller is on shard 0")),
        Err(error) => core.outbox.reject(origin, &error),
    }
}

/// The catalog's replica has changes that the leader lacks. It withdraws, and is given up once it is set aside.
pub(super) fn contradicted(core: &mut Core, reason: String) {
    let Some(metadata) = core.metadata.as_mut().filter(|metadata| !metadata.controller.is_lost()) else { return };
    let presumed = core.peers.as_ref().and_then(Peers::presumed_catalog);
    core.replicas.set_aside.keep_catalog(
        &core.env,
        &core.raft,
        presumed.unwrap_or(metadata.controller.catalog()),
        reason,
    );
    core.raft.host.withdraw(METADATA_GROUP);
    metadata.controller.lose(&mut core.outbox, &core.raft);
}
