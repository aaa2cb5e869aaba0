//! A helper thread that exists only while it has work, so that an idle shard costs a single thread.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cpus::Placement;
use crate::inbox::{InboxSender, Message};
use crate::net::LogThrottle;

/// Long enough that starting a thread again is a negligible part of its time.
const IDLE_EXIT: Duration = Duration::from_millis(1_500);

struct Queue<T> {
    /// The engine bounds their number.
    jobs: VecDeque<T>,
    has_thread: bool,
    is_asleep: bool,
    is_closed: bool,
}

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    changed: Condvar,
}

impl<T> Shared<T> {
    /// Waits for a job, or for the end.
    fn wait(&self, timeout: Duration) -> MutexGuard<'_, Queue<T>> {
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, |queue| {
            queue.is_asleep = queue.jobs.is_empty() && !queue.is_closed;
            queue.is_asleep
        });
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn lock(&self) -> MutexGuard<'_, Queue<T>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One thread's jobs, in order. They end once it has been idle for long, and later ones go to the next thread.
pub(super) struct Jobs<T> {
    shared: Option<Arc<Shared<T>>>,
    idle_exit: Duration,
}

impl<T> Jobs<T> {
    /// The next job, if one is queued already.
    pub(super) fn try_next(&mut self) -> Option<T> {
        self.shared.as_ref()?.lock().jobs.pop_front()
    }
}

impl<T> Iterator for Jobs<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        let shared = self.shared.take()?;
        let mut queue = shared.wait(self.idle_exit.min(IDLE_EXIT));
        if queue.is_asleep && self.idle_exit > IDLE_EXIT {
            drop(queue);
            crate::trimmer::follow();
            queue = shared.wait(self.idle_exit - IDLE_EXIT);
        }
        let job = queue.jobs.pop_front();
        queue.has_thread = job.is_some();
        drop(queue);
        self.shared = job.is_some().then_some(shared);
        job
    }
}

type Spawn<T> = Box<dyn Fn(Jobs<T>) -> io::Result<JoinHandle<()>>>;

/// See the module. Once it is dropped, the thread finishes the queued jobs and exits.
pub(super) struct Worker<T> {
    shared: Arc<Shared<T>>,
    spawn: Spawn<T>,
    thread: Option<JoinHandle<()>>,
    idle_exit: Duration,
    /// It has jobs, and the system has refused a thread.
    is_starved: bool,
    refusals: LogThrottle,
}

impl<T: Send + 'static> Worker<T> {
    /// A panic of `body` is reported to the shard, which would otherwise wait forever for a response.
    pub(super) fn new(
        name: String,
        placement: Placement,
        inbox: InboxSender,
        body: impl FnOnce(Jobs<T>) + Clone + Send + 'static,
    ) -> Self {
        let spawn = Box::new(move |jobs| {
            let (reported, inbox, body) = (name.clone(), inbox.clone(), body.clone());
            placement.spawn_helper(name.clone(), move || {
                if catch_unwind(AssertUnwindSafe(|| body(jobs))).is_err() {
                    inbox.send(Message::WorkerPanicked(reported));
                }
            })
        });
        let queue = Queue { jobs: VecDeque::new(), has_thread: false, is_asleep: false, is_closed: false };
        let shared = Arc::new(Shared { queue: Mutex::new(queue), changed: Condvar::new() });
        Self { shared, spawn, thread: None, idle_exit: IDLE_EXIT, is_starved: false, refusals: LogThrottle::default() }
    }

    /// Keeps an idle thread for this long instead.
    pub(super) fn lingering(mut self, idle_exit: Duration) -> Self {
        self.idle_exit = idle_exit;
        self
    }

    pub(super) fn push(&mut self, job: T) {
        let mut queue = self.shared.lock();
        queue.jobs.push_back(job);
        let had_thread = std::mem::replace(&mut queue.has_thread, true);
        let was_asleep = std::mem::take(&mut queue.is_asleep);
        drop(queue);
        if !had_thread {
            self.start();
        } else if was_asleep {
            self.shared.changed.notify_one();
        }
    }

    /// Drops the jobs that have not started.
    pub(super) fn cancel_queued(&self) {
        self.shared.lock().jobs.clear();
    }

    fn start(&mut self) {
        let spawned = (self.spawn)(Jobs { shared: Some(self.shared.clone()), idle_exit: self.idle_exit });
        self.is_starved = spawned.is_err();
        match spawned {
            Ok(thread) => self.thread = Some(thread),
            Err(error) if self.refusals.permit().is_some() => {
                tracing::error!("cannot start a thread: {}; retrying", crate::os_error::explain(&error));
            }
            Err(_) => {}
        }
    }

    /// Starts a thread that was refused. Returns whether it is still missing.
    pub(super) fn retry(&mut self) -> bool {
        if self.is_starved {
            self.start();
        }
        self.is_starved
    }

    pub(super) fn queued(&self) -> usize {
        self.shared.lock().jobs.len()
    }

    /// Waits until the queued jobs are done.
    pub(super) fn finish(mut self) {
        let thread = self.thread.take();
        drop(self);
        // A panic of the body was caught and reported, so the join cannot fail.
        drop(thread.map(JoinHandle::join));
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        self.shared.lock().is_closed = true;
        self.shared.changed.notify_one();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::driver::{Driver, epoll::EpollDriver};
    use crate::inbox::inbox;

    pub(in crate::shard_loop) fn worker<T: Send + 'static>(
        body: impl FnOnce(Jobs<T>) + Clone + Send + 'static,
    ) -> Worker<T> {
        Worker::new("test".into(), Placement::here(), inbox(EpollDriver::new().unwrap().wake_handle(), 8).0, body)
    }

    #[test]
    fn a_cancelled_backlog_does_not_delay_the_end() {
        let (started, results) = channel();
        let gate = Arc::new(Mutex::new(()));
        let (closed, passed) = (gate.lock().unwrap(), gate.clone());
        let mut worker = worker(move |jobs| {
            for job in jobs {
                started.send(job).unwrap();
                drop(passed.lock());
            }
        });
        (0..3).for_each(|job| worker.push(job));
        assert_eq!(results.recv(), Ok(0));
        worker.cancel_queued();
        drop(closed);
        worker.finish();
        assert_eq!(results.try_iter().count(), 0);
    }

    #[test]
    fn jobs_keep_their_order_across_threads_that_exit() {
        let (done, results) = channel();
        let mut worker = worker(move |jobs| jobs.for_each(|job| done.send(job).unwrap())).lingering(Duration::ZERO);
        assert!(worker.thread.is_none());
        for job in 0..1_000 {
            worker.push(job);
            if job % 100 == 0 {
                worker.thread.take().unwrap().join().unwrap();
            }
        }
        worker.finish();
        assert!(results.iter().eq(0..1_000));
    }

    #[test]
    fn jobs_wait_while_the_system_refuses_a_thread() {
        let (done, results) = channel();
        let mut worker = worker(move |jobs| jobs.for_each(|job| done.send(job).unwrap()));
        let spawn = std::mem::replace(&mut worker.spawn, Box::new(|_| Err(io::ErrorKind::WouldBlock.into())));
        (0..3).for_each(|job| worker.push(job));
        assert!(worker.retry());
        worker.spawn = spawn;
        assert!(!worker.retry());
        worker.finish();
        assert!(results.iter().eq(0..3));
    }
}
