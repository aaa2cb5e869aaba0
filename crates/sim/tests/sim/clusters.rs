//! Fixed cluster seeds, regression seeds, and determinism checks.

use std::process::Command;

use lockgate_sim::cluster::{run, run_reduced};
use lockgate_sim::reduction::{Reduction, parse_parts};
use lockgate_sim::{Counts, shrink};

/// The seeds of every ordinary test run.
const SEEDS: std::ops::Range<u64> = 1..21;
/// Faults and cluster variants that must each occur in at least one of the seeds.
const REQUIRED_FAULTS: [&str; 58] = [
    "power losses",
    "lost disks",
    "sync errors",
    "full disks",
    "cuts one way",
    "voter crashes",
    "outages",
    "slow disks",
    "clock jumps",
    "other shard counts",
    "crashes during transfers",
    "slow paths",
    "blocked clients",
    "rolling restarts",
    "lasting faults",
    "library workers",
    "worker outages",
    "topics with few replicas",
    "load spikes",
    "private brokers",
    "shared addresses",
    "forced gateways",
    "follower reads",
    "group workloads",
    "Kafka workloads",
    "Redis workloads",
    "transaction commits",
    "AMQP confirms",
    "AMQP dead letters",
    "AMQP drains",
    "AMQP probes",
    "accounted dead letters",
    "auto-ack gets",
    "policy changes",
    "backlogs before a policy",
    "messages between short policies",
    "drops by overflow",
    "bounded caches",
    "checked group offsets",
    "collection replies",
    "list pops",
    "list drains",
    "stream claims",
    "stream drains",
    "channel messages",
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
    "uneven clusters",
    "constraint changes",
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
    let summary = faults.to_string();
    assert!(
        REQUIRED_FAULTS.iter().all(|fault| summary.contains(fault)),
        "one of {REQUIRED_FAULTS:?} never occurred: {summary}"
    );
}

#[test]
fn seeds_with_an_object_store_pass() {
    let mut faults = Counts::default();
    // In seed 45, a client competes for a name that is only reserved.
    for seed in [22, 24, 28, 45, 93, 95] {
        let outcome = run(seed, false);
        assert_eq!(outcome.violation, None, "replay: cargo sim --cluster --seed {seed} --trace");
        faults += &outcome.faults;
    }
    let summary = faults.to_string();
    for name in [
        "backup points",
        "garbage deletions",
        "evicted logs",
        "moved clusters",
        "restore workloads",
        "unconfirmed puts",
        "restored queue copies",
        "restored deleted queues",
    ] {
        assert!(summary.contains(name), "no {name}: {summary}");
    }
}

#[test]
fn seeds_with_kafka_transactions_pass() {
    // The first seed also uses exclusive queues, and the topic is compacted in the second.
    let mut faults = Counts::default();
    for seed in [40, 34] {
        let outcome = run(seed, false);
        assert_eq!(outcome.violation, None, "replay: cargo sim --cluster --seed {seed} --trace");
        faults += &outcome.faults;
    }
    let summary = faults.to_string();
    for name in ["2 transaction workloads", "transaction commits", "transaction scans", "AMQP temporary queues"] {
        assert!(summary.contains(name), "no {name}: {summary}");
    }
}

#[test]
fn seeds_with_expiring_groups_pass() {
    let mut faults = Counts::default();
    for seed in [32, 42, 46, 96] {
        let outcome = run(seed, false);
        assert_eq!(outcome.violation, None, "replay: cargo sim --cluster --seed {seed} --trace");
        faults += &outcome.faults;
    }
    let summary = faults.to_string();
    for name in ["group expiries", "offsets kept by members"] {
        assert!(summary.contains(name), "no {name}: {summary}");
    }
}

/// Seeds that once found a bug, with its description. Clients, faults and topics have been added since, so these seeds
/// keep their nodes and partitions, but their runs differ.
const REGRESSIONS: [(u64, &str); 53] = [
    (476_293_070_434, "the count of replicas ignored that an assigned partition has its own number"),
    (438_309_226_219, "a reassignment that waited for a removed node kept prefer_leader from applying"),
    (423_777_450_173, "the check of errors rejected the tail that a replica sets aside after a vote in doubt"),
    (179_879_573_348, "the time to heal ignored that a lost disk made every quorum depend on a slow device"),
    (179_879_573_368, "the workload waited for the topics of a restore that had already ended"),
    (179_878_161_593, "the check of reported leaders required a lease, although the last follower's disk was slow"),
    (179_878_161_614, "the workload never released the dead messages of a restored copy"),
    (1_798_567_400_868, "an unknown outcome behind an evicted producer's batch did not name its cause"),
    (1_798_567_400_101, "a death that was recorded under a fast clock postponed the rebuild of the node's replicas"),
    (1_798_567_400_223, "the learner of the first of two disk replacements hid that its partition was stalled"),
    (1_798_567_400_564, "a Kafka connection waited for the resend of a batch that another broker had accepted"),
    (47, "a re-elected controller confirmed a return to its earlier settings before the brokers had it"),
    (16, "an older catalog recreated a deleted topic's partition after the journal had released its removal record"),
    (33, "a sole founder published no views once another node led the catalog"),
    (37, "a node failed to start after an older catalog had recreated a replica of a deleted topic"),
    (41, "a sole replica with a configuration in its log did not campaign after a restart"),
    (51, "entries carried forward behind a later one were lost with their file when that entry was replaced"),
    (63, "a topic and a move that were planned at the same time exceeded a node's cap"),
    (86, "a lagging node rejected a listed subscription to a new partition with a terminal error"),
    (181, "a partition with more voters than its assignment showed was not reported as stalled"),
    (192, "the learner of a cancelled move hid that its partition was stalled"),
    (206, "a survivor that crashed during a recovery recorded no possible loss"),
    (220, "a leader stopped serving reads after a leadership transfer that no replica had received"),
    (331, "resharding forgot which replicas had been removed"),
    (422, "a topic kept two replicas because the catalog's leader did not know the third node yet"),
    (456, "a shard that had stopped took a new topic's partition for a failed one"),
    (528, "after resharding, a leader's entries conflicted with those they replaced, and the node failed to start"),
    (567, "a caught-up learner was never promoted after a leader change in an idle partition"),
    (5007, "a catalog entry that was committed but not yet stored was taken for a contradiction"),
    (5288, "a cancelled move could never end after a node was lost, and its partition could not be recovered"),
    (6643, "replicas deleted by a lost catalog change were not reported, so their partition never counted as stalled"),
    (114235187170, "a journal had lost a replacement replica, and the node mistook it for the replaced one"),
    (130667844839, "a replica that stopped right after a snapshot transfer used the group's initial membership"),
    (
        146209970923,
        "a deleted topic's files were removed before the journal recorded it, and the next start missed them",
    ),
    (164558128318, "a journal filled up for a lost replica, and had no space for the catalog entry that replaced it"),
    (165091903579, "under an older catalog, a deleted topic's leftover files were reported as a lost journal"),
    (167847261463, "the simulator read everything back while publishes at level none were still in flight"),
    (
        167847267798,
        "a snapshot transfer mistook the removal of the previous marker for its own marker, and kept aborting",
    ),
    (179831257803, "a leader that failed before a link to it was up stayed known, so `cluster status` failed for good"),
    (179831335024, "a leader whose view lacked a new work group deleted the messages of that group"),
    (179831335507, "after a recovery in a cluster of fixed size, the simulated operator did not replace the lost disk"),
    (180944599495, "in a journal's last file, uncommitted entries were not carried forward and kept it full"),
    (
        181950849891,
        "a catch-up marker was removed while the log start was ahead of the journal, which looked like damage",
    ),
    (229436016402, "a re-elected controller issued producer ids below those that a partition had evicted"),
    (296213619170, "the only survivor of a partition was in a snapshot transfer, and nothing could continue it"),
    (301883104810, "a node that was shutting down started a replica of the catalog after its journals had ended"),
    (301883105028, "the catalog's checkpoints were deleted before the journal had recorded its replica's removal"),
    (405_520_321_632, "a move deleted its source before the new configuration was durable on its target"),
    (405_520_321_714, "a dead message took the key of an inherited lease, and passed it to a later message"),
    (439_205_328_736, "when a tenant's last quota was removed, new publishes overtook the throttled ones"),
    (
        1_798_540_714_202,
        "a worker ended when its own late subscription through another gateway replaced the current one",
    ),
    (1_798_553_600_996, "an expired member that rejoined before its removal was committed got its old partitions"),
    (64_466_831_644, "a restart just after a catalog recovery founded the new group without voters"),
];

#[test]
fn regression_seeds_pass() {
    for (seed, bug) in REGRESSIONS {
        assert_eq!(run(seed, false).violation, None, "{bug}; replay: cargo sim --cluster --seed {seed} --trace");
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
fn a_reduction_that_keeps_everything_reproduces_the_full_run() {
    for seed in [3, 5, 8] {
        let whole = run(seed, false);
        let reduced = run_reduced(seed, &shrink::whole(&whole), false);
        assert_eq!(reduced.hash, whole.hash, "seed {seed}");
    }
}

#[test]
fn a_reduced_run_is_smaller_and_deterministic() {
    let reduction = Reduction { only: parse_parts("client1:0-9,client2:3-5,node:0").ok(), chaos_ms: Some(9_000) };
    let (here, whole) = (run_reduced(3, &reduction, false), run(3, false));
    assert_eq!(here.violation, None);
    assert!(here.operations < whole.operations / 2 && here.chaos < whole.chaos, "{} operations", here.operations);
    let arguments = format!("--seed 3 --cluster{}", reduction.arguments());
    let command = env!("CARGO_BIN_EXE_lockgate-sim");
    let there = Command::new(command).args(arguments.split_whitespace()).output().unwrap();
    let text = String::from_utf8(there.stdout).unwrap();
    assert!(text.contains(&format!("hash {:016x}", here.hash)), "{text}");
}

#[test]
fn every_fault_of_a_cluster_can_be_left_out() {
    let nothing = Reduction { only: parse_parts("none").ok(), chaos_ms: None };
    for seed in 1..9 {
        let quiet = run_reduced(seed, &nothing, false);
        assert_eq!(quiet.violation, None, "seed {seed}");
        // Topic settings and network layouts are counted too, but are not faults.
        let summary = quiet.faults.to_string();
        let harmless = [
            "no faults",
            "few replicas",
            "private brokers",
            "shared addresses",
            "forced gateways",
            "evicting clusters",
            "elastic clusters",
            "uneven clusters",
            "a sole founder",
            "a standalone node",
            "replica moves",
            "group workloads",
            "cache workloads",
            "Kafka workloads",
            "Redis workloads",
            "AMQP workloads",
            "collection workloads",
            "compaction workloads",
            "transaction workloads",
            "library workers",
            "follower reads",
            // Only the order of the final shutdown.
            "exclusive queue outages",
        ];
        assert!(
            summary.split(", ").all(|one| harmless.iter().any(|name| one.ends_with(name))),
            "seed {seed}: {summary}"
        );
    }
}
