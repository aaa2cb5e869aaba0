//! The path of a reply back to its session, and the end of a session.

use super::Shard;
use crate::api::mesh::Message;
use crate::api::{Origin, Reply, ReplyTo, Response, SessionKey, SessionRef};
use crate::metadata::{redact, redact_backup};
use crate::quota::Deferred;
use crate::runtime::{Movable, Ticket};

impl Shard {
    /// Routes pending replies, sends what sessions have queued, and detaches sessions whose tunnels have ended.
    pub(super) fn settle(&mut self) {
        loop {
            if self.sessions.has_outgoing() {
                self.frontend.flush(&self.env, &mut self.outbox, &mut self.sessions);
            }
            if let Some(message) = self.outbox.local.pop_front() {
                self.mesh(self.env.shard, message);
            } else if let Some(reply) = self.outbox.replies.pop_front() {
                match reply {
                    Reply::Response { origin, .. }
                        if origin.is_waiting && self.outbox.locations.has_moved(origin.session()) =>
                    {
                        self.notify_host_of(Movable::Session(origin.session()), Message::Reply(reply));
                    }
                    Reply::Response { origin: Origin { shard, .. }, .. }
                    | Reply::Waiting { origin: Origin { shard, .. } } => {
                        if shard == self.env.shard {
                            self.reply(reply)
                        } else {
                            self.outbox.send_mesh(shard, Message::Reply(reply))
                        }
                    }
                    Reply::Deliver { session, .. } | Reply::Closed { session, .. } => {
                        self.notify_host_of(Movable::Session(session), Message::Reply(reply));
                    }
                }
            } else if let Some(key) = self.frontend.tunnels.next_ended() {
                self.detach(key);
            } else {
                return;
            }
        }
    }

    /// Handles a reply for a session or a peer of this shard.
    pub(super) fn reply(&mut self, reply: Reply) {
        if let Reply::Response { origin, .. } | Reply::Waiting { origin } = &reply
            && let Some(slot) = origin.slot
        {
            self.router.mesh.release(&self.env, &mut self.outbox, &mut self.sessions, slot);
        }
        match reply {
            Reply::Response { origin, outcome } => match (origin.reply_to, outcome) {
                (ReplyTo::Peer(link), Some(outcome)) => self.respond_to_peer(link, origin, outcome),
                (ReplyTo::LeaderRpc, Some(outcome)) => self.rpc_done(Ticket(origin.request_id), outcome),
                (ReplyTo::Peer(_) | ReplyTo::LeaderRpc, None) => {}
                (ReplyTo::Session(_), outcome) if origin.is_refresh => self.refreshed(origin, outcome.as_ref()),
                (ReplyTo::Session(key), Some(Ok(Response::DescribeCluster(mut body)))) => {
                    self.sessions.get(key).into_iter().for_each(|session| redact(&mut body, &session.identity));
                    self.sessions.complete(&self.env, &mut self.outbox, origin, Some(Ok(body.into())));
                }
                (ReplyTo::Session(key), Some(Ok(Response::Backup(mut body)))) => {
                    let status = body.status.as_mut().zip(self.sessions.get(key));
                    status.into_iter().for_each(|(status, session)| redact_backup(status, &session.identity));
                    self.sessions.complete(&self.env, &mut self.outbox, origin, Some(Ok(body.into())));
                }
                (ReplyTo::Session(_), outcome) => self.metered_response(origin, outcome),
            },
            Reply::Deliver { session, delivery } => {
                self.pace(session.key, delivery.subscription(), Deferred::Delivery(delivery))
            }
            Reply::Closed { session, closed } => {
                self.quotas
                    .flush(session.key, closed.subscription)
                    .into_iter()
                    .for_each(|one| self.deliver(session.key, one));
                self.sessions.end_subscription(session.key, closed);
            }
            Reply::Waiting { origin: origin @ Origin { reply_to: ReplyTo::Session(_), .. } } => {
                self.sessions.waits(origin)
            }
            Reply::Waiting { .. } => {}
        }
    }

    /// A session's transport is gone.
    pub(super) fn detach(&mut self, key: SessionKey) {
        let Some(mut session) = self.sessions.detach(&self.env, &mut self.outbox, key) else { return };
        for origin in self.router.mesh.cancel(&self.env, &mut self.outbox, key, &mut session, false) {
            self.sessions.complete(&self.env, &mut self.outbox, origin, None);
        }
        self.router.updates.remove(key);
        self.cancel_session_move(SessionRef { shard: session.first_shard, key });
        self.with_quotas(|quotas, cx| quotas.detached(cx, key));
        let departure = session.departure;
        self.with_gateway(|gateway, cx| gateway.client_gone(cx, key, departure));
        // No partition knows a session that never authenticated.
        if session.was_authenticated {
            self.announce_detached(SessionRef { shard: session.first_shard, key }, departure);
        }
    }
}
