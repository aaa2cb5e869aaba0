//! The interface between the shards, which hold the client listeners' sockets, and the HTTP server.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::DuplexStream;
use tokio::sync::watch;

/// The longest request head. It leaves space for a token with the most roles.
pub(crate) const MAX_API_HEAD_BYTES: usize = 64 << 10;

/// A client's connection that has sent an HTTP request.
pub(crate) struct HttpConnection {
    /// Its plaintext. Dropping this closes the connection once the output is sent.
    pub(crate) stream: DuplexStream,
    pub(crate) address: SocketAddr,
    pub(crate) listener: Arc<str>,
    /// The names in its verified client certificate.
    pub(crate) certificate: Option<Arc<[String]>>,
    /// Changes when the current request has to be the last one, and closes when the client is gone.
    pub(crate) shutdown: watch::Receiver<()>,
}

pub(crate) trait HttpServer: Debug + Send + Sync {
    /// Serves a connection on another thread. Never blocks.
    fn serve(&self, connection: HttpConnection);
}
