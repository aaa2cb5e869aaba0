//! The I/O of a shard's connections: one small trait, implemented per way of talking to the kernel.
//!
//! A driver moves bytes and knows frames' edges; it decides nothing. What comes in goes to a [`Handler`] at once, frame
//! by frame, and the handler is asked before each frame whether it takes one. What goes out is queued by `send` and
//! leaves with `flush`, twice a round. Lives on its shard's thread; only the [`Wake`] leaves it.

mod connections;
pub mod decoders;
pub(crate) mod epoll;
pub(crate) mod fed;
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
pub(crate) mod way_in;
mod websocket;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, Frame, MonoTime, OutFrame};

use crate::config::Protocol;
use crate::listen::Listener;
pub(crate) use wake::{Bell, Signal, Wake};
use way_in::WaysIn;

/// What a driver tells, in the order in which it happened on each connection.
pub(crate) trait Handler {
    /// Asked before each frame is decoded. False leaves the bytes where they are until [`Driver::resume`].
    fn may_read(&mut self, connection: ConnectionId) -> bool;
    /// The largest frame that the connection may send right now.
    fn frame_limit(&self, connection: ConnectionId) -> u32;
    /// The client has a verified certificate with these names. Precedes its first frame.
    fn certified(&mut self, connection: ConnectionId, names: Arc<[String]>);
    /// A whole Kafka request without its length, or any bytes of RESP. What is sent to this connection from now on is
    /// not a frame.
    fn received_foreign(&mut self, connection: ConnectionId, protocol: Protocol, bytes: Bytes);
    /// A whole frame.
    fn received(&mut self, connection: ConnectionId, frame: Frame);
    /// Some bytes of a frame that is not whole, and no whole frame, or a client that is not read before the next round: a sign of life. At most
    /// once a round.
    fn progressed(&mut self, connection: ConnectionId);
    /// A frame has begun and got no further for [`FRAME_STALL_MS`](lockgate_engine::limits::FRAME_STALL_MS).
    fn stalled(&mut self, connection: ConnectionId);
    /// A client sends no more, and has not closed: what is sent may still reach it. A node that sends no more is gone.
    fn ended(&mut self, connection: ConnectionId);
    /// No frame; the connection is read no further.
    fn bad_bytes(&mut self, connection: ConnectionId, error: FrameError);
    /// This many bytes went to the kernel since the last call. Of clients' connections that is told at once, of nodes' with whatever comes next.
    fn written(&mut self, connection: ConnectionId, bytes: usize);
    /// The connection is gone; nothing of it follows.
    fn closed(&mut self, connection: ConnectionId);
}

/// A shard's sockets. Connections are named by ids that the caller chooses and never reuses; calls for one that is gone
/// do nothing.
pub(crate) trait Driver {
    /// Ends a wait from any thread.
    fn wake_handle(&self) -> Arc<Wake>;
    /// Takes over a connection that came through this listener. On an error the socket is closed and the id is unknown.
    fn open(&mut self, connection: ConnectionId, stream: TcpStream, listener: Arc<Listener>) -> io::Result<()>;
    /// Queues a frame.
    fn send(&mut self, connection: ConnectionId, frame: OutFrame);
    /// The handler takes frames of this connection again.
    fn resume(&mut self, connection: ConnectionId);
    /// Sends what is queued, then closes; closes anyway at the deadline. Nothing more is read.
    fn close(&mut self, connection: ConnectionId, now: MonoTime, deadline: MonoTime);
    /// Closes everything now.
    fn close_all(&mut self);
    /// Hands queued bytes to the kernel, as many as it takes.
    fn flush(&mut self, now: MonoTime);
    /// What went to the kernel by now, for who tells that before the next [`Driver::receive`] would.
    fn take_written(&mut self) -> Vec<(ConnectionId, usize)>;
    /// Waits until something can be done, somebody wakes it, or the timeout ends. Does not wait when work is left over.
    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()>;
    /// Whether there is something to do now, as far as the last wait has seen.
    fn has_work(&self) -> bool;
    /// Reads what is there, bounded per connection and in all, and tells the handler.
    fn receive(&mut self, now: MonoTime, handler: &mut dyn Handler);
    /// When a close must be enforced or a begun frame be looked after.
    fn next_deadline(&self) -> Option<MonoTime>;
    /// Whether a close is under way.
    fn is_closing(&self) -> bool;
    /// Connections that were closed before they had taken everything that was sent to them.
    fn cut_off(&self) -> u64;
    /// How connections came in.
    fn ways_in(&self) -> WaysIn;
}
