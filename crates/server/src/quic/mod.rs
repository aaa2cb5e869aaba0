//! QUIC for clients: threads that hand each stream to a shard as one end of a socket pair. The shard treats it as
//! an ordinary connection, with all the usual limits. These threads only relay bytes and do not interpret them.
//!
//! They may wait for shards, but no shard waits for them.

mod endpoint;
mod refusal;
mod relay;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lockgate_engine::Limits;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::accept::Admission;
use crate::driver::handshake::Refused;
use crate::net::Listener;
use crate::status::NodeStatus;
use crate::tls::Certificate;
use endpoint::QuicEndpoint;

/// A connection's encryption and relaying run on any of the threads.
const SHARDS_PER_THREAD: usize = 2;

/// A bound address on which to serve QUIC.
pub(crate) struct QuicSocket {
    pub(crate) socket: UdpSocket,
    pub(crate) certificate: Arc<Certificate>,
    /// The listener properties of its streams.
    pub(crate) listener: Arc<Listener>,
}

/// The state shared by the thread's tasks.
pub(crate) struct Shared {
    pub(crate) admission: Arc<Admission>,
    pub(crate) status: Arc<NodeStatus>,
    /// The engine's limits, as configured at startup.
    pub(crate) limits: Limits,
    /// The maximum number of QUIC connections of the node.
    pub(crate) connections_max: usize,
}

/// The handle of the QUIC thread.
pub(crate) struct Quic {
    /// The shutdown deadline. Once it is set, no connections are admitted; when it passes, all are closed.
    deadline: watch::Sender<Option<Instant>>,
    thread: JoinHandle<()>,
}

impl Quic {
    /// Starts serving. `on_end` is called just before the thread exits, with the failure if the exit was not requested.
    pub(crate) fn start(
        sockets: Vec<QuicSocket>,
        shared: Shared,
        on_end: impl FnOnce(Option<String>) + Send + 'static,
    ) -> io::Result<Self> {
        let threads = shared.status.shards.len().div_ceil(SHARDS_PER_THREAD);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("quic")
            .enable_all()
            .build()?;
        let context = runtime.enter();
        let shared = Arc::new(shared);
        let endpoints: io::Result<Vec<QuicEndpoint>> =
            sockets.into_iter().map(|one| QuicEndpoint::new(one, Arc::clone(&shared))).collect();
        let endpoints = endpoints?;
        drop(context);
        let (deadline, receiver) = watch::channel(None);
        let thread = std::thread::Builder::new().name("quic".into()).spawn(move || {
            // Run as a task, so that a panic is returned as an error.
            let end = runtime.block_on(runtime.spawn(serve(endpoints, receiver)));
            on_end(end.unwrap_or_else(|panic| Some(panic.to_string())));
        })?;
        Ok(Self { deadline, thread })
    }

    /// Stops admitting connections. Each stream ends when its shard has closed it and its client has received
    /// everything, or else at this deadline. A later call may bring the deadline forward.
    pub(crate) fn shut_down_by(&self, time: Instant) {
        self.deadline.send_replace(Some(time));
    }

    /// Joins the thread. Call it after `on_end` has been called.
    pub(crate) fn join(self) {
        if self.thread.join().is_err() {
            tracing::error!("the QUIC thread panicked");
        }
    }
}

/// Serves all endpoints until shutdown. Returns the failure of an endpoint that stopped earlier.
async fn serve(endpoints: Vec<QuicEndpoint>, deadline: watch::Receiver<Option<Instant>>) -> Option<String> {
    let mut open: JoinSet<Result<(), String>> =
        endpoints.into_iter().map(|endpoint| Arc::new(endpoint).serve(deadline.clone())).collect();
    while let Some(ended) = open.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return Some(failure),
            Err(panic) => return Some(panic.to_string()),
        }
    }
    None
}

/// Returns once a shutdown deadline is set.
async fn shutdown_requested(deadline: &mut watch::Receiver<Option<Instant>>) {
    // The sender is dropped only with the node.
    drop(deadline.wait_for(Option::is_some).await);
}

impl Shared {
    /// A timeout from the engine's limits: the cluster's runtime setting, or else the configured value.
    fn time(&self, ms: fn(&Limits) -> u64) -> Duration {
        let set = self.status.settings.load();
        Duration::from_millis(ms(set.as_ref().map_or(&self.limits, |node| &node.limits)))
    }

    /// Counts and logs a connection that failed its handshake.
    fn refused(&self, peer: SocketAddr, refused: Refused) {
        let error = self.status.quic_transports.lock().unwrap_or_else(PoisonError::into_inner).refuse(refused);
        tracing::info!("QUIC connection from {peer} closed: {error}");
    }
}

/// A guard that increments a counter for its lifetime.
struct CountGuard(Arc<Shared>, fn(&Shared) -> &AtomicUsize);

impl CountGuard {
    fn new(shared: &Arc<Shared>, counter: fn(&Shared) -> &AtomicUsize) -> Self {
        counter(shared).fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(shared), counter)
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.1(&self.0).fetch_sub(1, Ordering::Relaxed);
    }
}
