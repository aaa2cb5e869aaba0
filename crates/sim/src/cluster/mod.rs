//! Cluster simulation: the nodes' disks and clocks, the network between them, and clients that follow partition
//! leaders. One event queue drives everything from one seed.
//!
//! A run starts by creating the topics. Oracles then work under faults. After the faults end, and within time limits,
//! every partition must accept a publish, all data must be read back, and all replicas must be identical. Some clusters
//! also go through a rolling restart, which must not fail any write, or get a lasting fault.

mod clients;
mod elastic;
mod faults;
mod forwarding;
mod group_expiry;
mod lasting;
mod layout;
mod logs;
mod machine;
mod network;
mod outage;
mod outputs;
mod paths;
mod plan;
mod protocols;
mod rounds;
mod site;
mod spikes;
mod stages;
mod store;
#[cfg(test)]
mod tests;
mod views;
mod work;
mod worker_outage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use lockgate_engine::{ClusterView, Input};
use lockgate_wire::PartitionId;

use crate::history::{ClientNo, Event, Observation, WORLD};
use crate::invariants::committed_logs_agree::Committed;
use crate::invariants::deletions_follow_confirmed_settings::Confirmations;
use crate::invariants::fenced_replicas_stay_out::Fences;
use crate::invariants::only_retired_replicas_are_deleted::Replicas;
use crate::invariants::{Checker, NOTHING_PANICS, Verdict, forwarding_is_faithful};
use crate::oracle::{Board, Phase, topic_creator};
use crate::outcome::{Counts, Outcome};
use crate::queue::Queue;
use crate::reduction::{Reduction, Source};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::{Origin, Trace, display};

use clients::ClientSlot;
use elastic::{Incident, OperatorRequests, Scenario};
use machine::Machine;
use network::{Link, LinkNo};
use plan::Plan;
use stages::Stage;
use store::{Arrival, Store, StoreFault};
use views::Views;

/// A run that needs more events than this is in a livelock.
const EVENTS_MAX: u64 = 20_000_000;

/// A shard of one process of a node. Events for an earlier process are dropped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ShardRef {
    node: usize,
    process: u32,
    shard: usize,
}

impl ShardRef {
    fn origin(self) -> Origin {
        Origin::ShardOf { node: self.node, shard: self.shard }
    }
}

/// A scheduled event.
#[derive(Debug)]
enum SimEvent {
    /// A client's timer fires.
    ClientWakes { client: usize },
    /// A connection attempt reaches the node, unless it is unreachable.
    ConnectArrives { link: LinkNo },
    /// The result of the attempt reaches the dialer.
    ConnectCompletes { link: LinkNo },
    /// Bytes may have arrived at this side.
    Arrives { link: LinkNo, side: usize },
    /// This side detects that its connection is gone.
    DetectsLoss { link: LinkNo, side: usize },
    /// This side's flush timeout expires.
    FlushEnds { link: LinkNo, side: usize },
    /// An input reaches a shard.
    Deliver { shard_ref: ShardRef, input: Input },
    /// A shard runs a round.
    Round { shard_ref: ShardRef },
    /// A shard's deadline may be due.
    Tick { shard_ref: ShardRef },
    /// A disk operation completes.
    IoCompletes { shard_ref: ShardRef, work: u64 },
    /// A process starts and recovers its disk.
    StartProcess { node: usize },
    /// Recovery is complete, and the process starts its shards.
    StartShards { node: usize, process: u32 },
    /// The time limit of a graceful shutdown expires.
    StopIsOverdue { node: usize, process: u32 },
    /// A node fault is due.
    NodeFault,
    /// A network fault is due.
    NetworkFault,
    /// An infrastructure fault is due.
    SiteFault,
    /// A node that has just voted crashes and restarts immediately.
    VoterCrash { shard_ref: ShardRef },
    /// The sender or receiver of a snapshot transfer crashes and restarts immediately.
    TransferCrash { node: usize, process: u32 },
    /// A bit flips on a node's disk, if the node is running.
    BitFlip { node: usize },
    /// The operator kills a process whose disk has failed.
    OperatorKills { node: usize, process: u32 },
    /// A node loses its entire disk.
    DiskIsLost { node: usize },
    /// The foreign files that filled a node's disk are removed.
    DiskFreed { node: usize },
    /// A node is cut off from all other nodes, in both directions.
    Isolation { node: usize, until: Time },
    /// The path from one node to another is throttled.
    ThrottlePath { path: (usize, usize), bytes_per_second: u64, until: Time },
    /// A node becomes unreachable for one client.
    BlockClient { client: usize, node: usize, until: Time },
    /// The clients bound to this partition start sending at their maximum rate.
    StartSpike { partition: PartitionId, until: Time },
    /// The operator of an elastic cluster makes a random change.
    OperatorChanges { rng: Rng },
    /// The operator changes a topic's constraints, or moves a replica.
    OperatorPlaces { rng: Rng },
    /// Every node measures its disk.
    MeasureDisks,
    /// A node fails permanently, or a disaster begins.
    NodesAreLost { rng: Rng },
    /// These nodes go down together.
    Disaster { victims: Vec<usize>, rng: Rng },
    /// A request reaches the object store.
    ReachesStore(Arrival),
    /// A fault of the object store starts.
    StoreFault { fault: StoreFault, until: Time },
    /// Checks whether the current stage is complete.
    CheckStage,
    /// Checks that the committed logs of all nodes agree.
    CheckLogs,
}

/// Runs a seed. If `print_steps` is set, each step is written to standard output.
pub fn run(seed: u64, print_steps: bool) -> Outcome {
    run_reduced(seed, &Reduction::default(), print_steps)
}

/// Runs a seed under a reduction.
pub fn run_reduced(seed: u64, reduction: &Reduction, print_steps: bool) -> Outcome {
    run_to_end(Cluster::new(seed, reduction.clone(), print_steps))
}

fn run_to_end(mut cluster: Cluster) -> Outcome {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| cluster.run_events())) {
        let text = panic.downcast_ref::<String>().cloned().or(panic.downcast_ref::<&str>().map(|text| (*text).into()));
        cluster.report(NOTHING_PANICS, text.unwrap_or_default());
    }
    cluster.outcome()
}

struct Cluster {
    seed: u64,
    reduction: Reduction,
    now: Time,
    event_count: u64,
    queue: Queue<SimEvent>,
    trace: Trace,
    plan: Plan,
    machines: Vec<Machine>,
    store: Option<Store>,
    links: BTreeMap<LinkNo, Link>,
    next_link: LinkNo,
    /// The end of each directed network partition, by (from, to).
    cuts: BTreeMap<(usize, usize), Time>,
    /// The end and the bytes per second of each throttled path, by (from, to).
    slow_paths: BTreeMap<(usize, usize), (Time, u64)>,
    /// The end of each partition between a client and a node, by (client, node).
    client_blocks: BTreeMap<(usize, usize), Time>,
    /// The partition and the end of the latest load spike.
    spike: Option<(PartitionId, Time)>,
    clients: Vec<ClientSlot>,
    /// The clients that work during the chaos stage, which a reduction may omit.
    workload_clients: Range<usize>,
    /// They include the accounting workload.
    has_accounting: bool,
    board: Board,
    events: Vec<Event>,
    /// The events checked so far, kept to be checked again after a disaster recovery.
    history: Vec<Event>,
    checker: Checker,
    forwarding: forwarding_is_faithful::Observer,
    confirmations: Confirmations,
    stage: Stage,
    stage_started_at: Time,
    /// When a node last read a publish from a connection.
    published_at: Time,
    /// When the faults ended, once they have.
    chaos_ended_at: Option<Time>,
    /// The index of the first canary: a client that must publish one batch after the faults end.
    first_canary: usize,
    /// The partitions in which a replica in doubt has voted without the others.
    voted_in_doubt: BTreeSet<PartitionId>,
    /// The number of nodes restarted so far in the rolling restart.
    rolled: usize,
    /// Set during the stage of the lasting fault.
    lasting: Option<lasting::Lasting>,
    /// Set while the first nodes of the final shutdown stop.
    outage: Option<outage::Outage>,
    /// The observed commit positions, by the number of recoveries of their group.
    committed: BTreeMap<u64, Committed>,
    /// The newest catalog that any node has published.
    catalog: Arc<ClusterView>,
    views: Views,
    replicas: Replicas,
    fences: Fences,
    operator_requests: OperatorRequests,
    incident: Incident,
    /// The stream for all draws that have no dedicated one.
    rng: Rng,
    /// The stream for node and network faults. Their timing and kind depend on nothing else, so omitting one leaves the
    /// others unchanged.
    fault_rng: Rng,
    /// Likewise, for infrastructure faults.
    site_rng: Rng,
    /// The stream for faults that the run triggers: by a vote, a snapshot transfer, a start or a disk failure.
    trigger_rng: Rng,
    faults: Counts,
    /// The number of fault opportunities per source, whether or not the fault was injected.
    opportunities: BTreeMap<Source, u32>,
}

impl Cluster {
    fn new(seed: u64, reduction: Reduction, print_steps: bool) -> Self {
        // Makes nodes and clients independent of the single-node run with the same seed.
        let mut rng = Rng::new(seed ^ 0x636c_7573_7465_7273);
        // Seeded separately, so that they do not perturb the other streams.
        let mut site_rng = Rng::new(seed ^ 0x7369_7465);
        let mut trigger_rng = Rng::new(seed ^ 0x6a_6f69_6e69_6e67);
        let mut plan = Plan::draw(seed, &mut rng.fork(), &mut site_rng, &mut trigger_rng);
        group_expiry::configure(seed, &mut plan);
        let store = Store::draw(seed, &mut plan);
        let machines = plan.nodes.iter().map(|config| Machine::new(config.clone(), &mut rng)).collect();
        let clients = vec![ClientSlot::new(topic_creator(plan.topics.clone(), rng.fork()))];
        let mut board = Board::of_cluster(plan.replicas.clone()).for_seed(seed);
        board.evicts_producers = plan.evicts_producers;
        board.is_elastic = plan.elastic.is_some();
        // The oracles cannot tell which expansions a recovery may have lost.
        board.keeps_partitions = plan.elastic.as_ref().is_some_and(|elastic| elastic.scenario == Scenario::Disaster);
        Self {
            seed,
            reduction,
            now: 0,
            event_count: 0,
            queue: Queue::default(),
            trace: Trace::new(print_steps),
            plan,
            machines,
            store,
            links: BTreeMap::new(),
            next_link: 1,
            cuts: BTreeMap::new(),
            slow_paths: BTreeMap::new(),
            client_blocks: BTreeMap::new(),
            spike: None,
            clients,
            workload_clients: 0..0,
            has_accounting: false,
            board,
            events: Vec::new(),
            history: Vec::new(),
            checker: Checker::default(),
            forwarding: Default::default(),
            confirmations: Confirmations::default(),
            stage: Stage::Setup,
            stage_started_at: 0,
            published_at: 0,
            chaos_ended_at: None,
            first_canary: 0,
            voted_in_doubt: BTreeSet::new(),
            rolled: 0,
            lasting: None,
            outage: None,
            committed: BTreeMap::new(),
            catalog: Arc::default(),
            views: Views::default(),
            replicas: Replicas::default(),
            fences: Fences::default(),
            operator_requests: OperatorRequests::default(),
            incident: Incident::default(),
            fault_rng: rng.fork(),
            site_rng,
            trigger_rng,
            rng,
            faults: Counts::default(),
            opportunities: BTreeMap::new(),
        }
    }

    fn run_events(&mut self) {
        let text = format!("{}: {:?}, {:?}", self.seed, self.scenario(), self.plan.faults);
        self.trace.step(0, Origin::World, "SEED", &[self.seed], format_args!("{text}"));
        self.assign_duties();
        for node in 0..self.machines.len() {
            let at = self.rng.below(100 * MS);
            self.queue.push(at, SimEvent::StartProcess { node });
        }
        self.queue.push(0, SimEvent::CheckStage);
        self.queue.push(0, SimEvent::CheckLogs);
        while self.checker.violation().is_none() && self.stage != Stage::Over {
            let Some((at, event)) = self.queue.pop() else {
                return self.report("the_run_makes_progress", "the event queue is empty".to_owned());
            };
            (self.now, self.event_count) = (at, self.event_count + 1);
            if self.event_count > EVENTS_MAX {
                self.report("the_run_makes_progress", format!("more than {EVENTS_MAX} events"));
            }
            self.dispatch(event);
            self.check_events();
        }
        if self.checker.violation().is_none() {
            self.checker.finish(self.now);
        }
        if let Some(violation) = self.checker.violation() {
            self.trace.step(self.now, Origin::World, "BROKEN", &[], format_args!("{violation}"));
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::ClientWakes { client } => self.client_wakes(client),
            SimEvent::ConnectArrives { link } => self.on_connect_arrives(link),
            SimEvent::ConnectCompletes { link } => self.on_connect_completes(link),
            SimEvent::Arrives { link, side } => self.arrives(link, side),
            SimEvent::DetectsLoss { link, side } => self.drop_side(link, side),
            SimEvent::FlushEnds { link, side } => self.flush_ends(link, side),
            SimEvent::Deliver { shard_ref, input } => self.deliver(shard_ref, input),
            SimEvent::Round { shard_ref } => self.round(shard_ref),
            SimEvent::Tick { shard_ref } => self.tick(shard_ref),
            SimEvent::IoCompletes { shard_ref, work } => self.complete_io(shard_ref, work),
            SimEvent::StartProcess { node } => self.start_process(node),
            SimEvent::StartShards { node, process } => self.start_shards(node, process),
            SimEvent::StopIsOverdue { node, process } => self.stop_is_overdue(node, process),
            SimEvent::NodeFault => self.node_fault(),
            SimEvent::NetworkFault => self.network_fault(),
            SimEvent::SiteFault => self.site_fault(),
            SimEvent::VoterCrash { shard_ref } => self.crash_voter(shard_ref),
            SimEvent::TransferCrash { node, process } => self.crash_during_transfer(node, process),
            SimEvent::BitFlip { node } => self.on_bit_flip(node),
            SimEvent::OperatorKills { node, process } => self.operator_kills(node, process),
            SimEvent::DiskIsLost { node } => self.disk_is_lost(node),
            SimEvent::DiskFreed { node } => self.machines[node].disk.free_space(),
            SimEvent::Isolation { node, until } => self.isolate(node, until),
            SimEvent::ThrottlePath { path, bytes_per_second, until } => {
                self.throttle_path(path, bytes_per_second, until)
            }
            SimEvent::BlockClient { client, node, until } => self.on_block_client(client, node, until),
            SimEvent::StartSpike { partition, until } => self.start_spike(partition, until),
            SimEvent::OperatorChanges { mut rng } => self.operator_changes(&mut rng),
            SimEvent::OperatorPlaces { mut rng } => self.operator_places(&mut rng),
            SimEvent::MeasureDisks => self.measure_disks(),
            SimEvent::NodesAreLost { mut rng } => self.nodes_are_lost(&mut rng),
            SimEvent::Disaster { victims, mut rng } => self.disaster(&victims, &mut rng),
            SimEvent::ReachesStore(arrival) => self.reach_store(arrival),
            SimEvent::StoreFault { fault, until } => self.start_store_fault(fault, until),
            SimEvent::CheckStage => self.check_stage(),
            SimEvent::CheckLogs => self.check_logs(),
        }
    }

    fn check_events(&mut self) {
        for event in std::mem::take(&mut self.events) {
            let (origin, text) = (Origin::Client(event.client), display::Event(&event.observation));
            self.trace.step(event.at, origin, "", &[u64::from(event.client)], format_args!("{text}"));
            self.checker.observe(&event);
            if let Some(name) = protocols::counted_as(&event.observation) {
                self.faults.count(name);
            }
            self.history.push(event);
        }
    }

    fn record(&mut self, observation: Observation) {
        self.events.push(Event { at: self.now, client: WORLD, incarnation: Default::default(), observation });
    }

    fn report(&mut self, invariant: &'static str, text: String) {
        self.checker.report(invariant, self.now, text);
    }

    fn enforce(&mut self, invariant: &'static str, verdict: Verdict) {
        if let Err(text) = verdict {
            self.report(invariant, text);
        }
    }

    /// Records a highlighted trace step about a node.
    fn trace_node(&mut self, node: usize, kind: &str, text: &str) {
        self.trace.step(self.now, Origin::World, kind, &[node as u64], format_args!("node {}{text}", node + 1));
    }

    fn lasting_fault(&self) -> Option<lasting::Fault> {
        self.lasting.as_ref()?.fault
    }

    fn phase(&self, client: usize) -> Phase {
        let second = (self.now / SECOND) as u32;
        let is_work_wanted = match self.stage {
            Stage::Setup | Stage::Rolling | Stage::Lasting => true,
            Stage::Chaos if self.workload_clients.contains(&client) => {
                self.reduction.keeps((Source::Client(client as ClientNo), second))
            }
            Stage::Chaos => true,
            _ => false,
        };
        if is_work_wanted { Phase::Chaos } else { Phase::Settle }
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
            processes: self.machines.iter().map(|machine| machine.process).sum(),
            faults: self.faults.clone(),
            clients: self.workload_clients.end as ClientNo,
            chaos: self.chaos_ended_at.unwrap_or_else(|| self.chaos_end()),
            opportunities: self.opportunities.clone(),
        }
    }
}
