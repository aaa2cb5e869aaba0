//! The maintenance schedule of idle partitions. Most of a shard's thousands are idle, and maintaining one costs as much
//! as a busy one. Time alone affects only retention and producer expiry, which may run slightly late.

use lockgate_engine_base::config::limits::{IDLE_DELAY_DIVISOR, IDLE_MAINTENANCE_MS_MAX, RETENTION_EVERY_MS};
use lockgate_engine_base::runtime::Env;
use lockgate_engine_log::replica::Replica;
use lockgate_engine_stream::State;
use lockgate_engine_stream::stream::crowded_out;
use lockgate_wire::MonoTime;

use super::pressure::Pressure;

/// The interval of a dormant partition's maintenance. No record expires in it meanwhile.
pub(super) const DORMANT_MS: u64 = 600_000;
/// Its producers expire late by at most 1/N of their expiry.
const PRODUCER_DELAY_DIVISOR: u64 = 100;

/// How long a batch stays in the log's tail. It keeps the whole buffer in which it arrived, and few readers are so late.
pub(super) const TAIL_KEPT_MS: u64 = 30_000;

/// When maintenance is next due.
#[derive(Clone, Copy, Default)]
pub(super) struct MaintenanceSchedule {
    /// The earliest time.
    next: MonoTime,
    /// The latest time, which applies while the partition is idle.
    latest: MonoTime,
    /// The same while it is dormant.
    dormant_until: MonoTime,
    /// Whether there has been activity since the last maintenance.
    has_activity: bool,
    /// The last maintenance followed no activity, and none has followed it.
    is_quiet: bool,
    /// The last maintenance that followed activity.
    active_at: MonoTime,
}

impl MaintenanceSchedule {
    /// The next maintenance time, depending on whether the partition has work in flight.
    pub(super) fn deadline(self, is_busy: bool, is_dormant: bool) -> MonoTime {
        match (is_busy, is_dormant) {
            (true, _) => self.next,
            (false, false) => self.latest,
            (false, true) => self.dormant_until,
        }
    }

    pub(super) fn is_quiet(self) -> bool {
        self.is_quiet
    }

    /// False if the last maintenance was certainly before this time.
    pub(super) fn may_have_run_since(self, time: MonoTime) -> bool {
        self.next > time
    }

    pub(super) fn keeps_tail(self, now: MonoTime) -> bool {
        now.ms_since(self.active_at) < TAIL_KEPT_MS
    }

    /// A dormant partition has woken. Its latest time may have passed, which would hide the activity.
    pub(super) fn note_activity(&mut self) {
        self.has_activity = true;
        self.is_quiet = false;
    }

    /// Only its Raft group has woken, which does that about once a minute. It may be dormant again without a visit.
    pub(super) fn stay_quiet(&mut self) {
        self.is_quiet = true;
    }

    /// Whether maintenance is due. Call it on every visit: any activity is followed by two maintenance passes, because
    /// the first may only start an operation.
    pub(super) fn is_due(&mut self, env: &Env, replica: &Replica, state: &State) -> bool {
        let now = env.now.mono;
        let MaintenanceSchedule { next, latest, has_activity, .. } = *self;
        if now < next {
            self.latest = next;
            self.note_activity();
            return false;
        }
        let is_quiet = !has_activity && now >= latest;
        let pause_ms = if is_quiet { quiet_ms(env, replica, state) } else { RETENTION_EVERY_MS };
        let next = now.plus_ms(RETENTION_EVERY_MS);
        let latest = now.plus_ms(pause_ms);
        let dormant_until = now.plus_ms(dormant_ms(env, state).max(pause_ms));
        let active_at = if is_quiet { self.active_at } else { now };
        *self = MaintenanceSchedule { next, latest, dormant_until, has_activity: false, is_quiet, active_at };
        true
    }
}

fn dormant_ms(env: &Env, state: &State) -> u64 {
    match state.stream.has_producers() {
        true if crowded_out(env, state).is_some() => RETENTION_EVERY_MS,
        true => (env.node.limits.producer_expiry_ms / PRODUCER_DELAY_DIVISOR).min(DORMANT_MS),
        false => DORMANT_MS,
    }
}

/// How long purely time-driven work may be delayed.
fn quiet_ms(env: &Env, replica: &Replica, state: &State) -> u64 {
    // New producers are rejected until an existing one has been idle for long enough.
    if crowded_out(env, state).is_some() {
        return RETENTION_EVERY_MS;
    }
    if replica.topic().and_then(|topic| Pressure::on(env, topic)) == Some(Pressure::Full) {
        return RETENTION_EVERY_MS;
    }
    let limits = replica.topic().map(|topic| [topic.config.retention_ms, topic.config.local_retention_ms]);
    let kept_ms = limits.into_iter().flatten().flatten().min();
    let shortest_ms = kept_ms.unwrap_or(u64::MAX).min(env.node.limits.producer_expiry_ms);
    (shortest_ms / IDLE_DELAY_DIVISOR).clamp(RETENTION_EVERY_MS, IDLE_MAINTENANCE_MS_MAX)
}
