//! What each command does, by concept. Every file checks first and changes afterwards: a refusal leaves no trace.

mod access;
mod amqp;
mod archive;
mod backend;
mod cluster;
mod growth;
mod manual;
mod membership;
mod movement;
mod producer;
mod provisioning;
mod recovery;
mod replacement;
mod settings;
mod tenancy;
mod tokens;
mod topic;

pub(crate) use growth::check_growth;
pub use topic::check_planned;
pub(crate) use topic::{check_dead_letter, find};
