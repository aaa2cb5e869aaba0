//! Drives the clients of a cluster: their timers, their connection commands, and the choice of node.

use std::collections::BTreeMap;

use lockgate_engine::PeerLink;
use lockgate_wire::NodeId;

use super::network::{Endpoint, LinkNo};
use super::{Cluster, ShardRef, SimEvent};
use crate::history::{ClientNo, Incarnation};
use crate::invariants::lease_loss_is_signalled_in_time;
use crate::oracle::{Actor, ClientInput, ConnectionCommand, ConnectionHandle, Environment};
use crate::time::{MS, Time, WALL_START_MS};

/// A client and its connections.
pub(super) struct ClientSlot {
    pub(super) actor: Box<dyn Actor>,
    pub(super) links: BTreeMap<ConnectionHandle, LinkNo>,
    wakes_at: Time,
    /// It has finished its task and gets no more inputs.
    is_retired: bool,
}

impl ClientSlot {
    pub(super) fn new(actor: Box<dyn Actor>) -> Self {
        Self { actor, links: BTreeMap::new(), wakes_at: Time::MAX, is_retired: false }
    }

    /// Describes its unfinished work, if any.
    pub(super) fn pending_work(&self) -> Option<String> {
        self.actor.pending_work().filter(|_| !self.is_retired)
    }
}

impl Cluster {
    /// Adds a client and schedules its first wake-up.
    pub(super) fn add_client(&mut self, actor: Box<dyn Actor>) {
        self.clients.push(ClientSlot::new(actor));
        self.schedule_wake(self.clients.len() - 1);
    }

    /// Stops a client and closes its connections.
    pub(super) fn retire(&mut self, client: usize) {
        self.clients[client].is_retired = true;
        let links = std::mem::take(&mut self.clients[client].links);
        links.into_values().for_each(|link| self.close_side(link, 0));
    }

    pub(super) fn client_wakes(&mut self, client: usize) {
        if self.clients[client].wakes_at == self.now {
            self.clients[client].wakes_at = Time::MAX;
            self.notify_client(client, ClientInput::Wake);
        }
    }

    /// Passes an input to a client and executes its commands.
    pub(super) fn notify_client(&mut self, client: usize, input: ClientInput) {
        if self.clients[client].is_retired {
            return;
        }
        let is_spike = self.is_in_spike(client);
        let mut environment = Environment {
            now: self.now,
            wall_ms: WALL_START_MS + (self.now / MS) as i64,
            phase: self.phase(client),
            is_spike,
            board: &mut self.board,
            events: &mut self.events,
        };
        let actor = &mut self.clients[client].actor;
        actor.handle(input, &mut environment);
        for (handle, command) in actor.take_commands(self.now) {
            match (command, self.clients[client].links.get(&handle).copied()) {
                (ConnectionCommand::Connect(to), _) => self.connect(client, handle, to),
                (ConnectionCommand::Send(bytes), Some(link)) => self.send(link, 0, bytes),
                (ConnectionCommand::Close, Some(link)) => {
                    self.clients[client].links.remove(&handle);
                    self.close_side(link, 0);
                }
                (ConnectionCommand::Send(_) | ConnectionCommand::Close, None) => {}
            }
        }
        if let Some(partition) = self.board.jobs.unconfirmed_job.take() {
            super::worker_outage::with_leader_crash(self, client, partition);
        }
        if let Some(text) = self.board.jobs.late_signal.take() {
            self.report(lease_loss_is_signalled_in_time::NAME, text);
        }
        self.schedule_wake(client);
    }

    /// Shows a client what a frontend writes to one of its connections.
    pub(super) fn show_write(&self, link: LinkNo, bytes: &[u8]) {
        if let Some(Endpoint::Client(client, handle)) = self.links.get(&link).and_then(|link| link.sides[0].endpoint) {
            self.clients[client].actor.observe_write(handle, bytes);
        }
    }

    pub(super) fn schedule_wake(&mut self, client: usize) {
        let slot = &mut self.clients[client];
        let at = slot.actor.next_wake().max(self.now);
        if at < slot.wakes_at {
            slot.wakes_at = at;
            self.queue.push(at, SimEvent::ClientWakes { client });
        }
    }

    fn connect(&mut self, client: usize, handle: ConnectionHandle, to: Option<NodeId>) {
        let used: Vec<usize> = (0..self.machines.len()).filter(|node| self.machines[*node].duty.runs_node()).collect();
        let is_in_rotation = |node: &usize| {
            self.plan.layout.is_public(*node)
                && self
                    .lasting_fault()
                    .is_some_and(|fault| fault.is_in_rotation(*node, &self.machines[*node], self.now))
        };
        let rotation: Vec<usize> = used.iter().copied().filter(is_in_rotation).collect();
        let any_node = *self.rng.pick(if rotation.is_empty() { &used } else { &rotation });
        let index = |node: NodeId| node.0 as usize - 1;
        // A client that is pinned to a node is on the internal network.
        let node = match self.board.pinned_nodes.get(&(client as ClientNo)) {
            Some(pinned) => index(*pinned),
            None => self.plan.layout.reached(to.map_or(any_node, index), &mut self.rng),
        };
        let unused = PeerLink { node: NodeId(0), class: Default::default() };
        let link = self.attempt(Endpoint::Client(client, handle), node, (0, unused));
        self.clients[client].links.insert(handle, link);
    }

    /// The shard has accepted a client's connection.
    pub(super) fn client_is_connected(
        &mut self,
        (client, handle): (usize, ConnectionHandle),
        link: LinkNo,
        shard_ref: ShardRef,
    ) {
        let incarnation = Incarnation::of_node(NodeId(shard_ref.node as u32 + 1), shard_ref.process);
        self.notify_client(client, ClientInput::Connected { handle, connection: link, incarnation });
    }
}
