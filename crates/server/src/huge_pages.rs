//! Keeps transparent huge pages off while the broker is small.
//!
//! They raise the throughput by about a tenth. But the allocator reserves a few MiB for each thread, of which an idle
//! shard touches little, and a huge page makes all of it resident.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// From this resident size on, they add at most about a quarter.
const BYTES_PER_SHARD_MIN: u64 = 12 << 20;

static ARE_DEFERRED: AtomicBool = AtomicBool::new(false);

/// Turns them off, unless the operator has. Call it before the shards start.
pub(crate) fn defer() {
    let are_deferred =
        transparent_huge_pages_are_disabled() == Ok(false) && disable_transparent_huge_pages(true).is_ok();
    ARE_DEFERRED.store(are_deferred, Relaxed);
}

/// Turns them on again for good, if the process has become large enough.
pub(crate) fn review(shards: usize) {
    if ARE_DEFERRED.load(Relaxed) && crate::admin::resident_bytes() >= shards as u64 * BYTES_PER_SHARD_MIN {
        ARE_DEFERRED.store(disable_transparent_huge_pages(false).is_err(), Relaxed);
    }
}
