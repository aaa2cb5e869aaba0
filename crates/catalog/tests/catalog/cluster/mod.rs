//! Membership, placement and moves, driven through the catalog's commands.

mod assignments;
mod balance;
mod constraints;
mod harness;
mod membership;
mod moves;
mod new_topics;
mod properties;
mod repair;
mod usage;
mod voters;
