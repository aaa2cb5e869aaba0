//! What the coordinator's tasks ask of the engine: requests to stores, steps in partitions and catalog commands.
//!
//! The engine polls all tasks after a completion, a change of the catalog or a timer.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;

use lockgate_catalog::archive::BackupAction;
use lockgate_catalog::capacity::ReplicaCapacity;
use lockgate_catalog::{Catalog, ClusterView, Command, TopicLimits};
use lockgate_tasks::{Calls, Clock, RetryPolicy, Weight, poll_until};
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
const STORE_RETRY: RetryPolicy = RetryPolicy::every(200, u64::MAX);

/// Ties a [`Completion`] to its [`Effect`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(pub(super) u64);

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

impl Weight for Effect {}
impl Weight for Completion {}

/// What the tasks know about their surroundings.
pub(super) struct World {
    pub(super) now: Now,
    pub(super) node: NodeId,
    pub(super) catalog: Rc<Catalog>,
    pub(super) view: Rc<ClusterView>,
    pub(super) limits: TopicLimits,
    /// The nodes that new partitions avoid.
    pub(super) avoided: BTreeSet<NodeId>,
    pub(super) capacity: ReplicaCapacity,
    pub(super) ids: UniqueIds,
}

/// A task's handle. No borrow is held across an `await`.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) settings: BackupSettings,
    pub(super) world: Rc<RefCell<World>>,
    pub(super) clock: Rc<Clock>,
    pub(super) calls: Rc<Calls<Effect, Completion>>,
    pub(super) logs: Rc<RefCell<Vec<String>>>,
    board: Rc<RefCell<Board>>,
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
        let (clock, world) = (Rc::new(Clock::new(world.now.mono)), Rc::new(RefCell::new(world)));
        Self { settings, world, clock, calls: Rc::default(), logs: Rc::default(), board: Rc::default() }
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
        self.logs.borrow_mut().push(message);
    }

    /// Waits for the deadline, or until the condition holds.
    pub(super) async fn until(&self, deadline: Option<MonoTime>, holds: impl Fn() -> bool) {
        match deadline {
            Some(deadline) => self.clock.until(deadline, holds).await,
            None => poll_until(|| holds().then_some(())).await,
        }
    }

    async fn call(&self, effect: Effect) -> Completion {
        let call = self.calls.call(effect);
        poll_until(|| self.calls.take(&call)).await
    }

    /// `source` is a store's URL, or empty for the cluster's own.
    pub(super) async fn store(&self, source: &str, operation: Operation) -> store::Outcome {
        let request = store::Request { source: (!source.is_empty()).then(|| source.into()), operation };
        // A failed page ends its listing.
        let mut attempts =
            if matches!(request.operation, Operation::List { cursor: Some(_), .. }) { 1 } else { STORE_ATTEMPTS };
        let attempt = || async {
            let Completion::Store(outcome) = self.call(Effect::Store(request.clone())).await else {
                unreachable!("a completion is of its effect's kind")
            };
            outcome
        };
        let is_transient = |failure: &store::Failure| {
            attempts -= 1;
            attempts > 0 && failure.is_transient()
        };
        STORE_RETRY.run(&self.clock, attempt, is_transient).await
    }

    /// Deletes any number of objects from the cluster's own store, in order.
    pub(super) async fn delete(&self, keys: &[String]) -> Result<(), store::Failure> {
        for keys in keys.chunks(store::LISTED_MAX) {
            self.store("", Operation::Delete { keys: keys.to_vec() }).await?;
        }
        Ok(())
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
            self.clock.sleep(STEP_RETRY_MS).await;
        }
    }
}
