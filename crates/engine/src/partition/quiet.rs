//! When a partition is looked after in which nothing happens. Of thousands most are quiet, and a look at one of these costs as much as at a
//! busy one. Time alone changes only what retention keeps and which producers are remembered, and that may be a little late.

use lockgate_wire::MonoTime;

use super::Partition;
use crate::core::Core;
use crate::limits::{QUIET_LATE_PART, QUIET_LOOK_MS_MAX, RETENTION_EVERY_MS};

/// When the next look is.
#[derive(Clone, Copy, Default)]
pub(super) struct Looks {
    /// Not before this time…
    next: MonoTime,
    /// …and then at the latest, if nothing happens.
    latest: MonoTime,
    /// Whether something has happened since the last one.
    is_stirred: bool,
}

impl Looks {
    /// The next one of a partition that has something under way, or of one that has nothing.
    pub(super) fn deadline(self, is_busy: bool) -> MonoTime {
        if is_busy { self.next } else { self.latest }
    }
}

impl Partition {
    /// Whether it is time for a look. To be asked whenever the partition is looked after: whatever that was for is followed by two looks, as the
    /// first may only begin something.
    pub(super) fn is_time_to_look(&mut self, core: &Core) -> bool {
        let (now, Looks { next, latest, is_stirred }) = (core.now.mono, self.looks);
        if now < next {
            self.looks = Looks { next, latest: next, is_stirred: true };
            return false;
        }
        let pause_ms = if is_stirred || now < latest { RETENTION_EVERY_MS } else { self.quiet_ms(core) };
        let (next, latest) = (now.plus_ms(RETENTION_EVERY_MS), now.plus_ms(pause_ms));
        self.looks = Looks { next, latest, is_stirred: false };
        true
    }

    /// How late that may be which time alone does to it.
    fn quiet_ms(&self, core: &Core) -> u64 {
        // A new producer is refused until one of them has been silent for long enough.
        if self.crowded_out(core).is_some() {
            return RETENTION_EVERY_MS;
        }
        let kept_ms = self.replica.placed.as_ref().and_then(|(_, topic)| topic.config.retention_ms);
        let shortest_ms = kept_ms.unwrap_or(u64::MAX).min(core.node.limits.producer_expiry_ms);
        (shortest_ms / QUIET_LATE_PART).clamp(RETENTION_EVERY_MS, QUIET_LOOK_MS_MAX)
    }
}
