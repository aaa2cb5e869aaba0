//! The `io_uring` backend. Operations are submitted and complete asynchronously, so a round needs one system call
//! instead of one per read and write.

mod ring;
mod socket;

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::ConnectionId;

use super::connections::{Connections, Ready};
use super::sockets::{Kernel, SocketDriver};
use super::{EventFd, Wake};
use ring::{Completion, Ring};
pub(crate) use socket::RingSocket;

pub(crate) type UringDriver = SocketDriver<Uring>;

pub(crate) struct Uring {
    ring: Ring,
    wake: Arc<Wake>,
}

impl UringDriver {
    /// Fails if `io_uring` or a required feature is unavailable to this process.
    pub(crate) fn new() -> io::Result<Self> {
        let wake = Arc::new(Wake::new(EventFd::new()?));
        Ok(Self::over(Uring { ring: Ring::new(wake.clone())?, wake }))
    }

    /// A driver that behaves as on a kernel without bounded multishot receives.
    #[cfg(test)]
    pub(super) fn without_multishot() -> io::Result<Self> {
        let wake = Arc::new(Wake::new(EventFd::new()?));
        let mut ring = Ring::new(wake.clone())?;
        ring.uses_multishot = false;
        Ok(Self::over(Uring { ring, wake }))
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
        self.ring.enter(timeout)?;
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
                    if socket.submit_io(id, &mut self.ring).is_err() {
                        connections.remove(id);
                    }
                    continue;
                }
                Completion::Failed => {
                    connections.remove(id);
                    continue;
                }
            };
            connections.ready(id, ready);
        }
        Ok(())
    }

    fn submit_io(&mut self, id: ConnectionId, socket: &mut RingSocket) -> io::Result<()> {
        socket.submit_io(id, &mut self.ring)
    }
}
