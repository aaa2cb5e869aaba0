//! The clients of the simulated broker. Each does one kind of work, writes down what it asked and what it was told, and
//! takes no answer for granted: what it can judge on the spot it judges, the rest is for the invariants.

mod auditor;
mod board;
mod cache;
mod client;
mod cursors;
mod errand;
mod fetcher;
mod founder;
mod gardener;
mod gate;
mod groups;
mod guest;
mod idempotent;
mod library;
mod payload;
mod plain;
mod prober;
mod replacer;
mod sentry;
mod session;
mod settings;
mod signing_keys;
mod subscriber;
mod topics;
mod witness;

pub use board::{Board, TopicInfo};
pub use cache::{CACHE_WORKLOAD, cache_oracles};
pub use client::{Actor, ClientInput, Environment, Line, Phase, Wish, node_at};
pub use founder::{TopicPlan, full_name};
pub use groups::{GROUPS_WORKLOAD, group_oracles};
pub use payload::read_batches;
pub use topics::passing_topics;

use crate::history::{ClientNo, What};
use crate::rng::Rng;
use crate::time::{SECOND, Time};
use lockgate_engine::ClusterView;
use lockgate_engine::access::ApiKey;
use lockgate_wire::op::Body;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, Frame, NodeId, PartitionId};

use client::{Client, Io};

/// The key that is made with the node's data directory. It may do everything.
pub fn admin_key() -> ApiKey {
    ApiKey::new("admin", [7; 32])
}

/// One kind of work on a connection.
pub trait Role {
    /// What the client proves itself with.
    fn credential(&self) -> Credential {
        Credential::ApiKey(admin_key().reveal().into())
    }
    /// Whether that can be right already.
    fn may_connect(&self, _board: &Board) -> bool {
        true
    }
    /// The connection is there (again), or the time has come that was asked for.
    fn act(&mut self, io: &mut Io<'_>);
    /// An answer came.
    fn answered(&mut self, io: &mut Io<'_>, request: u64, answer: Result<Frame, Error>);
    /// A push came.
    fn pushed(&mut self, io: &mut Io<'_>, frame: Frame) {
        io.unexpected(format!("a push nobody asked for: {:?}", frame.op()));
    }
    /// The connection is gone; what was not answered never will be.
    fn lost(&mut self, io: &mut Io<'_>);
    /// What is left to be done once no new work is wanted, if anything is.
    fn waits_for(&self) -> Option<String>;
}

/// The oracle that reads everything back, beginning now.
pub fn audit(number: ClientNo, board: &Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(auditor::Auditor::new(board)), rng, now))
}

/// The oracle that makes the topics of a cluster.
pub fn founder(topics: Vec<TopicPlan>, rng: Rng) -> Box<dyn Actor> {
    Box::new(Client::new(0, Box::new(founder::Founder::new(topics)), rng, 0))
}

/// The oracles of a cluster of so many nodes, numbered from `first` on: some for each partition, which go where it is led, some
/// that ask whomever they meet, for one partition a sentry at each node, at one node each those who change topics and settings, at
/// every node one who looks what has become of the topics, and users of the library, which have a connection to each leader.
pub fn crew(board: &mut Board, nodes: u32, first: ClientNo, now: Time, rng: &mut Rng) -> Vec<Box<dyn Actor>> {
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
        board.posts.insert(first + roles.len() as ClientNo, node);
        roles.push((Some(watched), Box::<sentry::Sentry>::default()));
    }
    // Questions about the catalog are answered from a node's own view, and another one's may be behind: they stay where they are.
    let desk = rng.below(u64::from(nodes)) as u32;
    let keepers: [Box<dyn Role>; 3] = [
        Box::new(topics::TopicKeeper::new(rng)),
        Box::new(settings::SettingsKeeper::new(rng)),
        Box::new(settings::SettingsKeeper::new(rng)),
    ];
    for (keeper, desk) in keepers.into_iter().zip(desk..) {
        board.posts.insert(first + roles.len() as ClientNo, NodeId(desk % nodes + 1));
        roles.push((None, keeper));
    }
    roles.push((None, Box::new(gardener::Gardener::new(rng))));
    for _ in 0..rng.within(1..=2) {
        let home = board.pick(rng).1;
        roles.push((Some(home), Box::new(cursors::CursorKeeper::new(rng))));
    }
    for node in (1..=nodes).map(NodeId) {
        board.posts.insert(first + roles.len() as ClientNo, node);
        roles.push((None, Box::new(topics::TopicKeeper::onlooker())));
    }
    let mut actors: Vec<Box<dyn Actor>> = Vec::new();
    for (number, (home, role)) in (first..).zip(roles) {
        home.and_then(|home| board.homes.insert(number, home));
        let first_attempt = now + rng.below(SECOND / 2);
        actors.push(Box::new(Client::new(number, role, rng.fork(), first_attempt)));
    }
    for _ in 0..rng.within(1..=2) {
        // They begin with some of the nodes, and hear there of the others.
        let known = if board.is_elastic { 1 } else { rng.within(1..=u64::from(nodes)) as u32 }..=nodes;
        let seeds = known.map(|node| format!("n{node}:7400")).collect();
        let number = first + actors.len() as ClientNo;
        actors.push(Box::new(library::LibraryClient::new(number, seeds, rng.fork())));
    }
    actors
}

/// A user of the library who comes when all nodes of a cluster have healed, and waits for an answer as long as users do.
pub fn user(number: ClientNo, nodes: u32, rng: Rng) -> Box<dyn Actor> {
    let seeds = (1..=nodes).map(|node| format!("n{node}:7400")).collect();
    Box::new(library::LibraryClient::new(number, seeds, rng).hurried())
}

/// The oracle that says that a node's disk is gone, from then on.
pub fn replacer(number: ClientNo, node: NodeId, rng: Rng, from: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(replacer::Replacer::new(node)), rng, from))
}

/// The oracle that sends one administrative request, beginning now.
pub fn errand(number: ClientNo, body: impl Body + 'static, rng: Rng, now: Time) -> Box<dyn Actor> {
    Box::new(Client::new(number, Box::new(errand::Errand::new(body)), rng, now).self_contained())
}

/// The oracle that has to get a batch into a partition, beginning now.
pub fn witness(number: ClientNo, partition: PartitionId, board: &mut Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    board.homes.insert(number, partition);
    Box::new(Client::new(number, Box::<witness::Witness>::default(), rng, now))
}

/// The oracle that reads a partition of a cluster back, beginning now.
pub fn audit_of(number: ClientNo, partition: PartitionId, board: &mut Board, rng: Rng, now: Time) -> Box<dyn Actor> {
    board.homes.insert(number, partition);
    Box::new(Client::new(number, Box::new(auditor::Auditor::of(partition)), rng, now))
}

/// What a node's catalog says now of all that the oracles of a cluster change there.
pub fn changed_in(view: &ClusterView, now: Time) -> Vec<What> {
    topics::topics_in(view, now).chain(settings::setting_in(view, now)).collect()
}

/// The oracles of a run. The first founds the topics that the others use.
pub fn cast(topics: Vec<TopicPlan>, rng: &mut Rng) -> Vec<Box<dyn Actor>> {
    let mut roles: Vec<Box<dyn Role>> = vec![Box::new(founder::Founder::new(topics))];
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
    roles.push(Box::new(gardener::Gardener::new(rng)));
    for _ in 0..2 {
        roles.push(Box::new(settings::SettingsKeeper::new(rng)));
    }
    if rng.coin() {
        roles.push(Box::new(gate::Gatekeeper::new(rng)));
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
    actors
}
