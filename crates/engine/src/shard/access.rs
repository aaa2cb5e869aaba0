//! Applies changed permissions to sessions and to their waiting requests.

use lockgate_wire::{Error, ErrorKind};

use super::Core;
use crate::api::Departure;
use crate::api::mesh::{AccessChanges, Message};
use crate::assertions::impossible;
use crate::runtime::Movable;

/// The access rules have changed, or a token has expired. Sessions lose what they are no longer permitted, and
/// requests that were authorized under the old rules and have not left yet are rejected.
pub(super) fn apply(core: &mut Core) {
    let message = "this connection's permissions changed while the request was waiting; retry";
    let (error, mut changes) = (Error::new(ErrorKind::Overloaded, message), AccessChanges::new());
    for key in core.sessions.refresh_identities(&core.env, &core.view) {
        let ended = core.sessions.end_unauthorized(key, &core.view);
        let Some(session) = core.sessions.get_mut(key) else {
            impossible("a refreshed identity has no session");
            continue;
        };
        for origin in core.router.mesh.cancel(&core.env, &mut core.outbox, key, session, true) {
            core.outbox.reject(origin, &error);
        }
        core.with_gateway(|gateway, cx| {
            gateway.cancel(cx, key, &error);
            ended.iter().for_each(|&(partition, subscription)| {
                gateway.unsubscribe(cx, key, partition, subscription, Departure::Interrupted)
            });
        });
        changes.insert(core.sessions.reference(&core.env, key), ended);
    }
    // Once for all: thousands of sessions may share a key, and every partition is asked.
    if !changes.is_empty() {
        core.outbox.broadcast(|| Message::AccessChanged(changes.clone()));
        for id in Vec::from_iter(core.outbox.locations.held_partitions()) {
            core.outbox.send_to(Movable::Partition(id), Message::AccessChanged(changes.clone()));
        }
        core.replicas.access_changed(&core.env, &mut core.outbox, &core.raft, &changes);
    }
}
