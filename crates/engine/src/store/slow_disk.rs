//! Detects a disk whose journal writes keep being slow, although none of them stalls.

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

/// See the module.
#[derive(Default)]
pub(crate) struct SlowDisk {
    total_ms: u64,
    /// The start and the end of the last slow write.
    last: (MonoTime, MonoTime),
    slow_until: MonoTime,
}

impl SlowDisk {
    pub(super) fn written(&mut self, started: MonoTime, now: MonoTime) {
        let ms = now.ms_since(started);
        if ms >= SLOW_WRITE_MS {
            let remaining_ms = self.total_ms.saturating_sub(started.ms_since(self.last.1) / DECAY_DIVISOR);
            (self.total_ms, self.last) = (SLOW_TOTAL_MS.min(remaining_ms + ms.min(COUNTED_MS_MAX)), (started, now));
            if self.total_ms == SLOW_TOTAL_MS || now < self.slow_until {
                self.slow_until = now.plus_ms(RECOVERY_MS);
            }
        }
    }

    /// The duration of the last slow write, while the disk counts as slow.
    pub(crate) fn write_ms(&self, now: MonoTime) -> Option<u64> {
        (now < self.slow_until).then(|| self.last.1.ms_since(self.last.0))
    }
}
