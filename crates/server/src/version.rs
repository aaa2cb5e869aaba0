//! The version that this process reports to clients, peers and monitoring. It is only displayed: feature bits decide
//! compatibility.
//!
//! The binary supplies it at run time, so that a new commit does not recompile this crate.

use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the version, including its build id. Call this before starting a node; later calls have no effect.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// The version that was set, or else the package's.
pub(crate) fn get() -> &'static str {
    VERSION.get_or_init(|| env!("CARGO_PKG_VERSION"))
}
