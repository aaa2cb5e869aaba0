//! The socket interface of a connection, and its implementation for plain non-blocking sockets.

use std::io;
use std::net::Shutdown;

use bytes::BytesMut;
use mio::net::TcpStream;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::outgoing::{Flushed, Outgoing};

/// The outcome of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Read {
    /// Bytes were read.
    Bytes {
        /// The number of bytes.
        count: usize,
        /// The socket is drained for now.
        last: bool,
    },
    /// No bytes are available; a readiness event will follow.
    Blocked,
    /// End of file.
    End,
}

/// A non-blocking socket. An operation that cannot proceed returns `WouldBlock`, and the driver signals readiness
/// later.
pub(crate) trait Socket: io::Read + io::Write + Sized {
    /// Reads into the vector's spare capacity.
    fn read_into(&mut self, into: &mut Vec<u8>) -> io::Result<Read>;

    /// Takes all received bytes without copying, if the socket has already buffered them.
    fn take_received(&mut self) -> Option<BytesMut> {
        None
    }

    /// Sends as much of the queue as the kernel accepts. Returns the frame bytes written.
    fn send(&mut self, queue: &mut Outgoing) -> io::Result<(usize, Flushed)> {
        queue.flush(self)
    }

    /// Whether bytes taken from the queue still wait for the kernel.
    fn has_unsent_bytes(&self) -> bool {
        false
    }

    /// Fixes the size of the kernel's receive buffer.
    fn limit_receive_buffer(&self, bytes: usize) -> io::Result<()>;

    /// Shuts down the write side.
    fn finish(&mut self) -> io::Result<()>;

    /// The capacity of the receive buffer.
    #[cfg(test)]
    fn held(&self) -> usize {
        0
    }
}

impl Socket for TcpStream {
    fn read_into(&mut self, into: &mut Vec<u8>) -> io::Result<Read> {
        let spare = into.capacity() - into.len();
        loop {
            return match recv(&*self, spare_capacity(into), RecvFlags::empty()) {
                Ok((0, _)) => Ok(Read::End),
                Ok((count, _)) => Ok(Read::Bytes { count, last: count < spare }),
                Err(Errno::AGAIN) => Ok(Read::Blocked),
                Err(Errno::INTR) => continue,
                Err(error) => Err(error.into()),
            };
        }
    }

    fn limit_receive_buffer(&self, bytes: usize) -> io::Result<()> {
        Ok(rustix::net::sockopt::set_socket_recv_buffer_size(self, bytes)?)
    }

    fn finish(&mut self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }
}
