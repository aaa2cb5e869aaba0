//! The I/O thread, and the state that a forked child must not touch.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::{io, process, thread};

use tokio::runtime::{Builder, Handle};

use crate::failure::Failure;

/// The process id if it cannot change, otherwise 0.
static FIXED_ID: AtomicU32 = AtomicU32::new(0);

/// Saves the system calls that detect a fork, for a host that never runs in a forked child.
pub fn assume_no_forks() {
    FIXED_ID.store(process::id(), Ordering::Relaxed);
}

fn process_id() -> u32 {
    Some(FIXED_ID.load(Ordering::Relaxed)).filter(|id| *id > 0).unwrap_or_else(process::id)
}

/// A value that only the process that created it uses or drops. A forked child has no I/O thread, may inherit its
/// locks in the locked state, and shares its sockets with the parent.
pub(crate) struct ProcessLocal<T> {
    value: Option<T>,
    owner: u32,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Some(value), owner: process_id() }
    }

    pub(crate) fn get(&self) -> Result<&T, Failure> {
        self.value.as_ref().filter(|_| self.owner == process_id()).ok_or_else(Failure::forked)
    }

    pub(crate) fn get_mut(&mut self) -> Result<&mut T, Failure> {
        self.value.as_mut().filter(|_| self.owner == process_id()).ok_or_else(Failure::forked)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.owner != process_id() {
            std::mem::forget(self.value.take());
        }
    }
}

/// Returns this process's runtime, starting its thread on first use.
pub(crate) fn runtime() -> io::Result<Handle> {
    // Python calls this with the interpreter lock, which `os.fork` needs too, so a child never finds it locked.
    static RUNTIME: Mutex<Option<ProcessLocal<Handle>>> = Mutex::new(None);
    let mut current = RUNTIME.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(Ok(handle)) = current.as_ref().map(ProcessLocal::get) {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().name("lockgate-io".into()).spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    *current = Some(ProcessLocal::new(handle.clone()));
    Ok(handle)
}
