//! One shard of Lockgate as a pure state machine: inputs and a time go in, outputs come out.
//!
//! [`recover`] reads what a disk has, [`Shard::start`] brings it to life, [`Shard::handle`] is the one door. Nothing in
//! here reads a clock, a file, a socket or a random number, so the same inputs always give the same outputs: in
//! production they come from a server, in the simulator from a seed.

mod api;
mod background;
mod cache;
mod cluster;
mod config;
mod controller;
mod coordinator;
mod core;
mod courier;
mod credential;
mod frontend;
mod gateway;
mod input;
mod inspection;
mod latencies;
mod leader;
pub mod limits;
mod log;
mod machine;
mod metadata;
mod metrics;
mod moving;
mod node_inspection;
mod offline;
mod output;
mod pacer;
mod partition;
mod recovery;
mod refusals;
mod repair;
mod replica;
mod routing;
mod secrets;
mod session;
pub mod set_aside;
pub mod settings;
mod shard;
mod store;
mod turns;
mod work;

pub use api::mesh::MeshFrame;
pub use config::{
    AccessSettings, ClusterSecret, DEFAULT_LISTENER, Exposure, FOLLOWER_DIRECTORY, Features, HTTP_LISTENER,
    JournalSettings, METADATA_DIRECTORY, MemberSettings, NodeConfig, PeerSettings, ScrubSettings,
    is_journals_directory,
};
pub use credential::{NodeCredential, PeerSecret};
pub use input::Input;
pub use latencies::{LATENCY_BOUNDS_US, Latencies, latency_bucket};
pub use limits::{ClusterLimits, Limits, RoutingLimits};
/// Users, API keys and grants.
pub use lockgate_catalog::access;
/// The bounds of the catalog.
pub use lockgate_catalog::limits as catalog_limits;
/// The longest name of a node's zone.
pub use lockgate_catalog::limits::MAX_ZONE_BYTES;
/// A node's profile and membership.
pub use lockgate_catalog::node;
/// The table of topic settings, for help texts and documentation.
pub use lockgate_catalog::settings as topic_settings;
/// What storage plans, for whoever carries it out.
pub use lockgate_catalog::view::ClusterView;
/// How far a replica is.
pub use lockgate_consensus::GroupStatus;
pub use metadata::database::protocol as database;
pub use metrics::{
    CacheMetrics, ClusterMetrics, DatabaseMetrics, ForwardLimit, ForwardMetrics, ForwardOp, ForwardOutcome,
    GroupMetrics, ShardMetrics, TopicMetrics, WorkGauges, WorkMetrics,
};
pub use moving::{FollowError, MoveError, Moved, follow_shard_count};
pub use output::{About, EventKind, FileToken, Lane, Level, Output, PeerLink, Standing};
pub use recovery::{RecoveredShard, RecoveryError, RecoveryReport, recover};
pub use repair::{Cut, Kept, Repair, RepairError, Repairs, Scope, Subject, catalog_view, repair};
pub use routing::placement::shard_of;
pub use secrets::{Password, SecretJob, SecretResult, SecretToken};
pub use session::ConnectionUse;
pub use session::token::ResumeKey;
pub use shard::Shard;
