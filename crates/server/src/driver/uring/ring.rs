//! One shard's `io_uring`, and all of the `unsafe` code around it.
//!
//! The kernel uses an operation's memory and descriptor until its last completion, even if the connection has been
//! closed. So an [`Operation`] owns them, and stays in [`Ring::operations`] until then. Receives use [`Buffers`], which
//! live as long as the ring. No code outside this file can release any of them early.
//!
//! The ring is bound to the first thread that waits on it; no other thread may use it afterwards.

#![allow(unsafe_code, reason = "the kernel accesses memory asynchronously; each block has a SAFETY comment")]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::io;
use std::mem::{ManuallyDrop, size_of};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::time::{Duration, Instant};

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{BufRingEntry, CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode};
use lockgate_wire::ConnectionId;
use rustix::event::PollFlags;
use rustix::io::Errno;

use crate::driver::Wake;
use crate::driver::connections::MAX_CONNECTION_BYTES;
use crate::driver::outgoing::Outgoing;

/// The size of the submission queue. A full queue is submitted immediately.
const SUBMISSIONS: u32 = 1024;
/// The size of the completion queue. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;
/// The number and size of the provided receive buffers. Each is returned as soon as its completion is handled. A
/// receive that finds no buffer is resubmitted.
const BUFFERS: u16 = 512;
const BUFFER_BYTES: usize = 16 * 1024;
/// The id of the only buffer group.
const GROUP: u16 = 0;
/// How long dropping the ring waits for in-flight operations. Memory still in use after that is leaked.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one attempt to cancel waits. An operation that only waits for its socket ends at once.
const CANCEL_WAIT: Duration = Duration::from_millis(1);
/// The user data of the eventfd poll; operations use their index.
const WAKE_TOKEN: u64 = u64::MAX;

pub(super) struct Ring {
    ring: IoUring,
    /// In-flight operations by index. An index is reused after its last completion.
    operations: Vec<Option<Operation>>,
    free: Vec<usize>,
    buffers: ManuallyDrop<Buffers>,
    /// The buffer that the last completion borrowed.
    lent: Option<u16>,
    wake: Arc<Wake>,
    /// The eventfd poll is armed.
    is_wake_armed: bool,
    /// The ring is enabled, and thus bound to a thread.
    is_enabled: bool,
    /// Whether to use multishot receives with a byte limit. Kernels before 6.17 lack the limit, and get one receive per
    /// buffer.
    pub(super) uses_multishot: bool,
}

struct Operation {
    connection: ConnectionId,
    /// Keeps the descriptor open while the kernel may use it.
    socket: Arc<TcpStream>,
    job: Job,
}

enum Job {
    /// A multishot or single-buffer receive ([`Ring::uses_multishot`]).
    Receive { is_multishot: bool },
    /// The data being sent, and the iovecs that point into it.
    Send(Outgoing, Vec<Slice>),
    /// Waits for writability, for direct writes to the socket.
    PollWritable,
}

/// `struct iovec`. The address is an integer, because only the kernel dereferences it.
#[repr(C)]
struct Slice {
    address: usize,
    bytes: usize,
}

/// The result of an operation.
pub(super) enum Completion<'a> {
    /// Received bytes; empty means EOF. Unless `has_more` is set, the receive must be resubmitted.
    Received { bytes: &'a [u8], has_more: bool },
    /// Nothing was received, for lack of a buffer or of multishot support, or by a cancellation; the receive must be resubmitted.
    NotReceived,
    /// This many bytes of the queue were sent.
    Sent(Outgoing, usize),
    /// The socket is writable.
    Writable,
    /// The connection is broken.
    Failed,
}

impl Ring {
    /// Creates a ring. Fails if `io_uring` or a required feature is unavailable to this process.
    pub(super) fn new(wake: Arc<Wake>) -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_r_disabled()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(COMPLETIONS)
            .build(SUBMISSIONS)?;
        let mut buffers = Buffers::new();
        // SAFETY: the memory is page-aligned and large enough for this many entries. It is freed only when no receive
        // is in flight, after which the kernel selects no more buffers (see `drop`).
        unsafe { ring.submitter().register_buf_ring_with_flags(buffers.start.as_ptr() as u64, BUFFERS, GROUP, 0)? };
        (0..BUFFERS).for_each(|buffer| buffers.provide(buffer));
        Ok(Self {
            ring,
            operations: Vec::new(),
            free: Vec::new(),
            buffers: ManuallyDrop::new(buffers),
            lent: None,
            wake,
            is_wake_armed: false,
            is_enabled: false,
            uses_multishot: true,
        })
    }

    /// Queues a receive of at most [`MAX_CONNECTION_BYTES`].
    pub(super) fn receive(&mut self, connection: ConnectionId, socket: &Arc<TcpStream>) -> io::Result<()> {
        let fd = Fd(socket.as_raw_fd());
        let entry = match self.uses_multishot {
            true => opcode::RecvMulti::new(fd, GROUP).total_len(MAX_CONNECTION_BYTES as u32).build(),
            false => opcode::Recv::new(fd, ptr::null_mut(), 0).buf_group(GROUP).build().flags(Flags::BUFFER_SELECT),
        };
        let job = Job::Receive { is_multishot: self.uses_multishot };
        self.push(entry, Operation { connection, socket: socket.clone(), job })
    }

    /// Queues a write of the front of the queue. The completion returns the queue.
    pub(super) fn send(
        &mut self,
        connection: ConnectionId,
        socket: &Arc<TcpStream>,
        queue: Outgoing,
    ) -> io::Result<()> {
        let slices: Vec<Slice> =
            queue.slices().map(|bytes| Slice { address: bytes.as_ptr() as usize, bytes: bytes.len() }).collect();
        let entry = opcode::Writev::new(Fd(socket.as_raw_fd()), slices.as_ptr().cast(), slices.len() as u32).build();
        self.push(entry, Operation { connection, socket: socket.clone(), job: Job::Send(queue, slices) })
    }

    /// Queues a poll for writability.
    pub(super) fn poll_writable(&mut self, connection: ConnectionId, socket: &Arc<TcpStream>) -> io::Result<()> {
        let entry = opcode::PollAdd::new(Fd(socket.as_raw_fd()), PollFlags::OUT.bits().into()).build();
        self.push(entry, Operation { connection, socket: socket.clone(), job: Job::PollWritable })
    }

    /// Cancels a socket's operations. Each still has its completion, which may be a success.
    pub(super) fn cancel(&mut self, socket: &TcpStream) -> io::Result<()> {
        self.enter(Some(Duration::ZERO))?;
        let operations = CancelBuilder::fd(Fd(socket.as_raw_fd())).all();
        match self.ring.submitter().register_sync_cancel(Some(CANCEL_WAIT.into()), operations) {
            Err(error) if error.kind() != io::ErrorKind::NotFound && !is_transient(&error) => Err(error),
            _ => self.enter(Some(CANCEL_WAIT)),
        }
    }

    fn push(&mut self, entry: Entry, operation: Operation) -> io::Result<()> {
        if self.ring.submission().is_full() {
            self.enter(Some(Duration::ZERO))?;
        }
        let number = self.free.last().copied().unwrap_or(self.operations.len());
        // SAFETY: the entry refers only to the operation's socket, its slices and the queue that they point into. All
        // of these are on the heap, so they do not move with the operation, and they are not touched until `next` has
        // seen the last completion. Queued bytes are immutable.
        let pushed = unsafe { self.ring.submission().push(&entry.user_data(number as u64)) };
        // The queue can still be full only if the kernel lacked memory for the submission.
        pushed.map_err(|_| io::ErrorKind::OutOfMemory)?;
        match self.free.pop() {
            Some(_) => self.operations[number] = Some(operation),
            None => self.operations.push(Some(operation)),
        }
        Ok(())
    }

    /// Submits the queued entries, and waits for a completion or the timeout. With a zero timeout and nothing to submit
    /// or reap, no system call is made.
    pub(super) fn enter(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if !self.is_enabled {
            self.ring.submitter().register_enable_rings()?;
            self.is_enabled = true;
        }
        if !self.is_wake_armed {
            self.arm_wake();
        }
        // Without the eventfd poll, a wake-up would be missed, so do not sleep.
        let timeout = if self.is_wake_armed { timeout } else { Some(Duration::ZERO) };
        let entered = match timeout {
            None => self.ring.submit_and_wait(1),
            Some(Duration::ZERO) => {
                let queue = self.ring.submission();
                let is_idle = queue.is_empty() && !queue.taskrun() && !queue.cq_overflow();
                drop(queue);
                if is_idle { Ok(0) } else { self.ring.submit() }
            }
            Some(timeout) => {
                let timeout = Timespec::from(timeout);
                self.ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&timeout))
            }
        };
        match entered {
            // A timeout, a signal or a temporary lack of resources. Pending entries are submitted by the next call.
            Err(error) if is_transient(&error) => Ok(()),
            entered => entered.map(drop),
        }
    }

    /// Arms a multishot poll of the eventfd, so that each wake-up posts a completion. If the submission queue is full,
    /// the next wait retries.
    fn arm_wake(&mut self) {
        let entry = opcode::PollAdd::new(Fd(self.wake.signal.as_raw_fd()), PollFlags::IN.bits().into()).multi(true);
        // SAFETY: the entry refers to no memory, and the eventfd lives as long as the ring.
        self.is_wake_armed = unsafe { self.ring.submission().push(&entry.build().user_data(WAKE_TOKEN)) }.is_ok();
    }

    /// The next completion. Returns the previous completion's buffer to the kernel.
    pub(super) fn next(&mut self) -> Option<(ConnectionId, Completion<'_>)> {
        if let Some(buffer) = self.lent.take() {
            self.buffers.provide(buffer);
        }
        loop {
            let completion = self.ring.completion().next()?;
            let has_more = cqueue::more(completion.flags());
            if completion.user_data() == WAKE_TOKEN {
                self.is_wake_armed &= has_more;
                continue;
            }
            let number = completion.user_data() as usize;
            let result = usize::try_from(completion.result())
                .map_err(|_| Errno::from_raw_os_error(completion.result().saturating_neg()));
            self.lent = cqueue::buffer_select(completion.flags());
            return Some(self.done(number, result, has_more));
        }
    }

    fn done(&mut self, number: usize, result: Result<usize, Errno>, has_more: bool) -> (ConnectionId, Completion<'_>) {
        const IN_FLIGHT: &str = "a completion refers to an in-flight operation";
        let connection = self.operations[number].as_ref().expect(IN_FLIGHT).connection;
        if has_more {
            return (connection, self.received(result, has_more));
        }
        let operation = self.operations[number].take().expect(IN_FLIGHT);
        self.free.push(number);
        let done = match (operation.job, result) {
            // Every multishot receive submitted before the first rejection fails this way.
            (Job::Receive { is_multishot: true }, Err(Errno::INVAL)) => {
                self.uses_multishot = false;
                Completion::NotReceived
            }
            (Job::Receive { .. }, result) => self.received(result, has_more),
            (Job::Send(queue, slices), Ok(bytes @ 1..)) => {
                drop(slices);
                Completion::Sent(queue, bytes)
            }
            (Job::Send(queue, _), Err(Errno::CANCELED | Errno::INTR)) => Completion::Sent(queue, 0),
            (Job::PollWritable, Ok(_) | Err(Errno::CANCELED)) => Completion::Writable,
            (Job::Send(..), Ok(0)) | (_, Err(_)) => Completion::Failed,
        };
        (connection, done)
    }

    fn received(&self, result: Result<usize, Errno>, has_more: bool) -> Completion<'_> {
        match (result, self.lent) {
            (Ok(count @ 1..), Some(buffer)) => {
                Completion::Received { bytes: self.buffers.filled(buffer, count), has_more }
            }
            (Ok(_), _) => Completion::Received { bytes: &[], has_more },
            (Err(Errno::NOBUFS | Errno::CANCELED), _) => Completion::NotReceived,
            (Err(_), _) => Completion::Failed,
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::TIME | Errno::INTR | Errno::BUSY | Errno::AGAIN))
}

impl Drop for Ring {
    /// Aborts the in-flight operations, and waits until the kernel has released them.
    fn drop(&mut self) {
        for operation in self.operations.iter().flatten() {
            // Fails only if the socket is already disconnected.
            drop(operation.socket.shutdown(Shutdown::Both));
        }
        let begin = Instant::now();
        while self.free.len() < self.operations.len() {
            let left = DROP_TIMEOUT.saturating_sub(begin.elapsed());
            if left.is_zero() || self.enter(Some(left)).is_err() {
                tracing::error!(
                    "the kernel still uses a closed shard's memory after {DROP_TIMEOUT:?}; it stays allocated"
                );
                std::mem::forget(std::mem::take(&mut self.operations));
                return;
            }
            while self.next().is_some() {}
        }
        // SAFETY: the buffers are dropped only here, and no operation that could use them is in flight.
        unsafe { ManuallyDrop::drop(&mut self.buffers) };
    }
}

/// The provided-buffer ring, followed by the buffers that the kernel receives into.
///
/// The kernel owns a buffer from when it is provided until a completion returns it. This process then owns it until it
/// is provided again.
struct Buffers {
    start: NonNull<u8>,
    /// The ring's tail: the number of buffers ever provided, modulo 2^16.
    tail: u16,
}

// SAFETY: plain memory with one owner.
unsafe impl Send for Buffers {}

impl Buffers {
    const RING_BYTES: usize = BUFFERS as usize * size_of::<BufRingEntry>();
    /// The largest page size of any platform; the ring must be page-aligned.
    const PAGE_BYTES: usize = 64 * 1024;

    const LAYOUT: Layout = {
        assert!(BUFFERS.is_power_of_two(), "the kernel requires a power of two");
        match Layout::from_size_align(Self::RING_BYTES + BUFFERS as usize * BUFFER_BYTES, Self::PAGE_BYTES) {
            Ok(layout) => layout,
            Err(_) => panic!("the size is far from any limit"),
        }
    };

    fn new() -> Self {
        // SAFETY: the layout has a size above 0.
        let start = NonNull::new(unsafe { alloc_zeroed(Self::LAYOUT) });
        Self { start: start.unwrap_or_else(|| handle_alloc_error(Self::LAYOUT)), tail: 0 }
    }

    fn of(&self, buffer: u16) -> NonNull<u8> {
        assert!(buffer < BUFFERS, "there is no buffer {buffer}");
        // SAFETY: the allocation holds this many buffers after the ring entries.
        unsafe { self.start.add(Self::RING_BYTES + usize::from(buffer) * BUFFER_BYTES) }
    }

    /// Hands a buffer to the kernel.
    fn provide(&mut self, buffer: u16) {
        let address = self.of(buffer).as_ptr() as u64;
        let entries = self.start.cast::<BufRingEntry>();
        // SAFETY: the index is within the ring, which is aligned and zeroed, so the entry is valid. The kernel does not
        // read it before the new tail is published. There are as many entries as buffers, so no unconsumed entry is
        // overwritten.
        let entry = unsafe { entries.add(usize::from(self.tail % BUFFERS)).as_mut() };
        entry.set_addr(address);
        entry.set_len(BUFFER_BYTES as u32);
        entry.set_bid(buffer);
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: the ring's first entry, and all entries before the tail are written.
        unsafe { BufRingEntry::publish_tail(entries.as_ptr(), self.tail) };
    }

    /// The bytes that the kernel has written to a buffer.
    fn filled(&self, buffer: u16, bytes: usize) -> &[u8] {
        assert!(bytes <= BUFFER_BYTES, "{bytes} bytes in a buffer of {BUFFER_BYTES}");
        // SAFETY: a completion returned the buffer, so the kernel has written these bytes and does not touch them until
        // `provide`, which cannot be called during this borrow.
        unsafe { std::slice::from_raw_parts(self.of(buffer).as_ptr(), bytes) }
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with this layout.
        unsafe { dealloc(self.start.as_ptr(), Self::LAYOUT) };
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::driver::EventFd;
    use crate::not_run::not_run;

    #[test]
    fn all_rejected_multishot_receives_fall_back_on_an_older_kernel() {
        let mut ring = match Ring::new(Arc::new(Wake::new(EventFd::new().unwrap()))) {
            Ok(ring) => ring,
            Err(error) => return not_run(&format!("a ring of io_uring: {error}")),
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        // These are never submitted; the test plays the kernel's part.
        (1..=2).for_each(|connection| ring.receive(ConnectionId(connection), &socket).unwrap());
        for number in 0..2 {
            assert!(matches!(ring.done(number, Err(Errno::INVAL), false).1, Completion::NotReceived));
        }
        assert!(!ring.uses_multishot);
        ring.receive(ConnectionId(1), &socket).unwrap();
        let number = ring.operations.iter().position(Option::is_some).unwrap();
        assert!(
            matches!(ring.done(number, Err(Errno::INVAL), false).1, Completion::Failed),
            "the fallback is not retried"
        );
    }
}
