//! One shard's links to the other nodes of the cluster.
//!
//! The shard dials one link per node and class, sends requests on it and reads the responses; the other nodes' requests
//! arrive on the links that they dial. So a silent node delays no other, and a broken connection shows whose messages
//! were lost. The replication link is always kept up; a forward link exists only while the gateway uses it. Nothing is
//! sent before both sides have proved that they know the cluster's secret.

mod clocks;
mod directory;
mod discovery;
mod duplicates;
mod event;
mod handshake;
mod inbound;
mod link;
mod link_log;
mod outbound;
mod proof;
mod send_queue;
mod zone_traffic;

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::Catalog;
use lockgate_catalog::view::{ClusterView, catalog_replica_parts};
use lockgate_engine_base::api::input::Input;
use lockgate_engine_base::api::metrics::ReplicationMetrics;
use lockgate_engine_base::api::output::{About, Level, Output, PeerLink, Standing};
use lockgate_engine_base::config::PeerSettings;
use lockgate_engine_base::config::limits::{PEER_CALLERS_UNPROVEN, PEER_PING_MS};
use lockgate_engine_base::config::placement::{METADATA_GROUP, METADATA_SHARD};
use lockgate_engine_base::recovered::Presumed;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::proto::{self, LinkClass};
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{ConnectionId, Error, Frame, LogIndex, MonoTime, NodeId, Op, OutFrame, ReplicaId, Term};

use self::directory::{Directory, is_seed};
use self::discovery::stop_if_final;
use self::duplicates::{Duplicates, allow_replacement};
pub use self::event::{Caller, PeerEvent};
pub use self::handshake::removal_reason;
use self::handshake::{Handshake, check_removed};
use self::inbound::Inbound;
use self::link::{FrameOutcome, Link, Unreachable};
pub use self::outbound::replicate;
use self::proof::check_revoked;

/// A shard's outbound links and inbound peer connections.
pub struct Peers {
    handshake: Handshake,
    directory: Directory,
    duplicates: Duplicates,
    next_seeding: MonoTime,
    links: BTreeMap<PeerLink, Link>,
    /// Connections that other nodes have dialled.
    inbound: BTreeMap<ConnectionId, Inbound>,
    presumed: Option<Presumed>,
    /// This node has announced its shutdown.
    is_draining: bool,
}

/// A peer's status as seen from this shard.
pub struct PeerStatus<'a> {
    /// The version that it last reported; empty before the first handshake.
    pub version: &'a str,
    /// `None` if it is reachable.
    pub unreachable: Option<&'a Unreachable>,
}

fn replication(node: NodeId) -> PeerLink {
    PeerLink { node, class: LinkClass::Replication }
}

fn forward(node: NodeId) -> PeerLink {
    PeerLink { node, class: LinkClass::Forward }
}

impl Peers {
    /// The first tick dials the replication links.
    pub fn new(env: &Env, settings: &Arc<PeerSettings>, seed: u64) -> Self {
        let directory = Directory::new(env.node.node, settings.clone());
        let link = |node| (replication(node), Link::new(replication(node), directory.addresses(node), env.now.mono));
        Self {
            handshake: Handshake::new(env, settings.clone(), seed),
            links: directory.nodes().into_iter().map(link).collect(),
            directory,
            duplicates: Duplicates::default(),
            next_seeding: env.now.mono,
            inbound: BTreeMap::new(),
            presumed: None,
            is_draining: false,
        }
    }

    /// Sets the catalog state that this node may have had before it restarted.
    pub fn presume(&mut self, presumed: Option<Presumed>) {
        self.presumed = presumed;
    }

    /// The catalog as its whole log had it at startup, while that may be newer than the view.
    pub fn presumed_catalog(&self) -> Option<&Catalog> {
        self.presumed.as_ref().map(|presumed| &presumed.catalog)
    }

    /// This node has followed a catalog before, so it must never help to create another.
    pub fn mark_as_member(&mut self) {
        self.handshake.is_member = true;
    }

    /// Reports the catalog's applied position. Reaching the end of the presumed log, or a later term, resolves the
    /// presumption. Returns true if this call resolved it.
    pub fn applied(&mut self, (index, term): (LogIndex, Term)) -> bool {
        self.presumed.take_if(|presumed| index >= presumed.end.0 || term > presumed.end.1).is_some()
    }

    /// The view that this node may have used before it restarted, while that may be newer than its current view.
    pub fn presumed_view(&self) -> Option<Arc<ClusterView>> {
        self.presumed.as_ref().map(|presumed| presumed.view.clone())
    }

    /// Whether a message's sender or recipient is a replaced catalog replica. Such a replica may have lost its votes
    /// and entries, so it neither counts nor receives anything until its node is addressed by the new replica id.
    ///
    /// The replacement may only be presumed, from a command that never committed. The leader of a later term decides
    /// the outcome: if the command committed, a majority had it and would not elect a replica that lacks it.
    pub fn is_given_up(&self, view: &ClusterView, envelope: &Envelope, replica: ReplicaId) -> bool {
        if envelope.group != METADATA_GROUP {
            return false;
        }
        let leader = match envelope.message {
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Snapshot { .. } => Some(envelope.from),
            Message::Appended { .. } | Message::Refused { .. } | Message::HeartbeatSeen { .. } => Some(envelope.to),
            _ => None,
        };
        let decides = |presumed: &Presumed| leader == Some(replica) && envelope.term > presumed.end.1;
        let is_replaced = |view: &ClusterView| replica < view.catalog_replica(catalog_replica_parts(replica).0);
        let presumed = self.presumed.as_ref().filter(|presumed| !decides(presumed));
        is_replaced(view) || presumed.is_some_and(|presumed| is_replaced(&presumed.view))
    }

    /// Closes the connections of nodes that a new view no longer accepts.
    pub fn recheck(&mut self, env: &Env, outbox: &mut Outbox, view: &ClusterView) -> Vec<PeerEvent> {
        self.handshake.apply_view(view);
        let check = |identity: Option<&proto::PeerIdentity>| self.handshake.check(view, Some(identity?), None).err();
        self.inbound.retain(|connection, inbound| {
            let removed = inbound.node().and_then(|_| check_removed(view, inbound.identity()).err());
            removed.or_else(|| check(inbound.identity())).inspect(|error| reject(outbox, *connection, error)).is_none()
        });
        let links = self.links.values_mut().filter(|link| link.has_identified());
        let refusal = |link: &Link| check(link.identity()).or_else(|| check_revoked(view, link.identity()).err());
        links.filter_map(|link| refusal(link).and_then(|error| abort(env, outbox, link, error))).collect()
    }

    /// Whether a connection is a peer connection.
    pub fn knows(&self, connection: ConnectionId) -> bool {
        self.inbound.contains_key(&connection) || self.links.values().any(|link| link.connection() == Some(connection))
    }

    /// The node at the other end of a connection, if that is known.
    fn node_on(&self, connection: ConnectionId) -> Option<NodeId> {
        match self.inbound.get(&connection) {
            Some(inbound) => inbound.node(),
            None => self.links.values().find(|link| link.connection() == Some(connection)).map(|link| link.node),
        }
    }

    /// The largest frame that the peer may send on a connection.
    pub fn frame_limit(&self, connection: ConnectionId) -> u32 {
        match self.inbound.get(&connection) {
            Some(inbound) if inbound.node().is_none() => lockgate_wire::frame::MAX_FRAME_BYTES_BEFORE_HELLO,
            _ => lockgate_wire::frame::HARD_MAX_FRAME_BYTES,
        }
    }

    /// The replication links, which define reachability.
    fn nodes(&self) -> impl Iterator<Item = &Link> {
        self.links
            .iter()
            .filter(|(id, _)| id.class == LinkClass::Replication && !is_seed(id.node))
            .map(|(_, link)| link)
    }

    /// The shard count of a node, if it is reachable.
    pub fn shards_of(&self, node: NodeId) -> Option<u16> {
        self.links.get(&replication(node))?.shards()
    }

    /// Whether a node is reachable, and has a connection to this shard too.
    pub fn is_connected_both_ways(&self, node: NodeId) -> bool {
        self.shards_of(node).is_some() && self.inbound.values().any(|inbound| inbound.node() == Some(node))
    }

    /// Whether a node is reachable and not shutting down.
    pub fn is_serving(&self, node: NodeId) -> bool {
        self.links.get(&replication(node)).is_some_and(Link::is_serving)
    }

    /// Whether a serving node has sent anything since this time.
    pub(crate) fn is_serving_since(&self, node: NodeId, since: MonoTime) -> bool {
        self.links.get(&replication(node)).is_some_and(|link| link.is_serving() && link.was_heard_since(since))
    }

    pub fn status(&self, node: NodeId) -> Option<PeerStatus<'_>> {
        self.links.get(&replication(node)).map(Link::status)
    }

    /// Whether every other node has reported since this start that it has promised nothing for the catalog.
    pub fn have_promised_nothing(&self) -> bool {
        !self.handshake.is_member
            && self.nodes().all(|link| {
                let inbound = self.inbound.values().filter(|inbound| inbound.node() == Some(link.node));
                link.identity()
                    .into_iter()
                    .chain(inbound.filter_map(Inbound::identity))
                    .any(|identity| identity.has_promised_nothing)
            })
    }

    /// The features that all other nodes support; none while one is unreachable, since it may have been downgraded.
    pub fn common_features(&self) -> u64 {
        let supported =
            |link: &Link| link.shards().and(link.identity()).map_or(0, |identity| identity.supported_features);
        self.nodes().map(supported).fold(u64::MAX, lockgate_catalog::features::common)
    }

    /// A reachable node that lacks a feature, and its version.
    pub fn first_without(&self, feature: u64) -> Option<(NodeId, &str)> {
        let mut identities = self.nodes().filter_map(|link| Some((link.node, link.shards().and(link.identity())?)));
        identities
            .find(|(_, identity)| lockgate_catalog::features::missing(feature, identity.supported_features) != 0)
            .map(|(node, identity)| (node, &*identity.version))
    }

    pub fn reachable(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|link| link.shards().is_some()).map(|link| link.node)
    }

    /// The ids of the cluster secrets that this node accepts.
    pub fn secret_ids(&self) -> Vec<u64> {
        self.handshake.prover.secret_ids()
    }

    pub fn unreachable(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|link| link.shards().is_none()).map(|link| link.node)
    }

    /// The nodes that respond too late for a leader lease.
    pub fn slow_links(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|link| link.is_slow()).map(|link| link.node)
    }

    /// A node that this shard reaches, and whose shard with the same number has no link to it.
    pub fn without_inbound_link(&self, env: &Env) -> Option<NodeId> {
        let expected = self.nodes().filter(|link| link.shards().is_some_and(|shards| env.shard.0 < shards));
        expected.map(|link| link.node).find(|node| self.inbound.values().all(|inbound| inbound.node() != Some(*node)))
    }

    /// One peer's reason, if a majority of the nodes rejects this one.
    pub fn rejection(&self) -> Option<(NodeId, &str)> {
        let unreachable = self.nodes().filter_map(|link| Some((link.node, link.status().unreachable?)));
        let mut rejections = unreachable.filter(|(_, lost)| lost.is_rejected);
        rejections.nth(self.nodes().count().div_ceil(2)).map(|(node, lost)| (node, lost.why.as_str()))
    }

    /// How far this node's wall clock is ahead of most reachable nodes'; 0 unless that is far.
    pub fn clock_lead_ms(&self, env: &Env) -> u64 {
        clocks::lead_ms(self.nodes().filter_map(Link::clock), env.now)
    }

    pub fn reach_all(&self) -> bool {
        self.unreachable().next().is_none()
    }

    /// Whether a node has a connection to this one, so that one of its messages may still be in flight.
    pub fn has_inbound(&self, node: NodeId) -> bool {
        self.inbound.values().any(|inbound| inbound.node() == Some(node))
    }

    /// Handles an input about a connection between nodes.
    pub fn input(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
        input: Input,
    ) -> Option<PeerEvent> {
        match input {
            Input::PeerOpened { connection, peer, dialled: None } => self.accepted(env, outbox, connection, peer),
            Input::PeerOpened { connection, dialled: Some(id), .. } => match self.links.get_mut(&id) {
                Some(link) => link.opened(env, outbox, raft, connection, &mut self.handshake),
                // A forward link that was closed during the dial.
                None => outbox.outputs.push(Output::Close { connection, flush_ms: 0 }),
            },
            Input::DialFailed { link, why } => self.links.get_mut(&link)?.dial_failed(env, outbox, why),
            Input::FrameReceived { connection, frame } => {
                let sender = self.node_on(connection);
                let bytes = frame.size();
                let event = self.frame(env, outbox, raft, view, connection, frame);
                sender.into_iter().for_each(|node| zone_traffic::count(env, outbox, node, bytes, event.as_ref()));
                return event;
            }
            // Part of a frame is a sign of life, however long the rest takes.
            Input::BytesReceived { connection } => match self.inbound.get_mut(&connection) {
                Some(inbound) => {
                    inbound.received(env, outbox, connection);
                    if let Some(node) = inbound.node().filter(|_| inbound.class == LinkClass::Replication) {
                        raft.host.received_partial_frame(node);
                    }
                }
                None => link_on(&mut self.links, connection)?.received(env.now.mono),
            },
            Input::Written { connection, bytes } => match self.inbound.get_mut(&connection) {
                Some(inbound) => inbound.written(bytes),
                None => link_on(&mut self.links, connection)?.written(outbox, bytes),
            },
            Input::BadBytes { connection, error } => match link_on(&mut self.links, connection) {
                Some(link) => return abort(env, outbox, link, error.to_error()),
                None => reject(outbox, connection, &error.to_error()),
            },
            Input::ConnectionClosed { connection } => {
                self.inbound.remove(&connection);
                let link = link_on(&mut self.links, connection)?;
                let lost = link.shards().map(|_| link.event(false));
                link.failed(env, outbox, "the connection was lost".into());
                return lost;
            }
            _ => {}
        }
        None
    }

    /// The oldest unauthenticated connection makes way. A node authenticates at once, so strangers cannot lock it out.
    fn accepted(&mut self, env: &Env, outbox: &mut Outbox, connection: ConnectionId, peer: Arc<str>) {
        let unproven = self.inbound.iter().filter(|(_, inbound)| inbound.node().is_none());
        let unproven: Vec<ConnectionId> = unproven.map(|(connection, _)| *connection).collect();
        if unproven.len() >= PEER_CALLERS_UNPROVEN {
            self.inbound.remove(&unproven[0]);
            outbox.outputs.push(Output::Close { connection: unproven[0], flush_ms: 0 });
        }
        self.inbound.insert(connection, Inbound::new(peer, env.now.mono));
    }

    fn frame(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        view: &ClusterView,
        connection: ConnectionId,
        frame: Frame,
    ) -> Option<PeerEvent> {
        // Only shard 0 has the catalog's log. The others get the presumed view with the view.
        let presumed = self.presumed.as_ref().map(|presumed| presumed.view.clone());
        let presumed = presumed.as_deref().or(view.presumed.as_deref());
        let view = presumed.unwrap_or(view);
        let is_new = !view.is_initialised();
        if let Err(error) = self.check_duplicate(env.now.mono, view, connection) {
            self.inbound.remove(&connection);
            reject(outbox, connection, &error);
            return None;
        }
        if let Some(inbound) = self.inbound.get_mut(&connection) {
            let was_authenticated = inbound.node().is_some();
            let hello = (frame.op() == Some(Op::PeerHello)).then(|| frame.message::<proto::PeerHello>().ok()?.from);
            let mut event = inbound.frame(env, outbox, raft, (view, &mut self.handshake), connection, frame);
            if let (Err(error), Some(new)) = (&mut event, hello.flatten()) {
                allow_replacement(view, &new, self.links.get(&replication(NodeId(new.node_id))), error);
            }
            if let Some(node) = inbound.node().filter(|_| !was_authenticated && inbound.class == LinkClass::Replication)
            {
                // A member may be newer than this view, or have a new address. One that is still joining is not dialled.
                let address = inbound.identity().filter(|one| one.known_at > 0).map(|one| one.peer_address.clone());
                if self.is_draining {
                    inbound.send(env, outbox, connection, OutFrame::push(&proto::GoingAway::default()));
                }
                address.into_iter().for_each(|address| self.learn(env, outbox, node, &address));
                self.log_reverse_link(env, outbox, node);
            }
            return event.inspect_err(|error| reject(outbox, connection, error)).ok()?;
        }
        let link = link_on(&mut self.links, connection)?;
        match link.frame(env, outbox, (view, &mut self.handshake), frame) {
            Ok(FrameOutcome::Nothing) => None,
            Ok(FrameOutcome::Up) if is_seed(link.node) => {
                let seed = link.node;
                self.seed_found(env, outbox, seed);
                None
            }
            Ok(FrameOutcome::Up) => {
                let event = link.event(true);
                if let PeerEvent::Up(node) = event {
                    self.log_reverse_link(env, outbox, node);
                }
                Some(event)
            }
            Ok(FrameOutcome::Event(event)) => Some(*event),
            Err(error) => {
                stop_if_final(env, outbox, link, &error, is_new);
                abort(env, outbox, link, error)
            }
        }
    }

    /// Checks a peer that is about to complete its handshake. By then it has authenticated this node, so it can trust a
    /// final rejection.
    fn check_duplicate(&mut self, now: MonoTime, view: &ClusterView, connection: ConnectionId) -> Result<(), Error> {
        let pending = self.inbound.get(&connection).filter(|inbound| inbound.node().is_none());
        let Some(new) = pending.and_then(Inbound::identity) else { return Ok(()) };
        let others = self.inbound.values().filter_map(|inbound| inbound.node().and(inbound.identity()));
        self.duplicates.check((now, view), new, self.links.get(&replication(NodeId(new.node_id))), others)
    }

    /// Reports whether a reachable peer has also connected to this node. If not, messages from its replicas do not
    /// arrive, and startup waits for it although it responds.
    fn log_reverse_link(&self, env: &Env, outbox: &mut Outbox, node: NodeId) {
        if env.shard != METADATA_SHARD || self.shards_of(node).is_none() {
            return;
        }
        let (standing, message) = if self.has_inbound(node) {
            (Standing::Connected, format!("node {node} has also connected to this node"))
        } else {
            let own = env.node.peers.as_ref().map(|peers| peers.own_address(env.node.node)).unwrap_or_default();
            let message = format!(
                "node {node} responds but has not connected back: it must be able to reach this node at {own} \
                 (cluster.nodes or broker.peer_advertise); see its log for the cause"
            );
            (Standing::Away, message)
        };
        // Debug only: the peer may be about to connect, and startup reports it if it has to wait.
        outbox.log_about(Level::Debug, About::peer(node, standing), message);
    }

    /// Dials missing links and gives up silent connections. Returns the links that went down.
    pub fn tick(&mut self, env: &Env, outbox: &mut Outbox, may_dial: bool) -> Vec<PeerEvent> {
        let now = env.now.mono;
        let mut lost = Vec::new();
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return lost;
        }
        for link in self.links.values_mut() {
            let was_up = link.shards().is_some();
            link.tick(env, outbox, may_dial);
            if was_up && link.shards().is_none() {
                lost.push(link.event(false));
            }
        }
        for (connection, _) in self.inbound.extract_if(.., |_, inbound| inbound.expires_at() <= now) {
            outbox.outputs.push(Output::Close { connection, flush_ms: 0 });
        }
        lost.extend(self.expire_guests(env, outbox));
        lost
    }

    pub fn deadline(&self) -> Option<MonoTime> {
        let links = self.links.values().filter_map(Link::deadline);
        links.chain(self.inbound.values().map(Inbound::expires_at)).min()
    }

    pub fn gauge(&self, metrics: &mut ReplicationMetrics) {
        (metrics.peers, metrics.peers_reached) = (self.nodes().count() as u64, self.reachable().count() as u64);
    }
}

fn link_on(links: &mut BTreeMap<PeerLink, Link>, connection: ConnectionId) -> Option<&mut Link> {
    links.values_mut().find(|link| link.connection() == Some(connection))
}

/// Closes an inbound connection, and tells the other side why.
fn reject(outbox: &mut Outbox, connection: ConnectionId, error: &Error) {
    outbox.outputs.push(Output::Send { connection, frame: OutFrame::error(0, 0, error) });
    outbox.outputs.push(Output::Close { connection, flush_ms: PEER_PING_MS as u32 });
}

/// Closes a link that this shard has dialled.
fn abort(env: &Env, outbox: &mut Outbox, link: &mut Link, error: Error) -> Option<PeerEvent> {
    let lost = link.shards().map(|_| link.event(false));
    link.refused(env, outbox, error);
    lost
}
