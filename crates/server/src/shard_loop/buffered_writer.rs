//! Executes the buffered journal's writes: small ones on the shard's own thread, and the others on a helper.
//!
//! A small write to the page cache takes less time than waking a thread, and its responses then leave in the same round.
//! If one is slow, as when the kernel throttles dirty pages, the helper takes all of them for a while.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockgate_engine::Input;
use lockgate_storage::journal::{JournalKind, JournalWrite};

use super::worker::Worker;
use super::workers::{JournalExecutor, WorkerContext};

/// The largest write that the shard executes itself.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Longer than a busy machine usually keeps a thread from its CPU.
const SLOW_WRITE: Duration = Duration::from_millis(20);
const DELEGATED_FOR: Duration = Duration::from_secs(5);

/// See the module.
pub(super) struct BufferedWriter {
    /// One write is in flight at a time, so the lock is never contended.
    executor: Arc<Mutex<JournalExecutor>>,
    pub(super) helper: Worker<JournalWrite>,
    delegates_until: Option<Instant>,
    /// The result of a write on the shard, until the engine may take it.
    pub(super) finished: Option<Input>,
}

impl BufferedWriter {
    pub(super) fn new(context: &WorkerContext) -> Self {
        let executor = Arc::new(context.executor(JournalKind::Buffered));
        Self { helper: context.journal("buffered", executor.clone()), executor, delegates_until: None, finished: None }
    }

    pub(super) fn write(&mut self, write: JournalWrite) {
        self.delegates_until.take_if(|until| *until <= Instant::now());
        if write.bytes > INLINE_BYTES_MAX || write.sync || write.open.is_some() || self.delegates_until.is_some() {
            return self.helper.push(write);
        }
        let (result, took) = JournalExecutor::execute(&self.executor, &write);
        self.delegates_until = (took >= SLOW_WRITE).then(|| Instant::now() + DELEGATED_FOR);
        self.finished =
            Some(Input::JournalWritten { journal: write.kind, offset: write.offset, result, device_us: None });
    }
}
