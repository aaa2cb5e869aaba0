//! The threads that run a shard's long computations. One starts when a job finds the others busy.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use lockgate_engine::{Job, JobLane};

use super::frontends::interpreter;
use super::workers::{Worker, WorkerContext};
use crate::inbox::Message;

/// Further jobs wait in the worker's outbox.
const CAPACITY: usize = 256;
/// On a CPU that it shares with a busy shard, a worker gets a quarter of the time.
const NICENESS: i32 = 5;

/// The threads of a lane. With several, a short job need not wait for another cache's long one.
const THREADS: usize = 4;

/// By lane. Each of a thread's jobs holds a clone of its counter.
#[derive(Default)]
pub(super) struct JobWorkers([Vec<Thread>; 2]);

struct Thread {
    worker: Worker<(Job, Arc<()>)>,
    jobs: Arc<()>,
}

impl JobWorkers {
    pub(super) fn submit(&mut self, context: &WorkerContext, job: Job) -> io::Result<()> {
        let threads = &mut self.0[job.lane as usize];
        if threads.len() < THREADS && threads.iter().all(|thread| Arc::strong_count(&thread.jobs) > 1) {
            threads.push(Thread { worker: spawn(context, job.lane)?, jobs: Arc::default() });
        }
        let thread = threads.iter_mut().min_by_key(|thread| Arc::strong_count(&thread.jobs)).expect("one was spawned");
        thread.worker.push((job, thread.jobs.clone()));
        Ok(())
    }

    /// Retries the jobs that found a channel full.
    pub(super) fn retry(&mut self) {
        self.0.iter_mut().flatten().for_each(|thread| thread.worker.retry());
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.0.iter().flatten().any(|thread| thread.worker.waiting() > 0)
    }
}

/// A job does no I/O, so a shutdown does not wait for the thread.
fn spawn(context: &WorkerContext, lane: JobLane) -> io::Result<Worker<(Job, Arc<()>)>> {
    let name = format!("shard-{}-{}", context.shard, if lane == JobLane::Script { "scripts" } else { "data" });
    let inbox = context.inbox.clone();
    Worker::spawn((name, &context.placement), CAPACITY, inbox.clone(), move |jobs: Receiver<(Job, Arc<()>)>| {
        // On Linux this affects only the thread. Without the permission, it keeps its priority.
        _ = rustix::process::nice(NICENESS);
        let mut interpreter = interpreter();
        for (job, counted) in jobs {
            let result = job.run(Some(&mut interpreter));
            drop(counted);
            if let Some(result) = result {
                inbox.send(Message::JobDone(result));
            }
        }
    })
}
