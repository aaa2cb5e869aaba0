//! The queue between logging threads and the writer thread. Logging never blocks, because shards log and standard error
//! may be blocked for hours.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The queue's capacity. Further lines are dropped and counted.
const WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long a flush waits for the queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// A multi-producer queue of lines with one writer thread.
pub(super) struct LineQueue {
    queue: Mutex<Queue>,
    /// Signalled when a line is queued.
    on_queued: Condvar,
    /// Signalled when a line is written.
    on_written: Condvar,
}

struct Queue {
    waiting: VecDeque<Box<[u8]>>,
    waiting_bytes: usize,
    /// Lines dropped after those in the queue. A gap marker will replace them; until it is written, new lines are
    /// dropped too.
    missing: u64,
    /// All lines that were dropped or could not be written.
    dropped: u64,
    /// The number of lines accepted, including gap markers.
    accepted: u64,
    /// The number of those that have been written.
    written: u64,
}

impl LineQueue {
    pub(super) const fn new() -> Self {
        let queue =
            Queue { waiting: VecDeque::new(), waiting_bytes: 0, missing: 0, dropped: 0, accepted: 0, written: 0 };
        Self { queue: Mutex::new(queue), on_queued: Condvar::new(), on_written: Condvar::new() }
    }

    /// Queues a line, or drops it if the queue is full.
    pub(super) fn push(&self, line: &[u8]) {
        let mut queue = self.queue();
        if queue.missing > 0 || queue.waiting_bytes + line.len() > WAITING_BYTES_MAX {
            queue.accepted += u64::from(queue.missing == 0);
            queue.missing += 1;
            queue.dropped += 1;
        } else {
            queue.accepted += 1;
            queue.waiting_bytes += line.len();
            queue.waiting.push_back(line.into());
        }
        drop(queue);
        self.on_queued.notify_one();
    }

    /// Writes lines forever. `gap` formats the marker for a number of dropped lines.
    pub(super) fn write_to(&self, mut out: impl Write, gap: impl Fn(u64) -> String) {
        loop {
            self.write_next(&mut out, &gap);
        }
    }

    fn write_next(&self, out: &mut impl Write, gap: &impl Fn(u64) -> String) {
        let is_idle = |queue: &mut Queue| queue.written == queue.accepted;
        let mut queue = self.on_queued.wait_while(self.queue(), is_idle).unwrap_or_else(PoisonError::into_inner);
        let next = queue.waiting.pop_front();
        let line = match next {
            Some(line) => {
                queue.waiting_bytes -= line.len();
                line
            }
            None => gap(std::mem::take(&mut queue.missing)).into_bytes().into_boxed_slice(),
        };
        drop(queue);
        let is_written = out.write_all(&line).is_ok();
        let mut queue = self.queue();
        queue.written += 1;
        queue.dropped += u64::from(!is_written);
        drop(queue);
        self.on_written.notify_all();
    }

    /// Waits until the queued lines are written. The wait is bounded, since the output may be blocked.
    pub(super) fn flush(&self) {
        let queue = self.queue();
        let last = queue.accepted;
        drop(self.on_written.wait_timeout_while(queue, FLUSH_TIMEOUT, |queue| queue.written < last));
    }

    /// The number of lines that were dropped.
    pub(super) fn dropped(&self) -> u64 {
        self.queue().dropped
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // No critical section leaves the queue inconsistent, so poisoning can be ignored.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Instant;

    use crossbeam_channel::{Receiver, Sender, unbounded};

    use super::*;

    /// An output that accepts one line per permit.
    struct Reader {
        permits: Receiver<()>,
        read: Sender<String>,
    }

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.permits.recv().map_err(io::Error::other)?;
            self.read.send(String::from_utf8_lossy(line).into_owned()).map_err(io::Error::other)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A queue, the sender of permits for its output, and the lines written.
    fn lines() -> (&'static LineQueue, Sender<()>, Receiver<String>) {
        let lines: &'static LineQueue = Box::leak(Box::new(LineQueue::new()));
        let ((permit, permits), (read, has_read)) = (unbounded(), unbounded());
        let reader = Reader { permits, read };
        std::thread::spawn(move || lines.write_to(reader, |missing| format!("{missing} are missing")));
        (lines, permit, has_read)
    }

    #[test]
    fn a_blocked_output_drops_lines_and_marks_the_gap() {
        let (lines, permit, has_read) = lines();
        let line = |number: u64| format!("{number:01000}");
        let total = 2 * WAITING_BYTES_MAX as u64 / 1000;
        (0..total).for_each(|number| lines.push(line(number).as_bytes()));
        let dropped = lines.dropped();
        assert!((1..total).contains(&dropped), "{dropped} of {total}");
        (0..=total).for_each(|_| permit.send(()).unwrap());
        lines.flush();
        lines.push(b"the next");
        lines.flush();
        let gap = [format!("{dropped} are missing"), "the next".to_owned()];
        assert!(has_read.try_iter().eq((0..total - dropped).map(line).chain(gap)));
        assert_eq!(lines.dropped(), dropped);
    }

    #[test]
    fn flush_waits_for_queued_lines_until_its_timeout() {
        let (lines, permit, has_read) = lines();
        lines.push(b"the last words");
        let begin = Instant::now();
        lines.flush();
        assert!(begin.elapsed() >= FLUSH_TIMEOUT && has_read.is_empty());
        permit.send(()).unwrap();
        lines.flush();
        assert_eq!(has_read.try_recv().unwrap(), "the last words");
    }
}
