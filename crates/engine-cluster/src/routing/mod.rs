//! Where a request goes, and which address a client is given. [`Router::route`] and `Router::client_address` are the
//! only places that decide either. [`Router::follower_for`] then diverts reads of streams to a nearer replica.

mod announce;
mod awaited;
mod describe;
mod detours;
mod followers;
mod mesh;
mod rendezvous;
mod topology;

use std::collections::BTreeSet;
use std::sync::Arc;

use lockgate_catalog::features::{FORWARDING, MEMBERSHIP};
use lockgate_catalog::view::{Assignment, CATALOG, ClusterView, NodeView};
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::output::{About, EventKind, Level, Output};
use lockgate_engine_base::api::{NO_LEADER_ADVICE, SessionKey};
use lockgate_engine_base::config::limits::{NO_GATEWAY_WARNING_AFTER_MS, REPEAT_WARNING_MS};
use lockgate_engine_base::config::placement::shard_of;
use lockgate_engine_base::config::{HTTP_LISTENER, NodeConfig};
use lockgate_engine_base::runtime::{Env, Leaders, Outbox};
use lockgate_engine_session::session::{BROKER_LIST, Session, TopologyQueue};
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, PartitionId, Term, TopicId};

use self::announce::{Announcer, Resignations};
use self::awaited::AwaitedTopics;
use self::describe::Descriptions;
pub use self::detours::Detours;
use self::followers::{Followers, has_follower_reads};
use self::mesh::MeshSlots;
use crate::cluster::Peers;

/// What a broker does with a request for a partition.
pub enum Route {
    /// This node leads the partition, or has a replica that knows best.
    Local,
    /// Forward it to this owner.
    Gateway(NodeId),
    /// It would be forwarded to this owner, but the cluster has not finalized forwarding.
    ForwardingDisabled(NodeId),
    /// A redirect, or a retriable error.
    Reject(Error),
}

/// What routing depends on in a request's session.
#[derive(Clone, Copy)]
pub struct Requester<'a> {
    listener: &'a str,
    is_forwarded: bool,
    /// Set if it may be forwarded once more.
    gateway: Option<NodeId>,
}

impl<'a> Requester<'a> {
    /// `must_forward`: the request is never redirected.
    pub fn new(key: SessionKey, session: &'a Session, must_forward: bool) -> Self {
        Self {
            listener: session.listener_for(must_forward),
            is_forwarded: key.is_forwarded(),
            gateway: session.client.gateway,
        }
    }
}

/// A shard's routing state.
pub struct Router {
    node: Arc<NodeConfig>,
    pub leaders: Leaders,
    /// The public nodes that are reachable and not draining.
    gateways: BTreeSet<NodeId>,
    no_gateway_since: Option<MonoTime>,
    next_warning: MonoTime,
    /// Topics whose routes have changed, until their followers are queued for an update.
    changed: BTreeSet<TopicId>,
    pub updates: TopologyQueue,
    pub announcer: Announcer,
    pub resignations: Resignations,
    pub mesh: MeshSlots,
    pub descriptions: Descriptions,
    pub awaited: AwaitedTopics,
    pub detours: Detours,
    pub followers: Followers,
    /// A client that has named its zone follows topologies, which then depend on all replicas and brokers.
    has_zoned_clients: bool,
}

impl Router {
    pub fn new(node: Arc<NodeConfig>) -> Self {
        Self {
            mesh: MeshSlots::new(node.shards),
            node,
            leaders: Leaders::default(),
            gateways: BTreeSet::new(),
            no_gateway_since: None,
            next_warning: MonoTime::default(),
            changed: BTreeSet::new(),
            updates: TopologyQueue::default(),
            announcer: Announcer::default(),
            resignations: Resignations::default(),
            descriptions: Descriptions::default(),
            awaited: AwaitedTopics::default(),
            detours: Detours::default(),
            followers: Followers::default(),
            has_zoned_clients: false,
        }
    }

    /// The leader of a partition, as far as this shard knows. A sole replica needs no announcement.
    pub fn leader(&self, assignment: &Assignment) -> Option<NodeId> {
        match assignment.replicas[..] {
            [sole] => Some(sole.node),
            _ => self.leaders.of(assignment.partition),
        }
    }

    /// The same for clients' requests, which can take a detour.
    pub(crate) fn routed_leader(&self, assignment: &Assignment) -> Option<NodeId> {
        self.leader(assignment).or_else(|| self.detours.leader_of(&self.leaders, assignment.partition))
    }

    /// The node to which this one forwards a partition's requests.
    pub(crate) fn next_hop(&self, assignment: &Assignment) -> Option<NodeId> {
        self.routed_leader(assignment).map(|leader| self.detours.via(leader).unwrap_or(leader))
    }

    /// Maintains the detours. Returns whether routes have changed.
    pub fn tick_detours(&mut self, env: &Env, outbox: &mut Outbox, peers: &mut Peers) -> bool {
        let changed = self.detours.tick(env, outbox, peers, &self.leaders);
        for node in &changed {
            self.changed.extend(self.leaders.led_by(*node).map(|(id, _)| id.topic));
            if let Some(via) = self.detours.via(*node).filter(|_| env.shard.0 == 0) {
                outbox.log(Level::Warn, format!("node {node} is unreachable; forwarding to it through node {via}"));
            }
        }
        !changed.is_empty()
    }

    /// Decides between serving, forwarding and redirecting.
    pub fn route(
        &self,
        view: &ClusterView,
        partition: PartitionId,
        Requester { listener, is_forwarded, gateway }: Requester<'_>,
    ) -> Route {
        let own = self.node.node;
        let Some(assignment) = view.assignment(partition).filter(|_| self.node.peers.is_some()) else {
            return Route::Local;
        };
        let leader = match self.routed_leader(assignment) {
            Some(leader) if leader == own => return Route::Local,
            Some(leader) => leader,
            None if assignment.replica_on(own).is_some() => return Route::Local,
            None => {
                let message = format!("partition {partition} currently has no leader; {NO_LEADER_ADVICE}");
                return Route::Reject(Error::new(ErrorKind::LeaderUnknown, message));
            }
        };
        let redirect = |address: Option<&String>| {
            let mut error = Error::new(ErrorKind::NotLeader, format!("partition {partition} is led by node {leader}"));
            error.details.leader_address = address.cloned();
            Route::Reject(error)
        };
        // Only a detour has a second hop. The gateway builds its own redirect.
        let via = self.detours.via(leader);
        if is_forwarded {
            let is_detour = via.is_none() && gateway.is_some_and(|gateway| self.detours.serves(gateway, leader));
            return if is_detour { Route::Gateway(leader) } else { redirect(None) };
        }
        if let Some(region) = self.forbidden_region(view, leader) {
            if self.expects_permitted_leader(view, assignment, leader) {
                let message =
                    format!("the leadership of partition {partition} is moving out of region {region:?}; retry");
                return Route::Reject(Error::new(ErrorKind::LeaderUnknown, message));
            }
            let message = format!(
                "partition {partition} is led by node {leader} in region {region:?}, to which this broker does not route; \
                 connect to a broker in that region, or add it to routing.allowed_regions"
            );
            return Route::Reject(Error::new(ErrorKind::Forbidden, message));
        }
        let foreign = |addresses| self.first_foreign(addresses, listener);
        if let Some(address) = foreign(addresses(view, leader, listener)).filter(|_| !self.is_forced(view)) {
            return redirect(Some(address));
        }
        if !self.node.is_private() || listener == HTTP_LISTENER {
            let can_forward = view.has_features(FORWARDING);
            return if can_forward { Route::Gateway(via.unwrap_or(leader)) } else { Route::ForwardingDisabled(leader) };
        }
        match foreign(self.gateway_addresses(view, partition, listener)) {
            Some(address) => redirect(Some(address)),
            None => {
                let message = format!(
                    "partition {partition} is led by node {leader}, and no public broker is available to forward to it; \
                     start a public broker"
                );
                Route::Reject(Error::new(ErrorKind::LeaderUnknown, message))
            }
        }
    }

    /// The node whose follower serves a read of a stream, instead of a leader to which it would be forwarded, or to which a
    /// client of this zone would be redirected. A forwarded read has been sent here for this node's replica.
    pub fn follower_for(
        &self,
        env: &Env,
        partition: PartitionId,
        key: SessionKey,
        session: &Session,
    ) -> Option<NodeId> {
        let topic = env.view.topic(partition.topic).filter(|topic| has_follower_reads(env, topic))?;
        let assignment = topic.partitions.get(partition.partition as usize)?;
        let leader = self.routed_leader(assignment).filter(|leader| *leader != self.node.node)?;
        let is_in_zone = session.client.zone.as_deref() == Some(env.zone()) && !env.node.is_private();
        let requester = Requester::new(key, session, is_in_zone);
        if requester.is_forwarded {
            return self.followers.own(env, assignment);
        }
        let is_forwarded = || matches!(self.route(&env.view, partition, requester), Route::Gateway(_));
        self.followers.nearest(env, assignment, leader).filter(|_| is_forwarded())
    }

    /// The addresses that a client of this listener is given for a partition. Empty: it stays on its connection.
    pub(crate) fn client_address<'a>(
        &self,
        view: &'a ClusterView,
        partition: PartitionId,
        leader: NodeId,
        listener: &str,
    ) -> &'a [String] {
        let is_forced = self.is_forced(view);
        if leader == self.node.node && (!is_forced || self.node.is_private()) {
            return &[];
        }
        if self.forbidden_region(view, leader).is_some() {
            return &[];
        }
        let direct = addresses(view, leader, listener);
        if !view.has_features(FORWARDING) || (!is_forced && self.first_foreign(direct, listener).is_some()) {
            return direct;
        }
        // The leader shares this broker's addresses, so the client is already at the right one.
        if !is_forced && !direct.is_empty() && !self.node.is_private() {
            return &[];
        }
        let gateway = self.gateway_addresses(view, partition, listener);
        if self.first_foreign(gateway, listener).is_some() { gateway } else { &[] }
    }

    fn gateway_addresses<'a>(&self, view: &'a ClusterView, partition: PartitionId, listener: &str) -> &'a [String] {
        let candidates = self.gateways.iter().copied().filter(|node| {
            !addresses(view, *node, listener).is_empty() && self.forbidden_region(view, *node).is_none()
        });
        rendezvous::choose(partition, candidates).map_or(&[], |gateway| addresses(view, gateway, listener))
    }

    /// A node's region, if `routing.allowed_regions` keeps this broker's clients out of it.
    pub fn forbidden_region<'a>(&self, view: &'a ClusterView, node: NodeId) -> Option<&'a str> {
        let own = self.node.peers.as_ref().map(|peers| &peers.member).filter(|own| !own.allowed_regions.is_empty())?;
        let region = &view.nodes.get(&node)?.profile.region;
        (*region != own.profile.region && !own.allowed_regions.contains(region)).then_some(region)
    }

    /// Whether the topic's constraints are about to move the leadership to a region that this broker routes to.
    fn expects_permitted_leader(&self, view: &ClusterView, assignment: &Assignment, leader: NodeId) -> bool {
        let Some(topic) = view.topic(assignment.partition.topic) else { return false };
        let matching = |node: NodeId| view.nodes.get(&node).filter(|known| known.should_lead(&topic.config));
        let can_take_over = |node: NodeId| {
            matching(node).is_some_and(|known| known.is_running() && !known.is_drained())
                && self.forbidden_region(view, node).is_none()
        };
        matching(leader).is_none() && assignment.wanted().any(|placed| can_take_over(placed.node))
    }

    /// The first address that this broker does not advertise itself.
    fn first_foreign<'a>(&self, addresses: &'a [String], listener: &str) -> Option<&'a String> {
        let own = self.node.advertised(listener);
        addresses.iter().find(|address| !own.contains(address))
    }

    fn is_forced(&self, view: &ClusterView) -> bool {
        self.node.limits.routing.force_gateway && view.has_features(FORWARDING)
    }

    /// The error for [`Route::ForwardingDisabled`], with a rate-limited warning for the operator.
    pub fn forwarding_disabled(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        partition: PartitionId,
        leader: NodeId,
    ) -> Error {
        let message = format!(
            "partition {partition} is led by node {leader}, which has no address of its own for this client, and \
             forwarding is not enabled yet; upgrade every node, and leave cluster.finalize_features set to auto"
        );
        if self.may_warn(env.now.mono) {
            outbox.log(Level::Warn, message.as_str());
        }
        Error::new(ErrorKind::LeaderUnknown, message)
    }

    fn may_warn(&mut self, now: MonoTime) -> bool {
        let is_due = self.next_warning <= now;
        if is_due {
            self.next_warning = now.plus_ms(REPEAT_WARNING_MS);
        }
        is_due
    }

    /// Records a leader. Returns whether that is new. With `broadcast`, the node's other shards are told too.
    pub fn leader_is(
        &mut self,
        outbox: &mut Outbox,
        partition: PartitionId,
        (term, node): (Term, NodeId),
        broadcast: bool,
    ) -> bool {
        if !self.leaders.heard(partition, term, node) {
            return false;
        }
        if partition != CATALOG && self.node.peers.is_some() {
            self.changed.insert(partition.topic);
        }
        if broadcast {
            outbox.broadcast(|| Message::LeaderIs { partition, term, node });
        }
        true
    }

    /// Records that a node no longer leads a partition. With `broadcast`, the node's other shards are told too.
    pub fn resigned(&mut self, outbox: &mut Outbox, partition: PartitionId, term: Term, node: NodeId, broadcast: bool) {
        if self.leaders.resigned(partition, term, node) && broadcast {
            outbox.broadcast(|| Message::Resigned { partition, term, node });
        }
    }

    /// Reports the round's leader changes for the change feed, each on its partition's default shard.
    #[inline]
    pub fn report_leaders(&mut self, env: &Env, outbox: &mut Outbox) {
        if !self.leaders.has_changes() {
            return;
        }
        let is_own = |id: PartitionId| id != CATALOG && shard_of(id, env.node.shards) == env.shard;
        let changes: Vec<_> = self.leaders.take_changes().filter(|(id, ..)| is_own(*id)).collect();
        if !changes.is_empty() {
            outbox.outputs.push(Output::Leaders(changes));
        }
    }

    /// A node is reachable again.
    pub fn node_up(&mut self, node: NodeId) {
        self.resignations.node_up(node);
        self.changed.extend(self.leaders.found(node));
    }

    /// Follows a change of the view, the settings or the peers' reachability. Clients are told of other gateways as
    /// they are of other leaders.
    pub fn refresh(&mut self, env: &Env, view: &ClusterView, peers: Option<&Peers>, before: &ClusterView) {
        let was_forced = self.is_forced(before);
        self.node = env.node.clone();
        let Some(peers) = peers else { return };
        let is_serving = |node: NodeId| node == env.node.node || peers.is_serving(node);
        let public = view.nodes.iter().filter(|(node, known)| !known.is_private && is_serving(**node));
        // A drained node is named only if there is no other, and one that is being removed last of all.
        let rank = |known: &NodeView| (known.is_being_removed(), known.is_drained());
        let best = public.clone().map(|(_, known)| rank(known)).min();
        let gateways: BTreeSet<NodeId> =
            public.filter(|(_, known)| Some(rank(known)) == best).map(|(node, _)| *node).collect();
        let has_private = |view: &ClusterView| view.nodes.values().any(|known| known.is_private);
        let has_changed = gateways != self.gateways || !Arc::ptr_eq(&view.nodes, &before.nodes);
        let uses_gateways = self.is_forced(view) || has_private(view) || has_private(before) || self.has_zoned_clients;
        // Clients must learn of new brokers before the ones that they know are removed.
        let has_other_members = view.has_features(MEMBERSHIP) && !view.nodes.keys().eq(before.nodes.keys());
        self.changed.extend(has_other_members.then_some(BROKER_LIST));
        let has_other_readers = self.has_zoned_clients && view.settings != before.settings;
        if (has_changed && uses_gateways)
            || has_other_members
            || has_other_readers
            || was_forced != self.is_forced(view)
        {
            self.changed.extend(view.topics().map(|topic| topic.id));
        } else if self.has_zoned_clients {
            self.changed.extend(view.changed_topics(before).map(|topic| topic.id));
        }
        let is_without = gateways.is_empty() && view.is_initialised();
        self.no_gateway_since = is_without.then(|| self.no_gateway_since.unwrap_or(env.now.mono));
        self.gateways = gateways;
    }

    pub fn public_brokers(&self) -> usize {
        self.gateways.len()
    }

    /// The impairment of a cluster that clients cannot reach. Only shard 0 reports it.
    pub fn impairment(&self, env: &Env) -> Option<String> {
        let since = self.no_gateway_since.filter(|_| env.shard.0 == 0)?;
        (env.now.mono.ms_since(since) >= NO_GATEWAY_WARNING_AFTER_MS).then(|| {
            "no public broker is reachable from this node, so clients cannot use it; check its links to the public \
             brokers, or start a node with broker.visibility = \"public\""
                .to_owned()
        })
    }

    /// Logs the impairment at a bounded rate. Peer pings cause rounds often enough that this needs no deadline.
    pub fn tick(&mut self, env: &Env, outbox: &mut Outbox) {
        if self.no_gateway_since.is_some()
            && self.next_warning <= env.now.mono
            && let Some(message) = self.impairment(env)
            && self.may_warn(env.now.mono)
        {
            outbox.log_about(Level::Warn, About::event(EventKind::NoPublicBroker), message);
        }
    }
}

/// The addresses that a node has registered for a listener. A private node has none for listeners of client scope.
fn addresses<'a>(view: &'a ClusterView, node: NodeId, listener: &str) -> &'a [String] {
    view.nodes.get(&node).and_then(|known| known.listeners.get(listener)).map_or(&[], Vec::as_slice)
}
