//! Assertions for the cases that the engine's invariants rule out.
//!
//! Tests and the simulator panic on them. A release build skips the work instead, because a panic would stop every
//! partition of the node.

/// Marks a branch that cannot be reached. `what` describes the broken invariant.
#[track_caller]
pub(crate) fn impossible(what: &str) {
    debug_assert!(false, "{what}");
}
