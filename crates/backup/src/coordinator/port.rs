//! How the coordinator's tasks wait for the engine: each call leaves an effect, and resolves with its completion.
//!
//! There are no wakers. The engine polls all tasks after a completion, a change of the catalog or a timer.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use lockgate_catalog::archive::BackupAction;
use lockgate_catalog::{Catalog, ClusterView, Command, TopicLimits};
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, Now, PartitionId};

use super::board::Board;
use crate::step::{Report, Step};
use crate::store::{self, Operation};
use crate::{BackupSettings, UniqueIds};

/// How long a step may keep failing.
const STEP_TIMEOUT_MS: u64 = 20_000;
const STEP_RETRY_MS: u64 = 100;
/// The attempts at a request while the store is unavailable. The server also retries each briefly.
const STORE_ATTEMPTS: u32 = 3;
const STORE_RETRY_MS: u64 = 200;

/// Ties a [`Completion`] to its [`Effect`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(u64);

/// What the engine has to do. Each gets exactly one completion, of its own kind.
#[derive(Debug)]
pub enum Effect {
    /// A request to a store.
    Store(store::Request),
    /// A request to a partition's leader.
    Step(PartitionId, Step),
    /// A command for the catalog, which completes once it is applied.
    Propose(Command),
}

/// The result of an [`Effect`].
#[derive(Debug)]
pub enum Completion {
    /// Of a request to a store.
    Store(store::Outcome),
    /// Of a step.
    Step(Result<Report, Error>),
    /// Of a command.
    Proposed(Result<(), Error>),
}

/// What the tasks know about their surroundings.
pub(super) struct World {
    pub(super) now: Now,
    pub(super) catalog: Rc<Catalog>,
    pub(super) view: Rc<ClusterView>,
    pub(super) limits: TopicLimits,
    /// The nodes that new partitions avoid.
    pub(super) avoided: BTreeSet<NodeId>,
    pub(super) ids: UniqueIds,
}

#[derive(Default)]
pub(super) struct Exchange {
    last_ticket: u64,
    pub(super) effects: Vec<(Ticket, Effect)>,
    /// The calls that a task still waits for.
    pub(super) completions: BTreeMap<Ticket, Option<Completion>>,
    pub(super) timer: Option<MonoTime>,
    pub(super) logs: Vec<String>,
}

/// A task's handle. No borrow is held across an `await`.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) settings: BackupSettings,
    pub(super) world: Rc<RefCell<World>>,
    pub(super) exchange: Rc<RefCell<Exchange>>,
    board: Rc<RefCell<Board>>,
}

/// Forgets a call whose task has ended.
struct Call<'a>(&'a Port, Ticket);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.exchange.borrow_mut().completions.remove(&self.1);
    }
}

/// See [`Port::on_drop`].
pub(super) struct Guard<'a, F: Fn(&mut Board)>(&'a Port, F);

impl<F: Fn(&mut Board)> Drop for Guard<'_, F> {
    fn drop(&mut self) {
        (self.1)(&mut self.0.board());
    }
}

impl Port {
    pub(super) fn new(settings: BackupSettings, world: World) -> Self {
        Self { settings, world: Rc::new(RefCell::new(world)), exchange: Rc::default(), board: Rc::default() }
    }

    pub(super) fn now(&self) -> Now {
        self.world.borrow().now
    }

    pub(super) fn view(&self) -> Rc<ClusterView> {
        self.world.borrow().view.clone()
    }

    pub(super) fn catalog(&self) -> Rc<Catalog> {
        self.world.borrow().catalog.clone()
    }

    pub(super) fn unique_id(&self) -> u64 {
        self.world.borrow_mut().ids.issue()
    }

    pub(super) fn board(&self) -> RefMut<'_, Board> {
        self.board.borrow_mut()
    }

    /// Changes the board when a task ends, also if it is abandoned.
    pub(super) fn on_drop<F: Fn(&mut Board)>(&self, change: F) -> Guard<'_, F> {
        Guard(self, change)
    }

    pub(super) fn log(&self, message: String) {
        self.exchange.borrow_mut().logs.push(message);
    }

    async fn call(&self, effect: Effect) -> Completion {
        let call = {
            let mut exchange = self.exchange.borrow_mut();
            exchange.last_ticket += 1;
            let ticket = Ticket(exchange.last_ticket);
            exchange.effects.push((ticket, effect));
            exchange.completions.insert(ticket, None);
            Call(self, ticket)
        };
        let take = || self.exchange.borrow_mut().completions.get_mut(&call.1)?.take();
        poll_fn(|_| take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Waits for the deadline, or until the condition holds.
    pub(super) async fn until(&self, deadline: Option<MonoTime>, holds: impl Fn() -> bool) {
        poll_fn(|_| {
            if holds() || deadline.is_some_and(|at| at <= self.now().mono) {
                return Poll::Ready(());
            }
            let mut exchange = self.exchange.borrow_mut();
            exchange.timer = exchange.timer.into_iter().chain(deadline).min();
            Poll::Pending
        })
        .await;
    }

    pub(super) async fn sleep(&self, ms: u64) {
        self.until(Some(self.now().mono.plus_ms(ms)), || false).await;
    }

    /// `source` is a store's URL, or empty for the cluster's own.
    pub(super) async fn store(&self, source: &str, operation: Operation) -> store::Outcome {
        let request = store::Request { source: (!source.is_empty()).then(|| source.into()), operation };
        // A failed page ends its listing.
        let mut attempts =
            if matches!(request.operation, Operation::List { cursor: Some(_), .. }) { 1 } else { STORE_ATTEMPTS };
        loop {
            let Completion::Store(outcome) = self.call(Effect::Store(request.clone())).await else {
                unreachable!("a completion is of its effect's kind")
            };
            attempts -= 1;
            if attempts == 0 || !outcome.as_ref().is_err_and(store::Failure::is_transient) {
                return outcome;
            }
            self.sleep(STORE_RETRY_MS).await;
        }
    }

    pub(super) async fn propose(&self, command: Command) -> Result<(), Error> {
        let Completion::Proposed(result) = self.call(Effect::Propose(command)).await else {
            unreachable!("a completion is of its effect's kind")
        };
        result
    }

    pub(super) async fn change(&self, action: BackupAction) -> Result<(), Error> {
        self.propose(action.at(self.now().wall)).await
    }

    pub(super) async fn step_once(&self, partition: PartitionId, step: Step) -> Result<Report, Error> {
        let Completion::Step(result) = self.call(Effect::Step(partition, step)).await else {
            unreachable!("a completion is of its effect's kind")
        };
        result
    }

    /// Repeats a step until it is done. `None`: the topic was deleted. The error is `storage_failed` if the leader
    /// reports a failure, and `recovering` if there is no leader.
    pub(super) async fn step(&self, partition: PartitionId, step: Step) -> Result<Option<Report>, Error> {
        let mut sound_at = self.now().mono;
        let _clearing = self.on_drop(|board| drop(board.step_errors.remove(&partition)));
        loop {
            let result = self.step_once(partition, step.clone()).await;
            let Some(topic) = self.view().topic(partition.topic).cloned() else { return Ok(None) };
            let (kind, why, is_final) = match result {
                Ok(report) if !report.is_pending => return Ok(Some(report)),
                Ok(report) if report.error.is_empty() => {
                    sound_at = self.now().mono;
                    self.board().step_errors.remove(&partition);
                    continue;
                }
                Ok(report) => (ErrorKind::StorageFailed, report.error, false),
                Err(error) if error.kind == ErrorKind::InvalidRequest => {
                    (ErrorKind::StorageFailed, error.message, true)
                }
                Err(error) => (ErrorKind::Recovering, error.message, false),
            };
            let message = format!("partition {} of topic {}: {why}", partition.partition, topic.name);
            if is_final || self.now().mono.ms_since(sound_at) >= STEP_TIMEOUT_MS {
                return Err(Error::new(kind, message));
            }
            if kind == ErrorKind::StorageFailed {
                self.board().step_errors.insert(partition, message);
            }
            self.sleep(STEP_RETRY_MS).await;
        }
    }
}

/// Runs up to `limit` of the futures at a time, started in order. The first error ends them all.
pub(super) async fn concurrently<F: Future<Output = Result<(), Error>>>(
    limit: usize,
    futures: impl IntoIterator<Item = F>,
) -> Result<(), Error> {
    let (mut waiting, mut running) = (futures.into_iter().fuse(), Vec::<Pin<Box<F>>>::new());
    poll_fn(|cx| {
        let mut at = 0;
        loop {
            running.extend(waiting.by_ref().take(limit - running.len()).map(Box::pin));
            match running.get_mut(at).map(|future| future.as_mut().poll(cx)) {
                None if running.is_empty() => return Poll::Ready(Ok(())),
                None => return Poll::Pending,
                Some(Poll::Pending) => at += 1,
                Some(Poll::Ready(Ok(()))) => drop(running.remove(at)),
                Some(failed) => return failed,
            }
        }
    })
    .await
}
