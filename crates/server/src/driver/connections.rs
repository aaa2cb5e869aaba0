//! A driver's connections: what came becomes frames, what is queued is sent, closes are enforced. All of it is the same whatever
//! way of talking to the kernel there is below.
//!
//! That a socket can do something is told once ([`Connections::ready`]), so a connection that still has something is kept in a
//! list: `readable` for bytes left in its socket or buffer, `writable` for bytes left in its queue that the kernel would take.

mod connection;
mod receiving;
mod turns;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockgate_wire::{ConnectionId, MonoTime, OutFrame};
use rustc_hash::FxHashMap;

use super::Handler;
use super::incoming::{Incoming, SHARED_BUFFER_BYTES};
use super::outgoing::Flushed;
use super::socket::Socket;
use super::way_in::WaysIn;
use crate::listen::Listener;
use connection::{Connection, State};
pub(super) use receiving::MAX_CONNECTION_BYTES;
use turns::Turns;

/// Bytes read in a round from all connections.
const MAX_ROUND_BYTES: usize = 8 * 1024 * 1024;
/// How long a round reads clients, and how long it sends to them: small frames may ask for much, and large ones take time to
/// encrypt. The next round begins with who is left.
pub(super) const MAX_ROUND: Duration = Duration::from_millis(50);
/// How long a connection lingers for its peer to close too.
const LINGER_MS: u64 = 1_000;

pub(crate) struct Connections<S> {
    connections: FxHashMap<ConnectionId, Connection<S>>,
    /// Connections to be read, each once ([`Connection::listed`]).
    readable: Turns,
    /// Connections with something to send, each once ([`Connection::queued`]).
    writable: Turns,
    /// Bytes sent and not yet told.
    written: Vec<(ConnectionId, usize)>,
    /// Some of them went to clients, for whom more may wait. What went to nodes is only counted, with whatever comes next.
    wrote_to_clients: bool,
    /// Connections that ended and were not yet told.
    ended: Vec<ConnectionId>,
    /// When closes must be enforced.
    deadlines: BTreeSet<(MonoTime, ConnectionId)>,
    /// When connections are looked at whose frame had begun ([`Connection::watched`]).
    begun: BTreeSet<(MonoTime, ConnectionId)>,
    shared: Vec<u8>,
    cut_off: u64,
    ways_in: WaysIn,
}

/// What a socket can do since it was told last.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Ready {
    /// It has bytes, or an end.
    pub(super) bytes: bool,
    /// The other side sends no more.
    pub(super) end: bool,
    /// It takes bytes.
    pub(super) room: bool,
}

impl<S: Socket> Connections<S> {
    pub(super) fn new() -> Self {
        Self {
            connections: FxHashMap::default(),
            readable: Turns::default(),
            writable: Turns::default(),
            written: Vec::new(),
            wrote_to_clients: false,
            ended: Vec::new(),
            deadlines: BTreeSet::new(),
            begun: BTreeSet::new(),
            shared: Vec::with_capacity(SHARED_BUFFER_BYTES),
            cut_off: 0,
            ways_in: WaysIn::default(),
        }
    }

    pub(super) fn add(&mut self, id: ConnectionId, socket: S, listener: Arc<Listener>) -> io::Result<()> {
        let connection = Connection::new(socket, listener).map_err(io::Error::other)?;
        self.connections.insert(id, connection);
        Ok(())
    }

    pub(super) fn socket(&mut self, id: ConnectionId) -> Option<&mut S> {
        self.connections.get_mut(&id).map(|connection| &mut connection.transport.socket)
    }

    /// The kernel has told something of a connection.
    pub(super) fn ready(&mut self, id: ConnectionId, ready: Ready) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.has_bytes |= ready.bytes;
        connection.peer_ended |= ready.end;
        connection.takes_bytes |= ready.room;
        connection.list_writable(id, &mut self.writable);
        if connection.has_bytes {
            self.list_readable(id);
        }
    }

    /// This many bytes of frames went to the kernel.
    pub(super) fn wrote(&mut self, id: ConnectionId, bytes: usize) {
        if bytes > 0 {
            self.written.push((id, bytes));
            self.wrote_to_clients |= self.connections.get(&id).is_none_or(|it| !it.listener.is_for_nodes);
        }
    }

    /// What was sent and is not told yet. Whoever takes it tells it.
    pub(super) fn take_written(&mut self) -> Vec<(ConnectionId, usize)> {
        self.wrote_to_clients = false;
        std::mem::take(&mut self.written)
    }

    /// True when there is work that no event will announce.
    pub(super) fn has_leftovers(&self) -> bool {
        !(self.readable.is_empty() && self.writable.is_empty() && self.ended.is_empty()) || self.wrote_to_clients
    }

    /// Bytes that a connection's reading side holds.
    #[cfg(test)]
    pub(super) fn held(&self, id: ConnectionId) -> usize {
        let connection = &self.connections[&id];
        connection.incoming.held() + connection.transport.socket.held()
    }

    /// Both directions of a connection have ended. Nothing can be sent any more, so nothing that came is worth answering. Of one that
    /// lingers that is the expected end, and what its socket still has is thrown away first.
    pub(super) fn hung_up(&mut self, id: ConnectionId) {
        let lingers = |connection: &Connection<S>| matches!(connection.state, State::Lingering(_));
        if self.connections.get(&id).is_some_and(lingers) {
            self.list_readable(id);
        } else {
            self.remove(id);
        }
    }

    /// Closes a connection whatever it has still to take.
    fn cut(&mut self, id: ConnectionId) {
        let is_behind = self.connections.get(&id).is_some_and(Connection::has_to_send);
        self.cut_off += u64::from(is_behind);
        self.remove(id);
    }

    pub(super) fn remove(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.remove(&id) {
            if let State::Flushing(deadline) | State::Lingering(deadline) = connection.state {
                self.deadlines.remove(&(deadline, id));
            }
            if let Some(watched) = connection.watched {
                self.begun.remove(&(watched, id));
            }
            self.ended.push(id);
        }
    }

    /// Lets the driver ask the kernel for what the connection's socket could not do at once.
    fn ask(&mut self, id: ConnectionId, ask: &mut impl FnMut(ConnectionId, &mut S) -> io::Result<()>) {
        if self.socket(id).is_some_and(|socket| ask(id, socket).is_err()) {
            self.remove(id);
        }
    }

    fn flush_one(&mut self, id: ConnectionId, now: MonoTime) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.queued = false;
        if !connection.takes_bytes {
            return;
        }
        match connection.transport.send(&mut connection.outgoing) {
            Ok((sent, flushed)) => {
                if sent > 0 {
                    self.written.push((id, sent));
                    self.wrote_to_clients |= !connection.listener.is_for_nodes;
                }
                match flushed {
                    Flushed::All => self.sent_all(id, now),
                    Flushed::Blocked => connection.takes_bytes = false,
                    Flushed::Share => {
                        connection.queued = true;
                        self.writable.push(id, connection.listener.is_for_nodes);
                    }
                }
            }
            Err(_) => self.remove(id),
        }
    }

    /// A connection that is closing and has sent everything lingers.
    fn sent_all(&mut self, id: ConnectionId, now: MonoTime) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let State::Flushing(deadline) = connection.state {
            self.deadlines.remove(&(deadline, id));
            let deadline = deadline.min(now.plus_ms(LINGER_MS));
            self.deadlines.insert((deadline, id));
            connection.state = State::Lingering(deadline);
            connection.incoming = Incoming::default();
            if connection.transport.finish().is_err() {
                return self.remove(id);
            }
            self.list_readable(id);
        }
    }

    fn list_readable(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !std::mem::replace(&mut connection.listed, true)
        {
            self.readable.push(id, connection.listener.is_for_nodes);
        }
    }

    fn list_writable(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.list_writable(id, &mut self.writable);
        }
    }

    pub(super) fn send(&mut self, id: ConnectionId, frame: OutFrame) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if matches!(connection.state, State::Open | State::Ended | State::Bad) && !connection.takes_no_frames {
            connection.push(frame);
            self.list_writable(id);
        }
    }

    pub(super) fn resume(&mut self, id: ConnectionId) {
        self.list_readable(id);
    }

    pub(super) fn close(&mut self, id: ConnectionId, now: MonoTime, deadline: MonoTime) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if !matches!(connection.state, State::Open | State::Ended | State::Bad) {
            return;
        }
        connection.state = State::Flushing(deadline);
        connection.incoming = Incoming::default();
        if let Some(web) = &connection.transport.web {
            connection.outgoing.push_between(web.close_frame());
        }
        self.deadlines.insert((deadline, id));
        match connection.has_to_send() {
            true => self.list_writable(id),
            false => self.sent_all(id, now),
        }
    }

    pub(super) fn close_all(&mut self) {
        let all: Vec<ConnectionId> = self.connections.keys().copied().collect();
        all.into_iter().for_each(|id| self.cut(id));
    }

    pub(super) fn flush(&mut self, now: MonoTime, mut ask: impl FnMut(ConnectionId, &mut S) -> io::Result<()>) {
        for _ in 0..self.writable.nodes.len() {
            let Some(id) = self.writable.nodes.pop_front() else { break };
            self.flush_one(id, now);
            self.ask(id, &mut ask);
        }
        let began = Instant::now();
        for _ in 0..self.writable.clients.len() {
            if began.elapsed() >= MAX_ROUND {
                break;
            }
            let Some(id) = self.writable.clients.pop_front() else { break };
            self.flush_one(id, now);
            self.ask(id, &mut ask);
        }
        while let Some((deadline, id)) = self.deadlines.first().copied()
            && deadline <= now
        {
            self.cut(id);
        }
    }

    pub(super) fn receive(
        &mut self,
        now: MonoTime,
        handler: &mut dyn Handler,
        mut ask: impl FnMut(ConnectionId, &mut S) -> io::Result<()>,
    ) {
        for (id, bytes) in self.take_written() {
            handler.written(id, bytes);
        }
        for _ in 0..self.readable.nodes.len() {
            let Some(id) = self.readable.nodes.pop_front() else { break };
            self.receive_next(id, now, handler);
            self.ask(id, &mut ask);
        }
        let (mut unread, mut round_bytes, began) = (self.readable.clients.len(), 0, Instant::now());
        while unread > 0 && round_bytes < MAX_ROUND_BYTES && began.elapsed() < MAX_ROUND {
            let Some(id) = self.readable.clients.pop_front() else { break };
            unread -= 1;
            round_bytes += self.receive_next(id, now, handler);
            self.ask(id, &mut ask);
        }
        // They have said something. Taken for silent, they would come back, and make the others wait longer.
        let waiting = self.readable.clients.iter().take(unread).filter(|id| self.connections.contains_key(*id));
        waiting.for_each(|id| handler.progressed(*id));
        self.look_after_begun(now, handler);
        for id in std::mem::take(&mut self.ended) {
            handler.closed(id);
        }
    }

    /// Reads a connection whose turn it is. Gives how many bytes that were.
    fn receive_next(&mut self, id: ConnectionId, now: MonoTime, handler: &mut dyn Handler) -> usize {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.listed = false;
        }
        let (bytes, again) = self.receive_from(id, now, handler);
        if again {
            self.list_readable(id);
        }
        bytes
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        let firsts = [self.deadlines.first(), self.begun.first()];
        firsts.into_iter().flatten().map(|(at, _)| *at).min()
    }

    pub(super) fn is_closing(&self) -> bool {
        !self.deadlines.is_empty()
    }

    pub(super) fn cut_off(&self) -> u64 {
        self.cut_off
    }

    pub(super) fn ways_in(&self) -> WaysIn {
        self.ways_in
    }
}
