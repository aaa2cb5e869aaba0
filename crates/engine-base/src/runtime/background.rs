//! Background file operations: one at a time per owner, retried until they succeed. They run in order, except that
//! operations which free space overtake those that are blocked on a full disk.
//!
//! The journal also has all of this data, so a disk error delays the work but loses nothing.

use std::collections::VecDeque;

use lockgate_storage::disk::{DiskError, DiskResult, FileOp};
use lockgate_storage::journal::Sequence;
use lockgate_wire::MonoTime;

use super::{Env, FileOwner, Outbox, Raft};
use crate::api::output::{About, FileQueue, Level};
use crate::config::limits::RETRY_FILE_MS;

/// The queue of one owner. `D` says what a finished operation completes, if it is the last one of its plan.
pub struct Background<D> {
    owner: FileOwner,
    queue: VecDeque<Planned<D>>,
    in_flight: bool,
    retry_at: Option<MonoTime>,
    barrier: Option<JournalBarrier>,
}

/// Waits until the synced journal durably records the replicas that were removed so far.
#[derive(Default)]
struct JournalBarrier {
    /// The last record that has to be durable, once the removals are appended.
    until: Option<Sequence>,
}

impl JournalBarrier {
    fn is_passed(&mut self, raft: &Raft) -> bool {
        let journal = &raft.journals.synced;
        let last = Sequence(journal.next_sequence().0 - 1);
        !raft.host.has_unwritten_removals() && *self.until.get_or_insert(last) <= journal.synced_sequence()
    }
}

struct Planned<D> {
    op: FileOp,
    /// On the last operation of a plan.
    done: Option<D>,
    /// Whether it may be retried. A sync may not: success after a failed sync proves nothing.
    again: bool,
    /// It frees disk space, and depends on no earlier operation.
    frees_space: bool,
    /// The error of the last attempt.
    error: Option<DiskError>,
    /// The error has been logged.
    is_logged: bool,
}

impl<D> Background<D> {
    pub fn new(owner: FileOwner) -> Self {
        Self { owner, queue: VecDeque::new(), in_flight: false, retry_at: None, barrier: None }
    }

    /// Queues a plan, which must not be empty. `done` is returned once all its operations have succeeded, after any
    /// number of retries.
    pub fn plan(&mut self, ops: Vec<FileOp>, done: D) {
        self.queue_up(ops, done, (true, false));
    }

    /// Starts no further operation until the journal durably records the removal of the owner's replica. That removal
    /// must precede the next [`Self::run`].
    pub fn wait_for_removal(&mut self) {
        self.barrier = Some(JournalBarrier::default());
    }

    /// Queues an operation that frees space and depends on no earlier operation.
    pub fn plan_reclaim(&mut self, op: FileOp, done: D) {
        self.queue_up(vec![op], done, (true, true));
    }

    /// Queues a plan that is given up, with `done` and the error, as soon as one of its operations fails.
    pub fn plan_once(&mut self, ops: Vec<FileOp>, done: D) {
        self.queue_up(ops, done, (false, false));
    }

    /// Queues an operation that frees space and is not retried. With `may_overtake`, it overtakes operations that are
    /// blocked on a full disk.
    pub fn plan_reclaim_once(&mut self, op: FileOp, done: D, may_overtake: bool) {
        self.queue_up(vec![op], done, (false, may_overtake));
    }

    fn queue_up(&mut self, ops: Vec<FileOp>, done: D, (again, frees_space): (bool, bool)) {
        let last = ops.len().checked_sub(1).expect("a plan has an operation");
        let mut done = Some(done);
        for (i, op) in ops.into_iter().enumerate() {
            let done = if i == last { done.take() } else { None };
            self.queue.push_back(Planned { op, done, again, frees_space, error: None, is_logged: false });
        }
    }

    /// Cancels the plan for `done` if it is queued behind another one. False: there is none, or it has started.
    pub fn take_back(&mut self, done: &D) -> bool
    where
        D: PartialEq,
    {
        let Some(last) = self.queue.iter().position(|planned| planned.done.as_ref() == Some(done)) else {
            return false;
        };
        // The last operation of the plan before it.
        let before = self.queue.range(..last).rposition(|planned| planned.done.is_some());
        before.is_some_and(|before| self.queue.drain(before + 1..=last).count() > 0)
    }

    /// Whether a plan for `done` is still pending.
    pub fn has(&self, done: &D) -> bool
    where
        D: PartialEq,
    {
        self.queue.iter().any(|planned| planned.done.as_ref() == Some(done))
    }

    /// Whether an operation was started and has not ended.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight
    }

    pub fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn release_buffers(&mut self) {
        self.queue.shrink_to_fit();
    }

    /// Whether a sync of a file that is written in place is planned.
    pub fn syncs_logs(&self) -> bool {
        self.queue.iter().any(|planned| matches!(planned.op, FileOp::Sync { .. }))
    }

    /// The error that stalls the queue, if any.
    pub fn error(&self) -> Option<&DiskError> {
        self.queue.iter().find_map(|planned| planned.error.as_ref())
    }

    pub fn deadline(&self) -> Option<MonoTime> {
        if self.in_flight { None } else { self.retry_at }
    }

    fn about(&self, error: &DiskError) -> About {
        let about = About::disk(error);
        match self.owner {
            FileOwner::Background(partition) => about.of(partition),
            _ => about,
        }
    }

    /// Whether [`Self::run`] may have anything to do.
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.barrier.is_some()
    }

    /// Starts the front operation unless it is in flight or waiting for a retry.
    #[inline]
    pub fn run(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        if self.has_work() {
            self.start_front(env, outbox, raft);
        }
    }

    fn start_front(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        self.barrier.take_if(|barrier| barrier.is_passed(raft));
        if self.in_flight || self.barrier.is_some() {
            return;
        }
        self.prioritize_reclaim();
        if self.retry_at.is_some_and(|at| at > env.now.mono) {
            return;
        }
        if let Some(planned) = self.queue.front() {
            outbox.file(FileQueue::Background, self.owner, planned.op.clone());
            self.in_flight = true;
            self.retry_at = None;
        }
    }

    fn prioritize_reclaim(&mut self) {
        let is_out_of_space = |planned: &Planned<D>| planned.error.as_ref().is_some_and(DiskError::is_full);
        if self.queue.front().is_some_and(|front| is_out_of_space(front) && !front.frees_space)
            && let Some(at) = self.queue.iter().position(|planned| planned.frees_space)
            && let Some(planned) = self.queue.remove(at)
        {
            self.queue.push_front(planned);
            self.retry_at = None;
        }
    }

    /// The front operation has ended. Returns its plan's `done` value and result, if the plan has ended.
    pub fn finished(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        result: DiskResult<bytes::Bytes>,
    ) -> Option<(D, DiskResult<()>)> {
        self.in_flight = false;
        let error = match result {
            Ok(_) => {
                let planned = self.queue.pop_front()?;
                if planned.is_logged {
                    outbox.log(Level::Info, "a previously failed file operation succeeded");
                }
                return planned.done.map(|done| (done, Ok(())));
            }
            Err(error) => error,
        };
        outbox.metrics.disk.file_failures += 1;
        if error.is_full() {
            raft.shrink_journals();
        }
        if self.queue.front().is_some_and(|planned| !planned.again) {
            outbox.log_about(Level::Error, self.about(&error), format!("{error}; the journal still holds the data"));
            while let Some(planned) = self.queue.pop_front() {
                if let Some(done) = planned.done {
                    return Some((done, Err(error)));
                }
            }
            return None;
        }
        let is_logged = self.error() != Some(&error) && outbox.should_log(env, &error);
        if is_logged {
            let message = format!("{error}; retrying every {RETRY_FILE_MS} ms, no data is lost");
            outbox.log_about(Level::Error, self.about(&error), message);
        }
        if let Some(front) = self.queue.front_mut() {
            front.error = Some(error);
            front.is_logged |= is_logged;
        }
        self.retry_at = Some(env.now.mono.plus_ms(RETRY_FILE_MS));
        None
    }
}
