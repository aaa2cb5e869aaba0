//! Fixed single-node seeds, regression seeds, and determinism checks.

use std::process::Command;

use lockgate_sim::reduction::{Reduction, parse_parts};
use lockgate_sim::{run, run_reduced, shrink};

/// The seeds of every ordinary test run.
const SEEDS: std::ops::Range<u64> = 1..21;

#[test]
fn every_seed_of_the_fixed_set_holds_all_invariants() {
    for seed in SEEDS {
        let outcome = run(seed, false);
        assert_eq!(outcome.violation, None, "replay: cargo sim --seed {seed} --trace");
        assert!(outcome.time >= 60_000_000_000, "seed {seed} ran {} ns", outcome.time);
        assert!(outcome.operations >= 500, "seed {seed} had {} operations", outcome.operations);
    }
}

/// Seeds that once found a bug, with its description.
const REGRESSIONS: [(u64, &str); 17] = [
    (37, "the collector deleted the shared files of a partition whose directory was absent"),
    (124_852_480_491, "an unsynced segment that retention removed on a full disk counted as a failed sync"),
    (137_057_942_641, "a journal at its bound kept a spare file beside the one being created"),
    (141_850_509_931, "a journal beyond its bound created a file for a write that fit into the newest one"),
    (
        149_627_026_467,
        "the check was too strict: an expansion's response was lost, and the new partition was not read back",
    ),
    (524_721_080_911, "after a start a log began before its purge, until the buffered journal was synced"),
    (528_744_921_186, "a client that disconnected during password hashing took a mesh slot beyond the limit"),
    (618_107_366_636, "a stopped shard kept requesting the same deadline for a reader of another shard"),
    (
        826_356_384_283,
        "when the controller's journal failed, a change was acknowledged before every shard had applied it",
    ),
    (830_672_365_541, "recovery took the frames of a missing shared file for padding, and kept their references"),
    (830_672_365_677, "the same fault, with a hole that ended just after a block boundary"),
    (840_495_718_334, "the simulator mistook a partition that was being created for a failed one"),
    (840_495_720_947, "the simulator expected a subscription in a session that never had it"),
    (405_520_323_499, "the check was too strict: a partition was added while the clock was wrong"),
    (439_205_328_557, "a batch was acknowledged during a change of journal, and was unreadable until a sync"),
    (24_869_491, "a restart ended a clock correction of less than a second, and a delay with it"),
    (75_097_916_846, "the check was too strict: a stale block had records from before a compaction"),
];

#[test]
fn regression_seeds_pass() {
    for (seed, bug) in REGRESSIONS {
        assert_eq!(run(seed, false).violation, None, "{bug}; replay: cargo sim --seed {seed} --trace");
    }
}

#[test]
fn a_seed_gives_the_same_run_again_here_and_in_another_process() {
    let here = run(3, false);
    assert_eq!(run(3, false).hash, here.hash);
    assert_ne!(run(4, false).hash, here.hash);
    let there = Command::new(env!("CARGO_BIN_EXE_lockgate-sim")).args(["--seed", "3"]).output().unwrap();
    let text = String::from_utf8(there.stdout).unwrap();
    assert!(text.contains(&format!("hash {:016x}", here.hash)), "{text}");
}

#[test]
fn a_reduction_that_keeps_everything_reproduces_the_full_run() {
    for seed in [3, 5, 8] {
        let whole = run(seed, false);
        let reduced = run_reduced(seed, &shrink::whole(&whole), false);
        assert_eq!(reduced.hash, whole.hash, "seed {seed}");
    }
}

#[test]
fn a_reduced_run_is_smaller_and_deterministic() {
    let reduction = Reduction { only: parse_parts("client0:0-2,client1:2-4,node:0").ok(), chaos_ms: Some(6_000) };
    let (here, whole) = (run_reduced(3, &reduction, false), run(3, false));
    assert_eq!(here.violation, None);
    assert_eq!(run_reduced(3, &reduction, false).hash, here.hash);
    assert!((1..whole.operations / 2).contains(&here.operations), "{} operations", here.operations);
    assert!(here.faults.total() <= 1 && here.time < whole.time, "{}", here.faults);
    let arguments = format!("--seed 3{}", reduction.arguments());
    let command = env!("CARGO_BIN_EXE_lockgate-sim");
    let there = Command::new(command).args(arguments.split_whitespace()).output().unwrap();
    let text = String::from_utf8(there.stdout).unwrap();
    assert!(text.contains(&format!("hash {:016x}", here.hash)), "{text}");
}
