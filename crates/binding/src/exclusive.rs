//! Shares a reader or worker, whose methods need `&mut self`, among concurrent calls.

use std::pin::Pin;

use tokio::sync::{Mutex, MutexGuard, Notify};

/// Lets a commit or a close interrupt the wait for the next item. It holds `None` once it is closed.
pub(crate) struct Exclusive<T> {
    value: Mutex<Option<T>>,
    /// Only one wait competes for the value, so one notification frees it.
    waits: Mutex<()>,
    wanted: Notify,
}

type Wait<'a, R> = Pin<Box<dyn Future<Output = R> + Send + 'a>>;

impl<T> Exclusive<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Mutex::new(Some(value)), waits: Mutex::new(()), wanted: Notify::new() }
    }

    pub(crate) async fn lock(&self) -> MutexGuard<'_, Option<T>> {
        // The mutex is fair: queueing first puts this call ahead of the restarted wait.
        tokio::join!(biased; self.value.lock(), async { self.wanted.notify_one() }).0
    }

    /// Runs a cancel-safe wait, and restarts it after each interruption. Returns `None` after a close.
    pub(crate) async fn wait<R>(&self, start: fn(&mut T) -> Wait<'_, R>) -> Option<R> {
        let _turn = self.waits.lock().await;
        loop {
            let mut value = self.value.lock().await;
            let wait = start(value.as_mut()?);
            tokio::select! {
                biased;
                result = wait => return Some(result),
                () = self.wanted.notified() => {}
            }
        }
    }
}
