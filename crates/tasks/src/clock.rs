//! The time of the current poll, and the earliest time that any task waits for.

use std::cell::Cell;

use lockgate_wire::MonoTime;

use crate::poll_until;

/// Timers last for one poll: a waiting task sets its own again, and a dropped task leaves none behind.
#[derive(Default)]
pub struct Clock {
    now: Cell<MonoTime>,
    wake_at: Cell<Option<MonoTime>>,
}

impl Clock {
    /// A clock without a timer.
    pub fn new(now: MonoTime) -> Self {
        Self { now: now.into(), wake_at: Cell::default() }
    }

    /// Sets the time and clears the timer. Every task has to be polled next.
    pub fn start_poll(&self, now: MonoTime) {
        self.now.set(now);
        self.wake_at.set(None);
    }

    /// The time of the current poll.
    pub fn now(&self) -> MonoTime {
        self.now.get()
    }

    /// When the tasks have to be polled without another event.
    pub fn wake_at(&self) -> Option<MonoTime> {
        self.wake_at.get()
    }

    /// Whether the time has come. If not, the tasks are polled again then.
    pub fn has_reached(&self, at: MonoTime) -> bool {
        if at > self.now() {
            self.wake_at.set(Some(self.wake_at().map_or(at, |earlier| earlier.min(at))));
        }
        at <= self.now()
    }

    /// Waits until the condition holds or the deadline has passed. The condition is checked in every poll.
    pub async fn until(&self, deadline: MonoTime, holds: impl Fn() -> bool) {
        poll_until(|| (holds() || self.has_reached(deadline)).then_some(())).await;
    }

    /// Waits for this long.
    pub async fn sleep(&self, ms: u64) {
        self.until(self.now().plus_ms(ms), || false).await;
    }
}
