//! What a connection's bytes pass between its socket and frames: nothing, TLS, a WebSocket, or both.

use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use bytes::BytesMut;

use super::outgoing::{Flushed, Outgoing};
use super::socket::{Read, Socket};
use super::tls::Tls;
use super::way_in::{Refusal, Refused};
use super::websocket::WebSocket;

pub(super) struct Transport<S> {
    pub(super) socket: S,
    tls: Option<Box<Tls>>,
    /// What comes is unwrapped here; what goes is wrapped by whoever knows where frames begin.
    pub(super) web: Option<Box<WebSocket>>,
}

impl<S: Socket> Transport<S> {
    pub(super) fn new(socket: S) -> Self {
        Self { socket, tls: None, web: None }
    }

    /// From here on everything is TLS, what was read already too.
    pub(super) fn start_tls(&mut self, tls: Tls) {
        self.tls = Some(Box::new(tls));
    }

    pub(super) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn client_names(&self) -> Option<Arc<[String]>> {
        self.tls.as_ref()?.client_names()
    }

    /// Reads into the room behind what is there. A [`Refused`](super::way_in::Refused) within the error tells what the
    /// other side did wrong.
    pub(super) fn read(&mut self, into: &mut Vec<u8>) -> io::Result<Read> {
        let begin = into.len();
        if self.web.as_ref().is_some_and(|web| web.has_ended()) {
            return Ok(Read::End);
        }
        let read = match &mut self.tls {
            None => self.socket.read_into(into),
            Some(tls) => tls.read(&mut self.socket, into),
        }?;
        let Some(web) = &mut self.web else { return Ok(read) };
        web.unwrap(into, begin).map_err(|error| Refused::new(Refusal::Protocol, error))?;
        Ok(match read {
            // The end is told by the next read, whatever the socket has.
            Read::Bytes { count, .. } if web.has_ended() => Read::Bytes { count, last: false },
            read => read,
        })
    }

    /// Gives everything that came, if it has memory of its own and nothing has to be unwrapped.
    pub(super) fn take_received(&mut self) -> Option<BytesMut> {
        if self.tls.is_none() && self.web.is_none() { self.socket.take_received() } else { None }
    }

    /// Sends of the queue what the kernel takes. Tells how many bytes of frames went.
    pub(super) fn send(&mut self, queue: &mut Outgoing) -> io::Result<(usize, Flushed)> {
        if self.tls.is_none() { self.socket.send(queue) } else { queue.flush(self) }
    }

    /// Whether bytes that left the queue wait for the kernel to take them.
    pub(super) fn holds_bytes(&self) -> bool {
        self.socket.holds_bytes() || self.tls.as_ref().is_some_and(|tls| tls.holds_bytes())
    }

    /// Ends the sending side.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.finish(&mut self.socket);
        }
        self.socket.finish()
    }
}

impl<S: Socket> Write for Transport<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write_vectored(slices),
            Some(tls) => tls.write(&mut self.socket, slices),
        }
    }

    /// `WouldBlock` when something waits for the kernel.
    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.send(&mut self.socket))
    }
}
