//! The admin port's listener: optional TLS, and a bound on connections.
//!
//! At the bound, a new connection closes an old one, so that a probe always gets through and idle connections cannot
//! take the descriptors that files need. Connections that have authenticated are closed last.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::serve::Listener;
use lockgate_http::{Peer, Port, Transport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::{Accept, TlsAcceptor};

use crate::tls::Certificate;

/// The bound under any open file limit.
pub(super) const MIN_CONNECTIONS: usize = 64;

pub(super) struct Bounded {
    listener: TcpListener,
    certificate: Option<Arc<Certificate>>,
    max_connections: usize,
    /// The open connections, oldest first. Sending closes one; they outlive the listener for a graceful shutdown.
    open: VecDeque<(oneshot::Sender<()>, Peer)>,
}

impl Bounded {
    pub(super) fn new(listener: TcpListener, certificate: Option<Arc<Certificate>>, max_connections: usize) -> Self {
        Self { listener, certificate, max_connections, open: VecDeque::new() }
    }
}

impl Listener for Bounded {
    type Io = Connection;
    type Addr = Peer;

    async fn accept(&mut self) -> (Connection, Peer) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        // Fails only if the connection is already closed.
        drop(stream.set_nodelay(true));
        self.open.retain(|(open, _)| !open.is_closed());
        if self.open.len() >= self.max_connections {
            let anonymous = self.open.iter().position(|(_, peer)| !peer.is_authenticated.load(Ordering::Relaxed));
            if let Some((evict, _)) = self.open.remove(anonymous.unwrap_or(0)) {
                evict.send(()).unwrap_or_default();
            }
        }
        let ((open, end), peer) = (oneshot::channel(), peer(address));
        self.open.push_back((open, peer.clone()));
        let stream = match &self.certificate {
            Some(certificate) => Stream::Handshake(Box::new(TlsAcceptor::from(certificate.current()).accept(stream))),
            None => Stream::Open(Box::new(stream)),
        };
        (Connection { stream, end }, peer)
    }

    fn local_addr(&self) -> io::Result<Peer> {
        self.listener.local_addr().map(peer)
    }
}

fn peer(address: SocketAddr) -> Peer {
    Peer { address, port: Port::Admin, is_authenticated: Arc::default() }
}

enum Stream {
    /// The handshake is driven by the first read, so that a slow client does not block the listener.
    Handshake(Box<Accept<TcpStream>>),
    Open(Box<dyn Transport>),
    Closed,
}

/// A connection that the listener can close.
pub(super) struct Connection {
    stream: Stream,
    end: oneshot::Receiver<()>,
}

impl Connection {
    /// Writes also check for eviction, because nothing is read while a response is being sent.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Transport>>> {
        if !self.end.is_terminated() && Pin::new(&mut self.end).poll(context) == Poll::Ready(Ok(())) {
            self.stream = Stream::Closed;
        }
        if let Stream::Handshake(accept) = &mut self.stream {
            self.stream =
                ready!(Pin::new(accept).poll(context)).map_or(Stream::Closed, |tls| Stream::Open(Box::new(tls)));
        }
        Poll::Ready(match &mut self.stream {
            Stream::Open(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_shutdown(context)
    }
}
