//! Shows the frames on client connections and forward links to the forwarding invariants.

use lockgate_wire::{ConnectionId, Frame, NodeId, Op, OutFrame, proto};

use super::network::{Endpoint, side_of};
use super::outputs::is_of;
use super::{Cluster, ShardRef};
use crate::history::Observation;
use crate::invariants::forwarding_is_faithful;

impl Cluster {
    /// A shard sends a frame.
    pub(super) fn check_forwarding(&mut self, shard_ref: ShardRef, connection: ConnectionId, frame: &OutFrame) {
        let (link, side) = side_of(connection);
        let verdict = if is_of(frame, Op::Forward) {
            let Ok(envelope) = Frame::nested(frame.to_bytes()) else { return };
            let tunnel = (link, envelope.message::<proto::Forward>().unwrap_or_default().session);
            let Ok(nested) = Frame::nested(envelope.payload) else { return };
            // The gateway has dialled.
            if side == 1 {
                return self.forwarding.owner_sent(tunnel, &nested);
            }
            if nested.op() == Some(Op::ForwardedSession) {
                self.record(Observation::Forwards { node: NodeId(shard_ref.node as u32 + 1) });
            }
            self.forwarding.gateway_sent(tunnel, &nested)
        } else if is_of(frame, Op::AskLeader) {
            let nested = Frame::nested(frame.to_bytes()).and_then(|outer| Frame::nested(outer.payload));
            if side == 0 && nested.is_ok_and(|nested| nested.op() == Some(Op::ReadIndex)) {
                self.faults.count("follower reads");
                self.record(Observation::Forwards { node: NodeId(shard_ref.node as u32 + 1) });
            }
            Ok(())
        } else if is_of(frame, Op::Publish) {
            let Ok(response) = Frame::nested(frame.to_bytes()) else { return };
            self.forwarding.broker_responded(connection, &response)
        } else {
            Ok(())
        };
        if let Err(text) = verdict {
            self.report(forwarding_is_faithful::NAME, format!("node {}: {text}", shard_ref.node + 1));
        }
        let is_to_client =
            self.links.get(&link).is_some_and(|one| matches!(one.sides[0].endpoint, Some(Endpoint::Client(..))));
        if is_to_client && self.plan.layout.is_public(shard_ref.node) {
            self.check_addresses(frame);
        }
    }

    fn check_addresses(&mut self, frame: &OutFrame) {
        let occurs = |address: &&String| frame.head.windows(address.len()).any(|bytes| bytes == address.as_bytes());
        if let Some(address) = self.plan.layout.private_addresses.iter().find(occurs) {
            let text = format!("a client is sent {address}… in {:?}", String::from_utf8_lossy(&frame.head));
            self.report("private_addresses_stay_private", text);
        }
    }
}
