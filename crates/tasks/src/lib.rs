//! Calls, timers and retries for the protocol frontends and the backup coordinator.
//!
//! Their logic is `async`, but there is no executor, waker, I/O or system clock, so the simulator can run it. After every
//! event the owner:
//!
//! 1. passes any response to [`Calls::complete`];
//! 2. calls [`Clock::start_poll`], and polls each of its [`Task`]s;
//! 3. takes the requests from [`Calls::next_request`], and sets its timer to [`Clock::wake_at`].

mod calls;
mod clock;
mod native;
mod retry;
mod task;
#[cfg(test)]
mod tests;

pub use self::calls::{Call, Calls, Weight};
pub use self::clock::Clock;
pub use self::native::{TypedCall, body};
pub use self::retry::{Backoff, RetryPolicy};
pub use self::task::{Task, concurrently, poll_until};
