//! The coordinators of Kafka transactions, which run on the partitions of `__groups`.
//!
//! A coordinator logs each partition of a transaction before it lets that partition accept writes. It logs the decision
//! before it responds, and then repeats the last mark until every partition has it. The partitions' side is in
//! [`stream`](super::stream).

pub(crate) mod admission;
mod coordinator;
mod marks;
mod pause;
mod queries;
mod rules;
mod state;
mod task;

pub(crate) use self::coordinator::TransactionCoordinator;
pub(crate) use self::state::{TransactionChange, TransactionItem, Transactions};
