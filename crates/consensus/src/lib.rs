//! Many Raft groups in one shard: what is written before what is answered, and what a restart makes of it.
//!
//! Pure: the [`Host`] is told what happened (a proposal, a journal write that was confirmed, an entry that was applied)
//! and says what to append to the shard's journals and what is committed. The algorithm is the `raft` crate's; ours is
//! the persistence order, the bounds, the records, and the care at the crate's edges: whatever would make it panic is
//! checked here first.
//!
//! A group may have its replicas on several nodes. Then they elect a leader, and what they say to each other goes out and
//! comes in through the host too, in the words of `lockgate_wire::replication`.
//!
//! A group lives on the shard of its replica, from [`Host::bootstrap`], [`Host::join`], [`Host::open`] or
//! [`Host::rejoin`] to [`Host::remove`].

mod configuration;
mod election;
mod entry;
mod error;
mod event;
mod group;
mod host;
mod living;
mod log;
mod message;
mod record;
mod recovery;

pub use configuration::Configuration;
pub use election::{LEASE_MS, TICK_MS};
pub use entry::{Entry, EntryKind};
pub use error::{ChangeError, ConsensusError, Damage, ProposeError};
pub use event::{Event, GroupStatus, Proposed, Role};
pub use group::{Follower, UNCOMMITTED_BYTES_MAX, Willingness, founding_snapshot};
pub use host::{Append, Host, Laggard, Nodes};
pub use living::Base;
pub use log::RETAINED_BYTES_MAX;
pub use record::{BUFFERED_MARK, ENTRY_HEAD_BYTES, LOG_INDEX_MAX, TERM_MAX, entry_of, external_body};
pub use recovery::{RecoveredGroup, Recovery, SuspectGroup};
