//! Limits, quotas, journals, leadership and shutdown, tested through real shards in virtual time.

#![allow(clippy::unwrap_used, missing_docs)]

mod cluster;
mod dormancy;
mod fullness;
mod journal_failure;
mod lasting_faults;
mod leaders_change;
mod leaving;
mod limits;
mod mesh;
mod pacing;
mod principal_quotas;
mod quotas;
mod replay;
mod restarts;
mod room;
mod scrub;
mod shard_moves;
mod stop;

/// Much of these tests' time goes to allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
