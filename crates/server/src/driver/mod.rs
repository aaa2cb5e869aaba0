//! The I/O of a shard's connections: one small trait, implemented per kernel interface.
//!
//! A driver moves bytes and finds frame boundaries; it makes no decisions. It passes each received frame to a
//! [`Handler`] immediately, and first asks the handler whether it accepts another. Output is queued by `send` and
//! written by `flush`, twice per round. A driver lives on its shard's thread; only its [`Wake`] is shared with other
//! threads.

mod connections;
pub mod decoders;
pub(crate) mod epoll;
pub(crate) mod handshake;
mod http;
mod incoming;
mod outgoing;
mod socket;
mod sockets;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
mod transport;
pub(crate) mod uring;
mod wake;
mod websocket;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, Frame, MonoTime, OutFrame};

use crate::config::Protocol;
use crate::net::Listener;
pub(crate) use connections::MovingSocket;
use handshake::Transports;
pub(crate) use wake::{EventFd, Signal, Wake};

/// Receives a driver's events, in order for each connection.
pub(crate) trait Handler {
    /// Called before each frame is decoded. `false` leaves the bytes unread until [`Driver::resume`].
    fn may_read(&mut self, connection: ConnectionId) -> bool;
    /// The largest frame that the connection may send right now.
    fn frame_limit(&self, connection: ConnectionId) -> u32;
    /// A new limit for the kernel's receive buffer. Called when a pause begins, and before the first read after it.
    fn take_buffer_limit(&mut self, _connection: ConnectionId) -> Option<usize> {
        None
    }
    /// Called before the rest of a Kafka request of this size is read. `false` leaves it unread until
    /// [`Driver::resume`].
    fn reserve(&mut self, _connection: ConnectionId, _bytes: usize) -> bool {
        true
    }
    /// The pools in which clients' large frames reserve memory.
    fn memory(&self) -> Option<&lockgate_engine::MemoryPools> {
        None
    }
    /// The client has a verified certificate with these names. Precedes its first frame.
    fn certified(&mut self, connection: ConnectionId, names: Arc<[String]>);
    /// A complete Kafka request without its length prefix, or any bytes of RESP or HTTP. From now on, output to this
    /// connection is not framed natively.
    fn received_foreign(&mut self, connection: ConnectionId, protocol: Protocol, bytes: Bytes);
    /// A complete frame.
    fn received(&mut self, connection: ConnectionId, frame: Frame);
    /// A sign of life, at most once per round: the connection has sent only part of a frame, or is a client whose input
    /// is deferred to the next round.
    fn progressed(&mut self, connection: ConnectionId);
    /// A partial frame has made no progress for [`FRAME_STALL_MS`](lockgate_engine::limits::FRAME_STALL_MS).
    fn stalled(&mut self, connection: ConnectionId);
    /// A client has half-closed its connection, so output may still reach it. A peer's EOF closes the connection
    /// instead.
    fn ended(&mut self, connection: ConnectionId);
    /// The input is invalid; the connection is no longer read.
    fn bad_bytes(&mut self, connection: ConnectionId, error: FrameError);
    /// The kernel has accepted this many bytes since the last call. Reported promptly, except that small writes to
    /// peers wait for the next event.
    fn written(&mut self, connection: ConnectionId, bytes: usize);
    /// The connection is closed. This is its last event.
    fn closed(&mut self, connection: ConnectionId);
}

/// A shard's sockets. The caller chooses connection ids and never reuses them. Calls for a closed connection do
/// nothing.
pub(crate) trait Driver {
    /// The handle with which other threads interrupt a wait.
    fn wake_handle(&self) -> Arc<Wake>;
    /// Takes ownership of a connection from this listener. On an error, the socket is closed and the id stays unknown.
    fn open(&mut self, connection: ConnectionId, stream: TcpStream, listener: Arc<Listener>) -> io::Result<()>;
    /// Whether the connection is open, and can move to another shard's driver.
    fn can_release(&self, _connection: ConnectionId) -> bool {
        false
    }
    /// Takes out such a connection.
    fn release(&mut self, _connection: ConnectionId) -> MovingSocket {
        unreachable!("its connections do not move")
    }
    /// Takes over a released connection. If that fails, [`Handler::closed`] follows.
    fn adopt(&mut self, _connection: ConnectionId, _socket: MovingSocket) {
        unreachable!("all shards have the same driver")
    }
    /// Queues a frame.
    fn send(&mut self, connection: ConnectionId, frame: OutFrame);
    /// Resumes reading from a connection that the handler had paused.
    fn resume(&mut self, connection: ConnectionId);
    /// Stops reading, sends the queued data, and then closes; at the deadline, closes regardless.
    fn close(&mut self, connection: ConnectionId, now: MonoTime, deadline: MonoTime);
    /// Closes all connections immediately.
    fn close_all(&mut self);
    /// Writes as many queued bytes as the kernel accepts.
    fn flush(&mut self, now: MonoTime);
    /// Moves the written byte counts to `into`, for a caller that reports them before the next [`Driver::receive`] would.
    fn take_written(&mut self, into: &mut Vec<(ConnectionId, usize)>);
    /// Waits for readiness, a wake-up or the timeout. Returns immediately if work is left over.
    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()>;
    /// Whether work is pending, as of the last wait.
    fn has_work(&self) -> bool;
    /// Reads the available input, within per-connection and per-round limits, and passes it to the handler.
    fn receive(&mut self, now: MonoTime, handler: &mut dyn Handler);
    /// The next close deadline or stall check.
    fn next_deadline(&self) -> Option<MonoTime>;
    /// Whether any connection is still closing.
    fn is_closing(&self) -> bool;
    /// The number of connections that were closed with unsent data.
    fn cut_off(&self) -> u64;
    /// The connection counters by transport.
    fn transports(&self) -> Transports;
}
