//! Assertions for the cases that the engine's invariants rule out.
//!
//! Tests and the simulator panic on them. A release build skips the work instead, because a panic would stop every
//! partition of the node.

/// Marks a branch that cannot be reached. `what` describes the broken invariant.
#[track_caller]
pub(crate) fn impossible(what: &str) {
    debug_assert!(false, "{what}");
}

/// Expects a check of invariants to panic, and to name this rule.
#[cfg(test)]
pub(crate) fn assert_violates(rule: &str, check: impl FnOnce()) {
    let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).unwrap_err();
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(message.contains(rule), "{message}");
}
