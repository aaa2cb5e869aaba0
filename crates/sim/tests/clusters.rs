//! A fixed set of seeds of whole clusters, and the proof that a seed is the whole run.

use std::process::Command;

use lockgate_sim::cluster::{run, run_reduced};
use lockgate_sim::reduction::{Reduction, parse_parts};
use lockgate_sim::{Counts, shrink};

/// Seeds of every ordinary test run.
const SEEDS: std::ops::Range<u64> = 1..21;
/// Faults of disks and around the processes, those that strike while something is copied or on the ways to nodes, what comes when all has healed, and
/// what only some clusters have: each of them has to be there in some of the seeds.
const AROUND: [&str; 31] = [
    "power losses",
    "lost disks",
    "sync errors",
    "full disks",
    "cuts one way",
    "ambushes",
    "outages",
    "slow disks",
    "clock jumps",
    "other shard counts",
    "broken copies",
    "slow ways",
    "shut outs",
    "rolling restarts",
    "topics with few replicas",
    "rushes",
    "private brokers",
    "shared addresses",
    "forced gateways",
    "group workloads",
    "clusters from a sole founder",
    "clusters from a standalone node",
    "joins",
    "drains",
    "removed nodes",
    "dead nodes",
    "replica moves",
    "replication changes",
    "cancellations",
    "controller changes",
    "disasters",
];

#[test]
fn every_seed_of_the_fixed_set_holds_all_invariants() {
    let (mut operations, mut faults) = (0, Counts::default());
    for seed in SEEDS {
        let outcome = run(seed, false);
        assert_eq!(outcome.violation, None, "replay: cargo sim --cluster --seed {seed} --trace");
        assert!(outcome.acknowledged > 0, "seed {seed} had {} operations", outcome.operations);
        operations += outcome.operations;
        faults += &outcome.faults;
    }
    assert!(operations > 5_000 && faults.total() > 50, "{operations} operations, {faults}");
    let told = faults.to_string();
    assert!(AROUND.iter().all(|fault| told.contains(fault)), "one of {AROUND:?} never struck: {told}");
}

/// What searches found once, and what was wrong. Clients, faults and topics were added since: these seeds have the nodes and partitions that
/// they had, and other runs.
const FOUND: [(u64, &str); 35] = [
    (
        16,
        "a deleted topic's partition began again by an older catalog, as the journal had let go of the record that it was removed",
    ),
    (33, "a sole founder published no views once another node led the catalog"),
    (37, "a node did not start that had begun a replica of a deleted topic anew, by an older catalog"),
    (41, "a sole replica with a configuration in its log did not campaign after a restart"),
    (51, "entries that had been carried forward behind a later one went with their file when that one was replaced"),
    (63, "a topic and a move that were planned at the same time exceeded a node's cap"),
    (86, "who listed subscriptions was told for good by a node that was behind that a new partition was not there"),
    (181, "a partition with more voters than its assignment showed was not reported as stalled"),
    (192, "the learner of a cancelled move hid that its partition was stalled"),
    (206, "a survivor that crashed during a recovery recorded no possible loss"),
    (220, "a leader could not be read from any more after a hand-over of which nobody had heard"),
    (331, "a move to another number of shards forgot which replicas were not to come back"),
    (422, "a topic had two replicas for good, as the catalog's leader did not know yet that the third node was there"),
    (456, "a shard that had stopped took a new topic's partition for a failed one"),
    (528, "after such a move a leader's entries contradicted those that they replaced, and the node did not start"),
    (567, "a replica that had everything never got its vote, as the leader changed and nobody wrote to its partition"),
    (5007, "a catalog entry that was committed but not yet stored was taken for a contradiction"),
    (5288, "a cancelled move could never end after a node was lost, and its partition could not be recovered"),
    (
        6643,
        "replicas that a lost catalog change had deleted were not reported, so their partition never counted as stalled",
    ),
    (114235187170, "a journal had lost the replica that took another one's place, and the node took it for that one"),
    (130667844839, "a replica that had copied its log and ended then went by the members with which the group began"),
    (146209970923, "a deleted topic's files were gone before the journal said so, and the next start missed them"),
    (164558128318, "a journal was full for a lost replica, and had no room for the catalog's word of who replaces it"),
    (165091903579, "by an older catalog, what was left of a deleted topic's files was told as the loss of a journal"),
    (167847261463, "the simulator read everything back while publishes at level none were still on their way"),
    (167847267798, "a copy took the removal of the last one's mark for its own mark, and was given up again and again"),
    (179831257803, "a leader that failed before a link to it was up stayed known, so `cluster status` failed for good"),
    (179831335024, "a leader whose view lacked a new work group deleted the messages of that group"),
    (179831335507, "after a recovery in a cluster of fixed size, the simulated operator did not replace the lost disk"),
    (180944599495, "in a journal's last file, what no majority had confirmed was not carried forward and kept it full"),
    (181950849891, "a copy's mark went while the log's start was ahead of the journal, which a start took for damage"),
    (229436016402, "a re-elected controller issued producer ids below those that a partition had evicted"),
    (296213619170, "the only survivor of a partition was in a snapshot transfer, and nothing could continue it"),
    (301883104810, "a node that was shutting down started a replica of the catalog after its journals had ended"),
    (301883105028, "the catalog's checkpoints were deleted before the journal had recorded its replica's removal"),
];

#[test]
fn what_seeds_have_found_does_not_come_back() {
    for (seed, what) in FOUND {
        assert_eq!(run(seed, false).violation, None, "{what}; replay: cargo sim --cluster --seed {seed} --trace");
    }
}

#[test]
fn a_seed_gives_the_same_run_again_here_and_in_another_process() {
    let here = run(3, false);
    assert_eq!(run(3, false).hash, here.hash);
    assert_ne!(run(4, false).hash, here.hash);
    let command = env!("CARGO_BIN_EXE_lockgate-sim");
    let there = Command::new(command).args(["--cluster", "--seed", "3"]).output().unwrap();
    let text = String::from_utf8(there.stdout).unwrap();
    assert!(text.contains(&format!("hash {:016x}", here.hash)), "{text}");
}

#[test]
fn a_reduction_that_leaves_everything_in_is_the_whole_run() {
    for seed in [3, 5, 8] {
        let whole = run(seed, false);
        let reduced = run_reduced(seed, &shrink::whole(&whole), false);
        assert_eq!(reduced.hash, whole.hash, "seed {seed}");
    }
}

#[test]
fn a_reduced_run_is_what_is_left_of_its_seed_and_replays_as_well() {
    let reduction = Reduction { only: parse_parts("client1:0-9,client2:3-5,node:0").ok(), stir_ms: Some(9_000) };
    let (here, whole) = (run_reduced(3, &reduction, false), run(3, false));
    assert_eq!(here.violation, None);
    assert!(here.operations < whole.operations / 2 && here.stir < whole.stir, "{} operations", here.operations);
    let arguments = format!("--seed 3 --cluster{}", reduction.arguments());
    let command = env!("CARGO_BIN_EXE_lockgate-sim");
    let there = Command::new(command).args(arguments.split_whitespace()).output().unwrap();
    let text = String::from_utf8(there.stdout).unwrap();
    assert!(text.contains(&format!("hash {:016x}", here.hash)), "{text}");
}

#[test]
fn every_fault_of_a_cluster_can_be_left_out() {
    let nothing = Reduction { only: parse_parts("none").ok(), stir_ms: None };
    for seed in 1..9 {
        let quiet = run_reduced(seed, &nothing, false);
        assert_eq!(quiet.violation, None, "seed {seed}");
        // How topics are made and how brokers are reached is no fault.
        let told = quiet.faults.to_string();
        let harmless = [
            "no faults",
            "few replicas",
            "private brokers",
            "shared addresses",
            "forced gateways",
            "evicting clusters",
            "elastic clusters",
            "a sole founder",
            "a standalone node",
            "replica moves",
            "group workloads",
            "cache workloads",
        ];
        assert!(told.split(", ").all(|one| harmless.iter().any(|name| one.ends_with(name))), "seed {seed}: {told}");
    }
}
