//! Frees the blocks of unlinked files gradually.
//!
//! Journal syncs wait for all blocks that were freed since the last one: on ext4 with `discard`, for up to a millisecond
//! per MiB. So a thread truncates the files in small steps, with pauses. When space is short or that thread is behind,
//! the caller frees its file itself, without pauses.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

/// How much the caller frees at once.
pub(super) const TRUNCATE_STEP_BYTES: u64 = 4 << 20;
/// How much the thread frees at once.
const PACED_STEP_BYTES: u64 = 512 << 10;
/// A pause is this many times as long as the step before it.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// Each holds a descriptor.
const QUEUED_FILES: usize = 8;
/// Queued files hold at most 1/N of the available space.
const AVAILABLE_PART: u64 = 16;

/// See the module. The default has no thread.
#[derive(Debug, Default)]
pub(super) struct Reaper {
    queue: Option<SyncSender<(File, u64)>>,
    queued_bytes: Arc<AtomicU64>,
}

impl Reaper {
    /// Spawns the thread, if that is possible. It exits once the reaper is dropped and its files are freed.
    pub(super) fn start() -> Self {
        let (queue, files) = sync_channel::<(File, u64)>(QUEUED_FILES);
        let queued_bytes = Arc::<AtomicU64>::default();
        let remaining = queued_bytes.clone();
        let thread = std::thread::Builder::new().name("reaper".into()).spawn(move || {
            for (file, bytes) in files {
                shrink(file, bytes, PACED_STEP_BYTES, PAUSE_FACTOR);
                remaining.fetch_sub(bytes, Ordering::Relaxed);
            }
        });
        Self { queue: thread.is_ok().then_some(queue), queued_bytes }
    }

    /// Closes the last handle of a file. One that still has a name keeps its contents.
    pub(super) fn free(&self, file: File, available_bytes: impl FnOnce() -> u64) {
        let bytes = file.metadata().map_or(0, |file| if file.nlink() == 0 { file.len() } else { 0 });
        if bytes <= PACED_STEP_BYTES {
            return;
        }
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let file = match self.queue.as_ref().filter(|_| queued <= available_bytes() / AVAILABLE_PART) {
            None => file,
            Some(queue) => match queue.try_send((file, bytes)) {
                Ok(()) => return,
                Err(TrySendError::Full((file, _)) | TrySendError::Disconnected((file, _))) => file,
            },
        };
        self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        shrink(file, bytes, TRUNCATE_STEP_BYTES, 0);
    }
}

/// Truncates a file in steps. Closing it frees the rest, also after an error.
fn shrink(file: File, mut bytes: u64, step_bytes: u64, pause_factor: u32) {
    while bytes > step_bytes {
        bytes -= step_bytes;
        let began = Instant::now();
        if file.set_len(bytes).is_err() {
            return;
        }
        std::thread::sleep((began.elapsed() * pause_factor).min(PAUSE_MAX));
    }
}
