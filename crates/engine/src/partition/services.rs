//! The services that run on a partition's leader, and how a partition drives them.

use lockgate_catalog::TopicKind;
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, LogIndex, MonoTime};

use super::{Partition, Phase};
use crate::api::{Origin, Outcome, Response};
use crate::cache::CacheLeader;
use crate::coordinator::Coordinator;
use crate::core::Core;
use crate::courier::Ticket;
use crate::leader::Leader;
use crate::machine::cache::CacheChange;
use crate::machine::entry::Change;
use crate::metrics::{ShardMetrics, WorkGauges};
use crate::work::WorkGroups;

/// Empty unless the replica is a serving leader.
#[derive(Default)]
pub(super) struct Services {
    pub(super) work: WorkGroups,
    pub(super) coordinator: Coordinator,
    pub(super) cache: Option<Box<CacheLeader>>,
}

impl Services {
    pub(super) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let work = if self.work.is_runnable() { Some(now) } else { self.work.deadline() };
        let cache = self.cache.as_ref().and_then(|cache| cache.deadline());
        [work, self.coordinator.deadline(now), cache].into_iter().flatten().min()
    }

    /// Whether a request is waiting for a commit.
    pub(super) fn has_requests(&self) -> bool {
        self.work.has_requests()
            || self.coordinator.has_requests()
            || self.cache.as_ref().is_some_and(|cache| cache.has_requests())
    }

    /// Completes the long polls that match.
    pub(super) fn stop_waiting(&mut self, core: &mut Core, matches: impl Fn(&Origin) -> bool) {
        self.work.stop_waiting(core, &matches);
        self.coordinator.stop_waiting(core, &matches);
        self.cache.iter_mut().for_each(|cache| cache.stop_waiting(core, &matches));
    }

    pub(super) fn end(&mut self, core: &mut Core, reason: CloseReason, error: &Error) {
        self.work.end(core, reason, error);
        self.coordinator.end(core, error);
        self.cache.take().into_iter().for_each(|cache| cache.end(core, error));
    }
}

impl Partition {
    /// Lends the partition to its services. `None`: it is not serving, or has no view yet.
    pub(super) fn lead<T>(
        &mut self,
        core: &mut Core,
        act: impl FnOnce(&mut Services, &mut Leader<'_>) -> T,
    ) -> Option<T> {
        let raft = (self.replica.group, self.journal());
        let (&Phase::Serving(term), Some((_, topic))) = (&self.replica.phase, &self.replica.placed) else {
            return None;
        };
        let time = self.clock.stamp(core.now).0;
        let mut leader = Leader { core, id: self.id, raft, term, topic, log: &self.log, state: &self.state, time };
        Some(act(&mut self.services, &mut leader))
    }

    pub(super) fn is_cache(&self) -> bool {
        self.replica.placed.as_ref().is_some_and(|(_, topic)| topic.kind == TopicKind::Cache)
    }

    /// Like [`Self::lead`], if the partition is a cache.
    pub(super) fn lead_cache(&mut self, core: &mut Core, act: impl FnOnce(&mut CacheLeader, &mut Leader<'_>)) {
        if self.is_cache() {
            self.lead(core, |services, leader| act(services.cache.get_or_insert_default(), leader));
        }
    }

    pub(super) fn apply_to_cache(&mut self, core: &mut Core, index: LogIndex, change: &CacheChange) {
        let mut effects = self.services.cache.as_ref().map(|cache| cache.wanted_effects()).unwrap_or_default();
        self.state.apply_to_cache(change, &mut effects);
        self.clock.applied(self.state.stream.append_time);
        self.lead_cache(core, |cache, leader| cache.applied(leader, index, effects));
    }

    /// A plain stream pays nothing for the services.
    fn has_work_groups(&self) -> bool {
        self.replica.placed.as_ref().is_some_and(|(_, topic)| self.services.work.is_in_use(topic, &self.state))
    }

    pub(super) fn propose_for_services(&mut self, core: &mut Core) {
        if self.has_work_groups() {
            self.lead(core, |services, leader| services.work.propose(leader));
        }
        if self.services.cache.as_ref().is_some_and(|cache| cache.has_requests()) {
            self.say_what_was_found(core);
        }
        self.lead_cache(core, CacheLeader::propose);
    }

    pub(crate) fn run_services(&mut self, core: &mut Core, is_stopping: bool) {
        self.lead_cache(core, |cache, leader| cache.run(leader, is_stopping));
        if self.has_work_groups() {
            self.clock.keep_steady(core.now);
            if is_stopping {
                self.services.work.drain(core);
            } else if !self.is_unsure {
                self.lead(core, |services, leader| services.work.run(leader));
            }
        }
        if !self.is_unsure && self.replica.placed.as_ref().is_some_and(|(_, topic)| topic.is_system()) {
            self.lead(core, |services, leader| services.coordinator.run(leader, is_stopping));
        }
    }

    pub(super) fn applied_for_services(
        &mut self,
        core: &mut Core,
        index: LogIndex,
        change: &Change,
        result: Result<Option<Response>, Error>,
    ) {
        self.clock.applied(self.state.stream.append_time);
        self.lead(core, |services, leader| match change {
            Change::Work(change) => services.work.applied(leader, index, change),
            Change::Group(change) => services.coordinator.applied(leader, index, &change.name, result),
            _ => {}
        });
    }

    /// Whether a member has left, so that the partition has to be in the round.
    pub(crate) fn has_released_messages(&self) -> bool {
        self.services.work.is_runnable()
    }

    pub(crate) fn errand_done(&mut self, core: &mut Core, ticket: Ticket, outcome: &Outcome) {
        self.lead(core, |services, leader| services.work.errand_done(leader, ticket, outcome));
    }

    /// Adds the consumer groups and the cache to the shard's gauges, and returns the sums of the work groups.
    pub(crate) fn gauge_services(&self, metrics: &mut ShardMetrics) -> WorkGauges {
        self.services.coordinator.gauge(metrics);
        if self.replica.is_serving() {
            metrics.cache.keys += self.state.cache.table.len();
            metrics.cache.bytes += self.state.cache.table.bytes();
        }
        self.services.work.gauges(&self.state).fold(WorkGauges::default(), WorkGauges::plus)
    }
}
