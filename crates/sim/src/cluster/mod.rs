//! The world around several nodes: their disks, their clocks, the network between them, and clients that go where their
//! partition is led. Moved by one queue of happenings, from one seed.
//!
//! A run begins when the topics are made. Then oracles work while faults strike; then the faults end, and within a bound every
//! partition has to take a publish, everything has to be read back, and all nodes have to hold the same. Before that some clusters
//! are restarted node by node, and fail nobody who writes.

mod clients;
mod elastic;
mod faults;
mod finale;
mod forwarding;
mod layout;
mod logs;
mod machine;
mod network;
mod outputs;
mod plan;
mod rounds;
mod rushes;
mod site;
#[cfg(test)]
mod tests;
mod views;
mod ways;
mod work;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use lockgate_engine::{ClusterView, Input};
use lockgate_wire::PartitionId;

use crate::history::{ClientNo, Event, WORLD, What};
use crate::invariants::committed_logs_agree::Committed;
use crate::invariants::fenced_replicas_stay_out::Fences;
use crate::invariants::only_the_given_up_is_removed::Replicas;
use crate::invariants::{Judge, NOTHING_PANICS, Verdict, forwarding_is_faithful};
use crate::oracle::{Board, Phase, founder};
use crate::queue::Queue;
use crate::reduction::{Reduction, Source};
use crate::rng::Rng;
use crate::telling;
use crate::time::{MS, SECOND, Time};
use crate::trace::{Trace, Who};
use crate::world::{Counts, Outcome};

use clients::Member;
use elastic::{Errands, Incident, Scenario};
use finale::Stage;
use machine::Machine;
use network::{Link, LinkNo};
use plan::Plan;
use views::Views;

/// More than any seed takes that moves on: a run that needs more goes in circles.
const HAPPENINGS_MAX: u64 = 20_000_000;
/// Wall clock at the beginning of every run.
const WALL_START_MS: i64 = 1_700_000_000_000;

/// A shard of a process of a node. What belongs to an earlier process no longer happens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Place {
    node: usize,
    process: u32,
    shard: usize,
}

impl Place {
    fn who(self) -> Who {
        Who::ShardOf { node: self.node, shard: self.shard }
    }
}

/// Something that happens at its time.
#[derive(Debug)]
enum Happening {
    /// A client's timer.
    ClientWakes { client: usize },
    /// An attempt to connect reaches the node, or does not.
    Reaches { link: LinkNo },
    /// The answer to it is back.
    Reached { link: LinkNo },
    /// Bytes may have arrived at this side.
    Arrives { link: LinkNo, side: usize },
    /// This side learns that its connection is gone.
    Notices { link: LinkNo, side: usize },
    /// The time in which this side flushes what it has is over.
    FlushEnds { link: LinkNo, side: usize },
    /// Something for a shard arrives.
    Given { place: Place, input: Input },
    /// A shard takes what is ready.
    Round { place: Place },
    /// A shard's deadline may have come.
    Tick { place: Place },
    /// The disk is done with something.
    Worked { place: Place, work: u64 },
    /// A process begins.
    Begins { node: usize },
    /// It has read its disk and starts its shards.
    Starts { node: usize, process: u32 },
    /// An orderly stop took too long.
    StopIsOverdue { node: usize, process: u32 },
    /// A fault of a node strikes.
    NodeFault,
    /// A fault of the network strikes.
    NetworkFault,
    /// A fault of what is around the processes strikes.
    SiteFault,
    /// Who has just voted dies, and is back at once.
    VoterDies { place: Place },
    /// One of two nodes between which something is copied dies, and is back at once.
    CopyBreaks { node: usize, process: u32 },
    /// A bit turns on a node's disk, if the node runs.
    BitTurns { node: usize },
    /// Somebody saw that a node's disk failed, and ends its process.
    OperatorCalls { node: usize, process: u32 },
    /// A node's disk is gone with all that was on it.
    DiskIsLost { node: usize },
    /// Other people's files on a node's disk are gone.
    DiskHasRoom { node: usize },
    /// Nobody gets through to a node, nor it to anybody.
    Isolation { node: usize, until: Time },
    /// What goes from one node to another takes its time.
    WaySlows { way: (usize, usize), bytes_per_second: u64, until: Time },
    /// A client gets through to all nodes but this one.
    ShutsOut { client: usize, node: usize, until: Time },
    /// Whoever keeps to this partition sends as much as he can.
    RushBegins { partition: PartitionId, until: Time },
    /// The operator of an elastic cluster makes some change.
    OperatorChanges { rng: Rng },
    /// A node dies for good, or a disaster begins.
    NodesAreLost { rng: Rng },
    /// These nodes go down together.
    Disaster { victims: Vec<usize>, rng: Rng },
    /// It is looked whether the stage is over.
    Look,
    /// It is looked whether the logs of all nodes are the same as far as they are committed.
    LookAtLogs,
}

/// Runs a seed; `prints`: every step as a line on the standard output.
pub fn run(seed: u64, prints: bool) -> Outcome {
    run_reduced(seed, &Reduction::default(), prints)
}

/// Runs what a reduction leaves of a seed.
pub fn run_reduced(seed: u64, reduction: &Reduction, prints: bool) -> Outcome {
    to_the_end(Cluster::new(seed, reduction.clone(), prints))
}

fn to_the_end(mut cluster: Cluster) -> Outcome {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| cluster.go())) {
        let text = panic.downcast_ref::<String>().cloned().or(panic.downcast_ref::<&str>().map(|text| (*text).into()));
        cluster.report(NOTHING_PANICS, text.unwrap_or_default());
    }
    cluster.outcome()
}

struct Cluster {
    seed: u64,
    reduction: Reduction,
    now: Time,
    happened: u64,
    queue: Queue<Happening>,
    trace: Trace,
    plan: Plan,
    machines: Vec<Machine>,
    links: BTreeMap<LinkNo, Link>,
    next_link: LinkNo,
    /// Until when nothing gets from one node to another.
    cuts: BTreeMap<(usize, usize), Time>,
    /// Until when so many bytes a second get from one node to another.
    slow_ways: BTreeMap<(usize, usize), (Time, u64)>,
    /// Until when nothing gets from a client to a node or back.
    shut_outs: BTreeMap<(usize, usize), Time>,
    /// The last rush: at which partition, and until when.
    rush: Option<(PartitionId, Time)>,
    clients: Vec<Member>,
    /// Those of them that work while faults strike, and that a reduction may leave out.
    crew: Range<usize>,
    board: Board,
    events: Vec<Event>,
    /// The events that were judged, to be judged again after a recovery.
    history: Vec<Event>,
    judge: Judge,
    forwarding: forwarding_is_faithful::Observer,
    stage: Stage,
    stage_began: Time,
    /// When a node last took a publish from a connection.
    published_at: Time,
    /// When the faults ended, once they have.
    stirred: Option<Time>,
    /// The first of the clients that have to get a batch through when the faults are over.
    first_witness: usize,
    /// Nodes that were restarted in turn, when all had healed.
    rolled: usize,
    /// What replicas were seen to have committed, by how often their group had been recovered.
    committed: BTreeMap<u64, Committed>,
    /// The newest catalog that some node had.
    catalog: Arc<ClusterView>,
    views: Views,
    replicas: Replicas,
    fences: Fences,
    errands: Errands,
    incident: Incident,
    /// Of all that is not drawn by somebody of its own.
    rng: Rng,
    /// Of the faults: when and how they strike depends on nothing else, so that one can be left out and the others stay.
    fault_rng: Rng,
    /// Of those around the processes, likewise.
    site_rng: Rng,
    /// Of those for which the run gives the occasion: a vote, a copy, a start, a disk that failed.
    occasion_rng: Rng,
    faults: Counts,
    /// Occasions for a fault that there were, taken or not.
    struck: BTreeMap<Source, u32>,
}

impl Cluster {
    fn new(seed: u64, reduction: Reduction, prints: bool) -> Self {
        // Neither its nodes nor its clients have anything in common with the run of one node from the same seed.
        let mut rng = Rng::new(seed ^ 0x636c_7573_7465_7273);
        // Drawn from nothing else, so that they leave all the others as they were.
        let mut site_rng = Rng::new(seed ^ 0x7369_7465);
        let mut occasion_rng = Rng::new(seed ^ 0x6a_6f69_6e69_6e67);
        let plan = Plan::draw(seed, &mut rng.fork(), &mut site_rng, &mut occasion_rng);
        let machines = plan.nodes.iter().map(|config| Machine::new(config.clone(), &mut rng)).collect();
        let clients = vec![Member::new(founder(plan.topics.clone(), rng.fork()))];
        let mut board = Board::of_cluster(plan.replicas.clone()).for_seed(seed);
        board.evicts_producers = plan.evicts_producers;
        board.is_elastic = plan.elastic.is_some();
        // The oracles cannot tell which expansions a recovery may have lost.
        board.keeps_partitions = plan.elastic.as_ref().is_some_and(|elastic| elastic.scenario == Scenario::Disaster);
        Self {
            seed,
            reduction,
            now: 0,
            happened: 0,
            queue: Queue::default(),
            trace: Trace::new(prints),
            plan,
            machines,
            links: BTreeMap::new(),
            next_link: 1,
            cuts: BTreeMap::new(),
            slow_ways: BTreeMap::new(),
            shut_outs: BTreeMap::new(),
            rush: None,
            clients,
            crew: 0..0,
            board,
            events: Vec::new(),
            history: Vec::new(),
            judge: Judge::default(),
            forwarding: Default::default(),
            stage: Stage::Founding,
            stage_began: 0,
            published_at: 0,
            stirred: None,
            first_witness: 0,
            rolled: 0,
            committed: BTreeMap::new(),
            catalog: Arc::default(),
            views: Views::default(),
            replicas: Replicas::default(),
            fences: Fences::default(),
            errands: Errands::default(),
            incident: Incident::default(),
            fault_rng: rng.fork(),
            site_rng,
            occasion_rng,
            rng,
            faults: Counts::default(),
            struck: BTreeMap::new(),
        }
    }

    fn go(&mut self) {
        let text = format!("{}: {:?}, {:?}", self.seed, self.scenario(), self.plan.faults);
        self.trace.step(0, Who::World, "SEED", &[self.seed], format_args!("{text}"));
        self.assign_duties();
        for node in 0..self.machines.len() {
            let at = self.rng.below(100 * MS);
            self.queue.push(at, Happening::Begins { node });
        }
        self.queue.push(0, Happening::Look);
        self.queue.push(0, Happening::LookAtLogs);
        while self.judge.violation().is_none() && self.stage != Stage::Over {
            let Some((at, happening)) = self.queue.pop() else {
                return self.report("the_run_moves_on", "nothing is left to happen".to_owned());
            };
            (self.now, self.happened) = (at, self.happened + 1);
            if self.happened > HAPPENINGS_MAX {
                self.report("the_run_moves_on", format!("more than {HAPPENINGS_MAX} happenings"));
            }
            self.happen(happening);
            self.judge_events();
        }
        if self.judge.violation().is_none() {
            self.judge.finish(self.now);
        }
        if let Some(violation) = self.judge.violation() {
            self.trace.step(self.now, Who::World, "BROKEN", &[], format_args!("{violation}"));
        }
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::ClientWakes { client } => self.client_wakes(client),
            Happening::Reaches { link } => self.reaches(link),
            Happening::Reached { link } => self.reached(link),
            Happening::Arrives { link, side } => self.arrives(link, side),
            Happening::Notices { link, side } => self.loses(link, side),
            Happening::FlushEnds { link, side } => self.flush_ends(link, side),
            Happening::Given { place, input } => self.give(place, input),
            Happening::Round { place } => self.round(place),
            Happening::Tick { place } => self.tick(place),
            Happening::Worked { place, work } => self.worked(place, work),
            Happening::Begins { node } => self.begins(node),
            Happening::Starts { node, process } => self.starts(node, process),
            Happening::StopIsOverdue { node, process } => self.stop_is_overdue(node, process),
            Happening::NodeFault => self.node_fault(),
            Happening::NetworkFault => self.network_fault(),
            Happening::SiteFault => self.site_fault(),
            Happening::VoterDies { place } => self.voter_dies(place),
            Happening::CopyBreaks { node, process } => self.copy_breaks(node, process),
            Happening::BitTurns { node } => self.bit_turns(node),
            Happening::OperatorCalls { node, process } => self.operator_calls(node, process),
            Happening::DiskIsLost { node } => self.disk_is_lost(node),
            Happening::DiskHasRoom { node } => self.machines[node].disk.make_room(),
            Happening::Isolation { node, until } => self.isolate(node, until),
            Happening::WaySlows { way, bytes_per_second, until } => self.way_slows(way, bytes_per_second, until),
            Happening::ShutsOut { client, node, until } => self.shuts_out(client, node, until),
            Happening::RushBegins { partition, until } => self.rush_begins(partition, until),
            Happening::OperatorChanges { mut rng } => self.operator_changes(&mut rng),
            Happening::NodesAreLost { mut rng } => self.nodes_are_lost(&mut rng),
            Happening::Disaster { victims, mut rng } => self.disaster(&victims, &mut rng),
            Happening::Look => self.look(),
            Happening::LookAtLogs => self.look_at_logs(),
        }
    }

    fn judge_events(&mut self) {
        for event in std::mem::take(&mut self.events) {
            let (who, text) = (Who::Client(event.client), telling::Event(&event.what));
            self.trace.step(event.at, who, "", &[u64::from(event.client)], format_args!("{text}"));
            self.judge.observe(&event);
            self.history.push(event);
        }
    }

    fn saw(&mut self, what: What) {
        self.events.push(Event { at: self.now, client: WORLD, life: Default::default(), what });
    }

    fn report(&mut self, invariant: &'static str, text: String) {
        self.judge.report(invariant, self.now, text);
    }

    fn hold(&mut self, invariant: &'static str, verdict: Verdict) {
        if let Err(text) = verdict {
            self.report(invariant, text);
        }
    }

    /// What happened to a node, so that it stands out.
    fn tell(&mut self, node: usize, kind: &str, text: &str) {
        self.trace.step(self.now, Who::World, kind, &[node as u64], format_args!("node {}{text}", node + 1));
    }

    fn phase(&self, client: usize) -> Phase {
        let second = (self.now / SECOND) as u32;
        let is_work_wanted = match self.stage {
            Stage::Founding | Stage::Rolling => true,
            Stage::Stirring if self.crew.contains(&client) => {
                self.reduction.keeps((Source::Client(client as ClientNo), second))
            }
            Stage::Stirring => true,
            _ => false,
        };
        if is_work_wanted { Phase::Stir } else { Phase::Settle }
    }

    fn outcome(&self) -> Outcome {
        Outcome {
            seed: self.seed,
            violation: self.judge.violation().cloned(),
            hash: self.trace.hash(),
            time: self.now,
            operations: self.board.operations,
            acknowledged: self.board.acknowledged,
            steps: self.trace.steps(),
            processes: self.machines.iter().map(|machine| machine.process).sum(),
            faults: self.faults.clone(),
            clients: self.crew.end as ClientNo,
            stir: self.stirred.unwrap_or_else(|| self.stir_ends()),
            struck: self.struck.clone(),
        }
    }
}
