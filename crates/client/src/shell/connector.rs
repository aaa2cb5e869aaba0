//! Connections over a transport that the application provides.

use std::io;
use std::pin::Pin;

use lockgate_wire::HostPort;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream to a broker.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// A stream that is being opened.
type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Transport>>> + Send + 'a>>;

/// Opens connections in place of TCP and TLS, for example through a tunnel. See
/// [`Client::connect_with`](crate::Client::connect_with).
pub trait Connector: Send + Sync {
    /// Opens a stream to the broker at this address.
    fn connect(&self, address: &HostPort) -> Connecting<'_>;
}
