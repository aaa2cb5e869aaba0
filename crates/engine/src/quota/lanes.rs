//! The work that waits for a rate. Each lane keeps its order, and a tenant's lanes take turns.
//!
//! Requests are bounded by their session's credit, and deliveries by their subscription's slot.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lockgate_wire::{MonoTime, PartitionId, SubscriptionId, TopicId};

use super::account::Direction;
use super::ledger::Ledger;
use crate::api::{Cost, Delivery, Incoming, Origin, SessionKey};

/// Throttled work.
pub(crate) enum Deferred {
    /// A request that is not admitted yet, and the charge that stands in for it.
    Request(Incoming, Origin),
    Delivery(Delivery),
    /// A subscription's free slot, which its partition does not know of yet.
    Slot(PartitionId, SubscriptionId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Ordered(TopicId),
    Reads(TopicId),
    Subscription(SubscriptionId),
}

pub(super) type LaneId = (SessionKey, Lane);

pub(super) struct Waiting {
    pub(super) tenant: Arc<str>,
    pub(super) work: Deferred,
    pub(super) cost: Cost,
    pub(super) since: MonoTime,
}

/// See the module. No queue is empty.
#[derive(Default)]
pub(super) struct Lanes {
    lanes: BTreeMap<LaneId, VecDeque<Waiting>>,
    /// By tenant, and by the rate that a lane's first item waits for. Removed lanes are skipped.
    turns: BTreeMap<(Arc<str>, Direction), VecDeque<LaneId>>,
    /// The size of the writes that wait, by tenant.
    write_bytes: BTreeMap<Arc<str>, u64>,
}

impl Lanes {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// The tenant of a lane with waiting work. New work queues behind it even if the tenant no longer has quotas.
    pub(super) fn tenant(&self, id: LaneId) -> Option<&Arc<str>> {
        Some(&self.lanes.get(&id)?.front()?.tenant)
    }

    /// Whether another write may wait. A tenant may hold as much as stays free, so it cannot displace the others.
    pub(super) fn has_memory(&self, tenant: &str, max_bytes: u64) -> bool {
        self.write_bytes.get(tenant).unwrap_or(&0) + self.write_bytes.values().sum::<u64>() < max_bytes
    }

    fn uncount(&mut self, waiting: &Waiting) {
        let Some(bytes) = self.write_bytes.get_mut(&waiting.tenant) else { return };
        *bytes -= waiting.cost.publish.unwrap_or(0);
        if *bytes == 0 {
            self.write_bytes.remove(&waiting.tenant);
        }
    }

    /// Whether new work of this cost has to queue.
    pub(super) fn blocks(&self, ledger: &Ledger, now: MonoTime, tenant: &Arc<str>, id: LaneId, cost: Cost) -> bool {
        let has_queue = |direction| !self.turns.is_empty() && self.turns.contains_key(&(tenant.clone(), direction));
        self.lanes.contains_key(&id)
            || ledger.wait(now, tenant, cost).is_some_and(|(ms, rate)| ms > 0 || has_queue(rate))
    }

    pub(super) fn push(&mut self, ledger: &Ledger, id: LaneId, waiting: Waiting) {
        if !self.lanes.contains_key(&id) {
            self.take_turn(ledger, waiting.since, waiting.tenant.clone(), id, waiting.cost);
        }
        if let Some(bytes) = waiting.cost.publish {
            *self.write_bytes.entry(waiting.tenant.clone()).or_default() += bytes;
        }
        self.lanes.entry(id).or_default().push_back(waiting);
    }

    fn take_turn(&mut self, ledger: &Ledger, now: MonoTime, tenant: Arc<str>, id: LaneId, cost: Cost) {
        let direction = ledger.wait(now, &tenant, cost).map_or(Direction::Publish, |(_, direction)| direction);
        self.turns.entry((tenant, direction)).or_default().push_back(id);
    }

    /// The next item whose rate has no debt, or any item if `is_forced`.
    pub(super) fn pop(
        &mut self,
        ledger: &Ledger,
        now: MonoTime,
        is_forced: bool,
        has_capacity: impl Fn(SessionKey, &Deferred) -> bool,
    ) -> Option<(SessionKey, Waiting)> {
        loop {
            let is_ready = |id: &LaneId| self.lanes.get(id).is_none_or(|lane| has_capacity(id.0, &lane[0].work));
            let mut due = self.turns.iter_mut().filter(|(rate, _)| is_forced || wait_ms(ledger, now, rate) == 0);
            let (id, rate, turns) = due.find_map(|(rate, turns)| {
                Some((turns.remove(turns.iter().position(is_ready)?)?, rate.clone(), turns))
            })?;
            if turns.is_empty() {
                self.turns.remove(&rate);
            }
            // A removed lane leaves its turn behind.
            let Some(lane) = self.lanes.get_mut(&id) else { continue };
            let waiting = lane.pop_front()?;
            match lane.front().map(|next| next.cost) {
                Some(cost) => self.take_turn(ledger, now, rate.0, id, cost),
                None => drop(self.lanes.remove(&id)),
            }
            self.uncount(&waiting);
            return Some((id.0, waiting));
        }
    }

    pub(super) fn deadline(&self, ledger: &Ledger, now: MonoTime) -> Option<MonoTime> {
        // Work without a debt is waiting for capacity.
        self.turns.keys().map(|rate| now.plus_ms(wait_ms(ledger, now, rate).max(1))).min()
    }

    pub(super) fn remove(&mut self, id: LaneId) -> VecDeque<Waiting> {
        self.lanes.remove(&id).unwrap_or_default()
    }

    pub(super) fn remove_session(&mut self, key: SessionKey) -> Vec<Waiting> {
        let own = (key, Lane::Ordered(TopicId(0)))..=(key, Lane::Subscription(SubscriptionId(u64::MAX)));
        let removed: Vec<_> = self.lanes.extract_if(own, |_, _| true).flat_map(|(_, lane)| lane).collect();
        removed.iter().for_each(|waiting| self.uncount(waiting));
        removed
    }

    /// Removes the reads that have waited this long, and the turns of removed lanes.
    pub(super) fn expire_reads(&mut self, now: MonoTime, max_ms: u64) -> Vec<(TopicId, Waiting)> {
        let mut expired = Vec::new();
        self.lanes.retain(|(_, kind), lane| {
            while let Lane::Reads(topic) = kind
                && let Some(waiting) = lane.pop_front_if(|first| now.ms_since(first.since) >= max_ms)
            {
                expired.push((*topic, waiting));
            }
            !lane.is_empty()
        });
        self.turns.retain(|_, turns| {
            turns.retain(|id| self.lanes.contains_key(id));
            !turns.is_empty()
        });
        expired
    }

    pub(super) fn sessions(&self) -> Vec<SessionKey> {
        let mut keys: Vec<_> = self.lanes.keys().map(|(key, _)| *key).collect();
        keys.dedup();
        keys
    }
}

fn wait_ms(ledger: &Ledger, now: MonoTime, (tenant, direction): &(Arc<str>, Direction)) -> u64 {
    ledger.accounts.get(tenant).map_or(0, |account| account.bucket(*direction).wait_ms(now))
}
