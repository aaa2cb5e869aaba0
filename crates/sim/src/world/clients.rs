//! Drives the clients: their timers, their connection commands, and connection setup.

use bytes::Bytes;

use super::World;
use super::events::{LinkNo, SimEvent, Toward};
use crate::oracle::{ClientInput, ConnectionCommand, ConnectionHandle, Environment};
use crate::time::{MS, Time};

use super::link::{Link, LinkSpeed};

impl World {
    pub(super) fn client_wakes(&mut self, client: usize) {
        if self.client_wakes[client] != self.now {
            return;
        }
        self.client_wakes[client] = Time::MAX;
        self.notify_client(client, ClientInput::Wake);
    }

    /// Passes an input to a client and executes its commands.
    pub(super) fn notify_client(&mut self, client: usize, input: ClientInput) {
        let mut environment = Environment {
            now: self.now,
            wall_ms: self.wall_ms(),
            phase: self.oracle_phase(client),
            is_spike: self.is_spike(),
            board: &mut self.board,
            events: &mut self.events,
        };
        let actor = &mut self.clients[client];
        actor.handle(input, &mut environment);
        for (handle, command) in actor.take_commands(self.now) {
            match (command, self.client_links[client]) {
                (ConnectionCommand::Connect(_), _) => self.connect(client, handle),
                (ConnectionCommand::Send(bytes), Some(link)) => self.client_sends(link, bytes),
                (ConnectionCommand::Close, Some(link)) => self.client_closes(link),
                (ConnectionCommand::Send(_) | ConnectionCommand::Close, None) => {}
            }
        }
        self.schedule_wake(client);
    }

    fn client_sends(&mut self, number: LinkNo, bytes: Bytes) {
        if let Some(link) = self.links.get_mut(&number) {
            link.to_node.send(bytes);
            self.pump(number, Toward::Node);
        }
    }

    pub(super) fn schedule_wake(&mut self, client: usize) {
        let at = self.clients[client].next_wake().max(self.now);
        if at < Time::MAX && at < self.client_wakes[client] {
            self.client_wakes[client] = at;
            self.queue.push(at, SimEvent::ClientWakes { client });
        }
    }

    /// With one node a client has one connection at a time.
    fn connect(&mut self, client: usize, handle: ConnectionHandle) {
        let link = self.next_link;
        self.next_link += 1;
        let speed = self.plan.link.unwrap_or_else(|| LinkSpeed::draw(&mut self.rng));
        let reaches_at = self.now + speed.delay(&mut self.rng);
        self.links.insert(link, Link::new((client, handle), speed));
        self.client_links[client] = Some(link);
        self.queue.push(reaches_at, SimEvent::Connects { link });
    }

    /// The client learns the result of its connection attempt.
    pub(super) fn connected(&mut self, number: LinkNo) {
        let Some(link) = self.links.get(&number) else { return };
        if link.client_is_gone {
            return;
        }
        let (client, handle, incarnation) = (link.client, link.handle, self.node.incarnation);
        if link.node_is_gone || link.process != incarnation.process {
            return self.client_loses(number);
        }
        self.notify_client(client, ClientInput::Connected { handle, connection: number, incarnation });
    }

    /// The client learns that its connection is gone.
    pub(super) fn client_loses(&mut self, number: LinkNo) {
        let Some(link) = self.links.get_mut(&number) else { return };
        if std::mem::replace(&mut link.client_is_gone, true) {
            return;
        }
        let (client, handle) = (link.client, link.handle);
        link.to_client.die();
        self.client_links[client] = None;
        self.forget_if_gone(number);
        self.notify_client(client, ClientInput::Lost { handle });
    }

    /// The client closes its side and forgets it.
    fn client_closes(&mut self, number: LinkNo) {
        let Some(link) = self.links.get_mut(&number) else { return };
        link.client_is_gone = true;
        let client = link.client;
        let ends_at = link.to_node.end(self.now, &mut self.rng);
        link.to_client.die();
        self.client_links[client] = None;
        self.queue.push(ends_at, SimEvent::Arrives { link: number, toward: Toward::Node });
        self.forget_if_gone(number);
    }

    /// A client stops reading for a while.
    pub(super) fn pause_client(&mut self, client: usize) {
        let pause = self.rng.magnitude(10 * MS..=8000 * MS);
        self.client_pauses[client] = self.now + pause;
    }
}
