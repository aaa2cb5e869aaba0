//! Estimates how long a throttled producer's records have waited, in its socket and in its own buffer.

use std::collections::VecDeque;

use lockgate_wire::MonoTime;

/// The most that a client is assumed to send ahead. It is also Java's default `buffer.memory`.
const PIPELINE_BYTES: u64 = 32 << 20;
/// librdkafka ignores throttle times. It has a longer timeout, and sends only what its socket and a proxy's take.
pub(crate) const LIBRDKAFKA_TIMEOUT_MS: u64 = 60_000;
const LIBRDKAFKA_PIPELINE_BYTES: u64 = 16 << 20;
/// Java's default `delivery.timeout.ms`, at which buffered records fail.
const DELIVERY_TIMEOUT_MS: u64 = 120_000;
/// The age from which they pass on credit.
const DELIVERY_DUE_MS: u64 = 90_000;
/// A producer pauses for all of a debt this close to the tenant's credit limit, so that the debt is repaid.
const DELIVERY_CREDIT_MS: u64 = 290_000;
/// Kafka's default `socket.receive.buffer.bytes`. Requests would age in an autotuned buffer.
const RECEIVE_BUFFER_BYTES: usize = 100 << 10;
/// The resolution of a history.
const STEP_MS: u64 = 1_000;
/// A backlog ends when nothing has been throttled for this long.
const CAUGHT_UP_MS: u64 = 5_000;

/// The progress of a bounded first-in, first-out buffer since it was last empty.
#[derive(Default)]
struct History {
    throttled_until: MonoTime,
    /// Earlier totals of passed bytes. The next request did not enter before the first of these times.
    samples: VecDeque<(MonoTime, u64)>,
}

impl History {
    /// An upper bound for the age of the next request.
    fn age_ms(&mut self, now: MonoTime, passed_bytes: u64, capacity: u64) -> u64 {
        if now >= self.throttled_until.plus_ms(CAUGHT_UP_MS) {
            self.samples.clear();
        }
        if self.samples.back().is_none_or(|(at, _)| now.ms_since(*at) >= STEP_MS) {
            self.samples.push_back((now, passed_bytes));
        }
        while let Some(&(at, bytes)) = self.samples.get(1)
            && (bytes + capacity <= passed_bytes || now.ms_since(at) >= DELIVERY_TIMEOUT_MS)
        {
            self.samples.pop_front();
        }
        now.ms_since(self.samples[0].0)
    }
}

/// One connection's estimates.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) is_librdkafka: bool,
    is_java: bool,
    passed_bytes: u64,
    socket: History,
    buffer: History,
    /// When a Java producer has to send its oldest records.
    delivery_due: Option<MonoTime>,
    /// Set by the first long pause, to whether the receive buffer has yet to be limited.
    limits_buffer: Option<bool>,
}

impl Backlog {
    /// Recognizes the software name in an ApiVersions request.
    pub(crate) fn identify(&mut self, request: &[u8]) {
        let names = |name: &[u8]| request.windows(name.len()).take(1_024).any(|part| part == name);
        self.is_librdkafka |= names(b"rdkafka") || names(b"confluent-kafka");
        self.is_java |= names(b"apache-kafka-java");
    }

    /// Returns the limit once.
    pub(crate) fn take_buffer_limit(&mut self) -> Option<usize> {
        std::mem::take(self.limits_buffer.as_mut()?).then_some(RECEIVE_BUFFER_BYTES)
    }

    /// An upper bound for the time since the next request was sent.
    pub(crate) fn request_age_ms(&mut self, now: MonoTime) -> u64 {
        let ahead = if self.is_librdkafka { LIBRDKAFKA_PIPELINE_BYTES } else { PIPELINE_BYTES };
        self.socket.age_ms(now, self.passed_bytes, ahead)
    }

    /// Takes the age of the next request's oldest record, and returns how long it may wait without expiring.
    pub(crate) fn track_delivery(&mut self, now: MonoTime, record_age_ms: u64) -> Option<u64> {
        let age_ms = self.buffer.age_ms(now, self.passed_bytes, PIPELINE_BYTES).min(record_age_ms);
        // An older record shows that the producer has a longer timeout.
        let left_ms = (self.is_java && age_ms < DELIVERY_TIMEOUT_MS).then(|| DELIVERY_DUE_MS.saturating_sub(age_ms));
        self.delivery_due = left_ms.map(|ms| now.plus_ms(ms));
        left_ms
    }

    /// The throttle time for a debt.
    pub(crate) fn pause_ms(&self, now: MonoTime, debt_ms: u64) -> u64 {
        let due = self.delivery_due.filter(|_| debt_ms < DELIVERY_CREDIT_MS);
        due.map_or(debt_ms, |due| debt_ms.min(due.ms_since(now)))
    }

    pub(crate) fn passed(&mut self, now: MonoTime, bytes: u64, delay_ms: u64) {
        self.passed_bytes += bytes;
        if delay_ms > 0 {
            self.socket.throttled_until = now;
            self.buffer.throttled_until = self.buffer.throttled_until.max(now.plus_ms(delay_ms));
        }
        if delay_ms >= STEP_MS && self.is_librdkafka {
            self.limits_buffer.get_or_insert(true);
        }
    }
}
