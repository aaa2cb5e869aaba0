//! All helper threads of one shard.

use lockgate_engine::{FileQueue, Job, SecretJob, SecretToken};
use lockgate_storage::journal::{JournalKind, JournalWrite};

use super::buffered_writer::BufferedWriter;
use super::jobs::JobWorkers;
use super::synced_writers::SyncedWriters;
use super::worker::Worker;
use super::workers::{FileJob, WorkerContext};

/// A file queue's operations beyond this many count as its backlog.
const FILE_QUEUE_CAPACITY: usize = 64;

/// See the module.
pub(super) struct Helpers {
    context: WorkerContext,
    file_queues: [Worker<FileJob>; 4],
    pub(super) synced: SyncedWriters,
    pub(super) buffered: BufferedWriter,
    pub(super) secrets: Worker<(SecretToken, SecretJob)>,
    jobs: JobWorkers,
    /// One of them has work, and the system has refused its thread.
    pub(super) is_starved: bool,
}

impl Helpers {
    pub(super) fn new(context: WorkerContext) -> Self {
        Self {
            file_queues: [
                context.file_worker("read"),
                context.file_worker("files"),
                context.express_writer(),
                context.file_worker("background"),
            ],
            synced: SyncedWriters::new(&context),
            buffered: BufferedWriter::new(&context),
            secrets: context.secrets(),
            jobs: JobWorkers::default(),
            is_starved: false,
            context,
        }
    }

    pub(super) fn file(&mut self, queue: FileQueue, job: FileJob) {
        let [read, journal, express, background] = &mut self.file_queues;
        match queue {
            FileQueue::Read => read.push(job),
            FileQueue::Journal => journal.push(job),
            FileQueue::Express => express.push(job),
            FileQueue::Background => background.push(job),
        }
    }

    pub(super) fn write(&mut self, write: JournalWrite) {
        match write.kind {
            JournalKind::Synced => self.synced.write(&self.context, write),
            JournalKind::Buffered => self.buffered.write(write),
        }
    }

    pub(super) fn compute(&mut self, job: Job) {
        self.jobs.submit(&self.context, job);
    }

    /// Starts the threads that were refused, the most urgent first.
    pub(super) fn retry(&mut self) {
        self.is_starved = self.synced.retry()
            || self.buffered.helper.retry()
            || self.file_queues.iter_mut().any(Worker::retry)
            || self.secrets.retry()
            || self.jobs.retry();
    }

    pub(super) fn file_backlog(&self) -> u64 {
        self.file_queues.iter().map(|queue| queue.queued().saturating_sub(FILE_QUEUE_CAPACITY) as u64).sum()
    }

    /// Waits for the I/O. Background operations that are still queued are the backlog that the engine has abandoned.
    pub(super) fn finish(self) {
        let [.., background] = &self.file_queues;
        background.cancel_queued();
        self.synced.finish();
        self.buffered.helper.finish();
        self.secrets.finish();
        self.file_queues.into_iter().for_each(Worker::finish);
    }
}
