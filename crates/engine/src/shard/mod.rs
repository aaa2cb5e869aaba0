//! A shard wires its components together, and fixes the order of a round.
//!
//! Inputs are handled one by one. What they have in common is done once per round: publishes become proposals, all Raft
//! groups share one journal write, and readers are served.
//!
//! The shard dispatches inputs, messages, events and replies, and orders moves between shards. The path of a request and
//! the periodic checks borrow the components that they use, and cannot call back.

mod access;
mod amqp;
mod catalog;
mod cluster_status;
mod core;
mod deliveries;
mod dispatch;
mod events;
mod fitness;
mod intake;
mod links;
mod messages;
mod node_inspection;
mod object_requests;
mod observation;
mod partitions;
mod periodic;
mod probe;
mod readiness;
mod relocation;
mod replica_watch;
mod replies;
mod resources;
mod rpc;
mod shutdown;
mod status;
mod translated;
mod watermarks;

use std::sync::Arc;

use lockgate_consensus::Host;
use lockgate_engine_base::api::input::Input;
use lockgate_engine_base::api::jobs::{Job, JobResult};
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::output::Output;
use lockgate_engine_base::api::{Incoming, SessionKey};
use lockgate_engine_base::config::NodeConfig;
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::memory::connections::MemoryCharge;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_cluster::gateway::Gateway;
use lockgate_engine_cluster::routing::Router;
use lockgate_engine_log::objects::Objects;
use lockgate_engine_metadata::Metadata;
use lockgate_engine_partition::partition::Completion;
use lockgate_engine_partition::partition::replicas::{DoubtWatch, Replicas};
use lockgate_engine_partition::recovery::RecoveredShard;
use lockgate_engine_partition::recovery::set_aside::SetAside;
use lockgate_engine_session::frontend::Frontend;
use lockgate_engine_session::session::{Listener, Sessions};
use lockgate_storage::journal::{JournalKind, JournalWriter, Journals};
use lockgate_wire::transaction::Interpreter;
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, Now, ShardId};

use self::core::Core;
use self::intake::Intake;
pub use self::probe::Probe;
use self::shutdown::{Action, Parts, Shutdown};
use self::status::Status;
pub use self::translated::{SessionFacts, TranslatedConnection};
use crate::monitor::Monitor;
use crate::quota::Quotas;
use crate::relocation::{Inventory, Relocation, Step};
use crate::store::{Ended, Store};

/// One shard: the partitions, connections and journals of one thread.
pub struct Shard {
    core: Core,
    frontend: Frontend,
    intake: Intake,
    store: Store,
    objects: Objects,
    monitor: Monitor,
    status: Status,
    shutdown: Shutdown,
    /// Something has happened since the last round began.
    has_input: bool,
}

impl Shard {
    /// Starts a recovered shard. `seed` drives its choices: the same seed and inputs give the same outputs.
    pub fn start(
        node: Arc<NodeConfig>,
        shard: ShardId,
        recovered: RecoveredShard,
        seed: u64,
        now: Now,
        out: &mut Vec<Output>,
    ) -> Shard {
        let inventory = Inventory::of(shard, &recovered);
        let journals = Journals {
            synced: JournalWriter::new(node.journal(shard, JournalKind::Synced), recovered.synced),
            buffered: JournalWriter::new(node.journal(shard, JournalKind::Buffered), recovered.buffered),
        };
        // Each shard of a node gets its own sequence.
        let host = Host::new(seed ^ u64::from(shard.0) << 48);
        let env = Env::new(node.clone(), recovered.memory, shard, now);
        let mut outbox = Outbox::new(&env);
        let mut raft = Raft::new(host, journals, now.mono);
        outbox.metrics.journals.recovery_leftovers = recovered.report.findings.len() as u64;
        outbox.metrics.journals.recovery_damages = recovered.report.damage.len() as u64;
        let mut peers = node.peers.clone().map(|settings| Peers::new(&env, &Arc::new(settings), seed));
        let metadata = (shard == METADATA_SHARD).then(|| {
            Metadata::open(
                &env,
                &mut outbox,
                &mut raft,
                peers.as_mut(),
                (recovered.metadata, recovered.lost_catalog, recovered.followed),
            )
        });
        let set_aside = SetAside::new(recovered.set_aside);
        let mut doubts = DoubtWatch::new(recovered.doubts);
        doubts.catalog_opened(&env, &mut outbox, &mut raft);
        let tail_bytes = node.limits.tail_bytes_per_shard;
        let mut replicas = Replicas::new(tail_bytes, recovered.leftover, recovered.suspect_groups, set_aside, doubts);
        recovered.disowned.into_iter().for_each(|(group, replica)| raft.host.disown_replica(group, replica));
        replicas.open(&env, &mut outbox, &mut raft, recovered.partitions, recovered.suspects);
        peers.iter().filter_map(Peers::presumed_view).for_each(|view| replicas.presume_fences(&view));
        let core = Core {
            env,
            outbox,
            raft,
            sessions: Sessions::default(),
            quotas: Quotas::default(),
            router: Router::new(node),
            gateway: Gateway::default(),
            peers,
            replicas,
            relocation: Relocation::default(),
            metadata,
        };
        let mut shard = Shard {
            core,
            frontend: Frontend::default(),
            intake: Intake::default(),
            store: Store::default(),
            objects: Objects::default(),
            monitor: Monitor::default(),
            status: Status::default(),
            shutdown: Shutdown::default(),
            has_input: false,
        };
        shard.notify(METADATA_SHARD, Step::Inventory(Box::new(inventory)).into());
        shard.settle();
        shard.finish_round(now, out);
        shard
    }

    /// Enables transactions and scripts in caches.
    pub fn with_interpreter(mut self, interpreter: impl Interpreter + 'static) -> Self {
        self.core.outbox.executor.interpreter = Some(Box::new(interpreter));
        self
    }

    /// Counts the node's slow logs against its memory. `measure` must be cheap.
    pub fn with_slow_logs(mut self, measure: fn() -> u64) -> Self {
        self.status.resources.slow_log_bytes = (self.core.env.shard == METADATA_SHARD).then_some(measure);
        self
    }

    /// Sets what lists this shard's Redis clients, given a cache's full name, a limit and the time.
    pub fn with_redis_clients(mut self, list: crate::monitor::ListClients) -> Self {
        self.monitor.redis_clients = Some(list);
        self
    }

    /// Sets what unblocks one of this shard's Redis clients, given its cache's full name. It returns whether the client
    /// was blocked.
    pub fn with_redis_unblocking(mut self, unblock: crate::monitor::UnblockClient) -> Self {
        self.monitor.unblock_client = Some(unblock);
        self
    }

    /// Handles one input. Its immediate effects are in `out`; the rest comes with [`Shard::finish_round`].
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        self.take_input(now);
        let connection = self.core.peers.as_ref().and_then(|_| input.connection());
        match connection.filter(|connection| self.is_peer(*connection)) {
            Some(link) => {
                if let Input::Written { bytes, .. } = input {
                    self.frontend.tunnels.written(link, bytes);
                }
                self.peer_input(input);
            }
            None => self.input(input),
        }
        self.settle();
        out.append(&mut self.core.outbox.outputs);
    }

    fn take_input(&mut self, now: Now) {
        self.core.env.now = now;
        self.has_input = true;
    }

    /// Whether there has been an input since the last round began. Otherwise [`Self::next_deadline`] is unchanged, and
    /// no round is needed before it. A frontend's direct reads and bookkeeping are no inputs, unless they change
    /// its memory charge or happen during a shutdown.
    pub fn has_input(&self) -> bool {
        self.has_input || self.shutdown.has_begun()
    }

    fn input(&mut self, input: Input) {
        let env = &self.core.env;
        let outbox = &mut self.core.outbox;
        let raft = &mut self.core.raft;
        let sessions = &mut self.core.sessions;
        let connections = &mut self.frontend.connections;
        match input {
            Input::ConnectionOpened { connection, peer, endpoints, listener } => {
                let endpoints = if env.node.hides(&listener) { Arc::default() } else { endpoints };
                connections.opened(env, outbox, sessions, connection, (peer, Listener { name: listener, endpoints }));
            }
            Input::ConnectionRejected { why } => connections.rejected(env, why),
            Input::ProxiedConnection { connection } => {
                sessions
                    .get_mut(SessionKey::direct(connection))
                    .into_iter()
                    .for_each(|one| one.client.is_proxied = true);
            }
            Input::ClientCertificate { connection, names } => {
                if let Some(session) = sessions.get_mut(SessionKey::direct(connection)) {
                    session.client.certificate = Some(names);
                }
            }
            Input::HttpListener { connection, name } => {
                if let Some(session) = sessions.get_mut(SessionKey::direct(connection)) {
                    session.client.http_listener = Some(name);
                }
            }
            Input::ClientStreams { connection, is_streaming } => {
                if let Some(session) = sessions.get_mut(SessionKey::direct(connection)) {
                    session.client.is_streaming = is_streaming;
                }
            }
            Input::ClientZone { connection, zone } => {
                if let Some(session) = sessions.get_mut(SessionKey::direct(connection)) {
                    session.client.set_zone(&zone);
                }
            }
            Input::PasswordProved { connection, user } => {
                sessions.password_proved(SessionKey::direct(connection), &self.core.env.view, &user);
            }
            Input::FrameReceived { connection, frame } => {
                connections.received(connection, env.now.mono);
                self.intake.frame(&mut self.core.intake(), SessionKey::direct(connection), frame);
            }
            Input::TypedConnection { connection } => {
                connections.received(connection, env.now.mono);
                sessions
                    .get_mut(SessionKey::direct(connection))
                    .into_iter()
                    .for_each(|session| session.is_typed = true);
            }
            Input::Request { connection, request_id, request } => {
                self.intake.typed_request(
                    &mut self.core.intake(),
                    SessionKey::direct(connection),
                    Incoming::typed(request_id, request),
                );
            }
            Input::BytesReceived { connection } => connections.received(connection, env.now.mono),
            Input::FrameStalled { connection } => connections.frame_stalled(env, outbox, sessions, connection),
            Input::PeerEnded { connection } => sessions.half_close(outbox, SessionKey::direct(connection)),
            Input::BadBytes { connection, error } => {
                connections.bad_bytes(outbox, sessions, connection, &error.to_error())
            }
            Input::Written { connection, bytes } => {
                connections.written(connection, env.now.mono);
                self.core.deliveries().sent(SessionKey::direct(connection), bytes);
            }
            Input::ConnectionClosed { connection } => match connections.closed(outbox, sessions, connection) {
                true => self.detach(SessionKey::direct(connection)),
                // A peer's link that this shard has already given up.
                false => self.frontend.tunnels.link_closed(connection),
            },
            Input::PeerOpened { .. } | Input::DialFailed { .. } => self.peer_input(input),
            Input::Mesh { from, frame } => self.mesh(from, *frame.0),
            Input::JournalWritten { journal, offset, result, device_us } => {
                let write = Ended { offset, result, device_us };
                self.store.journals.written(env, outbox, raft, &mut self.core.replicas, journal, write);
                if let Some(report) = raft.device.take_report(env.now.mono) {
                    self.notify(METADATA_SHARD, Message::DeviceUse(report));
                }
            }
            Input::FileDone { token, result } => self.file_done(token, result),
            Input::SecretDone { token, result } => self.intake.secret_done(&mut self.core.intake(), token, *result),
            Input::DatabaseDone(result) => self.core.with_metadata(|metadata, cx| metadata.database_done(cx, *result)),
            Input::ObjectDone { token, outcome } => self.object_done(token, outcome),
            Input::JobDone(result) => {
                self.core.replicas.complete(env, outbox, raft, result.partition, Completion::Job(result))
            }
            Input::View(view) => self.apply_view(view),
            Input::DiskSpace { capacity_bytes, free_bytes, reserve } => {
                if !self.shutdown.has_begun() {
                    self.store.collector.measured(&self.core.env, capacity_bytes);
                    self.measure_disk(capacity_bytes, free_bytes, reserve);
                }
            }
            Input::Tick => {}
            Input::Flush => self.core.replicas.flush(env),
            Input::Sample { time, resources } => self.sample(time, resources),
            Input::Stop => self.stop(),
        }
    }

    /// Ends a round of inputs: proposals, one write per journal, deliveries, and whatever is due.
    pub fn finish_round(&mut self, now: Now, out: &mut Vec<Output>) {
        self.write(now, out);
        self.respond(out);
        self.maintain(out);
    }

    /// The first phase of [`Shard::finish_round`]: proposals are written. If its outputs are carried out before the
    /// second phase, the device works during the rest of the round.
    pub fn write(&mut self, now: Now, out: &mut Vec<Output>) {
        self.core.env.now = now;
        self.has_input = false;
        self.divide_memory();
        self.core.replicas.inspection.begin_round();
        self.frontend.connections.sweep(&self.core.env, &mut self.core.outbox, &mut self.core.sessions);
        self.core.sessions.tick(&self.core.env, &mut self.core.outbox);
        if self.core.sessions.expiry.take_due(now) {
            access::apply(&mut self.core.dispatch());
        }
        if let Some(backpressured) = self.core.sessions.backpressured.take_due(now.mono) {
            backpressured.into_iter().for_each(|key| self.core.deliveries().sent(key, 0));
        }
        self.intake.refresh_for_logins(&mut self.core.intake());
        self.store.journals.update_eligibility(
            &self.core.env,
            &mut self.core.outbox,
            &mut self.core.raft,
            self.shutdown.has_begun(),
        );
        self.core.raft.host.tick(now.mono);
        self.advance_relocation();
        self.tick_cluster();
        self.tick_amqp();
        self.tick_quotas();
        if self.core.peers.is_some() {
            self.frontend.tunnels.fill_links(&mut self.core.outbox);
            self.drain_tunnels();
            dispatch::forward(&mut self.core.dispatch());
        }
        self.tick_objects();
        if self.core.outbox.leader_rpc.deadline(now.mono).is_some() {
            self.core.rpc().route();
        }
        self.core.replicas.collect(&self.core.env, &mut self.core.outbox);
        self.core.replicas.propose(&self.core.env, &mut self.core.outbox, &mut self.core.raft);
        if self.shutdown.follows_leaders(now.mono) {
            self.core.replicas.advance_transfers(&self.core.env, &mut self.core.outbox);
        }
        if !self.shutdown.has_begun() && self.core.replicas.has_unsound() {
            self.advance_unsound_replicas();
        }
        self.core.raft.advance_groups(&mut self.core.outbox);
        self.store.journals.start_early_writes(&self.core.env, &mut self.core.outbox, &mut self.core.raft);
        out.append(&mut self.core.outbox.outputs);
    }

    /// The second phase: what the last writes made durable is applied and acknowledged. If the responses are sent
    /// before the third phase, clients work during it.
    pub fn respond(&mut self, out: &mut Vec<Output>) {
        self.run_groups();
        self.publish_view();
        self.report_fences();
        let controller = self.core.metadata.as_mut().map(|metadata| &mut metadata.controller);
        self.store.write(
            &self.core.env,
            &mut self.core.outbox,
            &mut self.core.raft,
            &mut self.core.replicas,
            controller,
        );
        // A client learns of a new leader before the rejection that makes it look for one.
        self.core.router.push_updates(&self.core.env, &self.core.env.view, &mut self.core.sessions);
        self.core.router.report_leaders(&self.core.env, &mut self.core.outbox);
        self.settle();
        out.append(&mut self.core.outbox.outputs);
    }

    /// The third phase: readers, segments and scheduling. Inputs between the phases may need another round.
    pub fn maintain(&mut self, out: &mut Vec<Output>) {
        let is_draining = self.shutdown.is_draining();
        if self.core.peers.is_some() {
            dispatch::forward(&mut self.core.dispatch());
        }
        self.core.replicas.maintain(&self.core.env, &mut self.core.outbox, &mut self.core.raft, is_draining);
        self.core.with_metadata(|metadata, cx| metadata.maintain(cx, is_draining));
        self.report_view();
        self.check_recovery();
        self.reject_failed_logins();
        // Before paused connections resume, or they would take all the capacity that this round has freed.
        self.tick_quotas();
        if self.may_scrub() {
            self.store.scrubber.run(&self.core.env, &mut self.core.outbox, &self.core.raft, &self.core.replicas);
        }
        self.settle();
        self.frontend.connections.resume(&self.core.env, &mut self.core.outbox, &self.core.sessions);
        self.core.replicas.reschedule(&self.core.env, &self.core.raft);
        self.advance_shutdown();
        out.append(&mut self.core.outbox.outputs);
    }

    /// When a round is needed even without input.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        let env = &self.core.env;
        let outbox = &self.core.outbox;
        let raft = &self.core.raft;
        let now = self.core.env.now.mono;
        let is_stopping = self.shutdown.has_begun();
        let has_work = self.core.router.updates.has_next(&self.core.sessions)
            || self.core.replicas.has_publishes()
            || !outbox.reports.is_empty();
        MonoTime::earliest([
            (has_work || !outbox.unused_queues.is_empty() || !outbox.sealed_queues.is_empty()).then_some(now),
            raft.host.next_tick(),
            self.core.replicas.inspection.deadline(),
            outbox.leader_rpc.deadline(now),
            self.core.replicas.transfers.pacer.deadline(&env.node).filter(|_| !is_stopping),
            self.frontend.deadline(env, &self.core.sessions),
            self.core.sessions.deadline(),
            self.core.sessions.expiry.deadline(env.now),
            self.intake.authenticator.deadline(),
            self.core.quotas.deadline(now),
            self.core.gateway.deadline(now),
            self.core.peers.as_ref().and_then(Peers::deadline),
            self.core.replicas.deadline(),
            self.core.replicas.doubts.deadline().filter(|_| !is_stopping),
            self.core.relocation.deadline(),
            self.core.metadata.as_ref().and_then(|metadata| metadata.deadline(env, &self.core.env.view, is_stopping)),
            self.store.deadline(env, raft, &self.core.replicas, self.may_scrub()),
            self.objects.deadline(env, outbox),
            self.status.replicas.deadline(env),
            self.shutdown.deadline(),
        ])
    }

    /// Whether the connection's next frame may be decoded. Ask before each frame. If not, leave the bytes unread until
    /// [`Output::ResumeReading`].
    #[inline]
    pub fn may_read(&mut self, connection: ConnectionId) -> bool {
        // Links between nodes are always read.
        self.is_peer(connection) || self.frontend.connections.may_read(&self.core.env, &self.core.sessions, connection)
    }

    /// The largest frame that the connection may send now.
    #[inline]
    pub fn frame_limit(&self, connection: ConnectionId) -> u32 {
        if let Some(peers) = self.core.peers.as_ref().filter(|peers| peers.knows(connection)) {
            return peers.frame_limit(connection);
        }
        let limits = &self.core.env.node.limits;
        match self.core.sessions.get(SessionKey::direct(connection)) {
            Some(session) if session.was_authenticated => limits.max_frame_bytes,
            _ => limits.max_frame_bytes_before_hello,
        }
    }

    /// The interface for the frontend of a connection that does not speak the native protocol.
    pub fn translated(&mut self, connection: ConnectionId) -> TranslatedConnection<'_> {
        TranslatedConnection {
            core: &mut self.core,
            monitor: &mut self.monitor,
            key: SessionKey::direct(connection),
            needs_round: &mut self.has_input,
        }
    }

    /// An empty charge against the node's connection memory, for responses outside the shards.
    pub fn connection_memory(&self) -> MemoryCharge {
        self.core.env.connection_charge()
    }

    /// Runs a job on this thread, for a host without workers.
    pub fn run_job(&mut self, job: Job) -> Option<JobResult> {
        job.run(self.core.outbox.executor.interpreter.as_mut().map(|one| &mut **one as &mut dyn Interpreter))
    }

    /// Panics if the journals, their reclamation, a ledger or a transaction coordinator violates an invariant. It scans
    /// their whole state, so only the simulator and tests call it.
    pub fn check_invariants(&self) {
        self.core.raft.check_invariants();
        self.store.check_invariants(&self.core.env, &self.core.raft);
        self.core.replicas.check_invariants(&self.core.raft);
    }

    fn is_peer(&self, connection: ConnectionId) -> bool {
        self.core.peers.as_ref().is_some_and(|peers| peers.knows(connection))
    }

    fn may_scrub(&self) -> bool {
        self.status.is_ready && !self.shutdown.has_begun()
    }

    /// When the drain timeout expires; `None` before a shutdown.
    pub fn drained_by(&self) -> Option<MonoTime> {
        self.shutdown.ends_by()
    }

    fn stop(&mut self) {
        if self.shutdown.has_begun() {
            return;
        }
        self.shutdown.begin(&self.core.env);
        self.core.env.is_stopping = true;
        self.core.sessions.dismiss_unrouted(&self.core.env);
        match &mut self.core.peers {
            Some(peers) => peers.announce_shutdown(&self.core.env, &mut self.core.outbox),
            None => self.drain(),
        }
    }

    fn advance_shutdown(&mut self) {
        let sessions = &self.core.sessions;
        let replicas = &mut self.core.replicas;
        let store = &mut self.store;
        let is_moving =
            !self.core.relocation.is_idle() || self.core.outbox.locations.held_partitions().next().is_some();
        let mut parts = Parts { is_moving, sessions, replicas, metadata: self.core.metadata.as_ref(), store };
        match self.shutdown.advance(&self.core.env, &mut self.core.outbox, &mut self.core.raft, &mut parts) {
            None => return,
            Some(Action::Wait) => {}
            Some(Action::Drain) => self.drain(),
            Some(Action::End) => self.end(),
        }
        self.settle();
    }

    fn drain(&mut self) {
        self.shutdown.begin_drain(self.core.env.now.mono);
        self.core.env.is_draining = true;
        self.core.sessions.drain(&self.core.env);
        let error = Error::new(ErrorKind::ShuttingDown, "the broker is shutting down; retry on another one");
        self.core.with_gateway(|gateway, cx| gateway.cancel_reads(cx, &error));
        self.core.replicas.wake(|_| true);
    }

    fn end(&mut self) {
        // A shard that is not as far may still send requests. They are rejected before they reach a journal.
        self.core.replicas.partitions.for_each(|partition| partition.replica.shut());
        self.core.raft.host.poison();
        self.run_groups();
        self.settle();
        let flush_ms = self.shutdown.flush_ms(self.core.env.now.mono);
        self.core.sessions.close_all(&mut self.core.outbox, flush_ms);
        self.settle();
        if let Some(peers) = &mut self.core.peers {
            self.frontend.tunnels.flush_links(&mut self.core.outbox);
            peers.close_inbound_forward_links(&mut self.core.outbox, flush_ms);
        }
        self.store.journals.end(&mut self.core.raft);
        self.shutdown.begin_end();
        self.store.journals.start_writes(
            &self.core.env,
            &mut self.core.outbox,
            &mut self.core.raft,
            &mut self.core.replicas,
        );
    }
}
