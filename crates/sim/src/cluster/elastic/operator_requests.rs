//! The operator's requests. Each is sent once, on a connection of its own, as a command of the CLI would be.

use std::fmt::Debug;

use lockgate_wire::op::Body;
use lockgate_wire::{Frame, NodeId};

use crate::cluster::Cluster;
use crate::history::ClientNo;
use crate::oracle::admin_request;
use crate::time::{SECOND, Time};

/// How long the operator waits for a response.
const TIMEOUT: Time = 5 * SECOND;

/// The clients of the requests in flight, with their deadlines.
#[derive(Default)]
pub(in crate::cluster) struct OperatorRequests(Vec<(usize, Time)>);

impl OperatorRequests {
    pub(in crate::cluster) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Cluster {
    /// Sends a request to any node that is ready, if there is one.
    pub(super) fn request(&mut self, body: impl Body + Debug + 'static) {
        let ready: Vec<usize> = (0..self.machines.len()).filter(|node| self.machines[*node].is_ready()).collect();
        if !ready.is_empty() {
            let node = *self.trigger_rng.pick(&ready);
            self.request_at(node, body);
        }
    }

    pub(super) fn request_at(&mut self, node: usize, body: impl Body + Debug + 'static) {
        self.trace_node(node, "OPERATOR", &format!(" is sent {body:?}"));
        let (client, rng) = (self.clients.len(), self.trigger_rng.fork());
        self.board.pinned_nodes.insert(client as ClientNo, NodeId(node as u32 + 1));
        self.operator_requests.0.push((client, self.now + TIMEOUT));
        self.add_client(admin_request(client as ClientNo, body, rng, self.now));
    }

    /// Ends the requests that are done or overdue, and returns the successful responses.
    pub(in crate::cluster) fn collect_responses(&mut self) -> Vec<Frame> {
        for (client, deadline) in std::mem::take(&mut self.operator_requests.0) {
            if self.now < deadline && self.clients[client].pending_work().is_some() {
                self.operator_requests.0.push((client, deadline));
            } else {
                self.retire(client);
            }
        }
        std::mem::take(&mut self.board.responses)
    }
}
