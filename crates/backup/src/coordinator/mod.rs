//! The catalog leader's part in backups: it creates points, collects garbage, restores, and runs the operator's jobs.
//!
//! A coordinator lives for one term. Whatever has to outlast it is in the catalog, the partitions or the store.

mod board;
mod collector;
mod commit_pause;
mod contents;
mod inventory;
mod jobs;
mod lineage;
mod losses;
mod ownership;
mod points;
mod port;
mod reader;
mod restore;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use lockgate_catalog::capacity::ReplicaCapacity;
use lockgate_catalog::{Catalog, TopicLimits};
use lockgate_tasks::LocalTask;
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, Now, proto};

pub use self::board::status;
pub use self::port::{Completion, Effect, Ticket};
use self::port::{Port, World};
use crate::{BackupSettings, UniqueIds};

/// The operator's jobs that run at a time.
const RUNNING_JOBS_MAX: usize = 4;
/// The finished ones that are kept for a repeated poll.
const FINISHED_JOBS_MAX: usize = 16;
/// A job ends when it has not been polled for this long.
const JOB_IDLE_MS: u64 = 15_000;

/// The coordinator's surroundings at one moment.
pub struct Inputs<'a> {
    /// The time.
    pub now: Now,
    /// The leader.
    pub node: NodeId,
    /// The leader's catalog.
    pub catalog: &'a Catalog,
    /// The leader's limits for new topics.
    pub limits: TopicLimits,
    /// The nodes that new partitions should avoid.
    pub avoided: BTreeSet<NodeId>,
    /// The replicas that the nodes have memory for.
    pub capacity: ReplicaCapacity,
}

struct Job {
    task: LocalTask<Result<(), Error>>,
    /// `None` while it runs.
    result: Option<Result<(), Error>>,
    response: jobs::Response,
    polled: MonoTime,
}

/// See the module.
pub struct Coordinator {
    port: Port,
    /// The tasks that never end; none without a store.
    periodic: Vec<LocalTask<()>>,
    /// The task of the restore with this id.
    restore: Option<(u64, LocalTask<()>)>,
    jobs: BTreeMap<u64, Job>,
    /// Something has happened since the last poll.
    is_woken: bool,
}

impl Coordinator {
    /// Starts a term.
    pub fn new(settings: BackupSettings, ids: UniqueIds, inputs: Inputs<'_>) -> Self {
        let Inputs { now, node, catalog, limits, avoided, capacity } = inputs;
        let (view, catalog) = (Rc::new(catalog.view()), Rc::new(catalog.clone()));
        let port = Port::new(settings, World { now, node, catalog, view, limits, avoided, capacity, ids });
        let mut periodic: Vec<LocalTask<()>> = Vec::new();
        if settings.has_store {
            periodic.push(LocalTask::new(points::run(port.clone())));
            periodic.push(LocalTask::new(collector::run(port.clone())));
        }
        Self { port, periodic, restore: None, jobs: BTreeMap::new(), is_woken: true }
    }

    /// When to call [`Self::poll`], given the catalog's version.
    pub fn deadline(&self, now: MonoTime, catalog_version: u64) -> Option<MonoTime> {
        if self.is_woken || self.port.world.borrow().view.version != catalog_version {
            return Some(now);
        }
        let idle = self.jobs.values().map(|job| job.polled.plus_ms(JOB_IDLE_MS));
        idle.chain(self.port.clock.wake_at()).min()
    }

    /// Advances the tasks, and returns what they wait for.
    pub fn poll(&mut self, inputs: Inputs<'_>) -> Vec<(Ticket, Effect)> {
        self.observe(inputs);
        let now = self.port.now().mono;
        self.jobs.retain(|_, job| now < job.polled.plus_ms(JOB_IDLE_MS));
        for job in self.jobs.values_mut().filter(|job| job.result.is_none()) {
            job.result = job.task.poll();
        }
        self.periodic.retain_mut(|task| task.poll().is_none());
        let view = self.port.view();
        let running = view.backups.running_restore();
        if self.restore.as_ref().map(|(id, _)| *id) != running.map(|restore| restore.id) {
            let start =
                |one: &_| -> LocalTask<()> { LocalTask::new(restore::run(self.port.clone(), Clone::clone(one))) };
            self.restore = running.map(|one| (one.id, start(one)));
        }
        self.restore.take_if(|(_, task)| task.poll().is_some());
        std::iter::from_fn(|| self.port.calls.next_request()).map(|(id, effect)| (Ticket(id), effect)).collect()
    }

    fn observe(&mut self, Inputs { now, catalog, limits, avoided, capacity, .. }: Inputs<'_>) {
        let mut world = self.port.world.borrow_mut();
        if world.view.version != catalog.version() {
            (world.view, world.catalog) = (Rc::new(catalog.view()), Rc::new(catalog.clone()));
        }
        (world.now, world.limits, world.avoided) = (now, limits, avoided);
        world.capacity = capacity;
        self.port.clock.start_poll(now.mono);
        self.is_woken = false;
    }

    /// The lines to log since the last call.
    pub fn take_logs(&mut self) -> Vec<String> {
        self.port.logs.take()
    }

    /// Delivers the result of an effect.
    pub fn complete(&mut self, ticket: Ticket, completion: Completion) {
        self.is_woken |= self.port.calls.complete(ticket.0, completion).is_none();
    }

    /// Starts or polls an operator's job. The response lacks its status.
    pub fn request(&mut self, now: MonoTime, request: proto::Backup) -> Result<proto::BackupOk, Error> {
        let id = request.job;
        if !self.jobs.contains_key(&id) {
            self.start_job(now, request)?;
        }
        let job = self.jobs.get_mut(&id).expect("it was just started");
        (job.polled, self.is_woken) = (now, true);
        job.result.clone().transpose()?;
        Ok(proto::BackupOk { is_done: job.result.is_some(), ..job.response.borrow().clone() })
    }

    fn start_job(&mut self, now: MonoTime, request: proto::Backup) -> Result<(), Error> {
        if request.is_poll {
            return Err(Error::new(ErrorKind::Recovering, "the catalog leader does not have this job; start it again"));
        }
        let finished = self.jobs.iter().filter(|(_, job)| job.result.is_some());
        if self.jobs.len() - finished.clone().count() >= RUNNING_JOBS_MAX {
            let message = format!("{RUNNING_JOBS_MAX} backup commands are running; retry once one has ended");
            return Err(Error::new(ErrorKind::Overloaded, message).with_limit(RUNNING_JOBS_MAX as u64));
        }
        let oldest = finished.clone().min_by_key(|(_, job)| job.polled).map(|(id, _)| *id);
        if let Some(oldest) = oldest.filter(|_| finished.count() >= FINISHED_JOBS_MAX) {
            self.jobs.remove(&oldest);
        }
        let (id, response) = (request.job, jobs::Response::default());
        let task = LocalTask::new(jobs::run(self.port.clone(), request, response.clone()));
        self.jobs.insert(id, Job { task, result: None, response, polled: now });
        Ok(())
    }

    /// The failure of the store that has held up the last point or collection.
    pub fn store_error(&self) -> Option<String> {
        let board = self.port.board();
        let of_point = board.point_error.as_ref().filter(|error| error.kind == ErrorKind::StorageFailed);
        of_point.map(|error| error.message.clone()).or_else(|| board.lasting_error(&self.port.view()))
    }

    /// Adds the progress and the errors that only the coordinator knows.
    pub fn complete_status(&self, status: &mut proto::BackupStatus) {
        self.port.board().complete(&self.port.view(), status);
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}
