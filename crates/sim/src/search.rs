//! Runs many seeds in parallel and aggregates their outcomes.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockgate_sim::reduction::Reduction;
use lockgate_sim::shrink::{CLUSTER_RUNS_MAX, RUNS_MAX};
use lockgate_sim::{Counts, Outcome, cluster, run_reduced};

use crate::report_shrunk;

/// The interval between progress reports.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);
/// The number of failures to shrink at the end. Further ones are usually duplicates.
const SHRUNK_MAX: usize = 2;

/// The kind of system to simulate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum World {
    /// A single node.
    Node,
    /// A cluster.
    Cluster,
}

impl World {
    pub(crate) fn of(is_cluster: bool) -> Self {
        if is_cluster { Self::Cluster } else { Self::Node }
    }

    pub(crate) fn run(self, seed: u64, reduction: &Reduction, print_steps: bool) -> Outcome {
        match self {
            Self::Node => run_reduced(seed, reduction, print_steps),
            Self::Cluster => cluster::run_reduced(seed, reduction, print_steps),
        }
    }

    /// The extra argument of the replay command.
    pub(crate) fn argument(self) -> &'static str {
        match self {
            Self::Node => "",
            Self::Cluster => " --cluster",
        }
    }

    /// The budget of runs for shrinking a failing seed.
    pub(crate) fn shrinking_runs_max(self) -> u32 {
        match self {
            Self::Node => RUNS_MAX,
            Self::Cluster => CLUSTER_RUNS_MAX,
        }
    }
}

#[derive(Default)]
struct Tally {
    seeds: u64,
    nanoseconds: u64,
    operations: u64,
    processes: u64,
    faults: Counts,
    failures: Vec<Outcome>,
    reported_at: Duration,
}

/// Runs a range of seeds. Returns whether all passed.
pub(crate) fn range(seeds: Range<u64>, jobs: usize, world: World) -> bool {
    search(seeds, None, jobs, world)
}

/// Runs fresh seeds for `minutes`. Returns whether all passed.
pub(crate) fn fresh(minutes: u64, jobs: usize, world: World) -> bool {
    let entropy = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64);
    // Keeps seeds short, and leaves headroom for counting upwards.
    let start = entropy / 1000 % 1_000_000_000_000;
    println!("searching from seed {start} for {minutes} min, {jobs} at a time");
    search(start..u64::MAX, Some(Duration::from_secs(60 * minutes)), jobs, world)
}

fn search(seeds: Range<u64>, limit: Option<Duration>, jobs: usize, world: World) -> bool {
    let (next, tally, began) = (AtomicU64::new(seeds.start), Mutex::new(Tally::default()), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while limit.is_none_or(|limit| began.elapsed() < limit) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    run_one(seed, world, &tally, began);
                }
            });
        }
    });
    let tally = tally.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    tally.print_progress(began.elapsed());
    for failed in &tally.failures {
        let command = format!("cargo sim --seed {}{}", failed.seed, world.argument());
        println!("{}\n  replay: {command} --trace\n  shrink: {command} --shrink", describe_failure(failed));
    }
    // Shrinking a cluster seed takes minutes, too long to do unasked after a search.
    if world == World::Node {
        tally.failures.iter().take(SHRUNK_MAX).for_each(|failed| report_shrunk(failed, world));
    }
    tally.failures.is_empty()
}

fn run_one(seed: u64, world: World, tally: &Mutex<Tally>, began: Instant) {
    let outcome = world.run(seed, &Reduction::default(), false);
    let mut tally = tally.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    tally.seeds += 1;
    tally.nanoseconds += outcome.time;
    tally.operations += outcome.operations;
    tally.processes += u64::from(outcome.processes);
    tally.faults += &outcome.faults;
    if outcome.violation.is_some() {
        println!("{}", describe_failure(&outcome));
        tally.failures.push(outcome);
    }
    if began.elapsed() > tally.reported_at + PROGRESS_EVERY {
        tally.reported_at = began.elapsed();
        tally.print_progress(began.elapsed());
    }
}

/// Describes a failure in one line.
fn describe_failure(failed: &Outcome) -> String {
    let text = failed.violation.as_ref().map(ToString::to_string);
    format!("seed {} FAILED: {}", failed.seed, text.unwrap_or_default())
}

impl Tally {
    fn print_progress(&self, elapsed: Duration) {
        println!(
            "{} seeds in {:.1} s ({:.1} a second), {:.2} simulated hours, {} operations, {} processes, {}, {} failures",
            self.seeds,
            elapsed.as_secs_f64(),
            self.seeds as f64 / elapsed.as_secs_f64(),
            self.nanoseconds as f64 / 3.6e12,
            self.operations,
            self.processes,
            self.faults,
            self.failures.len()
        );
    }
}
