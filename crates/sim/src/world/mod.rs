//! Single-node simulation: the node's clock, disk, network and clients, driven by one event queue.
//!
//! In a run, oracles first work under faults. The node must then heal and settle within a time limit. An audit reads
//! everything back twice: before and after a graceful restart.

mod clients;
mod conditions;
mod events;
mod faults;
mod lifecycle;
pub(crate) mod link;
mod network;
mod outputs;
mod plan;
pub(crate) mod resharding;
pub(crate) mod secrets;
mod shards;
mod stages;
pub(crate) mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use lockgate_storage::disk::Path;

use crate::disk::SimDisk;
use crate::history::{Event, Observation, WORLD};
use crate::invariants::{Checker, NOTHING_PANICS};
use crate::oracle::{Actor, Board, Phase, group_oracles, node_oracles};
use crate::outcome::{Counts, Outcome};
use crate::queue::Queue;
use crate::reduction::{Reduction, Source};
use crate::rng::Rng;
use crate::rot::drain;
use crate::time::{MS, SECOND, Time, WALL_START_MS};
use crate::trace::{Origin, Trace, display};

use conditions::{CONDITIONS, Condition};
pub(crate) use conditions::{Slow, draw_clock_jump};
use events::{LinkNo, SimEvent};
use lifecycle::Node;
pub(crate) use lifecycle::{StartError, recover_shards};
use link::Link;
use plan::Plan;
pub(crate) use plan::{allocates_on_demand, draw_scheduling, draw_small_limits, with_pace};
use stages::{CHAOS_MAX, Stage};

/// A run that needs more events than this is in a livelock.
const EVENTS_MAX: u64 = 20_000_000;

/// One in this many seeds ends with a drain of a full disk.
const DRAIN_EVERY: u64 = 3;

/// Selects the random stream of the group workload. The value leaves the workload out of the regression seeds that
/// predate it.
const GROUPS_STREAM: u64 = 0x6772_6f75_0003_4000;

/// Runs a seed. If `print_steps` is set, each step is written to standard output.
pub fn run(seed: u64, print_steps: bool) -> Outcome {
    run_reduced(seed, &Reduction::default(), print_steps)
}

/// Runs a seed under a reduction.
pub fn run_reduced(seed: u64, reduction: &Reduction, print_steps: bool) -> Outcome {
    run_to_end(World::new(seed, reduction.clone(), print_steps))
}

fn run_to_end(mut world: World) -> Outcome {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run_events(&mut world))) {
        let text = panic.downcast_ref::<String>().cloned().or(panic.downcast_ref::<&str>().map(|text| (*text).into()));
        world.report(NOTHING_PANICS, text.unwrap_or_default());
    }
    world.outcome()
}

fn run_events(world: &mut World) {
    world.begin();
    while world.checker.violation().is_none() && world.stage != Stage::Over {
        let Some((at, event)) = world.queue.pop() else {
            world.report("the_run_makes_progress", "the event queue is empty".to_owned());
            break;
        };
        world.now = at;
        world.event_count += 1;
        if world.event_count > EVENTS_MAX {
            world.report("the_run_makes_progress", format!("more than {EVENTS_MAX} events"));
        }
        world.dispatch(event);
        world.check_events();
    }
    if world.checker.violation().is_none() {
        world.checker.finish(world.now);
    }
    if world.checker.violation().is_none() && world.seed.is_multiple_of(DRAIN_EVERY) {
        world.faults.count("drains of a full disk");
        if let Err(text) = drain::examine(&world.plan.node, &mut Rng::new(world.seed)) {
            world.report(drain::NAME, text);
        }
    }
    if let Some(violation) = world.checker.violation() {
        world.trace.step(world.now, Origin::World, "BROKEN", &[], format_args!("{violation}"));
    }
}

struct World {
    seed: u64,
    reduction: Reduction,
    now: Time,
    event_count: u64,
    queue: Queue<SimEvent>,
    trace: Trace,
    plan: Plan,
    disk: SimDisk,
    node: Node,
    links: BTreeMap<LinkNo, Link>,
    next_link: LinkNo,
    clients: Vec<Box<dyn Actor>>,
    /// The number of initial clients. Auditors are appended after them.
    workload_clients: u32,
    client_links: Vec<Option<LinkNo>>,
    /// The time until which each client does not read.
    client_pauses: Vec<Time>,
    /// Each client's scheduled wake-up.
    client_wakes: Vec<Time>,
    board: Board,
    events: Vec<Event>,
    checker: Checker,
    stage: Stage,
    stage_started_at: Time,
    /// When the chaos stage ended, once it has.
    chaos_ended_at: Option<Time>,
    /// The remaining files that resharding created, by journal directory. The records of several shards may exceed one
    /// shard's limit.
    resharded_files: BTreeMap<Path, u64>,
    /// The steps until the node crashes, if such a crash is planned.
    steps_to_fault: Option<u64>,
    /// The stream for all draws that have no dedicated one.
    rng: Rng,
    /// The stream for faults, so that their timing and kind depend on nothing else.
    fault_rng: Rng,
    /// The active fault conditions.
    conditions: BTreeSet<Condition>,
    slow: Option<Slow>,
    faults: Counts,
    opportunities: BTreeMap<Source, u32>,
}

impl World {
    fn new(seed: u64, reduction: Reduction, print_steps: bool) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(seed, &mut rng.fork());
        let disk = SimDisk::new(rng.fork());
        let mut clients = node_oracles(plan.topics.clone(), &mut rng.fork());
        // The workload doubles the cost of a single-node seed, so only a quarter of them have it.
        if seed % 2 == 1 {
            clients.extend(group_oracles(&mut Rng::new(seed ^ GROUPS_STREAM), clients.len() as u32, 0));
        }
        clients.extend(crate::oracle::cache_oracles(seed, clients.len() as u32, 0));
        clients.extend(crate::oracle::table_oracle(seed, clients.len() as u32, 0));
        clients.extend(crate::oracle::provider_oracles(seed, clients.len() as u32));
        let count = clients.len();
        Self {
            seed,
            reduction,
            now: 0,
            event_count: 0,
            queue: Queue::default(),
            trace: Trace::new(print_steps),
            node: Node::new(plan.node.clone()),
            plan,
            disk,
            links: BTreeMap::new(),
            next_link: 1,
            clients,
            workload_clients: count as u32,
            client_links: vec![None; count],
            client_pauses: vec![0; count],
            client_wakes: vec![Time::MAX; count],
            board: Board::default().for_seed(seed),
            events: Vec::new(),
            checker: Checker::default(),
            stage: Stage::Chaos,
            stage_started_at: 0,
            chaos_ended_at: None,
            resharded_files: BTreeMap::new(),
            steps_to_fault: None,
            fault_rng: rng.fork(),
            rng,
            conditions: BTreeSet::new(),
            slow: None,
            faults: Counts::default(),
            opportunities: BTreeMap::new(),
        }
    }

    fn begin(&mut self) {
        let (node, topics) = (self.plan.node.clone(), self.plan.topics.clone());
        let faults = self.plan.faults.clone();
        let disk = &self.plan.disk;
        self.trace.step(0, Origin::World, "SEED", &[self.seed], format_args!("{}: {faults:?} {disk:?}", self.seed));
        self.trace.step(0, Origin::World, "NODE", &[], format_args!("{node:?}"));
        topics.iter().for_each(|topic| self.trace.step(0, Origin::World, "TOPIC", &[], format_args!("{topic:?}")));
        self.queue.push(0, SimEvent::StartProcess);
        for client in 0..self.clients.len() {
            if self.reduction.has(Source::Client(client as u32)) {
                self.schedule_wake(client);
            }
        }
        self.schedule_network_fault();
        self.schedule_node_fault();
        CONDITIONS.into_iter().for_each(|condition| self.schedule_condition(condition));
        self.queue.push(self.chaos(), SimEvent::CheckStage);
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::ClientWakes { client } => self.client_wakes(client),
            SimEvent::Connects { link } => self.connects(link),
            SimEvent::Connected { link } => self.connected(link),
            SimEvent::Arrives { link, toward } => self.arrives(link, toward),
            SimEvent::DetectsLoss { link, side } => self.detect_loss(link, side),
            SimEvent::FlushEnds { link } => self.flush_ends(link),
            SimEvent::Round { process, shard } => self.if_alive(process, |world| world.round(shard)),
            SimEvent::Tick { process, shard } => self.if_alive(process, |world| world.tick(shard)),
            SimEvent::Mesh { process, from, to } => self.if_alive(process, |world| world.mesh_arrives(from, to)),
            SimEvent::View { process, to } => self.if_alive(process, |world| world.view_arrives(to)),
            SimEvent::JournalEnds { process, shard, journal, offset } => {
                self.if_alive(process, |w| w.journal_ends(shard, journal, offset))
            }
            SimEvent::FileEnds { process, shard, queue } => {
                self.if_alive(process, |world| world.file_ends(shard, queue))
            }
            SimEvent::ReadEnds { process, shard, token } => {
                self.if_alive(process, |world| world.read_ends(shard, token))
            }
            SimEvent::SecretEnds { process, shard } => self.if_alive(process, |world| world.secret_ends(shard)),
            SimEvent::StartProcess => self.start_process(),
            SimEvent::NodeRecovered { process } => self.if_alive(process, Self::node_recovered),
            SimEvent::NodeIsKilled { process } => self.if_alive(process, |world| world.crash(false)),
            SimEvent::Crash { with_power } => self.machine_fails(with_power),
            SimEvent::ConditionStarts { condition } => self.condition_starts(condition),
            SimEvent::ConditionEnds { condition } => self.condition_ends(condition),
            SimEvent::StopIsOverdue { process } => self.if_alive(process, Self::stop_is_overdue),
            SimEvent::NetworkFault => self.network_fault(),
            SimEvent::NodeFault => self.node_fault(),
            // Polling for the end of a stage does not count as a step.
            SimEvent::CheckStage => return self.check_stage(),
        }
        self.count_down_to_fault();
    }

    /// Drops events that belong to a process that has ended.
    fn if_alive(&mut self, process: u32, dispatch: impl FnOnce(&mut Self)) {
        if self.node.is_running() && self.node.incarnation.process == process {
            dispatch(self);
        }
    }

    fn check_events(&mut self) {
        for event in std::mem::take(&mut self.events) {
            let Event { at, client, .. } = &event;
            let (origin, text) = (Origin::Client(*client), display::Event(&event.observation));
            self.trace.step(*at, origin, "", &[u64::from(*client)], format_args!("{text}"));
            self.checker.observe(&event);
        }
    }

    fn record(&mut self, observation: Observation) {
        self.events.push(Event { at: self.now, client: WORLD, incarnation: self.node.incarnation, observation });
    }

    fn report(&mut self, invariant: &'static str, text: String) {
        self.checker.report(invariant, self.now, text);
    }

    /// The clients' wall clock; the node's own may differ.
    fn wall_ms(&self) -> i64 {
        WALL_START_MS + (self.now / (SECOND / 1000)) as i64
    }

    /// The duration of the chaos stage. It is extended if too few operations have been sent by then.
    fn chaos(&self) -> Time {
        self.reduction.chaos_ms.map_or(plan::CHAOS_DURATION, |chaos| (chaos * MS).min(CHAOS_MAX))
    }

    fn oracle_phase(&self, client: usize) -> Phase {
        let second = (self.now / SECOND) as u32;
        let works = self.stage == Stage::Chaos && self.reduction.keeps((Source::Client(client as u32), second));
        if works { Phase::Chaos } else { Phase::Settle }
    }

    fn outcome(&self) -> Outcome {
        Outcome {
            seed: self.seed,
            violation: self.checker.violation().cloned(),
            hash: self.trace.hash(),
            time: self.now,
            operations: self.board.operations,
            acknowledged: self.board.acknowledged,
            steps: self.trace.steps(),
            processes: self.node.incarnation.process,
            faults: self.faults.clone(),
            clients: self.workload_clients,
            chaos: self.chaos_ended_at.unwrap_or(self.chaos().max(self.now)),
            opportunities: self.opportunities.clone(),
        }
    }
}
