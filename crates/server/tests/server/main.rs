//! Integration tests of whole nodes in this process, over real sockets and files.
//!
//! They form one test binary so that they are compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod cluster;
mod node;
#[path = "../../../cli/tests/support/not_run.rs"]
mod not_run;
#[path = "../../../cli/tests/support/timeouts.rs"]
mod timeouts;
mod transports;
