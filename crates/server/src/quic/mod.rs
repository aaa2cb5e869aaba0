//! QUIC for clients: one thread that hands each stream to a shard as one end of a socket pair. There it is a connection like
//! any other, with every bound and rule of those; here bytes are carried, and nothing is known of what they mean.
//!
//! The thread may wait for shards; no shard waits for it.

mod door;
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

use crate::driver::way_in::Refused;
use crate::listen::{Entrance, Listener};
use crate::status::NodeStatus;
use crate::tls::Certificate;
use door::Door;

/// An address where QUIC is served.
pub(crate) struct Served {
    pub(crate) socket: UdpSocket,
    pub(crate) certificate: Arc<Certificate>,
    /// What its streams have in common as connections.
    pub(crate) listener: Arc<Listener>,
}

/// What the thread needs to know of the node.
pub(crate) struct Shared {
    pub(crate) entrance: Arc<Entrance>,
    pub(crate) status: Arc<NodeStatus>,
    /// The engine's, as they were configured.
    pub(crate) limits: Limits,
    /// Connections of the node; one more is refused.
    pub(crate) connections_max: usize,
}

/// The thread.
pub(crate) struct Quic {
    /// Once there is a time, nobody is let in any more, and by then everything is closed.
    until: watch::Sender<Option<Instant>>,
    thread: JoinHandle<()>,
}

impl Quic {
    /// Starts serving. `on_end` is told when the thread is about to end, and what failed if it was not told to.
    pub(crate) fn start(
        served: Vec<Served>,
        shared: Shared,
        on_end: impl FnOnce(Option<String>) + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let context = runtime.enter();
        let shared = Arc::new(shared);
        let doors: io::Result<Vec<Door>> = served.into_iter().map(|one| Door::new(one, Arc::clone(&shared))).collect();
        let doors = doors?;
        drop(context);
        let (until, told) = watch::channel(None);
        let thread = std::thread::Builder::new().name("quic".into()).spawn(move || {
            // A task, so that a panic comes back as what it is.
            let end = runtime.block_on(runtime.spawn(serve(doors, told)));
            on_end(end.unwrap_or_else(|panic| Some(panic.to_string())));
        })?;
        Ok(Self { until, thread })
    }

    /// Lets nobody in any more. What is open ends when its shards have closed it and its client has everything, and at this
    /// time whatever is missing. A later call may bring the time forward.
    pub(crate) fn end_by(&self, time: Instant) {
        self.until.send_replace(Some(time));
    }

    /// Waits for the thread, which has told that it ends.
    pub(crate) fn join(self) {
        if self.thread.join().is_err() {
            tracing::error!("the QUIC thread panicked");
        }
    }
}

/// Serves at all addresses until told to end. Gives what ended one of them before.
async fn serve(doors: Vec<Door>, until: watch::Receiver<Option<Instant>>) -> Option<String> {
    let mut open: JoinSet<Result<(), String>> =
        doors.into_iter().map(|door| Arc::new(door).serve(until.clone())).collect();
    while let Some(ended) = open.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => return Some(failure),
            Err(panic) => return Some(panic.to_string()),
        }
    }
    None
}

/// Comes back once an end is set.
async fn is_to_end(until: &mut watch::Receiver<Option<Instant>>) {
    // Whoever could set one is gone only with the node.
    drop(until.wait_for(Option::is_some).await);
}

impl Shared {
    /// A time of the engine's limits, as the cluster has set it or else as it was configured.
    fn time(&self, ms: fn(&Limits) -> u64) -> Duration {
        let set = self.status.settings.load();
        Duration::from_millis(ms(set.as_ref().map_or(&self.limits, |node| &node.limits)))
    }

    /// Counts a connection that did not come to have streams, and tells why.
    fn refused(&self, peer: SocketAddr, refused: Refused) {
        let error = self.status.quic_ways_in.lock().unwrap_or_else(PoisonError::into_inner).refuse(refused);
        tracing::info!("QUIC connection from {peer} closed: {error}");
    }
}

/// Counts one more for as long as it lives.
struct Counted(Arc<Shared>, fn(&Shared) -> &AtomicUsize);

impl Counted {
    fn new(shared: &Arc<Shared>, counter: fn(&Shared) -> &AtomicUsize) -> Self {
        counter(shared).fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(shared), counter)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1(&self.0).fetch_sub(1, Ordering::Relaxed);
    }
}
