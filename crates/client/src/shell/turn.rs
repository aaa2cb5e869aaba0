//! Cooperative scheduling by bytes, for the tasks that receive and decode records.
//!
//! Tokio's budget counts operations. With large batches, a connection would receive a whole credit window before the
//! reader decodes any of it, and the reader would decode all of it before its credit is sent, while the broker idles.

/// Small enough that received bytes are decoded while they are in the CPU's cache.
const RECEIVE_BYTES: usize = 512 * 1024;

/// The bytes that a task has handled since it last yielded.
pub(super) struct Turn {
    bytes: usize,
    max_bytes: usize,
}

impl Turn {
    pub(super) const RECEIVING: Self = Self { bytes: 0, max_bytes: RECEIVE_BYTES };
    /// Longer, so that a reader keeps up with its connection.
    pub(super) const DECODING: Self = Self { bytes: 0, max_bytes: 4 * RECEIVE_BYTES };

    pub(super) fn charge(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Cancel-safe.
    pub(super) async fn yield_if_over(&mut self) {
        if self.bytes >= self.max_bytes {
            self.bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}
