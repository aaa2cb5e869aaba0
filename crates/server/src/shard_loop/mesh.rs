//! A shard's messages for the other shards. Each gets the frames of one step as one message, with at most one
//! wake-up.

use std::sync::Arc;

use lockgate_engine::MeshFrame;
use lockgate_wire::ShardId;

use super::outbox::Outbox;
use crate::inbox::{InboxSender, Message};

struct Destination {
    batch: Vec<MeshFrame>,
    /// The messages that found its inbox full.
    overflow: Outbox<Message>,
    is_pending: bool,
    /// One of the pending messages cannot wait for the shard's next round.
    needs_waking: bool,
}

/// See the module.
pub(super) struct Mesh {
    own: ShardId,
    inboxes: Arc<[InboxSender]>,
    destinations: Vec<Destination>,
    /// The shards that the next flush concerns, so that its cost does not grow with the shard count.
    pending: Vec<usize>,
}

impl Mesh {
    pub(super) fn new(own: ShardId, inboxes: Arc<[InboxSender]>) -> Self {
        let idle =
            |_| Destination { batch: Vec::new(), overflow: Outbox::new(), is_pending: false, needs_waking: false };
        Self { own, destinations: inboxes.iter().map(idle).collect(), inboxes, pending: Vec::new() }
    }

    pub(super) fn own_inbox(&self) -> &InboxSender {
        &self.inboxes[usize::from(self.own.0)]
    }

    pub(super) fn send_frame(&mut self, to: ShardId, frame: MeshFrame) {
        let at = self.mark_pending(to);
        self.destinations[at].needs_waking |= frame.is_urgent();
        self.destinations[at].batch.push(frame);
    }

    /// Sends a message behind the frames so far.
    pub(super) fn send(&mut self, to: ShardId, message: Message) {
        let at = self.mark_pending(to);
        self.destinations[at].needs_waking = true;
        self.close_batch(at);
        self.put(at, message);
    }

    fn mark_pending(&mut self, to: ShardId) -> usize {
        let at = usize::from(to.0);
        if !std::mem::replace(&mut self.destinations[at].is_pending, true) {
            self.pending.push(at);
        }
        at
    }

    fn close_batch(&mut self, at: usize) {
        let frames = std::mem::take(&mut self.destinations[at].batch);
        if !frames.is_empty() {
            self.put(at, Message::Mesh { from: self.own, frames });
        }
    }

    fn put(&mut self, at: usize, message: Message) {
        self.destinations[at].overflow.push(message, |message| self.inboxes[at].try_put(message));
    }

    /// Delivers what the inboxes have space for, and wakes their shards.
    #[inline]
    pub(super) fn flush(&mut self) {
        if !self.pending.is_empty() {
            self.flush_pending();
        }
    }

    #[inline(never)]
    fn flush_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.retain(|&at| {
            self.close_batch(at);
            let Destination { overflow, is_pending, needs_waking, .. } = &mut self.destinations[at];
            overflow.retry(|message| self.inboxes[at].try_put(message));
            *is_pending = overflow.len() > 0;
            if std::mem::replace(needs_waking, *is_pending) || *is_pending {
                self.inboxes[at].wake();
            }
            *is_pending
        });
        self.pending = pending;
    }

    /// The messages that have found an inbox full.
    pub(super) fn waiting(&self) -> u64 {
        self.pending.iter().map(|at| self.destinations[*at].overflow.len() as u64).sum()
    }
}
