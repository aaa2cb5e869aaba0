//! Waking a driver from other threads.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{EventfdFlags, eventfd};

/// Interrupts a wait. Repeated signals coalesce.
pub(crate) trait Signal {
    /// Interrupts the current wait, or else the next one.
    fn signal(&self);
}

/// An eventfd. It is never read, because drivers get an event for each write.
#[derive(Debug)]
pub(crate) struct EventFd(OwnedFd);

impl EventFd {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }
}

impl AsRawFd for EventFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl Signal for EventFd {
    fn signal(&self) {
        // Fails only if the counter overflows, which takes longer than any machine runs.
        rustix::io::write(&self.0, &1u64.to_ne_bytes()).ok();
    }
}

/// Wakes a waiting driver. All wake-ups between two waits cost one system call.
#[derive(Debug)]
pub(crate) struct Wake<S = EventFd> {
    pub(super) signal: S,
    /// No signal is needed: one was sent, or the thread is awake, and [`Wake::arm`] has not been called since.
    pending: AtomicBool,
}

impl<S: Signal> Wake<S> {
    pub(crate) fn new(signal: S) -> Self {
        Self { signal, pending: AtomicBool::new(false) }
    }

    /// Call after queueing work for the driver's thread.
    pub(crate) fn wake(&self) {
        if !self.pending.swap(true, Ordering::SeqCst) {
            self.signal.signal();
        }
    }

    /// Call on the driver's thread when it is awake. Suppresses signals until [`Wake::arm`].
    pub(crate) fn disarm(&self) {
        self.pending.store(true, Ordering::SeqCst);
    }

    /// Call on the driver's thread *before* checking for work, so that work queued after the check wakes it.
    pub(crate) fn arm(&self) {
        self.pending.store(false, Ordering::SeqCst);
    }
}
