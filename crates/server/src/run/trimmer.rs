//! Returns the memory of deleted cache items to the kernel.
//!
//! Those of medium size come from the system allocator. glibc keeps what they free, where no other pool can use it.
#![allow(unsafe_code, reason = "rustix has no binding for malloc_trim")]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};

use crate::status::NodeStatus;

const CHECK_EVERY: Duration = Duration::from_millis(500);
const SHRUNK_BYTES: u64 = 16 << 20;
/// Snapshots and worker threads free the items some time after the pool has shrunk.
const REPEATS: u32 = 6;

/// Starts the thread, which ends when the result is dropped.
pub(super) fn start(status: Arc<NodeStatus>) -> io::Result<Sender<()>> {
    let (guard, dropped) = bounded(0);
    std::thread::Builder::new().name("trimmer".into()).spawn(move || {
        let (mut highest, mut repeats) = (0, 0);
        while dropped.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            let bytes = status.node.get().map_or(0, |node| node.limits.memory.cache_bytes());
            highest = highest.max(bytes);
            if highest - bytes >= SHRUNK_BYTES.max(highest / 16) {
                (highest, repeats) = (bytes, REPEATS);
            }
            if repeats > 0 {
                repeats -= 1;
                trim();
            }
        }
    })?;
    Ok(guard)
}

fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, locks each arena, and releases only free pages.
    unsafe {
        libc::malloc_trim(0);
    }
}
