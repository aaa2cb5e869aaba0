//! When a partition is looked after in which nothing happens. Of thousands most are quiet, and a look at one of these costs as much as at a
//! busy one. Time alone changes only what retention keeps and which producers are remembered, and that may be a little late.

use lockgate_wire::MonoTime;

use crate::config::limits::{QUIET_LATE_PART, QUIET_LOOK_MS_MAX, RETENTION_EVERY_MS};
use crate::replica::Replica;
use crate::runtime::Env;
use crate::service::State;
use crate::service::stream::crowded_out;

/// When the next look is.
#[derive(Clone, Copy, Default)]
pub(super) struct MaintenanceSchedule {
    /// Not before this time…
    next: MonoTime,
    /// …and then at the latest, if nothing happens.
    latest: MonoTime,
    /// Whether something has happened since the last one.
    has_activity: bool,
}

impl MaintenanceSchedule {
    /// The next one of a partition that has something under way, or of one that has nothing.
    pub(super) fn deadline(self, is_busy: bool) -> MonoTime {
        if is_busy { self.next } else { self.latest }
    }

    /// Whether it is time for a look. To be asked whenever the partition is looked after: whatever that was for is followed by two looks, as the
    /// first may only begin something.
    pub(super) fn is_due(&mut self, env: &Env, replica: &Replica, state: &State) -> bool {
        let (now, MaintenanceSchedule { next, latest, has_activity }) = (env.now.mono, *self);
        if now < next {
            *self = MaintenanceSchedule { next, latest: next, has_activity: true };
            return false;
        }
        let pause_ms = if has_activity || now < latest { RETENTION_EVERY_MS } else { quiet_ms(env, replica, state) };
        let (next, latest) = (now.plus_ms(RETENTION_EVERY_MS), now.plus_ms(pause_ms));
        *self = MaintenanceSchedule { next, latest, has_activity: false };
        true
    }
}

/// How late that may be which time alone does to it.
fn quiet_ms(env: &Env, replica: &Replica, state: &State) -> u64 {
    // A new producer is refused until one of them has been silent for long enough.
    if crowded_out(env, state).is_some() {
        return RETENTION_EVERY_MS;
    }
    let kept_ms = replica.placed.as_ref().and_then(|(_, topic)| topic.config.retention_ms);
    let shortest_ms = kept_ms.unwrap_or(u64::MAX).min(env.node.limits.producer_expiry_ms);
    (shortest_ms / QUIET_LATE_PART).clamp(RETENTION_EVERY_MS, QUIET_LOOK_MS_MAX)
}
