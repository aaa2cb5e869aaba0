//! Requeues that count as failures, with `count_requeues`.
//!
//! Such a message becomes ready only when its failure is committed. Deliveries wait for that, so it keeps its place.

use super::changes::Changes;

#[derive(Default)]
pub(super) struct Returns {
    /// The messages whose failure is not decided yet.
    offsets: Vec<u64>,
    /// The last decision that counts one.
    decision: u64,
}

impl Returns {
    pub(super) fn add(&mut self, offsets: impl IntoIterator<Item = u64>) {
        self.offsets.extend(offsets);
    }

    pub(super) fn take(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.offsets)
    }

    /// The latest decision counts a requeue.
    pub(super) fn counted(&mut self, changes: &Changes) {
        self.decision = changes.decided();
    }

    pub(super) fn is_pending(&self, changes: &Changes) -> bool {
        !changes.is_committed(self.decision)
    }
}
