//! Listening sockets, which are bound early in startup and opened later.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

/// The kernel's accept backlog.
const BACKLOG: i32 = 1024;
/// How long accepting pauses when descriptors or memory are exhausted.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A socket that reserves its address, but refuses connections until it [listens](BoundSocket::listen).
pub(crate) struct BoundSocket {
    socket: Socket,
    pub(crate) address: SocketAddr,
    /// The UDP socket on the same address, if QUIC is served.
    pub(crate) udp: Option<UdpSocket>,
}

impl BoundSocket {
    pub(crate) fn new(address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(socket2::Protocol::TCP))?;
        // A restart must not wait for old connections in `TIME_WAIT`.
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        let address =
            socket.local_addr()?.as_socket().ok_or_else(|| io::Error::other("a TCP socket without an address"))?;
        Ok(Self { socket, address, udp: None })
    }

    /// Also binds the same address for QUIC.
    pub(crate) fn with_udp(self) -> io::Result<Self> {
        Ok(Self { udp: Some(UdpSocket::bind(self.address)?), ..self })
    }

    pub(crate) fn listen(self) -> io::Result<TcpListener> {
        self.socket.listen(BACKLOG)?;
        self.socket.set_nonblocking(true)?;
        Ok(self.socket.into())
    }
}
