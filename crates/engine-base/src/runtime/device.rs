//! A shard's use of the volume: it measures the synced journal's writes, and keeps them within the
//! scheduler's budget.
//!
//! While the volume is the limit, two things change. Batches are written once, because their logs
//! [refer](lockgate_storage::shared) to the journal's files. And large writes overlap, up to the budget's bytes: further bulk
//! publishes wait in their partitions, so that other records do not wait for the whole backlog.

use std::collections::VecDeque;

use lockgate_catalog::features::SHARED_FILES;
use lockgate_storage::journal::JournalWrite;
use lockgate_wire::MonoTime;

use super::Env;
use crate::api::mesh::{DeviceUse, WriteBudget};
use crate::config::Sharing;
use crate::config::limits::{DEVICE_REPORT_MS, JOURNAL_WRITES_MAX};

/// This part of `journal.external_min_bytes` in flight keeps the volume busy.
const BUSY_PART: u64 = 2;
/// A backlog fills the budget with this many writes.
const BACKLOG_WRITES: u64 = 2;
/// A write of less than this many times that setting is not worth a sync of its own.
const WRITE_MIN_FACTOR: u64 = 2;
/// Writes are padded to blocks, so smaller ones would mostly fill the budget with padding.
const WRITE_BYTES_MIN: u64 = 32 << 10;
/// While batches are written twice, this many bytes are reported after this time already.
const EARLY_REPORT_BYTES: u64 = 16 << 20;
const EARLY_REPORT_MS: u64 = 20;

/// The synced journal's writes in flight, and the budget and pacing that limit them.
#[derive(Default, Debug)]
pub struct Device {
    /// The sizes of the writes, oldest first.
    in_flight: VecDeque<u64>,
    meter: Meter,
    budget: WriteBudget,
    is_sharing: bool,
    /// Set while bulk publishes are paced.
    pacing: Option<Pacing>,
}

#[derive(Debug)]
struct Pacing {
    bulk_bytes: u64,
    write_min_bytes: u64,
    /// Bulk publishes are proposed until this is used up.
    credit_bytes: u64,
}

/// The writes since the last report.
#[derive(Default, Debug)]
struct Meter {
    start: MonoTime,
    last_end: MonoTime,
    busy_us: u64,
    /// How many more of them have ended with the budget used up than without.
    saturated_surplus: i64,
    bulk_bytes: u64,
    /// The shortest write since startup. A recent one would include the queue that it is used to bound.
    latency_us: Option<u64>,
}

impl Device {
    /// Whether logs should refer to the batches of the next write.
    pub fn is_sharing(&self) -> bool {
        self.is_sharing
    }

    /// Whether the volume is the limit.
    pub fn is_limited(&self, env: &Env) -> bool {
        env.now.mono < self.budget.limited_until
    }

    pub fn is_pacing(&self) -> bool {
        self.pacing.is_some()
    }

    /// Whether this many bytes are paced.
    pub(super) fn is_bulk(&self, bytes: u64) -> bool {
        self.pacing.as_ref().is_some_and(|pacing| bytes > pacing.bulk_bytes)
    }

    pub(super) fn has_credit(&self) -> bool {
        self.pacing.as_ref().is_none_or(|pacing| pacing.credit_bytes > 0)
    }

    /// Whether a write of this size may join those in flight. Smaller ones keep their group commit: where syncs or the
    /// CPU are the limit, more of them would only cost more.
    pub(super) fn may_overlap(&self, bytes: u64) -> bool {
        self.pacing.as_ref().is_some_and(|pacing| bytes >= pacing.write_min_bytes) && self.has_space()
    }

    /// Whether the budget allows another write.
    pub(super) fn has_space(&self) -> bool {
        let bulk_writes = self.in_flight.iter().filter(|bytes| self.is_bulk(**bytes)).count();
        bulk_writes < self.budget.writes
            && self.in_flight.len() < JOURNAL_WRITES_MAX
            && self.in_flight_bytes() < self.budget.bytes
    }

    /// The size of the writes into which a backlog is divided, such as that of followers, who need no credit.
    pub fn write_bytes(&self) -> usize {
        let part = self.budget.bytes / BACKLOG_WRITES;
        self.pacing.as_ref().map_or(usize::MAX, |pacing| part.max(pacing.write_min_bytes) as usize)
    }

    fn in_flight_bytes(&self) -> u64 {
        self.in_flight.iter().sum()
    }

    pub fn admitted(&mut self, bytes: usize) {
        if let Some(pacing) = &mut self.pacing {
            pacing.credit_bytes = pacing.credit_bytes.saturating_sub(bytes as u64);
        }
    }

    /// The round has started its writes. Without any, no completion would return the credit.
    #[inline]
    pub fn round_ended(&mut self) {
        if let Some(pacing) = self.pacing.as_mut().filter(|_| self.in_flight.is_empty()) {
            pacing.credit_bytes = self.budget.bytes;
        }
    }

    pub fn started(&mut self, write: &JournalWrite) {
        self.in_flight.push_back(write.bytes as u64);
    }

    /// The oldest write has taken `us`. The journal has `pending_bytes` for the next ones.
    pub fn finished(&mut self, env: &Env, us: u64, pending_bytes: usize) {
        let now = env.now.mono;
        let settings = &env.node.journal;
        let bulk_bytes = settings.small_bytes() as u64;
        let was_busy = self.in_flight_bytes() >= settings.external_min_bytes / BUSY_PART;
        let is_saturated = !self.has_credit() || (self.is_pacing() && pending_bytes as u64 >= self.budget.bytes);
        self.meter.saturated_surplus += if is_saturated { 1 } else { -1 };
        let bytes = self.in_flight.pop_front().expect("a write that was started is finished once");
        if was_busy {
            self.meter.busy_us += us.min(now.us_since(self.meter.last_end));
        }
        if bytes > bulk_bytes {
            self.meter.bulk_bytes += bytes;
        }
        self.meter.last_end = now;
        self.meter.latency_us = Some(self.meter.latency_us.map_or(us, |latency_us| latency_us.min(us)));

        let is_limited = self.is_limited(env);
        self.is_sharing = env.has_features(SHARED_FILES)
            && (settings.sharing == Sharing::Always
                || (settings.sharing == Sharing::Auto && is_limited && self.budget.is_sustained));
        let unused_bytes = self.budget.bytes.saturating_sub(self.in_flight_bytes() + pending_bytes as u64);
        // Followers' entries may fill the budget, and must not starve this shard's leaders.
        let earned_bytes = self.pacing.as_ref().map_or(0, |pacing| pacing.credit_bytes) + bytes / 2;
        let credit_bytes = unused_bytes.max(earned_bytes.min(self.budget.bytes / 2));
        let write_min_bytes = settings.external_min_bytes.saturating_mul(WRITE_MIN_FACTOR).max(WRITE_BYTES_MIN);
        self.pacing = (is_limited && settings.is_paced).then_some(Pacing { bulk_bytes, write_min_bytes, credit_bytes });
    }

    /// The next report for the scheduler, if one is due. A shard with only small writes sends none.
    pub fn take_report(&mut self, now: MonoTime) -> Option<DeviceUse> {
        let Meter { start, busy_us, bulk_bytes, latency_us, saturated_surplus, .. } = self.meter;
        let is_urgent = !self.is_sharing && bulk_bytes >= EARLY_REPORT_BYTES;
        if now.ms_since(start) < if is_urgent { EARLY_REPORT_MS } else { DEVICE_REPORT_MS } {
            return None;
        }
        self.meter = Meter { start: now, busy_us: 0, bulk_bytes: 0, saturated_surplus: 0, ..self.meter };
        (bulk_bytes > 0).then_some(DeviceUse {
            busy_percent: busy_us * 100 / now.us_since(start),
            is_saturated: saturated_surplus > 0,
            bytes: bulk_bytes,
            bytes_per_ms: bulk_bytes.div_ceil(now.ms_since(start)),
            latency_us: latency_us?,
        })
    }

    pub fn set_budget(&mut self, budget: WriteBudget) {
        assert!(budget.bytes > 0 && budget.writes > 0, "every shard may write: {budget:?}");
        self.budget = budget;
    }
}
