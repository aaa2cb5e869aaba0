//! How a replica gets what its leader no longer has in memory.
//!
//! The leader says that it lags. The follower asks for the log from its own end on, a piece at a time, when it is its turn; what
//! it gets is committed, so it goes into its log at once, ahead of its Raft log. With the last piece comes what the leader's state
//! was at that moment. When all of that is durable here, the leader may put a snapshot of that place in the place of the Raft log.
//!
//! Until the Raft log has all of that too, a file in the partition's directory says that the partition may be ahead of the
//! journal: a start would take that for a journal that lost something.

mod pacer;
mod receiver;
mod sender;
mod state;
mod transfer_scheduler;

pub(crate) use self::receiver::{Fault, Receiver, Target};
pub(crate) use self::sender::{Sender, Source};
pub(crate) use self::transfer_scheduler::TransferScheduler;
