//! The threads of a shard's synced journal, one per write in flight. All but the first start on demand.

use std::io;

use lockgate_storage::journal::{JournalKind, JournalWrite};

use super::workers::{FileJob, Worker, WorkerContext};
use crate::disk::error;
use crate::inbox::Message;

/// See the module.
pub(super) struct SyncedWriters {
    /// Each with the offset of the write that it executes. A write that overlaps no other always goes to the first.
    threads: Vec<(Worker<JournalWrite>, Option<u64>)>,
    express: Option<Worker<FileJob>>,
}

impl SyncedWriters {
    pub(super) fn start(context: &WorkerContext) -> io::Result<Self> {
        Ok(Self { threads: vec![(context.journal(JournalKind::Synced)?.1, None)], express: None })
    }

    pub(super) fn write(&mut self, context: &WorkerContext, write: JournalWrite) {
        let idle = self.threads.iter().position(|(_, offset)| offset.is_none());
        // At the limit on threads, the write waits for the first one.
        let at = idle.or_else(|| self.grow(context).ok()).unwrap_or(0);
        let (thread, offset) = &mut self.threads[at];
        *offset = Some(write.offset);
        thread.push(write);
    }

    /// Returns the job's failure if its thread cannot start.
    pub(super) fn write_express(&mut self, context: &WorkerContext, job: FileJob) -> Option<Message> {
        match self.express.take().map_or_else(|| context.express_writer(), Ok) {
            Ok(thread) => {
                self.express.insert(thread).push(job);
                None
            }
            Err(e) => {
                Some(Message::FileDone { token: job.token, result: Err(error("spawn", "the express writer", &e)) })
            }
        }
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
        self.express.into_iter().for_each(Worker::finish);
    }
}
