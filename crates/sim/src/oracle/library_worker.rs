//! An oracle around the client library's worker, with default settings. It publishes jobs to a queue of its workload,
//! and runs short and long ones.

use std::collections::BTreeMap;
use std::time::Duration;

use lockgate_client::core::{
    BatchId, Core, Input, Leased, Next, Operation, Output, ProducerKey, ReaderKey, Resend, SettleId, Topic,
};
use lockgate_client::{ClientConfig, Credentials, ProducerConfig, WorkerConfig};
use lockgate_wire::batch::Record;
use lockgate_wire::{Frame, Now, Op, TopicId, proto};

use super::client::{Actor, ClientInput, ConnectionCommand, ConnectionHandle, Environment, Phase};
use super::driver::{Driver, clock};
use crate::history::ClientNo;
use crate::invariants::lease_loss_is_signalled_in_time::{Holders, Message};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

const QUEUE: &str = "library-jobs";
/// The partitions of the queue.
pub const JOB_PARTITIONS: u32 = 3;
const ACT_EVERY: Time = 400 * MS;
const LONG_JOB: Time = 45 * SECOND;
/// For the calls that set the workload up, which are repeated until they succeed.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// What the library's workers have seen.
#[derive(Default, Debug)]
pub struct Jobs {
    /// The queue, once it exists.
    pub queue: Option<TopicId>,
    /// The leases of running jobs.
    pub holders: Holders,
    /// No long job finishes before this time.
    pub long_jobs_run_until: Time,
    /// The next job is a long one without a confirmation, if it starts before `long_jobs_run_until`.
    pub wants_unconfirmed_job: bool,
    /// The partition of that job, once it has started.
    pub unconfirmed_job: Option<u32>,
    /// The first lease whose loss was signalled too late.
    pub late_signal: Option<String>,
    /// The last confirmed lease whose loss was signalled.
    pub lost_lease: Option<String>,
    /// When each client last had a publish to each partition acknowledged.
    pub published_at: BTreeMap<(ClientNo, u32), Time>,
    /// When a job of each partition was last acknowledged.
    pub finished_at: BTreeMap<u32, Time>,
}

struct Job {
    lease: Leased,
    ends_at: Time,
    /// The extension that confirms the lease of a long job.
    confirmation: Option<SettleId>,
    is_confirmed: bool,
    loss: SettleId,
}

impl Job {
    fn message(&self) -> Message {
        (self.lease.record.partition, self.lease.record.offset.0)
    }
}

struct LibraryWorker {
    number: ClientNo,
    rng: Rng,
    core: Core,
    driver: Driver,
    is_setting_up: bool,
    open: Option<(ProducerKey, ReaderKey)>,
    /// At most one batch per partition.
    publishing: BTreeMap<BatchId, u32>,
    jobs: Vec<Job>,
    acks: Vec<(SettleId, u32)>,
    act_at: Time,
}

/// A worker that knows these addresses.
pub fn library_worker(number: ClientNo, seeds: &[String], mut rng: Rng, now: Now) -> Box<dyn Actor> {
    let credentials = Some(Credentials::ApiKey(super::admin_key().reveal().into()));
    let config = ClientConfig { credentials, ..ClientConfig::with_seeds(seeds).expect("the seeds are addresses") };
    let core = Core::new(&config, now, rng.draw()).expect("the defaults are valid");
    let (driver, publishing, jobs, acks) = Default::default();
    Box::new(LibraryWorker {
        number,
        rng,
        core,
        driver,
        is_setting_up: false,
        open: None,
        publishing,
        jobs,
        acks,
        act_at: 0,
    })
}

impl LibraryWorker {
    fn act(&mut self, environment: &mut Environment<'_>) {
        let (now, is_settling) = (clock(environment), environment.phase == Phase::Settle);
        self.act_at = environment.now + ACT_EVERY;
        let Some((producer, worker)) = self.open else { return self.set_up(now, is_settling) };
        let partition = (environment.now / ACT_EVERY) as u32 % JOB_PARTITIONS;
        if !is_settling && self.publishing.values().all(|busy| *busy != partition) {
            let ticket = self.core.send(
                now,
                producer,
                Some(partition),
                &Record { key: None, value: None, headers: Vec::new(), timestamp_ms: environment.wall_ms },
            );
            self.publishing.extend(ticket.map(|ticket| (ticket.batch, partition)));
        }
        let is_prolonged = environment.now < environment.board.jobs.long_jobs_run_until;
        let is_done = |job: &Job| job.ends_at <= environment.now && !(is_prolonged && job.confirmation.is_some());
        for job in self.jobs.extract_if(.., |job| is_settling || is_done(job)) {
            environment.board.jobs.holders.ended(job.message(), job.lease.tag);
            let ack = self.core.worker(now, worker).and_then(|mut one| one.apply(&job.lease, Operation::Ack).ok());
            self.acks.extend(ack.map(|id| (id, job.lease.record.partition)));
        }
    }

    fn set_up(&mut self, now: Now, is_settling: bool) {
        if !is_settling && !std::mem::replace(&mut self.is_setting_up, true) {
            let lookup = proto::Topology { topics: vec![QUEUE.into()] };
            self.core.call(now, &lookup, None, SETUP_TIMEOUT, Resend::Safe).expect("the client is open");
        }
    }

    fn looked_up(&mut self, environment: &mut Environment<'_>, response: &Frame) {
        let now = clock(environment);
        let found = response.message::<proto::TopologyOk>().expect("a valid response").topics.remove(0);
        if found.error.is_some() {
            let (name, kind) = (QUEUE.into(), proto::TopicKind::Queue as i32);
            let settings = [("max_batch_bytes".to_owned(), "64KiB".to_owned())].into();
            let create = proto::CreateTopic { name, kind, settings, partitions: JOB_PARTITIONS, ..Default::default() };
            self.core.call(now, &create, None, SETUP_TIMEOUT, Resend::Safe).expect("the client is open");
            return;
        }
        let topic = Topic {
            name: found.name,
            id: TopicId(found.topic_id),
            cluster: Default::default(),
            partitions: JOB_PARTITIONS,
            partitioning_version: found.partitioning_version,
            max_batch_bytes: found.max_batch_bytes,
            fences: Vec::new(),
        };
        environment.board.jobs.queue = Some(topic.id);
        let producer = self.core.open_producer(now, topic.clone(), ProducerConfig::default());
        let config = WorkerConfig::default().with_auto_extend(Duration::MAX);
        let worker =
            self.core.open_worker(now, topic, config, self.rng.draw().max(1), ClientConfig::default().call_timeout);
        self.open = Some((producer.expect("the defaults are valid"), worker.expect("the defaults are valid")));
    }

    fn output(&mut self, environment: &mut Environment<'_>, output: Output) {
        match output {
            Output::CallDone { result: Ok(frame), .. } if frame.op() == Some(Op::Topology) => {
                self.looked_up(environment, &frame)
            }
            Output::CallDone { .. } | Output::ReaderOpened { result: Err(_), .. } => {
                (self.is_setting_up, self.open) = (false, None)
            }
            Output::BatchDone { batch, result } => {
                if let Some(partition) = self.publishing.remove(&batch).filter(|_| result.is_ok()) {
                    environment.board.jobs.published_at.insert((self.number, partition), environment.now);
                }
            }
            Output::ReaderOpened { .. } | Output::ReaderReady { .. } => {
                self.take_outcomes(environment);
                self.start_jobs(environment);
            }
            _ => {}
        }
    }

    /// Each worker has one long job per partition.
    fn start_jobs(&mut self, environment: &mut Environment<'_>) {
        let Some(mut worker) = self.open.and_then(|(_, key)| self.core.worker(clock(environment), key)) else { return };
        let mut started = Vec::new();
        while let Next::Message(lease) = worker.take() {
            let is_long = self
                .jobs
                .iter()
                .all(|job| job.confirmation.is_none() || job.lease.record.partition != lease.record.partition);
            let seen = &mut environment.board.jobs;
            let is_unconfirmed =
                std::mem::take(&mut seen.wants_unconfirmed_job) && environment.now < seen.long_jobs_run_until;
            if is_unconfirmed {
                seen.unconfirmed_job = Some(lease.record.partition);
            }
            let extend = Operation::Extend { lease_ms: lease.lease_ms };
            let job = Job {
                ends_at: environment.now + if is_long || is_unconfirmed { LONG_JOB } else { 0 },
                confirmation: (is_long && !is_unconfirmed).then(|| worker.apply(&lease, extend).ok()).flatten(),
                is_confirmed: false,
                loss: worker.watch_lease(&lease),
                lease,
            };
            started.push((job.message(), job.lease.tag));
            self.jobs.push(job);
        }
        // A lease may be lost from the start.
        self.take_outcomes(environment);
        started.retain(|lease| self.jobs.iter().any(|job| (job.message(), job.lease.tag) == *lease));
        let seen = &mut environment.board.jobs;
        for (message, tag) in started {
            if let Err(text) = seen.holders.check_start(message, tag, self.number) {
                seen.late_signal.get_or_insert(text);
            }
            seen.holders.started(message, tag, self.number);
        }
    }

    fn take_outcomes(&mut self, environment: &mut Environment<'_>) {
        let now = clock(environment);
        let seen = &mut environment.board.jobs;
        while let Some((id, outcome)) = self.core.next_settled() {
            for (_, partition) in self.acks.extract_if(.., |(ack, _)| *ack == id).filter(|_| outcome.is_ok()) {
                seen.finished_at.insert(partition, environment.now);
            }
            if let Some(job) = self.jobs.iter_mut().find(|job| job.confirmation == Some(id) && outcome.is_ok()) {
                job.is_confirmed = true;
            }
            for job in self.jobs.extract_if(.., |job| job.loss == id) {
                seen.holders.ended(job.message(), job.lease.tag);
                if job.is_confirmed {
                    seen.lost_lease =
                        Some(format!("client {} lost the lease of message {:?}", self.number, job.message()));
                }
                let worker = self.open.and_then(|(_, key)| self.core.worker(now, key));
                worker.into_iter().for_each(|mut worker| worker.release(&job.lease, Operation::Requeue));
            }
        }
    }
}

impl Actor for LibraryWorker {
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>) {
        let now = clock(environment);
        self.driver.handle(&mut self.core, now, input);
        if self.act_at <= environment.now {
            self.act(environment);
            self.core.handle(now, Input::Tick);
        }
        while let Some(output) = self.driver.next_output(&mut self.core, now) {
            self.output(environment, output);
        }
        self.take_outcomes(environment);
    }

    fn take_commands(&mut self, _now: Time) -> Vec<(ConnectionHandle, ConnectionCommand)> {
        std::mem::take(&mut self.driver.commands)
    }

    fn next_wake(&self) -> Time {
        self.core.next_deadline().map_or(self.act_at, |deadline| deadline.0.min(self.act_at))
    }

    fn uses_library(&self) -> bool {
        true
    }

    fn pending_work(&self) -> Option<String> {
        let counts = [self.publishing.len(), self.jobs.len(), self.acks.len()];
        (counts != [0; 3])
            .then(|| format!("client {} (library worker) has publishes, jobs and acks: {counts:?}", self.number))
    }
}
