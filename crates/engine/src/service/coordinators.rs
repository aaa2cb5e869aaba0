//! The service of a partition of `__groups`, which coordinates both consumer groups and transactions.

use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, LogIndex, MonoTime};

use super::group::Coordinator;
use super::leader::{Leader, Round, Service};
use super::transaction::TransactionCoordinator;
use super::{Change, Effects, State};
use crate::api::metrics::{Sample, ShardMetrics, TopicMetrics};
use crate::api::{Departures, Origin, Outcome, ServiceRequest};
use crate::runtime::{Env, Outbox, Ticket};

/// See the module.
#[derive(Default)]
pub(super) struct Coordinators {
    groups: Box<Coordinator>,
    transactions: Box<TransactionCoordinator>,
}

impl Coordinators {
    fn both(&mut self) -> [&mut dyn Service; 2] {
        [&mut *self.groups, &mut *self.transactions]
    }
}

impl Service for Coordinators {
    fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest) {
        match request {
            ServiceRequest::Transaction(_) => self.transactions.handle(cx, origin, request),
            _ => self.groups.handle(cx, origin, request),
        }
    }

    fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &Change, effects: Effects) {
        match change {
            Change::Transaction(_) => self.transactions.applied(cx, index, change, effects),
            _ => self.groups.applied(cx, index, change, effects),
        }
    }

    fn run(&mut self, cx: &mut Leader<'_>, round: Round) {
        self.both().into_iter().for_each(|service| service.run(cx, round));
    }

    fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        self.groups.deadline(now).into_iter().chain(self.transactions.deadline(now)).min()
    }

    fn has_requests(&self) -> bool {
        self.groups.has_requests() || self.transactions.has_requests()
    }

    fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool) {
        self.both().into_iter().for_each(|service| service.stop_waiting(outbox, matches));
    }

    fn sessions_detached(&mut self, env: &Env, outbox: &mut Outbox, departures: &Departures) {
        self.both().into_iter().for_each(|service| service.sessions_detached(env, outbox, departures));
    }

    fn step_down(self: Box<Self>, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        self.groups.step_down(outbox, reason, error);
        self.transactions.step_down(outbox, reason, error);
    }

    fn gauge(&self, state: &State, shard: &mut ShardMetrics, topic: &mut TopicMetrics) {
        self.groups.gauge(state, shard, topic);
        self.transactions.gauge(state, shard, topic);
    }

    fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        self.groups.sample(cx, sample);
        self.transactions.sample(cx, sample);
    }

    fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.both().into_iter().for_each(|service| service.rpc_done(cx, ticket, outcome));
    }

    fn check_invariants(&self, state: &State) {
        self.transactions.check_invariants(state);
    }
}
