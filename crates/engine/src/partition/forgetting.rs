//! Bounding a partition's producer state. The leader decides, and every replica applies the same entry.
//!
//! Producers that are idle for a day expire. Near the limit, the longest idle ones are evicted. An evicted producer may
//! still resend a batch, which [`Producers`](crate::machine::producers::Producers) then rejects instead of appending it twice.

use lockgate_catalog::features::PRODUCER_EVICTION;
use lockgate_catalog::limits::PRODUCER_IDS_PER_SECOND;
use lockgate_storage::journal::Purpose;
use lockgate_wire::{ProducerId, WallMs};

use super::{Partition, Phase};
use crate::core::Core;
use crate::limits::FORGET_PRODUCERS_AFTER_MS;
use crate::machine::entry::{self, Change, EvictProducers};
use crate::output::{About, Level};

fn earlier(time: WallMs, ms: u64) -> WallMs {
    WallMs(time.0.saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX)))
}

impl Partition {
    pub(super) fn forget_producers(&mut self, core: &mut Core) {
        let Phase::Serving(term) = self.replica.phase else { return };
        // Nothing is added to a full journal, and one such change is in flight at a time.
        let is_in_flight = self.upkeep.expired_at.is_some_and(|(of, at)| of == term && at > self.state.index);
        if is_in_flight || self.state.stream.producers.oldest().is_none() {
            return;
        }
        if core.room_refusal(self.journal(), Purpose::Change).is_some() {
            return;
        }
        let now = self.clock.for_ages(core.now);
        let Some(change) = self.eviction(core, now).or_else(|| self.expiry(core, now)) else { return };
        let (context, data) = entry::command(change);
        // A rejected proposal is retried at the next check.
        let proposed = core.host.propose(self.replica.group, context, data).ok();
        self.upkeep.expired_at = proposed.map(|proposed| (proposed.term, proposed.index));
    }

    /// The time before which producers must have been last seen to leave headroom for new ones. `None`: there is enough.
    pub(super) fn crowded_out(&self, core: &Core) -> Option<WallMs> {
        let (max, part) = (core.node.limits.producers_per_partition, core.node.limits.producers_headroom_part);
        self.state.stream.producers.expiry_that_leaves((max - max.div_ceil(part)) as usize)
    }

    fn eviction(&self, core: &Core, now: WallMs) -> Option<Change> {
        let crowded_out = self.crowded_out(core).filter(|_| core.has_features(PRODUCER_EVICTION))?;
        let before = crowded_out.min(earlier(now, core.node.limits.evict_producers_after_ms));
        // Issued ids follow the clock. Evicting a far higher, invented one would lock out every new producer.
        let below_id = (now.0 / 1_000 + 1).saturating_mul(PRODUCER_IDS_PER_SECOND.cast_signed());
        let has_victim = self.state.stream.producers.evictable(before, ProducerId(below_id)).next().is_some();
        has_victim.then_some(Change::EvictProducers(EvictProducers { before_ms: before.0, below_id }))
    }

    fn expiry(&self, core: &Core, now: WallMs) -> Option<Change> {
        let expiry_ms = core.node.limits.producer_expiry_ms;
        let needed_ms = expiry_ms.min(FORGET_PRODUCERS_AFTER_MS);
        if core.now.mono < self.upkeep.leads_since.plus_ms(needed_ms) {
            return None;
        }
        let (expired, not_needed) = (earlier(now, expiry_ms), earlier(now, needed_ms));
        let before = self.crowded_out(core).map_or(expired, |before| before.min(not_needed).max(expired));
        self.state
            .stream
            .producers
            .oldest()
            .is_some_and(|seen| seen < before)
            .then_some(Change::ExpireProducers(before.0))
    }

    pub(super) fn warn_of_first_eviction(&self, core: &mut Core) {
        if self.state.stream.producers.evicted_up_to.is_none() && matches!(self.replica.phase, Phase::Serving(_)) {
            let message = format!(
                "partition {} is near limits.producers_per_partition = {} and from now on evicts its longest idle \
                 producers; reuse producers or raise the limit",
                self.id, core.node.limits.producers_per_partition
            );
            core.tell(Level::Warn, About { partition: Some(self.id), ..About::default() }, message);
        }
    }
}
