//! Keeps a rate from expiring the records in a Java producer's buffer.
//!
//! If the producer's share of the rate cannot empty a default buffer within the default delivery timeout, its pauses end
//! before its oldest record expires. The tenant's debt grows instead, up to an allowance that then shrinks gradually: one
//! long pause would expire the next records.

use lockgate_wire::MonoTime;

/// The defaults of `buffer.memory` and `delivery.timeout.ms`.
const BUFFER_BYTES: u64 = 32 << 20;
const DELIVERY_TIMEOUT_MS: u64 = 120_000;
/// The age from which records pass on credit.
const DUE_MS: u64 = 90_000;
/// The debt that a producer need not pause for. The rest of the tenant's overdraft is for requests in flight.
pub(crate) const ALLOWANCE_MS: u64 = 240_000;
/// A producer that stays above the rate repays with this part of it.
const REPAYMENT_PART: u64 = 10;
/// A period of throttling ends this long after its debt is repaid.
const CAUGHT_UP_MS: u64 = 5_000;

/// One connection's current period of throttling.
#[derive(Default)]
pub(crate) struct DeliveryCredit {
    since: MonoTime,
    bytes: u64,
    /// When the rate will have paid for those bytes.
    paid_at: MonoTime,
    /// When the producer has to send its oldest records.
    due: MonoTime,
}

impl DeliveryCredit {
    /// Takes the age of a request's oldest record. Returns how long the request may wait.
    pub(crate) fn arrived(&mut self, now: MonoTime, record_age_ms: u64) -> u64 {
        if self.bytes == 0 || now.ms_since(self.paid_at) >= CAUGHT_UP_MS {
            (self.since, self.bytes, self.paid_at) = (now, 0, now);
        }
        // A record's timestamp may be older than its place in the buffer.
        self.due = now.plus_ms(DUE_MS.saturating_sub(record_age_ms.min(now.ms_since(self.since))));
        self.max_wait_ms(now)
    }

    pub(crate) fn passed(&mut self, now: MonoTime, bytes: u64, debt_ms: u64) {
        self.bytes += bytes;
        if debt_ms > 0 {
            self.paid_at = now.plus_ms(debt_ms);
        }
    }

    /// The throttle time for a debt.
    pub(crate) fn pause_ms(&self, now: MonoTime, debt_ms: u64) -> u64 {
        let repaid_ms = now.ms_since(self.since).saturating_sub(DELIVERY_TIMEOUT_MS) / REPAYMENT_PART;
        self.max_wait_ms(now).clamp(debt_ms.saturating_sub(ALLOWANCE_MS.saturating_sub(repaid_ms)), debt_ms)
    }

    fn max_wait_ms(&self, now: MonoTime) -> u64 {
        let is_slow = self.bytes < BUFFER_BYTES / DELIVERY_TIMEOUT_MS * self.paid_at.ms_since(self.since);
        if is_slow { self.due.ms_since(now) } else { u64::MAX }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A producer keeps its buffer full for an hour. Returns the greatest record age and the last debt, in seconds.
    fn saturate(bytes_per_ms: u64) -> (u64, u64) {
        const REQUEST_BYTES: u64 = 1 << 20;
        let (mut credit, at) = (DeliveryCredit::default(), |ms| MonoTime::default().plus_ms(ms));
        let mut buffer = VecDeque::from([0; (BUFFER_BYTES / REQUEST_BYTES) as usize]);
        let (mut now, mut paid_at, mut oldest) = (0, 0, 0);
        while now < 3_600_000 {
            let age = now - buffer.pop_front().unwrap();
            buffer.push_back(now);
            (oldest, paid_at) = (age.max(oldest), paid_at + REQUEST_BYTES / bytes_per_ms);
            credit.arrived(at(now), age);
            credit.passed(at(now), REQUEST_BYTES, paid_at - now);
            now += credit.pause_ms(at(now), paid_at - now);
        }
        (oldest / 1_000, (paid_at - now) / 1_000)
    }

    #[test]
    fn a_sufficient_rate_gives_no_credit() {
        assert_eq!(saturate(300), (111, 0));
    }

    #[test]
    fn a_debt_is_repaid_without_a_long_pause() {
        // Without credit, records would wait 168 s.
        let (oldest, debt) = saturate(200);
        assert!(oldest < 190 && debt == 0, "{oldest} {debt}");
    }
}
