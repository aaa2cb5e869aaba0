//! What the engine promises, through its one door: real shards, a disk in memory, time that tests move.

#![allow(clippy::unwrap_used, missing_docs)]

mod access;
mod amqp;
mod assignments;
mod audit;
mod backup;
mod bounded_replicas;
mod cache_resources;
mod cluster;
mod connection_memory;
mod copies;
mod credentials;
mod cursors;
mod damaged_replicas;
mod external;
mod failing_disks;
mod follower_reads;
mod forwarding;
mod founding;
mod gaps;
mod groups;
mod growth;
mod idempotence;
mod identity;
mod journal_failure;
mod large_values;
mod lasting_faults;
mod leaderless;
mod leaders_change;
mod leaving;
mod limits;
mod lost_disks;
mod membership;
mod mesh;
mod mirrors;
mod models;
mod moving;
mod newest;
mod nodes;
mod older_copies;
mod pacing;
mod possible_loss;
mod provisioning;
mod publish;
mod quotas;
mod readers;
mod recovery;
mod repairs;
mod replacement;
mod restarts;
mod resume;
mod room;
mod rotten_segments;
#[path = "../../../cli/tests/support/says.rs"]
mod says;
mod scenarios;
mod scrub;
mod sessions;
mod settings;
mod shard_moves;
mod shared_writes;
mod staging;
mod stop;
mod streams;
mod support;
mod suspects;
mod tenants;
mod topics;
mod transactions;
mod typed;
mod withdrawn;
mod work;

/// Much of these tests' time goes to allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
