//! Integration tests of the `lockgate` binary.
//!
//! They form one test binary so that they are compiled and linked once. Declare new files here: Cargo does not discover them.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod support;

mod amqp_definitions;
mod backup;
mod bad_input;
mod bench;
mod cluster;
mod compat;
mod docs;
mod failover;
mod groups;
mod house;
mod kill;
mod limits;
mod membership;
mod options;
mod orderly;
mod printed_settings;
mod private;
mod process;
mod queue;
mod recipe;
mod records;
mod recovery_table;
mod storage_tool;
mod tour;
mod transports;
