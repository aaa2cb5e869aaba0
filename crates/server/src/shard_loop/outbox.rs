//! An overflow queue for items that a shard could not send yet. A shard never blocks: items that find their destination
//! full are kept in order and retried. The engine bounds their number.

use std::collections::VecDeque;

pub(super) struct Outbox<T> {
    waiting: VecDeque<T>,
}

impl<T> Outbox<T> {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new() }
    }

    /// Sends the item, or queues it behind those already waiting. `try_send` returns the item if the destination is
    /// full.
    pub(super) fn push(&mut self, item: T, try_send: impl FnOnce(T) -> Option<T>) {
        if !self.waiting.is_empty() {
            return self.waiting.push_back(item);
        }
        if let Some(item) = try_send(item) {
            self.waiting.push_back(item);
        }
    }

    /// Retries the waiting items, in order.
    pub(super) fn retry(&mut self, mut try_send: impl FnMut(T) -> Option<T>) {
        while let Some(item) = self.waiting.pop_front() {
            if let Some(item) = try_send(item) {
                return self.waiting.push_front(item);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowing_items_keep_their_order() {
        let (sender, receiver) = crossbeam_channel::bounded(2);
        let try_send = |item: u32| sender.try_send(item).err().map(|full| full.into_inner());
        let mut outbox = Outbox::new();
        (1..=5).for_each(|item| outbox.push(item, try_send));
        assert_eq!(outbox.len(), 3);
        assert_eq!(receiver.recv(), Ok(1));
        outbox.push(6, try_send);
        assert_eq!(outbox.len(), 4, "a later item does not overtake");
        let mut got = vec![1];
        while outbox.len() > 0 {
            outbox.retry(try_send);
            got.extend(receiver.try_iter());
        }
        assert_eq!(got, [1, 2, 3, 4, 5, 6]);
    }
}
