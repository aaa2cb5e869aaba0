//! The client library tells a worker of a lost lease no later than another worker gets the message.
//!
//! A lease counts from its first confirmed extension. Before that, the worker cannot know how long its delivery was in
//! transit.

use std::collections::BTreeMap;

use super::Verdict;
use crate::history::ClientNo;

/// The invariant's name.
pub const NAME: &str = "lease_loss_is_signalled_in_time";

/// A broker can see a reset 500 ms before the worker does, whose margin for that is a fifth of the reconnect grace.
pub fn holds_with(reconnect_grace_ms: u64) -> bool {
    reconnect_grace_ms / 5 >= 500
}

/// A message's partition and offset.
pub type Message = (u32, u64);

/// The leases that workers rely on, with their holders and tags.
#[derive(Default, Debug)]
pub struct Holders(BTreeMap<(Message, u64), ClientNo>);

impl Holders {
    /// The broker has confirmed an extension.
    pub fn confirmed(&mut self, message: Message, tag: u64, worker: ClientNo) {
        self.0.insert((message, tag), worker);
    }

    /// The worker has settled the lease, or was told of its loss. Returns whether it was confirmed.
    pub fn ended(&mut self, message: Message, tag: u64) -> bool {
        self.0.remove(&(message, tag)).is_some()
    }

    /// A worker that holds a lease.
    pub fn first(&self) -> Option<ClientNo> {
        self.0.values().next().copied()
    }

    /// A worker starts on a message.
    pub fn check_start(&self, message: Message, tag: u64, worker: ClientNo) -> Verdict {
        match self.0.range((message, 0)..(message, tag)).next() {
            Some((_, holder)) => {
                Err(format!("client {worker} got message {message:?}, and client {holder} was not told"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_start_before_the_signal() {
        let mut holders = Holders::default();
        holders.confirmed((0, 7), 1, 1);
        assert!(holders.check_start((0, 7), 2, 2).is_err());
        holders.ended((0, 7), 1);
        assert_eq!(holders.check_start((0, 7), 2, 2), Ok(()));
    }
}
