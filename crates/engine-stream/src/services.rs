//! The registry of the services that a serving leader runs beside the stream's, by topic kind.

use lockgate_catalog::TopicKind;
use lockgate_catalog::view::TopicView;
use lockgate_engine_base::api::jobs::JobResult;
use lockgate_engine_base::api::metrics::{Sample, ShardMetrics, TopicMetrics};
use lockgate_engine_base::api::{Departures, Origin, Outcome, ServiceRequest};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::memory::pools::Usage;
use lockgate_engine_base::runtime::{Env, Outbox, Ticket};
use lockgate_engine_cache::{CacheChange, CacheLeader, DirectRead, Precomputed};
use lockgate_engine_group::group::Coordinator;
use lockgate_engine_group::transaction::TransactionCoordinator;
use lockgate_engine_queue::WorkGroups;
use lockgate_engine_service::{Deliveries, Round, Service};
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, LogIndex, MonoTime};

use super::{Change, Effects, Leader, State};

/// The machines and services that a partition has besides the stream's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceKind {
    Work,
    Groups,
    Cache,
}

impl ServiceKind {
    pub(super) fn of(topic: &TopicView) -> Self {
        match topic.kind {
            _ if topic.is_system() => Self::Groups,
            TopicKind::Stream | TopicKind::Queue => Self::Work,
            TopicKind::Cache => Self::Cache,
        }
    }
}

/// The running services of one partition. Its methods pass each call of [`Service`] on to them.
pub struct Services(Running);

enum Running {
    Work(Box<WorkGroups>),
    /// A partition of `__groups` coordinates both consumer groups and transactions.
    Coordinators(Box<Coordinator>, Box<TransactionCoordinator>),
    Cache(Box<CacheLeader>),
}

/// Runs a statement for each service. Their machines differ, so no trait object can stand for all of them.
macro_rules! for_each_service {
    ($running:expr, |$service:ident| $statement:expr) => {
        match $running {
            Running::Work($service) => $statement,
            Running::Coordinators(groups, transactions) => {
                let $service = groups;
                $statement;
                let $service = transactions;
                $statement;
            }
            Running::Cache($service) => $statement,
        }
    };
}

impl Services {
    /// Those of the topic's kind. A stream has none until a work group uses it, so it pays nothing for them.
    pub fn start(topic: &TopicView, state: &State, is_requested: bool) -> Option<Self> {
        let is_plain_stream = || topic.kind == TopicKind::Stream && !is_requested && state.work.ids().next().is_none();
        Some(Self(match ServiceKind::of(topic) {
            ServiceKind::Work if is_plain_stream() => return None,
            ServiceKind::Work => Running::Work(Box::default()),
            ServiceKind::Groups => Running::Coordinators(Box::default(), Box::default()),
            ServiceKind::Cache => Running::Cache(Box::default()),
        }))
    }

    #[inline]
    pub fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest) {
        match &mut self.0 {
            Running::Work(service) => service.handle(&mut cx.narrow(), origin, request),
            Running::Coordinators(_, service) if matches!(request, ServiceRequest::Transaction(_)) => {
                service.handle(&mut cx.narrow(), origin, request);
            }
            Running::Coordinators(service, _) => service.handle(&mut cx.narrow(), origin, request),
            Running::Cache(service) => service.handle(&mut cx.narrow(), origin, request),
        }
    }

    #[inline]
    pub fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &Change, effects: Effects) {
        match (&mut self.0, change, effects) {
            (Running::Work(service), Change::Work(change), _) => service.applied(&mut cx.narrow(), index, change, ()),
            (Running::Coordinators(service, _), Change::Group(change), Effects::Verdict(verdict)) => {
                service.applied(&mut cx.narrow(), index, change, verdict);
            }
            (Running::Coordinators(_, service), Change::Transaction(change), _) => {
                service.applied(&mut cx.narrow(), index, change, ());
            }
            (Running::Cache(service), Change::Cache(change), Effects::Cache(effects)) => {
                service.applied(&mut cx.narrow(), index, change, effects);
            }
            _ => impossible("a service got another machine's command"),
        }
    }

    /// The work groups, which the stream service consults for a queue's limits.
    pub fn work_groups(&self) -> Option<&WorkGroups> {
        if let Running::Work(service) = &self.0 { Some(service) } else { None }
    }

    pub fn deliveries(&mut self) -> Option<&mut dyn Deliveries> {
        if let Running::Work(service) = &mut self.0 { Some(&mut **service) } else { None }
    }

    /// Lets a frontend read a cache's strings. The replica holds the leader lease.
    #[inline]
    pub fn read_directly(&mut self, cx: &mut Leader<'_>, read: DirectRead<'_>) {
        if let Running::Cache(service) = &mut self.0 {
            service.read_directly(&mut cx.narrow(), read);
        }
    }

    /// The change that a cache's leader has proposed at this index, if it has kept it.
    #[inline]
    pub fn take_proposed(&mut self, index: LogIndex) -> Option<(Box<CacheChange>, Option<Box<Precomputed>>)> {
        if let Running::Cache(service) = &mut self.0 { service.take_proposed(index) } else { None }
    }

    #[inline]
    pub fn propose(&mut self, cx: &mut Leader<'_>) {
        for_each_service!(&mut self.0, |service| service.propose(&mut cx.narrow()));
    }

    #[inline]
    pub fn run(&mut self, cx: &mut Leader<'_>, round: Round) {
        for_each_service!(&mut self.0, |service| service.run(&mut cx.narrow(), round));
    }

    pub fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        for_each_service!(&mut self.0, |service| service.sample(&mut cx.narrow(), sample));
    }

    /// Frees the unused capacity of an idle partition's queues.
    pub fn release_buffers(&mut self) {
        if let Running::Work(service) = &mut self.0 {
            service.release_buffers();
        }
    }

    pub fn job_done(&mut self, cx: &mut Leader<'_>, result: &mut JobResult) {
        for_each_service!(&mut self.0, |service| service.job_done(&mut cx.narrow(), result));
    }

    pub fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        for_each_service!(&mut self.0, |service| service.rpc_done(&mut cx.narrow(), ticket, outcome));
    }

    pub fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool) {
        for_each_service!(&mut self.0, |service| service.stop_waiting(outbox, matches));
    }

    pub fn sessions_detached(&mut self, env: &Env, outbox: &mut Outbox, departures: &Departures) {
        for_each_service!(&mut self.0, |service| service.sessions_detached(env, outbox, departures));
    }

    pub fn step_down(self, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        for_each_service!(self.0, |service| service.step_down(outbox, reason, error));
    }

    pub fn gauge(&self, state: &State, shard: &mut ShardMetrics, topic: &mut TopicMetrics) {
        for_each_service!(&self.0, |service| service.gauge(state.as_ref(), state, shard, topic));
    }

    #[inline]
    pub fn measure_memory(&self, usage: &mut Usage) {
        for_each_service!(&self.0, |service| service.measure_memory(usage));
    }

    pub fn check_invariants(&self, state: &State) {
        for_each_service!(&self.0, |service| service.check_invariants(state.as_ref(), state.index));
    }

    #[inline]
    pub fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let mut first: Option<MonoTime> = None;
        for_each_service!(&self.0, |service| first = MonoTime::earliest([first, service.deadline(now)]));
        first
    }

    pub fn has_requests(&self) -> bool {
        let mut any = false;
        for_each_service!(&self.0, |service| any |= service.has_requests());
        any
    }

    pub fn wants_events(&self) -> bool {
        let mut any = false;
        for_each_service!(&self.0, |service| any |= service.wants_events());
        any
    }

    pub fn is_storing(&self) -> bool {
        let mut any = false;
        for_each_service!(&self.0, |service| any |= service.is_storing());
        any
    }

    pub fn is_runnable(&self) -> bool {
        let mut any = false;
        for_each_service!(&self.0, |service| any |= service.is_runnable());
        any
    }
}

#[cfg(test)]
mod tests {
    use lockgate_engine_group::group::GroupChange;
    use lockgate_engine_group::transaction::TransactionChange;
    use lockgate_engine_queue::WorkChange;
    use lockgate_engine_service::{Command, Purge};
    use lockgate_wire::Offset;

    use super::*;

    #[test]
    fn every_machine_encodes_its_commands_with_the_registered_tag() {
        let work = WorkChange { time_ms: 7, ..WorkChange::default() };
        assert_eq!(work.entry_data(), Change::Work(work).entry_data());
        let cache = CacheChange { time_ms: 7, ..CacheChange::default() };
        assert_eq!(cache.entry_data(), Change::Cache(cache.into()).entry_data());
        assert_eq!(GroupChange::default().entry_data(), Change::Group(GroupChange::default()).entry_data());
        let transaction = TransactionChange::default();
        assert_eq!(transaction.entry_data(), Change::Transaction(transaction).entry_data());
        for before in [0, u64::MAX] {
            assert_eq!(Purge(Offset(before)).entry_data(), Change::Purge(before).entry_data());
        }
    }
}
