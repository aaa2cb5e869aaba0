//! The work that waits for a rate. Each flow keeps its order, and a holder's flows of one priority take turns.
//! Work with two payers waits for the one with the longer debt, and then pays both.
//!
//! Requests are bounded by their session's credit, and deliveries by their subscription's slot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockgate_engine_base::api::{Cost, Delivery, Incoming, Origin, Priority, SessionKey};
use lockgate_wire::{MonoTime, PartitionId, SubscriptionId, TopicId};

use super::account::Direction;
use super::ledger::Ledger;
use super::payers::Payers;

/// Throttled work.
pub(crate) enum Deferred {
    /// A request that is not admitted yet, and the charge that stands in for it.
    Request(Incoming, Origin),
    Delivery(Delivery),
    /// A subscription's free slot, which its partition does not know of yet.
    Slot(PartitionId, SubscriptionId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Flow {
    Ordered(TopicId),
    Reads(TopicId),
    Subscription(SubscriptionId),
}

pub(super) type FlowId = (SessionKey, Flow);

pub(super) struct Waiting {
    pub(super) payers: Payers,
    pub(super) work: Deferred,
    pub(super) cost: Cost,
    pub(super) since: MonoTime,
    pub(super) patience: Patience,
}

/// What ends a wait early.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Unlimited,
    /// It is rejected then, and its client retries.
    Expires(MonoTime),
    /// It becomes [`Priority::Overdue`] then.
    Due(MonoTime),
}

impl Waiting {
    fn is_overdue(&self, now: MonoTime) -> bool {
        matches!(self.patience, Patience::Due(at) if at <= now)
    }

    /// The memory of a write. A Kafka connection keeps its batches itself.
    fn write_bytes(&self) -> Option<u64> {
        let Deferred::Request(incoming, _) = &self.work else { return None };
        self.cost.publish.map(|bytes| bytes.min(incoming.bytes.into()))
    }
}

/// What a flow's first item waits for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Gate {
    holder: Arc<str>,
    direction: Direction,
    priority: Priority,
}

impl Gate {
    fn of(ledger: &Ledger, now: MonoTime, waiting: &Waiting) -> Self {
        let Waiting { payers, cost, .. } = waiting;
        let longest = ledger.waits(now, payers, *cost).max();
        let (_, direction, holder) = longest.unwrap_or((0, Direction::Publish, payers.narrowest()));
        let overdue = Self { holder: holder.clone(), direction, priority: Priority::Overdue };
        // Once the overdraft is used up, the reserve is faster.
        match waiting.is_overdue(now) && (cost.priority == Priority::Bulk || overdue.wait_ms(ledger, now) == 0) {
            true => overdue,
            false => Self { priority: cost.priority, ..overdue },
        }
    }

    fn wait_ms(&self, ledger: &Ledger, now: MonoTime) -> u64 {
        let account = ledger.accounts.get(&self.holder);
        account.map_or(0, |account| account.bucket(self.direction).wait_ms(now, self.priority))
    }
}

/// The throttled work of each flow, and the order in which the flows get their turns. No queue is empty.
#[derive(Default)]
pub(super) struct Flows {
    flows: BTreeMap<FlowId, VecDeque<Waiting>>,
    /// Removed flows are skipped.
    turns: BTreeMap<Gate, VecDeque<FlowId>>,
    /// The gates that overdue work has overtaken since the last promotion.
    overtaken: BTreeSet<Gate>,
    /// The size of the writes that wait, by their narrowest payer.
    write_bytes: BTreeMap<Arc<str>, u64>,
}

impl Flows {
    pub(super) fn is_empty(&self) -> bool {
        self.flows.is_empty()
    }

    pub(super) fn has_turns(&self) -> bool {
        !self.turns.is_empty()
    }

    /// The payers of a flow with waiting work. New work queues behind it even if they no longer have quotas.
    pub(super) fn payers(&self, id: FlowId) -> Option<&Payers> {
        Some(&self.flows.get(&id)?.front()?.payers)
    }

    /// Whether another write may wait. A payer may hold as much as stays free, so it cannot displace the others.
    pub(super) fn has_memory(&self, payers: &Payers, max_bytes: u64) -> bool {
        self.write_bytes.get(payers.narrowest()).unwrap_or(&0) + self.write_bytes.values().sum::<u64>() < max_bytes
    }

    fn uncount(&mut self, waiting: &Waiting) {
        let Some(bytes) = self.write_bytes.get_mut(waiting.payers.narrowest()) else { return };
        *bytes -= waiting.write_bytes().unwrap_or(0);
        if *bytes == 0 {
            self.write_bytes.remove(waiting.payers.narrowest());
        }
    }

    /// Whether new work of this cost has to queue.
    pub(super) fn blocks(&self, ledger: &Ledger, now: MonoTime, payers: &Payers, id: FlowId, cost: Cost) -> bool {
        let has_queue = |holder: &Arc<str>, direction| {
            !self.turns.is_empty()
                && self.turns.contains_key(&Gate { holder: holder.clone(), direction, priority: cost.priority })
        };
        self.flows.contains_key(&id)
            || ledger.waits(now, payers, cost).any(|(ms, rate, holder)| ms > 0 || has_queue(holder, rate))
    }

    pub(super) fn push(&mut self, ledger: &Ledger, id: FlowId, waiting: Waiting) {
        if !self.flows.contains_key(&id) {
            self.turns.entry(Gate::of(ledger, waiting.since, &waiting)).or_default().push_back(id);
        }
        if let Some(bytes) = waiting.write_bytes() {
            *self.write_bytes.entry(waiting.payers.narrowest().clone()).or_default() += bytes;
        }
        self.flows.entry(id).or_default().push_back(waiting);
    }

    /// Moves overdue flows ahead. One flow without a deadline follows them, or their debt would starve it.
    pub(super) fn promote(&mut self, ledger: &Ledger, now: MonoTime) {
        for (gate, turns) in std::mem::take(&mut self.turns) {
            for id in turns {
                let Some(first) = self.flows.get(&id).and_then(VecDeque::front) else { continue };
                let gate = match first.patience {
                    Patience::Due(at) if at <= now => Gate::of(ledger, now, first),
                    Patience::Unlimited | Patience::Expires(_) if self.overtaken.remove(&gate) => {
                        Gate { priority: Priority::Overdue, ..gate.clone() }
                    }
                    _ => gate.clone(),
                };
                self.turns.entry(gate).or_default().push_back(id);
            }
        }
        self.overtaken.clear();
    }

    /// The next item that its rate allows, or any item if `is_forced`.
    pub(super) fn pop(
        &mut self,
        ledger: &Ledger,
        now: MonoTime,
        is_forced: bool,
        has_capacity: impl Fn(SessionKey, &Deferred) -> bool,
    ) -> Option<(SessionKey, Waiting)> {
        loop {
            let is_ready = |id: &FlowId| self.flows.get(id).is_none_or(|flow| has_capacity(id.0, &flow[0].work));
            let mut due = self.turns.iter_mut().filter(|(gate, _)| is_forced || gate.wait_ms(ledger, now) == 0);
            let (id, gate, turns) = due.find_map(|(gate, turns)| {
                Some((turns.remove(turns.iter().position(is_ready)?)?, gate.clone(), turns))
            })?;
            if turns.is_empty() {
                self.turns.remove(&gate);
            }
            // A removed flow leaves its turn behind.
            let Some(flow) = self.flows.get_mut(&id) else { continue };
            let mut waiting = flow.pop_front()?;
            if gate.priority == Priority::Overdue {
                // An overdraft leaves the reserve to the others.
                waiting.cost.priority = Priority::Bulk;
                self.overtaken.extend(waiting.is_overdue(now).then_some(Gate { priority: Priority::Bulk, ..gate }));
            }
            match flow.front() {
                Some(next) => self.turns.entry(Gate::of(ledger, now, next)).or_default().push_back(id),
                None => drop(self.flows.remove(&id)),
            }
            self.uncount(&waiting);
            return Some((id.0, waiting));
        }
    }

    pub(super) fn deadline(&self, ledger: &Ledger, now: MonoTime) -> Option<MonoTime> {
        // Work without a debt is waiting for capacity.
        self.turns.keys().map(|gate| now.plus_ms(gate.wait_ms(ledger, now).max(1))).min()
    }

    pub(super) fn remove(&mut self, id: FlowId) -> VecDeque<Waiting> {
        self.flows.remove(&id).unwrap_or_default()
    }

    pub(super) fn has_session(&self, key: SessionKey) -> bool {
        self.flows.range(flows_of(key)).next().is_some()
    }

    pub(super) fn remove_session(&mut self, key: SessionKey) -> Vec<Waiting> {
        let removed: Vec<_> = self.flows.extract_if(flows_of(key), |_, _| true).flat_map(|(_, flow)| flow).collect();
        removed.iter().for_each(|waiting| self.uncount(waiting));
        removed
    }

    /// Removes the reads that have expired.
    pub(super) fn expire_reads(&mut self, now: MonoTime) -> Vec<Waiting> {
        let mut expired = Vec::new();
        self.flows.retain(|(_, kind), flow| {
            while let Flow::Reads(_) = kind
                && let Some(waiting) =
                    flow.pop_front_if(|first| matches!(first.patience, Patience::Expires(at) if at <= now))
            {
                expired.push(waiting);
            }
            !flow.is_empty()
        });
        expired
    }

    pub(super) fn sessions(&self) -> Vec<SessionKey> {
        let mut keys: Vec<_> = self.flows.keys().map(|(key, _)| *key).collect();
        keys.dedup();
        keys
    }
}

fn flows_of(key: SessionKey) -> std::ops::RangeInclusive<FlowId> {
    (key, Flow::Ordered(TopicId(0)))..=(key, Flow::Subscription(SubscriptionId(u64::MAX)))
}
