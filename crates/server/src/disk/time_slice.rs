//! Keeps a computing file worker from delaying the threads that serve clients.
//!
//! The scheduler often queues a waking thread behind a running one for the rest of its slice, even beside an idle CPU,
//! and a publish takes several wake-ups. A lower priority does not prevent that, and could starve the worker's flushes.

use std::cell::Cell;
use std::time::{Duration, Instant};

const SLICE: Duration = Duration::from_micros(25);

thread_local! {
    static ENDS: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Yields once per slice. The next slice is half as long as the wait, so that the worker advances on a saturated CPU.
pub(super) fn yield_if_over() {
    let now = Instant::now();
    if ENDS.get().is_none_or(|end| end <= now) {
        std::thread::yield_now();
        let waited = now.elapsed();
        ENDS.set(Some(now + waited + SLICE.max(waited / 2)));
    }
}
