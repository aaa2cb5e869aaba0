//! The threads of a shard's synced journal, one per write in flight. All but the first start on demand.

use std::io;

use lockgate_storage::journal::{JournalKind, JournalWrite};

use super::workers::{Worker, WorkerContext};

/// See the module.
pub(super) struct SyncedWriters {
    /// Each with the offset of the write that it executes. A write that overlaps no other always goes to the first.
    threads: Vec<(Worker<JournalWrite>, Option<u64>)>,
}

impl SyncedWriters {
    pub(super) fn start(context: &WorkerContext) -> io::Result<Self> {
        Ok(Self { threads: vec![(context.journal(JournalKind::Synced)?.1, None)] })
    }

    pub(super) fn write(&mut self, context: &WorkerContext, write: JournalWrite) {
        let idle = self.threads.iter().position(|(_, offset)| offset.is_none());
        // At the limit on threads, the write waits for the first one.
        let at = idle.or_else(|| self.grow(context).ok()).unwrap_or(0);
        let (thread, offset) = &mut self.threads[at];
        *offset = Some(write.offset);
        thread.push(write);
    }

    fn grow(&mut self, context: &WorkerContext) -> io::Result<usize> {
        self.threads.push((context.overlapping_writer()?, None));
        Ok(self.threads.len() - 1)
    }

    pub(super) fn written(&mut self, written: u64) {
        self.threads.iter_mut().for_each(|(_, offset)| _ = offset.take_if(|offset| *offset == written));
    }

    pub(super) fn finish(self) {
        self.threads.into_iter().for_each(|(thread, _)| thread.finish());
    }
}
