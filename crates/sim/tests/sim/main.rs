//! Runs the simulator on fixed seeds, and the protocol frontends on the engine's test rig.

mod clusters;
mod frontends;
mod single_node;
#[allow(unused_imports, reason = "the engine's own tests use more of it")]
#[path = "../../../engine/tests/engine/support/mod.rs"]
mod support;

/// Much of these tests' time goes to allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
