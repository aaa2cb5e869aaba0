//! Consumer groups: replicated members and offsets, and their coordinator on the leader.

pub mod admission;
mod emptied;
mod items;
mod leader;
mod limits;
mod offsets_topic;
mod pending;
mod removals;
mod rewind;
pub mod share;
mod state;
mod usage;

pub use self::items::GroupItem;
pub use self::leader::Coordinator;
pub use self::state::{Action, Commit, GroupChange, Groups, Member, Membership, Ownership};

/// A serving leader, as this machine's service sees it.
type Leader<'a> = lockgate_engine_service::Leader<'a, Groups>;
