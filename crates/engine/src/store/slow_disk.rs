//! Detects a disk whose journal writes keep being slow, although none of them stalls.

use lockgate_engine_base::runtime::FAST_WRITE_MS;
use lockgate_wire::MonoTime;

/// A write is slow from this duration on.
const SLOW_WRITE_MS: u64 = 250;
/// The most that one write counts, so that a single pause of the device changes nothing.
const COUNTED_MS_MAX: u64 = 2_000;
/// The disk is slow once its recent slow writes add up to this.
const SLOW_TOTAL_MS: u64 = 5_000;
/// Between slow writes, the total falls by 1/N of the time that passes.
const DECAY_DIVISOR: u64 = 4;
/// It counts as slow until this long after its last slow write.
const RECOVERY_MS: u64 = 30_000;
/// A disk's latency is its fastest write in a period of at least this length, which large writes and load barely affect.
const PERIOD_MS: u64 = 5_000;
/// The fewest writes of such a period.
const PERIOD_WRITES: u32 = 5;

struct Period {
    started: MonoTime,
    writes: u32,
    fastest_ms: u64,
}

/// When the device completed a write. A busy shard learns that only `now`, which is not the disk's fault.
pub(super) fn device_end(started: MonoTime, now: MonoTime, device_us: Option<u64>) -> MonoTime {
    device_us.map_or(now, |us| now.min(started.plus_ms(us / 1_000)))
}

/// The recent write latency of a journal, and until when its disk counts as slow.
#[derive(Default)]
pub(crate) struct SlowDisk {
    total_ms: u64,
    /// The start and the end of the last slow write.
    last: (MonoTime, MonoTime),
    slow_until: MonoTime,
    period: Option<Period>,
    /// The latency of the last period, or of a faster write since. It does not expire, or an idle disk would seem fast.
    latency_ms: u64,
}

impl SlowDisk {
    pub(super) fn written(&mut self, started: MonoTime, now: MonoTime) {
        let ms = now.ms_since(started);
        self.latency_ms = self.latency_ms.min(ms);
        let period = self.period.get_or_insert(Period { started, writes: 0, fastest_ms: ms });
        (period.writes, period.fastest_ms) = (period.writes + 1, period.fastest_ms.min(ms));
        if period.writes >= PERIOD_WRITES && now.ms_since(period.started) >= PERIOD_MS {
            self.latency_ms = period.fastest_ms;
            self.period = None;
        }
        // A write that an overlapping one has outlasted adds nothing.
        if ms >= SLOW_WRITE_MS && now >= self.last.1 {
            let remaining_ms = self.total_ms.saturating_sub(started.ms_since(self.last.1) / DECAY_DIVISOR);
            // Overlapping writes wait for the same pause.
            let counted_ms = now.ms_since(started.max(self.last.1)).min(COUNTED_MS_MAX);
            (self.total_ms, self.last) = (SLOW_TOTAL_MS.min(remaining_ms + counted_ms), (started, now));
            if self.total_ms == SLOW_TOTAL_MS || now < self.slow_until {
                self.slow_until = now.plus_ms(RECOVERY_MS);
            }
        }
    }

    /// The write duration that is compared with other nodes'; 0 for a fast disk.
    pub(crate) fn sustained_ms(&self, now: MonoTime) -> u32 {
        let ms = self.latency_ms.max(self.write_ms(now).map_or(0, |_| SLOW_WRITE_MS));
        if ms > FAST_WRITE_MS.into() { ms.min(COUNTED_MS_MAX) as u32 } else { 0 }
    }

    /// The duration of the last slow write, while the disk counts as slow.
    pub(crate) fn write_ms(&self, now: MonoTime) -> Option<u64> {
        (now < self.slow_until).then(|| self.last.1.ms_since(self.last.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_once_for_all_writes_in_flight() {
        let mut disk = SlowDisk::default();
        let end = MonoTime(0).plus_ms(COUNTED_MS_MAX);
        (0..4).for_each(|_| disk.written(MonoTime(0), end));
        assert_eq!(disk.write_ms(end), None);
    }

    #[test]
    fn long_rounds_do_not_make_a_fast_device_slow() {
        for (device_us, expected) in [(1_000, 0), (400_000, 400)] {
            let mut disk = SlowDisk::default();
            let at = |write: u64| MonoTime(0).plus_ms(400 * write);
            (0..20).for_each(|write| disk.written(at(write), device_end(at(write), at(write + 1), Some(device_us))));
            assert_eq!(disk.sustained_ms(at(20)), expected);
        }
    }

    #[test]
    fn one_fast_write_shows_that_the_latency_is_low() {
        for (fastest_ms, expected) in [(60, 60), (1, 0)] {
            let mut disk = SlowDisk::default();
            let at = |ms| MonoTime(0).plus_ms(ms);
            (0..60).for_each(|write| {
                disk.written(at(write * 100), at(write * 100 + if write == 9 { fastest_ms } else { 80 }))
            });
            assert_eq!(disk.sustained_ms(at(6_000)), expected);
        }
    }
}
