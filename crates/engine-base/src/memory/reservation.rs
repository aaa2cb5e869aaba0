//! Memory that the server reserves in the pools before it receives bytes. Dropping a reservation releases it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::pools::{MemoryPools, Pool, Registry};

/// A request up to this size may exceed the pool's limit by the floor, so it never waits for larger ones.
const ORDINARY_BYTES: u64 = 2 << 20;
/// Windows are reserved whether they are used or not, so full ones get only this part of their pool's limit.
const WINDOW_PART: u64 = 4;

#[derive(Debug)]
struct Held {
    registry: Arc<Registry>,
    pool: Pool,
    bytes: u64,
}

impl Held {
    fn try_add(&mut self, added: u64, limit: u64) -> bool {
        let add = |used: u64| Some(used + added).filter(|total| *total <= limit);
        let is_added = self.registry.used[self.pool].try_update(Relaxed, Relaxed, add).is_ok();
        self.bytes += if is_added { added } else { 0 };
        is_added
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.registry.used[self.pool].fetch_sub(self.bytes, Relaxed);
    }
}

/// The memory of one request that is being received.
///
/// One request at a time may exceed the limit, so partly received requests cannot deadlock, and every allowed size fits.
#[derive(Debug)]
pub struct RequestReservation {
    held: Held,
    /// Its part of `held` beyond the limit. That does not count against other requests.
    overdraft_bytes: u64,
}

impl RequestReservation {
    /// An empty reservation.
    pub fn new(pools: &MemoryPools) -> Self {
        Self { held: Held { registry: Arc::clone(pools), pool: Pool::Requests, bytes: 0 }, overdraft_bytes: 0 }
    }

    /// Returns whether a request of this size may be read further. A large one gets all its memory only once its first
    /// part has arrived, so an announced size alone takes little.
    pub fn admits(&mut self, size_bytes: usize, received_bytes: usize) -> bool {
        let size = size_bytes as u64;
        let registry = &self.held.registry;
        let wanted = if (received_bytes as u64) < ORDINARY_BYTES { size.min(ORDINARY_BYTES) } else { size };
        let Some(added) = wanted.checked_sub(self.held.bytes).filter(|added| *added > 0) else { return true };
        let headroom = if size <= ORDINARY_BYTES { registry.floor(Pool::Requests) } else { 0 };
        let limit = registry.limit(Pool::Requests) + headroom + registry.overdraft_bytes.load(Relaxed);
        if self.held.try_add(added, limit) {
            return true;
        }
        // This succeeds only without an overdraft, or with its own.
        let own = self.overdraft_bytes;
        let shared = &self.held.registry.overdraft_bytes;
        if shared.compare_exchange(own, own + added, Relaxed, Relaxed).is_err() {
            return false;
        }
        self.overdraft_bytes += added;
        self.held.try_add(added, u64::MAX)
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        if self.overdraft_bytes > 0 {
            self.held.registry.overdraft_bytes.store(0, Relaxed);
        }
    }
}

/// The flow-control windows of one QUIC connection.
#[derive(Debug)]
pub struct QuicReservation(Held);

impl QuicReservation {
    /// Reserves `wanted_bytes` if there is memory for that, and else `min_bytes`.
    pub fn new(pools: &MemoryPools, wanted_bytes: u64, min_bytes: u64) -> Self {
        let mut held = Held { registry: Arc::clone(pools), pool: Pool::Quic, bytes: 0 };
        if !held.try_add(wanted_bytes, pools.limit(Pool::Quic) / WINDOW_PART) {
            held.try_add(min_bytes, u64::MAX);
        }
        Self(held)
    }

    /// What it has got.
    pub fn bytes(&self) -> u64 {
        self.0.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn pools() -> MemoryPools {
        let pools = MemoryPools::default();
        pools.divide(256 << 20, 40 << 20, 2);
        pools
    }

    #[test]
    fn one_request_at_a_time_exceeds_the_limit() {
        let pools = pools();
        let [mut first, mut second, mut small] = [(); 3].map(|()| RequestReservation::new(&pools));
        assert!(first.admits(100 * MIB, 0) && second.admits(100 * MIB, 0));
        assert!(first.admits(100 * MIB, 2 * MIB));
        assert!(!second.admits(100 * MIB, 2 * MIB));
        assert!(small.admits(MIB, 0), "an overdraft leaves the pool to the others");
        drop(first);
        assert!(second.admits(100 * MIB, 2 * MIB));
        drop((second, small));
        assert!(pools.describe().iter().all(|pool| pool.used_bytes == 0));
    }

    #[test]
    fn later_quic_connections_get_small_windows() {
        let pools = pools();
        let windows = [(); 3].map(|()| QuicReservation::new(&pools, 4 << 20, 1 << 10));
        assert_eq!(windows.each_ref().map(QuicReservation::bytes), [4 << 20, 4 << 20, 1 << 10]);
    }
}
