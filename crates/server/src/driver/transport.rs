//! The layers between a connection's socket and its frames: TLS, WebSocket, both or neither.

use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use bytes::BytesMut;

use super::handshake::{Refusal, Refused};
use super::outgoing::{Flushed, Outgoing};
use super::socket::{Read, Socket};
use super::tls::Tls;
use super::websocket::WebSocket;

pub(super) struct Transport<S> {
    pub(super) socket: S,
    tls: Option<Box<Tls>>,
    /// Decodes input. Output is wrapped by the connection, which knows the frame boundaries.
    pub(super) web: Option<Box<WebSocket>>,
}

impl<S: Socket> Transport<S> {
    pub(super) fn new(socket: S) -> Self {
        Self { socket, tls: None, web: None }
    }

    /// Switches to TLS, which also covers the bytes already read.
    pub(super) fn start_tls(&mut self, tls: Tls) {
        self.tls = Some(Box::new(tls));
    }

    pub(super) fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn client_names(&self) -> Option<Arc<[String]>> {
        self.tls.as_ref()?.client_names()
    }

    /// Reads into the vector's spare capacity. A protocol violation is a [`Refused`] inside the error.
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
        web.decode(into, begin).map_err(|error| Refused::new(Refusal::Protocol, error))?;
        Ok(match read {
            // Force another read, which reports the end even if the socket is drained.
            Read::Bytes { count, .. } if web.has_ended() => Read::Bytes { count, last: false },
            read => read,
        })
    }

    /// Takes all received bytes without copying, if the socket has buffered them and they need no decoding.
    pub(super) fn take_received(&mut self) -> Option<BytesMut> {
        if self.tls.is_none() && self.web.is_none() { self.socket.take_received() } else { None }
    }

    /// Sends as much of the queue as the kernel accepts. Returns the frame bytes written.
    pub(super) fn send(&mut self, queue: &mut Outgoing) -> io::Result<(usize, Flushed)> {
        if self.tls.is_none() { self.socket.send(queue) } else { queue.flush(self) }
    }

    /// Whether bytes taken from the queue still wait for the kernel.
    pub(super) fn has_unsent_bytes(&self) -> bool {
        self.socket.has_unsent_bytes() || self.tls.as_ref().is_some_and(|tls| tls.has_unsent_bytes())
    }

    /// Shuts down the write side.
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

    /// `WouldBlock` if ciphertext is still waiting for the kernel.
    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.send(&mut self.socket))
    }
}
