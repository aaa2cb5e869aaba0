//! A driver's connections: decodes received bytes into frames, sends queued bytes, and enforces close deadlines. This
//! code is shared by all kernel interfaces.
//!
//! Readiness is edge-triggered ([`Connections::ready`]), so a connection with remaining work stays in a queue:
//! `readable` if its socket or buffer has more bytes, and `writable` if it has queued bytes that the kernel would
//! accept.

mod connection;
mod ready_queue;
mod receiving;
mod starved;

use std::any::Any;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use lockgate_engine::IdMap;
use lockgate_wire::{ConnectionId, MonoTime, OutFrame};

use super::Handler;
use super::handshake::Transports;
use super::incoming::{Incoming, SHARED_BUFFER_BYTES};
use super::outgoing::Flushed;
use super::socket::Socket;
use crate::clock::Stopwatch;
use crate::net::Listener;
use connection::{Connection, State};
use ready_queue::ReadyQueue;
pub(super) use receiving::MAX_CONNECTION_BYTES;
use starved::Starved;

/// A write of this size to a peer may have emptied the link's window.
const PEER_REPORT_BYTES: usize = 32 << 10;

/// The maximum bytes read from all clients in one round.
const MAX_ROUND_BYTES: usize = 8 * 1024 * 1024;
/// The time budget of a round for reading from clients, and again for writing to them: small frames may be expensive to
/// handle, and large ones to encrypt. The next round starts with the connections that were skipped.
pub(super) const MAX_ROUND: Duration = Duration::from_millis(5);
/// Clients with much output get as much time as the rest of the round took, but at least this and at most [`MAX_ROUND`].
/// A request passes through several rounds, so it would otherwise wait that maximum many times over.
const MIN_BULKY_TIME: Duration = Duration::from_micros(200);
/// Skipped clients are reported as active this often. Doing it in every round would add to the overload that skips them.
const REPORT_SKIPPED_MS: u64 = 100;
/// How long a connection lingers for its peer to close too.
const LINGER_MS: u64 = 1_000;

pub(crate) struct Connections<S> {
    connections: IdMap<ConnectionId, Connection<S>>,
    /// Connections to read, without duplicates ([`Connection::in_read_queue`]).
    readable: ReadyQueue,
    /// Connections with data to send, without duplicates ([`Connection::in_write_queue`]).
    writable: ReadyQueue,
    /// Bytes sent but not yet reported to the handler.
    written: Vec<(ConnectionId, usize)>,
    /// Reporting those bytes may release more output. Small writes to peers only need counting, so they wait for the
    /// next event.
    is_report_urgent: bool,
    report_skipped_at: MonoTime,
    /// Closed connections not yet reported to the handler.
    ended: Vec<ConnectionId>,
    /// When closes must be enforced.
    deadlines: BTreeSet<(MonoTime, ConnectionId)>,
    /// When to check connections with a partial frame for a stall ([`Connection::stall_check_at`]).
    stall_checks: BTreeSet<(MonoTime, ConnectionId)>,
    starved: Starved,
    /// The writable clients with much output. They have their own time, so that short responses do not wait for them.
    bulky: VecDeque<ConnectionId>,
    /// The work since their last turn.
    other_work: Stopwatch,
    shared: Vec<u8>,
    cut_off: u64,
    transports: Transports,
}

/// A connection between two shards, with its buffers and its TLS session.
pub(crate) struct MovingSocket {
    /// A [`Connection`] of the driver that all shards use.
    connection: Box<dyn Any + Send>,
    /// Bytes sent but not yet reported.
    written: usize,
}

/// A socket's new readiness since the last event.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Ready {
    /// It has bytes or an EOF to read.
    pub(super) bytes: bool,
    /// The remote side has shut down writing.
    pub(super) end: bool,
    /// It accepts more bytes.
    pub(super) writable: bool,
}

impl<S: Socket> Connections<S> {
    pub(super) fn new() -> Self {
        Self {
            connections: IdMap::default(),
            readable: ReadyQueue::default(),
            writable: ReadyQueue::default(),
            written: Vec::new(),
            is_report_urgent: false,
            report_skipped_at: MonoTime(0),
            ended: Vec::new(),
            deadlines: BTreeSet::new(),
            stall_checks: BTreeSet::new(),
            starved: Starved::default(),
            bulky: VecDeque::new(),
            other_work: Stopwatch::start(),
            shared: Vec::with_capacity(SHARED_BUFFER_BYTES),
            cut_off: 0,
            transports: Transports::default(),
        }
    }

    pub(super) fn add(&mut self, id: ConnectionId, socket: S, listener: Arc<Listener>) -> io::Result<()> {
        let connection = Connection::new(socket, listener).map_err(io::Error::other)?;
        self.connections.insert(id, connection);
        Ok(())
    }

    pub(super) fn is_open(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.state == State::Open)
    }

    /// Takes out an open connection, without an event for the handler.
    pub(super) fn release(&mut self, id: ConnectionId) -> MovingSocket
    where
        S: Send + 'static,
    {
        let mut connection = self.connections.remove(&id).expect("only an open connection moves");
        if let Some(at) = connection.stall_check_at.take() {
            self.stall_checks.remove(&(at, id));
        }
        (connection.in_read_queue, connection.in_write_queue) = (false, false);
        let written = self.written.extract_if(.., |(other, _)| *other == id).map(|(_, bytes)| bytes).sum();
        MovingSocket { connection: Box::new(connection), written }
    }

    pub(super) fn adopt(&mut self, id: ConnectionId, MovingSocket { connection, written }: MovingSocket) -> &mut S
    where
        S: 'static,
    {
        self.connections.insert(id, *connection.downcast().expect("all shards have the same driver"));
        self.wrote(id, written);
        self.queue_read(id);
        self.queue_write(id);
        self.socket(id).expect("it was just added")
    }

    pub(super) fn socket(&mut self, id: ConnectionId) -> Option<&mut S> {
        self.connections.get_mut(&id).map(|connection| &mut connection.transport.socket)
    }

    /// Records a readiness event from the kernel.
    pub(super) fn ready(&mut self, id: ConnectionId, ready: Ready) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.is_readable |= ready.bytes;
        connection.peer_ended |= ready.end;
        connection.is_writable |= ready.writable;
        connection.queue_write(id, &mut self.writable);
        if connection.is_readable {
            connection.queue_read(id, &mut self.readable);
        }
    }

    /// Records that the kernel has accepted this many bytes of frames.
    pub(super) fn wrote(&mut self, id: ConnectionId, bytes: usize) {
        if bytes > 0 {
            self.written.push((id, bytes));
            self.is_report_urgent |=
                bytes >= PEER_REPORT_BYTES || self.connections.get(&id).is_none_or(|it| !it.listener.is_peer);
        }
    }

    /// Takes the unreported byte counts. The caller must report them.
    pub(super) fn take_written(&mut self, into: &mut Vec<(ConnectionId, usize)>) {
        self.is_report_urgent = false;
        into.append(&mut self.written);
    }

    /// True when there is work that no event will announce.
    pub(super) fn has_leftovers(&self) -> bool {
        !(self.readable.is_empty() && self.writable.is_empty() && self.bulky.is_empty() && self.ended.is_empty())
            || self.is_report_urgent
    }

    /// The bytes buffered on a connection's receiving side.
    #[cfg(test)]
    pub(super) fn held(&self, id: ConnectionId) -> usize {
        let connection = &self.connections[&id];
        connection.incoming.held() + connection.transport.socket.held()
    }

    /// Handles a hangup in both directions. No response can be sent, so unread requests are dropped. For a lingering
    /// connection this is the expected end, and its socket is drained first.
    pub(super) fn hung_up(&mut self, id: ConnectionId) {
        let lingers = |connection: &Connection<S>| matches!(connection.state, State::Lingering(_));
        if self.connections.get(&id).is_some_and(lingers) {
            self.queue_read(id);
        } else {
            self.remove(id);
        }
    }

    /// Closes a connection even if it has unsent data.
    fn abort(&mut self, id: ConnectionId) {
        let is_behind = self.connections.get(&id).is_some_and(Connection::has_output);
        self.cut_off += u64::from(is_behind);
        self.remove(id);
    }

    pub(super) fn remove(&mut self, id: ConnectionId) {
        if let Some(mut connection) = self.connections.remove(&id) {
            if let Some(refused) = connection.unread_refusal() {
                self.transports.refuse(refused);
            }
            if let State::Flushing(deadline) | State::Lingering(deadline) = connection.state {
                self.deadlines.remove(&(deadline, id));
            }
            if let Some(stall_check_at) = connection.stall_check_at {
                self.stall_checks.remove(&(stall_check_at, id));
            }
            self.ended.push(id);
        }
    }

    /// Lets the driver submit the I/O that the connection's socket could not complete immediately.
    fn submit_io(&mut self, id: ConnectionId, submit: &mut impl FnMut(ConnectionId, &mut S) -> io::Result<()>) {
        if self.socket(id).is_some_and(|socket| submit(id, socket).is_err()) {
            self.remove(id);
        }
    }

    fn flush_one(&mut self, id: ConnectionId, now: MonoTime) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.in_write_queue = false;
        if !connection.is_writable {
            return;
        }
        match connection.transport.send(&mut connection.outgoing) {
            Ok((sent, flushed)) => {
                if sent > 0 {
                    self.written.push((id, sent));
                    self.is_report_urgent |= sent >= PEER_REPORT_BYTES || !connection.listener.is_peer;
                }
                match flushed {
                    Flushed::All if connection.state == State::Open => {}
                    Flushed::All => self.sent_all(id, now),
                    Flushed::Blocked => connection.is_writable = false,
                    Flushed::BudgetUsed => {
                        connection.in_write_queue = true;
                        self.writable.push(id, connection.listener.is_peer);
                    }
                }
            }
            Err(_) => self.remove(id),
        }
    }

    /// Moves a closing connection to the lingering state once it has sent everything.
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
            self.queue_read(id);
        }
    }

    fn queue_read(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.queue_read(id, &mut self.readable);
        }
    }

    fn queue_write(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.queue_write(id, &mut self.writable);
        }
    }

    pub(super) fn send(&mut self, id: ConnectionId, frame: OutFrame) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if matches!(connection.state, State::Open | State::Ended | State::Bad) && !connection.suppresses_frames {
            connection.push(frame);
            connection.queue_write(id, &mut self.writable);
        }
    }

    pub(super) fn resume(&mut self, id: ConnectionId) {
        self.queue_read(id);
    }

    pub(super) fn close(&mut self, id: ConnectionId, now: MonoTime, deadline: MonoTime) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if !matches!(connection.state, State::Open | State::Ended | State::Bad) {
            return;
        }
        connection.state = State::Flushing(deadline);
        connection.incoming = Incoming::default();
        if let Some(web) = &connection.transport.web {
            connection.outgoing.push_raw(web.close_frame());
        }
        self.deadlines.insert((deadline, id));
        match connection.has_output() {
            true => self.queue_write(id),
            false => self.sent_all(id, now),
        }
    }

    pub(super) fn close_all(&mut self) {
        let all: Vec<ConnectionId> = self.connections.keys().copied().collect();
        all.into_iter().for_each(|id| self.abort(id));
    }

    pub(super) fn flush(&mut self, now: MonoTime, mut submit: impl FnMut(ConnectionId, &mut S) -> io::Result<()>) {
        if self.writable.is_empty() && self.bulky.is_empty() && self.deadlines.is_empty() {
            return;
        }
        for _ in 0..self.writable.nodes.len() {
            let Some(id) = self.writable.nodes.pop_front() else { break };
            self.flush_one(id, now);
            self.submit_io(id, &mut submit);
        }
        let clients = self.writable.clients.len();
        let writing = (clients > 1).then(Stopwatch::start);
        for _ in 0..clients {
            if writing.is_some_and(|time| time.elapsed() >= MAX_ROUND) {
                break;
            }
            let Some(id) = self.writable.clients.pop_front() else { break };
            if self.connections.get(&id).is_some_and(|connection| connection.outgoing.is_bulky()) {
                self.bulky.push_back(id);
                continue;
            }
            self.flush_one(id, now);
            self.submit_io(id, &mut submit);
        }
        if !self.bulky.is_empty() {
            let budget = self.other_work.elapsed().clamp(MIN_BULKY_TIME, MAX_ROUND);
            let turn = Stopwatch::start();
            while let Some(id) = self.bulky.pop_front() {
                self.flush_one(id, now);
                self.submit_io(id, &mut submit);
                if turn.elapsed() >= budget {
                    break;
                }
            }
            self.other_work = Stopwatch::start();
        }
        while let Some((deadline, id)) = self.deadlines.first().copied()
            && deadline <= now
        {
            self.abort(id);
        }
    }

    pub(super) fn receive(
        &mut self,
        now: MonoTime,
        handler: &mut dyn Handler,
        mut submit: impl FnMut(ConnectionId, &mut S) -> io::Result<()>,
    ) {
        self.other_work = Stopwatch::start();
        self.is_report_urgent = false;
        self.written.iter().for_each(|&(id, bytes)| handler.written(id, bytes));
        self.written.clear();
        for _ in 0..self.readable.nodes.len() {
            let Some(id) = self.readable.nodes.pop_front() else { break };
            self.receive_next(id, now, handler);
            self.submit_io(id, &mut submit);
        }
        for id in self.starved.take_due(now) {
            if self.is_open(id) {
                handler.progressed(id);
                self.queue_read(id);
            }
        }
        let mut unread = self.readable.clients.len();
        let mut round_bytes = 0;
        let reading = (unread > 1).then(Stopwatch::start);
        while unread > 0 && round_bytes < MAX_ROUND_BYTES && reading.is_none_or(|time| time.elapsed() < MAX_ROUND) {
            let Some(id) = self.readable.clients.pop_front() else { break };
            unread -= 1;
            round_bytes += self.receive_next(id, now, handler);
            self.submit_io(id, &mut submit);
        }
        // Skipped clients have sent data. If they timed out as silent, they would reconnect and add to the backlog.
        if unread > 0 && self.report_skipped_at <= now {
            self.report_skipped_at = now.plus_ms(REPORT_SKIPPED_MS);
            let is_in_use = |id: &&ConnectionId| self.connections.get(*id).is_some_and(|one| !one.is_unused());
            let waiting = self.readable.clients.iter().take(unread).filter(is_in_use);
            waiting.for_each(|id| handler.progressed(*id));
        }
        self.check_stalls(now, handler);
        if !self.ended.is_empty() {
            std::mem::take(&mut self.ended).into_iter().for_each(|id| handler.closed(id));
        }
    }

    /// Reads the next queued connection, and returns the number of bytes read.
    fn receive_next(&mut self, id: ConnectionId, now: MonoTime, handler: &mut dyn Handler) -> usize {
        let (bytes, again) = self.receive_from(id, now, handler);
        if again {
            self.queue_read(id);
        }
        bytes
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        let first = |times: &BTreeSet<(MonoTime, ConnectionId)>| times.first().map(|(at, _)| *at);
        MonoTime::earliest([first(&self.deadlines), first(&self.stall_checks), self.starved.deadline()])
    }

    pub(super) fn is_closing(&self) -> bool {
        !self.deadlines.is_empty()
    }

    pub(super) fn cut_off(&self) -> u64 {
        self.cut_off
    }

    pub(super) fn transports(&self) -> Transports {
        self.transports
    }
}
