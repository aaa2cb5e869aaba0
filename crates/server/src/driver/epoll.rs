//! The epoll backend: plain non-blocking sockets, edge-triggered.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use lockgate_wire::ConnectionId;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::connections::{Connections, MovingSocket, Ready};
use super::sockets::{Kernel, SocketDriver};
use super::{EventFd, Wake};

/// The maximum number of events per wait.
const MAX_EVENTS: usize = 1024;
/// The token of the eventfd. Connections use their ids, which start at 1.
const WAKE_TOKEN: Token = Token(usize::MAX);

pub(crate) type EpollDriver = SocketDriver<Epoll>;

pub(crate) struct Epoll {
    poll: Poll,
    events: Events,
    wake: Arc<Wake>,
}

impl EpollDriver {
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let event_fd = EventFd::new()?;
        poll.registry().register(&mut SourceFd(&event_fd.as_raw_fd()), WAKE_TOKEN, Interest::READABLE)?;
        Ok(Self::over(Epoll { poll, events: Events::with_capacity(MAX_EVENTS), wake: Arc::new(Wake::new(event_fd)) }))
    }
}

impl Epoll {
    fn register(&self, id: ConnectionId, socket: &mut mio::net::TcpStream) -> io::Result<()> {
        self.poll.registry().register(socket, Token(id.0 as usize), Interest::READABLE | Interest::WRITABLE)
    }
}

impl Kernel for Epoll {
    type Socket = mio::net::TcpStream;

    fn wake_handle(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    fn open(&mut self, id: ConnectionId, stream: TcpStream) -> io::Result<Self::Socket> {
        stream.set_nonblocking(true)?;
        let mut stream = mio::net::TcpStream::from_std(stream);
        self.register(id, &mut stream)?;
        Ok(stream)
    }

    fn release(&mut self, id: ConnectionId, connections: &mut Connections<Self::Socket>) -> MovingSocket {
        let socket = connections.socket(id).expect("only an open connection moves");
        self.poll.registry().deregister(socket).expect("an open socket is registered");
        connections.release(id)
    }

    fn adopt(&mut self, id: ConnectionId, socket: MovingSocket, connections: &mut Connections<Self::Socket>) {
        if let Err(error) = self.register(id, connections.adopt(id, socket)) {
            tracing::warn!("cannot register a connection from another shard: {error}");
            connections.remove(id);
        }
    }

    fn wait(&mut self, timeout: Option<Duration>, connections: &mut Connections<Self::Socket>) -> io::Result<()> {
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        for event in self.events.iter().filter(|event| event.token() != WAKE_TOKEN) {
            let id = ConnectionId(event.token().0 as u64);
            if event.is_error() {
                connections.remove(id);
                continue;
            }
            if event.is_write_closed() {
                connections.hung_up(id);
                continue;
            }
            let (bytes, end, writable) = (event.is_readable(), event.is_read_closed(), event.is_writable());
            connections.ready(id, Ready { bytes, end, writable });
        }
        Ok(())
    }

    /// Nothing to submit: epoll reports all readiness after registration.
    fn submit_io(&mut self, _id: ConnectionId, _socket: &mut Self::Socket) -> io::Result<()> {
        Ok(())
    }
}
