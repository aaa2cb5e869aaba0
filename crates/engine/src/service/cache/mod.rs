//! Caches: keys and values in the replicated state, with expiry, eviction and watchers on the leader.

pub(crate) mod admission;
mod direct_reads;
mod leader;
mod metrics;
mod state;

pub(crate) use self::direct_reads::DirectRead;
pub(crate) use self::leader::CacheLeader;
pub(crate) use self::state::Drafted;
pub(crate) use self::state::{Cache, CacheChange, CacheItem, cost};
