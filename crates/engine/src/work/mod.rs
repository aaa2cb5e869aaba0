//! Work groups on a partition's leader: leases, delays, key order and dead letters.
//!
//! Settles and failures are replicated in the [ledger](crate::machine::ledger). Everything here is derived from the
//! ledger and the log, and is rebuilt by each new leader, which therefore starts without leases.

mod backlog;
pub(crate) mod capacity;
mod changes;
mod dead_letters;
mod delivery;
mod dispatcher;
mod expansion;
mod horizon;
mod members;
mod message;
mod records;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_catalog::TopicKind;
use lockgate_catalog::view::TopicView;
use lockgate_storage::disk::DiskResult;
use lockgate_storage::segment::SegmentError;
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, Offset, SubscriptionId};

use self::capacity::Retention;
use self::dispatcher::Dispatcher;
use self::records::Records;
use crate::api::{Departures, Origin, Outcome, SessionRef, WorkRequest};
use crate::core::Core;
use crate::courier::Ticket;
use crate::leader::Leader;
use crate::log::Log;
use crate::machine::State;
use crate::machine::entry::Change;
use crate::machine::ledger::WorkChange;
use crate::metrics::WorkGauges;
use crate::output::FileToken;

/// A tag's low bits count the deliveries of a term, and its high bits are the term.
const TAG_COUNTER_BITS: u32 = 40;

/// The work groups of one partition under one leader. A stream's group runs only once it has been used.
#[derive(Default)]
pub(crate) struct WorkGroups {
    /// By the group's id in the catalog.
    dispatchers: BTreeMap<u64, Dispatcher>,
    /// The topic version that the dispatchers follow.
    topic_version: u64,
    /// Ledgers of deleted groups, until their removal is proposed.
    deleted: BTreeSet<u64>,
    records: Records,
    retention: Retention,
    /// 0 before the first request.
    next_tag: u64,
    /// Whether the next round has something to do.
    is_runnable: bool,
    deadline: Option<MonoTime>,
}

impl WorkGroups {
    pub(crate) fn is_in_use(&self, topic: &TopicView, state: &State) -> bool {
        let is_busy = self.is_runnable || self.deadline.is_some() || !self.dispatchers.is_empty();
        is_busy || topic.kind == TopicKind::Queue || state.work.ids().next().is_some()
    }

    pub(crate) fn is_runnable(&self) -> bool {
        self.is_runnable
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.deadline
    }

    /// Whether a request is waiting for a commit.
    pub(crate) fn has_requests(&self) -> bool {
        self.dispatchers.values().any(|dispatcher| dispatcher.changes.has_requests())
    }

    /// The log has grown.
    pub(crate) fn wake(&mut self) {
        self.is_runnable |= !self.dispatchers.is_empty();
    }

    /// Starts, reconfigures and ends dispatchers as the catalog says.
    fn follow_topic(&mut self, cx: &mut Leader<'_>) {
        if std::mem::replace(&mut self.topic_version, cx.topic.version) == cx.topic.version {
            return;
        }
        self.next_tag = self.next_tag.max(cx.term.0 << TAG_COUNTER_BITS | 1);
        let topic = cx.topic;
        // A higher id belongs to a group that this node's view does not have yet.
        let is_deleted = |id: &u64| *id <= topic.version && topic.work_groups.values().all(|group| group.id != *id);
        for (id, dispatcher) in self.dispatchers.extract_if(.., |id, _| is_deleted(id)) {
            let error = Error::new(ErrorKind::GroupNotFound, format!("work group {} was deleted", dispatcher.name));
            dispatcher.end(cx.core, CloseReason::Error, &error);
            self.deleted.insert(id);
        }
        self.deleted.extend(cx.state.work.ids().filter(is_deleted));
        for (name, group) in topic.work_groups.iter() {
            match self.dispatchers.get_mut(&group.id) {
                Some(dispatcher) => dispatcher.configure(topic, group),
                None if topic.kind == TopicKind::Queue || cx.state.work.contains(group.id) => {
                    self.dispatchers.insert(group.id, Dispatcher::new(cx, name, group));
                }
                None => {}
            }
        }
    }

    pub(crate) fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, group: &str, request: WorkRequest) {
        self.follow_topic(cx);
        self.is_runnable = true;
        // Admission has found the group, so this shard's view differs from that one.
        let Ok(definition) = cx.topic.work_group(group) else {
            let message = format!("work group {group} is being created or deleted; retry shortly");
            return cx.core.refuse(origin, &Error::new(ErrorKind::Recovering, message));
        };
        let dispatcher =
            self.dispatchers.entry(definition.id).or_insert_with(|| Dispatcher::new(cx, group, definition));
        if let Err(error) = dispatcher.handle(cx, origin, request, self.next_tag) {
            cx.core.refuse(origin, &error);
        }
    }

    /// Proposes what has been decided, at the start of a round.
    pub(crate) fn propose(&mut self, cx: &mut Leader<'_>) {
        for (id, dispatcher) in &mut self.dispatchers {
            dispatcher.changes.propose(cx, *id);
        }
        let delete = |group| Change::Work(WorkChange { group, delete: true, ..WorkChange::default() });
        self.deleted.retain(|id| cx.propose(delete(*id)).is_err());
        self.retention.propose(cx);
    }

    pub(crate) fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &WorkChange) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&change.group) {
            dispatcher.applied(cx, index, change);
        }
    }

    /// Does what is due and delivers what there is. The caller holds the leader lease.
    pub(crate) fn run(&mut self, cx: &mut Leader<'_>) {
        self.follow_topic(cx);
        let dispatchers = self.dispatchers.values_mut();
        let deadline = dispatchers.filter_map(|one| one.run(cx, &mut self.records, &mut self.next_tag)).min();
        self.deadline =
            [deadline, self.records.expire(cx.now()), self.retention.deadline(cx)].into_iter().flatten().min();
        self.is_runnable = self.deadline.is_some_and(|at| at <= cx.now());
    }

    /// Replaces [`Self::run`] during a shutdown: nothing is delivered, and nobody waits for messages.
    pub(crate) fn drain(&mut self, core: &mut Core) {
        self.stop_waiting(core, |_| true);
        self.deadline = self.dispatchers.values().filter_map(|one| one.changes.deadline()).min();
        self.is_runnable = false;
    }

    /// Responds to the waiting Lease requests that match.
    pub(crate) fn stop_waiting(&mut self, core: &mut Core, matches: impl Fn(&Origin) -> bool) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.members.stop_waiting(core, &matches));
    }

    pub(crate) fn delivery_taken(&mut self, session: SessionRef, subscription: SubscriptionId) {
        for dispatcher in self.dispatchers.values_mut() {
            self.is_runnable |= dispatcher.members.free_slot((session, subscription));
        }
    }

    pub(crate) fn unsubscribe(&mut self, session: SessionRef, subscription: SubscriptionId) {
        for dispatcher in self.dispatchers.values_mut() {
            let released = dispatcher.members.unsubscribe((session, subscription));
            dispatcher.backlog.requeue(released);
        }
        self.wake();
    }

    pub(crate) fn sessions_detached(&mut self, core: &mut Core, departures: &Departures) {
        for dispatcher in self.dispatchers.values_mut() {
            if let Some(released) = dispatcher.members.sessions_detached(core, departures) {
                dispatcher.backlog.requeue(released);
                self.is_runnable = true;
            }
        }
    }

    /// A read from a segment has ended. An error comes with the segment, and with the group that needs it.
    pub(crate) fn read_done(
        &mut self,
        (now, log): (MonoTime, &Log),
        token: FileToken,
        result: DiskResult<Bytes>,
    ) -> Result<(), (u64, Option<Offset>, SegmentError)> {
        self.wake();
        self.records.read_done(now, log, token, result)
    }

    /// Ends a group's subscriptions because its messages cannot be read.
    pub(crate) fn close_members(&mut self, core: &mut Core, group: u64, error: &Error) {
        if let Some(dispatcher) = self.dispatchers.get_mut(&group) {
            let released = dispatcher.members.close_all(core, CloseReason::Error, error);
            dispatcher.backlog.requeue(released);
        }
    }

    pub(crate) fn errand_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        self.dispatchers.values_mut().for_each(|dispatcher| dispatcher.errand_done(cx, ticket, outcome));
        self.wake();
    }

    /// The leadership has ended.
    pub(crate) fn end(&mut self, core: &mut Core, reason: CloseReason, error: &Error) {
        std::mem::take(self).dispatchers.into_values().for_each(|dispatcher| dispatcher.end(core, reason, error));
    }

    /// The counts of each running group.
    pub(crate) fn gauges<'a>(&'a self, state: &'a State) -> impl Iterator<Item = WorkGauges> + 'a {
        self.dispatchers.values().map(|dispatcher| dispatcher.gauges(state))
    }
}
