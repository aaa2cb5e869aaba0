//! A shard wires its components together, and fixes the order of a round.
//!
//! Inputs are handled one by one. What they have in common is done once per round: publishes become proposals, all Raft
//! groups share one journal write, and readers are served.

mod amqp;
mod deliveries;
mod events;
mod fitness;
mod messages;
mod node_inspection;
mod objects;
mod observation;
mod readiness;
mod relocation;
mod replies;
mod requests;
mod resources;
mod rpc;
mod shutdown;
mod status;
mod watermarks;

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_consensus::Host;
use lockgate_storage::journal::{JournalKind, JournalWriter, Journals};
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, Now, ShardId};

pub use self::amqp::SessionFacts;
use self::shutdown::{Action, Parts, Shutdown};
use self::status::Status;
use crate::api::input::Input;
use crate::api::mesh::Message;
use crate::api::output::Output;
use crate::api::{Incoming, SessionKey};
use crate::cluster::Peers;
use crate::config::NodeConfig;
use crate::config::placement::METADATA_SHARD;
use crate::frontend::Frontend;
use crate::gateway::{self, Gateway};
use crate::metadata::{self, Metadata, Refresh};
use crate::monitor::Monitor;
use crate::objects::Objects;
use crate::partition::Completion;
use crate::partition::replicas::{Replicas, contradiction};
use crate::quota::Quotas;
use crate::recovery::RecoveredShard;
use crate::recovery::set_aside::SetAside;
use crate::relocation::{Inventory, Relocation, Step};
use crate::routing::Router;
use crate::runtime::{Env, Outbox, Raft};
use crate::session::{Authenticator, Listener, Sessions};
use crate::store::{Ended, Store};

/// One shard: the partitions, connections and journals of one thread.
pub struct Shard {
    env: Env,
    outbox: Outbox,
    raft: Raft,
    view: Arc<ClusterView>,
    frontend: Frontend,
    sessions: Sessions,
    authenticator: Authenticator,
    refresh: Refresh,
    quotas: Quotas,
    router: Router,
    gateway: Gateway,
    /// `None` on a standalone node.
    peers: Option<Peers>,
    replicas: Replicas,
    relocation: Relocation,
    /// On shard 0 only.
    metadata: Option<Metadata>,
    store: Store,
    objects: Objects,
    monitor: Monitor,
    status: Status,
    shutdown: Shutdown,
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
        let env = Env::new(node.clone(), shard, now);
        let (mut outbox, mut raft) = (Outbox::new(&env), Raft::new(host, journals, now.mono));
        outbox.metrics.recovery_leftovers = recovered.report.findings.len() as u64;
        outbox.metrics.recovery_damages = recovered.report.damage.len() as u64;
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
        let mut replicas =
            Replicas::new(node.limits.tail_bytes_per_shard, recovered.leftover, recovered.suspect_groups, set_aside);
        recovered.disowned.into_iter().for_each(|(group, replica)| raft.host.disown_replica(group, replica));
        replicas.open(&env, &mut outbox, &mut raft, recovered.partitions, recovered.suspects);
        peers.iter().filter_map(Peers::presumed_view).for_each(|view| replicas.presume_fences(&view));
        let mut shard = Shard {
            env,
            outbox,
            raft,
            view: Arc::default(),
            frontend: Frontend::default(),
            sessions: Sessions::default(),
            authenticator: Authenticator::default(),
            refresh: Refresh::default(),
            quotas: Quotas::default(),
            router: Router::new(node),
            gateway: Gateway::default(),
            peers,
            replicas,
            metadata,
            relocation: Relocation::default(),
            store: Store::default(),
            objects: Objects::default(),
            monitor: Monitor::default(),
            status: Status::default(),
            shutdown: Shutdown::default(),
        };
        shard.notify(METADATA_SHARD, Step::Inventory(Box::new(inventory)).into());
        shard.settle();
        shard.finish_round(now, out);
        shard
    }

    /// Handles one input. Its immediate effects are in `out`; the rest comes with [`Shard::finish_round`].
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        self.env.now = now;
        match input.connection().filter(|connection| self.is_peer(*connection)) {
            Some(link) => {
                if let Input::Written { bytes, .. } = input {
                    self.frontend.tunnels.written(link, bytes);
                }
                self.peer_input(input);
            }
            None => self.input(input),
        }
        self.settle();
        out.append(&mut self.outbox.outputs);
    }

    fn input(&mut self, input: Input) {
        let (env, outbox, raft, sessions, connections) =
            (&self.env, &mut self.outbox, &mut self.raft, &mut self.sessions, &mut self.frontend.connections);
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
                sessions.password_proved(SessionKey::direct(connection), &self.view, &user);
            }
            Input::FrameReceived { connection, frame } => {
                connections.received(connection, env.now.mono);
                self.frame(SessionKey::direct(connection), frame);
            }
            Input::TypedConnection { connection } => {
                connections.received(connection, env.now.mono);
                sessions
                    .get_mut(SessionKey::direct(connection))
                    .into_iter()
                    .for_each(|session| session.is_typed = true);
            }
            Input::Request { connection, request_id, request } => {
                self.typed_request(SessionKey::direct(connection), Incoming::typed(request_id, request));
            }
            Input::BytesReceived { connection } => connections.received(connection, env.now.mono),
            Input::FrameStalled { connection } => connections.frame_stalled(env, outbox, sessions, connection),
            Input::PeerEnded { connection } => sessions.half_close(outbox, SessionKey::direct(connection)),
            Input::BadBytes { connection, error } => {
                connections.bad_bytes(outbox, sessions, connection, &error.to_error())
            }
            Input::Written { connection, bytes } => {
                connections.written(connection, env.now.mono);
                self.sent(SessionKey::direct(connection), bytes);
            }
            Input::ConnectionClosed { connection } => match connections.closed(outbox, sessions, connection) {
                true => self.detach(SessionKey::direct(connection)),
                // A peer's link that this shard has already given up.
                false => self.frontend.tunnels.link_closed(connection),
            },
            Input::PeerOpened { .. } | Input::DialFailed { .. } => self.peer_input(input),
            Input::Mesh { from, frame } => self.mesh(from, frame.0),
            Input::JournalWritten { journal, offset, result, device_us } => {
                let write = Ended { offset, result, device_us };
                self.store.journals.written(env, outbox, raft, &mut self.replicas, journal, write);
                if let Some(report) = raft.device.take_report(env.now.mono) {
                    self.notify(METADATA_SHARD, Message::DeviceUse(report));
                }
            }
            Input::FileDone { token, result } => self.file_done(token, result),
            Input::SecretDone { token, result } => self.secret_done(token, result),
            Input::DatabaseDone(result) => self.with_metadata(|metadata, cx| metadata.database_done(cx, result)),
            Input::ObjectDone { token, outcome } => self.object_done(token, outcome),
            Input::JobDone(result) => {
                self.replicas.complete(env, outbox, raft, result.partition, Completion::Job(result))
            }
            Input::View(view) => self.apply_view(view),
            Input::DiskSpace { capacity_bytes, free_bytes } => self.measure(capacity_bytes, free_bytes),
            Input::Tick => {}
            Input::Flush => self.replicas.flush(env),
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
        self.env.now = now;
        self.divide_memory();
        self.replicas.inspection.begin_round();
        self.frontend.connections.sweep(&self.env, &mut self.outbox, &mut self.sessions);
        self.sessions.tick(&self.env, &mut self.outbox);
        if self.sessions.expiry.take_due(now) {
            self.apply_access();
        }
        if let Some(rationed) = self.sessions.rationed.take_due(now.mono) {
            rationed.into_iter().for_each(|key| self.sent(key, 0));
        }
        self.refresh_for_logins();
        self.store.journals.update_eligibility(&self.env, &mut self.outbox, &mut self.raft, self.shutdown.has_begun());
        self.raft.host.tick(now.mono);
        self.advance_relocation();
        self.tick_cluster();
        self.tick_amqp();
        self.tick_quotas();
        self.frontend.tunnels.fill_links(&mut self.outbox);
        self.drain_tunnels();
        self.forward();
        self.tick_objects();
        self.route_leader_rpcs();
        self.replicas.collect(&self.env, &mut self.outbox);
        self.replicas.propose(&self.env, &mut self.outbox, &mut self.raft);
        if self.shutdown.follows_leaders(now.mono) {
            self.replicas.advance_transfers(&self.env, &mut self.outbox);
        }
        if !self.shutdown.has_begun() {
            let mut discarded = self.replicas.discard_departed(&self.env, &mut self.outbox, &mut self.raft, &self.view);
            discarded.extend(contradiction::advance(&self.env, &mut self.outbox, &mut self.raft, &mut self.replicas));
            discarded.into_iter().for_each(|id| self.store.scrubber.forget(id));
        }
        self.raft.advance_groups(&mut self.outbox);
        self.store.journals.start_early_writes(&self.env, &mut self.outbox, &mut self.raft);
        out.append(&mut self.outbox.outputs);
    }

    /// The second phase: what the last writes made durable is applied and acknowledged. If the responses are sent
    /// before the third phase, clients work during it.
    pub fn respond(&mut self, out: &mut Vec<Output>) {
        self.run_groups();
        self.publish_view();
        self.report_fences();
        let controller = self.metadata.as_mut().map(|metadata| &mut metadata.controller);
        self.store.write(&self.env, &mut self.outbox, &mut self.raft, &mut self.replicas, controller);
        // A client learns of a new leader before the rejection that makes it look for one.
        self.router.push_updates(&self.env, &self.view, &mut self.sessions);
        self.router.report_leaders(&self.env, &mut self.outbox);
        self.settle();
        out.append(&mut self.outbox.outputs);
    }

    /// The third phase: readers, segments and scheduling. Inputs between the phases may need another round.
    pub fn maintain(&mut self, out: &mut Vec<Output>) {
        let is_draining = self.shutdown.is_draining();
        self.forward();
        self.replicas.maintain(&self.env, &mut self.outbox, &mut self.raft, is_draining);
        self.with_metadata(|metadata, cx| metadata.maintain(cx, is_draining));
        self.report_view();
        self.call_roll();
        self.reject_failed_logins();
        // Before paused connections resume, or they would take all the capacity that this round has freed.
        self.tick_quotas();
        if self.may_scrub() {
            self.store.scrubber.run(&self.env, &mut self.outbox, &self.raft, &self.replicas);
        }
        self.settle();
        self.frontend.connections.resume(&self.env, &mut self.outbox, &self.sessions);
        self.replicas.reschedule(&self.env, &self.raft);
        self.advance_shutdown();
        out.append(&mut self.outbox.outputs);
    }

    /// Panics if the journals, their reclamation, a ledger or a transaction coordinator violates an invariant. It scans
    /// their whole state, so only the simulator and tests call it.
    pub fn check_invariants(&self) {
        self.raft.check_invariants();
        self.store.check_invariants(&self.env, &self.raft);
        self.replicas.check_invariants();
    }

    /// When a round is needed even without input.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        let (env, outbox, raft, now, is_stopping) =
            (&self.env, &self.outbox, &self.raft, self.env.now.mono, self.shutdown.has_begun());
        let has_work =
            self.router.updates.has_next(&self.sessions) || self.replicas.has_publishes() || !outbox.reports.is_empty();
        [
            (has_work || !outbox.unused_queues.is_empty() || !outbox.sealed_queues.is_empty()).then_some(now),
            raft.host.next_tick(),
            self.replicas.inspection.deadline(),
            outbox.leader_rpc.deadline(now),
            self.replicas.transfers.pacer.deadline(&env.node).filter(|_| !is_stopping),
            self.frontend.deadline(env, &self.sessions),
            self.sessions.deadline(),
            self.sessions.expiry.deadline(env.now),
            self.authenticator.deadline(),
            self.quotas.deadline(now),
            self.gateway.deadline(now),
            self.peers.as_ref().and_then(Peers::deadline),
            self.replicas.deadline(),
            self.relocation.deadline(),
            self.metadata.as_ref().and_then(|metadata| metadata.deadline(env, &self.view, is_stopping)),
            self.store.deadline(env, raft, &self.replicas, self.may_scrub()),
            self.objects.deadline(env, outbox),
            self.next_inspection(),
            self.shutdown.deadline(),
        ]
        .iter()
        .flatten()
        .min()
        .copied()
    }

    /// Whether the connection's next frame may be decoded. Ask before each frame. If not, leave the bytes unread until
    /// [`Output::ResumeReading`].
    pub fn may_read(&mut self, connection: ConnectionId) -> bool {
        // Links between nodes are always read.
        self.is_peer(connection) || self.frontend.connections.may_read(&self.env, &self.sessions, connection)
    }

    /// The largest frame that the connection may send now.
    pub fn frame_limit(&self, connection: ConnectionId) -> u32 {
        if let Some(peers) = self.peers.as_ref().filter(|peers| peers.knows(connection)) {
            return peers.frame_limit(connection);
        }
        let limits = &self.env.node.limits;
        match self.sessions.get(SessionKey::direct(connection)) {
            Some(session) if session.was_authenticated => limits.max_frame_bytes,
            _ => limits.max_frame_bytes_before_hello,
        }
    }

    fn is_peer(&self, connection: ConnectionId) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.knows(connection))
    }

    fn may_scrub(&self) -> bool {
        self.status.is_ready && !self.shutdown.has_begun()
    }

    /// Acts on the metadata component, if this is shard 0.
    fn with_metadata(&mut self, act: impl FnOnce(&mut Metadata, &mut metadata::Context<'_>)) {
        if let Some(metadata) = &mut self.metadata {
            let (env, outbox, raft, view, peers, leaders) =
                (&self.env, &mut self.outbox, &mut self.raft, &*self.view, self.peers.as_mut(), &self.router.leaders);
            act(
                metadata,
                &mut metadata::Context {
                    env,
                    outbox,
                    raft,
                    view,
                    peers,
                    leaders,
                    detours: &self.router.detours,
                    is_stopping: self.shutdown.has_begun(),
                },
            );
        }
    }

    /// Acts on the gateway. A standalone node forwards nothing.
    fn with_gateway<T: Default>(&mut self, act: impl FnOnce(&mut Gateway, &mut gateway::Context<'_>) -> T) -> T {
        let Some(peers) = &mut self.peers else { return T::default() };
        let (env, outbox, view, router, sessions) =
            (&self.env, &mut self.outbox, &*self.view, &self.router, &self.sessions);
        act(&mut self.gateway, &mut gateway::Context { env, outbox, view, router, sessions, peers })
    }

    /// When the drain timeout expires; `None` before a shutdown.
    pub fn drained_by(&self) -> Option<MonoTime> {
        self.shutdown.ends_by()
    }

    fn stop(&mut self) {
        if self.shutdown.has_begun() {
            return;
        }
        self.shutdown.begin(&self.env);
        self.env.is_stopping = true;
        match &mut self.peers {
            Some(peers) => peers.announce_shutdown(&self.env, &mut self.outbox),
            None => self.drain(),
        }
    }

    fn advance_shutdown(&mut self) {
        let (sessions, replicas, store) = (&self.sessions, &mut self.replicas, &mut self.store);
        let is_moving = !self.relocation.is_idle() || self.outbox.locations.held_partitions().next().is_some();
        let mut parts = Parts { is_moving, sessions, replicas, metadata: self.metadata.as_ref(), store };
        match self.shutdown.advance(&self.env, &mut self.outbox, &mut self.raft, &mut parts) {
            None => return,
            Some(Action::Wait) => {}
            Some(Action::Drain) => self.drain(),
            Some(Action::End) => self.end(),
        }
        self.settle();
    }

    fn drain(&mut self) {
        self.shutdown.begin_drain(self.env.now.mono);
        self.env.uploads.is_stopped = true;
        self.sessions.drain(&self.env);
        let error = Error::new(ErrorKind::ShuttingDown, "the broker is shutting down; retry on another one");
        self.with_gateway(|gateway, cx| gateway.cancel_reads(cx, &error));
        self.replicas.wake(|_| true);
    }

    fn end(&mut self) {
        // A shard that is not as far may still send requests. They are rejected before they reach a journal.
        self.replicas.partitions.for_each(|partition| partition.replica.shut());
        self.raft.host.poison();
        self.run_groups();
        self.settle();
        let flush_ms = self.shutdown.flush_ms(self.env.now.mono);
        self.sessions.close_all(&mut self.outbox, flush_ms);
        self.settle();
        if let Some(peers) = &mut self.peers {
            self.frontend.tunnels.flush_links(&mut self.outbox);
            peers.close_inbound_forward_links(&mut self.outbox, flush_ms);
        }
        self.store.journals.end(&mut self.raft);
        self.shutdown.begin_end();
        self.store.journals.start_writes(&self.env, &mut self.outbox, &mut self.raft, &mut self.replicas);
    }
}
