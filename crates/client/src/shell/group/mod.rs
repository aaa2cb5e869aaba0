//! Consumer groups: the reader, its background task, and administration.

mod admin;
mod coordinator;
mod feeds;
mod reader;
mod session;

pub use self::admin::{GroupDescription, GroupList, GroupMember, Groups, PartitionProgress, Reset};
pub use self::reader::GroupReader;
