//! A consumer group member's decisions: what to send to the coordinator, which partitions may be read, and what to
//! commit. The shell sends the requests and reads the partitions.

mod assignment;
mod membership;
#[cfg(test)]
mod tests;

pub(crate) use self::assignment::Subscription;
pub(crate) use self::membership::{Heartbeat, Identity, Membership};
