//! Peer connection setup: one thread that accepts connections from other nodes and opens those that shards request.
//! Each starts with a [preamble] that names the target shard. That shard then owns the connection, including its TLS,
//! as it does a client's.
//!
//! The thread outlives the shards, which need their peers until they have stopped. Shards never wait for it, and it
//! does not authenticate the remote side.

mod accept;
mod dial;
mod limits;
mod preamble;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lockgate_engine::PeerLink;
use lockgate_engine::limits::DIAL_MS;
use lockgate_wire::{HostPort, ShardId};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::inbox::{InboxSender, Message};
use crate::net::{BoundSocket, Listener, LogThrottle};
use crate::status::NodeStatus;
use crate::tls::Certificate;
pub(crate) use limits::peer_connections_max;

/// The maximum number of concurrent dials. As many again may be queued; further ones are rejected.
const DIALS_MAX: usize = 256;
/// The retry interval when a shard's inbox is full.
const RETRY: Duration = Duration::from_millis(1);

/// A shard's request for a peer connection.
#[derive(Debug)]
pub(crate) struct Dial {
    /// The node, and the connection's class.
    pub(crate) link: PeerLink,
    /// The node's peer address.
    pub(crate) address: HostPort,
    /// The target shard on that node.
    pub(crate) shard: ShardId,
    /// The local shard that receives the outcome.
    pub(crate) requester: ShardId,
}

/// A shard's handle to the peer thread.
#[derive(Clone, Debug)]
pub(crate) struct Dialler {
    dials: mpsc::Sender<(Dial, Instant)>,
    recovered: Arc<Notify>,
}

impl Dialler {
    /// Requests a connection. The outcome arrives in the requesting shard's inbox by the deadline. Fails if the request
    /// cannot be queued.
    pub(crate) fn dial(&self, dial: Dial) -> Result<(), String> {
        let deadline = Instant::now() + Duration::from_millis(DIAL_MS);
        self.dials.try_send((dial, deadline)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                format!("{DIALS_MAX} peer connections are being opened, and as many are queued")
            }
            mpsc::error::TrySendError::Closed(_) => "the thread that opens connections has exited".into(),
        })
    }

    /// Signals that another shard has recovered. Its status must already show that.
    pub(crate) fn recovered(&self) {
        self.recovered.notify_one();
    }
}

/// The state shared by the thread's tasks.
struct Shared {
    /// If set, peer connections use TLS.
    tls: Option<Arc<Certificate>>,
    inboxes: Arc<[InboxSender]>,
    status: Arc<NodeStatus>,
    refused: Mutex<LogThrottle>,
}

/// The most that the kernel queues beyond what is in flight. The rest waits where small frames can overtake it.
const UNSENT_BYTES: u32 = 256 << 10;

impl Shared {
    /// The message that hands a connection to a shard, after its preamble.
    fn connection(&self, stream: TcpStream, dialled: Option<(PeerLink, &HostPort)>) -> io::Result<Message> {
        stream.set_nodelay(true)?;
        // Some sandboxes lack the option, which only affects latency.
        drop(socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES));
        let (connection, peer) = (self.status.next_connection(), stream.peer_addr()?.to_string().into());
        let listener = Arc::new(self.listener(dialled.map(|(_, address)| address))?);
        let (stream, dialled) = (stream.into_std()?, dialled.map(|(link, _)| link));
        Ok(Message::Peer { connection, stream, listener, peer, dialled })
    }

    /// The listener properties of an accepted connection, or of one dialled to this address.
    fn listener(&self, dialled: Option<&HostPort>) -> io::Result<Listener> {
        let name = dialled.filter(|_| self.tls.is_some()).map(|address| ServerName::try_from(address.host.clone()));
        let dialled = name.transpose().map_err(|_| io::Error::other("the host name is not a valid TLS server name"))?;
        Ok(Listener { is_peer: true, tls: self.tls.clone(), dialled, ..Listener::default() })
    }

    /// Counts and logs a connection that is closed because it is not from a node.
    fn refuse(&self, peer: SocketAddr, why: &str) {
        self.status.peers_refused.fetch_add(1, Ordering::Relaxed);
        if let Some(more) = self.refused.lock().unwrap_or_else(PoisonError::into_inner).permit() {
            tracing::warn!(more, %peer, "closed a connection on the peer port: {why}");
        }
    }

    /// Sends a message as soon as the shard's inbox has space. Drops it if the shard has exited.
    async fn notify(&self, shard: ShardId, mut message: Message) {
        while let Some(full) = self.inboxes[usize::from(shard.0)].try_send(message) {
            tokio::time::sleep(RETRY).await;
            message = full;
        }
    }
}

/// The handle of the peer thread.
pub(crate) struct Peers {
    dialler: Dialler,
    /// Dropping this stops the thread.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Peers {
    /// Starts the thread. Peers can connect once all shards have recovered. `on_failure` is called if the thread exits
    /// unexpectedly.
    pub(crate) fn start(
        socket: BoundSocket,
        tls: Option<Arc<Certificate>>,
        inboxes: Arc<[InboxSender]>,
        status: Arc<NodeStatus>,
        on_failure: impl FnOnce(String) + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (dials, requests) = mpsc::channel(DIALS_MAX);
        let (stop, stopped) = oneshot::channel();
        let recovered = Arc::<Notify>::default();
        let shared = Arc::new(Shared { tls, inboxes, status, refused: Mutex::default() });
        let dialler = Dialler { dials, recovered: recovered.clone() };
        let thread = std::thread::Builder::new().name("peers".into()).spawn(move || {
            let work = async move {
                tokio::select! {
                    error = accept::serve(socket, &recovered, &shared) => Some(error.to_string()),
                    () = dial::serve(requests, &shared) => None,
                    _ = stopped => None,
                }
            };
            // Run as a task, so that a panic is returned as an error.
            let end = runtime.block_on(runtime.spawn(work));
            // Do not wait for pending DNS lookups.
            runtime.shutdown_background();
            if let Some(failure) = end.unwrap_or_else(|panic| Some(panic.to_string())) {
                on_failure(failure);
            }
        })?;
        Ok(Self { dialler, stop, thread })
    }

    /// A handle for shards.
    pub(crate) fn dialler(&self) -> Dialler {
        self.dialler.clone()
    }

    /// Stops the thread. Its address is free on return.
    pub(crate) fn stop(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the peer connection thread panicked");
        }
    }
}
