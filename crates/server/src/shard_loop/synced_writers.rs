//! The threads of a shard's synced journal, one per write in flight.

use lockgate_storage::journal::{JournalKind, JournalWrite};

use super::worker::Worker;
use super::workers::WorkerContext;

/// Each with the offset of the write that it executes. A write that overlaps no other always goes to the first.
pub(super) struct SyncedWriters(Vec<(Worker<JournalWrite>, Option<u64>)>);

impl SyncedWriters {
    pub(super) fn new(context: &WorkerContext) -> Self {
        Self(vec![(context.journal("journal", context.executor(JournalKind::Synced).into()), None)])
    }

    pub(super) fn write(&mut self, context: &WorkerContext, write: JournalWrite) {
        let at = self.0.iter().position(|(_, offset)| offset.is_none()).unwrap_or_else(|| {
            self.0.push((context.overlapping_writer(), None));
            self.0.len() - 1
        });
        let (worker, offset) = &mut self.0[at];
        *offset = Some(write.offset);
        worker.push(write);
    }

    pub(super) fn written(&mut self, written: u64) {
        self.0.iter_mut().for_each(|(_, offset)| _ = offset.take_if(|offset| *offset == written));
    }

    /// See [`Worker::retry`].
    pub(super) fn retry(&mut self) -> bool {
        self.0.iter_mut().any(|(worker, _)| worker.retry())
    }

    pub(super) fn finish(self) {
        self.0.into_iter().for_each(|(worker, _)| worker.finish());
    }
}
