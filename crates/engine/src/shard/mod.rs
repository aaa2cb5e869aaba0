//! A shard wires its components together, and fixes the order of a round.
//!
//! Inputs are handled one by one. What they have in common is done once per round: publishes become proposals, all Raft
//! groups share one journal write, and readers are served.

mod errands;
mod events;
mod messages;
mod requests;
mod shutdown;
mod status;

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_consensus::Host;
use lockgate_storage::journal::{JournalKind, JournalWriter, Journals};
use lockgate_wire::{ConnectionId, MonoTime, Now, ShardId};

use self::shutdown::Shutdown;
use self::status::Status;
use crate::api::SessionKey;
use crate::cluster::Peers;
use crate::config::NodeConfig;
use crate::controller::METADATA_SHARD;
use crate::core::Core;
use crate::frontend::Frontend;
use crate::gateway::{self, Gateway};
use crate::input::Input;
use crate::metadata::{self, Metadata, Refresh};
use crate::output::Output;
use crate::recovery::RecoveredShard;
use crate::replica::{Replicas, contradiction};
use crate::routing::Router;
use crate::session::{Authenticator, Listener, Sessions};
use crate::set_aside::SetAside;
use crate::store::Store;

/// One shard: the partitions, connections and journals of one thread.
pub struct Shard {
    core: Core,
    view: Arc<ClusterView>,
    frontend: Frontend,
    sessions: Sessions,
    authenticator: Authenticator,
    refresh: Refresh,
    router: Router,
    gateway: Gateway,
    /// `None` on a standalone node.
    peers: Option<Peers>,
    replicas: Replicas,
    /// On shard 0 only.
    metadata: Option<Metadata>,
    store: Store,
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
        let journals = Journals {
            synced: JournalWriter::new(node.journal(shard, JournalKind::Synced), recovered.synced),
            buffered: JournalWriter::new(node.journal(shard, JournalKind::Buffered), recovered.buffered),
        };
        // Each shard of a node gets its own sequence.
        let host = Host::new(seed ^ u64::from(shard.0) << 48);
        let mut core = Core::new(node.clone(), shard, now, host, journals);
        core.metrics.recovery_leftovers = recovered.report.findings.len() as u64;
        core.metrics.recovery_damages = recovered.report.damage.len() as u64;
        let mut peers = node.peers.clone().map(|settings| Peers::new(&core, &Arc::new(settings), seed));
        let metadata = (shard == METADATA_SHARD).then(|| {
            Metadata::open(&mut core, peers.as_mut(), (recovered.metadata, recovered.lost_catalog, recovered.followed))
        });
        let set_aside = SetAside::new(recovered.set_aside);
        let mut replicas = Replicas::new(recovered.leftover, recovered.removed, recovered.doubts, set_aside);
        replicas.open(&mut core, recovered.partitions, recovered.suspects);
        peers.iter().filter_map(Peers::presumed_view).for_each(|view| replicas.presume_fences(&view));
        let mut shard = Shard {
            core,
            view: Arc::default(),
            frontend: Frontend::default(),
            sessions: Sessions::default(),
            authenticator: Authenticator::default(),
            refresh: Refresh::default(),
            router: Router::new(node),
            gateway: Gateway::default(),
            peers,
            replicas,
            metadata,
            store: Store::default(),
            status: Status::default(),
            shutdown: Shutdown::default(),
        };
        shard.finish_round(now, out);
        shard
    }

    /// Handles one input. Its immediate effects are in `out`; the rest comes with [`Shard::finish_round`].
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        self.core.now = now;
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
        out.append(&mut self.core.out);
    }

    fn input(&mut self, input: Input) {
        let (core, sessions, connections) = (&mut self.core, &mut self.sessions, &mut self.frontend.connections);
        match input {
            Input::ConnectionOpened { connection, peer, endpoints, listener } => {
                let endpoints = if core.node.hides(&listener) { Arc::default() } else { endpoints };
                connections.opened(core, sessions, connection, (peer, Listener { name: listener, endpoints }));
            }
            Input::ConnectionRejected { why } => connections.rejected(core, why),
            Input::ClientCertificate { connection, names } => {
                if let Some(session) = sessions.get_mut(SessionKey::direct(connection)) {
                    session.client.certificate = Some(names);
                }
            }
            Input::PasswordProved { connection, user } => {
                sessions.password_proved(SessionKey::direct(connection), &self.view, &user);
            }
            Input::FrameReceived { connection, frame } => {
                connections.received(connection, core.now.mono);
                self.frame(SessionKey::direct(connection), frame);
            }
            Input::BytesReceived { connection } => connections.received(connection, core.now.mono),
            Input::FrameStalled { connection } => connections.frame_stalled(core, sessions, connection),
            Input::PeerEnded { connection } => sessions.half_close(core, SessionKey::direct(connection)),
            Input::BadBytes { connection, error } => {
                connections.bad_bytes(core, sessions, connection, &error.to_error())
            }
            Input::Written { connection, bytes } => {
                connections.written(connection, core.now.mono);
                self.sent(SessionKey::direct(connection), bytes);
            }
            Input::ConnectionClosed { connection } => match connections.closed(core, sessions, connection) {
                true => self.detach(SessionKey::direct(connection)),
                // A peer's link that this shard has already given up.
                false => self.frontend.tunnels.link_closed(connection),
            },
            Input::PeerOpened { .. } | Input::DialFailed { .. } => self.peer_input(input),
            Input::Mesh { from, frame } => self.mesh(from, frame.0),
            Input::JournalWritten { journal, result } => {
                self.store.journals.written(core, &mut self.replicas, journal, result)
            }
            Input::FileDone { token, result } => self.file_done(token, result),
            Input::SecretDone { token, result } => self.secret_done(token, result),
            Input::DatabaseDone(result) => self.with_metadata(|metadata, cx| metadata.database_done(cx, result)),
            Input::View(view) => self.apply_view(view),
            Input::Tick => {}
            Input::Stop => self.stop(),
        }
    }

    /// Ends a round of inputs: proposals, one write per journal, deliveries, and whatever is due.
    pub fn finish_round(&mut self, now: Now, out: &mut Vec<Output>) {
        self.write(now, out);
        self.answer(out);
        self.look_after(out);
    }

    /// The first phase of [`Shard::finish_round`]: proposals are written. If its outputs are carried out before the
    /// second phase, the device works during the rest of the round.
    pub fn write(&mut self, now: Now, out: &mut Vec<Output>) {
        self.core.now = now;
        self.core.inspection.begin_round();
        self.frontend.connections.sweep(&mut self.core, &mut self.sessions);
        self.sessions.tick(&mut self.core);
        if self.sessions.expiry.take_due(now) {
            self.apply_access();
        }
        self.refresh_for_logins();
        self.store.journals.update_eligibility(&mut self.core, self.shutdown.has_begun());
        self.core.host.tick(now.mono);
        self.tick_cluster();
        self.frontend.tunnels.fill_links(&mut self.core);
        self.drain_tunnels();
        self.forward();
        self.run_courier();
        self.replicas.collect(&mut self.core);
        self.replicas.propose(&mut self.core);
        if self.shutdown.follows_leaders(now.mono) {
            self.replicas.advance_transfers(&mut self.core);
        }
        if !self.shutdown.has_begun() {
            let mut discarded = self.replicas.discard_departed(&mut self.core, &self.view);
            discarded.extend(contradiction::advance(&mut self.core, &mut self.replicas));
            discarded.into_iter().for_each(|id| self.store.scrubber.forget(id));
        }
        self.core.advance_groups();
        self.store.journals.start_small_writes(&mut self.core);
        out.append(&mut self.core.out);
    }

    /// The second phase: what the last writes made durable is applied and acknowledged. If the responses are sent
    /// before the third phase, clients work during it.
    pub fn answer(&mut self, out: &mut Vec<Output>) {
        self.run_groups();
        self.publish_view();
        self.report_fences();
        let controller = self.metadata.as_mut().map(|metadata| &mut metadata.controller);
        self.store.write(&mut self.core, &mut self.replicas, controller);
        // A client learns of a new leader before the rejection that makes it look for one.
        self.router.push_updates(&self.core, &self.view, &mut self.sessions);
        self.settle();
        out.append(&mut self.core.out);
    }

    /// The third phase: readers, segments and scheduling. Only [`Input::Written`] may be handled between the phases.
    pub fn look_after(&mut self, out: &mut Vec<Output>) {
        let is_draining = self.shutdown.is_draining();
        self.forward();
        self.replicas.run_upkeep(&mut self.core, is_draining);
        self.with_metadata(|metadata, cx| metadata.look_after(cx, is_draining));
        self.report_view();
        self.reject_failed_logins();
        if self.may_scrub() {
            self.store.scrubber.run(&mut self.core, &self.replicas);
        }
        self.settle();
        self.frontend.connections.resume(&mut self.core, &self.sessions);
        self.replicas.reschedule(&self.core);
        self.advance_shutdown();
        out.append(&mut self.core.out);
    }

    /// When a round is needed even without input.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        let (core, now, is_stopping) = (&self.core, self.core.now.mono, self.shutdown.has_begun());
        let has_work =
            self.router.updates.has_next(&self.sessions) || self.replicas.has_publishes() || !core.reports.is_empty();
        [
            has_work.then_some(now),
            core.host.next_tick(),
            core.inspection.deadline(),
            core.courier.deadline(now),
            core.pacer.deadline(&core.node).filter(|_| !is_stopping),
            self.frontend.deadline(core, &self.sessions),
            self.sessions.deadline(),
            self.sessions.expiry.deadline(core.now),
            self.authenticator.deadline(),
            self.gateway.deadline(now),
            self.peers.as_ref().and_then(Peers::deadline),
            self.replicas.deadline(),
            self.metadata.as_ref().and_then(|metadata| metadata.deadline(core, &self.view, is_stopping)),
            self.store.deadline(core, &self.replicas, self.may_scrub()),
            self.next_inspection(),
            self.shutdown.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether the connection's next frame may be decoded. Ask before each frame. If not, leave the bytes unread until
    /// [`Output::ResumeReading`].
    pub fn may_read(&mut self, connection: ConnectionId) -> bool {
        // Links between nodes are always read.
        self.is_peer(connection) || self.frontend.connections.may_read(&self.core, &self.sessions, connection)
    }

    /// The largest frame that the connection may send now.
    pub fn frame_limit(&self, connection: ConnectionId) -> u32 {
        if let Some(peers) = self.peers.as_ref().filter(|peers| peers.knows(connection)) {
            return peers.frame_limit(connection);
        }
        let limits = &self.core.node.limits;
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
            let (core, view, peers, leaders) = (&mut self.core, &*self.view, self.peers.as_mut(), &self.router.leaders);
            act(
                metadata,
                &mut metadata::Context { core, view, peers, leaders, is_stopping: self.shutdown.has_begun() },
            );
        }
    }

    /// Acts on the gateway. A standalone node forwards nothing.
    fn with_gateway<T: Default>(&mut self, act: impl FnOnce(&mut Gateway, &mut gateway::Context<'_>) -> T) -> T {
        let Some(peers) = &mut self.peers else { return T::default() };
        let (core, view, router, sessions) = (&mut self.core, &*self.view, &self.router, &self.sessions);
        act(&mut self.gateway, &mut gateway::Context { core, view, router, sessions, peers })
    }
}
