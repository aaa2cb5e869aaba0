//! The bounds that the scripts of one block share.
//!
//! Steps bound ordinary loops on any machine. CPU time bounds the rest, since one instruction can compare or copy
//! megabytes. Neither depends on the machine's load.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use lockgate_wire::cache::{MAX_LARGE_REPLY_BYTES, MAX_TRANSACTION_BYTES};
use lockgate_wire::transaction::Budget;
use lockgate_wire::{Error, ErrorKind};

use super::execution::Stop;

/// Lua instructions, and comparable work in library functions, per microsecond of the budget.
const STEPS_PER_US: u64 = 10;

pub(super) struct Meter {
    cpu_time: fn() -> Duration,
    budget: Cell<Budget>,
    accepts_large_reply: Cell<bool>,
    started: Cell<Duration>,
    steps: Cell<usize>,
    /// Once set, every further step fails, so a script cannot catch it and continue.
    aborted: RefCell<Option<Error>>,
}

fn exceeded(limit: String) -> Error {
    let message =
        format!("the transaction or script exceeded its limit of {limit}, and had no effect; do less in one call");
    Error::new(ErrorKind::RequestTooLarge, message)
}

fn out_of_time(limit: String) -> Error {
    let mut error = exceeded(limit);
    error.message.push_str(", or raise cache.script_timeout");
    error
}

pub(super) fn out_of_memory() -> Error {
    exceeded("memory".into())
}

/// The error beneath the callbacks that it has passed through.
pub(super) fn cause(error: &mlua::Error) -> &mlua::Error {
    if let mlua::Error::CallbackError { cause: inner, .. } = error { cause(inner) } else { error }
}

pub(super) fn message(error: &mlua::Error) -> String {
    match cause(error) {
        mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

impl From<mlua::Error> for Stop {
    fn from(error: mlua::Error) -> Self {
        Self::Abort(match cause(&error) {
            mlua::Error::MemoryError(_) => out_of_memory(),
            other => Error::new(ErrorKind::InvalidRequest, format!("the script had no effect: {}", message(other))),
        })
    }
}

impl Meter {
    pub(super) fn new(cpu_time: fn() -> Duration) -> Self {
        Self {
            cpu_time,
            budget: Cell::default(),
            accepts_large_reply: Cell::default(),
            started: Cell::default(),
            steps: Cell::default(),
            aborted: RefCell::default(),
        }
    }

    pub(super) fn restart(&self, budget: Budget, accepts_large_reply: bool) {
        self.budget.set(budget);
        self.accepts_large_reply.set(accepts_large_reply);
        self.started.set((self.cpu_time)());
        self.steps.set(0);
        self.aborted.take();
    }

    pub(super) fn is_inline(&self) -> bool {
        self.budget.get().is_inline
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.budget.get().memory_bytes
    }

    pub(super) fn reply_bytes(&self) -> usize {
        let max = if self.accepts_large_reply.get() { MAX_LARGE_REPLY_BYTES } else { MAX_TRANSACTION_BYTES };
        self.memory_bytes().clamp(MAX_TRANSACTION_BYTES, max)
    }

    pub(super) fn check_time(&self) -> Result<(), Error> {
        let max = Duration::from_micros(self.budget.get().time_us);
        if self.elapsed() > max { Err(out_of_time(format!("{} ms of CPU time", max.as_millis()))) } else { Ok(()) }
    }

    pub(super) fn elapsed(&self) -> Duration {
        (self.cpu_time)().saturating_sub(self.started.get())
    }

    pub(super) fn charge(&self, steps: usize) -> mlua::Result<()> {
        self.steps.set(self.steps.get().saturating_add(steps));
        let max = self.budget.get().time_us * STEPS_PER_US;
        if self.steps.get() as u64 > max {
            return Err(self.abort(out_of_time(format!("{max} steps"))));
        }
        self.check_time().map_err(|error| self.abort(error))
    }

    /// Charges a step whose time the memory limit bounds, mostly without reading the clock.
    pub(super) fn count(&self) -> mlua::Result<()> {
        /// A power of two, so that the count of an aborted block is due.
        const CHECKED_EVERY: usize = 64;
        if self.steps.get() % CHECKED_EVERY == CHECKED_EVERY - 1 {
            return self.charge(1);
        }
        self.steps.set(self.steps.get() + 1);
        Ok(())
    }

    /// Bounds a buffer that Lua's allocator does not see.
    pub(super) fn check_size(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.memory_bytes() / 2 { Err(self.abort(out_of_memory())) } else { Ok(()) }
    }

    /// Ends the block. Returns the error that unwinds the script.
    pub(super) fn abort(&self, error: Error) -> mlua::Error {
        self.steps.set(usize::MAX);
        mlua::Error::runtime(&self.aborted.borrow_mut().get_or_insert(error).message)
    }

    pub(super) fn verdict(&self) -> Result<(), Error> {
        self.aborted.borrow().clone().map_or(Ok(()), Err)
    }
}
