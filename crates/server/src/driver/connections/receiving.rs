//! The receive path: reads connections in turn, within per-round limits, and passes each frame to the handler.

use std::time::Duration;

use lockgate_engine::limits::FRAME_STALL_MS;
use lockgate_wire::{ConnectionId, MonoTime};

use super::Connections;
use super::connection::State;
use crate::clock::Stopwatch;
use crate::config::Protocol;
use crate::driver::Handler;
use crate::driver::handshake::Refused;
use crate::driver::incoming::{Incoming, Received};
use crate::driver::socket::{Read, Socket};

/// The maximum bytes and frames read from one connection in a round.
pub(in crate::driver) const MAX_CONNECTION_BYTES: usize = 256 * 1024;
const MAX_CONNECTION_FRAMES: usize = 1024;
/// The frames taken from a client in a round. Short rounds start the journal early and keep the client, the shard and
/// the device busy at once; with long ones, a pipelining client's whole window moves from one to the next as a convoy.
const MAX_CLIENT_FRAMES: usize = 32;
/// The time budget for one peer's frames in a round.
const MAX_CONNECTION_TIME: Duration = Duration::from_millis(5);
/// The time budget is checked after this many frames.
const FRAMES_PER_CLOCK_CHECK: usize = MAX_CLIENT_FRAMES;

impl<S: Socket> Connections<S> {
    /// Reads one connection for a round. Returns the number of bytes read, and whether to read it again without a new
    /// event.
    pub(super) fn receive_from(&mut self, id: ConnectionId, now: MonoTime, handler: &mut dyn Handler) -> (usize, bool) {
        let Some(connection) = self.connections.get_mut(&id) else { return (0, false) };
        connection.in_read_queue = false;
        let was_paused = connection.paused;
        let (mut bytes, mut frames) = (0, 0);
        let again = self.take_frames(id, handler, &mut bytes, &mut frames);
        if bytes > 0
            && frames == 0
            && self.connections.get(&id).is_some_and(|c| c.state == State::Open && !c.is_unused())
        {
            handler.progressed(id);
        }
        self.track_progress(id, now, bytes > 0 || was_paused);
        (bytes, again)
    }

    /// Schedules a stall check for a partial frame, or records its progress.
    fn track_progress(&mut self, id: ConnectionId, now: MonoTime, last_progress: bool) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.state != State::Open || !connection.incoming.has_partial_frame() {
            return;
        }
        if last_progress || connection.stall_check_at.is_none() {
            connection.last_progress = now;
        }
        if connection.stall_check_at.is_none() {
            let at = now.plus_ms(FRAME_STALL_MS);
            connection.stall_check_at = Some(at);
            self.stall_checks.insert((at, id));
        }
    }

    /// Reports connections whose partial frame has stalled.
    pub(super) fn check_stalls(&mut self, now: MonoTime, handler: &mut dyn Handler) {
        while let Some((at, id)) = self.stall_checks.first().copied()
            && at <= now
        {
            self.stall_checks.pop_first();
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            connection.stall_check_at = None;
            if connection.state != State::Open || !connection.incoming.has_partial_frame() {
                continue;
            }
            if connection.paused || connection.in_read_queue {
                connection.last_progress = now;
            }
            let at = connection.last_progress.plus_ms(FRAME_STALL_MS);
            if at <= now {
                handler.stalled(id);
            } else {
                connection.stall_check_at = Some(at);
                self.stall_checks.insert((at, id));
            }
        }
    }

    /// Passes a connection's frames to the handler, counting bytes and frames. Returns whether more may be available.
    fn take_frames(
        &mut self,
        id: ConnectionId,
        handler: &mut dyn Handler,
        bytes: &mut usize,
        frames: &mut usize,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        // A client's turn ends before the first check.
        let turn = connection.listener.is_peer.then(Stopwatch::start);
        let max_frames = if connection.listener.is_peer { MAX_CONNECTION_FRAMES } else { MAX_CLIENT_FRAMES };
        // The handler's frame limit. It, and its permission to read, hold until it gets a frame.
        let mut admitted = None;
        loop {
            match connection.state {
                State::Open => {}
                State::Lingering(_) => return self.discard(id),
                State::Ended | State::Bad | State::Flushing(_) => return false,
            }
            connection.incoming.release();
            // A RESP translator applies its own limits. For others, the check below also reports backpressure.
            let is_resp = connection.incoming.foreign == Some(Protocol::Resp) && !connection.is_detecting;
            if is_resp && *frames > 0 && !connection.is_readable && !connection.incoming.has_partial_frame() {
                return false;
            }
            let was_paused = connection.paused;
            connection.paused = admitted.is_none() && !handler.may_read(id);
            if (was_paused || connection.paused)
                && let Some(bytes) = handler.take_buffer_limit(id)
            {
                // A failure only makes the backpressure weaker.
                let _ = connection.transport.socket.limit_receive_buffer(bytes);
            }
            if connection.paused {
                return false;
            }
            let is_check_due = *frames > 0 && frames.is_multiple_of(FRAMES_PER_CLOCK_CHECK);
            let is_over = is_check_due && turn.is_some_and(|time| time.elapsed() >= MAX_CONNECTION_TIME);
            if *bytes >= MAX_CONNECTION_BYTES || *frames >= max_frames || is_over {
                return true;
            }
            let limit = *admitted.get_or_insert_with(|| if is_resp { u32::MAX } else { handler.frame_limit(id) });
            let next = match connection.is_detecting {
                true => {
                    admitted = None;
                    let first = connection.detect(limit);
                    if !connection.is_detecting && !connection.listener.is_peer {
                        self.transports.count(connection.transport_kind());
                        let quic_names = connection.listener.client_names.clone();
                        if let Some(names) = quic_names.or_else(|| connection.transport.client_names()) {
                            handler.certified(id, names);
                        }
                    }
                    connection.queue_write(id, &mut self.writable);
                    first.map_err(|refused| self.transports.refuse(refused))
                }
                false if !connection.incoming.has_partial_frame() => Ok(None),
                false => connection.next(limit),
            };
            match next {
                Ok(Some(received)) => {
                    *frames += 1;
                    admitted = None;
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
            if !connection.is_readable {
                return false;
            }
            if connection.incoming.announced(limit).is_some_and(|bytes| !handler.reserve(id, bytes)) {
                connection.paused = true;
                return false;
            }
            if let Some(pools) = handler.memory().filter(|_| !connection.listener.is_peer)
                && !connection.incoming.reserve(pools, limit)
            {
                connection.paused = true;
                self.starved.add(id);
                return false;
            }
            match connection.incoming.read(&mut connection.transport, &mut self.shared, limit) {
                Ok(Read::Bytes { count, last }) => {
                    *bytes += count;
                    if connection.transport.web.is_some() && connection.outgoing.is_empty() {
                        connection.push_pong();
                        connection.queue_write(id, &mut self.writable);
                    }
                    // The kernel will signal later bytes, but will not repeat an EOF that it has already signalled.
                    connection.is_readable = !last || connection.peer_ended;
                }
                Ok(Read::Blocked) => connection.is_readable = false,
                // Peers never half-close, so EOF means that the connection is gone.
                Ok(Read::End) if connection.listener.is_peer => {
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
                            handler.bad_bytes(id, self.transports.refuse(refused));
                        }
                        Err(_) => self.remove(id),
                    }
                    return false;
                }
            }
        }
    }

    /// Discards a lingering connection's input. Returns whether there may be more.
    fn discard(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let mut bytes = 0;
        while bytes < MAX_CONNECTION_BYTES {
            self.shared.clear();
            match connection.transport.socket.read_into(&mut self.shared) {
                Ok(Read::Bytes { count, .. }) => bytes += count,
                Ok(Read::Blocked) => {
                    connection.is_readable = false;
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
