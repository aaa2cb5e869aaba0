//! Simulated time, and the clocks that processes read.

use lockgate_wire::MonoTime;

use crate::rng::Rng;

/// Nanoseconds since the start of the run.
pub type Time = u64;

/// A microsecond.
pub const US: Time = 1_000;
/// A millisecond.
pub const MS: Time = 1_000 * US;
/// A second.
pub const SECOND: Time = 1_000 * MS;
/// The true wall-clock time at the start of every run.
pub(crate) const WALL_START_MS: i64 = 1_700_000_000_000;

/// The least real time in which a broker can measure this duration, allowing for clock drift and for the slewing of
/// partition time.
pub(crate) fn at_least(duration: Time) -> Time {
    duration / 5 * 4
}

/// The monotonic clock of a process, with an arbitrary origin and a small drift.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// Its reading at the start of the run.
    base: u64,
    /// The nanoseconds that it advances per simulated millisecond.
    rate: u64,
}

impl Default for Clock {
    fn default() -> Self {
        Self { base: 0, rate: MS }
    }
}

impl Clock {
    /// Draws a clock that drifts by at most `drift_max` nanoseconds per millisecond.
    pub(crate) fn draw(rng: &mut Rng, drift_max: u64) -> Self {
        let base = rng.below(1 << 50);
        Self { base, rate: if rng.coin() { MS } else { rng.within(MS - drift_max..=MS + drift_max) } }
    }

    /// The clock's reading at a simulated time.
    pub(crate) fn reading(&self, now: Time) -> MonoTime {
        let mono = u128::from(now) * u128::from(self.rate) / u128::from(MS);
        MonoTime(self.base + mono as u64)
    }

    /// The simulated time at which the clock reaches `mono`.
    pub(crate) fn time_of(&self, mono: MonoTime) -> Time {
        let since = u128::from(mono.0.saturating_sub(self.base));
        let time = (since * u128::from(MS)).div_ceil(u128::from(self.rate));
        Time::try_from(time).unwrap_or(Time::MAX)
    }
}
