//! The microseconds of `TIME`.
//!
//! Scripts use the time as a unique name, because no two commands of Redis share a microsecond. Here many commands run
//! at the same reading of a clock of milliseconds, so each result is made greater than the last.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// A clock that goes back by more than this has been set, and is followed.
const MAX_LEAD_US: i64 = 1_000_000;
/// Beyond this many partitions, those that have not used the time lately are forgotten.
const MAX_IDLE_PARTITIONS: usize = 4_096;

/// A topic's id and a partition, which has a clock of its own. `None`: the broker's clock.
pub(crate) type Scope = Option<(u64, u32)>;

/// A broker's source of distinct times.
pub struct Microclock {
    subsec_micros: fn() -> u32,
    last_us: Mutex<BTreeMap<Scope, i64>>,
}

impl Default for Microclock {
    fn default() -> Self {
        Self::new(|| 0)
    }
}

impl Microclock {
    /// `subsec_micros` reads the system's clock. It keeps the results of different brokers apart.
    pub fn new(subsec_micros: fn() -> u32) -> Self {
        Self { subsec_micros, last_us: Mutex::default() }
    }

    /// Unix time in microseconds.
    pub(crate) fn read(&self, scope: Scope, wall_ms: i64) -> i64 {
        let now = wall_ms.saturating_mul(1_000).saturating_add(i64::from((self.subsec_micros)() % 1_000));
        let mut all = self.last_us.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() > MAX_IDLE_PARTITIONS && !all.contains_key(&scope) {
            all.retain(|_, last| now.saturating_sub(*last) < MAX_LEAD_US);
        }
        let last = all.entry(scope).or_insert(i64::MIN);
        *last = if (0..MAX_LEAD_US).contains(&last.saturating_sub(now)) { last.saturating_add(1) } else { now };
        *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_distinct_and_follow_a_clock_that_is_set_back() {
        let clock = Microclock::new(|| 999_007);
        let times = [5_000, 5_000, 4_999, 5_001, 2_000].map(|ms| clock.read(None, ms));
        assert_eq!(times, [5_000_007, 5_000_008, 5_000_009, 5_001_007, 2_000_007]);
    }
}
