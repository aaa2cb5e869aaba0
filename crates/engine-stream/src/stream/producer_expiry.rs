//! Bounding a partition's producer state. The leader decides, and every replica applies the same entry.
//!
//! Producers that are idle for a day expire. Near the limit, the longest idle ones are evicted. An evicted producer may
//! still resend a batch, which [`Producers`](super::producers::Producers) then rejects instead of appending it twice.

use lockgate_catalog::features::PRODUCER_EVICTION;
use lockgate_catalog::limits::PRODUCER_IDS_PER_SECOND;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::config::limits::FORGET_PRODUCERS_AFTER_MS;
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::Env;
use lockgate_engine_log::replica::Phase;
use lockgate_storage::journal::Purpose;
use lockgate_wire::{LogIndex, MonoTime, ProducerId, Term, WallMs};

use super::context::StreamContext;
use super::state::EvictProducers;
use crate::{Change, State, entry};

/// A partition takes this many however short memory is.
const SPARED_PRODUCERS: u32 = 1_000;
/// Only producers that have been idle for this long are evicted for memory. No client resends for longer by default.
const EVICT_FOR_MEMORY_AFTER_MS: u64 = 360_000;

fn earlier(time: WallMs, ms: u64) -> WallMs {
    WallMs(time.0.saturating_sub(i64::try_from(ms).unwrap_or(i64::MAX)))
}

/// Proposes the entries that expire or evict producers, one at a time.
#[derive(Default)]
pub(crate) struct ProducerExpiry {
    /// Since when this replica leads, if it does.
    pub(super) leads_since: MonoTime,
    /// The last proposed change. In a later term it may be lost.
    in_flight: Option<(Term, LogIndex)>,
}

impl ProducerExpiry {
    pub(crate) fn propose(&mut self, cx: &mut StreamContext<'_>) {
        let Phase::Serving(term) = cx.replica.phase else { return };
        // Nothing is added to a full journal, and one such change is in flight at a time.
        let is_in_flight = self.in_flight.is_some_and(|(of, at)| of == term && at > cx.state.index);
        if is_in_flight || cx.state.stream.producers.oldest().is_none() {
            return;
        }
        if cx.raft.space_error(cx.env, cx.replica.journal(), Purpose::Change).is_some() {
            return;
        }
        let now = cx.clock.for_ages(cx.env.now, cx.env.agreed_wall());
        let Some(change) = eviction(cx, now).or_else(|| self.expiry(cx, now)) else { return };
        let (context, data) = entry::command(change);
        // A rejected proposal is retried at the next check.
        let proposed = cx.raft.host.propose(cx.replica.group, context, data).ok();
        self.in_flight = proposed.map(|proposed| (proposed.term, proposed.index));
    }

    fn expiry(&self, cx: &StreamContext<'_>, now: WallMs) -> Option<Change> {
        let expiry_ms = cx.env.node.limits.producer_expiry_ms;
        let needed_ms = expiry_ms.min(FORGET_PRODUCERS_AFTER_MS);
        if cx.env.now.mono < self.leads_since.plus_ms(needed_ms) {
            return None;
        }
        let expired = earlier(now, expiry_ms);
        let not_needed = earlier(now, needed_ms);
        let before = crowded_out(cx.env, cx.state).map_or(expired, |before| before.min(not_needed).max(expired));
        has_victim(cx.state, before, ProducerId(i64::MAX)).then_some(Change::ExpireProducers(before.0))
    }
}

/// The time before which producers must have been last seen to leave headroom for new ones. `None`: there is enough.
pub fn crowded_out(env: &Env, state: &State) -> Option<WallMs> {
    let max = env.node.limits.producers_per_partition;
    let part = env.node.limits.producers_headroom_part;
    state.stream.producers.expiry_that_leaves((max - max.div_ceil(part)) as usize)
}

/// The limit of a partition's producers. While their pool is exhausted, one with many takes no new ones.
pub(super) fn producer_limit(env: &Env) -> u32 {
    let max = env.node.limits.producers_per_partition;
    if env.memory().is_exhausted(Pool::Producers) { max.min(SPARED_PRODUCERS) } else { max }
}

fn eviction(cx: &StreamContext<'_>, now: WallMs) -> Option<Change> {
    let crowded_out = crowded_out(cx.env, cx.state)
        .map(|before| before.min(earlier(now, cx.env.node.limits.evict_producers_after_ms)));
    let is_costly = cx.state.stream.producers.count() > SPARED_PRODUCERS as usize / 10
        && cx.env.memory().is_exhausted(Pool::Producers);
    let before = crowded_out
        .max(is_costly.then(|| earlier(now, EVICT_FOR_MEMORY_AFTER_MS)))
        .filter(|_| cx.env.has_features(PRODUCER_EVICTION))?;
    // Issued ids follow the clock. Evicting a far higher, invented one would lock out every new producer.
    let below_id = (now.0 / 1_000 + 1).saturating_mul(PRODUCER_IDS_PER_SECOND.cast_signed());
    has_victim(cx.state, before, ProducerId(below_id))
        .then_some(Change::EvictProducers(EvictProducers { before_ms: before.0, below_id }))
}

/// A producer with an open transaction stays.
fn has_victim(state: &State, before: WallMs, below: ProducerId) -> bool {
    state.stream.producers.evictable(before, below).any(|(_, id)| !state.stream.transactions.is_open(id))
}

pub(super) fn warn_of_first_eviction(cx: &mut StreamContext<'_>) {
    if cx.state.stream.producers.evicted_up_to.is_none() && matches!(cx.replica.phase, Phase::Serving(_)) {
        let message = format!(
            "partition {} is near limits.producers_per_partition = {} or short of memory, and from now on evicts its \
                 longest idle producers; reuse producers or raise the limit",
            cx.replica.partition, cx.env.node.limits.producers_per_partition
        );
        cx.outbox.log_about(Level::Warn, About { partition: Some(cx.replica.partition), ..About::default() }, message);
    }
}
