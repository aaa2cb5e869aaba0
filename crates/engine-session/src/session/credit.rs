//! Backpressure: what a session and its shard hold, and the bounds at which a session's requests wait.

use std::fmt;

use lockgate_engine_base::api::metrics::ShardMetrics;
use lockgate_engine_base::api::{Origin, SessionKey};
use lockgate_engine_base::config::limits::Limits;
use lockgate_engine_base::memory::connections::MemoryCharge;
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::typed::MAX_LONG_POLLS;

/// A session is not read while this much waits for quotas. Below that, its other requests overtake.
const MAX_THROTTLED_BYTES: u64 = 256 << 10;
/// A session with less in flight is a light publisher.
const LIGHT_BYTES: u64 = 64 << 10;

/// What one session holds.
#[derive(Default)]
pub struct Credit {
    /// Requests in flight.
    pub(crate) requests: u32,
    /// The long polls among them.
    long_polls: u32,
    /// Bytes charged for all of them.
    pub(crate) charged_bytes: u64,
    /// Those that wait at their partitions. They are counted here instead of by the shard, which the session may leave.
    pub(super) waiting: Totals,
    /// The size of the requests that wait for a quota.
    pub throttled_bytes: u64,
    /// Bytes that the transport has not passed on: to the kernel, or from a gateway to its client.
    pub unsent_bytes: usize,
    /// Those bytes, or what a translator holds for it.
    pub memory: MemoryCharge,
    /// Whether its last frame had to queue for a forward link.
    pub(crate) is_congested: bool,
    /// Whether it has ever published. Only then does the shard's publish memory concern it.
    pub(crate) publishes: bool,
}

impl Credit {
    pub(crate) fn queued(&mut self, bytes: usize) {
        self.unsent_bytes += bytes;
        self.memory.set(self.unsent_bytes);
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        self.memory.set(self.unsent_bytes);
    }

    pub(super) fn is_light(&self) -> bool {
        self.charged_bytes < LIGHT_BYTES
    }

    pub fn is_throttled(&self) -> bool {
        self.throttled_bytes > 0
    }

    pub(super) fn may_throttle_more(&self) -> bool {
        self.throttled_bytes < MAX_THROTTLED_BYTES
    }

    pub(super) fn charge(&mut self, origin: Origin) {
        self.requests += 1;
        self.long_polls += u32::from(origin.is_long_poll);
        self.charged_bytes += u64::from(origin.charge);
        self.publishes |= origin.publish;
    }

    pub(super) fn release(&mut self, origin: Origin) {
        self.requests -= 1;
        self.long_polls -= u32::from(origin.is_long_poll);
        self.charged_bytes -= u64::from(origin.charge);
        if origin.is_waiting {
            self.waiting.release(origin);
        }
    }

    /// The requests that do not count towards `limits.unanswered_requests`.
    pub(super) fn exempt_polls(&self) -> u32 {
        self.long_polls.min(MAX_LONG_POLLS)
    }

    pub(super) fn bound(&self, limits: &Limits) -> Option<Bound> {
        if self.requests - self.exempt_polls() >= limits.unanswered_requests {
            Some(Bound::UnansweredRequests(limits.unanswered_requests))
        } else if self.charged_bytes + self.unsent_bytes as u64 > limits.unanswered_bytes {
            Some(Bound::UnansweredBytes(limits.unanswered_bytes))
        } else {
            None
        }
    }
}

/// What some requests hold together.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) requests: u64,
    charged_bytes: u64,
    pub(super) publish_bytes: u64,
    /// The part of `publish_bytes` that came from gateways.
    forwarded_publish_bytes: u64,
}

impl Totals {
    pub(super) fn charge(&mut self, origin: Origin) {
        let (bytes, publish, forwarded) = shares(origin);
        self.requests += 1;
        self.charged_bytes += bytes;
        self.publish_bytes += publish;
        self.forwarded_publish_bytes += forwarded;
    }

    pub(super) fn release(&mut self, origin: Origin) {
        let (bytes, publish, forwarded) = shares(origin);
        self.requests -= 1;
        self.charged_bytes -= bytes;
        self.publish_bytes -= publish;
        self.forwarded_publish_bytes -= forwarded;
    }

    /// Two brokers may each have filled their publish memory with requests that they forward to the other. One
    /// forwarded publish is therefore always admitted, which rules out that deadlock.
    ///
    /// A light publisher may go beyond the pool's limit, so that it does not wait for those that have filled the pool.
    pub(super) fn bound(&self, env: &Env, key: SessionKey, is_light: bool) -> Option<Bound> {
        let is_exempt = key.is_forwarded() && self.forwarded_publish_bytes == 0;
        let share = env.memory_share(Pool::Publishes);
        let max = env.publish_share().min(if is_light { share + share / 4 } else { share });
        (self.publish_bytes >= max && !is_exempt).then_some(Bound::PublishBytes(max))
    }

    pub(super) fn gauge<'a>(parts: impl Iterator<Item = &'a Self>, metrics: &mut ShardMetrics) {
        (metrics.session.unanswered_requests, metrics.session.charged_bytes, metrics.publish.in_flight_bytes) =
            (0, 0, 0);
        for part in parts {
            metrics.session.unanswered_requests += part.requests;
            metrics.session.charged_bytes += part.charged_bytes;
            metrics.publish.in_flight_bytes += part.publish_bytes;
        }
    }
}

/// A request's charge, and how much of it counts as publish memory and as forwarded publish memory.
fn shares(origin: Origin) -> (u64, u64, u64) {
    let bytes = u64::from(origin.charge);
    let publish = if origin.publish { bytes } else { 0 };
    (bytes, publish, if origin.key().is_forwarded() { publish } else { 0 })
}

/// A bound at which a session's requests wait, with its value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Bound {
    /// A request is waiting for a mesh slot.
    MeshRequests(u32),
    UnansweredRequests(u32),
    UnansweredBytes(u64),
    ConnectionMemory,
    /// Shared by all publishers of the shard.
    PublishBytes(u64),
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MeshRequests(max) => {
                write!(f, "the limit of {max} in-flight requests to another shard is reached")
            }
            Self::UnansweredRequests(max) => write!(f, "limits.unanswered_requests = {max} is reached"),
            Self::UnansweredBytes(max) => write!(f, "limits.unanswered_bytes = {max} is reached"),
            Self::ConnectionMemory => {
                write!(f, "their unread responses exceed their share of limits.connection_memory_bytes")
            }
            Self::PublishBytes(max) => write!(f, "the shard's share of limits.publish_bytes is reached, {max} bytes"),
        }
    }
}
