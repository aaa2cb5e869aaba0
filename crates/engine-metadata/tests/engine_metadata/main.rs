//! Membership and the catalog, tested through real shards in virtual time.

#![allow(clippy::unwrap_used, missing_docs)]

mod capacity;
mod founding;
mod growth;
mod lost_disks;
mod membership;
mod nodes;
mod settings;
mod topics;

/// Much of these tests' time goes to allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
