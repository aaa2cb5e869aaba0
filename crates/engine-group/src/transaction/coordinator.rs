//! The coordinator of transactional ids, on the leader of a partition of `__groups`. It schedules their [`Task`]s.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_engine_base::api::metrics::{Limit, Sample, ShardMetrics, TopicMetrics};
use lockgate_engine_base::api::{Origin, Outcome, ServiceRequest, TransactionRequest, TransactionStep};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::runtime::{Outbox, Ticket};
use lockgate_engine_service::{AppliedLog, Round, Service};
use lockgate_wire::proto::{self, CloseReason, TransactionMark};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, PartitionId};

use super::pause::{Pause, report};
use super::task::{MAX_IDS, Shared, Task};
use super::{TransactionChange, Transactions, marks, queries};
use crate::transaction::Leader;

/// The tasks that one round runs, and the ids that one step of a sweep examines.
const STEP_IDS: usize = 256;
/// An idle id expires after this long, or after the shorter time while the coordinator is nearly full.
const EXPIRY_MS: i64 = 7 * 24 * 3_600_000;
const CROWDED_EXPIRY_MS: i64 = 3_600_000;
const SWEEP_STEP_MS: u64 = 500;
const SWEEP_EVERY_MS: u64 = 600_000;

/// The sender of a mark in flight.
enum Sender {
    Task(String),
    /// An operator's request to end a transaction that the coordinator has lost.
    Operator(Origin),
}

/// The leader-only state of a partition's transactional ids: their tasks, timers and requests in flight.
#[derive(Default)]
pub struct TransactionCoordinator {
    /// Once started, it has every unfinished transaction.
    tasks: BTreeMap<String, Task>,
    is_started: bool,
    /// Tasks by the time of their next run.
    visits: BTreeSet<(MonoTime, String)>,
    senders: BTreeMap<Ticket, Sender>,
    last_producer_id: i64,
    pause: Pause,
    /// When the sweep for expired ids continues, and after which id.
    sweep: Option<(MonoTime, String)>,
    /// An entry was proposed late in the round, so another round has to write it.
    has_unwritten: bool,
}

impl TransactionCoordinator {
    fn start(&mut self, cx: &Leader<'_>) {
        if !std::mem::replace(&mut self.is_started, true) {
            let unfinished = cx.state.by_id.iter().filter(|(_, one)| one.record.is_unfinished());
            unfinished.for_each(|(id, _)| _ = self.visit(id, cx.now()));
        }
    }

    /// The id's task, which runs at this time.
    fn visit(&mut self, id: &str, at: MonoTime) -> &mut Task {
        let task = self.tasks.entry(id.to_owned()).or_default();
        if let Some(earlier) = task.visit_at.replace(at) {
            self.visits.remove(&(earlier, id.to_owned()));
        }
        self.visits.insert((at, id.to_owned()));
        task
    }

    fn run_task(&mut self, cx: &mut Leader<'_>, id: &str) {
        let Self { tasks, visits, senders, last_producer_id, pause, .. } = self;
        let Some(task) = tasks.get_mut(id) else { return impossible("a transaction without a task was scheduled") };
        task.visit_at.take().into_iter().for_each(|at| _ = visits.remove(&(at, id.to_owned())));
        let sent = &mut |ticket| _ = senders.insert(ticket, Sender::Task(id.to_owned()));
        let was_proposing = task.is_proposing();
        let next = task.run(cx, id, &mut Shared { paused_until: pause.until, last_producer_id, sent });
        self.has_unwritten |= task.is_proposing() && !was_proposing;
        if task.is_idle() {
            self.tasks.remove(id);
        } else if let Some(at) = next {
            self.visit(id, at);
        }
    }

    fn enqueue(&mut self, cx: &mut Leader<'_>, origin: Origin, id: &str, step: TransactionStep) {
        if let Err(error) = self.visit(id, cx.now()).enqueue(cx.now(), origin, step) {
            cx.outbox.reject(origin, &error);
        }
        self.run_task(cx, id);
    }

    /// Ends the transaction that a partition reports as open. `mark` describes it.
    fn resolve(&mut self, cx: &mut Leader<'_>, origin: Origin, partition: PartitionId, mark: TransactionMark) {
        let record = cx.state.get(&mark.id).map(|one| one.record);
        let record = record.filter(|record| (record.writer.id, record.number) == (mark.producer_id, mark.number));
        if record.is_some_and(|record| record.is_unfinished()) {
            return self.enqueue(cx, origin, &mark.id, TransactionStep::Abort { number: Some(mark.number) });
        }
        // The partition may be the one that has lost entries.
        let commits = Some(record.is_some_and(|record| record.was_committed));
        let ticket = marks::send(cx, partition, TransactionMark { commits, ..mark });
        self.senders.insert(ticket, Sender::Operator(origin));
    }

    fn sweep(&mut self, cx: &mut Leader<'_>) {
        let now = cx.now();
        let ids = &cx.state.by_id;
        if ids.is_empty() {
            return self.sweep = None;
        }
        let (at, after) = self.sweep.get_or_insert_with(|| (now.plus_ms(SWEEP_EVERY_MS), String::new()));
        if *at > now {
            return;
        }
        let expiry_ms = if ids.len() > MAX_IDS / 4 * 3 { CROWDED_EXPIRY_MS } else { EXPIRY_MS };
        let step: Vec<_> = ids.after(after.as_str()).take(STEP_IDS).collect();
        (*at, *after) = match step.last().filter(|_| step.len() == STEP_IDS) {
            Some((last, _)) => (now.plus_ms(SWEEP_STEP_MS), (*last).clone()),
            None => (now.plus_ms(SWEEP_EVERY_MS), String::new()),
        };
        for (id, one) in step {
            if cx.time.saturating_sub(one.record.updated_ms) > expiry_ms && !self.tasks.contains_key(id) {
                self.visit(id, now).expire(cx, id);
                self.has_unwritten = true;
            }
        }
    }
}

impl Service for TransactionCoordinator {
    type Machine = Transactions;

    fn handle(&mut self, cx: &mut Leader<'_>, origin: Origin, request: ServiceRequest) {
        let ServiceRequest::Transaction(request) = request else { return cx.misrouted(origin) };
        self.start(cx);
        match *request {
            TransactionRequest::Change { id, step } => self.enqueue(cx, origin, &id, step),
            TransactionRequest::Resolve { partition, mark } => self.resolve(cx, origin, partition, mark),
            TransactionRequest::List(listing) => cx.outbox.respond(origin, queries::list(cx, &self.tasks, &listing)),
            TransactionRequest::Describe(id) => {
                cx.outbox.respond(origin, queries::look_up(cx, &id, self.tasks.get(&id)));
            }
            TransactionRequest::Pause(request) => self.pause.start(cx.outbox, cx.env.now.mono, origin, request),
            TransactionRequest::Resume(round) => {
                self.pause.end(cx.now(), round);
                let waiting = self.tasks.iter().filter(|(_, task)| task.has_requests()).map(|(id, _)| id.clone());
                waiting.collect::<Vec<_>>().iter().for_each(|id| _ = self.visit(id, cx.now()));
                report(cx.outbox, origin, Some(cx.state.commits));
            }
        }
    }

    fn applied(&mut self, cx: &mut Leader<'_>, index: LogIndex, change: &TransactionChange, (): ()) {
        self.visit(&change.id, cx.now()).applied(cx.outbox, index);
    }

    fn run(&mut self, cx: &mut Leader<'_>, Round { is_stopping, has_lease }: Round) {
        if !has_lease {
            return;
        }
        self.has_unwritten = false;
        self.start(cx);
        for _ in 0..STEP_IDS {
            let Some((_, id)) = self.visits.first().filter(|(at, _)| *at <= cx.now()).cloned() else { break };
            self.run_task(cx, &id);
        }
        let state = cx.state;
        let is_committing = || self.tasks.iter().any(|(id, task)| task.is_committing(state.get(id)));
        self.pause.run(cx.outbox, cx.env.now.mono, || (!is_committing()).then_some(state.commits));
        if is_stopping {
            let error = Error::new(ErrorKind::ShuttingDown, "the transaction's coordinator is shutting down; retry");
            self.tasks.values_mut().for_each(|task| task.reject_waiting(cx.outbox, &error, &|_| true));
            self.sweep = None;
        } else {
            self.sweep(cx);
        }
    }

    fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let visit = self.visits.first().map(|(at, _)| *at);
        let sweep = self.sweep.as_ref().map(|(at, _)| *at);
        MonoTime::earliest([self.has_unwritten.then_some(now), visit, sweep, self.pause.deadline()])
    }

    fn has_requests(&self) -> bool {
        self.tasks.values().any(Task::has_requests)
    }

    fn stop_waiting(&mut self, outbox: &mut Outbox, matches: &dyn Fn(&Origin) -> bool) {
        let error = Error::new(ErrorKind::Overloaded, "the session has changed while the request waited; retry");
        self.tasks.values_mut().for_each(|task| task.reject_waiting(outbox, &error, matches));
    }

    fn step_down(self: Box<Self>, outbox: &mut Outbox, _: CloseReason, error: &Error) {
        let Self { tasks, senders, pause, .. } = *self;
        tasks.into_values().for_each(|task| task.step_down(outbox, error));
        for sender in senders.into_values() {
            if let Sender::Operator(origin) = sender {
                outbox.reject(origin, error);
            }
        }
        pause.step_down(outbox, error);
    }

    fn gauge(&self, state: &Transactions, _: &dyn AppliedLog, metrics: &mut ShardMetrics, _: &mut TopicMetrics) {
        metrics.transactions.ids += state.by_id.len() as u64;
    }

    fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        queries::measure(cx, &self.tasks, &mut sample.unfinished);
        let limit = Limit {
            name: "transactional_ids",
            what: "transactional ids of one coordinator",
            remedy: "have producers reuse their ids",
        };
        sample.limits.add(limit, cx.state.by_id.len(), super::task::MAX_IDS);
    }

    fn rpc_done(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        match (self.senders.remove(&ticket), outcome) {
            (Some(Sender::Task(id)), _) => {
                let marks = &mut self.visit(&id, cx.now()).marks;
                marks.iter_mut().for_each(|marks| marks.responded(cx.now(), ticket, outcome));
            }
            (Some(Sender::Operator(origin)), Ok(_)) => cx.outbox.respond(origin, proto::ChangeTransactionOk::default()),
            (Some(Sender::Operator(origin)), Err(error)) => {
                let message = format!("the partition has not confirmed the end ({}); retry", error.message);
                cx.outbox.reject(origin, &Error::new(ErrorKind::Overloaded, message));
            }
            (None, _) => {}
        }
    }

    fn check_invariants(&self, state: &Transactions, applied: LogIndex) {
        for (at, id) in &self.visits {
            let visit_at = self.tasks.get(id).and_then(|task| task.visit_at);
            assert_eq!(visit_at, Some(*at), "transaction {id}: a visit is the next run of its task");
        }
        let scheduled = self.tasks.values().filter(|task| task.visit_at.is_some()).count();
        assert_eq!(self.visits.len(), scheduled, "transactions: every scheduled task has a visit");
        for (id, task) in &self.tasks {
            let is_awaited = |ticket: &Ticket| matches!(self.senders.get(ticket), Some(Sender::Task(of)) if of == id);
            task.check_invariants(id, state, applied, is_awaited);
        }
        if self.is_started {
            let unfinished = state.by_id.iter().filter(|(_, one)| one.record.is_unfinished());
            let forgotten = unfinished.map(|(id, _)| id).find(|id| !self.tasks.contains_key(*id));
            assert_eq!(forgotten, None, "transactions: every unfinished one has a task");
        }
    }
}

#[cfg(test)]
mod tests {
    use lockgate_engine_base::assertions::assert_violates;
    use lockgate_engine_service::{Applying, Machine};
    use lockgate_wire::TopicId;
    use lockgate_wire::proto::TransactionState;

    use super::super::marks::{Marks, mark_of};
    use super::super::state::Record;
    use super::*;

    /// Corrupts a coordinator that is about to send a commit to two partitions.
    fn assert_noticed(rule: &str, corrupt: fn(&mut TransactionCoordinator, &mut Transactions)) {
        let partitions = BTreeSet::from([0, 1].map(|partition| PartitionId { topic: TopicId(5), partition }));
        let record = Record { number: 3, was_committed: true, ..Record::default() };
        let record = record.in_state(TransactionState::Committing);
        let added = partitions.iter().map(|id| (*id).into()).collect();
        let mut state = Transactions::default();
        state.apply(&TransactionChange { id: "a".into(), record: Some(record), added }, Applying::default());
        let mut coordinator = TransactionCoordinator { is_started: true, ..TransactionCoordinator::default() };
        coordinator.visit("a", MonoTime(1)).marks.insert(Marks::new(mark_of("a", &record))).want(&partitions);
        let check = |coordinator: &TransactionCoordinator, state: &Transactions| {
            state.check_invariants();
            coordinator.check_invariants(state, LogIndex(0));
        };
        check(&coordinator, &state);
        corrupt(&mut coordinator, &mut state);
        assert_violates(rule, || check(&coordinator, &state));
    }

    #[test]
    fn the_check_notices_a_corrupt_coordinator() {
        assert_noticed("the total counts the partitions", |_, state| state.partitions += 1);
        assert_noticed("every scheduled task has a visit", |coordinator, _| coordinator.visits.clear());
        assert_noticed("every unfinished one has a task", |coordinator, _| {
            coordinator.visits.clear();
            coordinator.tasks.clear();
        });
        assert_noticed("every partition gets the decision", |coordinator, _| {
            let marks = coordinator.visit("a", MonoTime(2)).marks.as_mut().unwrap();
            *marks = Marks::new(marks.mark.clone());
        });
    }
}
