//! A round-robin queue of connections with pending work.

use std::collections::VecDeque;

use lockgate_wire::ConnectionId;

/// Peer connections have priority over any number of clients: delayed Raft messages trigger elections, whereas delayed
/// clients only wait.
#[derive(Default)]
pub(super) struct ReadyQueue {
    pub(super) nodes: VecDeque<ConnectionId>,
    pub(super) clients: VecDeque<ConnectionId>,
}

impl ReadyQueue {
    pub(super) fn push(&mut self, id: ConnectionId, is_peer: bool) {
        let others = if is_peer { &mut self.nodes } else { &mut self.clients };
        others.push_back(id);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.clients.is_empty()
    }
}
