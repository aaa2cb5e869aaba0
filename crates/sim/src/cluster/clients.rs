//! Clients in the cluster: when they act, what they want done, to which node they connect.

use std::collections::BTreeMap;

use lockgate_engine::PeerLink;
use lockgate_wire::NodeId;

use super::network::{LinkNo, Party};
use super::{Cluster, Happening, Place, WALL_START_MS};
use crate::history::{ClientNo, Life};
use crate::oracle::{Actor, ClientInput, Environment, Line, Wish};
use crate::time::{MS, Time};

/// A client and its connections.
pub(super) struct Member {
    pub(super) actor: Box<dyn Actor>,
    pub(super) links: BTreeMap<Line, LinkNo>,
    wakes_at: Time,
    /// It has done what it was for, and says nothing more.
    is_retired: bool,
}

impl Member {
    pub(super) fn new(actor: Box<dyn Actor>) -> Self {
        Self { actor, links: BTreeMap::new(), wakes_at: Time::MAX, is_retired: false }
    }

    /// What it still waits for.
    pub(super) fn waits_for(&self) -> Option<String> {
        self.actor.waits_for().filter(|_| !self.is_retired)
    }
}

impl Cluster {
    /// A client joins.
    pub(super) fn add_client(&mut self, actor: Box<dyn Actor>) {
        self.clients.push(Member::new(actor));
        self.plan_wake(self.clients.len() - 1);
    }

    /// A client has done what it was for.
    pub(super) fn retire(&mut self, client: usize) {
        self.clients[client].is_retired = true;
        let links = std::mem::take(&mut self.clients[client].links);
        links.into_values().for_each(|link| self.closes(link, 0));
    }

    pub(super) fn client_wakes(&mut self, client: usize) {
        if self.clients[client].wakes_at == self.now {
            self.clients[client].wakes_at = Time::MAX;
            self.tell_client(client, ClientInput::Wake);
        }
    }

    /// Gives a client its input and carries out what it wants.
    pub(super) fn tell_client(&mut self, client: usize, input: ClientInput) {
        if self.clients[client].is_retired {
            return;
        }
        let is_rush = self.is_rushed(client);
        let mut environment = Environment {
            now: self.now,
            wall_ms: WALL_START_MS + (self.now / MS) as i64,
            phase: self.phase(client),
            is_rush,
            board: &mut self.board,
            events: &mut self.events,
        };
        let actor = &mut self.clients[client].actor;
        actor.handle(input, &mut environment);
        for (line, wish) in actor.takes_wishes(self.now) {
            match (wish, self.clients[client].links.get(&line).copied()) {
                (Wish::Connect(to), _) => self.connect(client, line, to),
                (Wish::Send(bytes), Some(link)) => self.send(link, 0, bytes),
                (Wish::Close, Some(link)) => {
                    self.clients[client].links.remove(&line);
                    self.closes(link, 0);
                }
                (Wish::Send(_) | Wish::Close, None) => {}
            }
        }
        self.plan_wake(client);
    }

    pub(super) fn plan_wake(&mut self, client: usize) {
        let member = &mut self.clients[client];
        let at = member.actor.next_wake().max(self.now);
        if at < member.wakes_at {
            member.wakes_at = at;
            self.queue.push(at, Happening::ClientWakes { client });
        }
    }

    fn connect(&mut self, client: usize, line: Line, to: Option<NodeId>) {
        let used: Vec<usize> = (0..self.machines.len()).filter(|node| self.machines[*node].duty.runs_node()).collect();
        let some = *self.rng.pick(&used);
        let index = |node: NodeId| node.0 as usize - 1;
        // A client that is posted at a node is on the internal network.
        let node = match self.board.posts.get(&(client as ClientNo)) {
            Some(post) => index(*post),
            None => self.plan.layout.reached(to.map_or(some, index), &mut self.rng),
        };
        let unused = PeerLink { node: NodeId(0), class: Default::default() };
        let link = self.attempt(Party::Client(client, line), node, (0, unused));
        self.clients[client].links.insert(line, link);
    }

    /// A client's attempt to connect was taken there.
    pub(super) fn client_is_connected(&mut self, (client, line): (usize, Line), link: LinkNo, place: Place) {
        let life = Life::of_node(NodeId(place.node as u32 + 1), place.process);
        self.tell_client(client, ClientInput::Connected { line, connection: link, life });
    }
}
