//! Deterministic simulator: a simulated machine, network and clock around real shards, oracle clients that use them,
//! and the invariants that must hold under every fault. A seed determines the whole run: there are no threads, no wall
//! clock and no entropy.

pub mod cluster;
pub mod disk;
pub mod frontends;
pub mod history;
pub mod invariants;
pub mod oracle;
mod outcome;
mod queue;
pub mod reduction;
pub mod rng;
pub mod rot;
mod shard_moves;
pub mod shrink;
pub mod time;
mod trace;
mod world;

pub use outcome::{Counts, Outcome};
pub use world::{run, run_reduced};
