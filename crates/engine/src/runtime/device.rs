//! Schedules a shard's share of the device by the durations of its synced journal's writes.
//!
//! While writes of some size take much of the time, bandwidth is the limit, and two things change. Batches are written
//! once, because their logs [refer](lockgate_storage::shared) to the journal's files. And bulk publishes are paced: they
//! join a write only up to a budget, so that a small record waits for one short write instead of a whole backlog.

use std::ops::RangeInclusive;

use lockgate_catalog::features::SHARED_FILES;
use lockgate_wire::MonoTime;

use super::Env;
use crate::config::Sharing;

/// Bandwidth is the limit if large writes take this percentage of a window, and for a while afterwards.
const BUSY_PERCENT: u64 = 40;
const WINDOW_MS: u64 = 500;
const LIMITED_MS: u64 = 10_000;
/// In parts of `journal.external_min_bytes`: a large write, and a partition's publishes that count as bulk.
const LARGE_PART: u64 = 2;
const BULK_PART: u64 = 16;
/// While batches are shared, this many times that setting still goes straight to its segments.
const SHARED_EXTERNAL_FACTOR: u64 = 8;
/// A paced write should take this percentage of the shortest recent one's duration. Cloud volumes accrue their allowance
/// during that fixed part too, so they lose no throughput.
const TARGET_PERCENT: u64 = 200;
/// No shorter writes are aimed for, since a thread's wait for a CPU can be as long.
const TARGET_US_MIN: u64 = 4_000;
/// The interval of bulk writes that are kept small, to measure that fixed part.
const PROBE_EVERY_MS: u64 = 200;
/// The budget moves by this part of the difference.
const SMOOTHING: u64 = 8;

/// See the module.
#[derive(Default, Debug)]
pub(crate) struct Device {
    /// The size of the write in flight; `None` if it also writes to segments.
    in_flight_bytes: Option<u64>,
    window_start: MonoTime,
    busy_us: u64,
    limited_until: MonoTime,
    is_sharing: bool,
    /// The shortest bulk write of this window and of the previous one. An average would include other shards' writes, and
    /// the shards would drive each other's budgets up.
    shortest_us: [Option<u64>; 2],
    /// Set while bulk publishes are paced.
    pacing: Option<Pacing>,
}

#[derive(Debug)]
struct Pacing {
    bulk_bytes: u64,
    budget_bytes: u64,
    /// The publishes that this round has proposed.
    admitted_bytes: u64,
    next_probe: MonoTime,
    is_probing: bool,
    /// After a large write, pending records below this size go ahead of the next bulk publishes. Otherwise 0.
    first_below_bytes: u64,
}

impl Pacing {
    /// Moves the budget towards what a write of `target_us` holds.
    fn adapt(&mut self, (bytes, us): (u64, u64), target_us: u64, bounds: RangeInclusive<u64>) {
        // A write that fell short of the budget can only lower it.
        if 2 * bytes >= self.budget_bytes || (us > target_us && bytes >= *bounds.start()) {
            let fitting = (bytes * target_us / us.max(1)).clamp(self.budget_bytes / 2, self.budget_bytes * 2);
            let smoothed = (self.budget_bytes * (SMOOTHING - 1) + fitting) / SMOOTHING;
            self.budget_bytes = smoothed.min(*bounds.end()).max(*bounds.start());
        }
    }
}

impl Device {
    /// Whether logs should refer to the batches of the next write.
    pub(crate) fn is_sharing(&self) -> bool {
        self.is_sharing
    }

    /// The size from which a write's data for one partition goes straight to its segments.
    pub(crate) fn external_min_bytes(&self, env: &Env) -> u64 {
        let factor = if self.is_sharing { SHARED_EXTERNAL_FACTOR } else { 1 };
        env.node.journal.external_min_bytes.saturating_mul(factor)
    }

    /// Whether a partition with this many bytes of publishes has to wait for the end of a write.
    pub(crate) fn holds(&self, bytes: usize, is_writing: bool) -> bool {
        self.pacing.as_ref().is_some_and(|pacing| {
            let budget = if pacing.is_probing { 1 } else { pacing.budget_bytes };
            bytes as u64 >= pacing.bulk_bytes && (is_writing || pacing.admitted_bytes >= budget)
        })
    }

    /// Whether the pending records get a write of their own before bulk publishes are proposed.
    pub(crate) fn goes_first(&self, pending_bytes: usize) -> bool {
        self.pacing.as_ref().is_some_and(|pacing| (pending_bytes as u64) < pacing.first_below_bytes)
    }

    /// Whether bandwidth is the limit.
    pub(crate) fn is_limited(&self, env: &Env) -> bool {
        env.now.mono < self.limited_until
    }

    pub(crate) fn is_pacing(&self) -> bool {
        self.pacing.is_some()
    }

    pub(crate) fn admitted(&mut self, bytes: usize) {
        self.pacing.iter_mut().for_each(|pacing| pacing.admitted_bytes += bytes as u64);
    }

    /// The round's proposals have reached the journal.
    pub(super) fn appended(&mut self) {
        self.pacing.iter_mut().for_each(|pacing| pacing.admitted_bytes = 0);
    }

    pub(crate) fn started(&mut self, bytes: usize, has_external_data: bool) {
        self.in_flight_bytes = (!has_external_data).then_some(bytes as u64);
    }

    pub(super) fn finished(&mut self, env: &Env, us: u64) {
        let (now, settings) = (env.now.mono, &env.node.journal);
        let (least, most) = (settings.external_min_bytes, u64::from(settings.max_write_bytes));
        let (bulk_bytes, large_bytes) = (least / BULK_PART, least / LARGE_PART);
        let bytes = self.in_flight_bytes.take();
        if bytes.is_some_and(|bytes| bytes >= large_bytes) {
            self.busy_us += us;
        }
        if now.ms_since(self.window_start) >= WINDOW_MS {
            if self.busy_us * 100 >= now.us_since(self.window_start) * BUSY_PERCENT {
                self.limited_until = now.plus_ms(LIMITED_MS);
            }
            (self.window_start, self.busy_us, self.shortest_us) = (now, 0, [None, self.shortest_us[0]]);
        }
        let is_limited = self.is_limited(env);
        self.is_sharing = env.has_features(SHARED_FILES)
            && (settings.sharing == Sharing::Always || (settings.sharing == Sharing::Auto && is_limited));
        if !is_limited || !settings.is_paced {
            self.pacing = None;
            return;
        }
        let pacing = self.pacing.get_or_insert(Pacing {
            bulk_bytes,
            budget_bytes: bytes.unwrap_or(most).max(least),
            admitted_bytes: 0,
            next_probe: now,
            is_probing: false,
            first_below_bytes: 0,
        });
        pacing.first_below_bytes = if bytes.is_none_or(|bytes| bytes >= large_bytes) { large_bytes } else { 0 };
        // Smaller writes may overwrite padding, which is quicker than anything that a bulk write can do.
        if let Some(bytes) = bytes.filter(|bytes| *bytes > bulk_bytes) {
            let shortest_us = self.shortest_us[0].map_or(us, |shortest_us| shortest_us.min(us));
            self.shortest_us[0] = Some(shortest_us);
            let fixed_us = self.shortest_us[1].map_or(shortest_us, |before_us| before_us.min(shortest_us));
            pacing.adapt((bytes, us), (fixed_us * TARGET_PERCENT / 100).max(TARGET_US_MIN), least..=most);
        }
        if bytes.is_none_or(|bytes| bytes > bulk_bytes) {
            pacing.is_probing = pacing.next_probe <= now;
            if pacing.is_probing {
                pacing.next_probe = now.plus_ms(PROBE_EVERY_MS);
            }
        }
    }
}
