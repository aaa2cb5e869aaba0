//! Batches the acknowledgements of a busy worker. One by one, each would wake the I/O thread and cost a request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lockgate_client::Message;

/// The longest wait for a batch to fill. The I/O thread enforces it, because the next handler may block the host.
const LINGER: Duration = Duration::from_millis(1);
/// A batch is this fraction of the prefetch, so that deliveries continue while it fills.
const PREFETCH_DIVISOR: usize = 4;

pub(crate) struct Acks {
    batch_size: usize,
    state: Mutex<State>,
    /// Keeps a close from overtaking a batch that another thread has taken.
    flushing: Mutex<()>,
}

#[derive(Default)]
struct State {
    messages: Vec<Message>,
    /// The worker waits for a message, which may depend on these acknowledgements.
    is_starved: bool,
    has_timer: bool,
}

impl Acks {
    pub(crate) fn new(prefetch: u32) -> Arc<Self> {
        let batch_size = (prefetch as usize / PREFETCH_DIVISOR).max(1);
        Arc::new(Self { batch_size, state: Mutex::default(), flushing: Mutex::default() })
    }

    pub(crate) fn push(self: Arc<Self>, message: Message) {
        let mut state = self.lock();
        if state.is_starved || self.batch_size == 1 {
            return drop(message.ack());
        }
        state.messages.push(message);
        let is_full = state.messages.len() == self.batch_size;
        if is_full || !std::mem::replace(&mut state.has_timer, true) {
            drop(state);
            tokio::spawn(async move {
                if !is_full {
                    tokio::time::sleep(LINGER).await;
                    self.lock().has_timer = false;
                }
                self.flush();
            });
        }
    }

    pub(crate) fn set_starved(&self, is_starved: bool) {
        self.lock().is_starved = is_starved;
        if is_starved {
            self.flush();
        }
    }

    pub(crate) fn flush(&self) {
        let _flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        let messages = std::mem::take(&mut self.lock().messages);
        messages.into_iter().for_each(|message| drop(message.ack()));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
