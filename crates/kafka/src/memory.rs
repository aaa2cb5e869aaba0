//! The broker-wide memory for Produce requests above the frame limit.
//!
//! A request reserves its whole size before it is read, so partly read requests cannot deadlock. Reservations are
//! granted in order, so small ones cannot starve a large one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The budget that all Kafka connections of a broker share.
#[derive(Default, Debug)]
pub struct RequestMemory {
    max_bytes: usize,
    /// The sizes of granted and waiting reservations, oldest first. A connection waits for at most one.
    queue: Mutex<BTreeMap<u64, usize>>,
}

impl RequestMemory {
    /// A budget of this size.
    pub fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { max_bytes, queue: Mutex::default() })
    }

    fn queue(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Reservation {
        let mut queue = self.queue();
        let ticket = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        queue.insert(ticket, bytes);
        Reservation { memory: self.clone(), ticket, request: Bytes::new() }
    }
}

/// A place in the queue, until it is dropped.
pub(crate) struct Reservation {
    memory: Arc<RequestMemory>,
    ticket: u64,
    request: Bytes,
}

impl Reservation {
    pub(crate) fn is_granted(&self) -> bool {
        let take = |free: usize, (_, bytes): (_, &usize)| free.checked_sub(*bytes);
        self.memory.queue().range(..=self.ticket).try_fold(self.memory.max_bytes, take).is_some()
    }

    /// Keeps the reservation for as long as any slice of the request exists.
    pub(crate) fn attach(mut self, request: Bytes) -> Bytes {
        self.request = request;
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &self.request
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.queue().remove(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_granted_in_order_once_the_last_slice_is_dropped() {
        let memory = RequestMemory::new(100);
        let [first, large, small] = [60, 90, 10].map(|bytes| memory.reserve(bytes));
        assert!(first.is_granted());
        let slice = first.attach(Bytes::from_static(b"request")).slice(1..);
        assert!(!large.is_granted() && !small.is_granted());
        drop(slice);
        assert!(large.is_granted() && small.is_granted());
    }
}
