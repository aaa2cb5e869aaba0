//! One shard of Lockgate as a pure state machine: inputs and a time go in, outputs come out.
//!
//! [`recover`] reads what a disk has, [`Shard::start`] starts it, and [`Shard::handle`] takes every input. Nothing in
//! here reads a clock, a file, a socket or a random number, so the same inputs always give the same outputs: in
//! production they come from a server, in the simulator from a seed.

mod admit;
mod monitor;
mod quota;
mod relocation;
mod shard;
mod store;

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
pub use lockgate_consensus::{GroupStatus, IdMap};
pub use lockgate_engine_base::api::database;
pub use lockgate_engine_base::api::input::Input;
pub use lockgate_engine_base::api::jobs::{Job, JobClass, JobResult};
pub use lockgate_engine_base::api::mesh::MeshFrame;
pub use lockgate_engine_base::api::metrics::*;
pub use lockgate_engine_base::api::output::{
    About, EventKind, FileQueue, FileToken, Level, ObjectToken, Output, PeerLink, Standing,
};
pub use lockgate_engine_base::api::progress::Progress;
pub use lockgate_engine_base::api::secrets::{Password, SecretJob, SecretResult, SecretToken};
pub use lockgate_engine_base::config::credential::{NodeCredential, PeerSecret};
pub use lockgate_engine_base::config::limits::{ClusterLimits, Limits, RoutingLimits, WorkLimits};
pub use lockgate_engine_base::config::memory_budget::MemoryBudget;
pub use lockgate_engine_base::config::placement::shard_of;
pub use lockgate_engine_base::config::resume_key::ResumeKey;
pub use lockgate_engine_base::config::{
    AccessSettings, ClusterSecret, DEFAULT_LISTENER, Exposure, FOLLOWER_DIRECTORY, Features, HTTP_LISTENER,
    JournalSettings, METADATA_DIRECTORY, MemberSettings, NodeConfig, PeerSettings, ScrubSettings, Sharing,
    is_journals_directory, limits, settings,
};
pub use lockgate_engine_base::memory::NodeMemory;
pub use lockgate_engine_base::memory::connections::{CHARGE_UNIT_BYTES, MemoryCharge};
pub use lockgate_engine_base::memory::pools::MemoryPools;
pub use lockgate_engine_base::memory::reservation::{QuicReservation, RequestReservation};
pub use lockgate_engine_base::recovered::RecoveryError;
pub use lockgate_engine_partition::recovery::repair::{
    Cut, Kept, Repair, RepairError, Repairs, Scope, Subject, catalog_view, repair,
};
pub use lockgate_engine_partition::recovery::resharding::{
    FollowError, MoveError, Moved, SetMismatch, find_set_mismatch, follow_shard_count,
};
pub use lockgate_engine_partition::recovery::shard_file::SHARD_FILE;
pub use lockgate_engine_partition::recovery::{
    RecoveredShard, RecoveryJob, RecoveryReport, RecoveryWorkers, recover, recover_with, set_aside,
};
pub use lockgate_engine_session::session::ConnectionUse;

pub use relocation::MovingSession;
pub use shard::{Probe, SessionFacts, Shard, TranslatedConnection};
