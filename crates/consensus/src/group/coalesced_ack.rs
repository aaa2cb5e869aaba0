//! The responses to coalesced heartbeats, which renew the leases of quiesced groups without visiting them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use lockgate_wire::MonoTime;

/// The latest response of one remote host, shared by the groups that are quiesced with it. Only their shard uses it. It
/// is atomic because a group may move to another shard after it has woken.
#[derive(Default)]
pub(crate) struct CoalescedAck {
    sent: AtomicU64,
    received: AtomicU64,
}

impl CoalescedAck {
    /// The groups that the response excludes must have woken before.
    pub(crate) fn record(&self, sent: MonoTime, now: MonoTime) {
        self.sent.fetch_max(sent.0, Relaxed);
        self.received.store(now.0, Relaxed);
    }

    /// When the acknowledged heartbeat was sent, if there was a response.
    pub(super) fn sent(&self) -> Option<MonoTime> {
        Some(MonoTime(self.sent.load(Relaxed))).filter(|sent| sent.0 > 0)
    }

    pub(super) fn received(&self) -> MonoTime {
        MonoTime(self.received.load(Relaxed))
    }
}
