//! Routes the requests between partitions' leaders. If two nodes have no link, a third one relays.
//!
//! AMQP's direct replies take the same path, to the node of their connection.

use lockgate_catalog::features::TRANSACTIONS;
use lockgate_catalog::view::{Assignment, CATALOG};
use lockgate_wire::{ConnectionId, Error, ErrorKind, Frame, FrameKind, NodeId, Op, OutFrame, PartitionId, proto};

use super::{Core, amqp, completions};
use crate::admission::{Admission, Admitted, Identity, Source};
use crate::api::mesh::Message;
use crate::api::{Origin, Outcome, Reply, ReplyTo, Request, native};
use crate::cluster::Peers;
use crate::partition::Completion;
use crate::runtime::{Requester, Ticket};
use crate::session::admit;

pub(super) fn route(core: &mut Core) {
    while let Some(ticket) = core.outbox.leader_rpc.overdue(core.env.now.mono) {
        done(core, ticket, Err(Error::new(ErrorKind::OutcomeUnknown, "its leader did not respond in time")));
    }
    for (ticket, partition, request) in core.outbox.leader_rpc.take_unrouted() {
        let recipient = match &request {
            Request::AmqpReply(body, _) => body.to.map(|to| NodeId(to.node_id)),
            _ => core.view.assignment(partition).and_then(|assignment| likely_leader(core, ticket, assignment)),
        };
        match recipient {
            Some(leader) if leader != core.env.node.node && core.peers.is_some() => {
                send(core, ticket, leader, &request);
            }
            Some(_) => serve(core, ReplyTo::LeaderRpc, ticket.0, Ok(request), false),
            None => {
                let message = format!("node {} knows no leader that it can reach", core.env.node.node);
                done(core, ticket, Err(Error::new(ErrorKind::LeaderUnknown, message)));
            }
        }
    }
}

/// This node does not know a leader that it has no link to. If a replica is such a node, a relay may know better.
fn likely_leader(core: &Core, ticket: Ticket, assignment: &Assignment) -> Option<NodeId> {
    let mut others = assignment.replicas.iter().map(|one| one.node).filter(|node| *node != core.env.node.node);
    core.router.leader(assignment).or_else(|| others.find(|node| relay_for(core, ticket, *node).is_some()))
}

fn send(core: &mut Core, ticket: Ticket, leader: NodeId, request: &Request) {
    let via = relay_for(core, ticket, leader);
    let (body, to) = (proto::AskLeader { relay: via.is_some() }, via.unwrap_or(leader));
    let frame = OutFrame::new(FrameKind::Request, ticket.0, &body, request.encode(ticket.0).into_pieces());
    // Readers wait for that request, so it must not queue behind replication.
    let send = if matches!(request, Request::ReadIndex(_)) { Peers::send_ahead } else { Peers::send };
    if core.peers.as_mut().is_some_and(|peers| send(peers, &mut core.outbox, to, frame)) {
        core.outbox.leader_rpc.sent_to(ticket, to);
    } else {
        done(core, ticket, Err(unreachable(leader)));
    }
}

/// Successive requests take turns among the nodes, since some of those may lack the link too.
fn relay_for(core: &Core, ticket: Ticket, leader: NodeId) -> Option<NodeId> {
    let peers = core.peers.as_ref().filter(|peers| peers.shards_of(leader).is_none())?;
    if !core.env.has_features(TRANSACTIONS) || core.outbox.leader_rpc.is_relayed(ticket) {
        return None;
    }
    let others: Vec<NodeId> = core.view.nodes.keys().copied().filter(|node| peers.is_serving(*node)).collect();
    others.get(ticket.0 as usize % others.len().max(1)).copied()
}

pub(super) fn receive(core: &mut Core, link: ConnectionId, request_id: u64, frame: Frame, relay: bool) {
    serve(core, ReplyTo::Peer(link), request_id, native::decode_request(frame).request, relay);
}

/// A broker acts with all permissions. They were checked when the dead-letter topic was set, or when the partition
/// was added to its transaction.
fn serve(core: &mut Core, reply_to: ReplyTo, request_id: u64, request: Result<Request, Error>, relay: bool) {
    let origin = Origin::new(core.env.shard, reply_to, request_id, Op::AskLeader.number());
    let request = match request {
        Ok(request @ Request::AmqpReply(..)) if relay => {
            return core.outbox.leader_rpc.relay(core.env.now.mono, origin, CATALOG, request);
        }
        Ok(Request::AmqpReply(body, payload)) => return amqp::pass_reply(core, origin, body, payload),
        request => request,
    };
    let (view, node, time, identity) = (&*core.view, &*core.env.node, core.env.now.wall, &mut Identity::anonymous());
    let mut admission = Admission { view, node, identity, source: Source::Broker, connection: None, time };
    let admitted = request.and_then(|request| -> Result<(PartitionId, _, _), Error> {
        let Admitted::Partition(partition, admitted) = admit(&mut admission, &request)? else {
            return Err(Error::new(ErrorKind::Forbidden, "AskLeader carries only partition requests"));
        };
        Ok((partition, admitted, request))
    });
    match admitted {
        Ok((to, _, request)) if relay => core.outbox.leader_rpc.relay(core.env.now.mono, origin, to, request),
        Ok((partition, request, _)) => {
            core.notify_shard_of(partition, Message::Partition { origin, partition, request });
        }
        Err(error) => core.outbox.reject(origin, &error),
    }
}

pub(super) fn done(core: &mut Core, ticket: Ticket, outcome: Outcome) {
    match (core.outbox.leader_rpc.complete(ticket), &mut core.metadata) {
        (Some(Requester::Partition(CATALOG)), Some(metadata)) => metadata.backups.rpc_done(ticket, outcome),
        (Some(Requester::Partition(from)), _) => {
            completions::complete(core, from, Completion::Rpc(ticket, Box::new(outcome)))
        }
        (Some(Requester::Peer(origin)), _) => {
            core.outbox
                .replies
                .push_back(Reply::Response { origin, outcome: (origin.request_id != 0).then_some(outcome) });
        }
        (None, _) => {}
    }
}

pub(super) fn fail_all_to(core: &mut Core, node: NodeId) {
    for ticket in core.outbox.leader_rpc.in_flight_to(node) {
        done(core, ticket, Err(unreachable(node)));
    }
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, format!("its leader, node {node}, is unreachable"))
}
