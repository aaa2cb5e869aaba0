//! Consumer groups: replicated members and offsets, and their coordinator on the leader.

pub(crate) mod admission;
mod emptied;
mod leader;
mod offsets_topic;
mod pending;
mod removals;
mod rewind;
pub(crate) mod share;
mod state;

pub(crate) use self::leader::Coordinator;
#[cfg(test)]
pub(crate) use self::state::{Action, Commit, Member, Membership, Ownership};
pub(crate) use self::state::{GroupChange, GroupItem, Groups};
