//! Routes the [courier's](crate::courier) requests to a leader on this node or another, and their outcomes back.

use lockgate_wire::{ConnectionId, Error, ErrorKind, Frame, FrameKind, NodeId, Op, OutFrame, PartitionId, proto};

use super::Shard;
use crate::api::mesh::Message;
use crate::api::{Origin, Outcome, ReplyTo, Request};
use crate::courier::Ticket;
use crate::frontend::native;
use crate::routing::shard_of;
use crate::session::admission::{Admission, Admitted, Source};
use crate::session::identity::Identity;

impl Shard {
    pub(super) fn run_courier(&mut self) {
        while let Some(ticket) = self.core.courier.overdue(self.core.now.mono) {
            self.errand_done(ticket, Err(Error::new(ErrorKind::OutcomeUnknown, "its leader did not respond in time")));
        }
        for (ticket, partition, request) in self.core.courier.take_unrouted() {
            let leader = self.view.assignment(partition).and_then(|assignment| self.router.leader(assignment));
            match leader.filter(|leader| *leader != self.core.node.node).zip(self.peers.as_mut()) {
                Some((leader, peers)) => {
                    let payload = native::encode_request(ticket.0, &request).into_pieces();
                    let frame = OutFrame::new(FrameKind::Request, ticket.0, &proto::AskLeader {}, payload);
                    if peers.send(&mut self.core, leader, frame) {
                        self.core.courier.sent_to(ticket, leader);
                    } else {
                        self.errand_done(ticket, Err(unreachable(leader)));
                    }
                }
                None if leader.is_none() => {
                    let message = format!("partition {partition} has no leader");
                    self.errand_done(ticket, Err(Error::new(ErrorKind::LeaderUnknown, message)));
                }
                None => self.serve_errand(ReplyTo::Courier, ticket.0, Ok(request)),
            }
        }
    }

    pub(super) fn errand_from_peer(&mut self, link: ConnectionId, request_id: u64, frame: Frame) {
        self.serve_errand(ReplyTo::Peer(link), request_id, native::decode_request(frame).request);
    }

    /// A broker acts with all permissions. They were checked when the dead-letter topic was set.
    fn serve_errand(&mut self, reply_to: ReplyTo, request_id: u64, request: Result<Request, Error>) {
        let origin = Origin::new(self.core.shard, reply_to, request_id, Op::AskLeader.number());
        let (view, node, time, identity) =
            (&*self.view, &*self.core.node, self.core.now.wall, &mut Identity::anonymous());
        let mut admission = Admission { view, node, identity, source: Source::Broker, time };
        let admitted = request.and_then(|request| -> Result<(PartitionId, _), Error> {
            match admission.admit(&request)? {
                Admitted::Partition(partition, request) => Ok((partition, request)),
                _ => Err(Error::new(ErrorKind::Forbidden, "AskLeader carries only partition requests")),
            }
        });
        match admitted {
            Ok((partition, request)) => {
                self.tell(
                    shard_of(partition, self.core.node.shards),
                    Message::Partition { origin, partition, request },
                );
            }
            Err(error) => self.core.refuse(origin, &error),
        }
    }

    pub(super) fn errand_done(&mut self, ticket: Ticket, outcome: Outcome) {
        if let Some(from) = self.core.courier.complete(ticket) {
            self.replicas.with(from, |partition| partition.errand_done(&mut self.core, ticket, &outcome));
        }
    }

    pub(super) fn fail_errands_to(&mut self, node: NodeId) {
        for ticket in self.core.courier.in_flight_to(node) {
            self.errand_done(ticket, Err(unreachable(node)));
        }
    }
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, format!("its leader, node {node}, is unreachable"))
}
