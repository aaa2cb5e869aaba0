//! The order of one session's requests for one partition.
//!
//! A lane has requests in flight at one owner at a time. When the route changes, later requests wait until those have
//! completed. A request that the owner rejected because it moved gets one more attempt, unless a later request may have
//! been applied meanwhile.

use std::collections::VecDeque;

use lockgate_wire::{MonoTime, NodeId, PartitionId, SubscriptionId};

use super::errors::{complete, unavailable};
use crate::api::{Origin, Request};
use crate::runtime::{Env, Outbox};

/// A request that the gateway has accepted.
pub(super) struct Pending {
    /// Its position among the session's requests.
    pub(super) sequence: u64,
    pub(super) origin: Origin,
    pub(super) partition: PartitionId,
    pub(super) request: Request,
    /// When it was queued, or sent.
    pub(super) since: MonoTime,
    /// The owner that rejected the first attempt.
    pub(super) moved_from: Option<NodeId>,
}

impl Pending {
    pub(super) fn subscribes(&self, subscription: SubscriptionId) -> bool {
        matches!(&self.request, Request::Subscribe(body) if body.subscription_id == subscription.0)
    }
}

#[derive(Default)]
pub(super) struct Lane {
    /// Ordered by sequence.
    pub(super) waiting: VecDeque<Pending>,
    pub(super) in_flight: u32,
    /// The owner that has the requests in flight.
    pub(super) owner: NodeId,
    /// The latest request that may have been applied.
    applied: u64,
}

impl Lane {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
    }

    /// A request in flight has a final outcome. Earlier ones can no longer be retried in order.
    pub(super) fn completed(&mut self, env: &Env, outbox: &mut Outbox, sequence: u64) {
        self.in_flight -= 1;
        self.applied = self.applied.max(sequence);
        while let Some(overtaken) = self.waiting.pop_front_if(|pending| pending.sequence < sequence) {
            complete(env, outbox, overtaken.origin, Err(unavailable(self.owner, "was not serving it")));
        }
    }

    /// The owner has rejected a request in flight because it does not serve the partition.
    pub(super) fn moved(&mut self, env: &Env, outbox: &mut Outbox, mut pending: Pending, may_retry: bool) {
        self.in_flight -= 1;
        if !may_retry || pending.moved_from.is_some() || pending.sequence < self.applied {
            return complete(env, outbox, pending.origin, Err(unavailable(self.owner, "no longer serves it")));
        }
        (pending.moved_from, pending.since) = (Some(self.owner), env.now.mono);
        let at = self.waiting.partition_point(|waiting| waiting.sequence < pending.sequence);
        self.waiting.insert(at, pending);
    }
}
