//! What came on a connection: read in turn, within bounds, and given to the handler frame by frame.

use std::time::{Duration, Instant};

use lockgate_engine::limits::FRAME_STALL_MS;
use lockgate_wire::{ConnectionId, MonoTime};

use super::Connections;
use super::connection::State;
use crate::driver::Handler;
use crate::driver::incoming::{Incoming, Received};
use crate::driver::socket::{Read, Socket};
use crate::driver::way_in::Refused;

/// Bytes read from one connection in a round, and frames taken from it.
pub(in crate::driver) const MAX_CONNECTION_BYTES: usize = 256 * 1024;
const MAX_CONNECTION_FRAMES: usize = 1024;
/// The frames taken from a client in a round. Short rounds start the journal early and keep the client, the shard and
/// the device busy at once; with long ones, a pipelining client's whole window moves from one to the next as a convoy.
const MAX_CLIENT_FRAMES: usize = 32;
/// How long its frames are taken in a round…
const MAX_CONNECTION_TIME: Duration = Duration::from_millis(5);
/// …which is looked at after so many.
const FRAMES_AT_ONCE: usize = 32;

impl<S: Socket> Connections<S> {
    /// Reads one connection for a round. Gives how many bytes that were, and whether it is to be read again without an event.
    pub(super) fn receive_from(&mut self, id: ConnectionId, now: MonoTime, handler: &mut dyn Handler) -> (usize, bool) {
        let was_paused = self.connections.get(&id).is_some_and(|connection| connection.paused);
        let (mut bytes, mut frames) = (0, 0);
        let again = self.take_frames(id, handler, &mut bytes, &mut frames);
        if bytes > 0 && frames == 0 && self.connections.get(&id).is_some_and(|c| c.state == State::Open) {
            handler.progressed(id);
        }
        self.watch(id, now, bytes > 0 || was_paused);
        (bytes, again)
    }

    /// Notes that a connection's frame has begun, or has moved.
    fn watch(&mut self, id: ConnectionId, now: MonoTime, moved: bool) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.state != State::Open || !connection.incoming.has_begun() {
            return;
        }
        if moved || connection.watched.is_none() {
            connection.moved = now;
        }
        if connection.watched.is_none() {
            let at = now.plus_ms(FRAME_STALL_MS);
            connection.watched = Some(at);
            self.begun.insert((at, id));
        }
    }

    /// Tells of connections whose begun frame stands still.
    pub(super) fn look_after_begun(&mut self, now: MonoTime, handler: &mut dyn Handler) {
        while let Some((at, id)) = self.begun.first().copied()
            && at <= now
        {
            self.begun.pop_first();
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            connection.watched = None;
            if connection.state != State::Open || !connection.incoming.has_begun() {
                continue;
            }
            if connection.paused || connection.listed {
                connection.moved = now;
            }
            let at = connection.moved.plus_ms(FRAME_STALL_MS);
            if at <= now {
                handler.stalled(id);
            } else {
                connection.watched = Some(at);
                self.begun.insert((at, id));
            }
        }
    }

    /// Hands a connection's frames to the handler; counts what it read and gave.
    fn take_frames(
        &mut self,
        id: ConnectionId,
        handler: &mut dyn Handler,
        bytes: &mut usize,
        frames: &mut usize,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let began = Instant::now();
        let max_frames = if connection.listener.is_for_nodes { MAX_CONNECTION_FRAMES } else { MAX_CLIENT_FRAMES };
        loop {
            match connection.state {
                State::Open => {}
                State::Lingering(_) => return self.discard(id),
                State::Ended | State::Bad | State::Flushing(_) => return false,
            }
            connection.paused = !handler.may_read(id);
            if connection.paused {
                return false;
            }
            let is_time = *frames > 0 && frames.is_multiple_of(FRAMES_AT_ONCE);
            let is_over = is_time && began.elapsed() >= MAX_CONNECTION_TIME;
            if *bytes >= MAX_CONNECTION_BYTES || *frames >= max_frames || is_over {
                return true;
            }
            let limit = handler.frame_limit(id);
            let next = match connection.is_new {
                true => {
                    let first = connection.begin(limit);
                    if !connection.is_new && !connection.listener.is_for_nodes {
                        self.ways_in.count(connection.way());
                        let of_quic = connection.listener.client_names.clone();
                        if let Some(names) = of_quic.or_else(|| connection.transport.client_names()) {
                            handler.certified(id, names);
                        }
                    }
                    connection.list_writable(id, &mut self.writable);
                    first.map_err(|refused| self.ways_in.refuse(refused))
                }
                false => connection.next(limit),
            };
            match next {
                Ok(Some(received)) => {
                    *frames += 1;
                    match received {
                        Received::Frame(frame) => handler.received(id, frame),
                        Received::Foreign(protocol, bytes) => handler.received_foreign(id, protocol, bytes),
                    }
                    continue;
                }
                Ok(None) => {}
                Err(error) => {
                    connection.state = State::Bad;
                    if let Some(web) = &mut connection.transport.web {
                        web.reject_frame(&error);
                    }
                    handler.bad_bytes(id, error);
                    return false;
                }
            }
            if !connection.has_bytes {
                return false;
            }
            match connection.incoming.read(&mut connection.transport, &mut self.shared, limit) {
                Ok(Read::Bytes { count, last }) => {
                    *bytes += count;
                    if connection.transport.web.is_some() && connection.outgoing.is_empty() {
                        connection.push_pong();
                        connection.list_writable(id, &mut self.writable);
                    }
                    // The kernel will tell of later bytes; of an end that it has told already it will not.
                    connection.has_bytes = !last || connection.peer_ended;
                }
                Ok(Read::Blocked) => connection.has_bytes = false,
                // Nodes end both sides of a connection: whoever says no more hears nothing either.
                Ok(Read::End) if connection.listener.is_for_nodes => {
                    self.remove(id);
                    return false;
                }
                Ok(Read::End) => {
                    connection.state = State::Ended;
                    connection.incoming = Incoming::default();
                    handler.ended(id);
                    return false;
                }
                Err(error) => {
                    match error.downcast::<Refused>() {
                        Ok(refused) => {
                            connection.state = State::Bad;
                            handler.bad_bytes(id, self.ways_in.refuse(refused));
                        }
                        Err(_) => self.remove(id),
                    }
                    return false;
                }
            }
        }
    }

    /// Throws away what a lingering connection still sends; true if there may be more.
    fn discard(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let mut bytes = 0;
        while bytes < MAX_CONNECTION_BYTES {
            self.shared.clear();
            match connection.transport.socket.read_into(&mut self.shared) {
                Ok(Read::Bytes { count, .. }) => bytes += count,
                Ok(Read::Blocked) => {
                    connection.has_bytes = false;
                    return false;
                }
                Ok(Read::End) | Err(_) => {
                    self.remove(id);
                    return false;
                }
            }
        }
        true
    }
}
