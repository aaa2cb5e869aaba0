//! What every component of a shard works with: the environment, the outbox, and the Raft host with its journals.
//!
//! A function takes only the ones that it uses. Components never call each other through them: they queue replies and
//! outputs, and the shard dispatches those.

mod background;
mod device;
mod disks;
mod env;
pub(crate) mod executor;
mod handicaps;
mod leader_rpc;
mod locations;
mod objects;
mod outbox;
mod raft;
mod reads;
mod shares;
mod table;

pub(crate) use self::background::Background;
pub(crate) use self::env::{Env, brokers, complete_replicas};
pub(crate) use self::handicaps::FAST_WRITE_MS;
pub(crate) use self::leader_rpc::{Requester, Ticket};
pub(crate) use self::locations::{Locations, Movable};
pub(crate) use self::objects::{ObjectOwner, UploadSlot};
pub(crate) use self::outbox::{FileOwner, Outbox};
pub(crate) use self::raft::{Raft, journal_slot};
pub(crate) use self::reads::{Read, RemoteRead};
pub(crate) use self::table::Table;
