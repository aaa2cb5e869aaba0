//! The supervisor's messages that wait for space in a shard's inbox.

use std::time::Duration;

use lockgate_wire::ShardId;

use crate::inbox::{InboxSender, Message};

/// The retry interval when an inbox is full.
pub(super) const RETRY: Duration = Duration::from_millis(10);

/// Undelivered messages, in order. The supervisor sends only a few to each shard.
#[derive(Default)]
pub(super) struct PendingMessages(Vec<(ShardId, Message)>);

impl PendingMessages {
    pub(super) fn push(&mut self, shard: ShardId, message: Message) {
        self.0.push((shard, message));
    }

    /// Delivers as many messages as fit, preserving the order for each shard.
    pub(super) fn deliver(&mut self, inboxes: &[InboxSender]) {
        let mut full: Vec<ShardId> = Vec::new();
        for (shard, message) in std::mem::take(&mut self.0) {
            if full.contains(&shard) {
                self.0.push((shard, message));
            } else if let Some(message) = inboxes[usize::from(shard.0)].try_send(message) {
                full.push(shard);
                self.0.push((shard, message));
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::Driver;
    use crate::driver::epoll::EpollDriver;
    use crate::inbox::inbox;

    #[test]
    fn messages_for_a_full_inbox_are_delivered_later_in_order() {
        let drivers = [EpollDriver::new().unwrap(), EpollDriver::new().unwrap()];
        let [(busy, busy_inbox), (idle, idle_inbox)] = drivers.each_ref().map(|driver| inbox(driver.wake_handle(), 8));
        while busy.try_send(Message::WorkerPanicked("of before".into())).is_none() {}
        let inboxes = [busy, idle];
        let mut pending = PendingMessages::default();
        (0..2).for_each(|shard| pending.push(ShardId(shard), Message::Stop));
        pending.deliver(&inboxes);
        assert!(matches!(idle_inbox.try_recv(), Ok(Message::Stop)), "a full inbox does not delay other shards");
        assert!(!pending.is_empty());
        pending.push(ShardId(0), Message::Abandon);
        let mut delivered = Vec::new();
        while !pending.is_empty() {
            pending.deliver(&inboxes);
            delivered.extend(busy_inbox.try_recv());
        }
        delivered.extend(busy_inbox.try_iter());
        let delivered =
            delivered.iter().filter(|message| !matches!(message, Message::WorkerPanicked(_))).collect::<Vec<_>>();
        assert!(matches!(delivered[..], [Message::Stop, Message::Abandon]), "{delivered:?}");
        assert!(idle_inbox.is_empty(), "no message is delivered twice");
    }

    #[test]
    fn messages_for_an_exited_shard_are_dropped() {
        let driver = EpollDriver::new().unwrap();
        let (sender, receiver) = inbox(driver.wake_handle(), 8);
        drop(receiver);
        let mut pending = PendingMessages::default();
        pending.push(ShardId(0), Message::Stop);
        pending.deliver(&[sender]);
        assert!(pending.is_empty());
    }
}
