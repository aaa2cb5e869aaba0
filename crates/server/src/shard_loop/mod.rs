//! A shard's thread: the explicit loop around the engine.
//!
//! Wait; take what is there, bounded, and let the engine handle each; then carry out together what it wants done: one
//! journal write for all, one vectored write per connection, one wake per shard that got something. What somebody waits for
//! comes first, and upkeep behind it. Nothing here decides, and nothing here waits for anybody but the kernel's readiness.

mod handler;
pub(crate) mod inbox;
pub(crate) mod journal_thread;
#[cfg(test)]
mod mesh_model;
mod outbox;
mod parts;
mod peers;
mod secrets;
#[cfg(test)]
mod tests;
mod translator;
mod translators;
mod vigil;
mod workers;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use lockgate_engine::{
    About, EventKind, Input, Lane, Level, NodeConfig, Output, RecoveryError, RecoveryReport, SecretJob, SecretToken,
    Shard, recover,
};
use lockgate_storage::journal::{JournalKind, JournalWrite};
use lockgate_wire::{MonoTime, Now, ShardId};

use crate::clock::{Clock, until};
use crate::cpus::{Placement, pin};
use crate::disk::RealDisk;
use crate::driver::{Driver, Wake};
use crate::peers::Dialler;
use crate::postgres::Database;
use crate::status::{LoopMetrics, NodeStatus, Published};
use handler::{Deaf, EngineHandler};
use inbox::{InboxSender, Message};
use journal_thread::WriteMode;
use outbox::Outbox;
use peers::Peers;
pub(crate) use peers::peer_connections_max;
use translators::{Candidate, Translators};
use vigil::keep_vigil;
use workers::{FileJob, Worker, WorkerContext};

/// Messages of the inbox taken in one round.
const MESSAGES_PER_ROUND: usize = 1024;
/// How soon something that found no room is tried again, if nothing else ends the wait.
const RETRY: Duration = Duration::from_millis(1);
/// How old published numbers may be while the shard works…
const PUBLISH_EVERY_MS: u64 = 250;
/// …or this, where gathering them would take more than one part in so many of its time: all partitions are gone through for them.
const PUBLISH_EVERY_MS_MAX: u64 = 1_000;
const PUBLISH_PART: u64 = 400;

/// Everything that a shard's thread is started with.
pub(crate) struct ShardSetup<D> {
    pub(crate) id: ShardId,
    pub(crate) placement: Placement,
    pub(crate) node: Arc<NodeConfig>,
    pub(crate) disk: Arc<RealDisk>,
    pub(crate) synced_mode: WriteMode,
    pub(crate) clock: Clock,
    /// Randomness for the engine, drawn once.
    pub(crate) seed: u64,
    pub(crate) driver: D,
    pub(crate) inbox: Receiver<Message>,
    /// All shards' inboxes by number, this one's included.
    pub(crate) inboxes: Arc<[InboxSender]>,
    pub(crate) status: Arc<NodeStatus>,
    /// Opens connections to other nodes; `None`: there are none.
    pub(crate) dialler: Option<Dialler>,
    /// On shard 0 of a controller with a metadata database.
    pub(crate) database: Option<Database>,
    /// Called once, when the engine says that its replicas serve.
    pub(crate) on_ready: Box<dyn FnOnce() + Send>,
    /// Called once, with the reason, when the node was removed from its cluster.
    pub(crate) on_removed: Box<dyn FnOnce(String) + Send>,
}

/// Why a shard ended before it was told to, or could not start.
#[derive(Debug)]
pub(crate) enum ShardError {
    /// What its disk holds cannot be used.
    Recovery(RecoveryError),
    /// A thread of its own could not be started.
    Spawn(io::Error),
    /// Waiting for its connections failed.
    Poll(io::Error),
    /// One of its helper threads panicked.
    HelperPanicked(String),
    /// The node's configuration cannot work in its cluster.
    StartRefused(String),
}

impl std::fmt::Display for ShardError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Recovery(error) => write!(f, "recovery failed: {error}"),
            Self::Spawn(error) => write!(f, "a helper thread could not be started: {error}"),
            Self::Poll(error) => write!(f, "waiting for input failed: {error}"),
            Self::StartRefused(reason) => f.write_str(reason),
            Self::HelperPanicked(name) => write!(f, "the thread {name} panicked"),
        }
    }
}
impl std::error::Error for ShardError {}

/// Recovers the shard and runs it until it has stopped.
pub(crate) fn run<D: Driver>(setup: ShardSetup<D>) -> Result<(), ShardError> {
    pin(setup.placement.of_shard(setup.id));
    let begin = Instant::now();
    let recovered = recover(&*setup.disk, &setup.node, setup.id).map_err(ShardError::Recovery)?;
    let RecoveryReport { journal_records, journal_bytes, ended_cleanly, findings, damage } = &recovered.report;
    for finding in findings {
        tracing::warn!(shard = setup.id.0, "{finding}");
    }
    let about = About { event: Some(EventKind::DamageFound), ..About::default() };
    damage.iter().for_each(|damage| setup.status.events.tell(Some(setup.id), Level::Warn, &about, damage));
    let took_ms = begin.elapsed().as_millis() as u64;
    tracing::info!(shard = setup.id.0, took_ms, journal_records, journal_bytes, ended_cleanly, "recovered");
    setup.status.shard(setup.id).recovered.store(true, Ordering::Release);
    if let Some(dialler) = &setup.dialler {
        dialler.recovered();
    }

    let context = WorkerContext {
        shard: setup.id,
        placement: setup.placement,
        disk: setup.disk,
        inbox: setup.inboxes[usize::from(setup.id.0)].clone(),
        status: setup.status.clone(),
        synced_mode: setup.synced_mode,
    };
    let mut out = Vec::new();
    let now = setup.clock.now();
    let has_peers = setup.node.peers.is_some();
    let unstopped = Some(setup.status.unstopped.clone());
    let peers = Peers::new(setup.id, &setup.node, setup.dialler);
    let shard = Shard::start(setup.node, setup.id, recovered, setup.seed, now, &mut out);
    let shard_loop = ShardLoop {
        id: setup.id,
        shard,
        clock: setup.clock,
        has_peers,
        wake: setup.driver.wake_handle(),
        driver: setup.driver,
        inbox: setup.inbox,
        mesh: setup.inboxes.iter().map(|_| Outbox::new()).collect(),
        inboxes: setup.inboxes,
        told: BTreeSet::new(),
        peers,
        translators: Translators::new(setup.status.clone()),
        may_stay_awake: context.placement.leaves_room(),
        has_worked: false,
        read_lane: context.lane("read").map_err(ShardError::Spawn)?,
        journal_lane: context.lane("files").map_err(ShardError::Spawn)?,
        background_lane: context.lane("background").map_err(ShardError::Spawn)?,
        synced: context.journal(JournalKind::Synced).map_err(ShardError::Spawn)?,
        buffered: None,
        secrets: None,
        database: setup.database,
        context,
        out,
        on_ready: Some(setup.on_ready),
        on_removed: Some(setup.on_removed),
        status: setup.status,
        metrics: LoopMetrics::default(),
        publish_at: now.mono.plus_ms(PUBLISH_EVERY_MS),
        unpublished: true,
        failure: None,
        unstopped,
        cut_off_before: None,
    };
    shard_loop.run()
}

struct ShardLoop<D> {
    id: ShardId,
    shard: Shard,
    clock: Clock,
    /// Whether leases count.
    has_peers: bool,
    driver: D,
    wake: Arc<Wake>,
    inbox: Receiver<Message>,
    inboxes: Arc<[InboxSender]>,
    /// What found no room in the inbox of the shard with this number.
    mesh: Vec<Outbox<Message>>,
    /// Shards that were given something, until they are woken.
    told: BTreeSet<ShardId>,
    peers: Peers,
    translators: Translators,
    /// It has a processor that nobody else needs.
    may_stay_awake: bool,
    /// The last round had messages or something of connections.
    has_worked: bool,
    read_lane: Worker<FileJob>,
    journal_lane: Worker<FileJob>,
    background_lane: Worker<FileJob>,
    synced: Worker<JournalWrite>,
    /// Started with its first write: most nodes never need it.
    buffered: Option<Worker<JournalWrite>>,
    /// Started with its first job.
    secrets: Option<Worker<(SecretToken, SecretJob)>>,
    database: Option<Database>,
    context: WorkerContext,
    out: Vec<Output>,
    on_ready: Option<Box<dyn FnOnce() + Send>>,
    on_removed: Option<Box<dyn FnOnce(String) + Send>>,
    status: Arc<NodeStatus>,
    metrics: LoopMetrics,
    /// When the numbers are published next, if something happens.
    publish_at: MonoTime,
    /// Something happened since they were.
    unpublished: bool,
    failure: Option<ShardError>,
    /// Tells the other shards that this one has not stopped.
    unstopped: Option<Arc<()>>,
    /// Connections that were cut off before it had stopped.
    cut_off_before: Option<u64>,
}

impl<D: Driver> ShardLoop<D> {
    fn run(mut self) -> Result<(), ShardError> {
        let now = self.clock.now();
        self.carry_out(now.mono);
        while self.is_needed() && self.failure.is_none() {
            self.stay_awake().map_err(ShardError::Poll)?;
            // Before looking: whoever puts something in later ends the wait.
            self.wake.rest();
            let timeout = self.timeout();
            self.driver.wait(timeout).map_err(ShardError::Poll)?;
            // What comes during the round is seen before the next wait, so nobody has to call the kernel for it.
            self.wake.mute();
            self.round();
        }
        self.finish()
    }

    /// A shard that has stopped goes on until all have, or the time for that is over: others may wait for what it says, and for
    /// answers to what they still ask.
    fn is_needed(&self) -> bool {
        let others_go_on = Arc::strong_count(&self.status.unstopped) > 1;
        let is_in_time = || self.shard.drained_by().is_some_and(|end| self.clock.mono() < end);
        self.unstopped.is_some() || (others_go_on && is_in_time())
    }

    /// Looks for more work for a moment, if there was some. The next wait finds it.
    fn stay_awake(&mut self) -> io::Result<()> {
        if !self.may_stay_awake {
            return Ok(());
        }
        let stayed = keep_vigil(self.has_worked, || {
            self.driver.wait(Some(Duration::ZERO))?;
            Ok(self.driver.has_work() || !self.inbox.is_empty())
        })?;
        self.metrics.vigils += u64::from(stayed);
        Ok(())
    }

    fn round(&mut self) {
        let now = self.clock.now();
        let began = now.mono;
        self.metrics.rounds += 1;
        self.has_worked = !self.inbox.is_empty();
        self.take_messages(now);
        // A journal's next write does not wait until the sockets are read.
        self.carry_out(now.mono);
        let mut handler = EngineHandler {
            shard: &mut self.shard,
            now,
            clock: self.clock,
            has_peers: self.has_peers,
            out: &mut self.out,
            status: &self.status,
            peers: &mut self.peers,
            translators: &mut self.translators,
            id: self.id,
            events: 0,
        };
        self.driver.receive(now.mono, &mut handler);
        self.unpublished |= handler.events > 0;
        self.has_worked |= handler.events > 0;
        let now = if self.has_peers { self.clock.now() } else { now };
        if self.shard.next_deadline().is_some_and(|deadline| deadline <= now.mono) {
            self.handle(now, Input::Tick);
        }
        // The other shards are at work while this one writes…
        self.carry_out(now.mono);
        self.translators.has_fed = false;
        self.shard.write(now, &mut self.out);
        self.carry_out(now.mono);
        // …the journal's thread while it answers…
        self.shard.answer(&mut self.out);
        self.carry_out(now.mono);
        self.driver.flush(now.mono);
        // …and the clients while it does the rest. What they were sent makes room for more: told later, it would take a round of its own.
        for (connection, bytes) in self.driver.take_written() {
            if !self.translators.written(connection, bytes, now.mono) {
                self.handle(now, Input::Written { connection, bytes });
            }
        }
        self.shard.look_after(&mut self.out);
        self.carry_out(now.mono);
        self.driver.flush(now.mono);
        self.retry();
        self.metrics.round_times.record_us(self.clock.mono().us_since(began));
        self.publish(now.mono);
    }

    fn handle(&mut self, now: Now, input: Input) {
        self.unpublished = true;
        self.shard.handle(now, input, &mut self.out);
    }

    /// How long to wait: until the engine, a closing connection, a retry or the published numbers want attention.
    fn timeout(&self) -> Option<Duration> {
        if !self.inbox.is_empty() || self.translators.has_work() {
            return Some(Duration::ZERO);
        }
        let now = self.clock.mono();
        let publish_at = self.unpublished.then_some(self.publish_at);
        let deadlines =
            [self.shard.next_deadline(), self.driver.next_deadline(), self.translators.deadline(), publish_at];
        let next = deadlines.into_iter().flatten().min().map(|deadline| until(now, deadline));
        let waiting = self.metrics.mesh_frames_waiting + self.metrics.file_ops_waiting > 0 || self.unstopped.is_none();
        next.into_iter().chain(waiting.then_some(RETRY)).min()
    }

    fn take_messages(&mut self, now: Now) {
        for _ in 0..MESSAGES_PER_ROUND {
            let Ok(message) = self.inbox.try_recv() else { return };
            match message {
                Message::Accepted { connection, stream, peer, listener } => {
                    let (endpoints, name) = (listener.endpoints.clone(), listener.name.clone());
                    let candidate =
                        Candidate { local: stream.local_addr().ok(), peer: peer.clone(), listener: listener.clone() };
                    match self.driver.open(connection, stream, listener) {
                        Ok(()) => {
                            self.translators.opened(connection, candidate);
                            let opened = Input::ConnectionOpened { connection, peer, endpoints, listener: name };
                            self.handle(now, opened);
                        }
                        Err(error) => {
                            self.status.shard(self.id).connections.fetch_sub(1, Ordering::Relaxed);
                            tracing::warn!(shard = self.id.0, %peer, "cannot register a connection: {error}");
                        }
                    }
                }
                Message::Peer { connection, stream, listener, peer, dialled } => {
                    self.take_peer(now, connection, (stream, listener), peer, dialled)
                }
                Message::Rejected(why) => self.handle(now, Input::ConnectionRejected { why }),
                Message::NotDialled { link, why } => self.handle(now, Input::DialFailed { link, why }),
                Message::Mesh { from, frame } => self.handle(now, Input::Mesh { from, frame }),
                Message::View(view) => self.handle(now, Input::View(view)),
                Message::JournalWritten { journal, result } => {
                    self.handle(now, Input::JournalWritten { journal, result })
                }
                Message::FileDone { token, result } => self.handle(now, Input::FileDone { token, result }),
                Message::SecretDone { token, result } => self.handle(now, Input::SecretDone { token, result }),
                Message::DatabaseDone(result) => self.handle(now, Input::DatabaseDone(result)),
                Message::Stop => self.handle(now, Input::Stop),
                Message::Abandon => self.driver.close_all(),
                Message::WorkerPanicked(name) => self.failure = Some(ShardError::HelperPanicked(name)),
            }
        }
    }

    /// Carries out the engine's outputs, and what the translated connections make of them.
    fn carry_out(&mut self, now: MonoTime) {
        self.carry_out_once(now);
        if self.translators.is_due(now) {
            self.translators.run(self.clock.now(), &mut self.shard, &mut self.out, &mut self.driver);
            self.unpublished = true;
            self.carry_out_once(now);
        }
    }

    fn carry_out_once(&mut self, now: MonoTime) {
        let mut outputs = std::mem::take(&mut self.out);
        for output in outputs.drain(..) {
            match output {
                Output::Send { connection, frame } => {
                    self.translators
                        .intercept(connection, frame)
                        .into_iter()
                        .for_each(|frame| self.driver.send(connection, frame));
                }
                Output::ResumeReading { connection } if self.translators.resume(connection) => {}
                Output::ResumeReading { connection } => self.driver.resume(connection),
                Output::Close { connection, flush_ms } => {
                    let limit = self.shard.frame_limit(connection);
                    self.translators.flush(connection, self.clock.now(), limit, &mut self.driver);
                    self.driver.close(connection, now, now.plus_ms(flush_ms.into()));
                }
                Output::Dial { link, address, shard } => self.dial(link, address, shard),
                Output::Mesh { to, frame } => self.send(to, Message::Mesh { from: self.id, frame }),
                Output::Journal(write) => self.write_journal(write),
                Output::File { lane, token, op } => match lane {
                    Lane::Read => self.read_lane.push(FileJob { token, op }),
                    Lane::Journal => self.journal_lane.push(FileJob { token, op }),
                    Lane::Background => self.background_lane.push(FileJob { token, op }),
                },
                Output::Secret { token, job } => self.work_on_secret(token, job),
                Output::Database(request) => self.database.iter().for_each(|database| database.send(request.clone())),
                Output::View(view) => {
                    self.peers.follow(&self.status, &view);
                    self.status.history.record(&view);
                    let own = self.id;
                    for other in (0..self.inboxes.len() as u16).map(ShardId).filter(|shard| *shard != own) {
                        self.send(other, Message::View(view.clone()));
                    }
                }
                Output::Ready => {
                    // Whoever asks from then on goes by what is still missing.
                    self.publish_now();
                    if let Some(on_ready) = self.on_ready.take() {
                        on_ready();
                    }
                }
                Output::StartRefused(reason) => self.failure = Some(ShardError::StartRefused(reason)),
                Output::Removed(reason) => {
                    if let Some(on_removed) = self.on_removed.take() {
                        on_removed(reason);
                    }
                }
                Output::Stopped => {
                    self.unstopped = None;
                    self.cut_off_before = Some(self.driver.cut_off());
                }
                Output::Settings(node) => {
                    crate::log::set_level(node.log_level);
                    self.status.settings.store(Some(node));
                }
                Output::Log { level, about, message } => {
                    self.status.events.tell(Some(self.id), level, &about, &message);
                    if let Some((node, standing)) = about.peer {
                        self.status.note_peer(node, standing, message);
                    }
                }
            }
        }
        // Its room serves the next round.
        self.out = outputs;
        // Woken by the first message, a shard would take a few and come back for the others.
        while let Some(shard) = self.told.pop_first() {
            self.inboxes[usize::from(shard.0)].wake();
        }
    }

    fn send(&mut self, to: ShardId, message: Message) {
        let inbox = &self.inboxes[usize::from(to.0)];
        self.mesh[usize::from(to.0)].push(message, |message| inbox.try_put(message));
        self.told.insert(to);
    }

    fn write_journal(&mut self, write: JournalWrite) {
        if write.kind == JournalKind::Synced {
            return self.synced.push(write);
        }
        if self.buffered.is_none() {
            match self.context.journal(JournalKind::Buffered) {
                Ok(worker) => self.buffered = Some(worker),
                Err(error) => self.failure = Some(ShardError::Spawn(error)),
            }
        }
        if let Some(worker) = &mut self.buffered {
            worker.push(write);
        }
    }

    fn work_on_secret(&mut self, token: SecretToken, job: SecretJob) {
        if self.secrets.is_none() {
            match self.context.secrets() {
                Ok(worker) => self.secrets = Some(worker),
                Err(error) => self.failure = Some(ShardError::Spawn(error)),
            }
        }
        if let Some(worker) = &mut self.secrets {
            worker.push((token, job));
        }
    }

    /// Tries again with everything that found no room.
    fn retry(&mut self) {
        for (outbox, inbox) in self.mesh.iter_mut().zip(self.inboxes.iter()) {
            outbox.retry(|message| inbox.try_send(message));
        }
        self.synced.retry();
        if let Some(worker) = &mut self.buffered {
            worker.retry();
        }
        self.read_lane.retry();
        self.journal_lane.retry();
        self.background_lane.retry();
        let before = self.metrics;
        self.metrics.mesh_frames_waiting = self.mesh.iter().map(|outbox| outbox.len() as u64).sum();
        self.metrics.file_ops_waiting =
            [&self.read_lane, &self.journal_lane, &self.background_lane].iter().map(|lane| lane.waiting() as u64).sum();
        // Others make room: the engine may have nothing to do then.
        self.unpublished |= self.metrics != before;
    }

    fn publish(&mut self, now: MonoTime) {
        if self.unpublished && now >= self.publish_at {
            self.publish_now();
        }
    }

    fn publish_now(&mut self) {
        let begin = self.clock.mono();
        self.unpublished = false;
        let published = Published {
            engine: self.shard.metrics(),
            io: LoopMetrics { peer_connections: self.peers.len() as u64, ..self.metrics },
            ways_in: self.driver.ways_in(),
            impairments: self.shard.impairments(),
            catching_up: self.shard.catching_up(),
            awaited_database: self.shard.awaited_database(),
        };
        self.status.shard(self.id).published.store(Arc::new(published));
        let end = self.clock.mono();
        self.publish_at = end.plus_ms(publish_again_ms(end.us_since(begin)));
    }

    /// Closes that are under way get the time that the engine gave them, until somebody wants to wait for no client.
    fn wait_for_closes(&mut self) -> Result<(), ShardError> {
        let before = self.cut_off_before.unwrap_or_else(|| self.driver.cut_off());
        while self.driver.is_closing()
            && let Some(deadline) = self.driver.next_deadline()
        {
            self.wake.rest();
            // Whatever else comes is too late, and must not take the room.
            if self.inbox.try_iter().any(|message| matches!(message, Message::Abandon)) {
                self.driver.close_all();
                break;
            }
            self.driver.wait(Some(until(self.clock.mono(), deadline))).map_err(ShardError::Poll)?;
            self.driver.receive(self.clock.mono(), &mut Deaf);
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

    /// Ends what the loop has started.
    fn finish(mut self) -> Result<(), ShardError> {
        self.publish_now();
        self.wait_for_closes()?;
        // Nothing reads the inbox any more, so it goes before its senders: nobody must wait for room in it.
        drop(self.inbox);
        self.synced.finish();
        if let Some(worker) = self.buffered {
            worker.finish();
        }
        if let Some(worker) = self.secrets {
            worker.finish();
        }
        self.read_lane.finish();
        self.journal_lane.finish();
        self.background_lane.finish();
        self.failure.map_or(Ok(()), Err)
    }
}

/// How long numbers are good for that took so long to gather.
fn publish_again_ms(took_us: u64) -> u64 {
    (took_us.saturating_mul(PUBLISH_PART) / 1_000).clamp(PUBLISH_EVERY_MS, PUBLISH_EVERY_MS_MAX)
}
