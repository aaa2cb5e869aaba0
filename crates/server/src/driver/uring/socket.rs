//! A socket whose I/O goes through the ring, with at most one receive and one send in flight.
//!
//! TLS writes to the socket directly, since it has its own buffer and would gain nothing from the ring. A write that
//! would block is retried once the socket is writable.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use lockgate_wire::ConnectionId;
use rustix::net::{SendFlags, send};

use super::ring::Ring;
use crate::driver::outgoing::{Flushed, Outgoing};
use crate::driver::socket::{Read, Socket};

pub(crate) struct RingSocket {
    pub(super) stream: Arc<TcpStream>,
    /// An operation has failed, so its connection has to be removed.
    pub(super) is_broken: bool,
    /// Bytes received but not yet read.
    received: BytesMut,
    /// EOF follows the received bytes.
    has_ended: bool,
    is_receiving: bool,
    sending: Sending,
    writability: Writability,
}

/// The state of the data taken from the send queue.
#[derive(Default)]
enum Sending {
    #[default]
    Idle,
    /// Waiting for submission, for the first time or after a partial write.
    Queued(Outgoing),
    InFlight,
}

/// Whether the socket accepts direct writes.
#[derive(PartialEq, Eq)]
enum Writability {
    Writable,
    /// A write would have blocked, so a poll must be submitted.
    PollNeeded,
    PollInFlight,
}

impl RingSocket {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self {
            stream: Arc::new(stream),
            received: BytesMut::new(),
            is_broken: false,
            has_ended: false,
            is_receiving: false,
            sending: Sending::Idle,
            writability: Writability::Writable,
        }
    }

    /// Submits the pending operations. A new receive is submitted only after all received bytes have been read.
    pub(super) fn submit_io(&mut self, id: ConnectionId, ring: &mut Ring) -> io::Result<()> {
        if self.is_broken {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if !self.is_receiving && !self.has_ended && self.received.is_empty() {
            ring.receive(id, &self.stream)?;
            self.is_receiving = true;
        }
        match std::mem::take(&mut self.sending) {
            Sending::Queued(queue) => {
                ring.send(id, &self.stream, queue)?;
                self.sending = Sending::InFlight;
            }
            sending => self.sending = sending,
        }
        if self.writability == Writability::PollNeeded {
            ring.poll_writable(id, &self.stream)?;
            self.writability = Writability::PollInFlight;
        }
        Ok(())
    }

    pub(super) fn has_operations(&self) -> bool {
        self.is_receiving || self.writability == Writability::PollInFlight || matches!(self.sending, Sending::InFlight)
    }

    /// Buffers received bytes; an empty slice means EOF.
    pub(super) fn on_received(&mut self, bytes: &[u8], has_more: bool) {
        self.is_receiving = has_more;
        self.has_ended |= bytes.is_empty();
        match self.received.is_empty() {
            true => self.received = bytes.into(),
            false => self.received.extend_from_slice(bytes),
        }
    }

    /// Records that the receive has ended without data, and must be resubmitted.
    pub(super) fn on_no_data(&mut self) {
        self.is_receiving = false;
    }

    /// Records that this much of the queue was sent. Returns how many of those bytes belonged to frames.
    pub(super) fn on_sent(&mut self, mut queue: Outgoing, bytes: usize) -> usize {
        let frame_bytes = queue.advance(bytes);
        self.sending = if queue.is_empty() { Sending::Idle } else { Sending::Queued(queue) };
        frame_bytes
    }

    /// Records that the socket is writable again.
    pub(super) fn on_writable(&mut self) {
        self.writability = Writability::Writable;
    }
}

impl Socket for RingSocket {
    fn read_into(&mut self, into: &mut Vec<u8>) -> io::Result<Read> {
        if self.received.is_empty() {
            return Ok(if self.has_ended { Read::End } else { Read::Blocked });
        }
        let count = self.received.len().min(into.capacity() - into.len());
        into.extend_from_slice(&self.received[..count]);
        self.received.advance(count);
        let last = self.received.is_empty();
        if last {
            self.received = BytesMut::new();
        }
        Ok(Read::Bytes { count, last })
    }

    fn take_received(&mut self) -> Option<BytesMut> {
        (!self.received.is_empty()).then(|| std::mem::take(&mut self.received))
    }

    /// Takes the whole queue once the previous one is sent. The ring's completions report the written bytes.
    fn send(&mut self, queue: &mut Outgoing) -> io::Result<(usize, Flushed)> {
        if matches!(self.sending, Sending::Idle) {
            if queue.is_empty() {
                return Ok((0, Flushed::All));
            }
            self.sending = Sending::Queued(std::mem::take(queue));
        }
        Ok((0, Flushed::Blocked))
    }

    fn has_unsent_bytes(&self) -> bool {
        !matches!(self.sending, Sending::Idle)
    }

    fn limit_receive_buffer(&self, bytes: usize) -> io::Result<()> {
        Ok(rustix::net::sockopt::set_socket_recv_buffer_size(&*self.stream, bytes)?)
    }

    fn finish(&mut self) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)
    }

    #[cfg(test)]
    fn held(&self) -> usize {
        self.received.capacity()
    }
}

/// For TLS, which reads the received bytes in chunks.
impl io::Read for RingSocket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() && !self.has_ended {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.received.len().min(into.len());
        self.received.copy_to_slice(&mut into[..count]);
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        Ok(count)
    }
}

/// For TLS, which bypasses the ring.
impl io::Write for RingSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = send(&*self.stream, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).map_err(io::Error::from);
        if self.writability == Writability::Writable
            && matches!(&sent, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
        {
            self.writability = Writability::PollNeeded;
        }
        sent
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for RingSocket {
    /// In-flight operations keep the descriptor, and thus the connection, open. Shutting it down completes them.
    fn drop(&mut self) {
        if self.has_operations() {
            // Fails only if the socket is already disconnected.
            drop(self.stream.shutdown(Shutdown::Both));
        }
    }
}
