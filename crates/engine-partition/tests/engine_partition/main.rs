//! Replicas, their files and their recovery, tested through real shards in virtual time.

#![allow(clippy::unwrap_used, missing_docs)]

mod assignments;
mod backup;
mod bounded_replicas;
mod copies;
mod damaged_replicas;
mod external;
mod failing_disks;
mod leaderless;
mod moving;
mod older_copies;
mod overlapping_recovery;
mod recovery;
mod repairs;
mod replacement;
mod rotten_segments;
mod scenarios;
mod staging;
mod suspects;

/// Much of these tests' time goes to allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
