//! Simulated time: nanoseconds since the beginning of the run, and the clocks that processes read.

use lockgate_wire::MonoTime;

use crate::rng::Rng;

/// Nanoseconds since the beginning of the run.
pub type Time = u64;

/// A microsecond.
pub const US: Time = 1_000;
/// A millisecond.
pub const MS: Time = 1_000 * US;
/// A second.
pub const SECOND: Time = 1_000 * MS;

/// The least real time in which a broker can measure this duration, allowing for clock drift and for the slewing of partition time.
pub(crate) fn at_least(duration: Time) -> Time {
    duration / 5 * 4
}

/// The monotonic clock of a process: it begins anywhere, and goes a little fast or slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// What it showed at the beginning of the run.
    base: u64,
    /// How many of its nanoseconds are in a millisecond of the run.
    rate: u64,
}

impl Default for Clock {
    fn default() -> Self {
        Self { base: 0, rate: MS }
    }
}

impl Clock {
    /// Some clock that loses or wins so many nanoseconds in a millisecond at most.
    pub(crate) fn draw(rng: &mut Rng, drift_max: u64) -> Self {
        let base = rng.below(1 << 50);
        Self { base, rate: if rng.coin() { MS } else { rng.within(MS - drift_max..=MS + drift_max) } }
    }

    /// What it shows.
    pub(crate) fn shows(&self, now: Time) -> MonoTime {
        let mono = u128::from(now) * u128::from(self.rate) / u128::from(MS);
        MonoTime(self.base + mono as u64)
    }

    /// When it will show this.
    pub(crate) fn time_of(&self, mono: MonoTime) -> Time {
        let since = u128::from(mono.0.saturating_sub(self.base));
        let time = (since * u128::from(MS)).div_ceil(u128::from(self.rate));
        Time::try_from(time).unwrap_or(Time::MAX)
    }
}
