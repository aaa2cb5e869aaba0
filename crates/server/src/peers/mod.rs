//! Connections between the nodes of a cluster: one thread that takes those of other nodes and opens those that shards ask for. Each
//! begins with a [preamble], which names the shard that is to have it; from there on it is that shard's, like a client's, TLS included.
//!
//! It lives longer than the shards: what they have begun with other nodes ends over these connections. Shards do not wait for it, and
//! it decides nothing about who is on the other side.

mod arrivals;
mod dial;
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

use crate::listen::{Bound, Listener, RateLimit};
use crate::shard_loop::inbox::{InboxSender, Message};
use crate::status::NodeStatus;
use crate::tls::Certificate;

/// Connections to other nodes that are being opened at a time; as many more wait for their turn, and one beyond is refused.
const DIALS_MAX: usize = 256;
/// How soon a message that found no room in a shard's inbox is tried again.
const RETRY: Duration = Duration::from_millis(1);

/// A connection that a shard wants.
#[derive(Debug)]
pub(crate) struct Dial {
    /// The node, and the connection's class.
    pub(crate) link: PeerLink,
    /// Where it listens for others.
    pub(crate) address: HostPort,
    /// The shard there that is to have the connection.
    pub(crate) shard: ShardId,
    /// The shard here that is told what comes of it.
    pub(crate) asking: ShardId,
}

/// A shard's way to the thread.
#[derive(Clone, Debug)]
pub(crate) struct Dialler {
    dials: mpsc::Sender<(Dial, Instant)>,
    recovered: Arc<Notify>,
}

impl Dialler {
    /// Has a connection opened; the asking shard's inbox tells what comes of it, in time. An error is why nobody tries.
    pub(crate) fn dial(&self, dial: Dial) -> Result<(), String> {
        let by = Instant::now() + Duration::from_millis(DIAL_MS);
        self.dials.try_send((dial, by)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                format!("{DIALS_MAX} peer connections are being opened, and as many are queued")
            }
            mpsc::error::TrySendError::Closed(_) => "the thread that opens connections has exited".into(),
        })
    }

    /// Tells that one more shard has recovered, which its status says already.
    pub(crate) fn recovered(&self) {
        self.recovered.notify_one();
    }
}

/// What everything on the thread needs to know of the node.
struct Shared {
    /// With one, nodes speak TLS.
    tls: Option<Arc<Certificate>>,
    inboxes: Arc<[InboxSender]>,
    status: Arc<NodeStatus>,
    refused: Mutex<RateLimit>,
}

impl Shared {
    /// What a shard is told of a connection that is open and has its preamble behind it.
    fn connection(&self, stream: TcpStream, dialled: Option<(PeerLink, &HostPort)>) -> io::Result<Message> {
        stream.set_nodelay(true)?;
        let (connection, peer) = (self.status.next_connection(), stream.peer_addr()?.to_string().into());
        let listener = Arc::new(self.listener(dialled.map(|(_, address)| address))?);
        let (stream, dialled) = (stream.into_std()?, dialled.map(|(link, _)| link));
        Ok(Message::Peer { connection, stream, listener, peer, dialled })
    }

    /// How a connection is spoken on that came, or that leads to this address.
    fn listener(&self, dialled: Option<&HostPort>) -> io::Result<Listener> {
        let name = dialled.filter(|_| self.tls.is_some()).map(|address| ServerName::try_from(address.host.clone()));
        let dialled = name.transpose().map_err(|_| io::Error::other("the host name is not a valid TLS server name"))?;
        Ok(Listener { is_for_nodes: true, tls: self.tls.clone(), dialled, ..Listener::default() })
    }

    /// Counts a connection that is closed because it is no node's, and tells of it.
    fn refuse(&self, peer: SocketAddr, why: &str) {
        self.status.peers_refused.fetch_add(1, Ordering::Relaxed);
        if let Some(more) = self.refused.lock().unwrap_or_else(PoisonError::into_inner).permit() {
            tracing::warn!(more, %peer, "closed a connection on the peer port: {why}");
        }
    }

    /// Tells a shard something as soon as its inbox has room; one that is gone is told nothing.
    async fn tell(&self, shard: ShardId, mut message: Message) {
        while let Some(full) = self.inboxes[usize::from(shard.0)].try_send(message) {
            tokio::time::sleep(RETRY).await;
            message = full;
        }
    }
}

/// The thread.
pub(crate) struct Peers {
    dialler: Dialler,
    /// The thread ends when this is gone.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Peers {
    /// Starts the thread. Other nodes can connect once all shards have recovered. `on_failure` is told why it ended by itself.
    pub(crate) fn start(
        socket: Bound,
        tls: Option<Arc<Certificate>>,
        inboxes: Arc<[InboxSender]>,
        status: Arc<NodeStatus>,
        on_failure: impl FnOnce(String) + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (dials, wanted) = mpsc::channel(DIALS_MAX);
        let (stop, stopped) = oneshot::channel();
        let recovered = Arc::<Notify>::default();
        let shared = Arc::new(Shared { tls, inboxes, status, refused: Mutex::default() });
        let dialler = Dialler { dials, recovered: recovered.clone() };
        let thread = std::thread::Builder::new().name("peers".into()).spawn(move || {
            let work = async move {
                tokio::select! {
                    error = arrivals::serve(socket, &recovered, &shared) => Some(error.to_string()),
                    () = dial::serve(wanted, &shared) => None,
                    _ = stopped => None,
                }
            };
            // A task, so that a panic comes back as what it is.
            let end = runtime.block_on(runtime.spawn(work));
            // Names that are still being looked up are not waited for.
            runtime.shutdown_background();
            if let Some(failure) = end.unwrap_or_else(|panic| Some(panic.to_string())) {
                on_failure(failure);
            }
        })?;
        Ok(Self { dialler, stop, thread })
    }

    /// For shards.
    pub(crate) fn dialler(&self) -> Dialler {
        self.dialler.clone()
    }

    /// Ends the thread; its address is free when this returns.
    pub(crate) fn stop(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the peer connection thread panicked");
        }
    }
}
