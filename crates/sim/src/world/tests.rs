//! Runs on a disk that ignores syncs, to produce a failure to shrink.

use super::{Outcome, World, run_to_end};
use crate::reduction::Reduction;
use crate::shrink::{replay_as_printed, shrink};

/// Enough to remove parts of a run. Replaying it does not need the minimal one.
const RUNS_MAX: u32 = 100;

/// A run on a disk that acknowledges syncs without performing them.
fn run_ignoring_syncs(seed: u64, reduction: &Reduction) -> Outcome {
    let world = World::new(seed, reduction.clone(), false);
    world.disk.ignore_syncs();
    run_to_end(world)
}

#[test]
fn the_printed_command_replays_a_shrunk_run() {
    let runs = (1..100).map(|seed| (seed, run_ignoring_syncs(seed, &Reduction::default())));
    let failed: Vec<_> = runs.filter(|(_, run)| run.violation.is_some() && run.time < run.chaos).take(2).collect();
    assert_eq!(failed.len(), 2, "two seeds fail in the chaos stage");
    for (seed, failed) in failed {
        let mut run = |reduction: &Reduction| run_ignoring_syncs(seed, reduction);
        let shrunk = shrink(&failed, RUNS_MAX, &mut run).expect("it fails again");
        replay_as_printed(&shrunk, &mut run);
    }
}
