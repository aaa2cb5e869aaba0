//! One shard of Lockgate as a pure state machine: inputs and a time go in, outputs come out.
//!
//! [`recover`] reads what a disk has, [`Shard::start`] starts it, and [`Shard::handle`] takes every input. Nothing in
//! here reads a clock, a file, a socket or a random number, so the same inputs always give the same outputs: in
//! production they come from a server, in the simulator from a seed.

mod admission;
mod api;
mod assertions;
mod cluster;
mod config;
mod frontend;
mod gateway;
mod log;
mod memory;
mod metadata;
mod monitor;
mod objects;
mod partition;
mod quota;
mod recovery;
mod relocation;
mod replica;
mod routing;
mod runtime;
mod service;
mod session;
mod shard;
mod store;

pub use api::database;
pub use api::input::Input;
pub use api::jobs::{Job, JobLane, JobResult};
pub use api::mesh::MeshFrame;
pub use api::metrics::*;
pub use api::output::{About, EventKind, FileToken, Lane, Level, ObjectToken, Output, PeerLink, Standing};
pub use api::progress::Progress;
pub use api::secrets::{Password, SecretJob, SecretResult, SecretToken};
pub use config::credential::{NodeCredential, PeerSecret};
pub use config::limits::{ClusterLimits, Limits, RoutingLimits, WorkLimits};
pub use config::memory_budget::MemoryBudget;
pub use config::placement::shard_of;
pub use config::resume_key::ResumeKey;
pub use config::{
    AccessSettings, ClusterSecret, DEFAULT_LISTENER, Exposure, FOLLOWER_DIRECTORY, Features, HTTP_LISTENER,
    JournalSettings, METADATA_DIRECTORY, MemberSettings, NodeConfig, PeerSettings, ScrubSettings, Sharing,
    is_journals_directory,
};
pub use config::{limits, settings};
/// A node's settings for its object store.
pub use lockgate_backup::BackupSettings;
/// The requests to an object store.
pub use lockgate_backup::store as object_store;
/// Users, API keys and grants.
pub use lockgate_catalog::access;
/// AMQP's definitions and routing.
pub use lockgate_catalog::amqp;
/// Tells a data directory from its copies.
pub use lockgate_catalog::archive::Site;
/// The bounds of the catalog.
pub use lockgate_catalog::limits as catalog_limits;
/// The longest name of a node's zone.
pub use lockgate_catalog::limits::MAX_ZONE_BYTES;
/// A node's profile and membership.
pub use lockgate_catalog::node;
/// The table of topic settings, for help texts and documentation.
pub use lockgate_catalog::settings as topic_settings;
/// An immutable view of the catalog.
pub use lockgate_catalog::view::ClusterView;
/// A replica's Raft status.
pub use lockgate_consensus::GroupStatus;
pub use memory::NodeMemory;
pub use memory::connections::MemoryCharge;
pub use memory::pools::MemoryPools;
pub use memory::reservation::{QuicReservation, RequestReservation};
pub use recovery::repair::{Cut, Kept, Repair, RepairError, Repairs, Scope, Subject, catalog_view, repair};
pub use recovery::resharding::{FollowError, MoveError, Moved, SetMismatch, find_set_mismatch, follow_shard_count};
pub use recovery::set_aside;
pub use recovery::shard_file::SHARD_FILE;
pub use recovery::{RecoveredShard, RecoveryError, RecoveryReport, recover};
pub use relocation::MovingSession;
pub use session::ConnectionUse;
pub use shard::{Probe, SessionFacts, Shard, TranslatedConnection};
