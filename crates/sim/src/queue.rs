//! The event queue, ordered by (time, sequence): simultaneous events run in the order in which they were scheduled.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use crate::time::Time;

/// Scheduled events.
pub(crate) struct Queue<H> {
    heap: BinaryHeap<Scheduled<H>>,
    next: u64,
}

struct Scheduled<H> {
    at: Time,
    sequence: u64,
    event: H,
}

impl<H> Ord for Scheduled<H> {
    /// Reversed, because `BinaryHeap` is a max-heap and the earliest event must come first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}
impl<H> PartialOrd for Scheduled<H> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<H> PartialEq for Scheduled<H> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}
impl<H> Eq for Scheduled<H> {}

impl<H> Default for Queue<H> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), next: 0 }
    }
}

impl<H> Queue<H> {
    /// Schedules an event.
    pub(crate) fn push(&mut self, at: Time, event: H) {
        self.heap.push(Scheduled { at, sequence: self.next, event });
        self.next += 1;
    }

    /// Removes the next event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(Time, H)> {
        self.heap.pop().map(|planned| (planned.at, planned.event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_by_insertion() {
        let mut queue = Queue::default();
        for (at, client) in [(5, 1), (3, 2), (5, 3), (3, 4)] {
            queue.push(at, client);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, client)| client).collect();
        assert_eq!(order, [2, 4, 1, 3]);
    }
}
