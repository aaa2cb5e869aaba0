//! A shard's thread: the event loop around the engine.
//!
//! Each round waits for input, lets the engine handle a bounded amount of it, and then executes the outputs in batches:
//! one journal write for all partitions, one vectored write per connection, and one wake-up per destination shard.
//! Latency-sensitive work comes first, and maintenance last. The loop makes no decisions, and blocks only while waiting
//! for readiness.

mod buffered_writer;
mod busy_poll;
mod dispatch;
mod frontends;
mod handler;
mod helpers;
mod http_relays;
mod jobs;
pub(crate) mod journal_thread;
mod load_meter;
mod local_sessions;
mod mesh;
#[cfg(test)]
mod mesh_model;
mod moving_connection;
mod outbox;
mod peers;
mod recovery_threads;
mod secrets;
mod setup;
mod synced_writers;
#[cfg(test)]
mod tests;
mod verified_passwords;
mod worker;
mod workers;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use lockgate_engine::{About, EventKind, Input, Level, NodeConfig, Output, RecoveryReport, Shard, recover_with};
use lockgate_storage::journal::JournalKind;
use lockgate_translators::Translators;
use lockgate_wire::{ConnectionId, MonoTime, Now, ShardId};
use rustc_hash::FxHashMap;

use crate::clock::{RoundClock, until};
use crate::disk::RealDisk;
use crate::driver::{Driver, Wake};
use crate::inbox::{LocalEvent, Message};
use crate::objects::Objects;
use crate::postgres::Database;
use crate::status::{LoopMetrics, NodeStatus, Published};
use busy_poll::busy_poll;
use frontends::Candidate;
use handler::{EngineHandler, NullHandler};
use helpers::Helpers;
use http_relays::HttpRelays;
use load_meter::LoadMeter;
use local_sessions::LocalSessions;
use mesh::Mesh;
use moving_connection::MovingConnection;
use peers::Peers;
use recovery_threads::RecoveryThreads;
pub(crate) use setup::{ShardError, ShardSetup};
use workers::WorkerContext;

/// The maximum number of inbox messages per round.
const MESSAGES_PER_ROUND: usize = 1024;
/// The retry interval for items that found a queue full, unless another event ends the wait first.
const RETRY: Duration = Duration::from_millis(1);
/// The minimum interval at which an active shard publishes its metrics.
const PUBLISH_EVERY_MS: u64 = 250;
/// The maximum interval. Collecting metrics visits every partition, so the interval grows to keep that cost below
/// 1/`PUBLISH_COST_RATIO` of the shard's time.
const PUBLISH_EVERY_MS_MAX: u64 = 1_000;
const PUBLISH_COST_RATIO: u64 = 400;
/// In a cluster, the next ping causes a round within this much more time, so an idle shard need not wake to publish.
const PUBLISH_SLACK_MS: u64 = 500;
/// The periods of the load that other shards see, and of the engine's. An idle shard has a round every second.
const LOAD_PERIODS_MS: [u64; 2] = [100, 950];

/// Recovers the shard and runs it until it has stopped.
pub(crate) fn run<D: Driver>(setup: ShardSetup<D>) -> Result<(), ShardError> {
    setup.placement.enter(setup.id);
    let begin = Instant::now();
    let threads = RecoveryThreads { disk: &setup.disk, placement: &setup.placement, shard: setup.id };
    let recovered =
        recover_with(&threads, &setup.node, setup.id, &setup.status.memory).map_err(ShardError::Recovery)?;
    let RecoveryReport { journal_records, journal_bytes, ended_cleanly, findings, damage } = &recovered.report;
    for finding in findings {
        tracing::warn!(shard = setup.id.0, "{finding}");
    }
    let about = About { event: Some(EventKind::DamageFound), ..About::default() };
    damage.iter().for_each(|damage| setup.status.events.record(Some(setup.id), Level::Warn, &about, damage));
    let took_ms = begin.elapsed().as_millis() as u64;
    tracing::info!(shard = setup.id.0, took_ms, journal_records, journal_bytes, ended_cleanly, "recovered");
    setup.status.shard(setup.id).recovered.store(true, Ordering::Release);
    if let Some(dialler) = &setup.dialler {
        dialler.recovered();
    }

    let context = WorkerContext {
        shard: setup.id,
        placement: setup.placement,
        disk: setup.disk.clone(),
        inbox: setup.inboxes[usize::from(setup.id.0)].clone(),
        status: setup.status.clone(),
        synced_mode: setup.synced_mode,
    };
    let mut out = Vec::new();
    let now = setup.clock.now();
    let has_peers = setup.node.peers.is_some();
    let running_token = Some(setup.status.running_token.clone());
    let peers = Peers::new(setup.id, &setup.node, setup.dialler);
    let shard = Shard::start(setup.node.clone(), setup.id, recovered, setup.seed, now, &mut out)
        .with_interpreter(frontends::interpreter())
        .with_slow_logs(frontends::slow_log_bytes)
        .with_redis_clients(frontends::redis_clients)
        .with_redis_unblocking(frontends::unblock_redis_client);
    let shard_loop = ShardLoop {
        id: setup.id,
        shard,
        clock: RoundClock::new(setup.clock),
        has_peers,
        wake: setup.driver.wake_handle(),
        http: HttpRelays::new(setup.driver.wake_handle()),
        node: setup.node,
        driver: setup.driver,
        inbox: setup.inbox,
        mesh: Mesh::new(setup.id, setup.inboxes),
        peers,
        candidates: FxHashMap::default(),
        moves_connections: setup.moves_connections,
        load: LOAD_PERIODS_MS.map(|period| LoadMeter::new(period, now.mono)),
        translators: Translators::default(),
        disk: setup.disk,
        local: LocalSessions::new(setup.id, setup.status.clone()),
        may_busy_poll: context.placement.allows_busy_poll(),
        has_worked: false,
        database: setup.database,
        objects: setup.objects,
        helpers: Helpers::new(context),
        out,
        written: Vec::new(),
        on_ready: Some(setup.on_ready),
        on_removed: Some(setup.on_removed),
        status: setup.status,
        metrics: LoopMetrics::default(),
        publish_at: now.mono.plus_ms(PUBLISH_EVERY_MS),
        unpublished: true,
        failure: None,
        running_token,
        cut_off_before: None,
    };
    shard_loop.run()
}

struct ShardLoop<D> {
    id: ShardId,
    shard: Shard,
    /// The node's own configuration, without the catalog's runtime settings.
    node: Arc<NodeConfig>,
    clock: RoundClock,
    /// Whether the node has peers, so that leader leases need a fresh clock.
    has_peers: bool,
    driver: D,
    wake: Arc<Wake>,
    inbox: Receiver<Message>,
    mesh: Mesh,
    peers: Peers,
    candidates: FxHashMap<ConnectionId, Candidate>,
    moves_connections: bool,
    load: [LoadMeter; 2],
    translators: Translators,
    http: HttpRelays,
    local: LocalSessions,
    /// The shard has a CPU to itself, and helper threads have a spare one.
    may_busy_poll: bool,
    /// The last round handled messages or connection events.
    has_worked: bool,
    helpers: Helpers,
    disk: Arc<RealDisk>,
    database: Option<Database>,
    objects: Option<Arc<Objects>>,
    out: Vec<Output>,
    /// A buffer for the driver's counts of written bytes.
    written: Vec<(ConnectionId, usize)>,
    on_ready: Option<Box<dyn FnOnce() + Send>>,
    on_removed: Option<Box<dyn FnOnce(String) + Send>>,
    status: Arc<NodeStatus>,
    metrics: LoopMetrics,
    /// The earliest time at which metrics are published again.
    publish_at: MonoTime,
    /// Metrics may have changed since they were last published.
    unpublished: bool,
    failure: Option<ShardError>,
    /// Held until this shard has stopped; other shards watch the reference count.
    running_token: Option<Arc<()>>,
    /// The number of connections cut off before the shard stopped.
    cut_off_before: Option<u64>,
}

impl<D: Driver> ShardLoop<D> {
    fn run(mut self) -> Result<(), ShardError> {
        let now = self.clock.now();
        self.dispatch_outputs(now.mono);
        self.retry();
        let mut deadline = self.shard.next_deadline();
        while self.is_needed() && self.failure.is_none() {
            self.poll_briefly().map_err(ShardError::Poll)?;
            // Arm before checking the inbox, so that any later message interrupts the wait.
            self.wake.arm();
            let timeout = self.timeout(deadline);
            self.driver.wait(timeout).map_err(ShardError::Poll)?;
            // Messages that arrive during the round are seen before the next wait, so senders can skip the system call.
            self.wake.disarm();
            if self.round(deadline) {
                deadline = self.shard.next_deadline();
            }
        }
        self.finish()
    }

    /// A stopped shard keeps running until all have stopped or the drain deadline passes, because others may still
    /// await its messages and its responses to their requests. It also relays the last HTTP responses.
    fn is_needed(&self) -> bool {
        let others_are_running = Arc::strong_count(&self.status.running_token) > 1;
        let is_in_time = || self.shard.drained_by().is_some_and(|end| self.clock.mono() < end);
        self.running_token.is_some() || ((others_are_running || !self.http.is_empty()) && is_in_time())
    }

    /// Busy-polls briefly if the last round had work. The next wait picks up any new work.
    fn poll_briefly(&mut self) -> io::Result<()> {
        if !self.may_busy_poll {
            return Ok(());
        }
        let began = Instant::now();
        let stayed = busy_poll(self.has_worked, || {
            self.driver.wait(Some(Duration::ZERO))?;
            Ok(self.driver.has_work() || !self.inbox.is_empty() || self.http.has_work())
        })?;
        self.metrics.busy_polls += u64::from(stayed);
        let polled = began.elapsed();
        self.load.iter_mut().for_each(|meter| meter.discount(polled));
        Ok(())
    }

    /// `deadline` is the engine's from before the wait. Returns whether that may have changed.
    fn round(&mut self, deadline: Option<MonoTime>) -> bool {
        let now = self.clock.begin_round();
        let began = now.mono;
        self.metrics.rounds += 1;
        self.measure_load(now);
        self.take_messages(now);
        // Start the next journal write before reading the sockets.
        self.dispatch_outputs(now.mono);
        let mut handler = EngineHandler {
            shard: &mut self.shard,
            now,
            clock: self.clock,
            has_peers: self.has_peers,
            out: &mut self.out,
            status: &self.status,
            peers: &mut self.peers,
            candidates: &mut self.candidates,
            translators: &mut self.translators,
            http: &mut self.http,
            id: self.id,
            events: 0,
        };
        self.driver.receive(now.mono, &mut handler);
        self.unpublished |= handler.events > 0;
        self.has_worked |= handler.events > 0;
        let now = if self.has_peers { self.clock.now() } else { now };
        if deadline.is_some_and(|deadline| deadline <= now.mono) {
            self.handle(now, Input::Tick);
        }
        // Each step is dispatched at once, to overlap with the next: other shards work while this one prepares its
        // write.
        self.dispatch_outputs(now.mono);
        self.translators.has_fed = false;
        let has_begun = self.shard.has_input();
        if has_begun {
            self.write_and_respond(now);
        }
        let send_stall_ms = || self.status.settings.load().as_ref().unwrap_or(&self.node).limits.send_stall_ms;
        self.http.run(now.mono, send_stall_ms, &mut self.driver);
        self.flush(now.mono);
        // Clients work while this shard does maintenance. Written bytes release more output, and reporting them later
        // would cost an extra round.
        self.driver.take_written(&mut self.written);
        for at in 0..self.written.len() {
            let (connection, bytes) = self.written[at];
            if !self.translators.written(connection, bytes, now.mono) && !self.http.written(connection, bytes, now.mono)
            {
                self.handle(now, Input::Written { connection, bytes });
            }
        }
        self.written.clear();
        let has_engine_round = has_begun || self.shard.has_input();
        if has_engine_round {
            if !has_begun {
                self.write_and_respond(now);
            }
            self.shard.maintain(&mut self.out);
        }
        self.dispatch_outputs(now.mono);
        self.flush(now.mono);
        self.release_connections(now.mono);
        self.retry();
        self.metrics.round_times.record_us(self.clock.mono().us_since(began));
        self.publish(now.mono);
        has_engine_round || self.shard.has_input()
    }

    fn write_and_respond(&mut self, now: Now) {
        self.shard.write(now, &mut self.out);
        self.dispatch_outputs(now.mono);
        self.take_inline_write(now);
        // The journal thread writes while this shard responds.
        self.shard.respond(&mut self.out);
        self.dispatch_outputs(now.mono);
    }

    fn measure_load(&mut self, now: Now) {
        let [short, long] = self.load.each_mut().map(|meter| meter.take(now.mono));
        if let Some(percent) = short {
            self.status.shard(self.id).busy_percent.store(percent, Ordering::Relaxed);
        }
        if let Some(percent) = long.filter(|_| self.running_token.is_some()) {
            self.shard.report_load(now, percent);
            crate::trimmer::follow();
        }
    }

    fn release_connections(&mut self, now: MonoTime) {
        let sessions = MovingConnection::due(self);
        if sessions.is_empty() && self.out.is_empty() {
            return;
        }
        self.translators.has_fed |= !self.out.is_empty();
        // No translator may run between its session's departure and its own.
        self.dispatch_outputs_once(now);
        for session in sessions {
            let (to, connection) = (session.to, MovingConnection::take(self, session));
            self.mesh.send(to, Message::Moved(Box::new(connection)));
        }
        self.mesh.flush();
    }

    fn handle(&mut self, now: Now, input: Input) {
        self.unpublished = true;
        self.shard.handle(now, input, &mut self.out);
    }

    /// Reports a write that this thread has executed.
    fn take_inline_write(&mut self, now: Now) {
        if let Some(written) = self.helpers.buffered.finished.take() {
            self.handle(now, written);
        }
    }

    /// The time until the next deadline of the engine, the driver, a translator, a retry or metrics publication.
    fn timeout(&self, engine: Option<MonoTime>) -> Option<Duration> {
        if self.helpers.buffered.finished.is_some()
            || !self.inbox.is_empty()
            || self.translators.has_work()
            || self.local.has_work()
            || self.http.has_work()
        {
            return Some(Duration::ZERO);
        }
        let now = self.clock.mono();
        let slack_ms = if self.has_peers { PUBLISH_SLACK_MS } else { 0 };
        let publish_at = self.unpublished.then(|| self.publish_at.plus_ms(slack_ms));
        let deadlines =
            [engine, self.driver.next_deadline(), self.translators.deadline(), self.http.deadline(), publish_at];
        let next = MonoTime::earliest(deadlines).map(|deadline| until(now, deadline));
        let waiting = self.mesh.waiting() > 0 || self.helpers.is_starved || self.running_token.is_none();
        next.into_iter().chain(waiting.then_some(RETRY)).min()
    }

    fn take_messages(&mut self, now: Now) {
        self.take_inline_write(now);
        self.unpublished |= self.local.has_work();
        self.local.run(now, &mut self.shard, &mut self.out);
        self.has_worked = false;
        let mut taken = 0;
        while taken < MESSAGES_PER_ROUND {
            taken += 1;
            let Ok(message) = self.inbox.try_recv() else { return };
            self.has_worked = true;
            match message {
                Message::Moved(connection) => {
                    connection.downcast::<MovingConnection>().expect("a shard has sent it").put(self, now)
                }
                Message::Accepted { connection, stream, peer, listener } => {
                    let (endpoints, name) = (listener.endpoints.clone(), listener.name.clone());
                    let is_proxied = listener.is_proxied;
                    let candidate = Candidate {
                        local: stream.local_addr().ok(),
                        peer: peer.clone(),
                        listener: listener.clone(),
                        certificate: None,
                    };
                    match self.driver.open(connection, stream, listener) {
                        Ok(()) => {
                            self.candidates.insert(connection, candidate);
                            let opened = Input::ConnectionOpened { connection, peer, endpoints, listener: name };
                            self.handle(now, opened);
                            if is_proxied {
                                self.handle(now, Input::ProxiedConnection { connection });
                            }
                        }
                        Err(error) => {
                            self.status.shard(self.id).connections.fetch_sub(1, Ordering::Relaxed);
                            tracing::warn!(shard = self.id.0, %peer, "cannot register a connection: {error}");
                        }
                    }
                }
                Message::Peer { connection, stream, listener, peer, dialled } => {
                    self.adopt_peer(now, connection, (stream, listener), peer, dialled)
                }
                Message::Local(route, event) => {
                    if let Some(shard) = route.next_hop(self.id).filter(|_| !matches!(event, LocalEvent::Opened { .. }))
                    {
                        self.mesh.send(shard, Message::Local(route, event));
                        continue;
                    }
                    self.unpublished = true;
                    // A leader lease is checked against a time after the request's arrival.
                    let now = if self.has_peers { self.clock.now() } else { now };
                    self.local.handle(now, route, event, &mut self.shard, &mut self.out);
                }
                Message::Sample(time, resources) => {
                    self.shard.sample_host_problems(|| self.status.sample_certificate_problems());
                    self.shard.sample_redis_errors(|| self.status.redis_errors.recent());
                    self.handle(now, Input::Sample { time, resources });
                }
                Message::Rejected(why) => self.handle(now, Input::ConnectionRejected { why }),
                Message::DialFailed { link, why } => self.handle(now, Input::DialFailed { link, why }),
                Message::Mesh { from, frames } => {
                    taken += frames.len() - 1;
                    frames.into_iter().for_each(|frame| self.handle(now, Input::Mesh { from, frame }));
                }
                Message::View(view) => self.handle(now, Input::View(view)),
                Message::DiskSpace { capacity_bytes, free_bytes, reserve } => {
                    self.handle(now, Input::DiskSpace { capacity_bytes, free_bytes, reserve })
                }
                Message::JournalWritten { journal, offset, result, device_us } => {
                    if journal == JournalKind::Synced {
                        self.helpers.synced.written(offset);
                    }
                    self.handle(now, Input::JournalWritten { journal, offset, result, device_us: Some(device_us) })
                }
                Message::FileDone { token, result } => self.handle(now, Input::FileDone { token, result }),
                Message::SecretDone { token, result } => {
                    self.handle(now, Input::SecretDone { token, result: Box::new(result) })
                }
                Message::JobDone(result) => self.handle(now, Input::JobDone(result)),
                Message::DatabaseDone(result) => self.handle(now, Input::DatabaseDone(Box::new(result))),
                Message::ObjectDone { token, outcome } => self.handle(now, Input::ObjectDone { token, outcome }),
                Message::Flush => self.handle(now, Input::Flush),
                Message::Report(caller) => {
                    self.publish_now();
                    // The caller may have timed out.
                    drop(caller.send(self.shard.progress()));
                }
                Message::Stop => {
                    self.http.stop();
                    self.handle(now, Input::Stop);
                }
                Message::Abandon => self.driver.close_all(),
                Message::WorkerPanicked(name) => self.failure = Some(ShardError::HelperPanicked(name)),
            }
        }
    }

    /// Follows up on the work that has found an inbox full, or no thread.
    fn retry(&mut self) {
        self.helpers.retry();
        let waiting = self.mesh.waiting();
        // Other threads drain the inboxes, so the gauge can change while the engine is idle.
        self.unpublished |= std::mem::replace(&mut self.metrics.mesh_frames_waiting, waiting) != waiting;
    }

    fn publish(&mut self, now: MonoTime) {
        if self.unpublished && now >= self.publish_at {
            self.publish_now();
        }
    }

    fn publish_now(&mut self) {
        let begin = self.clock.mono();
        self.unpublished = false;
        self.status.connection_memory.get_or_init(|| self.shard.connection_memory());
        self.status.node.get_or_init(|| self.node.clone());
        let published = Published {
            engine: self.shard.metrics(),
            io: LoopMetrics {
                peer_connections: self.peers.len() as u64,
                file_ops_waiting: self.helpers.file_backlog(),
                ..self.metrics
            },
            transports: self.driver.transports(),
            impairments: self.shard.impairments(),
            catching_up: self.shard.catching_up(),
            unreadiness: self.shard.unreadiness(),
        };
        self.status.shard(self.id).published.store(Arc::new(published));
        let end = self.clock.mono();
        self.publish_at = end.plus_ms(publish_interval_ms(end.us_since(begin)));
    }

    /// Waits for closing connections until the deadlines that the engine set, or until [`Message::Abandon`] arrives.
    fn wait_for_closes(&mut self) -> Result<(), ShardError> {
        let before = self.cut_off_before.unwrap_or_else(|| self.driver.cut_off());
        while self.driver.is_closing()
            && let Some(deadline) = self.driver.next_deadline()
        {
            self.wake.arm();
            // Other messages are too late to handle, and are dropped so that they do not fill the inbox.
            if self.inbox.try_iter().any(|message| matches!(message, Message::Abandon)) {
                self.driver.close_all();
                break;
            }
            self.driver.wait(Some(until(self.clock.mono(), deadline))).map_err(ShardError::Poll)?;
            self.driver.receive(self.clock.mono(), &mut NullHandler);
            self.driver.flush(self.clock.mono());
        }
        let connections = self.driver.cut_off() - before;
        if connections > 0 {
            self.metrics.connections_cut_off = connections;
            self.publish_now();
            tracing::warn!(shard = self.id.0, connections, "closed connections with undelivered data");
        }
        Ok(())
    }

    /// Finishes closing connections, and joins the helper threads.
    fn finish(mut self) -> Result<(), ShardError> {
        self.publish_now();
        self.wait_for_closes()?;
        // Drop the inbox before joining the helpers, so that none of them blocks on it.
        drop(self.inbox);
        self.helpers.finish();
        self.failure.map_or(Ok(()), Err)
    }
}

/// The interval until the next publication, given how long collecting the metrics took.
fn publish_interval_ms(took_us: u64) -> u64 {
    (took_us.saturating_mul(PUBLISH_COST_RATIO) / 1_000).clamp(PUBLISH_EVERY_MS, PUBLISH_EVERY_MS_MAX)
}
