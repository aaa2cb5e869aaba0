//! Until when a partition's leader is certain to keep this worker's leases.
//!
//! The leader gives them to another worker a reconnect grace after the connection is closed, or a silence grace after
//! any other failure. The application has to learn that first, without any message from the leader.

use lockgate_wire::{MonoTime, proto};

/// Both graces of a broker that reports none.
const DEFAULT_GRACE_MS: u32 = 5_000;
/// The leader is probed after this fraction of the silence grace, so that most of it is left for a failover.
const PROBE_DIVISOR: u64 = 8;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Contact {
    reconnect_grace_ms: u64,
    silence_grace_ms: u64,
    /// When the last Extend that got a response was sent.
    confirmed_at: MonoTime,
    probed_at: MonoTime,
    /// When the first and the last connection since then were closed.
    closed_at: Option<(MonoTime, MonoTime)>,
}

impl Contact {
    /// `is_first`: the worker has no other leases here.
    pub(super) fn delivered(&mut self, now: MonoTime, leases: &proto::Leases, is_first: bool) {
        self.reconnect_grace_ms = leases.reconnect_grace_ms.unwrap_or(DEFAULT_GRACE_MS).into();
        self.silence_grace_ms = leases.silence_grace_ms.unwrap_or(DEFAULT_GRACE_MS).into();
        if is_first || leases.contact_ms.is_some() {
            self.confirmed(stated_time(now, leases.contact_ms));
        }
    }

    /// Whether too little of the silence grace is left to start a job.
    pub(super) fn is_stale(&self, now: MonoTime) -> bool {
        now.ms_since(self.confirmed_at) > self.silence_grace_ms * 2 / 3
    }

    pub(super) fn confirmed(&mut self, sent_at: MonoTime) {
        self.confirmed_at = self.confirmed_at.max(sent_at);
        self.closed_at =
            self.closed_at.filter(|(_, last)| sent_at < *last).map(|(first, last)| (first.max(sent_at), last));
    }

    pub(super) fn closed(&mut self, now: MonoTime) {
        self.closed_at.get_or_insert((now, now)).1 = now;
    }

    pub(super) fn probed(&mut self, now: MonoTime) {
        self.probed_at = now;
    }

    pub(super) fn next_probe(&self) -> MonoTime {
        self.probed_at.max(self.confirmed_at).plus_ms((self.silence_grace_ms / PROBE_DIVISOR).max(1))
    }

    /// The margins cover a faster clock at the leader, and a close that the leader sees first.
    pub(super) fn safe_until(&self) -> MonoTime {
        let silent = self.confirmed_at.plus_ms(self.silence_grace_ms * 9 / 10);
        self.closed_at.map_or(silent, |(first, _)| silent.min(first.plus_ms(self.reconnect_grace_ms * 4 / 5)))
    }
}

/// A time that a delivery states by this worker's clock. An older broker states none.
pub(super) fn stated_time(now: MonoTime, ms: Option<u64>) -> MonoTime {
    ms.map_or(now, |ms| MonoTime(0).plus_ms(ms).min(now))
}
