//! Runs on disks that ignore syncs, to produce a failure to shrink.

use super::{Cluster, run_to_end};
use crate::outcome::Outcome;
use crate::reduction::{Reduction, Source};
use crate::shrink::{replay_as_printed, shrink};

/// The shrinking budget: enough to remove something, but small because cluster runs are slow.
const RUNS_MAX: u32 = 40;

/// A run on disks that acknowledge syncs without performing them.
fn run_ignoring_syncs(seed: u64, reduction: &Reduction) -> Outcome {
    let cluster = Cluster::new(seed, reduction.clone(), false);
    cluster.machines.iter().for_each(|machine| machine.disk.ignore_syncs());
    run_to_end(cluster)
}

#[test]
fn a_failing_cluster_shrinks_and_the_printed_command_replays_it() {
    let mut runs = (1..50).map(|seed| (seed, run_ignoring_syncs(seed, &Reduction::default())));
    let failed = runs.find(|(_, run)| run.violation.is_some() && run.time < run.chaos);
    let (seed, failed) = failed.expect("some seed fails in the chaos stage");
    let mut run = |reduction: &Reduction| run_ignoring_syncs(seed, reduction);
    let shrunk = shrink(&failed, RUNS_MAX, &mut run).expect("it fails again");
    // Client 0 creates the topics, and is always present.
    let left = (1..failed.clients).filter(|client| shrunk.reduction.has(Source::Client(*client))).count();
    assert!(left + 1 < failed.clients as usize, "all {left} are left of seed {seed}: {:?}", shrunk.outcome.violation);
    replay_as_printed(&shrunk, &mut run);
}
