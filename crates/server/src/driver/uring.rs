//! The `io_uring` backend. Operations are submitted and complete asynchronously, so a round needs one system call
//! instead of one per read and write.

mod ring;
mod socket;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::ConnectionId;

use super::connections::{Connections, MovingSocket, Ready};
use super::sockets::{Kernel, SocketDriver};
use super::{EventFd, Wake};
use ring::{Completion, Ring};
pub(crate) use socket::RingSocket;

/// After this many, a connection that should change its shard is closed instead.
const CANCEL_ATTEMPTS: usize = 100;

pub(crate) type UringDriver = SocketDriver<Uring>;

pub(crate) struct Uring {
    ring: Ring,
    wake: Arc<Wake>,
    /// Sockets whose operation has failed or has received nothing.
    stopped: Vec<ConnectionId>,
    /// Completions were taken since the last wait, perhaps including a wake-up.
    has_reaped: bool,
}

impl Uring {
    fn new(ring: Ring, wake: Arc<Wake>) -> Self {
        Self { ring, wake, stopped: Vec::new(), has_reaped: false }
    }

    /// Passes on the completions. It submits nothing and removes no connection, since any may be about to move.
    fn reap(&mut self, connections: &mut Connections<RingSocket>) {
        while let Some((id, done)) = self.ring.next() {
            // Ignore completions for closed connections.
            let Some(socket) = connections.socket(id) else { continue };
            let ready = match done {
                Completion::Received { bytes, has_more } => {
                    socket.on_received(bytes, has_more);
                    Ready { bytes: true, end: bytes.is_empty(), writable: false }
                }
                Completion::Sent(queue, bytes) => {
                    let frame_bytes = socket.on_sent(queue, bytes);
                    connections.wrote(id, frame_bytes);
                    Ready { writable: true, ..Ready::default() }
                }
                Completion::Writable => {
                    socket.on_writable();
                    Ready { writable: true, ..Ready::default() }
                }
                Completion::NotReceived => {
                    socket.on_no_data();
                    self.stopped.push(id);
                    continue;
                }
                Completion::Failed => {
                    socket.is_broken = true;
                    self.stopped.push(id);
                    continue;
                }
            };
            connections.ready(id, ready);
        }
    }
}

impl UringDriver {
    /// Fails if `io_uring` or a required feature is unavailable to this process.
    pub(crate) fn new() -> io::Result<Self> {
        let wake = Arc::new(Wake::new(EventFd::new()?));
        Ok(Self::over(Uring::new(Ring::new(wake.clone())?, wake)))
    }

    /// A driver that behaves as on a kernel without bounded multishot receives.
    #[cfg(test)]
    pub(super) fn without_multishot() -> io::Result<Self> {
        let wake = Arc::new(Wake::new(EventFd::new()?));
        let mut ring = Ring::new(wake.clone())?;
        ring.uses_multishot = false;
        Ok(Self::over(Uring::new(ring, wake)))
    }
}

impl Kernel for Uring {
    type Socket = RingSocket;

    fn wake_handle(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    fn open(&mut self, id: ConnectionId, stream: TcpStream) -> io::Result<RingSocket> {
        // With a non-blocking socket, operations would fail with `EAGAIN` instead of waiting.
        stream.set_nonblocking(false)?;
        let mut socket = RingSocket::new(stream);
        socket.submit_io(id, &mut self.ring)?;
        Ok(socket)
    }

    fn wait(&mut self, timeout: Option<Duration>, connections: &mut Connections<RingSocket>) -> io::Result<()> {
        let timeout = if self.has_reaped { Some(Duration::ZERO) } else { timeout };
        self.has_reaped = false;
        self.ring.enter(timeout)?;
        self.reap(connections);
        for id in self.stopped.drain(..) {
            if connections.socket(id).is_some_and(|socket| socket.submit_io(id, &mut self.ring).is_err()) {
                connections.remove(id);
            }
        }
        Ok(())
    }

    fn release(&mut self, id: ConnectionId, connections: &mut Connections<RingSocket>) -> MovingSocket {
        let mut attempts = 0..CANCEL_ATTEMPTS;
        while let Some(socket) = connections.socket(id).filter(|socket| socket.has_operations() && !socket.is_broken) {
            socket.is_broken = attempts.next().is_none() || self.ring.cancel(&socket.stream).is_err();
            self.reap(connections);
            self.has_reaped = true;
        }
        connections.release(id)
    }

    fn adopt(&mut self, id: ConnectionId, socket: MovingSocket, connections: &mut Connections<RingSocket>) {
        if connections.adopt(id, socket).submit_io(id, &mut self.ring).is_err() {
            connections.remove(id);
        }
    }

    fn submit_io(&mut self, id: ConnectionId, socket: &mut RingSocket) -> io::Result<()> {
        socket.submit_io(id, &mut self.ring)
    }
}
