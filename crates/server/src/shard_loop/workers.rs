//! A shard's helper threads, which may block on the disk. Each takes jobs from a bounded channel and responds through
//! the shard's inbox. A helper exits once the shard has dropped its channel and the queued jobs are done.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_engine::limits::{JOURNAL_WRITES_MAX, SECRET_JOBS};
use lockgate_engine::{FileToken, SecretJob, SecretToken};
use lockgate_storage::disk::{DiskResult, FileOp};
use lockgate_storage::journal::{JournalKind, JournalWrite};
use lockgate_wire::ShardId;

use super::journal_thread::{JournalFiles, WriteMode};
use super::outbox::Outbox;
use super::secrets;
use crate::cpus::Placement;
use crate::data_dir::note_express_files;
use crate::disk::{DIRECT_MIN_BYTES, RealDisk, ballast};
use crate::inbox::{InboxSender, Message};
use crate::status::NodeStatus;

/// The capacity of a lane's channel. Further operations wait in the shard's outbox.
const LANE_CAPACITY: usize = 64;
/// A further journal thread closes its file after this idle time, since the handle would keep a removed file's space.
const IDLE_CLOSE: Duration = Duration::from_secs(1);

/// A file operation with the token for its response.
pub(super) struct FileJob {
    pub(super) token: FileToken,
    pub(super) op: FileOp,
}

/// A helper thread and its queue.
pub(super) struct Worker<T> {
    /// The standard channel's receiver sleeps when idle. A receiver that first yields for a while would be scheduled
    /// behind all other threads when a job arrives.
    channel: SyncSender<T>,
    outbox: Outbox<T>,
    thread: JoinHandle<()>,
}

impl<T: Send + 'static> Worker<T> {
    /// Spawns the helper. A panic is reported to the shard, which would otherwise wait forever for a response.
    pub(super) fn spawn(
        (name, placement): (String, &Placement),
        capacity: usize,
        inbox: InboxSender,
        body: impl FnOnce(Receiver<T>) + Send + 'static,
    ) -> io::Result<Self> {
        let (channel, receiver) = sync_channel(capacity);
        let reported = name.clone();
        let thread = placement.spawn_helper(name, move || {
            if catch_unwind(AssertUnwindSafe(|| body(receiver))).is_err() {
                inbox.send(Message::WorkerPanicked(reported));
            }
        })?;
        Ok(Self { channel, outbox: Outbox::new(), thread })
    }

    /// Sends a job now, or as soon as the channel has space.
    pub(super) fn push(&mut self, job: T) {
        self.outbox.push(job, |job| try_send(&self.channel, job));
    }

    /// Retries the jobs that found the channel full.
    pub(super) fn retry(&mut self) {
        self.outbox.retry(|job| try_send(&self.channel, job));
    }

    pub(super) fn waiting(&self) -> usize {
        self.outbox.len()
    }

    /// Joins the helper after it has finished the jobs in its channel.
    pub(super) fn finish(self) {
        drop(self.channel);
        // A panic of the body was caught and reported, so the join cannot fail.
        drop(self.thread.join());
    }
}

/// Drops the job if the helper has exited: its panic message stops the shard.
fn try_send<T>(channel: &SyncSender<T>, job: T) -> Option<T> {
    match channel.try_send(job) {
        Err(TrySendError::Full(job)) => Some(job),
        Ok(()) | Err(TrySendError::Disconnected(_)) => None,
    }
}

/// Executes file operations in order. Consecutive directory creations, as for a topic with many partitions, are batched
/// so that each parent is synced once. `done` is also told whether a cached write follows, whose completion can share the
/// shard's wake-up.
fn run_lane(jobs: &Receiver<FileJob>, disk: &RealDisk, done: impl Fn(FileToken, DiskResult<Bytes>, bool)) {
    let mut next = None;
    while let Some(first) = next.take().or_else(|| jobs.recv().ok()) {
        let mut batch = vec![first];
        while next.is_none()
            && directory_of(&batch[0]).is_some()
            && let Ok(job) = jobs.try_recv()
        {
            if directory_of(&job).is_some() {
                batch.push(job);
            } else {
                next = Some(job);
            }
        }
        let are_created = batch.len() > 1 && disk.create_directories(batch.iter().filter_map(directory_of)).is_ok();
        for FileJob { token, op } in batch {
            // If the batch failed, retry each creation separately.
            let result = if are_created { Ok(Bytes::new()) } else { ballast::execute(&op, disk) };
            next = next.or_else(|| jobs.try_recv().ok());
            done(token, result, is_cached_write(&op) && next.as_ref().is_some_and(|job| is_cached_write(&job.op)));
        }
    }
}

fn is_cached_write(op: &FileOp) -> bool {
    matches!(op, FileOp::Write { pieces, .. } if pieces.iter().map(Bytes::len).sum::<usize>() < DIRECT_MIN_BYTES)
}

/// The directory that a job creates, if any.
fn directory_of(job: &FileJob) -> Option<&str> {
    match &job.op {
        FileOp::CreateDirectory { path } => Some(path),
        _ => None,
    }
}

/// The state from which a shard's helpers are created.
#[derive(Clone)]
pub(super) struct WorkerContext {
    pub(super) shard: ShardId,
    pub(super) placement: Placement,
    pub(super) disk: Arc<RealDisk>,
    pub(super) inbox: InboxSender,
    pub(super) status: Arc<NodeStatus>,
    /// How synced journals are written.
    pub(super) synced_mode: WriteMode,
}

impl WorkerContext {
    /// Spawns a lane, which executes file operations in order.
    pub(super) fn lane(&self, what: &str) -> io::Result<Worker<FileJob>> {
        let Self { disk, inbox, .. } = self.clone();
        Worker::spawn(
            (format!("shard-{}-{what}", self.shard), &self.placement),
            LANE_CAPACITY,
            inbox.clone(),
            move |jobs: Receiver<FileJob>| {
                run_lane(&jobs, &disk, |token, result, has_more| {
                    match inbox.try_put(Message::FileDone { token, result }) {
                        Some(message) => {
                            inbox.wake();
                            inbox.send(message);
                        }
                        None if has_more => {}
                        None => inbox.wake(),
                    }
                });
            },
        )
    }

    /// Spawns the thread for cryptographic jobs. Its channel holds as many jobs as the engine may have in flight.
    pub(super) fn secrets(&self) -> io::Result<Worker<(SecretToken, SecretJob)>> {
        let inbox = self.inbox.clone();
        Worker::spawn(
            (format!("shard-{}-secrets", self.shard), &self.placement),
            SECRET_JOBS,
            inbox.clone(),
            move |jobs: Receiver<(SecretToken, SecretJob)>| {
                for (token, job) in jobs {
                    inbox.send(Message::SecretDone { token, result: secrets::execute(job) });
                }
            },
        )
    }

    /// Spawns the thread of one journal.
    pub(super) fn journal(&self, kind: JournalKind) -> io::Result<(Arc<Mutex<JournalExecutor>>, Worker<JournalWrite>)> {
        let Self { shard, placement, disk, inbox, status, synced_mode } = self.clone();
        let (what, modes) = match kind {
            JournalKind::Synced => ("journal", (synced_mode, synced_mode)),
            JournalKind::Buffered if synced_mode == WriteMode::Direct => {
                ("buffered", (WriteMode::Buffered, WriteMode::DirectUnsynced))
            }
            JournalKind::Buffered => ("buffered", (WriteMode::Buffered, WriteMode::Buffered)),
        };
        let files = JournalFiles::new(disk, modes);
        let executor = Arc::new(Mutex::new(JournalExecutor { files, shard, status }));
        let own = executor.clone();
        let worker = Worker::spawn(
            (format!("shard-{shard}-{what}"), &placement),
            JOURNAL_WRITES_MAX,
            inbox.clone(),
            move |writes: Receiver<JournalWrite>| {
                for write in writes {
                    let (result, took) = JournalExecutor::execute(&own, &write);
                    inbox.send(written(&write, result, took));
                }
            },
        )?;
        Ok((executor, worker))
    }

    /// Spawns the thread of the express file.
    pub(super) fn express_writer(&self) -> io::Result<Worker<FileJob>> {
        let Self { shard, placement, disk, inbox, synced_mode, .. } = self.clone();
        let mut files = JournalFiles::new(disk.clone(), (synced_mode, synced_mode));
        Worker::spawn(
            (format!("shard-{shard}-express"), &placement),
            1,
            inbox.clone(),
            move |jobs: Receiver<FileJob>| {
                for FileJob { token, op } in jobs {
                    let result = match op {
                        FileOp::Overwrite { path, offset, pieces } => {
                            files.overwrite(path, offset, pieces).map(|()| Bytes::new())
                        }
                        FileOp::Zero { ref path, .. } => prepare_express(&disk, path, &op),
                        _ => unreachable!("the express file is only prepared and overwritten"),
                    };
                    inbox.send(Message::FileDone { token, result });
                }
            },
        )
    }

    /// Spawns a further thread for the synced journal.
    pub(super) fn overlapping_writer(&self) -> io::Result<Worker<JournalWrite>> {
        let Self { shard, placement, disk, inbox, status, synced_mode } = self.clone();
        let mut files = JournalFiles::new(disk, (synced_mode, synced_mode));
        let name = format!("shard-{shard}-journal");
        Worker::spawn((name, &placement), JOURNAL_WRITES_MAX, inbox.clone(), move |writes: Receiver<JournalWrite>| {
            while let Ok(write) = writes.recv_timeout(IDLE_CLOSE).or_else(|_| {
                files.close();
                writes.recv()
            }) {
                let begin = Instant::now();
                let result = files.execute(&write);
                let took = begin.elapsed();
                status.shard(shard).synced_writes.record(took);
                inbox.send(written(&write, result, took));
            }
        })
    }
}

fn prepare_express(disk: &RealDisk, path: &str, zero: &FileOp) -> DiskResult<Bytes> {
    note_express_files(disk)?;
    // A cached handle may be that of a file which was deleted.
    FileOp::Remove { paths: vec![path.into()] }.execute(disk)?;
    zero.execute(disk)
}

fn written(write: &JournalWrite, result: DiskResult<()>, took: Duration) -> Message {
    Message::JournalWritten { journal: write.kind, offset: write.offset, result, device_us: took.as_micros() as u64 }
}

/// Executes and times one journal's writes.
pub(super) struct JournalExecutor {
    files: JournalFiles,
    shard: ShardId,
    status: Arc<NodeStatus>,
}

impl JournalExecutor {
    pub(super) fn execute(shared: &Mutex<Self>, write: &JournalWrite) -> (DiskResult<()>, Duration) {
        let (this, begin) = (&mut *shared.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let result = this.files.execute(write);
        let (status, took) = (this.status.shard(this.shard), begin.elapsed());
        match write.kind {
            JournalKind::Synced => status.synced_writes.record(took),
            JournalKind::Buffered => status.buffered_writes.record(took),
        }
        (result, took)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use lockgate_storage::disk::Disk;

    use super::*;
    use crate::driver::{Driver, epoll::EpollDriver};
    use crate::inbox::inbox;

    #[test]
    fn a_failed_directory_creation_does_not_fail_its_batch() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path());
        let create = |path: &str| FileOp::CreateDirectory { path: path.into() };
        let write = |path: &str| FileOp::Write { path: path.into(), offset: 0, pieces: Vec::new() };
        let ops = [create("p/1"), create("p/2"), write("p/2/file"), create("p/2/file/3"), create("p/4")];
        let (sender, jobs) = sync_channel(ops.len());
        for (number, op) in (1..).zip(ops) {
            sender.send(FileJob { token: FileToken(number), op }).unwrap();
        }
        drop(sender);
        let reported = RefCell::new(Vec::new());
        run_lane(&jobs, &disk, |token, result, _| reported.borrow_mut().push((token.0, result.is_ok())));
        assert_eq!(reported.into_inner(), [(1, true), (2, true), (3, true), (4, false), (5, true)]);
        assert_eq!(disk.list("p").unwrap().len(), 3);
    }

    #[test]
    fn overflowing_jobs_are_counted_and_delivered_in_order() {
        let (inbox, _messages) = inbox(EpollDriver::new().unwrap().wake_handle(), 8);
        let (go_on, busy) = sync_channel::<()>(0);
        let (done, jobs_done) = sync_channel(5);
        let body = move |jobs: Receiver<u32>| {
            busy.recv().unwrap();
            jobs.into_iter().for_each(|job| done.send(job).unwrap());
        };
        let mut worker = Worker::spawn(("busy".into(), &Placement::here()), 2, inbox, body).unwrap();
        (1..=5).for_each(|job| worker.push(job));
        assert_eq!(worker.waiting(), 3);
        go_on.send(()).unwrap();
        while worker.waiting() > 0 {
            worker.retry();
        }
        worker.finish();
        assert_eq!(jobs_done.iter().collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }
}
