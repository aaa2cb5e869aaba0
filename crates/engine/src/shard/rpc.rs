//! Routes the requests between partitions' leaders. If two nodes have no link, a third one relays.
//!
//! AMQP's direct replies take the same path, to the node of their connection.

use lockgate_catalog::features::TRANSACTIONS;
use lockgate_catalog::view::{Assignment, CATALOG};
use lockgate_wire::{ConnectionId, Error, ErrorKind, Frame, FrameKind, NodeId, Op, OutFrame, PartitionId, proto};

use super::Shard;
use crate::admission::{Admission, Admitted, Identity, Source};
use crate::api::mesh::Message;
use crate::api::{Origin, Outcome, Reply, ReplyTo, Request, native};
use crate::cluster::Peers;
use crate::partition::Completion;
use crate::runtime::{Requester, Ticket};
use crate::session::admit;

impl Shard {
    pub(super) fn route_leader_rpcs(&mut self) {
        while let Some(ticket) = self.outbox.leader_rpc.overdue(self.env.now.mono) {
            self.rpc_done(ticket, Err(Error::new(ErrorKind::OutcomeUnknown, "its leader did not respond in time")));
        }
        for (ticket, partition, request) in self.outbox.leader_rpc.take_unrouted() {
            let recipient = match &request {
                Request::AmqpReply(body, _) => body.to.map(|to| NodeId(to.node_id)),
                _ => self.view.assignment(partition).and_then(|assignment| self.likely_leader(ticket, assignment)),
            };
            match recipient {
                Some(leader) if leader != self.env.node.node && self.peers.is_some() => {
                    self.send_rpc(ticket, leader, &request);
                }
                Some(_) => self.serve_rpc(ReplyTo::LeaderRpc, ticket.0, Ok(request), false),
                None => {
                    let message = format!("node {} knows no leader that it can reach", self.env.node.node);
                    self.rpc_done(ticket, Err(Error::new(ErrorKind::LeaderUnknown, message)));
                }
            }
        }
    }

    /// This node does not know a leader that it has no link to. If a replica is such a node, a relay may know better.
    fn likely_leader(&self, ticket: Ticket, assignment: &Assignment) -> Option<NodeId> {
        let mut others = assignment.replicas.iter().map(|one| one.node).filter(|node| *node != self.env.node.node);
        self.router.leader(assignment).or_else(|| others.find(|node| self.relay_for(ticket, *node).is_some()))
    }

    fn send_rpc(&mut self, ticket: Ticket, leader: NodeId, request: &Request) {
        let via = self.relay_for(ticket, leader);
        let (body, to) = (proto::AskLeader { relay: via.is_some() }, via.unwrap_or(leader));
        let frame = OutFrame::new(FrameKind::Request, ticket.0, &body, request.encode(ticket.0).into_pieces());
        // Readers wait for that request, so it must not queue behind replication.
        let send = if matches!(request, Request::ReadIndex(_)) { Peers::send_ahead } else { Peers::send };
        if self.peers.as_mut().is_some_and(|peers| send(peers, &mut self.outbox, to, frame)) {
            self.outbox.leader_rpc.sent_to(ticket, to);
        } else {
            self.rpc_done(ticket, Err(unreachable(leader)));
        }
    }

    /// Successive requests take turns among the nodes, since some of those may lack the link too.
    fn relay_for(&self, ticket: Ticket, leader: NodeId) -> Option<NodeId> {
        let peers = self.peers.as_ref().filter(|peers| peers.shards_of(leader).is_none())?;
        if !self.env.has_features(TRANSACTIONS) || self.outbox.leader_rpc.is_relayed(ticket) {
            return None;
        }
        let others: Vec<NodeId> = self.view.nodes.keys().copied().filter(|node| peers.is_serving(*node)).collect();
        others.get(ticket.0 as usize % others.len().max(1)).copied()
    }

    pub(super) fn rpc_from_peer(&mut self, link: ConnectionId, request_id: u64, frame: Frame, relay: bool) {
        self.serve_rpc(ReplyTo::Peer(link), request_id, native::decode_request(frame).request, relay);
    }

    /// A broker acts with all permissions. They were checked when the dead-letter topic was set, or when the partition
    /// was added to its transaction.
    fn serve_rpc(&mut self, reply_to: ReplyTo, request_id: u64, request: Result<Request, Error>, relay: bool) {
        let origin = Origin::new(self.env.shard, reply_to, request_id, Op::AskLeader.number());
        let request = match request {
            Ok(request @ Request::AmqpReply(..)) if relay => {
                return self.outbox.leader_rpc.relay(self.env.now.mono, origin, CATALOG, request);
            }
            Ok(Request::AmqpReply(body, payload)) => return self.pass_amqp_reply(origin, body, payload),
            request => request,
        };
        let (view, node, time, identity) =
            (&*self.view, &*self.env.node, self.env.now.wall, &mut Identity::anonymous());
        let mut admission = Admission { view, node, identity, source: Source::Broker, connection: None, time };
        let admitted = request.and_then(|request| -> Result<(PartitionId, _, _), Error> {
            let Admitted::Partition(partition, admitted) = admit(&mut admission, &request)? else {
                return Err(Error::new(ErrorKind::Forbidden, "AskLeader carries only partition requests"));
            };
            Ok((partition, admitted, request))
        });
        match admitted {
            Ok((to, _, request)) if relay => self.outbox.leader_rpc.relay(self.env.now.mono, origin, to, request),
            Ok((partition, request, _)) => {
                self.notify_shard_of(partition, Message::Partition { origin, partition, request });
            }
            Err(error) => self.outbox.reject(origin, &error),
        }
    }

    pub(super) fn rpc_done(&mut self, ticket: Ticket, outcome: Outcome) {
        match (self.outbox.leader_rpc.complete(ticket), &mut self.metadata) {
            (Some(Requester::Partition(CATALOG)), Some(metadata)) => metadata.backups.rpc_done(ticket, outcome),
            (Some(Requester::Partition(from)), _) => self.complete(from, Completion::Rpc(ticket, Box::new(outcome))),
            (Some(Requester::Peer(origin)), _) => {
                self.reply(Reply::Response { origin, outcome: (origin.request_id != 0).then_some(outcome) });
            }
            (None, _) => {}
        }
    }

    pub(super) fn fail_rpcs_to(&mut self, node: NodeId) {
        for ticket in self.outbox.leader_rpc.in_flight_to(node) {
            self.rpc_done(ticket, Err(unreachable(node)));
        }
    }
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, format!("its leader, node {node}, is unreachable"))
}
