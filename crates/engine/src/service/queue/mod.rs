//! Queues, and work groups on streams: replicated ledgers of settled messages, and leases on the leader.

pub(crate) mod admission;
pub(crate) mod capacity;
pub(crate) mod intake;
mod leader;
mod policy_ttls;
pub(crate) mod share_admission;
mod state;

pub(crate) use self::leader::WorkGroups;
#[cfg(test)]
pub(crate) use self::state::Failure;
pub(crate) use self::state::{LedgerItem, Ledgers, WorkChange};
