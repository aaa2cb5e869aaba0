//! The client library tells a worker of a lost lease no later than another worker gets the message.

use std::collections::BTreeMap;

use super::Verdict;
use crate::history::ClientNo;

/// The invariant's name.
pub const NAME: &str = "lease_loss_is_signalled_in_time";

/// A message's partition and offset.
pub type Message = (u32, u64);

/// The leases that workers rely on, with their holders and tags.
#[derive(Default, Debug)]
pub struct Holders(BTreeMap<(Message, u64), ClientNo>);

impl Holders {
    /// A worker relies on a lease.
    pub fn started(&mut self, message: Message, tag: u64, worker: ClientNo) {
        self.0.insert((message, tag), worker);
    }

    /// The worker has settled the lease, or was told of its loss.
    pub fn ended(&mut self, message: Message, tag: u64) {
        self.0.remove(&(message, tag));
    }

    /// A worker that holds a lease.
    pub fn first(&self) -> Option<ClientNo> {
        self.0.values().next().copied()
    }

    /// A worker starts on a message.
    pub fn check_start(&self, message: Message, tag: u64, worker: ClientNo) -> Verdict {
        match self.0.range((message, 0)..=(message, u64::MAX)).find(|((_, other), _)| *other != tag) {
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
        holders.started((0, 7), 1, 1);
        assert!(holders.check_start((0, 7), 2, 2).is_err());
        holders.ended((0, 7), 1);
        assert_eq!(holders.check_start((0, 7), 2, 2), Ok(()));
    }
}
