//! Measures the free memory, and returns memory to the kernel after the caches, the recent records or the replicas have
//! shrunk, or have stopped growing.
//!
//! Items of medium size come from the system allocator. glibc keeps what they free, where no other pool can use it.
//! mimalloc keeps the buffers of a bulk load until it next frees a page, which an idle broker does not.
#![allow(unsafe_code, reason = "neither allocator has a safe binding for it")]

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use crate::admin::resident_bytes;
use crate::config::memory::FreeMemory;
use crate::status::NodeStatus;

const CHECK_EVERY: Duration = Duration::from_millis(500);
const CHANGED_BYTES: u64 = 16 << 20;
/// Snapshots and worker threads free the items some time after the pool has shrunk.
const REPEATS: u32 = 10;

static TRIMS: AtomicU64 = AtomicU64::new(0);

/// Follows the size of a pool.
#[derive(Default)]
struct Trigger {
    previous: u64,
    trimmed_at: u64,
    highest: u64,
    repeats: u32,
}

impl Trigger {
    fn is_due(&mut self, bytes: u64) -> bool {
        let is_growing = std::mem::replace(&mut self.previous, bytes) < bytes;
        self.highest = self.highest.max(bytes);
        let much = CHANGED_BYTES.max(self.highest / 16);
        if self.highest - bytes >= much || (!is_growing && bytes >= self.trimmed_at + much) {
            *self = Self { previous: bytes, trimmed_at: bytes, highest: bytes, repeats: REPEATS };
        }
        let is_due = self.repeats > 0;
        self.repeats -= u32::from(is_due);
        is_due
    }
}

/// Starts the thread, which ends when the result is dropped.
pub(crate) fn start(status: Arc<NodeStatus>, limit_bytes: u64) -> io::Result<Sender<()>> {
    allow_splitting_huge_pages();
    let (guard, dropped) = bounded(0);
    std::thread::Builder::new().name("trimmer".into()).spawn(move || {
        let pools = &status.memory.pools;
        let free = FreeMemory::new();
        let mut caches = Trigger::default();
        let mut recent = Trigger::default();
        let mut replicas = Trigger::default();
        loop {
            pools.set_free(free.bytes().min(limit_bytes.saturating_sub(resident_bytes())));
            if dropped.recv_timeout(CHECK_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            if caches.is_due(pools.cache_bytes())
                | recent.is_due(pools.recent_bytes())
                | replicas.is_due(pools.replica_bytes())
            {
                trim();
            }
        }
    })?;
    Ok(guard)
}

/// Releases the calling thread's free pages if there was a trim since its last call. No other thread can do that.
pub(crate) fn follow() {
    thread_local!(static FOLLOWED: Cell<u64> = const { Cell::new(0) });
    let trims = TRIMS.load(Relaxed);
    if FOLLOWED.replace(trims) != trims {
        release_pages();
    }
}

/// By default, mimalloc releases only whole huge pages, which keeps a fifth more memory resident for a cache.
fn allow_splitting_huge_pages() {
    // SAFETY: it takes no pointer, and the options are atomic.
    unsafe { libmimalloc_sys::mi_option_set_default(libmimalloc_sys::mi_option_allow_thp, 1) }
}

fn release_pages() {
    // SAFETY: any thread may call them, and they release only free pages.
    unsafe {
        libmimalloc_sys::mi_thread_init();
        libmimalloc_sys::mi_collect(true);
    }
}

fn trim() {
    // In this order, so that the shards find only their own pages to release.
    release_pages();
    TRIMS.fetch_add(1, Relaxed);
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, locks each arena, and releases only free pages.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_after_large_changes_only() {
        let mut trigger = Trigger::default();
        let mut trims = |sizes_mib: &[u64]| sizes_mib.iter().filter(|size| trigger.is_due(**size << 20)).count() as u32;
        assert_eq!(trims(&[0, 50, 100]), 0, "a load in progress reuses its buffers");
        assert_eq!(trims(&[100; 20]), REPEATS);
        assert_eq!(trims(&[105, 99, 104, 104]), 0);
        assert_eq!(trims(&[40; 20]), REPEATS);
    }
}
