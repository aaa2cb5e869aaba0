//! Oracles: the clients of the simulated broker. Each performs one kind of work and records its requests and responses.
//! It validates what it can on receipt, and leaves the rest to the invariants.

mod accounting;
mod admin_request;
mod amqp;
mod auditor;
mod board;
mod cache;
mod canary;
mod client;
mod cursors;
mod driver;
mod fetcher;
mod grants;
mod groups;
mod guest;
mod idempotent;
mod kafka;
mod leader_probe;
mod library;
mod library_worker;
mod partition_admin;
mod payload;
mod plain;
mod prober;
mod program;
mod providers;
mod quotas;
mod redis;
mod replacer;
mod restorer;
mod session;
mod settings;
mod signing_keys;
mod subscriber;
mod table;
mod topic_creator;
mod topics;
mod transactions;

pub(crate) use self::transactions::metered_interpreter;
pub use accounting::{AccountingScope, GROUP_EXPIRY, accounting_oracles, group_expiry_oracle};
pub use amqp::{AMQP_WORKLOAD, AmqpProgress, amqp_oracles, amqp_probe, exclusive_queue_holder, has_amqp};
pub use board::{Board, TopicInfo};
pub use cache::{CACHE_WORKLOAD, cache_oracles};
pub use client::{Actor, ClientInput, ConnectionCommand, ConnectionHandle, Environment, Phase, node_at};
pub use groups::{GROUPS_WORKLOAD, group_oracles};
pub use kafka::{KAFKA_WORKLOAD, TRANSACTIONS_WORKLOAD, kafka_oracles, transaction_oracles};
pub use library_worker::{JOB_PARTITIONS, Jobs, library_worker};
pub use payload::read_batches;
pub use providers::provider_oracles;
pub use redis::{
    COLLECTIONS_WORKLOAD, REDIS_WORKLOAD, channel_oracles, collection_oracles, has_collections, redis_oracles,
    stream_oracles,
};
pub use table::{TABLE_WORKLOAD, table_oracle};
pub use topic_creator::{TopicPlan, full_name};
pub use topics::transient_topics;
pub use transactions::interpreter;

use crate::history::{ClientNo, Observation};
use crate::rng::Rng;
use crate::time::{SECOND, Time};
use lockgate_engine::ClusterView;
use lockgate_engine::access::ApiKey;
use lockgate_wire::op::Body;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, Frame, NodeId, PartitionId};

use client::{Client, Io};

/// The administrator's key, which is created with the node's data directory and has all permissions.
pub fn admin_key() -> ApiKey {
    ApiKey::new("admin", [7; 32])
}

/// One kind of workload on a connection.
pub trait Role {
    /// The client's credential.
    fn credential(&self) -> Credential {
        Credential::ApiKey(admin_key().reveal().into())
    }
    /// Whether the client can connect yet, for example because its credential exists.
    fn may_connect(&self, _board: &Board) -> bool {
        true
    }
    /// Called when the connection is established, and when the requested timer fires.
    fn act(&mut self, io: &mut Io<'_>);
    /// Handles a response.
    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>);
    /// Handles a push.
    fn on_push(&mut self, io: &mut Io<'_>, frame: Frame) {
        io.unexpected(format!("an unexpected push: {:?}", frame.op()));
    }
    /// Handles the loss of the connection. Requests in flight will get no response.
    fn on_disconnect(&mut self, io: &mut Io<'_>);
    /// Describes the work that must finish before the run can settle, if any.
    fn pending_work(&self) -> Option<String>;
}

/// The oracle that reads everything back, starting now.
pub fn audit(number: ClientNo, board: &Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(auditor::Auditor::new(board)), rng, now))
}

/// The oracle that creates a cluster's topics.
pub fn topic_creator(topics: Vec<TopicPlan>, rng: Rng) -> Box<dyn Actor> {
    Box::new(Client::new(0, Box::new(topic_creator::TopicCreator::new(topics)), rng, 0))
}

/// The oracles of a cluster, numbered from `first`: producers and readers that follow each partition's leader, probers
/// that use any node, a leader probe on each node for one partition, clients pinned to a node that change topics and
/// settings, a topic observer on each node, and library clients, which connect to every leader.
pub fn cluster_oracles(
    board: &mut Board,
    nodes: u32,
    first: ClientNo,
    now: Time,
    rng: &mut Rng,
) -> Vec<Box<dyn Actor>> {
    let mut roles: Vec<(Option<PartitionId>, Box<dyn Role>)> = Vec::new();
    for partition in board.partitions() {
        roles.push((Some(partition), Box::new(idempotent::Idempotent::new(rng))));
        roles.push((Some(partition), Box::new(plain::Plain::new(rng))));
        roles.push((Some(partition), Box::new(subscriber::Subscriber::new(rng))));
        roles.push((Some(partition), Box::<fetcher::Fetcher>::default()));
    }
    for _ in 0..rng.within(1..=3) {
        roles.push((None, Box::<prober::Prober>::default()));
    }
    let watched = board.pick(rng).1;
    for node in (1..=nodes).map(NodeId) {
        board.pinned_nodes.insert(first + roles.len() as ClientNo, node);
        roles.push((Some(watched), Box::<leader_probe::LeaderProbe>::default()));
    }
    // Each node serves catalog reads from its own view, which may lag, so these clients are pinned to one node.
    let pinned_node = rng.below(u64::from(nodes)) as u32;
    let keepers: [Box<dyn Role>; 3] = [
        Box::new(topics::TopicKeeper::new(rng)),
        Box::new(settings::SettingsKeeper::new(rng)),
        Box::new(settings::SettingsKeeper::new(rng)),
    ];
    for (keeper, pinned_node) in keepers.into_iter().zip(pinned_node..) {
        board.pinned_nodes.insert(first + roles.len() as ClientNo, NodeId(pinned_node % nodes + 1));
        roles.push((None, keeper));
    }
    roles.push((None, Box::new(partition_admin::PartitionAdmin::new(rng))));
    for _ in 0..rng.within(1..=2) {
        let bound = board.pick(rng).1;
        roles.push((Some(bound), Box::new(cursors::CursorKeeper::new(rng))));
    }
    for node in (1..=nodes).map(NodeId) {
        board.pinned_nodes.insert(first + roles.len() as ClientNo, node);
        roles.push((None, Box::new(topics::TopicKeeper::observer())));
    }
    let mut actors: Vec<Box<dyn Actor>> = Vec::new();
    for (number, (bound, role)) in (first..).zip(roles) {
        bound.and_then(|bound| board.bound_partitions.insert(number, bound));
        let first_attempt = now + rng.below(SECOND / 2);
        actors.push(Box::new(Client::new(number, role, rng.fork(), first_attempt)));
    }
    for _ in 0..rng.within(1..=2) {
        // They are seeded with some of the nodes, and discover the others.
        let known = if board.is_elastic { 1 } else { rng.within(1..=u64::from(nodes)) as u32 }..=nodes;
        let seeds = known.map(|node| format!("n{node}:7400")).collect();
        let number = first + actors.len() as ClientNo;
        actors.push(Box::new(library::LibraryClient::new(number, seeds, rng.fork())));
    }
    let mut own = rng.clone();
    if own.per_mille(200) {
        let role = Box::<quotas::QuotaSetter>::default();
        actors.push(Box::new(Client::new(first + actors.len() as ClientNo, role, own.fork(), now).self_contained()));
    }
    actors
}

/// A library client with the default timeouts, which starts after the cluster has healed.
pub fn user(number: ClientNo, seeds: Vec<String>, rng: Rng) -> Box<dyn Actor> {
    Box::new(library::LibraryClient::new(number, seeds, rng).busy())
}

/// The oracle that requests the replacement of a node's lost disk, starting at `from`.
pub fn replacer(number: ClientNo, node: NodeId, rng: Rng, from: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(replacer::Replacer::new(node)), rng, from))
}

/// The oracle that restores a topic under a new name and reads the copy, starting at `from`.
pub fn restorer(number: ClientNo, source: TopicInfo, rng: Rng, from: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(restorer::Restorer::new(source)), rng, from).self_contained())
}

/// The oracle that sends one administrative request, starting now.
pub fn admin_request(number: ClientNo, body: impl Body + 'static, rng: Rng, now: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(admin_request::AdminRequest::new(body)), rng, now).self_contained())
}

/// The oracle that removes the workload's rate quotas, if there are any.
pub fn quota_lifter(number: ClientNo, view: &ClusterView, rng: &mut Rng, now: Time) -> Option<Box<dyn Actor>> {
    let role = Box::new(quotas::QuotaSetter::lifting(view)?);
    Some(Box::new(Client::new(number, role, rng.fork(), now).self_contained()))
}

/// The oracle that must publish one batch to a partition, starting now.
pub fn canary(number: ClientNo, partition: PartitionId, board: &mut Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    board.bound_partitions.insert(number, partition);
    Box::new(Client::new(number, Box::<canary::Canary>::default(), rng, now))
}

/// The oracle that reads one partition of a cluster back, starting now.
pub fn audit_of(number: ClientNo, partition: PartitionId, board: &mut Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    board.bound_partitions.insert(number, partition);
    Box::new(Client::new(number, Box::new(auditor::Auditor::of(partition)), rng, now))
}

/// A node's current catalog state of all topics and settings that the oracles change.
pub fn changed_in(view: &ClusterView, now: Time) -> Vec<Observation> {
    topics::topics_in(view, now).chain(settings::setting_in(view, now)).collect()
}

/// The oracles of a single-node run. The first creates the topics that the others use.
pub fn node_oracles(topics: Vec<TopicPlan>, rng: &mut Rng) -> Vec<Box<dyn Actor>> {
    let mut roles: Vec<Box<dyn Role>> = vec![Box::new(topic_creator::TopicCreator::new(topics))];
    for _ in 0..rng.within(1..=3) {
        roles.push(Box::new(idempotent::Idempotent::new(rng)));
    }
    for _ in 0..rng.within(1..=2) {
        roles.push(Box::new(plain::Plain::new(rng)));
    }
    for _ in 0..rng.within(1..=3) {
        roles.push(Box::new(subscriber::Subscriber::new(rng)));
    }
    for _ in 0..rng.within(1..=2) {
        roles.push(Box::<fetcher::Fetcher>::default());
    }
    roles.push(Box::<prober::Prober>::default());
    roles.push(Box::new(cursors::CursorKeeper::new(rng)));
    roles.push(Box::new(topics::TopicKeeper::new(rng)));
    roles.push(Box::new(partition_admin::PartitionAdmin::new(rng)));
    for _ in 0..2 {
        roles.push(Box::new(settings::SettingsKeeper::new(rng)));
    }
    if rng.coin() {
        roles.push(Box::new(grants::GrantAdmin::new(rng)));
        roles.push(Box::new(guest::Guest::new(rng)));
    }
    let mut actors: Vec<Box<dyn Actor>> = Vec::new();
    for role in roles {
        let first_attempt = rng.below(SECOND / 2);
        actors.push(Box::new(Client::new(actors.len() as ClientNo, role, rng.fork(), first_attempt)));
    }
    for _ in 0..rng.within(0..=2) {
        let seeds = vec!["node:7400".to_owned()];
        actors.push(Box::new(library::LibraryClient::new(actors.len() as ClientNo, seeds, rng.fork())));
    }
    // Drawn from a copy, so that the runs without this client are the same for their seeds.
    let mut own = rng.clone();
    if own.per_mille(250) {
        let role = Box::<signing_keys::KeyRotator>::default();
        actors.push(Box::new(Client::new(actors.len() as ClientNo, role, own.fork(), 0)));
    }
    if own.per_mille(200) {
        let role = Box::<quotas::QuotaSetter>::default();
        actors.push(Box::new(Client::new(actors.len() as ClientNo, role, own.fork(), 0)));
    }
    actors
}

/// The zone that a client names. A third of them name none.
fn zone(number: u64) -> String {
    Some(number % 3).filter(|zone| *zone < 2).map(|zone| format!("zone-{zone}")).unwrap_or_default()
}
