//! Supervises a node's threads, and shuts them down in order.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, select};
use lockgate_engine::Level;
use lockgate_storage::journal::BLOCK_BYTES;
use lockgate_wire::ShardId;

use super::pending::{PendingMessages, RETRY};
use super::{Failure, ServerError, disk_space, panic_text};
use crate::accept::Acceptor;
use crate::admin::access::Access;
use crate::admin::{Admin, AdminSettings, OnSignal, SIGTERM};
use crate::cluster_key::ClusterKey;
use crate::config::Config;
use crate::data_dir::{BootstrapMode, DataDir};
use crate::disk::ballast::Ballast;
use crate::inbox::{InboxSender, Message};
use crate::net::BoundSocket;
use crate::peers::Peers;
use crate::quic::Quic;
use crate::shard_loop::journal_thread::{WriteMode, probe};
use crate::status::{NodeStatus, Phase};
use crate::tls::Certificates;

/// How long a shard may exceed the drain timeout before it counts as stuck.
const STOP_GRACE_MS: u64 = 10_000;
/// How long a shutdown requested during recovery waits for shards. Recovery cannot be cancelled, but it is crash-safe
/// and no client has been admitted, so the process exits without it.
const RECOVERY_GRACE: Duration = Duration::from_secs(1);
/// How long QUIC connections may exceed the drain timeout to deliver the shards' last output.
const QUIC_GRACE: Duration = Duration::from_secs(2);
/// The initial interval between progress messages of a slow startup.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The maximum of that interval.
const PROGRESS_EVERY_MAX: Duration = Duration::from_secs(3_600);

/// An event for the supervisor.
#[derive(Debug)]
pub(super) enum Event {
    /// A signal was received.
    Signal(&'static str),
    /// The owner of the [`Server`](super::Server) has requested a shutdown.
    StopRequested,
    /// All replicas of a shard serve.
    ShardReady(ShardId),
    /// The node was removed from its cluster, for this reason.
    Removed(String),
    /// A shard's thread is about to exit.
    ShardEnded { shard: ShardId, failure: Option<String> },
    /// The QUIC thread is about to exit, with the failure if the exit was not requested.
    QuicEnded(Option<String>),
    /// Another component has failed.
    Failed(Failure),
}

/// The admin port's bound socket, and how it is served.
pub(super) struct AdminPort {
    pub(super) socket: BoundSocket,
    pub(super) access: Access,
    pub(super) settings: AdminSettings,
}

/// A node's threads and their shared state.
pub(super) struct Node {
    /// Locked for the node's lifetime.
    pub(super) data: DataDir,
    /// How synced journals are written.
    pub(super) synced_mode: WriteMode,
    pre_drain_ms: u64,
    drain_timeout_ms: u64,
    pub(super) status: Arc<NodeStatus>,
    /// The shards' inboxes, once the shards are started.
    pub(super) inboxes: Arc<[InboxSender]>,
    pub(super) admin: Admin,
    pub(super) admin_address: SocketAddr,
    pub(super) acceptor: Option<Acceptor>,
    pub(super) quic: Option<Quic>,
    /// The peer thread, if the node is a cluster member.
    pub(super) peers: Option<Peers>,
    /// Keeps the thread that measures the disk running.
    disk_space: Option<disk_space::DiskSpace>,
    trimmer: Option<Sender<()>>,
    /// The shards' threads, by number. If one could not be spawned, it and the later ones are missing.
    threads: Vec<JoinHandle<()>>,
    running: BTreeSet<ShardId>,
    /// Shutdown was requested before all shards had recovered.
    interrupts_recovery: bool,
    events: Receiver<Event>,
}

impl Node {
    /// Opens the data directory and starts serving probes. The node has no shards yet.
    pub(super) fn start(
        config: &Config,
        cluster: Option<(&ClusterKey, BootstrapMode)>,
        admin: AdminPort,
        certificates: Certificates,
        with_signals: bool,
        sender: &Sender<Event>,
        events: Receiver<Event>,
    ) -> Result<Self, ServerError> {
        crate::os_error::check_minimum().map_err(ServerError::Thread)?;
        let AdminPort { socket, access: admin_access, settings: admin_settings } = admin;
        let admin_address = socket.address;
        let listener =
            socket.listen().map_err(|error| ServerError::Bind { what: "admin", address: admin_address, error })?;
        let data = DataDir::open(&config.data_dir, config.node, config.shards, cluster);
        let data = data.map_err(ServerError::DataDir)?;
        let identity = &data.identity;
        tracing::info!(
            node = identity.node.0, cluster = %identity.cluster, disk = %identity.disk, incarnation = identity.incarnation,
            shards = identity.shards, new = data.is_new, "data directory {}", config.data_dir.display()
        );
        let synced_mode = probe(&data.disk).map_err(ServerError::Disk)?;
        let sockets = config.io_driver.name();
        tracing::info!("synced journal writes: {synced_mode}; socket driver: {sockets}; {}", config.placement);
        let mut status = NodeStatus::new(config.shards, identity.incarnation);
        status.io_driver = config.io_driver;
        certificates.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        status.certificates = certificates;
        let status = Arc::new(status);
        let signals = sender.clone();
        let on_signal: Option<OnSignal> =
            with_signals.then(|| -> OnSignal { Box::new(move |name| drop(signals.try_send(Event::Signal(name)))) });
        let failures = sender.clone();
        let on_failure = move |error: std::io::Error| drop(failures.send(Event::Failed(Failure::of("admin", error))));
        let admin = Admin::start(listener, status.clone(), admin_access, admin_settings, on_signal, on_failure)
            .map_err(ServerError::Admin)?;
        Ok(Self {
            data,
            synced_mode,
            pre_drain_ms: config.pre_drain_ms,
            drain_timeout_ms: config.drain_timeout_ms,
            status,
            inboxes: Arc::new([]),
            admin,
            admin_address,
            acceptor: None,
            quic: None,
            peers: None,
            disk_space: None,
            trimmer: None,
            threads: Vec::new(),
            running: BTreeSet::new(),
            interrupts_recovery: false,
            events,
        })
    }

    /// Starts the measurements for the watermarks and for placement.
    pub(super) fn measure_disk_space(&mut self, config: &Config) -> Result<(), ServerError> {
        let file_bytes = u64::from(config.journal.max_write_bytes) + BLOCK_BYTES as u64;
        let ballast = Ballast { files: config.shards, file_bytes };
        let started = disk_space::start(config.data_dir.clone(), self.data.disk.clone(), ballast, self.inboxes.clone());
        self.disk_space = Some(started.map_err(ServerError::Thread)?);
        Ok(())
    }

    pub(super) fn start_trimmer(&mut self, config: &Config) -> Result<(), ServerError> {
        let limit_bytes = config.limits.cache_memory.process_bytes();
        self.trimmer = Some(crate::trimmer::start(self.status.clone(), limit_bytes).map_err(ServerError::Thread)?);
        Ok(())
    }

    /// Registers the thread of the next shard.
    pub(super) fn add_shard(&mut self, thread: JoinHandle<()>) {
        self.running.insert(ShardId(self.threads.len() as u16));
        self.threads.push(thread);
    }

    /// Runs a startup step on its own thread, so that a signal need not wait for it. The step must be crash-safe: after
    /// a signal it runs until the process exits.
    pub(super) fn run_interruptibly<T: Send + 'static>(
        &mut self,
        name: &str,
        step: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
    ) -> Result<T, ServerError> {
        let (sender, outcome) = bounded(1);
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || drop(sender.send(step())));
        let thread = thread.map_err(ServerError::Thread)?;
        loop {
            let event = select! {
                recv(outcome) -> outcome => {
                    thread.join().map_err(|panic| Failure::of(name, format!("it panicked: {}", panic_text(&*panic))))?;
                    return outcome.map_err(|_| lost_channel())?;
                }
                recv(self.events) -> event => event.map_err(|_| lost_channel())?,
            };
            if let Some(failures) = self.reason_to_stop(event) {
                return Err(aborted_start(failures));
            }
        }
    }

    /// Waits until all shards serve.
    pub(super) fn wait_until_ready(&mut self) -> Result<(), ServerError> {
        let begin = Instant::now();
        let (mut waiting, mut progress) = (self.running.clone(), Progress::default());
        while !waiting.is_empty() {
            match self.events.recv_timeout(PROGRESS_EVERY) {
                Ok(Event::ShardReady(shard)) => drop(waiting.remove(&shard)),
                Ok(Event::Removed(reason)) => {
                    self.data.record_removal(&reason);
                    return Err(ServerError::Removed(reason));
                }
                Ok(event) => {
                    if let Some(failures) = self.reason_to_stop(event) {
                        return Err(aborted_start(failures));
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    if let Some(message) = self.status.foreign_majority() {
                        return Err(ServerError::Foreign(message));
                    }
                    if !progress.is_due(begin.elapsed()) {
                        continue;
                    }
                    let awaited = self.status.awaited_peers();
                    if !awaited.is_empty() {
                        let awaited = awaited.join("; ");
                        let rule = self.status.wait_reason();
                        tracing::warn!(seconds = begin.elapsed().as_secs(), "{rule}: {awaited}");
                        continue;
                    }
                    let recovering = |shard: &&ShardId| !self.status.shard(**shard).recovered.load(Ordering::Acquire);
                    let recovering: Vec<u16> = waiting.iter().filter(recovering).map(|shard| shard.0).collect();
                    let waiting: Vec<u16> = waiting.iter().map(|shard| shard.0).collect();
                    tracing::info!(?waiting, ?recovering, seconds = begin.elapsed().as_secs(), "still starting");
                }
                Err(RecvTimeoutError::Disconnected) => return Err(lost_channel().into()),
            }
        }
        Ok(())
    }

    /// Shuts down after a failed startup. Returns the cause, including any failures during the shutdown.
    pub(super) fn abort_startup(mut self, error: ServerError) -> ServerError {
        let is_recovering = |shard: &ShardId| !self.status.shard(*shard).recovered.load(Ordering::Acquire);
        self.interrupts_recovery =
            matches!(error, ServerError::StoppedWhileStarting) && self.running.iter().any(is_recovering);
        match error {
            ServerError::Failed(failures) => self.stop(failures).err().unwrap_or(ServerError::StoppedWhileStarting),
            error => self.stop(Vec::new()).err().unwrap_or(error),
        }
    }

    /// Blocks until the node must stop. Returns the failures that caused it: none for a graceful shutdown.
    pub(super) fn wait_for_shutdown(&mut self) -> Vec<Failure> {
        loop {
            let Ok(event) = self.events.recv() else { return vec![lost_channel()] };
            if let Some(failures) = self.reason_to_stop(event) {
                return failures;
            }
        }
    }

    /// Handles an event. Returns `None` to keep running, or else the failures to stop with: none for a graceful
    /// shutdown.
    fn reason_to_stop(&mut self, event: Event) -> Option<Vec<Failure>> {
        match event {
            Event::ShardReady(_) => None,
            Event::Signal(name) => {
                let failures = if name == SIGTERM { self.run_pre_drain() } else { Vec::new() };
                tracing::info!("{name}: shutting down gracefully; a second signal stops waiting for clients");
                Some(failures)
            }
            Event::StopRequested => Some(Vec::new()),
            Event::Removed(reason) => {
                self.data.record_removal(&reason);
                self.status.events.record_node_event(Level::Info, "removed", &reason);
                Some(Vec::new())
            }
            Event::ShardEnded { shard, failure } => {
                self.running.remove(&shard);
                let what = failure.unwrap_or_else(|| "it exited unexpectedly".into());
                Some(vec![record_failure(&self.status, Failure::of(format!("shard {shard}"), what))])
            }
            Event::QuicEnded(failure) => Some(self.quic_ended(failure).into_iter().collect()),
            Event::Failed(failure) => Some(vec![record_failure(&self.status, failure)]),
        }
    }

    fn quic_ended(&mut self, failure: Option<String>) -> Option<Failure> {
        if let Some(quic) = self.quic.take() {
            quic.join();
        }
        failure.map(|what| record_failure(&self.status, Failure::of("quic", what)))
    }

    fn pre_drain(&self) -> Duration {
        let set = self.status.settings.load().as_ref().map(|node| node.pre_drain_ms);
        Duration::from_millis(set.unwrap_or(self.pre_drain_ms))
    }

    fn drain_timeout_ms(&self) -> u64 {
        let set = self.status.settings.load().as_ref().map(|node| node.limits.drain_ms);
        set.unwrap_or(self.drain_timeout_ms)
    }

    /// The pre-drain period: keeps serving while unready, so that load balancers notice before clients are
    /// disconnected. A signal ends it early, and so does a failure, which is returned.
    fn run_pre_drain(&mut self) -> Vec<Failure> {
        let pre_drain = self.pre_drain();
        if self.status.phase() != Phase::Ready || pre_drain.is_zero() {
            return Vec::new();
        }
        self.status.enter(Phase::Draining);
        let ms = pre_drain.as_millis();
        let message = format!(
            "{SIGTERM}: no longer ready, still serving for {ms} ms (shutdown.pre_drain); a second signal ends this \
             period"
        );
        self.status.events.record_node_event(Level::Info, "draining", &message);
        let until = Instant::now() + pre_drain;
        loop {
            match self.events.recv_deadline(until) {
                Ok(Event::Signal(_) | Event::StopRequested) | Err(RecvTimeoutError::Timeout) => return Vec::new(),
                Ok(event) => {
                    if let Some(failures) = self.reason_to_stop(event) {
                        return failures;
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return vec![lost_channel()],
            }
        }
    }

    /// Shuts down in order: stops accepting clients, and then lets every shard drain. Reports all failures, and the
    /// shards that did not stop.
    pub(super) fn stop(mut self, mut failures: Vec<Failure>) -> Result<(), ServerError> {
        let begin = Instant::now();
        self.status.enter(Phase::Draining);
        self.status.events.record_node_event(Level::Info, "stopping", "the node is shutting down");
        self.status.events.end();
        if let Some(acceptor) = self.acceptor.take() {
            acceptor.stop();
        }
        if let Some(quic) = &self.quic {
            quic.shut_down_by(begin + Duration::from_millis(self.drain_timeout_ms()) + QUIC_GRACE);
        }
        self.stop_shards(begin, &mut failures);
        let stuck = self.running;
        for (number, thread) in self.threads.into_iter().enumerate() {
            // An exited thread has already reported its failure; a stuck one ends with the process.
            if !stuck.contains(&ShardId(number as u16)) {
                drop(thread.join());
            }
        }
        // Shards may need their peers until they have stopped.
        if let Some(peers) = self.peers {
            peers.stop();
        }
        self.admin.stop();
        let waited_ms = begin.elapsed().as_millis() as u64;
        if !stuck.is_empty() && self.interrupts_recovery {
            tracing::info!("recovery was interrupted; the next start repeats it");
        } else if !stuck.is_empty() {
            let shards = stuck.into_iter().collect();
            return Err(ServerError::NotStopped { shards, waited_ms, failures });
        }
        tracing::info!(took_ms = waited_ms, "stopped");
        if failures.is_empty() { Ok(()) } else { Err(ServerError::Failed(failures)) }
    }

    /// Requests all shards to stop, and waits for them and for QUIC until the deadline. Stuck shards keep running.
    fn stop_shards(&mut self, begin: Instant, failures: &mut Vec<Failure>) {
        let mut pending = PendingMessages::default();
        self.running.iter().for_each(|shard| pending.push(*shard, Message::Stop));
        let time_limit = match self.interrupts_recovery {
            true => RECOVERY_GRACE,
            false => Duration::from_millis(self.drain_timeout_ms() + STOP_GRACE_MS),
        };
        while !self.running.is_empty() || self.quic.is_some() {
            pending.deliver(&self.inboxes);
            let left = time_limit.saturating_sub(begin.elapsed());
            let wait = if pending.is_empty() { left } else { left.min(RETRY) };
            match self.events.recv_timeout(wait) {
                Ok(Event::ShardEnded { shard, failure }) => {
                    self.running.remove(&shard);
                    let failure = failure.map(|what| Failure::of(format!("shard {shard}"), what));
                    failures.extend(failure.map(|failure| record_failure(&self.status, failure)));
                }
                Ok(Event::QuicEnded(failure)) => failures.extend(self.quic_ended(failure)),
                Ok(Event::Failed(failure)) => failures.push(record_failure(&self.status, failure)),
                Ok(Event::Signal(name)) => {
                    tracing::warn!("{name} again: closing all connections; accepted writes are still flushed");
                    self.running.iter().for_each(|shard| pending.push(*shard, Message::Abandon));
                    if let Some(quic) = &self.quic {
                        quic.shut_down_by(Instant::now());
                    }
                }
                Ok(Event::Removed(reason)) => self.data.record_removal(&reason),
                Ok(Event::ShardReady(_) | Event::StopRequested) => {}
                // Only the retry interval for undelivered messages has elapsed.
                Err(RecvTimeoutError::Timeout) if wait < left => {}
                Err(_) => return,
            }
        }
    }
}

/// Schedules a startup's progress messages with exponential backoff, since a node may wait days for its peers.
#[derive(Default)]
struct Progress {
    next: Duration,
}

impl Progress {
    /// Whether a message is due at this time since startup.
    fn is_due(&mut self, elapsed: Duration) -> bool {
        if elapsed < self.next {
            return false;
        }
        self.next = elapsed + elapsed.clamp(PROGRESS_EVERY, PROGRESS_EVERY_MAX);
        true
    }
}

fn aborted_start(failures: Vec<Failure>) -> ServerError {
    if failures.is_empty() { ServerError::StoppedWhileStarting } else { ServerError::Failed(failures) }
}

fn record_failure(status: &NodeStatus, failure: Failure) -> Failure {
    status.events.record_node_event(Level::Error, "failed", &format!("{failure}; shutting down the node"));
    failure
}

fn lost_channel() -> Failure {
    Failure::of("supervisor", "all supervised threads have exited")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_messages_back_off_to_one_per_hour() {
        let mut progress = Progress::default();
        let day = (1..=24 * 3_600 / 5).map(|tick| PROGRESS_EVERY * tick);
        let sender: Vec<Duration> = day.filter(|elapsed| progress.is_due(*elapsed)).collect();
        assert_eq!(sender[..3], [5, 10, 20].map(Duration::from_secs));
        assert!((24..40).contains(&sender.len()), "{} lines", sender.len());
    }
}
